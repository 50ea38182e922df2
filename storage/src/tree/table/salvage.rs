//! For tools: reads the intact blocks of a damaged table.
//!
//! Invariants:
//!
//! - Events are returned only from blocks with valid checksums, and only in ascending order of
//!   internal keys.
//! - Blocks are located by intact parts of the table itself: its index, or else from one valid
//!   block to the next by their lengths. Never by searching for bytes that look like a block: a
//!   client could have written those.
//! - Everything omitted is reported with its place. Memory is one block, one index, and the list of
//!   sections.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::block::{HEADER_SIZE, Kind};
use super::buffers::Buffers;
use super::entries::{EntriesBlock, EntriesCursor};
use super::footer::{Bounds, Handle};
use super::index::Index;
use super::reader::{read_block, read_bytes, read_footer, read_shares, sections};
use super::section::SectionHandle;
use crate::disk::{Disk, OpenFile};
use crate::error::Error;
use crate::tree::internal_key;
use crate::tree::stored::StoredRef;
use crate::tree::values::{self, Share, ValueFiles, Values};

/// Typical size of a block, in bytes. Others only take a little longer.
const BLOCK_BYTES: usize = 4 << 10;

/// The contents of the table, in file order.
pub(crate) enum Salvaged<'a> {
    /// An intact event: internal key and stored value. If that has a place, its payload is intact too.
    Event(&'a [u8], StoredRef<'a>),
    /// Unreadable bytes from this offset on, which may have held events.
    Lost { offset: u64 },
}

/// A data block, or unreadable bytes that may have held some.
pub(crate) struct DataBlock {
    pub(crate) offset: u64,
    /// Valid internal keys and stored values; `None` if the bytes are unreadable.
    pub(crate) entries: Option<Vec<(Vec<u8>, Bytes)>>,
}

/// A part of the file that is still to be read.
enum Part {
    /// The data blocks at `start..end`, which `index` lists.
    Section {
        start: u64,
        index: Handle,
        end: u64,
    },
    /// Consecutive blocks, read as long as they are valid: a damaged one does not tell where the
    /// next begins.
    Chain {
        start: u64,
        end: u64,
    },
    Data(Handle),
    Lost {
        offset: u64,
    },
}

/// Reads the data blocks of a table one by one, past any damage.
pub(crate) struct Salvage {
    file: OpenFile,
    path: String,
    size: u64,
    /// Those of the footer, if that is readable.
    pub(crate) bounds: Option<Bounds>,
    buffers: Arc<Buffers>,
    /// The next part is the last.
    parts: Vec<Part>,
    /// Internal key of the last event returned.
    last: Vec<u8>,
    /// The segments with its large values, there or not; `None` if their list is unreadable.
    pub(crate) named: Option<Vec<u64>>,
    /// The readable segments that may have its large values.
    pub(in crate::tree) values: Values,
    /// The offset and the remaining entries of a block with places. Their payloads are read one by one.
    placed: (u64, VecDeque<(Vec<u8>, Bytes)>),
}

/// Opens those of these segments that can be; all in the directory if the table does not say which.
fn open_values(
    disk: &dyn Disk,
    dir: &str,
    shares: Option<&BTreeMap<u64, Share>>,
) -> Result<Values, Error> {
    let segments: Vec<u64> = match shares {
        Some(shares) => shares.keys().copied().collect(),
        None => {
            disk.list(dir).unwrap_or_default().iter().filter_map(|it| values::number(it)).collect()
        }
    };
    let (files, mut values) = (ValueFiles::default(), Values::default());
    for segment in segments {
        match files.open(disk, dir, segment) {
            Ok(file) => {
                let guess = Share { bytes: 0, least: file.len / 2 };
                values.0.insert(segment, (shares.map_or(guess, |it| it[&segment]), file));
            }
            Err(error) if error.is_out_of_files() => return Err(error),
            Err(_) => {}
        }
    }
    Ok(values)
}

