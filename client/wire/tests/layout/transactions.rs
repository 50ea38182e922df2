//! Samples of a transaction, and of its answers.

use starling_clock::Stamp;
use starling_wire::{
    Action, Cursor, Level, NewEvent, PastScan, Rejected, RejectionReason, Request, RequestId,
    Response, ScanOrder, StepCondition, StepOperation, StepOutcome, StepRefusal, TransactionStep,
    UpdateRequest, Version, WireAttributes,
};

pub(crate) fn requests() -> [Request; 1] {
    let attributes = WireAttributes::default;
    let event = NewEvent {
        action: Action::Put,
        attributes: attributes(),
        payload: b"paid".to_vec().into(),
    };
    let update =
        UpdateRequest { steps: Vec::new().into(), attributes: attributes(), version: None };
    let steps = [
        (StepCondition::Any, StepOperation::Read),
        (StepCondition::Absent, StepOperation::Write(vec![event].into())),
        (StepCondition::Present, StepOperation::Update(update)),
        (StepCondition::Version(Stamp::ZERO.into()), StepOperation::Check),
        (StepCondition::Revision(300), StepOperation::Check),
    ];
    let step = |(condition, operation)| TransactionStep {
        keyspace: "orders".into(),
        key: b"order/7".to_vec().into(),
        condition,
        operation,
    };
    [Request::Transaction { steps: steps.into_iter().map(step).collect() }]
}

pub(crate) fn requests_of_protocol_5() -> [Request; 3] {
    let [Request::Transaction { steps }] = requests() else { unreachable!() };
    let scan = |order| Request::ScanAt {
        keyspace: "orders".into(),
        scan: PastScan {
            at: Stamp::ZERO.into(),
            prefix: b"order/".to_vec().into(),
            order,
            limit: 300,
            deletes: true,
            level: Some(Level::Quorum),
        },
    };
    let key = || b"order/7".to_vec().into();
    [
        Request::LabeledTransaction { steps, label: RequestId { client: 300, sequence: 2 } },
        scan(ScanOrder::ByPartition(Some(Cursor { partition: 3, after: Some(key()) }))),
        scan(ScanOrder::ByKey { from: key(), before: Some(key()), descending: true }),
    ]
}

pub(crate) fn responses() -> [Response; 3] {
    let stamp = Stamp::ZERO.into();
    let version = Version {
        stamp,
        request: RequestId::default(),
        action: Action::Put,
        attributes: WireAttributes::default(),
        payload: b"paid".to_vec().into(),
    };
    let steps = vec![
        StepOutcome::Checked { newest: Some(stamp) },
        StepOutcome::Read(Some(version)),
        StepOutcome::Written { stamp, revision: Some(300), value: Some(b"{}".to_vec().into()) },
        StepOutcome::NotKept,
    ];
    let rejected = Rejected { reason: RejectionReason::BelowMinimum, step: Some(1) };
    [
        Response::Transacted { steps: steps.into() },
        Response::TransactionRefused {
            step: 2,
            reason: StepRefusal::Conflict { newest: Some(stamp) },
        },
        Response::TransactionRefused { step: 3, reason: StepRefusal::Rejected(rejected) },
    ]
}
