//! The terms of an update that clients, nodes and storage share.

use bincode::{Decode, Encode};

/// Most steps in an update.
pub const UPDATE_STEPS_MAX: usize = 128;

/// What a step of an update does. The protocols number the variants in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Operator {
    /// Applies a merge patch (RFC 7396).
    Merge,
    /// Adds to a field.
    Add,
    /// Requires that a field is at least this afterwards.
    Min,
    /// Requires that a field is at most this afterwards.
    Max,
    /// Requires that the key has a value.
    Exists,
    /// Requires that a field has this value beforehand. A missing field counts as `null`.
    IfEqual,
    /// Requires that a field has another value beforehand.
    IfNotEqual,
    /// Adds the elements of an array at the end of the array in a field.
    Append,
    /// The same for the elements that the field does not have yet.
    Include,
    /// Removes all elements that equal one of these from the array in a field.
    Remove,
    /// Applies a merge patch before all other changes, if the key has no value.
    Initial,
    /// Limits the update's time to live to a key that has no value.
    InitialTtl,
}

impl Operator {
    /// By number.
    pub const ALL: [Self; 12] = [
        Self::Merge,
        Self::Add,
        Self::Min,
        Self::Max,
        Self::Exists,
        Self::IfEqual,
        Self::IfNotEqual,
        Self::Append,
        Self::Include,
        Self::Remove,
        Self::Initial,
        Self::InitialTtl,
    ];

    /// Whether nodes of data format 4 know this operator.
    pub fn is_basic(self) -> bool {
        matches!(self, Self::Merge | Self::Add | Self::Min | Self::Max | Self::Exists)
    }
}

/// Why a value cannot be updated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub enum RejectionReason {
    /// The key has no value, and the update requires one.
    NoValue,
    /// The value is not JSON.
    NotJson,
    /// The value, or something on the way to the field, is not an object.
    NotObject,
    /// The field is not a number.
    NotNumber,
    /// The sum would have more than 38 digits, even if it is rounded to 18 decimals.
    Overflow,
    /// The field would be less than its minimum.
    BelowMinimum,
    /// The field would be greater than its maximum.
    AboveMaximum,
    /// The value or its headers are too large, before the update or after it.
    TooLarge,
    /// A condition on the value of a field does not hold.
    ConditionFailed,
    /// The field is not an array.
    NotArray,
}

/// An update that has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Rejected {
    /// Why.
    pub reason: RejectionReason,
    /// The step that failed, if one is to blame.
    pub step: Option<u8>,
}

impl From<RejectionReason> for Rejected {
    fn from(reason: RejectionReason) -> Self {
        Self { reason, step: None }
    }
}
