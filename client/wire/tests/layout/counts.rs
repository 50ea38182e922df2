//! Samples of counting events.

use starling_wire::{LogRange, RangeCount, Request, Response};

pub(crate) fn request() -> Request {
    let ranges = vec![LogRange { partition: 300, from: 7, to: 70_000 }].into();
    Request::CountEvents { keyspace: "orders".into(), id: 1 << 40, ranges }
}

pub(crate) fn responses() -> Vec<Response> {
    let count = RangeCount { first: 9, lost: 1, next: 300, events: 5000 };
    vec![Response::EventCounts(vec![count].into())]
}
