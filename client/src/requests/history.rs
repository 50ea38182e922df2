//! [`History`]: a read of all versions of a key, page by page.

use std::time::Duration;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_wire::codec::Blob;
use starling_wire::{ErrorCode, Level, Request, Response, WireError};

use super::{Handle, Options, PAGE_SIZE_DEFAULT, check_key, check_page_size, shared_options};
use crate::error::ClientError;
use crate::event::Version;

/// A read of all versions of a key: page by page with [`History::pages`], or at once with
/// [`History::collect`].
#[derive(Clone, Debug)]
#[must_use = "nothing is read until pages are asked for"]
pub struct History {
    keyspace: Handle,
    key: Blob,
    from: Stamp,
    to: Stamp,
    descending: bool,
    page_size: u32,
    options: Options,
}

impl History {
    pub(crate) fn new(keyspace: Handle, key: Bytes) -> Self {
        Self {
            keyspace,
            key: key.into(),
            from: Stamp::ZERO,
            to: Stamp::MAX,
            descending: false,
            page_size: PAGE_SIZE_DEFAULT,
            options: Options::default(),
        }
    }

    shared_options!();

    /// Only versions from `stamp` on. Fails with [`ClientError::NotKept`] if retention has dropped
    /// some of them. Default: the oldest version that is kept.
    pub fn from(mut self, stamp: Stamp) -> Self {
        self.from = stamp;
        self
    }

    /// Only versions up to `stamp`, inclusive.
    pub fn to(mut self, stamp: Stamp) -> Self {
        self.to = stamp;
        self
    }

    /// Returns the newest version first.
    pub fn newest_first(mut self) -> Self {
        self.descending = true;
        self
    }

    /// Versions per page, 1 to 10,000. Default: 1,000.
    pub fn page_size(mut self, versions: u32) -> Self {
        self.page_size = versions;
        self
    }

    /// Reads page by page.
    pub fn pages(self) -> HistoryPages {
        let from_oldest = self.from == Stamp::ZERO;
        HistoryPages { history: self, from_oldest, begun: false, done: false }
    }

    /// Reads all versions into memory.
    ///
    /// # Errors
    /// [`ClientError`] of the first page that fails.
    pub async fn collect(self) -> Result<Vec<Version>, ClientError> {
        let mut pages = self.pages();
        let mut all = Vec::new();
        while let Some(page) = pages.next().await? {
            all.extend(page);
        }
        Ok(all)
    }
}

/// The pages of a [`History`].
#[derive(Clone, Debug)]
pub struct HistoryPages {
    history: History,
    /// The read starts at the oldest version, so retention may move the start.
    from_oldest: bool,
    begun: bool,
    done: bool,
}

impl HistoryPages {
    /// Reads the next page; `None` after the last one.
    ///
    /// # Errors
    /// [`ClientError`]. Another call retries the same page.
    pub async fn next(&mut self) -> Result<Option<Vec<Version>>, ClientError> {
        loop {
            match self.page().await {
                // Retention dropped versions between two pages.
                Err(ClientError::NotKept { oldest }) if self.from_oldest && self.begun => {
                    if self.history.descending || oldest <= self.history.from {
                        self.done = true;
                        return Ok(None);
                    }
                    self.history.from = oldest;
                }
                page => {
                    self.begun |= page.is_ok();
                    return page;
                }
            }
        }
    }

    /// Where the next page begins: the [`from`](History::from) of a history that continues there,
    /// or the [`to`](History::to) if the newest version is first. `None` after the last page.
    pub fn cursor(&self) -> Option<Stamp> {
        let History { from, to, descending, .. } = self.history;
        let is_over = self.done || from > to;
        (!is_over).then_some(if descending { to } else { from })
    }

    async fn page(&mut self) -> Result<Option<Vec<Version>>, ClientError> {
        let history = &self.history;
        check_page_size(history.page_size)?;
        check_key(&history.key)?;
        if self.done || history.from > history.to {
            return Ok(None);
        }
        let request = Request::History {
            keyspace: history.keyspace.name.clone(),
            key: history.key.clone(),
            from: history.from.into(),
            to: history.to.into(),
            descending: history.descending,
            limit: history.page_size,
            level: history.options.level,
        };
        let mut call = history.keyspace.call(&request, Some(&history.key), history.options);
        let (versions, more) = match call.run().await? {
            Response::History { versions, more } => (versions.0, more),
            Response::NotKept { oldest } => return Err(ClientError::NotKept { oldest: oldest.0 }),
            other => return Err(call.unexpected_response(&other)),
        };
        let Some(last) = versions.last().map(|version| version.stamp.0) else {
            self.done = true;
            return Ok(None);
        };
        // A node that returns the same page again would keep us here forever.
        let (from, to) = (history.from, history.to);
        if last < from || last > to {
            let outside =
                WireError::new(ErrorCode::Malformed, "a version outside the requested range");
            return Err(call.unexpected_response(&Response::Error(outside)));
        }
        let next = if history.descending { predecessor(last) } else { successor(last) };
        match next {
            Some(next) if more && self.history.descending => self.history.to = next,
            Some(next) if more => self.history.from = next,
            _ => self.done = true,
        }
        Ok(Some(versions.into_iter().map(Into::into).collect()))
    }
}

/// The next stamp; `None` after the greatest one.
fn successor(stamp: Stamp) -> Option<Stamp> {
    let number = u128::from_be_bytes(stamp.to_bytes()).checked_add(1)?;
    Stamp::from_bytes(number.to_be_bytes())
}

/// The previous stamp; `None` before the smallest one.
fn predecessor(stamp: Stamp) -> Option<Stamp> {
    let number = u128::from_be_bytes(stamp.to_bytes()).checked_sub(1)?;
    Stamp::from_bytes(number.to_be_bytes())
}
