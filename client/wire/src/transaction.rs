//! Transactions: steps on keys of ordered keyspaces, of which all happen or none.

use bincode::{BorrowDecode, Encode};

use crate::codec::{Blob, List, Text, WireStamp};
use crate::{NewEvent, Rejected, UpdateRequest, Version};

/// Most steps in a transaction.
pub const TRANSACTION_STEPS_MAX: usize = 100;
/// Most bytes in a transaction, and also in the values that it returns.
pub const TRANSACTION_BYTES_MAX: usize = 1 << 20;
/// The message of the error for a transaction that has the request id of a different one.
pub const TRANSACTION_ID_REUSED: &str =
    "the request id was used for a transaction with other steps: use a new id";
/// The message of the error for a transaction of whose keys only some have an event of its request.
pub const TRANSACTION_ID_PARTLY_USED: &str = "only some of the keys were written under this request id before, \
by a transaction with other keys or in a keyspace that was restored or created anew since: nothing was changed";

/// What a transaction does to one key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct TransactionStep {
    /// The name of the keyspace.
    pub keyspace: Text,
    /// The key. No other step has it.
    pub key: Blob,
    /// What must hold for the key.
    pub condition: StepCondition,
    /// What happens to the key.
    pub operation: StepOperation,
}

/// What must hold for the key of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum StepCondition {
    /// Nothing.
    Any,
    /// It has no value.
    Absent,
    /// It has a value.
    Present,
    /// Its newest event has this stamp.
    Version(WireStamp),
    /// Its newest event has this revision.
    Revision(u64),
}

/// What happens to the key of a step.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum StepOperation {
    /// Nothing. The step must have a condition.
    Check,
    /// Its newest event is returned.
    Read,
    /// It gets these events, of which there is at least one.
    Write(List<NewEvent>),
    /// Its value is updated. The update has no version: that is the step's condition.
    Update(UpdateRequest),
}

/// What a step has done.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum StepOutcome {
    /// The check held.
    Checked {
        /// The stamp of the key's newest event, if it is known.
        newest: Option<WireStamp>,
    },
    /// The key's newest event, which may be a delete.
    Read(Option<Version>),
    /// The step has written.
    Written {
        /// The stamp of its last event.
        stamp: WireStamp,
        /// The revision of that event. The answer to a retry lacks it once the history has dropped
        /// the event.
        revision: Option<u64>,
        /// The new value of an update. The answer to a retry lacks it likewise.
        value: Option<Blob>,
    },
    /// The step has happened, but retention or an erasure has removed what the answer would say.
    NotKept,
}

/// Why a step has refused its transaction.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum StepRefusal {
    /// The step's condition does not hold.
    Conflict {
        /// The stamp of the key's newest event, if it has one.
        newest: Option<WireStamp>,
    },
    /// The update does not apply to the value, or the values that the steps return are too large.
    Rejected(Rejected),
    /// Only between nodes: the result of the update does not fit the schema. A client gets an error.
    Unfit(Box<crate::Violation>),
}

impl TransactionStep {
    /// Its share of [`TRANSACTION_BYTES_MAX`]. The key counts once for each event.
    pub fn size(&self) -> usize {
        let key = self.key.len();
        match &self.operation {
            StepOperation::Check | StepOperation::Read => key,
            StepOperation::Write(events) => {
                events.iter().map(|it| key + it.attributes.len() + it.payload.len()).sum()
            }
            StepOperation::Update(update) => key + update.size(),
        }
    }

    /// The number of events that it writes.
    pub fn events(&self) -> usize {
        match &self.operation {
            StepOperation::Check | StepOperation::Read => 0,
            StepOperation::Write(events) => events.len(),
            StepOperation::Update(_) => 1,
        }
    }
}

impl StepOutcome {
    /// The stamp of the newest event that the step has seen or written.
    pub fn stamp(&self) -> Option<WireStamp> {
        match self {
            Self::Checked { newest } => *newest,
            Self::Read(version) => version.as_ref().map(|it| it.stamp),
            Self::Written { stamp, .. } => Some(*stamp),
            Self::NotKept => None,
        }
    }

    /// Bytes of the value that it has.
    pub fn size(&self) -> usize {
        match self {
            Self::Read(version) => version.as_ref().map_or(0, |it| it.payload.len()),
            Self::Written { value, .. } => value.as_ref().map_or(0, |it| it.len()),
            Self::Checked { .. } | Self::NotKept => 0,
        }
    }
}
