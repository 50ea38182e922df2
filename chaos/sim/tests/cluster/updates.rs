//! G23: updates.

use starling_clock::{HybridTime, NodeId};
use starling_sim::Script;
use starling_sim::plan::FaultKind;
use starling_wire::{
    Header, Level, Operator, Request, Response, UpdateRequest, UpdateStep, WireAttributes,
};

use crate::support::{get, payload, put, write, written};

/// Adds one, up to `most`.
fn add(most: u32) -> Request {
    let step = |(operator, operand): (_, u32)| UpdateStep {
        operator,
        field: "n".into(),
        operand: operand.to_string().into_bytes().into(),
    };
    let steps = [(Operator::Add, 1), (Operator::Max, most)].map(step).to_vec().into();
    let update = UpdateRequest { steps, attributes: WireAttributes::default(), version: None };
    Request::Update { keyspace: "default".into(), key: b"k".to_vec().into(), update }
}

/// Repeats a request at the nodes in turn until it has an outcome.
fn settle(world: &mut Script, header: Header, request: &Request, mut answer: Response) -> Response {
    for attempt in 1..200 {
        if !matches!(answer, Response::Error(_)) {
            break;
        }
        world.run_ms(100);
        let pending =
            world.send(u64::from(attempt) % 3 + 1, Header { attempt, ..header }, request.clone());
        answer = world.wait(pending);
    }
    answer
}

#[test]
fn each_update_counts_once_whatever_happens_to_a_node() {
    for seed in 0..24 {
        let mut world = Script::new(seed, 3);
        let (victim, request) = (seed % 3 + 1, add(20));
        let mut sent = Vec::new();
        for number in 0..24 {
            let header = world.header(3_000);
            sent.push((header, world.send((victim + number % 2) % 3 + 1, header, request.clone())));
            world.run_ms(u64::from(number % 4 == seed / 6));
        }
        match seed / 3 % 4 {
            0 => world.crash(victim),
            1 => world.replace_disk(victim),
            2 => world.isolate(victim),
            _ => {
                let pause = world.begin(FaultKind::Pause(NodeId(victim)));
                world.run_ms(2_000);
                world.end(pause);
            }
        }
        let answers: Vec<_> =
            sent.into_iter().map(|(header, it)| (header, world.wait(it))).collect();
        world.heal();
        if !world.is_up(victim) {
            world.start(victim);
        }
        world.run_until(|world| world.is_up(victim));
        let mut updated = 0;
        for (header, answer) in answers {
            match settle(&mut world, header, &request, answer) {
                Response::Updated { stamp, .. } => {
                    updated += 1;
                    // It succeeds again, although its bound no longer holds.
                    let again =
                        world.send(victim, Header { attempt: 1, ..header }, request.clone());
                    let again = world.wait(again);
                    assert_eq!(
                        settle(&mut world, header, &request, again),
                        Response::Updated { stamp, payload: None }
                    );
                }
                other => assert!(matches!(other, Response::Rejected(_)), "seed {seed}: {other:?}"),
            }
        }
        let value = payload(get(&mut world, victim % 3 + 1, b"k", Level::Quorum).unwrap());
        assert_eq!((updated, &value[..]), (20, &br#"{"n":20}"#[..]), "seed {seed}");
    }
}

#[test]
fn an_update_builds_on_a_put_that_its_node_has_missed() {
    for (behind, ahead_ms) in [1, 2, 3].into_iter().flat_map(|node| [(node, 0), (node, 200)]) {
        let mut world = Script::new(27, 3);
        written(put(&mut world, 1, b"k", br#"{"n":1}"#, Level::All));
        world.run_ms(1_000);
        world.cut(behind, behind % 3 + 1);
        let header = Header {
            observed: HybridTime::new(world.wall_ms() + ahead_ms, 0).packed(),
            ..world.header(1_000)
        };
        let newer = world.send(
            behind % 3 + 1,
            header,
            write("default", b"k", Some(br#"{"n":5}"#), Level::Quorum),
        );
        written(world.wait(newer));
        let header = world.header(5_000);
        let pending = world.send(behind, header, add(9));
        let answer = world.wait(pending);
        settle(&mut world, header, &add(9), answer);
        assert_eq!(payload(get(&mut world, behind, b"k", Level::Quorum).unwrap()), br#"{"n":6}"#);
    }
}

#[test]
fn updates_that_do_not_fit_into_a_cut_count_once_in_later_ones() {
    let mut world = Script::new(5, 1);
    let value = format!(r#"{{"text":"{}"}}"#, "x".repeat(300_000));
    written(put(&mut world, 1, b"k", value.as_bytes(), Level::All));
    let mut sent = Vec::new();
    for _ in 0..12 {
        let header = world.header(5_000);
        sent.push(world.send(1, header, add(100)));
    }
    let mut stamps = Vec::new();
    for pending in sent {
        let Response::Updated { stamp, .. } = world.wait(pending) else { panic!("not updated") };
        stamps.push(stamp.0);
    }
    stamps.sort_unstable();
    stamps.dedup();
    assert_eq!(stamps.len(), 12);
    let value = payload(get(&mut world, 1, b"k", Level::All).unwrap());
    assert!(value.ends_with(br#""n":12}"#));
}
