//! [`Workload`]: the rounds of a session. The files are named after the checkers that judge them.

mod commits;
mod jobs;
mod lists;
mod operations;
mod values;

use std::time::Duration;

use clap::ValueEnum;
use starling_wire::KeyspaceSettings;

use super::session::Session;
use super::settings::NODES;
use crate::processes::HarnessError;
use crate::real::run::client_error;

/// What a session does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Workload {
    /// Puts a key twice, and reads it.
    Puts,
    /// Puts under conditions, and makes a condition true that has failed.
    Conditional,
    /// Appends at a revision, and reaches a revision that was expected in vain.
    Appends,
    /// Takes from a stock that may be empty, and fills it.
    Updates,
    /// Erases a key, and puts it again.
    Erasures,
    /// Drops a keyspace and creates it again, and the other way round.
    Keyspaces,
    /// Commits two offsets of a group, and now and then joins it again.
    Groups,
    /// Takes, retries and acknowledges the jobs of a queue. Needs clients and nodes of 0.5 or later.
    Queues,
    /// Appends to lists and reads them, in transactions. Needs clients and nodes of 0.5 or later.
    Transactions,
}

impl Workload {
    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Puts => "puts",
            Self::Conditional => "conditional",
            Self::Appends => "appends",
            Self::Updates => "updates",
            Self::Erasures => "erasures",
            Self::Keyspaces => "keyspaces",
            Self::Groups => "groups",
            Self::Queues => "queues",
            Self::Transactions => "transactions",
        }
    }

    /// The calls that have to succeed for a verdict.
    pub(super) fn needs(self) -> &'static [&'static str] {
        match self {
            Self::Puts => &["put", "get"],
            Self::Conditional => &["put", "delete", "history"],
            Self::Appends => &["append", "history"],
            Self::Updates => &["update", "get"],
            Self::Erasures => &["erase", "get", "history"],
            Self::Keyspaces => &["create", "drop", "look"],
            Self::Groups => &["receive", "commit", "offsets"],
            Self::Queues => &["take", "retry", "acknowledge"],
            Self::Transactions => &["transact"],
        }
    }

    /// The pause between two rounds.
    pub(super) fn pause(self) -> Duration {
        match self {
            // Every node keeps a record of each erasure and of each dropped keyspace.
            Self::Erasures | Self::Keyspaces => Duration::from_millis(1_500),
            _ => Duration::from_millis(300),
        }
    }
}

/// Creates the keyspaces and the queue that the session's workload uses.
pub(super) async fn prepare(session: &Session) -> Result<(), HarnessError> {
    use Workload::{Erasures, Groups, Queues, Updates};
    if matches!(session.workload, Updates | Erasures | Groups | Queues) {
        let settings = KeyspaceSettings {
            name: session.name.as_str().into(),
            replication: NODES,
            partitions: 1,
            ..KeyspaceSettings::default()
        };
        let created = session.common.client.create_keyspace(settings).await;
        created.map_err(client_error("the keyspace of a worker"))?;
    }
    if session.workload == Queues {
        jobs::create_queue(session).await?;
    } else if session.workload == Workload::Transactions {
        lists::create_keyspaces(session).await?;
    }
    Ok(())
}

/// Works in rounds until the load ends.
pub(super) async fn run(mut session: Session) {
    let session = &mut session;
    match session.workload {
        Workload::Puts => operations::puts(session).await,
        Workload::Conditional => operations::conditional(session).await,
        Workload::Appends => operations::appends(session).await,
        Workload::Updates => values::updates(session).await,
        Workload::Erasures => values::erasures(session).await,
        Workload::Keyspaces => values::keyspaces(session).await,
        Workload::Groups => commits::groups(session).await,
        Workload::Queues => jobs::queues(session).await,
        Workload::Transactions => lists::transactions(session).await,
    }
}
