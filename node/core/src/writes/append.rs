//! A client's append: checks it, and makes a conditional write of it.
//!
//! Invariants:
//!
//! - Every event says where it stands in the append, so that a read can tell if it has a part
//!   (`whole.rs`).
//! - Every event has a request id of its own, which follows from that of the append: replicas take
//!   events of one request and key for tries of one write.

use starling_clock::Stamp;
use starling_storage::{ATTRIBUTES_SIZE_MAX, Annotation, ConditionalWrite, Event, Expected, Part};
use starling_wire::{Expectation, Header, KeyEvents};

use super::{Writes, check_attributes, conditional};
use crate::error::Refusal;
use crate::format;
use crate::kernel::{Kernel, check_key};
use crate::keyspaces::Keyspace;
use crate::limits::{APPEND_EVENTS_MAX, CONDITIONAL_BYTES_MAX};
use crate::types::Client;

/// Takes a client's append.
pub(crate) fn handle(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    keyspace: &str,
    keys: &[KeyEvents],
) -> Result<(), Refusal> {
    let [of_key] = keys else { return Err(Refusal::OutOfBounds("an append has one key")) };
    check_key(&of_key.key)?;
    if !(1..=APPEND_EVENTS_MAX).contains(&of_key.events.len()) {
        return Err(Refusal::OutOfBounds("an append has 1 to 1,024 events"));
    }
    if CONDITIONAL_BYTES_MAX < of_key.size() {
        return Err(Refusal::OutOfBounds(
            "an append has at most 1 MiB, with its headers and a key for each event: split it",
        ));
    }
    if !header.request.is_named() {
        return Err(Refusal::Malformed("an append needs a request id whose client is not 0"));
    }
    let keyspace = kernel.keyspace(keyspace)?;
    kernel.check_format(format::APPENDS)?;
    let first = match of_key.expected {
        Expectation::Any => Expected::Older,
        Expectation::Absent => Expected::Absent,
        Expectation::Version(stamp) => Expected::Version(stamp.0),
        Expectation::Revision(revision) if keyspace.settings.conditional_only => {
            Expected::Revision(revision)
        }
        Expectation::Revision(_) => {
            return Err(Refusal::OutOfBounds(
                "only a conditional-only keyspace counts revisions: expect a version instead",
            ));
        }
    };
    let events = events(kernel, &keyspace, header, of_key)?;
    let mut write = ConditionalWrite::new(events, Expected::Anything);
    (write.expected[0], write.is_atomic) = (first, true);
    conditional::admit(writes, kernel, client, header, write)
}

/// The events, without stamps.
fn events(
    kernel: &Kernel,
    keyspace: &Keyspace,
    header: &Header,
    of_key: &KeyEvents,
) -> Result<Vec<Event>, Refusal> {
    let partition = kernel.cluster.partitioning(keyspace).ring_partition_of(&of_key.key);
    let last = u16::try_from(of_key.events.len() - 1).expect("bounded by APPEND_EVENTS_MAX");
    let mut events = Vec::with_capacity(of_key.events.len());
    for (before, event) in (0..=last).zip(of_key.events.iter()) {
        check_attributes(&event.attributes)?;
        check_room_to_annotate(&event.attributes)?;
        let after = last - before;
        let part = Part { before, after, key_before: before, key_after: after };
        let attributes = Annotation { part, revision: None }.attach(&event.attributes.0);
        events.push(Event {
            partition,
            keyspace: keyspace.id,
            key: of_key.key.0.clone(),
            stamp: Stamp::ZERO,
            request: header.request.of_part(before),
            repeated: 0 < header.attempt,
            action: event.action,
            attributes: attributes.expect("there is room"),
            payload: event.payload.0.clone(),
        });
    }
    Ok(events)
}

/// Refuses attributes that leave no room for an annotation.
fn check_room_to_annotate(attributes: &[u8]) -> Result<(), Refusal> {
    if ATTRIBUTES_SIZE_MAX < attributes.len() + Annotation::SIZE_MAX {
        return Err(Refusal::OutOfBounds(
            "the headers of an appended event may take 65,518 bytes: shorten them",
        ));
    }
    Ok(())
}
