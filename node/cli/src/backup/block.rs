//! Blocks: events of one partition, compressed together. See BACKUP.md, "Blocks".
//!
//! Invariants:
//!
//! - Keys, attributes and payloads are kept byte for byte, whatever they mean.
//! - Decoding checks the checksum first, and allocates at most [`SIZE_MAX`].

use bytes::{BufMut, Bytes};
use starling_event::{Action, EVENT_SIZE_LIMIT, Marks, Reader};
use starling_wire::{Blob, RequestId, Row, Version, WireAttributes};
use xxhash_rust::xxh3::xxh3_64;

use super::batches::span;
use super::manifest::{Block, Hex};

/// A block ends once it has this many bytes.
const SIZE_FULL: usize = 1 << 20;
/// No block is larger, compressed or not: it ends after the page of a node that has filled it.
pub(super) const SIZE_MAX: usize = 2 * EVENT_SIZE_LIMIT;

/// The events of a block that is being made.
#[derive(Debug, Default)]
pub(super) struct Builder {
    bytes: Vec<u8>,
    events: u32,
    first: Option<u64>,
    offsets: u64,
}

impl Builder {
    /// Adds an event, with its offset if it is in the log. All or none of a block are.
    pub(super) fn push(
        &mut self,
        key: &[u8],
        version: &Version,
        marks: Marks,
        offset: Option<u64>,
    ) {
        let Version { stamp, request, action, attributes, payload } = version;
        let out = &mut self.bytes;
        out.put_slice(&stamp.0.to_bytes());
        out.put_u64_le(request.client);
        out.put_u64_le(request.sequence);
        out.put_slice(&[*action as u8, marks.bits()]);
        for part in [key, attributes, payload] {
            out.put_u32_le(u32::try_from(part.len()).expect("messages are bounded"));
            out.put_slice(part);
        }
        (self.first, self.events) = (self.first.or(offset), self.events + 1);
        self.offsets += span(version);
    }

    pub(super) fn is_full(&self) -> bool {
        SIZE_FULL <= self.bytes.len()
    }

    /// Ends the block, unless it is empty, and begins the next. Where it is in a pack is left open.
    pub(super) fn take(&mut self) -> Option<(Block, Vec<u8>)> {
        let Self { bytes, events, first, offsets } = std::mem::take(self);
        let size = |bytes: &[u8]| u32::try_from(bytes.len()).expect("blocks are bounded");
        (events > 0).then(|| {
            let stored = lz4_flex::block::compress(&bytes);
            let (length, size, checksum) = (size(&stored), size(&bytes), Hex(xxh3_64(&stored)));
            let offsets = (offsets != u64::from(events)).then_some(offsets);
            (Block { length, size, checksum, events, first, offsets, ..Block::default() }, stored)
        })
    }
}

/// The events of a block; `Err`: what is wrong with it.
pub(super) fn decode(block: &Block, stored: &[u8]) -> Result<Vec<(Row, Marks)>, &'static str> {
    const MALFORMED: &str = "a block is malformed";
    if xxh3_64(stored) != block.checksum.0 {
        return Err("the checksum of a block does not match");
    }
    let size =
        usize::try_from(block.size).ok().filter(|size| *size <= SIZE_MAX).ok_or(MALFORMED)?;
    let bytes = Bytes::from(lz4_flex::block::decompress(stored, size).map_err(|_| MALFORMED)?);
    let mut from = Reader(&bytes);
    let events: Option<Vec<_>> = (0..block.events).map(|_| event(&mut from, &bytes)).collect();
    events.filter(|_| from.0.is_empty()).ok_or(MALFORMED)
}

/// The next event, which shares the `buffer` that is being read.
fn event(from: &mut Reader<'_>, buffer: &Bytes) -> Option<(Row, Marks)> {
    let stamp = from.stamp().ok()?.into();
    let request = RequestId { client: from.u64().ok()?, sequence: from.u64().ok()? };
    let action = Action::from_u8(from.u8().ok()?)?;
    let marks = Marks::from_bits(from.u8().ok()?)?;
    let mut part = || Some(buffer.slice_ref(from.bytes().ok()?));
    let (key, attributes, payload) = (Blob(part()?), WireAttributes(part()?), Blob(part()?));
    Some((Row { key, version: Version { stamp, request, action, attributes, payload } }, marks))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use starling_clock::{HybridTime, NodeId, Stamp};

    use super::*;
    use crate::page;

    fn row() -> Row {
        let version = Version {
            stamp: Stamp::new(HybridTime::new(1, 2), NodeId(3)).into(),
            request: RequestId { client: 4, sequence: 5 },
            action: Action::Delete,
            attributes: WireAttributes(vec![6].into()),
            payload: vec![7, 8].into(),
        };
        Row { key: Blob::default(), version }
    }

    #[test]
    fn the_bytes_never_change() {
        let (mut builder, row) = (Builder::default(), row());
        builder.push(&row.key, &row.version, Marks::HIDDEN, Some(9));
        let expected = [
            &[0, 0, 0, 0, 0, 1, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3][..],
            &[4, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0],
            &[2, 2, 0, 0, 0, 0, 1, 0, 0, 0, 6, 2, 0, 0, 0, 7, 8],
        ];
        assert_eq!(builder.bytes, expected.concat());
        let (block, stored) = builder.take().unwrap();
        assert_eq!((block.first, block.events), (Some(9), 1));
        assert_eq!(decode(&block, &stored), Ok(vec![(row, Marks::HIDDEN)]));
        assert!(builder.take().is_none());
    }

    proptest! {
        #[test]
        fn other_bytes_are_refused_even_with_their_checksum(
            bytes in prop::collection::vec(0..3_u8, 0..45),
            events in 1..u32::MAX,
            size: u32,
        ) {
            let stored = lz4_flex::block::compress(&bytes);
            let block = Block { checksum: Hex(xxh3_64(&stored)), events, size, ..Block::default() };
            prop_assert!(decode(&block, &stored).is_err());
            let size = u32::try_from(bytes.len()).unwrap();
            let decoded = decode(&Block { size, ..block }, &stored);
            prop_assert!(decoded.is_err(), "no event is that short");
        }
    }

    #[test]
    fn the_page_has_an_event() {
        const HEADING: &str = "Event in a block";
        let version = Version {
            stamp: page::stamp("1000.2@7").into(),
            request: RequestId { client: 9, sequence: 4 },
            action: Action::Put,
            attributes: WireAttributes::default(),
            payload: b"hi".to_vec().into(),
        };
        let mut builder = Builder::default();
        builder.push(b"key", &version, Marks::HIDDEN, None);
        page::check(&[HEADING], &builder.bytes);
        page::check_variants(HEADING, "action", Action::from_u8);
        page::check_flags(HEADING, "marks", |bits| Marks::from_bits(bits).is_some());
    }
}
