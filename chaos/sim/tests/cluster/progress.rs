//! G26: requests succeed soon although one node has a fault, and a ring change that does not says why.

use starling_clock::NodeId;
use starling_core::Health;
use starling_core::peer::PeerMessage;
use starling_sim::plan::{FaultKind, Shape};
use starling_sim::trials::TRIALS;
use starling_sim::{Script, check};
use starling_wire::codec::{Blob, Text};
use starling_wire::{
    Condition, ErrorCode, GroupProtocol, GroupRefusal, GroupRequest, GroupResponse, Level, LogFrom,
    LogItem, LogRequest, Request, Response, RingEdit, RingPhase,
};

use crate::support::{code, put, write, write_if, written};

/// Runs a trial with these seeds. They cover each of its faults, and each distance between the nodes.
/// The tier `soak` runs all combinations.
fn passes(name: &str, seeds: impl IntoIterator<Item = u64>) {
    let trial = TRIALS.iter().find(|it| it.name == name).expect("the trial exists");
    let broken = |seed| Some(format!("seed {seed}: {}", check::check(&(trial.run)(seed)).first()?));
    let broken: Vec<String> = seeds.into_iter().filter_map(broken).collect();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn every_kind_of_request_gets_past_a_silent_node() {
    passes("silent_node", [0, 4, 8, 9, 13]);
}

#[test]
fn every_kind_of_request_gets_past_a_stalled_or_slow_disk() {
    passes("stalled_disk", [0, 2, 4]);
}

#[test]
fn ordered_writes_are_settled_although_only_a_slow_replica_accepts_their_offers() {
    passes("stalled_disk", [53]);
}

#[test]
fn proposers_on_both_sides_of_a_cut_link_take_turns() {
    passes("silent_node", [74]);
}

/// In these runs the deaf node begins a ballot just before the others notice its silence.
#[test]
fn a_deaf_node_gets_no_turn_to_propose_and_is_not_taken_for_a_cut_link() {
    passes("silent_node", [4643, 5048, 5783, 5858]);
}

#[test]
fn a_node_that_hears_again_dials_all_others_once_one_is_connected() {
    passes("silent_node", [1011, 1027]);
}

/// How long a conditional write of one key takes at a node until it is judged, in milliseconds.
fn judging_ms(world: &mut Script, id: u64) -> u64 {
    let began_us = world.now_us();
    while let Response::Error(_) = world.ask(id, write_if(b"key", b"value", Condition::Absent)) {}
    (world.now_us() - began_us) / 1_000
}

/// The unheard node learns of the other's cuts, but its requests for them get no answer.
#[test]
fn a_replica_does_not_wait_to_catch_up_from_one_that_cannot_hear_it() {
    for (unheard, deaf) in [(1, 2), (2, 3), (3, 1)] {
        let mut world = Script::new(unheard, 3);
        // The connection stays open, as a real one does for several seconds.
        world.stall(move |from, to, _| (from, to) == (unheard, deaf));
        world.run_ms(1_000);
        for id in [deaf, unheard].repeat(4) {
            let took_ms = judging_ms(&mut world, id);
            assert!(took_ms < 1_000, "{took_ms} ms at node {id}, while {deaf} misses {unheard}");
        }
    }
}

/// Two clients keep making conditional writes of one key at these nodes for 4 s, beside plain puts
/// at all nodes. Returns the longest that one of the two has waited, in milliseconds.
fn longest_wait_of_rivals_ms(world: &mut Script, nodes: [u64; 2]) -> u64 {
    let send = |world: &mut Script, id| {
        world.send(id, world.header(10_000), write_if(b"key", b"value", Condition::Absent))
    };
    let mut calls = nodes.map(|id| (id, send(world, id), world.now_us()));
    let mut longest_us = 0;
    for step in 0..2_000 {
        if step % 10 == 0 {
            let plain = write("default", b"key", Some(b"plain"), Level::Quorum);
            world.send(step / 10 % 3 + 1, world.header(10_000), plain);
        }
        world.run_ms(2);
        for (id, pending, began_us) in &mut calls {
            longest_us = longest_us.max(world.now_us() - *began_us);
            let Some(answer) = world.answer(*pending) else { continue };
            if !matches!(answer, Response::Error(_)) {
                *began_us = world.now_us();
            }
            *pending = send(world, *id);
        }
    }
    longest_us / 1_000
}

/// With syncs of some milliseconds, a cut takes longer than the turn that a rival leaves for it.
#[test]
fn the_ends_of_a_cut_link_leave_their_writes_to_the_replica_between_them() {
    for (seed, round_trip_ms, ends) in [(0, 0, [1, 2]), (2, 10, [3, 1]), (3, 40, [1, 2])] {
        let mut world = Script::new(seed, 3);
        world.set_round_trip_ms(round_trip_ms);
        for id in 1..=3 {
            world.begin(FaultKind::SlowDisk { node: NodeId(id), factor: 100 });
        }
        let cut = world.stall(move |from, to, _| ends.contains(&from) && ends.contains(&to));
        world.run_ms(1_000);
        let took_ms = longest_wait_of_rivals_ms(&mut world, ends);
        assert!(took_ms < 3_000, "{took_ms} ms, with {round_trip_ms} ms between the nodes");

        let known_ends = |world: &Script, at| {
            world
                .nodes()
                .filter(|&id| world.core(at).health().health_of(NodeId(id)).has_cut_link)
                .count()
        };
        assert_eq!([1, 2, 3].map(|at| known_ends(&world, at)), [2; 3]);
        world.deliver(cut);
        world.run_ms(2_000);
        assert_eq!([1, 2, 3].map(|at| known_ends(&world, at)), [0; 3]);
    }
}

fn join_request() -> Request {
    Request::Group {
        group: "readers".into(),
        request: GroupRequest::Join {
            member: Text::default(),
            instance: None,
            client: Text::default(),
            kind: "test".into(),
            protocols: vec![GroupProtocol { name: "any".into(), metadata: Blob::default() }].into(),
            session_ms: 30_000,
            rebalance_ms: 30_000,
        },
    }
}

/// No write is under way, so no ballot reveals the cut link. Queues follow the same order as groups.
#[test]
fn behind_a_cut_link_all_nodes_name_the_same_coordinator() {
    for (round_trip_ms, ends, third) in [(0, [1, 2], 3), (10, [3, 1], 2), (40, [2, 3], 1)] {
        let mut world = Script::new(third, 3);
        world.set_round_trip_ms(round_trip_ms);
        // The first group creates the keyspace of all groups.
        world.ask(1, join_request());
        let coordinators = |world: &Script| -> Vec<[Option<NodeId>; 3]> {
            let of_group =
                |group| [1, 2, 3].map(|at| world.core(at).coordinator(&format!("g{group}")));
            (0..20).map(of_group).collect()
        };
        world.run_ms(3_000);
        let before = coordinators(&world);
        assert!(before.iter().any(|named| *named != [Some(NodeId(third)); 3]));

        let cut = world.stall(move |from, to, _| ends.contains(&from) && ends.contains(&to));
        world.run_ms(1_500);
        for _ in 0..20 {
            assert_eq!(coordinators(&world), [[Some(NodeId(third)); 3]; 20]);
            world.run_ms(500);
        }
        world.deliver(cut);
        world.run_ms(2_000);
        assert_eq!(coordinators(&world), before);
    }
}

#[test]
fn a_node_with_a_stalled_disk_says_so_until_the_disk_is_back() {
    let mut world = Script::new(1, 3);
    let stall = world.stall_disk(2);
    written(put(&mut world, 1, b"key", b"value", Level::Quorum));
    world.run_ms(1_500);
    let says = |world: &Script| [1, 2, 3].map(|id| world.core(id).is_stalled(NodeId(2)));
    assert_eq!(says(&world), [true; 3]);
    assert_eq!([1, 2, 3].map(|id| world.core(id).has_given_up_duties()), [false, true, false]);
    world.deliver(stall);
    world.run_ms(4_000);
    assert_eq!(says(&world), [false; 3]);
    assert!(!world.core(2).has_given_up_duties());
}

#[test]
fn no_node_gives_up_its_duties_if_a_majority_of_the_disks_is_slow() {
    let mut world = Script::new(2, 3);
    world.stall_disk(2);
    world.stall_disk(3);
    put(&mut world, 1, b"key", b"value", Level::Quorum);
    world.run_ms(500);
    assert!(world.core(1).is_stalled(NodeId(2)) && world.core(1).is_stalled(NodeId(3)));
    assert!(world.nodes().all(|id| !world.core(id).has_given_up_duties()));
}

#[test]
fn a_node_that_is_cut_off_delivers_its_events_and_then_sends_its_consumers_away() {
    let mut world = Script::new(4, 3);
    written(put(&mut world, 1, b"key", b"value", Level::All));
    let keyspace = world.core(1).keyspaces().get("default").unwrap().clone();
    let request = LogRequest {
        keyspace: keyspace.id.0,
        partitions: (0..keyspace.partitions()).map(|it| (it, LogFrom::Earliest)).collect(),
        prefix: Blob::default(),
        action: None,
        hidden: false,
        watermarks: false,
        follow: true,
    };
    let early = [1, 2].map(|id| world.subscribe_logs(id, request.clone()));
    world.run_ms(1_000);
    world.begin(FaultKind::Partition(Shape::Deaf(NodeId(1))));
    world.run_ms(1_000);
    let has_ended = |world: &Script, subscription| {
        let last = world.log_items(subscription).last();
        matches!(last, Some(LogItem::Error(error)) if error.code == ErrorCode::NotReady)
    };
    assert_eq!(early.map(|it| has_ended(&world, it)), [true, false]);

    let late = world.subscribe_logs(1, request);
    world.run_ms(1_000);
    let has_event = |item: &LogItem| matches!(item, LogItem::Batches(batches) if batches.iter().any(|it| !it.events.is_empty()));
    assert!(world.log_items(late).iter().any(has_event) && has_ended(&world, late));
}

#[test]
fn a_coordinator_that_is_cut_off_sends_joining_members_away() {
    let mut world = Script::new(5, 3);
    let join = join_request();
    let has_joined = |answer| matches!(answer, Response::Group(GroupResponse::Joined { .. }));
    let coordinator = (1..=3).find(|&id| has_joined(world.ask(id, join.clone()))).unwrap();
    // The second member waits until the first has joined again.
    let second = world.send(coordinator, world.header(60_000), join.clone());
    world.run_ms(1_000);

    world.begin(FaultKind::Partition(Shape::Deaf(NodeId(coordinator))));
    let cut_at_ms = world.wall_ms();
    let moved = Response::Group(GroupResponse::Refused(GroupRefusal::Moved(None)));
    assert_eq!(world.wait(second), moved);
    assert!(world.wall_ms() < cut_at_ms + 1_000);
    assert_eq!(code(world.ask(coordinator, join)), ErrorCode::NotReady);
}

#[test]
fn a_ring_change_without_progress_names_its_partition_and_the_reason() {
    let mut world = Script::new(3, 3);
    written(put(&mut world, 1, b"key", b"value", Level::All));
    let new = world.join("");
    let pages = world.stall(move |_, to, message| {
        to == new && matches!(message, Some(PeerMessage::LogsDone { .. }))
    });
    world
        .edit(1, RingEdit::Replace { old: NodeId(3).into(), new: NodeId(new).into(), dead: false });
    world.run_until_phase(RingPhase::Copying);
    world.run_ms(25_000);
    assert_eq!(world.core(new).ring_standstill(), None);
    world.run_ms(10_000);
    let standstill = world.core(new).ring_standstill().unwrap();
    assert_eq!(standstill.keyspace, "default");
    assert!(standstill.reason.ends_with("sends no usable page of its log"), "{standstill:?}");
    world.deliver(pages);
    world.settle();
    assert_eq!(world.core(new).ring_standstill(), None);
}

/// How long a conditional write takes at the third node, in milliseconds, if `lagging` has missed
/// the last cuts, and `frozen` freezes `after_ms` after the write was sent.
fn wait_beside_lagging_replica_ms(lagging: u64, frozen: u64, after_ms: u64) -> u64 {
    let sound = 6 - lagging - frozen;
    let mut world = Script::new(after_ms, 3);
    world.set_round_trip_ms(10);
    let (first, ..) = written(world.ask(sound, write_if(b"key", b"first", Condition::Absent)));
    world.run_ms(100);
    world.stall(move |_, to, message| {
        to == lagging && matches!(message, Some(PeerMessage::Logs { .. }))
    });
    let missed = write_if(b"key", b"missed", Condition::Version(first.into()));
    let (version, ..) = written(world.ask(sound, missed));
    world.run_ms(150);
    world.lose_stalled();

    let began_us = world.now_us();
    let conditional = write_if(b"key", b"value", Condition::Version(version.into()));
    let pending = world.send(sound, world.header(10_000), conditional);
    world.run_ms(after_ms);
    world.begin(FaultKind::Pause(NodeId(frozen)));
    written(world.wait(pending));
    (world.now_us() - began_us) / 1_000
}

/// The frozen node is the proposer or its only voter, and stops at each step of a cut in turn.
#[test]
fn a_cut_goes_on_with_a_lagging_replica_when_another_replica_freezes() {
    let mut late = Vec::new();
    for (lagging, frozen) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        for after_ms in (0..100).step_by(7) {
            let took_ms = wait_beside_lagging_replica_ms(lagging, frozen, after_ms);
            // Half a second to notice the silence, and 30 round trips.
            if after_ms + 800 < took_ms {
                late.push(format!("{took_ms} ms: {lagging} lags, {frozen} froze at {after_ms} ms"));
            }
        }
    }
    assert!(late.is_empty(), "{}", late.join("\n"));
}
