//! [`Census`]: how many events the parts of one log have, as far as they have been counted. It does
//! no IO, and is only in memory.
//!
//! A *stretch* is a range of offsets that was counted without a break. It consists of *pieces*, and
//! has the running totals at their borders, so the sum of any number of pieces takes a subtraction.
//!
//! Invariants:
//!
//! - Stretches are in offset order, and neither overlap nor touch.
//! - A piece has at most [`PIECE_OFFSETS`] offsets, or was counted at once, or is *uniform*: all of
//!   its offsets have events, or none. So counting a part of a piece takes at most about one read.

use std::collections::VecDeque;
use std::ops::Range;

use starling_event::Marks;

use super::types::Logged;

/// Neighbouring pieces become one as long as they have at most this many offsets together.
pub(super) const PIECE_OFFSETS: u64 = if cfg!(test) { 4 } else { 512 };
/// With more stretches, the shortest is forgotten.
const STRETCHES_MAX: usize = if cfg!(test) { 3 } else { 16 };

/// Which events of a log a kind of reader gets. No reader gets a lock or an emptied offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// The events that give a key its value, which are those that are not hidden. Consumers get
    /// these by default.
    Values,
    /// The first event of each write, even if it is hidden.
    Writes,
    /// Both. A write has a second such event if it got a new stamp, and thereby replaced another.
    WritesAndValues,
}

impl Audience {
    const ALL: [Self; 3] = [Self::Values, Self::Writes, Self::WritesAndValues];

    /// Whether such a reader gets this event.
    #[must_use]
    pub fn gets(self, logged: &Logged) -> bool {
        logged.change.event.is_shown() && self.gets_marked(logged.marks)
    }

    pub(super) fn gets_marked(self, marks: Marks) -> bool {
        let is_value = !marks.has(Marks::HIDDEN);
        let is_write = !marks.has(Marks::AGAIN);
        match self {
            Self::Values => is_value,
            Self::Writes => is_write,
            Self::WritesAndValues => is_value || is_write,
        }
    }
}

/// A number of events for each [`Audience`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally([u64; Audience::ALL.len()]);

impl Tally {
    /// Adds events that have these marks.
    pub(super) fn add(&mut self, marks: Marks, events: u64) {
        for audience in Audience::ALL.into_iter().filter(|it| it.gets_marked(marks)) {
            self.0[audience as usize] += events;
        }
    }

    pub(super) fn of(self, audience: Audience) -> u64 {
        self.0[audience as usize]
    }

    fn plus(self, other: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] + other.0[at]))
    }

    fn minus(self, other: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] - other.0[at]))
    }
}

/// A border of a piece, with the total of the pieces before it.
#[derive(Clone, Copy, Debug)]
struct Border {
    offset: u64,
    before: Tally,
}

/// At least two borders, in offset order.
#[derive(Debug)]
struct Stretch(VecDeque<Border>);

/// What a census knows about the offsets from some offset on, and before `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Knowledge {
    /// They have this many events.
    Counted { until: u64, events: u64 },
    /// They are a part of a piece that has this many events.
    Within { until: u64, events_max: u64 },
    /// They have not been counted.
    Uncounted { until: u64 },
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Census {
    stretches: Vec<Stretch>,
}

impl Stretch {
    fn start(&self) -> u64 {
        self.0[0].offset
    }

    fn last(&self) -> Border {
        self.0[self.0.len() - 1]
    }

    fn end(&self) -> u64 {
        self.last().offset
    }

    /// Adds a piece that ends before the offset `end`.
    fn push(&mut self, end: u64, tally: Tally) {
        let border = Border { offset: end, before: self.last().before.plus(tally) };
        let previous = self.0[self.0.len() - 2];
        let offsets = end - previous.offset;
        let together = border.before.minus(previous.before);
        let is_uniform = together.0.iter().all(|events| [0, offsets].contains(events));
        if is_uniform || offsets <= PIECE_OFFSETS {
            self.0.pop_back();
        }
        self.0.push_back(border);
    }

    /// See [`Census::look_up`]. The stretch has the first of the `offsets`.
    fn look_up(&self, offsets: Range<u64>, audience: Audience, may_sum: bool) -> Knowledge {
        let last_border = |offset| self.0.partition_point(|it| it.offset <= offset) - 1;
        let total = |border: &Border| border.before.of(audience);
        let index = last_border(offsets.start);
        let start = &self.0[index];
        let end = &self.0[index + 1];
        let events = total(end) - total(start);
        if events == 0 {
            let last_empty = self.0.partition_point(|it| total(it) <= total(start)) - 1;
            return Knowledge::Counted {
                until: self.0[last_empty].offset.min(offsets.end),
                events,
            };
        }
        if may_sum && start.offset == offsets.start && end.offset <= offsets.end {
            let last = &self.0[last_border(offsets.end)];
            return Knowledge::Counted { until: last.offset, events: total(last) - total(start) };
        }
        let until = end.offset.min(offsets.end);
        if events == end.offset - start.offset {
            Knowledge::Counted { until, events: until - offsets.start }
        } else {
            Knowledge::Within { until, events_max: events }
        }
    }
}

impl Census {
    /// What is known about the beginning of `offsets`, which must not be empty. Unless `may_sum`,
    /// offsets are [counted](Knowledge::Counted) only if all of them have events, or none.
    pub(super) fn look_up(
        &self,
        offsets: Range<u64>,
        audience: Audience,
        may_sum: bool,
    ) -> Knowledge {
        match self.stretches.iter().find(|it| offsets.start < it.end()) {
            Some(stretch) if stretch.start() <= offsets.start => {
                stretch.look_up(offsets, audience, may_sum)
            }
            Some(next) => Knowledge::Uncounted { until: next.start().min(offsets.end) },
            None => Knowledge::Uncounted { until: offsets.end },
        }
    }

    /// Notes the count of offsets that were [uncounted](Knowledge::Uncounted).
    pub(super) fn note(&mut self, offsets: Range<u64>, tally: Tally) {
        let index = self.stretches.partition_point(|it| it.end() < offsets.start);
        if let Some(stretch) = self.stretches.get_mut(index).filter(|it| it.end() == offsets.start)
        {
            stretch.push(offsets.end, tally);
        } else {
            let start = Border { offset: offsets.start, before: Tally::default() };
            let end = Border { offset: offsets.end, before: tally };
            self.stretches.insert(index, Stretch([start, end].into()));
        }
        if self.stretches.get(index + 1).is_some_and(|next| next.start() == offsets.end) {
            let Stretch(next) = self.stretches.remove(index + 1);
            for (start, end) in next.iter().zip(next.iter().skip(1)) {
                self.stretches[index].push(end.offset, end.before.minus(start.before));
            }
        }
        if STRETCHES_MAX < self.stretches.len() {
            let length = |at: &usize| self.stretches[*at].end() - self.stretches[*at].start();
            let others = (0..self.stretches.len()).filter(|at| *at != index);
            let shortest = others.min_by_key(length).expect("there are several");
            self.stretches.remove(shortest);
        }
    }

    /// Forgets the pieces before an offset.
    pub(super) fn forget_before(&mut self, start: u64) {
        self.stretches.retain(|stretch| start < stretch.end());
        if let Some(Stretch(borders)) = self.stretches.first_mut() {
            let passed = borders.partition_point(|it| it.offset <= start);
            borders.drain(..passed.saturating_sub(1));
        }
    }
}
