//! Tests `FORMAT.md` against the code: its field tables must match, and its worked bytes are
//! re-encoded. The tree's sections are tested in `tree/tests/format.rs`.

use bytes::Bytes;
use starling_clock::{DiskId, NodeId, Stamp};

use crate::changes::index::{self, IndexHead, StampBounds};
use crate::log::{
    FRAME_LAYOUT, FrameHead, LogKind, Mark, Packing, SEGMENT_LAYOUT, SegmentHead, Stretch,
    encode_frame, encode_segment_header, pack_frame,
};
use crate::partition_log::{
    LogRecord, Logged, Place, Run, SavedLog, Waiting, archive, archive_index,
};
use crate::small_file::{self, SMALL_FILE_LAYOUT};
use crate::state::{HintMark, State};
use crate::wal::record::encode_event;
use crate::{
    Action, Ballot, Change, Cut, EVENT_LAYOUT, Erasure, Event, Identity, KeyspaceId, LogId,
    LogPosition, Lsn, Marks, Provenance, RequestId, Scope, erasure_file, identity, packed, varint,
};

const DOCUMENT: &str = include_str!("../FORMAT.md");

fn section(heading: &str) -> &'static str {
    let (_, rest) = DOCUMENT.split_once(&format!("# {heading}\n")).expect(heading);
    rest.split("\n# ").next().unwrap_or(rest)
}

/// The rows of a section's table whose size is a number: (field, offset, size).
fn rows(heading: &str) -> Vec<(String, usize, usize)> {
    let lines = section(heading).lines().filter(|line| line.starts_with('|'));
    lines
        .filter_map(|line| {
            let cell: Vec<&str> = line.split('|').map(str::trim).collect();
            Some((cell[3].to_owned(), cell[1].parse().ok()?, cell[2].parse().ok()?))
        })
        .collect()
}

fn check_table(heading: &str, layout: &[(&str, usize, usize)]) {
    let code: Vec<_> =
        layout.iter().map(|&(n, offset, size)| (n.to_owned(), offset, size)).collect();
    assert_eq!(rows(heading), code, "{heading}");
    for pair in layout.windows(2) {
        assert_eq!(pair[0].1 + pair[0].2, pair[1].1, "{heading}: no gap, no overlap");
    }
}

fn check_example(heading: &str, bytes: &[u8]) {
    let hex: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let lines = section(heading).lines().filter(|line| line.starts_with("    "));
    let example: Vec<&str> = lines.flat_map(str::split_whitespace).collect();
    let lines: Vec<String> = hex.chunks(32).map(|line| format!("    {}", line.join(" "))).collect();
    assert_eq!(example, hex, "{heading} should have\n{}", lines.join("\n"));
}

fn event() -> Event {
    Event {
        partition: 3,
        keyspace: KeyspaceId(0x0102),
        key: Bytes::from_static(b"key"),
        stamp: stamp("1000.2@7"),
        request: RequestId { client: 9, sequence: 2 },
        repeated: false,
        action: Action::Put,
        attributes: Bytes::new(),
        payload: Bytes::from_static(b"hi"),
    }
}

fn arrival() -> packed::Arrival {
    let (provenance, previous) = (Provenance::ReadRepair, crate::Previous::Known(stamp("999.0@1")));
    packed::Arrival { provenance, previous, again: None }
}

fn stamp(text: &str) -> Stamp {
    text.parse().unwrap()
}

#[test]
fn the_tables_are_the_codes() {
    check_table("Event", &EVENT_LAYOUT);
    check_table("Frame", &FRAME_LAYOUT);
    check_table("Segment", &SEGMENT_LAYOUT);
    check_table("Change index", &index::INDEX_LAYOUT);
    check_table("Request ids", &crate::engine::TRACE_LAYOUT);
    check_table("Small file", &SMALL_FILE_LAYOUT);
}

#[test]
fn the_example_of_an_event_is_real() {
    let mut bytes = Vec::new();
    event().encode(&mut bytes);
    check_example("Event", &bytes);
}

#[test]
fn the_example_of_an_erasure_is_real() {
    let Event { keyspace, partition, key, stamp: before, .. } = event();
    let (name, scope) = (Erasure::hash_name("people"), Scope::Key(Scope::hash(&key)));
    check_example(
        "Erasures",
        &erasure_file::encode(
            &[Erasure { keyspace, name, partition: Some(partition), scope, before }],
            1,
        ),
    );
}

#[test]
fn the_example_of_a_kind_and_body_is_real() {
    let attributes = Bytes::from_static(b"\x00\x01\x00a\x02\x00b");
    let event = Event { repeated: true, attributes, ..event() };
    let mut bytes = vec![event.borrow().kind().to_u8()];
    event.borrow().put_body(&mut bytes);
    check_example("Kind and body", &bytes);
}

#[test]
fn the_examples_of_packed_events_are_real() {
    let mut bytes = Vec::new();
    packed::put_event(&event(), &mut bytes);
    check_example("Packed event", &bytes);
    assert_eq!(packed::event(&Bytes::from(bytes)), Ok(event()));

    let mut bytes = Vec::new();
    packed::put_change(arrival(), &event(), &mut bytes);
    check_example("Change", &bytes);
}

