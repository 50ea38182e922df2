//! [`Operations`]: one subsystem's table of work in flight, with its open requests and timers.
//!
//! Invariants:
//!
//! - Requests end with their operation, so nothing leaks when answers never come.
//! - An answer counts once, and only from the node that was asked.
//! - An operation has a timer exactly if its machine wants one.
//! - Launching an operation or changing its machine does not drive it: it becomes *ready*, and its
//!   subsystem gets to it later.
//! - The id of an operation, and so the number of each of its requests, names its table.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use starling_clock::NodeId;

use crate::clock::instant::Instant;

/// Bits of a request's number that identify it within its operation.
const REQUEST_BITS: u32 = u16::BITS;
/// This many of the latest operations are found without a search. Few in tests, so that they cover
/// old operations too.
const RECENT_MAX: usize = if cfg!(test) { 16 } else { 1024 };
/// Stale timers allowed before the heap is compacted, beside as many as there are live ones.
const STALE_TIMERS_MAX: usize = 32;

/// Bits of an operation's id that count the operations of its table. Those above name the table.
const COUNT_BITS: u32 = 42;

/// Gives each table of a node its own range of ids, by which answers are routed.
#[derive(Debug)]
pub(crate) struct OperationIds {
    tables: u64,
    offset: u64,
}

impl OperationIds {
    /// Ids begin at a number that the `seed` of this run picks, so that an answer to an earlier run
    /// matches nothing.
    pub(crate) fn new(seed: u64) -> Self {
        // In the lowest eighth of each range, so that counting never leaves it.
        Self { tables: 0, offset: seed >> (u64::BITS - COUNT_BITS + 3) }
    }

    /// The first id of another table.
    fn next_range(&mut self) -> u64 {
        self.tables += 1;
        assert!(self.tables < 1 << (u64::BITS - REQUEST_BITS - COUNT_BITS), "too many tables");
        self.tables << COUNT_BITS | self.offset
    }
}

/// The id of the operation that sent the request `op`.
pub(crate) fn operation_of(op: u64) -> u64 {
    op >> REQUEST_BITS
}

/// What becomes of an operation after it was driven.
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

/// The purpose of an open request, returned with its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestPurpose {
    /// A write; the machine's dispatch number.
    Write(u32),
    /// A read; the machine's request number.
    Read(u32),
    /// A hint that the answer waits for, for this target.
    Hint(NodeId),
    /// A vote on the keyspaces; the proposal's request number.
    Vote(u32),
    /// Telling a member the agreed keyspaces.
    Keyspaces,
    /// Requests about logs, to a peer.
    Logs,
    /// Telling a member erasures.
    Erase,
    /// A request to the node that serves a queue's partitions; the machine's number for it.
    Queue(u32),
    /// A request that only this node's storage answers.
    Local,
}

#[derive(Clone, Copy, Debug)]
struct OpenRequest {
    number: u16,
    to: NodeId,
    purpose: RequestPurpose,
}

/// The open requests of one operation.
#[derive(Debug, Default)]
pub(crate) struct OpenRequests {
    open: Vec<OpenRequest>,
    next: u16,
}

impl OpenRequests {
    /// Opens a request of operation `id` to `to`; returns its number.
    pub(crate) fn open(&mut self, id: u64, to: NodeId, purpose: RequestPurpose) -> u64 {
        while self.open.iter().any(|request| request.number == self.next) {
            self.next = self.next.wrapping_add(1);
        }
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        self.open.push(OpenRequest { number, to, purpose });
        assert!(self.open.len() < 1 << REQUEST_BITS, "machines bound what they ask");
        id << REQUEST_BITS | u64::from(number)
    }

    /// Forgets the writes sent to `to`: they are sent again.
    pub(crate) fn forget_writes_to(&mut self, to: NodeId) {
        let is_it = |request: &OpenRequest| {
            matches!(request.purpose, RequestPurpose::Write(_)) && request.to == to
        };
        self.open.retain(|request| !is_it(request));
    }

    /// The index of the request `op` to `to`, if it is open.
    fn find(&self, op: u64, to: NodeId) -> Option<usize> {
        let number = u16::try_from(op & u64::from(u16::MAX)).expect("16 bits are left");
        self.open.iter().position(|request| request.number == number && request.to == to)
    }

