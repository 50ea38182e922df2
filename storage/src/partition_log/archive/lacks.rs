//! What the logs lack at this replica, and what comes of asking the others for it.

use std::ops::Range;

use starling_event::{LogId, SPAN_MAX};
use starling_mutation::{self as mutation, Mutation};

use super::Archive;
use super::holding::Holding;
use crate::Error;
use crate::partition_log::types::Logged;

/// Lost offsets are asked for again after this many `expire_interval_ms`: a replica may have got them since.
const INTERVALS_PER_COMPARISON: u64 = 360;
/// Ranges of one log that are listed at a time.
const RANGES_MAX: usize = 1024;

/// Offsets that a log should have here, and has not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lack {
    /// The log.
    pub log: LogId,
    /// What to ask other replicas for, in order.
    pub offsets: Vec<Range<u64>>,
}

impl Archive {
    pub(crate) fn is_lacking(&self, log: LogId) -> bool {
        self.suspects.contains(&log) && !self.store.look(log, Holding::lacking).is_empty()
    }

    pub(crate) fn lacking_logs(&self) -> Vec<LogId> {
        self.suspects.iter().copied().filter(|log| self.is_lacking(*log)).collect()
    }

    /// What is lacking, and now and then what is lost.
    pub(crate) fn take_lacks(&mut self, now_ms: u64) -> Vec<Lack> {
        if self.policies.is_none() || mutation::is(Mutation::NoBackfill) {
            return Vec::new();
        }
        self.suspects = self.lacking_logs().into_iter().collect();
        let lack = |log, holding: &Holding, mut offsets: Vec<Range<u64>>| {
            offsets.truncate(RANGES_MAX);
            // A replica gives a batch only to those who ask for its first offset.
            if offsets.first()?.start == holding.deleted {
                offsets[0].start = holding.deleted.saturating_sub(SPAN_MAX.into());
            }
            Some(Lack { log, offsets })
        };
        let holdings = self.store.holdings();
        let interval_ms = INTERVALS_PER_COMPARISON * self.store.config.logs.expire_interval_ms;
        if self.compared_ms.get_or_insert(now_ms).saturating_add(interval_ms) < now_ms {
            self.compared_ms = Some(now_ms);
            return holdings.iter().filter_map(|(log, it)| lack(*log, it, it.missing())).collect();
        }
        let suspects = self.suspects.iter().filter_map(|log| holdings.get_key_value(log));
        suspects.filter_map(|(log, it)| lack(*log, it, it.lacking())).collect()
    }

    /// Archives those of another replica's events that are missing here. No replica has the offsets `nowhere`.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub(crate) fn fill(
        &mut self,
        log: LogId,
        nowhere: Range<u64>,
        mut events: Vec<Logged>,
    ) -> Result<(), Error> {
        let (missing, next) = self.store.look(log, |holding| (holding.missing(), holding.next));
        for range in &missing {
            let lost = range.start.max(nowhere.start)..range.end.min(nowhere.end);
            if !lost.is_empty() {
                self.store.change(log, |holding| holding.lose(lost));
                self.has_new_starts = true;
            }
        }
        events.retain_mut(|logged| {
            if logged.change.event.is_hole() && (logged.offset + 1..logged.next()).contains(&next) {
                *logged = Logged::hole(
                    log,
                    logged.offset,
                    u32::try_from(next - logged.offset).unwrap_or(1),
                );
            }
            let range = missing.get(missing.partition_point(|it| it.end <= logged.offset));
            range.is_some_and(|it| it.start < logged.next()) && logged.next() <= next
        });
        let added = self.add(log, &events);
        self.has_new_starts |= self.store.change(log, Holding::forget_found);
        added
    }
}
