//! The requests that groups make of the database, as any client would.

use bytes::Bytes;
use starling_wire::codec::{Blob, WireAttributes};
use starling_wire::{Action, Condition, Cursor, Header, Level, Request, RequestId};

use super::records::{self, GROUPS};
use super::{Groups, Purpose};

/// Rows per page when offsets are read.
const PAGE_ROWS: u32 = 1000;
/// Timeout of the node's own requests, in milliseconds.
const TIMEOUT_MS: u32 = 5000;
impl Groups {
    /// Makes a request of the node's own.
    pub(super) fn ask(&mut self, group: &str, purpose: Purpose, request: Request) {
        self.last += 1;
        self.asked.insert(self.last, (group.to_owned(), purpose));
        let id = RequestId { client: self.client, sequence: self.last };
        let header = Header {
            request: id,
            attempt: 0,
            timeout_ms: TIMEOUT_MS,
            epoch: 0,
            observed: 0,
            until: 0,
        };
        self.requests.push_back((self.last, header, request));
    }

    pub(super) fn read_term(&mut self, group: &str) {
        let known = self.open.get_mut(group).expect("it is being opened");
        known.askers = known.waiting.len();
        self.ask(group, Purpose::Read, get(records::term_key(group)));
    }

    /// This node may have missed the keyspace of groups. An empty change is decided by a majority.
    pub(super) fn find_keyspace(&mut self, group: &str) {
        let nothing = Request::KeyspaceAlter { name: GROUPS.into(), settings: Vec::new().into() };
        self.ask(group, Purpose::Find, nothing);
    }

    pub(super) fn write(
        &mut self,
        group: &str,
        purpose: Purpose,
        (key, value): (Bytes, Option<Bytes>),
        condition: Option<Condition>,
    ) {
        self.ask(group, purpose, write(key, value, Bytes::new(), condition));
    }

    pub(super) fn read_members(&mut self, group: &str, term: u64) {
        self.ask(group, Purpose::Members(term), get(records::members_key(group, term)));
    }

    pub(super) fn read_offsets(&mut self, group: &str, cursor: Option<Cursor>) {
        let prefix = records::offsets_prefix(group).into_bytes().into();
        self.ask(group, Purpose::Offsets, scan(prefix, cursor));
    }

    pub(super) fn read_groups(&mut self, purpose: Purpose, cursor: Option<Cursor>) {
        self.ask("", purpose, scan(records::term_key("").into(), cursor));
    }
}

/// A put, or a delete if there is no value.
pub(super) fn write(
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

pub(super) fn get(key: Bytes) -> Request {
    let (keyspace, key) = (GROUPS.into(), Blob(key));
    Request::Get { keyspace, key, at: None, level: Some(Level::Quorum) }
}

fn scan(prefix: Blob, cursor: Option<Cursor>) -> Request {
    let (keyspace, level) = (GROUPS.into(), Some(Level::Quorum));
    Request::Scan { keyspace, prefix, cursor, limit: PAGE_ROWS, deletes: false, level }
}
