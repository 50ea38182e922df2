//! [`Flights`]: the table of work in flight, with its open questions and timers.
//!
//! Invariants:
//!
//! - Questions end with their flight, so nothing leaks when answers never come.
//! - An answer counts once, and only from the node that was asked.
//! - A flight has a timer exactly if its machine wants one.
//! - Launching a flight or changing its machine does not drive it: it becomes *ready*, and the
//!   driver gets to it later.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use starling_clock::NodeId;

use crate::instant::Instant;

/// Bits of a question's number that identify it within its flight.
const QUESTION_BITS: u32 = u16::BITS;
/// This many of the latest flights are found without a search. Few in tests, so that they cover old
/// flights too.
const RECENT_MAX: usize = if cfg!(test) { 16 } else { 1024 };
/// Stale timers allowed before the heap is compacted, beside as many as there are live ones.
const STALE_TIMERS_MAX: usize = 32;

/// Ids reserved for machines that live as long as the node: far more than a ring has partitions.
const RESIDENTS_MAX: u64 = 1 << 20;

/// The first ids of residents and of requests, from the `seed` of this run. They differ, so that an
/// answer never matches another table or an earlier run.
pub(super) fn first_numbers(seed: u64) -> (u64, u64) {
    // Half of the range of a question's number, so that counting never overflows. 0 is reserved for
    // "no flight".
    let first = (seed >> (QUESTION_BITS + 1)).max(1);
    (first, first + RESIDENTS_MAX)
}

/// The purpose of an open question, returned with its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A write; the machine's dispatch number.
    Write(u32),
    /// A read; the machine's question number.
    Read(u32),
    /// A hint that the answer waits for, for this target.
    Hint(NodeId),
    /// A vote on the keyspaces; the proposal's question number.
    Vote(u32),
    /// Telling a member the agreed keyspaces.
    Keyspaces,
    /// Requests about logs, to a peer.
    Logs,
    /// A request that only this node's storage answers.
    Local,
}

#[derive(Clone, Copy, Debug)]
struct Question {
    number: u16,
    to: NodeId,
    purpose: Purpose,
}

/// The open questions of one flight.
#[derive(Debug, Default)]
pub(super) struct Questions {
    open: Vec<Question>,
    next: u16,
}

impl Questions {
    /// Opens a question of flight `id` to `to`; returns its number.
    pub(super) fn open(&mut self, id: u64, to: NodeId, purpose: Purpose) -> u64 {
        while self.open.iter().any(|question| question.number == self.next) {
            self.next = self.next.wrapping_add(1);
        }
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        self.open.push(Question { number, to, purpose });
        assert!(self.open.len() < 1 << QUESTION_BITS, "machines bound what they ask");
        id << QUESTION_BITS | u64::from(number)
    }

    /// Forgets all writes that were sent: others replace them.
    pub(super) fn forget_writes(&mut self) {
        self.open.retain(|question| !matches!(question.purpose, Purpose::Write(_)));
    }

    /// Forgets the writes sent to `to`: they are sent again.
    pub(super) fn forget_writes_to(&mut self, to: NodeId) {
        let is_it = |question: &Question| {
            matches!(question.purpose, Purpose::Write(_)) && question.to == to
        };
        self.open.retain(|question| !is_it(question));
    }

    fn is_open(&self, op: u64, to: NodeId) -> bool {
        let is_it = |question: &Question| {
            u64::from(question.number) == op & u64::from(u16::MAX) && question.to == to
        };
        self.open.iter().any(is_it)
    }

    /// Forgets all questions to `to`.
    pub(super) fn forget(&mut self, to: NodeId) {
        self.open.retain(|question| question.to != to);
    }

    /// Forgets all questions.
    pub(super) fn forget_all(&mut self) {
        self.open.clear();
    }

    /// Closes a question that `from` answered.
    fn close(&mut self, op: u64, from: NodeId) -> Option<Purpose> {
        let number = u16::try_from(op & u64::from(u16::MAX)).expect("16 bits are left");
        let matches = |question: &Question| question.number == number && question.to == from;
        let at = self.open.iter().position(matches)?;
        Some(self.open.swap_remove(at).purpose)
    }
}

/// One thing in flight.
#[derive(Debug)]
pub(super) struct Flight<W> {
    pub(super) work: W,
    pub(super) questions: Questions,
}

