//! [`Sequences`]: how far producers that number their records have come, as far as this node has
//! seen. It only spares requests to the other nodes: the logs have the truth.

use std::collections::BTreeMap;

use starling_storage::batch::SEQUENCES;

use crate::base::batch::Source;
use crate::clock::instant::Instant;

/// Producers whose numbers are known, by partition.
const PRODUCERS_MAX: usize = 16 << 10;
/// How long a producer may take to repeat a batch that has failed, in milliseconds.
const REPEATED_WITHIN_MS: u64 = 30_000;

/// A record shows a gap behind it for this long, in milliseconds. Later, the members that had what
/// follows it may no longer find that.
pub(super) const RECENT_MS: u64 = 600_000;

/// What to do with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// All records before it are written.
    Write,
    /// Ask the others for the record before it.
    Ask {
        /// An earlier batch has just failed here, or is being written.
        is_ahead: bool,
    },
    /// Ask too, but its epoch is new, and so has to begin at 0.
    NewEpoch,
    /// Its epoch is over.
    Fenced,
}

impl Turn {
    /// Whether the batch is written even if no earlier record of its epoch is found.
    pub(super) fn may_begin(self) -> bool {
        matches!(self, Self::Write | Self::Ask { is_ahead: false })
    }
}

/// By [`Source::id`].
#[derive(Debug, Default)]
pub(super) struct Sequences(BTreeMap<u64, Known>);

#[derive(Debug, Default)]
struct Known {
    epoch: i16,
    /// The records before this number are written; `None` until this node has written one.
    next: Option<u64>,
    /// The batch with the lowest number that was begun here and is not written, and when.
    open: Option<(u64, Instant)>,
    /// When the last batch came.
    seen: Instant,
    /// The same in the epoch before, until a batch of this one is written.
    seen_before: Option<Instant>,
}

/// Whether the number `one` comes before `other`. After the greatest number comes 0.
fn precedes(one: u64, other: u64) -> bool {
    (1..SEQUENCES / 2).contains(&(other.wrapping_sub(one) % SEQUENCES))
}

impl Sequences {
    /// The turn of a batch whose first record has the number `first`.
    pub(super) fn begin(&mut self, now: Instant, source: Source, first: u64) -> Turn {
        assert!(self.0.len() <= PRODUCERS_MAX);
        if PRODUCERS_MAX <= self.0.len() && !self.0.contains_key(&source.id) {
            self.0.pop_first();
        }
        let new = || Known { epoch: source.epoch, ..Known::default() };
        let known = self.0.entry(source.id).or_insert_with(new);
        if source.epoch < known.epoch {
            return Turn::Fenced;
        }
        if known.epoch < source.epoch {
            *known = Known { seen_before: Some(known.seen), ..new() };
        }
        known.seen = now;
        let is_before = |&(open, since): &(u64, Instant)| {
            precedes(open, first) && now.since_ms(since) < REPEATED_WITHIN_MS
        };
        let before = known.open.filter(is_before);
        known.open = before.or(Some((first, now)));
        let is_due = match known.next {
            Some(next) => first == next || precedes(first, next),
            None => first == 0 && before.is_none(),
        };
        if is_due {
            Turn::Write
        } else if before.is_none()
            && known.seen_before.is_some_and(|it| now.since_ms(it) < RECENT_MS)
        {
            Turn::NewEpoch
        } else {
            Turn::Ask { is_ahead: before.is_some() }
        }
    }

    /// The batch that begins with `first` will not be written: the producer has been told so.
    pub(super) fn refuse(&mut self, source: Source, first: u64) {
        if let Some(known) = self.0.get_mut(&source.id).filter(|it| it.epoch == source.epoch) {
            known.open.take_if(|(open, _)| *open == first);
        }
    }

    /// The records before `next` are written.
    pub(super) fn finish(&mut self, source: Source, next: u64) {
        if let Some(known) = self.0.get_mut(&source.id).filter(|it| it.epoch == source.epoch) {
            (known.next, known.open, known.seen_before) = (Some(next % SEQUENCES), None, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: Source = Source { id: 1, epoch: 3 };

    #[test]
    fn only_a_batch_after_a_gap_needs_a_query() {
        let (mut known, now) = (Sequences::default(), Instant(0));
        assert_eq!(known.begin(now, SOURCE, 0), Turn::Write);
        assert_eq!(known.begin(now, SOURCE, 10), Turn::Ask { is_ahead: true });
        known.finish(SOURCE, 10);
        assert_eq!(known.begin(now, SOURCE, 20), Turn::Ask { is_ahead: false });
        known.refuse(SOURCE, 20);
        assert_eq!(known.begin(now, SOURCE, 30), Turn::Ask { is_ahead: false });
        assert_eq!(known.begin(now, SOURCE, 10), Turn::Write);
        let later = now.plus_ms(REPEATED_WITHIN_MS);
        assert_eq!(known.begin(later, SOURCE, 20), Turn::Ask { is_ahead: false });
    }

    #[test]
    fn a_gap_is_noticed_where_the_numbers_wrap() {
        let (mut known, now) = (Sequences::default(), Instant(0));
        known.begin(now, SOURCE, SEQUENCES - 6);
        known.finish(SOURCE, SEQUENCES - 2);
        for first in [0, 2] {
            assert_eq!(known.begin(now, SOURCE, first), Turn::Ask { is_ahead: false });
            known.refuse(SOURCE, first);
        }
        assert_eq!(known.begin(now, SOURCE, SEQUENCES - 2), Turn::Write);
        assert_eq!(known.begin(now, SOURCE, 0), Turn::Ask { is_ahead: true });
        known.finish(SOURCE, SEQUENCES);
        assert_eq!(known.begin(now, SOURCE, 0), Turn::Write);
    }

    #[test]
    fn a_new_epoch_restarts_the_numbers_and_ends_the_one_before() {
        let (mut known, now) = (Sequences::default(), Instant(0));
        known.begin(now, SOURCE, 0);
        known.finish(SOURCE, 10);
        let next = Source { epoch: 4, ..SOURCE };
        assert_eq!(known.begin(now, next, 5), Turn::NewEpoch);
        assert_eq!(known.begin(now.plus_ms(RECENT_MS), next, 5), Turn::Ask { is_ahead: false });
        assert_eq!(known.begin(now, SOURCE, 10), Turn::Fenced);
    }
}
