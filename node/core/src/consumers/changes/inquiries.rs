//! [`Inquiries`]: answers the questions that clients have about offsets of this node's logs: how many
//! events lie between two offsets, and which values events have replaced. Storage does the work.
//!
//! Invariant: the reads for a request are bounded, whatever offsets it names.

use starling_storage::{Audience, EventCount, LogId};
use starling_wire::{
    COUNTED_RANGES_MAX, ErrorCode, LogRange, PREVIOUS_OFFSETS_MAX, PreviousRequest, RangeCount,
    Response, WireError,
};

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
pub(crate) struct Inquiries {
    pub(crate) operations: Operations<StorageCall<Asked>>,
}

/// A client's request. `request` is taken when it goes to storage.
#[derive(Debug)]
pub(crate) struct Asked {
    client: Client,
    request: Option<StorageRequest>,
}

impl Inquiries {
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
        Self { operations: Operations::new(ids) }
    }

    /// Takes a request to count events. `Err` is a refusal that the caller must still send.
    pub(crate) fn count(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        keyspace: &Keyspace,
        ranges: &[LogRange],
    ) -> Result<(), Refusal> {
        check_readable(kernel, keyspace)?;
        let is_wrong = |it: &LogRange| keyspace.partitions() <= it.partition || it.to < it.from;
        if COUNTED_RANGES_MAX < ranges.len() || ranges.iter().any(is_wrong) {
            return Err(Refusal::OutOfBounds(
                "name at most 256 ranges of existing partitions, each with its start first",
            ));
        }
        let in_log = |range: &LogRange| {
            Ok((own_log(kernel, keyspace, range.partition)?, range.from..range.to))
        };
        let ranges = ranges.iter().map(in_log).collect::<Result<_, Refusal>>()?;
        let is_plain = keyspace.has_plain_logs();
        self.launch(
            kernel,
            client,
            StorageRequest::Count { ranges, audience: Audience::Values, is_plain },
        )
    }

    /// Takes a request for previous values. `Err` is a refusal that the caller must still send.
    pub(crate) fn find_previous(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        keyspace: &Keyspace,
        request: PreviousRequest,
    ) -> Result<(), Refusal> {
        check_readable(kernel, keyspace)?;
        let PreviousRequest { partition, offsets, for_jobs, .. } = request;
        if keyspace.partitions() <= partition
            || !(1..=PREVIOUS_OFFSETS_MAX).contains(&offsets.len())
        {
            return Err(Refusal::OutOfBounds("name 1 to 1,000 offsets of an existing partition"));
        }
        let lineage = kernel.lineage(keyspace, own_log(kernel, keyspace, partition)?, for_jobs);
        self.launch(kernel, client, StorageRequest::Replaced(lineage, offsets.0))
    }

    fn launch(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        request: StorageRequest,
    ) -> Result<(), Refusal> {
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

fn check_readable(kernel: &Kernel, keyspace: &Keyspace) -> Result<(), Refusal> {
    keyspace.check_past()?;
    kernel.check_duties()?;
    if kernel.answers_reads() { Ok(()) } else { Err(Refusal::Incomplete) }
}

/// The log of a partition, if this node is one of its home replicas.
fn own_log(kernel: &Kernel, keyspace: &Keyspace, partition: u32) -> Result<LogId, Refusal> {
    let homes = kernel.cluster.homes_of(keyspace, partition);
    if !homes.contains(&kernel.node()) {
        return Err(Refusal::NotHome { partition, homes: homes.to_vec() });
    }
    let partition = kernel.cluster.partitioning(keyspace).ring_partition(partition);
    Ok(LogId { keyspace: keyspace.id, partition })
}

fn response_of(answer: StorageAnswer) -> Response {
    let on_the_wire =
        |EventCount { first, lost, next, events, .. }| RangeCount { first, lost, next, events };
    match answer {
        StorageAnswer::Counts(counts) => {
            Response::EventCounts(counts.into_iter().map(on_the_wire).collect())
        }
        StorageAnswer::Replaced(values) if values.is_empty() => Response::Error(WireError::new(
            ErrorCode::NotReady,
            "this node's log has not reached that offset: try again, or use another node",
        )),
        StorageAnswer::Replaced(values) => Response::Previous(values.into()),
        StorageAnswer::Failed(failure) => Response::Error(error_of(failure)),
        answer => panic!("{answer:?} does not answer an inquiry"),
    }
}
