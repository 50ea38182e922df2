//! The formats of strings that are checked. All other formats are ignored, as the standard allows.
//!
//! The checks accept whatever Pydantic and Zod write under these names, which is more than the
//! standard's grammars do. In particular, a time needs no offset and no seconds.

use std::net::{Ipv4Addr, Ipv6Addr};

type Check = fn(&str) -> bool;

pub(crate) const CHECKED: [(&str, Check); 8] = [
    ("date", is_date),
    ("time", is_time),
    ("date-time", is_date_time),
    ("uuid", |text| has_layout(text, "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx")),
    ("email", is_email),
    ("uri", has_scheme),
    ("ipv4", |text| text.parse::<Ipv4Addr>().is_ok()),
    ("ipv6", |text| text.parse::<Ipv6Addr>().is_ok()),
];

pub(crate) fn is_checked(format: &str) -> bool {
    CHECKED.iter().any(|(name, _)| *name == format)
}

/// The format that is checked and that this one is a misspelling of.
pub(crate) fn meant_by(format: &str) -> Option<&'static str> {
    let mut names = CHECKED.into_iter().map(|(name, _)| name);
    names.find(|name| *name != format && crate::keywords::is_misspelling(format, name))
}

/// In the layout, `0` stands for a decimal digit and `x` for a hexadecimal one.
fn has_layout(text: &str, layout: &str) -> bool {
    let matches = |(byte, wanted): (u8, u8)| match wanted {
        b'0' => byte.is_ascii_digit(),
        b'x' => byte.is_ascii_hexdigit(),
        _ => byte == wanted,
    };
    text.len() == layout.len() && text.bytes().zip(layout.bytes()).all(matches)
}

pub(crate) fn is_date(text: &str) -> bool {
    if !has_layout(text, "0000-00-00") {
        return false;
    }
    let number = |from: usize, to: usize| text[from..to].parse::<u32>().unwrap_or_default();
    let (year, month, day) = (number(0, 4), number(5, 7), number(8, 10));
    let is_leap_year = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let days = match month {
        2 => 28 + u32::from(is_leap_year),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    };
    (1..=12).contains(&month) && (1..=days).contains(&day)
}

fn is_time(text: &str) -> bool {
    let (time, offset) = text.split_at(text.find(['Z', 'z', '+', '-']).unwrap_or(text.len()));
    let (clock, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let is_clock = |clock: &str| {
        (has_layout(clock, "00:00") || has_layout(clock, "00:00:00"))
            && clock.split(':').zip(["23", "59", "60"]).all(|(part, most)| part <= most)
    };
    let is_offset = matches!(offset, "" | "Z" | "z")
        || offset
            .strip_prefix(['+', '-'])
            .is_some_and(|it| is_clock(it) || has_layout(it, "0000") || has_layout(it, "00"));
    let is_fraction = !fraction.is_empty() && fraction.bytes().all(|it| it.is_ascii_digit());
    is_clock(clock) && is_fraction && is_offset
}

pub(crate) fn is_date_time(text: &str) -> bool {
    text.split_once(['T', 't', ' ']).is_some_and(|(date, time)| is_date(date) && is_time(time))
}

fn is_email(text: &str) -> bool {
    text.split_once('@').is_some_and(|(user, domain)| {
        let is_domain = domain.split('.').all(|label| !label.is_empty()) && !domain.contains('@');
        !user.is_empty() && is_domain && !text.contains(char::is_whitespace)
    })
}

fn has_scheme(text: &str) -> bool {
    text.split_once(':').is_some_and(|(scheme, _)| {
        scheme.starts_with(|it: char| it.is_ascii_alphabetic())
            && scheme.bytes().all(|it| it.is_ascii_alphanumeric() || b"+-.".contains(&it))
    })
}
