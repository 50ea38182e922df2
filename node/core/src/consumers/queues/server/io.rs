//! What the server of a queue asks of the database and the log, and whom it answers.

use std::collections::VecDeque;

use starling_clock::NodeId;
use starling_wire::{Request, RingPhase};

use super::checks::Checks;
use super::letters::{LetterWrite, SweepId};
use crate::base::error::Refusal;
use crate::clock::instant::{Instant, Times};
use crate::consumers::queues::records::QueueRecord;
use crate::consumers::queues::{Asker, server_of};
use crate::consumers::state_table::StateTable;
use crate::keyspaces::Keyspace;
use crate::local::storage::StorageRequest;
use crate::peer::{QueueAnswer, QueueName};
use crate::runtime::kernel::Kernel;

/// A node that waits for the answer to its question `op`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub(crate) node: NodeId,
    pub(crate) op: u64,
    /// The number of the latest check that had begun when the question arrived.
    pub(super) arrived_in: u64,
}

/// Names a server. A queue that is closed and opened again has another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerId {
    pub(crate) name: QueueName,
    pub(crate) serial: u64,
}

/// What a server's request to the database is for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    ReadSettings,
    /// `known`: the version of the state that the server had when it asked.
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
    /// The event of a revived job. `erasures` is [`Io::erasures`] when the read began.
    ReadRevived {
        partition: u32,
        offset: u64,
        erasures: u64,
    },
}

/// What a read of the log is for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadKind {
    /// Finding the offset at which a new queue begins.
    Begin,
    /// Finding the oldest job, and counting the jobs up to the end of the log.
    Count,
    /// Finding the age of the oldest job.
    Look,
    /// Getting events.
    Page,
    /// Finding the first event from a time on.
    Seek,
    /// Getting the events that may show that the log was lost.
    Compare,
}

/// A read of this node's replica of a log.
#[derive(Debug)]
pub(crate) struct LogRead {
    pub(crate) server: ServerId,
    pub(super) partition: u32,
    pub(super) purpose: (ReadKind, u64),
    /// [`Io::erasures`] when the read began.
    pub(super) erasures: u64,
    /// Taken when it is sent.
    pub(crate) request: Option<StorageRequest>,
}

/// The outputs of all servers.
#[derive(Debug)]
pub(crate) struct Io {
    pub(crate) table: StateTable<Asker>,
    pub(crate) reads: VecDeque<LogRead>,
    pub(crate) answers: VecDeque<(Waiter, QueueAnswer)>,
    /// Counts the times at which this node's storage may have erased values.
    pub(crate) erasures: u64,
    /// The node is about to stop, and waits until then for its leases to be stored.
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

/// What the parts of a server share, once the queue's settings are known.
pub(super) struct Context<'a> {
    pub(super) kernel: &'a Kernel,
    pub(super) keyspace: &'a Keyspace,
    pub(super) now: Times,
    pub(super) name: &'a QueueName,
    pub(super) serial: u64,
    /// The server stores its leases before it closes: its node stops, or has lost a partition.
    pub(super) is_handing_over: bool,
    pub(super) record: &'a QueueRecord,
    pub(super) checks: &'a mut Checks,
    pub(super) io: &'a mut Io,
}

impl Context<'_> {
    fn server(&self) -> ServerId {
        ServerId { name: self.name.clone(), serial: self.serial }
    }

    pub(super) fn ask(&mut self, purpose: Purpose, request: Request) {
        let asker = Asker::Server(self.server(), purpose);
        self.io.table.ask(asker, request);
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

    /// Whether jobs may be handed out.
    pub(super) fn hands_out(&self) -> bool {
        !self.record.settings.is_paused && !self.is_handing_over
    }

    /// Whether a planned takeover of a partition may come: this server is handing over, it stands in for
    /// the first home replica, or the ring is changing.
    pub(super) fn expects_successor(&self, partition: u32) -> bool {
        let cluster = &self.kernel.cluster;
        self.is_handing_over
            || cluster.phase() != RingPhase::Stable
            || cluster.homes_of(self.keyspace, partition).first() != Some(&self.kernel.node())
    }

    /// Whether this node would send its own clients' requests for a partition to itself.
    pub(super) fn is_on_duty(&self, partition: u32) -> bool {
        let node = server_of(self.kernel, self.keyspace, partition);
        node == Some(self.kernel.node()) && !self.kernel.is_cut_off
    }
}
