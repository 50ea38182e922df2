//! Converts the stored records of a keyspace's queues when the keyspace gets more partitions.
//!
//! Partition `p` of `n` is continued by its *children* `p`, `p + n`, `p + 2n` and so on. Each child has
//! the events of its own keys at their old offsets, and holes for the others. So the state of a parent
//! holds for each child, and only its unfinished jobs, its dead letters and its counts have to be divided.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_wire::{DeadJob, QueueGaps};

use super::partition::State;
use super::records::{self, QueueRecord};
use crate::keyspaces::KeyspaceSpec;

/// The prefixes of all keys that the queues of the keyspace with this id store.
pub fn key_prefixes(keyspace: u64) -> [String; 4] {
    records::prefixes_of(keyspace)
}

/// The offsets of a partition at which some queue of a keyspace has a job that has failed, is leased,
/// or is unfinished below a finished one.
pub fn open_offsets(stored: &BTreeMap<Bytes, Bytes>, keyspace: u64, parent: u32) -> BTreeSet<u64> {
    let queues = with_prefix(stored, &records::queues_prefix(Some(keyspace)));
    let state = |(_, queue): (&Bytes, &Bytes)| {
        State::decode(stored.get(&records::jobs_key(
            keyspace,
            QueueRecord::decode(queue)?.id,
            parent,
        ))?)
    };
    queues.filter_map(state).flat_map(|(state, _)| open_offsets_of(&state)).collect()
}

fn open_offsets_of(state: &State) -> BTreeSet<u64> {
    let next = |offset| Some(state.finished.next_absent(offset));
    let absent = std::iter::successors(next(0), |offset| next(offset + 1));
    let between = absent.take_while(|offset| *offset < state.finished.end());
    between
        .chain(state.failed.keys().chain(state.dying.keys()).chain(state.leased.keys()).copied())
        .collect()
}

/// The records of all queues of the keyspace with the id `keyspace`, once it has grown from `parents`
/// partitions to those of `grown`. `stored` may have other records too, which are left out.
///
/// `heirs` has the child that gets the event at each of the [`open_offsets`], by parent and offset.
pub fn records_after_growth(
    stored: &BTreeMap<Bytes, Bytes>,
    (keyspace, parents): (u64, u32),
    grown: &KeyspaceSpec,
    heirs: &BTreeMap<(u32, u64), u32>,
) -> BTreeMap<Bytes, Bytes> {
    let mut converted = BTreeMap::new();
    for (key, value) in with_prefix(stored, &records::queues_prefix(Some(keyspace))) {
        let Some(record) = QueueRecord::decode(value) else { continue };
        let queue = Queue { stored, keyspace, id: record.id, grown, heirs };
        let letters = queue.move_letters(&mut converted);
        for child in 0..grown.partitions {
            let state = queue.state_of_child(child, parents, &letters);
            converted.extend(state.map(|it| (records::jobs_key(keyspace, record.id, child), it)));
        }
        let record = QueueRecord { first_partitions: grown.partitions, ..record };
        converted.insert(key.clone(), record.encode());
    }
    converted
}

fn with_prefix<'a>(
    stored: &'a BTreeMap<Bytes, Bytes>,
    prefix: &str,
) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> + use<'a> {
    let prefix = Bytes::copy_from_slice(prefix.as_bytes());
    stored.range(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix))
}

struct Queue<'a> {
    stored: &'a BTreeMap<Bytes, Bytes>,
    keyspace: u64,
    id: u64,
    grown: &'a KeyspaceSpec,
    heirs: &'a BTreeMap<(u32, u64), u32>,
}

impl Queue<'_> {
    /// Adds each dead letter and its error under the child of its key. Returns how many each child has.
    fn move_letters(&self, converted: &mut BTreeMap<Bytes, Bytes>) -> BTreeMap<u32, u64> {
        let Self { stored, keyspace, id, grown, .. } = *self;
        let mut counts = BTreeMap::new();
        for (_, value) in with_prefix(stored, &records::dead_prefix(keyspace, id)) {
            let Some(letter) = records::decode::<DeadJob>(value) else { continue };
            let error = stored.get(&records::error_key(keyspace, id, &letter));
            let letter = DeadJob { partition: grown.partition_of(&letter.key), ..letter };
            let key = records::dead_key(keyspace, id, (letter.partition, letter.offset));
            converted.insert(key, records::encode(&letter));
            converted
                .extend(error.map(|it| (records::error_key(keyspace, id, &letter), it.clone())));
            *counts.entry(letter.partition).or_default() += 1;
        }
        counts
    }

    /// The encoded state of a child; `None` if its parent has none.
    fn state_of_child(
        &self,
        child: u32,
        parents: u32,
        letters: &BTreeMap<u32, u64>,
    ) -> Option<Bytes> {
        let parent = child % parents;
        let stored = self.stored.get(&records::jobs_key(self.keyspace, self.id, parent))?;
        let (mut state, layout) = State::decode(stored)?;
        for offset in open_offsets_of(&state) {
            let revived = state.revived.get(&offset).map(|it| self.grown.partition_of(&it.key));
            // If the event is gone, the first child finds that the job is lost.
            let heir = revived.or(self.heirs.get(&(parent, offset)).copied()).unwrap_or(parent);
            if heir != child {
                state.finish(offset..offset + 1);
            }
        }
        state.counts.dead = letters.get(&child).copied().unwrap_or(0);
        // The sums over all partitions stay the same if only the first child keeps these.
        if parents <= child {
            (state.counts.failures, state.counts.lost, state.gaps) = (0, 0, QueueGaps::default());
        }
        Some(state.encode(layout))
    }
}
