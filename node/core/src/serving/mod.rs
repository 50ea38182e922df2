//! Serves peers' reads and writes from this node's replica.
//!
//! Invariants:
//!
//! - Nothing from a peer is trusted. Every event must decode to its last byte and belong to its
//!   key's partition, and this node must be a home replica of that partition.
//! - Each bad event of a message is refused on its own; the others are applied.
//! - Events stamped too far ahead of the cluster time are refused, whether direct writes or copies.
//! - A request that counts towards a client's consistency level is served only if the sender and
//!   this node agree on which disk each member has, and this node's own disk is fit to answer.
//!
//! A stopping node still serves its peers, so that their requests finish sooner.

pub(crate) mod logs;

use starling_clock::NodeId;
use starling_storage::{Event, Mode, Provenance};
use starling_wire::codec::Blob;

use crate::base::limits::PEER_EVENTS_MAX;
use crate::local::replica;
use crate::local::storage::StorageRequest;
use crate::logs::cuts::Cuts;
use crate::peer::{PeerMessage, ReadAnswer, ReadQuery, WriteOutcome};
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::{Disagreement, Kernel, Phase};
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::{Mismatch, Replied, Reply, Work};
use starling_mutation::{self as mutation, Mutation};

/// The writes and reads of peers that are in progress here.
#[derive(Debug)]
pub(crate) struct Serving {
    pub(crate) operations: Operations<Served>,
}

/// The peer that sent a request, with its view of the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub(crate) node: NodeId,
    /// The peer's number for the request, which the answer repeats.
    pub(crate) op: u64,
    pub(crate) epoch: u64,
    /// The digest of the members' disks as the peer knows them.
    pub(crate) disks: Option<u64>,
}

impl Sender {
    /// Checks that the sender agrees with this node about the ring. If the request `counts` towards
    /// a consistency level, they must also agree about the disks.
    fn admit(self, kernel: &mut Kernel, counts: bool) -> Result<(), Disagreement> {
        let Self { node, epoch, disks, .. } = self;
        if counts {
            kernel.admit_counted(node, epoch, disks)
        } else {
            kernel.admit_peer(node, epoch)
        }
    }
}

/// A request of a peer.
#[derive(Debug)]
pub(crate) enum Served {
    Write(ServedWrite),
    Read(ServedRead),
    /// A request from a ring epoch that has since ended. It gets no answer.
    Outdated {
        from: NodeId,
        requests: usize,
    },
}

/// A peer's write, in progress in this node's storage.
#[derive(Debug)]
pub(crate) struct ServedWrite {
    from: NodeId,
    op: u64,
    /// How many of the peer's requests the message stands for.
    requests: usize,
    /// The request to storage, until it is sent.
    request: Option<StorageRequest>,
    /// The outcome of each event; `None` until storage has decided it.
    outcomes: Vec<Option<WriteOutcome>>,
    done: bool,
}

impl ServedWrite {
    /// Records storage's outcomes: either one for each event that it was given, or one for all.
    fn handle_outcomes(&mut self, outcomes: &[WriteOutcome]) {
        let open = self.outcomes.iter_mut().filter(|outcome| outcome.is_none());
        let last = outcomes.last().copied().unwrap_or(WriteOutcome::Invalid);
        let given = outcomes.iter().copied().chain(std::iter::repeat(last));
        for (slot, outcome) in open.zip(given) {
            *slot = Some(outcome);
        }
        self.done = true;
    }
}

/// A peer's read, in progress in this node's storage.
#[derive(Debug)]
pub(crate) struct ServedRead {
    from: NodeId,
    op: u64,
    request: Option<StorageRequest>,
    answer: Option<ReadAnswer>,
    /// Whether the query is for an earlier attempt of a write.
    is_attempt: bool,
}

impl Work for Served {
    fn handle_reply(&mut self, _: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        match (self, replied.reply) {
            (Self::Write(served), Reply::Outcomes(outcomes)) => served.handle_outcomes(&outcomes),
            (Self::Read(served), Reply::Read(answer)) => served.answer = Some(answer.into_wire()),
            _ => return Err(Mismatch),
        }
        Ok(())
    }

    fn handle_epoch(&mut self, _: &Kernel) -> bool {
        *self = match self {
            Self::Read(_) if mutation::is(Mutation::AnswerAfterDrop) => return false,
            Self::Read(ServedRead { from, .. }) => Self::Outdated { from: *from, requests: 1 },
            Self::Write(ServedWrite { from, requests, .. }) | Self::Outdated { from, requests } => {
                Self::Outdated { from: *from, requests: *requests }
            }
        };
        true
    }
}