/// A flight's entry in the table.
#[derive(Debug)]
struct Slot<W> {
    /// `None` while the flight is driven and after its end.
    flight: Option<Box<Flight<W>>>,
    timer: Option<Instant>,
}

/// Everything in flight.
#[derive(Debug)]
pub(super) struct Flights<W> {
    /// The flights from id `first` on. Nearly all end before [`RECENT_MAX`] others have begun.
    recent: VecDeque<Slot<W>>,
    first: u64,
    /// Older flights that are still running.
    old: BTreeMap<u64, Slot<W>>,
    count: usize,
    /// Wake-up times. Changed and ended timers stay until they come up.
    timers: BinaryHeap<Reverse<(Instant, u64)>>,
    /// The number of live timers.
    armed: usize,
    /// Flights to be driven; some may have ended.
    ready: VecDeque<u64>,
    next: u64,
}

impl<W> Flights<W> {
    /// Creates an empty table; the first flight gets the id `next`.
    pub(super) fn new(next: u64) -> Self {
        Self {
            recent: VecDeque::new(),
            first: next,
            old: BTreeMap::new(),
            count: 0,
            timers: BinaryHeap::new(),
            armed: 0,
            ready: VecDeque::new(),
            next,
        }
    }

    /// Starts a flight, which is ready at once; returns its id.
    pub(super) fn launch(&mut self, work: W) -> u64 {
        let id = self.next;
        self.next += 1;
        self.keep(id, Box::new(Flight { work, questions: Questions::default() }), None);
        self.ready.push_back(id);
        id
    }

    /// Takes out the next ready flight, to drive it.
    pub(super) fn next_ready(&mut self) -> Option<(u64, Box<Flight<W>>)> {
        while let Some(id) = self.ready.pop_front() {
            if let Some(flight) = self.take(id) {
                return Some((id, flight));
            }
        }
        None
    }

    pub(super) fn get(&self, id: u64) -> Option<&W> {
        self.slot(id)?.flight.as_ref().map(|flight| &flight.work)
    }

    /// The machine of a flight, which becomes ready. `None` if the flight has ended or is being
    /// driven.
    pub(super) fn tell(&mut self, id: u64) -> Option<&mut W> {
        self.slot(id)?.flight.as_ref()?;
        self.ready.push_back(id);
        self.slot_mut(id)?.flight.as_mut().map(|flight| &mut flight.work)
    }

    /// Calls `tell` on every flight; those for which it returns `true` become ready. Linear: for
    /// rare events only.
    pub(super) fn tell_all(&mut self, mut tell: impl FnMut(&mut Flight<W>) -> bool) {
        let old = self.old.iter_mut().map(|(&id, slot)| (id, slot));
        for (id, slot) in old.chain((self.first..).zip(&mut self.recent)) {
            if slot.flight.as_mut().is_some_and(|flight| tell(flight)) {
                self.ready.push_back(id);
            }
        }
    }

    /// The number of flights, except those being driven.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Takes out a flight, to drive it.
    pub(super) fn take(&mut self, id: u64) -> Option<Box<Flight<W>>> {
        let flight = self.slot_mut(id)?.flight.take()?;
        self.count -= 1;
        Some(flight)
    }

    /// Takes out the flight that asked `from` the question `op`; `None` if there is no such open
    /// question.
    pub(super) fn take_asker(
        &mut self,
        op: u64,
        from: NodeId,
    ) -> Option<(u64, Box<Flight<W>>, Purpose)> {
        let id = op >> QUESTION_BITS;
        let slot = self.slot_mut(id)?;
        let purpose = slot.flight.as_mut()?.questions.close(op, from)?;
        let flight = slot.flight.take()?;
        self.count -= 1;
        Some((id, flight, purpose))
    }

    /// Whether the question `op` to `to` is still open.
    pub(super) fn is_open(&self, op: u64, to: NodeId) -> bool {
        let flight = self.slot(op >> QUESTION_BITS).and_then(|slot| slot.flight.as_ref());
        flight.is_some_and(|flight| flight.questions.is_open(op, to))
    }

