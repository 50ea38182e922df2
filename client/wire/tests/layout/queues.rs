//! Samples of the requests about queues, and of their answers.

use starling_clock::Stamp;
use starling_event::Marks;
use starling_wire::{
    Action, DeadJob, JobReceipt, LeasedJob, LogEvent, QueueGaps, QueueProgress, QueueRequest,
    QueueResponse, QueueSetting, QueueSettings, Request, RequestId, Response, Verdict, Version,
    WireAttributes,
};

fn receipt() -> JobReceipt {
    JobReceipt::new(3, 70_000, 2, 300, 301)
}

pub(crate) fn requests() -> [Request; 14] {
    let settings = || QueueSettings::default().to_list().into();
    let verdicts = [
        Verdict::Done,
        Verdict::Retry { delay_ms: Some(300), error: "busy".into() },
        Verdict::GiveUp { error: "no".into() },
        Verdict::Extend { lease_ms: None },
        Verdict::Release,
    ];
    let requests = [
        QueueRequest::Create(settings()),
        QueueRequest::Alter(settings()),
        QueueRequest::Describe,
        QueueRequest::Drop,
        QueueRequest::List,
        QueueRequest::Receive { max: 300, wait_ms: 20_000 },
        QueueRequest::Settle(verdicts.into_iter().map(|verdict| (receipt(), verdict)).collect()),
        QueueRequest::DeadLetters { after: Some((3, 300)), limit: 300 },
        QueueRequest::RetryDead(vec![(3, 300)].into()),
        QueueRequest::DropDead(vec![(3, 300)].into()),
        QueueRequest::ReviveDead(vec![(3, 300)].into()),
        QueueRequest::Count,
        QueueRequest::Rewind { to_ms: 70_000 },
        QueueRequest::Alter(vec![QueueSetting::RetryForMs(70_000)].into()),
    ];
    requests.map(|request| Request::Queue {
        keyspace: "orders".into(),
        queue: "shipping".into(),
        request,
    })
}

pub(crate) fn responses() -> [Response; 10] {
    let settings = || QueueSettings::default().to_list().into();
    let key = || b"order/7".to_vec().into();
    let version = Version {
        stamp: Stamp::ZERO.into(),
        request: RequestId::default(),
        action: Action::Put,
        attributes: WireAttributes::default(),
        payload: b"paid".to_vec().into(),
    };
    let event = LogEvent { offset: 70_000, key: key(), version, marks: Marks::NONE.into() };
    let letter = DeadJob {
        partition: 3,
        offset: 300,
        key: key(),
        stamp: Stamp::ZERO.into(),
        attempts: 5,
        error: "no".into(),
        died_ms: 70_000,
    };
    let progress = QueueProgress { oldest_ms: Some(300), ..QueueProgress::default() };
    let responses = [
        QueueResponse::Missing,
        QueueResponse::Settings(settings()),
        QueueResponse::Described { settings: settings(), partitions: vec![progress].into() },
        QueueResponse::Queues(vec![("orders".into(), "shipping".into())].into()),
        QueueResponse::Jobs {
            jobs: vec![LeasedJob { receipt: receipt(), event: event.clone() }].into(),
            lease_ms: 30_000,
        },
        QueueResponse::Settled(vec![true, false].into()),
        QueueResponse::DeadLetters { letters: vec![letter].into(), next: Some((3, 300)) },
        QueueResponse::Changed(300),
        QueueResponse::LoneJob { job: LeasedJob { receipt: receipt(), event }, lease_ms: 30_000 },
        QueueResponse::DescribedInFull {
            settings: settings(),
            partitions: vec![progress].into(),
            gaps: vec![QueueGaps { missed: 300, log_losses: 1 }].into(),
            filter: crate::selections::filter().into(),
        },
    ];
    responses.map(Response::Queue)
}
