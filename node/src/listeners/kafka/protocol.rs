//! The encoding of Kafka's protocol: primitive types, and [`messages!`], which defines a message
//! once for all its versions.
//!
//! Invariants:
//!
//! - A message is untrusted: no length or count in it makes the node allocate more than the message
//!   itself takes up. Libraries for this protocol reserve memory for the count that a message
//!   claims, up to hundreds of gigabytes for a few bytes.
//! - Text that is not UTF-8 and unknown tagged fields are handled as by Apache Kafka: the first is
//!   refused, the others are skipped.
//!
//! Sources: Apache Kafka's protocol guide, and its message definitions for the fields' versions.

use std::ops::RangeBounds;

use bytes::{Buf, Bytes};

/// The message does not follow the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed: {0}")]
pub(super) struct Malformed(pub(super) &'static str);

/// Reads a message. Bytes and records share its buffer.
#[derive(Debug)]
pub(super) struct Reader {
    pub(super) bytes: Bytes,
    /// Whether the message's version has compact lengths and tagged fields.
    pub(super) flexible: bool,
    /// Items of arrays that were read.
    items: usize,
}

/// Writes a message.
#[derive(Clone, Debug, Default)]
pub(super) struct Writer {
    pub(super) bytes: Vec<u8>,
    /// As in [`Reader`].
    pub(super) flexible: bool,
    /// Large pieces of [`Pieces`], each with the place in `bytes` where it belongs.
    pub(super) shared: Vec<(usize, Bytes)>,
}

/// Bytes that are sent from the buffers in which they lie.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Pieces {
    pub(super) list: Vec<Bytes>,
    size: usize,
}

impl Pieces {
    pub(super) fn size(&self) -> usize {
        self.size
    }
}

impl Extend<Bytes> for Pieces {
    fn extend<I: IntoIterator<Item = Bytes>>(&mut self, pieces: I) {
        for piece in pieces.into_iter().filter(|piece| !piece.is_empty()) {
            self.size += piece.len();
            self.list.push(piece);
        }
    }
}

impl From<Bytes> for Pieces {
    fn from(bytes: Bytes) -> Self {
        let mut pieces = Self::default();
        pieces.extend([bytes]);
        pieces
    }
}

/// A value of the protocol. `version` is that of the message which it is part of.
pub(super) trait Wire: Sized {
    fn read(reader: &mut Reader, version: i16) -> Result<Self, Malformed>;
    fn write(&self, writer: &mut Writer, version: i16);
}

/// Most items in all arrays of a message. Some take a hundred times more memory than they have
/// bytes.
const ITEMS_MAX: usize = 1 << 17;
/// The longest text of the protocol, in bytes.
const TEXT_SIZE_MAX: usize = i16::MAX as usize;
/// Smaller pieces are copied: that costs less than sending each by itself.
const SHARED_FROM: usize = 4 << 10;
const CUT: Malformed = Malformed("it ends too early");

impl Reader {
    pub(super) fn new(bytes: Bytes) -> Self {
        Self { bytes, flexible: false, items: 0 }
    }

    pub(super) fn take(&mut self, size: usize) -> Result<Bytes, Malformed> {
        if self.bytes.len() < size { Err(CUT) } else { Ok(self.bytes.split_to(size)) }
    }

    fn unsigned(&mut self) -> Result<u32, Malformed> {
        let mut value = 0_u64;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.bytes.try_get_u8().map_err(|_| CUT)?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return u32::try_from(value).map_err(|_| Malformed("a number is too large"));
            }
        }
        Err(Malformed("a number is too long"))
    }

    /// The length of a text or of bytes, or the size of an array; `None` for null.
    pub(super) fn length(&mut self, is_text: bool) -> Result<Option<usize>, Malformed> {
        let length = if self.flexible {
            i64::from(self.unsigned()?) - 1
        } else if is_text {
            i16::read(self, 0)?.into()
        } else {
            i32::read(self, 0)?.into()
        };
        match usize::try_from(length) {
            Ok(length) => Ok(Some(length)),
            Err(_) if length == -1 => Ok(None),
            Err(_) => Err(Malformed("a length is negative")),
        }
    }

    /// Skips the tagged fields at the end of a structure.
    pub(super) fn tagged_fields(&mut self) -> Result<(), Malformed> {
        if self.flexible {
            for _ in 0..self.unsigned()? {
                self.unsigned()?;
                let size = self.unsigned()?;
                self.take(size as usize)?;
            }
        }
        Ok(())
    }
}

