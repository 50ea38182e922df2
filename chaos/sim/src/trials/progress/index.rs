//! The progress of a ring change that moves an index from which old entries were purged. Indexers run
//! outside the core, so the trial writes the entries itself.

use starling_clock::NodeId;
use starling_core::keyspaces::{DEFAULT_KEYSPACE, IndexSpec};
use starling_wire::{
    Action, EraseRequest, EraseResponse, ErasuresRequest, KeyspaceSettings, Level, Request,
    Response, RingPhase,
};

use super::history_of;
use crate::Script;
use crate::clients::wire;
use crate::history::{Command, History, Wait};
use crate::trials::changing::replace;

/// How long moving these few kilobytes may take, in seconds. By then a node reports a standstill.
const CHANGE_S: u64 = 35;

/// A purge leaves holes in the index's logs, and then a node is replaced.
pub(in crate::trials) fn purged_index_moves(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    let index = create_index(&mut script);
    write_entries(&mut script, &index, Action::Put);
    write_entries(&mut script, &index, Action::Delete);
    let erase = Request::Erase { keyspace: index.as_str().into(), request: EraseRequest::Obsolete };
    assert!(matches!(script.ask(1, erase), Response::Erase(_)));
    write_entries(&mut script, &index, Action::Put);
    purge(&mut script);

    let new = script.join("");
    let from_us = script.now_us();
    script.edit(1, replace(3, new));
    script.run_until_phase(RingPhase::Copying);
    let has_ended = (0..=CHANGE_S).any(|_| {
        script.run_ms(1_000);
        script.ring().phase == RingPhase::Stable
    });
    let wait = Wait {
        what: "a change of the ring",
        node: NodeId(1),
        from_us,
        to_us: has_ended.then(|| script.now_us()),
        bound_us: CHANGE_S * 1_000_000,
        notes: script.core(new).ring_standstill().iter().map(|it| format!("{it:?}")).collect(),
    };
    history_of(&script, vec![wait])
}

/// Returns the name of the keyspace of its entries.
fn create_index(script: &mut Script) -> String {
    let source = script.core(1).keyspaces().get(DEFAULT_KEYSPACE).expect("it is built in").id;
    let name = IndexSpec { source, name: "by-city".into(), field: "city".into() }.keyspace();
    let settings = KeyspaceSettings {
        name: name.as_str().into(),
        replication: 3,
        partitions: 4,
        history_versions_max: Some(1),
        ..KeyspaceSettings::default()
    };
    let answer = script.ask(1, Request::KeyspaceCreate { settings });
    assert!(matches!(answer, Response::KeyspaceCreated { .. }), "{answer:?}");
    name
}

fn write_entries(script: &mut Script, index: &str, action: Action) {
    for number in 0..20 {
        let command = Command::Write {
            key: format!("Oslo-{number}").into(),
            action,
            payload: bytes::Bytes::new(),
            level: Some(Level::All),
            durability: None,
            condition: None,
        };
        let answer = script.ask(1, wire(index, &command));
        assert!(matches!(answer, Response::Written { .. }), "{answer:?}");
    }
    script.run_ms(500);
}

fn purge(script: &mut Script) {
    let is_purged = (0..120).any(|_| {
        script.run_ms(1_000);
        let answer = script.ask(1, Request::Erasures(ErasuresRequest::Hurry));
        matches!(answer, Response::Erase(EraseResponse::Status(reports))
            if reports.iter().all(|(_, it)| it.is_some_and(|it| it.purged == it.count)))
    });
    assert!(is_purged, "the purge does not end");
}
