//! A consumer that applies what it gets ends with what a scan shows.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use serde_json::{Value, json};
use starling_client::{Client, ClientError};
use starling_storage::batch::{NewRecord, Writer, placeholder};

use super::broker::{Broker, number};
use super::records::{Fetched, batch, records};
use super::{Rig, topic};
use crate::http_data::ask;

async fn create(broker: &mut Broker, name: &str, partitions: i32) {
    let topics = json!({ "Topics": [topic(name, partitions, 1)] });
    assert_eq!(broker.ask("CreateTopics", 5, topics).await["Topics"][0]["ErrorCode"], 0);
}

/// The batches of a partition from an offset on, with all writes that were acknowledged.
pub(super) async fn fetch_all(broker: &mut Broker, name: &str, partition: u32, from: u64) -> Bytes {
    let end =
        json!({ "Name": name, "Partitions": [{ "PartitionIndex": partition, "Timestamp": -1 }] });
    let told = broker.ask("ListOffsets", 1, json!({ "Topics": [end] })).await;
    assert_eq!(number(&told["Topics"][0]["Partitions"][0]["ErrorCode"]), 0);
    broker.fetch(name, partition, from).await.unwrap()
}

async fn scan(client: &Client, name: &str) -> BTreeMap<String, String> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let rows = client.keyspace(name).scan("").collect().await.unwrap();
    rows.iter().map(|row| (text(&row.key), text(&row.version.payload))).collect()
}

#[tokio::test]
async fn every_write_of_a_key_goes_to_the_partition_of_its_records() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "a", 4).await;
    let client = rig.client().await;
    let keyspace = client.keyspace("a");
    let (_, definition) = client.keyspace_definition("a").await.unwrap().unwrap();
    let elsewhere = |key: &str| (definition.partition_of(key.as_bytes()) + 1) % 4;
    let mut produce = async |key: &str, value: &str| {
        assert_eq!(
            broker.produce("a", elsewhere(key), &batch(None, &[(Some(key), value)])).await.0,
            0
        );
    };
    for key in ["put", "delete", "conditional", "append", "erase", "http"] {
        produce(key, "old").await;
    }
    keyspace.put("put", "new").await.unwrap();
    keyspace.delete("delete").await.unwrap();
    let old = keyspace.get("conditional").await.unwrap().unwrap().stamp;
    keyspace.put("conditional", "new").if_version(old).await.unwrap();
    let stale = keyspace.put("conditional", "stale").if_version(old).await;
    assert!(matches!(stale, Err(ClientError::Conflict { .. })), "{stale:?}");
    keyspace.append("append").event("new").await.unwrap();
    assert_eq!(keyspace.erase_keys(["erase", "unwritten"]).await.unwrap().existed, Some(1));
    produce("erase", "new").await;
    produce("unwritten", "new").await;
    assert_eq!(ask(&rig.node, "DELETE /v1/keyspaces/a/keys/http", &[], "").await.0 / 100, 2);

    let mut sink = BTreeMap::new();
    for partition in 0..4 {
        for Fetched { key, value, .. } in records(fetch_all(&mut broker, "a", partition, 0).await) {
            let key = key.unwrap();
            assert_eq!(partition, elsewhere(&key), "{key}");
            match value {
                Some(value) => sink.insert(key, value),
                None => sink.remove(&key),
            };
        }
    }
    assert_eq!((sink.len(), sink), (5, scan(&client, "a").await));
}

#[tokio::test]
async fn a_repeated_write_is_recognized_although_a_producer_has_moved_its_key() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "a", 4).await;
    let client = rig.client().await;
    let (keyspace, (_, definition)) =
        (client.keyspace("a"), client.keyspace_definition("a").await.unwrap().unwrap());
    for (key, is_conditional) in [("plain", false), ("conditional", true)] {
        let partition = |step| (definition.partition_of(key.as_bytes()) + step) % 4;
        broker.produce("a", partition(1), &batch(None, &[(Some(key), "first")])).await;
        let first = keyspace.get(key).await.unwrap().unwrap().stamp;
        let id = starling_client::RequestId { client: 7, sequence: is_conditional.into() };
        let put = || {
            let put = keyspace.put(key, "second").repeating(id);
            if is_conditional { put.if_version(first) } else { put }
        };
        let written = put().await.unwrap().stamp;
        broker.produce("a", partition(2), &batch(None, &[(Some(key), "third")])).await;
        // Another coordinator would not remember the answer either.
        let again = keyspace.put(key, "second").repeating(id).level(starling_client::Level::All);
        let again = if is_conditional { put() } else { again };
        assert_eq!(again.await.unwrap().stamp, written, "{key}");
        assert_eq!(keyspace.get(key).await.unwrap().unwrap().payload, "third", "{key}");
    }
}