    /// Forgets all requests to `to`.
    pub(crate) fn forget(&mut self, to: NodeId) {
        self.open.retain(|request| request.to != to);
    }

    /// Forgets all requests.
    pub(crate) fn forget_all(&mut self) {
        self.open.clear();
    }

    /// Closes a request that `from` answered.
    fn close(&mut self, op: u64, from: NodeId) -> Option<RequestPurpose> {
        let at = self.find(op, from)?;
        Some(self.open.swap_remove(at).purpose)
    }
}

/// One thing in flight.
#[derive(Debug)]
pub(crate) struct Operation<W> {
    pub(crate) id: u64,
    pub(crate) work: W,
    pub(crate) requests: OpenRequests,
}

/// An operation's entry in the table.
#[derive(Debug)]
struct Slot<W> {
    /// `None` while the operation is driven and after its end.
    operation: Option<Box<Operation<W>>>,
    timer: Option<Instant>,
    /// The operation waits to be driven.
    is_ready: bool,
}

impl<W> Slot<W> {
    const EMPTY: Self = Self { operation: None, timer: None, is_ready: false };
}

/// Everything in flight.
#[derive(Debug)]
pub(crate) struct Operations<W> {
    /// The operations from id `first` on. Nearly all end before [`RECENT_MAX`] others have begun.
    recent: VecDeque<Slot<W>>,
    first: u64,
    /// Older operations that are still running.
    old: BTreeMap<u64, Slot<W>>,
    count: usize,
    /// Wake-up times. Changed and ended timers stay until they come up.
    timers: BinaryHeap<Reverse<(Instant, u64)>>,
    /// The number of live timers.
    armed: usize,
    /// Operations to be driven; some may have ended.
    ready: VecDeque<u64>,
    next: u64,
}

impl<W> Operations<W> {
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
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
    #[inline]
    pub(crate) fn owns(&self, id: u64) -> bool {
        id >> COUNT_BITS == self.next >> COUNT_BITS
    }

    /// Starts an operation, which is ready at once; returns its id.
    pub(crate) fn launch(&mut self, work: W) -> u64 {
        let id = self.next;
        self.next += 1;
        self.keep(Box::new(Operation { id, work, requests: OpenRequests::default() }), None);
        self.tell(id);
        id
    }

    /// As [`Self::launch`], for an operation whose first request the caller sends. Returns the number of
    /// that request.
    pub(crate) fn launch_asking(&mut self, work: W, to: NodeId, purpose: RequestPurpose) -> u64 {
        let id = self.launch(work);
        let operation = self.slot_mut(id).and_then(|slot| slot.operation.as_mut());
        operation.expect("it was just launched").requests.open(id, to, purpose)
    }

    /// Takes out the next ready operation, to drive it.
    pub(crate) fn next_ready(&mut self) -> Option<Box<Operation<W>>> {
        while let Some(id) = self.ready.pop_front() {
            if let Some(operation) = self.take(id) {
                return Some(operation);
            }
        }
        None
    }

    /// Ends an operation that is not being driven, and returns its machine.
    pub(crate) fn remove(&mut self, id: u64) -> Option<W> {
        let operation = self.take(id)?;
        self.end(id);
        Some(operation.work)
    }

    /// Whether [`Self::next_ready`] may return an operation.
    #[inline]
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Whether this operation waits to be driven.
    pub(crate) fn is_ready(&self, id: u64) -> bool {
        self.slot(id).is_some_and(|slot| slot.is_ready)
    }

