//! Measures the space that the logs take, and chooses which logs lose events when the disk is
//! full.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use starling_clock::Stamp;
use starling_event::{KeyspaceId, LogId};
use starling_mutation::{self as mutation, Mutation};

use super::Archive;
use super::expiry::logs_of;
use super::holding::Holding;
use super::sample::offset_bytes;
use crate::partition_log::index::offsets;
use crate::partition_log::reader::LogsReader;
use crate::{LogPolicy, RetentionRule};

impl Archive {
    /// The size of all archives.
    pub(crate) fn bytes(&self) -> u64 {
        self.store.holdings().values().map(Holding::archived_bytes).sum()
    }

    /// About how much of the change log the logs still need, before compression.
    pub(crate) fn recent_bytes(&self) -> u64 {
        self.store.holdings().values().map(Holding::recent_bytes).sum()
    }

    /// The part of [`Self::recent_bytes`] that a full disk cannot get back by archiving it. While the next
    /// keyspace to give way has an archive, that archive goes first, and the recent events of all such
    /// keyspaces count as lasting.
    pub(crate) fn lasting_recent_bytes(&self) -> u64 {
        let next = self.in_order_of_giving_way().first().copied();
        let is_archive_next = next.is_some_and(|keyspace| self.has_archive(keyspace));
        let holdings = self.store.holdings();
        let lasting = holdings.iter().map(|(log, holding)| match self.policy(log.keyspace).rule {
            RetentionRule::Default if !is_archive_next => 0,
            RetentionRule::Default | RetentionRule::Topic => holding.recent_bytes(),
            RetentionRule::Own(own) | RetentionRule::Extended { enforced: own, .. } => {
                holding.recent_bytes().min(own.bytes.unwrap_or(u64::MAX))
            }
        });
        lasting.sum()
    }

    /// Whether the log loses its oldest events on a full disk. That is so if its keyspace is not a
    /// topic and has no retention of its own.
    pub(crate) fn gives_way(&self, log: LogId) -> bool {
        self.policy(log.keyspace).rule == RetentionRule::Default
    }

    /// The keyspaces that give way on a full disk, those with the largest logs first.
    fn in_order_of_giving_way(&self) -> Vec<KeyspaceId> {
        let mut sizes: BTreeMap<KeyspaceId, u64> = BTreeMap::new();
        for (log, holding) in self.store.holdings().iter() {
            if self.gives_way(*log) || mutation::is(Mutation::AllGiveWay) {
                *sizes.entry(log.keyspace).or_default() +=
                    holding.archived_bytes() + holding.recent_bytes();
            }
        }
        let mut keyspaces: Vec<KeyspaceId> = sizes.keys().copied().collect();
        keyspaces.sort_by_key(|keyspace| Reverse(sizes[keyspace]));
        keyspaces
    }

    fn has_archive(&self, keyspace: KeyspaceId) -> bool {
        let holdings = self.store.holdings();
        holdings.range(logs_of(keyspace)).any(|(_, holding)| !holding.segments.is_empty())
    }

    /// Whether space may come back without a loss of events: dead files are about to be removed, or the
    /// node is about to purge a dropped keyspace.
    fn has_other_space_to_free(&self) -> bool {
        let has_dropped = |all: &BTreeMap<_, LogPolicy>| all.values().any(|it| it.is_dropped);
        !self.untidy.is_empty() || self.policies.as_ref().is_none_or(has_dropped)
    }

    /// The logs that have an offset or a file.
    pub(crate) fn logs(&self) -> Vec<LogId> {
        let holdings = self.store.holdings();
        let used = holdings.iter().filter(|(_, it)| it.next > 0 || !it.segments.is_empty());
        used.map(|(log, _)| *log).collect()
    }