#[tokio::test]
async fn copied_headers_expire_and_erase_nothing_but_a_producer_can_add_a_time_to_live() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "in", 1).await;
    create(&mut broker, "out", 1).await;
    let client = rig.client().await;
    let input = client.keyspace("in");
    input.put("expiring", "v").header("starling.ttl", "1h").header("own", "kept").await.unwrap();
    input.put("erased", "v").await.unwrap();
    input.erase("erased").await.unwrap();
    let read = records(fetch_all(&mut broker, "in", 0, 0).await);
    let headers_of = |at: usize| -> Vec<_> {
        read[at].headers.iter().map(|(name, it)| (name.as_str(), Some(it.as_bytes()))).collect()
    };
    assert!(headers_of(0).contains(&("starling.ttl", Some(b"1h"))));
    let with_ttl =
        |ttl: &'static str| [headers_of(0), vec![("starling.ttl", Some(ttl.as_bytes()))]].concat();
    let sent = [
        ("copy", headers_of(0)),
        ("same", with_ttl("1h")),
        ("other", with_ttl("2h")),
        ("tombstone", headers_of(2)),
    ];
    let mut writer = Writer::new(0, 1000);
    for (offset, (key, headers)) in (0..).zip(&sent) {
        let value = (*key != "tombstone").then_some(&b"v"[..]);
        writer.push(NewRecord { offset, time_ms: 1000, key: Some(key.as_bytes()), value, headers });
    }
    let sent = writer.finish_lz4();
    for name in ["out", "t"] {
        assert_eq!(broker.produce(name, 0, &sent).await.0, 0);
        let output = client.keyspace(name);
        for (key, ttl) in [("copy", None), ("same", Some("1h")), ("other", Some("2h"))] {
            let value = output.get(key).await.unwrap().unwrap();
            assert_eq!(value.header("starling.ttl").cloned(), ttl.map(Bytes::from), "{name} {key}");
            assert_eq!(value.header("own").unwrap(), "kept");
        }
        assert!(!output.get("tombstone").with_deletes().await.unwrap().unwrap().is_erased());
    }
}

/// The offset, the operation and the rows of each envelope, and the offset of a final placeholder.
async fn envelopes(broker: &mut Broker, from: u64) -> (Vec<Value>, Option<u64>) {
    let mut batches = fetch_all(broker, "a.debezium", 0, from).await;
    let last = batches.slice(batches.len().saturating_sub(placeholder(0).len())..);
    let passed = last.clone().try_get_u64().ok().filter(|offset| placeholder(*offset) == last);
    batches.truncate(batches.len() - passed.map_or(0, |_| last.len()));
    let brief = |Fetched { offset, value, .. }| match value {
        Some(value) => {
            let envelope: Value = serde_json::from_str(&value).unwrap();
            json!([offset, envelope["op"], envelope["before"], envelope["after"]])
        }
        None => json!([offset, "tombstone"]),
    };
    (records(batches).into_iter().map(brief).collect(), passed)
}

