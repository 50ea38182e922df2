//! [`Scan`]: a read of all keys with a prefix, page by page.

use std::time::Duration;

use bytes::Bytes;
use starling_clock::NodeId;
use starling_wire::codec::Blob;
use starling_wire::{Cursor, ErrorCode, Level, Request, Response, WireError};

use super::{Handle, Options, PAGE_SIZE_DEFAULT, check_page_size, shared_options};
use crate::error::ClientError;
use crate::event::Row;

/// A read of many keys: page by page with [`Scan::pages`], or at once with [`Scan::collect`].
#[derive(Clone, Debug)]
#[must_use = "nothing is read until pages are asked for"]
pub struct Scan {
    keyspace: Handle,
    prefix: Blob,
    cursor: Option<Cursor>,
    with_deletes: bool,
    page_size: u32,
    options: Options,
}

impl Scan {
    pub(crate) fn new(keyspace: Handle, prefix: Bytes) -> Self {
        Self {
            keyspace,
            prefix: prefix.into(),
            cursor: None,
            with_deletes: false,
            page_size: PAGE_SIZE_DEFAULT,
            options: Options::default(),
        }
    }

    shared_options!();

    /// Rows per page, 1 to 10,000. Default: 1,000. A page also ends at about 1 MiB.
    pub fn page_size(mut self, rows: u32) -> Self {
        self.page_size = rows;
        self
    }

    /// Includes deleted keys, with the delete as their version.
    pub fn with_deletes(mut self) -> Self {
        self.with_deletes = true;
        self
    }

    /// Continues an earlier scan of the same prefix from its [`ScanPages::cursor`].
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
    /// [`ClientError`] of the first page that fails.
    pub async fn collect(self) -> Result<Vec<Row>, ClientError> {
        let mut pages = self.pages();
        let mut all = Vec::new();
        while let Some(page) = pages.next().await? {
            all.extend(page);
        }
        Ok(all)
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
    /// [`ClientError`]. Another call retries the same page.
    pub async fn next(&mut self) -> Result<Option<Vec<Row>>, ClientError> {
        if self.done {
            return Ok(None);
        }
        let scan = &self.scan;
        check_page_size(scan.page_size)?;
        let request = Request::Scan {
            keyspace: scan.keyspace.name.clone(),
            prefix: scan.prefix.clone(),
            cursor: scan.cursor.clone(),
            limit: scan.page_size,
            deletes: scan.with_deletes,
            level: scan.options.level,
        };
        let mut call = scan.keyspace.call(&request, None, scan.options);
        let (rows, cursor) = match call.run().await? {
            Response::Page { rows, cursor } => (rows.0, cursor),
            other => return Err(call.unexpected_response(&other)),
        };
        if cursor.is_some() && !is_after(cursor.as_ref(), scan.cursor.as_ref()) {
            let back =
                WireError::new(ErrorCode::Malformed, "the cursor of the scan does not advance");
            return Err(call.unexpected_response(&Response::Error(back)));
        }
        self.done = cursor.is_none();
        self.scan.cursor = cursor;
        Ok(Some(rows.into_iter().map(Into::into).collect()))
    }

    /// Where the next page begins; `None` before the first page and after the last.
    pub fn cursor(&self) -> Option<&Cursor> {
        self.scan.cursor.as_ref()
    }
}

fn is_after(cursor: Option<&Cursor>, before: Option<&Cursor>) -> bool {
    let place = |cursor: Option<&Cursor>| cursor.map(|at| (at.partition, at.after.clone()));
    place(cursor) > place(before)
}
