//! [`ColumnType`]: the types of Kafka Connect that columns have, and how JSON becomes their values.
//!
//! Invariant: a cell is null, or a value that Connect's converter and a SQL database take for its
//! type. Neither checks gently: the converter turns `"7"` into 0, and a database stops the sink.

use jiff::civil::{Date, DateTime};
use serde_json::{Value, json};
use starling_client::{Shape, ShapeKind};

/// The type of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ColumnType {
    Boolean,
    Integer,
    Double,
    Text,
    Timestamp,
    Date,
    Uuid,
    /// Any JSON as text, because sinks for SQL databases take no nested records.
    Json,
}

/// The result of converting a JSON value to the type of a column.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Cell {
    Exact(Value),
    /// The nearest double, or null if the value does not fit at all.
    Lossy(Value),
}

impl ColumnType {
    pub(super) fn of(shape: &Shape) -> Self {
        match &shape.kind {
            ShapeKind::Boolean => Self::Boolean,
            ShapeKind::Integer => Self::Integer,
            ShapeKind::Number => Self::Double,
            ShapeKind::String { format, .. } => match format.as_deref() {
                Some("date-time") => Self::Timestamp,
                Some("date") => Self::Date,
                Some("uuid") => Self::Uuid,
                _ => Self::Text,
            },
            _ => Self::Json,
        }
    }

    /// Connect's schema of a column. It is optional even if the field is required, because erased
    /// rows and old events lack it.
    pub(super) fn schema(self, column: &str) -> Value {
        let (base, logical) = match self {
            Self::Boolean => ("boolean", None),
            Self::Integer => ("int64", None),
            Self::Double => ("double", None),
            Self::Text => ("string", None),
            Self::Timestamp => ("string", Some("io.debezium.time.ZonedTimestamp")),
            Self::Date => ("int32", Some("io.debezium.time.Date")),
            Self::Uuid => ("string", Some("io.debezium.data.Uuid")),
            Self::Json => ("string", Some("io.debezium.data.Json")),
        };
        match logical {
            Some(name) => json!({
                "type": base, "optional": true, "name": name, "version": 1, "field": column
            }),
            None => json!({ "type": base, "optional": true, "field": column }),
        }
    }

    /// The cell for valid JSON without surrounding whitespace.
    pub(super) fn cell(self, json: &str) -> Cell {
        // PostgreSQL has no text with NUL.
        let text = || serde_json::from_str::<String>(json).ok().filter(|it| !it.contains('\0'));
        let value = match self {
            _ if json == "null" => Some(Value::Null),
            Self::Boolean => json.parse::<bool>().ok().map(Value::from),
            Self::Integer => integer(json).map(Value::from),
            Self::Double => return double(json),
            Self::Text => text().map(Value::from),
            Self::Timestamp => text().filter(|it| is_timestamp(it)).map(Value::from),
            Self::Date => text().and_then(|it| days_since_epoch(&it)).map(Value::from),
            Self::Uuid => text().filter(|it| has_form(it, UUID_FORM)).map(Value::from),
            Self::Json => Some(Value::from(json)),
        };
        value.map_or(Cell::Lossy(Value::Null), Cell::Exact)
    }
}

/// A number as `digits` times ten to the `exponent`, in the one form that equal numbers share.
#[derive(Debug, Default, PartialEq, Eq)]
struct Decimal {
    is_negative: bool,
    /// Without zeros at either end.
    digits: String,
    exponent: i64,
}

impl Decimal {
    /// `None` for JSON that is no number, and for an exponent beyond 64 bits.
    fn of(json: &str) -> Option<Self> {
        let (mantissa, exponent) = json.split_once(['e', 'E']).unwrap_or((json, "0"));
        let unsigned = mantissa.trim_start_matches('-');
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        if !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let all = [whole, fraction].concat();
        let significant = all.trim_end_matches('0');
        if significant.is_empty() {
            return Some(Self::default());
        }
        let shift = i64::try_from(whole.len()).ok()? - i64::try_from(significant.len()).ok()?;
        Some(Self {
            is_negative: mantissa.starts_with('-'),
            digits: significant.trim_start_matches('0').to_owned(),
            exponent: exponent.parse::<i64>().ok()?.checked_add(shift)?,
        })
    }
}

/// JSON Schema counts `1.0` and `1e3` as integers too.
fn integer(json: &str) -> Option<i64> {
    json.parse().ok().or_else(|| {
        let Decimal { is_negative, digits, exponent } = Decimal::of(json)?;
        let zeros = "0".repeat(usize::try_from(exponent).ok().filter(|count| *count < 19)?);
        format!("{}0{digits}{zeros}", if is_negative { "-" } else { "" }).parse().ok()
    })
}

/// A double is exact if it is printed as the same number again, as `0.1` is.
fn double(json: &str) -> Cell {
    match json.parse::<f64>().ok().filter(|number| number.is_finite()) {
        Some(number) if Decimal::of(json) == Decimal::of(&format!("{number:e}")) => {
            Cell::Exact(number.into())
        }
        nearest => Cell::Lossy(nearest.into()),
    }
}

