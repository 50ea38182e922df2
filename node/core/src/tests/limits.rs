//! Attempts that arrive, or go on, after their client has abandoned them.

use starling_clock::HybridTime;
use starling_wire::{
    EraseRequest, ErrorCode, GroupOffset, GroupRequest, GroupResponse, Header, Request, Response,
};

use super::rig::{Rig, START_MS, blob, code_of, get, put, settings};
use crate::base::limits::Limits;

/// The header of an attempt that must take effect between these times since the start.
fn between(rig: &Rig, after_ms: u64, until_ms: u64) -> Header {
    let packed = |ms| HybridTime::new(START_MS + ms, 0).packed();
    Header {
        observed: packed(after_ms),
        until: packed(until_ms),
        timeout_ms: 10_000,
        ..rig.header()
    }
}

/// Lets time pass until the request has its answer.
fn wait_for(rig: &mut Rig, id: u64) -> Response {
    for _ in 0..2000 {
        if let Some(response) = rig.answer(id) {
            return response;
        }
        rig.pass(5);
        rig.sync();
    }
    panic!("request {id} gets no answer");
}

fn ask(rig: &mut Rig, header: Header, request: Request) -> Response {
    let id = rig.send(header, request);
    wait_for(rig, id)
}

fn ask_freely(rig: &mut Rig, request: Request) -> Response {
    let header = rig.header();
    ask(rig, header, request)
}

fn commit(offset: u64) -> Request {
    let offset =
        GroupOffset { keyspace: "default".into(), id: 1, partition: 0, offset, note: "".into() };
    let request = GroupRequest::Commit { member: None, offsets: vec![offset].into() };
    Request::Group { group: "billing".into(), request }
}

fn erase() -> Request {
    Request::Erase {
        keyspace: "default".into(),
        request: EraseRequest::Keys(vec![blob("key")].into()),
    }
}

#[test]
fn no_change_is_accepted_after_its_limit() {
    let mut rig = Rig::new(1, Limits::default());
    rig.pass(500);
    let create = Request::KeyspaceCreate { settings: settings("new", 1) };
    let drop = Request::KeyspaceDrop { name: "default".into(), id: None };
    for request in [create, drop, commit(10), erase(), put("key", "late")] {
        let header = between(&rig, 0, 400);
        assert_eq!(
            code_of(ask(&mut rig, header, request.clone())),
            ErrorCode::Overloaded,
            "{request:?}"
        );
    }
    assert_eq!(rig.core.keyspaces().iter().count(), 1);
}

#[test]
fn a_commit_cannot_follow_the_retry_that_was_ordered_after_its_limit() {
    let mut rig = Rig::new(1, Limits::default());
    assert_eq!(ask_freely(&mut rig, commit(0)), Response::Group(GroupResponse::Done));
    let limit_ms = rig.now.wall_ms - START_MS + 100;
    let header = between(&rig, limit_ms, limit_ms + 400);
    assert_eq!(ask(&mut rig, header, commit(100)), Response::Group(GroupResponse::Done));
    assert!(rig.now.wall_ms < START_MS + limit_ms, "only the retry makes the first attempt late");
    let header = between(&rig, 0, limit_ms);
    assert_eq!(rig.code(header, commit(10)), ErrorCode::Overloaded);
    assert_eq!(rig.core.group_offsets().map(|(_, it)| it.offset).collect::<Vec<_>>(), [100]);
}

#[test]
fn changes_that_stall_past_their_limits_do_nothing() {
    let mut rig = Rig::new(1, Limits::default());
    ask_freely(&mut rig, put("key", "kept"));
    rig.hold = true;
    let ahead = rig.send(rig.header(), Request::KeyspaceCreate { settings: settings("ahead", 1) });
    let drop = Request::KeyspaceDrop { name: "default".into(), id: None };
    let stalled =
        [drop, commit(10), erase()].map(|request| rig.send(between(&rig, 0, 400), request));
    rig.pass(600);
    rig.hold = false;
    rig.run();
    assert!(matches!(wait_for(&mut rig, ahead), Response::KeyspaceCreated { .. }));
    for id in stalled {
        assert_eq!(code_of(wait_for(&mut rig, id)), ErrorCode::Overloaded);
    }
    assert_eq!(rig.core.group_offsets().count(), 0);
    let Response::Value { version } = ask_freely(&mut rig, get("key")) else { panic!() };
    assert_eq!(version.unwrap().payload, blob("kept"));
}
