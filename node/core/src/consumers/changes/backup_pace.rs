//! [`BackupPace`]: slows a node's backups down while its writes take much longer than usual.

use starling_wire::LogItem;

use crate::base::types::Instant;

/// Under strain, all backups together begin at this many bytes per second.
const STRAINED_RATE_MIN: u64 = 4 << 20;
/// The rate is the bytes sent under strain divided by this many seconds, so a long backup speeds up.
/// At the lowest rate, a terabyte would take three days, and retention could overtake the backup.
const RISE_SECONDS: u64 = 60;
/// The rate stops rising at this many bytes per second.
const STRAINED_RATE_MAX: u64 = 32 << 20;
/// After this long without pacing, the rate is the lowest again.
const FORGET_MS: u64 = 60_000;
/// Smaller items are not paced: they mean that the backup has caught up with the writes.
const PACED_BYTES_MIN: usize = 64 << 10;
/// The longest pause, so that the client does not take the node for dead. Many backups at once may
/// therefore exceed the rate.
const PAUSE_MS_MAX: u64 = 1000;

#[derive(Debug, Default)]
pub(super) struct BackupPace {
    /// When the bytes sent so far will have been paid for.
    paid_at: Instant,
    /// The bytes that were paced since the last gap of [`FORGET_MS`].
    sent: u64,
}

impl BackupPace {
    /// Records an item of `bytes`, and returns when the next one may be sent; `None` means at once.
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
            let paid_at = Instant(self.paid_at.max(now).0 + bytes as u64 * 1_000_000 / rate);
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
