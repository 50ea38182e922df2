//! [`Turn`]: how the machines of this folder act.
//!
//! A machine works in rounds. In a turn it makes any number of calls, and it gets its next turn once
//! all of them are answered. Every call is answered, by its timeout at the latest.

use bytes::Bytes;
use starling_clock::{HybridTime, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{
    Action, Attributes, LogId, Phase, RequestId, TTL_HEADER, TransactionWrite, Ttl,
};
use starling_wire::{Condition, ErrorKind, Request, Response, WireError};

use super::status::{Status, StatusKey};
use crate::base::error::Refusal;
use crate::consumers::state_table;
use crate::keyspaces::GROUPS;
use crate::logs::cuts::Settled;
use crate::peer::TransactionAnswer;
use crate::requests::writes::ordered::{Bounds, LOST};
use crate::runtime::kernel::Kernel;

/// How long a finish or a release may take, in milliseconds.
const UNLOCK_TIMEOUT_MS: u64 = 5_000;

/// Something that a machine wants done.
#[derive(Debug)]
pub(super) enum Call {
    /// An ordered write.
    Write(TransactionWrite, Bounds),
    /// A request for the stored state, whose event is stamped after `seen` and not after `until`.
    Table { request: Request, seen: HybridTime, until: HybridTime },
}

/// The answer to a [`Call`].
#[derive(Debug)]
pub(super) enum Reply {
    Write(Result<Settled, Refusal>),
    Table(Response),
}

/// A status as it was read or written.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub(super) status: Status,
    /// The stamp of its event.
    pub(super) stamp: Stamp,
}

/// What became of a write of a status.
#[derive(Debug)]
pub(super) enum Put {
    Written(Stamp),
    /// The status has changed since it was read.
    Outdated,
    /// The write did not happen, and will not.
    Failed(String),
    /// The write may have happened, or may still happen.
    Unknown(String),
}

/// One turn of a machine. The machine has ended if it makes no call that it waits for.
#[derive(Debug)]
pub(super) struct Turn<'a> {
    pub(super) kernel: &'a Kernel,
    /// The calls whose replies the next turn gets, in this order.
    pub(super) awaited: Vec<Call>,
    /// The calls whose replies nobody needs.
    pub(super) detached: Vec<Call>,
    /// The answer for the client.
    pub(super) answer: Option<Result<Response, Refusal>>,
}

impl<'a> Turn<'a> {
    pub(super) fn new(kernel: &'a Kernel) -> Self {
        Self { kernel, awaited: Vec::new(), detached: Vec::new(), answer: None }
    }

    /// Creates the keyspace of the stored state if this node does not know it. Returns whether the
    /// machine has to wait for that.
    pub(super) fn create_table(&mut self) -> bool {
        let is_missing = self.kernel.keyspaces.get(GROUPS).is_none();
        self.awaited.extend(is_missing.then(|| Call::table(state_table::create())));
        is_missing
    }

    pub(super) fn get_status(&mut self, key: StatusKey) {
        self.awaited.push(Call::table(state_table::get(key.encode())));
    }

    /// The call that replaces the status `old`. The new status expires, unless locks still need it.
    pub(super) fn put_status(
        &self,
        key: StatusKey,
        old: Option<Stamp>,
        new: &Status,
        (seen, until): (HybridTime, HybridTime),
    ) -> Call {
        let mut attributes = Vec::new();
        if new.unfinished().is_none() || mutation::is(Mutation::ExpireUnfinished) {
            let ttl = Ttl::Ms(self.kernel.limits.status_age_ms).to_string();
            Attributes::put(
                None,
                [(TTL_HEADER, Some(ttl.as_bytes()))].into_iter(),
                &mut attributes,
            );
        }
        let condition = old.map_or(Condition::Absent, |stamp| Condition::Version(stamp.into()));
        let request = state_table::write(
            key.encode(),
            Some(new.encode()),
            attributes.into(),
            Some(condition),
        );
        Call::Table { request, seen, until }
    }
}

impl Call {
    pub(super) fn table(request: Request) -> Self {
        Self::Table { request, seen: HybridTime::ZERO, until: HybridTime::MAX }
    }

    /// A finish or a release, which is stamped after `seen` and has no limit.
    pub(super) fn unlock(
        log: LogId,
        transaction: RequestId,
        phase: Phase,
        seen: HybridTime,
    ) -> Self {
        let bounds = Bounds { seen, until: HybridTime::MAX, timeout_ms: UNLOCK_TIMEOUT_MS };
        Self::Write(TransactionWrite::new(log, transaction, phase), bounds)
    }

    /// Releases the locks of these keys.
    pub(super) fn release(log: LogId, transaction: RequestId, locks: Vec<(Bytes, Stamp)>) -> Self {
        Self::unlock(log, transaction, Phase::Release(locks), HybridTime::ZERO)
    }
}

impl Reply {
    /// The only reply of a round.
    pub(super) fn only(mut replies: Vec<Self>) -> Self {
        assert_eq!(replies.len(), 1);
        replies.remove(0)
    }

    /// The reply to a write.
    pub(super) fn into_answer(self) -> Result<TransactionAnswer, Refusal> {
        match self {
            Self::Write(Ok(Settled::Transacted(answer))) => Ok(answer),
            Self::Write(Ok(Settled::Reused)) => {
                Err(Refusal::Malformed(starling_wire::TRANSACTION_ID_REUSED))
            }
            Self::Write(Err(refusal)) => Err(refusal),
            // Only a peer that does not follow the protocol answers so.
            Self::Write(Ok(_)) | Self::Table(_) => Err(LOST),
        }
    }

    /// The reply to [`Turn::get_status`]. The error says why the status is not known.
    pub(super) fn into_status(self) -> Result<Option<Stored>, String> {
        let version = match self {
            Self::Table(Response::Value { version }) => version,
            other => return Err(other.into_error().to_string()),
        };
        let stored = version.filter(|it| it.action == Action::Put).map(|version| {
            let status = Status::decode(&version.payload).ok_or("its status is malformed")?;
            Ok(Stored { status, stamp: version.stamp.0 })
        });
        stored.transpose()
    }

    /// The reply to [`Turn::put_status`].
    pub(super) fn into_put(self) -> Put {
        match self {
            Self::Table(Response::Written { stamp, .. }) => Put::Written(stamp.0),
            Self::Table(Response::Conflict { .. }) => Put::Outdated,
            other => match other.into_error() {
                error if error.kind() == ErrorKind::Unknown => Put::Unknown(error.to_string()),
                error => Put::Failed(error.to_string()),
            },
        }
    }

    /// The reply to a request for keys.
    pub(super) fn into_response(self) -> Response {
        if let Self::Table(response) = self { response } else { Response::Error(LOST.into()) }
    }

    fn into_error(self) -> WireError {
        if let Self::Table(Response::Error(error)) = self { error } else { LOST.into() }
    }
}

/// The error for the client if a write fails that could not have made the transaction happen.
pub(super) fn undecided(refusal: Refusal) -> Refusal {
    if refusal.code().kind() == ErrorKind::Unknown {
        Refusal::Undecided("the replicas of a key did not answer in time".to_owned())
    } else {
        refusal
    }
}
