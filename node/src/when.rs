//! [`When`]: a point in time as people write it, or an event's stamp.

use std::str::FromStr;

use starling_client::{HybridTime, NodeId, Stamp};

use crate::io::time::{parse_time, wall_ms};
use crate::units::{self, UnitError};

/// A stamp, or a millisecond of the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// One event.
    Stamp(Stamp),
    /// All events of a millisecond since the Unix epoch.
    Time(u64),
}

impl When {
    /// The first stamp that it covers, for the start of a range.
    pub fn first(self) -> Stamp {
        match self {
            Self::Stamp(stamp) => stamp,
            Self::Time(ms) => Stamp::new(HybridTime::new(ms, 0), NodeId(0)),
        }
    }

    /// The millisecond that it is in.
    pub fn time(self) -> std::time::SystemTime {
        std::time::UNIX_EPOCH + std::time::Duration::from_millis(self.first().time.physical_ms())
    }

    /// The last stamp that it covers, for the end of a range.
    pub fn last(self) -> Stamp {
        match self {
            Self::Stamp(stamp) => stamp,
            Self::Time(ms) => Stamp::new(HybridTime::new(ms, u16::MAX), NodeId(u64::MAX)),
        }
    }
}

/// The text is not a [`When`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseWhenError {
    /// It has none of the forms.
    #[error(
        "expected a stamp as printed by `history` (1517363399650.0@1), a time (2026-12-17T15:19:47Z, 2026-12-17T17:19:47+02:00, now), or an age (5m)"
    )]
    Form,
    /// It is an age that can be read in two ways.
    #[error(transparent)]
    Age(UnitError),
}

impl FromStr for When {
    type Err = ParseWhenError;

    /// Reads a stamp, a time, a date, `now`, or an age.
    fn from_str(text: &str) -> Result<Self, ParseWhenError> {
        parse(text, wall_ms())
    }
}

fn parse(text: &str, now_ms: u64) -> Result<When, ParseWhenError> {
    let text = text.trim();
    if let Ok(stamp) = text.parse() {
        return Ok(When::Stamp(stamp));
    }
    let ms = if let Some(time) = parse_time(text) {
        u64::try_from(time.as_millis()).unwrap_or(0)
    } else if text.eq_ignore_ascii_case("now") {
        now_ms
    } else if text.contains(':') {
        // 15:19:47 is a duration too, but here it is more likely a time of day.
        return Err(ParseWhenError::Form);
    } else {
        let age = units::duration(text.strip_suffix(" ago").unwrap_or(text));
        let age_ms = match age {
            Ok(age) => age.as_millis(),
            Err(UnitError::Duration) => return Err(ParseWhenError::Form),
            Err(error) => return Err(ParseWhenError::Age(error)),
        };
        now_ms.saturating_sub(u64::try_from(age_ms).unwrap_or(u64::MAX))
    };
    Ok(When::Time(ms.min(HybridTime::PHYSICAL_MS_MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_times_and_ages_are_read() {
        let now_ms = 1_797_521_000_000;
        let at = |text: &str| parse(text, now_ms);
        let stamp = Stamp::new(HybridTime::new(1_517_363_399_650, 3), NodeId(1));
        assert_eq!(at("1517363399650.3@1"), Ok(When::Stamp(stamp)));
        let day_ms = 1_797_465_600_000;
        let time_ms = day_ms + ((15 * 60 + 19) * 60 + 47) * 1000;
        for (text, ms) in [
            ("2026-12-17T15:19:47Z", time_ms),
            ("2026-12-17T15:19:47.250Z", time_ms + 250),
            ("2026-12-17 15:19:47", time_ms),
            ("2026-12-17T17:19:47+02:00", time_ms),
            ("2026-12-17T17:19:47.250+02:00", time_ms + 250),
            ("2026-12-17T09:49:47.250123456789-05:30", time_ms + 250),
            ("2026-12-17 17:19:47.25+02", time_ms + 250),
            ("2026-12-17 17:19:47 +0200", time_ms),
            ("2026-12-17 15:19:47 UTC", time_ms),
            ("2026-12-17t15:19:47z", time_ms),
            ("2026-12-17T16:19:47+01:00[Europe/Berlin]", time_ms),
            ("2026-12-17T15:19Z", time_ms - 47_000),
            ("2026-12-17", day_ms),
            ("1970-01-01T00:00:00+02:00", 0),
            ("5 MIN ago", now_ms - 300_000),
            ("PT5M", now_ms - 300_000),
            ("5m", now_ms - 300_000),
            ("1h 30min", now_ms - 5_400_000),
            ("0s", now_ms),
            ("now", now_ms),
            ("NOW", now_ms),
            ("100years", 0),
            ("9999-12-31T23:59:59Z", HybridTime::PHYSICAL_MS_MAX),
        ] {
            assert_eq!(at(text), Ok(When::Time(ms)), "{text}");
        }
        for text in [
            "",
            "yesterday",
            "5",
            "1517363399650",
            "20261217",
            "-5m",
            "15:19:47",
            "2026-12-17T15:19:47.250 02:00",
            "2026-12-17T15:19:47.250+ab:cd",
            "2026-12-17 15:19:47 CET",
            "2026-12-17T15:19:47[Europe/Berlin]",
        ] {
            assert_eq!(at(text), Err(ParseWhenError::Form), "{text}");
        }
        assert_eq!(at("1h30M ago"), Err(ParseWhenError::Age(UnitError::MinutesOrMonths)));
    }

    #[test]
    fn a_time_has_all_stamps_of_its_millisecond() {
        let time = When::Time(7);
        let inside = Stamp::new(HybridTime::new(7, 9), NodeId(4));
        assert!(time.first() < inside && inside < time.last());
        assert!(Stamp::new(HybridTime::new(6, u16::MAX), NodeId(u64::MAX)) < time.first());
        assert!(time.last() < Stamp::new(HybridTime::new(8, 0), NodeId(0)));
        assert_eq!((When::Stamp(inside).first(), When::Stamp(inside).last()), (inside, inside));
    }
}
