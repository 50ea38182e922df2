//! [`BackupPace`]: slows a node's backups down while its writes take much longer than usual.

use starling_wire::LogItem;

use crate::base::types::Instant;

/// Under strain, all backups together begin at this many bytes per second.
const STRAINED_RATE_MIN: u64 = 4 << 20;
/// The rate rises to what was sent under strain, divided by this many seconds. At the lowest rate, the
/// backup of a terabyte would take three days, and retention would overtake it.
const RISE_SECONDS: u64 = 60;
/// The rate stops rising at this many bytes per second.
const STRAINED_RATE_MAX: u64 = 32 << 20;
/// After this long without pacing, the rate is the lowest again.
const FORGET_MS: u64 = 60_000;
/// A backup with smaller items has caught up, and only follows the writes.
const PACED_BYTES_MIN: usize = 64 << 10;
/// Its client must not take the node for dead.
const PAUSE_MS_MAX: u64 = 1000;

#[derive(Debug, Default)]
pub(super) struct BackupPace {
    /// What was sent under strain is paid for then.
    paid_at: Instant,
    /// The bytes that were sent under strain since the rate was last at its lowest.
    sent: u64,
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
            if self.paid_at.plus_ms(FORGET_MS) < now {
                self.sent = 0;
            }
            let rate = (self.sent / RISE_SECONDS).clamp(STRAINED_RATE_MIN, STRAINED_RATE_MAX);
            self.sent += bytes as u64;
            let paid_at = self.paid_at.max(now).plus_ms(bytes as u64 * 1000 / rate);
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

    #[test]
    fn a_large_backup_ends_although_writes_stay_slow() {
        let (mut pace, mut now) = (BackupPace::default(), Instant(0));
        for _ in 0..8 << 10 {
            now = pace.pause(now, 1 << 20, true).unwrap();
        }
        assert!(now < Instant(0).plus_ms(400_000), "8 GiB took until {now:?}");
        let next_day = now.plus_ms(86_400_000);
        assert_eq!(pace.pause(next_day, 1 << 20, true), Some(next_day.plus_ms(250)));
    }
}
