//! Consumer groups.

use starling_clock::NodeId;
use starling_sim::Script;
use starling_sim::plan::FaultKind;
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

#[test]
fn a_node_that_has_missed_the_first_group_does_not_deny_its_offsets() {
    let mut world = Script::new(32, 3);
    let of_group = |request| Request::Group { group: "readers".into(), request };
    let none = Response::Group(GroupResponse::Offsets(List::default()));
    let early =
        [(); 3].map(|()| world.send(3, world.header(5000), of_group(GroupRequest::Offsets)));
    assert!(early.into_iter().all(|asked| world.wait(asked) == none));
    assert!(world.core(3).keyspaces().get("_groups").is_none(), "asking creates nothing");

    let (pause, news) = (world.begin(FaultKind::Pause(NodeId(3))), world.stall(|_, to, _| to == 3));
    world.run_ms(NOTICED_MS);
    let offset =
        GroupOffset { keyspace: "default".into(), id: 0, partition: 0, offset: 7, note: "".into() };
    let commit = of_group(GroupRequest::Commit { member: None, offsets: List(vec![offset]) });
    let done = Response::Group(GroupResponse::Done);
    assert!([1, 2].into_iter().any(|node| world.ask(node, commit.clone()) == done));
    let asked = world.send(3, world.header(5000), of_group(GroupRequest::Offsets));
    world.end(pause);
    world.run_ms(20);
    world.deliver(news);
    assert_ne!(world.wait(asked), none);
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
