//! Conditional writes.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_sim::Script;
use starling_sim::plan::FaultKind;
use starling_wire::{Action, Condition, ErrorCode, Header, Level, Response};

use crate::support::{NOTICED_MS, equal, get, put, write, write_if, written};
use starling_core::peer::PeerMessage;
use starling_core::peer::logs::LogQuery;

#[test]
fn conditional_writes_happen_over_what_they_expect_alone() {
    let mut world = Script::new(26, 3);
    let (first, ..) = written(world.ask(2, write_if(b"k", b"1", Condition::Absent)));
    let conflict = |newest: Stamp| Response::Conflict { newest: Some(newest.into()) };
    assert_eq!(world.ask(3, write_if(b"k", b"2", Condition::Absent)), conflict(first));
    let over_first = || write_if(b"k", b"3", Condition::Version(first.into()));
    let (second, ..) = written(world.ask(1, over_first()));
    assert_eq!(world.ask(2, over_first()), conflict(second));
    assert_eq!(get(&mut world, 3, b"k", Level::Quorum).unwrap().unwrap().stamp.0, second);

    let large = |size| write_if(b"large", &vec![7; size], Condition::Absent);
    let refused = world.ask(2, large(1 << 20));
    assert!(matches!(refused, Response::Error(it) if it.code == ErrorCode::OutOfBounds));
    written(world.ask(2, large(1_000_000)));

    let (stock, ..) = written(put(&mut world, 1, b"stock", b"1", Level::Quorum));
    let buyers: Vec<_> = (0..8_u8)
        .map(|buyer| {
            let header = world.header(5_000);
            let request = write_if(b"stock", &[buyer], Condition::Version(stock.into()));
            world.send(u64::from(buyer) % 3 + 1, header, request)
        })
        .collect();
    let answers: Vec<Response> = buyers.into_iter().map(|buyer| world.wait(buyer)).collect();
    let sold = answers.iter().filter(|it| matches!(it, Response::Written { .. })).count();
    let refused = answers.iter().filter(|it| matches!(it, Response::Conflict { .. })).count();
    assert_eq!((sold, refused), (1, 7), "{answers:?}");
    world.run_ms(8_000);
    equal(&world);
}

/// The newest version is on the other nodes, with a stamp ahead of this one's clock.
#[test]
fn a_conditional_write_heeds_what_its_node_has_missed() {
    for behind in 1..=3 {
        let mut world = Script::new(27, 3);
        let (first, ..) = written(put(&mut world, 1, b"k", b"1", Level::Quorum));
        world.run_ms(1_000);
        let ahead = behind % 3 + 1;
        world.cut(behind, ahead);
        let observed = HybridTime::new(world.wall_ms() + 200, 0).packed();
        let header = Header { observed, ..world.header(1_000) };
        let newer = write("default", b"k", Some(b"2"), Level::Quorum);
        let pending = world.send(ahead, header, newer);
        let (second, ..) = written(world.wait(pending));
        let request = write_if(b"k", b"3", Condition::Version(first.into()));
        let mut answer = world.ask(behind, request.clone());
        while matches!(answer, Response::Error(_)) {
            // It has not noticed yet whom it cannot reach.
            world.run_ms(50);
            answer = world.ask(behind, request.clone());
        }
        assert_eq!(answer, Response::Conflict { newest: Some(second.into()) }, "node {behind}");
    }
}

/// The node that judges it stands still, and finds it when another has refused it and its condition
/// holds.
#[test]
fn a_conditional_write_that_was_refused_does_not_happen_later() {
    for judge in 1..=3 {
        let mut world = Script::new(29, 3);
        let other = judge % 3 + 1;
        written(put(&mut world, other, b"k", b"1", Level::All));
        world.run_ms(1_000);
        let pause = world.begin(FaultKind::Pause(NodeId(judge)));
        let request = write_if(b"k", b"2", Condition::Absent);
        let header = world.header(10_000);
        let pending = world.send(other, header, request);
        let answer = world.wait(pending);
        assert!(matches!(answer, Response::Conflict { newest: Some(_) }), "{answer:?}");
        written(world.ask(other, write("default", b"k", None, Level::Quorum)));
        world.end(pause);
        world.run_ms(8_000);
        let found = get(&mut world, other, b"k", Level::All).unwrap().unwrap();
        assert_eq!(found.action, Action::Delete, "node {judge}: {found:?}");
    }
}

/// Cuts off each node at each moment of a conditional write. Returns whether two buyers ever got
/// the one item.
fn sells_twice() -> bool {
    let mut moments = (1..=3).flat_map(|id| (0..75).step_by(3).map(move |ms| (id, ms)));
    moments.any(|(id, ms)| {
        let mut world = Script::new(37, 3);
        // Its own vote takes long, and the others are asked only after that.
        world.begin(FaultKind::SlowDisk { node: NodeId(id), factor: 32 });
        let buy = || write_if(b"item", b"sold", Condition::Absent);
        let first = world.send(id, world.header(5_000), buy());
        world.run_ms(ms);
        world.isolate(id);
        let first = world.wait(first);
        world.run_ms(NOTICED_MS);
        let second = world.ask(id % 3 + 1, buy());
        [first, second].iter().all(|answer| matches!(answer, Response::Written { .. }))
    })
}

