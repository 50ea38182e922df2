//! [`TableEntries`]: the entries of one table of a replica, in order and past damage.
//!
//! Invariant: a gap is recorded before the entry that follows it is returned, and so before a merge
//! reaches any key in it.

use bytes::Bytes;

use super::gaps::Cost;
use super::replica::Replica;
use crate::offline::tables::DIR;
use crate::tree::inspect::{DataBlock, Salvage, event_in, table_path};
use crate::{Disk, Error, Event, KEY_SIZE_MAX};

/// See the module documentation.
pub(super) struct TableEntries {
    number: u64,
    size: u64,
    blocks: Salvage,
    block: std::vec::IntoIter<(Vec<u8>, Bytes)>,
    /// No later entry has a lower key.
    last: Vec<u8>,
    /// How far the file has been read.
    pub(super) offset: u64,
}

/// A key at or below the first one of a table. Empty if its beginning is unreadable.
pub(super) fn first_key(disk: &dyn Disk, number: u64, size: u64) -> Vec<u8> {
    let block = Salvage::open(disk, DIR, (number, size)).ok().and_then(|mut it| it.next_block());
    let first = block.and_then(|block| block.entries?.into_iter().next());
    first.map_or_default(|(key, _)| key)
}

impl TableEntries {
    /// Opens a table; `None`, and a gap, if that fails.
    ///
    /// # Errors
    /// [`Error::NewerFormat`], or no free file descriptor, which says nothing about the table.
    pub(super) fn open(replica: &mut Replica, number: u64) -> Result<Option<Self>, Error> {
        let size = replica.tables[&number];
        let blocks = match Salvage::open(&*replica.disk, DIR, (number, size)) {
            Ok(blocks) => blocks,
            Err(error) if error.is_out_of_files() => return Err(error),
            Err(error) => {
                replica.gaps.add_error(&table_path(DIR, number), error, Cost::Events)?;
                return Ok(None);
            }
        };
        let least = blocks.bounds.as_ref().map_or(0, |bounds| bounds.partition_least);
        let (block, last) = (Vec::new().into_iter(), least.to_be_bytes().to_vec());
        Ok(Some(Self { number, size, blocks, block, last, offset: 0 }))
    }

    /// The next event or mark, with its internal key. Must not be called again after `None`.
    pub(super) fn next_entry(&mut self, replica: &mut Replica) -> Option<(Vec<u8>, Event)> {
        loop {
            let Some((key, value)) = self.block.next() else {
                self.read_block(replica)?;
                continue;
            };
            let event = event_in(&key, &value).expect("it was decoded with its block");
            if !(1..=KEY_SIZE_MAX).contains(&event.key.len()) {
                let path = table_path(DIR, self.number);
                replica.gaps.add(&path, self.offset, "a key's length", Cost::Nothing);
            } else if !replica.manifest.hidden.contains(&(self.number, event.log())) {
                return Some((key, event));
            }
        }
    }

    /// Goes to the next intact block, and records the damage before it; `None` at the end.
    fn read_block(&mut self, replica: &mut Replica) -> Option<()> {
        let mut lost = None;
        let entries = loop {
            match self.blocks.next_block() {
                Some(DataBlock { offset, entries: None }) => lost = lost.or(Some(offset)),
                Some(DataBlock { offset, entries: Some(entries) }) => {
                    self.offset = offset.clamp(self.offset, self.size);
                    break Some(entries);
                }
                None => {
                    self.offset = self.size;
                    break None;
                }
            }
        };
        let lost = lost.map(|offset| (offset, "a block is unreadable"));
        // Without the footer, nothing tells whether the file was cut short.
        let is_cut = entries.is_none() && self.blocks.bounds.is_none();
        if let Some((offset, what)) = lost.or(is_cut.then_some((self.size, "no valid footer"))) {
            let next = entries.as_ref().and_then(|entries| entries.first());
            let end = next.map_or_else(|| self.end(), |(key, _)| key.clone());
            let cost = Cost::Between(self.last.clone(), end);
            replica.gaps.add(&table_path(DIR, self.number), offset, what, cost);
        }
        let entries = entries?;
        if let Some((last, _)) = entries.last() {
            self.last.clone_from(last);
        }
        self.block = entries.into_iter();
        Some(())
    }

    /// A key above all of the table: its last partition, and more than any keyspace and key.
    fn end(&self) -> Vec<u8> {
        let greatest = self.blocks.bounds.as_ref().map_or(u32::MAX, |it| it.partition_greatest);
        [&greatest.to_be_bytes()[..], &[0xff; 16]].concat()
    }
}
