//! A client's update: checks it, and makes an ordered write of it. The cut applies the patch, so any number of
//! updates of one key can share a cut.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::json::{Patch, patch_hash};
use starling_storage::{ATTRIBUTES_SIZE_MAX, Action, Annotation, Event, Expected, OrderedWrite};
use starling_wire::{Header, UpdateRequest};

use super::{Writes, check_attributes, deadlines, ordered};
use crate::base::error::Refusal;
use crate::base::limits::CONDITIONAL_BYTES_MAX;
use crate::base::types::Client;
use crate::runtime::kernel::{Kernel, check_key};
use crate::topology::format::Features;

pub(crate) fn handle(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    (keyspace, key): (&str, Bytes),
    update: UpdateRequest,
) -> Result<(), Refusal> {
    check_key(&key)?;
    check_attributes(&update.attributes)?;
    if !header.request.is_named() {
        return Err(Refusal::Malformed("an update needs a request id whose client is not 0"));
    }
    let keyspace = kernel.keyspace(keyspace)?;
    kernel.require(Features::has_updates)?;
    if keyspace.is_topic() {
        return Err(Refusal::OutOfBounds(
            "a topic may have a key in any partition, and so takes no updates: use a conditional write",
        ));
    }
    let (payload, hash) =
        patch(kernel, &update, CONDITIONAL_BYTES_MAX.min(kernel.limits.payload_size_max))?;
    let mut event = Event {
        partition: kernel.cluster.partitioning(&keyspace).ring_partition_of(&key),
        keyspace: keyspace.id,
        key,
        stamp: Stamp::ZERO,
        request: header.request,
        repeated: header.attempt > 0,
        action: Action::Put,
        payload,
        attributes: update.attributes.0,
    };
    deadlines::set(kernel, &keyspace, &mut event)?;
    // The cut may add a revision.
    let has_room = event.attributes.len() + Annotation::SIZE_MAX <= ATTRIBUTES_SIZE_MAX;
    if has_room && kernel.features().has_variations() {
        let annotation = Annotation { patch_hash: Some(hash), ..Annotation::of(&event.attributes) };
        event.attributes = annotation.attach(&event.attributes).expect("there is room");
    }
    let expected = update.version.map_or(Expected::Older, |stamp| Expected::Version(stamp.0));
    ordered::admit(writes, kernel, client, header, OrderedWrite::Update(event, expected))
}

/// The encoded patch of an update, and its hash.
pub(crate) fn patch(
    kernel: &Kernel,
    update: &UpdateRequest,
    size_max: usize,
) -> Result<(Bytes, u64), Refusal> {
    if !update.steps.iter().all(|step| step.operator.is_basic()) {
        kernel.require(Features::has_conditions_on_fields)?;
    }
    if CONDITIONAL_BYTES_MAX < update.size() {
        return Err(Refusal::OutOfBounds("an update has at most 1 MiB"));
    }
    let steps = update.steps.iter().map(|step| {
        let operand =
            str::from_utf8(&step.operand).map_err(|_| Refusal::Malformed("JSON is UTF-8"))?;
        Ok((step.operator, step.field.as_str(), operand))
    });
    let steps = steps.collect::<Result<Vec<_>, Refusal>>()?;
    let patch = Patch::encode(&steps, size_max);
    Patch::decode(&patch).map_err(Refusal::Malformed)?;
    Ok((patch.into(), patch_hash(&steps, &update.attributes)))
}
