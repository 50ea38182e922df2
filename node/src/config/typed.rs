//! Brings settings from the form in which they were typed into the one that [`Config`] has.
//!
//! The `config` crate converts whatever it can: it rounds fractions, and takes `yes` for 1. So
//! values are checked here first. Invariants:
//!
//! - A value keeps its meaning, or is an error that names the setting and what is possible.
//! - The type of a setting comes from [`Config`] and its unit from its name, so a new setting needs
//!   nothing here.

use config::{Map, Value, ValueKind};
use serde::de::{self, DeserializeOwned, IntoDeserializer};
use serde::{Deserialize, Deserializer};
use serde_json::{Value as Shape, json};

use super::Config;
use crate::units;

const MIB: u64 = 1 << 20;

/// Converts all settings in place. Unknown ones stay, for the error that lists the known ones.
pub(super) fn normalize(settings: &mut Value) -> Result<(), String> {
    let mut shape = json!(Config::default().with_examples());
    shape["cluster"]["members"] = json!([{ "id": 1, "weight": 1 }]);
    convert(settings, &shape, "")
}

fn convert(value: &mut Value, shape: &Shape, setting: &str) -> Result<(), String> {
    match (&mut value.kind, shape) {
        (ValueKind::Table(table), Shape::Object(_)) => {
            let mut converted = Map::new();
            for (name, mut value) in std::mem::take(table) {
                let name = name.to_ascii_lowercase();
                let path = format!("{setting}.{name}");
                let path = path.trim_start_matches('.');
                convert(&mut value, &shape[&name], path)?;
                if converted.insert(name, value).is_some() {
                    return Err(format!("{path} is set twice"));
                }
            }
            *table = converted;
        }
        (ValueKind::Array(items), Shape::Array(_)) => {
            items.iter_mut().try_for_each(|item| convert(item, &shape[0], setting))?;
        }
        (ValueKind::String(text), Shape::Array(_)) => {
            value.kind = ValueKind::Array(list(text));
            convert(value, shape, setting)?;
        }
        (ValueKind::String(text), Shape::Bool(_)) => {
            let is_on = switch(text)
                .ok_or_else(|| format!("{setting} is {text:?}, but must be true or false"))?;
            value.kind = ValueKind::Boolean(is_on);
        }
        (ValueKind::Table(_) | ValueKind::Array(_), _) => {}
        (kind, Shape::Number(_)) => {
            let text = kind.to_string();
            let wrong = |expected| format!("{setting} is {text:?}: {expected}");
            *kind = ValueKind::U64(number(unquoted(&text), setting).map_err(wrong)?);
        }
        _ => {}
    }
    Ok(())
}

/// A value without the quotes that it has in a file.
fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let within = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    within('"').or_else(|| within('\'')).unwrap_or(text)
}

/// Reads a list as a file has it, or separated by commas. A shell may have removed the quotes.
fn list(text: &str) -> Vec<Value> {
    let text = text.trim();
    let parsed = text.parse::<toml::Value>().ok().and_then(|list| list.try_into().ok());
    parsed.unwrap_or_else(|| {
        let within = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let items = within.filter(|it| !it.contains(']')).unwrap_or(text).split(',');
        let items = items.map(|item| item.trim_matches([' ', '\t', '\r', '\n', '"', '\'']));
        items.filter(|item| !item.is_empty()).map(Value::from).collect()
    })
}

fn switch(text: &str) -> Option<bool> {
    match unquoted(text).to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Some(true),
        "false" | "off" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// A whole number in the unit that the setting's name has.
fn number(text: &str, setting: &str) -> Result<u64, String> {
    let digits = text.replace('_', "");
    if let Ok(number) = digits.strip_suffix(".0").unwrap_or(&digits).parse() {
        return Ok(number);
    }
    let has = |unit| setting.split(['.', '_']).any(|word| word == unit);
    match switch(text) {
        Some(false) => Ok(0),
        Some(true) if has("mib") => Ok(1),
        _ if has("mib") => {
            let bytes = units::size(text).ok().filter(|bytes| bytes.is_multiple_of(MIB));
            bytes.map(|bytes| bytes / MIB).ok_or("expected a whole number of MiB".to_owned())
        }
        _ if has("bytes") || has("size") => units::size(text).map_err(|error| error.to_string()),
        _ if has("ms") => units::milliseconds(text).map_err(|error| error.to_string()),
        _ => Err("expected a whole number that is not negative".to_owned()),
    }
}

/// Reads one of several words in any letter case. The error lists them.
pub(super) fn choice<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
) -> Result<T, D::Error> {
    let word = unquoted(&String::deserialize(from)?).to_ascii_lowercase().replace('-', "_");
    T::deserialize(word.into_deserializer())
        .map_err(|error: de::value::Error| de::Error::custom(error))
}
