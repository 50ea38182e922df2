//! Topics keep batches where they were sent, and other keyspaces place records by their keys.

use std::io::Write;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use starling_client::{ChangesEvent, Client, ClientConfig, Credentials, Start, TlsFiles};
use starling_storage::batch::{NewRecord, Writer};

use super::broker::{Broker, items, number};
use super::records::{Fetched, batch, records};
use super::{Rig, topic};
use crate::harness::founders::{Founders, wait_until_complete};
use crate::harness::{free_ports, in_time, until};

pub(super) async fn create(
    broker: &mut Broker,
    name: &str,
    partitions: i32,
    settings: &[(&str, &str)],
) {
    let mut topic = topic(name, partitions, 1);
    topic["Configs"] = settings.iter().map(|it| json!({ "Name": it.0, "Value": it.1 })).collect();
    let created = broker.ask("CreateTopics", 4, json!({ "Topics": [topic] })).await;
    assert_eq!(created["Topics"][0]["ErrorCode"], 0, "{created}");
}

/// All records from an offset on.
pub(super) async fn read(
    broker: &mut Broker,
    topic: &str,
    partition: u32,
    from: u64,
) -> Vec<Fetched> {
    // The end is told once all writes are in the log.
    let end =
        json!({ "Name": topic, "Partitions": [{ "PartitionIndex": partition, "Timestamp": -1 }] });
    let end = broker.ask("ListOffsets", 1, json!({ "Topics": [end] })).await;
    let end = number(&end["Topics"][0]["Partitions"][0]["Offset"]).cast_unsigned();
    let (mut all, mut next) = (Vec::new(), from);
    while next < end {
        let fetched = records(broker.fetch(topic, partition, next).await.unwrap());
        all.extend(fetched.into_iter().filter(|record| next <= record.offset));
        next = all.last().unwrap().offset + 1;
    }
    all
}

pub(super) fn values(records: &[Fetched]) -> Vec<(u64, &str)> {
    records.iter().map(|record| (record.offset, record.value.as_deref().unwrap())).collect()
}

/// What a command prints, which must succeed.
pub(super) fn starling(rig: &Rig, arguments: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_starling"));
    command
        .env("STARLING_CONNECT", rig.node.address.to_string())
        .env("STARLING_TLS", rig.node.tls());
    let output = command.args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{arguments}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

pub(super) fn gzipped(batch: &[u8]) -> Vec<u8> {
    let mut encoder =
        flate2::write::GzEncoder::new(batch[..61].to_vec(), flate2::Compression::fast());
    encoder.write_all(&batch[61..]).unwrap();
    sealed(encoder.finish().unwrap(), 1)
}

/// Corrects the head of a batch whose records were compressed.
pub(super) fn sealed(mut batch: Vec<u8>, compression: u8) -> Vec<u8> {
    let size = u32::try_from(batch.len() - 12).unwrap();
    batch[8..12].copy_from_slice(&size.to_be_bytes());
    batch[22] = compression;
    let checksum = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    batch
}

#[tokio::test]
async fn hot_keys_and_partitions_of_a_topic_are_seen() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "six", 6, &[]).await;
    let (plain, packed) = (batch(None, &[(Some("hot"), "")]), batch(None, &[(Some("a"), ""); 9]));
    assert_eq!(broker.produce("six", 5, &plain).await, (0, 0));
    assert_eq!(broker.produce("six", 2, &gzipped(&packed)).await, (0, 0));
    let hot = crate::http_data::ask(&rig.node, "GET /v1/hot", &[], "").await.1;
    let hot: Value = serde_json::from_str(&hot).unwrap();
    assert_eq!([&hot["keys"][0]["key"], &hot["keys"][0]["partition"]], [&json!("hot"), &json!(5)]);
    assert_eq!([0, 1].map(|at| number(&hot["partitions"][at]["partition"])), [2, 5], "{hot}");
}

