//! Due times as nodes take them.

use std::time::{Duration, SystemTime};

use starling_wire::{Attributes, DueTime, ErrorCode, TTL_MS_MAX};

use crate::error::ClientError;
use crate::ttl::milliseconds;

pub(crate) fn after(delay: Duration) -> DueTime {
    DueTime::After(milliseconds(delay))
}

/// A time before 1970 counts as 1970.
pub(crate) fn at(time: SystemTime) -> DueTime {
    DueTime::at(milliseconds(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()))
}

/// Gives a put this due time, instead of any that its headers name.
pub(crate) fn set(attributes: &mut Attributes, due: DueTime) -> Result<(), ClientError> {
    if matches!(due, DueTime::After(delay_ms) if TTL_MS_MAX < delay_ms) {
        let problem = "a value is due at most 36500d after its write";
        return Err(ClientError::refused(ErrorCode::OutOfBounds, problem));
    }
    due.set(attributes);
    Ok(())
}

/// The time that is this many milliseconds after the Unix epoch.
pub(crate) fn time_of(ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms)).unwrap_or(SystemTime::UNIX_EPOCH)
}
