//! The end of a restore, a promotion or a growth: fills the logs of hidden keyspaces, gives them their
//! consumers' positions, and shows them to clients.
//!
//! Invariants:
//!
//! - Groups have their offsets, queues their state, and transactions their decisions, before clients see a keyspace.
//! - The keyspace `default` is replaced only if it was never written to, or is read-only.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use starling_client::backup::Restore;
use starling_client::{Client, ClientError, ErrorCode, Start, WireError};
use starling_core::keyspaces::{DEFAULT_KEYSPACE, KeyspaceSpec};
use starling_node::io::time::Clock;
use starling_node::usage;
use starling_wire::KeyspaceStep;

use super::point::{Contents, Point};
use super::progress::Progress;
use super::replay::{self, Replay};
use super::settings;
use super::shape::Shape;
use super::system::{self, Values};
use super::transactions::Decided;
use crate::Failure;
use crate::output::Out;

/// How long the replicas may take to fetch what their logs lack, and how often they are asked.
const WHOLE_TIMEOUT: Duration = Duration::from_mins(5);
const WHOLE_POLL: Duration = Duration::from_millis(500);

/// A hidden keyspace, and the backup at which it ends.
pub(super) struct Plan<'a> {
    pub(super) point: &'a Point<'a>,
    /// Its name now, which may differ from that in the backup.
    pub(super) name: &'a str,
    pub(super) restore: Restore,
    /// Its settings, if it has more partitions than the keyspace in the backup.
    pub(super) grown: Option<KeyspaceSpec>,
    may_have_lost: bool,
    pub(super) replaces: Option<Replaced>,
    decided: Decided,
    /// By partition of the backup, where its restored logs end. Empty until they are filled.
    pub(super) ends: BTreeMap<u32, u64>,
}

/// The id of the live keyspace whose place a hidden one takes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Replaced {
    UnusedDefault(u64),
    ReadOnly(u64),
}

/// How many consumers have got their positions back.
pub(super) struct Finished {
    pub(super) groups: u64,
    pub(super) queues: u64,
}

impl<'a> Plan<'a> {
    pub(super) fn new(
        point: &'a Point<'a>,
        name: &'a str,
        restore: Restore,
        shape: Shape,
        replaces: Option<Replaced>,
        decided: Decided,
    ) -> Result<Self, Failure> {
        let (grown, may_have_lost) = (shape.grown(&point.keyspace)?, shape.lost_after_ms.is_some());
        Ok(Self {
            point,
            name,
            restore,
            grown,
            may_have_lost,
            replaces,
            decided,
            ends: BTreeMap::new(),
        })
    }

    /// The partitions that continue a partition of the backup.
    pub(super) fn children(&self, parent: u32) -> impl Iterator<Item = u32> + use<> {
        let parents = self.point.keyspace.partitions;
        let count = self.grown.as_ref().map_or(parents, KeyspaceSpec::log_count);
        (parent..count).step_by(parents as usize)
    }
}

