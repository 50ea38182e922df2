//! What Apache Kafka takes by default is taken, and what is over a limit gets an error.

use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use serde_json::json;
use starling_client::{ChangesEvent, Start};

use super::records::{batch, records};
use super::topics::{create, read, sealed, values};
use super::{Rig, each};
use crate::harness::in_time;

#[tokio::test]
async fn a_request_may_be_far_larger_than_a_batch_and_is_refused_in_words_past_its_limit() {
    let flags = ["limits.payload_size_max=1MiB", "kafka.request_size_max=3MiB"];
    let (_rig, mut broker) = Rig::start(&flags.map(|it| ["--set", it]).concat()).await;
    create(&mut broker, "three", 3, &[]).await;
    let listed = broker.ask("Metadata", 12, json!({ "Topics": [{ "Name": "three" }] })).await;
    let (large, text) = (batch(None, &[(None, &"v".repeat(750_000))]), "v".repeat(1 << 20));
    for (version, records, code) in [
        (3, json!(text), 10),
        (9, json!(text), 10),
        (13, json!(text), 10),
        (3, json!(large[..]), 0),
    ] {
        let mut request = json!({
            "Acks": -1, "TimeoutMs": 30_000,
            "TopicData": [{ "Name": "three", "TopicId": listed["Topics"][0]["TopicId"] }],
        });
        request["TopicData"][0]["PartitionData"] =
            (0..3).map(|it| json!({ "Index": it, "Records": records })).collect();
        let told = broker.ask("Produce", version, request).await;
        assert_eq!(
            each(&told["Responses"][0]["PartitionResponses"], "ErrorCode"),
            json!([code, code, code])
        );
    }
}

#[tokio::test]
async fn a_batch_may_have_very_many_records_once_all_nodes_can_read_it() {
    let long = batch(None, &vec![(None, ""); 140_000]);
    let (_old, mut broker) = Rig::start(&["--set", "cluster.format_max=3"]).await;
    create(&mut broker, "one", 1, &[]).await;
    assert_eq!(broker.produce("one", 0, &long).await, (10, -1));

    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "one", 1, &[]).await;
    assert_eq!(broker.produce("one", 0, &long).await, (0, 0));
    assert_eq!(records(broker.fetch("one", 0, 139_990).await.unwrap()).len(), 10);
    let one = rig.client().await.keyspace("one");
    let mut changes = in_time(one.changes().from(Start::Earliest).follow(false)).await.unwrap();
    let mut count = 0;
    while let Some(event) = in_time(changes.next()).await.unwrap() {
        count += usize::from(matches!(event, ChangesEvent::Change(_)));
    }
    assert_eq!(count, 140_000);
}

#[tokio::test]
async fn a_zstd_window_over_the_limit_is_too_large_and_not_corrupt() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "one", 1, &[]).await;
    let plain = batch(None, &[(Some("a"), "first")]);
    let with_window = |log: u8| {
        let mut frame = compress_to_vec(&plain[61..], CompressionLevel::Fastest);
        // The window descriptor (RFC 8878, 3.1.1.1.2).
        frame[5] = (log - 10) << 3;
        sealed([&plain[..61], &frame].concat(), 4)
    };
    for topic in ["one", "t"] {
        assert_eq!(broker.produce(topic, 0, &with_window(23)).await.0, 0);
        assert_eq!(broker.produce(topic, 0, &with_window(24)).await, (10, -1));
    }
}

#[tokio::test]
async fn zstd_may_come_in_several_frames() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "one", 1, &[]).await;
    let plain = batch(None, &[(Some("a"), "first"), (Some("a"), "second")]);
    let frame = |bytes: &[u8]| compress_to_vec(bytes, CompressionLevel::Fastest);
    let skippable = b"\x50\x2a\x4d\x18\x01\0\0\0x";
    let framed = [&plain[..61], &frame(&plain[61..70]), skippable, &frame(&plain[70..])].concat();
    let client = rig.client().await;
    for topic in ["one", "t"] {
        let with_garbage = sealed([&framed[..], b"garbage"].concat(), 4);
        assert_eq!(broker.produce(topic, 0, &with_garbage).await, (2, -1));
        assert_eq!(broker.produce(topic, 0, &sealed(framed.clone(), 4)).await.0, 0);
        assert_eq!(
            in_time(client.keyspace(topic).get("a")).await.unwrap().unwrap().payload,
            "second"
        );
    }
    assert_eq!(values(&read(&mut broker, "one", 0, 0).await), [(0, "first"), (1, "second")]);
}
