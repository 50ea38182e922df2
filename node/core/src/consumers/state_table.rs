//! [`StateTable`]: how consumer groups, queues and transactions read and write their stored state.
//!
//! The state is in the keyspace [`GROUPS`], and the subsystems use the database as any client does.
//! The driver carries out their requests, and brings back the answers.
//!
//! Invariant: every request is answered once, and the answer comes with the request's purpose.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use starling_wire::codec::{Blob, WireAttributes};
use starling_wire::{
    Action, Condition, Cursor, Header, KeyspaceSettings, Level, Request, RequestId,
};

use crate::base::types::{Client, ConnectionId};
use crate::keyspaces::GROUPS;

/// Rows per page of a scan.
const PAGE_ROWS: u32 = 1000;
/// Timeout of the requests, in milliseconds.
const TIMEOUT_MS: u32 = 5000;

/// One subsystem's requests for stored state. `P` says what a request is for.
#[derive(Debug)]
pub(crate) struct StateTable<P> {
    /// The connection that tells this subsystem's answers from those of others.
    connection: ConnectionId,
    /// The client part of the request ids.
    client: u64,
    last: u64,
    asked: BTreeMap<u64, P>,
    unsent: VecDeque<(u64, Header, Request)>,
}

impl<P> StateTable<P> {
    /// `seed` must differ between subsystems, nodes and runs.
    pub(crate) fn new(connection: ConnectionId, seed: u64) -> Self {
        let client = seed.max(1);
        Self { connection, client, last: 0, asked: BTreeMap::new(), unsent: VecDeque::new() }
    }

    /// An id that no request of any node has.
    pub(crate) fn draw_id(&mut self) -> RequestId {
        self.last += 1;
        RequestId { client: self.client, sequence: self.last }
    }

    /// Makes a request.
    pub(crate) fn ask(&mut self, purpose: P, request: Request) {
        self.send(purpose, request, 0, 0);
    }

    /// Makes a write on behalf of a client, within the limit of the client's attempt.
    pub(crate) fn ask_within(&mut self, attempt: &Header, purpose: P, request: Request) {
        self.send(purpose, request, attempt.observed, attempt.until);
    }

    /// Makes a request whose event is stamped after `observed`, and not after `until` unless that is 0.
    pub(crate) fn send(&mut self, purpose: P, request: Request, observed: u64, until: u64) {
        let header = Header {
            request: self.draw_id(),
            attempt: 0,
            timeout_ms: TIMEOUT_MS,
            epoch: 0,
            observed,
            until,
        };
        self.asked.insert(self.last, purpose);
        self.unsent.push_back((self.last, header, request));
    }

    pub(crate) fn has_requests(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// The next request for the driver to carry out.
    pub(crate) fn poll_request(&mut self) -> Option<(Client, Header, Request)> {
        let (number, header, request) = self.unsent.pop_front()?;
        Some((Client::new(self.connection, number), header, request))
    }

    /// The purpose of the request with this number, which has been answered.
    pub(crate) fn answered(&mut self, number: u64) -> P {
        self.asked.remove(&number).expect("it was asked, and is answered once")
    }
}

/// The settings of the keyspace. Only the newest state counts.
pub fn keyspace() -> KeyspaceSettings {
    let history_versions_max = Some(1);
    KeyspaceSettings { name: GROUPS.into(), history_versions_max, ..KeyspaceSettings::default() }
}

/// Creates the keyspace, unless it exists.
pub(crate) fn create() -> Request {
    Request::KeyspaceCreate { settings: keyspace() }
}

/// Asks whether the keyspace exists. This node may have missed its creation, but an empty change is
/// decided by a majority.
pub(crate) fn find() -> Request {
    Request::KeyspaceAlter { name: GROUPS.into(), settings: Vec::new().into() }
}

/// A put, or a delete if there is no value.
pub(crate) fn write(
    key: Bytes,
    value: Option<Bytes>,
    attributes: Bytes,
    condition: Option<Condition>,
) -> Request {
    Request::Write {
        keyspace: GROUPS.into(),
        key: key.into(),
        action: if value.is_some() { Action::Put } else { Action::Delete },
        attributes: WireAttributes(attributes),
        payload: value.unwrap_or_default().into(),
        level: Some(Level::Quorum),
        durability: None,
        condition,
    }
}

pub(crate) fn get(key: Bytes) -> Request {
    let (keyspace, key) = (GROUPS.into(), Blob(key));
    Request::Get { keyspace, key, at: None, level: Some(Level::Quorum) }
}

/// Reads the keys with a prefix in their order, from behind the key `after`.
pub(crate) fn range(prefix: &str, after: Option<&[u8]>, limit: u32) -> Request {
    Request::Range {
        keyspace: GROUPS.into(),
        prefix: prefix.as_bytes().to_vec().into(),
        from: after.map_or_default(|key| [key, &[0]].concat()).into(),
        before: None,
        descending: false,
        limit,
        deletes: false,
        level: Some(Level::Quorum),
    }
}

pub(crate) fn scan(prefix: Blob, cursor: Option<Cursor>) -> Request {
    let (keyspace, level) = (GROUPS.into(), Some(Level::Quorum));
    Request::Scan { keyspace, prefix, cursor, limit: PAGE_ROWS, deletes: false, level }
}
