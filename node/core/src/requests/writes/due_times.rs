//! Resolves a put's due time to an absolute time.

use starling_event::room_to_fall_due;
use starling_storage::{
    ATTRIBUTES_SIZE_MAX, Action, Annotation, Attributes, DueTime, Event, ParseDueError, TTL_MS_MAX,
};

use crate::base::error::Refusal;
use crate::base::limits::CONDITIONAL_BYTES_MAX;
use crate::keyspaces::Keyspace;
use crate::runtime::kernel::Kernel;
use crate::topology::format::Features;

/// The due time that a put asks for, if any.
pub(super) fn wanted(event: &Event) -> Result<Option<DueTime>, Refusal> {
    if event.action != Action::Put {
        return Ok(None);
    }
    DueTime::of(&event.attributes).map_err(|_| Refusal::OutOfBounds(ParseDueError::TEXT))
}

/// Replaces the due time that a put asks for with an absolute one, and returns it. The result and
/// `written_ms`, the time of the write, are on the expiry clock: the cluster time less its jumps.
pub(super) fn resolve(
    kernel: &Kernel,
    keyspace: &Keyspace,
    event: &mut Event,
    (due, written_ms): (DueTime, u64),
) -> Result<u64, Refusal> {
    kernel.require(Features::has_due_values)?;
    if keyspace.is_topic() {
        return Err(Refusal::OutOfBounds(
            "topics do not support due times, because a key can be in several partitions: use a keyspace that is not a topic",
        ));
    }
    // The put that is made when the value falls due travels in a cut.
    if CONDITIONAL_BYTES_MAX < event.data_size() {
        return Err(Refusal::OutOfBounds(
            "a value that is due later must not exceed 1 MiB, with its key and headers",
        ));
    }
    let jumped_ms = kernel.time.cluster.jumped_ms();
    let written_in_cluster_ms = written_ms.saturating_add(jumped_ms);
    let time_ms = due.time_ms(written_in_cluster_ms);
    if TTL_MS_MAX < time_ms.saturating_sub(written_in_cluster_ms) {
        return Err(Refusal::OutOfBounds("a value is due at most 36500d after its write"));
    }
    let mut attributes = Attributes::decode(&event.attributes)
        .map_err(|_| Refusal::Malformed("the attributes are malformed"))?;
    DueTime::At { time_ms, jumped_ms }.set(&mut attributes);
    let has_room = |encoded: &bytes::Bytes| {
        encoded.len() + Annotation::SIZE_MAX + room_to_fall_due(encoded) <= ATTRIBUTES_SIZE_MAX
    };
    event.attributes = (attributes.encode().ok().filter(has_room))
        .and_then(|encoded| Annotation::of(&event.attributes).attach(&encoded))
        .ok_or(Refusal::OutOfBounds(
            "the headers of a value that is due later must not exceed 65,400 bytes: shorten them",
        ))?;
    Ok(time_ms.saturating_sub(jumped_ms))
}
