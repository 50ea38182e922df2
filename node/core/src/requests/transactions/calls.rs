//! The calls through which the tasks of transactions reach the logs and the stored statuses. Every call
//! is answered, by its timeout at the latest.
//!
//! A *status* is the record that stores a transaction's decision, in an internal keyspace. A
//! *stamp* is the timestamp of a write. A *finish* writes the events that a committed transaction's
//! locks hold, and removes the locks. A *release* removes locks without writing their events.

use bytes::Bytes;
use starling_clock::{HybridTime, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{
    Action, Attributes, LogId, Phase, RequestId, TTL_HEADER, TransactionWrite, Ttl,
};
use starling_wire::{Condition, ErrorKind, Request, Response, WireError};

use super::finished::StatusWrite;
use super::status::{Status, StatusKey};
use crate::base::error::Refusal;
use crate::consumers::state_table;
use crate::keyspaces::GROUPS;
use crate::logs::cuts::Settled;
use crate::peer::TransactionAnswer;
use crate::requests::writes::ordered::{Bounds, LOST};
use crate::runtime::task;

/// How long a finish or a release may take, in milliseconds.
const UNLOCK_TIMEOUT_MS: u64 = 5_000;

/// A task's access to the node.
pub(super) type Context = task::Context<TransactionCall, TransactionReply>;

/// The response for a client, or the refusal of its request.
pub(super) type Answer = Result<Response, Refusal>;

/// A request that a task makes.
#[derive(Debug)]
pub(super) enum TransactionCall {
    /// Runs one phase of a transaction in the log of one partition.
    Write(TransactionWrite, Bounds),
    /// An ordinary database request, such as a read or write of a status. A write must be stamped
    /// after `seen`, and no later than `until`.
    Table { request: Request, seen: HybridTime, until: HybridTime },
    /// The write that marks a status as finished. It may wait for others. Has no reply.
    MarkFinished(StatusWrite),
    /// Responds to the client before the task ends. Only a deliberate bug does that. Has no reply.
    Respond(Response),
}

/// The answer to a [`TransactionCall`].
#[derive(Debug)]
pub(super) enum TransactionReply {
    Write(Result<Settled, Refusal>),
    Table(Response),
}

/// A status as it was read or written.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub(super) status: Status,
    /// The stamp of this version of the status, on which the next write is conditional.
    pub(super) stamp: Stamp,
}

/// The result of a conditional write of a status.
#[derive(Debug)]
pub(super) enum Put {
    Written(Stored),
    /// The write was refused, because the status has changed since it was read.
    Outdated,
    /// The write did not happen, and will not.
    Failed(String),
    /// The write may have happened, or may still happen.
    Unknown(String),
}

impl Context {
    /// Makes these calls without waiting for their replies.
    pub(super) fn send_all(&self, calls: Vec<TransactionCall>) {
        for call in calls {
            self.send(call);
        }
    }

    /// Creates the keyspace that stores the statuses, if this node does not know it. Returns whether
    /// it has tried. If that has failed, the next read of a status fails too.
    pub(super) async fn create_table(&mut self) -> bool {
        let is_missing = self.kernel(|kernel| kernel.keyspaces.get(GROUPS).is_none());
        if is_missing {
            self.call(TransactionCall::table(state_table::create())).await;
        }
        is_missing
    }

    /// Reads a status. The error says why it could not be read.
    pub(super) async fn read_status(&mut self, key: StatusKey) -> Result<Option<Stored>, String> {
        let version = match self.call(TransactionCall::table(state_table::get(key.encode()))).await
        {
            TransactionReply::Table(Response::Value { version }) => version,
            other => return Err(other.into_error().to_string()),
        };
        let stored = version.filter(|version| version.action == Action::Put).map(|version| {
            let status = Status::decode(&version.payload).ok_or("its status is malformed")?;
            Ok(Stored { status, stamp: version.stamp.0 })
        });
        stored.transpose()
    }

