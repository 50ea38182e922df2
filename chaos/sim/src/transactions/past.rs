//! Reads all lists at one past time, by gets or by scans. The time is so recent that other transactions
//! are still being finished.

use rand::RngExt;
use starling_clock::Stamp;
use starling_wire::{Level, PastScan, Request, Row, ScanOrder, Version};

use super::answers::value_of;
use super::requests::place_of;
use super::{Awaited, KEYSPACES, LISTS, ListLoad};
use crate::history::ListGet;
use crate::world::World;

const LEVEL: Option<Level> = Some(Level::Quorum);

impl World {
    /// Now and then, reads all lists at a stamp that an answer has just named.
    pub(super) fn maybe_read_past(&mut self, at: Stamp) {
        // Earlier data formats do not promise whole transactions in the past.
        let is_promised = 6 <= self.settings.formats.cluster;
        if self.transactions.load != ListLoad::Transactions
            || !is_promised
            || !self.random.random_ratio(1, 3)
        {
            return;
        }
        for (index, (name, _)) in KEYSPACES.into_iter().enumerate() {
            if self.random.random() {
                let scan = PastScan {
                    at: at.into(),
                    prefix: Vec::new().into(),
                    order: ScanOrder::ByPartition(None),
                    limit: 100,
                    deletes: false,
                    level: LEVEL,
                };
                let id = self.new_request();
                let request = Request::ScanAt { keyspace: name.into(), scan };
                self.post_to_any((id, 0), request, Awaited::PastScan(index, at));
                continue;
            }
            for list in lists_of(index) {
                let key = place_of(list).1;
                let get =
                    Request::Get { keyspace: name.into(), key, at: Some(at.into()), level: LEVEL };
                let id = self.new_request();
                self.post_to_any((id, 0), get, Awaited::PastGet(list, at));
            }
        }
    }

    pub(super) fn note_past_read(&mut self, list: usize, at: Stamp, version: Option<&Version>) {
        let get = ListGet { list, from_us: self.now_us, value: value_of(version) };
        self.history.lists.past_reads.push((at, get));
    }

    /// Records the only page of a scan. A list that it lacks was empty.
    pub(super) fn note_past_scan(&mut self, keyspace: usize, at: Stamp, rows: &[Row]) {
        for list in lists_of(keyspace) {
            let row = rows.iter().find(|row| row.key == place_of(list).1);
            self.note_past_read(list, at, row.map(|row| &row.version));
        }
    }
}

/// The lists in the keyspace with this index.
fn lists_of(keyspace: usize) -> impl Iterator<Item = usize> {
    (0..LISTS).filter(move |list| place_of(*list).0 == KEYSPACES[keyspace].0)
}
