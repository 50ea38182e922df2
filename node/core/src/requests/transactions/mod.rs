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
//! Each operation is an `async fn`, which runs as a `Task`. A client's retry of a transaction is another
//! *attempt*.
//!
//! ```text
//! plan          validates a request, and divides its steps among their logs
//! attempt       one sending of a transaction
//! single_round  runs a transaction within one log
//! coordinator   commits a transaction that writes to several logs
//! snapshot      reads several logs at one moment
//! past          reads keys at a past time
//! resolver      ends the locks that a coordinator has left
//! locker        takes locks, for a coordinator or a snapshot
//! notices       asks the holders of locks to give way, and whether they are gone
//! ages          keeps the age of a waiting transaction for its next attempt
//! finisher      writes what locks hold, for a coordinator or a resolver
//! finished      holds back the writes that mark statuses as finished
//! cleanup       finds the statuses that were left unfinished
//! status        the stored decision
//! calls         how the tasks reach logs and statuses
//! ```
//!
//! Invariants:
//!
//! - A client gets exactly one response, by its deadline at the latest. Its task may keep
//!   running after that.
//! - Transactions use at most half of a node's limit on requests in flight. The rest is needed for
//!   reading and writing their statuses.

mod ages;
mod attempt;
mod calls;
mod cleanup;
mod coordinator;
mod finished;
mod finisher;
mod locker;
mod notices;
mod past;
mod plan;
mod resolver;
mod single_round;
mod snapshot;
pub mod status;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use starling_clock::HybridTime;
use starling_event::Holder;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Lock, OrderedWrite, RequestId};
use starling_wire::{Header, Request, Response, StepOutcome, TransactionCounts, TransactionStep};

use crate::base::error::Refusal;
use crate::base::types::{Client, Instant, OWN_TRANSACTIONS};
use crate::clock::instant::earlier;
use crate::consumers::state_table::StateTable;
use crate::logs::cuts::Settled;
use crate::peer::TransactionAnswer;
use crate::requests::writes::ordered::{self, Origin};
use crate::requests::writes::{self, Writes};
use crate::runtime::kernel::Kernel;
use crate::runtime::task::{PendingCall, Task};
use ages::Ages;
use attempt::Attempt;
use calls::{Answer, TransactionCall, TransactionReply};
use cleanup::Cleanup;
use finished::FinishedStatuses;
use past::PastRead;
use plan::Plan;
use status::StatusKey;

/// The maximum number of transactions whose locks are resolved concurrently. Further overdue locks
/// are ignored for now, and are found again later.
const RESOLVERS_MAX: usize = 1024;
/// An attempt that is still running after this many milliseconds tells other nodes when its
/// transaction began, so that a retry keeps its priority. Clients give their attempts more time
/// than this.
const ANNOUNCE_MS: u64 = 250;

/// What a task works on.
#[derive(Debug)]
enum Subject {
    Attempt(Arc<Attempt>),
    PastRead,
    AbandonedLocks(StatusKey),
}

/// The result of a task.
#[derive(Debug)]
enum Ended {
    Answer(Answer),
    /// Whether it has ended abandoned locks.
    Resolved(bool),
}

#[derive(Debug)]
struct Running {
    task: Task<TransactionCall, TransactionReply, Ended>,
    subject: Subject,
    /// The client and its deadline. `None` once the client has its response, or if there is none.
    client: Option<(Client, Instant)>,
}

impl Running {
    fn attempt(&self) -> Option<&Attempt> {
        if let Subject::Attempt(attempt) = &self.subject { Some(attempt) } else { None }
    }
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
    tasks: BTreeMap<u64, Running>,
    /// The last id that was given to a task or a write.
    last: u64,
    /// The tasks that have all replies of their round, and can go on.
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
    finished: FinishedStatuses,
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
            finished: FinishedStatuses::default(),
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
            is_retry: header.attempt > 0,
            seen: writes::seen(header.observed)?,
            until: writes::until(header.until)?,
            arrived: HybridTime::new(now_ms, 0),
            holder: Holder { began_ms, node: kernel.node().0, task: self.last + 1 },
            deadline: kernel.deadline(header),
            locker: Mutex::default(),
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
        let attempt = Arc::new(attempt);
        let subject = Subject::Attempt(Arc::clone(&attempt));
        let task = Task::new(async move |mut cx| {
            Ended::Answer(if attempt.plan.parts.len() == 1 {
                single_round::run_in_one_log(&mut cx, &attempt).await
            } else if attempt.plan.only_reads {
                snapshot::read(&mut cx, &attempt).await
            } else {
                coordinator::run(&mut cx, &attempt).await
            })
        });
        self.launch(Running { task, subject, client: Some(client) });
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
        let task = Task::new(async move |mut cx| Ended::Answer(read.run(&mut cx).await));
        self.launch(Running { task, subject: Subject::PastRead, client: Some(client) });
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