    /// Puts back a flight that goes on, to be woken at `timer`.
    ///
    /// # Panics
    /// If the flight is already there or its id was never given out.
    pub(super) fn keep(&mut self, id: u64, flight: Box<Flight<W>>, timer: Option<Instant>) {
        assert!(id < self.next);
        while self.first + self.recent.len() as u64 <= id {
            self.make_slot();
        }
        if id < self.first {
            self.old.entry(id).or_insert(Slot { flight: None, timer: None });
        }
        let slot = self.slot_mut(id).expect("it was made just now");
        assert!(slot.flight.is_none(), "a flight is kept once");
        slot.flight = Some(flight);
        let before = std::mem::replace(&mut slot.timer, timer);
        self.count += 1;
        if before != timer {
            self.armed -= usize::from(before.is_some());
            if let Some(at) = timer {
                self.armed += 1;
                self.timers.push(Reverse((at, id)));
            }
            self.tidy();
        }
    }

    /// Ends a flight that was taken out.
    pub(super) fn end(&mut self, id: u64) {
        let slot = if id < self.first { self.old.remove(&id) } else { None };
        let timer = match slot {
            Some(slot) => slot.timer,
            None => self.slot_mut(id).and_then(|slot| slot.timer.take()),
        };
        if timer.is_some() {
            self.armed -= 1;
            self.tidy();
        }
    }

    /// A flight whose timer has expired.
    pub(super) fn next_due(&self, now: Instant) -> Option<u64> {
        self.timers.peek().filter(|Reverse((at, _))| *at <= now).map(|&Reverse((_, id))| id)
    }

