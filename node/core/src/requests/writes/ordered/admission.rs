//! Validates and starts ordered writes, whether they come from clients, peers, producers, expiry or
//! erasures.

use starling_clock::{HybridTime, NodeId};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Annotation, Expected, LogId, OrderedWrite};
use starling_wire::{Condition, Header, Level};

use super::{Bounds, Origin, launch};
use crate::base::error::Refusal;
use crate::base::limits::CONDITIONAL_BYTES_MAX;
use crate::base::types::Client;
use crate::keyspaces::{Keyspace, settings};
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

/// Validates and starts a put or a delete without a condition, in a keyspace that takes no plain writes.
pub(in crate::requests::writes) fn handle_plain(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    write: &WriteRequest,
    keyspace: &Keyspace,
) -> Result<(), Refusal> {
    let spec = &keyspace.settings;
    // A repeated write may have happened before the keyspace became conditional-only.
    let is_forbidden = spec.is_conditional_only();
    let forbidden = || Refusal::ConditionalOnly { name: spec.name.0.clone() };
    if is_forbidden && (header.attempt == 0 || !kernel.features().has_seals()) {
        return Err(forbidden());
    } else if is_forbidden && keyspace.may_have_plain_writes() {
        return Err(Refusal::Sealing);
    }
    let replicas = |level| settings::needed(level, spec.replication);
    if !is_forbidden
        && !spec.is_read_only
        && write.level.is_some_and(|level| replicas(Level::Quorum) < replicas(level))
    {
        return Err(Refusal::OutOfBounds(
            "an ordered keyspace writes to a majority of its replicas: use the level quorum",
        ));
    }
    let event = event(kernel, keyspace, header, write)?;
    let write = OrderedWrite::Records(vec![event], vec![Expected::Older]);
    admit_with(writes, kernel, client, header, write, is_forbidden.then(forbidden))
}

/// Starts a client's ordered write, unless the node cannot accept it.
pub(in crate::requests::writes) fn admit(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    write: OrderedWrite,
) -> Result<(), Refusal> {
    admit_with(writes, kernel, client, header, write, None)
}

/// As [`admit`]. A write with an `objection` only looks for its earlier attempt, and gets that refusal
/// if there is none.
fn admit_with(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    mut write: OrderedWrite,
    objection: Option<Refusal>,
) -> Result<(), Refusal> {
    let size = write.events().iter().map(|event| event.payload.len()).max().unwrap_or_default();
    // Check the size now: a cut with an oversized event could never enter the log.
    check_payload(kernel, size)?;
    let objection = objection.or(check_in_keyspace(kernel, &write)?);
    if objection.is_some() {
        write = probe_for(write);
    }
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
        Some(_) => across::begin(writes, kernel, client, write, bounds, objection),
        None => launch(writes, kernel, Origin::Client(client), write, bounds).objection = objection,
    }
    Ok(())
}

/// Checks a write against the schema and the access of its keyspace. Returns the objection to a
/// repeated write.
fn check_in_keyspace(kernel: &Kernel, write: &OrderedWrite) -> Result<Option<Refusal>, Refusal> {
    let Some(keyspace) = kernel.keyspaces.get_id(write.log().keyspace) else { return Ok(None) };
    // Only the cut knows the value of an update.
    let values = if matches!(write, OrderedWrite::Update(..)) { &[] } else { write.events() };
    kernel.keyspaces.check_write(keyspace, values, write.is_repeated())
}

/// The write with a condition that never holds, so that only an earlier attempt can satisfy it.
fn probe_for(mut write: OrderedWrite) -> OrderedWrite {
    if let OrderedWrite::Records(events, _) = &mut write {
        return OrderedWrite::Conditional(events.remove(0), Expected::Never);
    }
    write.parts_mut().1[0] = Expected::Never;
    write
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
