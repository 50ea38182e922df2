//! [`MergeCursor`]: reads many sorted sources as one, forwards or backwards.
//!
//! Invariants:
//!
//! - Internal keys strictly ascend, or strictly descend: an event in several sources appears once.
//! - An error in one source ends the read: a damaged table never hides events.
//! - A cursor keeps its direction until the next seek, as turning around would need a search in
//!   every source.
//! - Events of a log that is hidden in their source are passed over.
//! - A table that starts beyond the current position is not read before the cursor reaches it.
//!
//! Sources with events left are kept sorted by insertion: there are few, and a step costs one
//! comparison while events come from the same source. A caller that wants one version per key skips
//! the others in all sources at once.

use std::cmp::Ordering;

use super::hidden::Hidden;
use super::internal_key::{before_log, is_version, log_of, past_key, past_log};
use super::memtable::{Memtable, MemtableCursor};
use super::stored::{Stored, StoredRef};
use super::table::TableCursor;
use super::words;
use crate::error::Error;
use crate::types::Order;

/// Versions of a key to step over in a source before searching for the next key.
const STEPS_BEFORE_SEEK: usize = if cfg!(test) { 2 } else { 8 };

/// One sorted source.
pub(crate) enum Source<'a> {
    Memtable(&'a Memtable, MemtableCursor<'a>),
    Table(Box<TableCursor>),
}

impl Source<'_> {
    #[inline]
    fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Memtable(_, cursor) => cursor.key(),
            Self::Table(cursor) => cursor.key(),
        }
    }

    /// Reads the current event, if that was deferred.
    #[inline]
    fn arrive(&mut self) -> Result<(), Error> {
        match self {
            Self::Memtable(..) => Ok(()),
            Self::Table(cursor) => cursor.arrive(),
        }
    }

    #[inline]
    fn step(&mut self, backwards: bool) -> Result<(), Error> {
        match (&mut *self, backwards) {
            (Self::Memtable(_, cursor), false) => cursor.advance(),
            (Self::Memtable(_, cursor), true) => cursor.retreat(),
            (Self::Table(cursor), false) => cursor.advance()?,
            (Self::Table(cursor), true) => cursor.retreat()?,
        }
        self.pass_hidden(backwards)
    }

    #[inline]
    fn hidden(&self) -> &Hidden {
        match self {
            Self::Memtable(memtable, _) => memtable.hidden(),
            Self::Table(cursor) => cursor.hidden(),
        }
    }

    /// Moves on while the source is in a hidden log.
    #[inline]
    fn pass_hidden(&mut self, backwards: bool) -> Result<(), Error> {
        if self.hidden().any() { self.search_visible(backwards) } else { Ok(()) }
    }

    #[cold]
    fn search_visible(&mut self, backwards: bool) -> Result<(), Error> {
        while let Some(log) = self.key().and_then(log_of).filter(|log| self.hidden().has(*log)) {
            self.move_to(&if backwards { before_log(log) } else { past_log(log) }, backwards)?;
        }
        Ok(())
    }

    /// Whether the source is at a version of the key with this prefix.
    #[inline]
    fn is_on(&self, prefix: &[u8]) -> bool {
        self.key().is_some_and(|internal| is_version(internal, prefix))
    }

    /// Moves forwards past all versions of the current key, by steps if they are few, else by a
    /// search. Returns the number of moves.
    #[inline]
    fn pass(&mut self, prefix: &[u8]) -> Result<usize, Error> {
        let is_other = |key: Option<&[u8]>| !key.is_some_and(|key| is_version(key, prefix));
        for before in 0..STEPS_BEFORE_SEEK {
            let is_other = match self {
                Self::Memtable(_, cursor) => {
                    cursor.advance();
                    is_other(cursor.key())
                }
                Self::Table(cursor) => {
                    cursor.advance()?;
                    is_other(cursor.key())
                }
            };
            if is_other {
                self.pass_hidden(false)?;
                return Ok(before + 1);
            }
        }
        self.seek(&past_key(prefix), false)?;
        Ok(STEPS_BEFORE_SEEK + 1)
    }

    fn seek(&mut self, target: &[u8], backwards: bool) -> Result<(), Error> {
        self.move_to(target, backwards)?;
        self.pass_hidden(backwards)
    }

    fn move_to(&mut self, target: &[u8], backwards: bool) -> Result<(), Error> {
        match (self, backwards) {
            (Self::Memtable(memtable, cursor), false) => *cursor = memtable.seek(target),
            (Self::Memtable(memtable, cursor), true) => *cursor = memtable.seek_before(target),
            (Self::Table(cursor), false) => cursor.reseek(target)?,
            (Self::Table(cursor), true) => cursor.seek_before(target)?,
        }
        Ok(())
    }
}

