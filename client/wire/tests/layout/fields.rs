//! Samples of updates and indexes.

use starling_wire::{
    Blob, Freshness, IndexQuery, IndexRequest, IndexResponse, IndexState, Operator, Rejected,
    RejectionReason, Request, Response, Row, Scalar, UpdateRequest, UpdateStep, Version,
};

fn blob() -> Blob {
    b"7".to_vec().into()
}

pub(crate) fn requests(version: &Version) -> Vec<Request> {
    let steps =
        Operator::ALL.map(|operator| UpdateStep { operator, field: "n".into(), operand: blob() });
    let (basic, further): (Vec<_>, Vec<_>) =
        steps.into_iter().partition(|it| it.operator.is_basic());
    let updates = [basic, further].map(|steps| {
        let attributes = version.attributes.clone();
        let update =
            UpdateRequest { steps: steps.into(), attributes, version: Some(version.stamp) };
        Request::Update { keyspace: "orders".into(), key: blob(), update }
    });
    let query = |lower, freshness| {
        let (lower, upper) = (Some((lower, true)), Some((Scalar::Bool(true), false)));
        Box::new(IndexQuery {
            name: "i".into(),
            lower,
            upper,
            descending: true,
            cursor: Some(blob()),
            limit: 300,
            freshness,
        })
    };
    let of_index = [
        IndexRequest::Create { name: "i".into(), field: "n".into() },
        IndexRequest::Drop { name: "i".into() },
        IndexRequest::List,
        IndexRequest::Forget(Freshness::Now),
        IndexRequest::Query(query(Scalar::Number("1".into()), Freshness::Any)),
        IndexRequest::Query(query(Scalar::String("Oslo".into()), Freshness::Now)),
        IndexRequest::QueryWithin(
            vec![Scalar::Bool(false)].into(),
            query(Scalar::Bool(false), Freshness::Any),
        ),
        IndexRequest::Coverage { name: "i".into() },
    ];
    let of_index = of_index.map(|request| Request::Index { keyspace: "orders".into(), request });
    of_index.into_iter().chain(updates).collect()
}

pub(crate) fn responses(version: Version) -> Vec<Response> {
    use RejectionReason::{
        AboveMaximum, BelowMinimum, ConditionFailed, NoValue, NotArray, NotJson, NotNumber,
        NotObject, Overflow, TooLarge,
    };
    let reasons = [
        NoValue,
        NotJson,
        NotObject,
        NotNumber,
        Overflow,
        BelowMinimum,
        AboveMaximum,
        TooLarge,
        ConditionFailed,
        NotArray,
    ];
    let mut responses =
        reasons.map(|reason| Response::Rejected(Rejected { reason, step: Some(2) })).to_vec();
    responses.push(Response::Updated { stamp: version.stamp, payload: Some(blob()) });
    let state = IndexState {
        name: "i".into(),
        field: "n".into(),
        building: 1,
        indexed: 300,
        skipped: 2,
        lag: 3,
    };
    let of_index = [
        IndexResponse::Done,
        IndexResponse::Indexes(vec![state].into()),
        IndexResponse::Page {
            rows: vec![Row { key: blob(), version }].into(),
            cursor: Some(blob()),
        },
        IndexResponse::Behind {
            freshness: Freshness::Offsets(vec![1, 300].into()),
            is_building: true,
        },
        IndexResponse::Coverage { field: "n".into(), indexed: 300, skipped: 2, partial: 1 },
    ];
    responses.extend(of_index.map(Response::Index));
    responses
}
