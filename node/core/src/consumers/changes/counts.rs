//! [`Counts`]: tells clients how many events lie between offsets of this node's logs. Storage does
//! the counting.
//!
//! Invariant: the reads for a request are bounded, whatever the lengths of its ranges.

use starling_storage::{Audience, EventCount, LogId};
use starling_wire::{COUNTED_RANGES_MAX, LogRange, RangeCount, Response};

use super::subscription::error_of;
use crate::base::error::Refusal;
use crate::base::types::Client;
use crate::keyspaces::Keyspace;
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::runtime::context::drive_ready;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::StorageCall;

/// The requests that wait for storage.
#[derive(Debug)]
pub(crate) struct Counts {
    pub(crate) operations: Operations<StorageCall<Asked>>,
}

/// A client's request. `request` is taken when it goes to storage.
#[derive(Debug)]
pub(crate) struct Asked {
    client: Client,
    request: Option<StorageRequest>,
}

impl Counts {
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
        Self { operations: Operations::new(ids) }
    }

    /// Takes a client's request. `Err` is a refusal that the caller must still send.
    pub(crate) fn handle(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        keyspace: &Keyspace,
        ranges: &[LogRange],
    ) -> Result<(), Refusal> {
        keyspace.check_past()?;
        kernel.check_duties()?;
        if !kernel.answers_reads() {
            return Err(Refusal::Incomplete);
        }
        let partitioning = kernel.cluster.partitioning(keyspace);
        let is_wrong = |it: &LogRange| partitioning.count() <= it.partition || it.to < it.from;
        if COUNTED_RANGES_MAX < ranges.len() || ranges.iter().any(is_wrong) {
            return Err(Refusal::OutOfBounds(
                "name at most 256 ranges of existing partitions, each with its start first",
            ));
        }
        let mut in_logs = Vec::with_capacity(ranges.len());
        for &LogRange { partition, from, to } in ranges {
            let homes = kernel.cluster.homes_of(keyspace, partition);
            if !homes.contains(&kernel.node()) {
                return Err(Refusal::NotHome { partition, homes: homes.to_vec() });
            }
            let partition = partitioning.ring_partition(partition);
            in_logs.push((LogId { keyspace: keyspace.id, partition }, from..to));
        }
        let is_plain = keyspace.has_plain_logs();
        let request =
            StorageRequest::Count { ranges: in_logs, audience: Audience::Values, is_plain };
        let client = kernel.admit(client)?;
        self.operations.launch(StorageCall::new(Asked { client, request: Some(request) }));
        Ok(())
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel) {
        drive_ready!(self.operations, kernel, |context, call| {
            if let Some(request) = call.state.request.take() {
                context.ask_storage(RequestPurpose::Local, request);
            }
            if let Some(answer) = call.answer.take() {
                context.kernel.answer(call.state.client, response_of(answer));
                Next::Done
            } else {
                Next::Wait(None)
            }
        });
    }
}

fn response_of(answer: StorageAnswer) -> Response {
    let on_the_wire =
        |EventCount { first, lost, next, events, .. }| RangeCount { first, lost, next, events };
    match answer {
        StorageAnswer::Counts(counts) => {
            Response::EventCounts(counts.into_iter().map(on_the_wire).collect())
        }
        StorageAnswer::Failed(failure) => Response::Error(error_of(failure)),
        answer => panic!("{answer:?} does not answer a count"),
    }
}