#[tokio::test]
async fn envelopes_change_only_rows_that_are_there_wherever_a_consumer_goes_on() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "a", 1).await;
    let client = rig.client().await;
    let keyspace = client.keyspace("a");
    keyspace.put("gone", r#"{"n":1}"#).await.unwrap();
    for key in ["gone", "gone", "never"] {
        keyspace.delete(key).await.unwrap();
    }
    let deleted = vec![json!([0, "c", null, { "n": 1 }]), json!([1, "d", { "n": 1 }, null])];
    assert_eq!(envelopes(&mut broker, 0).await, (deleted, Some(3)));
    assert_eq!(envelopes(&mut broker, 2).await, (Vec::new(), Some(3)));

    keyspace.put("ada", r#"{"n":2}"#).await.unwrap();
    broker.produce("a", 0, &batch(None, &[(Some("ada"), r#"{"n":3}"#)])).await;
    keyspace.erase_keys(["ada", "gone"]).await.unwrap();
    let (gone, ada) = (json!({ "key": "gone" }), json!({ "key": "ada" }));
    let erased = [
        json!([0, "c", null, gone]),
        json!([1, "d", gone, null]),
        json!([2, "tombstone"]),
        json!([4, "c", null, ada]),
        json!([5, "u", ada, ada]),
        json!([6, "d", ada, null]),
        json!([7, "tombstone"]),
    ];
    for _ in ["before the purge", "after it"] {
        for from in 0..8 {
            let rest = erased.iter().filter(|it| Some(from) <= it[0].as_u64()).cloned().collect();
            assert_eq!(envelopes(&mut broker, from).await, (rest, None), "from {from}");
        }
        crate::harness::until(async || client.hurry_erasures().await.unwrap().is_done()).await;
    }
}

#[tokio::test]
async fn a_batch_after_a_gap_is_refused_where_the_numbers_wrap() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "a", 1).await;
    let four = ["a", "b", "c", "d"].map(|key| (Some(key), "v"));
    for name in ["a", "t"] {
        let history = batch(Some(i32::MAX - 67), &four.repeat(16));
        let mut codes = vec![broker.produce(name, 0, &history).await.0];
        for first in [0, 4, i32::MAX - 3, 4, 0, 4] {
            codes.push(broker.produce(name, 0, &batch(Some(first), &four)).await.0);
        }
        assert_eq!(codes, [0, 45, 45, 0, 45, 0, 0], "{name}");
    }
}

#[tokio::test]
async fn a_second_delete_is_sent_if_compaction_may_have_removed_the_first() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let settings = r#"{"partitions": 1, "compacted": true, "log_age_ms": 1}"#;
    assert_eq!(ask(&rig.node, "PUT /v1/keyspaces/a", &[], settings).await.0, 200);
    let keyspace = rig.client().await.keyspace("a");
    keyspace.put("k", "v").await.unwrap();
    keyspace.delete("k").await.unwrap();
    keyspace.delete("k").await.unwrap();
    let deleted = [json!([2, "d", { "key": "k" }, null])];
    crate::harness::until(async || envelopes(&mut broker, 2).await.0 == deleted).await;
}

#[tokio::test]
async fn a_value_that_is_published_again_is_a_row_of_a_snapshot() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "a", 1).await;
    let keyspace = rig.client().await.keyspace("a");
    broker.produce("a", 0, &batch(None, &[(Some("k"), r#"{"n":1}"#), (None, "no key")])).await;
    assert_eq!(keyspace.republish().await.unwrap().keys, 1);
    let copied = keyspace.get("k").await.unwrap().unwrap().attributes;
    keyspace.put("k", r#"{"n":2}"#).attributes(copied).await.unwrap();
    let expected = [json!([2, "r", null, { "n": 1 }]), json!([3, "u", { "n": 1 }, { "n": 2 }])];
    assert_eq!(envelopes(&mut broker, 2).await.0, expected);
}

#[tokio::test]
async fn records_that_a_put_would_change_are_not_published_again() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "a", 1).await;
    let (long, large) = ("k".repeat(5000), vec![b'h'; 70_000]);
    let keys = [(Some(long.as_str()), "v"), (Some(""), "v"), (Some("plain"), "v")];
    broker.produce("a", 0, &batch(None, &keys)).await;
    let mut writer = Writer::new(0, 1000);
    let headers = &[("large", Some(&large[..]))];
    writer.push(NewRecord {
        offset: 0,
        time_ms: 1000,
        key: Some(b"h"),
        value: Some(b"v"),
        headers,
    });
    broker.produce("a", 0, &writer.finish_lz4()).await;
    let done = rig.client().await.keyspace("a").republish().await.unwrap();
    assert_eq!((done.keys, done.kafka_only), (1, 3));
    let added = records(fetch_all(&mut broker, "a", 0, 4).await);
    assert_eq!(added.iter().map(|it| it.key.as_deref()).collect::<Vec<_>>(), [Some("plain")]);
}

#[tokio::test]
async fn a_consumer_that_follows_a_compacted_log_gets_one_delete_of_a_row() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let mut compacted = topic("a", 1, 1);
    compacted["Configs"] = json!([{ "Name": "cleanup.policy", "Value": "compact" }]);
    broker.ask("CreateTopics", 5, json!({ "Topics": [compacted] })).await;
    let keyspace = rig.client().await.keyspace("a");
    keyspace.put("k", "v").await.unwrap();
    let mut operations = Vec::new();
    for offset in 1..4 {
        keyspace.delete("k").await.unwrap();
        operations.extend(envelopes(&mut broker, offset).await.0.iter().map(|it| it[1].clone()));
    }
    assert_eq!(operations, ["d"]);
}

/// The topics of envelopes that a client sees. A consumer declines to create topics.
async fn listed(broker: &mut Broker, is_consumer: bool) -> Vec<String> {
    let request = json!({ "Topics": null, "AllowAutoTopicCreation": !is_consumer });
    let answer = broker.ask("Metadata", 4, request).await;
    let names = answer["Topics"].as_array().unwrap().iter().map(|it| it["Name"].as_str().unwrap());
    names.filter(|name| name.ends_with(".debezium")).map(str::to_owned).collect()
}

#[tokio::test]
async fn envelopes_cannot_be_hidden_and_are_listed_only_on_request() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "a", 1).await;
    let mut other = Broker::at(rig.address).await;
    assert!(listed(&mut broker, false).await.is_empty());
    let topics = [topic("a.debezium", 1, 1), topic("missing.debezium", 1, 1)];
    let answer = broker.ask("CreateTopics", 5, json!({ "Topics": topics })).await;
    assert_eq!([0, 1].map(|at| number(&answer["Topics"][at]["ErrorCode"])), [36, 17]);
    assert_eq!(ask(&rig.node, "PUT /v1/keyspaces/a.debezium", &[], "{}").await.0, 400);
    assert_eq!(listed(&mut other, false).await, ["a.debezium"]);
    assert!(listed(&mut other, true).await.is_empty());
    // Version 12, as librdkafka's admin client writes it.
    other.send_frame(b"\0\x03\0\x0c\0\0\0\x07\0\x04test\0\0\0\0\0\x01\0\0").await;
    assert!(other.answer("Metadata", 12).await.to_string().contains("a.debezium"));

    let mut with_setting = topic("b", 1, 1);
    with_setting["Configs"] = json!([{ "Name": "starling.envelopes.listed", "Value": "true" }]);
    broker.ask("CreateTopics", 5, json!({ "Topics": [with_setting] })).await;
    assert_eq!(listed(&mut other, true).await, ["b.debezium"]);
}
