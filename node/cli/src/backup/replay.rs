//! Restores one partition of a backup: the versions from before its log, then the log up to a time.
//!
//! If the keyspace gets more partitions, the partition is the *parent* of several *children*. Each child
//! gets the events of its own keys, at their old offsets.
//!
//! Invariants:
//!
//! - A log ends before the parent's first event that is stamped after the time. Events that are not
//!   late are in stamp order, so the log has all of them up to that time, and no partial append.
//! - All children of a parent end at the same offset.

use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_client::Client;
use starling_client::backup::Restore;
use starling_core::keyspaces::KeyspaceSpec;
use starling_event::{Annotation, Attributes, Marks, Part, TRANSACTION_HEADER};
use starling_wire::{Row, WireAttributes};

use super::batches;
use super::lane::Lane;
use super::manifest::{Block, Keyspace};
use super::partition::is_stale_put;
use super::point::Contents;
use super::progress::Progress;
use super::series::Series;
use crate::Failure;

/// Blocks that are read ahead.
const READS: usize = 4;
/// Partitions of a backup that are restored at a time.
pub(super) const PARTITIONS: usize = 8;
/// The least and the greatest size of a page. Every node accepts the least; a larger page must fit its limit on payloads.
const PAGE_BYTES: (u64, u64) = (120 << 10, 1 << 20);
/// How many children of a parent are asked at a time.
const CHILDREN: usize = 4;
/// The offsets that a log leaves out if the original may have had further events. An archive needs
/// about a byte for each hundred of them, and their holes fit into one page.
const LOST_OFFSETS: u64 = 1 << 24;

/// What is needed to copy the partitions of one keyspace from a backup into a hidden keyspace.
#[derive(Clone, Copy)]
pub(super) struct Replay<'a> {
    pub(super) client: &'a Client,
    pub(super) restore: &'a Restore,
    pub(super) series: Series<'a>,
    /// The keyspace in the backup.
    pub(super) keyspace: &'a Keyspace,
    /// Events up to this time are restored, in milliseconds since the Unix epoch.
    pub(super) at_ms: u64,
    /// The settings of the restored keyspace, if it has more partitions.
    pub(super) grown: Option<&'a KeyspaceSpec>,
    /// Whether the original may have given further offsets, which must not be used again.
    pub(super) may_have_lost: bool,
    pub(super) progress: &'a Progress,
}

impl<'a> Replay<'a> {
    /// Restores a partition. Returns the offset at which its restored log, or that of each child, ends.
    pub(super) async fn run(self, partition: u32, contents: &Contents) -> Result<u64, Failure> {
        let mut lanes = self.open_lanes(partition, contents).await?;
        let reached = lanes.iter().map(|lane| lane.reached).min().unwrap_or(0);
        let is_new = |block: &&Block| reached == 0 || Some(reached) < block.end();
        let blocks = contents.older.iter().chain(&contents.log).filter(is_new);
        let read =
            async |block: &Block| Ok::<_, Failure>((block.first, self.series.events(block).await?));
        let mut blocks = stream::iter(blocks).map(read).buffered(READS);
        let partitioning = self.grown.map(|spec| spec.partitioning(spec.log_count()));
        let mut end = contents.first.max(reached);
        'blocks: while let Some((mut at, events)) = blocks.try_next().await? {
            for (row, marks) in events {
                let offset = at.filter(|it| contents.first <= *it);
                at = at.map(|at| at + batches::span(&row.version));
                if offset.is_some_and(|it| end <= it)
                    && self.at_ms < row.version.stamp.0.time.physical_ms()
                {
                    break 'blocks;
                }
                end = end.max(at.unwrap_or(0));
                match &partitioning {
                    _ if batches::is_hole(&row.version) => {}
                    None => self.add(&mut lanes[0], offset, row, marks).await?,
                    Some(grown) => {
                        let child = grown.partition_of(&row.key) / self.keyspace.partitions;
                        self.add(&mut lanes[child as usize], offset, of_child(row), marks).await?;
                    }
                }
            }
        }
        // An earlier attempt has left out the lost offsets if a log goes beyond the backup.
        let is_skipped = |lane: &&Lane<'_>| contents.end() < lane.reached;
        let skipped_to = lanes.iter().find(is_skipped).map(|lane| lane.reached);
        let last = if self.may_have_lost { skipped_to.unwrap_or(end + LOST_OFFSETS) } else { end };
        for children in lanes.chunks_mut(CHILDREN) {
            try_join_all(children.iter_mut().map(|lane| self.end(lane, end, last))).await?;
        }
        Ok(last)
    }

    async fn open_lanes(self, parent: u32, contents: &Contents) -> Result<Vec<Lane<'a>>, Failure> {
        let parents = self.keyspace.partitions;
        let count = self.grown.map_or(parents, KeyspaceSpec::log_count);
        let payload_max = self.client.last_topology().payload_size_max;
        // A page keeps its blocks in memory, so the pages of many children are sent early.
        let share = PAGE_BYTES.1 * CHILDREN as u64 / u64::from(count / parents);
        let bytes_max = payload_max.min(share).clamp(PAGE_BYTES.0, PAGE_BYTES.1);
        let bytes_max = usize::try_from(bytes_max).unwrap_or_default();
        let open =
            |child| Lane::open(self.restore, child, contents.first, bytes_max, self.progress);
        let children = stream::iter((parent..count).step_by(parents as usize));
        let lanes: Vec<Lane<'_>> = children.map(open).buffered(CHILDREN).try_collect().await?;
        if lanes.iter().any(|lane| !contents.continues(lane.reached)) {
            return Err(Failure::Incomplete(format!(
                "the backup does not continue partition {parent} of keyspace {}",
                self.keyspace.name
            )));
        }
        Ok(lanes)
    }

    /// Adds an event to a lane. It is from before the log if it has no offset.
    async fn add(
        self,
        lane: &mut Lane<'_>,
        offset: Option<u64>,
        row: Row,
        marks: Marks,
    ) -> Result<(), Failure> {
        match offset {
            Some(offset) => lane.add_logged(offset, row, marks).await?,
            None if is_stale_put(row.version.action, marks) => {}
            None if Annotation::of(&row.version.attributes).role.is_log_only() => {
                for row in batches::versions(self.keyspace.id.0, row) {
                    lane.add_older(row).await?;
                }
            }
            None => lane.add_older(row).await?,
        }
        Ok(())
    }

    /// Takes a log to the `end` of its events, and from there in one page to the offset `last`.
    async fn end(self, lane: &mut Lane<'_>, end: u64, last: u64) -> Result<(), Failure> {
        lane.skip_to(end).await?;
        if end < last {
            lane.flush().await?;
            lane.skip_to(last).await?;
        }
        lane.end(self.at_ms).await
    }
}

/// An event as a child gets it. The events that a transaction has written in one partition form one
/// append, and its later keys may now be in other children. So the append ends with each key.
fn of_child(mut row: Row) -> Row {
    let attributes = &row.version.attributes.0;
    let annotation = Annotation::of(attributes);
    let Part { after, key_after, .. } = annotation.part;
    if key_after < after
        && Attributes::decode(attributes).is_ok_and(|it| it.header(TRANSACTION_HEADER).is_some())
    {
        let part = Part { after: key_after, ..annotation.part };
        let changed = Annotation { part, ..annotation }.attach(attributes);
        row.version.attributes = WireAttributes(changed.expect("the annotation is no larger"));
    }
    row
}
