//! [`Recall`]: finds out whether a numbered batch was written before its keyspace began to refuse it.
//!
//! Kafka's protocol does not mark retries. So any numbered batch that meets a new schema, or a keyspace
//! that has become read-only or conditional-only, may be in the log already. A recall sends *probes*:
//! records with a condition that never holds. They are never written, and only report whether the log
//! already has the record.
//!
//! Invariant: a batch is refused only if the logs have none of its records.

use std::collections::BTreeSet;

use starling_storage::{Event, Expected, OrderedWrite};

use crate::base::batch::{Placed, Rejected};
use crate::base::error::Refusal;
use crate::requests::writes::Writes;
use crate::requests::writes::ordered::{self, Origin, PieceId};
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::Kernel;
use crate::runtime::work::{Mismatch, Replied, Work};

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Recall {
    /// The number by which the listener knows the batch.
    pub(super) id: u64,
    objection: Refusal,
    /// The probes, until they are sent.
    unsent: Vec<Event>,
    /// For each probe, where its record is. `None` until the probe has ended.
    found: Vec<Option<Result<Option<Placed>, Refusal>>>,
    timeout_ms: u64,
}

impl Recall {
    /// The records of a partition are written in order, and the batch's last record after all others.
    /// So it is enough to look for the first record of each partition, and for the last record.
    pub(super) fn new(id: u64, events: &[Event], objection: Refusal, timeout_ms: u64) -> Self {
        let mut partitions = BTreeSet::new();
        let is_probed = |(at, event): &(usize, &Event)| {
            partitions.insert(event.partition) || at + 1 == events.len()
        };
        let probes = events.iter().enumerate().filter(is_probed);
        let unsent: Vec<_> =
            probes.map(|(_, event)| Event { repeated: true, ..event.clone() }).collect();
        Self { id, objection, found: vec![None; unsent.len()], unsent, timeout_ms }
    }

    pub(super) fn handle_probe(&mut self, number: usize, result: Result<Option<Placed>, Refusal>) {
        self.found[number] = Some(result);
    }

    /// Sends the probes, or returns the outcome of the batch once all have ended.
    pub(super) fn drive(
        &mut self,
        writes: &mut Writes,
        context: &mut OperationContext<'_>,
    ) -> Option<Result<Placed, Rejected>> {
        for (number, event) in self.unsent.drain(..).enumerate() {
            let origin = Origin::Batch(PieceId { operation: context.id, number });
            let probe = OrderedWrite::Conditional(event, Expected::Never);
            ordered::submit(writes, context.kernel, origin, probe, self.timeout_ms);
        }
        let found: Option<Result<Vec<_>, _>> = self.found.iter().cloned().collect();
        Some(match found?.as_deref() {
            Err(failure) => Err(failure.clone().into()),
            Ok(&[Some(only)]) => Ok(only),
            Ok(&[Some(first), .., Some(_)]) => Ok(Placed { offset: None, ..first }),
            Ok(found) if found.iter().all(Option::is_none) => Err(self.objection.clone().into()),
            Ok(_) => Err(Rejected::Partly),
        })
    }
}

impl Work for Recall {
    fn handle_reply(&mut self, _: &Kernel, _: Replied) -> Result<(), Mismatch> {
        Err(Mismatch)
    }
}
