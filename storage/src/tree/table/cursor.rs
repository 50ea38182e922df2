//! [`TableCursor`]: iterates over a table in the order of internal keys, in both directions.
//!
//! Invariants:
//!
//! - A cursor is at an event with a valid internal key, or past either end.
//! - A move to the first or last event, or forwards to a large one, reads nothing if the table or its
//!   index has the key: callers that need more than the key must call [`TableCursor::arrive`] first.
//! - Damage is an error of the move that finds it, which leaves the cursor at no event.
//! - Memory is one index, one data block, and the window of `readahead.rs`.

use std::sync::Arc;

use super::block::Damaged;
use super::entries::{Entries, EntriesBlock, EntriesCursor};
use super::footer::Handle;
use super::index::Index;
use super::readahead::Readahead;
use super::reader::{FoundEvent, Table};
use crate::error::Error;
use crate::tree::hidden::Hidden;
use crate::tree::internal_key::{self, INTERNAL_KEY_SIZE_MAX, INTERNAL_KEY_SIZE_MIN};
use crate::tree::stored::{Stored, StoredRef};

/// Whether `key` is an internal key, as far as cursors depend on it.
#[inline]
fn is_sound(key: &[u8]) -> bool {
    (INTERNAL_KEY_SIZE_MIN..=INTERNAL_KEY_SIZE_MAX).contains(&key.len())
        && internal_key::stamp_of(key).is_some()
}

/// The place of a section's last block.
fn last_of(index: &Index<Handle>) -> usize {
    index.len() - 1
}

/// Iterates over a table.
pub(crate) struct TableCursor {
    table: Arc<Table>,
    /// Whether it uses the cache.
    keep: bool,
    /// The number and the index of the current section.
    section: Option<(usize, Arc<Index<Handle>>)>,
    /// The place of the current block in the section.
    place: usize,
    /// At the current event, or at none.
    block: EntriesCursor,
    handle: Handle,
    readahead: Readahead,
    /// Set if the cursor is at this event, but has not read it.
    unread: Option<Unread>,
}

/// An event whose key is known without reading its block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unread {
    /// The first event of the table.
    First,
    /// The last event of the table.
    Last,
    /// The only event of the current block.
    Alone,
}

impl TableCursor {
    /// An unpositioned cursor. With `keep` it reads through the cache, until it has read enough in
    /// sequence to read ahead. Without it, for merges, it reads ahead at once and bypasses the
    /// cache.
    pub(crate) fn new(table: Arc<Table>, keep: bool) -> Self {
        Self {
            table,
            keep,
            section: None,
            place: 0,
            block: EntriesCursor::default(),
            handle: Handle::default(),
            readahead: Readahead::new(!keep),
            unread: None,
        }
    }

    /// A cursor at the first event at or after `from`. `keep` as in [`Self::new`].
    pub(crate) fn seek(table: Arc<Table>, from: &[u8], keep: bool) -> Result<Self, Error> {
        let mut cursor = Self::new(table, keep);
        cursor.reseek(from)?;
        cursor.arrive()?;
        Ok(cursor)
    }

    /// The dropped logs of its table.
    #[inline]
    pub(crate) fn hidden(&self) -> &Hidden {
        self.table.hidden()
    }

    /// Bytes of the table that it keeps in memory.
    pub(crate) fn held_bytes(&self) -> usize {
        self.block.held_bytes() + self.readahead.held_bytes()
    }

    /// Where the block that was read last is in the file.
    pub(super) fn offset(&self) -> u64 {
        self.handle.offset
    }

    /// Moves to an event without reading it, if possible. A merge never defers, as it wants every event.
    fn defers(&mut self, event: Unread) -> bool {
        let is_deferred = self.keep && self.key_of(event).is_some_and(is_sound);
        if is_deferred {
            self.leave();
            self.unread = Some(event);
        }
        is_deferred
    }

    /// Reads the current event, if that was deferred.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if it differs from what the table says; otherwise as any move.
    #[inline]
    pub(crate) fn arrive(&mut self) -> Result<(), Error> {
        match self.unread.take() {
            None => Ok(()),
            Some(event) => self.arrive_at(event),
        }
    }

