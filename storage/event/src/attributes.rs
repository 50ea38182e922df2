//! [`Attributes`]: what a producer adds to a value, a time of its own and headers. `PROTOCOL.md`,
//! "Attributes", describes the encoding.
//!
//! Invariants:
//!
//! - Attributes have a single encoding. Without time and headers it is empty, so that most events
//!   carry none.
//! - The order of headers is kept, and so are headers of the same name: both have a meaning in
//!   Kafka.
//! - Only the two ends decode attributes, producer and consumer. Between them they are bytes.

use bytes::Bytes;

use crate::{ATTRIBUTES_SIZE_MAX, Annotation, DecodeError, Reader};
use crate::{ParseTtlError, TTL_HEADER, Ttl};

/// A time and headers that a producer sent with a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// When the event happened according to its producer, in milliseconds since the Unix epoch.
    pub produced_ms: Option<u64>,
    /// The headers, as names and values. `None` is a header without a value, which Kafka
    /// distinguishes from an empty value. The content type is the value of `content-type`.
    pub headers: Vec<(String, Option<Bytes>)>,
}

/// The encoded attributes would be over [`ATTRIBUTES_SIZE_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the headers take {size} bytes, the limit is {ATTRIBUTES_SIZE_MAX}")]
pub struct AttributesTooLarge {
    /// Their size, in bytes.
    pub size: usize,
}

/// A header that borrows from the encoding.
type HeaderRef<'a> = (&'a str, Option<&'a [u8]>);

impl Attributes {
    /// Whether there is neither a time nor a header.
    pub fn is_empty(&self) -> bool {
        self.produced_ms.is_none() && self.headers.is_empty()
    }

    /// The value of the last header with this name, as in Kafka; `None` if there is none, or it has
    /// no value.
    pub fn header(&self, name: &str) -> Option<&Bytes> {
        self.headers.iter().rfind(|(it, _)| it == name)?.1.as_ref()
    }

    /// Encodes the attributes. The result is empty if there is neither a time nor a header.
    ///
    /// # Errors
    /// [`AttributesTooLarge`] if the encoding would exceed [`ATTRIBUTES_SIZE_MAX`].
    pub fn encode(&self) -> Result<Bytes, AttributesTooLarge> {
        let size = self.encoded_len();
        if size == 0 {
            return Ok(Bytes::new());
        }
        if size > ATTRIBUTES_SIZE_MAX {
            return Err(AttributesTooLarge { size });
        }
        let mut out = Vec::with_capacity(size);
        let headers = self.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
        Self::put(self.produced_ms, headers, &mut out);
        assert_eq!(out.len(), size);
        Ok(out.into())
    }

    /// Appends what [`Self::encode`] returns for this time and these headers.
    ///
    /// # Panics
    /// If a header is longer than [`ATTRIBUTES_SIZE_MAX`].
    pub fn put<'a>(
        produced_ms: Option<u64>,
        headers: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>,
        out: &mut Vec<u8>,
    ) {
        let mut headers = headers.peekable();
        if produced_ms.is_none() && headers.peek().is_none() {
            return;
        }
        out.push(u8::from(produced_ms.is_some()));
        if let Some(produced_ms) = produced_ms {
            out.extend_from_slice(&produced_ms.to_le_bytes());
        }
        for (name, value) in headers {
            put_length(name.len(), out);
            out.extend_from_slice(name.as_bytes());
            put_length(value.map_or(0, |value| value.len() + 1), out);
            out.extend_from_slice(value.unwrap_or_default());
        }
    }

    /// Number of bytes that [`Self::encode`] returns.
    pub fn encoded_len(&self) -> usize {
        if self.is_empty() {
            return 0;
        }
        let time = if self.produced_ms.is_some() { 9 } else { 1 };
        let header = |(name, value): &(String, Option<Bytes>)| {
            4 + name.len() + value.as_ref().map_or(0, Bytes::len)
        };
        time + self.headers.iter().map(header).sum::<usize>()
    }

    /// Decodes attributes, skipping an [`Annotation`] if there is one. The header values share the
    /// buffer of `bytes`.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are malformed.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut headers = Vec::new();
        let produced_ms = visit(bytes, |(name, value)| {
            headers.push((name.to_owned(), value.map(|value| bytes.slice_ref(value))));
        })?;
        Ok(Self { produced_ms, headers })
    }

    /// Reads the time to live from encoded attributes, without allocating memory.
    ///
    /// # Errors
    /// [`ParseTtlError`] if the value of [`TTL_HEADER`] is not a time to live.
    pub fn ttl(bytes: &[u8]) -> Result<Option<Ttl>, ParseTtlError> {
        Self::last_header(bytes, TTL_HEADER).map(Ttl::of_header).transpose()
    }

    /// Finds the last header with this name in encoded attributes, and returns its value.
    #[expect(clippy::option_option, reason = "a header may be missing, or have no value")]
    pub(crate) fn last_header<'a>(bytes: &'a [u8], wanted: &str) -> Option<Option<&'a [u8]>> {
        let mut last = None;
        let visited = visit(bytes, |(name, value)| {
            if name == wanted {
                last = Some(value);
            }
        });
        last.filter(|_| visited.is_ok())
    }

    /// Checks that [`Self::decode`] accepts the bytes, without allocating memory.
    ///
    /// # Errors
    /// The same as for [`Self::decode`].
    pub fn check(bytes: &[u8]) -> Result<(), DecodeError> {
        visit(bytes, |_| {}).map(drop)
    }
}

