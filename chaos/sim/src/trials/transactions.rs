//! Trials in which a transaction is repeated under its id at a telling moment, or has to take its turn.
//! Their transactions append to [lists](crate::history::Lists).

use starling_core::peer::{OrderedKind, PeerMessage, WirePhase};
use starling_wire::{
    Header, KeyspaceSettings, Level, Operator, Request, Response, StepCondition, StepOperation,
    TransactionStep, UpdateStep,
};

use crate::Script;
use crate::history::{
    History, ListGet, ListRefusal, ListStep, ListTransaction, ListValue, Lists, Wait,
};
use crate::script::Pending;
use crate::transactions::answers::{value_after, value_of};
use crate::transactions::requests::{append, place_of};
use crate::transactions::{KEYSPACES, LISTS, PARTITIONS};

const TIMEOUT_MS: u32 = 8_000;
/// How long a finished status stays, in milliseconds.
const STATUS_AGE_MS: u64 = 4_000;
/// How often a transaction is sent at most while nodes answer with errors.
const ATTEMPTS_MAX: u8 = 20;

/// What an append needs of its list.
#[derive(Clone, Copy)]
enum Need {
    Nothing,
    Empty,
    NotEmpty,
}

/// A transaction that can be sent any number of times.
#[derive(Clone)]
struct Order {
    index: usize,
    header: Header,
    request: Request,
}

struct Rig {
    script: Script,
    lists: Lists,
    waits: Vec<Wait>,
    /// The node of first attempts, and another one.
    first: u64,
    other: u64,
}

impl Rig {
    fn new(seed: u64, nodes: u64) -> Self {
        let script =
            Script::recorded_with(seed, nodes, |it| it.limits.status_age_ms = STATUS_AGE_MS);
        let first = seed % nodes + 1;
        let other = first % nodes + 1;
        let mut rig = Self { script, lists: Lists::default(), waits: Vec::new(), first, other };
        rig.create_keyspaces();
        rig
    }

    fn create_keyspaces(&mut self) {
        let tables = KEYSPACES.map(|(name, _)| KeyspaceSettings {
            name: name.into(),
            replication: 3,
            partitions: PARTITIONS,
            conditional_only: true,
            ..KeyspaceSettings::default()
        });
        for settings in tables.into_iter().chain([starling_core::groups::records::keyspace()]) {
            let answer = self.script.ask(1, Request::KeyspaceCreate { settings });
            assert!(matches!(answer, Response::KeyspaceCreated { .. }), "{answer:?}");
        }
        self.script.run_ms(200);
    }

    /// Records a transaction that appends to these lists. A need for an empty list
    /// is about each of them, and any other need about the first.
    fn order(&mut self, lists: impl IntoIterator<Item = usize>, need: Need) -> Order {
        let index = self.lists.transactions.len();
        let steps =
            lists.into_iter().map(|list| ListStep { list, appends: true, seen: Vec::new() });
        let steps: Vec<ListStep> = steps.collect();
        let update = |(place, step): (usize, &ListStep)| {
            let need = if place == 0 || matches!(need, Need::Empty) { need } else { Need::Nothing };
            let mut update = append(index, matches!(need, Need::Empty).then_some(1));
            update.steps.0.extend(matches!(need, Need::NotEmpty).then(|| UpdateStep {
                operator: Operator::Min,
                field: ListValue::COUNT.into(),
                operand: b"2".to_vec().into(),
            }));
            step_of(step.list, StepOperation::Update(update))
        };
        let request =
            Request::Transaction { steps: steps.iter().enumerate().map(update).collect() };
        self.record(steps, request)
    }

    /// Records a transaction that reads all lists.
    fn snapshot(&mut self) -> Order {
        let steps = (0..LISTS).map(|list| ListStep { list, ..ListStep::default() }).collect();
        let reads = (0..LISTS).map(|list| step_of(list, StepOperation::Read)).collect();
        self.record(steps, Request::Transaction { steps: reads })
    }

