//! Records that expire, by their header or by the setting of their topic.

use bytes::Bytes;
use serde_json::{Value, json};
use starling_storage::batch::{NewRecord, Writer};

use super::Rig;
use super::broker::Broker;
use super::records::{Fetched, records};
use super::settings::{DELETE, SET, alter, changes, create, own};
use crate::harness::until;

const INVALID_CONFIG: i64 = 40;
const INVALID_RECORD: i64 = 87;

/// A batch of keys with their times to live.
fn batch(records: &[(&str, Option<&str>)]) -> Bytes {
    let mut writer = Writer::new(0, 1000);
    for (offset, (key, ttl)) in (0..).zip(records) {
        let headers = &Vec::from_iter(ttl.map(|ttl| ("starling.ttl", Some(ttl.as_bytes()))));
        let (key, value) = (Some(key.as_bytes()), Some(&br#"{"n":1}"#[..]));
        writer.push(NewRecord { offset, time_ms: 1000, key, value, headers });
    }
    writer.finish()
}

/// The records of the first partition, once it has this many.
async fn fetched(broker: &mut Broker, topic: &str, count: usize) -> Vec<Fetched> {
    let mut all = Vec::new();
    until(async || {
        all.extend(records(broker.fetch(topic, 0, all.len() as u64).await.unwrap()));
        count <= all.len()
    })
    .await;
    all
}

fn is_marked(record: &Fetched) -> bool {
    record.headers.iter().any(|(name, _)| name == "starling.expired")
}

#[tokio::test]
async fn records_of_a_topic_expire_by_their_header_or_its_setting() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let given = json!({ "starling.ttl": "2000ms" });
    assert_eq!(create(&mut broker, "a", &given).await["ErrorCode"], 0);
    assert_eq!(own(&mut broker, "a").await, given);
    let sent = batch(&[
        ("usual", None),
        ("short", Some("1ms")),
        ("lasting", Some("forever")),
        ("long", Some("1d")),
    ]);
    assert_eq!(broker.produce("a", 0, &sent).await, (0, 0));
    let all = fetched(&mut broker, "a", 6).await;
    assert_eq!(
        all.iter().map(is_marked).collect::<Vec<_>>(),
        [false, false, false, false, true, true]
    );
    let mut gone: Vec<_> =
        all[4..].iter().map(|it| (it.key.as_deref().unwrap(), it.value.is_none())).collect();
    gone.sort_unstable();
    assert_eq!(gone, [("short", true), ("usual", true)]);
    let client = rig.client().await;
    let left = client.keyspace("a").scan("").collect().await.unwrap();
    assert_eq!(left.iter().map(|row| &row.key).collect::<Vec<_>>(), ["lasting", "long"]);

    assert_eq!(
        alter(&mut broker, changes("a", &[("starling.ttl", SET, "soon")])).await,
        INVALID_CONFIG
    );
    assert_eq!(alter(&mut broker, changes("a", &[("starling.ttl", SET, "1h")])).await, 0);
    let ttl = async || client.keyspace_definition("a").await.unwrap().unwrap().1.ttl();
    assert_eq!(ttl().await.unwrap().as_secs(), 3600);
    client.set_keyspace_ttl("a", std::time::Duration::from_mins(5)).await.unwrap();
    assert_eq!(own(&mut broker, "a").await, json!({ "starling.ttl": "5m" }));
    assert_eq!(alter(&mut broker, changes("a", &[("starling.ttl", DELETE, "")])).await, 0);
    assert_eq!(ttl().await, None);
    let only_a_log = json!({ "starling.ttl": "1h", "starling.key.index": "false" });
    assert_eq!(create(&mut broker, "b", &only_a_log).await["ErrorCode"], INVALID_CONFIG);
}

#[tokio::test]
async fn a_time_to_live_that_would_be_ignored_is_refused() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "a", &json!({})).await;
    for topic in ["a", "t"] {
        let sent = batch(&[("good", None), ("bad", Some("30"))]);
        let data =
            json!([{ "Name": topic, "PartitionData": [{ "Index": 0, "Records": &sent[..] }] }]);
        let request = json!({ "Acks": -1, "TimeoutMs": 30_000, "TopicData": data });
        let answer =
            &broker.ask("Produce", 8, request).await["Responses"][0]["PartitionResponses"][0];
        assert_eq!(answer["ErrorCode"], INVALID_RECORD);
        assert!(answer["ErrorMessage"].as_str().unwrap().contains("starling.ttl"));
    }
    let (_rig, mut broker) = Rig::start(&["--set", "cluster.format_max=2"]).await;
    assert_eq!(broker.produce("t", 0, &batch(&[("k", Some("1h"))])).await.0, INVALID_RECORD);
    assert_eq!(
        create(&mut broker, "a", &json!({ "starling.ttl": "1h" })).await["ErrorCode"],
        INVALID_CONFIG
    );
}

#[tokio::test]
async fn an_envelope_has_the_value_that_has_expired() {
    for adds_headers in [true, false] {
        let (rig, mut broker) =
            Rig::start(&["--set", &format!("kafka.add_headers={adds_headers}")]).await;
        let settings = starling_client::KeyspaceSettings {
            name: "k".into(),
            partitions: 1,
            ..Default::default()
        };
        rig.client().await.create_keyspace(settings).await.unwrap();
        assert_eq!(broker.produce("k", 0, &batch(&[("key", Some("1ms"))])).await, (0, 0));
        let expiry = &fetched(&mut broker, "k", 2).await[1];
        assert_eq!((&expiry.value, is_marked(expiry)), (&None, adds_headers));
        // With the value in the same answer, and without.
        for offset in [0, 1] {
            let last = records(broker.fetch("k.debezium", 0, offset).await.unwrap()).pop().unwrap();
            let envelope: Value = serde_json::from_str(&last.value.unwrap()).unwrap();
            let found = json!([envelope["op"], envelope["before"], envelope["source"]["expired"]]);
            assert_eq!(found, json!(["d", { "n": 1 }, true]));
        }
    }
}

#[tokio::test]
async fn a_record_is_due_later_by_its_header_except_in_a_topic() {
    let (rig, mut broker) = Rig::start(&[]).await;
    assert_eq!(create(&mut broker, "a", &json!({})).await["ErrorCode"], 0);
    let due = |key: &str, due: &str| {
        let (mut writer, headers) =
            (Writer::new(0, 1000), &[("starling.due", Some(due.as_bytes()))]);
        let (key, value) = (Some(key.as_bytes()), Some(&b"{}"[..]));
        writer.push(NewRecord { offset: 0, time_ms: 1000, key, value, headers });
        writer.finish()
    };
    assert_eq!(broker.produce("a", 0, &due("k", "1d")).await.0, INVALID_RECORD);
    assert_eq!(broker.produce("default", 0, &due("k", "soon")).await.0, INVALID_RECORD);
    assert_eq!(broker.produce("default", 0, &due("later", "1d")).await.0, 0);
    assert_eq!(broker.produce("default", 0, &due("now", "1ms")).await.0, 0);
    let keys = rig.client().await.keyspace("default");
    let was_due =
        async |key| keys.get(key).await.unwrap().unwrap().header("starling.was_due").is_some();
    until(async || was_due("now").await).await;
    assert!(!was_due("later").await);
}
