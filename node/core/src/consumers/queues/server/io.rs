//! The input and output of a queue's server: its requests to the database, its reads of the log,
//! and its responses to other nodes.
//!
//! A *server* serves the partitions of one queue at this node. A *check* is a numbered round in
//! which it reads the queue's stored settings and states again. A *lease* reserves a job for one
//! worker. The *home replicas* of a partition are the nodes that are assigned to store it, in order
//! of preference.

use std::collections::VecDeque;
use std::sync::Arc;

use starling_clock::NodeId;
use starling_storage::LogId;
use starling_wire::{Request, RingPhase};

use super::checks::Checks;
use super::letters::{LetterWrite, SweepId};
use crate::base::error::Refusal;
use crate::base::selector::Selector;
use crate::clock::instant::{Instant, Times};
use crate::consumers::queues::records::QueueRecord;
use crate::consumers::queues::{TableRequester, server_of};
use crate::consumers::state_table::StateTable;
use crate::keyspaces::Keyspace;
use crate::local::storage::StorageRequest;
use crate::peer::{QueueAnswer, QueueName};
use crate::runtime::kernel::Kernel;

/// A node that is waiting for the response to its request with the id `op`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub(crate) node: NodeId,
    pub(crate) op: u64,
    /// The number of the latest check that had begun when the request arrived.
    pub(super) arrived_in: u64,
}

/// Identifies a server. If a queue's server closes and a new one starts, the new one has another
/// `serial`, so it gets no responses that were meant for the old one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerId {
    pub(crate) name: QueueName,
    pub(crate) serial: u64,
}

/// Why a server has sent a request to the database.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TablePurpose {
    ReadSettings,
    /// Reading a partition's state. `known` is the version that the server had when it sent the
    /// request.
    ReadState {
        partition: u32,
        known: u64,
    },
    WriteState {
        partition: u32,
        version: u64,
    },
    WriteLetter {
        partition: u32,
        write: LetterWrite,
    },
    ListLetters {
        partition: u32,
        sweep: SweepId,
    },
    /// Reading, from its key's history, the event of a retried job that the log no longer has.
    /// `erasures` is the value of [`Io::erasures`] when the read began.
    ReadRevived {
        partition: u32,
        offset: u64,
        erasures: u64,
    },
}

/// Why a server reads the log.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadKind {
    /// Finding the offset at which a new queue begins.
    Begin,
    /// Finding the oldest job, and counting the jobs up to the end of the log.
    Count,
    /// Looking for the oldest job, to report its age.
    OldestJob,
    /// Listing the values that are due later.
    Due,
    /// Reading a page of events, to hand them out as jobs or to write their dead letters.
    Page,
    /// Finding the offset of the first event at or after a given time.
    Seek,
    /// Reading events that the queue has already passed, to find out whether the log was lost and
    /// their offsets were reused.
    Compare,
}

/// A read of this node's replica of a log.
#[derive(Debug)]
pub(crate) struct LogRead {
    pub(crate) server: ServerId,
    pub(super) partition: u32,
    pub(super) purpose: (ReadKind, u64),
    /// The value of [`Io::erasures`] when the read began. If that has changed by the end of the
    /// read, the result is discarded.
    pub(super) erasures: u64,
    /// The request for storage. `None` once it has been sent.
    pub(crate) request: Option<StorageRequest>,
}

/// The output queues that all servers of this node share.
#[derive(Debug)]
pub(crate) struct Io {
    pub(crate) table: StateTable<TableRequester>,
    pub(crate) reads: VecDeque<LogRead>,
    pub(crate) answers: VecDeque<(Waiter, QueueAnswer)>,
    /// Incremented whenever this node's storage may have erased values.
    pub(crate) erasures: u64,
    /// Set while the node is about to stop. It waits until this time at the latest for its leases
    /// to be stored.
    pub(crate) stops_at: Option<Instant>,
}

impl Io {
    pub(super) fn answer(&mut self, waiter: Waiter, answer: QueueAnswer) {
        self.answers.push_back((waiter, answer));
    }

    pub(crate) fn refuse(&mut self, waiter: Waiter, refusal: Refusal) {
        self.answer(waiter, QueueAnswer::Refused(refusal.into()));
    }
}

impl Waiter {
    pub(crate) fn new(node: NodeId, op: u64) -> Self {
        Self { node, op, arrived_in: 0 }
    }
}

/// The context that the components of a server share. It exists only once the queue's settings are
/// known.
pub(super) struct Context<'a> {
    pub(super) kernel: &'a Kernel,
    pub(super) keyspace: &'a Keyspace,
    pub(super) now: Times,
    pub(super) name: &'a QueueName,
    pub(super) serial: u64,
    /// Whether the server is storing its leases in order to close, because its node is stopping or
    /// has lost a partition.
    pub(super) is_handing_over: bool,
    pub(super) record: &'a QueueRecord,
    pub(super) selector: &'a Arc<Selector>,
    pub(super) checks: &'a mut Checks,
    pub(super) io: &'a mut Io,
}

impl Context<'_> {
    fn server(&self) -> ServerId {
        ServerId { name: self.name.clone(), serial: self.serial }
    }

    pub(super) fn ask(&mut self, purpose: TablePurpose, request: Request) {
        let context = TableRequester::Server(self.server(), purpose);
        self.io.table.ask(context, request);
    }

    pub(super) fn read(
        &mut self,
        partition: u32,
        purpose: (ReadKind, u64),
        request: StorageRequest,
    ) {
        let server = self.server();
        let erasures = self.io.erasures;
        let request = Some(request);
        self.io.reads.push_back(LogRead { server, partition, purpose, erasures, request });
    }

    /// The read of a page of a log that also tells which of its events are no jobs.
    pub(super) fn page_request(&self, log: LogId, from: u64) -> StorageRequest {
        let lineage = self.kernel.lineage(self.keyspace, log, true);
        StorageRequest::Jobs { lineage, from, selector: Arc::clone(self.selector) }
    }

    /// Whether jobs may be handed out.
    pub(super) fn hands_out(&self) -> bool {
        !self.record.settings.is_paused && !self.is_handing_over
    }

    /// Whether another node may soon take over the partition in a planned way. That is so if this
    /// server is closing, if the ring is changing, or if this node only stands in for the first
    /// home replica.
    pub(super) fn expects_successor(&self, partition: u32) -> bool {
        let cluster = &self.kernel.cluster;
        self.is_handing_over
            || cluster.phase() != RingPhase::Stable
            || cluster.homes_of(self.keyspace, partition).first() != Some(&self.kernel.node())
    }

    /// Whether this node considers itself the partition's current server, and is not cut off from
    /// the cluster.
    pub(super) fn is_responsible(&self, partition: u32) -> bool {
        let node = server_of(self.kernel, self.keyspace, partition);
        node == Some(self.kernel.node()) && !self.kernel.is_cut_off
    }
}
