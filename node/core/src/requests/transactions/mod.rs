//! `Transactions`: coordinates clients' transactions, and resolves overdue locks. See
//! `docs/internals/transactions.md`.
//!
//! ```text
//! plan          validates a request, and divides its steps among their logs
//! coordinator   commits a transaction that writes to several logs
//! snapshot      reads several logs at one moment
//! resolver      ends the locks that a coordinator has left
//! locker        takes locks, for a coordinator or a snapshot
//! finisher      writes what locks hold, for a coordinator or a resolver
//! cleanup       finds the statuses that were left unfinished
//! status        the stored decision
//! turn          how these machines make their calls
//! ```
//!
//! A transaction within one log needs none of these machines: it is a single ordered write.
//!
//! Invariants:
//!
//! - A client is answered exactly once, at its deadline at the latest. Its machine may go on after that.
//! - Transactions leave room for the requests that read and write their statuses.

mod cleanup;
mod coordinator;
mod finisher;
mod locker;
mod plan;
mod resolver;
mod snapshot;
pub mod status;
mod turn;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use starling_clock::HybridTime;
use starling_storage::{Lock, OrderedWrite, Phase, TransactionWrite};
use starling_wire::{Header, Request, Response, TransactionCounts, TransactionStep};

use crate::base::error::Refusal;
use crate::base::types::{Client, Instant, OWN_TRANSACTIONS};
use crate::consumers::state_table::StateTable;
use crate::requests::writes::ordered::{self, Bounds, Origin};
use crate::requests::writes::{self, Writes};
use crate::runtime::kernel::Kernel;
use cleanup::Cleanup;
use coordinator::Coordinator;
use plan::Plan;
use resolver::Resolver;
use snapshot::Snapshot;
use status::StatusKey;
use turn::{Call, Reply, Turn};

/// The most transactions whose locks are resolved at a time. The others are found again.
const RESOLVERS_MAX: usize = 1024;
/// The writes of an attempt time out this long before the attempt does, in milliseconds. Their errors
/// say more than a timeout of the attempt, which has to leave the outcome open.
const MARGIN_MS: u64 = 1;

/// One sending of a client's transaction to this node.
#[derive(Debug)]
struct Attempt {
    plan: Plan,
    /// An earlier attempt may have taken effect.
    is_repetition: bool,
    /// The times between which the client allows the transaction to be decided.
    seen: HybridTime,
    until: HybridTime,
    /// When it arrived, in milliseconds of the cluster time.
    began_ms: u64,
    deadline: Instant,
}

impl Attempt {
    /// The bounds of a write that begins now.
    fn bounds(&self, kernel: &Kernel) -> Bounds {
        let timeout_ms = self.deadline.since_ms(kernel.now.mono).saturating_sub(MARGIN_MS);
        Bounds { seen: self.seen, until: self.until, timeout_ms }
    }
}

#[derive(Debug)]
enum Machine {
    /// A transaction within one log.
    Single(Attempt),
    Coordinator(Attempt, Box<Coordinator>),
    Snapshot(Attempt, Snapshot),
    Resolver(Resolver),
}

/// A machine, and the replies of its current round.
#[derive(Debug)]
struct Task {
    machine: Machine,
    /// `None` once it is answered, and for a resolver.
    client: Option<Client>,
    replies: Vec<Option<Reply>>,
}

/// Who gets a reply.
#[derive(Clone, Copy, Debug)]
enum Recipient {
    /// This task, at this place of its round.
    Task(u64, usize),
    Cleanup,
    Nobody,
}

/// The transactions that this node coordinates or resolves.
#[derive(Debug)]
pub(crate) struct Transactions {
    tasks: BTreeMap<u64, Task>,
    /// The last number of a task or a write.
    last: u64,
    /// The tasks whose rounds are complete.
    ready: VecDeque<u64>,
    /// The deadlines of the tasks that have clients.
    deadlines: BTreeSet<(Instant, u64)>,
    /// The ordered writes in flight, by number.
    writes: BTreeMap<u64, Recipient>,
    table: StateTable<Recipient>,
    resolving: BTreeSet<StatusKey>,
    cleanup: Cleanup,
    /// Bytes of the keys, attributes and payloads of the tasks.
    bytes: usize,
    totals: TransactionCounts,
}

