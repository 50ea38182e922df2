//! [`KeyPath`]: where a row has its key, and how that becomes bytes.
//!
//! Invariants:
//!
//! - A number is its digits as the file has them, so different numbers are different keys.
//! - A row is never parsed into a tree, which would take fifty times its size.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use starling_wire::KEY_SIZE_MAX;

use super::RowError;
use super::error::{LISTED_MAX, excerpt, listed};
use crate::raw_json::for_each_child;

/// mongoexport and DynamoDB write a value as an object with one field, which names its type.
const TYPES: [&str; 10] = [
    "$oid",
    "$uuid",
    "$date",
    "$numberInt",
    "$numberLong",
    "$numberDouble",
    "$numberDecimal",
    "S",
    "N",
    "B",
];
/// How deep to look for a key that is not where the user said, or within names of types.
const DEPTH_MAX: u8 = 4;
const PANDAS: &str = "if pandas wrote this file, write it again with orient=\"records\"";

/// The part of a row that is its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyPath {
    /// A field of the row by its name.
    Field(String),
    /// A JSON pointer (RFC 6901) such as `/properties/code`.
    Pointer(String),
}

impl std::str::FromStr for KeyPath {
    type Err = std::convert::Infallible;

    /// A text that begins with `/` is a pointer, any other a field.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.to_owned();
        Ok(if text.starts_with('/') { Self::Pointer(text) } else { Self::Field(text) })
    }
}

impl KeyPath {
    /// The name of its column in a table.
    pub(super) fn column(&self) -> String {
        match self {
            Self::Field(name) => name.clone(),
            Self::Pointer(pointer) => unescaped(&pointer[1..]),
        }
    }

    /// Whether it expects rows that are arrays.
    pub(super) fn begins_with_index(&self) -> bool {
        matches!(self, Self::Pointer(pointer) if pointer.split('/').nth(1).is_some_and(is_index))
    }
}

fn unescaped(step: &str) -> String {
    step.replace("~1", "/").replace("~0", "~")
}

fn is_index(step: &str) -> bool {
    step.parse::<usize>().is_ok()
}

/// The key in a field of a table; `None` is null.
pub(super) fn of_text(text: Option<&str>, path: &str, number: u64) -> Result<Bytes, RowError> {
    let found = match text {
        None => "null",
        Some("") => "an empty text",
        Some(text) if KEY_SIZE_MAX < text.len() => "a longer text",
        Some(text) => return Ok(Bytes::copy_from_slice(text.as_bytes())),
    };
    Err(RowError::BadKey { number, path: excerpt(path), found, advice: String::new() })
}

/// The key of a row that is well-formed JSON.
pub(super) fn of_json(key: &KeyPath, row: &str, number: u64) -> Result<Bytes, RowError> {
    let find = |row| match key {
        KeyPath::Field(name) => child(row, name),
        KeyPath::Pointer(pointer) => {
            pointer.split('/').skip(1).try_fold(row, |json, step| child(json, &unescaped(step)))
        }
    };
    let (KeyPath::Field(path) | KeyPath::Pointer(path)) = key;
    // An export of DynamoDB has each item in this field.
    let Some(mut json) = find(row).or_else(|| find(only_child(row, &["Item"])?)) else {
        return Err(RowError::NoKey { number, path: excerpt(path), advice: advice(row, path) });
    };
    for _ in 0..DEPTH_MAX {
        json = only_child(json, &TYPES).unwrap_or(json);
    }
    if let Some(text) = binary(json) {
        return of_text(Some(&text), path, number);
    }
    let bad = |found, advice| Err(RowError::BadKey { number, path: excerpt(path), found, advice });
    match json.as_bytes().first() {
        Some(b'"') => match serde_json::from_str::<String>(json) {
            Ok(text) => of_text(Some(&text), path, number),
            Err(_) => bad("a text with half a character", String::new()),
        },
        Some(b'{') if child(json, "0").is_some() => bad("an object", format!(": {PANDAS}")),
        Some(first @ (b'{' | b'[')) => {
            let (path, inner) =
                (path.strip_prefix('/').unwrap_or(path), names(json).into_iter().next());
            let pointer = excerpt(&format!("/{path}/{}", inner.unwrap_or_default()));
            let advice = format!(": name a part of it with a pointer, such as --key '{pointer}'");
            bad(if *first == b'{' { "an object" } else { "an array" }, advice)
        }
        _ => of_text(Some(json).filter(|json| *json != "null"), path, number),
    }
}

