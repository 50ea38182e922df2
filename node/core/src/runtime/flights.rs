//! [`Flights`]: one owner's table of work in flight, with its open questions and timers.
//!
//! Invariants:
//!
//! - Questions end with their flight, so nothing leaks when answers never come.
//! - An answer counts once, and only from the node that was asked.
//! - A flight has a timer exactly if its machine wants one.
//! - Launching a flight or changing its machine does not drive it: it becomes *ready*, and its
//!   owner gets to it later.
//! - The id of a flight, and so the number of each of its questions, names its table.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use starling_clock::NodeId;

use crate::clock::instant::Instant;

/// Bits of a question's number that identify it within its flight.
const QUESTION_BITS: u32 = u16::BITS;
/// This many of the latest flights are found without a search. Few in tests, so that they cover old
/// flights too.
const RECENT_MAX: usize = if cfg!(test) { 16 } else { 1024 };
/// Stale timers allowed before the heap is compacted, beside as many as there are live ones.
const STALE_TIMERS_MAX: usize = 32;

/// Bits of a flight's id that count the flights of its table. Those above name the table.
const COUNT_BITS: u32 = 43;

/// Gives each table of a node its own range of ids, by which answers are routed.
#[derive(Debug)]
pub(crate) struct FlightIds {
    tables: u64,
    offset: u64,
}

impl FlightIds {
    /// Ids begin at a number that the `seed` of this run picks, so that an answer to an earlier run
    /// matches nothing.
    pub(crate) fn new(seed: u64) -> Self {
        // In the lower half of each range, so that counting never leaves it.
        Self { tables: 0, offset: seed >> (u64::BITS - COUNT_BITS + 1) }
    }

    /// The first id of another table.
    fn next_range(&mut self) -> u64 {
        self.tables += 1;
        assert!(self.tables < 1 << (u64::BITS - QUESTION_BITS - COUNT_BITS), "too many tables");
        self.tables << COUNT_BITS | self.offset
    }
}

/// The id of the flight that asked the question `op`.
pub(crate) fn flight_of(op: u64) -> u64 {
    op >> QUESTION_BITS
}

/// What becomes of a flight after it was driven.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Done,
    /// It waits for answers, and at most until then.
    Wait(Option<Instant>),
}

impl Next {
    pub(crate) fn new(is_done: bool, timer: Option<Instant>) -> Self {
        if is_done { Self::Done } else { Self::Wait(timer) }
    }
}

/// The purpose of an open question, returned with its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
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
    /// Telling a member erasures.
    Erase,
    /// A question to the node that serves a queue's partitions; the machine's number for it.
    Queue(u32),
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
pub(crate) struct Questions {
    open: Vec<Question>,
    next: u16,
}

impl Questions {
    /// Opens a question of flight `id` to `to`; returns its number.
    pub(crate) fn open(&mut self, id: u64, to: NodeId, purpose: Purpose) -> u64 {
        while self.open.iter().any(|question| question.number == self.next) {
            self.next = self.next.wrapping_add(1);
        }
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        self.open.push(Question { number, to, purpose });
        assert!(self.open.len() < 1 << QUESTION_BITS, "machines bound what they ask");
        id << QUESTION_BITS | u64::from(number)
    }

    /// Forgets the writes sent to `to`: they are sent again.
    pub(crate) fn forget_writes_to(&mut self, to: NodeId) {
        let is_it = |question: &Question| {
            matches!(question.purpose, Purpose::Write(_)) && question.to == to
        };
        self.open.retain(|question| !is_it(question));
    }

    /// The index of the question `op` to `to`, if it is open.
    fn find(&self, op: u64, to: NodeId) -> Option<usize> {
        let number = u16::try_from(op & u64::from(u16::MAX)).expect("16 bits are left");
        self.open.iter().position(|question| question.number == number && question.to == to)
    }

    /// Forgets all questions to `to`.
    pub(crate) fn forget(&mut self, to: NodeId) {
        self.open.retain(|question| question.to != to);
    }

    /// Forgets all questions.
    pub(crate) fn forget_all(&mut self) {
        self.open.clear();
    }

    /// Closes a question that `from` answered.
    fn close(&mut self, op: u64, from: NodeId) -> Option<Purpose> {
        let at = self.find(op, from)?;
        Some(self.open.swap_remove(at).purpose)
    }
}

