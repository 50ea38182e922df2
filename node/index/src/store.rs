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

/// The keys that have a prefix and lie between two bounds, ascending or descending.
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
            Response::Value { version } => {
                Ok(version.filter(|version| version.action == Action::Put))
            }
            _ => Err(Error::unexpected_response()),
        }
    }

    /// A get of the key's newest version at the stamp `at`, or now if that is `None`.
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
        let place = |cursor: &Cursor| (cursor.partition, cursor.after.clone());
        let began = cursor.as_ref().map(place);
        let request =
            Request::Scan { keyspace, prefix, cursor, limit, deletes: false, level: LEVEL };
        self.read_page(request, |next| began < Some(place(next))).await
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
        self.read_page(request, |next| next.after.is_some()).await
    }

    /// Refuses a cursor that `advances` rejects. An indexer would take it for the end of its keys.
    async fn read_page(
        &self,
        request: Request,
        advances: impl FnOnce(&Cursor) -> bool,
    ) -> Result<Page, Error> {
        let Response::Page { rows, cursor } = self.host.request(request).await? else {
            return Err(Error::unexpected_response());
        };
        if cursor.as_ref().is_none_or(advances) {
            Ok(Page { rows: rows.0, cursor })
        } else {
            Err(Error::Failed("the cursor of a scan does not advance".to_owned()))
        }
    }
}
