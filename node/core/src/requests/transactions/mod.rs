//! `Transactions`: coordinates clients' transactions, resolves abandoned locks, and serves reads of
//! a past time that never show only part of a transaction.
//!
//! Each partition of a keyspace has a *log*. A transaction within one log is a single *ordered
//! write*: a write that is evaluated and applied at one position in that log. A transaction across
//! logs is a two-phase commit. It locks its keys, stores the decision in a transaction record
//! called its *status*, and then *finishes* each log by writing the events and releasing the locks.
//! A lock that has been held for too long is *overdue*, and is *resolved* (finished or released) if
//! its holder is gone. `docs/internals/transactions.md` has the design.
//!
//! Each operation is a state *machine* that works in *rounds*: it makes some calls, and gets its
//! next *turn* when all of them are answered. A client's retry of a transaction is another
//! *attempt*.
//!
//! ```text
//! plan          validates a request, and divides its steps among their logs
//! attempt       one sending of a transaction
//! coordinator   commits a transaction that writes to several logs
//! snapshot      reads several logs at one moment
//! past          reads keys at a past time
//! resolver      ends the locks that a coordinator has left
//! locker        takes locks, for a coordinator or a snapshot
//! notices       asks the holders of locks to give way, and whether they are gone
//! ages          keeps the age of a waiting transaction for its next attempt
//! finisher      writes what locks hold, for a coordinator or a resolver
//! cleanup       finds the statuses that were left unfinished
//! status        the stored decision
//! turn          how these machines make their calls
//! ```
//!
//! Invariants:
//!
//! - A client gets exactly one response, by its deadline at the latest. Its machine may keep
//!   running after that.
//! - Transactions use at most half of a node's limit on requests in flight. The rest is needed for
//!   reading and writing their statuses.

mod ages;
mod attempt;
mod cleanup;
mod coordinator;
mod finisher;
mod locker;
mod notices;
mod past;
mod plan;
mod resolver;
mod snapshot;
pub mod status;
mod turn;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use starling_clock::HybridTime;
use starling_event::Holder;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Lock, OrderedWrite, Phase, RequestId};
use starling_wire::{Header, Request, Response, StepOutcome, TransactionCounts, TransactionStep};

use crate::base::error::Refusal;
use crate::base::types::{Client, Instant, OWN_TRANSACTIONS};
use crate::consumers::state_table::StateTable;
use crate::logs::cuts::Settled;
use crate::peer::TransactionAnswer;
use crate::requests::writes::ordered::{self, Origin};
use crate::requests::writes::{self, Writes};
use crate::runtime::kernel::Kernel;
use ages::Ages;
use attempt::Attempt;
use cleanup::Cleanup;
use coordinator::Coordinator;
use locker::Locker;
use past::PastRead;
use plan::Plan;
use resolver::Resolver;
use snapshot::Snapshot;
use status::StatusKey;
use turn::{Call, Reply, Turn};

/// The maximum number of transactions whose locks are resolved concurrently. Further overdue locks
/// are ignored for now, and are found again later.
const RESOLVERS_MAX: usize = 1024;
/// An attempt that is still running after this many milliseconds tells other nodes when its
/// transaction began, so that a retry keeps its priority. Clients give their attempts more time
/// than this.
const ANNOUNCE_MS: u64 = 250;

#[derive(Debug)]
enum Machine {
    /// A transaction within one log.
    Single(Attempt),
    Coordinator(Attempt, Box<Coordinator>),
    Snapshot(Attempt, Snapshot),
    Past(Box<PastRead>),
    Resolver(Resolver),
}

/// A running machine, and the replies that it has received in its current round.
#[derive(Debug)]
struct Task {
    machine: Machine,
    /// The client and its deadline. `None` once the client has its response, and for a resolver,
    /// which has no client.
    client: Option<(Client, Instant)>,
    replies: Vec<Option<Reply>>,
}

/// Where the reply to a call is delivered.
#[derive(Clone, Copy, Debug)]
enum Recipient {
    /// To the task with this id, at this index among the replies of its round.
    Task(u64, usize),
    Cleanup,
    Nobody,
}