#[test]
fn the_examples_of_the_logs_are_real() {
    let head = FrameHead { salt: 5, number: 7, count: 1, durable: 6 };
    let mut bytes = Vec::new();
    encode_frame(head, b"\x02hi", usize::MAX, &mut bytes);
    check_example("Frame", &bytes);

    let segment = SegmentHead { salt: 5, first: 7 };
    let mut bytes = encode_segment_header(LogKind::WriteAhead, segment).to_vec();
    check_example("Segment", &bytes);

    let mut records = Vec::new();
    varint::put_prefixed(&mut records, |out| {
        encode_event(7, 4, (arrival(), &event()), out);
    });
    encode_frame(head, &records, usize::MAX, &mut bytes);
    check_example("Write-ahead log", &bytes);
}

fn log() -> LogId {
    LogId { keyspace: KeyspaceId(0x0102), partition: 3 }
}

fn ballot(round: u64) -> Ballot {
    Ballot { round, node: NodeId(7) }
}

#[test]
fn the_examples_of_logs_of_partitions_are_real() {
    let marks = Marks::LATE.with(Marks::HIDDEN);
    let events = vec![(stamp("1000.0@7"), Marks::NONE), (stamp("1000.1@3"), marks)];
    let cut = Cut { up_to: stamp("1000.2@9"), events, ..Cut::default() };
    let mut bytes = Vec::new();
    cut.encode(&mut bytes);
    check_example("Cut", &bytes);

    let vote = LogRecord::Vote { log: log(), ballot: ballot(2), number: 4, cut };
    bytes.clear();
    vote.encode(&mut bytes);
    check_example("Logs of partitions", &bytes);

    let places = vec![Place::new(8, Marks::NONE), Place::new(6, Marks::LATE)];
    bytes.clear();
    Run::Places { log: log(), first: 300, places }.encode(&mut bytes);
    check_example("Runs", &bytes);
}

#[test]
fn the_examples_of_the_archive_are_real() {
    let packed::Arrival { provenance, previous, again } = arrival();
    let change = Change { sequence: 6, event: event(), provenance, previous, again };
    let mut bytes = Vec::new();
    archive::encode(&Logged { offset: 300, marks: Marks::LATE, change }, &mut bytes);
    check_example("Archive", &bytes);

    let marks = [Mark { number: 4, offset: 32 }];
    let contents = archive_index::encode(150, 6, stamp("2000.0@1"), &marks);
    check_example("Archive index", &small_file::encode(archive_index::MAGIC, &contents));
}

#[test]
fn the_example_of_a_change_index_is_real() {
    let bounds = StampBounds { least: stamp("1000.0@1"), greatest: stamp("2000.0@1") };
    let head = IndexHead { first: 4, next: 6, bytes: 150, sealed_ms: 5000, bounds };
    let marks = [Mark { number: 4, offset: 32 }];
    let bytes = index::encode_index(
        &head,
        &marks,
        &[0x0a0b << 32, 0x0a0c << 32 | 1, 0x0a0d << 32 | 1, 0x0a0e << 32],
    );
    check_example("Change index", &bytes);
}

#[test]
fn the_examples_of_the_small_files_are_real() {
    let owner = Identity {
        cluster: "demo".to_owned(),
        node: NodeId(7),
        disk: DiskId(0x0123_4567_89ab_cdef),
    };
    check_example("Identity", &small_file::encode(identity::MAGIC, &identity::encode(&owner, 9)));

    let mut state = State { up_to: Lsn(12), changes: 8, ..State::default() };
    state.metas.insert("clock".to_owned(), Bytes::from_static(b"5"));
    state.hints.insert(NodeId(9), HintMark { done: 3, next: 6 });
    let position = LogPosition { cuts: 1, ballot: ballot(1), next: 1, up_to: stamp("1000.2@9") };
    let mut saved = SavedLog::default();
    saved.replica.position = position;
    saved.replica.votes.promised = ballot(2);
    saved.replica.take(Waiting { stamp: stamp("1000.3@7"), sequence: 7 });
    saved.index.extend(0, &[Place::new(5, Marks::NONE)], position);
    state.logs.disk = DiskId(10);
    state.logs.logs.insert(log(), saved);
    check_example("State", &small_file::encode(crate::state::MAGIC, &state.encode()));
}

#[test]
fn the_example_of_a_shared_segment_is_real() {
    let mut bytes =
        encode_segment_header(LogKind::Shared, SegmentHead { salt: 5, first: 7 }).to_vec();
    let head = |number| FrameHead { salt: 5, number, count: 1, durable: 7 };
    let plain = Packing { compress_from: usize::MAX, repeats: None, has_no_events: true };
    pack_frame(head(7), b"\x03*hi", plain, &mut bytes);
    let repeats = Some(Stretch { frame: 32, start: 2, length: 2 });
    pack_frame(head(8), b"\x03+hi", Packing { repeats, has_no_events: false, ..plain }, &mut bytes);
    check_example("Shared segment", &bytes);
}
