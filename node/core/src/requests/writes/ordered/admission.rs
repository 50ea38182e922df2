//! Validates and starts ordered writes, whether they come from clients, peers, producers, expiry or
//! erasures.

use starling_clock::{HybridTime, NodeId};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Annotation, Expected, LogId, OrderedWrite};
use starling_wire::{Condition, Header, Violation};

use super::{Bounds, Origin, launch};
use crate::base::error::Refusal;
use crate::base::limits::CONDITIONAL_BYTES_MAX;
use crate::base::types::Client;
use crate::peer::ordered::{Envelope, decode, needs_append};
use crate::peer::{ConditionAnswer, PeerMessage};
use crate::requests::writes::{WriteRequest, Writes, across, check_payload, event, seen, until};
use crate::runtime::kernel::{Kernel, check_key};

/// Validates and starts a client's conditional write.
pub(in crate::requests::writes) fn handle(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    write: &WriteRequest,
    condition: Condition,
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
    let expected = match condition {
        Condition::Absent => Expected::Absent,
        Condition::Version(stamp) => Expected::Version(stamp.0),
    };
    admit(writes, kernel, client, header, OrderedWrite::Conditional(event, expected))
}

/// Starts a client's ordered write, unless the node cannot accept it.
pub(in crate::requests::writes) fn admit(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    mut write: OrderedWrite,
) -> Result<(), Refusal> {
    let size = write.events().iter().map(|event| event.payload.len()).max().unwrap_or_default();
    // Check the size now: a cut with an oversized event could never enter the log.
    check_payload(kernel, size)?;
    let violation = check_schema(kernel, &mut write)?;
    kernel.check_disk()?;
    let seen = seen(header.observed)?;
    let until = until(header.until)?;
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
        Some(_) => across::begin(writes, kernel, client, write, bounds, violation),
        None => launch(writes, kernel, Origin::Client(client), write, bounds).violation = violation,
    }
    Ok(())
}

/// Checks the values of a write. A repeated one that does not fit becomes a search for its earlier
/// attempt, and the result is its violation. Only the cut can check an update.
fn check_schema(
    kernel: &Kernel,
    write: &mut OrderedWrite,
) -> Result<Option<Box<Violation>>, Refusal> {
    let keyspace = kernel.keyspaces.get_id(write.log().keyspace);
    let Some(keyspace) = keyspace.filter(|_| !matches!(write, OrderedWrite::Update(..))) else {
        return Ok(None);
    };
    let violation = keyspace.check_write(write.events(), write.is_repeated())?;
    if violation.is_some() {
        write.parts_mut().1[0] = Expected::Never;
    }
    Ok(violation)
}

/// Starts a write that has no stamp limits from a client. Depending on `origin`, its outcome comes
/// from [`Writes::poll_appended`], [`Writes::poll_expired`] or [`Writes::poll_deleted`].
pub(crate) fn submit(
    writes: &mut Writes,
    kernel: &Kernel,
    origin: Origin,
    write: OrderedWrite,
    timeout_ms: u64,
) {
    let bounds = Bounds { seen: HybridTime::ZERO, until: HybridTime::MAX, timeout_ms };
    launch(writes, kernel, origin, write, bounds);
}

/// Validates and starts a write that another node has forwarded.
pub(crate) fn serve(writes: &mut Writes, kernel: &mut Kernel, node: NodeId, message: PeerMessage) {
    let (envelope, write) = decode(message, |event| kernel.check_event(node, event).ok());
    let Envelope { op, epoch, seen, until, timeout_ms } = envelope;
    if !writes.forwarded.insert(node, op) {
        return;
    }
    let times = HybridTime::from_packed(seen).zip(HybridTime::from_packed(until));
    // If the two nodes disagree about the ring, the write might be forwarded yet again. Refuse it
    // instead: the sender will retry.
    let is_ready = kernel.is_sound() && kernel.admit_peer(node, epoch).is_ok();
    let fits = |write: &OrderedWrite| {
        let is_large_record = needs_append(write) && write.events().len() == 1;
        let annotations = write.events().len() * Annotation::SIZE_MAX;
        (write.size() <= CONDITIONAL_BYTES_MAX + annotations
            || is_large_record
            || write.transaction().is_some())
            && writes.has_room(kernel, write.size())
    };
    // Events were checked as they were decoded, but a write may have none.
    let is_home = |log: LogId| {
        let partitioning =
            kernel.keyspaces.get_id(log.keyspace).map(|it| kernel.cluster.partitioning(it));
        partitioning.is_some_and(|it| it.partition_at(log.partition).is_some())
            && kernel.own_homes_of(log).is_some()
    };
    let asked =
        write.zip(times).filter(|(write, _)| is_ready && is_home(write.log()) && fits(write));
    match asked.filter(|_| kernel.serve(node)) {
        Some((write, (seen, until))) => {
            let timeout_ms = u64::from(timeout_ms).min(kernel.limits.request_timeout_ms_max);
            let bounds = Bounds { seen, until, timeout_ms };
            launch(writes, kernel, Origin::Peer { node, op }, write, bounds);
        }
        None => kernel.send(node, PeerMessage::Judged { op, answer: ConditionAnswer::Refused }),
    }
}
