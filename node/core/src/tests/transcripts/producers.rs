//! Golden transcripts of producers. These commands are added to those of the log's transcripts:
//!
//! - `> topic` creates a topic with one partition. Its log is the one that is written and shown.
//! - `> produce NODE EPOCH NUMBER..` sends the records with these numbers together. For a topic,
//!   each is a batch of its own.

use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use starling_storage::batch::{Head, NewRecord, Writer};
use starling_storage::{Action, LogId, RequestId};
use starling_wire::{Header, KeyspaceSettings, Layout, Request, Topic};

use super::{KEY, Trio};
use crate::batch::{Batch, Produced, Record, Source};
use crate::{ConnectionId, Input};

const TOPIC: &str = "topic";

fn create_topic(trio: &mut Trio) {
    let settings =
        KeyspaceSettings { name: TOPIC.into(), replication: 3, ..KeyspaceSettings::default() };
    let layout = Layout { separator: None, topic: Some(Topic::new(1)) };
    let request = RequestId { client: 9, sequence: 0 };
    let header = Header { request, attempt: 0, timeout_ms: 2000, epoch: 0, observed: 0, until: 0 };
    let request = Request::KeyspaceCreateWith { settings, layout };
    let (node, connection) = (trio.homes[0], ConnectionId(1));
    trio.inputs.push_back((node, Input::Request { connection, id: 0, header, request }));
    trio.step("skip 1000");
    let core = &trio.nodes[&node].core;
    let topic = core.keyspaces().get(TOPIC).unwrap();
    let partition = core.cluster().partitioning(topic).ring_partition(0);
    trio.log = LogId { keyspace: topic.id, partition };
    trio.homes = core.homes(topic, 0).to_vec();
}

fn record(epoch: u8, number: u8, is_batch: bool) -> Record {
    let client = 100 + u64::from(epoch);
    if is_batch {
        let mut writer = Writer::new(0, 1).numbered(1, epoch.into(), number.into());
        writer.push(NewRecord { offset: 0, time_ms: 1, key: None, value: None, headers: &[] });
        let batch = writer.finish();
        return Record::of_batch(client, &Head::of(&batch).unwrap(), batch.clone());
    }
    Record {
        request: RequestId { client, sequence: number.into() },
        key: KEY.into(),
        action: Action::Put,
        attributes: Bytes::new(),
        payload: "value".into(),
    }
}

fn produce(trio: &mut Trio, name: &str, epoch: u8, numbers: &[&str]) {
    let node = trio.homes["abc".find(name).unwrap()];
    let is_topic = trio.nodes[&node].core.keyspaces().get(TOPIC).is_some();
    let batch = Box::new(Batch {
        keyspace: trio.log.keyspace,
        partition: is_topic.then_some(0),
        source: Some(Source { id: 1, epoch: epoch.into() }),
        records: numbers.iter().map(|it| record(epoch, it.parse().unwrap(), is_topic)).collect(),
        timeout_ms: 2000,
    });
    trio.last += 1;
    trio.inputs.push_back((node, Input::Produce { id: trio.last, batch }));
    trio.run();
}

pub(super) fn answer(produced: &Produced) -> String {
    let placed = produced.placed.iter().map(|placed| match placed.offset {
        Some(offset) => format!("written at {offset}"),
        None => "written".to_owned(),
    });
    let rejected = produced.rejected.iter().map(|rejected| format!("{rejected:?}"));
    placed.chain(rejected).collect::<Vec<_>>().join(", ")
}

/// `UPDATE=1 cargo test` rewrites the transcripts: read the diff before you commit it.
#[test]
fn transcripts() {
    for name in ["producer-records", "producer-batches"] {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tests/transcripts");
        let path = folder.join(format!("{name}.txt"));
        let expected = std::fs::read_to_string(&path).unwrap();
        let mut trio = Trio::new();
        for line in expected.lines().filter(|line| line.starts_with(['>', '#'])) {
            writeln!(trio.text, "{line}").unwrap();
            let Some(command) = line.strip_prefix("> ") else { continue };
            match command.split(' ').collect::<Vec<_>>().as_slice() {
                ["topic"] => create_topic(&mut trio),
                ["produce", node, epoch, numbers @ ..] => {
                    produce(&mut trio, node, epoch.parse().unwrap(), numbers);
                }
                _ => trio.step(command),
            }
        }
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, trio.text).unwrap();
        } else {
            assert_eq!(trio.text, expected, "{name}");
        }
    }
}