#[test]
fn a_conditional_write_is_answered_only_once_its_cut_is_decided() {
    assert!(!sells_twice());
}

#[test]
fn a_full_disk_does_not_hold_up_the_conditional_writes_of_its_keys() {
    let mut world = Script::new(31, 3);
    written(put(&mut world, 1, b"k", b"1", Level::All));
    world.run_ms(1_000);
    for full in 1..=3 {
        let fault = world.begin(FaultKind::Full { node: NodeId(full), room: 0 });
        let large = vec![7; 100_000];
        let mut fill = || put(&mut world, full, b"other", &large, Level::All);
        assert!((0..1000).any(|_| matches!(fill(), Response::Error(_))), "node {full}");
        for number in 0..8 {
            let key = format!("{full}/{number}");
            let request = write_if(key.as_bytes(), b"2", Condition::Absent);
            written(world.ask(full % 3 + 1, request));
        }
        world.end(fault);
        world.run_ms(1_000);
    }
}

/// Found by `life`. The reserve lets the node stamp and vote, so it took each attempt, and used up its limit.
#[test]
fn a_proposer_with_room_for_votes_alone_leaves_conditional_writes_to_the_others() {
    let mut world = Script::new(34, 3);
    let full = world.sides("k").0[0];
    let (mut version, ..) = written(put(&mut world, full, b"k", b"1", Level::All));
    world.run_ms(1_000);
    world.begin(FaultKind::Full { node: NodeId(full), room: 1 });
    let large = vec![7; 300_000];
    for id in (1..=3).cycle().take(6) {
        let header = world.header(5_000);
        let request = write_if(b"k", &large, Condition::Version(version.into()));
        let answer = (0..4).find_map(|attempt| {
            world.run_ms(200);
            let until = HybridTime::new(world.wall_ms() + 150, 0).packed();
            let pending = world.send(id, Header { attempt, until, ..header }, request.clone());
            Some(world.wait(pending)).filter(|answer| !matches!(answer, Response::Error(_)))
        });
        (version, ..) = written(answer.unwrap_or_else(|| panic!("node {id} takes no write")));
    }
}

#[test]
fn a_write_that_no_replica_can_stamp_within_its_limit_is_refused_when_that_has_passed() {
    let mut world = Script::new(32, 3);
    for id in 1..=3 {
        let after = |ms| HybridTime::new(world.wall_ms() + ms, 0).packed();
        let (observed, until) = (after(450), after(30));
        let ahead = Header { observed, ..world.header(1_000) };
        let pending = world.send(id, ahead, write("default", b"other", Some(b"v"), Level::All));
        written(world.wait(pending));
        let (limited, began_us) = (Header { until, ..world.header(1_000) }, world.now_us());
        let pending = world.send(id, limited, write_if(b"k", b"v", Condition::Absent));
        let answer = world.wait(pending);
        assert!(matches!(answer, Response::Error(it) if it.code == ErrorCode::Overloaded));
        assert!(world.now_us() - began_us < 100_000, "node {id}");
    }
}

/// Its reports hold the log back, so the first replica tries again and again.
#[test]
fn a_replica_that_steps_in_with_a_conditional_write_is_not_outbid() {
    let mut world = Script::new(33, 2);
    let [first, second] = world.sides("k").0[..] else { panic!() };
    world.stall(|_, _, message| matches!(message, Some(PeerMessage::Judge { .. })));
    let accepts = world.stall(move |from, _, message| {
        let Some(PeerMessage::Logs { requests, .. }) = message else { return false };
        from == second
            && requests.iter().any(|it| {
                matches!(
                    it,
                    LogQuery::Accept { .. }
                        | LogQuery::AcceptAndDecide { .. }
                        | LogQuery::Offer { .. }
                )
            })
    });
    let pending = world.send(second, world.header(3_000), write_if(b"k", b"v", Condition::Absent));
    world.run_ms(1_100);
    let settings = &world.core(first).keyspaces().get("default").unwrap().settings;
    let is_beside =
        |key: &[u8; 1]| key != b"k" && settings.partition_of(key) == settings.partition_of(b"k");
    let beside = (0..=u8::MAX).map(|byte| [byte]).find(is_beside).unwrap();
    written(put(&mut world, first, &beside, b"v", Level::All));
    world.run_ms(280);
    world.deliver(accepts);
    let began_us = world.now_us();
    written(world.wait(pending));
    assert!(world.now_us() - began_us < 20_000, "{} us", world.now_us() - began_us);
}
