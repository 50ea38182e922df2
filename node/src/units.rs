//! Durations and sizes as people write them, the same in flags, settings and HTTP.
//!
//! Invariants:
//!
//! - Units have any letter case. The exception is `M`, which is a month, while `m` is a minute.
//! - Units have fixed lengths: a day has 24 hours, a month 30.44 days, and a year 365.25 days.
//! - What people write for two different amounts is refused. Where earlier releases have settled the
//!   meaning, it stays, and [`duration_remark`] or [`size_remark`] says what it is.

use std::time::Duration;

use bytesize::ByteSize;
use jiff::fmt::friendly::SpanParser;
use jiff::{SignedDuration, Span, SpanRelativeTo};
use starling_wire::{TTL_MS_MAX, Ttl};

const DAY_S: u64 = 24 * 60 * 60;
const MONTH_S: u64 = 2_630_016;
const YEAR_S: u64 = 31_557_600;
const SECOND_NS: u128 = 1_000_000_000;
const POINT: &str = "the point begins a fraction";

/// The text is not a duration or a size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// It is not a duration.
    #[error("expected a duration with a unit, such as 500ms, 10s, 5min, 1h 30min or 30d")]
    Duration,
    /// Its comma may separate thousands, or begin a fraction.
    #[error(
        "the comma can make it {} or {}: write the number without a comma",
        duration_text(*.0),
        duration_text(*.1)
    )]
    TwoDurations(Duration, Duration),
    /// The same for a size.
    #[error("the comma can make it {0} or {1} bytes: write the number without a comma")]
    TwoSizes(u64, u64),
    /// It is in capitals, or its `M` or `m` stands where the other one would.
    #[error("M can be minutes or months: write min or months")]
    MinutesOrMonths,
    /// It would have to be rounded.
    #[error("expected a whole number of milliseconds")]
    Fraction,
    /// It is not a time to live.
    #[error("expected a time to live from 1ms to 36500d, such as 30m, or forever")]
    Ttl,
    /// It is not a due time.
    #[error(
        "expected a delay of at most 36500d, such as 30m, or a time such as 2030-01-31T09:00:00Z"
    )]
    Due,
    /// It is not a size.
    #[error("expected a number of bytes, or a size such as 500kB, 64MiB or 10GiB")]
    Size,
}

/// Reads `10s`, `1.5 hours`, `1h 30min`, `01:30:00` or `PT1H30M`.
///
/// # Errors
/// [`UnitError`]; a duration is never negative.
pub fn duration(text: &str) -> Result<Duration, UnitError> {
    let text = text.trim();
    if let Some((whole, fraction)) = two_readings(text, ',', read_duration) {
        return Err(UnitError::TwoDurations(whole, fraction));
    }
    if !text.starts_with(['P', 'p']) && has_doubtful_m(&terms(text)) {
        return Err(UnitError::MinutesOrMonths);
    }
    read_duration(text).ok_or(UnitError::Duration)
}

/// How a [`duration`] is read, if its writer may have meant another: `6M`, or `86.400s`.
pub fn duration_remark(text: &str) -> Option<String> {
    let read = duration_text(duration(text).ok()?);
    // In ISO 8601, minutes come after the T.
    let mut units = terms(text).into_iter().map(|it| it.1).take_while(|it| !it.ends_with('T'));
    if units.any(|unit| unit == "M") {
        return Some(format!("{read}: M is months, and min is minutes"));
    }
    two_readings(text, '.', read_duration).map(|_| format!("{read}: {POINT}"))
}

/// The amounts if `mark` separates thousands and if it begins a fraction, where it can do both.
fn two_readings<T>(text: &str, mark: char, read: fn(&str) -> Option<T>) -> Option<(T, T)> {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let mut splits = text.match_indices(mark).map(|(at, _)| (&text[..at], &text[at + 1..]));
    let (before, after) = splits.find(|(before, after)| {
        let whole = &before[before.trim_end_matches(is_digit).len()..];
        whole.starts_with(|first| matches!(first, '1'..='9'))
            && after.len() - after.trim_start_matches(is_digit).len() == 3
    })?;
    read(&format!("{before}{after}")).zip(read(&format!("{before}.{after}")))
}

/// Whether minutes may be meant for months, or months for minutes: `1H30M`, `1h30M` or `1y6m`.
fn has_doubtful_m(terms: &[(&str, &str)]) -> bool {
    let has_capitals = terms.iter().any(|(_, unit)| *unit != "M" && unit.to_lowercase() != *unit);
    let is_misplaced = |pair: &[(&str, &str)]| match (pair[0].1, pair[1].1) {
        (before, "M") => before.starts_with('h'),
        ("M", after) => after.starts_with('s'),
        (before, "m") => before.starts_with(['y', 'Y']),
        _ => false,
    };
    (has_capitals && terms.iter().any(|(_, unit)| *unit == "M"))
        || terms.windows(2).any(is_misplaced)
}

