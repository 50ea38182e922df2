//! The status and the health of a node, and the requirement of logins.

use starling_clock::NodeId;
use starling_wire::{NodeHealth, Request, Response};

use super::rig::{Rig, put};
use crate::base::limits::Limits;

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
    assert!(stalled.stalled.contains(&NodeId(1)) && 0 < stalled.status_overdue_ms, "{stalled:?}");
    let held = rig.held.len();
    assert!(matches!(rig.ask(Request::Status), Response::Status(_)));
    assert_eq!(rig.held.len(), held, "no more requests pile up in front of the disk");

    rig.hold = false;
    rig.run();
    assert_eq!(health(&mut rig).status_overdue_ms, 0);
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
