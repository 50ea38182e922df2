//! Stamps under wrong clocks and restarts.

use starling_clock::{HybridTime, Stamp};
use starling_sim::Script;
use starling_wire::{Action, Header, Level, Request, Response};

use crate::support::{HOUR_MS, delete, get, payload, put, write, written};

#[test]
fn a_write_from_a_slow_clock_is_not_lost_to_an_older_one() {
    let mut world = Script::new(5, 3);
    world.skew(1, 300);
    world.skew(2, -150);
    world.run_ms(300);
    let (first, ..) = written(put(&mut world, 1, b"key", b"first", Level::Quorum));
    let (second, superseded, _) = written(put(&mut world, 2, b"key", b"second", Level::Quorum));
    assert!(first < second && !superseded);
    assert_eq!(payload(get(&mut world, 3, b"key", Level::Quorum).unwrap()), b"second");
}

#[test]
fn one_wrong_clock_costs_nothing() {
    for skew_ms in [10_000, HOUR_MS, 400 * 24 * HOUR_MS, -HOUR_MS] {
        let mut world = Script::new(6, 3);
        world.skew(1, skew_ms);
        world.run_ms(2_000);
        // Nor in the first milliseconds after a restart.
        for _ in 0..2 {
            let (stamp, superseded, acks) =
                written(put(&mut world, 1, b"key", b"wrong", Level::Quorum));
            assert!(stamp.time.physical_ms().abs_diff(world.wall_ms()) <= 600 && !superseded);
            assert!(2 <= acks);
            written(delete(&mut world, 2, b"key", Level::Quorum));
            let version = get(&mut world, 3, b"key", Level::Quorum).unwrap().unwrap();
            assert_eq!(version.action, Action::Delete);
            world.crash(1);
            world.start(1);
            world.run_ms(20);
        }
    }
}

#[test]
fn a_lone_node_with_a_wrong_clock_takes_writes_that_stay_and_can_be_written_over() {
    let mut world = Script::new(16, 3);
    written(put(&mut world, 2, b"old", b"before", Level::All));
    world.isolate(1);
    world.run_ms(200);
    world.crash(1);
    world.skew(1, HOUR_MS);
    world.start(1);
    let (stamp, ..) = written(put(&mut world, 1, b"old", b"alone", Level::One));
    written(put(&mut world, 1, b"new", b"alone", Level::One));
    assert!(stamp.time.physical_ms() <= world.wall_ms() + 600);
    world.heal();
    world.run_ms(5_000);
    for (node, key) in [(2, b"old"), (3, b"new")] {
        assert_eq!(payload(get(&mut world, node, key, Level::Quorum).unwrap()), b"alone");
        written(delete(&mut world, node, key, Level::Quorum));
        let version = get(&mut world, 1, key, Level::Quorum).unwrap().unwrap();
        assert_eq!(version.action, Action::Delete);
    }
}

#[test]
fn when_all_clocks_were_ahead_writing_goes_on_at_once() {
    let mut world = Script::new(17, 5);
    let skew_all = |world: &mut Script, skew_ms| {
        world.nodes().for_each(|id| world.skew(id, skew_ms));
    };
    skew_all(&mut world, 24 * HOUR_MS);
    world.run_ms(3_000);
    let (ahead, ..) = written(put(&mut world, 1, b"key", b"tomorrow", Level::One));
    assert!(world.wall_ms() + 23 * HOUR_MS.cast_unsigned() < ahead.time.physical_ms());
    skew_all(&mut world, 0);
    for round in 0..3 {
        for id in world.nodes() {
            let (stamp, superseded, _) =
                written(put(&mut world, id, b"key", b"now", Level::Quorum));
            assert!(ahead < stamp && !superseded, "{round}");
            written(delete(&mut world, id, b"key", Level::Quorum));
            let version = get(&mut world, id, b"key", Level::Quorum).unwrap().unwrap();
            assert_eq!(version.action, Action::Delete);
        }
        // One after the other, then all at once.
        for id in world.nodes() {
            world.crash(id);
            if round == 0 {
                world.run_ms(50);
                world.start(id);
                world.run_ms(500);
            }
        }
        for id in world.nodes().filter(|_| round > 0) {
            world.start(id);
        }
        world.run_ms(500);
    }
}