impl Transactions {
    /// `seed` must differ between nodes and runs.
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            tasks: BTreeMap::new(),
            last: 0,
            ready: VecDeque::new(),
            deadlines: BTreeSet::new(),
            writes: BTreeMap::new(),
            table: StateTable::new(OWN_TRANSACTIONS, seed.rotate_left(21) ^ OWN_TRANSACTIONS.0),
            resolving: BTreeSet::new(),
            cleanup: Cleanup::default(),
            bytes: 0,
            totals: TransactionCounts::default(),
        }
    }

    /// Validates and starts a client's transaction.
    pub(crate) fn handle(
        &mut self,
        kernel: &mut Kernel,
        writes: &Writes,
        client: Client,
        header: &Header,
        steps: &[TransactionStep],
    ) -> Result<(), Refusal> {
        let plan = Plan::check(kernel, header, steps)?;
        kernel.check_disk()?;
        let attempt = Attempt {
            is_repetition: 0 < header.attempt,
            seen: writes::seen(header.observed)?,
            until: writes::until(header.until)?,
            began_ms: kernel.time.known_ms(kernel.now),
            deadline: kernel.deadline(header),
            plan,
        };
        let size = attempt.plan.size;
        let is_full = kernel.limits.in_flight_max.div_ceil(2) <= self.deadlines.len()
            || (0 < self.bytes && kernel.limits.write_bytes_max / 2 < self.bytes + size);
        if is_full || !writes.has_room(kernel, size) {
            return Err(kernel.overloaded());
        }
        let client = kernel.admit(client)?;
        self.bytes += size;
        let deadline = attempt.deadline;
        let machine = if attempt.plan.parts.len() == 1 {
            Machine::Single(attempt)
        } else if attempt.plan.only_reads {
            Machine::Snapshot(attempt, Snapshot::default())
        } else {
            Machine::Coordinator(attempt, Box::default())
        };
        let task = self.launch(machine, Some(client));
        self.deadlines.insert((deadline, task));
        Ok(())
    }

    fn launch(&mut self, machine: Machine, client: Option<Client>) -> u64 {
        self.last += 1;
        self.tasks.insert(self.last, Task { machine, client, replies: Vec::new() });
        self.ready.push_back(self.last);
        self.last
    }

    fn resolve(&mut self, key: StatusKey, locks: Vec<Lock>) {
        if self.resolving.len() < RESOLVERS_MAX && self.resolving.insert(key) {
            self.launch(Machine::Resolver(Resolver::new(key, locks)), None);
        }
    }

    /// What this node does for transactions.
    pub(crate) fn counts(&self, kernel: &Kernel, writes: &Writes) -> TransactionCounts {
        let now_ms = kernel.time.known_ms(kernel.now);
        let mut counts = self.totals;
        counts.running = self.deadlines.len() as u64;
        counts.waiting = writes.waiters.len() as u64;
        counts.longest_wait_ms =
            writes.waiters.oldest_ms().map_or(0, |ms| now_ms.saturating_sub(ms));
        counts
    }

    pub(crate) fn has_work(&self, writes: &Writes) -> bool {
        !self.ready.is_empty()
            || !writes.transacted.is_empty()
            || !writes.overdue.is_empty()
            || self.table.has_requests()
    }

    /// The next request for the driver to carry out.
    pub(crate) fn poll_request(&mut self) -> Option<(Client, Header, Request)> {
        self.table.poll_request()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let deadline = self.deadlines.first().map(|(at, _)| *at);
        deadline.into_iter().chain(self.cleanup.poll_timeout()).min()
    }

    /// Time has passed. Early calls change nothing.
    pub(crate) fn handle_timeout(&mut self, kernel: &mut Kernel) {
        while let Some(&(at, id)) = self.deadlines.first().filter(|(at, _)| *at <= kernel.now.mono)
        {
            self.deadlines.remove(&(at, id));
            let task = self.tasks.get_mut(&id).expect("a task with a client is running");
            let client = task.client.take().expect("only clients have deadlines");
            let why = "its time ran out".to_owned();
            let only_reads = task.machine.attempt().is_some_and(|it| it.plan.only_reads);
            let refusal =
                if only_reads { Refusal::Undecided(why) } else { Refusal::Unconfirmed(why) };
            kernel.refuse(client, refusal);
        }
        if let Some(request) = self.cleanup.handle_timeout(kernel) {
            self.table.ask(Recipient::Cleanup, request);
        }
    }

    /// Takes the answer to a request for the stored state.
    pub(crate) fn handle_stored(&mut self, kernel: &Kernel, number: u64, response: Response) {
        match self.table.answered(number) {
            Recipient::Cleanup => {
                for key in self.cleanup.handle_page(kernel, response) {
                    self.resolve(key, Vec::new());
                }
            }
            recipient => self.deliver(recipient, Reply::Table(response)),
        }
    }

    fn deliver(&mut self, recipient: Recipient, reply: Reply) {
        let Recipient::Task(id, place) = recipient else { return };
        let task = self.tasks.get_mut(&id).expect("a task waits for its whole round");
        task.replies[place] = Some(reply);
        if task.replies.iter().all(Option::is_some) {
            self.ready.push_back(id);
        }
    }

    /// Takes up finished writes and overdue locks, and gives the ready tasks their turns.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, writes: &mut Writes) {
        while let Some((number, result)) = writes.transacted.pop_front() {
            let recipient = self.writes.remove(&number).expect("a write is answered once");
            self.deliver(recipient, Reply::Write(result));
        }
        let mut overdue: BTreeMap<StatusKey, BTreeMap<_, Lock>> = BTreeMap::new();
        for lock in writes.overdue.drain(..) {
            let Some(keyspace) = kernel.keyspaces.get_id(lock.log.keyspace) else { continue };
            let restored = (lock.stamp < keyspace.created).then_some(keyspace.id);
            let key = StatusKey { transaction: lock.transaction, restored };
            overdue.entry(key).or_default().insert((lock.log, lock.key.clone()), lock);
        }
        for (key, locks) in overdue {
            self.resolve(
                key,
                locks.into_values().take(starling_wire::TRANSACTION_STEPS_MAX).collect(),
            );
        }
        while let Some(id) = self.ready.pop_front() {
            self.give_turn(id, kernel, writes);
        }
    }

    fn give_turn(&mut self, id: u64, kernel: &mut Kernel, writes: &mut Writes) {
        let mut task = self.tasks.remove(&id).expect("a ready task is running");
        let replies: Vec<Reply> = task.replies.drain(..).flatten().collect();
        let mut turn = Turn::new(kernel);
        match &mut task.machine {
            Machine::Single(attempt) => advance_single(attempt, replies, &mut turn),
            Machine::Coordinator(attempt, machine) => machine.advance(attempt, replies, &mut turn),
            Machine::Snapshot(attempt, machine) => machine.advance(attempt, replies, &mut turn),
            Machine::Resolver(machine) => {
                self.totals.resolved += u64::from(machine.advance(replies, &mut turn));
            }
        }
        let Turn { awaited, detached, answer, .. } = turn;
        if let Some(answer) = answer {
            self.answer(id, &mut task, answer, kernel);
        }
        for call in detached {
            self.make(call, Recipient::Nobody, kernel, writes);
        }
        task.replies.resize_with(awaited.len(), || None);
        for (place, call) in awaited.into_iter().enumerate() {
            self.make(call, Recipient::Task(id, place), kernel, writes);
        }
        if !task.replies.is_empty() {
            self.tasks.insert(id, task);
            return;
        }
        assert!(task.client.is_none(), "a machine answers before it ends");
        self.bytes -= task.machine.attempt().map_or(0, |it| it.plan.size);
        if let Machine::Resolver(resolver) = &task.machine {
            self.resolving.remove(&resolver.key());
        }
    }

    fn answer(
        &mut self,
        id: u64,
        task: &mut Task,
        answer: Result<Response, Refusal>,
        kernel: &mut Kernel,
    ) {
        let Some((client, attempt)) = task.client.take().zip(task.machine.attempt()) else {
            return;
        };
        self.deadlines.remove(&(attempt.deadline, id));
        match answer {
            Ok(response) => {
                let totals = &mut self.totals;
                *if response.is_conflict() {
                    &mut totals.refused
                } else {
                    &mut totals.committed
                } += 1;
                kernel.answer(client, response);
            }
            Err(refusal) => kernel.refuse(client, refusal),
        }
    }

    fn make(&mut self, call: Call, recipient: Recipient, kernel: &Kernel, writes: &mut Writes) {
        match call {
            Call::Write(write, bounds) => {
                self.last += 1;
                self.writes.insert(self.last, recipient);
                let write = OrderedWrite::Transaction(Box::new(write));
                ordered::launch(writes, kernel, Origin::Transaction(self.last), write, bounds);
            }
            Call::Table { request, seen, until } => {
                let until = if until == HybridTime::MAX { 0 } else { until.packed() };
                self.table.send(recipient, request, seen.packed(), until);
            }
        }
    }
}

impl Machine {
    fn attempt(&self) -> Option<&Attempt> {
        match self {
            Self::Single(attempt) | Self::Coordinator(attempt, _) | Self::Snapshot(attempt, _) => {
                Some(attempt)
            }
            Self::Resolver(_) => None,
        }
    }
}

/// Sends a transaction within one log to that log, and then passes the answer on.
fn advance_single(attempt: &mut Attempt, replies: Vec<Reply>, turn: &mut Turn<'_>) {
    if replies.is_empty() {
        let part = &mut attempt.plan.parts[0];
        let phase = Phase::Apply(std::mem::take(&mut part.steps));
        let mut write = TransactionWrite::new(part.log, attempt.plan.id, phase);
        write.repeated = attempt.is_repetition;
        turn.awaited.push(Call::Write(write, attempt.bounds(turn.kernel)));
        return;
    }
    turn.answer = Some(match snapshot::outcomes_of(replies, attempt) {
        Ok(steps) => Ok(Response::Transacted { steps: steps.into() }),
        Err(answer) => *answer,
    });
}
