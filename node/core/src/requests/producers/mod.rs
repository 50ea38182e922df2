//! Batches of producers: their records enter the logs in order, and each one once.
//!
//! A record belongs to the partition of its key. The records of one partition are appended in
//! *pieces*, one after the other, and each piece is decided by one cut (`writes/ordered`).
//!
//! In a topic it stays in the partition that it was sent to. Its batch is then one piece and one event,
//! and the cut that takes it checks that it is the producer's next one. Several batches may be
//! joined in one piece. A cut refuses that if the log has any of them, even from an earlier try of the
//! same piece. So then each becomes a piece of its own, and gets its own answer.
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

mod query;
mod recall;
mod sequences;

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Event, KeyspaceId, RequestId, sibling};

pub use crate::base::batch::{Batch, Placed, Produced, Record, Rejected, Source};
use crate::base::error::Refusal;
use crate::base::limits::{APPEND_EVENTS_MAX, CONDITIONAL_BYTES_MAX};
use crate::base::quorum::{Count, Quorum};
use crate::base::types::{Instant, Output};
use crate::keyspaces::Keyspace;
use crate::local::replica::ReplicaAnswer;
use crate::requests::writes::ordered::{self, LOST, Origin, PieceId};
use crate::requests::writes::{Writes, check_payload, deadlines};
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::{Kernel, check_key};
use crate::runtime::operations::{Next, OperationIds, Operations};
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Reply, Work};
use crate::topology::format::Features;
use query::SequenceQuery;
use recall::Recall;
use sequences::{Sequences, Turn};
use starling_storage::batch::first_sequence;
use starling_storage::{Annotation, Expected, OrderedWrite, Role, SHORT_SPAN_MAX};