#[tokio::test]
async fn records_stay_where_they_were_sent_and_their_keys_can_be_read() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "six", 6, &[]).await;
    let (long, large) = ("k".repeat(5000), "h".repeat(70_000));
    let odd = [(Some("a"), "0"), (Some(""), "1"), (Some(&*long), "2"), (None, "3")];
    assert_eq!(broker.produce("six", 5, &gzipped(&batch(None, &odd))).await, (0, 0));
    let mut writer = Writer::new(0, 1000);
    let headers = &[("large", Some(large.as_bytes()))];
    writer.push(NewRecord {
        offset: 0,
        time_ms: 1000,
        key: Some(b"b"),
        value: Some(b"4"),
        headers,
    });
    assert_eq!(broker.produce("six", 5, &writer.finish()).await, (0, 4));
    assert_eq!(broker.produce("six", 0, &batch(None, &[(Some("a"), "new")])).await, (0, 0));
    assert_eq!(broker.produce("six", 6, &batch(None, &odd)).await, (3, -1));

    let all = read(&mut broker, "six", 5, 0).await;
    assert_eq!(values(&all), [(0, "0"), (1, "1"), (2, "2"), (3, "3"), (4, "4")]);
    assert!(all.iter().zip(odd).all(|(record, (key, _))| record.key.as_deref() == key));
    assert_eq!(all[4].headers[0], ("large".to_owned(), large));
    assert_eq!(read(&mut broker, "six", 5, 2).await, all[2..]);

    let client = rig.client().await;
    let six = client.keyspace("six");
    let history = in_time(six.history("a").collect()).await.unwrap();
    assert_eq!(history.iter().map(|it| &it.payload).collect::<Vec<_>>(), ["0", "new"]);
    assert_eq!(all[0].headers, [("starling.stamp".to_owned(), history[0].stamp.to_string())]);
    assert_eq!(in_time(six.scan("").page_size(2).collect()).await.unwrap().len(), 5);
    in_time(six.put("a", "own").if_version(history[1].stamp)).await.unwrap();
    assert_eq!(in_time(six.get("a")).await.unwrap().unwrap().payload, "own");
    let mut changes = in_time(six.changes().from(Start::Earliest).follow(false)).await.unwrap();
    let mut count = 0;
    while let Some(event) = in_time(changes.next()).await.unwrap() {
        count += usize::from(matches!(event, ChangesEvent::Change(_)));
    }
    assert_eq!((count, changes.cursor().offsets.len()), (7, 6));
    let line = starling(&rig, "keyspace show six");
    assert!(line.contains("6 partitions") && line.contains("a topic"), "{line}");
}

#[tokio::test]
async fn another_keyspace_places_records_by_their_keys_and_refuses_a_batch_whole() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let long = "k".repeat(5000);
    let refused = batch(None, &[(Some("a"), "refused"), (Some(&long), "refused")]);
    assert_eq!(broker.produce("t", 0, &refused).await, (87, -1));
    for (partition, value) in [(0, "0"), (1, "1"), (0, "2")] {
        assert_eq!(broker.produce("t", partition, &batch(None, &[(Some("a"), value)])).await.0, 0);
    }
    let both = [read(&mut broker, "t", 0, 0).await, read(&mut broker, "t", 1, 0).await].concat();
    assert_eq!(values(&both), [(0, "0"), (1, "1"), (2, "2")]);
}

#[tokio::test]
async fn numbered_batches_are_written_once_even_if_retries_and_new_ones_wait_together() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "one", 1, &[]).await;
    let numbered = |at: i32| batch(Some(2 * at), &[(None, &*at.to_string()); 2]);
    for sent in [0..5, 1..10] {
        for at in sent.clone() {
            broker.send_batch("one", 0, &numbered(at)).await;
        }
        for at in sent {
            assert_eq!(broker.produced().await, (0, (2 * at).into()));
        }
    }
    assert_eq!(broker.produce("one", 0, &numbered(11)).await, (45, -1));
    let all = read(&mut broker, "one", 0, 0).await;
    assert!(all.len() == 20 && all.iter().all(|it| it.value == Some((it.offset / 2).to_string())));
}

#[tokio::test]
async fn a_batch_does_not_overtake_one_that_has_failed_for_a_transient_reason() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let numbered = |at: i32| batch(Some(at), &[(None, &*at.to_string())]);
    for (name, is_topic) in [("one", true), ("table", false)] {
        assert_eq!(broker.produce(name, 0, &numbered(0)).await.0, 3);
        if is_topic {
            create(&mut broker, name, 1, &[]).await;
        } else {
            let settings = starling_client::KeyspaceSettings {
                name: name.into(),
                partitions: 1,
                replication: 1,
                ..Default::default()
            };
            rig.client().await.create_keyspace(settings).await.unwrap();
        }
        let mut codes = Vec::new();
        for at in [1, 2, 0, 1, 2] {
            codes.push(broker.produce(name, 0, &numbered(at)).await.0);
        }
        assert_eq!(codes, [7, 7, 0, 0, 0], "{name}");
        assert_eq!(values(&read(&mut broker, name, 0, 0).await), [(0, "0"), (1, "1"), (2, "2")]);
    }
}

