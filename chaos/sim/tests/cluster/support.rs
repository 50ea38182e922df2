//! Requests and assertions that the tests share.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_sim::Script;
use starling_storage::{Event, Provenance};
use starling_wire::codec::{Blob, List, Text, WireAttributes};
use starling_wire::{
    Action, Condition, Cursor, ErrorCode, Header, KeyspaceSettings, Level, Request, Response, Row,
    Version, WireError,
};

pub(crate) const HOUR_MS: i64 = 3_600_000;
/// All peers have noticed a crash after this long, in milliseconds.
pub(crate) const NOTICED_MS: u64 = 1_100;

/// A write; without a payload it is a delete.
pub(crate) fn write(keyspace: &str, key: &[u8], payload: Option<&[u8]>, level: Level) -> Request {
    Request::Write {
        keyspace: keyspace.into(),
        key: Blob(Bytes::copy_from_slice(key)),
        action: if payload.is_some() { Action::Put } else { Action::Delete },
        attributes: WireAttributes::default(),
        payload: Blob(Bytes::copy_from_slice(payload.unwrap_or_default())),
        level: Some(level),
        durability: None,
        condition: None,
    }
}

/// At QUORUM.
pub(crate) fn write_if(key: &[u8], payload: &[u8], wanted: Condition) -> Request {
    write_in_if("default", key, payload, wanted)
}

pub(crate) fn write_in_if(
    keyspace: &str,
    key: &[u8],
    payload: &[u8],
    wanted: Condition,
) -> Request {
    let mut request = write(keyspace, key, Some(payload), Level::Quorum);
    let Request::Write { condition, .. } = &mut request else { unreachable!() };
    *condition = Some(wanted);
    request
}

/// The home replicas of a key, in the order in which they propose cuts.
pub(crate) fn homes_of(world: &Script, keyspace: &str, key: &[u8]) -> Vec<u64> {
    let core = world.core(1);
    let keyspace = core.keyspaces().get(keyspace).expect("it was created");
    let homes = core.cluster().homes_of(keyspace, keyspace.settings.partition_of(key));
    homes.iter().map(|node| node.0).collect()
}

pub(crate) fn proposer_of(world: &Script, keyspace: &str, key: &[u8]) -> u64 {
    homes_of(world, keyspace, key)[0]
}

pub(crate) fn put(
    world: &mut Script,
    id: u64,
    key: &[u8],
    payload: &[u8],
    level: Level,
) -> Response {
    world.ask(id, write("default", key, Some(payload), level))
}

pub(crate) fn delete(world: &mut Script, id: u64, key: &[u8], level: Level) -> Response {
    world.ask(id, write("default", key, None, level))
}

pub(crate) fn get(
    world: &mut Script,
    id: u64,
    key: &[u8],
    level: Level,
) -> Result<Option<Version>, WireError> {
    let key = Blob(Bytes::copy_from_slice(key));
    let request = Request::Get { keyspace: "default".into(), key, at: None, level: Some(level) };
    match world.ask(id, request) {
        Response::Value { version } => Ok(version),
        Response::Error(error) => Err(error),
        other => panic!("{other:?} to a get"),
    }
}

/// A page of a key's versions from a stamp on, and whether there are more.
pub(crate) fn page(
    world: &mut Script,
    id: u64,
    key: &[u8],
    (from, limit): (Stamp, u32),
    level: Level,
) -> (List<Version>, bool) {
    let request = Request::History {
        keyspace: "default".into(),
        key: Blob(Bytes::copy_from_slice(key)),
        from: from.into(),
        to: Stamp::MAX.into(),
        descending: false,
        limit,
        level: Some(level),
    };
    match world.ask(id, request) {
        Response::History { versions, more } => (versions, more),
        other => panic!("{other:?} to a history"),
    }
}

/// All versions of a key.
pub(crate) fn history(world: &mut Script, id: u64, key: &[u8], level: Level) -> List<Version> {
    let (versions, more) = page(world, id, key, (Stamp::ZERO, 1_000), level);
    assert!(!more);
    versions
}