impl Writer {
    /// All that was written.
    pub(super) fn into_pieces(self) -> Pieces {
        let (bytes, mut pieces, mut start) = (Bytes::from(self.bytes), Pieces::default(), 0);
        for (place, shared) in self.shared {
            pieces.extend([bytes.slice(start..place), shared]);
            start = place;
        }
        pieces.extend([bytes.slice(start..)]);
        pieces
    }

    fn unsigned(&mut self, mut value: u32) {
        while 0x80 <= value {
            self.bytes.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.bytes.push(value.to_le_bytes()[0]);
    }

    fn length(&mut self, length: Option<usize>, is_text: bool) {
        let length = length.map(|length| u32::try_from(length).expect("messages are bounded"));
        if self.flexible {
            self.unsigned(length.map_or(0, |length| length + 1));
        } else if is_text {
            let length = length.map_or(-1, |length| i16::try_from(length).expect("a short text"));
            length.write(self, 0);
        } else {
            length.map_or(-1, u32::cast_signed).write(self, 0);
        }
    }

    pub(super) fn tagged_fields(&mut self) {
        if self.flexible {
            self.bytes.push(0);
        }
    }
}

macro_rules! numbers {
    ($($number:ty),*) => {
        $(impl Wire for $number {
            fn read(reader: &mut Reader, _: i16) -> Result<Self, Malformed> {
                let bytes = reader.take(size_of::<Self>())?;
                Ok(Self::from_be_bytes(bytes[..].try_into().expect("taken by its size")))
            }

            fn write(&self, writer: &mut Writer, _: i16) {
                writer.bytes.extend_from_slice(&self.to_be_bytes());
            }
        })*
    };
}
numbers!(i8, i16, i32, i64);

impl Wire for bool {
    fn read(reader: &mut Reader, version: i16) -> Result<Self, Malformed> {
        Ok(i8::read(reader, version)? != 0)
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        i8::from(*self).write(writer, version);
    }
}

impl Wire for Option<String> {
    fn read(reader: &mut Reader, _: i16) -> Result<Self, Malformed> {
        let Some(length) = reader.length(true)? else { return Ok(None) };
        if TEXT_SIZE_MAX < length {
            return Err(Malformed("a text is too long"));
        }
        let bytes = reader.take(length)?;
        let text = std::str::from_utf8(&bytes).map_err(|_| Malformed("a text is not UTF-8"))?;
        Ok(Some(text.to_owned()))
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        match self {
            Some(text) => text.write(writer, version),
            None => writer.length(None, true),
        }
    }
}

impl Wire for String {
    fn read(reader: &mut Reader, version: i16) -> Result<Self, Malformed> {
        Option::read(reader, version)?.ok_or(Malformed("a text is missing"))
    }

    /// What is too long is cut off: other protocols have other limits.
    fn write(&self, writer: &mut Writer, _: i16) {
        let text = &self[..self.floor_char_boundary(TEXT_SIZE_MAX)];
        writer.length(Some(text.len()), true);
        writer.bytes.extend_from_slice(text.as_bytes());
    }
}

impl Wire for Option<Bytes> {
    fn read(reader: &mut Reader, _: i16) -> Result<Self, Malformed> {
        reader.length(false)?.map(|length| reader.take(length)).transpose()
    }

    fn write(&self, writer: &mut Writer, _: i16) {
        writer.length(self.as_ref().map(Bytes::len), false);
        writer.bytes.extend_from_slice(self.as_deref().unwrap_or_default());
    }
}

impl Wire for Bytes {
    fn read(reader: &mut Reader, version: i16) -> Result<Self, Malformed> {
        Option::read(reader, version)?.ok_or(Malformed("bytes are missing"))
    }

    fn write(&self, writer: &mut Writer, _: i16) {
        writer.length(Some(self.len()), false);
        writer.bytes.extend_from_slice(self);
    }
}

impl Wire for Pieces {
    fn read(reader: &mut Reader, version: i16) -> Result<Self, Malformed> {
        Bytes::read(reader, version).map(Self::from)
    }

