//! A client's append: checks it, and makes an ordered write of it.
//!
//! Invariants:
//!
//! - Every event says where it stands in the append, so that a read can tell if it has a part
//!   (`base/whole.rs`).
//! - Every event has a request id of its own, which follows from that of the append: replicas take
//!   events of one request and key for tries of one write.

use starling_clock::Stamp;
use starling_storage::{ATTRIBUTES_SIZE_MAX, Annotation, Event, Expected, OrderedWrite, Part};
use starling_wire::{Expectation, Header, KeyEvents, RequestId};

use super::{Writes, check_attributes, deadlines, ordered};
use crate::base::error::Refusal;
use crate::base::limits::{APPEND_EVENTS_MAX, CONDITIONAL_BYTES_MAX};
use crate::base::types::Client;
use crate::keyspaces::Keyspace;
use crate::runtime::kernel::{Kernel, check_key};
use crate::topology::format::Features;
use std::collections::BTreeSet;

/// Takes a client's append. For `aliases`, see [`OrderedWrite::Append`].
pub(crate) fn handle(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    keyspace: &str,
    keys: &[KeyEvents],
    mut aliases: Vec<RequestId>,
) -> Result<(), Refusal> {
    keys.iter().try_for_each(|of_key| check_key(&of_key.key))?;
    let count: usize = keys.iter().map(|of_key| of_key.events.len()).sum();
    let (checked, written): (Vec<_>, Vec<_>) = keys.iter().partition(|it| it.events.is_empty());
    if count == 0
        || APPEND_EVENTS_MAX < count + checked.len()
        || checked.iter().any(|it| it.expected == Expectation::Any)
    {
        return Err(Refusal::OutOfBounds(
            "an append has 1 to 1,024 events and checks, and an event or a condition for each key",
        ));
    }
    if CONDITIONAL_BYTES_MAX < keys.iter().map(KeyEvents::size).sum() {
        return Err(Refusal::OutOfBounds(
            "an append has at most 1 MiB, with its headers and a key for each event: split it",
        ));
    }
    if !header.request.is_named() {
        return Err(Refusal::Malformed("an append needs a request id whose client is not 0"));
    }
    if APPEND_EVENTS_MAX < aliases.len() {
        return Err(Refusal::OutOfBounds("an append has at most 1,024 aliases"));
    }
    if !kernel.features().has_append_aliases() {
        aliases.clear();
    }
    let keyspace = kernel.keyspace(keyspace)?;
    kernel.require(if checked.is_empty() {
        Features::has_appends
    } else {
        Features::has_updates
    })?;
    check_keys(kernel, &keyspace, keys)?;
    let (mut events, mut expected) = (Vec::with_capacity(count), Vec::with_capacity(count));
    for of_key in written {
        add_events(kernel, &keyspace, header, of_key, count, &mut events)?;
        expected.push(expectation(&keyspace, of_key.expected)?);
        expected.resize(events.len(), Expected::Anything);
    }
    let checks =
        checked.iter().map(|it| Ok((it.key.0.clone(), expectation(&keyspace, it.expected)?)));
    let checks = checks.collect::<Result<_, Refusal>>()?;
    let write = OrderedWrite::Append(events, expected, checks, aliases);
    ordered::admit(writes, kernel, client, header, write)
}

/// Checks that one append may change these keys, of which there is at least one.
fn check_keys(kernel: &Kernel, keyspace: &Keyspace, keys: &[KeyEvents]) -> Result<(), Refusal> {
    let [first, _, ..] = keys else { return keyspace.check_written(&keys[0].key) };
    let partitioning = kernel.cluster.partitioning(keyspace);
    let shared = partitioning.partition_key(&first.key);
    if keys.iter().any(|it| partitioning.partition_key(&it.key) != shared) {
        return Err(Refusal::OutOfBounds(
            "the keys of an append must be the same up to a key separator (starling keyspace create --key-separator)",
        ));
    }
    if keys.iter().map(|it| &it.key[..]).collect::<BTreeSet<_>>().len() < keys.len() {
        return Err(Refusal::OutOfBounds("an append names each key once, with all its events"));
    }
    Ok(())
}

fn expectation(keyspace: &Keyspace, expected: Expectation) -> Result<Expected, Refusal> {
    match expected {
        Expectation::Any => Ok(Expected::Older),
        Expectation::Absent => Ok(Expected::Absent),
        Expectation::Version(stamp) => Ok(Expected::Version(stamp.0)),
        Expectation::Revision(revision) if keyspace.settings.is_ordered() => {
            // A late plain write would restart the count.
            let is_counted = !keyspace.may_have_plain_writes();
            is_counted.then_some(Expected::Revision(revision)).ok_or(Refusal::Sealing)
        }
        Expectation::Revision(_) => Err(Refusal::OutOfBounds(
            "only an ordered keyspace counts revisions: expect a version instead",
        )),
    }
}

/// Adds the events of a key, without stamps, to an append of `count` events.
fn add_events(
    kernel: &Kernel,
    keyspace: &Keyspace,
    header: &Header,
    of_key: &KeyEvents,
    count: usize,
    events: &mut Vec<Event>,
) -> Result<(), Refusal> {
    let partition = kernel.cluster.partitioning(keyspace).ring_partition_of(&of_key.key);
    let small = |number: usize| u16::try_from(number).expect("bounded by APPEND_EVENTS_MAX");
    for (at, event) in of_key.events.iter().enumerate() {
        check_attributes(&event.attributes)?;
        check_room_to_annotate(&event.attributes)?;
        let (before, after) = (small(events.len()), small(count - events.len() - 1));
        let part = Part {
            before,
            after,
            key_before: small(at),
            key_after: small(of_key.events.len() - at - 1),
        };
        let attributes = Annotation { part, ..Annotation::default() }.attach(&event.attributes.0);
        events.push(Event {
            partition,
            keyspace: keyspace.id,
            key: of_key.key.0.clone(),
            stamp: Stamp::ZERO,
            request: header.request.of_part(before),
            repeated: header.attempt > 0,
            action: event.action,
            attributes: attributes.expect("there is room"),
            payload: event.payload.0.clone(),
        });
        deadlines::set(kernel, keyspace, events.last_mut().expect("it was just added"))?;
    }
    Ok(())
}

/// Refuses attributes that leave no room for an annotation.
fn check_room_to_annotate(attributes: &[u8]) -> Result<(), Refusal> {
    if ATTRIBUTES_SIZE_MAX < attributes.len() + Annotation::PLACE_SIZE {
        return Err(Refusal::OutOfBounds(
            "the headers of an appended event may take 65,518 bytes: shorten them",
        ));
    }
    Ok(())
}
