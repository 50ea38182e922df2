//! Measures the space that the logs take, and chooses which log loses a segment when the disk is
//! full.

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_event::{KeyspaceId, LogId};
use starling_mutation::{self as mutation, Mutation};

use super::Archive;
use super::expiry::logs_of;
use super::holding::Holding;
use super::sample::offset_bytes;
use crate::RetentionRule;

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
        let holdings = self.store.holdings();
        let rule_of = |log: &LogId| self.policy(log.keyspace).rule;
        let can_give_way = holdings.iter().any(|(log, holding)| {
            rule_of(log) == RetentionRule::Default && !holding.segments.is_empty()
        });
        let lasting = holdings.iter().map(|(log, holding)| match rule_of(log) {
            RetentionRule::Default if !can_give_way => 0,
            RetentionRule::Default | RetentionRule::Topic => holding.recent_bytes(),
            RetentionRule::Own(own) | RetentionRule::Extended { enforced: own, .. } => {
                holding.recent_bytes().min(own.bytes.unwrap_or(u64::MAX))
            }
        });
        lasting.sum()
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
        if !self.untidy.is_empty() || self.policies.as_ref()?.values().any(|it| it.is_dropped) {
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
}
