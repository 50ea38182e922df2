//! Scans of several partitions as one page, in the order of their keys.
//!
//! Invariants:
//!
//! - A key appears once, with its newest event in any of the partitions.
//! - Only the events of the page are copied. Beyond them, a partition costs one seek.
//! - The cursors that wait for their turn hold at most [`HELD_BYTES_MAX`] of tables together.

use bytes::Bytes;
use starling_clock::Stamp;

use super::cursor::MergeCursor;
use super::internal_key::{self, filter_part, past_key};
use super::scan::{Walk, start_of};
use super::view::{TreeView, is_in, no_internal_key};
use crate::error::Error;
use crate::types::{Order, Scan, ScanPage};

/// A block is as large as its value, so a cursor for each partition could hold gigabytes.
const HELD_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 32 << 20 };

/// A partition that has more keys in the range.
struct Lane<'a> {
    partition: u32,
    /// The prefix of its next key.
    next: Vec<u8>,
    /// On that key; `None` if it held too much memory.
    cursor: Option<MergeCursor<'a>>,
}

/// The partitions of a scan. Keys are compared without their partitions.
struct Lanes<'a> {
    view: &'a TreeView,
    scan: &'a Scan<'a>,
    /// The scan's `prefix`, `from` and `before`, as beginnings of internal keys.
    bounds: (Vec<u8>, Vec<u8>, Option<Vec<u8>>),
    held_bytes_max: usize,
    /// Sorted; the last one has the next key.
    waiting: Vec<Lane<'a>>,
}

impl TreeView {
    /// A page of `scan` over these partitions instead of its own.
    ///
    /// # Panics
    /// If there are none, or the scan is of the past.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn scan_interleaved(
        &self,
        scan: &Scan<'_>,
        partitions: &[u32],
    ) -> Result<ScanPage, Error> {
        assert_eq!(scan.at, Stamp::MAX);
        let mut lanes = Lanes::new(self, scan, partitions)?;
        let mut walk = Walk::new(scan, MergeCursor::new(Vec::new()));
        // If the dead keys of one partition took all steps, the page would end where it began.
        let steps = scan.steps_max / (2 * partitions.len());
        let mut last = Vec::new();
        while !walk.is_full()
            && let Some(mut lane) = lanes.pop_newest()?
        {
            last.clone_from(&lane.next);
            let mut cursor = lanes.take_cursor(&mut lane)?;
            // Its log may have been dropped since.
            if cursor.key().is_some_and(|it| internal_key::is_version(it, &last)) {
                walk.step_with(&mut cursor, steps, self)?;
            }
            lanes.push(lane, cursor)?;
        }
        let more = !lanes.waiting.is_empty();
        let resume = (more && !last.is_empty()).then(|| key_of(&last)).transpose()?;
        Ok(ScanPage { events: walk.page.finish(), more, resume })
    }
}

fn key_of(prefix: &[u8]) -> Result<Bytes, Error> {
    internal_key::key_of(prefix).map(Bytes::from).ok_or_else(no_internal_key)
}

impl<'a> Lanes<'a> {
    fn new(view: &'a TreeView, scan: &'a Scan<'a>, partitions: &[u32]) -> Result<Self, Error> {
        let bound = |key| internal_key::keys_from(0, scan.keyspace, key);
        let mut lanes = Self {
            view,
            scan,
            bounds: (bound(scan.prefix), bound(scan.from), scan.before.map(bound)),
            held_bytes_max: HELD_BYTES_MAX / partitions.len(),
            waiting: Vec::with_capacity(partitions.len()),
        };
        for &partition in partitions {
            let next = start_of(&Scan { partition, ..*scan });
            let mut cursor = view.cursor(partition)?;
            cursor.seek_in(scan.order, &next)?;
            lanes.push(Lane { partition, next, cursor: None }, cursor)?;
        }
        Ok(lanes)
    }

    /// Puts a lane in line, unless its cursor has left the range.
    fn push(&mut self, mut lane: Lane<'a>, mut cursor: MergeCursor<'a>) -> Result<(), Error> {
        super::scan::pass_locks(&mut cursor, self.scan.order)?;
        let Some(internal) = cursor.key().filter(|it| is_in(lane.partition, it)) else {
            return Ok(());
        };
        internal_key::prefix_of(internal).clone_into(&mut lane.next);
        let (key, (prefix, from, before)) = (filter_part(&lane.next), &self.bounds);
        if !key.starts_with(filter_part(prefix))
            || key < filter_part(from)
            || before.as_ref().is_some_and(|before| filter_part(before) <= key)
        {
            return Ok(());
        }
        let place = self.waiting.partition_point(|other| match self.scan.order {
            Order::Ascending => key <= filter_part(&other.next),
            Order::Descending => filter_part(&other.next) <= key,
        });
        lane.cursor = Some(cursor).filter(|cursor| cursor.held_bytes() <= self.held_bytes_max);
        self.waiting.insert(place, lane);
        Ok(())
    }

    /// Takes the lane with the newest event of the next key, and moves the others past that key.
    fn pop_newest(&mut self) -> Result<Option<Lane<'a>>, Error> {
        let Some(mut newest) = self.waiting.pop() else { return Ok(None) };
        while let Some(mut other) =
            self.waiting.pop_if(|it| filter_part(&it.next) == filter_part(&newest.next))
        {
            let key = key_of(&newest.next)?;
            let stamp_in = |partition| self.view.newest_stamp(partition, self.scan.keyspace, &key);
            if stamp_in(newest.partition)? < stamp_in(other.partition)? {
                std::mem::swap(&mut newest, &mut other);
            }
            let mut cursor = self.take_cursor(&mut other)?;
            match self.scan.order {
                Order::Ascending => cursor.seek_onwards(&past_key(&other.next))?,
                Order::Descending => cursor.seek_before(&other.next)?,
            }
            self.push(other, cursor)?;
            // The event that has won may be newer than the cursor, which would show an older one.
            newest.cursor = None;
        }
        Ok(Some(newest))
    }

    fn take_cursor(&self, lane: &mut Lane<'a>) -> Result<MergeCursor<'a>, Error> {
        if let Some(cursor) = lane.cursor.take() {
            return Ok(cursor);
        }
        let mut cursor = self.view.cursor(lane.partition)?;
        match self.scan.order {
            Order::Ascending => cursor.seek(&lane.next)?,
            Order::Descending => cursor.seek_before(&past_key(&lane.next))?,
        }
        Ok(cursor)
    }
}
