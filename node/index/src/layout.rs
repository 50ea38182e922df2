//! The keys and values in the keyspace that stores an index: see `docs/internals/formats.md`,
//! "`_index.`". DO NOT CHANGE this layout: it is stored on disk.
//!
//! The *source* is the keyspace that is indexed. An *entry* maps a field value to a key of the
//! source, and a *reverse entry* maps that key back to its indexed value.

use std::collections::BTreeSet;
use std::iter;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_storage::json::{IndexedFields, Number};
use starling_wire::{Attributes, Row, Scalar};
use xxhash_rust::xxh3::xxh3_128;

use crate::error::Error;

pub(crate) const SEPARATOR: u8 = b'#';
/// The prefix of the keys that hold each partition's [`Progress`], so that one scan reads them all.
pub(crate) const PROGRESS: &str = "done#";
/// An entry holds at most this many bytes of a string or a number.
const VALUE_BYTES_MAX: usize = 512;
/// The same in an index of several fields or of an array. All entries of a key must fit into one append.
const SHORT_VALUE_BYTES_MAX: usize = 128;
/// The sort key of a field after the first that has no value. It precedes all others.
const NO_VALUE: u8 = b'a';
/// The first byte of a reverse entry with several sort keys.
const SEVERAL: u8 = 0;
/// The last byte of such an entry if elements are left out. Earlier releases overlook it.
const PARTIAL: u8 = 1;
/// A longer key is truncated to this many bytes, and followed by its hash.
const KEY_BYTES_MAX: usize = 1024;
/// The header of a reverse entry that holds the whole key, if the key was truncated.
const KEY_HEADER: &str = "key";

/// How far the indexing of one partition has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) partition: u32,
    /// The offset of the first event that has not been indexed.
    pub(crate) next: u64,
    pub(crate) stage: Stage,
    /// The number of keys that have an entry.
    pub(crate) indexed: u64,
    /// The number of keys whose value has no field that can be indexed.
    pub(crate) skipped: u64,
    /// The number of keys, of either kind, of which elements of an array are left out.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) partial: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The stage of an index's build. The indexer follows the log in all stages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Stage {
    /// The indexer rechecks the keys that the index already has against the source.
    #[default]
    Sweeping,
    /// The indexer scans the source, and adds its keys.
    Filling,
    Ready,
}

/// The point from which an indexer resumes. It is written in the same append as the entries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) progress: Progress,
    /// The position in the source's log.
    pub(crate) checkpoint: String,
    /// The last key that the current stage has processed.
    pub(crate) after: Option<Vec<u8>>,
    /// Set while the deleted entries of erased keys may still have to be erased themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unerased: Option<Unerased>,
}

/// Which append has last deleted entries of erased keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Unerased {
    /// The one that stores this state, whose stamp is not known before.
    ThisAppend,
    /// An earlier one, with this packed time.
    Time(u64),
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("it has no map").into()
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(bytes).map_err(|_| Error::corrupt_state())
}

/// Builds the index's keys for one partition of the source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys(pub(crate) u32);

impl Keys {
    pub(crate) fn state(self) -> String {
        format!("{}#at", self.0)
    }

    pub(crate) fn progress(self) -> String {
        format!("{PROGRESS}{}", self.0)
    }

    /// The key of the entry at a [`position`]. The entry's payload is the source's key.
    pub(crate) fn entry(self, position: &[u8]) -> Bytes {
        [format!("{}#v/", self.0).as_bytes(), position].concat().into()
    }

    /// The key of the reverse entry for a key of the source. Its payload is made by
    /// [`reverse_of`].
    pub(crate) fn reverse(self, key: &[u8]) -> Bytes {
        position(format!("{}#k/", self.0).as_bytes(), key).into()
    }
}

/// The position among the entries of a key whose field has the sort key `value`.
pub(crate) fn position(value: &[u8], key: &[u8]) -> Vec<u8> {
    if key.len() <= KEY_BYTES_MAX {
        return [value, key].concat();
    }
    [value, &key[..KEY_BYTES_MAX], &xxh3_128(key).to_be_bytes()].concat()
}