/// How to apply the events of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteOptions {
    pub(crate) mode: Mode,
    pub(crate) provenance: u8,
    pub(crate) sync: bool,
}

impl Serving {
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
        Self { operations: Operations::new(ids) }
    }

    pub(crate) fn serve_write(
        &mut self,
        kernel: &mut Kernel,
        sender: Sender,
        options: WriteOptions,
        events: &[Blob],
    ) {
        let Sender { node: from, op, .. } = sender;
        let all = |outcome| vec![outcome; events.len().min(PEER_EVENTS_MAX)];
        let provenance = Provenance::from_u8(options.provenance);
        let counts = options.mode != Mode::Copy || sender.disks.is_some();
        let admitted = sender.admit(kernel, counts);
        // Each direct event is the put of a client. Copies come in pages, which their sender paces.
        let puts = events.len().min(kernel.limits.served_per_peer_max);
        let requests = if options.mode == Mode::Copy { 1 } else { puts };
        let refused = if admitted == Err(Disagreement::Ring) {
            Some(WriteOutcome::NotHome)
        } else if events.is_empty() || events.len() > PEER_EVENTS_MAX || provenance.is_none() {
            kernel.counters.malformed += 1;
            Some(WriteOutcome::Invalid)
        } else if admitted == Err(Disagreement::Disks) {
            Some(WriteOutcome::OtherDisks)
        } else if counts && !kernel.disks.is_admitted() {
            Some(WriteOutcome::NewDisk)
        } else if is_too_early(kernel, options.mode, provenance) {
            Some(WriteOutcome::Overloaded)
        } else if kernel.storage_health.is_poisoned() {
            Some(WriteOutcome::Poisoned)
        } else if kernel.phase == Phase::Stopped || !kernel.serve_many(from, requests) {
            Some(WriteOutcome::Overloaded)
        } else {
            None
        };
        if let Some(outcome) = refused {
            return kernel.send(from, PeerMessage::Written { op, outcomes: all(outcome).into() });
        }
        let mut taken = Vec::with_capacity(events.len());
        let mut outcomes = Vec::with_capacity(events.len());
        for bytes in events {
            match kernel.check_event(from, bytes) {
                Ok(event) if options.mode != Mode::Copy && is_past_seal(kernel, &event) => {
                    // The write was delayed, or the keyspace has become writable and this node is behind.
                    kernel.membership.compare_registers_with(kernel.now.mono, from);
                    outcomes.push(Some(WriteOutcome::NoKeyspace));
                }
                Ok(event) => {
                    taken.push(event);
                    outcomes.push(None);
                }
                Err(outcome) => outcomes.push(Some(outcome)),
            }
        }
        let request = (!taken.is_empty()).then(|| StorageRequest::Apply {
            events: taken,
            provenance: provenance.unwrap_or(Provenance::Write),
            mode: options.mode,
            sync: options.sync,
        });
        let done = request.is_none();
        self.operations.launch(Served::Write(ServedWrite {
            from,
            op,
            requests,
            request,
            outcomes,
            done,
        }));
    }

    pub(crate) fn serve_read(&mut self, kernel: &mut Kernel, sender: Sender, query: &ReadQuery) {
        let Sender { node: from, op, .. } = sender;
        let of_client = matches!(
            query,
            ReadQuery::Get { .. }
                | ReadQuery::Versions { .. }
                | ReadQuery::Scan { .. }
                | ReadQuery::GetIn { .. }
                | ReadQuery::VersionsIn { .. }
                | ReadQuery::Range(_)
                | ReadQuery::GetAcross(_)
                | ReadQuery::RangeAcross(_)
                | ReadQuery::Reached { .. }
        );
        let counts = of_client || sender.disks.is_some();
        let admitted = sender.admit(kernel, counts);
        let may_answer = match query.keyspace() {
            Some(keyspace) if of_client => kernel.answers_reads_of(keyspace),
            _ => kernel.disks.is_confirmed(),
        };
        let refused = if admitted == Err(Disagreement::Ring) {
            Some(ReadAnswer::NotHome)
        } else if query.keyspace().is_some_and(|id| kernel.keyspaces.get_id(id).is_none()) {
            kernel.membership.compare_registers_with(kernel.now.mono, from);
            Some(ReadAnswer::NotHome)
        } else if !is_within_bounds(kernel, query) {
            kernel.counters.malformed += 1;
            Some(ReadAnswer::Invalid)
        } else if admitted == Err(Disagreement::Disks) {
            Some(ReadAnswer::OtherDisks)
        } else if counts && !may_answer {
            Some(ReadAnswer::Incomplete)
        } else if kernel.phase == Phase::Stopped || !kernel.serve(from) {
            Some(ReadAnswer::Overloaded)
        } else {
            None
        };
        if let Some(answer) = refused {
            return kernel.send(from, PeerMessage::ReadDone { op, answer });
        }
        let request = replica::storage_request(
            query,
            |id, key| kernel.place(id, key),
            |id| kernel.inherited(id),
        );
        let answer = request.is_none().then(|| ReadAnswer::Invalid);
        let is_attempt = matches!(query, ReadQuery::Attempt { .. } | ReadQuery::AttemptIn { .. });
        self.operations.launch(Served::Read(ServedRead { from, op, request, answer, is_attempt }));
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, cuts: &mut Cuts) {
        drive_ready!(self.operations, kernel, |context, served| match served {
            Served::Write(served) => drive_write(context, served, cuts),
            Served::Read(served) => drive_read(context, served),
            Served::Outdated { from, requests } => end_outdated(context.kernel, *from, *requests),
        });
    }
}

