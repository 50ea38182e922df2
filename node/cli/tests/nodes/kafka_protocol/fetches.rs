//! The order, the bounds and the offsets of answers to consumers.

use bytes::{Buf, Bytes};
use serde_json::{Value, json};

use super::broker::Broker;
use super::records::{batch, records};
use super::topics::{create, gzipped, read};
use super::{Rig, each};
use crate::harness::in_time;

pub(super) fn request(
    topic: &str,
    partitions: &[(u32, u64)],
    most: usize,
    most_each: usize,
) -> Value {
    let part = |it: &(u32, u64)| json!({ "Partition": it.0, "FetchOffset": it.1, "PartitionMaxBytes": most_each });
    let partitions: Value = partitions.iter().map(part).collect();
    json!({ "MaxBytes": most, "Topics": [{ "Topic": topic, "Partitions": partitions }] })
}

/// The size of the answer to a request for one topic, and the batches of each partition.
pub(super) async fn fetch(broker: &mut Broker, request: &Value) -> (usize, Vec<Bytes>) {
    broker.send("Fetch", 4, request).await;
    let mut answer = Bytes::from(broker.take_frame().await.unwrap());
    let size = answer.len();
    answer.advance(14 + request["Topics"][0]["Topic"].as_str().unwrap().len());
    let partitions = (0..answer.get_u32()).map(|_| {
        assert_eq!(answer.split_to(26)[4..6], [0, 0]);
        let size = answer.get_u32();
        answer.split_to(size as usize)
    });
    (size, partitions.collect())
}

#[tokio::test]
async fn partitions_are_served_in_the_order_of_the_request_and_all_get_their_offsets() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "log", 4, &[("starling.key.index", "false")]).await;
    let large = batch(None, &[(None, &"v".repeat(100_000))]);
    for partition in [0, 1, 2, 3].repeat(3) {
        assert_eq!(broker.produce("log", partition, &large).await.0, 0);
    }
    broker.delete_records("log", 1, 1).await;
    let order = [(3, 0), (0, 0), (2, 0), (1, 1)];
    for (most, most_each, batches) in
        [(350_000, 250_000, [2, 1, 0, 0]), (1, 1 << 20, [1, 0, 0, 0]), (1 << 20, 1, [1, 0, 0, 0])]
    {
        let request = request("log", &order, most, most_each);
        let sizes: Vec<_> = fetch(&mut broker, &request).await.1.iter().map(Bytes::len).collect();
        assert_eq!(sizes, batches.map(|count| count * large.len()));
        let told = broker.ask("Fetch", 5, request).await["Responses"][0]["Partitions"].take();
        assert_eq!(each(&told, "HighWatermark"), json!([3, 3, 3, 3]));
        assert_eq!(each(&told, "LogStartOffset"), json!([0, 0, 0, 1]));
    }
}

#[tokio::test]
async fn records_that_grow_on_their_way_stay_within_the_bounds() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "lines", 2, &[]).await;
    let packed = gzipped(&batch(None, &[(None, &*"v".repeat(100)); 200]));
    for (topic, partition) in [("lines", 0), ("lines", 1), ("t", 0), ("t", 1)] {
        assert_eq!(broker.produce(topic, partition, &packed).await.0, 0);
    }
    for topic in ["lines", "t", "t.debezium"] {
        let mut next = [(0, 0), (1, 0)];
        while next != [(0, 200), (1, 200)] {
            let (size, parts) = fetch(&mut broker, &request(topic, &next, 20_000, 15_000)).await;
            assert!(size <= 20_000 && parts.iter().any(|it| !it.is_empty()), "{topic}: {size}");
            for ((_, next), part) in next.iter_mut().zip(parts) {
                for record in records(part) {
                    assert_eq!(record.offset, *next, "{topic}");
                    *next += 1;
                }
            }
        }
    }
}

#[tokio::test]
async fn consumers_that_do_not_read_hold_up_nobody() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "large", 1, &[]).await;
    create(&mut broker, "packed", 1, &[]).await;
    // A full answer is more than a socket takes.
    let keyspace = rig.client().await.keyspace("large");
    for _ in 0..20 {
        in_time(keyspace.put("k", "v".repeat(250_000))).await.unwrap();
    }
    assert_eq!(read(&mut broker, "large", 0, 19).await.len(), 1);
    broker.produce("packed", 0, &gzipped(&batch(None, &[(None, "v")]))).await;
    let large = request("large", &[(0, 0)], 16 << 20, 16 << 20);
    let mut slow = Vec::new();
    for _ in 0..34 {
        let mut consumer = Broker::at(rig.address).await;
        consumer.send("Fetch", 4, &large).await;
        assert!(consumer.is_answered().await);
        slow.push(consumer);
    }
    assert_eq!(records(broker.fetch("packed", 0, 0).await.unwrap()).len(), 1);
    // None had to time out for that.
    for mut consumer in slow {
        assert!(250_000 < consumer.take_frame().await.unwrap().len());
    }
}

#[tokio::test]
async fn a_consumer_keeps_its_offset_when_its_keyspace_grows() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let keyspace = rig.client().await.keyspace("t");
    for key in 0..24 {
        keyspace.put(key.to_string(), "").await.unwrap();
    }
    let before = read(&mut broker, "t", 0, 0).await;
    let scratch = tempfile::tempdir().unwrap();
    super::topics::starling(
        &rig,
        &format!("keyspace grow t -p 4 --via {}", scratch.path().display()),
    );
    assert!(broker.fetch("t", 0, before[1].offset).await.is_ok());
}
