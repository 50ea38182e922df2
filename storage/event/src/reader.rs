//! [`Reader`]: takes fields from the front of untrusted bytes. Numbers are little-endian.
//!
//! Invariants:
//!
//! - No input causes a panic, or an allocation that its size does not account for.

use starling_clock::Stamp;

use crate::{DecodeError, KeyspaceId, LogId, varint};

/// The bytes that are left to read. A method fails with [`DecodeError::Short`] if they end within
/// its field, and with [`DecodeError::Corrupt`] if the field is malformed.
#[derive(Debug)]
pub struct Reader<'a>(pub &'a [u8]);

#[expect(clippy::missing_errors_doc, reason = "all methods fail alike, as the type says")]
impl<'a> Reader<'a> {
    /// The next `size` bytes.
    #[inline]
    pub fn take(&mut self, size: usize) -> Result<&'a [u8], DecodeError> {
        self.0.split_off(..size).ok_or(DecodeError::Short)
    }

    /// The next `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (field, rest) = self.0.split_first_chunk().ok_or(DecodeError::Short)?;
        self.0 = rest;
        Ok(*field)
    }

    /// One byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(u8::from_le_bytes)
    }

    /// A number of 2 bytes.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    /// A number of 4 bytes.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    /// A number of 8 bytes.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    /// A number as [`varint::put`] writes it.
    #[inline]
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        let (number, size) = varint::get(self.0)?;
        self.0 = &self.0[size..];
        Ok(number)
    }

    /// A stamp as [`Stamp::to_bytes`] writes it.
    #[inline]
    pub fn stamp(&mut self) -> Result<Stamp, DecodeError> {
        Stamp::from_bytes(self.array()?).ok_or(DecodeError::Corrupt("stamp"))
    }

    /// A keyspace (8 bytes) and a partition (4 bytes).
    #[inline]
    pub fn log(&mut self) -> Result<LogId, DecodeError> {
        Ok(LogId { keyspace: KeyspaceId(self.u64()?), partition: self.u32()? })
    }

    /// Bytes after their length, which takes 4 bytes.
    #[inline]
    pub fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let size = self.u32()? as usize;
        self.take(size)
    }

    /// [`Self::bytes`] that are UTF-8.
    pub fn text(&mut self) -> Result<String, DecodeError> {
        str::from_utf8(self.bytes()?).map(str::to_owned).map_err(|_| DecodeError::Corrupt("text"))
    }

    /// Items after their count, which takes 4 bytes.
    pub fn list<T, C: FromIterator<T>>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<C, DecodeError> {
        (0..self.u32()?).map(|_| read(self)).collect()
    }

    /// An optional field, which is stored as a [`Self::list`]. Of several items, the last counts.
    pub fn optional<T>(
        &mut self,
        read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        self.list(read).map(|mut items: Vec<T>| items.pop())
    }

    /// Returns `decoded` if nothing is left.
    pub fn end<T>(&self, decoded: T) -> Result<T, DecodeError> {
        if self.0.is_empty() { Ok(decoded) } else { Err(DecodeError::Corrupt("record length")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_read_in_order() {
        let mut from = Reader(b"\x01\x02\x80\x01\x02\0\0\0hi");
        assert_eq!((from.u16(), from.varint()), (Ok(0x0201), Ok(128)));
        assert_eq!(from.end(()), Err(DecodeError::Corrupt("record length")));
        assert_eq!(from.text().unwrap(), "hi");
        assert_eq!((from.end(()), from.u8()), (Ok(()), Err(DecodeError::Short)));
    }

    #[test]
    fn impossible_fields_are_refused() {
        let from = || Reader(&[0xff; Stamp::SIZE]);
        assert_eq!(from().bytes(), Err(DecodeError::Short));
        assert_eq!(from().optional(Reader::u64), Err(DecodeError::Short));
        assert_eq!(from().stamp(), Err(DecodeError::Corrupt("stamp")));
    }
}