/// A source with events left.
#[derive(Clone, Copy)]
struct Live {
    source: usize,
    /// Whether the next source in line is at the same event.
    tied: bool,
}

/// Iterates over the union of its sources.
pub(crate) struct MergeCursor<'a> {
    sources: Vec<Source<'a>>,
    /// Sorted; the next event is that of the last source.
    live: Vec<Live>,
    backwards: bool,
}

impl<'a> MergeCursor<'a> {
    /// An unpositioned cursor: it needs a seek.
    pub(crate) fn new(sources: Vec<Source<'a>>) -> Self {
        let live = Vec::with_capacity(sources.len());
        Self { sources, live, backwards: false }
    }

    /// Moves to the first event at or after `target`, to continue forwards.
    pub(crate) fn seek(&mut self, target: &[u8]) -> Result<(), Error> {
        self.seek_all(target, false)
    }

    /// Moves forwards to the first event at or after `target`, searching only the sources that are
    /// before it.
    ///
    /// # Panics
    /// If the cursor moves backwards.
    pub(crate) fn seek_onwards(&mut self, target: &[u8]) -> Result<(), Error> {
        assert!(!self.backwards);
        self.live.clear();
        for source in &mut self.sources {
            if source.key().is_some_and(|key| key < target) {
                source.seek(target, false)?;
            }
        }
        self.sort();
        Ok(())
    }

    /// Moves to the last event before `target`, to continue backwards.
    pub(crate) fn seek_before(&mut self, target: &[u8]) -> Result<(), Error> {
        self.seek_all(target, true)
    }

    /// [`Self::seek`] or [`Self::seek_before`].
    pub(crate) fn seek_in(&mut self, order: Order, target: &[u8]) -> Result<(), Error> {
        self.seek_all(target, order == Order::Descending)
    }

