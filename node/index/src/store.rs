//! [`Store`]: reads and writes one keyspace through the cluster, always at QUORUM.

use std::rc::Rc;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_wire::codec::{Blob, Text, WireAttributes};
use starling_wire::{Action, Cursor, KeyEvents, Level, Request, Response, Row, Version};

use crate::error::Error;
use crate::host::Host;

const LEVEL: Option<Level> = Some(Level::Quorum);

/// See the module documentation.
#[derive(Clone)]
pub(crate) struct Store {
    host: Rc<dyn Host>,
    pub(crate) name: Text,
}

/// The rows of one request, without deleted keys.
pub(crate) struct Page {
    pub(crate) rows: Vec<Row>,
    /// Where to continue; `None` after the last page.
    pub(crate) cursor: Option<Cursor>,
}

/// The keys that have a prefix and lie between two bounds, in an order.
#[derive(Clone, Default)]
pub(crate) struct KeyRange {
    pub(crate) prefix: Bytes,
    /// Inclusive.
    pub(crate) from: Bytes,
    /// Exclusive.
    pub(crate) before: Option<Bytes>,
    pub(crate) is_descending: bool,
}

impl KeyRange {
    /// The part of the range that comes after `key`, if there is a key.
    pub(crate) fn after(mut self, key: Option<&[u8]>) -> Self {
        match key {
            Some(key) if self.is_descending => {
                let key = Bytes::copy_from_slice(key);
                self.before = self.before.into_iter().chain([key]).min();
            }
            Some(key) => self.from = self.from.max([key, &[0]].concat().into()),
            None => {}
        }
        self
    }
}

impl Store {
    pub(crate) fn new(host: &Rc<dyn Host>, name: &str) -> Self {
        Self { host: Rc::clone(host), name: name.into() }
    }

    /// The key's newest version, unless that is a delete.
    pub(crate) async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Version>, Error> {
        match self.host.request(self.get_request(key.into(), None)).await? {
            Response::Value { version } => Ok(version.filter(|it| it.action == Action::Put)),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// The request for the version that was the key's newest at a stamp, or is now.
    pub(crate) fn get_request(&self, key: Bytes, at: Option<Stamp>) -> Request {
        let keyspace = self.name.clone();
        Request::Get { keyspace, key: Blob(key), at: at.map(Into::into), level: LEVEL }
    }

    pub(crate) async fn put(&self, key: impl Into<Bytes>, payload: Bytes) -> Result<(), Error> {
        let request = Request::Write {
            keyspace: self.name.clone(),
            key: Blob(key.into()),
            action: Action::Put,
            attributes: WireAttributes::default(),
            payload: Blob(payload),
            level: LEVEL,
            durability: None,
            condition: None,
        };
        match self.host.request(request).await? {
            Response::Written { .. } => Ok(()),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Writes all of these events or none, and returns the stamp of the first.
    pub(crate) async fn append(&self, keys: Vec<KeyEvents>) -> Result<Stamp, Error> {
        let request = Request::Append { keyspace: self.name.clone(), keys: keys.into() };
        match self.host.request(request).await? {
            Response::Appended { stamp, .. } => Ok(stamp.0),
            Response::Conflict { .. } => Err(Error::Conflict),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Reads the keys with a prefix, partition by partition.
    pub(crate) async fn scan(
        &self,
        prefix: &'static str,
        cursor: Option<Cursor>,
        limit: u32,
    ) -> Result<Page, Error> {
        let keyspace = self.name.clone();
        let prefix = Blob(prefix.into());
        self.read_page(Request::Scan {
            keyspace,
            prefix,
            cursor,
            limit,
            deletes: false,
            level: LEVEL,
        })
        .await
    }

    /// Reads the first keys of a range.
    pub(crate) async fn range(&self, range: KeyRange, limit: u32) -> Result<Page, Error> {
        let request = Request::Range {
            keyspace: self.name.clone(),
            prefix: Blob(range.prefix),
            from: Blob(range.from),
            before: range.before.map(Blob),
            descending: range.is_descending,
            limit,
            deletes: false,
            level: LEVEL,
        };
        self.read_page(request).await
    }

    async fn read_page(&self, request: Request) -> Result<Page, Error> {
        match self.host.request(request).await? {
            Response::Page { rows, cursor } => Ok(Page { rows: rows.0, cursor }),
            _ => Err(Error::unexpected_response()),
        }
    }
}