const UUID_FORM: &str = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";

/// Whether a text is like `form`, in which `0` stands for a digit and `x` for a hexadecimal one.
fn has_form(text: &str, form: &str) -> bool {
    let is_like = |(byte, wanted): (u8, u8)| match wanted {
        b'0' => byte.is_ascii_digit(),
        b'x' => byte.is_ascii_hexdigit(),
        _ => byte == wanted,
    };
    text.len() == form.len() && text.bytes().zip(form.bytes()).all(is_like)
}

fn days_since_epoch(text: &str) -> Option<i64> {
    let date = text.parse::<Date>().ok().filter(|date| 0 < date.year())?;
    let days = date.duration_since(Date::constant(1970, 1, 1)).as_hours() / 24;
    has_form(text, "0000-00-00").then_some(days)
}

/// Whether a text is a time of RFC 3339 that both Java and SQL take. They have no leap seconds, no
/// year 0, and no offsets beyond those on Earth.
fn is_timestamp(text: &str) -> bool {
    const LOCAL_FORM: &str = "0000-00-00T00:00:00";
    let Some((local, rest)) = text.split_at_checked(LOCAL_FORM.len()) else { return false };
    let Some(zone_at) = rest.find(['Z', '+', '-']) else { return false };
    let (fraction, zone) = rest.split_at(zone_at);
    let is_fraction = fraction.len() != 1
        && ".000000000".get(..fraction.len()).is_some_and(|form| has_form(fraction, form));
    let is_offset = (has_form(zone, "+00:00") || has_form(zone, "-00:00"))
        && matches!((zone[1..3].parse::<u8>(), zone[4..].parse::<u8>()), (Ok(..15), Ok(..60)));
    has_form(local, LOCAL_FORM)
        && !local.ends_with("60")
        && local.parse::<DateTime>().is_ok_and(|time| 0 < time.year())
        && is_fraction
        && (zone == "Z" || is_offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MISFIT: Cell = Cell::Lossy(Value::Null);

    #[test]
    fn integers_are_exact_in_any_notation_or_do_not_fit() {
        let exact = [
            ("7", 7),
            ("-0.0", 0),
            ("1.0", 1),
            ("-1.25E+3", -1250),
            ("1200e-2", 12),
            ("0.05e2", 5),
            ("9007199254740993.0", 9_007_199_254_740_993),
            ("-9223372036854775808", i64::MIN),
        ];
        for (json, number) in exact {
            assert_eq!(ColumnType::Integer.cell(json), Cell::Exact(number.into()), "{json}");
        }
        for json in ["9223372036854775808", "1e19", "1e999999999999", "1.5", "\"7\"", "true"] {
            assert_eq!(ColumnType::Integer.cell(json), MISFIT, "{json}");
        }
    }

    #[test]
    fn a_double_says_if_it_was_rounded() {
        let cell = |json| ColumnType::Double.cell(json);
        assert_eq!(cell("19.90"), Cell::Exact(json!(19.9)));
        assert_eq!(cell("3"), Cell::Exact(json!(3.0)));
        assert_eq!(cell("9007199254740993"), Cell::Lossy(json!(9_007_199_254_740_992.0)));
        assert_eq!(cell("1e-400"), Cell::Lossy(json!(0.0)));
        assert_eq!([cell("1e400"), cell("\"1\"")], [MISFIT, MISFIT]);
    }

    #[test]
    fn a_text_fits_only_if_a_database_takes_it() {
        let fits = |column: ColumnType, text: &str| column.cell(&json!(text).to_string()) != MISFIT;
        assert!(fits(ColumnType::Text, "café") && !fits(ColumnType::Text, "a\0b"));
        assert_eq!(ColumnType::Text.cell(r#""\ud800""#), MISFIT);
        assert!(fits(ColumnType::Uuid, "123E4567-e89b-12d3-a456-426614174000"));
        assert!(!fits(ColumnType::Uuid, "123e4567"));
        assert_eq!(ColumnType::Date.cell("\"1969-12-30\""), Cell::Exact(json!(-2)));
        for text in ["2026-02-30", "20260101", "0000-01-01", "2026-01-01T00:00:00"] {
            assert!(!fits(ColumnType::Date, text), "{text}");
        }
        for text in ["9999-12-31T23:59:59Z", "2026-03-01T08:30:00.123456789-03:30"] {
            assert!(fits(ColumnType::Timestamp, text), "{text}");
        }
        let ends = ["00", "60Z", "00.Z", "00.1234567890Z", "00+23:00", "00+01", "00Z[UTC]", "0é"];
        for end in ends {
            assert!(!fits(ColumnType::Timestamp, &format!("2026-03-01T08:30:{end}")), "{end}");
        }
    }
}
