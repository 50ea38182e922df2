//! Judges whether Debezium's envelopes are a changelog.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::super::failure::{Outcome, ensure};
use super::super::model::Space;
use super::{Entry, Logs};

/// The `op` of an envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::life) enum Operation {
    Create,
    Update,
    /// A row of a snapshot.
    Read,
    Delete,
    /// The record has no envelope.
    Tombstone,
}

impl Operation {
    pub(in crate::life) fn leaves_row(self) -> bool {
        matches!(self, Self::Create | Self::Update | Self::Read)
    }
}

/// A record of `KEYSPACE.debezium`.
#[derive(Clone, Debug)]
pub(in crate::life) struct Envelope {
    pub(in crate::life) operation: Operation,
    pub(in crate::life) has_before: bool,
    /// Its event has the value in `after`, and counts as erased if that row has only the key.
    pub(in crate::life) entry: Entry,
}

/// What a consumer of envelopes has read, by partition.
pub(in crate::life) type Envelopes = BTreeMap<u32, Vec<Envelope>>;

/// What the envelopes do to a consumer that keeps rows by their keys.
pub(in crate::life) fn entries_of(envelopes: Envelopes) -> Logs {
    let entries = |all: Vec<Envelope>| all.into_iter().map(|it| it.entry).collect::<Vec<_>>();
    envelopes.into_iter().map(|(partition, all)| (partition, entries(all))).collect()
}

/// `c` comes only where a key has no row, `u` and `d` only where it has one, and no erased row stays.
///
/// `earlier` is what the Rust library had read before. Retention must have been applied since.
pub(in crate::life) fn changelog(space: &Space, earlier: &Logs, envelopes: &Envelopes) -> Outcome {
    let has_everything = has_everything(space, earlier);
    // The history of such a key has other events, or another order, than consumers get.
    let reordered: BTreeSet<&Bytes> = earlier
        .values()
        .flatten()
        .filter(|it| it.is_hidden || it.is_again)
        .filter_map(|it| it.event.key.as_ref())
        .collect();
    for (partition, all) in envelopes {
        // The last envelope of each key that has ever had a row.
        let mut last = BTreeMap::<&Bytes, &Envelope>::new();
        for envelope in all {
            let (operation, offset) = (envelope.operation, envelope.entry.offset);
            let Some(key) = &envelope.entry.event.key else { continue };
            let place = || format!("partition {partition}, offset {offset}, key {key:?}");
            let needs_before = matches!(operation, Operation::Update | Operation::Delete);
            ensure(envelope.has_before || !needs_before, || {
                format!("{}: {operation:?} has no row in `before`", place())
            })?;
            let before = last.get(key).map(|it| it.operation);
            let is_guess = !has_everything || reordered.contains(key);
            ensure(is_guess || may_follow(before, operation), || {
                format!("{}: {operation:?} follows {before:?}", place())
            })?;
            if before.is_some() || operation.leaves_row() {
                last.insert(key, envelope);
            }
        }
        for (key, envelope) in last {
            let is_excused = space.unannounced.iter().any(|it| it.covers(key));
            ensure(!envelope.entry.event.is_erased || is_excused, || {
                let offset = envelope.entry.offset;
                format!("partition {partition}, offset {offset}: the erased row {key:?} stays")
            })?;
        }
    }
    Ok(())
}

/// `before` is `None` if the key has never had a row.
fn may_follow(before: Option<Operation>, operation: Operation) -> bool {
    let has_row = before.is_some_and(Operation::leaves_row);
    match operation {
        Operation::Create | Operation::Tombstone => !has_row,
        Operation::Update => has_row,
        // A history drops a tombstone that hides nothing (G10). In doubt, a node sends the delete.
        Operation::Delete => has_row || before.is_none(),
        Operation::Read => true,
    }
}

/// Whether the keyspace must still have all its logs and all its histories.
fn has_everything(space: &Space, logs: &Logs) -> bool {
    space.definition.settings().history_versions_max.is_none()
        && space.records.iter().all(|it| !it.may_go && !it.may_give_way)
        && logs.values().filter_map(|entries| entries.first()).all(|it| it.offset == 0)
}
