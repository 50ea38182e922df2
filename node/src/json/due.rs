//! Due times, as requests and the command line name them.

use std::time::Duration;

use starling_wire::{DueTime, TTL_MS_MAX};

use crate::io::time::parse_time;
use crate::units::{UnitError, duration};

/// Reads a due time: a [`duration`] from now, a time in the form of ISO 8601, or `now`.
///
/// # Errors
/// [`UnitError`].
pub fn parse(text: &str) -> Result<DueTime, UnitError> {
    let text = text.trim();
    if let Some(time) = parse_time(text) {
        return Ok(DueTime::at(u64::try_from(time.as_millis()).unwrap_or(0)));
    }
    let delay = match duration(text) {
        _ if text.eq_ignore_ascii_case("now") => Duration::ZERO,
        // 09:00:00 is a duration too, but here it is more likely a time of day.
        _ if text.contains(':') => return Err(UnitError::Due),
        Err(UnitError::Duration) => return Err(UnitError::Due),
        other => other?,
    };
    let delay_ms = u64::try_from(delay.as_nanos().div_ceil(1_000_000)).ok();
    delay_ms.filter(|ms| *ms <= TTL_MS_MAX).map(DueTime::After).ok_or(UnitError::Due)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_due_time_is_a_delay_or_a_time() {
        assert_eq!(parse("1h 30min"), Ok(DueTime::After(5_400_000)));
        assert_eq!(parse("now"), Ok(DueTime::After(0)));
        assert_eq!(parse("1970-01-01T02:00:05+02:00"), Ok(DueTime::at(5000)));
        for text in ["", "tomorrow", "-1s", "36501d", "09:00:00", "1700000000", "forever"] {
            assert_eq!(parse(text), Err(UnitError::Due), "{text}");
        }
    }
}
