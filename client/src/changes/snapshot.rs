//! [`Snapshot`]: the values that a subscription begins with. Reading them takes a while, in which
//! they change; the logs are then read from where they ended before, so nothing is missed.

use std::sync::Arc;

use starling_event::Partitioning;
use starling_wire::{Cursor, Level, PAGE_BYTES_MAX};

use super::cursor::SnapshotPlace;
use crate::error::ClientError;
use crate::event::Row;
use crate::inner::Inner;
use crate::requests::{Handle, Scan, ScanPages};
use crate::transport::BudgetShare;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Snapshot {
    pages: ScanPages,
    rows: std::vec::IntoIter<Row>,
    /// Of the budget, for `rows`.
    share: Option<BudgetShare>,
    client: Arc<Inner>,
    partitioning: Partitioning,
    /// Where `rows` begin.
    place: SnapshotPlace,
}

impl Snapshot {
    /// Reads the keys with this prefix from `place` on.
    pub(super) fn new(
        client: &Arc<Inner>,
        keyspace: &str,
        partitioning: Partitioning,
        prefix: bytes::Bytes,
        place: SnapshotPlace,
    ) -> Self {
        let SnapshotPlace { partition, after } = place.clone();
        let from = Cursor { partition, after: after.map(Into::into) };
        // A majority has whatever is in the logs.
        let scan = Scan::new(Handle::new(client.clone(), keyspace.to_owned()), prefix);
        let scan = scan.level(Level::Quorum);
        let scan = if place == SnapshotPlace::default() { scan } else { scan.resume(from) };
        let (pages, rows) = (scan.pages(), Vec::new().into_iter());
        Self { pages, rows, share: None, client: client.clone(), partitioning, place }
    }

    /// Where to continue later: after the last row that was returned.
    pub(super) fn place(&self) -> SnapshotPlace {
        self.place.clone()
    }

    /// The next row and its partition, if it has already arrived.
    pub(super) fn ready(&mut self) -> Option<(u32, Row)> {
        let row = self.rows.next()?;
        let partition = self.partitioning.partition_of(&row.key);
        self.place = SnapshotPlace { partition, after: Some(row.key.clone()) };
        Some((partition, row))
    }

    /// Reads the next page; returns whether there was one.
    pub(super) async fn turn(&mut self) -> Result<bool, ClientError> {
        self.share = None;
        if let Some(budget) = &self.client.config.changes_budget {
            let payload_size_max = self.client.routing().topology().payload_size_max;
            let row = usize::try_from(payload_size_max).unwrap_or(usize::MAX);
            self.share = Some(budget.take(PAGE_BYTES_MAX.saturating_add(row)).await);
        }
        let place = self.pages.cursor().cloned();
        let Some(rows) = self.pages.next().await? else { return Ok(false) };
        if let Some(Cursor { partition, after }) = place {
            self.place = SnapshotPlace { partition, after: after.map(|key| key.0) };
        }
        if let Some(share) = &mut self.share {
            share.shrink(rows.iter().map(|row| row.key.len() + row.version.payload.len()).sum());
        }
        self.rows = rows.into_iter();
        Ok(true)
    }
}
