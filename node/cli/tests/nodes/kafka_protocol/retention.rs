//! A topic loses records by its own settings, and by nothing else.

use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::Rig;
use super::broker::{Broker, number};
use super::records::batch;
use super::settings::{SET, alter, changes};
use super::topics::{create, read, starling, values};
use crate::harness::until;
use crate::http::metrics;

/// The first offset of partition 0.
async fn start(broker: &mut Broker, topic: &str) -> i64 {
    let asked = json!({ "Name": topic, "Partitions": [{ "PartitionIndex": 0, "Timestamp": -2 }] });
    let answer = broker.ask("ListOffsets", 1, json!({ "Topics": [asked] })).await;
    number(&answer["Topics"][0]["Partitions"][0]["Offset"])
}

async fn produce(broker: &mut Broker, topic: &str, key: &str, value: &str) {
    assert_eq!(broker.produce(topic, 0, &batch(None, &[(Some(key), value)])).await.0, 0);
}

/// Produces 64 records of 16 KiB, which compression can halve at best.
async fn flood(broker: &mut Broker, topic: &str) {
    for record in 0..64_u64 {
        let word = |at: u64| format!("{:016x}", xxh3_64(&(record * 1024 + at).to_le_bytes()));
        let words: Vec<String> = (0..1024).map(word).collect();
        produce(broker, topic, "key", &words.concat()).await;
    }
}

#[tokio::test]
async fn a_short_age_holds() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "short", 1, &[("retention.ms", "1000")]).await;
    produce(&mut broker, "short", "a", "old").await;
    until(async || start(&mut broker, "short").await == 1).await;
    assert_eq!(broker.fetch("short", 0, 0).await, Err(1));
    assert_eq!(broker.produce("short", 0, &batch(None, &[(None, "new")])).await, (0, 1));
}

#[tokio::test]
async fn a_small_size_holds_and_a_group_at_the_start_is_warned() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "small", 1, &[]).await;
    flood(&mut broker, "small").await;
    let topic = json!({ "Name": "small", "Partitions": [{ "CommittedOffset": 1 }] });
    let commit = json!({ "GroupId": "slow", "Topics": [topic] });
    until(async || {
        let answer = broker.ask("OffsetCommit", 2, commit.clone()).await;
        answer["Topics"][0]["Partitions"][0]["ErrorCode"] == 0
    })
    .await;
    let name = r#"starling_group_expiring_events{group="slow",keyspace="small"}"#;
    until(async || metrics(&rig.node).await.get(name).is_some_and(|events| *events < 1.0)).await;

    assert_eq!(
        alter(&mut broker, changes("small", &[("retention.bytes", SET, "100000")])).await,
        0
    );
    until(async || 32 <= start(&mut broker, "small").await).await;
    assert_eq!(read(&mut broker, "small", 0, 58).await.len(), 6);
    until(async || metrics(&rig.node).await.get(name).is_some_and(|events| *events > 0.0)).await;
}

#[tokio::test]
async fn compaction_keeps_its_deadline() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let settings = [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1000")];
    create(&mut broker, "prices", 1, &settings).await;
    for (key, value) in [("b", "only"), ("a", "old"), ("a", "new")] {
        produce(&mut broker, "prices", key, value).await;
    }
    until(async || read(&mut broker, "prices", 0, 0).await.len() < 3).await;
    assert_eq!(values(&read(&mut broker, "prices", 0, 0).await), [(0, "only"), (2, "new")]);
}

#[tokio::test]
async fn a_quiet_topic_survives_a_flood() {
    let (rig, mut broker) = Rig::start(&["--set", "storage.changes_bytes_max=65536"]).await;
    create(&mut broker, "quiet", 1, &[]).await;
    create(&mut broker, "busy", 1, &[]).await;
    produce(&mut broker, "quiet", "a", "kept").await;
    let sequence = |name: &str| {
        let status = starling(&rig, "--json status --wait-complete");
        number(&serde_json::from_str::<Value>(&status).unwrap()["nodes"][0]["storage"][name])
    };
    let end = sequence("changes_end");
    // One flood may fit into the newest segment, which the change log keeps.
    let mut floods = 0;
    until(async || {
        flood(&mut broker, "busy").await;
        floods += 1;
        end < sequence("changes_first")
    })
    .await;
    assert_eq!(values(&read(&mut broker, "quiet", 0, 0).await), [(0, "kept")]);
    assert_eq!(read(&mut broker, "busy", 0, 0).await.len(), 64 * floods);
}
