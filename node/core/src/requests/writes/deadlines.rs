//! Gives a put its deadline, by its own time to live or that of its keyspace. For a value that is due
//! later, the time to live counts from the due time.

use bytes::Bytes;
use starling_storage::{
    ATTRIBUTES_SIZE_MAX, Action, Annotation, Attributes, Event, ParseTtlError, Role, TTL_HEADER,
    Ttl, batch,
};

use super::due_times;
use crate::base::error::Refusal;
use crate::keyspaces::Keyspace;
use crate::runtime::kernel::Kernel;
use crate::topology::format::Features;

/// Fixes the times of an event that is written now, if it is a value that expires or is due later.
pub(crate) fn set(kernel: &Kernel, keyspace: &Keyspace, event: &mut Event) -> Result<(), Refusal> {
    // A time that is behind would let the value expire or fall due early.
    let now_ms = || {
        let is_known = kernel.time.cluster.knows_ttl();
        is_known.then(|| kernel.time.ttl_ms(kernel.now)).ok_or(Refusal::Starting)
    };
    set_from(kernel, keyspace, event, now_ms)
}

/// The same for an imported event that keeps its stamp: its times count from there.
pub(crate) fn set_by_stamp(
    kernel: &Kernel,
    keyspace: &Keyspace,
    event: &mut Event,
) -> Result<(), Refusal> {
    let stamp = event.stamp;
    set_from(kernel, keyspace, event, || Ok(kernel.time.ttl_at(stamp)))
}

fn set_from(
    kernel: &Kernel,
    keyspace: &Keyspace,
    event: &mut Event,
    written_ms: impl FnOnce() -> Result<u64, Refusal>,
) -> Result<(), Refusal> {
    let (ttl, due) = (ttl(kernel, keyspace, event)?, due_times::wanted(event)?);
    if ttl.is_none() && due.is_none() {
        return Ok(());
    }
    let mut start_ms = written_ms()?;
    if let Some(due) = due {
        start_ms = start_ms.max(due_times::resolve(kernel, keyspace, event, (due, start_ms))?);
    }
    ttl.map_or(Ok(()), |ttl| annotate(event, ttl.deadline_ms(start_ms)))
}

/// The attributes of a batch that is written now. With a key index, they have what each replica needs
/// to give its records their deadlines.
pub(crate) fn of_batch(kernel: &Kernel, keyspace: &Keyspace, span: u32) -> Bytes {
    let is_indexed = keyspace.settings.kind.has_key_index();
    let deadline_ms = is_indexed.then(|| kernel.time.ttl_ms(kernel.now));
    let role = Role::Batch { span, is_indexed };
    let mut attributes = Annotation { deadline_ms, role, ..Annotation::default() }.alone().to_vec();
    if let Some(ttl) = keyspace.ttl().filter(|_| is_indexed).map(|ttl| ttl.to_string()) {
        Attributes::put(None, [(TTL_HEADER, Some(ttl.as_bytes()))].into_iter(), &mut attributes);
    }
    attributes.into()
}

/// Refuses a batch with records that expire for as long as [`set`] refuses such puts.
pub(crate) fn check_batch(kernel: &Kernel, batch: &Event) -> Result<(), Refusal> {
    let expires = |entry: &Event| Annotation::of(&entry.attributes).deadline_ms.is_some();
    if kernel.time.cluster.knows_ttl() || !batch::index_entries(batch).iter().any(expires) {
        return Ok(());
    }
    Err(Refusal::Starting)
}

fn ttl(kernel: &Kernel, keyspace: &Keyspace, event: &Event) -> Result<Option<Ttl>, Refusal> {
    if event.action != Action::Put {
        return Ok(None);
    }
    let own = Attributes::ttl(&event.attributes)
        .map_err(|_| Refusal::OutOfBounds(ParseTtlError::TEXT))?;
    let ttl = own.or(keyspace.ttl()).filter(|ttl| *ttl != Ttl::Forever);
    ttl.map_or(Ok(()), |_| kernel.require(Features::has_expiry))?;
    Ok(ttl)
}

fn annotate(event: &mut Event, deadline_ms: Option<u64>) -> Result<(), Refusal> {
    // A cut may add a revision.
    let has_room =
        Annotation::strip(&event.attributes).len() + Annotation::SIZE_MAX <= ATTRIBUTES_SIZE_MAX;
    let annotation = Annotation { deadline_ms, ..Annotation::of(&event.attributes) };
    event.attributes =
        annotation.attach(&event.attributes).filter(|_| has_room).ok_or(Refusal::OutOfBounds(
            "the headers of a value that expires may take 65,502 bytes: shorten them",
        ))?;
    Ok(())
}
