//! Checks the conditional writes of clients, peers, producers and expiry, and begins them.

use starling_clock::mutation::{self, Mutation};
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{Annotation, ConditionalWrite, Expected};
use starling_wire::Header;
use starling_wire::codec::Blob;

use super::{Bounds, Origin, PieceId, is_append, launch};
use crate::error::Refusal;
use crate::kernel::{Claim, Kernel, Phase, check_key};
use crate::limits::{APPEND_EVENTS_MAX, CONDITIONAL_BYTES_MAX};
use crate::peer::{ConditionAnswer, PeerMessage, WireExpected};
use crate::types::Client;
use crate::writes::{WriteRequest, Writes, across, event, seen, until};

/// A write that another node passes on, as received.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Passed<'a> {
    pub(crate) op: u64,
    pub(crate) epoch: u64,
    pub(crate) events: &'a [Blob],
    pub(crate) expected: &'a [WireExpected],
    pub(crate) is_atomic: bool,
    pub(crate) seen: u64,
    pub(crate) until: u64,
    pub(crate) timeout_ms: u32,
}

/// A client's conditional write.
pub(in crate::writes) fn handle(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    write: &WriteRequest,
    expected: Expected,
) -> Result<(), Refusal> {
    check_key(&write.key)?;
    let keyspace = kernel.keyspace(&write.keyspace)?;
    keyspace.check_written(&write.key)?;
    let event = event(kernel, &keyspace, header, write)?;
    if CONDITIONAL_BYTES_MAX < event.data_size() {
        return Err(Refusal::OutOfBounds(
            "a conditional write has at most 1 MiB, with its key and headers: split the value",
        ));
    }
    admit(writes, kernel, client, header, ConditionalWrite::new(vec![event], expected))
}

/// Begins a client's write, unless the node cannot take it.
pub(in crate::writes) fn admit(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    write: ConditionalWrite,
) -> Result<(), Refusal> {
    let size = write.events.iter().map(|event| event.payload.len()).max().unwrap_or_default();
    let limit = kernel.limits.payload_size_max;
    // No replica would store it, and its cut could never enter the log.
    if limit < size {
        return Err(Refusal::PayloadTooLarge { size, limit });
    }
    kernel.check_disk()?;
    let (seen, until) = (seen(header.observed)?, until(header.until)?);
    let bounds = Bounds { seen, until, timeout_ms: kernel.timeout_ms(header) };
    if !writes.has_room(kernel, write.size()) {
        return Err(kernel.overloaded());
    }
    let client = kernel.admit(client)?;
    kernel.counters.writes += 1;
    let keyspace = kernel.keyspaces.get_id(write.log().keyspace);
    match keyspace
        .filter(|it| it.is_topic() && 1 < it.partitions() && !mutation::is(Mutation::JudgeHomeOnly))
    {
        Some(_) => across::begin(writes, kernel, client, write, bounds),
        None => _ = launch(writes, kernel, Origin::Client(client), write, bounds),
    }
    Ok(())
}

/// Goes on with a client's write to a topic, whose key had the `newest` event in all partitions.
pub(in crate::writes) fn resume(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    write: ConditionalWrite,
    bounds: Bounds,
    newest: Option<Stamp>,
) {
    let flight = launch(writes, kernel, Origin::Client(client), write, bounds);
    if let Some(work) = writes.conditionals.tell(flight) {
        work.newest = newest;
    }
}

/// Appends a piece of a batch: see [`Writes::poll_appended`].
pub(crate) fn append(
    writes: &mut Writes,
    kernel: &mut Kernel,
    piece: PieceId,
    write: ConditionalWrite,
    timeout_ms: u64,
) {
    let bounds = Bounds { seen: HybridTime::ZERO, until: HybridTime::MAX, timeout_ms };
    launch(writes, kernel, Origin::Batch(piece), write, bounds);
}

/// Proposes the expiries of one log: see [`Writes::poll_expired`].
pub(crate) fn expire(
    writes: &mut Writes,
    kernel: &mut Kernel,
    write: ConditionalWrite,
    timeout_ms: u64,
) {
    let bounds = Bounds { seen: HybridTime::ZERO, until: HybridTime::MAX, timeout_ms };
    launch(writes, kernel, Origin::Expiries, write, bounds);
}

/// A write that another node passes on.
pub(crate) fn serve(writes: &mut Writes, kernel: &mut Kernel, node: NodeId, passed: Passed<'_>) {
    let Passed { op, epoch, events, expected, is_atomic, seen, until, timeout_ms } = passed;
    let is_counted =
        (1..=APPEND_EVENTS_MAX).contains(&events.len()) && events.len() == expected.len();
    let events = events.iter().map(|event| kernel.check_event(node, event).ok());
    let events = is_counted.then(|| events.collect::<Option<Vec<_>>>()).flatten();
    let expected = expected.iter().map(|&expected| expected.into()).collect();
    let write = events.map(|events| ConditionalWrite {
        events,
        expected,
        is_atomic,
        has_revisions: false,
        now_ms: 0,
    });
    let times = HybridTime::from_packed(seen).zip(HybridTime::from_packed(until));
    // With another ring it would be passed on again: the sender asks later.
    let is_ready = kernel.phase == Phase::Serving
        && !kernel.poisoned
        && kernel.disks.is_complete()
        && kernel
            .admit_peer(node, Claim { epoch: Some(epoch), disks: None, counts: false })
            .is_ok();
    let fits = |write: &ConditionalWrite| {
        let is_large_record = is_append(write) && write.events.len() == 1;
        let annotations = write.events.len() * Annotation::SIZE_MAX;
        (write.size() <= CONDITIONAL_BYTES_MAX + annotations || is_large_record)
            && write.events.iter().all(|event| event.log() == write.log())
            && write.events.iter().zip(&write.expected).all(|(event, expected)| {
                let is_sequenced = matches!(expected, Expected::Sequence { .. });
                event.is_batch() == is_sequenced
                    && is_sequenced == write.is_batches()
                    && !event.is_hole()
                    && event.role().is_expiry() == write.is_expiries()
            })
            && (write.is_atomic || !write.is_batches())
            && writes.has_room(kernel, write.size())
    };
    let asked = write.zip(times).filter(|(write, _)| is_ready && fits(write));
    match asked.filter(|_| kernel.serve(node)) {
        Some((write, (seen, until))) => {
            let timeout_ms = u64::from(timeout_ms).min(kernel.limits.request_timeout_ms_max);
            launch(
                writes,
                kernel,
                Origin::Peer { node, op },
                write,
                Bounds { seen, until, timeout_ms },
            );
        }
        None => kernel.send(node, PeerMessage::Judged { op, answer: ConditionAnswer::Refused }),
    }
}
