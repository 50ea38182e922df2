//! [`Conditions`]: the conditions of updates, used to select rows and jobs.

use std::fmt::{self, Display};

use bincode::{BorrowDecode, Encode};
use bytes::Bytes;
use starling_event::Operator;

use crate::UpdateStep;
use crate::codec::{Blob, List};

/// The most bytes of fields and operands in the conditions of a read, or in the filter of a queue.
pub const CONDITIONS_BYTES_MAX: usize = 4 << 10;

/// Conditions on the fields of a JSON value, all of which must hold. Fields are named as in updates.
///
/// A missing field counts as `null`. A value that is no JSON object has no fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[must_use]
pub struct Conditions(List<UpdateStep>);

impl Conditions {
    /// No conditions, which every value meets.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requires that a field has this JSON value, such as `7`, `null` or `"paid"` with its quotes.
    pub fn if_equal(self, field: &str, json: impl Into<Bytes>) -> Self {
        self.with(Operator::IfEqual, field, json.into())
    }

    /// Requires that a field has another JSON value than this one.
    pub fn if_not_equal(self, field: &str, json: impl Into<Bytes>) -> Self {
        self.with(Operator::IfNotEqual, field, json.into())
    }

    /// Requires that a field is a number, and at least this one.
    pub fn min(self, field: &str, least: impl Display) -> Self {
        self.with(Operator::Min, field, least.to_string().into())
    }

    /// Requires that a field is a number, and at most this one.
    pub fn max(self, field: &str, most: impl Display) -> Self {
        self.with(Operator::Max, field, most.to_string().into())
    }

    /// Whether there are no conditions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a condition. They are kept sorted, so that the order of the calls makes no difference.
    #[doc(hidden)] // for nodes
    pub fn with(mut self, operator: Operator, field: &str, operand: Bytes) -> Self {
        self.0.0.push(UpdateStep { operator, field: field.into(), operand: Blob(operand) });
        self.0.0.sort_by_cached_key(|step| (step.operator as u8, step.field.clone()));
        self
    }

    /// The operator, the field and the operand of each condition.
    #[doc(hidden)] // for nodes
    pub fn iter(&self) -> impl Iterator<Item = (Operator, &str, &[u8])> {
        self.0.iter().map(|step| (step.operator, step.field.as_str(), &step.operand[..]))
    }

    /// Their share of [`CONDITIONS_BYTES_MAX`].
    #[doc(hidden)] // for nodes
    #[must_use]
    pub fn size(&self) -> usize {
        self.iter().map(|(_, field, operand)| field.len() + operand.len()).sum()
    }
}

impl Display for Conditions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, (operator, field, operand)) in self.iter().enumerate() {
            let sign = match operator {
                Operator::IfNotEqual => "!=",
                Operator::Min => ">=",
                Operator::Max => "<=",
                _ => "=",
            };
            let and = if place == 0 { "" } else { " and " };
            write!(f, "{and}{field} {sign} {}", String::from_utf8_lossy(operand))?;
        }
        Ok(())
    }
}
