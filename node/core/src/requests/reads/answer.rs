//! The results of reads, and their form for clients.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::{Annotation, Event};
use starling_wire::codec::{Blob, WireAttributes, WireStamp};
use starling_wire::{self as wire, ErrorCode, Response, WireError};

#[cfg(doc)]
use super::key::KeyQuery;
use crate::local::replica::Declined;

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadValue {
    /// To [`KeyQuery::Newest`]; a delete is returned as such.
    Newest(Option<Event>),
    /// To [`KeyQuery::Versions`].
    Versions {
        /// In the requested order.
        events: Vec<Event>,
        /// There may be more beyond the last one.
        more: bool,
    },
    /// To either: retention has dropped versions of the key that the answer depends on.
    NotKept {
        /// The oldest version that can be read.
        oldest: Stamp,
    },
    /// A page of a scan.
    Page {
        /// The newest event of each key, ordered by (partition, key).
        rows: Vec<Event>,
        /// Where to continue: (partition, after this key).
        cursor: Option<(u32, Option<Bytes>)>,
    },
}

/// Why a read failed. That changes nothing that clients see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadFailure {
    /// Too few replicas answered, or took a repair, before the deadline.
    #[error(
        "only {answered} of {needed} replicas answered in time: try again, or read at a lower level"
    )]
    Timeout {
        /// Replicas that answered.
        answered: usize,
        /// Replicas that the level needs.
        needed: usize,
    },
    /// Too many replicas failed to meet the level.
    #[error("only {answered} of {needed} replicas answered: {reason}")]
    TooFew {
        /// Replicas that answered.
        answered: usize,
        /// Replicas that the level needs.
        needed: usize,
        /// Why the last one failed.
        reason: Trouble,
    },
    /// The replicas have a part of an append, without this event.
    #[error(
        "the replicas that answered have only a part of an append, without its event {0}: try again when more of them are up"
    )]
    PartOfAppend(Stamp),
    /// A get of a short value has met a payload that the replicas left out.
    #[error("the value is too long to be read together with many others")]
    NotShort,
}

/// Why a replica does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Trouble {
    /// It is not connected.
    #[error("a replica became unreachable, try again")]
    Unreachable,
    /// It did not take a repair.
    #[error("a replica could not be repaired, try again")]
    NotRepaired,
    /// It has another ring epoch, or is not a home replica there.
    #[error("a replica has another ring epoch, refresh the topology")]
    NotHome,
    /// Its queues are full.
    #[error("a replica is overloaded, try again later")]
    Overloaded,
    /// Its data is damaged, or its storage failed.
    #[error("data on a replica is damaged, try another coordinator or a lower level")]
    Damaged,
    /// It, or another member, has a new disk.
    #[error("a node's disk was just replaced, try again")]
    OtherDisks,
    /// It may lack writes that it has acked.
    #[error(
        "the others may lack acknowledged writes and do not count until they have caught up: \
         `starling status` shows their progress and which nodes they wait for"
    )]
    Incomplete,
    /// Its answer violates the protocol.
    #[error("a replica sent an invalid answer, check that all nodes run the same release")]
    Malformed,
}

impl From<Declined> for Trouble {
    fn from(refusal: Declined) -> Self {
        match refusal {
            Declined::NotHome => Self::NotHome,
            Declined::Overloaded => Self::Overloaded,
            Declined::Damaged => Self::Damaged,
            Declined::Malformed => Self::Malformed,
            Declined::OtherDisks => Self::OtherDisks,
            Declined::Incomplete => Self::Incomplete,
        }
    }
}

impl ReadFailure {
    /// The code for clients.
    pub fn code(self) -> ErrorCode {
        match self {
            Self::Timeout { .. } | Self::PartOfAppend(_) => ErrorCode::ReadTimeout,
            Self::NotShort => ErrorCode::PayloadTooLarge,
            Self::TooFew { reason, .. } => match reason {
                Trouble::Unreachable
                | Trouble::NotRepaired
                | Trouble::Malformed
                | Trouble::OtherDisks => ErrorCode::Unavailable,
                Trouble::Incomplete => ErrorCode::Incomplete,
                Trouble::NotHome => ErrorCode::WrongEpoch,
                Trouble::Overloaded => ErrorCode::Overloaded,
                Trouble::Damaged => ErrorCode::Damaged,
            },
        }
    }
}

impl From<ReadFailure> for WireError {
    fn from(failure: ReadFailure) -> Self {
        Self::new(failure.code(), failure.to_string())
    }
}

impl From<ReadValue> for Response {
    fn from(value: ReadValue) -> Self {
        match value {
            ReadValue::Newest(event) => Self::Value { version: event.as_ref().map(version_of) },
            ReadValue::Versions { events, more } => {
                Self::History { versions: events.iter().map(version_of).collect(), more }
            }
            ReadValue::NotKept { oldest } => Self::NotKept { oldest: WireStamp(oldest) },
            ReadValue::Page { rows, cursor } => Self::Page {
                rows: rows.iter().map(row_of).collect(),
                cursor: cursor
                    .map(|(partition, after)| wire::Cursor { partition, after: after.map(Blob) }),
            },
        }
    }
}

/// An event as clients see it.
pub fn version_of(event: &Event) -> wire::Version {
    wire::Version {
        stamp: WireStamp(event.stamp),
        request: event.request,
        action: event.action,
        attributes: WireAttributes(Annotation::for_clients(&event.attributes)),
        payload: Blob(event.payload.clone()),
    }
}

/// An event with its key, as clients see it.
pub(crate) fn row_of(event: &Event) -> wire::Row {
    wire::Row { key: Blob(event.key.clone()), version: version_of(event) }
}
