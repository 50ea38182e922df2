//! What peers may request, and how hostile ones are answered.

use proptest::prelude::*;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{Action, Event, KeyspaceId, RequestId};
use starling_wire::codec::{Blob, List};

use super::rig::*;
use crate::base::limits::{Limits, PEER_EVENTS_MAX};
use crate::keyspaces::{Change, Keyspaces};
use crate::peer::{MemberDisk, PeerMessage, ReadAnswer, ReadQuery, WriteOutcome, encode_event};
use crate::{Input, Output};

fn event(rig: &Rig, key: &str, ms: u64) -> Event {
    Event {
        partition: rig.place("default", key.as_bytes()),
        keyspace: KeyspaceId::of("default", Stamp::ZERO),
        key: blob(key).0,
        stamp: Stamp::new(HybridTime::new(START_MS + ms, 0), NodeId(2)),
        request: RequestId { client: 5, sequence: ms },
        repeated: false,
        action: Action::Put,
        attributes: Vec::new().into(),
        payload: blob("v").0,
    }
}

fn write(epoch: u64, direct: bool, events: Vec<Blob>) -> PeerMessage {
    let (disks, again, events) = (direct.then(|| disks(3).digest()), false, List(events));
    PeerMessage::Write { op: 77, epoch, disks, direct, again, provenance: 1, sync: true, events }
}