#[tokio::test]
async fn a_new_epoch_begins_at_zero_in_every_kind_of_keyspace() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "one", 1, &[]).await;
    for topic in ["one", "t"] {
        for (value, epoch, sequence, code) in
            [("a", 0, 0, 0), ("c", 1, 1, 45), ("b", 1, 0, 0), ("c", 1, 1, 0)]
        {
            let mut writer = Writer::new(0, 1).numbered(7, epoch, sequence);
            writer.push(NewRecord {
                offset: 0,
                time_ms: 1,
                key: None,
                value: Some(value.as_bytes()),
                headers: &[],
            });
            assert_eq!(broker.produce(topic, 0, &writer.finish()).await.0, code, "{topic} {value}");
        }
        assert_eq!(values(&read(&mut broker, topic, 0, 0).await), [(0, "a"), (1, "b"), (2, "c")]);
    }
}

#[tokio::test]
async fn a_missing_topic_needs_attention_until_it_is_created() {
    let (rig, mut broker) = Rig::start(&[]).await;
    for (name, is_wanted) in [("wanted", true), ("looked.for", false)] {
        broker
            .ask(
                "Metadata",
                4,
                json!({ "Topics": [{ "Name": name }], "AllowAutoTopicCreation": is_wanted }),
            )
            .await;
    }
    let status = async || crate::http_data::ask(&rig.node, "GET /v1/status", &[], "").await.1;
    let shown = status().await;
    assert!(shown.contains("wanted") && shown.contains("kafka.create_topics_on_use"), "{shown}");
    assert!(!shown.contains("looked.for"), "{shown}");
    create(&mut broker, "wanted", 1, &[]).await;
    until(async || !status().await.contains("missing topics")).await;
}

#[tokio::test]
async fn a_topic_without_a_key_index_serves_batches_as_they_came() {
    let (rig, mut broker) = Rig::start(&["--set", "kafka.key_index=false"]).await;
    create(&mut broker, "log", 1, &[]).await;
    create(&mut broker, "table", 1, &[("starling.key.index", "true")]).await;
    let sent = gzipped(&batch(None, &[(Some("a"), "0"), (None, "1")]));
    for (topic, offset) in [("log", 0), ("log", 2), ("table", 0)] {
        assert_eq!(broker.produce(topic, 0, &sent).await, (0, offset));
    }
    assert_eq!(values(&read(&mut broker, "log", 0, 1).await), [(1, "1"), (2, "0"), (3, "1")]);
    let served = Bytes::from([&2_u64.to_be_bytes()[..], &sent[8..]].concat());
    assert_eq!(broker.fetch("log", 0, 3).await, Ok(served));
    assert_eq!(broker.fetch("log.debezium", 0, 0).await, Err(3));
    let client = rig.client().await;
    let refused = in_time(client.keyspace("log").get("a")).await.unwrap_err();
    assert!(refused.to_string().contains("key index"), "{refused}");
    assert_eq!(in_time(client.keyspace("table").get("a")).await.unwrap().unwrap().payload, "0");
    assert_eq!(alter(&mut broker, "log", "starling.key.index", "true").await, 40);
}

async fn alter(broker: &mut Broker, topic: &str, name: &str, value: &str) -> Value {
    let change = json!({ "ResourceType": 2, "ResourceName": topic, "Configs": [{ "Name": name, "Value": value }] });
    let altered = broker.ask("IncrementalAlterConfigs", 1, json!({ "Resources": [change] })).await;
    altered["Responses"][0]["ErrorCode"].clone()
}

async fn grow(broker: &mut Broker, topic: &str, count: i32, is_dry: bool) -> Value {
    let request = json!({ "Topics": [{ "Name": topic, "Count": count, "Assignments": null }], "ValidateOnly": is_dry });
    broker.ask("CreatePartitions", 3, request).await["Results"][0]["ErrorCode"].take()
}

