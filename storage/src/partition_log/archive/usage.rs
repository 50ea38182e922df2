//! Measures the space that the logs take, and chooses which logs lose events when the disk is
//! full.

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

    /// The part of [`Self::recent_bytes`] that a full disk cannot get back by archiving it. Only archives
    /// give way or are cut to a size, so those that exist go first.
    pub(crate) fn lasting_recent_bytes(&self) -> u64 {
        let can_give_way = self.has_archive_to_give_up();
        let holdings = self.store.holdings();
        let lasting = holdings.iter().map(|(log, holding)| match self.policy(log.keyspace).rule {
            RetentionRule::Default if !can_give_way => 0,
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

    fn has_archive_to_give_up(&self) -> bool {
        let holdings = self.store.holdings();
        holdings.iter().any(|(log, holding)| self.gives_way(*log) && !holding.segments.is_empty())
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

    /// Removes the oldest segment of the largest keyspace that is not a topic and has no retention
    /// of its own, and returns that keyspace. Does nothing while there is other space to free
    /// first.
    pub(crate) fn give_way(&mut self) -> Option<KeyspaceId> {
        if self.has_other_space_to_free() {
            return None;
        }
        let mut holdings = self.store.holdings_mut();
        let mut sizes: BTreeMap<KeyspaceId, u64> = BTreeMap::new();
        for (log, holding) in holdings.iter() {
            *sizes.entry(log.keyspace).or_default() += holding.archived_bytes();
        }
        sizes.retain(|keyspace, _| {
            self.policy(*keyspace).rule == RetentionRule::Default
                || mutation::is(Mutation::AllGiveWay)
        });
        let (keyspace, _) = sizes.into_iter().max_by_key(|(_, bytes)| *bytes)?;
        let logs = holdings.range_mut(logs_of(keyspace)).map(|(_, holding)| holding);
        let oldest =
            logs.filter(|it| !it.segments.is_empty()).min_by_key(|it| it.segments[0].greatest)?;
        let has_moved = oldest.expire(oldest.segments[0].offsets.end.min(oldest.next));
        drop(holdings);
        self.note_starts();
        has_moved.then_some(keyspace)
    }

    /// Removes the events of each log that gives way, up to its last one with a sequence number below
    /// `end`, so that the change log can drop them without a copy. Returns the keyspaces that have lost
    /// events. Does nothing if their copy would fit in `room` bytes, or while [`Self::give_way`] has an
    /// archive to remove, because archived events are older.
    pub(crate) fn give_way_before(&mut self, end: u64, room: u64) -> BTreeSet<KeyspaceId> {
        let can_wait = self.has_other_space_to_free() || self.has_archive_to_give_up();
        let Some(reader) = self.reader.as_ref().filter(|_| !can_wait) else {
            return BTreeSet::new();
        };
        let mut starts = BTreeMap::new();
        let mut copy_bytes = 0;
        for log in self.logs().into_iter().filter(|log| self.gives_way(*log)) {
            let old_start = self.store.start(log);
            if let Some(start) = first_offset_to_keep(reader, log, end).filter(|it| old_start < *it)
            {
                copy_bytes += (start - old_start) * offset_bytes(reader, log);
                starts.insert(log, start);
            }
        }
        if copy_bytes <= room {
            return BTreeSet::new();
        }
        for (&log, &start) in &starts {
            self.store.change(log, |holding| holding.expire(start));
        }
        self.note_starts();
        starts.keys().map(|log| log.keyspace).collect()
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