    #[cold]
    fn arrive_at(&mut self, event: Unread) -> Result<(), Error> {
        match event {
            Unread::First => {
                self.enter_section(0)?;
                self.enter_block(|_| 0)?;
                self.on_block(EntriesCursor::first)?;
            }
            Unread::Last => {
                self.enter_section(self.table.sections() - 1)?;
                self.enter_block(last_of)?;
                self.on_block(EntriesCursor::last)?;
            }
            Unread::Alone => self.enter_current_block()?,
        }
        if self.block.valid() && Some(self.block.key()) == self.key_of(event) {
            return Ok(());
        }
        self.leave();
        Err(self.table.damaged(self.handle))
    }

    /// The internal key of this event, according to the table or its index.
    fn key_of(&self, event: Unread) -> Option<&[u8]> {
        match event {
            Unread::First => Some(self.table.first_key()),
            Unread::Last => self.table.last_key(),
            Unread::Alone => {
                let (section, index) = self.section.as_ref()?;
                let is_last = self.place == last_of(index);
                let next = if is_last {
                    self.table.lower_of(section + 1)
                } else {
                    index.key(self.place + 1)
                };
                // No other key lies between a key and the same key with a zero byte added.
                next.strip_suffix(&[0]).filter(|key| *key == index.key(self.place))
            }
        }
    }

    /// Moves to the first event at or after `from`.
    pub(crate) fn reseek(&mut self, from: &[u8]) -> Result<(), Error> {
        if from <= self.table.first_key() && self.defers(Unread::First) {
            return Ok(());
        }
        self.unread = None;
        let Some(number) = self.table.section_of(from) else {
            self.leave();
            return Ok(());
        };
        self.enter_section(number)?;
        self.enter_block(|index| index.floor(from))?;
        self.on_block(|block| block.seek(from))?;
        self.settle()
    }

    /// Moves to the last event before `end`.
    pub(crate) fn seek_before(&mut self, end: &[u8]) -> Result<(), Error> {
        if self.table.last_key().is_some_and(|last| last < end) && self.defers(Unread::Last) {
            return Ok(());
        }
        self.unread = None;
        if let Some(number) = self.table.section_of(end) {
            self.enter_section(number)?;
            self.enter_block(|index| index.floor(end))?;
            self.on_block(|block| block.seek_before(end))?;
        } else {
            self.enter_section(self.table.sections() - 1)?;
            self.enter_block(last_of)?;
            self.on_block(EntriesCursor::last)?;
        }
        self.settle_backwards()
    }

    /// The internal key of the current event, `None` past either end.
    #[inline]
    pub(crate) fn key(&self) -> Option<&[u8]> {
        match self.unread {
            None => self.block.valid().then(|| self.block.key()),
            Some(event) => self.key_of(event),
        }
    }

