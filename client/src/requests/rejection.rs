//! [`UpdateError`] and [`Rejection`]: why an update has failed.

use starling_wire::{ErrorCode, Operator, Rejected, RejectionReason, UpdateStep};

use crate::error::ClientError;

/// Why an [`Update`](crate::Update) failed. The `?` operator converts it into a [`ClientError`].
#[derive(Debug, thiserror::Error)]
pub enum UpdateError {
    /// The update cannot be applied to the current value. Nothing was written, and nothing will be.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The request failed for a reason that can affect any write.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// Why an update cannot be applied to a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}; nothing was changed")]
pub struct Rejection {
    /// The cause.
    pub reason: RejectionReason,
    /// The field that caused the rejection, as the update named it; `None` if the cause is the
    /// whole value.
    pub field: Option<String>,
    problem: String,
}

impl Rejection {
    pub(super) fn new(Rejected { reason, step }: Rejected, steps: &[UpdateStep]) -> Self {
        let step = step.and_then(|at| steps.get(usize::from(at))).filter(|it| !it.field.is_empty());
        let field = step.map(|it| it.field.0.clone());
        let subject = field.as_ref().map_or("the value".to_owned(), |it| format!("field {it:?}"));
        let operand = step.map_or_default(|it| excerpt(&it.operand));
        let is_negated = step.is_some_and(|it| it.operator == Operator::IfNotEqual);
        let problem = match reason {
            RejectionReason::NoValue => "the key has no value".to_owned(),
            RejectionReason::NotJson => "the value is not JSON".to_owned(),
            RejectionReason::NotObject if field.is_some() => format!("{subject} is not within an object"),
            RejectionReason::NotObject => "the value is not a JSON object".to_owned(),
            RejectionReason::NotNumber => format!("{subject} is not a number"),
            RejectionReason::NotArray => format!("{subject} is not an array"),
            RejectionReason::ConditionFailed if is_negated => format!("{subject} is {operand}"),
            RejectionReason::ConditionFailed => format!("{subject} is not {operand}"),
            RejectionReason::Overflow => format!("{subject} would have more than 38 digits"),
            RejectionReason::BelowMinimum => format!("{subject} would be less than {operand}"),
            RejectionReason::AboveMaximum => format!("{subject} would be greater than {operand}"),
            RejectionReason::TooLarge => "the value is too large for an update, or would be: the limit is 1 MiB, or limits.payload_size_max, and 65,502 bytes of headers".to_owned(),
            _ => format!("{subject} cannot be updated"),
        };
        Self { reason, field, problem }
    }

    /// As [`Self::new`], for a step of a transaction. That has a further limit, which also reads can pass.
    pub(super) fn in_transaction(rejected: Rejected, steps: &[UpdateStep]) -> Self {
        let mut rejection = Self::new(rejected, steps);
        if rejected.reason == RejectionReason::TooLarge {
            "the values that a transaction reads and updates may take 1 MiB together, and each must fit limits.payload_size_max".clone_into(&mut rejection.problem);
        }
        rejection
    }
}

/// The beginning of an operand, for a message.
fn excerpt(operand: &[u8]) -> String {
    const SHOWN_MAX: usize = 100;
    let shown = String::from_utf8_lossy(&operand[..operand.len().min(SHOWN_MAX)]);
    let shown = shown.replace(char::is_control, " ");
    if SHOWN_MAX < operand.len() { shown + ".." } else { shown }
}

impl From<UpdateError> for ClientError {
    fn from(error: UpdateError) -> Self {
        match error {
            UpdateError::Rejected(rejection) => {
                Self::refused(ErrorCode::OutOfBounds, rejection.to_string())
            }
            UpdateError::Client(error) => error,
        }
    }
}
