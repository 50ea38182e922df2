//! Encodes and decodes messages. Only this module knows bincode.
//!
//! Invariants:
//!
//! - Decoding allocates no more than the received bytes justify, whatever a length prefix claims.
//!   Byte strings are borrowed before they are copied, and lists grow as their elements arrive.
//! - Trailing bytes are an error.
//! - Messages are flat: no type of the protocol contains itself, so decoding cannot overflow the
//!   stack.
//!
//! The encoding is bincode 2 "standard": little-endian, variable-length integers (see
//! `PROTOCOL.md`). It is never on disk.

use std::cell::RefCell;
use std::ops::Deref;

/// For `#[bincode(crate = "...")]` in crates that define their own messages.
pub use bincode;
use bincode::de::{BorrowDecoder, read::BorrowReader};
use bincode::enc::Encoder;
use bincode::error::{DecodeError as BincodeDecodeError, EncodeError};
use bincode::{BorrowDecode, Encode};
use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_event::{Attributes, Marks};

/// Longest message, in bytes: the largest payload (64 MiB), attributes (64 KiB) and other fields,
/// among them a cut of a log with its conditional writes (1 MiB).
pub const MESSAGE_SIZE_MAX: usize = 66 << 20;

/// Most elements that a list reserves memory for before they arrive.
const LIST_RESERVE_MAX: usize = 64;

/// The bytes are not a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Longer than [`MESSAGE_SIZE_MAX`].
    #[error("message of {0} bytes is over the limit of {MESSAGE_SIZE_MAX}")]
    TooLong(usize),
    /// The bytes do not follow the protocol.
    #[error("malformed message: {0}")]
    Malformed(String),
    /// Bytes follow the message.
    #[error("{0} bytes after the end of the message")]
    Trailing(usize),
}

/// Appends the encoding of `message` to `out`.
///
/// # Panics
/// Never on messages of this crate: writing to a `Vec` does not fail.
pub fn encode<T: Encode>(message: &T, out: &mut Vec<u8>) {
    let config = bincode::config::standard();
    bincode::encode_into_std_write(message, out, config).expect("encoding into memory");
}

/// Reads one message from all of `bytes`.
///
/// # Errors
/// [`DecodeError`] if the bytes are not exactly one message.
pub fn decode<T: for<'de> BorrowDecode<'de, ()>>(bytes: &[u8]) -> Result<T, DecodeError> {
    if bytes.len() > MESSAGE_SIZE_MAX {
        return Err(DecodeError::TooLong(bytes.len()));
    }
    let config = bincode::config::standard().with_limit::<MESSAGE_SIZE_MAX>();
    let (message, used) = bincode::borrow_decode_from_slice(bytes, config)
        .map_err(|error| DecodeError::Malformed(error.to_string()))?;
    if used != bytes.len() {
        return Err(DecodeError::Trailing(bytes.len() - used));
    }
    Ok(message)
}

/// As [`decode`], but a [`Blob`] with a good part of the message shares its buffer.
///
/// # Errors
/// As [`decode`].
pub fn decode_shared<T: for<'de> BorrowDecode<'de, ()>>(bytes: &Bytes) -> Result<T, DecodeError> {
    SHARED.set(Some(bytes.clone()));
    let decoded = decode(bytes);
    SHARED.set(None);
    decoded
}

thread_local! {
    /// The message of [`decode_shared`]. Decoders are generic over their context, so that cannot carry it.
    static SHARED: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// A part of the message that is being decoded. A small one is copied, or it would keep all of it in memory.
fn keep(part: &[u8]) -> Bytes {
    let share = |message: &Option<Bytes>| {
        let message = message.as_ref().filter(|it| it.len() <= 8 * part.len())?;
        Some(message.slice_ref(part))
    };
    SHARED.with_borrow(share).unwrap_or_else(|| Bytes::copy_from_slice(part))
}

/// Bytes of any length: a key, a payload.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Blob(pub Bytes);

impl Deref for Blob {
    type Target = Bytes;
    fn deref(&self) -> &Bytes {
        &self.0
    }
}

impl From<Bytes> for Blob {
    fn from(bytes: Bytes) -> Self {
        Self(bytes)
    }
}

impl From<Vec<u8>> for Blob {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl Encode for Blob {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.0[..].encode(encoder)
    }
}

impl<'de, C> BorrowDecode<'de, C> for Blob {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, BincodeDecodeError> {
        Ok(Self(keep(take_bytes(decoder)?)))
    }
}

/// A UTF-8 string.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Text(pub String);

impl Deref for Text {
    type Target = String;
    fn deref(&self) -> &String {
        &self.0
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl Encode for Text {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.0.as_bytes().encode(encoder)
    }
}

impl<'de, C> BorrowDecode<'de, C> for Text {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, BincodeDecodeError> {
        let bytes = take_bytes(decoder)?;
        let text =
            std::str::from_utf8(bytes).map_err(|inner| BincodeDecodeError::Utf8 { inner })?;
        Ok(Self(text.to_owned()))
    }
}

/// A list that allocates memory as its elements arrive, not by its claimed length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct List<T>(pub Vec<T>);

impl<T> Default for List<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Deref for List<T> {
    type Target = Vec<T>;
    fn deref(&self) -> &Vec<T> {
        &self.0
    }
}

impl<T> From<Vec<T>> for List<T> {
    fn from(items: Vec<T>) -> Self {
        Self(items)
    }
}

impl<T> FromIterator<T> for List<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self(items.into_iter().collect())
    }
}

