//! Samples of repeated writes.

use starling_wire::{FirstAnswer, Response, Variation, WireStamp};

pub(crate) fn responses(stamp: WireStamp) -> Vec<Response> {
    let answers = [
        FirstAnswer::Written { stamp, superseded: true, acks: 2, late: false },
        FirstAnswer::Appended { partition: 3, stamp, offset: Some(300), revision: None },
        FirstAnswer::Updated { stamp },
    ];
    let variation = Variation { differs: true, places: vec![300, 0].into() };
    answers.map(|first| first.with(variation.clone())).to_vec()
}
