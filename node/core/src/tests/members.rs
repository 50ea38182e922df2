//! Every subsystem follows the epoch that the core installs.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_wire::codec::List;
use starling_wire::{ErrorCode, Request, Response, RingEdit};

use super::rig::{Rig, START_MS, code_of, get, put};
use crate::base::limits::Limits;
use crate::keyspaces::{Change, Keyspaces, RingChange, Step};
use crate::peer::{PeerMessage, ReadAnswer, ReadQuery, RingMessage, WriteOutcome};
use crate::topology::ring::{Member, Ring};
use crate::{Output, agreement};

const DECIDED: Stamp = Stamp::new(HybridTime::new(START_MS, 0), NodeId(2));

/// The value after the founding of the ring and these changes.
fn after(rig: &Rig, changes: &[RingChange]) -> Keyspaces {
    let mut value = rig.core.keyspaces().clone();
    if value.ring().is_none() {
        value.found(agreement::first_ring(&rig.core.kernel, DECIDED));
    }
    for change in changes {
        value.apply(&Change::Ring(change.clone()), DECIDED, 3).unwrap();
    }
    value
}

fn tell(rig: &mut Rig, value: &Keyspaces) {
    rig.say(
        2,
        PeerMessage::Ring(RingMessage::Value {
            stamp: DECIDED.into(),
            value: value.encode().into(),
        }),
    );
}

fn install(rig: &mut Rig, changes: &[RingChange]) {
    let value = after(rig, changes);
    tell(rig, &value);
}

fn join(node: u64) -> RingChange {
    let address = format!("node-{node}.test:4000");
    RingChange::Join(
        NodeId(node),
        Member { address, zone: String::new(), weight: 1, is_leaving: false },
    )
}

fn edit(edit: RingEdit) -> RingChange {
    RingChange::Edit { edit, deaths: None }
}

fn replace(old: u64, new: u64, dead: bool) -> RingChange {
    edit(RingEdit::Replace { old: NodeId(old).into(), new: NodeId(new).into(), dead })
}

fn step(rig: &Rig, step: Step) -> RingChange {
    let keyspaces = rig.core.keyspaces();
    RingChange::Step { step, epoch: keyspaces.epoch(), keyspaces: keyspaces.digest(), disks: 0 }
}

fn ask_digests(rig: &mut Rig, from: u64, epoch: u64) {
    let query = ReadQuery::Digests { first: 0, last: 15 };
    rig.say(from, PeerMessage::Read { op: 5, epoch, disks: None, query });
}

fn answers(rig: &mut Rig, to: u64) -> Vec<ReadAnswer> {
    let answer = |message| {
        if let PeerMessage::ReadDone { answer, .. } = message { Some(answer) } else { None }
    };
    rig.messages(to).into_iter().filter_map(answer).collect()
}

/// The op of each write that was sent to a node.
fn writes(rig: &mut Rig, to: u64) -> Vec<u64> {
    let op = |message| if let PeerMessage::Write { op, .. } = message { Some(op) } else { None };
    rig.messages(to).into_iter().filter_map(op).collect()
}

#[test]
fn the_members_of_an_installed_epoch_are_dialled_and_served() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    ask_digests(&mut rig, 4, 1);
    assert_eq!(answers(&mut rig, 4), [ReadAnswer::NotHome]);

    install(&mut rig, &[join(4), join(5), replace(3, 4, true)]);
    let epoch = rig.core.cluster().epoch().number();
    rig.outputs.clear();
    assert!(rig.core.knows_all_keyspaces(), "spares do not count");
    rig.pass(20_000);
    let dialled = |node| {
        let is_it =
            |it: &Output| matches!(it, Output::Dial { peer, .. } if *peer == Some(NodeId(node)));
        rig.outputs.iter().any(is_it)
    };
    assert_eq!([3, 4, 5].map(dialled), [false, true, true]);
    ask_digests(&mut rig, 4, epoch);
    assert_eq!(answers(&mut rig, 4), [ReadAnswer::Digests(List::default())]);
    ask_digests(&mut rig, 3, epoch);
    assert_eq!(answers(&mut rig, 3), [ReadAnswer::NotHome], "it is dead");
}

#[test]
fn a_request_of_an_earlier_epoch_gets_the_ring_and_one_of_a_later_epoch_waits() {
    let mut rig = Rig::new(3, Limits::default());
    ask_digests(&mut rig, 3, 2);
    assert_eq!(rig.messages(3), [PeerMessage::Ring(RingMessage::Epoch(1))]);
    rig.hold = true;
    install(&mut rig, &[]);
    assert_eq!(rig.core.cluster().epoch().number(), 1, "it is not on disk yet");
    rig.hold = false;
    rig.run();
    assert_eq!(answers(&mut rig, 3), [ReadAnswer::Digests(List::default())]);

    ask_digests(&mut rig, 3, 1);
    assert!(matches!(rig.messages(3)[..], [PeerMessage::Ring(RingMessage::Value { .. })]));
    assert_eq!(rig.restart_alone().core.cluster().epoch().number(), 2);
}

#[test]
fn a_write_in_flight_needs_both_sides_of_a_joint_epoch_and_forgets_its_acks() {
    let mut rig = Rig::new(3, Limits::default());
    (2..=3).for_each(|node| rig.connect(node));
    install(&mut rig, &[join(4), join(5), replace(2, 4, false), replace(3, 5, false)]);
    (4..=5).for_each(|node| rig.connect(node));
    let id = rig.send(rig.header(), put("key", "value"));
    let before = writes(&mut rig, 2);
    assert_eq!(writes(&mut rig, 4), [0_u64; 0], "a learner gets no writes");

    let joint = step(&rig, Step::BeginJoint);
    install(&mut rig, &[joint]);
    rig.written(2, before[0], WriteOutcome::Applied);
    let (old, new) = (writes(&mut rig, 2), writes(&mut rig, 4));
    rig.written(4, new[0], WriteOutcome::Applied);
    assert_eq!(rig.answer(id), None);
    rig.written(2, old[0], WriteOutcome::Duplicate);
    assert!(matches!(rig.answer(id), Some(Response::Written { acks: 3, .. })));
}

#[test]
fn a_node_that_is_declared_dead_only_tells_where_the_others_are() {
    let mut rig = Rig::new(4, Limits::default());
    install(
        &mut rig,
        &[edit(RingEdit::Remove { nodes: vec![NodeId(1).into()].into(), dead: true })],
    );
    assert!(rig.outputs.iter().any(|it| matches!(it, Output::Removed { is_dead: true })));
    assert_eq!(code_of(rig.ask(get("key"))), ErrorCode::NotReady);
    assert!(matches!(rig.ask(Request::Topology { tables: true }), Response::Topology(_)));
}

#[test]
fn a_node_that_has_founded_its_own_cluster_does_not_take_the_ring_of_another() {
    let mut rig = Rig::new(1, Limits::default());
    let mut other = rig.core.keyspaces().clone();
    other.found(Ring::found(rig.core.cluster().epoch(), |_| "there:1".into(), DECIDED));
    tell(&mut rig, &other);
    assert!(rig.outputs.iter().any(|it| matches!(it, Output::Foreign { peer: NodeId(2) })));
    assert_eq!(rig.core.cluster().epoch().number(), 1);
}
