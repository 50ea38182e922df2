//! Batches of producers: their records enter the logs in order, and each one once.
//!
//! A record belongs to the partition of its key. The records of one partition are appended in
//! *pieces*, one after the other, and each piece is decided by one cut (`writes/conditional.rs`).
//!
//! In a topic it stays in the partition that it was sent to. Its batch is then one piece and one event,
//! and the cut that takes it checks that it is the producer's next one.
//!
//! Invariants:
//!
//! - A batch is checked whole before any of it is written. Once a piece may have been written, the
//!   only error is that the outcome is unknown.
//! - A record has the same request id whenever and wherever it is sent again, and the replica that
//!   makes a cut leaves out what the log has. So no memory of a producer is needed to write it once.
//! - The last record of a numbered batch is written last. So any node can tell whether it is a
//!   batch's turn, by asking the members for the record before it.
//! - A producer of which no member has a recent record may begin at any number, as in Apache Kafka.

mod sequences;

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{Event, KeyspaceId, RequestId};

use crate::asker::Asker;
pub use crate::batch::{Batch, Placed, Record, Rejected, Source};
use crate::error::Refusal;
use crate::flights::{Flights, Next, Owner, Purpose};
use crate::format;
use crate::kernel::{Kernel, Phase, check_key};
use crate::keyspaces::Keyspace;
use crate::limits::{APPEND_EVENTS_MAX, CONDITIONAL_BYTES_MAX};
use crate::peer::ReadQuery;
use crate::quorum::{Count, Quorum};
use crate::replica::ReplicaAnswer;
use crate::types::{Instant, Output};
use crate::work::{Mismatch, PeerEvent, Reply, Work};
use crate::writes::Writes;
use crate::writes::conditional::{self, PieceId};
use crate::writes::deadlines;
use sequences::{Sequences, Turn};
use starling_storage::batch::first_sequence;
use starling_storage::{Annotation, ConditionalWrite, Expected, Role};

/// How long the members may take to say how far a producer has come, in milliseconds.
const ASKING_MS: u64 = 1000;
/// A record shows a gap behind it for this long, in milliseconds. Later, the members that had what
/// follows it may no longer find that.
const RECENT_MS: u64 = 600_000;

/// The batches that this node coordinates.
#[derive(Debug)]
pub(super) struct Producers {
    pub(super) flights: Flights<Producing>,
    sequences: Sequences,
}

/// A batch in flight.
#[derive(Debug)]
pub(crate) struct Producing {
    id: u64,
    keyspace: KeyspaceId,
    source: Option<Source>,
    /// The requests of its first and last record.
    requests: (RequestId, RequestId),
    /// Set until it is the batch's turn.
    question: Option<Question>,
    expected: Expected,
    /// In the order of their first records.
    pieces: Vec<Piece>,
    /// The one with the last record.
    last: usize,
    failure: Option<Rejected>,
    deadline: Instant,
}

/// How far the producer has come.
#[derive(Debug)]
struct Question {
    is_ahead: bool,
    /// `None` until they are asked.
    waiting: Option<BTreeSet<NodeId>>,
    /// By member.
    reached: BTreeMap<NodeId, u64>,
    /// See [`enough`].
    enough: usize,
    deadline: Instant,
}

#[derive(Debug)]
struct Piece {
    partition: u32,
    records: usize,
    state: PieceState,
}

#[derive(Debug)]
enum PieceState {
    Waiting(Vec<Event>),
    Sent,
    Ended(Option<Placed>),
}

impl Producers {
    pub(super) fn new(seed: u64) -> Self {
        Self { flights: Flights::new(Owner::Producers, seed), sequences: Sequences::default() }
    }

    pub(super) fn handle(&mut self, writes: &Writes, kernel: &mut Kernel, id: u64, batch: Batch) {
        match self.begin(writes, kernel, id, batch) {
            Ok(work) => _ = self.flights.launch(work),
            Err(rejected) => {
                kernel.outputs.push_back(Output::Produced { id, result: Err(rejected) });
            }
        }
    }