    /// The machines of all operations. Linear: for rare events only.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &W> {
        let operations = self.old.values().chain(&self.recent).flat_map(|slot| &slot.operation);
        operations.map(|operation| &operation.work)
    }

    pub(crate) fn get(&self, id: u64) -> Option<&W> {
        self.slot(id)?.operation.as_ref().map(|operation| &operation.work)
    }

    /// The machine of an operation, which becomes ready. `None` if the operation has ended or is
    /// being driven.
    pub(crate) fn tell(&mut self, id: u64) -> Option<&mut W> {
        self.slot(id)?.operation.as_ref()?;
        self.ready.push_back(id);
        let slot = self.slot_mut(id)?;
        slot.is_ready = true;
        slot.operation.as_mut().map(|operation| &mut operation.work)
    }

    /// Calls `tell` on every operation; those for which it returns `true` become ready. Linear: for
    /// rare events only.
    pub(crate) fn tell_all(&mut self, mut tell: impl FnMut(&mut Operation<W>) -> bool) {
        let old = self.old.iter_mut().map(|(&id, slot)| (id, slot));
        for (id, slot) in old.chain((self.first..).zip(&mut self.recent)) {
            if slot.operation.as_mut().is_some_and(|operation| tell(operation)) {
                slot.is_ready = true;
                self.ready.push_back(id);
            }
        }
    }

    /// The number of operations, except those being driven.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    fn take(&mut self, id: u64) -> Option<Box<Operation<W>>> {
        let slot = self.slot_mut(id)?;
        slot.is_ready = false;
        let operation = slot.operation.take()?;
        self.count -= 1;
        Some(operation)
    }

    /// Closes the request `op` to `from`, if it is open, and returns what it was for. The operation
    /// that asked it becomes ready.
    pub(crate) fn answered(&mut self, op: u64, from: NodeId) -> Option<(&mut W, RequestPurpose)> {
        let id = operation_of(op);
        let purpose = self.slot_mut(id)?.operation.as_mut()?.requests.close(op, from)?;
        Some((self.tell(id)?, purpose))
    }

    /// Whether the request `op` to `to` is still open.
    pub(crate) fn is_open(&self, op: u64, to: NodeId) -> bool {
        let operation = self.slot(operation_of(op)).and_then(|slot| slot.operation.as_ref());
        operation.is_some_and(|operation| operation.requests.find(op, to).is_some())
    }

    /// Puts back an operation that goes on, to be woken at `timer`.
    ///
    /// # Panics
    /// If the operation is already there or its id was never given out.
    pub(crate) fn keep(&mut self, operation: Box<Operation<W>>, timer: Option<Instant>) {
        let id = operation.id;
        assert!(id < self.next);
        while self.first + self.recent.len() as u64 <= id {
            self.make_slot();
        }
        if id < self.first {
            self.old.entry(id).or_insert(Slot::EMPTY);
        }
        let slot = self.slot_mut(id).expect("it was made just now");
        assert!(slot.operation.is_none(), "an operation is kept once");
        slot.operation = Some(operation);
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

    /// Ends an operation that was taken out.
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

    /// Stops a timer that has expired, and returns the machine of its operation, which becomes
    /// ready.
    pub(crate) fn next_due(&mut self, now: Instant) -> Option<&mut W> {
        let &Reverse((_, id)) = self.timers.peek().filter(|Reverse((at, _))| *at <= now)?;
        self.slot_mut(id)?.timer = None;
        self.armed -= 1;
        self.tidy();
        self.tell(id)
    }

    /// When the next timer expires.
    #[inline]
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

    /// Adds a slot for the next id. The oldest recent operation moves to the old ones if it is
    /// still in use.
    fn make_slot(&mut self) {
        if self.recent.len() == RECENT_MAX
            && let Some(oldest) = self.recent.pop_front()
        {
            if oldest.operation.is_some() || oldest.timer.is_some() {
                self.old.insert(self.first, oldest);
            }
            self.first += 1;
        }
        self.recent.push_back(Slot::EMPTY);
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

    /// The table and its model: a sorted map from operations to their timers.
    struct Pair {
        operations: Operations<()>,
        model: BTreeMap<u64, Option<u64>>,
    }

    impl Pair {
        fn launch(&mut self, timer: Option<u64>) {
            let id = self.operations.launch(());
            let operation = self.operations.next_ready().expect("it is to be driven");
            assert_eq!(operation.id, id);
            self.operations.keep(operation, timer.map(Instant));
            self.model.insert(id, timer);
        }

        fn pick(&self, which: usize) -> Option<u64> {
            self.model.keys().nth(which.checked_rem(self.model.len())?).copied()
        }

        fn drive(&mut self, id: u64, timer: Option<u64>) {
            let operation = self.operations.take(id).expect("it is in flight");
            assert!(self.operations.take(id).is_none(), "it is out");
            self.operations.keep(operation, timer.map(Instant));
            self.model.insert(id, timer);
        }

        fn end(&mut self, id: u64) {
            self.operations.remove(id).expect("it is in flight");
            assert!(self.operations.take(id).is_none(), "it is over");
            self.model.remove(&id);
        }

        fn check(&self) {
            assert_eq!(self.operations.len(), self.model.len());
            assert!(self.model.keys().all(|&id| self.operations.get(id).is_some()));
            let first = self.model.values().flatten().min().copied();
            assert_eq!(self.operations.poll_timeout(), first.map(Instant));
            let armed = self.model.values().flatten().count();
            assert_eq!(self.operations.armed, armed);
            assert!(self.operations.timers.len() <= 2 * armed + STALE_TIMERS_MAX + 1);
            assert!(self.operations.recent.len() <= RECENT_MAX);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn operations_and_timers_are_what_was_kept(steps in prop::collection::vec(step(), 1..300)) {
            let mut pair = Pair { operations: Operations::new(&mut OperationIds::new(7)), model: BTreeMap::new() };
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
                        while pair.operations.next_due(Instant(now)).is_some() {
                            let id = pair.operations.ready.pop_front().unwrap();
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
        let mut operations = Operations::new(&mut OperationIds::new(1));
        let id = operations.launch(());
        let mut operation = operations.next_ready().unwrap();
        let ops: Vec<u64> = (0..3)
            .map(|number| operation.requests.open(id, OWN, RequestPurpose::Read(number)))
            .collect();
        operations.keep(operation, None);
        assert!(operations.is_open(ops[1], OWN) && !operations.is_open(ops[1], NodeId(2)));
        let purpose = |operations: &mut Operations<()>, op, from| {
            operations.answered(op, from).map(|it| it.1)
        };
        assert_eq!(purpose(&mut operations, ops[1], NodeId(2)), None);
        assert_eq!(purpose(&mut operations, ops[1], OWN), Some(RequestPurpose::Read(1)));
        let operation = operations.next_ready().unwrap();
        assert_eq!(purpose(&mut operations, ops[2], OWN), None, "its operation is driven");
        operations.keep(operation, None);
        assert!(!operations.is_open(ops[1], OWN));
        assert_eq!(purpose(&mut operations, ops[1], OWN), None);
        assert_eq!(purpose(&mut operations, ops[2], OWN), Some(RequestPurpose::Read(2)));
        operations.remove(id);
        assert_eq!(purpose(&mut operations, ops[0], OWN), None, "its operation is over");
    }

    #[test]
    fn a_request_names_its_table() {
        for seed in [0, u64::MAX] {
            let mut ids = OperationIds::new(seed);
            let mut tables: Vec<_> = (0..30).map(|_| Operations::new(&mut ids)).collect();
            let subsystems = |tables: &[Operations<()>], op| -> Vec<usize> {
                (0..tables.len()).filter(|&it| tables[it].owns(operation_of(op))).collect()
            };
            for table in 0..tables.len() {
                let op = OpenRequests::default().open(
                    tables[table].launch(()),
                    OWN,
                    RequestPurpose::Local,
                );
                assert_eq!(subsystems(&tables, op), [table]);
            }
            assert!([0, 1, u64::MAX].into_iter().all(|op| subsystems(&tables, op).is_empty()));
        }
    }

    #[test]
    fn who_is_told_something_is_ready() {
        let mut operations = Operations::new(&mut OperationIds::new(1));
        let ids = [10, 20, 30].map(|work| operations.launch(work));
        let drive = |operations: &mut Operations<u32>| {
            let mut driven = Vec::new();
            while let Some(operation) = operations.next_ready() {
                assert!(operations.tell(operation.id).is_none(), "it is being driven");
                driven.push(operation.work);
                operations.keep(operation, None);
            }
            driven
        };
        assert_eq!(drive(&mut operations), [10, 20, 30]);
        assert_eq!(drive(&mut operations), [0_u32; 0]);
        *operations.tell(ids[1]).unwrap() += 1;
        assert_eq!(drive(&mut operations), [21]);
        operations.tell_all(|operation| {
            operation.work += 1;
            operation.work != 22
        });
        operations.remove(ids[0]).unwrap();
        assert_eq!(drive(&mut operations), [31], "one is over");
        assert!(operations.tell(ids[0]).is_none());
    }
}