    fn write(&self, writer: &mut Writer, _: i16) {
        writer.length(Some(self.size), false);
        writer.bytes.reserve(self.list.iter().map(Bytes::len).filter(|it| *it < SHARED_FROM).sum());
        for piece in &self.list {
            if piece.len() < SHARED_FROM {
                writer.bytes.extend_from_slice(piece);
            } else {
                writer.shared.push((writer.bytes.len(), piece.clone()));
            }
        }
    }
}

impl<T: Wire> Wire for Option<Vec<T>> {
    fn read(reader: &mut Reader, version: i16) -> Result<Self, Malformed> {
        let Some(count) = reader.length(false)? else { return Ok(None) };
        reader.items = reader.items.saturating_add(count);
        if ITEMS_MAX < reader.items {
            return Err(Malformed("it has too many items"));
        }
        (0..count).map(|_| T::read(reader, version)).collect::<Result<_, _>>().map(Some)
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        writer.length(self.as_ref().map(Vec::len), false);
        self.iter().flatten().for_each(|item| item.write(writer, version));
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn read(reader: &mut Reader, version: i16) -> Result<Self, Malformed> {
        // Some clients send null for an empty array.
        Ok(Option::read(reader, version)?.unwrap_or_default())
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        writer.length(Some(self.len()), false);
        for item in self {
            item.write(writer, version);
        }
    }
}

/// Whether a field is part of a version.
pub(super) fn is_in(versions: impl RangeBounds<i16>, version: i16) -> bool {
    versions.contains(&version)
}

/// Defines structures of the protocol. A field may be followed by the versions that have it; in
/// others, it is empty, zero or false.
macro_rules! messages {
    ($($(#[$meta:meta])* $name:ident {
        $($(#[$field_meta:meta])* $field:ident: $type:ty $([$versions:expr])?,)*
    })*) => {
        $(
            $(#[$meta])*
            #[derive(Clone, Debug, Default, PartialEq)]
            pub(in crate::listeners::kafka) struct $name {
                $($(#[$field_meta])* pub(in crate::listeners::kafka) $field: $type,)*
            }

            impl Wire for $name {
                fn read(reader: &mut Reader, version: i16) -> Result<Self, Malformed> {
                    let message = Self {
                        $($field: if true $(&& is_in($versions, version))? {
                            Wire::read(reader, version)?
                        } else {
                            Default::default()
                        },)*
                    };
                    reader.tagged_fields()?;
                    Ok(message)
                }

                fn write(&self, writer: &mut Writer, version: i16) {
                    $(if true $(&& is_in($versions, version))? {
                        self.$field.write(writer, version);
                    })*
                    writer.tagged_fields();
                }
            }
        )*
    };
}
pub(super) use messages;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_items_of_a_message_are_bounded() {
        let items = |count: usize| {
            let mut writer = Writer::default();
            vec![vec![true; count]; 2].write(&mut writer, 0);
            Vec::<Vec<bool>>::read(&mut Reader::new(writer.bytes.into()), 0)
        };
        assert!(items(ITEMS_MAX / 2 - 1).is_ok());
        assert_eq!(items(ITEMS_MAX / 2), Err(Malformed("it has too many items")));
    }

    #[test]
    fn no_text_is_longer_than_old_versions_can_say() {
        let long = "ü".repeat(20_000);
        let mut writer = Writer { flexible: true, ..Writer::default() };
        writer.length(Some(long.len()), true);
        writer.bytes.extend_from_slice(long.as_bytes());
        let mut reader = Reader { flexible: true, ..Reader::new(writer.bytes.into()) };
        assert_eq!(String::read(&mut reader, 0), Err(Malformed("a text is too long")));

        let mut writer = Writer::default();
        Some(long.clone()).write(&mut writer, 0);
        let mut reader = Reader::new(writer.bytes.into());
        let read = String::read(&mut reader, 0).unwrap();
        assert!(reader.bytes.is_empty() && read.len() == TEXT_SIZE_MAX - 1, "{}", read.len());
        assert!(long.starts_with(&read));
    }
}