/// Takes hidden keyspaces to their ends, and shows them.
pub(super) async fn reveal(
    client: &Client,
    out: Out,
    plans: &mut [Plan<'_>],
    offsets: &[(u64, Values)],
    progress: &Progress,
) -> Result<Finished, Failure> {
    let filled = fill(client, plans, progress).await;
    progress.clear();
    filled?;
    for plan in &*plans {
        delete_records(client, plan).await?;
        plan.decided.store(client, plan.restore.id()).await?;
    }
    let (mut groups, mut queues) = (BTreeSet::new(), 0);
    for (then_ms, values) in offsets {
        let keyspaces: Vec<_> = plans.iter().filter(|it| it.point.at_ms == *then_ms).collect();
        queues += system::restore_queues(client, values, &keyspaces).await?;
        groups.extend(system::restore_groups(client, out, values, &keyspaces).await?);
    }
    for Plan { point, name, restore, replaces, .. } in &*plans {
        let replaced = match *replaces {
            Some(Replaced::UnusedDefault(id)) => check_unused(client).await.map(|()| Some(id))?,
            Some(Replaced::ReadOnly(id)) => Some(id),
            None => None,
        };
        restore.finish(replaced).await?;
        if point.keyspace.protected && *name == point.keyspace.name {
            client.step_keyspace(name, restore.id(), KeyspaceStep::Protect(true)).await?;
        }
    }
    for plan in &*plans {
        plan.decided.wait(client, plan.name).await?;
    }
    Ok(Finished { groups: groups.len() as u64, queues })
}

/// Restores all partitions, and notes where their logs end.
async fn fill(client: &Client, plans: &mut [Plan<'_>], progress: &Progress) -> Result<(), Failure> {
    let empty = &Contents::default();
    let all = plans.iter().enumerate().flat_map(|(index, plan)| {
        let Point { series, at_ms, ref keyspace, ref partitions, .. } = *plan.point;
        let (restore, grown, may_have_lost) =
            (&plan.restore, plan.grown.as_ref(), plan.may_have_lost);
        let replay =
            Replay { client, restore, series, keyspace, at_ms, grown, may_have_lost, progress };
        (0..keyspace.partitions).map(move |partition| async move {
            let contents = partitions.get(&partition).unwrap_or(empty);
            replay.run(partition, contents).await.map(|end| (index, partition, end))
        })
    });
    let ends: Vec<_> = stream::iter(all).buffer_unordered(replay::PARTITIONS).try_collect().await?;
    for (index, partition, end) in ends {
        plans[index].ends.insert(partition, end);
    }
    Ok(())
}

/// Deletes again the records that the original had deleted, which earlier backups still contain.
async fn delete_records(client: &Client, plan: &Plan<'_>) -> Result<(), Failure> {
    let Plan { point, name, restore, ends, .. } = plan;
    for (parent, start) in settings::starts(&point.keyspace) {
        let before = ends.get(&parent).map_or(0, |end| start.min(*end));
        for partition in plan.children(parent).filter(|_| point.partitions.contains_key(&parent)) {
            let step = KeyspaceStep::DeleteRecords { partition, before };
            client.step_keyspace(name, restore.id(), step).await?;
        }
    }
    Ok(())
}

pub(super) async fn create_indexes(
    client: &Client,
    out: Out,
    keyspace: &str,
    indexes: &[(String, String)],
) -> Result<(), Failure> {
    for (name, field) in indexes {
        let fate = match client.keyspace(keyspace).index(name).create(field).await {
            Ok(()) => "being built: see `starling index list`".to_owned(),
            Err(ClientError::Refused(error)) => format!("left out: {error}"),
            Err(error) => return Err(error.into()),
        };
        out.complain(&format!("index {name} of keyspace {keyspace} is {fate}"));
    }
    Ok(())
}

/// Waits until no node lacks records of the logs of these keyspaces.
pub(super) async fn await_whole_logs(client: &Client, names: &[&str]) -> Result<(), Failure> {
    let clock = Clock::start();
    while let Some(lack) = first_lack(client, names).await {
        if WHOLE_TIMEOUT <= Duration::from_micros(clock.mono().0) {
            return Err(Failure::Unhealthy(format!(
                "the keyspaces are restored and in use, but {lack}. Keep the backup until all nodes are up and `starling status --wait-complete` succeeds"
            )));
        }
        tokio::time::sleep(WHOLE_POLL).await;
    }
    Ok(())
}

/// Why the logs of these keyspaces are not known to be whole at all nodes.
async fn first_lack(client: &Client, names: &[&str]) -> Option<String> {
    if names.is_empty() {
        return None;
    }
    let members = usage::members(client);
    let answers = usage::gather(client, &members).await;
    members.iter().find_map(|node| {
        let Some(answer) = answers.get(node) else {
            return Some(format!("node {node} does not say whether its logs are whole"));
        };
        let mut lacking = answer.keyspaces.iter().filter(|it| it.lacking_logs > 0);
        let name = lacking.find(|it| names.contains(&it.name.as_str()))?.name.as_str();
        Some(format!("node {node} still lacks records of keyspace {name}"))
    })
}

/// Checks that the keyspace `default` was never written to.
pub(super) async fn check_unused(client: &Client) -> Result<(), Failure> {
    let changes = client.keyspace(DEFAULT_KEYSPACE).changes();
    let mut changes = changes.from(Start::Earliest).follow(false).await?;
    let is_unused =
        changes.next().await?.is_none() && changes.cursor().offsets.values().all(|end| *end == 0);
    if is_unused { Ok(()) } else { Err(exists(DEFAULT_KEYSPACE)) }
}

pub(super) fn exists(name: &str) -> Failure {
    let text = format!(
        "keyspace {name} is in use, and is never overwritten: restore it under another name (-k NAME --as NEW), name only other keyspaces with -k, or drop it first"
    );
    ClientError::Refused(WireError::new(ErrorCode::KeyspaceExists, text)).into()
}