    fn begin(
        &mut self,
        writes: &Writes,
        kernel: &mut Kernel,
        id: u64,
        batch: Batch,
    ) -> Result<Producing, Rejected> {
        let Batch { keyspace, partition, source, records, timeout_ms } = batch;
        let ends = records.first().zip(records.last());
        let requests = ends.map(|(first, last)| (first.request, last.request));
        let mut requests = requests.ok_or(Refusal::Malformed("a batch has at least one record"))?;
        let known = kernel.keyspace_with(keyspace)?;
        let events = checked(kernel, &known, partition, records)?;
        if known.is_topic() {
            requests.0.sequence = first_sequence(&events[0]);
        }
        if kernel.formats.cluster() < format::APPENDS {
            return Err(Rejected::OldFormat);
        }
        let now = kernel.now.mono;
        let deadline = now.plus_ms(timeout_ms.clamp(1, kernel.limits.request_timeout_ms_max));
        let turn = source.map(|it| self.sequences.begin(now, it, requests.0.sequence));
        let may_begin = turn != Some(Turn::Ask { is_ahead: true });
        let expected =
            if known.is_topic() { Expected::Sequence { may_begin } } else { Expected::Older };
        let question = match turn {
            Some(Turn::Fenced) => return Err(Rejected::Fenced),
            _ if known.is_topic() => None,
            Some(Turn::Ask { is_ahead }) => Some(Question {
                is_ahead,
                waiting: None,
                reached: BTreeMap::new(),
                enough: enough(kernel, &known),
                deadline: now.plus_ms(ASKING_MS).min(deadline),
            }),
            Some(Turn::Write) | None => None,
        };
        let count: u64 = events.iter().map(|event| u64::from(event.span())).sum();
        let size = events.iter().map(Event::data_size).sum();
        let (pieces, last) = divide(events);
        if known.is_topic() && 1 < pieces.len() {
            return Err(Refusal::OutOfBounds(
                "at most 1,024 batches and 1 MiB are written together",
            )
            .into());
        }
        check_ready(kernel, &known, &pieces)?;
        if !writes.has_room(kernel, size) {
            return Err(kernel.overloaded().into());
        }
        kernel.admit_batch()?;
        kernel.counters.writes += count;
        let failure = None;
        Ok(Producing {
            id,
            keyspace,
            source,
            requests,
            question,
            expected,
            pieces,
            last,
            failure,
            deadline,
        })
    }

    /// Drives the flights that are ready. Returns whether there were any.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, writes: &mut Writes) -> bool {
        while let Some((piece, result)) = writes.poll_appended() {
            if let Some(batch) = self.flights.tell(piece.flight) {
                batch.handle_piece(piece.number, result);
            }
        }
        let has_ready = self.flights.has_ready();
        while let Some(mut flight) = self.flights.next_ready() {
            let (mut asker, work) = Asker::of(&mut flight, kernel);
            let next = self.drive_batch(writes, &mut asker, work);
            self.flights.put_back(flight, next);
        }
        has_ready
    }

    fn drive_batch(
        &mut self,
        writes: &mut Writes,
        asker: &mut Asker<'_>,
        work: &mut Producing,
    ) -> Next {
        let (first, last) = work.requests;
        let turn = match &mut work.question {
            Some(question) => match question.drive(asker, work.keyspace, first) {
                Some(turn) => turn,
                None => return Next::Wait(Some(question.deadline)),
            },
            None => Ok(()),
        };
        work.question = None;
        if turn.is_ok() && work.send_pieces(writes, asker) {
            // Each piece ends by the deadline.
            return Next::Wait(None);
        }
        let result = turn.and_then(|()| work.result());
        match (work.source, &result) {
            (Some(source), Ok(_)) => self.sequences.finish(source, last.sequence + 1),
            (Some(source), Err(Rejected::OutOfOrder | Rejected::Early)) => {
                self.sequences.refuse(source, first.sequence);
            }
            _ => {}
        }
        asker.kernel.answer_batch(work.id, result);
        Next::Done
    }
}

/// So many of the nodes that store data include one of every majority of home replicas.
fn enough(kernel: &Kernel, keyspace: &Keyspace) -> usize {
    let replicas = keyspace.settings.replication.min(kernel.keyspaces.target_replication(keyspace));
    let dead =
        kernel.cluster.epoch().members().iter().filter(|it| !kernel.cluster.is_member(it.node));
    kernel
        .cluster
        .storing()
        .count()
        .saturating_sub(usize::from(replicas / 2).saturating_sub(dead.count()))
}

