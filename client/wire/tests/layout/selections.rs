//! Samples of conditions and filters, of individual jobs, and of previous values.

use starling_clock::Stamp;
use starling_wire::{
    Conditions, Cursor, DueValue, EventKind, Freshness, IndexQuery, IndexRequest, IndexResponse,
    JobFilter, JobReceipt, JobStage, ListedJob, PreviousRequest, QueueRequest, QueueResponse,
    Replaced, Request, Response, Row, ScanOrder, ScanPage, Selection, StepRefusal, Verdict,
    Version,
};

pub(crate) fn filter() -> JobFilter {
    let kinds = [EventKind::Put, EventKind::Delete, EventKind::Expire, EventKind::Erase];
    let filter = JobFilter::new().prefix("order/").kinds(kinds).became("state", "2");
    filter.new_value(Conditions::new().min("total", 300))
}

pub(crate) fn requests() -> Vec<Request> {
    let selection = || Selection { conditions: Conditions::new().max("n", 1), only_count: true };
    let query = IndexQuery {
        name: "i".into(),
        lower: None,
        upper: None,
        descending: false,
        cursor: None,
        limit: 300,
        freshness: Freshness::Now,
    };
    let page = ScanPage {
        at: Some(Stamp::ZERO.into()),
        prefix: b"order/".to_vec().into(),
        order: ScanOrder::ByPartition(None),
        limit: 300,
        deletes: false,
        level: None,
    };
    let of_index = [
        IndexRequest::SelectInQuery(Vec::new().into(), Box::new(query), selection()),
        IndexRequest::SelectInScan(Box::new(page), selection()),
    ];
    let postponed = (JobReceipt::new(3, 70_000, 2, 300, 301), Verdict::Postpone { delay_ms: 300 });
    let of_queue = [
        QueueRequest::CreateFiltered(Vec::new().into(), filter().into()),
        QueueRequest::ListJobs { stage: JobStage::Running, after: None, limit: 300 },
        QueueRequest::ListJobs { stage: JobStage::Waiting, after: Some((3, 300)), limit: 1 },
        QueueRequest::ListDue { after: Some((70_000, Stamp::ZERO.into())), limit: 300 },
        QueueRequest::RunNow(vec![(3, 300)].into()),
        QueueRequest::GiveUp(vec![(3, 300)].into()),
        QueueRequest::Settle(vec![postponed].into()),
    ];
    let keyspace = || "orders".into();
    let offsets = vec![7, 300].into();
    let request = PreviousRequest { keyspace: 1 << 40, partition: 3, offsets, for_jobs: true };
    let mut requests = vec![Request::Previous { keyspace: keyspace(), request }];
    requests.extend(of_index.map(|request| Request::Index { keyspace: keyspace(), request }));
    requests.extend(of_queue.map(|request| Request::Queue {
        keyspace: keyspace(),
        queue: "q".into(),
        request,
    }));
    requests
}

pub(crate) fn responses(version: Version) -> Vec<Response> {
    let key = || b"order/7".to_vec().into();
    let job =
        ListedJob { partition: 3, offset: 300, attempt: 2, until_ms: 70_000, error: "no".into() };
    let place = (70_000, Stamp::ZERO.into());
    let value = DueValue { place, key: key(), due_ms: 70_300 };
    let rows = vec![Row { key: key(), version: version.clone() }].into();
    let cursor = Some(Cursor { partition: 3, after: Some(key()) });
    let replaced = vec![Replaced::Nothing, Replaced::Value(version.clone()), Replaced::NotKept];
    let reason = StepRefusal::Conflict { newest: Some(version.stamp) };
    vec![
        Response::Queue(QueueResponse::ListedJobs { jobs: vec![job].into(), next: Some((3, 300)) }),
        Response::Queue(QueueResponse::DueValues { values: vec![value].into(), next: Some(place) }),
        Response::Index(IndexResponse::Counted { count: 300, cursor: Some(key()) }),
        Response::Index(IndexResponse::Scanned { rows, count: 1, cursor }),
        Response::Index(IndexResponse::NotKept { oldest: version.stamp }),
        Response::Previous(replaced.into()),
        Response::TransactionRefusedFor { step: 1, reason, found: Box::new(version) },
    ]
}
