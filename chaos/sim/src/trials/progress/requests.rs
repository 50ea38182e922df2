//! [`Kind`]: the kinds of requests whose progress is checked, and the keyspaces that they use.

use std::ops::Range;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_core::producers::{Batch, Record};
use starling_storage::batch::{Head, NewRecord, Writer};
use starling_wire::codec::Blob;
use starling_wire::{
    Action, Condition, EraseRequest, Expectation, JobReceipt, KeyspaceSetting, KeyspaceSettings,
    Layout, Level, LogFrom, LogRequest, Operator, QueueRequest, QueueSetting, Request, Response,
    StepCondition, StepOperation, Topic, TransactionStep, UpdateRequest, UpdateStep, Verdict,
    WireAttributes,
};

use crate::Script;
use crate::clients::wire;
use crate::history::Command;

const KEYSPACE: &str = "orders";
const TOPIC: &str = "clicks";
const ACCOUNTS: &str = "accounts";
const QUEUE: &str = "shipping";
const PARTITIONS: u32 = 4;
/// Few keys, so that reads meet writes in flight, and have to repair replicas.
const KEYS: u32 = 8;
/// Transactions meet now and then, but rarely queue up: G26 does not bound their turns.
const ACCOUNT_KEYS: u32 = 64;
const GROUPS: u32 = 4;
/// A read gets a value of this size from only one replica.
const LARGE_BYTES: usize = 600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Put,
    PutAtOne,
    LargePut,
    Get,
    LargeGet,
    History,
    Scan,
    Conditional,
    Append,
    Update,
    Produce,
    /// Reading a log up to the present, which needs every earlier write to be in a cut.
    Consume,
    Commit,
    Erase,
    Alter,
    /// A transaction that updates two accounts.
    Transfer,
    /// A transaction that reads four accounts.
    Audit,
    /// A request for jobs of a queue. The client then acknowledges those that it gets.
    Jobs,
}

/// What a client sends.
pub(super) enum Message {
    Request(Request),
    Batch(Batch),
    Subscription(LogRequest),
}

impl Kind {
    pub(super) const ALL: [Self; 18] = [
        Self::Put,
        Self::PutAtOne,
        Self::LargePut,
        Self::Get,
        Self::LargeGet,
        Self::History,
        Self::Scan,
        Self::Conditional,
        Self::Append,
        Self::Update,
        Self::Produce,
        Self::Consume,
        Self::Commit,
        Self::Erase,
        Self::Alter,
        Self::Transfer,
        Self::Audit,
        Self::Jobs,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Put => "a put",
            Self::PutAtOne => "a put at ONE",
            Self::LargePut => "a large put",
            Self::Get => "a get",
            Self::LargeGet => "a large get",
            Self::History => "a history",
            Self::Scan => "a scan",
            Self::Conditional => "a conditional write",
            Self::Append => "an append",
            Self::Update => "an update",
            Self::Produce => "a producer's batch",
            Self::Consume => "a read of a log",
            Self::Commit => "a commit",
            Self::Erase => "an erasure",
            Self::Alter => "a change of a keyspace",
            Self::Transfer => "a transaction",
            Self::Audit => "a transaction that only reads",
            Self::Jobs => "a request for jobs",
        }
    }

    /// How long a client pauses between two requests, in milliseconds.
    pub(super) fn pause_ms(self) -> Range<u64> {
        match self {
            Self::Put | Self::Get => 5..60,
            // All clients of these compete for the same turn.
            Self::Alter | Self::Erase | Self::Audit => 300..1_500,
            _ => 50..300,
        }
    }
}

/// Creates the keyspaces, including that of the groups.
pub(super) fn prepare(script: &mut Script) {
    for (name, topic) in [(KEYSPACE, None), (ACCOUNTS, None), (TOPIC, Some(Topic::new(PARTITIONS)))]
    {
        let settings = KeyspaceSettings {
            name: name.into(),
            replication: 3,
            partitions: PARTITIONS,
            conditional_only: name == ACCOUNTS,
            ..KeyspaceSettings::default()
        };
        let layout = Layout { topic, separator: None };
        let answer = script.ask(1, Request::KeyspaceCreateWith { settings, layout });
        assert!(matches!(answer, Response::KeyspaceCreated { .. }), "{answer:?}");
    }
    script.ask(1, wire(KEYSPACE, &Command::Commit { group: 0, offset: 0 }));
    // In an ordered queue, a hand-out that is lost would hold up its key until the lease runs out.
    let created =
        script.ask(1, of_queue(QueueRequest::Create(vec![QueueSetting::Unordered(true)].into())));
    assert!(matches!(created, Response::Queue(_)), "{created:?}");
    script.run_ms(100);
}

fn of_queue(request: QueueRequest) -> Request {
    Request::Queue { keyspace: KEYSPACE.into(), queue: QUEUE.into(), request }
}

/// The request that acknowledges these jobs.
pub(super) fn acknowledgement(jobs: &[JobReceipt]) -> Request {
    of_queue(QueueRequest::Settle(jobs.iter().map(|job| (*job, Verdict::Done)).collect()))
}