impl<T: Encode> Encode for List<T> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.0.len() as u64).encode(encoder)?;
        self.0.iter().try_for_each(|item| item.encode(encoder))
    }
}

impl<'de, C, T: BorrowDecode<'de, C>> BorrowDecode<'de, C> for List<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, BincodeDecodeError> {
        const { assert!(size_of::<T>() > 0, "an element of no size costs no bytes to claim") };
        let length = usize::try_from(u64::borrow_decode(decoder)?)
            .map_err(|_| BincodeDecodeError::LimitExceeded)?;
        let mut items = Vec::with_capacity(length.min(LIST_RESERVE_MAX));
        for _ in 0..length {
            items.push(T::borrow_decode(decoder)?);
        }
        Ok(Self(items))
    }
}

/// Encoded [`Attributes`] on the wire. They are checked when they arrive, so that a node stores
/// none that a consumer could not decode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WireAttributes(pub Bytes);

impl Deref for WireAttributes {
    type Target = Bytes;
    fn deref(&self) -> &Bytes {
        &self.0
    }
}

impl Encode for WireAttributes {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.0[..].encode(encoder)
    }
}

impl<'de, C> BorrowDecode<'de, C> for WireAttributes {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, BincodeDecodeError> {
        let bytes = take_bytes(decoder)?;
        Attributes::check(bytes).map_err(|_| BincodeDecodeError::Other("malformed attributes"))?;
        Ok(Self(Bytes::copy_from_slice(bytes)))
    }
}

/// A stamp on the wire: its 16 big-endian bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WireStamp(pub Stamp);

impl From<Stamp> for WireStamp {
    fn from(stamp: Stamp) -> Self {
        Self(stamp)
    }
}

impl Encode for WireStamp {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.0.to_bytes().encode(encoder)
    }
}

impl<'de, C> BorrowDecode<'de, C> for WireStamp {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, BincodeDecodeError> {
        let bytes = <[u8; Stamp::SIZE]>::borrow_decode(decoder)?;
        let stamp = Stamp::from_bytes(bytes);
        stamp.map(Self).ok_or(BincodeDecodeError::Other("stamp beyond the end of time"))
    }
}

/// The marks of an event in a log, on the wire: a byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WireMarks(pub Marks);

impl From<Marks> for WireMarks {
    fn from(marks: Marks) -> Self {
        Self(marks)
    }
}

impl Encode for WireMarks {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.0.bits().encode(encoder)
    }
}

impl<'de, C> BorrowDecode<'de, C> for WireMarks {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, BincodeDecodeError> {
        let marks = Marks::from_bits(u8::borrow_decode(decoder)?);
        marks.map(Self).ok_or(BincodeDecodeError::Other("unknown marks of an event"))
    }
}

/// A node on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WireNode(pub NodeId);

impl From<NodeId> for WireNode {
    fn from(node: NodeId) -> Self {
        Self(node)
    }
}

impl Encode for WireNode {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.0.0.encode(encoder)
    }
}

impl<'de, C> BorrowDecode<'de, C> for WireNode {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, BincodeDecodeError> {
        Ok(Self(NodeId(u64::borrow_decode(decoder)?)))
    }
}

/// Reads a length prefix and that many bytes, borrowed from the input, so that a false length
/// allocates nothing.
fn take_bytes<'de, D: BorrowDecoder<'de>>(
    decoder: &mut D,
) -> Result<&'de [u8], BincodeDecodeError> {
    let length = usize::try_from(u64::borrow_decode(decoder)?)
        .map_err(|_| BincodeDecodeError::LimitExceeded)?;
    decoder.claim_bytes_read(length)?;
    decoder.borrow_reader().take_bytes(length)
}