#[tokio::test]
async fn topics_grow_are_compacted_and_lose_their_first_records() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let client = rig.client().await;
    create(&mut broker, "a", 3, &[]).await;
    let three = batch(None, &[(Some("k"), "0"), (Some("l"), "1"), (None, "2")]);
    assert_eq!(broker.produce("a", 2, &three).await, (0, 0));
    let before = in_time(client.homes("a")).await.unwrap();
    for (topic, count, is_dry, code) in [
        ("a", 3, true, 37),
        ("a", 1 << 20, true, 37),
        ("t", 4, false, 37),
        ("x", 4, true, 3),
        ("a", 9, true, 0),
        ("a", 5, false, 0),
    ] {
        assert_eq!(grow(&mut broker, topic, count, is_dry).await, code, "{topic} {count}");
    }
    let shown = broker.ask("Metadata", 1, json!({ "Topics": [{ "Name": "a" }] })).await;
    assert_eq!((before.len(), items(&shown["Topics"][0]["Partitions"]).len()), (3, 5));
    assert_eq!(broker.produce("a", 4, &three).await, (0, 0));
    let changes = in_time(client.keyspace("a").changes()).await.unwrap();
    assert!(changes.cursor().offsets.into_values().eq([0, 0, 3, 0, 3]));

    for (before, answer) in [(4, [1, -1]), (-2, [1, -1]), (1, [0, 1]), (0, [0, 1])] {
        assert_eq!(broker.delete_records("a", 2, before).await, json!(answer), "{before}");
    }
    assert_eq!(broker.delete_records("a", 5, 0).await, json!([3, -1]));
    assert_eq!(broker.fetch("a", 2, 0).await, Err(1));
    assert_eq!(values(&read(&mut broker, "a", 2, 1).await), [(1, "1"), (2, "2")]);
    assert_eq!(broker.delete_records("a", 4, -1).await, json!([0, 3]));
    assert_eq!(read(&mut broker, "a", 4, 3).await, []);
    assert_eq!(in_time(client.keyspace("a").get("k")).await.unwrap().unwrap().payload, "0");

    let lag = async || {
        in_time(client.keyspace_definition("a")).await.unwrap().unwrap().1.compaction_lag()
    };
    for (name, value, lag_ms) in [
        ("cleanup.policy", "compact", Some(0)),
        ("min.compaction.lag.ms", "9", Some(9)),
        ("cleanup.policy", "delete", None),
    ] {
        assert_eq!(alter(&mut broker, "a", name, value).await, 0);
        assert_eq!(lag().await.map(|lag| lag.as_millis()), lag_ms);
        assert_eq!(broker.produce("a", 0, &three).await.0, if lag_ms.is_some() { 87 } else { 0 });
        assert_eq!(
            broker.delete_records("a", 0, 0).await[0],
            if lag_ms.is_some() { 44 } else { 0 }
        );
    }
}