/// The attributes of a key's reverse entry.
pub(crate) fn attributes(key: &Bytes) -> Attributes {
    let header = (KEY_BYTES_MAX < key.len()).then(|| (KEY_HEADER.to_owned(), Some(key.clone())));
    Attributes { headers: header.into_iter().collect(), produced_ms: None }
}

/// The key of the source that a reverse entry describes.
pub(crate) fn key_of(keys: Keys, reverse: &Row) -> Bytes {
    let attributes = Attributes::decode(&reverse.version.attributes).unwrap_or_default();
    let whole = attributes.header(KEY_HEADER).cloned();
    whole.unwrap_or_else(|| reverse.key.0.slice(keys.reverse(b"").len()..))
}

/// How many bytes of a string or a number the entries of an index hold.
pub(crate) fn value_bytes_max(fields: &IndexedFields) -> usize {
    if fields.is_basic() { VALUE_BYTES_MAX } else { SHORT_VALUE_BYTES_MAX }
}

/// The values of an entry's fields. The first field always has one.
pub(crate) struct Values(pub(crate) Vec<Option<Value>>);

impl Values {
    /// The values of each entry that a payload needs.
    pub(crate) fn all(fields: &IndexedFields, payload: &[u8]) -> impl Iterator<Item = Self> {
        Self::of_rows(fields.find(payload))
    }

    fn of_rows(rows: Vec<Vec<&str>>) -> impl Iterator<Item = Self> {
        rows.into_iter()
            .map(|texts| Self(texts.into_iter().map(Value::of_json).collect()))
            .filter(|values| values.0[0].is_some())
    }

    /// The concatenated sort keys of the fields.
    pub(crate) fn sort_key(&self, bytes_max: usize) -> Vec<u8> {
        let of_field = |value: &Option<Value>| {
            value.as_ref().map_or(vec![NO_VALUE], |value| value.sort_key(bytes_max))
        };
        self.0.iter().flat_map(of_field).collect()
    }
}

/// The payload of the reverse entry for a value of the source. It is empty if the value has no entry,
/// unless it gets a mark for elements that are left out. `may_mark_partial`: the data format has that mark.
pub(crate) fn reverse_of(fields: &IndexedFields, payload: &[u8], may_mark_partial: bool) -> Bytes {
    let rows = fields.find(payload);
    let is_partial = may_mark_partial && fields.omits_elements(payload, &rows);
    let sort_keys = Values::of_rows(rows).map(|values| values.sort_key(value_bytes_max(fields)));
    let mut sort_keys: BTreeSet<Vec<u8>> = sort_keys.collect();
    if sort_keys.len() < 2 && !is_partial {
        return sort_keys.pop_first().unwrap_or_default().into();
    }
    let mut reverse = vec![SEVERAL];
    for sort_key in sort_keys {
        let size = u16::try_from(sort_key.len()).expect("sort keys are short");
        reverse.extend(size.to_be_bytes().into_iter().chain(sort_key));
    }
    reverse.extend(is_partial.then_some(PARTIAL));
    reverse.into()
}

/// Whether the key of a reverse entry has any entry.
pub(crate) fn has_entries(reverse: &[u8]) -> bool {
    !matches!(reverse, [] | [SEVERAL, PARTIAL])
}

/// Whether a reverse entry says that elements of an array are left out.
pub(crate) fn is_partial(reverse: &[u8]) -> bool {
    let [SEVERAL, rest @ ..] = reverse else { return false };
    let mut rest = rest;
    while let Some((size, tail)) = rest.split_first_chunk() {
        rest = tail.get(u16::from_be_bytes(*size).into()..).unwrap_or_default();
    }
    rest == [PARTIAL]
}

/// The sort keys in the payload of a reverse entry.
pub(crate) fn sort_keys_in(reverse: &[u8]) -> Result<BTreeSet<&[u8]>, Error> {
    let mut rest = match reverse {
        [] => return Ok(BTreeSet::new()),
        [SEVERAL, rest @ ..] => rest,
        single => return Ok([single].into()),
    };
    let mut sort_keys = BTreeSet::new();
    while let Some((size, tail)) = rest.split_first_chunk() {
        let (sort_key, tail) = tail
            .split_at_checked(u16::from_be_bytes(*size).into())
            .ok_or_else(Error::corrupt_state)?;
        sort_keys.insert(sort_key);
        rest = tail;
    }
    Ok(sort_keys)
}

