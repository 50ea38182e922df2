//! A conditional write to a topic first reads its key in all partitions, because a cut sees only
//! its own.
//!
//! Invariants:
//!
//! - All conditional writes of a key go to one partition, whose cuts order them.
//! - The write goes there even if its condition has failed: an earlier attempt may have happened.

use starling_storage::{Action, Event, Expected, OrderedWrite};
use starling_wire::{Level, Response};

use super::Writes;
use super::ordered::{self, Bounds};
use crate::base::error::Refusal;
use crate::base::types::Client;
use crate::requests::reads::answer::ReadValue;
use crate::requests::reads::newest_at;
use crate::requests::reads::reader::{Reader, Reading, Receiver};
use crate::requests::reads::route::ReadParams;
use crate::requests::reads::spread::Spread;
use crate::runtime::kernel::Kernel;

/// A write that waits for the read.
#[derive(Debug)]
pub(crate) struct Waiting {
    client: Client,
    write: OrderedWrite,
    bounds: Bounds,
    params: ReadParams,
}

impl Receiver for Waiting {
    fn read_again(&mut self, kernel: &Kernel) -> Option<Reader> {
        let (keyspace, key) =
            (kernel.keyspaces.get_id(self.params.keyspace)?, &self.write.events()[0].key);
        Some(Spread::of_key(kernel, keyspace, self.params, key, newest_at(None)).into())
    }
}

/// Begins the read for a client that is admitted.
pub(super) fn begin(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    write: OrderedWrite,
    bounds: Bounds,
) {
    let deadline = kernel.now.mono.plus_ms(bounds.timeout_ms);
    let params = ReadParams { keyspace: write.log().keyspace, level: Level::Quorum, deadline };
    let mut receiver = Waiting { client, write, bounds, params };
    let Some(reader) = receiver.read_again(kernel) else {
        return kernel.refuse(client, Refusal::KeyspaceDropped);
    };
    writes.bytes += receiver.write.size();
    writes.across.launch(Reading { reader, receiver });
}

/// Drives the reads that are ready.
pub(super) fn drive(writes: &mut Writes, kernel: &mut Kernel) {
    while let Some((waiting, found)) = Reading::next_ended(&mut writes.across, kernel) {
        let Waiting { client, mut write, mut bounds, params } = waiting;
        writes.bytes -= write.size();
        let newest = match found {
            Ok(ReadValue::Newest(newest)) => newest,
            Ok(_) => unreachable!("the newest event is always kept"),
            Err(failure) => {
                kernel.answer(client, Response::Error(failure.into()));
                continue;
            }
        };
        let newest = newest.map(|it| it.expired(kernel.time.ttl_ms(kernel.now)).unwrap_or(it));
        let stamp = newest.as_ref().map(|newest| newest.stamp);
        if let (_, [expected, ..]) = write.parts_mut() {
            *expected = at_home(*expected, newest.as_ref());
        }
        bounds.seen = bounds.seen.max(stamp.unwrap_or_default().time);
        bounds.timeout_ms = params.deadline.since_ms(kernel.now.mono);
        ordered::resume(writes, kernel, client, write, bounds, stamp);
    }
}

/// What the key's own partition has to check, if this was its newest event anywhere.
fn at_home(expected: Expected, newest: Option<&Event>) -> Expected {
    let stamp = newest.map(|newest| newest.stamp);
    let is_met = match expected {
        Expected::Absent => newest.is_none_or(|newest| newest.action == Action::Delete),
        Expected::Version(version) => stamp == Some(version),
        other => return other,
    };
    if is_met { Expected::NotAfter(stamp.unwrap_or_default()) } else { Expected::Never }
}
