//! Parses the lists of a JSON body in memory of about the body's own size, whatever it holds.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Error, IgnoredAny, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use starling_client::{Attributes, Bytes};

use super::{JsonBytes, JsonDue, JsonTtl};

/// Most headers of a whole body. An empty one takes five times as much memory as text.
pub(crate) const HEADERS_MAX: usize = 100_000;
/// Bytes of a misplaced text that an error shows.
const SHOWN_MAX: usize = 40;

/// A payload that is given as JSON, and stored as it was written. `null` is one too.
#[derive(Debug, Default)]
pub(crate) struct JsonText(pub(crate) Option<Bytes>);

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        <&RawValue>::deserialize(from)
            .map(|it| Self(Some(Bytes::copy_from_slice(it.get().as_bytes()))))
    }
}

pub(crate) type Header = (String, Option<JsonBytes>);

pub(crate) fn attributes(
    headers: List<Header>,
    ttl: Option<JsonTtl>,
    due: Option<JsonDue>,
) -> Attributes {
    let header =
        |(name, value): Header| -> (String, Option<Bytes>) { (name, value.map(|value| value.0)) };
    let mut attributes = Attributes {
        headers: headers.elements.into_iter().map(header).collect(),
        produced_ms: None,
    };
    if let Some(JsonTtl(ttl)) = ttl {
        super::set_ttl(&mut attributes, ttl);
    }
    if let Some(JsonDue(due)) = due {
        due.set(&mut attributes);
    }
    attributes
}

/// An element of a [`List`].
pub(crate) trait Element {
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

/// A list that is skipped from its first element past a limit.
#[derive(Debug)]
pub(crate) struct List<T> {
    pub(crate) elements: Vec<T>,
    pub(crate) is_cut: bool,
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
pub(crate) struct NoText<T>(pub(crate) T);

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