fn outcomes(rig: &mut Rig, message: PeerMessage) -> Vec<WriteOutcome> {
    rig.say(2, message);
    match &rig.messages(2)[..] {
        [PeerMessage::Written { op: 77, outcomes }] => outcomes.0.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_event_of_a_message_is_checked_by_itself() {
    let mut rig = Rig::new(3, Limits { payload_size_max: 10, ..Limits::default() });
    rig.connect(2);
    let good = event(&rig, "good", 1);
    let elsewhere = Event { partition: (good.partition + 1) % 16, ..good.clone() };
    let large = Event { payload: vec![0; 11].into(), ..event(&rig, "large", 2) };
    let ahead = event(&rig, "ahead", 60_000);
    let newest = event(&rig, "good", 3);
    let before = rig.core.clock_last();
    let events = [&newest, &elsewhere, &large, &ahead, &good].map(encode_event);
    let mut events = Vec::from(events);
    events.push(Blob(vec![1, 2, 3].into()));
    let said = outcomes(&mut rig, write(1, true, events));
    let expected = [
        WriteOutcome::Applied,
        WriteOutcome::Invalid,
        WriteOutcome::Invalid,
        WriteOutcome::Skewed,
        WriteOutcome::Superseded(newest.stamp.into()),
        WriteOutcome::Invalid,
    ];
    assert_eq!(said, expected);
    assert!(before < rig.core.clock_last() && rig.core.clock_last() < ahead.stamp.time);
    // A copy is accepted although it is superseded, but not if it is from the future.
    let said = outcomes(&mut rig, write(1, false, vec![encode_event(&ahead), encode_event(&good)]));
    assert_eq!(said, [WriteOutcome::Skewed, WriteOutcome::Older]);
    let said = outcomes(&mut rig, write(1, false, vec![encode_event(&good)]));
    assert_eq!(said, [WriteOutcome::Duplicate]);
}

#[test]
fn messages_out_of_bounds_are_refused() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    let good = encode_event(&event(&rig, "good", 1));
    let epoch = outcomes(&mut rig, write(0, true, vec![good.clone()]));
    assert_eq!(epoch, [WriteOutcome::NotHome], "no ring ever had it");
    let many = outcomes(&mut rig, write(1, true, vec![good.clone(); PEER_EVENTS_MAX + 1]));
    assert_eq!(many.len(), PEER_EVENTS_MAX);
    assert!(many.iter().all(|outcome| *outcome == WriteOutcome::Invalid));
    // A node that is not a member is told so.
    rig.say(9, write(1, true, vec![good]));
    let messages = rig.messages(9);
    let [PeerMessage::Written { outcomes, .. }] = &messages[..] else { panic!("{messages:?}") };
    assert_eq!(**outcomes, [WriteOutcome::NotHome]);
    for (query, epoch, expected) in [
        (ReadQuery::Digests { first: 0, last: 16 }, 1, ReadAnswer::Invalid),
        (ReadQuery::Digests { first: 1, last: 0 }, 1, ReadAnswer::Invalid),
        (ReadQuery::Digests { first: 0, last: 15 }, 0, ReadAnswer::NotHome),
        (ReadQuery::Digests { first: 0, last: 15 }, 1, ReadAnswer::Digests(List(vec![]))),
    ] {
        rig.say(2, PeerMessage::Read { op: 5, epoch, disks: None, query });
        assert_eq!(rig.messages(2), [PeerMessage::ReadDone { op: 5, answer: expected }]);
    }
    assert_eq!(rig.core.operations(), 1, "anti-entropy alone stays");
}

#[test]
fn a_peer_is_served_so_many_requests_at_a_time() {
    let mut rig = Rig::new(3, Limits { served_per_peer_max: 1, ..Limits::default() });
    rig.connect(2);
    rig.hold = true;
    let good = encode_event(&event(&rig, "good", 1));
    rig.say(2, write(1, true, vec![good.clone()]));
    assert_eq!(outcomes(&mut rig, write(1, true, vec![good])), [WriteOutcome::Overloaded]);
    rig.hold = false;
    rig.run();
    let done = List(vec![WriteOutcome::Applied]);
    assert_eq!(rig.messages(2), [PeerMessage::Written { op: 77, outcomes: done }]);
}

fn creation(name: &str) -> Change {
    Change::Create(settings(name, 3).into())
}

#[test]
fn votes_and_keyspaces_are_answered_once_they_are_on_disk() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    let stamp = |ms| Stamp::new(HybridTime::new(ms, 0), NodeId(2));
    // One after the other, like ballots.
    let mut made = Keyspaces::new(3);
    let mut make = |name: &str, ms| {
        made.apply(&creation(name), stamp(ms), 3).unwrap();
        Blob(made.encode().into())
    };
    let (orders, early) = (make("orders", START_MS), make("early", START_MS + 60_000));
    let propose = |op, ms, value| PeerMessage::Propose {
        op,
        ballot: stamp(ms).into(),
        known: Stamp::ZERO.into(),
        disks: disks(3).digest(),
        value,
    };
    let voted = |op, value| {
        let stamp = stamp(START_MS).into();
        PeerMessage::Voted { op, promised: stamp, accepted: stamp, value }
    };
    rig.hold = true;
    rig.say(2, propose(3, START_MS, Some(orders.clone())));
    assert_eq!(rig.messages(2), []);
    rig.hold = false;
    rig.run();
    assert_eq!(rig.messages(2), [voted(3, None)]);
    assert!(rig.core.keyspaces().get("orders").is_none(), "one vote decides nothing");
    // A proposer with a smaller ballot learns of the greater one and its value.
    rig.say(2, propose(4, START_MS - 1, None));
    assert_eq!(rig.messages(2), [voted(4, Some(orders.clone()))]);

    let keyspaces = |op, ms, value| PeerMessage::Keyspaces {
        op,
        stamp: stamp(ms).into(),
        disks: disks(3).digest(),
        value,
    };
    rig.hold = true;
    rig.say(2, keyspaces(5, START_MS, orders.clone()));
    assert_eq!(rig.messages(2), []);
    rig.hold = false;
    rig.run();
    assert_eq!(rig.messages(2), [PeerMessage::KeyspacesKept { op: 5 }]);
    assert!(rig.core.keyspaces().get("orders").is_some());
    // Ballots from the future are neither accepted nor spread.
    let ahead = START_MS + 60_000;
    rig.say(2, propose(6, ahead, None));
    rig.say(2, keyspaces(7, ahead, early.clone()));
    assert_eq!(rig.messages(2), []);
    assert!(rig.core.keyspaces().get("early").is_none());
    rig.pass(59_600);
    rig.say(2, keyspaces(7, ahead, early.clone()));
    assert!(rig.messages(2).contains(&PeerMessage::KeyspacesKept { op: 7 }));
    // An invalid value gets no answer.
    for message in [propose(8, START_MS, Some(blob("x"))), keyspaces(8, START_MS, blob("x"))] {
        rig.say(2, message);
        assert_eq!(rig.messages(2), []);
    }
    assert_eq!(rig.core.counters().malformed, 2);
    let mut rig = rig.restart();
    assert!(rig.core.keyspaces().get("orders").is_some());
    rig.connect(2);
    rig.messages(2);
    rig.say(2, propose(9, START_MS - 1, None));
    let latest = stamp(ahead).into();
    let voted =
        PeerMessage::Voted { op: 9, promised: latest, accepted: latest, value: Some(early) };
    assert_eq!(rig.messages(2), [voted], "what stands is newer than what it voted for");
    // A proposer that counts the votes of a replaced disk gets none.
    let mut outdated = propose(10, START_MS - 1, None);
    if let PeerMessage::Propose { disks, .. } = &mut outdated {
        *disks += 1;
    }
    rig.say(2, outdated);
    assert_eq!(rig.messages(2), []);
}

