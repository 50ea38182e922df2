//! Gives a put its deadline, by its own time to live or that of its keyspace.

use bytes::Bytes;
use starling_storage::{
    ATTRIBUTES_SIZE_MAX, Action, Annotation, Attributes, Event, ParseTtlError, Role, TTL_HEADER,
    Ttl, batch,
};

use crate::base::error::Refusal;
use crate::keyspaces::Keyspace;
use crate::runtime::kernel::Kernel;
use crate::topology::format::Features;

/// Annotates an event that is written now, if it is a value that expires.
pub(crate) fn set(kernel: &Kernel, keyspace: &Keyspace, event: &mut Event) -> Result<(), Refusal> {
    let Some(ttl) = ttl(kernel, keyspace, event)? else { return Ok(()) };
    // A time that is behind would let it expire early.
    if !kernel.time.cluster.knows_ttl() {
        return Err(Refusal::Starting);
    }
    annotate(event, ttl.deadline_ms(kernel.time.ttl_ms(kernel.now)))
}

/// The same for an imported event that keeps its stamp: its time counts from there.
pub(crate) fn set_by_stamp(
    kernel: &Kernel,
    keyspace: &Keyspace,
    event: &mut Event,
) -> Result<(), Refusal> {
    let Some(ttl) = ttl(kernel, keyspace, event)? else { return Ok(()) };
    annotate(event, ttl.deadline_ms(kernel.time.ttl_at(event.stamp)))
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