/// A field value that can be indexed.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    Bool(bool),
    Number(Number),
    String(String),
}

impl Value {
    fn of_json(json: &str) -> Option<Self> {
        match json {
            "false" => Some(Self::Bool(false)),
            "true" => Some(Self::Bool(true)),
            text if text.starts_with('"') => serde_json::from_str(text).ok().map(Self::String),
            text => Number::parse(text).map(Self::Number),
        }
    }

    pub(crate) fn of_scalar(scalar: &Scalar) -> Option<Self> {
        match scalar {
            Scalar::Bool(flag) => Some(Self::Bool(*flag)),
            Scalar::Number(text) => Number::parse(text).map(Self::Number),
            Scalar::String(text) => Some(Self::String(text.0.clone())),
        }
    }

    /// Bytes that sort in the same order as the values, judged by their first `bytes_max` bytes.
    /// The first byte names the type, and no sort key is a prefix of another.
    pub(crate) fn sort_key(&self, bytes_max: usize) -> Vec<u8> {
        match self {
            Self::Bool(flag) => vec![b'b', u8::from(*flag)],
            Self::Number(number) => [&b"n"[..], &number.sort_key(bytes_max)].concat(),
            // UTF-8 never has the byte 255, so adding 1 to each byte frees 0 for use as the
            // terminator.
            Self::String(text) => iter::once(b's')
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
            let value = Value::of_json(json)?;
            Some(Keys(3).entry(&position(&value.sort_key(VALUE_BYTES_MAX), b"key")))
        };
        assert_eq!(entry("true").unwrap(), &b"3#v/b\x01key"[..]);
        assert_eq!(entry("12.50").unwrap(), &b"3#v/n\x02\x80\0\0\0\0\0\0\x02125\0key"[..]);
        assert_eq!(entry(r#""a\u0000""#).unwrap(), &b"3#v/sb\x01\0key"[..]);
        assert_eq!(["null", "[1]", "{}"].map(entry), [None, None, None]);
    }

    #[test]
    fn the_entries_of_several_fields_and_of_elements_are_stored_as_documented() {
        let fields = IndexedFields::parse(&["$.f[*]", "g"]).unwrap();
        assert_eq!(reverse_of(&fields, br#"{"f":[true,true],"g":"a"}"#, true), &b"b\x01sb\0"[..]);
        let several = reverse_of(&fields, br#"{"f":[true,null,false]}"#, true);
        assert_eq!(several, &b"\0\0\x03b\0a\0\x03b\x01a"[..]);
        assert_eq!(sort_keys_in(&several).unwrap(), [&b"b\0a"[..], b"b\x01a"].into());
        assert!(reverse_of(&fields, br#"{"g":1}"#, true).is_empty());
    }

    #[test]
    fn elements_that_are_left_out_are_marked_as_documented() {
        let plain = IndexedFields::parse(&["f"]).unwrap();
        let each = IndexedFields::parse(&["$.f[*]"]).unwrap();
        let array = |length: usize| format!(r#"{{"f":{:?}}}"#, vec![true; length]).into_bytes();
        let long = reverse_of(&each, &array(101), true);
        assert_eq!(long, &b"\0\0\x02b\x01\x01"[..]);
        assert!(is_partial(&long) && has_entries(&long));
        assert_eq!(sort_keys_in(&long).unwrap(), [&b"b\x01"[..]].into());
        let whole = reverse_of(&plain, &array(1), true);
        assert!(is_partial(&whole) && !has_entries(&whole));
        assert!(sort_keys_in(&whole).unwrap().is_empty());
        for unmarked in [
            reverse_of(&each, &array(100), true),
            reverse_of(&each, &array(101), false),
            reverse_of(&each, br#"{"f":[false,true]}"#, true),
            reverse_of(&plain, &array(0), true),
        ] {
            assert!(!is_partial(&unmarked), "{unmarked:?}");
        }
    }
}
