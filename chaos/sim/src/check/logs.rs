//! [`Log`]: what the home replicas together serve of a partition's log at the end, and what
//! may have happened to its copies.
//!
//! It judges nothing.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use starling_clock::{NodeId, Stamp};
use starling_event::LogId;
use starling_storage::{KeyspaceId, Logged, Marks};

use super::Facts;
use super::losses::Loss;
use crate::history::IncidentKind;
use starling_storage::{Event, Role, tombstone_stamp};

/// One log, from all replicas.
#[derive(Debug, Default)]
pub(super) struct Log<'a> {
    /// By offset: the event, and the first node that serves it.
    pub(super) events: BTreeMap<u64, (NodeId, &'a Logged)>,
    /// The end of the longest copy.
    pub(super) next: u64,
    /// The greatest watermark of any copy.
    pub(super) up_to: Stamp,
    /// Every event of the log with this stamp or a greater one is in `events`, and so is every
    /// event that follows it. Zero if all offsets are served.
    pub(super) whole_from: Stamp,
}

impl<'a> Log<'a> {
    /// Whether the replicas together serve every offset.
    pub(super) fn is_whole(&self) -> bool {
        self.events.len() as u64 == self.next
    }

    /// The events, in the order of the log.
    pub(super) fn iter(&self) -> impl Iterator<Item = &'a Logged> {
        self.events.values().map(|(_, logged)| *logged)
    }

    /// An event that is not late has a greater stamp than all before it. So the first of them after
    /// the last hole says from which stamp on nothing is missing.
    fn first_after_holes(&self) -> Stamp {
        let tail = self.events.iter().rev().zip((0..self.next).rev());
        let tail = tail.take_while(|((offset, _), expected)| *offset == expected);
        let on_time = tail.map(|((_, (_, it)), _)| it).filter(|it| !it.marks.has(Marks::LATE));
        on_time.last().map_or(Stamp::MAX, |logged| logged.change.event.stamp)
    }
}

/// The stamp by which an event of a log is ordered among the versions of its key: for an expiry, that of
/// its tombstone (G21).
pub(super) fn version_stamp(event: &Event) -> Stamp {
    if let Role::Expiry { of } = event.role() { tombstone_stamp(of) } else { event.stamp }
}

/// What the replicas together serve of each log, except for those of topics.
pub(super) fn served<'a>(facts: &Facts<'a>) -> BTreeMap<LogId, Log<'a>> {
    let mut logs: BTreeMap<LogId, Log<'a>> = BTreeMap::new();
    for (&node, replica) in &facts.history.replicas {
        for (&id, slice) in replica.logs.iter().filter(|(id, _)| !facts.is_topic(id.keyspace)) {
            let log = logs.entry(id).or_default();
            (log.next, log.up_to) = (log.next.max(slice.end.next), log.up_to.max(slice.end.up_to));
            for logged in &slice.events {
                log.events.entry(logged.offset).or_insert((node, logged));
            }
        }
    }
    for log in logs.values_mut().filter(|log| !log.is_whole()) {
        log.whole_from = log.first_after_holes();
    }
    logs
}

impl Facts<'_> {
    /// The home replicas of a log at the end.
    pub(super) fn homes(&self, id: LogId) -> &[NodeId] {
        self.history.homes(self.name(id.keyspace), id.partition)
    }

    /// All nodes that ever were.
    pub(super) fn all_homes(&self, id: LogId) -> Vec<NodeId> {
        self.placement.all_homes(self.name(id.keyspace), id.partition)
    }

    /// Whether a keyspace is a topic: its logs have batches, and its tables records that no change
    /// log has. The checker `topics` judges those logs.
    pub(super) fn is_topic(&self, keyspace: KeyspaceId) -> bool {
        self.history.is_topic(self.name(keyspace))
    }

    /// The last moment at which a log may have been lost (G7).
    pub(super) fn lost_us(&self, id: LogId) -> Option<u64> {
        let stages = self.placement.stages(self.name(id.keyspace), id.partition);
        self.losses.of_stages(stages).iter().map(|period| *period.end()).max()
    }

    /// Whether a read at QUORUM by `until_us` must see what a majority had on disk when it was
    /// acknowledged.
    pub(super) fn must_be_seen(
        &self,
        id: LogId,
        stamp: Stamp,
        during_us: Range<u64>,
        until_us: u64,
    ) -> bool {
        let stages = self.placement.stages(self.name(id.keyspace), id.partition);
        let stage = &stages[stages.partition_point(|it| *it.during_us.end() < during_us.start)];
        let required = u8::try_from(stage.sides.old.len() / 2 + 1).unwrap_or(u8::MAX);
        let (from_us, acked_us) = (during_us.start, during_us.end);
        let loss = Loss { stamp, from_us, acked_us, until_us, required, interval: false };
        let is_lost =
            |period: &RangeInclusive<u64>| from_us <= *period.end() && *period.start() <= until_us;
        self.losses.none_that_answers(&stage.homes, &loss)
            && !self.losses.of_stages(stages).iter().any(is_lost)
    }

    /// All logs of a keyspace; none if it is unknown.
    pub(super) fn logs_of(&self, keyspace: &str) -> Vec<LogId> {
        let Some(facts) = self.history.keyspaces.get(keyspace) else { return Vec::new() };
        let partitioning = facts.partitioning;
        let log = |it| LogId { keyspace: facts.id, partition: partitioning.ring_partition(it) };
        (0..partitioning.count()).map(log).collect()
    }

    /// Whether a read at QUORUM may ever have missed something that a majority of a keyspace's
    /// replicas has stored between these times, or later.
    pub(super) fn may_have_lost(&self, keyspace: &str, from_us: u64, to_us: u64) -> bool {
        // Once the cluster has healed, earlier damage would not count any more.
        let until_us = self.history.healed_at_us.map_or(u64::MAX, |it| it.saturating_sub(1));
        let is_kept = |id| self.must_be_seen(id, Stamp::MAX, from_us..to_us, until_us);
        !self.logs_of(keyspace).into_iter().all(is_kept)
    }

    /// The log, for people.
    pub(super) fn log_name(&self, id: LogId) -> String {
        format!("the log of partition {} of {}", id.partition, self.name(id.keyspace))
    }

    /// Whether a change log of the node, on this disk or an earlier one, may have lacked its
    /// beginning by then.
    pub(super) fn is_trimmed(&self, node: NodeId, until_us: u64) -> bool {
        let replica = self.history.replicas.get(&node);
        replica.is_some_and(|it| it.unreadable.is_some())
            || match self.history.trimmed.get(&node) {
                Some(after_us) => *after_us <= until_us,
                None => replica.is_some_and(|it| 1 < it.change_range.0),
            }
    }

    /// Whether that is so for any present or former home replica of a log. It may then have forgotten the ids of
    /// requests (G11), but no record.
    pub(super) fn has_trimmed_home(&self, id: LogId, until_us: u64) -> bool {
        self.all_homes(id).iter().any(|&home| self.is_trimmed(home, until_us))
    }

    /// Whether the files of a log were damaged at a node while that was its only replica (G8).
    pub(super) fn has_only_copy_damaged(&self, id: LogId) -> bool {
        let stages = self.placement.stages(self.name(id.keyspace), id.partition);
        self.history.incidents.iter().any(|incident| {
            let IncidentKind::Damaged { file, .. } = &incident.what else { return false };
            ["changes/", "archive/"].iter().any(|dir| file.starts_with(dir))
                && stages.iter().any(|stage| {
                    stage.during_us.contains(&incident.at_us) && stage.sides.old == [incident.node]
                })
        })
    }
}
