//! Appends: several events that enter the log of a partition together, or not at all.

use bincode::{BorrowDecode, Encode};

use crate::Action;
use crate::codec::{Blob, List, WireAttributes, WireStamp};

/// Most events in an append.
pub const APPEND_EVENTS_MAX: usize = 1024;
/// Most bytes in an append: keys, attributes and payloads. A key counts once for each of its events.
pub const APPEND_BYTES_MAX: usize = 1 << 20;
/// The message of the error for an append that has the request id of another one.
pub const REQUEST_ID_REUSED: &str =
    "the request id was used for an append with other keys or another number of events";

/// What must hold for a key before an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Expectation {
    /// Nothing.
    Any,
    /// It has no value.
    Absent,
    /// Its newest event has this stamp.
    Version(WireStamp),
    /// Its newest event has this revision. Only ordered keyspaces count revisions.
    Revision(u64),
}

/// An event to append.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct NewEvent {
    /// Put or delete.
    pub action: Action,
    /// Headers and a time of the producer.
    pub attributes: WireAttributes,
    /// May be empty.
    pub payload: Blob,
}

/// What an append does to one key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct KeyEvents {
    /// 1 to [`crate::KEY_SIZE_MAX`] bytes.
    pub key: Blob,
    /// What must hold for it.
    pub expected: Expectation,
    /// In order. Without any, the key is only checked: that needs protocol 3 and data format 4.
    pub events: List<NewEvent>,
}

impl KeyEvents {
    /// Its share of [`APPEND_BYTES_MAX`].
    pub fn size(&self) -> usize {
        let events =
            self.events.iter().map(|it| self.key.len() + it.attributes.len() + it.payload.len());
        self.key.len().max(events.sum())
    }
}