fn read_duration(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let terms = terms(text);
    // Term by term, because jiff wants the largest unit first and no fraction of a day.
    let add = |sum: Duration, &(number, unit): &(&str, &str)| sum.checked_add(term(number, unit)?);
    let sum = terms.iter().try_fold(Duration::ZERO, add).filter(|_| !terms.is_empty());
    sum.or_else(|| length(text.parse().ok()?))
}

/// Splits a text into numbers, each with the letters that follow it.
fn terms(mut text: &str) -> Vec<(&str, &str)> {
    let mut terms = Vec::new();
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let unit_size = rest.find(|letter: char| !letter.is_alphabetic()).unwrap_or(rest.len());
        terms.push((number, &rest[..unit_size]));
        text = &rest[unit_size..];
    }
    terms
}

fn term(number: &str, unit: &str) -> Option<Duration> {
    let unit = if unit == "M" { "mo".to_owned() } else { unit.to_lowercase() };
    let one = length(SpanParser::new().parse_span(format!("1{unit}")).ok()?)?;
    // Spaces may separate thousands, but `1 30m` is not 130 minutes.
    if number.split_whitespace().skip(1).any(|group| group.find('.').unwrap_or(group.len()) != 3) {
        return None;
    }
    let number: String = number.split_whitespace().collect();
    if !number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return None;
    }
    let count = SpanParser::new().parse_unsigned_duration(format!("{number}s")).ok()?;
    let ns = count.as_nanos().checked_mul(one.as_nanos())? / SECOND_NS;
    Some(Duration::new((ns / SECOND_NS).try_into().ok()?, (ns % SECOND_NS).try_into().ok()?))
}

fn length(span: Span) -> Option<Duration> {
    let years = u64::try_from(span.get_years()).ok()?;
    let months = u64::try_from(span.get_months()).ok()?;
    let rest = span.years(0).months(0).to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    Some(Duration::try_from(rest).ok()? + Duration::from_secs(years * YEAR_S + months * MONTH_S))
}