/// A transaction with this operation on each of these accounts.
fn transaction(accounts: impl Iterator<Item = u32>, operation: &StepOperation) -> Request {
    let step = |account: u32| TransactionStep {
        keyspace: ACCOUNTS.into(),
        key: format!("account-{}", account % ACCOUNT_KEYS).into_bytes().into(),
        condition: StepCondition::Any,
        operation: operation.clone(),
    };
    Request::Transaction { steps: accounts.map(step).collect() }
}

/// The request of a kind with this number. All its attempts are the same.
pub(super) fn message(script: &Script, kind: Kind, number: u32) -> Message {
    let key = |prefix: &str| Bytes::from(format!("{prefix}-{}", number % KEYS));
    let level = Some(Level::Quorum);
    let put = |key, size, level, condition| Command::Write {
        key,
        action: Action::Put,
        payload: vec![b'v'; size].into(),
        level,
        durability: None,
        condition,
    };
    let command = match kind {
        Kind::Put => put(key("small"), 10, level, None),
        Kind::PutAtOne => put(key("single"), 10, Some(Level::One), None),
        Kind::LargePut => put(key("large"), LARGE_BYTES, level, None),
        Kind::Conditional => {
            put(format!("new-{number}").into(), 10, level, Some(Condition::Absent))
        }
        Kind::Get => Command::Get { key: key("small"), at: None, level },
        Kind::LargeGet => Command::Get { key: key("large"), at: None, level },
        Kind::History => {
            Command::Versions { key: key("stream"), from: Stamp::ZERO, limit: 50, level }
        }
        Kind::Scan => Command::Scan { prefix: "small".into(), after: None, limit: 20, level },
        Kind::Append => {
            let events = vec![(Action::Put, Bytes::from_static(b"event")); 2];
            Command::Append { key: key("stream"), expected: Expectation::Any, events }
        }
        Kind::Commit => Command::Commit { group: (number % GROUPS).into(), offset: number.into() },
        Kind::Update => {
            let key = Blob(key("counter"));
            return Message::Request(Request::Update {
                keyspace: KEYSPACE.into(),
                key,
                update: count(),
            });
        }
        Kind::Transfer => {
            let accounts = [number, number.wrapping_add(1)].into_iter();
            return Message::Request(transaction(accounts, &StepOperation::Update(count())));
        }
        Kind::Audit => {
            let accounts = (0..4).map(|it| number.wrapping_add(it));
            return Message::Request(transaction(accounts, &StepOperation::Read));
        }
        Kind::Jobs => {
            return Message::Request(of_queue(QueueRequest::Receive { max: 2, wait_ms: 300 }));
        }
        Kind::Produce => return Message::Batch(batch(script, number)),
        Kind::Consume => return Message::Subscription(read_of_log(script, number)),
        Kind::Erase => {
            let request = EraseRequest::Keys(vec![Blob(key("person"))].into());
            return Message::Request(Request::Erase { keyspace: KEYSPACE.into(), request });
        }
        Kind::Alter => {
            let settings = vec![KeyspaceSetting::HistoryVersionsMax(Some(number | 1))].into();
            return Message::Request(Request::KeyspaceAlter { name: "default".into(), settings });
        }
    };
    Message::Request(wire(KEYSPACE, &command))
}

fn count() -> UpdateRequest {
    let operand = b"1".to_vec().into();
    let steps = vec![UpdateStep { operator: Operator::Add, field: "n".into(), operand }].into();
    UpdateRequest { steps, attributes: WireAttributes::default(), version: None }
}

fn id_of(script: &Script, name: &str) -> starling_storage::KeyspaceId {
    let node = script.nodes().find(|&id| script.is_up(id)).expect("only one node fails");
    script.core(node).keyspaces().get(name).expect("it was created").id
}

fn batch(script: &Script, number: u32) -> Batch {
    let time_ms = script.wall_ms().cast_signed();
    let mut writer = Writer::new(0, time_ms);
    writer.push(NewRecord { offset: 0, time_ms, key: None, value: Some(b"click"), headers: &[] });
    let bytes = writer.finish();
    let head = Head::of(&bytes).expect("it was just written");
    Batch {
        keyspace: id_of(script, TOPIC),
        partition: Some(number % PARTITIONS),
        source: None,
        records: vec![Record::of_batch(u64::from(number) + 1, &head, bytes)],
        timeout_ms: 5_000,
    }
}

fn read_of_log(script: &Script, number: u32) -> LogRequest {
    let recently = Stamp::new(HybridTime::new(script.wall_ms() - 100, 0), NodeId(0));
    LogRequest {
        keyspace: id_of(script, KEYSPACE).0,
        partitions: vec![(number % PARTITIONS, LogFrom::Stamp(recently.into()))].into(),
        prefix: Blob::default(),
        action: None,
        hidden: false,
        watermarks: false,
        follow: false,
    }
}