/// The events of records, without stamps.
fn checked(
    kernel: &Kernel,
    keyspace: &Keyspace,
    sent_to: Option<u32>,
    records: Vec<Record>,
) -> Result<Vec<Event>, Refusal> {
    if sent_to.is_some() != keyspace.is_topic()
        || sent_to.is_some_and(|it| keyspace.partitions() <= it)
    {
        return Err(Refusal::OutOfBounds(
            "a batch names a partition if and only if it is for a topic that has it",
        ));
    }
    if keyspace.settings.conditional_only {
        return Err(Refusal::ConditionalOnly { name: keyspace.settings.name.0.clone() });
    }
    let partitioning = kernel.cluster.partitioning(keyspace);
    let event = |Record { request, key, action, attributes, payload }| {
        check_key(&key)?;
        let (size, limit) = (payload.len(), kernel.limits.payload_size_max);
        if limit < size {
            return Err(Refusal::PayloadTooLarge { size, limit });
        }
        let attributes = match (Annotation::of(&attributes).role, sent_to) {
            (Role::Plain, None) => attributes,
            (Role::Batch { span, .. }, Some(_)) if size != 0 => {
                deadlines::of_batch(kernel, keyspace, span)
            }
            _ => {
                return Err(Refusal::Malformed(
                    "topics take whole batches, and other keyspaces single records",
                ));
            }
        };
        let partition = sent_to.unwrap_or_else(|| partitioning.partition_of(&key));
        let partition = partitioning.ring_partition(partition);
        let (stamp, repeated) = (Stamp::ZERO, false);
        let mut event = Event {
            partition,
            keyspace: keyspace.id,
            key,
            stamp,
            request,
            repeated,
            action,
            attributes,
            payload,
        };
        if event.is_batch() {
            deadlines::check_batch(kernel, &event)?;
        } else {
            deadlines::set(kernel, keyspace, &mut event)?;
        }
        Ok(event)
    };
    records.into_iter().map(event).collect()
}

/// Checks that every piece can be written, so that none is if one cannot.
fn check_ready(kernel: &Kernel, keyspace: &Keyspace, pieces: &[Piece]) -> Result<(), Refusal> {
    if kernel.phase != Phase::Serving {
        return Err(Refusal::Stopping);
    }
    kernel.check_ring()?;
    kernel.check_disk()?;
    for piece in pieces {
        let homes = kernel.cluster.homes(keyspace, piece.partition);
        let replicas = homes.replicas();
        let Count { nodes: reachable, needed } =
            Quorum::majority(homes).count(|node| kernel.membership.is_reachable(node));
        if reachable < needed {
            return Err(Refusal::Unavailable { reachable, needed, replicas });
        }
    }
    Ok(())
}

/// Divides events into pieces that fit into a cut. Also returns the one with the last event.
fn divide(events: Vec<Event>) -> (Vec<Piece>, usize) {
    let mut pieces: Vec<Vec<Event>> = Vec::new();
    // By partition: its latest piece, and the bytes of that.
    let mut open = BTreeMap::<u32, (usize, usize)>::new();
    let mut last = 0;
    for event in events {
        let (at, bytes) = open.entry(event.partition).or_insert((pieces.len(), 0));
        *bytes += event.data_size();
        let has_room =
            |piece: &Vec<Event>| piece.len() < APPEND_EVENTS_MAX && *bytes <= CONDITIONAL_BYTES_MAX;
        if !pieces.get(*at).is_some_and(has_room) {
            (*at, *bytes) = (pieces.len(), event.data_size());
            pieces.push(Vec::new());
        }
        last = *at;
        pieces[last].push(event);
    }
    let piece = |events: Vec<Event>| Piece {
        partition: events[0].partition,
        records: events.len(),
        state: PieceState::Waiting(events),
    };
    (pieces.into_iter().map(piece).collect(), last)
}

impl Question {
    /// Whether it is the turn of the batch that begins with `first`; `None` while that is open.
    fn drive(
        &mut self,
        asker: &mut Asker<'_>,
        keyspace: KeyspaceId,
        first: RequestId,
    ) -> Option<Result<(), Rejected>> {
        let waiting = self.waiting.get_or_insert_with(|| ask(asker, keyspace, first));
        let reached = self.reached.values().copied().max().unwrap_or_default();
        let is_certain = self.enough <= self.reached.len();
        let is_over = waiting.is_empty() || self.deadline <= asker.kernel.now.mono;
        if reached != first.sequence && !is_certain && !is_over {
            return None;
        }
        asker.questions.forget_all();
        Some(match reached {
            _ if reached == first.sequence => Ok(()),
            // Some clients that are told of a gap number anew what may have been written.
            _ if self.is_ahead => Err(Rejected::Early),
            0 => Ok(()),
            _ if is_certain => Err(Rejected::OutOfOrder),
            _ => Err(Rejected::Early),
        })
    }
}

/// Asks the members that can answer how far a producer has come before `next`.
fn ask(asker: &mut Asker<'_>, keyspace: KeyspaceId, next: RequestId) -> BTreeSet<NodeId> {
    let kernel = &*asker.kernel;
    let since_ms = kernel.time.known_ms(kernel.now).saturating_sub(RECENT_MS);
    let since = Stamp::new(HybridTime::new(since_ms, 0), NodeId(0)).into();
    let can_answer = |&node: &NodeId| {
        kernel.membership.is_reachable(node)
            && (node != kernel.node() || kernel.answers_reads_of(keyspace))
    };
    let members: BTreeSet<_> = kernel.cluster.storing().filter(can_answer).collect();
    let (keyspace, RequestId { client, sequence: next }) = (keyspace.0, next);
    for &member in &members {
        asker.ask_read(member, 0, ReadQuery::Reached { keyspace, client, next, since }, true);
    }
    members
}

