//! [`BackupPace`]: slows a node's backups down while its writes take much longer than usual.

use starling_wire::LogItem;

use crate::base::types::Instant;

/// Bytes per second for all backups together, under strain.
const STRAINED_RATE: u64 = 4 << 20;
/// A backup with smaller items has caught up, and only follows the writes.
const PACED_BYTES_MIN: usize = 64 << 10;
/// Its client must not take the node for dead.
const PAUSE_MS_MAX: u64 = 1000;

#[derive(Debug, Default)]
pub(super) struct BackupPace {
    /// What was sent under strain is paid for then.
    paid_at: Instant,
}

impl BackupPace {
    /// Until when to hold back the item after one of `bytes`.
    pub(super) fn pause(
        &mut self,
        now: Instant,
        bytes: usize,
        is_strained: bool,
    ) -> Option<Instant> {
        (is_strained && PACED_BYTES_MIN <= bytes).then(|| {
            let paid_at = self.paid_at.max(now).plus_ms(bytes as u64 * 1000 / STRAINED_RATE);
            self.paid_at = paid_at.min(now.plus_ms(PAUSE_MS_MAX));
            self.paid_at
        })
    }
}

/// The bytes of an item's keys and values.
pub(super) fn size_of(item: &LogItem) -> usize {
    let LogItem::Batches(batches) = item else { return 0 };
    let events = batches.iter().flat_map(|batch| batch.events.iter());
    events.map(|event| event.key.len() + event.version.payload.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_share_a_low_rate_only_under_strain() {
        let (mut pace, now) = (BackupPace::default(), Instant(5_000_000));
        assert_eq!(pace.pause(now, 1 << 20, false), None);
        assert_eq!(pace.pause(now, 100, true), None);
        for ms in [250, 500, 750, 1000, 1000] {
            assert_eq!(pace.pause(now, 1 << 20, true), Some(now.plus_ms(ms)));
        }
    }
}
