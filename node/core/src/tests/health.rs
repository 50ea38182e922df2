//! The status and the health of a node, and the requirement of logins.

use starling_clock::NodeId;
use starling_wire::{ErrorCode, Header, NodeHealth, Request, Response};

use super::rig::{Rig, put, settings};
use crate::Degradation;
use crate::base::limits::Limits;
use crate::runtime::health::Health;

fn health(rig: &mut Rig) -> NodeHealth {
    match rig.ask(Request::Health) {
        Response::Facts(facts) => NodeHealth::from_facts(facts),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_status_is_answered_while_the_disk_is_stalled() {
    let mut rig = Rig::new(1, Limits::default());
    let Response::Status(before) = rig.ask(Request::Status) else { panic!("no status") };
    assert_eq!(health(&mut rig), NodeHealth::default());

    rig.hold = true;
    rig.send(rig.header(), put("key", "value"));
    let id = rig.send(rig.header(), Request::Status);
    rig.pass(500);
    assert!(rig.answer(id).is_none(), "the disk may only be slow");
    rig.pass(2500);
    assert!(matches!(rig.answer(id), Some(Response::Status(it)) if it.storage == before.storage));
    let stalled = health(&mut rig);
    assert!(stalled.stalled.contains(&NodeId(1)) && stalled.status_overdue_ms > 0, "{stalled:?}");
    let held = rig.held.len();
    assert!(matches!(rig.ask(Request::Status), Response::Status(_)));
    assert_eq!(rig.held.len(), held, "no more requests pile up in front of the disk");

    rig.hold = false;
    rig.run();
    assert_eq!(health(&mut rig).status_overdue_ms, 0);
}

#[test]
fn a_node_with_a_stalled_disk_takes_a_duty_before_a_silent_one() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    let responsible = |rig: &Rig| rig.core.kernel.server_among([NodeId(2), NodeId(1)]);
    rig.hold = true;
    rig.send(rig.header(), put("key", "value"));
    rig.pass_with_pings(1500);
    assert_eq!(rig.core.health().degradation(NodeId(1)), Some(Degradation::Slow));
    assert_eq!(responsible(&rig), Some(NodeId(2)));
    rig.pass(700);
    assert!(rig.core.is_reachable(NodeId(2)), "gossip has not noticed anything yet");
    assert_eq!(responsible(&rig), Some(NodeId(1)));
}

#[test]
fn a_node_that_serves_no_clients_leaves_its_duties_to_others() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    for (is_closed, expected) in [(true, NodeId(2)), (false, NodeId(1))] {
        rig.core.set_closed(is_closed);
        rig.pass_with_pings(200);
        assert_eq!(rig.core.kernel.server_among([NodeId(1), NodeId(2)]), Some(expected));
    }
}

#[test]
fn a_node_that_is_cut_off_lets_no_change_of_a_keyspace_wait() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    let create = || Request::KeyspaceCreate { settings: settings("orders", 3) };
    let header = Header { timeout_ms: 10_000, ..rig.header() };
    let id = rig.send(header, create());
    rig.pass(300);
    assert_eq!(rig.answer(id), None);
    rig.pass(400);
    assert!(matches!(rig.answer(id), Some(Response::Error(_))));
    assert_eq!(rig.code(rig.header(), create()), ErrorCode::NotReady);
}

#[test]
fn the_requirement_of_logins_outlasts_a_restart() {
    let mut rig = Rig::new(1, Limits::default());
    for are_required in [true, false] {
        let id = rig.send(rig.header(), Request::RequireLogins(are_required));
        rig.pass(2000);
        assert_eq!(rig.answer(id), Some(Response::LoginsSet { nodes: 1 }));
        rig = rig.restart();
        assert_eq!(health(&mut rig).requires_logins, Some(are_required));
        // A node gives no stamps just after a restart.
        rig.pass(10_000);
    }
}