/// One thing in flight.
#[derive(Debug)]
pub(crate) struct Flight<W> {
    pub(crate) id: u64,
    pub(crate) work: W,
    pub(crate) questions: Questions,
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
pub(crate) struct Flights<W> {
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
    pub(crate) fn new(ids: &mut FlightIds) -> Self {
        let next = ids.next_range();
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

    /// Whether this id is in the table's range.
    pub(crate) fn owns(&self, id: u64) -> bool {
        id >> COUNT_BITS == self.next >> COUNT_BITS
    }

    /// Starts a flight, which is ready at once; returns its id.
    pub(crate) fn launch(&mut self, work: W) -> u64 {
        let id = self.next;
        self.next += 1;
        self.keep(Box::new(Flight { id, work, questions: Questions::default() }), None);
        self.ready.push_back(id);
        id
    }

    /// Takes out the next ready flight, to drive it.
    pub(crate) fn next_ready(&mut self) -> Option<Box<Flight<W>>> {
        while let Some(id) = self.ready.pop_front() {
            if let Some(flight) = self.take(id) {
                return Some(flight);
            }
        }
        None
    }

    /// Ends a flight that is not being driven, and returns its machine.
    pub(crate) fn remove(&mut self, id: u64) -> Option<W> {
        let flight = self.take(id)?;
        self.end(id);
        Some(flight.work)
    }

    /// Whether [`Self::next_ready`] may return a flight.
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The machines of all flights. Linear: for rare events only.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &W> {
        let flights = self.old.values().chain(&self.recent).flat_map(|slot| &slot.flight);
        flights.map(|flight| &flight.work)
    }

    pub(crate) fn get(&self, id: u64) -> Option<&W> {
        self.slot(id)?.flight.as_ref().map(|flight| &flight.work)
    }

    /// The machine of a flight, which becomes ready. `None` if the flight has ended or is being
    /// driven.
    pub(crate) fn tell(&mut self, id: u64) -> Option<&mut W> {
        self.slot(id)?.flight.as_ref()?;
        self.ready.push_back(id);
        self.slot_mut(id)?.flight.as_mut().map(|flight| &mut flight.work)
    }

    /// Calls `tell` on every flight; those for which it returns `true` become ready. Linear: for
    /// rare events only.
    pub(crate) fn tell_all(&mut self, mut tell: impl FnMut(&mut Flight<W>) -> bool) {
        let old = self.old.iter_mut().map(|(&id, slot)| (id, slot));
        for (id, slot) in old.chain((self.first..).zip(&mut self.recent)) {
            if slot.flight.as_mut().is_some_and(|flight| tell(flight)) {
                self.ready.push_back(id);
            }
        }
    }

    /// The number of flights, except those being driven.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    fn take(&mut self, id: u64) -> Option<Box<Flight<W>>> {
        let flight = self.slot_mut(id)?.flight.take()?;
        self.count -= 1;
        Some(flight)
    }

    /// Closes the question `op` to `from`, if it is open, and returns what it was for. The flight
    /// that asked it becomes ready.
    pub(crate) fn answered(&mut self, op: u64, from: NodeId) -> Option<(&mut W, Purpose)> {
        let id = flight_of(op);
        let purpose = self.slot_mut(id)?.flight.as_mut()?.questions.close(op, from)?;
        Some((self.tell(id)?, purpose))
    }

    /// Whether the question `op` to `to` is still open.
    pub(crate) fn is_open(&self, op: u64, to: NodeId) -> bool {
        let flight = self.slot(flight_of(op)).and_then(|slot| slot.flight.as_ref());
        flight.is_some_and(|flight| flight.questions.find(op, to).is_some())
    }