/// The batches that this node coordinates.
#[derive(Debug)]
pub(crate) struct Producers {
    pub(crate) operations: Operations<Producing>,
    pub(crate) recalls: Operations<Recall>,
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
    query: Option<SequenceQuery>,
    turn: Turn,
    /// Those of a topic.
    batches: Vec<Event>,
    /// In the order of their first records.
    pieces: Vec<Piece>,
    /// The one with the last record.
    last: usize,
    failure: Option<Rejected>,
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
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
        Self {
            operations: Operations::new(ids),
            recalls: Operations::new(ids),
            sequences: Sequences::default(),
        }
    }

    pub(crate) fn handle(&mut self, writes: &Writes, kernel: &mut Kernel, id: u64, batch: Batch) {
        if let Err(rejected) = self.begin(writes, kernel, id, batch) {
            kernel.outputs.push_back(Output::Produced { id, result: Err(rejected).into() });
        }
    }

    /// Whether a batch for this keyspace is being written.
    pub(crate) fn is_writing(&self, keyspace: KeyspaceId) -> bool {
        self.operations.iter().any(|batch| batch.keyspace == keyspace)
    }

    fn begin(
        &mut self,
        writes: &Writes,
        kernel: &mut Kernel,
        id: u64,
        batch: Batch,
    ) -> Result<(), Rejected> {
        let Batch { keyspace, partition, source, records, timeout_ms } = batch;
        let ends = records.first().zip(records.last());
        let requests = ends.map(|(first, last)| (first.request, last.request));
        let mut requests = requests.ok_or(Refusal::Malformed("a batch has at least one record"))?;
        let known = kernel.keyspace_with(keyspace)?;
        let events = checked(kernel, &known, partition, records)?;
        let timeout_ms = timeout_ms.clamp(1, kernel.limits.request_timeout_ms_max);
        if let Some(objection) = objection(kernel, &known, &events, source.is_some())? {
            if known.is_topic() && 1 < events.len() {
                return Err(Rejected::Partly);
            }
            kernel.check_serving()?;
            kernel.check_ring()?;
            kernel.check_disk()?;
            kernel.admit_batch()?;
            self.recalls.launch(Recall::new(id, &events, objection, timeout_ms));
            return Ok(());
        }
        if known.is_topic() {
            requests.0.sequence = first_sequence(&events[0]);
        }
        if !kernel.features().has_appends() {
            return Err(Rejected::OldFormat);
        }
        let now = kernel.now.mono;
        let deadline = now.plus_ms(timeout_ms);
        let turn = source.map(|it| self.sequences.begin(now, it, requests.0.sequence));
        let turn = turn.unwrap_or(Turn::Write);
        let query = match turn {
            Turn::Fenced => return Err(Rejected::Fenced),
            _ if turn == Turn::Write || known.is_topic() => None,
            _ => Some(SequenceQuery::new(kernel, turn, deadline)),
        };
        let batches = if known.is_topic() { events.clone() } else { Vec::new() };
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
        self.operations.launch(Producing {
            id,
            keyspace,
            source,
            requests,
            query,
            turn,
            batches,
            pieces,
            last,
            failure: None,
            deadline,
        });
        Ok(())
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, writes: &mut Writes) {
        while let Some((piece, result)) = writes.poll_appended() {
            if let Some(batch) = self.operations.tell(piece.operation) {
                batch.handle_piece(piece.number, result);
            } else if let Some(recall) = self.recalls.tell(piece.operation) {
                recall.handle_probe(piece.number, result);
            }
        }
        drive_ready!(self.recalls, kernel, |context, recall| {
            let result = recall.drive(writes, context);
            let next = Next::new(result.is_some(), None);
            if let Some(result) = result {
                context.kernel.answer_batch(recall.id, result.into());
            }
            next
        });
        drive_ready!(self.operations, kernel, |context, work| self
            .drive_batch(writes, context, work));
    }

    fn drive_batch(
        &mut self,
        writes: &mut Writes,
        context: &mut OperationContext<'_>,
        work: &mut Producing,
    ) -> Next {
        work.invariants();
        let (first, last) = work.requests;
        let turn = match &mut work.query {
            Some(query) => match query.drive(context, work.keyspace, first) {
                Some(turn) => turn,
                None => return Next::Wait(Some(query.deadline)),
            },
            None => Ok(()),
        };
        work.query = None;
        if turn.is_ok() && work.send_pieces(writes, context) {
            work.invariants();
            // Each piece ends by the deadline.
            return Next::Wait(None);
        }
        let result = match turn {
            Ok(()) if !work.batches.is_empty() => work.results_of_batches(),
            turn => turn.and_then(|()| work.result()).into(),
        };
        match (work.source, &result.rejected) {
            (Some(source), None) => self.sequences.finish(source, last.sequence + 1),
            (Some(source), Some(Rejected::OutOfOrder | Rejected::Early)) => {
                self.sequences.refuse(source, first.sequence);
            }
            _ => {}
        }
        context.kernel.answer_batch(work.id, result);
        Next::Done
    }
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
    let partitioning = kernel.cluster.partitioning(keyspace);
    let event = |Record { request, key, action, attributes, payload }| {
        check_key(&key)?;
        check_payload(kernel, payload.len())?;
        let attributes = match (Annotation::of(&attributes).role, sent_to) {
            (Role::Plain, None) => attributes,
            (Role::Batch { span, .. }, Some(_)) if !payload.is_empty() => {
                if SHORT_SPAN_MAX < span {
                    kernel.require(Features::has_long_batches)?;
                }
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

/// Checks that the keyspace takes these records. A numbered batch may be a retry, so its refusal is only
/// returned as an objection, which holds unless the batch is in the log.
fn objection(
    kernel: &Kernel,
    keyspace: &Keyspace,
    events: &[Event],
    is_numbered: bool,
) -> Result<Option<Refusal>, Refusal> {
    if !keyspace.settings.is_conditional_only() {
        return kernel.keyspaces.check_write(keyspace, events, is_numbered);
    }
    let refusal = Refusal::ConditionalOnly { name: keyspace.settings.name.0.clone() };
    // Before there were seals, no keyspace could become conditional-only.
    if is_numbered && kernel.features().has_seals() { Ok(Some(refusal)) } else { Err(refusal) }
}

/// Checks that every piece can be written, so that none is if one cannot.
fn check_ready(kernel: &Kernel, keyspace: &Keyspace, pieces: &[Piece]) -> Result<(), Refusal> {
    kernel.check_serving()?;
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
    (pieces.into_iter().map(Piece::new).collect(), last)
}

impl Piece {
    fn new(events: Vec<Event>) -> Self {
        Self {
            partition: events[0].partition,
            records: events.len(),
            state: PieceState::Waiting(events),
        }
    }

    fn is_open(&self) -> bool {
        !matches!(self.state, PieceState::Ended(_))
    }

    fn placed(&self) -> Option<Placed> {
        if let PieceState::Ended(placed) = self.state { placed } else { None }
    }
}

impl Work for Producing {
    fn handle_reply(&mut self, _: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let Reply::Read(answer) = replied.reply else { return Err(Mismatch) };
        let reached = if let ReplicaAnswer::Reached(it) = answer { Some(it) } else { None };
        self.handle_reached(replied.from, reached);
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
        let is_known = kernel.keyspaces.get_id(self.keyspace).is_some();
        let Some(query) = self.query.as_mut().filter(|_| is_known) else { return false };
        query.restart(kernel);
        true
    }
}

impl Producing {
    fn invariants(&self) {
        assert!(self.last < self.pieces.len());
        assert_ne!(self.turn, Turn::Fenced, "a fenced batch gets no operation");
        assert!(self.source.is_some() || self.turn == Turn::Write, "only numbered batches wait");
        if !self.batches.is_empty() {
            assert!(self.query.is_none(), "in a topic, the cut checks the sequence");
            assert!([1, self.batches.len()].contains(&self.pieces.len()), "joined, or all apart");
        }
        debug_assert!(self.is_in_order(), "a piece was sent before its turn");
    }

    /// Whether each piece in flight has waited for the batch's turn and for the earlier pieces of
    /// its partition, and a numbered batch's last record for all other pieces.
    fn is_in_order(&self) -> bool {
        let open = || self.pieces.iter().enumerate().filter(|(_, piece)| piece.is_open());
        open().filter(|(_, piece)| matches!(piece.state, PieceState::Sent)).all(|(at, sent)| {
            self.query.is_none()
                && open().all(|(other, piece)| at <= other || piece.partition != sent.partition)
                && (self.source.is_none() || at != self.last || open().count() == 1)
        })
    }

    fn handle_reached(&mut self, from: NodeId, reached: Option<u64>) {
        if let Some(query) = &mut self.query {
            query.handle_reached(from, reached);
        }
    }

    /// The append of a piece has ended.
    fn handle_piece(&mut self, piece: usize, result: Result<Option<Placed>, Refusal>) {
        let is_joined = self.pieces.len() < self.batches.len();
        if is_joined && result == Ok(None) && !mutation::is(Mutation::RefuseJoined) {
            self.pieces = self.batches.iter().map(|it| Piece::new(vec![it.clone()])).collect();
            self.last = self.pieces.len() - 1;
            return;
        }
        // After a sequence error, some clients renumber records that may be stored.
        let is_ahead = self.turn == Turn::Ask { is_ahead: true };
        let misplaced = if is_ahead { Rejected::Early } else { Rejected::OutOfOrder };
        let result = result.map_err(Rejected::from).and_then(|placed| placed.ok_or(misplaced));
        self.pieces[piece].state = PieceState::Ended(result.as_ref().ok().copied());
        self.failure = self.failure.take().or(result.err());
    }

    /// Sends the pieces whose turn it is. Returns whether any is in flight.
    fn send_pieces(&mut self, writes: &mut Writes, context: &mut OperationContext<'_>) -> bool {
        let timeout_ms = self.deadline.since_ms(context.kernel.now.mono);
        let open = self.pieces.iter().filter(|piece| piece.is_open()).count();
        let mut busy = BTreeSet::new();
        for (at, piece) in self.pieces.iter_mut().enumerate().filter(|(_, it)| it.is_open()) {
            let must_wait = self.source.is_some() && at == self.last && 1 < open;
            if busy.insert(piece.partition)
                && self.failure.is_none()
                && !must_wait
                && let PieceState::Waiting(events) = &mut piece.state
            {
                let events = std::mem::take(events);
                let write = if self.batches.is_empty() {
                    OrderedWrite::Records(events, vec![Expected::Older; piece.records])
                } else {
                    OrderedWrite::Batches { events, may_begin: self.turn.may_begin() }
                };
                let id = PieceId { operation: context.id, number: at };
                ordered::submit(writes, context.kernel, Origin::Batch(id), write, timeout_ms);
                piece.state = PieceState::Sent;
            }
        }
        self.pieces.iter().any(|piece| matches!(piece.state, PieceState::Sent))
    }

    /// What became of a topic's batches, once no piece is in flight.
    fn results_of_batches(&mut self) -> Produced {
        let mut placed: Vec<Placed> = self.pieces.iter().map_while(Piece::placed).collect();
        if let ([_], &[mut next]) = (&self.pieces[..], &placed[..]) {
            for before in &self.batches[..self.batches.len() - 1] {
                next.stamp = sibling(next.stamp, before.span().into());
                next.offset = next.offset.map(|offset| offset + u64::from(before.span()));
                placed.push(next);
            }
        }
        let rejected = self.failure.take().map(|failure| match failure {
            // They may have been written while they were joined.
            Rejected::Refused(_) if 1 < self.pieces.len() => LOST.into(),
            failure => failure,
        });
        Produced { placed, rejected }
    }

    /// What became of a batch of single records, once no piece is in flight.
    fn result(&mut self) -> Result<Placed, Rejected> {
        if let Some(refusal) = self.failure.take() {
            let tried = self.pieces.iter().filter(|it| !it.is_open());
            return Err(if tried.count() == 1 { refusal } else { LOST.into() });
        }
        let Placed { stamp, offset } = self.pieces[0].placed().expect("all are written");
        let mut next = offset;
        for piece in &self.pieces {
            let follows = piece.partition == self.pieces[0].partition
                && piece.placed().is_some_and(|it| it.offset == next);
            next = next.filter(|_| follows).map(|next| next + piece.records as u64);
        }
        Ok(Placed { stamp, offset: next.and(offset) })
    }
}
