//! [`Versions`]: reads a page of all that this replica has of a partition, for a backup whose log does
//! not begin at the start.
//!
//! Invariants:
//!
//! - The replica has every event from before the offset that the client names, unless retention has
//!   dropped it. So any replica may go on where another has stopped.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::{Event, LogId};
use starling_wire::{BackupResponse, Blob, WireStamp};

use crate::agreement::latest_time_ms;
use crate::base::error::Refusal;
use crate::base::limits::{PEER_READ_BYTES_MAX, PEER_READ_EVENTS_MAX};
use crate::base::quorum::Quorum;
use crate::keyspaces::Keyspace;
use crate::local::storage::{StorageAnswer, StorageFailure, StorageRequest};
use crate::repair::anti_entropy::comparing::Comparisons;
use crate::requests::reads::answer::row_of;
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::{Kernel, check_prefix};
use crate::runtime::operations::RequestPurpose;

/// The read of one page of a partition's versions, for a backup.
#[derive(Debug)]
pub(super) struct Versions {
    log: LogId,
    reached: u64,
    before: Stamp,
    after: (Bytes, Stamp),
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// How far is the log here?
    Locate,
    Read,
    /// The events of the log's keyspace, and whether there may be more.
    Answer(Vec<Event>, bool),
}

/// Checks that this node has a whole copy of a partition.
pub(super) fn check_source(
    kernel: &Kernel,
    comparisons: &Comparisons,
    keyspace: &Keyspace,
    partition: u32,
    log: LogId,
) -> Result<(), Refusal> {
    if !keyspace.is_live() {
        return Err(Refusal::KeyspaceDropped);
    }
    keyspace.check_past()?;
    let homes = kernel.cluster.homes_of(keyspace, partition);
    if !homes.contains(&kernel.node()) {
        return Err(Refusal::NotHome { partition, homes: homes.to_vec() });
    }
    // After a gap in its log, a replica lacks events until it has compared with a majority.
    let quorum = Quorum::majority(kernel.cluster.homes(keyspace, log.partition));
    let is_whole = kernel.answers_reads() && comparisons.meets(kernel, &quorum);
    if is_whole { Ok(()) } else { Err(Refusal::Incomplete) }
}

impl Versions {
    pub(super) fn new(
        log: LogId,
        reached: u64,
        before: Stamp,
        after: Option<(Blob, WireStamp)>,
    ) -> Result<Self, Refusal> {
        let after = after.map_or((Bytes::new(), Stamp::MAX), |(key, stamp)| (key.0, stamp.0));
        check_prefix(&after.0)?;
        Ok(Self { log, reached, before, after, step: Step::Locate })
    }

    pub(super) fn handle_answer(&mut self, answer: StorageAnswer) -> Result<(), Refusal> {
        self.step = match answer {
            StorageAnswer::Log { end, .. } if self.reached <= end.next => Step::Read,
            StorageAnswer::PartitionEvents { mut events, more } => {
                let all = events.len();
                events.retain(|event| event.log() == self.log);
                let more = more && events.len() == all;
                Step::Answer(events, more)
            }
            StorageAnswer::Failed(StorageFailure::Damaged) => return Err(Refusal::Damaged),
            _ => return Err(Refusal::Incomplete),
        };
        Ok(())
    }

    /// Asks storage, or returns the answer.
    pub(super) fn drive(&self, context: &mut OperationContext<'_>) -> Option<BackupResponse> {
        let Self { log, reached, before, after: (key, stamp), step } = self;
        let request = match step {
            Step::Locate => {
                StorageRequest::Log { log: *log, from: *reached, limit: 1, bytes_max: 1 }
            }
            Step::Read => StorageRequest::PartitionEvents {
                partition: log.partition,
                after: Some((log.keyspace, key.clone(), *stamp)),
                limit: PEER_READ_EVENTS_MAX as usize,
                bytes_max: PEER_READ_BYTES_MAX,
                ids_only: false,
            },
            Step::Answer(events, more) => {
                let last = events.last().filter(|_| *more);
                return Some(BackupResponse::Versions {
                    rows: events.iter().filter(|it| it.stamp < *before).map(row_of).collect(),
                    after: last.map(|last| (Blob(last.key.clone()), last.stamp.into())),
                    time_ms: latest_time_ms(context.kernel),
                });
            }
        };
        context.ask_storage(RequestPurpose::Local, request);
        None
    }
}
