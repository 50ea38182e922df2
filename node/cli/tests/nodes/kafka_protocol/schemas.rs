//! Producers obey the schemas of topics and of other keyspaces.

use serde_json::json;
use starling_client::{Schema, Start};

use super::Rig;
use super::records::batch;
use super::settings::create;

const INVALID_RECORD: i64 = 87;

#[tokio::test]
async fn a_batch_with_a_value_that_does_not_fit_is_refused_whole() {
    let (rig, mut broker) = Rig::start(&[]).await;
    assert_eq!(create(&mut broker, "a", &json!({})).await["ErrorCode"], 0);
    let schema = Schema::parse(r#"{"properties":{"n":{"maximum":3}}}"#).unwrap();
    for name in ["a", "default"] {
        let keyspace = rig.client().await.keyspace(name);
        keyspace.alter_contract().schema(schema.clone()).await.unwrap();
        let mixed = batch(None, &[(Some("k"), r#"{"n":1}"#), (Some("k"), r#"{"n":4}"#)]);
        let data =
            json!([{ "Name": name, "PartitionData": [{ "Index": 0, "Records": &mixed[..] }] }]);
        let request = json!({ "Acks": -1, "TimeoutMs": 30_000, "TopicData": data });
        // Version 8 is the first whose answer has a message.
        let answer = broker.ask("Produce", 8, request).await;
        let answer = &answer["Responses"][0]["PartitionResponses"][0];
        assert_eq!(answer["ErrorCode"], INVALID_RECORD);
        let message = answer["ErrorMessage"].as_str().unwrap();
        assert!(message.starts_with("record 1 ") && message.contains("field `n`"), "{message}");
        assert_eq!(keyspace.get("k").await.unwrap(), None);
        assert_eq!(broker.produce(name, 0, &batch(None, &[(Some("k"), r#"{"n":3}"#)])).await.0, 0);
    }
}

#[tokio::test]
async fn a_repeated_batch_is_acknowledged_although_its_keyspace_would_refuse_it_now() {
    const POLICY_VIOLATION: i64 = 44;
    let (rig, mut broker) = Rig::start(&[]).await;
    let client = rig.client().await;
    assert_eq!(create(&mut broker, "a", &json!({})).await["ErrorCode"], 0);
    let schema = Schema::parse(r#"{"properties":{"n":{"maximum":3}}}"#).unwrap();
    let numbered = |sequence, value| batch(Some(sequence), &[(Some("k"), value); 2]);
    for name in ["a", "default"] {
        let (unfit, fit) = (numbered(0, r#"{"n":4}"#), numbered(2, r#"{"n":1}"#));
        assert_eq!(broker.produce(name, 0, &unfit).await.0, 0);
        let keyspace = client.keyspace(name);
        keyspace.alter_contract().schema(schema.clone()).unchecked().await.unwrap();
        assert_eq!(broker.produce(name, 0, &unfit).await.0, 0, "{name}");
        assert_eq!(broker.produce(name, 0, &numbered(2, r#"{"n":4}"#)).await.0, INVALID_RECORD);

        assert_eq!(broker.produce(name, 0, &fit).await.0, 0);
        client.set_keyspace_read_only(name, true).await.unwrap();
        assert_eq!(broker.produce(name, 0, &fit).await.0, 0, "{name}");
        for new in [numbered(4, "{}"), batch(None, &[(Some("k"), "{}")])] {
            assert_eq!(broker.produce(name, 0, &new).await.0, POLICY_VIOLATION, "{name}");
        }
        assert_eq!(crate::backups::log(&client, name, Start::Earliest).await.0.len(), 4);
    }
}

#[tokio::test]
async fn an_ordered_keyspace_takes_records_with_and_without_numbers() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let client = rig.client().await;
    client.order_keyspace("t").await.unwrap();
    for sequence in [None, Some(0), Some(0)] {
        let records = batch(sequence, &[(Some("k"), "1"), (Some("other"), "2")]);
        assert_eq!(broker.produce("t", 0, &records).await.0, 0);
    }
    assert_eq!(crate::backups::log(&client, "t", Start::Earliest).await.0.len(), 4);
}
