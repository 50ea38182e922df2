//! The rows that `starling export --with-keys` of release 0.1 wrote: a key, a stamp and a value.
//!
//! That release wrote a value that was JSON as JSON, other text as a string, and other bytes as
//! `{"hex": ..}`. So a value that was a JSON string comes back without its quotes.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use starling_client::Stamp;

use super::{Row, RowError};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields<'a> {
    #[serde(borrow)]
    key: &'a RawValue,
    stamp: &'a str,
    #[serde(borrow)]
    value: &'a RawValue,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Hex<'a> {
    hex: &'a str,
}

/// Whether a file that begins with these bytes has such rows as JSON lines. The line may be cut off.
pub(crate) fn is_first_line(start: &[u8]) -> bool {
    if start.ends_with(b"\n") {
        return parse(start, 1).is_ok();
    }
    let rest = start.strip_prefix(b"{\"key\":").or(start.strip_prefix(b"{\"key_base64\":"));
    let Some(rest) = rest else { return false };
    let mut keys = serde_json::Deserializer::from_slice(rest).into_iter::<&RawValue>();
    let after_key = keys.next().and_then(Result::ok).map(|_| &rest[keys.byte_offset()..]);
    let stamp = after_key.and_then(|rest| rest.strip_prefix(b",\"stamp\":\""));
    let stamp = stamp.and_then(|rest| rest.split(|&byte| byte == b'"').next());
    stamp
        .and_then(|stamp| std::str::from_utf8(stamp).ok())
        .is_some_and(|it| it.parse::<Stamp>().is_ok())
}

/// Whether a file that begins with this line has such rows as CSV.
pub(crate) fn is_header(line: &[u8]) -> bool {
    line.trim_ascii_end() == b"key,stamp,value"
}

/// The row on a line.
pub(super) fn parse(line: &[u8], number: u64) -> Result<Row, RowError> {
    let malformed = |reason: String| RowError::Malformed {
        number,
        format: "a row of `export --with-keys`",
        reason,
    };
    let fields: Fields<'_> =
        serde_json::from_slice(line).map_err(|error| malformed(error.to_string()))?;
    let stamp = fields.stamp.parse::<Stamp>().map_err(|error| malformed(error.to_string()))?;
    let row = Row::new(number, bytes_of(fields.key.get()), bytes_of(fields.value.get()));
    Ok(Row { exported: Some(stamp), ..row })
}

fn bytes_of(json: &str) -> Bytes {
    // In CSV, every field is a string.
    let text = serde_json::from_str::<String>(json).unwrap_or_else(|_| json.to_owned());
    let binary = serde_json::from_str::<Hex<'_>>(&text).ok().and_then(|it| from_hex(it.hex));
    // Text was never written in hex, so such an object was the value itself.
    binary
        .filter(|bytes| std::str::from_utf8(bytes).is_err())
        .map_or_else(|| text.into(), Bytes::from)
}

fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    (0..digits.len()).step_by(2).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_come_back_as_they_were_put() {
        let cases: [(&str, &[u8]); 6] = [
            (r#""paid""#, b"paid"),
            (r#"{"id":7,"n":1.10}"#, br#"{"id":7,"n":1.10}"#),
            (r#"{"hex":"00ff"}"#, b"\0\xff"),
            (r#"{"hex":"6869"}"#, br#"{"hex":"6869"}"#),
            ("null", b"null"),
            (r#""""#, b""),
        ];
        for (json, value) in cases {
            let line =
                format!("{{\"key\":{{\"hex\":\"ff\"}},\"stamp\":\"5.0@1\",\"value\":{json}}}\n");
            assert!(is_first_line(line.as_bytes()) && is_first_line(&line.as_bytes()[..40]));
            let row = parse(line.as_bytes(), 1).unwrap();
            assert_eq!((&row.key[..], row.payload.as_deref()), (&b"\xff"[..], Some(value)));
        }
    }

    #[test]
    fn other_rows_are_not_taken_for_them() {
        for line in [
            r#"{"key":"a","stamp":"monday","value":1}"#,
            r#"{"key":"a","stamp":"5.0@1","value":1,"more":2}"#,
            r#"{"key":"a","value":1}"#,
        ] {
            assert!(!is_first_line(format!("{line}\n").as_bytes()), "{line}");
        }
    }
}
