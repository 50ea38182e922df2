//! [`IfDiffers`]: what happens when a write repeats the id of a different one.

use starling_wire::{
    ErrorCode, REQUEST_ID_REUSED, RequestId, TRANSACTION_ID_PARTLY_USED, TRANSACTION_ID_REUSED,
};

use super::refuse;
use crate::error::ClientError;

const DIFFERS: &str = "the request id was used for a different write, so this one was not carried out: give each write its own id";

/// What happens if an earlier write had the same request id and key, but another value, other
/// headers or another patch. The later write is never carried out.
///
/// Conditions are not compared. A difference goes unnoticed if the earlier value is erased or no
/// longer kept, and may go unnoticed before data format 5 (G11 in `GUARANTEES.md`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum IfDiffers {
    /// Log a warning, and return the result of the earlier write.
    #[default]
    Warn,
    /// Fail with an error for which [`ClientError::is_id_reused`] is true.
    Fail,
    /// Return the result of the earlier write. For programs that look at its field `differs`.
    Accept,
}

impl IfDiffers {
    pub(super) fn check(
        self,
        differs: bool,
        keyspace: &str,
        request: RequestId,
    ) -> Result<(), ClientError> {
        match self {
            Self::Fail if differs => return refuse(ErrorCode::Malformed, DIFFERS),
            Self::Warn if differs => tracing::warn!(keyspace, ?request, "{DIFFERS}"),
            Self::Warn | Self::Fail | Self::Accept => {}
        }
        Ok(())
    }
}

impl ClientError {
    /// Whether the write was refused because a different write has used its request id. See
    /// [`IfDiffers`] and [`Append::repeating`](crate::Append::repeating).
    pub fn is_id_reused(&self) -> bool {
        let Self::Refused(error) = self else { return false };
        [DIFFERS, REQUEST_ID_REUSED, TRANSACTION_ID_PARTLY_USED, TRANSACTION_ID_REUSED]
            .contains(&error.message.as_str())
    }
}