#[test]
fn events_of_a_keyspace_that_is_not_known_are_refused_until_it_is() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    rig.outputs.clear();
    let mut unknown = event(&rig, "k", 1);
    unknown.keyspace = KeyspaceId(7);
    let write = write(1, false, vec![encode_event(&unknown)]);
    assert_eq!(outcomes(&mut rig, write), [WriteOutcome::NoKeyspace]);
    let is_push_pull = |output: &Output| matches!(output, Output::PushPull { to: NodeId(2), .. });
    assert!(rig.outputs.iter().any(is_push_pull), "it compares what both know");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// Whatever a peer sends, nothing panics and nothing stays in flight.
    #[test]
    fn hostile_peers_are_survived(
        blobs in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..90), 0..5),
        ops in prop::collection::vec(any::<u64>(), 1..5),
        small in 0..4_u64,
        direct in any::<bool>(),
        provenance in any::<u8>(),
    ) {
        let mut rig = Rig::new(3, Limits::default());
        rig.connect(2);
        let header = rig.header();
        rig.send(header, put("k", "v"));
        let blobs: Vec<Blob> = blobs.into_iter().map(Blob::from).collect();
        for op in ops.into_iter().chain([small << 16, small << 16 | 1, small << 16 | 2]) {
            let events = List(blobs.clone());
            let bytes = blobs.first().cloned().unwrap_or_default();
            let answers = [
                ReadAnswer::Events { events: events.clone(), more: true, horizon: None },
                ReadAnswer::Event { event: Some(bytes.clone()), cut: true, horizon: None },
                ReadAnswer::Digests(List(vec![(u32::MAX, 1, 1)])),
            ];
            let mut messages = vec![
                PeerMessage::Write {
                    op,
                    epoch: 1,
                    disks: direct.then(|| disks(3).digest()),
                    direct,
                    again: direct,
                    provenance,
                    sync: false,
                    events,
                },
                PeerMessage::Disks {
                    disks: List(vec![MemberDisk { node: small, generation: op, disk: op, stage: provenance, changes: 0 }]),
                    all: !direct,
                    answer: direct,
                },
                PeerMessage::Written { op, outcomes: List(vec![]) },
                PeerMessage::KeyspacesKept { op },
                PeerMessage::Keyspaces {
                    op,
                    stamp: Stamp::ZERO.into(),
                    disks: disks(3).digest(),
                    value: bytes.clone(),
                },
                PeerMessage::Propose {
                    op,
                    ballot: Stamp::MAX.into(),
                    known: Stamp::ZERO.into(),
                    disks: disks(3).digest(),
                    value: Some(bytes.clone()),
                },
                PeerMessage::Voted {
                    op,
                    promised: Stamp::MAX.into(),
                    accepted: Stamp::MAX.into(),
                    value: Some(bytes.clone()),
                },
            ];
            messages.extend(answers.map(|answer| PeerMessage::ReadDone { op, answer }));
            for message in messages {
                rig.say(2, message);
            }
            let bytes = bytes.0;
            let from = NodeId(2);
            rig.input(Input::Gossip { from, bytes: bytes.clone() });
            rig.input(Input::PushPull { from, exchange: op, bytes: bytes.clone() });
            rig.input(Input::PushPullAnswer { from, bytes });
        }
        rig.pass(5000);
        prop_assert_eq!(rig.core.in_flight(), 0);
    }
}
