//! Applies a client's conditions to the rows of a scan or a query, and counts the rows that meet them.
//!
//! Invariant: a page ends by rows, by bytes or by time, however few rows meet the conditions. So it may
//! be short or empty, but its cursor advances.

use starling_core::limits::PAGE_MS;
use starling_storage::json::Predicate;
use starling_wire::{
    Action, CONDITIONS_BYTES_MAX, ErrorCode, IndexResponse, PAGE_BYTES_MAX, Response, Row,
    ScanPage, Selection,
};

use crate::error::Error;
use crate::host::{Host, Work};

/// The most rows that a page of a scan can return.
const ROWS_MAX: u32 = 10_000;
/// The rows that one read asks for.
const ROWS_AT_ONCE: u32 = 1000;

/// A [`Selection`] whose conditions are parsed. The default one selects all rows.
#[derive(Default)]
pub(crate) struct RowFilter {
    predicate: Predicate,
    pub(crate) only_count: bool,
}

impl RowFilter {
    pub(crate) fn new(selection: &Selection) -> Result<Self, Error> {
        let refused = |problem| Error::refused(ErrorCode::OutOfBounds, problem);
        if CONDITIONS_BYTES_MAX < selection.conditions.size() {
            return Err(refused("the conditions of a read must not exceed 4 KiB"));
        }
        let predicate = Predicate::parse(selection.conditions.iter()).map_err(refused)?;
        Ok(Self { predicate, only_count: selection.only_count })
    }

    pub(crate) fn has_conditions(&self) -> bool {
        !self.predicate.is_empty()
    }

    /// Whether a value meets the conditions. `None` stands for a deleted key.
    pub(crate) fn accepts(&self, value: Option<&[u8]>) -> bool {
        self.predicate.holds_for(value)
    }
}

/// Answers one page of a scan with a selection.
pub(crate) async fn scan(
    host: &dyn Host,
    keyspace: &str,
    mut page: ScanPage,
    selection: &Selection,
) -> Result<IndexResponse, Error> {
    let filter = RowFilter::new(selection)?;
    let limit = std::mem::replace(&mut page.limit, ROWS_AT_ONCE).clamp(1, ROWS_MAX) as usize;
    let _permit = host.admit(Work::LongRows).await;
    let deadline = host.now().plus_ms(PAGE_MS);
    let mut selected: Vec<Row> = Vec::new();
    let (mut count, mut bytes) = (0, 0);
    loop {
        let (rows, cursor) = match host.request(page.clone().into_request(keyspace.into())).await? {
            Response::Page { rows, cursor } => (rows.0, cursor),
            Response::NotKept { oldest } => return Ok(IndexResponse::NotKept { oldest }),
            _ => return Err(Error::unexpected_response()),
        };
        let is_match = |row: &Row| {
            filter.accepts((row.version.action == Action::Put).then_some(&row.version.payload[..]))
        };
        let room = limit - selected.len();
        if !filter.only_count
            && let Some((place, _)) =
                rows.iter().enumerate().filter(|(_, row)| is_match(row)).nth(room)
        {
            // A cursor exists only for the end of a read, so repeat the read, and stop before the first
            // match that does not fit.
            page.limit = u32::try_from(place).expect("a read has few rows");
            continue;
        }
        for row in rows.into_iter().filter(is_match) {
            count += 1;
            if !filter.only_count {
                bytes += row.size();
                selected.push(row);
            }
        }
        let has_room = selected.len() < limit && bytes < PAGE_BYTES_MAX && host.now() < deadline;
        match cursor {
            Some(cursor) if has_room => page.order.advance(&cursor),
            cursor => return Ok(IndexResponse::Scanned { rows: selected.into(), count, cursor }),
        }
    }
}
