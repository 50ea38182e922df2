//! [`History`]: a read of all versions of a key, page by page.

use std::time::Duration;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_wire::codec::Blob;
use starling_wire::{ErrorCode, Level, Request, Response, WireError};

use super::{
    Handle, Options, PAGE_SIZE_DEFAULT, check_key, check_page_size, refuse, shared_options,
};
use crate::error::ClientError;
use crate::event::{EventInfo, Version};

/// A read of all versions of a key: page by page with [`History::pages`], or at once with
/// [`History::collect`].
#[derive(Clone, Debug)]
#[must_use = "nothing is read until pages are asked for"]
pub struct History {
    keyspace: Handle,
    key: Blob,
    from: Stamp,
    /// The revision to start at. Once its stamp has been looked up, that stamp raises `from`.
    from_revision: Option<u64>,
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
            from_revision: None,
            to: Stamp::MAX,
            descending: false,
            page_size: PAGE_SIZE_DEFAULT,
            options: Options::default(),
        }
    }

    shared_options!();

    /// Reads only the versions from `stamp` on. The read fails with [`ClientError::NotKept`] if
    /// retention has dropped some of them. Default: from the oldest version that is kept.
    pub fn from(mut self, stamp: Stamp) -> Self {
        self.from = stamp;
        self
    }

    /// Like [`Self::from`], but excludes the version at `stamp`. Use it to read the versions that
    /// follow a snapshot of the key.
    pub fn after(self, stamp: Stamp) -> Self {
        self.from(successor(stamp).unwrap_or(Stamp::MAX))
    }

    /// Reads only the versions from this [revision](EventInfo::revision) on. If the value of the
    /// revision before has expired, they begin with its expiry. The client first
    /// searches backwards from the newest version to find the revision, so [`Self::after`] reads
    /// half as much. The read fails with [`ClientError::Refused`] if the key's events have no
    /// revisions. If [`Self::from`] is set too, the later start applies.
    pub fn from_revision(mut self, revision: u64) -> Self {
        self.from_revision = Some(revision);
        self
    }

    /// Reads only the versions up to and including `stamp`.
    pub fn to(mut self, stamp: Stamp) -> Self {
        self.to = stamp;
        self
    }

    /// Returns the newest version first.
    pub fn newest_first(mut self) -> Self {
        self.descending = true;
        self
    }

    /// Sets the number of versions per page, 1 to 10,000. Default: 1,000. A page is extended to the
    /// end of an [append](crate::Append), so that it never splits one.
    pub fn page_size(mut self, versions: u32) -> Self {
        self.page_size = versions;
        self
    }

    /// Reads page by page.
    pub fn pages(self) -> HistoryPages {
        let from_oldest = self.from == Stamp::ZERO && self.from_revision.is_none();
        HistoryPages { history: self, from_oldest, begun: false, done: false }
    }

    /// Reads all versions into memory.
    ///
    /// # Errors
    /// The [`ClientError`] of the first page that fails.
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
    /// A [`ClientError`] if the read fails. Calling this method again retries the same page.
    pub async fn next(&mut self) -> Result<Option<Vec<Version>>, ClientError> {
        let page = self.next_with_info().await?;
        Ok(page.map(|page| page.into_iter().map(|(version, _)| version).collect()))
    }

    /// Like [`Self::next`], but also returns each version's revision, its expiry time, and whether
    /// it ends an append.
    ///
    /// # Errors
    /// The same as for [`Self::next`].
    pub async fn next_with_info(
        &mut self,
    ) -> Result<Option<Vec<(Version, EventInfo)>>, ClientError> {
        if let Some(revision) = self.history.from_revision {
            self.history.from = self.history.from.max(self.find(revision).await?);
            self.history.from_revision = None;
        }
        self.kept_page().await
    }

    /// Finds the stamp at which a history that starts at revision `wanted` begins.
    async fn find(&self, wanted: u64) -> Result<Stamp, ClientError> {
        let all =
            History { from_revision: None, to: Stamp::MAX, page_size: 1, ..self.history.clone() };
        let mut pages = all.from(Stamp::ZERO).newest_first().pages();
        let mut oldest = None;
        // The oldest event with the wanted revision. An expiry repeats the revision of its value.
        let mut start = None;
        while let Some(page) = pages.kept_page().await? {
            for (Version { stamp, .. }, EventInfo { revision, is_expiry, .. }) in page {
                match (revision, start) {
                    // A reader that has the previous revision must learn that its value has expired.
                    (Some(revision), _) if is_expiry && wanted.checked_sub(1) == Some(revision) => {
                        return Ok(stamp);
                    }
                    (Some(revision), _) if revision < wanted => {
                        return Ok(start.or(successor(stamp)).unwrap_or(stamp));
                    }
                    (Some(revision), _) if revision == wanted => start = Some(stamp),
                    // The revisions of the key have restarted at the wanted one.
                    (_, Some(start)) => return Ok(start),
                    (Some(revision), None) => {
                        let left = u32::try_from(revision - wanted).unwrap_or(u32::MAX);
                        oldest = Some(stamp);
                        pages.history.page_size = left.saturating_add(1).min(PAGE_SIZE_DEFAULT);
                    }
                    (None, None) => {
                        let problem = "the events of this key have no revisions: read from a stamp";
                        return refuse(ErrorCode::OutOfBounds, problem);
                    }
                }
            }
        }
        match (start, oldest) {
            (Some(start), _) => Ok(start),
            (None, Some(oldest)) => Err(ClientError::NotKept { oldest }),
            // The key has no events, and events written from now on may have lower revisions than
            // the wanted one.
            (None, None) => Ok(Stamp::MAX),
        }
    }

    async fn kept_page(&mut self) -> Result<Option<Vec<(Version, EventInfo)>>, ClientError> {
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

    /// Returns the stamp at which the next page begins, or `None` after the last page. To continue
    /// in a new history, pass it to [`from`](History::from), or to [`to`](History::to) if the
    /// newest version comes first.
    pub fn cursor(&self) -> Option<Stamp> {
        let History { from, to, descending, .. } = self.history;
        let is_over = self.done || from > to;
        (!is_over).then_some(if descending { to } else { from })
    }

    async fn page(&mut self) -> Result<Option<Vec<(Version, EventInfo)>>, ClientError> {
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
        let from = history.from;
        let to = history.to;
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
        let now_ms = self.history.keyspace.client.time_ms();
        let with_info = |version| {
            let info = EventInfo::of_read(&version, now_ms);
            (version.into(), info)
        };
        Ok(Some(versions.into_iter().map(with_info).collect()))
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
