//! Samples of erasures.

use starling_wire::codec::WireStamp;
use starling_wire::{
    Blob, EraseRequest, EraseResponse, ErasureReport, ErasuresRequest, PurgeStage, Request,
    Response,
};

pub(crate) fn requests(before: WireStamp) -> impl Iterator<Item = Request> {
    let blob = || Blob::from(b"7".to_vec());
    let erase = [
        EraseRequest::Keys(vec![blob()].into()),
        EraseRequest::Prefix { prefix: blob(), before },
        EraseRequest::Obsolete,
        EraseRequest::Restored(blob()),
        EraseRequest::CountedKeys(vec![blob()].into()),
        EraseRequest::Inherit { donor: 300, until: before },
    ];
    let of_all = [ErasuresRequest::Status, ErasuresRequest::Hurry, ErasuresRequest::List(300)];
    erase
        .into_iter()
        .map(|request| Request::Erase { keyspace: "orders".into(), request })
        .chain(of_all.map(Request::Erasures))
}

pub(crate) fn responses(stamp: WireStamp) -> [Response; 4] {
    use PurgeStage::{ChangeLog, Done, Hints, Indexes, Repair, Rewriting, Scheduled};
    let report = |stage| ErasureReport { count: 300, digest: 9, stored: 2, purged: 1, stage };
    let reports =
        [Scheduled, Rewriting, Indexes, Hints, ChangeLog, Repair].map(|it| Some(report(it)));
    [
        EraseResponse::Erased(stamp),
        EraseResponse::Status((1..).zip(reports).collect()),
        EraseResponse::Page { erasures: vec![7].into(), report: report(Done) },
        EraseResponse::Counted { before: stamp, existed: Some(300) },
    ]
    .map(Response::Erase)
}