    /// Bytes of tables that it keeps in memory.
    pub(crate) fn held_bytes(&self) -> usize {
        let held = |source: &Source<'_>| match source {
            Source::Memtable(..) => 0,
            Source::Table(cursor) => cursor.held_bytes(),
        };
        self.sources.iter().map(held).sum()
    }

    /// The internal key of the current event, `None` at the end.
    #[inline]
    pub(crate) fn key(&self) -> Option<&[u8]> {
        self.live.last().and_then(|next| self.sources[next.source].key())
    }

    /// Reads the current event if that was deferred. Call it before [`Self::borrowed`] and
    /// [`Self::stored`], once the event is known to be wanted.
    #[inline]
    pub(crate) fn arrive(&mut self) -> Result<(), Error> {
        let Some(next) = self.live.last() else { return Ok(()) };
        self.sources[next.source].arrive().inspect_err(|_| self.live.clear())
    }

    /// The current event's stored value.
    ///
    /// # Panics
    /// At the end, or before [`Self::arrive`].
    #[inline]
    pub(crate) fn borrowed(&self) -> Result<StoredRef<'_>, Error> {
        match self.next() {
            Source::Memtable(_, cursor) => {
                Ok(cursor.entry().expect("the cursor is on an event").stored())
            }
            Source::Table(cursor) => cursor.borrowed(),
        }
    }

    /// As [`Self::borrowed`], with a body that owns its memory or shares a table's block.
    ///
    /// # Panics
    /// As [`Self::borrowed`].
    pub(crate) fn stored(&self) -> Result<Stored, Error> {
        match self.next() {
            Source::Table(cursor) => cursor.stored(),
            Source::Memtable(..) => self.borrowed().map(StoredRef::to_stored),
        }
    }

    /// The source of the current event.
    #[inline]
    fn next(&self) -> &Source<'a> {
        &self.sources[self.live.last().expect("the cursor is on an event").source]
    }

    /// Moves to the next event in the cursor's direction, past all copies of the current one.
    pub(crate) fn advance(&mut self) -> Result<(), Error> {
        let mut moved = self.live.len();
        for next in self.live.iter().rev() {
            moved -= 1;
            if let Err(error) = self.sources[next.source].step(self.backwards) {
                self.live.clear();
                return Err(error);
            }
            if !next.tied {
                break;
            }
        }
        self.settle(moved);
        Ok(())
    }

    /// Moves forwards past all versions of the current key, whose prefix is `prefix`. Returns the
    /// number of moves in all sources.
    ///
    /// # Panics
    /// If the cursor moves backwards.
    pub(crate) fn pass_key(&mut self, prefix: &[u8]) -> Result<usize, Error> {
        assert!(!self.backwards);
        let (mut moved, mut moves) = (self.live.len(), 0);
        for next in self.live.iter().rev() {
            let source = &mut self.sources[next.source];
            // The current source is at a version, so it need not be checked.
            if moved < self.live.len() && !source.is_on(prefix) {
                break;
            }
            moved -= 1;
            match source.pass(prefix) {
                Ok(more) => moves += more,
                Err(error) => {
                    self.live.clear();
                    return Err(error);
                }
            }
        }
        self.settle(moved);
        Ok(moves)
    }

    fn seek_all(&mut self, target: &[u8], backwards: bool) -> Result<(), Error> {
        self.live.clear();
        self.backwards = backwards;
        for source in &mut self.sources {
            source.seek(target, backwards)?;
        }
        self.sort();
        Ok(())
    }

    /// Sorts all sources.
    fn sort(&mut self) {
        self.live.clear();
        self.live.extend((0..self.sources.len()).map(|source| Live { source, tied: false }));
        self.insert_from(0);
    }

    /// Restores the order after the sources from `moved` on have moved.
    #[inline]
    fn settle(&mut self, moved: usize) {
        let is_alone = self.live.len() == 1 && self.key().is_some();
        if !is_alone {
            self.insert_from(moved);
        }
    }

    fn insert_from(&mut self, moved: usize) {
        let mut place = moved;
        while let Some(Live { source, .. }) = self.live.get(place) {
            let Some(key) = self.sources[*source].key() else {
                self.live.remove(place);
                continue;
            };
            // Usually the same source comes next again.
            let order = place.checked_sub(1).map_or(Ordering::Less, |next| self.compare(key, next));
            self.live[place].tied = order == Ordering::Equal;
            if order == Ordering::Greater {
                self.move_back(place);
            }
            place += 1;
        }
    }

    /// Moves a live source to its place among the sorted ones before it; it does not come next.
    fn move_back(&mut self, place: usize) {
        let mut moving = self.live[place];
        let key = self.sources[moving.source].key().unwrap_or_default();
        let (mut low, mut high) = (0, place - 1);
        while low < high {
            let middle = low.midpoint(high);
            let order = self.compare(key, middle);
            if order == Ordering::Greater {
                high = middle;
            } else {
                (low, moving.tied) = (middle + 1, order == Ordering::Equal);
            }
        }
        for behind in (low..place).rev() {
            self.live[behind + 1] = self.live[behind];
        }
        self.live[low] = moving;
    }

    /// Compares `key` with the event of the live source at `place`, in the cursor's direction.
    #[inline]
    fn compare(&self, key: &[u8], place: usize) -> Ordering {
        let other = self.sources[self.live[place].source].key().unwrap_or_default();
        let order = words::compare(key, other);
        if self.backwards { order.reverse() } else { order }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::tree::internal_key::prefix_of;
    use crate::tree::table::tests::{built, tiny};
    use crate::tree::tests::{event, internal, stamp};
    use starling_event::{Action, Event};

    #[derive(Clone, Debug)]
    enum Move {
        Seek(prop::sample::Index, bool),
        SeekBefore(prop::sample::Index, bool),
        Advance(usize),
        PassKey(usize),
    }

    fn any_move() -> impl Strategy<Value = Move> {
        prop_oneof![
            (any::<prop::sample::Index>(), any::<bool>())
                .prop_map(|(at, behind)| Move::Seek(at, behind)),
            (any::<prop::sample::Index>(), any::<bool>())
                .prop_map(|(at, behind)| Move::SeekBefore(at, behind)),
            (1..30_usize).prop_map(Move::Advance),
            (1..6_usize).prop_map(Move::PassKey),
        ]
    }

    /// Few keys, so that an event is in several sources.
    fn any_events() -> impl Strategy<Value = Vec<Event>> {
        let one = (prop::collection::vec(0..3_u8, 1..4), 0..4_u64)
            .prop_map(|(key, ms)| event(0, &key, stamp(ms), Action::Put));
        prop::collection::vec(one, 1..30)
    }

    fn table(events: &[Event]) -> TableCursor {
        let rows: BTreeMap<_, _> = events
            .iter()
            .map(|event| {
                let Event { action, request, payload: body, .. } = event.clone();
                (internal(event), Stored { kind: action.into(), request, body })
            })
            .collect();
        TableCursor::new(built(&rows.into_iter().collect(), &tiny(100), 1 << 20), true)
    }

    proptest! {
        #[test]
        fn a_merge_goes_as_in_a_sorted_map(
            memtables in prop::collection::vec(any_events(), 0..3),
            tables in prop::collection::vec(any_events(), 1..5),
            moves in prop::collection::vec((any_move(), any::<bool>()), 1..40),
        ) {
            let all = memtables.iter().chain(&tables).flatten();
            let rows: BTreeMap<Vec<u8>, Event> = all.map(|event| (internal(event), event.clone())).collect();
            let rows: Vec<_> = rows.into_iter().collect();
            let made: Vec<Memtable> = memtables.iter().map(|events| {
                let memtable = Memtable::default();
                for event in events {
                    memtable.insert(event);
                }
                memtable
            }).collect();
            let mut sources: Vec<Source<'_>> =
                made.iter().map(|memtable| Source::Memtable(memtable, memtable.none())).collect();
            sources.extend(tables.iter().map(|events| Source::Table(Box::new(table(events)))));
            let mut cursor = MergeCursor::new(sources);
            let (mut at, mut backwards): (Option<usize>, bool) = (None, false);
            for (step, looks) in moves {
                let place = |index: &prop::sample::Index, behind: &bool| {
                    let mut key = index.get(&rows).0.clone();
                    key.extend(behind.then_some(0));
                    let below = rows.partition_point(|(row, _)| *row < key);
                    (key, below)
                };
                match &step {
                    Move::Seek(index, behind) => {
                        let (key, below) = place(index, behind);
                        cursor.seek(&key).unwrap();
                        (at, backwards) = (Some(below), false);
                    }
                    Move::SeekBefore(index, behind) => {
                        let (key, below) = place(index, behind);
                        cursor.seek_before(&key).unwrap();
                        (at, backwards) = (below.checked_sub(1), true);
                    }
                    Move::Advance(times) => {
                        for _ in 0..*times {
                            cursor.advance().unwrap();
                            at = if backwards { at.and_then(|at| at.checked_sub(1)) } else { at.map(|at| at + 1) };
                        }
                    }
                    Move::PassKey(times) => {
                        for _ in 0..*times {
                            let Some(on) = cursor.key().filter(|_| !backwards).map(prefix_of) else { break };
                            let on = on.to_vec();
                            let is_other = |(row, _): &(Vec<u8>, Event)| !row.starts_with(&on);
                            let moves = cursor.pass_key(&on).unwrap();
                            let from = at.expect("it is on an event");
                            let behind = rows[from..].iter().position(is_other);
                            at = Some(behind.map_or(rows.len(), |behind| from + behind));
                            prop_assert!(0 < moves && moves <= (memtables.len() + tables.len()) * (STEPS_BEFORE_SEEK + 1));
                        }
                    }
                }
                let wanted = at.and_then(|at| rows.get(at));
                prop_assert_eq!(cursor.key(), wanted.map(|(key, _)| &key[..]), "after {:?}", step);
                if let Some((_, event)) = wanted.filter(|_| looks) {
                    cursor.arrive().unwrap();
                    prop_assert_eq!(cursor.borrowed().unwrap().body, &event.payload[..]);
                    prop_assert_eq!(cursor.stored().unwrap().body, &event.payload);
                }
            }
        }
    }
}
