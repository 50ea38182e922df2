//! Clients that put and delete the JSON values of the indexed keyspace, each with a single attempt.

use bytes::Bytes;
use rand::RngExt;
use serde::{Deserialize, Serialize};
use starling_wire::codec::{Blob, WireAttributes};
use starling_wire::{Action, ErrorKind, Level, PAGE_ROWS_MAX, Request, Response, Row};

use super::{Awaited, PEOPLE};
use crate::history::{IndexedWrite, WriteOutcome};
use crate::world::World;

/// The indexed fields have the numbers below this one.
pub(super) const NUMBERS: u32 = 12;
/// How many keys are being written at a time.
const ACTIVE_KEYS: u64 = 10;
/// One key retires this often, and a new one takes its place, in microseconds. A write without an answer
/// leaves its key in doubt for good, so the checker needs new keys.
const NEW_KEY_US: u64 = 400_000;

/// The JSON value of a key. A `serde_json::Value` would not do: its maps seed their hashers from the
/// system's randomness, which a simulation must not read.
#[derive(Deserialize, Serialize)]
struct Person {
    age: u32,
    tags: Vec<u32>,
    /// Identifies the write that put this value: its index in the history's list of writes.
    write: usize,
}

/// The number in the history of the write that has put a row's value.
pub(super) fn write_of(row: &Row) -> usize {
    let person: Person =
        serde_json::from_slice(&row.version.payload).expect("all values are persons");
    person.write
}

impl World {
    pub(super) fn write_people(&mut self) {
        let key_number = self.now_us / NEW_KEY_US + self.random.random_range(0..ACTIVE_KEYS);
        let key = Bytes::from(format!("person-{key_number}"));
        let write = self.history.indexing.writes.len();
        let age = self.random.random_range(0..NUMBERS);
        let tag_count = self.random.random_range(0..4);
        let tags: Vec<u32> = (0..tag_count).map(|_| self.random.random_range(0..NUMBERS)).collect();
        let (action, payload, fields) = if self.random.random_ratio(1, 10) {
            (Action::Delete, String::new(), [Vec::new(), Vec::new()])
        } else {
            let person = Person { age, tags, write };
            let value = serde_json::to_string(&person).expect("it has only numbers");
            (Action::Put, value, [vec![age], person.tags])
        };
        let request = Request::Write {
            keyspace: PEOPLE.into(),
            key: Blob(key.clone()),
            action,
            attributes: WireAttributes::default(),
            payload: Blob(payload.into()),
            level: Some(Level::Quorum),
            durability: None,
            condition: None,
        };
        if self.post_for_indexes(request, Awaited::Write(write)) {
            let (from_us, outcome) = (self.now_us, WriteOutcome::Unknown);
            self.history.indexing.writes.push(IndexedWrite { key, fields, from_us, outcome });
        }
    }

    pub(super) fn record_write_outcome(&mut self, write: usize, response: &Response) {
        self.history.indexing.writes[write].outcome = match *response {
            Response::Written { stamp, superseded, late, .. } => WriteOutcome::Acked {
                at_us: self.now_us,
                stamp: stamp.0,
                is_on_time: !superseded && !late,
            },
            Response::Error(ref error) if error.kind() == ErrorKind::NothingHappened => {
                WriteOutcome::Refused
            }
            _ => WriteOutcome::Unknown,
        };
    }

    /// Asks for all values. They fit into one page.
    pub(super) fn scan_people(&mut self) {
        let request = Request::Range {
            keyspace: PEOPLE.into(),
            prefix: Blob::default(),
            from: Blob::default(),
            before: None,
            descending: false,
            limit: PAGE_ROWS_MAX,
            deletes: false,
            level: Some(Level::Quorum),
        };
        self.post_for_indexes(request, Awaited::FinalScan);
    }

    pub(super) fn record_final_values(&mut self, response: Response) {
        if let Response::Page { rows, cursor: None } = response {
            self.history.indexing.final_values = Some(rows.iter().map(write_of).collect());
        }
    }
}
