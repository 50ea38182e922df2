//! Turns some of the workload's writes into appends. They go to the same keys as other writes.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::RngExt;
use starling_clock::Stamp;
use starling_storage::Action;
use starling_wire::Expectation;

use super::Clients;
use crate::history::{Command, Operation, Reply};
use crate::keyspaces::STREAMS;

/// What clients need to draw appends.
#[derive(Debug)]
pub(super) struct Appends {
    /// One in this many plain writes becomes one.
    one_in: u32,
    /// How many there were: it makes their payloads unique.
    count: u64,
    /// The last revision that each key of [`STREAMS`] was told to have.
    revisions: BTreeMap<Bytes, u64>,
}

impl Clients {
    /// Lets clients append from now on.
    pub(crate) fn begin_appends(&mut self) {
        let one_in = self.random.random_range(4..=16);
        self.appends = Some(Appends { one_in, count: 0, revisions: BTreeMap::new() });
    }

    /// An append instead of some plain writes, and of all that [`STREAMS`] would refuse.
    pub(super) fn maybe_append(&mut self, keyspace: &str, command: Command) -> Command {
        let (Some(appends), Command::Write { key, action, payload, condition: None, .. }) =
            (&mut self.appends, &command)
        else {
            return command;
        };
        let random = &mut self.random;
        if keyspace != STREAMS && !random.random_ratio(1, appends.one_in) {
            return command;
        }
        let newest = self.newest.get(&(keyspace.to_owned(), key.clone()));
        // Sometimes it has been replaced.
        let age = u8::from(random.random_ratio(1, 4));
        let version = newest.map(|it| it[usize::from(age)]).filter(|it| *it != Stamp::ZERO);
        let revision = appends.revisions.get(key).filter(|_| keyspace == STREAMS);
        let expected = match (random.random_range(0..3), revision) {
            (0, _) => Expectation::Any,
            (1, Some(revision)) => Expectation::Revision(revision.saturating_sub(age.into())),
            _ => version.map_or(Expectation::Absent, |it| Expectation::Version(it.into())),
        };
        appends.count += 1;
        let before = if random.random_ratio(1, 100) { 0..60 } else { 0..4 };
        let put = |at| (Action::Put, Bytes::from(format!("a{}.{at}", appends.count)));
        let events = (0..random.random_range(before)).map(put);
        let events = events.chain([(*action, payload.clone())]).collect();
        Command::Append { key: key.clone(), expected, events }
    }

    /// Remembers the revision of an append that has happened, and returns its last stamp.
    pub(super) fn learn_append(&mut self, operation: &Operation) -> Stamp {
        let written = operation.written();
        if let (Some(appends), Some(key)) = (&mut self.appends, operation.key())
            && let Reply::Appended { revision: Some(first), .. } = operation.reply
        {
            appends.revisions.insert(key.clone(), first + written.len() as u64 - 1);
        }
        written.last().expect("an append has events").2
    }
}
