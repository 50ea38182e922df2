//! [`Kcat`]: the records that `kcat -C -J` prints, as the events that producing them would make.
//!
//! Invariants:
//!
//! - Keys, values and headers keep their bytes. kcat prints them as they are, also if that is not
//!   UTF-8.
//! - A record without a value is a delete. One without a key gets a key of its own.

use std::fmt;
use std::io::BufRead;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::{self, Deserializer, MapAccess, SeqAccess, Visitor};
use starling_client::Attributes;
use starling_event::KEYLESS_HEADER;
use starling_wire::{ATTRIBUTES_SIZE_MAX, KEY_SIZE_MAX};

use super::error::excerpt;
use super::{Row, RowError, read_line};

/// Nodes add these to the records that they serve.
const ADDED_HEADERS: [&str; 3] = ["starling.stamp", "starling.late", "starling.again"];

/// Whether a file that begins with these bytes was written by kcat. The line may be cut off.
pub(super) fn is_record(start: &[u8]) -> bool {
    let has = |name: &[u8]| start.windows(name.len()).any(|it| it == name);
    has(b"\"topic\":") && has(b"\"partition\":") && has(b"\"offset\":") && has(b"\"payload\":")
}

/// See the module documentation.
pub(super) struct Kcat<R> {
    input: R,
    row_size_max: usize,
    /// That of the first record.
    pub(super) topic: Option<String>,
}

#[derive(Deserialize)]
struct Record {
    topic: String,
    partition: i32,
    offset: i64,
    ts: Option<i64>,
    #[serde(default, deserialize_with = "headers")]
    headers: Vec<Option<Text>>,
    // Null, but never missing: that must not pass for a delete.
    #[serde(deserialize_with = "Option::deserialize")]
    key: Option<Text>,
    #[serde(deserialize_with = "Option::deserialize")]
    payload: Option<Text>,
}

impl<R: BufRead> Kcat<R> {
    pub(super) fn new(input: R, row_size_max: usize) -> Self {
        Self { input, row_size_max, topic: None }
    }

    pub(super) fn next(&mut self, number: &mut u64) -> Result<Option<Row>, RowError> {
        let line = read_line(&mut self.input, number, self.row_size_max)?;
        let (Some((line, _)), number) = (line, *number) else { return Ok(None) };
        let malformed = |reason: &str| RowError::Malformed {
            number,
            format: "a record of `kcat -J`",
            reason: excerpt(reason),
        };
        let record: Record =
            serde_json::from_slice(&line).map_err(|error| malformed(&error.to_string()))?;
        if *self.topic.get_or_insert_with(|| record.topic.clone()) != record.topic {
            return Err(RowError::OtherTopic { number, topic: excerpt(&record.topic) });
        }
        let mut headers = Vec::new();
        let mut texts = record.headers.into_iter();
        while let Some(name) = texts.next() {
            let name = name.and_then(|name| String::from_utf8(name.0.into()).ok());
            let (name, value) = name.zip(texts.next()).ok_or_else(|| malformed("a bad header"))?;
            if !ADDED_HEADERS.contains(&name.as_str()) {
                headers.push((name, value.map(|value| value.0)));
            }
        }
        let keyless_in = u32::try_from(record.partition).ok().filter(|_| record.key.is_none());
        let key = if let Some(key) = record.key {
            key.0
        } else {
            headers.push((KEYLESS_HEADER.to_owned(), None));
            format!("{}/{}/{}", record.topic, record.partition, record.offset).into()
        };
        if !(1..=KEY_SIZE_MAX).contains(&key.len()) {
            let size = key.len();
            return Err(malformed(&format!("a key has 1 to {KEY_SIZE_MAX} bytes, not {size}")));
        }
        let produced_ms = record.ts.and_then(|ms| u64::try_from(ms).ok());
        let (attributes, payload) = (Attributes { produced_ms, headers }, record.payload);
        let payload = payload.map(|payload| payload.0);
        Ok(Some(Row { number, key, payload, attributes, keyless_in, ..Row::default() }))
    }
}

/// A JSON string that need not be UTF-8.
struct Text(Bytes);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Reader;
        impl Visitor<'_> for Reader {
            type Value = Text;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Text, E> {
                Ok(Text(Bytes::copy_from_slice(bytes)))
            }
        }
        from.deserialize_bytes(Reader)
    }
}

/// Names and values in turn, from an array or an object.
fn headers<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Option<Text>>, D::Error> {
    struct Reader;
    impl<'de> Visitor<'de> for Reader {
        type Value = Vec<Option<Text>>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("headers")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let mut texts = Vec::new();
            while let Some(text) = list.next_element()? {
                push(&mut texts, text)?;
            }
            Ok(texts)
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut texts = Vec::new();
            while let Some((name, value)) = map.next_entry()? {
                push(&mut texts, Some(name))?;
                push(&mut texts, value)?;
            }
            Ok(texts)
        }
    }
    fn push<E: de::Error>(texts: &mut Vec<Option<Text>>, text: Option<Text>) -> Result<(), E> {
        texts.push(text);
        if ATTRIBUTES_SIZE_MAX < texts.len() { Err(E::custom("too many headers")) } else { Ok(()) }
    }
    from.deserialize_any(Reader)
}
