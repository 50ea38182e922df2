//! [`Scan`]: a read of all keys with a prefix, page by page.

use std::time::Duration;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_wire::codec::Blob;
use starling_wire::{
    Conditions, Cursor, ErrorCode, IndexRequest, IndexResponse, Level, Request, Response,
    ScanOrder, ScanPage, Selection, WireError,
};

use super::{Handle, Options, PAGE_SIZE_DEFAULT, check_page_size, shared_options};
use crate::error::ClientError;
use crate::event::{EventInfo, Row};

/// A read of many keys: page by page with [`Scan::pages`], or at once with [`Scan::collect`].
#[derive(Clone, Debug)]
#[must_use = "nothing is read until pages are asked for"]
pub struct Scan {
    keyspace: Handle,
    prefix: Blob,
    /// Set if the scan is ordered by key rather than by partition.
    range: Option<KeyRange>,
    cursor: Option<Cursor>,
    at: Option<Stamp>,
    with_deletes: bool,
    selection: Selection,
    page_size: u32,
    options: Options,
}

/// The bounds and the direction of a scan in key order.
#[derive(Clone, Debug, Default)]
struct KeyRange {
    from: Blob,
    before: Option<Blob>,
    is_descending: bool,
}

impl Scan {
    pub(crate) fn new(keyspace: Handle, prefix: Bytes) -> Self {
        Self {
            keyspace,
            prefix: prefix.into(),
            range: None,
            cursor: None,
            at: None,
            with_deletes: false,
            selection: Selection::default(),
            page_size: PAGE_SIZE_DEFAULT,
            options: Options::default(),
        }
    }

    shared_options!();

    /// Sets the number of rows per page, 1 to 10,000. Default: 1,000. A page also ends at about 1
    /// MiB, or after about 250 ms.
    pub fn page_size(mut self, rows: u32) -> Self {
        self.page_size = rows;
        self
    }

    /// Reads the values that the keys had at this stamp. All pages show the same moment, and at QUORUM
    /// no part of a transaction. This option needs data format 6, and does not work in a topic.
    ///
    /// A page fails with [`ClientError::NotKept`] if a key's history does not go back that far.
    pub fn at(mut self, stamp: Stamp) -> Self {
        self.at = Some(stamp);
        self
    }

    /// Returns only the rows whose values meet these conditions. The nodes still read every row, so a
    /// page may be short or empty.
    pub fn matching(mut self, conditions: Conditions) -> Self {
        self.selection.conditions = conditions;
        self
    }

    /// Includes deleted keys, with the delete as their version.
    pub fn with_deletes(mut self) -> Self {
        self.with_deletes = true;
        self
    }

    /// Reads only this key and greater keys, and returns the rows in key order. This option needs
    /// data format 3.
    ///
    /// If the prefix contains a whole [partition
    /// key](crate::KeyspaceDefinition::with_key_separator), each page is read from one partition.
    /// Otherwise each page queries all partitions.
    pub fn from(mut self, key: impl Into<Bytes>) -> Self {
        self.range.get_or_insert_default().from = key.into().into();
        self
    }

    /// Reads only keys that are less than `key`, and returns the rows in key order as
    /// [`Self::from`] does.
    pub fn before(mut self, key: impl Into<Bytes>) -> Self {
        self.range.get_or_insert_default().before = Some(key.into().into());
        self
    }

    /// Returns the rows in descending key order. See [`Self::from`] for the cost of key order.
    pub fn descending(mut self) -> Self {
        self.range.get_or_insert_default().is_descending = true;
        self
    }

    /// Continues an earlier scan of the same prefix and order from its [`ScanPages::cursor`].
    pub fn resume(mut self, cursor: Cursor) -> Self {
        self.cursor = Some(cursor);
        self
    }

    /// Reads page by page.
    pub fn pages(self) -> ScanPages {
        ScanPages { scan: self, done: false }
    }

    /// Reads all rows into memory.
    ///
    /// # Errors
    /// The [`ClientError`] of the first page that fails.
    pub async fn collect(self) -> Result<Vec<Row>, ClientError> {
        let mut pages = self.pages();
        let mut all = Vec::new();
        while let Some(page) = pages.next().await? {
            all.extend(page);
        }
        Ok(all)
    }

    /// Counts the rows, without fetching them.
    ///
    /// # Errors
    /// The [`ClientError`] of the first page that fails.
    pub async fn count(self) -> Result<u64, ClientError> {
        let mut pages = self.pages();
        let mut count = 0;
        while let Some(rows) = pages.count_next().await? {
            count += rows;
        }
        Ok(count)
    }