    /// Puts back a flight that goes on, to be woken at `timer`.
    ///
    /// # Panics
    /// If the flight is already there or its id was never given out.
    pub(crate) fn keep(&mut self, flight: Box<Flight<W>>, timer: Option<Instant>) {
        let id = flight.id;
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
    pub(crate) fn end(&mut self, id: u64) {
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

    /// Stops a timer that has expired, and returns the machine of its flight, which becomes ready.
    pub(crate) fn next_due(&mut self, now: Instant) -> Option<&mut W> {
        let &Reverse((_, id)) = self.timers.peek().filter(|Reverse((at, _))| *at <= now)?;
        self.slot_mut(id)?.timer = None;
        self.armed -= 1;
        self.tidy();
        self.tell(id)
    }

    /// When the next timer expires.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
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
            let flight = self.flights.next_ready().expect("it is to be driven");
            assert_eq!(flight.id, id);
            self.flights.keep(flight, timer.map(Instant));
            self.model.insert(id, timer);
        }

        fn pick(&self, which: usize) -> Option<u64> {
            self.model.keys().nth(which.checked_rem(self.model.len())?).copied()
        }

        fn drive(&mut self, id: u64, timer: Option<u64>) {
            let flight = self.flights.take(id).expect("it is in flight");
            assert!(self.flights.take(id).is_none(), "it is out");
            self.flights.keep(flight, timer.map(Instant));
            self.model.insert(id, timer);
        }

        fn end(&mut self, id: u64) {
            self.flights.remove(id).expect("it is in flight");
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
            let mut pair = Pair { flights: Flights::new(&mut FlightIds::new(7)), model: BTreeMap::new() };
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
                        while pair.flights.next_due(Instant(now)).is_some() {
                            let id = pair.flights.ready.pop_front().unwrap();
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
        let mut flights = Flights::new(&mut FlightIds::new(1));
        let id = flights.launch(());
        let mut flight = flights.next_ready().unwrap();
        let ops: Vec<u64> =
            (0..3).map(|number| flight.questions.open(id, OWN, Purpose::Read(number))).collect();
        flights.keep(flight, None);
        assert!(flights.is_open(ops[1], OWN) && !flights.is_open(ops[1], NodeId(2)));
        let purpose =
            |flights: &mut Flights<()>, op, from| flights.answered(op, from).map(|it| it.1);
        assert_eq!(purpose(&mut flights, ops[1], NodeId(2)), None);
        assert_eq!(purpose(&mut flights, ops[1], OWN), Some(Purpose::Read(1)));
        let flight = flights.next_ready().unwrap();
        assert_eq!(purpose(&mut flights, ops[2], OWN), None, "its flight is driven");
        flights.keep(flight, None);
        assert!(!flights.is_open(ops[1], OWN));
        assert_eq!(purpose(&mut flights, ops[1], OWN), None);
        assert_eq!(purpose(&mut flights, ops[2], OWN), Some(Purpose::Read(2)));
        flights.remove(id);
        assert_eq!(purpose(&mut flights, ops[0], OWN), None, "its flight is over");
    }

    #[test]
    fn a_question_names_its_table() {
        for seed in [0, u64::MAX] {
            let mut ids = FlightIds::new(seed);
            let mut tables: Vec<_> = (0..30).map(|_| Flights::new(&mut ids)).collect();
            let owners = |tables: &[Flights<()>], op| -> Vec<usize> {
                (0..tables.len()).filter(|&it| tables[it].owns(flight_of(op))).collect()
            };
            for table in 0..tables.len() {
                let op = Questions::default().open(tables[table].launch(()), OWN, Purpose::Local);
                assert_eq!(owners(&tables, op), [table]);
            }
            assert!([0, 1, u64::MAX].into_iter().all(|op| owners(&tables, op).is_empty()));
        }
    }

    #[test]
    fn who_is_told_something_is_ready() {
        let mut flights = Flights::new(&mut FlightIds::new(1));
        let ids = [10, 20, 30].map(|work| flights.launch(work));
        let drive = |flights: &mut Flights<u32>| {
            let mut driven = Vec::new();
            while let Some(flight) = flights.next_ready() {
                assert!(flights.tell(flight.id).is_none(), "it is being driven");
                driven.push(flight.work);
                flights.keep(flight, None);
            }
            driven
        };
        assert_eq!(drive(&mut flights), [10, 20, 30]);
        assert_eq!(drive(&mut flights), [0_u32; 0]);
        *flights.tell(ids[1]).unwrap() += 1;
        assert_eq!(drive(&mut flights), [21]);
        flights.tell_all(|flight| {
            flight.work += 1;
            flight.work != 22
        });
        flights.remove(ids[0]).unwrap();
        assert_eq!(drive(&mut flights), [31], "one is over");
        assert!(flights.tell(ids[0]).is_none());
    }
}