    /// Writes the status `new`, on condition that the stored one has the stamp `old`. The stamp of the
    /// write lies between the two `times`.
    pub(super) async fn write_status(
        &mut self,
        key: StatusKey,
        old: Option<Stamp>,
        new: Status,
        times: (HybridTime, HybridTime),
    ) -> Put {
        let request = self.status_write(key, old, &new);
        let (seen, until) = times;
        match self.call(TransactionCall::Table { request, seen, until }).await {
            TransactionReply::Table(Response::Written { stamp, .. }) => {
                Put::Written(Stored { status: new, stamp: stamp.0 })
            }
            TransactionReply::Table(Response::Conflict { .. }) => Put::Outdated,
            other => match other.into_error() {
                error if error.kind() == ErrorKind::Unknown => Put::Unknown(error.to_string()),
                error => Put::Failed(error.to_string()),
            },
        }
    }

    /// Builds the request of [`Self::write_status`]. The new status gets a time to live, unless it commits
    /// locks that may still be held.
    pub(super) fn status_write(&self, key: StatusKey, old: Option<Stamp>, new: &Status) -> Request {
        let mut attributes = Vec::new();
        if new.unfinished().is_none() || mutation::is(Mutation::ExpireUnfinished) {
            let ttl = Ttl::Ms(self.kernel(|kernel| kernel.limits.status_age_ms)).to_string();
            Attributes::put(
                None,
                [(TTL_HEADER, Some(ttl.as_bytes()))].into_iter(),
                &mut attributes,
            );
        }
        let condition = old.map_or(Condition::Absent, |stamp| Condition::Version(stamp.into()));
        state_table::write(key.encode(), Some(new.encode()), attributes.into(), Some(condition))
    }
}

impl TransactionCall {
    pub(super) fn table(request: Request) -> Self {
        Self::Table { request, seen: HybridTime::ZERO, until: HybridTime::MAX }
    }

    /// Builds the call for a finish or a release. It is stamped after `seen`, with no upper limit.
    pub(super) fn unlock(
        log: LogId,
        transaction: RequestId,
        phase: Phase,
        seen: HybridTime,
    ) -> Self {
        let bounds = Bounds { seen, until: HybridTime::MAX, timeout_ms: UNLOCK_TIMEOUT_MS };
        Self::Write(TransactionWrite::new(log, transaction, phase), bounds)
    }

    /// Builds the call that releases these locks, each given by its key and its stamp.
    pub(super) fn release(log: LogId, transaction: RequestId, locks: Vec<(Bytes, Stamp)>) -> Self {
        Self::unlock(log, transaction, Phase::Release(locks), HybridTime::ZERO)
    }
}

impl TransactionReply {
    /// Interprets the reply to a `TransactionCall::Write`.
    pub(super) fn into_answer(self) -> Result<TransactionAnswer, Refusal> {
        match self {
            Self::Write(Ok(Settled::Transacted(answer))) => Ok(answer),
            Self::Write(Ok(Settled::Reused)) => {
                Err(Refusal::Malformed(starling_wire::TRANSACTION_ID_REUSED))
            }
            Self::Write(Err(refusal)) => Err(refusal),
            // Only a peer that violates the protocol sends such a reply.
            Self::Write(Ok(_)) | Self::Table(_) => Err(LOST),
        }
    }

    /// Interprets the reply to a `TransactionCall::Table` as the database's plain response.
    pub(super) fn into_response(self) -> Response {
        if let Self::Table(response) = self { response } else { Response::Error(LOST.into()) }
    }

    fn into_error(self) -> WireError {
        if let Self::Table(Response::Error(error)) = self { error } else { LOST.into() }
    }
}

/// Converts the error of a write that cannot have committed the transaction into the error for the
/// client.
///
/// Even if that write's own outcome is unknown, the client can be told that this attempt did not
/// commit.
pub(super) fn undecided(refusal: Refusal) -> Refusal {
    if refusal.code().kind() == ErrorKind::Unknown {
        Refusal::Undecided("the replicas of a key did not answer in time".to_owned())
    } else {
        refusal
    }
}
