//! Writes the fields of small stored values: little-endian numbers, and lists and bytes after their
//! length in 4 bytes. [`starling_event::Reader`] reads them.

use starling_clock::Stamp;

#[derive(Debug, Default)]
pub(crate) struct Writer(pub(crate) Vec<u8>);

impl Writer {
    pub(crate) fn u8(&mut self, number: u8) -> &mut Self {
        self.raw(&[number])
    }

    pub(crate) fn u32(&mut self, number: u32) -> &mut Self {
        self.raw(&number.to_le_bytes())
    }

    pub(crate) fn u64(&mut self, number: u64) -> &mut Self {
        self.raw(&number.to_le_bytes())
    }

    pub(crate) fn stamp(&mut self, stamp: Stamp) -> &mut Self {
        self.raw(&stamp.to_bytes())
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.length(bytes.len()).raw(bytes)
    }

    pub(crate) fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) -> &mut Self {
        let items: Vec<T> = items.into_iter().collect();
        self.length(items.len());
        for item in items {
            write(self, item);
        }
        self
    }

    pub(crate) fn numbers(&mut self, numbers: impl IntoIterator<Item = u64>) -> &mut Self {
        self.list(numbers, |out, number| _ = out.u64(number))
    }

    fn length(&mut self, length: usize) -> &mut Self {
        self.u32(u32::try_from(length).expect("stored values are small"))
    }

    /// Bytes without their length.
    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }
}