    /// The size of a log's archive, and the estimated size of its events that are only in the
    /// change log. Reads a few of those events if the log has grown much.
    pub(crate) fn bytes_of(&self, log: LogId) -> (u64, u64) {
        if let Some(reader) = &self.reader {
            offset_bytes(reader, log);
        }
        self.store.look(log, |holding| (holding.archived_bytes(), holding.recent_bytes()))
    }

    /// The stamp of a log's first event. Reads that event, unless retention has already found the
    /// stamp.
    pub(crate) fn oldest(&self, log: LogId) -> Option<Stamp> {
        self.store.look(log, |holding| holding.oldest).or_else(|| {
            let events = self.reader.as_ref()?.read(log, self.store.start(log), 2, 0).ok()?.events;
            events.iter().map(|it| &it.change.event).find(|it| !it.is_hole()).map(|it| it.stamp)
        })
    }

    /// Removes the oldest segment of the largest keyspace that gives way and has an
    /// archive, and returns that keyspace. Does nothing while there is other space to free
    /// first.
    pub(crate) fn give_way(&mut self) -> Option<KeyspaceId> {
        if self.has_other_space_to_free() {
            return None;
        }
        let keyspace =
            self.in_order_of_giving_way().into_iter().find(|it| self.has_archive(*it))?;
        let mut holdings = self.store.holdings_mut();
        let logs = holdings.range_mut(logs_of(keyspace)).map(|(_, holding)| holding);
        let oldest =
            logs.filter(|it| !it.segments.is_empty()).min_by_key(|it| it.segments[0].greatest)?;
        let has_moved = oldest.expire(oldest.segments[0].offsets.end.min(oldest.next));
        drop(holdings);
        self.note_starts();
        has_moved.then_some(keyspace)
    }

    /// Removes events with sequence numbers below `end`, so that the change log can drop them without a
    /// copy. Takes the keyspaces that give way, largest first, until the copy of the remaining ones fits
    /// in `room` bytes. Stops at a keyspace that has an archive, whose older events [`Self::give_way`]
    /// removes first. Returns the keyspaces that have lost events.
    pub(crate) fn give_way_before(&mut self, end: u64, room: u64) -> BTreeSet<KeyspaceId> {
        let mut losers = BTreeSet::new();
        let Some(reader) = self.reader.as_ref().filter(|_| !self.has_other_space_to_free()) else {
            return losers;
        };
        // For each log, its new start and the size of the copy that this saves.
        let mut plans = BTreeMap::new();
        for log in self.logs().into_iter().filter(|log| self.gives_way(*log)) {
            let old_start = self.store.start(log);
            if let Some(start) = first_offset_to_keep(reader, log, end).filter(|it| old_start < *it)
            {
                plans.insert(log, (start, (start - old_start) * offset_bytes(reader, log)));
            }
        }
        let mut copy_bytes: u64 = plans.values().map(|(_, bytes)| bytes).sum();
        for keyspace in self.in_order_of_giving_way() {
            if copy_bytes <= room || self.has_archive(keyspace) {
                break;
            }
            for (&log, &(start, bytes)) in plans.range(logs_of(keyspace)) {
                self.store.change(log, |holding| holding.expire(start));
                copy_bytes -= bytes;
                losers.insert(keyspace);
            }
        }
        if !losers.is_empty() {
            self.note_starts();
        }
        losers
    }
}

/// The offset that follows all recent events of the log with sequence numbers below `end`. `None` if the
/// log has nothing to hand over there, or if its index cannot be read. The handover reports that damage.
fn first_offset_to_keep(reader: &LogsReader, log: LogId, end: u64) -> Option<u64> {
    let chunk = reader.archive.look(log, |holding| {
        let chunk = holding.chunks.iter().rfind(|chunk| chunk.least < end)?;
        Some(chunk.offsets.start.max(holding.start())..chunk.offsets.end)
    })?;
    let places = reader.all_places(log, chunk.clone()).ok()?;
    let kept_from = places.iter().rposition(|it| it.sequence() < end).map_or(0, |at| at + 1);
    Some(chunk.end - offsets(&places[kept_from..]))
}
