//! Samples of repeated writes.

use starling_wire::{
    Expectation, FirstAnswer, KeyEvents, List, Request, RequestId, Response, Variation, WireStamp,
};

pub(crate) fn request() -> Request {
    let key = b"k".to_vec().into();
    let keys = vec![KeyEvents { key, expected: Expectation::Absent, events: List::default() }];
    let aliases = vec![RequestId { client: 300, sequence: 2 }].into();
    Request::AppendWithAliases { keyspace: "orders".into(), keys: keys.into(), aliases }
}

pub(crate) fn responses(stamp: WireStamp) -> Vec<Response> {
    let answers = [
        FirstAnswer::Written { stamp, superseded: true, acks: 2, late: false },
        FirstAnswer::Appended { partition: 3, stamp, offset: Some(300), revision: None },
        FirstAnswer::Updated { stamp },
    ];
    let variation = Variation { differs: true, places: vec![300, 0].into() };
    answers.map(|first| first.with(variation.clone())).to_vec()
}