impl Work for Producing {
    fn handle_reply(
        &mut self,
        _: &Kernel,
        from: NodeId,
        _: Purpose,
        reply: Reply,
    ) -> Result<(), Mismatch> {
        let Reply::Read(answer) = reply else { return Err(Mismatch) };
        let reached = if let ReplicaAnswer::Reached(it) = answer { Some(it) } else { None };
        self.handle_reached(from, reached);
        Ok(())
    }

    fn handle_peer(&mut self, _: Instant, node: NodeId, event: PeerEvent) -> bool {
        let is_lost = event == PeerEvent::Unreachable;
        if is_lost {
            self.handle_reached(node, None);
        }
        is_lost
    }

    fn handle_epoch(&mut self, kernel: &Kernel) -> bool {
        let known = kernel.keyspaces.get_id(self.keyspace);
        let Some((question, keyspace)) = self.question.as_mut().zip(known) else { return false };
        (question.waiting, question.enough) = (None, enough(kernel, keyspace));
        question.reached.clear();
        true
    }
}

impl Producing {
    /// A member has said how far the producer has come; `None`: it cannot.
    fn handle_reached(&mut self, from: NodeId, reached: Option<u64>) {
        let Some(Question { waiting: Some(waiting), reached: all, .. }) = &mut self.question else {
            return;
        };
        if waiting.remove(&from) {
            all.extend(reached.map(|reached| (from, reached)));
        }
    }

    /// The append of a piece has ended.
    fn handle_piece(&mut self, piece: usize, result: Result<Option<Placed>, Refusal>) {
        // Some clients that are told of a gap number anew what may have been written.
        let is_ahead = self.expected == Expected::Sequence { may_begin: false };
        let misplaced = if is_ahead { Rejected::Early } else { Rejected::OutOfOrder };
        let result = result.map_err(Rejected::from).and_then(|placed| placed.ok_or(misplaced));
        self.pieces[piece].state = PieceState::Ended(result.as_ref().ok().copied());
        self.failure = self.failure.take().or(result.err());
    }

    /// Sends the pieces whose turn it is. Returns whether any is in flight.
    fn send_pieces(&mut self, writes: &mut Writes, asker: &mut Asker<'_>) -> bool {
        let timeout_ms = self.deadline.since_ms(asker.kernel.now.mono);
        let is_open = |piece: &Piece| !matches!(piece.state, PieceState::Ended(_));
        let open = self.pieces.iter().filter(|piece| is_open(piece)).count();
        let mut busy = BTreeSet::new();
        for (at, piece) in self.pieces.iter_mut().enumerate().filter(|(_, it)| is_open(it)) {
            let must_wait = self.source.is_some() && at == self.last && 1 < open;
            if busy.insert(piece.partition)
                && self.failure.is_none()
                && !must_wait
                && let PieceState::Waiting(events) = &mut piece.state
            {
                let mut write = ConditionalWrite::new(std::mem::take(events), self.expected);
                write.is_atomic = write.is_batches();
                let id = PieceId { flight: asker.id, number: at };
                conditional::append(writes, asker.kernel, id, write, timeout_ms);
                piece.state = PieceState::Sent;
            }
        }
        self.pieces.iter().any(|piece| matches!(piece.state, PieceState::Sent))
    }

    /// What became of the batch, once no piece is in flight.
    fn result(&mut self) -> Result<Placed, Rejected> {
        let placed = |piece: &Piece| match piece.state {
            PieceState::Ended(placed) => placed,
            _ => None,
        };
        if let Some(refusal) = self.failure.take() {
            let tried = self.pieces.iter().filter(|it| matches!(it.state, PieceState::Ended(_)));
            let lost = Refusal::Lost { acks: 0, needed: 1 };
            return Err(if tried.count() == 1 { refusal } else { lost.into() });
        }
        let Placed { stamp, offset } = placed(&self.pieces[0]).expect("all are written");
        let mut next = offset;
        for piece in &self.pieces {
            let follows = piece.partition == self.pieces[0].partition
                && placed(piece).is_some_and(|it| it.offset == next);
            next = next.filter(|_| follows).map(|next| next + piece.records as u64);
        }
        Ok(Placed { stamp, offset: next.and(offset) })
    }
}