fn put_length(length: usize, out: &mut Vec<u8>) {
    let length = u16::try_from(length).expect("bounded by ATTRIBUTES_SIZE_MAX");
    out.extend_from_slice(&length.to_le_bytes());
}

/// Passes each header to `header` and returns the time.
fn visit<'a>(
    bytes: &'a [u8],
    mut header: impl FnMut(HeaderRef<'a>),
) -> Result<Option<u64>, DecodeError> {
    if bytes.len() > ATTRIBUTES_SIZE_MAX {
        return Err(DecodeError::Corrupt("attributes length"));
    }
    let (_, bytes) = Annotation::split(bytes)?;
    let mut from = Reader(bytes);
    let Ok(has_time) = from.u8() else { return Ok(None) };
    let produced_ms = match has_time {
        // Attributes without anything are no bytes at all.
        0 if !from.0.is_empty() => None,
        1 => Some(from.u64()?),
        _ => return Err(DecodeError::Corrupt("time of attributes")),
    };
    while !from.0.is_empty() {
        let length = from.u16()?;
        let name = std::str::from_utf8(from.take(length.into())?);
        let name = name.map_err(|_| DecodeError::Corrupt("header name"))?;
        let value = match from.u16()? {
            0 => None,
            length => Some(from.take(usize::from(length - 1))?),
        };
        header((name, value));
    }
    Ok(produced_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    use crate::testing::any_attributes;

    proptest! {
        #[test]
        fn attributes_roundtrip(attributes in any_attributes()) {
            let bytes = attributes.encode().unwrap();
            prop_assert_eq!(bytes.len(), attributes.encoded_len());
            prop_assert_eq!(Attributes::decode(&bytes), Ok(attributes));
        }

        #[test]
        fn any_bytes_are_decoded_or_refused(bytes in prop::collection::vec(0..5_u8, 0..40)) {
            let bytes = Bytes::from(bytes);
            let decoded = Attributes::decode(&bytes);
            prop_assert_eq!(Attributes::check(&bytes), decoded.as_ref().map(drop).map_err(|it| *it));
            if let Ok(attributes) = decoded {
                prop_assert_eq!(Annotation::of(&bytes).attach(&attributes.encode().unwrap()), Some(bytes));
            }
        }
    }

    #[test]
    fn attributes_have_a_limit() {
        let of_size = |size: usize| {
            let value = Bytes::from(vec![b'v'; size - 6]);
            Attributes { produced_ms: None, headers: vec![("h".to_owned(), Some(value))] }
        };
        let largest = of_size(ATTRIBUTES_SIZE_MAX);
        assert_eq!(Attributes::decode(&largest.encode().unwrap()), Ok(largest));
        let size = ATTRIBUTES_SIZE_MAX + 1;
        assert_eq!(of_size(size).encode(), Err(AttributesTooLarge { size }));
        assert!(Attributes::check(&vec![0; size]).is_err());
    }

    #[test]
    fn the_last_header_of_a_name_counts() {
        let header = |name: &str, value: &'static str| (name.to_owned(), Some(value.into()));
        let headers = vec![header("a", "1"), header("b", "2"), header("a", "3")];
        let attributes = Attributes { produced_ms: None, headers };
        assert_eq!(attributes.header("a").unwrap(), "3");
        assert_eq!(attributes.header("c"), None);
    }
}
