//! Parses the body of a batch, and lists in other bodies, in memory of about its own size whatever it holds.

use std::fmt;
use std::marker::PhantomData;

use axum::http::StatusCode;
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Error, IgnoredAny, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use starling_client::{Attributes, Bytes};

use super::problem::Problem;
use crate::json::{self, JsonBytes, JsonStamp, JsonTtl};

/// Most operations.
const OPERATIONS_MAX: usize = 1000;
/// Most headers of all operations. An empty one takes five times as much memory as text.
const HEADERS_MAX: usize = 100_000;
/// Bytes of a misplaced text that an error shows.
const SHOWN_MAX: usize = 40;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    operations: NoText<List<Operation>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Operation {
    pub(super) action: OperationKind,
    pub(super) key: JsonBytes,
    pub(super) payload: Option<JsonBytes>,
    #[serde(default)]
    pub(super) json: JsonText,
    #[serde(default)]
    headers: NoText<List<Header>>,
    pub(super) ttl: Option<JsonTtl>,
    /// Write only if the key has no value.
    #[serde(default)]
    pub(super) if_absent: NoText<bool>,
    /// Write only if this is the newest version.
    pub(super) if_version: Option<JsonStamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum OperationKind {
    Get,
    Put,
    Delete,
}

/// A payload that is given as JSON, and stored as it was written. `null` is one too.
#[derive(Debug, Default)]
pub(super) struct JsonText(Option<Bytes>);

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        <&RawValue>::deserialize(from)
            .map(|it| Self(Some(Bytes::copy_from_slice(it.get().as_bytes()))))
    }
}

impl JsonText {
    pub(super) fn or(self, payload: Option<JsonBytes>) -> Result<Option<Bytes>, Problem> {
        match (self.0, payload) {
            (Some(_), Some(_)) => Err(Problem::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "Malformed",
                "an event has either payload or json",
            )),
            (json, payload) => Ok(json.or(payload.map(|it| it.0))),
        }
    }
}

pub(super) type Header = (String, Option<JsonBytes>);

pub(super) fn attributes(headers: List<Header>, ttl: Option<JsonTtl>) -> Attributes {
    let header =
        |(name, value): Header| -> (String, Option<Bytes>) { (name, value.map(|value| value.0)) };
    let mut attributes = Attributes {
        headers: headers.elements.into_iter().map(header).collect(),
        produced_ms: None,
    };
    if let Some(JsonTtl(ttl)) = ttl {
        json::set_ttl(&mut attributes, ttl);
    }
    attributes
}

impl Operation {
    pub(super) fn take_attributes(&mut self) -> Attributes {
        attributes(std::mem::take(&mut self.headers.0), self.ttl)
    }
}

pub(super) fn parse(body: &[u8]) -> Result<Vec<Operation>, Problem> {
    let NoText(Batch { operations: NoText(list) }) = serde_json::from_slice(body)
        .map_err(|error| Problem::malformed(format!("expected operations: {error}")))?;
    if list.is_cut {
        let detail =
            format!("a batch has at most {OPERATIONS_MAX} operations and {HEADERS_MAX} headers");
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "OutOfBounds", detail));
    }
    Ok(list.elements)
}

/// An element of a [`List`].
pub(super) trait Element {
    /// Most elements of a list.
    const COUNT_MAX: usize;

    /// How many headers it has.
    fn headers(&self) -> usize;
}

impl Element for Header {
    const COUNT_MAX: usize = HEADERS_MAX;

    fn headers(&self) -> usize {
        1
    }
}

impl Element for Operation {
    const COUNT_MAX: usize = OPERATIONS_MAX;

    fn headers(&self) -> usize {
        self.headers.0.elements.len()
    }
}

/// A list that is skipped from its first element past a limit.
#[derive(Debug)]
pub(super) struct List<T> {
    pub(super) elements: Vec<T>,
    pub(super) is_cut: bool,
}

impl<T> Default for List<T> {
    fn default() -> Self {
        Self { elements: Vec::new(), is_cut: false }
    }
}

impl<'de, T: Deserialize<'de> + Element> Deserialize<'de> for List<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(Self::default())
    }
}

impl<'de, T: Deserialize<'de> + Element> Visitor<'de> for List<T> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Self, A::Error> {
        let mut headers = 0;
        while let Some(NoText(element)) = list.next_element::<NoText<T>>()? {
            headers += element.headers();
            self.elements.push(element);
            if T::COUNT_MAX < self.elements.len() || HEADERS_MAX < headers {
                while list.next_element::<IgnoredAny>()?.is_some() {}
                self.is_cut = true;
                break;
            }
        }
        Ok(self)
    }
}

/// A value that is never a text. The error for one would quote all of it, up to six times as long.
#[derive(Debug, Default)]
pub(super) struct NoText<T>(pub(super) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for NoText<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Shortening(PhantomData)).map(Self)
    }
}

/// Passes everything on to `T`, but only the beginning of a text.
struct Shortening<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Shortening<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object, a list, a boolean or a whole number from 0")
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<T, E> {
        T::deserialize(value.into_deserializer())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<T, E> {
        T::deserialize(value.into_deserializer())
    }

    /// To a JSON schema, `7.0` is a whole number.
    fn visit_f64<E: Error>(self, value: f64) -> Result<T, E> {
        match value.to_string().parse() {
            Ok(whole) => self.visit_u64(whole),
            Err(_) => Err(E::invalid_type(serde::de::Unexpected::Float(value), &self)),
        }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        T::deserialize(text[..text.floor_char_boundary(SHOWN_MAX)].into_deserializer())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<T, A::Error> {
        T::deserialize(SeqAccessDeserializer::new(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
        T::deserialize(MapAccessDeserializer::new(map))
    }
}
