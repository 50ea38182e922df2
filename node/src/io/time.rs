//! The only place in the node that reads clocks.
//!
//! Invariants:
//!
//! - Monotonic time starts when the clock is created and never goes back; copies of a clock agree.
//! - The wall clock is passed on as the system reports it: it may jump, which the core expects.
//! - A test can [move both clocks forward](move_ahead), as if that much time had passed.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::SignedDuration;
use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::Pieces;
use starling_core::types::{Instant, Now};

/// Whether a node of this process has the setting `clock.movable`.
static IS_MOVABLE: AtomicBool = AtomicBool::new(false);
/// How far a test has moved the clocks forward, in milliseconds.
static AHEAD_MS: AtomicU64 = AtomicU64::new(0);

/// Lets tests move the clocks of this process.
pub(crate) fn make_movable() {
    IS_MOVABLE.store(true, Ordering::Relaxed);
}

pub(crate) fn is_movable() -> bool {
    IS_MOVABLE.load(Ordering::Relaxed)
}

/// Sets both clocks this far ahead of the system's, unless they are further ahead already.
pub(crate) fn move_ahead(total: Duration) {
    AHEAD_MS.fetch_max(u64::try_from(total.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
}

pub(crate) fn ahead_ms() -> u64 {
    AHEAD_MS.load(Ordering::Relaxed)
}

/// Both clocks of this process.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: std::time::Instant,
    /// How far the clocks had been moved by then.
    ahead_at_origin_ms: u64,
}

impl Clock {
    /// Starts a clock, whose monotonic time begins now.
    #[expect(clippy::disallowed_methods, reason = "this is where the node reads the clock")]
    pub fn start() -> Self {
        Self { origin: std::time::Instant::now(), ahead_at_origin_ms: ahead_ms() }
    }

    /// Both clocks.
    pub fn now(&self) -> Now {
        // With only one of the clocks moved, the core would see a jump.
        let ahead_ms = ahead_ms();
        Now { mono: self.mono_ahead(ahead_ms), wall_ms: system_ms().saturating_add(ahead_ms) }
    }

    /// The monotonic clock.
    pub fn mono(&self) -> Instant {
        self.mono_ahead(ahead_ms())
    }

    fn mono_ahead(&self, ahead_ms: u64) -> Instant {
        let elapsed = self.origin.elapsed().as_micros();
        Instant(u64::try_from(elapsed).unwrap_or(u64::MAX))
            .plus_ms(ahead_ms.saturating_sub(self.ahead_at_origin_ms))
    }

    /// Time left until `when`; zero if it has passed.
    pub fn until(&self, when: Instant) -> Duration {
        Duration::from_micros(when.0.saturating_sub(self.mono().0))
    }
}

/// Time since the first call.
pub(crate) fn uptime() -> Duration {
    static CLOCK: LazyLock<Clock> = LazyLock::new(Clock::start);
    CLOCK.origin.elapsed()
}

/// Milliseconds since the Unix epoch; 0 before it.
pub fn wall_ms() -> u64 {
    system_ms().saturating_add(ahead_ms())
}

#[expect(clippy::disallowed_methods, reason = "this is where the node reads the clock")]
fn system_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Seconds since the Unix epoch, for certificates. Moving the clocks does not make those expire.
pub fn wall_s() -> u64 {
    system_ms() / 1000
}

/// Times are counted from this with [`DateTime`], because jiff's `Timestamp` ends a day before the
/// year 9999 does.
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Milliseconds since the Unix epoch as `2018-02-01T02:16:39.650Z`. Times beyond the year 9999,
/// which a node may send, are formatted as plain numbers.
pub fn utc(ms: u64) -> String {
    match EPOCH.checked_add(Duration::from_millis(ms)) {
        Ok(time) => format!("{time:.3}Z"),
        Err(_) => format!("{ms} ms"),
    }
}

/// The reverse of [`utc`], also for other zones; `None` if the text is not a time since 1970.
pub fn parse_utc(text: &str) -> Option<u64> {
    match text.strip_suffix(" ms") {
        Some(ms) => ms.parse().ok(),
        None => u64::try_from(parse_time(text)?.as_millis()).ok(),
    }
}

/// The time from the Unix epoch to a date or a time in the form of ISO 8601. Without an offset it is
/// UTC.
pub(crate) fn parse_time(text: &str) -> Option<SignedDuration> {
    // A number is more likely seconds or milliseconds than a date without dashes.
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let text = tidied(text);
    let pieces = Pieces::parse(&text).ok()?;
    let offset_s = match pieces.to_numeric_offset() {
        Some(offset) => offset.seconds(),
        // The name of a zone is not enough: some of its times happen twice a year.
        None if pieces.time_zone_annotation().is_some() => return None,
        None => 0,
    };
    let time = pieces.date().to_datetime(pieces.time().unwrap_or(Time::midnight()));
    Some(time.duration_since(EPOCH) - SignedDuration::from_secs(offset_s.into()))
}

/// Without what other programs print beyond the standard: a space before the offset, `UTC`, and
/// digits below nanoseconds.
fn tidied(text: &str) -> String {
    let text = text.to_ascii_uppercase().replace(" +", "+").replace(" -", "-");
    let text = text.replace(" UTC", "Z").replace(" GMT", "Z");
    let Some((whole, rest)) = text.split_once('.') else { return text };
    let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
    format!("{whole}.{:0<9.9}{}", &rest[..digits], &rest[digits..])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first millisecond of the year 10000.
    const CALENDAR_END_MS: u64 = 253_402_300_800_000;

    #[test]
    fn dates_are_the_calendars() {
        assert_eq!(utc(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(utc(1_517_451_399_650), "2018-02-01T02:16:39.650Z");
        assert_eq!(utc(CALENDAR_END_MS - 1), "9999-12-31T23:59:59.999Z");
        for ms in [CALENDAR_END_MS, (1 << 48) - 1, u64::MAX] {
            assert_eq!(utc(ms), format!("{ms} ms"));
        }
    }

    #[test]
    fn times_are_read_as_they_are_shown() {
        for ms in [0, 1_517_451_399_650, CALENDAR_END_MS - 1, CALENDAR_END_MS, u64::MAX] {
            assert_eq!(parse_utc(&utc(ms)), Some(ms));
        }
        assert_eq!(parse_utc("1970-01-01T02:00:00.005+02:00"), Some(5));
        for text in ["", "5", " ms", "-1 ms", "yesterday"] {
            assert_eq!(parse_utc(text), None, "{text}");
        }
    }
}
