//! Consumer groups.

use starling_clock::NodeId;
use starling_sim::Script;
use starling_sim::plan::FaultKind;
use starling_wire::codec::{self, Blob, List, Text};
use starling_wire::{
    ErrorCode, GroupOffset, GroupProtocol, GroupRefusal, GroupRequest, GroupResponse, Level,
    Request, Response,
};

use crate::support::{NOTICED_MS, code, write, written};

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
fn an_offset_that_was_committed_during_a_delete_does_not_come_back_later() {
    let of_group = |request| Request::Group { group: "readers".into(), request };
    let commit = |partition| {
        let keyspace = "default".into();
        let offset = GroupOffset { keyspace, id: 0, partition, offset: 7, note: "".into() };
        of_group(GroupRequest::Commit { member: None, offsets: List(vec![offset]) })
    };
    let has_offset = |world: &mut Script| match world.ask(1, of_group(GroupRequest::Offsets)) {
        Response::Group(GroupResponse::Offsets(offsets)) => {
            offsets.iter().any(|offset| offset.partition == 1)
        }
        other => panic!("{other:?}"),
    };
    let done = Response::Group(GroupResponse::Done);
    for seed in 0..8 {
        let mut world = Script::new(seed, 1);
        assert_eq!(world.ask(1, commit(0)), done);
        let mut racing = [commit(1), of_group(GroupRequest::Delete)];
        racing.rotate_left(usize::from(seed % 2 == 0));
        let pending = racing.map(|request| world.send(1, world.header(5000), request));
        let answers = pending.map(|pending| world.wait(pending));
        assert!(answers.contains(&done), "{answers:?}");
        world.run_ms(200);
        let has_survived = has_offset(&mut world);
        // This creates the group again, and reads what is stored.
        assert_eq!(world.ask(1, commit(2)), done);
        assert_eq!(has_offset(&mut world), has_survived, "seed {seed}: {answers:?}");
    }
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

/// The only member of the group `readers`, on a cluster of one node.
#[derive(Default)]
struct Member(Text);

impl Member {
    /// Causes a rebalance, and returns the number of its generation.
    fn rebalance(&mut self, world: &mut Script) -> u32 {
        let mut ask = |request| world.ask(1, Request::Group { group: "readers".into(), request });
        let protocol = GroupProtocol { name: "range".into(), metadata: Blob::default() };
        let join = GroupRequest::Join {
            member: self.0.clone(),
            instance: None,
            client: Text::default(),
            kind: "consumer".into(),
            protocols: List(vec![protocol]),
            session_ms: 60_000,
            rebalance_ms: 60_000,
        };
        let mut answer = ask(join.clone());
        if matches!(answer, Response::Group(GroupResponse::Refused(GroupRefusal::Moved(_)))) {
            answer = ask(join);
        }
        let Response::Group(GroupResponse::Joined { member, generation, .. }) = answer else {
            panic!("{answer:?}");
        };
        self.0 = member.clone();
        let assignments = List(vec![(member.clone(), Blob("all".into()))]);
        ask(GroupRequest::Sync { member, generation, assignments });
        world.run_ms(50);
        generation
    }
}

fn restart(world: &mut Script) {
    world.run_ms(500);
    world.crash(1);
    world.start(1);
    world.run_ms(NOTICED_MS);
}

fn put_record(world: &mut Script, key: &str, value: &[u8]) {
    written(world.ask(1, write("_groups", key.as_bytes(), Some(value), Level::All)));
}

/// A stored generation without members.
fn stored_generation(number: u32) -> Vec<u8> {
    let mut value = Vec::new();
    codec::encode(&(number, Text::default(), Text::default(), List::<u8>::default()), &mut value);
    value
}

#[test]
fn a_coordinator_does_not_repeat_the_unstored_generations_of_one_16_terms_earlier() {
    let (mut world, mut member) = (Script::new(34, 1), Member::default());
    let stored = member.rebalance(&mut world);
    let unstored: Vec<u32> = (0..40).map(|_| member.rebalance(&mut world)).collect();
    put_record(&mut world, "members/readers/0000000000000001", &stored_generation(stored));
    for _ in 2..=16 {
        restart(&mut world);
        world.ask(1, Request::Group { group: "readers".into(), request: GroupRequest::Describe });
    }
    restart(&mut world);
    let next = Member::default().rebalance(&mut world);
    assert!(next > stored && !unstored.contains(&next), "{next} is among {unstored:?}");
}

#[test]
fn generations_keep_rising_when_a_term_has_used_up_its_numbers() {
    let (mut world, mut member) = (Script::new(35, 1), Member::default());
    let numbers: Vec<u32> = (0..600).map(|_| member.rebalance(&mut world)).collect();
    assert!(numbers.is_sorted_by(|earlier, later| earlier < later), "{numbers:?}");
}

#[test]
fn generations_keep_rising_after_a_release_that_made_many_in_one_term() {
    let mut world = Script::new(36, 1);
    Member::default().rebalance(&mut world);
    put_record(&mut world, "members/readers/0000000000000001", &stored_generation(50_000));
    restart(&mut world);
    let mut member = Member::default();
    let first = member.rebalance(&mut world);
    restart(&mut world);
    assert!(first > 50_000 && member.rebalance(&mut world) > first);
}

/// Joins the empty group `readers` through node `first`, leaves it again, and returns the generation.
fn visit(world: &mut Script, first: u64) -> u32 {
    let of_group = |request| Request::Group { group: "readers".into(), request };
    let protocol = GroupProtocol { name: "range".into(), metadata: Blob::default() };
    let join = of_group(GroupRequest::Join {
        member: Text::default(),
        instance: None,
        client: Text::default(),
        kind: "consumer".into(),
        protocols: List(vec![protocol]),
        session_ms: 60_000,
        rebalance_ms: 60_000,
    });
    let mut node = first;
    for _ in 0..10 {
        match world.ask(node, join.clone()) {
            Response::Group(GroupResponse::Joined { member, generation, .. }) => {
                world.ask(node, of_group(GroupRequest::Leave { member, instance: None }));
                world.run_ms(100);
                return generation;
            }
            Response::Group(GroupResponse::Refused(GroupRefusal::Moved(to))) => {
                node = to.map_or(node, |to| to.0.0);
            }
            other => panic!("{other:?}"),
        }
    }
    panic!("nobody coordinates the group");
}

#[test]
fn neither_a_resumed_coordinator_nor_its_stand_in_hands_out_an_old_generation() {
    let mut world = Script::new(34, 3);
    let mut generations = vec![visit(&mut world, 1)];
    let usual = world.core(1).coordinator("readers").unwrap();
    for _ in 0..2 {
        let pause = world.begin(FaultKind::Pause(usual));
        world.run_ms(2000);
        generations.push(visit(&mut world, usual.0 % 3 + 1));
        world.end(pause);
        generations.push(visit(&mut world, usual.0));
        world.run_ms(NOTICED_MS);
        generations.push(visit(&mut world, usual.0));
    }
    assert!(generations.is_sorted_by(|earlier, later| earlier < later), "{generations:?}");
}
