//! Consumers of a log that ends with the locks of a transaction.

use serde_json::json;
use starling_client::{KeyspaceSetting, LogRetention, Stamp, Start};
use starling_storage::batch::placeholder;

use super::Rig;
use super::broker::number;
use super::records::records;
use crate::harness::until;
use crate::readers::{check_order, create_shop, end_of, order};

#[tokio::test]
async fn a_consumer_is_taken_past_the_locks_at_the_end_of_a_log() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let client = rig.client().await;
    let orders = create_shop(&client).await;
    order(&client, 0).await;
    check_order(&client).await;
    let end = end_of(&orders).await;
    let marker = placeholder(end - 1);

    let all = broker.fetch("orders", 0, 0).await.unwrap();
    assert!(all.ends_with(&marker));
    let [record] = &records(all.slice(..all.len() - marker.len()))[..] else { panic!() };
    for from in record.offset + 1..end {
        assert_eq!(broker.fetch("orders", 0, from).await.unwrap(), marker, "from {from}");
    }
    assert!(broker.fetch("orders", 0, end).await.unwrap().is_empty());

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
    assert_eq!(broker.fetch("orders", 0, committed).await.unwrap(), placeholder(end - 1));
}
