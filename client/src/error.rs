//! [`ClientError`]: what went wrong, precisely. [`ErrorKind`]: what to do about it.

use std::time::Duration;

use starling_clock::{NodeId, Stamp};

use crate::transport::TlsError;
use starling_wire::{ChangesCursor, ErrorCode, ErrorKind, GroupRefusal, RequestId, WireError};

/// Why a request failed. Each variant says whether the request may have taken effect, and
/// [`ClientError::kind`] tells the caller what to do next.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The configuration is invalid. Nothing was sent.
    #[error("invalid client settings: {0}")]
    Config(String),
    /// The credentials are unusable, or a node rejected them. Nothing was sent.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The operating system refused to open a local socket. Nothing was sent.
    #[error("cannot open a local socket: {0}")]
    Socket(std::io::Error),
    /// No node answered at any configured address. Nothing was sent.
    #[error("no node could be reached; last error: {0}")]
    NoNode(String),
    /// The node cannot be reached. Nothing was sent.
    #[error("node {node} cannot be reached: {problem}")]
    Unreachable {
        /// The node.
        node: NodeId,
        /// A human-readable reason.
        problem: String,
    },
    /// The cluster has no such member. Nothing was sent.
    #[error("the cluster has no node {0}")]
    UnknownNode(NodeId),
    /// The request is invalid and would fail again. Nothing happened.
    #[error("{0}")]
    Refused(WireError),
    /// Retention has dropped versions that the answer needs, so the state of the key is unknown at
    /// the requested time, or in part of the requested range.
    #[error(
        "this version is past the keyspace's retention, or was erased: the oldest that can be read is {oldest}"
    )]
    NotKept {
        /// The oldest stamp that can be read.
        oldest: Stamp,
    },
    /// The request timed out before any attempt could take effect. Nothing happened.
    #[error("nothing happened within {timeout:?}; last error: {problem}")]
    NothingHappened {
        /// The timeout.
        timeout: Duration,
        /// A human-readable description of the last problem.
        problem: String,
        /// The last error that a node returned, if any.
        last: Option<WireError>,
    },
    /// The request timed out, and its outcome is unknown: it may have taken effect, or may still do
    /// so. It is safe to repeat it with the id in `request`.
    #[error("not confirmed within {timeout:?}, but it may have happened; last error: {problem}")]
    Unknown {
        /// The id with which to repeat the request: see
        /// [`Write::repeating`](crate::Write::repeating).
        request: RequestId,
        /// The timeout.
        timeout: Duration,
        /// A human-readable description of the last problem.
        problem: String,
        /// The last error that a node returned, if any.
        last: Option<WireError>,
    },
    /// The node violated the protocol. A write may have happened.
    #[error("node {node} violated the protocol: {problem}")]
    Protocol {
        /// The node.
        node: NodeId,
        /// A human-readable description of the violation.
        problem: String,
    },
    /// The cursor belongs to another keyspace, or to a dropped keyspace of the same name. Nothing
    /// was sent.
    #[error(
        "the cursor does not belong to keyspace {keyspace:?}, or only to an earlier one of that name, which was dropped: start at the earliest event"
    )]
    OtherKeyspace {
        /// The name of the keyspace.
        keyspace: String,
    },
    /// No node could serve these partitions within [`Changes::patience`](crate::Changes::patience).
    /// The subscription is still usable: ask for the next event to keep trying.
    #[error("no node can serve partition {}: {problem}", list(partitions))]
    PartitionsLost {
        /// The partitions.
        partitions: Vec<u32>,
        /// A human-readable description of the last problem.
        problem: String,
    },
    /// The node could not be reached within
    /// [`NodeChanges::patience`](crate::NodeChanges::patience). To continue, subscribe again from
    /// `next`.
    #[error("lost the subscription to node {node}: {problem}")]
    SubscriptionLost {
        /// The node.
        node: NodeId,
        /// Where to continue; `None` if nothing has arrived yet.
        next: Option<ChangesCursor>,
        /// A human-readable reason.
        problem: String,
    },
    /// The condition of a write does not hold. Nothing was written.
    #[error("the key is not as expected: {}", newest_is(*newest))]
    Conflict {
        /// The stamp of the key's newest version, which may be a delete; `None` if there is none.
        newest: Option<Stamp>,
    },
    /// A consumer group refused the request. Nothing was done.
    #[error("consumer group {group:?}: {}", reason(*refusal))]
    Group {
        /// The name of the group.
        group: String,
        /// Why the group refused the request.
        refusal: GroupRefusal,
    },
    /// The client was closed. Nothing was sent.
    #[error("the client is closed")]
    Closed,
}