    fn record(&mut self, steps: Vec<ListStep>, request: Request) -> Order {
        let index = self.lists.transactions.len();
        let from_us = self.script.now_us();
        self.lists.transactions.push(ListTransaction {
            steps,
            from_us,
            ..ListTransaction::default()
        });
        let mut header = self.script.header(TIMEOUT_MS);
        header.request.client += 1 + index as u64;
        Order { index, header, request }
    }

    fn send(&mut self, id: u64, order: &Order, attempt: u8) -> Pending {
        self.script.send(id, Header { attempt, ..order.header }, order.request.clone())
    }

    /// Waits for an answer, and records it if it is a success.
    fn take(&mut self, order: &Order, pending: Pending) -> Response {
        let answer = self.script.wait(pending);
        if let Response::Transacted { steps } = &answer {
            let transaction = &mut self.lists.transactions[order.index];
            transaction.done_us.get_or_insert(self.script.now_us());
            for (step, outcome) in transaction.steps.iter_mut().zip(steps.iter()) {
                step.seen.extend(value_after(outcome));
            }
        }
        answer
    }

    /// Sends a transaction until it succeeds or is refused. Returns whether it was refused.
    fn call(&mut self, id: u64, order: &Order) -> bool {
        for attempt in 1..=ATTEMPTS_MAX {
            let pending = self.send(id, order, attempt);
            match self.take(order, pending) {
                Response::Error(_) => self.script.run_ms(50),
                answer => return answer.is_conflict(),
            }
        }
        panic!("node {id} never decides transaction {}", order.index);
    }

    /// Like [`Self::call`], for a client that takes a refusal as the end of its transaction.
    fn call_finally(&mut self, id: u64, order: &Order) {
        if self.call(id, order) {
            self.lists.transactions[order.index].failed_us = Some(self.script.now_us());
        }
    }

    /// Appends to the first list, so that it is not empty.
    fn stock(&mut self) {
        let order = self.order([0], Need::Nothing);
        self.call_finally(self.other, &order);
    }

    /// Holds up the phases that the first node forwards, if `is_held` selects them.
    fn stall_phases(&mut self, is_held: fn(&WirePhase) -> bool) {
        let first = self.first;
        self.script.stall(move |from, _, message| {
            let Some(PeerMessage::Ordered { kind: OrderedKind::Transaction(phase), .. }) = message
            else {
                return false;
            };
            from == first && is_held(phase)
        });
    }

    fn get_all(&mut self) {
        for list in 0..LISTS {
            let (keyspace, key) = place_of(list);
            let get = Request::Get {
                keyspace: keyspace.into(),
                key,
                at: None,
                level: Some(Level::Quorum),
            };
            let from_us = self.script.now_us();
            if let Response::Value { version } = self.script.ask(self.other, get) {
                self.lists.gets.push(ListGet { list, from_us, value: value_of(version.as_ref()) });
            }
        }
    }

    /// Reads all lists once nothing is held up any more.
    fn finish(mut self) -> History {
        self.script.deliver_stalled();
        self.script.run_ms(2_000);
        let last = self.snapshot();
        self.call(self.other, &last);
        self.lists.last = Some(last.index);
        History { lists: self.lists, ..super::progress::history_of(&self.script, self.waits) }
    }
}

fn step_of(list: usize, operation: StepOperation) -> TransactionStep {
    let (keyspace, key) = place_of(list);
    TransactionStep { keyspace: keyspace.into(), key, condition: StepCondition::Any, operation }
}

/// A job finds no stock. Then stock arrives, and the job runs again.
pub(super) fn refused_then_stocked(seed: u64) -> History {
    let mut rig = Rig::new(seed, 3);
    let job = rig.order([0, 1], Need::NotEmpty);
    assert!(rig.call(rig.first, &job), "the list is empty");
    rig.stock();
    let from_us = rig.script.now_us();
    if rig.call(rig.other, &job) {
        rig.lists.refusals.push(ListRefusal {
            transaction: job.index,
            list: 0,
            length_min: 1,
            from_us,
        });
    }
    rig.finish()
}