impl Salvage {
    /// Opens table `number`, which should have `size` bytes.
    ///
    /// # Errors
    /// A file that cannot be opened.
    pub(crate) fn open(
        disk: &dyn Disk,
        dir: &str,
        (number, size): (u64, u64),
    ) -> Result<Self, Error> {
        let path = super::path(dir, number);
        let file = disk.open_read(&path).map_err(Error::io("open", &path))?;
        let length = file.len().map_err(Error::io("measure", &path))?;
        // Bytes appended to a table are not part of it; truncation removes the footer.
        let size = size.min(length);
        let footer = read_footer(&file, &path, size).ok().filter(|footer| footer.table == number);
        let buffers = Arc::new(Buffers::new(BLOCK_BYTES));
        let parts = vec![Part::Chain { start: 0, end: size }];
        let shares = footer.and_then(|it| read_shares(&file, (&path, size), &it, &buffers).ok());
        let values = open_values(disk, dir, shares.as_ref())?;
        let named = shares.map(|it| it.into_keys().collect());
        let (last, placed) = (Vec::new(), (0, VecDeque::new()));
        let mut table =
            Self { file, path, size, bounds: None, buffers, parts, last, named, values, placed };
        if let Some(footer) = footer {
            table.parts = table.sections(footer.sections);
            table.bounds = Some(footer.bounds);
        }
        Ok(table)
    }