/// A [`duration`] in milliseconds.
///
/// # Errors
/// [`UnitError`].
pub fn milliseconds(text: &str) -> Result<u64, UnitError> {
    let duration = duration(text)?;
    if !duration.subsec_nanos().is_multiple_of(1_000_000) {
        return Err(UnitError::Fraction);
    }
    Ok(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// Reads a time to live: a [`duration`], or `forever`.
///
/// # Errors
/// [`UnitError`].
pub fn ttl(text: &str) -> Result<Ttl, UnitError> {
    match milliseconds(text) {
        Ok(ms @ 1..=TTL_MS_MAX) => Ok(Ttl::Ms(ms)),
        _ if text.trim().eq_ignore_ascii_case("forever") => Ok(Ttl::Forever),
        Ok(_) | Err(UnitError::Duration) => Err(UnitError::Ttl),
        Err(error) => Err(error),
    }
}

/// The length of a time to live; `None` if it has no end.
pub fn ttl_length(ttl: Ttl) -> Option<Duration> {
    ttl.deadline_ms(0).map(Duration::from_millis)
}

/// A duration for people, in a form that [`duration`] reads: `2days 3h 5m`.
pub fn duration_text(duration: Duration) -> String {
    let days = duration.as_secs() / DAY_S;
    let rest = duration.saturating_sub(Duration::from_secs(days * DAY_S));
    let rest = SignedDuration::try_from(rest).expect("it is less than a day");
    let plural = if days == 1 { "" } else { "s" };
    match (days, rest.is_zero()) {
        (0, _) => format!("{rest:#}"),
        (_, true) => format!("{days}day{plural}"),
        (_, false) => format!("{days}day{plural} {rest:#}"),
    }
}

/// Reads a number of bytes, or a size such as `64MiB` or `1.5 GB`.
///
/// # Errors
/// [`UnitError`], also for a fraction of a byte.
pub fn size(text: &str) -> Result<u64, UnitError> {
    if let Some((whole, fraction)) = two_readings(text, ',', read_size) {
        return Err(UnitError::TwoSizes(whole, fraction));
    }
    read_size(text).ok_or(UnitError::Size)
}

/// How a [`size`] is read, if its writer may have meant another: `1.500MB`.
pub fn size_remark(text: &str) -> Option<String> {
    two_readings(text, '.', read_size).map(|(_, read)| format!("{read} bytes: {POINT}"))
}

fn read_size(text: &str) -> Option<u64> {
    let text = text.trim();
    // Bytes have no fractions, and who writes 64.000 does not mean 64.
    if let Some((_, fraction)) = text.trim_end_matches(['b', 'B', ' ']).split_once('.')
        && fraction.parse::<u64>().is_ok_and(|digits| digits != 0 || fraction.len() == 3)
    {
        return None;
    }
    let is_zero = !text.contains(|digit| matches!(digit, '1'..='9'));
    text.parse::<ByteSize>().ok().map(|size| size.0).filter(|size| *size > 0 || is_zero)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_of_earlier_releases_mean_what_they_meant() {
        let units = "nanos nsec ns usec us µs millis msec ms seconds second secs sec s minutes \
            minute min mins m hours hour hr hrs h days day d weeks week wk wks w months month M \
            years year yr yrs y";
        let mut compared = 0;
        for unit in units.split(' ') {
            for number in ["0", "1", "007", "90 ", " 1 000", "1000000", "1.5", "0.125", "2.50"] {
                for rest in ["", " ", "3h", " 1y 2s 2s", " 0.5d 1M"] {
                    let text = format!("{number}{unit}{rest}");
                    let Ok(earlier) = humantime::parse_duration(&text) else { continue };
                    assert_eq!(duration(&text), Ok(earlier), "{text}");
                    compared += 1;
                }
            }
        }
        assert!(1500 < compared, "{compared}");
        assert_eq!(duration("0"), Ok(Duration::ZERO));
    }

    #[test]
    fn durations_have_any_letter_case_and_the_forms_of_other_programs() {
        for text in ["90MIN", "1H 30Min", "1.5 Hours", "PT1H30M", "01:30:00", "1h, 30m"] {
            assert_eq!(milliseconds(text), Ok(5_400_000), "{text}");
        }
        assert_eq!(milliseconds("P1DT1S"), Ok(86_401_000));
        assert_eq!(duration("1H30M"), Err(UnitError::MinutesOrMonths));
        assert_eq!(milliseconds("0.4ms"), Err(UnitError::Fraction));
        for text in ["", "5", "h", "-5m", "-1y", "5m ago", "1h 5", "5 lightyears", "1e99s"] {
            assert_eq!(duration(text), Err(UnitError::Duration), "{text}");
        }
    }

    #[test]
    fn what_has_two_readings_is_refused_with_both() {
        let said = ttl("86,400s").unwrap_err().to_string();
        assert!(said.contains("1day or 1m 26s 400ms"), "{said}");
        for text in ["1,440 minutes", "1h 1,500ms", "1,000d", "PT3,600S"] {
            assert!(matches!(duration(text), Err(UnitError::TwoDurations(..))), "{text}");
        }
        for text in ["1h30M", "1 hour, 30M", "5M30s", "1y6m"] {
            assert_eq!(duration(text), Err(UnitError::MinutesOrMonths), "{text}");
        }
        for text in ["1 30m", "1,000,000ms"] {
            assert_eq!(duration(text), Err(UnitError::Duration), "{text}");
        }
        for (text, ms) in [("1,5s", 1500), ("0,250s", 250), ("86 400s", 86_400_000)] {
            assert_eq!(milliseconds(text), Ok(ms), "{text}");
        }
        assert_eq!(size("1,500kB"), Err(UnitError::TwoSizes(1_500_000, 1500)));
        for text in ["65.536", "64.000 B", "65,536"] {
            assert_eq!(size(text), Err(UnitError::Size), "{text}");
        }
    }

    #[test]
    fn what_may_surprise_gets_a_remark() {
        assert_eq!(duration("6M"), Ok(Duration::from_secs(6 * MONTH_S)));
        for (text, words) in [("6M", "182days"), ("P6M", "months"), ("86.400s", "1m 26s 400ms")] {
            assert!(duration_remark(text).unwrap().contains(words), "{text}");
        }
        for text in ["6m", "6months", "PT6M", "P1DT6M", "1.5h", "0.125s", "forever"] {
            assert_eq!(duration_remark(text), None, "{text}");
        }
        assert!(size_remark("1.500kB").unwrap().starts_with("1500 bytes"));
    }

    #[test]
    fn durations_are_read_as_they_are_shown() {
        for (ms, text) in
            [(0, "0s"), (300, "300ms"), (86_400_000, "1day"), (183_900_000, "2days 3h 5m")]
        {
            assert_eq!(duration_text(Duration::from_millis(ms)), text);
            assert_eq!(milliseconds(text), Ok(ms));
        }
    }

    #[test]
    fn sizes_have_units_in_any_letter_case() {
        for (text, bytes) in [("0", 0), (" 7 ", 7), ("64mib", 64 << 20), ("1.5 KB", 1500)] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in ["", "0.4", "0.4B", "-1", "1,5GB", "MiB"] {
            assert_eq!(size(text), Err(UnitError::Size), "{text}");
        }
    }
}