/// Binary data of mongoexport, in either version of its JSON: a UUID in its usual form, anything else
/// in Base64. That includes the UUIDs of subtype 3, whose byte order depends on the driver.
fn binary(json: &str) -> Option<String> {
    let text = |json: &str, name: &str| serde_json::from_str::<String>(child(json, name)?).ok();
    let (encoded, subtype) = match only_child(json, &["$binary"]) {
        Some(inner) => (text(inner, "base64")?, text(inner, "subType")?),
        None => (text(json, "$binary")?, text(json, "$type")?),
    };
    match <[u8; 16]>::try_from(STANDARD.decode(&encoded).ok()?) {
        Ok(bytes) if matches!(subtype.as_str(), "04" | "4") => {
            let hex = format!("{:032x}", u128::from_be_bytes(bytes));
            Some([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
        }
        _ => Some(encoded),
    }
}

/// What to do about a row that has no such key.
fn advice(row: &str, path: &str) -> String {
    let name = path.rsplit('/').next().unwrap_or(path);
    match locate(row, name, DEPTH_MAX).as_deref() {
        Some([first, _]) if is_index(first) => PANDAS.to_owned(),
        Some([rows, index, ..]) if is_index(index) => {
            format!("if the rows are in the array '{0}', add --rows '{0}'", excerpt(rows))
        }
        Some([name]) => format!("did you mean --key '{}'?", excerpt(name)),
        Some(steps) => {
            let step = |step: &String| format!("/{}", step.replace('~', "~0").replace('/', "~1"));
            let pointer: String = steps.iter().map(step).collect();
            format!("did you mean the pointer --key '{}'?", excerpt(&pointer))
        }
        None if child(row, "columns").is_some() && child(row, "data").is_some() => {
            PANDAS.to_owned()
        }
        None => format!("choose another with --key ({})", listed(&names(row))),
    }
}

/// The way to a field with this name in any letter case, through the first children of each value.
fn locate(json: &str, wanted: &str, depth: u8) -> Option<Vec<String>> {
    let (mut found, mut seen) = (None, 0);
    for_each_child(json, |name, value| {
        seen += 1;
        if name.eq_ignore_ascii_case(wanted) {
            found = Some(vec![name.to_owned()]);
        } else if found.is_none() && 1 < depth && seen <= LISTED_MAX {
            let steps = locate(value, wanted, depth - 1);
            found = steps.map(|steps| [vec![name.to_owned()], steps].concat());
        }
    });
    found
}

/// The names of the first children.
fn names(json: &str) -> Vec<String> {
    let mut names = Vec::new();
    for_each_child(json, |name, _| {
        if names.len() <= LISTED_MAX {
            names.push(name.to_owned());
        }
    });
    names
}

/// Of several fields with this name, the last.
fn child<'a>(json: &'a str, wanted: &str) -> Option<&'a str> {
    let mut found = None;
    for_each_child(json, |name, value| {
        if name == wanted {
            found = Some(value);
        }
    });
    found
}

/// The value of an object whose only field has one of these names.
fn only_child<'a>(json: &'a str, names: &[&str]) -> Option<&'a str> {
    let (mut found, mut count) = (None, 0);
    for_each_child(json, |name, value| {
        count += 1;
        found = (count == 1 && names.contains(&name)).then_some(value);
    });
    found
}
