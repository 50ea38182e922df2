//! An ordered write to a topic first [searches](super::search) all partitions for its key, because a
//! cut sees only its own.
//!
//! Invariants:
//!
//! - The write goes to the partition of the key's newest event. So while no producer moves the key,
//!   all its ordered writes go to one partition, whose cuts order them.
//! - The cut of that partition evaluates the condition, because the key may change or expire after
//!   the search. The search decides only in old data formats, where the write may go elsewhere.
//! - The write goes there even if its condition has failed: an earlier attempt may have happened.
//! - A repeated write first *probes* each other partition to which an earlier attempt may have gone,
//!   with a condition that never holds. That cut either finds the attempt, or rules it out for good.

use starling_clock::{HybridTime, Stamp};
use starling_storage::{Action, Event, Expected, OrderedWrite};
use starling_wire::{Level, Response};

use super::Writes;
use super::ordered::{self, Bounds, Origin};
use super::search::{Places, Search, Seeker};
use crate::base::error::Refusal;
use crate::base::types::{Client, Instant};
use crate::requests::reads::answer::ReadFailure;
use crate::requests::reads::route::ReadParams;
use crate::runtime::kernel::Kernel;

/// A write that waits for its search, or for a probe.
#[derive(Debug)]
pub(crate) struct Waiting {
    client: Client,
    write: OrderedWrite,
    bounds: Bounds,
    deadline: Instant,
    /// The stamp of the newest event that the search has found.
    newest: Option<Stamp>,
    /// The ring partitions that are yet to be probed.
    unprobed: Vec<u32>,
    /// Set if the write only looks for its earlier attempt: the refusal if there is none.
    objection: Option<Refusal>,
}

/// Begins the search for a client that is admitted.
pub(super) fn begin(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    write: OrderedWrite,
    bounds: Bounds,
    objection: Option<Refusal>,
) {
    let deadline = kernel.now.mono.plus_ms(bounds.timeout_ms);
    let params = ReadParams { keyspace: write.log().keyspace, level: Level::Quorum, deadline };
    let key = write.events()[0].key.clone();
    writes.bytes += write.size();
    let waiting =
        Waiting { client, write, bounds, deadline, newest: None, unprobed: Vec::new(), objection };
    Search::begin(writes, kernel, params, key, Seeker::Ordered(Box::new(waiting)));
}

impl Waiting {
    /// Whether an earlier attempt may have gone to another partition.
    pub(super) fn is_repeated(&self, kernel: &Kernel) -> bool {
        self.write.events()[0].repeated && kernel.features().has_placed_writes()
    }

    /// The search has ended.
    pub(super) fn resume(
        mut self: Box<Self>,
        writes: &mut Writes,
        kernel: &mut Kernel,
        found: Result<Places, ReadFailure>,
    ) {
        writes.bytes -= self.write.size();
        let places = match found {
            Ok(places) => places,
            Err(failure) => return kernel.answer(self.client, Response::Error(failure.into())),
        };
        if kernel.features().has_placed_writes() {
            let (target, others) =
                places.route(self.write.log().partition, self.is_repeated(kernel));
            move_to(&mut self.write, target);
            self.unprobed = others;
        }
        let now_ms = kernel.time.ttl_ms(kernel.now);
        let newest = places.newest.map(|it| it.expired(now_ms).unwrap_or(it));
        self.newest = newest.as_ref().map(|newest| newest.stamp);
        let target = self.write.log().partition;
        let is_elsewhere = newest.as_ref().is_some_and(|newest| newest.partition != target);
        if is_elsewhere && let (_, [expected, ..]) = self.write.parts_mut() {
            *expected = within_partition(*expected, newest.as_ref());
        }
        self.bounds.seen = self.bounds.seen.max(self.newest.unwrap_or_default().time);
        self.proceed(writes, kernel);
    }

    /// Begins the next probe, or else the write itself.
    pub(super) fn proceed(mut self: Box<Self>, writes: &mut Writes, kernel: &Kernel) {
        let bounds = Bounds { timeout_ms: self.deadline.since_ms(kernel.now.mono), ..self.bounds };
        let origin = Origin::Client(self.client);
        if let Some(partition) = self.unprobed.pop() {
            let mut probe = self.write.clone();
            move_to(&mut probe, partition);
            if let (_, [expected, ..]) = probe.parts_mut() {
                *expected = Expected::Never;
            }
            // A probe writes nothing, so the client's limit does not concern it.
            let bounds = Bounds { until: HybridTime::MAX, ..bounds };
            ordered::launch(writes, kernel, origin, probe, bounds).probes_for = Some(self);
        } else {
            let work = ordered::launch(writes, kernel, origin, self.write, bounds);
            (work.newest, work.objection) = (self.newest, self.objection);
        }
    }
}

fn move_to(write: &mut OrderedWrite, partition: u32) {
    for event in write.parts_mut().0 {
        event.partition = partition;
    }
}

/// What the partition of the write has to check, if another partition has the key's newest event.
fn within_partition(expected: Expected, newest: Option<&Event>) -> Expected {
    let stamp = newest.map(|newest| newest.stamp);
    let is_met = match expected {
        Expected::Absent => newest.is_none_or(|newest| newest.action == Action::Delete),
        Expected::Version(version) => stamp == Some(version),
        other => return other,
    };
    if is_met { Expected::NotAfter(stamp.unwrap_or_default()) } else { Expected::Never }
}