    /// Passes everything readable to `visit`.
    ///
    /// # Errors
    /// Any error of `visit`.
    pub(crate) fn visit(
        &mut self,
        visit: &mut dyn FnMut(Salvaged<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        while let Some(DataBlock { offset, entries }) = self.next_stored() {
            let Some(entries) = entries else {
                visit(Salvaged::Lost { offset })?;
                continue;
            };
            for (key, value) in entries {
                let stored = StoredRef::decode(&value).expect("it was decoded with its block");
                let is_sound = stored
                    .place()
                    .is_none_or(|it| self.values.read(&self.path, stored, it).is_ok());
                visit(if is_sound {
                    Salvaged::Event(&key, stored)
                } else {
                    Salvaged::Lost { offset }
                })?;
            }
        }
        Ok(())
    }

    /// The next data block, or a part of it; `None` at the end. No entry has a place for its payload.
    pub(crate) fn next_block(&mut self) -> Option<DataBlock> {
        let is_placed = |(_, value): &(Vec<u8>, Bytes)| {
            StoredRef::decode(value).is_some_and(|stored| stored.is_placed)
        };
        if self.placed.1.is_empty() {
            match self.next_stored()? {
                DataBlock { offset, entries: Some(entries) } if entries.iter().any(is_placed) => {
                    self.placed = (offset, entries.into());
                }
                block => return Some(block),
            }
        }
        let (key, value) = self.placed.1.pop_front()?;
        let stored = StoredRef::decode(&value).expect("it was decoded with its block");
        let value = stored.place().map_or(Some(value.clone()), |place| {
            let whole = self.values.read(&self.path, stored, place).ok()?;
            Some([&whole.borrow().header()[..], &whole.body].concat().into())
        });
        Some(DataBlock { offset: self.placed.0, entries: value.map(|value| vec![(key, value)]) })
    }

    fn next_stored(&mut self) -> Option<DataBlock> {
        loop {
            match self.parts.pop()? {
                Part::Lost { offset } => return Some(self.data(offset, None)),
                Part::Data(at) => return Some(self.data(at.offset, self.read(at, Kind::Data))),
                Part::Section { start, index, end } => self.enter_section(start, index, end),
                Part::Chain { start, end } if end <= start => {}
                Part::Chain { start, end } => match self.block_at(start, end) {
                    None => return Some(self.data(start, None)),
                    // The data ends where the list of sections begins.
                    Some((Kind::Sections | Kind::Partitions, ..)) => {}
                    Some((kind, length, contents)) => {
                        self.parts.push(Part::Chain { start: start + length, end });
                        if matches!(kind, Kind::Data) {
                            return Some(self.data(start, Some(contents)));
                        }
                    }
                },
            }
        }
    }

    /// The contents of a valid block.
    fn read(&self, at: Handle, kind: Kind) -> Option<Bytes> {
        read_block(&self.file, (&self.path, self.size), at, kind, &self.buffers).ok()
    }

    /// The sections that the block `at` lists, the last one first.
    fn sections(&self, at: Handle) -> Vec<Part> {
        let contents = self.read(at, Kind::Sections);
        let Some((sections, _)) = contents.and_then(|contents| sections(contents).ok()) else {
            return vec![Part::Chain { start: 0, end: at.offset }];
        };
        let (mut parts, mut start) = (Vec::new(), 0);
        for place in 0..sections.len() {
            let SectionHandle { index, filter } = *sections.value(place);
            if filter.offset < start || at.offset < filter.offset {
                parts.push(Part::Lost { offset: start });
                continue;
            }
            parts.push(Part::Section { start, index, end: filter.offset });
            start = index.offset.saturating_add(u64::from(index.length));
        }
        parts.reverse();
        parts
    }

    /// Makes the data blocks of the section at `start..end` the next parts.
    fn enter_section(&mut self, start: u64, at: Handle, end: u64) {
        let contents = self.read(at, Kind::Index);
        match contents.and_then(|contents| Index::new(contents, Handle::from_bytes).ok()) {
            Some(index) => {
                let places = (0..index.len()).rev();
                self.parts.extend(places.map(|place| Part::Data(*index.value(place))));
            }
            None => self.parts.push(Part::Chain { start, end }),
        }
    }

    /// The valid block at `offset`: its kind, its size with the envelope, and its contents.
    fn block_at(&self, offset: u64, end: u64) -> Option<(Kind, u64, Bytes)> {
        let envelope_size = u32::try_from(HEADER_SIZE).expect("a few bytes");
        let envelope = Handle { offset, length: envelope_size };
        let header =
            read_bytes(&self.file, (&self.path, self.size), envelope, &self.buffers).ok()?;
        let stored = u32::from_le_bytes(*header[4..].first_chunk()?);
        let length = stored.checked_add(envelope_size)?;
        if end < offset.checked_add(u64::from(length))? {
            return None;
        }
        let kinds = [Kind::Data, Kind::Index, Kind::Filter, Kind::Sections, Kind::Partitions];
        let kind = kinds.into_iter().find(|kind| *kind as u8 == header[12])?;
        let contents = self.read(Handle { offset, length }, kind)?;
        Some((kind, u64::from(length), contents))
    }

    /// Decodes a data block; `None` means it is unreadable.
    fn data(&mut self, offset: u64, contents: Option<Bytes>) -> DataBlock {
        let entries = contents.and_then(|contents| self.events(contents));
        if let Some((last, _)) = entries.as_ref().and_then(|entries| entries.last()) {
            self.last.clone_from(last);
        }
        DataBlock { offset, entries }
    }

    /// All events of a data block, if they are valid and in order.
    fn events(&self, contents: Bytes) -> Option<Vec<(Vec<u8>, Bytes)>> {
        let mut events: Vec<(Vec<u8>, Bytes)> = Vec::new();
        let mut cursor = EntriesCursor::new(EntriesBlock::open(contents).ok()?);
        cursor.first().ok()?;
        while cursor.valid() {
            let (key, value) = (cursor.key(), cursor.value_from(0));
            let last = events.last().map_or(&self.last, |(last, _)| last);
            internal_key::decode(key)?;
            StoredRef::decode(&value)?;
            if key <= last.as_slice() {
                return None;
            }
            events.push((key.to_vec(), value));
            cursor.advance().ok()?;
        }
        Some(events)
    }
}
