//! Lists the events of a partition or a key as the tree stores them, replaced ones included: by key,
//! and then newest first. Replicas compare and copy these lists.

use bytes::Bytes;
use starling_event::{Action, Event, EventId};

use super::cursor::MergeCursor;
use super::stored::{Stored, StoredRef};
use super::view::{Limits, Page, TreeView, event, is_in, no_internal_key};
use super::{internal_key, marks};
use crate::error::Error;
use crate::types::PartitionCursor;

/// A page without attributes and payloads ends after reading past this many bytes of them, which
/// bounds its time.
const PASSED_BYTES_MAX: usize = if cfg!(test) { 200 } else { 16 << 20 };

impl TreeView {
    /// The partition's events after a position, in the order of [`PartitionCursor`].
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn partition_events(
        &self,
        partition: u32,
        after: Option<&PartitionCursor>,
        limits: Limits,
    ) -> Result<Page, Error> {
        let cursor = self.cursor_after(partition, after)?;
        read_page(cursor, &partition.to_be_bytes(), limits, |cursor| Ok((cursor.stored()?, false)))
    }

    /// As [`Self::partition_events`] without attributes and payloads, which are neither copied nor
    /// counted, except to bound the time spent reading past them.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn partition_identities(
        &self,
        partition: u32,
        after: Option<&PartitionCursor>,
        limits: Limits,
    ) -> Result<Page, Error> {
        read_identities(self.cursor_after(partition, after)?, &partition.to_be_bytes(), limits)
    }

    /// As [`Self::partition_identities`], but only the older versions of the key of `after`. Reads
    /// only the tables whose filters have that key.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn key_identities(
        &self,
        partition: u32,
        after: &PartitionCursor,
        limits: Limits,
    ) -> Result<Page, Error> {
        let newest = internal_key::encode(partition, after.keyspace, &after.key, after.stamp);
        let mut cursor = MergeCursor::new(self.sources(partition, Some(&newest))?);
        cursor.seek(&successor(partition, after))?;
        read_identities(cursor, internal_key::prefix_of(&newest), limits)
    }

    /// The newest event of `id`'s key at or before its stamp.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn listed_event(
        &self,
        partition: u32,
        id: EventId<'_>,
    ) -> Result<Option<Event>, Error> {
        let newest = internal_key::encode(partition, id.keyspace, id.key, id.stamp);
        let mut cursor = MergeCursor::new(self.sources(partition, Some(&newest))?);
        cursor.seek(&newest)?;
        let (prefix, limits) = (internal_key::prefix_of(&newest), Limits { events: 1, bytes: 1 });
        Ok(read_page(cursor, prefix, limits, |cursor| Ok((cursor.stored()?, false)))?.events.pop())
    }

    /// Visits every event of the partition, in the order of [`PartitionCursor`].
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn visit_partition(
        &self,
        partition: u32,
        mut visit: impl FnMut(EventId<'_>, Action),
    ) -> Result<(), Error> {
        let mut cursor = self.cursor(partition)?;
        cursor.seek(&partition.to_be_bytes())?;
        while cursor.key().is_some_and(|internal| is_in(partition, internal)) {
            cursor.arrive()?;
            let internal = cursor.key().expect("it is on an event");
            let parts = internal_key::decode(internal).ok_or_else(no_internal_key)?;
            let (keyspace, stamp) = (parts.keyspace, parts.stamp);
            if !marks::is_mark(stamp) {
                visit(
                    EventId { keyspace, key: &parts.key, stamp },
                    cursor.borrowed()?.kind.action(),
                );
            }
            cursor.advance()?;
        }
        Ok(())
    }

    /// A cursor on the partition's first event after a position.
    fn cursor_after(
        &self,
        partition: u32,
        after: Option<&PartitionCursor>,
    ) -> Result<MergeCursor<'_>, Error> {
        let mut cursor = self.cursor(partition)?;
        match after {
            Some(after) => cursor.seek(&successor(partition, after))?,
            None => cursor.seek(&partition.to_be_bytes())?,
        }
        Ok(cursor)
    }
}

/// The internal key that follows this position in byte order; nothing lies in between.
fn successor(partition: u32, position: &PartitionCursor) -> Vec<u8> {
    let mut key = internal_key::encode(partition, position.keyspace, &position.key, position.stamp);
    key.push(0);
    key
}

/// As [`read_page`], without attributes and payloads.
fn read_identities(cursor: MergeCursor<'_>, prefix: &[u8], limits: Limits) -> Result<Page, Error> {
    let mut passed = 0;
    read_page(cursor, prefix, limits, |cursor| {
        let StoredRef { kind, request, body, .. } = cursor.borrowed()?;
        passed += body.len();
        let stored = Stored { kind: kind.without_body(), request, body: Bytes::new() };
        Ok((stored, PASSED_BYTES_MAX <= passed))
    })
}

/// Reads events from the cursor while their internal keys begin with `prefix`. `stored` reads one
/// event, and says whether the page must end after it.
fn read_page<'a>(
    mut cursor: MergeCursor<'a>,
    prefix: &[u8],
    limits: Limits,
    mut stored: impl FnMut(&MergeCursor<'a>) -> Result<(Stored, bool), Error>,
) -> Result<Page, Error> {
    let (mut page, mut bytes, mut is_spent) = (Page::default(), 0, false);
    while let Some(internal) = cursor.key().filter(|internal| internal.starts_with(prefix)) {
        if marks::is_mark_key(internal) {
            cursor.advance()?;
            continue;
        }
        if is_spent || limits.reached(page.events.len(), bytes) {
            page.more = true;
            break;
        }
        cursor.arrive()?;
        let internal = cursor.key().expect("it has not moved");
        let stored = stored(&cursor)?;
        is_spent = stored.1;
        let event = event(stored.0, internal)?;
        bytes += event.data_size();
        page.events.push(event);
        cursor.advance()?;
    }
    Ok(page)
}
