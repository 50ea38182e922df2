//! Producers obey the schemas of topics and of other keyspaces.

use serde_json::json;
use starling_client::Schema;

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