    fn launch(&mut self, running: Running) {
        self.last += 1;
        self.deadlines.extend(running.client.map(|(_, deadline)| (deadline, self.last)));
        self.tasks.insert(self.last, running);
        self.ready.push_back(self.last);
    }

    fn resolve(&mut self, key: StatusKey, locks: Vec<Lock>) {
        if self.resolving.len() < RESOLVERS_MAX && self.resolving.insert(key) {
            let task = Task::new(async move |mut cx| {
                Ended::Resolved(resolver::resolve(&mut cx, key, &locks).await)
            });
            self.launch(Running { task, subject: Subject::AbandonedLocks(key), client: None });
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

    /// The next database request that a task has made, such as a read of a status. The caller
    /// must carry it out.
    pub(crate) fn poll_request(&mut self) -> Option<(Client, Header, Request)> {
        self.table.poll_request()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let deadline = self.deadlines.first().map(|(at, _)| *at);
        let announcement = self.announcements.front().map(|(at, _)| *at);
        let background = earlier(self.finished.poll_timeout(), self.cleanup.poll_timeout());
        earlier(earlier(deadline, announcement), background)
    }

    /// Sends the writes that mark statuses as finished, without waiting for more of them.
    pub(crate) fn send_finished_statuses(&mut self) {
        for (request, seen) in self.finished.take() {
            self.table.send(Recipient::Nobody, request, seen.packed(), 0);
        }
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
            let refusal = match task.attempt() {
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
        if self.finished.poll_timeout().is_some_and(|at| at <= kernel.now.mono) {
            self.send_finished_statuses();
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
            recipient => self.deliver(recipient, TransactionReply::Table(response)),
        }
    }

    fn deliver(&mut self, recipient: Recipient, reply: TransactionReply) {
        let Recipient::Task(id, place) = recipient else { return };
        let running = self.tasks.get_mut(&id).expect("a task waits for its whole round");
        if running.task.deliver(place, reply) {
            self.ready.push_back(id);
        }
    }

    /// Delivers the results of completed writes, handles the locks that another write wants or that
    /// are overdue, and runs the tasks that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, writes: &mut Writes) {
        while let Some((number, result)) = writes.transacted.pop_front() {
            let recipient = self.writes.remove(&number).expect("a write is answered once");
            if mutation::is(Mutation::AnswerAtFirstFind) {
                self.answer_at_first_find(recipient, &result, kernel);
            }
            self.deliver(recipient, TransactionReply::Write(result));
        }
        self.follow_up_locks(kernel, writes);
        while let Some(id) = self.ready.pop_front() {
            self.run(id, kernel, writes);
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
            && let Some(attempt) = self.tasks.get(&id).and_then(Running::attempt)
        {
            let steps = vec![StepOutcome::NotKept; attempt.plan.count].into();
            self.answer(id, Ok(Response::Transacted { steps }), kernel);
        }
    }

    fn run(&mut self, id: u64, kernel: &mut Kernel, writes: &mut Writes) {
        let (calls, ended) =
            self.tasks.get_mut(&id).expect("a ready task is running").task.run(kernel);
        for PendingCall { call, place } in calls {
            if let TransactionCall::Respond(response) = call {
                self.answer(id, Ok(response), kernel);
            } else {
                let recipient = place.map_or(Recipient::Nobody, |place| Recipient::Task(id, place));
                self.make(call, recipient, kernel, writes);
            }
        }
        match ended {
            None => return,
            Some(Ended::Answer(answer)) => self.answer(id, answer, kernel),
            Some(Ended::Resolved(has_ended_locks)) => {
                self.totals.resolved += u64::from(has_ended_locks);
            }
        }
        match self.tasks.remove(&id).expect("it has just run").subject {
            Subject::Attempt(attempt) => {
                self.bytes -= attempt.plan.size;
                if attempt.plan.parts.len() > 1 {
                    self.note_ended(id, kernel);
                }
            }
            Subject::AbandonedLocks(key) => _ = self.resolving.remove(&key),
            Subject::PastRead => {}
        }
    }

    fn answer(&mut self, id: u64, answer: Answer, kernel: &mut Kernel) {
        let client = self.tasks.get_mut(&id).and_then(|running| running.client.take());
        let Some((client, deadline)) = client else { return };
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

    fn make(
        &mut self,
        call: TransactionCall,
        recipient: Recipient,
        kernel: &Kernel,
        writes: &mut Writes,
    ) {
        match call {
            TransactionCall::Write(write, bounds) => {
                self.last += 1;
                self.writes.insert(self.last, recipient);
                let write = OrderedWrite::Transaction(Box::new(write));
                ordered::launch(writes, kernel, Origin::Transaction(self.last), write, bounds);
            }
            TransactionCall::Table { request, seen, until } => {
                let until = if until == HybridTime::MAX { 0 } else { until.packed() };
                self.table.send(recipient, request, seen.packed(), until);
            }
            TransactionCall::MarkFinished(write) => self.finished.hold(kernel.now.mono, write),
            TransactionCall::Respond(_) => unreachable!("`run` responds"),
        }
    }
}