    /// When the next timer expires.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.timers.peek().map(|&Reverse((at, _))| at)
    }

    fn slot(&self, id: u64) -> Option<&Slot<W>> {
        match id.checked_sub(self.first) {
            Some(index) => self.recent.get(usize::try_from(index).ok()?),
            None => self.old.get(&id),
        }
    }

    fn slot_mut(&mut self, id: u64) -> Option<&mut Slot<W>> {
        match id.checked_sub(self.first) {
            Some(index) => self.recent.get_mut(usize::try_from(index).ok()?),
            None => self.old.get_mut(&id),
        }
    }

    /// Adds a slot for the next id. The oldest recent flight moves to the old ones if it is still
    /// in use.
    fn make_slot(&mut self) {
        if self.recent.len() == RECENT_MAX
            && let Some(oldest) = self.recent.pop_front()
        {
            if oldest.flight.is_some() || oldest.timer.is_some() {
                self.old.insert(self.first, oldest);
            }
            self.first += 1;
        }
        self.recent.push_back(Slot { flight: None, timer: None });
    }

    fn is_armed(&self, at: Instant, id: u64) -> bool {
        self.slot(id).is_some_and(|slot| slot.timer == Some(at))
    }

    /// Removes stale timers: from the top of the heap, and everywhere once they outnumber the live
    /// ones.
    fn tidy(&mut self) {
        while let Some(&Reverse((at, id))) = self.timers.peek()
            && !self.is_armed(at, id)
        {
            self.timers.pop();
        }
        if self.timers.len() > 2 * self.armed + STALE_TIMERS_MAX {
            let mut timers = std::mem::take(&mut self.timers);
            timers.retain(|&Reverse((at, id))| self.is_armed(at, id));
            self.timers = timers;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const OWN: NodeId = NodeId(1);

    #[derive(Clone, Debug)]
    enum Step {
        Launch(Option<u64>),
        Drive(usize, Option<u64>),
        End(usize),
        Wake(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let timer = || prop::option::of(0..50_u64);
        prop_oneof![
            6 => timer().prop_map(Step::Launch),
            6 => (any::<usize>(), timer()).prop_map(|(which, timer)| Step::Drive(which, timer)),
            5 => any::<usize>().prop_map(Step::End),
            2 => (0..50_u64).prop_map(Step::Wake),
        ]
    }

    /// The table and its model: a sorted map from flights to their timers.
    struct Pair {
        flights: Flights<()>,
        model: BTreeMap<u64, Option<u64>>,
    }

    impl Pair {
        fn launch(&mut self, timer: Option<u64>) {
            let id = self.flights.launch(());
            let (ready, flight) = self.flights.next_ready().expect("it is to be driven");
            assert_eq!(ready, id);
            self.flights.keep(id, flight, timer.map(Instant));
            self.model.insert(id, timer);
        }

        fn pick(&self, which: usize) -> Option<u64> {
            self.model.keys().nth(which.checked_rem(self.model.len())?).copied()
        }

        fn drive(&mut self, id: u64, timer: Option<u64>) {
            let flight = self.flights.take(id).expect("it is in flight");
            assert!(self.flights.take(id).is_none(), "it is out");
            self.flights.keep(id, flight, timer.map(Instant));
            self.model.insert(id, timer);
        }

        fn end(&mut self, id: u64) {
            self.flights.take(id).expect("it is in flight");
            self.flights.end(id);
            assert!(self.flights.take(id).is_none(), "it is over");
            self.model.remove(&id);
        }

        fn check(&self) {
            assert_eq!(self.flights.len(), self.model.len());
            assert!(self.model.keys().all(|&id| self.flights.get(id).is_some()));
            let first = self.model.values().flatten().min().copied();
            assert_eq!(self.flights.poll_timeout(), first.map(Instant));
            let armed = self.model.values().flatten().count();
            assert_eq!(self.flights.armed, armed);
            assert!(self.flights.timers.len() <= 2 * armed + STALE_TIMERS_MAX + 1);
            assert!(self.flights.recent.len() <= RECENT_MAX);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn flights_and_timers_are_what_was_kept(steps in prop::collection::vec(step(), 1..300)) {
            let mut pair = Pair { flights: Flights::new(7), model: BTreeMap::new() };
            for step in steps {
                match step {
                    Step::Launch(timer) => pair.launch(timer),
                    Step::Drive(which, timer) => {
                        if let Some(id) = pair.pick(which) {
                            pair.drive(id, timer);
                        }
                    }
                    Step::End(which) => {
                        if let Some(id) = pair.pick(which) {
                            pair.end(id);
                        }
                    }
                    Step::Wake(now) => {
                        while let Some(id) = pair.flights.next_due(Instant(now)) {
                            assert!(pair.model[&id].is_some_and(|at| at <= now));
                            pair.drive(id, Some(now + 1 + id % 3));
                        }
                    }
                }
                pair.check();
            }
        }
    }

    #[test]
    fn an_answer_counts_once_and_from_whom_was_asked() {
        let mut flights = Flights::new(1);
        let id = flights.launch(());
        let (_, mut flight) = flights.next_ready().unwrap();
        let ops: Vec<u64> =
            (0..3).map(|number| flight.questions.open(id, OWN, Purpose::Read(number))).collect();
        flights.keep(id, flight, None);
        assert!(flights.is_open(ops[1], OWN) && !flights.is_open(ops[1], NodeId(2)));
        assert!(flights.take_asker(ops[1], NodeId(2)).is_none());
        let (_, flight, purpose) = flights.take_asker(ops[1], OWN).unwrap();
        assert_eq!(purpose, Purpose::Read(1));
        assert!(flights.take_asker(ops[2], OWN).is_none(), "its flight is driven");
        flights.keep(id, flight, None);
        assert!(!flights.is_open(ops[1], OWN));
        assert!(flights.take_asker(ops[1], OWN).is_none());
        let (_, _, purpose) = flights.take_asker(ops[2], OWN).unwrap();
        assert_eq!(purpose, Purpose::Read(2));
        flights.end(id);
        assert!(flights.take_asker(ops[0], OWN).is_none(), "its flight is over");
    }

    #[test]
    fn who_is_told_something_is_ready() {
        let mut flights = Flights::new(1);
        let ids = [10, 20, 30].map(|work| flights.launch(work));
        let drive = |flights: &mut Flights<u32>| {
            let mut driven = Vec::new();
            while let Some((id, flight)) = flights.next_ready() {
                assert!(flights.tell(id).is_none(), "it is being driven");
                driven.push(flight.work);
                flights.keep(id, flight, None);
            }
            driven
        };
        assert_eq!(drive(&mut flights), [10, 20, 30]);
        assert_eq!(drive(&mut flights), []);
        *flights.tell(ids[1]).unwrap() += 1;
        assert_eq!(drive(&mut flights), [21]);
        flights.tell_all(|flight| {
            flight.work += 1;
            flight.work != 22
        });
        flights.take(ids[0]).unwrap();
        flights.end(ids[0]);
        assert_eq!(drive(&mut flights), [31], "one is over");
        assert!(flights.tell(ids[0]).is_none());
    }
}
