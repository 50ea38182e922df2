//! Updates: changes to a JSON value, which the cut of its partition applies.

use bincode::{BorrowDecode, Encode};
use starling_event::Operator;

use crate::codec::{Blob, List, Text, WireAttributes, WireStamp};

/// What an update does.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct UpdateRequest {
    /// At most [`crate::UPDATE_STEPS_MAX`].
    pub steps: List<UpdateStep>,
    /// Those of the value if it is new. Otherwise only a time to live counts.
    pub attributes: WireAttributes,
    /// If set, the stamp that the key's newest event must have.
    pub version: Option<WireStamp>,
}

/// A change or a bound.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct UpdateStep {
    /// What it does.
    pub operator: Operator,
    /// Names with dots between them, or a JSON pointer. Empty if the step is about the whole value.
    pub field: Text,
    /// A merge patch or a number, as JSON.
    pub operand: Blob,
}

impl UpdateRequest {
    /// Bytes of its attributes, fields and operands.
    pub fn size(&self) -> usize {
        self.attributes.len()
            + self.steps.iter().map(|it| it.field.len() + it.operand.len()).sum::<usize>()
    }
}