#[test]
fn stamps_never_go_back_over_restarts_and_jumps_of_the_wall_clock() {
    let mut world = Script::new(11, 3);
    let mut last = Stamp::ZERO;
    for (round, skew_ms) in [0, 400, -5_000, HOUR_MS, -60_000].into_iter().enumerate() {
        world.skew(1, skew_ms);
        let value = [u8::try_from(round).unwrap()];
        let (stamp, superseded, _) = written(put(&mut world, 1, b"key", &value, Level::One));
        assert!(last < stamp && !superseded, "{last} then {stamp}");
        last = stamp;
        world.crash(1);
        world.run_ms(50);
        world.start(1);
        world.run_ms(500);
    }
}

#[test]
fn restarts_in_quick_succession_do_not_add_up() {
    let mut world = Script::new(12, 3);
    let (mut last, ..) = written(put(&mut world, 1, b"key", b"first", Level::All));
    for round in 0..20 {
        world.crash(1);
        world.run_ms(3);
        world.start(1);
        // Some lives end before the node takes requests.
        if round % 3 == 0 {
            continue;
        }
        // The other nodes accept its stamps, even if their clocks are a little behind.
        world.skew(2, -200);
        world.run_ms(150);
        let since = world.now_us();
        let (stamp, ..) = written(put(&mut world, 1, b"key", b"again", Level::All));
        assert!(last < stamp);
        assert!(world.now_us() - since < 600_000, "it waits half a second at most or so");
        last = stamp;
        world.skew(2, 0);
    }
}

#[test]
fn a_start_does_not_wait_for_the_wall_clock() {
    let mut world = Script::new(13, 3);
    written(put(&mut world, 1, b"key", b"value", Level::All));
    world.crash(1);
    world.skew(1, -60_000);
    world.start(1);
    world.run_ms(100);
    assert!(world.core(1).is_serving());
    assert_eq!(payload(get(&mut world, 1, b"key", Level::Quorum).unwrap()), b"value");
    written(put(&mut world, 1, b"key", b"new", Level::All));
}

#[test]
fn after_a_restart_the_clock_is_above_what_storage_holds() {
    let mut world = Script::new(14, 3);
    // Two of three clocks are ahead, so the cluster time follows them.
    world.isolate(1);
    world.skew(2, 30_000);
    world.skew(3, 30_000);
    world.run_ms(3_000);
    let (far, ..) = written(put(&mut world, 2, b"far", b"value", Level::Quorum));
    assert!(world.wall_ms() + 25_000 < far.time.physical_ms());
    world.heal();
    world.run_ms(3_000);
    assert!(world.replica(1).events.iter().any(|event| event.stamp == far));
    world.crash(1);
    // The stored bound of the first life may be below the stamp that it has seen.
    world.start(1);
    assert!(far.time <= world.core(1).clock_last());
    world.run_ms(500);
    let (later, ..) = written(put(&mut world, 1, b"other", b"value", Level::All));
    assert!(far < later);
}

#[test]
fn clients_are_not_told_a_time_that_other_clients_have_pushed_ahead() {
    let mut world = Script::new(7, 3);
    let observed = HybridTime::new(world.wall_ms() + 490, 0).packed();
    let header = Header { observed, ..world.header(1_000) };
    let pending = world.send(1, header, write("default", b"key", Some(b"v"), Level::All));
    written(world.wait(pending));
    let Response::Topology(told) = world.ask(1, Request::Topology { tables: false }) else {
        panic!()
    };
    assert!(told.time_ms.abs_diff(world.wall_ms()) < 10, "{told:?}");
}
