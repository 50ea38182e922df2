//! Golden transcripts of producers. These commands are added to those of the log's transcripts:
//!
//! - `> topic` creates a topic with one partition. Its log is the one that is written and shown.
//! - `> produce NODE EPOCH NUMBER..` sends the records with these numbers together. For a topic,
//!   each is a batch of its own.

use bytes::Bytes;
use starling_storage::batch::{Head, NewRecord, Writer};
use starling_storage::{Action, LogId, RequestId};
use starling_wire::{KeyspaceSettings, Layout, Request, Topic};

use super::{KEY, Network};
use crate::Input;
use crate::base::batch::{Batch, Produced, Record, Source};

const TOPIC: &str = "topic";

fn create_topic(network: &mut Network) {
    let settings =
        KeyspaceSettings { name: TOPIC.into(), replication: 3, ..KeyspaceSettings::default() };
    let layout = Layout { separator: None, topic: Some(Topic::new(1)) };
    let node = network.homes[0];
    network.request(node, Request::KeyspaceCreateWith { settings, layout });
    network.step("skip 1000");
    let core = &network.nodes[&node].core;
    let topic = core.keyspaces().get(TOPIC).unwrap();
    let partition = core.cluster().partitioning(topic).ring_partition(0);
    network.log = LogId { keyspace: topic.id, partition };
    network.homes = core.homes(topic, 0).to_vec();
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

fn produce(network: &mut Network, name: &str, epoch: u8, numbers: &[&str]) {
    let node = network.homes["abc".find(name).unwrap()];
    let is_topic = network.nodes[&node].core.keyspaces().get(TOPIC).is_some();
    let batch = Box::new(Batch {
        keyspace: network.log.keyspace,
        partition: is_topic.then_some(0),
        source: Some(Source { id: 1, epoch: epoch.into() }),
        records: numbers.iter().map(|it| record(epoch, it.parse().unwrap(), is_topic)).collect(),
        timeout_ms: 2000,
    });
    network.last += 1;
    network.inputs.push_back((node, Input::Produce { id: network.last, batch }));
    network.run();
}

pub(super) fn answer(produced: &Produced) -> String {
    let placed = produced.placed.iter().map(|placed| match placed.offset {
        Some(offset) => format!("written at {offset}"),
        None => "written".to_owned(),
    });
    let rejected = produced.rejected.iter().map(|rejected| format!("{rejected:?}"));
    placed.chain(rejected).collect::<Vec<_>>().join(", ")
}

fn step(network: &mut Network, command: &str) {
    match command.split(' ').collect::<Vec<_>>().as_slice() {
        ["topic"] => create_topic(network),
        ["produce", node, epoch, numbers @ ..] => {
            produce(network, node, epoch.parse().unwrap(), numbers);
        }
        _ => network.step(command),
    }
}

#[test]
fn transcripts() {
    for name in ["producer-records", "producer-batches"] {
        super::check(name, Network::new(3), step);
    }
}
