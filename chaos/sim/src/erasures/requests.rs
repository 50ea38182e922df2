//! Sends the requests of these clients, and records their answers.
//!
//! No request is repeated. One that is sent to a node that is down is lost.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use starling_core::types::Input;
use starling_wire::{EraseResponse, Request, Response, codec};

use super::{ERASURES, TOPIC};
use crate::clients::reply_of;
use crate::history::{Look, Reply};
use crate::requests::plain_header;
use crate::world::World;

/// How long nodes may take for a request, in milliseconds.
pub(super) const TIMEOUT_MS: u32 = 2_500;

/// Where the answer to a request belongs. Numbers are indexes in the history.
#[derive(Debug)]
pub(super) enum Awaited {
    Creation(&'static str),
    /// A put, the records of a batch, or none for a delete.
    Puts(Range<usize>),
    Erasure(usize),
    Look(usize),
    /// The final scan of a keyspace.
    Table(&'static str),
    Status,
}

impl World {
    pub(super) fn post_erasing(
        &mut self,
        node: usize,
        awaited: Awaited,
        input: impl FnOnce(u64) -> Input,
    ) {
        let id = ERASURES.0 + self.next_number();
        if self.post(node, input(id)) {
            self.erasures.awaited.insert(id, awaited);
        }
    }

    pub(super) fn ask_erasing(&mut self, node: usize, request: Request, awaited: Awaited) {
        let header = plain_header(self.new_request(), 0, TIMEOUT_MS);
        let input = |id| Input::Request { connection: ERASURES, id, header, request };
        self.post_erasing(node, awaited, input);
    }

    /// Records a look that has seen nothing so far, and returns its index.
    pub(super) fn begin_look(
        &mut self,
        node: usize,
        place: &'static str,
        may_be_stale: bool,
    ) -> usize {
        let node = self.nodes[node].id;
        let look = Look { from_us: self.now_us, node, place, may_be_stale, ..Look::default() };
        self.history.erasing.looks.push(look);
        self.history.erasing.looks.len() - 1
    }

    /// Adds the values that these bytes have to a look.
    pub(crate) fn note_values(&mut self, look: usize, bytes: &[u8]) {
        self.history.erasing.looks[look].values.extend(self.erasures.values.found_in(bytes));
    }

    /// Records what has become of a batch.
    pub(crate) fn take_erasable_batch(&mut self, id: u64, is_acked: bool) {
        let Some(Awaited::Puts(puts)) = self.erasures.awaited.remove(&id) else {
            panic!("batch {id} is answered twice");
        };
        self.end_puts(puts, is_acked);
    }

    fn end_puts(&mut self, puts: Range<usize>, is_acked: bool) {
        for put in &mut self.history.erasing.puts[puts] {
            put.to_us = self.now_us;
            put.is_acked = is_acked;
            if is_acked && put.key.0 == TOPIC {
                self.erasures.placed.insert(put.key.1.clone());
            }
        }
    }

    /// Records the answer to any other request.
    pub(crate) fn take_erasing_answer(&mut self, id: u64, response: Response) {
        self.trace
            .note(self.now_us, 0, 40, id, || format!("a client that erases is told {response:?}"));
        match self.erasures.awaited.remove(&id).expect("a request is answered once") {
            Awaited::Puts(puts) => {
                // Otherwise an earlier erasure may cover it.
                let is_newest =
                    matches!(response, Response::Written { superseded: false, late: false, .. });
                self.end_puts(puts, is_newest);
            }
            Awaited::Erasure(index) => {
                let erasure = &mut self.history.erasing.erasures[index];
                erasure.to_us = self.now_us;
                erasure.is_acked = matches!(response, Response::Erase(_));
            }
            _ if matches!(response, Response::Error(_)) => {}
            Awaited::Creation(name) => _ = self.erasures.uncreated.remove(name),
            Awaited::Look(look) => {
                let mut bytes = Vec::new();
                codec::encode(&response, &mut bytes);
                self.note_values(look, &bytes);
            }
            Awaited::Table(keyspace) => {
                let Reply::Rows { rows, end: None } = reply_of(response) else { return };
                let table: BTreeMap<Bytes, Bytes> =
                    rows.into_iter().map(|(key, seen)| (key, seen.payload)).collect();
                for sink in self.history.sinks.iter_mut().filter(|it| it.keyspace == keyspace) {
                    sink.table = Some(table.clone());
                }
            }
            Awaited::Status => {
                if let Response::Erase(EraseResponse::Status(reports)) = response {
                    self.erasures.reports = reports.iter().map(|(_, report)| *report).collect();
                }
            }
        }
    }
}
