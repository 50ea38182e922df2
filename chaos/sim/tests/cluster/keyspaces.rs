//! Every node knows the keyspaces, and what it has lost of them.

use starling_sim::Script;
use starling_wire::codec::List;
use starling_wire::{
    DiskStage, ErrorCode, GroupOffset, GroupRequest, GroupResponse, KeyspaceSetting, Level,
    Request, Response,
};

use crate::support::{NOTICED_MS, code, lose_answer, settings, write, written};

#[test]
fn a_keyspace_is_known_everywhere_and_outlives_restarts() {
    let mut world = Script::new(9, 3);
    let request = write("orders", b"key", Some(b"value"), Level::Quorum);
    assert_eq!(code(world.ask(2, request.clone())), ErrorCode::KeyspaceUnknown);
    let create =
        |replication| Request::KeyspaceCreate { settings: settings("orders", replication) };
    for (replication, fine) in [(3, true), (3, true), (2, false)] {
        let response = world.ask(1, create(replication));
        assert_eq!(
            matches!(response, Response::KeyspaceCreated { nodes: 3 }),
            fine,
            "{response:?}"
        );
    }
    for id in [3, 2, 1] {
        world.crash(id);
        world.run_ms(100);
        world.start(id);
        world.run_ms(500);
        let known = world.replica(id).keyspaces;
        assert!(known.contains("orders"), "node {id} knows {known:?}");
        written(world.ask(id, request.clone()));
    }
}

#[test]
fn a_node_that_lost_its_disk_names_the_keyspaces_that_had_no_other_replica() {
    let mut world = Script::new(23, 3);
    let create = |world: &mut Script, name: &str, replication| {
        let request = Request::KeyspaceCreate { settings: settings(name, replication) };
        assert!(matches!(world.ask(1, request), Response::KeyspaceCreated { nodes: 3 }));
    };
    let lost = |world: &mut Script| -> Vec<String> {
        let Response::Status(status) = world.ask(3, Request::Status) else { panic!("no status") };
        assert_eq!(status.disk.stage, DiskStage::Complete);
        status.disk.lost.iter().map(|name| name.0.clone()).collect()
    };
    create(&mut world, "single", 1);
    create(&mut world, "safe", 2);
    assert!(lost(&mut world).is_empty());
    world.replace_disk(3);
    world.start(3);
    world.run_ms(5_000);
    create(&mut world, "later", 1);
    assert_eq!(lost(&mut world), ["single"]);
    world.crash(3);
    world.start(3);
    world.run_ms(2_000);
    assert!(lost(&mut world).is_empty(), "a restart takes note of it");
}

#[test]
fn a_node_that_is_cut_off_denies_nothing_that_others_may_have_created() {
    let mut world = Script::new(30, 3);
    world.isolate(1);
    world.run_ms(NOTICED_MS);
    let group = |request| Request::Group { group: "readers".into(), request };
    let offset =
        GroupOffset { keyspace: "default".into(), id: 0, partition: 0, offset: 7, note: "".into() };
    let commit = || GroupRequest::Commit { member: None, offsets: List(vec![offset.clone()]) };
    let is_committed = |answer: Response| matches!(answer, Response::Group(GroupResponse::Done));
    assert!(
        is_committed(world.ask(2, group(commit()))) || is_committed(world.ask(3, group(commit())))
    );
    let offsets = world.ask(1, group(GroupRequest::Offsets));
    assert!(!matches!(offsets, Response::Group(GroupResponse::Offsets(_))), "{offsets:?}");
    let created = Request::KeyspaceCreate { settings: settings("new", 3) };
    assert!(matches!(world.ask(2, created), Response::KeyspaceCreated { .. }));
    let found = world.ask(1, write("new", b"k", Some(b"value"), Level::One));
    assert!(matches!(&found, Response::Error(it) if it.code == ErrorCode::NotReady), "{found:?}");
}

#[test]
fn a_retried_alteration_keeps_what_another_client_has_set_meanwhile() {
    let mut world = Script::new(32, 3);
    world.ask(1, Request::KeyspaceCreate { settings: settings("orders", 3) });
    let keep = |versions| Request::KeyspaceAlter {
        name: "orders".into(),
        settings: List(vec![KeyspaceSetting::HistoryVersionsMax(Some(versions))]),
    };
    let kept = |world: &mut Script, header, request| {
        let pending = world.send(3, header, request);
        match world.wait(pending) {
            Response::KeyspaceAltered { settings, .. } => settings.history_versions_max,
            other => panic!("{other:?}"),
        }
    };
    let (header, retry) = lose_answer(&mut world, keep(5));
    world.ask(2, keep(9));
    for id in 1..=3 {
        world.crash(id);
        world.start(id);
    }
    world.run_ms(3_000);
    assert_eq!(kept(&mut world, header, retry), Some(9));
    assert_eq!(kept(&mut world, header, keep(7)), Some(7), "a different request is no retry");
}

#[test]
fn a_retried_drop_spares_a_keyspace_that_was_created_again() {
    let mut world = Script::new(33, 3);
    let create = Request::KeyspaceCreate { settings: settings("orders", 3) };
    world.ask(1, create.clone());
    let drop = Request::KeyspaceDrop { name: "orders".into(), id: None };
    let (header, retry) = lose_answer(&mut world, drop);
    world.ask(2, create);
    let pending = world.send(3, header, retry);
    assert!(matches!(world.wait(pending), Response::KeyspaceDropped { .. }));
    assert!(world.core(3).keyspaces().get("orders").is_some());
}

#[test]
fn requests_are_not_stored_in_a_data_format_that_older_nodes_read() {
    let mut world = Script::in_format(34, 3, 5);
    lose_answer(&mut world, Request::KeyspaceCreate { settings: settings("orders", 3) });
    let version = world.core(1).keyspaces().encode()[0];
    assert!(version < 7, "release 0.5 cannot read a part of version {version}");
}