/// The transactions that this node coordinates or resolves.
#[derive(Debug)]
pub(crate) struct Transactions {
    tasks: BTreeMap<u64, Task>,
    /// The last id that was given to a task or a write.
    last: u64,
    /// The tasks that have all replies of their round, and are ready for their next turn.
    ready: VecDeque<u64>,
    /// The deadlines of the tasks that have clients.
    deadlines: BTreeSet<(Instant, u64)>,
    /// When each task must tell other nodes the age of its transaction, if the task is still
    /// running by then.
    announcements: VecDeque<(Instant, u64)>,
    ages: Ages,
    /// The recently ended tasks that may have taken locks, each with the time at which it is
    /// forgotten. Until then its releases may still be in flight, so its locks do not count as
    /// abandoned.
    just_ended: VecDeque<(Instant, u64)>,
    /// The recipient of each ordered write in flight, by the write's id.
    writes: BTreeMap<u64, Recipient>,
    table: StateTable<Recipient>,
    resolving: BTreeSet<StatusKey>,
    cleanup: Cleanup,
    /// The total size of the keys, attributes and payloads of all tasks, in bytes.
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
            announcements: VecDeque::new(),
            ages: Ages::default(),
            just_ended: VecDeque::new(),
            writes: BTreeMap::new(),
            table: StateTable::new(OWN_TRANSACTIONS, seed.rotate_left(21) ^ OWN_TRANSACTIONS.0),
            resolving: BTreeSet::new(),
            cleanup: Cleanup::default(),
            bytes: 0,
            totals: TransactionCounts::default(),
        }
    }

    /// Validates and starts a client's transaction. `label` is the transaction id that its events
    /// will carry in a header.
    pub(crate) fn handle(
        &mut self,
        kernel: &mut Kernel,
        writes: &Writes,
        (client, header): (Client, &Header),
        steps: &[TransactionStep],
        label: RequestId,
    ) -> Result<(), Refusal> {
        let plan = Plan::check(kernel, header, steps, label)?;
        kernel.check_disk()?;
        let now_ms = kernel.time.known_ms(kernel.now);
        let began_ms = self.ages.began_ms(plan.status, now_ms);
        let attempt = Attempt {
            is_repetition: 0 < header.attempt,
            seen: writes::seen(header.observed)?,
            until: writes::until(header.until)?,
            arrived: HybridTime::new(now_ms, 0),
            holder: Holder { began_ms, node: kernel.node().0, task: self.last + 1 },
            deadline: kernel.deadline(header),
            plan,
        };
        let size = attempt.plan.size;
        let has_room = self.bytes == 0 || self.bytes + size <= kernel.limits.write_bytes_max / 2;
        if !has_room || !writes.has_room(kernel, size) {
            return Err(kernel.overloaded());
        }
        let client = self.admit(kernel, client, header)?;
        self.bytes += size;
        if attempt.plan.is_format_6 {
            let at = kernel.now.mono.plus_ms(ANNOUNCE_MS);
            self.announcements.push_back((at, attempt.holder.task));
        }
        let machine = if attempt.plan.parts.len() == 1 {
            Machine::Single(attempt)
        } else if attempt.plan.only_reads {
            Machine::Snapshot(attempt, Snapshot::default())
        } else {
            Machine::Coordinator(attempt, Box::default())
        };
        self.launch(machine, Some(client));
        Ok(())
    }

    /// Whether a request is a read that [`Self::handle_past_read`] must carry out. The gets that
    /// such a read makes itself are excluded: they go straight to the replicas.
    pub(crate) fn is_past_read(kernel: &Kernel, client: Client, request: &Request) -> bool {
        matches!(request, Request::ScanAt { .. })
            || (client.connection != OWN_TRANSACTIONS && PastRead::is_needed(kernel, request))
    }

    /// Validates and starts a client's read of a past time.
    pub(crate) fn handle_past_read(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: &Header,
        request: Request,
    ) -> Result<(), Refusal> {
        let read = PastRead::check(kernel, header, request)?;
        let client = self.admit(kernel, client, header)?;
        self.launch(Machine::Past(Box::new(read)), Some(client));
        Ok(())
    }

    fn admit(
        &self,
        kernel: &mut Kernel,
        client: Client,
        header: &Header,
    ) -> Result<(Client, Instant), Refusal> {
        if kernel.limits.in_flight_max.div_ceil(2) <= self.deadlines.len() {
            return Err(kernel.overloaded());
        }
        Ok((kernel.admit(client)?, kernel.deadline(header)))
    }

    fn launch(&mut self, machine: Machine, client: Option<(Client, Instant)>) {
        self.last += 1;
        self.tasks.insert(self.last, Task { machine, client, replies: Vec::new() });
        self.ready.push_back(self.last);
        self.deadlines.extend(client.map(|(_, deadline)| (deadline, self.last)));
    }

    fn resolve(&mut self, key: StatusKey, locks: Vec<Lock>) {
        if self.resolving.len() < RESOLVERS_MAX && self.resolving.insert(key) {
            self.launch(Machine::Resolver(Resolver::new(key, locks)), None);
        }
    }

    /// This node's transaction statistics.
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
            || !writes.contested.is_empty()
            || self.table.has_requests()
    }

    /// The next database request that a machine has made, such as a read of a status. The caller
    /// must carry it out.
    pub(crate) fn poll_request(&mut self) -> Option<(Client, Header, Request)> {
        self.table.poll_request()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let deadline = self.deadlines.first().map(|(at, _)| *at);
        let announcement = self.announcements.front().map(|(at, _)| *at);
        deadline.into_iter().chain(announcement).chain(self.cleanup.poll_timeout()).min()
    }

    /// Refuses the requests whose deadlines have passed, and runs the other timers that are due.
    /// Calling it early is harmless.
    pub(crate) fn handle_timeout(&mut self, kernel: &mut Kernel) {
        while let Some(&(at, id)) = self.deadlines.first().filter(|(at, _)| *at <= kernel.now.mono)
        {
            self.deadlines.remove(&(at, id));
            let task = self.tasks.get_mut(&id).expect("a task with a client is running");
            let (client, _) = task.client.take().expect("only clients have deadlines");
            let why = "its time ran out".to_owned();
            let refusal = match task.machine.attempt() {
                Some(attempt) if attempt.plan.only_reads => Refusal::Undecided(why),
                Some(_) => Refusal::Unconfirmed(why),
                None => Refusal::PastUnsettled,
            };
            kernel.refuse(client, refusal);
        }
        while let Some((_, id)) = self.announcements.pop_front_if(|(at, _)| *at <= kernel.now.mono)
        {
            self.announce_age(id, kernel);
        }
        if let Some(request) = self.cleanup.handle_timeout(kernel) {
            self.table.ask(Recipient::Cleanup, request);
        }
    }

    /// Delivers the response to a database request to the task or the cleanup that made it.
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

    /// Delivers the results of completed writes, follows up on contested and overdue locks, and
    /// gives each ready task its turn.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, writes: &mut Writes) {
        while let Some((number, result)) = writes.transacted.pop_front() {
            let recipient = self.writes.remove(&number).expect("a write is answered once");
            if mutation::is(Mutation::AnswerAtFirstFind) {
                self.answer_at_first_find(recipient, &result, kernel);
            }
            self.deliver(recipient, Reply::Write(result));
        }
        self.follow_up_locks(kernel, writes);
        while let Some(id) = self.ready.pop_front() {
            self.give_turn(id, kernel, writes);
        }
    }

    /// Used only by a deliberate bug that the simulator must detect: answers a retry as soon as one
    /// log recognizes it, without waiting for the other logs.
    fn answer_at_first_find(
        &mut self,
        recipient: Recipient,
        result: &Result<Settled, Refusal>,
        kernel: &mut Kernel,
    ) {
        if let Recipient::Task(id, _) = recipient
            && let Ok(Settled::Transacted(TransactionAnswer::Found { .. })) = result
            && let Some(mut task) = self.tasks.remove(&id)
        {
            let count = task.machine.attempt().map_or(0, |it| it.plan.count);
            let steps = vec![StepOutcome::NotKept; count].into();
            self.answer(id, &mut task, Ok(Response::Transacted { steps }), kernel);
            self.tasks.insert(id, task);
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
            Machine::Past(machine) => machine.advance(replies, &mut turn),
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
        if task.machine.locker().is_some() {
            self.note_ended(id, kernel);
        }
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
        let Some((client, deadline)) = task.client.take() else { return };
        self.deadlines.remove(&(deadline, id));
        match answer {
            Ok(response) => {
                self.totals.refused += u64::from(response.is_conflict());
                self.totals.committed += u64::from(matches!(response, Response::Transacted { .. }));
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
            Self::Past(_) | Self::Resolver(_) => None,
        }
    }

    /// The attempt and its locker, if the machine takes locks.
    fn locker(&mut self) -> Option<(&Attempt, &mut Locker)> {
        match self {
            Self::Coordinator(attempt, machine) => Some((attempt, &mut machine.locker)),
            Self::Snapshot(attempt, machine) => Some((attempt, &mut machine.locker)),
            Self::Single(_) | Self::Past(_) | Self::Resolver(_) => None,
        }
    }
}

/// Runs a transaction within one log: sends it to that log in the first turn, and passes the result
/// to the client in the second.
fn advance_single(attempt: &Attempt, replies: Vec<Reply>, turn: &mut Turn<'_>) {
    if replies.is_empty() {
        let part = &attempt.plan.parts[0];
        let phase = Phase::Apply(part.steps.clone());
        turn.awaited.push(attempt.call(part, phase, true, attempt.bounds(turn.kernel)));
        return;
    }
    turn.answer = Some(match snapshot::outcomes_of(replies, attempt) {
        Ok(steps) => Ok(plan::response_of(steps)),
        Err(answer) => *answer,
    });
}
