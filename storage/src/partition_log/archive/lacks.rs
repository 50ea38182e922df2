//! Lists the offsets that this replica's logs lack, and stores what other replicas send for those
//! offsets.

use std::ops::Range;

use starling_event::{LogId, SPAN_MAX};
use starling_mutation::{self as mutation, Mutation};

use super::Archive;
use super::holding::Holding;
use crate::Error;
use crate::partition_log::types::Logged;

/// Lost offsets are requested again after this many times `expire_interval_ms`, because another
/// replica may have received them since.
const INTERVALS_PER_COMPARISON: u64 = 360;
/// Maximum number of ranges in one [`Lack`].
const RANGES_MAX: usize = 1024;

/// Offsets of a log that this replica should have but does not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lack {
    /// The log.
    pub log: LogId,
    /// The ranges of offsets to request from other replicas, in order.
    pub offsets: Vec<Range<u64>>,
}

impl Archive {
    pub(crate) fn is_lacking(&self, log: LogId) -> bool {
        self.suspects.contains(&log) && !self.store.look(log, Holding::lacking).is_empty()
    }

    pub(crate) fn lacking_logs(&self) -> Vec<LogId> {
        self.suspects.iter().copied().filter(|log| self.is_lacking(*log)).collect()
    }

    /// The offsets to request from other replicas: the lacking ones, and occasionally also the lost
    /// ones.
    pub(crate) fn take_lacks(&mut self, now_ms: u64) -> Vec<Lack> {
        if self.policies.is_none() || mutation::is(Mutation::NoBackfill) {
            return Vec::new();
        }
        self.suspects = self.lacking_logs().into_iter().collect();
        let lack = |log, holding: &Holding, mut offsets: Vec<Range<u64>>| {
            offsets.truncate(RANGES_MAX);
            // The log may begin in the middle of a batch, and a replica sends a batch only if asked
            // for its first offset. So ask from further back.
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

    /// Archives those of another replica's `events` that are missing here. Marks the missing
    /// offsets in `nowhere` as lost, because no replica has them.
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