    /// The stored value of the current event.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if it is malformed.
    ///
    /// # Panics
    /// If the cursor is not at an event.
    pub(crate) fn borrowed(&self) -> Result<StoredRef<'_>, Error> {
        let decoded = StoredRef::decode(self.block.value());
        decoded.ok_or_else(|| self.table.damaged(self.handle))
    }

    /// As [`Self::borrowed`], with a body of its own that has the payload.
    ///
    /// # Errors
    /// As [`Self::borrowed`], or a failed read of a large value.
    ///
    /// # Panics
    /// As [`Self::borrowed`].
    pub(crate) fn stored(&self) -> Result<Stored, Error> {
        let stored = self.borrowed()?;
        if let Some(place) = stored.place() {
            return self.table.values().read(self.table.path(), stored, place);
        }
        let StoredRef { kind, request, body, .. } = stored;
        let header = self.block.value().len() - body.len();
        Ok(Stored { kind, request, body: self.block.value_from(header) })
    }

    /// The internal key and the value of the current event; `None` past either end.
    pub(super) fn into_found(self) -> Option<(Vec<u8>, FoundEvent)> {
        let key = self.key()?.to_vec();
        let stamp = internal_key::stamp_of(&key).expect("the cursor has checked it");
        let (block, value) = self.block.into_value();
        Some((key, FoundEvent { stamp, block, value }))
    }

    /// Moves to the next event.
    #[inline]
    pub(crate) fn advance(&mut self) -> Result<(), Error> {
        self.arrive()?;
        if !self.block.valid() {
            return Ok(());
        }
        self.on_block(EntriesCursor::advance)?;
        if self.block.valid() { self.check() } else { self.settle() }
    }

    /// Moves to the previous event.
    pub(crate) fn retreat(&mut self) -> Result<(), Error> {
        self.arrive()?;
        if !self.block.valid() {
            return Ok(());
        }
        self.on_block(EntriesCursor::retreat)?;
        self.settle_backwards()
    }

    fn leave(&mut self) {
        self.block.unload();
    }

    /// Continues with the next block while the current one is at its end, then checks the event.
    fn settle(&mut self) -> Result<(), Error> {
        while !self.block.valid() {
            let Some((number, index)) = &self.section else { return Ok(()) };
            if self.place + 1 < index.len() {
                self.place += 1;
            } else if number + 1 < self.table.sections() {
                self.enter_section(number + 1)?;
                self.place = 0;
            } else {
                return Ok(());
            }
            if self.defers(Unread::Alone) {
                let (_, index) = self.section.as_ref().expect("a section was entered");
                self.handle = *index.value(self.place);
                return Ok(());
            }
            self.enter_current_block()?;
        }
        self.check()
    }

    /// Moves to the first event of the block at `self.place`.
    fn enter_current_block(&mut self) -> Result<(), Error> {
        let place = self.place;
        self.enter_block(|_| place)?;
        self.on_block(EntriesCursor::first)
    }

    /// Continues with the previous block while the current one is at its front, then checks the
    /// event.
    fn settle_backwards(&mut self) -> Result<(), Error> {
        while !self.block.valid() {
            let Some((number, _)) = &self.section else { return Ok(()) };
            if let Some(before) = self.place.checked_sub(1) {
                self.enter_block(|_| before)?;
            } else if let Some(before) = number.checked_sub(1) {
                self.enter_section(before)?;
                self.enter_block(last_of)?;
            } else {
                return Ok(());
            }
            self.on_block(EntriesCursor::last)?;
        }
        self.check()
    }

    /// Checks what a checksum does not: that the current entry has an internal key.
    #[inline]
    fn check(&mut self) -> Result<(), Error> {
        if is_sound(self.block.key()) {
            return Ok(());
        }
        self.leave();
        Err(self.table.damaged(self.handle))
    }

    /// Makes this section the current one.
    fn enter_section(&mut self, number: usize) -> Result<(), Error> {
        if self.section.as_ref().is_some_and(|(current, _)| *current == number) {
            return Ok(());
        }
        self.leave();
        self.section = None;
        self.section = Some((number, self.table.index(number, self.keep)?));
        Ok(())
    }

    /// Opens a block of the current section.
    fn enter_block(&mut self, place: impl FnOnce(&Index<Handle>) -> usize) -> Result<(), Error> {
        let (_, index) = self.section.as_ref().expect("a section was entered");
        self.place = place(index);
        let handle = *index.value(self.place);
        if self.handle != handle || !self.block.is_loaded() {
            self.leave();
            self.handle = handle;
            let entries = self.read_block()?;
            self.block.reset(entries);
        }
        Ok(())
    }

    fn read_block(&mut self) -> Result<Entries, Error> {
        let (table, handle) = (&self.table, self.handle);
        if self.keep
            && let Some(entries) = table.cached(handle)?
        {
            self.readahead.skip(handle);
            return Ok(entries);
        }
        match self.readahead.read(table, handle)? {
            Some(contents) => EntriesBlock::open(contents).map_err(|_| table.damaged(handle)),
            None => table.read_data(handle, self.keep),
        }
    }

    fn on_block(
        &mut self,
        step: impl FnOnce(&mut EntriesCursor) -> Result<(), Damaged>,
    ) -> Result<(), Error> {
        step(&mut self.block).map_err(|_| {
            self.leave();
            self.table.damaged(self.handle)
        })
    }
}
