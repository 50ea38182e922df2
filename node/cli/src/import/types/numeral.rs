//! Reads numbers as spreadsheets write them: with a decimal point or comma, and separators of thousands.

use std::net::Ipv4Addr;

/// The character between the whole part of a number and its fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(in crate::import) enum DecimalMark {
    /// 1,234.5
    Point,
    /// 1.234,5
    Comma,
}

impl DecimalMark {
    /// As `--decimal-mark` takes it.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Point => "point",
            Self::Comma => "comma",
        }
    }

    pub(super) fn other(self) -> Self {
        match self {
            Self::Point => Self::Comma,
            Self::Comma => Self::Point,
        }
    }
}

/// Spreadsheets keep this many digits of a number, so a longer whole number is an id.
const DIGITS_MAX: usize = 15;
/// These separate thousands with either decimal mark.
const SEPARATORS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '\u{2019}'];

/// What the text of a cell means as a number. Each number is JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Numeral {
    /// The same with either mark.
    Plain(String),
    /// It is a number only with this mark.
    Marked(DecimalMark, String),
    /// It is one number with a decimal point, and another with a decimal comma.
    Ambiguous { point: String, comma: String },
}

impl Numeral {
    /// `None` if the text is no number, or has a leading zero, which a number would lose.
    pub(super) fn parse(text: &str) -> Option<Self> {
        Some(match (read(text, '.', ','), read(text, ',', '.')) {
            (Some(point), Some(comma)) if point == comma => Self::Plain(point),
            (Some(point), Some(comma)) => Self::Ambiguous { point, comma },
            (Some(point), None) => Self::Marked(DecimalMark::Point, point),
            (None, comma) => Self::Marked(DecimalMark::Comma, comma?),
        })
    }
}

/// Whether the text would be a number without the symbols around it, such as a currency.
pub(super) fn has_symbols(text: &str) -> bool {
    let is_symbol = |it: char| "$€£¥₹%".contains(it);
    let bare = text.trim_matches(|it: char| is_symbol(it) || it.is_whitespace());
    text.contains(is_symbol) && Numeral::parse(bare).is_some()
}

/// Whether a number is written as phone numbers and ids are.
pub(super) fn looks_like_a_code(text: &str) -> bool {
    text.starts_with('+') || (DIGITS_MAX < text.len() && text.bytes().all(|it| it.is_ascii_digit()))
}

/// Whether a number is also an IP address, as 192.168.178.101 is.
pub(super) fn looks_like_an_address(text: &str) -> bool {
    text.parse::<Ipv4Addr>().is_ok()
}

/// Whether a number that has only one reading is proof of its table's decimal mark.
///
/// 1.234.567 is none, because ids are written so too. Nor are 2.10, 24.12, 1.2024 and 3,4, which may
/// be a version, a day, a month and a list.
pub(super) fn proves_its_mark(text: &str, mark: DecimalMark) -> bool {
    let mark = if mark == DecimalMark::Point { '.' } else { ',' };
    let Some((whole, fraction)) = text.split_once(mark) else { return false };
    let is_short = |part: &str| is_digits(part) && part.len() <= 2;
    let is_year = |part: &str| matches!(part.parse::<u16>(), Ok(1900..=2099));
    let is_part = |part: &str| is_short(part) || is_year(part);
    !(is_part(whole) && is_part(fraction))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The number as JSON, if `mark` is its decimal mark. `separator` may then separate its thousands.
fn read(text: &str, mark: char, separator: char) -> Option<String> {
    // Accountants put a negative amount in parentheses, or the minus after it.
    let enclosed = text.strip_prefix('(').and_then(|it| it.strip_suffix(')'));
    let negated = enclosed.or(text.strip_prefix(['-', '\u{2212}'])).or(text.strip_suffix('-'));
    let unsigned = negated.or_else(|| text.strip_prefix('+')).unwrap_or(text);
    let (mantissa, exponent) =
        unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    if let Some(power) = exponent.get(1..) {
        power.parse::<i16>().ok()?;
    }
    let mut json = String::from(if negated.is_some() { "-" } else { "" });
    match mantissa.split_once(mark) {
        Some((whole, fraction)) if is_digits(fraction) => {
            json += &whole_digits(if whole.is_empty() { "0" } else { whole }, separator)?;
            json.extend([".", fraction]);
        }
        Some(_) => return None,
        None => json += &whole_digits(mantissa, separator)?,
    }
    Some(json + exponent)
}

/// The digits of a whole part. Its groups have three digits, or two before the last as in India.
fn whole_digits(text: &str, separator: char) -> Option<String> {
    if text != "0" && text.starts_with('0') {
        return None;
    }
    let Some(found) = text.chars().find(|it| !it.is_ascii_digit()) else {
        return is_digits(text).then(|| text.to_owned());
    };
    let groups: Vec<&str> = text.split(found).collect();
    let [first, middle @ .., last] = &groups[..] else { return None };
    let all_have = |size: usize| first.len() <= size && middle.iter().all(|it| it.len() == size);
    let is_grouped = (found == separator || SEPARATORS.contains(&found))
        && groups.iter().all(|group| is_digits(group))
        && last.len() == 3
        && (all_have(3) || (found == ',' && all_have(2)));
    is_grouped.then(|| groups.concat())
}

#[cfg(test)]
mod tests {
    use super::DecimalMark::{Comma, Point};
    use super::*;

    #[test]
    fn numbers_are_read_as_spreadsheets_write_them() {
        for (text, json) in [
            ("0", "0"),
            ("\u{2212}7", "-7"),
            ("1\u{a0}234", "1234"),
            ("2E+03", "2E+03"),
            ("4-", "-4"),
        ] {
            assert_eq!(Numeral::parse(text), Some(Numeral::Plain(json.into())), "{text}");
        }
        for (text, mark, json) in [
            ("19.90", Point, "19.90"),
            ("0,125", Comma, "0.125"),
            (".5", Point, "0.5"),
            ("1234,567", Comma, "1234.567"),
            ("1.234.567", Comma, "1234567"),
            ("(1,234.50)", Point, "-1234.50"),
            ("12,34,567", Point, "1234567"),
            ("1'234.5", Point, "1234.5"),
            ("-1 234,5", Comma, "-1234.5"),
            ("1,5E-07", Comma, "1.5E-07"),
        ] {
            assert_eq!(Numeral::parse(text), Some(Numeral::Marked(mark, json.into())), "{text}");
        }
        let either = Numeral::Ambiguous { point: "1234".into(), comma: "1.234".into() };
        assert_eq!(Numeral::parse("1,234"), Some(either));
    }

    #[test]
    fn only_what_can_be_nothing_but_a_fraction_proves_its_mark() {
        for text in ["1,234.50", "123.45", "0.125", "3.14159", "-1.5", "1.5e3"] {
            assert!(proves_its_mark(text, Point), "{text}");
        }
        for text in ["1,234,567", "2.10", "24.12", "1.2024", "2024.1"] {
            assert!(!proves_its_mark(text, Point), "{text}");
        }
        assert!(proves_its_mark("1.234,5", Comma) && !proves_its_mark("3,4", Comma));
    }

    #[test]
    fn codes_dates_and_amounts_with_units_are_no_numbers() {
        let texts =
            "007|01.5|1.2.2024|2024-01-02|47 22 33|1,2,3|1.|-|1e|e5|$5|5%|NaN|1 234.567,8|10.0.0.1";
        for text in texts.split('|') {
            assert_eq!(Numeral::parse(text), None, "{text}");
        }
    }
}
