//! Serves the requests of peers to this node's replica.
//!
//! Invariants:
//!
//! - Nothing from a peer is trusted: every event must decode to its last byte and lie in its key's
//!   partition, and this node must be a home of it.
//! - Each bad event of a message is refused on its own; the others are applied.
//! - Events stamped too far ahead of the cluster time are refused, whether direct writes or copies.
//! - Requests that count for a client's level are served only if they name the disks that this node
//!   knows, and its own disk may answer.
//!
//! A stopping node still serves its peers: that lets their requests end sooner.

use starling_clock::NodeId;
use starling_ring::Partition;
use starling_storage::{Event, KeyspaceId, Mode, Provenance};
use starling_wire::codec::Blob;

use crate::flights::Purpose;
use crate::kernel::{Asker, Kernel, Phase};
use crate::limits::PEER_EVENTS_MAX;
use crate::peer::{PeerMessage, ReadAnswer, ReadQuery, WriteOutcome};
use crate::replica;
use crate::storage::StorageRequest;
use crate::work::{ServedRead, ServedWrite, Work};

/// How to apply the events of a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteOptions {
    pub(super) mode: Mode,
    pub(super) disks: Option<u64>,
    pub(super) provenance: u8,
    pub(super) sync: bool,
}

pub(super) fn serve_write(
    kernel: &mut Kernel,
    from: NodeId,
    op: u64,
    epoch: u64,
    options: WriteOptions,
    events: &[Blob],
) {
    let all = |outcome| vec![outcome; events.len().min(PEER_EVENTS_MAX)];
    let provenance = Provenance::from_u8(options.provenance);
    let counts = options.mode != Mode::Copy || options.disks.is_some();
    let refused = if epoch != kernel.cluster.epoch().number() || !kernel.cluster.is_member(from) {
        Some(WriteOutcome::NotHome)
    } else if events.is_empty() || events.len() > PEER_EVENTS_MAX || provenance.is_none() {
        kernel.counters.malformed += 1;
        Some(WriteOutcome::Invalid)
    } else if counts && !kernel.knows_disks(from, options.disks) {
        Some(WriteOutcome::OtherDisks)
    } else if counts && !kernel.disks.is_admitted() {
        Some(WriteOutcome::NewDisk)
    } else if is_too_early(kernel, options.mode, provenance) {
        Some(WriteOutcome::Overloaded)
    } else if kernel.poisoned {
        Some(WriteOutcome::Poisoned)
    } else if kernel.phase == Phase::Stopped || !kernel.serve(from) {
        Some(WriteOutcome::Overloaded)
    } else {
        None
    };
    if let Some(outcome) = refused {
        let message = PeerMessage::Written { op, outcomes: all(outcome).into() };
        kernel.send(from, message);
        return;
    }
    let mut taken = Vec::with_capacity(events.len());
    let mut outcomes = Vec::with_capacity(events.len());
    for bytes in events {
        match check_event(kernel, from, bytes) {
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
    kernel.launch(Work::ServedWrite(ServedWrite { from, op, request, outcomes, done }));
}

/// Whether hints and late writes must wait: this disk may be new, and not know yet which tombstones
/// are gone. One of them may hide the event.
fn is_too_early(kernel: &Kernel, mode: Mode, provenance: Option<Provenance>) -> bool {
    mode == Mode::Copy && provenance != Some(Provenance::AntiEntropy) && !kernel.disks.is_complete()
}

/// Decodes and checks one event of a peer.
pub(super) fn check_event(
    kernel: &mut Kernel,
    from: NodeId,
    bytes: &Blob,
) -> Result<Event, WriteOutcome> {
    let decoded = crate::peer::decode_event(bytes, |id, key| kernel.place(id, key));
    let Some(event) = decoded else {
        kernel.counters.malformed += 1;
        return Err(WriteOutcome::Invalid);
    };
    if event.payload.len() > kernel.limits.payload_size_max {
        return Err(WriteOutcome::Invalid);
    }
    let Some(keyspace) = kernel.keyspaces.get_id(event.keyspace) else {
        kernel.membership.compare_registers_with(kernel.now.mono, from);
        return Err(WriteOutcome::NoKeyspace);
    };
    let (n, own) = (keyspace.settings.replication, kernel.node());
    if !kernel.cluster.table(n).is_home(own, Partition(event.partition)) {
        return Err(WriteOutcome::NotHome);
    }
    kernel.take_stamp(event.stamp)?;
    Ok(event)
}

pub(super) fn drive_write(asker: &mut Asker<'_>, served: &mut ServedWrite) -> bool {
    if let Some(request) = served.request.take() {
        asker.ask_storage(Purpose::Write(0), request);
    }
    if served.done {
        let outcomes = std::mem::take(&mut served.outcomes).into_iter();
        let outcomes = outcomes.map(|outcome| outcome.unwrap_or(WriteOutcome::Invalid));
        let message = PeerMessage::Written { op: served.op, outcomes: outcomes.collect() };
        asker.kernel.send(served.from, message);
        asker.kernel.served(served.from);
    }
    served.done
}

pub(super) fn serve_read(
    kernel: &mut Kernel,
    from: NodeId,
    op: u64,
    epoch: u64,
    disks: Option<u64>,
    query: &ReadQuery,
) {
    let of_client = matches!(
        query,
        ReadQuery::Get { .. }
            | ReadQuery::Versions { .. }
            | ReadQuery::Scan { .. }
            | ReadQuery::Reached { .. }
    );
    let counts = of_client || disks.is_some();
    let may_answer = if of_client { kernel.answers_reads() } else { kernel.disks.is_confirmed() };
    let refused = if epoch != kernel.cluster.epoch().number() || !kernel.cluster.is_member(from) {
        Some(ReadAnswer::NotHome)
    } else if !knows_keyspace_of(kernel, query) {
        kernel.membership.compare_registers_with(kernel.now.mono, from);
        Some(ReadAnswer::NotHome)
    } else if !is_within_bounds(kernel, query) {
        kernel.counters.malformed += 1;
        Some(ReadAnswer::Invalid)
    } else if counts && !kernel.knows_disks(from, disks) {
        Some(ReadAnswer::OtherDisks)
    } else if counts && !may_answer {
        Some(ReadAnswer::Incomplete)
    } else if kernel.phase == Phase::Stopped || !kernel.serve(from) {
        Some(ReadAnswer::Overloaded)
    } else {
        None
    };
    if let Some(answer) = refused {
        let message = PeerMessage::ReadDone { op, answer };
        kernel.send(from, message);
        return;
    }
    let request =
        replica::storage_request(query, |id, key| kernel.place(id, key), |id| kernel.inherited(id));
    let answer = request.is_none().then(|| ReadAnswer::Invalid);
    kernel.launch(Work::ServedRead(ServedRead { from, op, request, answer }));
}

/// Whether the keyspace of a query is known here, if it has one.
fn knows_keyspace_of(kernel: &Kernel, query: &ReadQuery) -> bool {
    match query {
        ReadQuery::Get { keyspace, .. }
        | ReadQuery::Versions { keyspace, .. }
        | ReadQuery::Attempt { keyspace, .. }
        | ReadQuery::Reached { keyspace, .. }
        | ReadQuery::Scan { keyspace, .. } => {
            kernel.keyspaces.get_id(KeyspaceId(*keyspace)).is_some()
        }
        ReadQuery::Digests { .. }
        | ReadQuery::PartitionEvents { .. }
        | ReadQuery::KeyspaceDigests { .. } => true,
    }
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
        ReadQuery::PartitionEvents { partition, .. }
        | ReadQuery::KeyspaceDigests { partition, .. } => *partition < partitions,
    }
}

pub(super) fn drive_read(asker: &mut Asker<'_>, served: &mut ServedRead) -> bool {
    if let Some(request) = served.request.take() {
        asker.ask_storage(Purpose::Read(0), request);
    }
    let Some(answer) = served.answer.take() else { return false };
    asker.kernel.send(served.from, PeerMessage::ReadDone { op: served.op, answer });
    asker.kernel.served(served.from);
    true
}