    /// The request for the next page.
    fn request(&self) -> Request {
        let mut order = match self.range.clone() {
            None => ScanOrder::ByPartition(None),
            Some(KeyRange { from, before, is_descending }) => {
                ScanOrder::ByKey { from, before, descending: is_descending }
            }
        };
        if let Some(cursor) = &self.cursor {
            order.advance(cursor);
        }
        let page = ScanPage {
            at: self.at.map(Into::into),
            prefix: self.prefix.clone(),
            order,
            limit: self.page_size,
            deletes: self.with_deletes,
            level: self.options.level,
        };
        let keyspace = self.keyspace.name.clone();
        if self.selection == Selection::default() {
            return page.into_request(keyspace);
        }
        let request = IndexRequest::SelectInScan(Box::new(page), self.selection.clone());
        Request::Index { keyspace, request }
    }

    /// Whether `cursor` is past the scan's current position.
    fn advances_to(&self, cursor: &Cursor) -> bool {
        let Some(range) = &self.range else {
            let place = |cursor: &Cursor| (cursor.partition, cursor.after.clone());
            return self.cursor.as_ref().map(place) < Some(place(cursor));
        };
        match (self.cursor.as_ref().and_then(|it| it.after.as_ref()), &cursor.after) {
            (Some(old), Some(new)) if range.is_descending => new < old,
            (old, new) => old < new.as_ref(),
        }
    }
}

/// The pages of a [`Scan`].
#[derive(Clone, Debug)]
pub struct ScanPages {
    scan: Scan,
    done: bool,
}

impl ScanPages {
    /// Reads the next page, which may be empty; `None` after the last one.
    ///
    /// # Errors
    /// A [`ClientError`] if the read fails. Calling this method again retries the same page.
    pub async fn next(&mut self) -> Result<Option<Vec<Row>>, ClientError> {
        Ok(self.page(false).await?.map(|(rows, _)| rows.into_iter().map(Into::into).collect()))
    }

    /// Like [`Self::next`], but also returns each version's revision and expiry time.
    ///
    /// # Errors
    /// The same as for [`Self::next`].
    pub async fn next_with_info(&mut self) -> Result<Option<Vec<(Row, EventInfo)>>, ClientError> {
        Ok(self.page(false).await?.map(|(rows, _)| self.scan.keyspace.with_info(rows)))
    }

    /// Counts the rows of the next page, whatever the page size; `None` after the last page.
    ///
    /// # Errors
    /// The same as for [`Self::next`].
    #[doc(hidden)] // for nodes
    pub async fn count_next(&mut self) -> Result<Option<u64>, ClientError> {
        Ok(self.page(true).await?.map(|(_, count)| count))
    }

    /// The rows of the next page, or with `only_count` their number.
    async fn page(
        &mut self,
        only_count: bool,
    ) -> Result<Option<(Vec<starling_wire::Row>, u64)>, ClientError> {
        if self.done {
            return Ok(None);
        }
        self.scan.selection.only_count = only_count;
        let scan = &self.scan;
        check_page_size(scan.page_size)?;
        let request = scan.request();
        let partitioning = scan.keyspace.client.routing().partitioning(&scan.keyspace.name);
        let key = partitioning.and_then(|partitioning| partitioning.shared(&scan.prefix));
        let mut call = scan.keyspace.call(&request, key, scan.options);
        let (rows, count, cursor) = match call.run().await? {
            Response::Page { rows, cursor } => (rows.0, 0, cursor),
            Response::Index(IndexResponse::Scanned { rows, count, cursor }) => {
                (rows.0, count, cursor)
            }
            Response::NotKept { oldest } | Response::Index(IndexResponse::NotKept { oldest }) => {
                return Err(ClientError::NotKept { oldest: oldest.0 });
            }
            other => return Err(call.unexpected_response(&other)),
        };
        if cursor.as_ref().is_some_and(|cursor| !scan.advances_to(cursor)) {
            let back =
                WireError::new(ErrorCode::Malformed, "the cursor of the scan does not advance");
            return Err(call.unexpected_response(&Response::Error(back)));
        }
        self.done = cursor.is_none();
        self.scan.cursor = cursor;
        Ok(Some((rows, count)))
    }

    /// Where the next page begins; `None` before the first page and after the last.
    pub fn cursor(&self) -> Option<&Cursor> {
        self.scan.cursor.as_ref()
    }
}