/// All rows, in pages of `limit`.
pub(crate) fn scan(world: &mut Script, id: u64, limit: u32, level: Level) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut cursor: Option<Cursor> = None;
    loop {
        let request = Request::Scan {
            keyspace: "default".into(),
            prefix: Blob::default(),
            cursor,
            limit,
            deletes: false,
            level: Some(level),
        };
        let Response::Page { rows: page, cursor: next } = world.ask(id, request) else {
            panic!("no page");
        };
        rows.extend(page.0);
        cursor = next;
        if cursor.is_none() {
            return rows;
        }
    }
}

pub(crate) fn written(response: Response) -> (Stamp, bool, u8) {
    match response {
        Response::Written { stamp, superseded, acks, .. } => (stamp.0, superseded, acks),
        other => panic!("{other:?} to a write"),
    }
}

pub(crate) fn code(response: Response) -> ErrorCode {
    match response {
        Response::Error(error) => error.code,
        other => panic!("{other:?}, an error was expected"),
    }
}

pub(crate) fn payload(version: Option<Version>) -> Vec<u8> {
    let version = version.expect("there is a version");
    assert_eq!(version.action, Action::Put);
    version.payload.to_vec()
}

/// Asserts that a node's change log has exactly its events, each once.
pub(crate) fn check_changes(world: &Script, id: u64) {
    let replica = world.replica(id);
    let sequences = replica.changes.iter().map(|change| change.sequence);
    assert!(sequences.eq(1..=replica.changes.len() as u64), "node {id}: a gap");
    let place = |event: &Event| (event.keyspace, event.key.clone(), event.stamp);
    let mut logged: Vec<_> = replica.changes.iter().map(|change| place(&change.event)).collect();
    logged.sort();
    let mut held: Vec<_> = replica.events.iter().map(place).collect();
    held.sort();
    assert_eq!(logged, held, "node {id}: the log and the tables");
}

/// Asserts that all nodes have the same events, and nothing in flight.
pub(crate) fn equal(world: &Script) {
    let events = world.replica(1).events;
    for id in world.nodes() {
        check_changes(world, id);
        assert_eq!(world.replica(id).events, events, "node {id}");
        assert_eq!(world.core(id).in_flight(), 0, "node {id}");
    }
}

pub(crate) fn provenances(world: &Script, id: u64) -> Vec<Provenance> {
    world.replica(id).changes.iter().map(|change| change.provenance).collect()
}

pub(crate) fn settings(name: &str, replication: u8) -> KeyspaceSettings {
    KeyspaceSettings { name: Text::from(name), replication, ..KeyspaceSettings::default() }
}

/// Three nodes with the keyspace `queue`, which keeps no history.
pub(crate) fn with_queue(seed: u64) -> Script {
    let mut world = Script::new(seed, 3);
    let queue = KeyspaceSettings { history_versions_max: Some(1), ..settings("queue", 3) };
    world.ask(1, Request::KeyspaceCreate { settings: queue });
    world
}

/// Deletes the key `job`, and enough others that merges drop all traces of them.
pub(crate) fn forget_job(world: &mut Script) {
    written(world.ask(1, write("queue", b"job", None, Level::All)));
    for n in 0..1_000_u32 {
        written(world.ask(1, write("queue", &n.to_be_bytes(), None, Level::Quorum)));
    }
    world.run_ms(70_000);
    assert!(world.nodes().all(|id| world.replica(id).events.is_empty()));
}

/// Sends a request to node 1, and returns a retry of it, as if the answer had been lost.
pub(crate) fn lose_answer(world: &mut Script, request: Request) -> (Header, Request) {
    let header = world.header(5_000);
    let pending = world.send(1, header, request.clone());
    let answer = world.wait(pending);
    assert!(!matches!(answer, Response::Error(_)), "{answer:?}");
    (Header { attempt: 1, ..header }, request)
}