impl ClientError {
    /// Classifies the error by what the caller should do next.
    pub fn kind(&self) -> ErrorKind {
        // No catch-all: a new variant does not compile until it is classified.
        match self {
            Self::Config(_)
            | Self::Tls(_)
            | Self::UnknownNode(_)
            | Self::NotKept { .. }
            | Self::OtherKeyspace { .. }
            | Self::Conflict { .. }
            | Self::Group { .. }
            | Self::Closed => ErrorKind::ChangeRequest,
            Self::Refused(error) => error.kind(),
            Self::Socket(_)
            | Self::NoNode(_)
            | Self::NothingHappened { .. }
            | Self::PartitionsLost { .. } => ErrorKind::NothingHappened,
            Self::Unreachable { .. } | Self::SubscriptionLost { .. } => ErrorKind::TryElsewhere,
            Self::Unknown { .. } | Self::Protocol { .. } => ErrorKind::Unknown,
        }
    }

    /// The error for a request that the client refuses itself, with the code that a node would use.
    pub(crate) fn refused(code: ErrorCode, problem: impl Into<String>) -> Self {
        Self::Refused(WireError::new(code, problem))
    }

    /// The error for a response that does not match its request.
    pub(crate) fn unexpected() -> Self {
        let problem = "the response does not match the request".to_owned();
        Self::Protocol { node: NodeId::default(), problem }
    }

    /// Why the schema of a keyspace has refused a write, if that is the cause. Nothing was written.
    pub fn violation(&self) -> Option<starling_schema::Violation> {
        let Self::Refused(refusal) = self else { return None };
        let is_reported = refusal.code == ErrorCode::OutOfBounds;
        starling_schema::Violation::reported_in(&refusal.message).filter(|_| is_reported)
    }

    /// Whether a write was refused because its keyspace is read-only. Nothing was written.
    pub fn is_read_only(&self) -> bool {
        let Self::Refused(refusal) = self else { return false };
        // The error of a transaction names its step first.
        let step = refusal.message.strip_prefix("step ").and_then(|it| it.split_once(": "));
        let cause = step.map_or(refusal.message.as_str(), |(_, cause)| cause);
        refusal.code == ErrorCode::OutOfBounds && cause.starts_with(starling_wire::READ_ONLY)
    }

    /// The error that a node returned, if any.
    pub fn wire(&self) -> Option<&WireError> {
        match self {
            Self::Refused(error) => Some(error),
            Self::NothingHappened { last, .. } | Self::Unknown { last, .. } => last.as_ref(),
            Self::Config(_)
            | Self::Tls(_)
            | Self::NotKept { .. }
            | Self::Conflict { .. }
            | Self::Group { .. }
            | Self::Socket(_)
            | Self::NoNode(_)
            | Self::Unreachable { .. }
            | Self::UnknownNode(_)
            | Self::Protocol { .. }
            | Self::SubscriptionLost { .. }
            | Self::OtherKeyspace { .. }
            | Self::PartitionsLost { .. }
            | Self::Closed => None,
        }
    }
}

fn reason(refusal: GroupRefusal) -> &'static str {
    match refusal {
        GroupRefusal::Moved(_) => "no node coordinates it now: try again",
        GroupRefusal::UnknownMember => "this is not a member, or not any more",
        GroupRefusal::OldGeneration => "the members have changed since",
        GroupRefusal::Rebalancing => "its members are changing: try again",
        GroupRefusal::OtherProtocol => "its members assign partitions in another way",
        GroupRefusal::Replaced => "another process has taken this member's place",
        GroupRefusal::NotEmpty => "it has members: stop them first",
        GroupRefusal::UnknownGroup => "there is no such group",
        GroupRefusal::Full => "it has too many members",
    }
}

fn newest_is(newest: Option<Stamp>) -> String {
    newest.map_or("it has no version".to_owned(), |stamp| format!("its newest version is {stamp}"))
}

/// Formats numbers as `1, 2, 3`.
fn list(numbers: &[u32]) -> String {
    numbers.iter().map(u32::to_string).collect::<Vec<_>>().join(", ")
}
