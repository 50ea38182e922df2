//! Scans of several partitions as one page.
//!
//! Invariants:
//!
//! - A page equals the concatenated scans of each partition, as far as the limits allow.
//! - One cursor goes forwards through all partitions: sources without events of a partition are not
//!   searched for it, and an empty partition costs nothing.
//! - The scan's limits bound the page, however many partitions there are and whatever is in them.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;

use super::cursor::{MergeCursor, Source};
use super::internal_key;
use super::scan::Walk;
use super::table::TableCursor;
use super::view::TreeView;
use crate::error::Error;
use crate::types::{Order, Scan, SpanPage};

impl TreeView {
    /// A page of `scan` over the first of `partitions` and every `step`th one after it; `after`
    /// applies to the first only.
    ///
    /// # Panics
    /// If the scan goes backwards or starts in another partition, or `step` is 0.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn scan_partitions(
        &self,
        scan: &Scan<'_>,
        partitions: RangeInclusive<u32>,
        step: u32,
    ) -> Result<SpanPage, Error> {
        assert!(step > 0);
        assert_eq!(scan.order, Order::Ascending);
        assert_eq!(scan.partition, *partitions.start());
        let cursor = MergeCursor::new(self.sources_of(&partitions));
        let mut walk = Walk::new(scan, cursor);
        let mut partition = scan.partition;
        walk.seek(&walk.first_of(partition, scan.after))?;
        let resume = loop {
            walk.ascend(&internal_key::keys_from(partition, scan.keyspace, scan.prefix), self)?;
            if walk.more {
                let looked_at = walk.last()?.filter(|(at, _)| *at == partition);
                break looked_at.or_else(|| Some((partition, Bytes::new())));
            }
            // The cursor may still be in this partition, in another keyspace.
            let next = walk.partition().map(|next| {
                let steps = next.saturating_sub(partition).div_ceil(step).max(1);
                partition.saturating_add(steps.saturating_mul(step))
            });
            let Some(next) = next.filter(|next| next <= partitions.end()) else { break None };
            if walk.is_full() {
                break Some((next, Bytes::new()));
            }
            partition = next;
            walk.seek_onwards(&walk.first_of(partition, None))?;
        };
        Ok(SpanPage { events: walk.page.finish(), resume })
    }

    /// Sources that may have events of the partitions.
    fn sources_of(&self, partitions: &RangeInclusive<u32>) -> Vec<Source<'_>> {
        let mut sources = Vec::new();
        for memtable in self.snapshot.memtables() {
            sources.push(Source::Memtable(memtable, memtable.none()));
        }
        for table in self.snapshot.version.tables() {
            let bounds = table.bounds();
            if bounds.partition_least <= *partitions.end()
                && *partitions.start() <= bounds.partition_greatest
            {
                sources.push(Source::Table(Box::new(TableCursor::new(Arc::clone(table), true))));
            }
        }
        sources
    }
}