#[tokio::test]
async fn topics_come_back_from_a_backup_with_their_holes_and_their_beginnings() {
    let (old, mut broker) = Rig::start(&["--set", "storage.changes_age_ms_max=1000"]).await;
    let dir = tempfile::tempdir().unwrap();
    let backup = format!("backup create {}", dir.path().display());
    create(&mut broker, "compacted", 1, &[("cleanup.policy", "compact")]).await;
    create(&mut broker, "cut", 3, &[("retention.ms", "-1")]).await;
    create(&mut broker, "log", 1, &[("starling.key.index", "false"), ("retention.ms", "-1")]).await;
    let three = batch(None, &[(Some("k"), "0"), (Some("l"), "1"), (None, "2")]);
    for (topic, partition) in [("cut", 2), ("log", 0)] {
        broker.produce(topic, partition, &three).await;
        broker.produce(topic, partition, &gzipped(&three)).await;
        assert_eq!(broker.delete_records(topic, partition, 1).await, json!([0, 1]));
    }
    let large = "v".repeat(100_000);
    broker
        .produce("compacted", 0, &batch(None, &[(Some("once"), "stays"), (Some("often"), "goes")]))
        .await;
    starling(&old, &backup);
    until(async || {
        let again = batch(None, &[(Some("often"), &*large); 3]);
        assert_eq!(broker.produce("compacted", 0, &again).await.0, 0);
        let first = records(broker.fetch("compacted", 0, 0).await.unwrap());
        first.iter().all(|record| !(1..8).contains(&record.offset))
    })
    .await;
    let before = read(&mut broker, "compacted", 0, 0).await;
    assert_eq!(values(&before[..1]), [(0, "stays")]);
    assert_eq!(read(&mut broker, "compacted", 0, 1).await.last(), before.last());
    starling(&old, &backup);

    let (new, mut restored) = Rig::start(&[]).await;
    starling(&new, &format!("backup restore {} -k compacted -k cut -k log", dir.path().display()));
    let after = read(&mut restored, "compacted", 0, 0).await;
    assert!(
        after.last() == before.last()
            && after.iter().all(|it| it.offset < 2 || before.contains(it))
    );
    assert!(after[0] == before[0]);
    for (topic, partition) in [("cut", 2), ("log", 0)] {
        let before = read(&mut broker, topic, partition, 1).await;
        assert_eq!((before.len(), &before), (5, &read(&mut restored, topic, partition, 1).await));
        assert_eq!(restored.fetch(topic, partition, 0).await, Err(1));
        assert_eq!(
            restored.produce(topic, partition, &batch(None, &[(Some("m"), "new")])).await,
            (0, 6)
        );
    }
    let generated = |rig: &Rig| -> Vec<String> {
        let changes = starling(rig, "--json changes cut");
        changes.split('"').filter(|it| it.starts_with('~')).map(str::to_owned).collect()
    };
    assert_eq!((generated(&new).len(), generated(&new)), (2, generated(&old)));
    for command in ["keyspace list", "history -k cut k", "scan -k compacted"] {
        let command = format!("--json {command}");
        let (old, new) = (starling(&old, &command), starling(&new, &command));
        assert!(
            old.lines()
                .filter(|it| !it.contains("_groups"))
                .eq(new.lines().filter(|it| !it.contains("_groups"))),
            "{command}"
        );
    }
}

#[tokio::test]
async fn a_new_topic_waits_for_a_data_format_that_is_about_to_rise() {
    let dir = tempfile::tempdir().unwrap();
    let [kafka, ports @ ..] = free_ports::<4>();
    let founders = Founders::prepare(dir.path(), &ports);
    let listen = format!("kafka.listen=127.0.0.1:{kafka}");
    let majority = [founders.start(0, &[&listen]), founders.start(1, &[])];
    let mut held_back = founders.start(2, &["cluster.format_max=2"]);
    let files = TlsFiles::of_client(&dir.path().join("tls-1"));
    let config = ClientConfig::new(
        [majority[0].address.to_string()],
        Credentials::from_files(&files).unwrap(),
    );
    let client = in_time(Client::connect(config)).await.unwrap();
    wait_until_complete(&client, 3).await;
    assert_eq!(held_back.terminate(), Some(0));
    let mut broker = Broker::at(([127, 0, 0, 1], kafka).into()).await;
    broker.ask("ApiVersions", 0, json!({})).await;
    let last = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        founders.start(2, &[])
    };
    tokio::join!(create(&mut broker, "log", 1, &[("starling.key.index", "false")]), last);
}

#[tokio::test]
async fn a_topic_is_served_in_the_format_that_it_asks_for() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let sent = gzipped(&batch(None, &[(Some("key"), "value"); 100]));
    for (format, compression, headers) in
        [("original", 1, 0), ("stamped", 0, 1), ("stamped-lz4", 3, 1)]
    {
        create(&mut broker, format, 1, &[("starling.fetch.format", format)]).await;
        assert_eq!(broker.produce(format, 0, &sent).await, (0, 0));
        let fetched = broker.fetch(format, 0, 0).await.unwrap();
        assert_eq!((fetched[22] & 7, fetched[61..] == sent[61..]), (compression, headers == 0));
        let all = records(fetched);
        assert_eq!(values(&all), (0..100).map(|offset| (offset, "value")).collect::<Vec<_>>());
        assert!(all.iter().all(|record| record.headers.len() == headers), "{format}");
    }
    let mut wrong = topic("wrong", 1, 1);
    wrong["Configs"] = json!([{ "Name": "starling.fetch.format", "Value": "raw" }]);
    let refused = &broker.ask("CreateTopics", 4, json!({ "Topics": [wrong] })).await["Topics"][0];
    assert!(refused["ErrorMessage"].as_str().unwrap().contains("stamped-lz4"), "{refused}");
}