/// Whether a plain write comes after a seal has closed its keyspace to such writes.
fn is_past_seal(kernel: &Kernel, event: &Event) -> bool {
    kernel.keyspaces.get_id(event.keyspace).is_some_and(|it| !it.accepts_plain_writes())
}

/// Whether hints and late writes must be refused for now. An incomplete disk may be new, and not
/// know yet which tombstones have been collected. Accepting an event that such a tombstone had
/// hidden would bring a deleted value back.
fn is_too_early(kernel: &Kernel, mode: Mode, provenance: Option<Provenance>) -> bool {
    mode == Mode::Copy && provenance != Some(Provenance::AntiEntropy) && !kernel.disks.is_complete()
}

fn drive_write(
    context: &mut OperationContext<'_>,
    served: &mut ServedWrite,
    cuts: &mut Cuts,
) -> Next {
    if let Some(request) = served.request.take() {
        cuts.note_apply(&request);
        context.ask_storage(RequestPurpose::Write(0), request);
    }
    if served.done {
        let outcomes = std::mem::take(&mut served.outcomes).into_iter();
        let outcomes = outcomes.map(|outcome| outcome.unwrap_or(WriteOutcome::Invalid));
        let message = PeerMessage::Written { op: served.op, outcomes: outcomes.collect() };
        context.kernel.send(served.from, message);
        context.kernel.served_many(served.from, served.requests);
    }
    Next::new(served.done, None)
}

/// Ends a request from an earlier ring epoch. The sender asks again once it has the current epoch.
fn end_outdated(kernel: &mut Kernel, from: NodeId, requests: usize) -> Next {
    kernel.served_many(from, requests);
    kernel.compare_epochs(from, 0);
    Next::Done
}

/// Whether the partitions that a query names exist.
fn is_within_bounds(kernel: &Kernel, query: &ReadQuery) -> bool {
    let partitions = kernel.cluster.epoch().partitions().count();
    match query {
        ReadQuery::Get { .. }
        | ReadQuery::Versions { .. }
        | ReadQuery::Attempt { .. }
        | ReadQuery::Reached { .. } => true,
        ReadQuery::Scan { last, .. } | ReadQuery::Digests { last, .. } => *last < partitions,
        ReadQuery::Range(query) => query.partition < partitions,
        ReadQuery::GetAcross(query) => query.partitions.iter().all(|it| *it < partitions),
        ReadQuery::RangeAcross(query) => query.partitions.iter().all(|it| *it < partitions),
        ReadQuery::PartitionEvents { partition, .. }
        | ReadQuery::GetIn { partition, .. }
        | ReadQuery::VersionsIn { partition, .. }
        | ReadQuery::AttemptIn { partition, .. }
        | ReadQuery::KeyspaceDigests { partition, .. }
        | ReadQuery::AppliedDigests { partition, .. } => *partition < partitions,
    }
}

fn drive_read(context: &mut OperationContext<'_>, served: &mut ServedRead) -> Next {
    if let Some(request) = served.request.take() {
        context.ask_storage(RequestPurpose::Read(0), request);
    }
    let Some(mut answer) = served.answer.take() else { return Next::Wait(None) };
    // An earlier release would overlook the horizon, and carry out the write again.
    if served.is_attempt
        && matches!(answer, ReadAnswer::Events { horizon: Some(_), .. })
        && !context.kernel.features().has_dropped_attempts()
    {
        answer = ReadAnswer::Invalid;
    }
    context.kernel.send(served.from, PeerMessage::ReadDone { op: served.op, answer });
    context.kernel.served(served.from);
    Next::Done
}
