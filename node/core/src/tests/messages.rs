//! A sample of every message between nodes. Releases have frozen their bytes: add samples, and
//! change none. No two fields of a sample are equal, so that none can swap places unnoticed.

#[path = "../../../../scripts/releases/frozen.rs"]
mod frozen;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{Action, Cut, Event, KeyspaceId, Marks, RequestId};
use starling_wire::KeyspaceSettings;
use starling_wire::codec::{self, Blob, List, WireStamp, bincode::Encode};

use crate::keyspaces::{Change, Keyspaces};
use crate::peer::WireExpected;
use crate::peer::encode_event;
use crate::peer::logs::{LogQuery, LogReply};
use crate::peer::{
    ConditionAnswer, Duty, DutyProgress, GetAcross, Hello, KeyRange, MemberDisk, MemberReport,
    PeerMessage, RangeAcross, ReadAnswer, ReadQuery, RingMessage, WriteOutcome,
};
use crate::topology::format::NodeFormats;

type Samples = Vec<(&'static str, Vec<u8>)>;

fn encoded(message: &impl Encode) -> Vec<u8> {
    let mut bytes = Vec::new();
    codec::encode(message, &mut bytes);
    bytes
}

/// Samples of an enum, each under the expression that makes it, so that no two variants can swap
/// their numbers.
macro_rules! samples {
    ($kind:ident: $($variant:ident $(($($item:expr),*))? $({ $($field:tt)* })?),* $(,)?) => {
        vec![$((
            concat!(stringify!($kind), "::", stringify!($variant)),
            encoded(&$kind::$variant $(($($item),*))? $({ $($field)* })?),
        )),*]
    };
}

fn stamp(ms: u64) -> WireStamp {
    WireStamp(Stamp::new(HybridTime::new(ms, 1), NodeId(300)))
}

fn list<T>(item: T) -> List<T> {
    vec![item].into()
}

fn key() -> Blob {
    b"order/7".to_vec().into()
}

fn plain_event() -> Event {
    Event {
        partition: 3,
        keyspace: KeyspaceId(4),
        key: key().0,
        stamp: stamp(5).0,
        request: RequestId { client: 6, sequence: 7 },
        repeated: true,
        action: Action::Put,
        attributes: Bytes::from_static(b"\0\x01\0a\x02\0b"),
        payload: Bytes::from_static(b"paid"),
    }
}

fn event() -> Blob {
    encode_event(&plain_event())
}

fn cut() -> Blob {
    let events = vec![(stamp(2).0, Marks::LATE.with(Marks::HIDDEN)), (stamp(5).0, Marks::NONE)];
    let mut bytes = Vec::new();
    Cut { up_to: stamp(9).0, events, conditional: vec![plain_event()] }.encode(&mut bytes);
    bytes.into()
}

fn keyspaces() -> Blob {
    let settings = KeyspaceSettings {
        name: "orders".into(),
        replication: 2,
        partitions: 8,
        history_versions_max: Some(5),
        history_age_ms_max: Some(6),
        log_retention: starling_wire::LogRetention::AgeMs(7),
        log_bytes: Some(1 << 30),
        ..KeyspaceSettings::default()
    };
    let mut keyspaces = Keyspaces::new(3);
    keyspaces.apply(&Change::Create(settings.into()), stamp(5).0, 3).unwrap();
    keyspaces.encode().into()
}

fn messages() -> Samples {
    let disks = || list(MemberDisk { node: 2, generation: 3, disk: 4, stage: 1, changes: 300 });
    let (op, epoch) = (70_000, 9);
    let write = |direct, again, sync| {
        let (disks, provenance, events) = (Some(3), 4, list(event()));
        encoded(&PeerMessage::Write { op, epoch, disks, direct, again, provenance, sync, events })
    };
    let mut samples = samples![PeerMessage:
        Written { op, outcomes: list(WriteOutcome::Older) },
        Read { op, epoch, disks: Some(3), query: ReadQuery::Digests { first: 4, last: 5 } },
        ReadDone { op, answer: ReadAnswer::NotHome },
        Propose { op, ballot: stamp(2), known: stamp(3), disks: 4, value: Some(keyspaces()) },
        Voted { op, promised: stamp(2), accepted: stamp(3), value: None },
        Keyspaces { op, stamp: stamp(2), disks: 3, value: keyspaces() },
        KeyspacesKept { op },
        Disks { disks: disks(), all: true, answer: false },
        DisksKept { admitted: true, time: 5, keyspaces: stamp(6), disks: disks() },
        Logs {
            op, epoch, disks: 3, awaited: true, copies: list(event()),
            requests: list(LogQuery::Floors)
        },
        LogsDone { op, awaited: true, answers: list(LogReply::Accepted) },
        Judge {
            op, epoch, event: event(), expected: Some(stamp(2)), seen: 3, until: 4, timeout_ms: 5
        },
        Judged { op, answer: ConditionAnswer::Unknown },
        Time { wall_ms: 2, time_ms: 3, age_ms: 4 },
        Formats(NodeFormats { allowed: 5, directory: 4, cluster: 3 }),
        Append {
            op, epoch, events: list(event()), expected: list(WireExpected::Revision(6)),
            is_atomic: true, seen: 3, until: 4, timeout_ms: 5
        },
        Times { wall_ms: 2, time_ms: 3, age_ms: 4, ttl_ms: 5 },
    ];
    samples.extend([
        ("PeerMessage::Write/direct", write(true, false, false)),
        ("PeerMessage::Write/again", write(false, true, false)),
        ("PeerMessage::Write/sync", write(false, false, true)),
    ]);
    let cluster = "orders".into();
    let hello = Hello { cluster, epoch, epoch_digest: u64::MAX, run: 2, disk: 3, age_ms: 4 };
    samples.push(("Hello", encoded(&hello)));
    samples
}

fn writes() -> Samples {
    let outcomes = samples![WriteOutcome:
        Applied, Older, Duplicate, Superseded(stamp(2)), Skewed, NotHome, NoKeyspace, Overloaded,
        Invalid, Full, Poisoned, OtherDisks, NewDisk, Closed(stamp(3)), Replaced, Late, BelowFloor,
    ];
    let answers = samples![ConditionAnswer:
        Written(stamp(2)), Conflict(Some(stamp(3))), Unknown, Refused,
        Appended { stamp: stamp(2), offset: Some(3), revision: Some(4) }, Reused,
        Repeated {
            stamp: stamp(2), offset: Some(3), revision: Some(4),
            variation: starling_wire::Variation { differs: true, places: List(vec![5, 0]) }
        },
    ];
    [outcomes, answers].concat()
}

fn reads() -> Samples {
    let (keyspace, horizon) = (u64::MAX, Some((stamp(2), stamp(3))));
    let queries = samples![ReadQuery:
        Get { keyspace, key: key(), at: stamp(2), payload_size_max: 300 },
        Versions { keyspace, key: key(), from: stamp(2), to: stamp(3), descending: true, limit: 4 },
        Scan {
            first: 2, last: 3, step: 4, keyspace, prefix: b"or".to_vec().into(), after: Some(key()),
            rows: 5, all_deletes: true
        },
        Digests { first: 2, last: 3 },
        PartitionEvents {
            partition: 2, after: Some((keyspace, key(), stamp(3))), limit: 4, ids_only: true
        },
        KeyspaceDigests { partition: 2, up_to: stamp(3) },
        Attempt { keyspace, key: key(), client: 2, sequence: 3 },
        Reached { keyspace, client: 2, next: 3, since: stamp(4) },
        GetAcross(Box::new(GetAcross {
            keyspace, partitions: list(2), key: key(), at: stamp(3), payload_size_max: 300
        })),
        RangeAcross(Box::new(RangeAcross {
            keyspace, partitions: list(2), keys: KeyRange::after(key().0, None), rows: 3, bytes: 4,
            all_deletes: true
        })),
        AttemptIn { partition: 2, keyspace, key: key(), client: 3, sequence: 4 },
    ];
    let answers = samples![ReadAnswer:
        Event { event: Some(event()), cut: false, horizon },
        Events { events: list(event()), more: false, horizon },
        Scanned { events: list(event()), covered: Some((2, key())) },
        Digests(list((2, 3, 4))),
        KeyspaceDigests(list((2, 3, 4, 5))),
        NotHome, Overloaded, Damaged, Invalid, OtherDisks, Incomplete, Reached(2),
        RangedAcross { events: list(event()), covered: Some(key()), logged: list(stamp(2)) },
    ];
    [queries, answers].concat()
}

fn ring() -> Samples {
    let (op, epoch, node) = (300, 9, NodeId(2).into());
    let duty = Duty::Drain(stamp(2));
    let progress =
        DutyProgress { left: 3, keyspaces: 4, disks: 5, fence: stamp(6), is_strained: true };
    let report = Box::new(MemberReport {
        epoch,
        reachable: list(node),
        free_bytes: 3,
        sizes: list((4, 5, 6)),
        learning: list((7, 8)),
        bytes_per_second: 10,
        delay: "why".into(),
    });
    let disks = list(MemberDisk { node: 2, generation: 3, disk: 4, stage: 1, changes: 6 });
    let messages = samples![RingMessage:
        Epoch(epoch),
        Value { stamp: stamp(2), value: keyspaces() },
        Propose { op, epoch, ballot: stamp(2), known: stamp(3), disks: 4, value: Some(keyspaces()) },
        DisksKept {
            epoch, admitted: true, time: 5, keyspaces: stamp(6), disks, vote: (stamp(8), stamp(7), key())
        },
        Poll { epoch, duty, is_strained: true },
        Polled { epoch, duty, progress },
        Inquire { op },
        Inquired { op, report },
        Freeze { op },
        Excuse(list(node)),
    ];
    let duties = samples![Duty: Copy, Fence, Drain(stamp(2)), CatchUp(stamp(2)), Leave];
    [samples![PeerMessage: Ring(RingMessage::Epoch(epoch))], messages, duties].concat()
}

fn logs() -> Samples {
    let (log, ballot, position) = ((u64::MAX, 300), (2, 3), (4, (5, 6), 7, stamp(8)));
    let floors = || list((2, stamp(4), stamp(3)));
    let queries = samples![LogQuery:
        Join { log, ballot, decided: (4, (5, 6)) },
        Accept { log, ballot, number: 4, cut: cut() },
        Decide { log, number: 4, ballot },
        Events { log, stamps: cut() },
        Newest { log, keys: list(key()) },
        Read { log, from: 2 },
        Advance { log, number: 2 },
        Hinted { up_to: stamp(2), keyspaces: stamp(3) },
        Settle { up_to: stamp(2), partitions: list(3) },
        Floors,
        Raise(floors()),
        Restore { log, first: 2, events: list((key(), 1)), end: Some(stamp(2)) },
    ];
    let replies = samples![LogReply:
        Refused,
        Report { position, promised: ballot, accepted: Some(((9, 10), cut())), pending: cut() },
        Newer(ballot),
        Accepted,
        Lacks(cut()),
        Newest(list(Some(stamp(2)))),
        At(position),
        Events(list(event())),
        Page { first: 2, events: list((event(), 3)), end: Some((position, cut())), is_voter: true },
        Hinted(list(2)),
        Settled { partitions: list(2), logs: list((log, position)) },
        Floors(floors()),
    ];
    [queries, replies].concat()
}

#[test]
fn messages_are_sent_as_every_release_sent_them() {
    frozen::check("peer", &[messages(), writes(), reads(), logs(), ring()].concat());
}
