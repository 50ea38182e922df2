//! Consumer groups.

use starling_sim::Script;
use starling_wire::codec::{Blob, List, Text};
use starling_wire::{
    ErrorCode, GroupOffset, GroupProtocol, GroupRequest, GroupResponse, Request, Response,
};

use crate::support::{NOTICED_MS, code};

#[test]
fn a_group_that_commits_after_it_was_deleted_keeps_its_offsets() {
    let mut world = Script::new(31, 1);
    let ask = |world: &mut Script, request| {
        let answer = world.ask(1, Request::Group { group: "readers".into(), request });
        world.run_ms(200);
        answer
    };
    let offset =
        GroupOffset { keyspace: "default".into(), id: 0, partition: 0, offset: 7, note: "".into() };
    let offsets = || List(vec![offset.clone()]);
    let commit = || GroupRequest::Commit { member: None, offsets: offsets() };
    for request in [commit(), GroupRequest::Delete, commit()] {
        assert_eq!(ask(&mut world, request), Response::Group(GroupResponse::Done));
    }
    world.crash(1);
    world.start(1);
    world.run_ms(NOTICED_MS);
    let kept = Response::Group(GroupResponse::Offsets(offsets()));
    assert_eq!(ask(&mut world, GroupRequest::Offsets), kept);
}

/// Matching them took half a minute of the node's only thread.
#[test]
fn a_member_with_thousands_of_protocols_is_refused() {
    let protocol = |n: u32| GroupProtocol { name: Text(n.to_string()), metadata: Blob::default() };
    let request = GroupRequest::Join {
        member: Text::default(),
        instance: None,
        client: Text::default(),
        kind: "consumer".into(),
        protocols: (0..60_000).map(protocol).collect(),
        session_ms: 1000,
        rebalance_ms: 1000,
    };
    let answer = Script::new(33, 1).ask(1, Request::Group { group: "readers".into(), request });
    assert_eq!(code(answer), ErrorCode::OutOfBounds);
}
