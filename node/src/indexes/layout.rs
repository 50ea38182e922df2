//! The keyspace of an index: see `docs/internals/formats.md`, "`_index.`". DO NOT CHANGE: it is stored.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_client::{Attributes, ClientError, ErrorCode, Row};
use starling_storage::json::{Field, Number};
use starling_wire::Scalar;
use xxhash_rust::xxh3::xxh3_128;

use super::refused;

pub(super) const SEPARATOR: u8 = b'#';
/// Begins the keys of the [`Progress`] of all partitions, so one read gets them.
pub(super) const PROGRESS: &str = "done#";
/// An entry has this many bytes of a string or a number, and of a key.
pub(super) const VALUE_BYTES_MAX: usize = 512;
const KEY_BYTES_MAX: usize = 1024;
/// The header that has the whole of a longer key.
const KEY_HEADER: &str = "key";

/// How far the entries of a partition are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) partition: u32,
    /// The offset of the first event that they lack.
    pub(super) next: u64,
    pub(super) stage: Stage,
    pub(super) indexed: u64,
    pub(super) skipped: u64,
}

/// What an indexer does beside following the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stage {
    /// It compares the keys that the index has with the source.
    #[default]
    Sweeping,
    /// It adds the keys of the source.
    Filling,
    Ready,
}

/// Where an indexer goes on. It is written together with the entries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) progress: Progress,
    /// In the source's log.
    pub(super) checkpoint: String,
    /// The last key that its stage has passed.
    pub(super) after: Option<Vec<u8>>,
}

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("it has no map").into()
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ClientError> {
    serde_json::from_slice(bytes).map_err(|_| foreign())
}

pub(super) fn foreign() -> ClientError {
    refused(
        ErrorCode::Malformed,
        "something else has written to the keyspace of the index: drop the index, and create it again",
    )
}

/// The keys for one partition of the source.
#[derive(Clone, Copy, Debug)]
pub(super) struct Keys(pub(super) u32);

impl Keys {
    pub(super) fn state(self) -> String {
        format!("{}#at", self.0)
    }

    pub(super) fn progress(self) -> String {
        format!("{PROGRESS}{}", self.0)
    }

    /// The entry at a [`position`]. Its payload is the key.
    pub(super) fn entry(self, position: &[u8]) -> Bytes {
        [format!("{}#v/", self.0).as_bytes(), position].concat().into()
    }

    /// Its payload is the value in the key's entry, and empty if the key has a value without the field.
    pub(super) fn reverse(self, key: &[u8]) -> Bytes {
        position(format!("{}#k/", self.0).as_bytes(), key).into()
    }
}

/// Where a key with this value is among the entries.
pub(super) fn position(value: &[u8], key: &[u8]) -> Vec<u8> {
    if key.len() <= KEY_BYTES_MAX {
        return [value, key].concat();
    }
    [value, &key[..KEY_BYTES_MAX], &xxh3_128(key).to_be_bytes()].concat()
}

/// The attributes of a key's reverse entry.
pub(super) fn attributes(key: &Bytes) -> Attributes {
    let header = (KEY_BYTES_MAX < key.len()).then(|| (KEY_HEADER.to_owned(), Some(key.clone())));
    Attributes { headers: header.into_iter().collect(), produced_ms: None }
}

/// The key of the source that a reverse entry is about.
pub(super) fn key_of(keys: Keys, reverse: &Row) -> Bytes {
    reverse
        .version
        .header(KEY_HEADER)
        .cloned()
        .unwrap_or_else(|| reverse.key.slice(keys.reverse(b"").len()..))
}

/// A value that an index can have.
#[derive(Clone, Debug)]
pub(super) enum Value {
    Bool(bool),
    Number(Number),
    String(String),
}

impl Value {
    pub(super) fn of_field(field: &Field, payload: &[u8]) -> Option<Self> {
        match field.find(payload)? {
            "false" => Some(Self::Bool(false)),
            "true" => Some(Self::Bool(true)),
            text if text.starts_with('"') => serde_json::from_str(text).ok().map(Self::String),
            text => Number::parse(text).map(Self::Number),
        }
    }

    pub(super) fn of_scalar(scalar: &Scalar) -> Option<Self> {
        match scalar {
            Scalar::Bool(flag) => Some(Self::Bool(*flag)),
            Scalar::Number(text) => Number::parse(text).map(Self::Number),
            Scalar::String(text) => Some(Self::String(text.0.clone())),
        }
    }

    /// Bytes that sort as values do by their first `bytes_max` bytes. None begins with another, and the first names the type.
    pub(super) fn sort_key(&self, bytes_max: usize) -> Vec<u8> {
        match self {
            Self::Bool(flag) => vec![b'b', u8::from(*flag)],
            Self::Number(number) => [&b"n"[..], &number.sort_key(bytes_max)].concat(),
            // UTF-8 has no byte 255, so adding one frees 0 for the end.
            Self::String(text) => [b's']
                .into_iter()
                .chain(text.bytes().take(bytes_max).map(|byte| byte + 1))
                .chain([0])
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_stored_as_documented() {
        let entry = |json: &str| {
            let value =
                Value::of_field(&"f".parse().unwrap(), format!(r#"{{"f":{json}}}"#).as_bytes())?;
            Some(Keys(3).entry(&position(&value.sort_key(VALUE_BYTES_MAX), b"key")))
        };
        assert_eq!(entry("true").unwrap(), &b"3#v/b\x01key"[..]);
        assert_eq!(entry("12.50").unwrap(), &b"3#v/n\x02\x80\0\0\0\0\0\0\x02125\0key"[..]);
        assert_eq!(entry(r#""a\u0000""#).unwrap(), &b"3#v/sb\x01\0key"[..]);
        assert_eq!(["null", "[1]", "{}"].map(entry), [None, None, None]);
    }
}