/// A first attempt is held up while a second one is refused. Stock arrives before the first goes on.
pub(super) fn refused_beside_open_attempt(seed: u64) -> History {
    let mut rig = Rig::new(seed, 5);
    let job = rig.order([0, 1], Need::NotEmpty);
    rig.stall_phases(|phase| matches!(phase, WirePhase::LockFor { .. }));
    let open = rig.send(rig.first, &job, 0);
    rig.script.run_ms(30);
    rig.call_finally(rig.other, &job);
    rig.stock();
    rig.script.deliver_stalled();
    rig.take(&job, open);
    rig.finish()
}

/// Two transactions are repeated once their statuses are gone, as after a restore into another cluster.
/// One of them has made its own condition false.
pub(super) fn repeated_without_status(seed: u64) -> History {
    let mut rig = Rig::new(seed, 3);
    let jobs = [rig.order([0, 1], Need::Empty), rig.order([2, 3], Need::Nothing)];
    for node in [rig.first, rig.other] {
        for job in &jobs {
            rig.call_finally(node, job);
        }
        rig.script.run_ms(STATUS_AGE_MS + 500);
    }
    rig.finish()
}

/// A transaction is repeated while only some of its logs are finished.
pub(super) fn repeated_while_finishing(seed: u64) -> History {
    let mut rig = Rig::new(seed, 3);
    let job = rig.order(0..LISTS, Need::Nothing);
    rig.stall_phases(|phase| matches!(phase, WirePhase::Finish { .. }));
    rig.send(rig.first, &job, 0);
    rig.script.run_ms(150);
    rig.call_finally(rig.other, &job);
    rig.get_all();
    rig.finish()
}

/// A whole transaction happens after a snapshot has read some of its logs, and before it reads the others.
pub(super) fn write_amid_snapshot(seed: u64) -> History {
    let mut rig = Rig::new(seed, 3);
    let snapshot = rig.snapshot();
    rig.stall_phases(|phase| matches!(phase, WirePhase::ApplyFor { .. }));
    let reading = rig.send(rig.first, &snapshot, 0);
    rig.script.run_ms(20);
    let write = rig.order(0..LISTS, Need::Nothing);
    rig.call_finally(rig.other, &write);
    rig.script.deliver_stalled();
    rig.take(&snapshot, reading);
    rig.finish()
}

/// The keyspaces are dropped and made anew, as by a restore in place, and a job runs again.
pub(super) fn keyspaces_made_anew(seed: u64) -> History {
    let mut rig = Rig::new(seed, 3);
    let job = rig.order([0, 1], Need::Nothing);
    let before = rig.lists.clone();
    rig.call_finally(rig.first, &job);
    for (name, _) in KEYSPACES {
        rig.script.ask(1, Request::KeyspaceDrop { name: name.into(), id: None });
    }
    rig.create_keyspaces();
    rig.lists = before;
    rig.call_finally(rig.other, &job);
    rig.finish()
}

/// Transactions on the same lists begin at once at all nodes, so each gets only some of its locks.
pub(super) fn rivals_at_all_nodes(seed: u64) -> History {
    /// Each of the transactions takes about 100 ms once it has its turn.
    const BOUND_US: u64 = 3_000_000;
    let mut rig = Rig::new(seed, 3);
    rig.script.set_round_trip_ms(10);
    rig.script.lengthen_queues();
    let mut sent = Vec::new();
    for node in [1, 2, 3].repeat(3) {
        let order = rig.order(0..LISTS, Need::Nothing);
        let pending = rig.send(node, &order, 0);
        sent.push((node, order, pending));
    }
    for (node, order, pending) in sent {
        let answer = rig.take(&order, pending);
        let ListTransaction { from_us, done_us, .. } = rig.lists.transactions[order.index];
        rig.waits.push(Wait {
            what: "a transaction",
            node: starling_clock::NodeId(node),
            from_us,
            to_us: done_us,
            bound_us: BOUND_US,
            notes: vec![format!("{answer:?}")],
        });
    }
    rig.finish()
}
