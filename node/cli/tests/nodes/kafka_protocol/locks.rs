//! Consumers of a log that ends with the locks of a transaction.

use serde_json::json;
use starling_client::{KeyspaceSetting, LogRetention, Stamp, Start};
use starling_storage::batch::placeholder;

use super::Rig;
use super::broker::{Broker, number};
use super::records::records;
use crate::harness::until;
use crate::readers::{check_order, create_shop, end_of, order};

/// The answer to a fetch of version 11, which ends with the batches.
async fn answer_to_new_client(broker: &mut Broker, from: u64) -> Vec<u8> {
    let part = json!({ "Partition": 0, "FetchOffset": from, "PartitionMaxBytes": 1 << 20 });
    let topics = json!([{ "Topic": "orders", "Partitions": [part] }]);
    broker.send("Fetch", 11, &json!({ "Topics": topics })).await;
    broker.take_frame().await.unwrap()
}

#[tokio::test]
async fn a_consumer_is_taken_past_the_locks_at_the_end_of_a_log() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let client = rig.client().await;
    let orders = create_shop(&client).await;
    order(&client, 0).await;
    check_order(&client).await;
    let end = end_of(&orders).await;
    let marker = placeholder(end - 1);

    let [record] = &records(broker.fetch("orders", 0, 0).await.unwrap())[..] else { panic!() };
    for from in 0..end {
        assert!(answer_to_new_client(&mut broker, from).await.ends_with(&marker), "from {from}");
    }
    assert!(!answer_to_new_client(&mut broker, end).await.ends_with(&marker));
    let for_old_client = broker.fetch("orders", 0, record.offset + 1).await.unwrap();
    assert!(for_old_client.is_empty(), "it may not understand a placeholder");

    // A program that reads until it has the record before this offset must not wait for ever.
    let latest =
        json!({ "Name": "orders", "Partitions": [{ "PartitionIndex": 0, "Timestamp": -1 }] });
    let told = broker.ask("ListOffsets", 1, json!({ "Topics": [latest] })).await;
    let latest = number(&told["Topics"][0]["Partitions"][0]["Offset"]);
    assert_eq!(latest.cast_unsigned(), record.offset + 1);
}

#[tokio::test]
async fn a_consumer_that_has_stopped_before_locks_goes_on_after_retention_has_removed_them() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let client = rig.client().await;
    let orders = create_shop(&client).await;
    order(&client, 0).await;
    let committed = end_of(&orders).await;
    check_order(&client).await;
    let keep_ms = async |ms| {
        let retention = KeyspaceSetting::LogRetention(LogRetention::AgeMs(ms));
        client.alter_keyspace("orders", [retention]).await.unwrap();
    };
    let end = end_of(&orders).await;
    keep_ms(1000).await;
    let first_offset = async || {
        let changes = orders.changes().from(Start::Stamp(Stamp::ZERO)).follow(false);
        changes.await.unwrap().cursor().offsets[&0]
    };
    until(async || first_offset().await == end).await;
    keep_ms(3_600_000).await;

    assert_eq!(broker.fetch("orders", 0, committed - 1).await, Err(1), "it has lost a record");
    assert_eq!(broker.fetch("orders", 0, committed).await.map(|it| it.len()), Ok(0));
    order(&client, 1).await;
    end_of(&orders).await;
    let next = records(broker.fetch("orders", 0, committed).await.unwrap());
    assert_eq!(next[0].key.as_deref(), Some("order/1"));
}
