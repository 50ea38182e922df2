//! `<keyspace>.typed`: envelopes with schemas. `scripts/clients postgres` gives them to Kafka Connect.

use serde_json::{Value, json};
use starling_client::{Client, Schema};

use super::broker::{Broker, items};
use super::fetches::{fetch, request};
use super::records::{batch, records};
use super::sinks::fetch_all;
use super::topics::create;
use super::{Rig, each};
use crate::http_data::ask;

async fn set_fields(client: &Client, fields: Value) {
    let schema = json!({ "type": "object", "properties": fields }).to_string();
    let schema = Schema::parse(&schema).unwrap();
    client.keyspace("a").alter_contract().schema(schema).unchecked().await.unwrap();
}

/// The payload of a struct without its nulls. Fails unless it fits its schema as Connect demands.
fn checked(schema: &Value, payload: &Value) -> Value {
    let fields = items(&schema["fields"]);
    for name in payload.as_object().unwrap().keys() {
        assert!(fields.iter().any(|field| field["field"] == *name), "{name} has no schema");
    }
    let check = |field: &Value| {
        let name = field["field"].as_str().unwrap();
        let value = match (field["type"].as_str().unwrap(), &payload[name]) {
            (_, Value::Null) if field["optional"] == true => return None,
            ("struct", value @ Value::Object(_)) => checked(field, value),
            ("string", value @ Value::String(_)) | ("boolean", value @ Value::Bool(_)) => {
                value.clone()
            }
            ("int32" | "int64", value) if value.is_i64() => value.clone(),
            (wanted, value) => panic!("{name} is {value}, which is no {wanted}"),
        };
        Some((name.to_owned(), value))
    };
    Value::Object(fields.iter().filter_map(check).collect())
}

/// The key, the operation and the new row of each record of `a.typed`.
async fn changes(broker: &mut Broker, from: u64) -> Vec<Value> {
    let payload = |text: Option<String>| {
        let both: Value = serde_json::from_str(&text.unwrap()).unwrap();
        checked(&both["schema"], &both["payload"])
    };
    let all = records(fetch_all(broker, "a.typed", 0, from).await).into_iter();
    all.map(|record| {
        let (key, envelope) = (payload(record.key), payload(record.value));
        json!([key["_key"], envelope["op"], envelope["after"]])
    })
    .collect()
}

#[tokio::test]
async fn rows_fit_the_current_schema_whatever_their_events_have() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "a", 1, &[]).await;
    let client = rig.client().await;
    let keyspace = client.keyspace("a");
    let old = [(Some("old"), r#"{"n":"one","key":"k"}"#), (Some("text"), "paid")];
    assert_eq!(broker.produce("a", 0, &batch(None, &old)).await.0, 0);
    let text = json!(["text", "c", { "_key": "text", "_raw": "paid" }]);
    let whole = json!(["old", "c", { "_key": "old", "_rest": old[0].1 }]);
    assert_eq!(changes(&mut broker, 0).await, [whole, text.clone()]);

    set_fields(&client, json!({ "n": { "type": "integer" } })).await;
    keyspace.put("old", r#"{"n":2.0,"key":"k"}"#).await.unwrap();
    let updated = json!(["old", "u", { "_key": "old", "n": 2, "_rest": r#"{"key":"k"}"# }]);
    assert_eq!(changes(&mut broker, 2).await, [updated]);

    set_fields(&client, json!({ "n": { "type": "integer" }, "key": { "type": "string" } })).await;
    keyspace.put("ada", r#"{"n":3}"#).await.unwrap();
    keyspace.erase("ada").await.unwrap();
    let expected = [
        json!(["old", "c", { "_key": "old", "key": "k", "_rest": r#"{"n":"one"}"# }]),
        text,
        json!(["old", "u", { "_key": "old", "n": 2, "key": "k" }]),
        json!(["ada", "c", { "_key": "ada" }]),
        json!(["ada", "d", null]),
    ];
    assert_eq!(changes(&mut broker, 0).await, expected);
}

#[tokio::test]
async fn answers_stay_within_their_bounds_although_each_record_has_a_large_schema() {
    let (rig, mut broker) = Rig::start(&[]).await;
    create(&mut broker, "a", 2, &[]).await;
    for (partition, key) in [(0, "left"), (1, "right")] {
        let small = [(Some(key), "{}")].repeat(2000);
        assert_eq!(broker.produce("a", partition, &batch(None, &small)).await.0, 0);
    }
    let fields = (0..900).map(|at| (format!("field_{at}"), json!({ "type": "string" })));
    set_fields(&rig.client().await, fields.collect()).await;
    for partition in 0..2 {
        fetch_all(&mut broker, "a.typed", partition, 1999).await;
    }
    // All records together have 500 MB.
    let both = |most| request("a.typed", &[(0, 0), (1, 0)], most, most / 2);
    let (size, batches) = fetch(&mut broker, &both(2 << 20)).await;
    assert!(size <= 2 << 20 && batches.iter().all(|it| !it.is_empty()), "{size}");
    let counts = fetch(&mut broker, &both(1000)).await.1.into_iter().map(|it| records(it).len());
    assert_eq!(counts.collect::<Vec<_>>(), [1, 0]);
    if let Some(peak) = rig.node.child.memory_bytes("VmHWM") {
        assert!(peak < 256 << 20, "{} MiB", peak >> 20);
    }
}

/// The topics that a client finds when it asks for these, or for all, and agrees to create them.
async fn topics(broker: &mut Broker, names: Value) -> Value {
    let request = json!({ "Topics": names, "AllowAutoTopicCreation": true });
    broker.ask("Metadata", 12, request).await["Topics"].take()
}

#[tokio::test]
async fn the_name_is_not_listed_and_stays_free_for_keyspaces() {
    let (rig, mut broker) = Rig::start(&["--set", "kafka.create_topics_on_use=true"]).await;
    create(&mut broker, "a", 1, &[("starling.envelopes.listed", "true")]).await;
    set_fields(&rig.client().await, json!({ "n": { "type": "integer" } })).await;
    let asked = json!([{ "Name": "a.typed" }, { "Name": "new.typed" }, { "Name": "t.typed" }]);
    let found = topics(&mut broker, asked).await;
    assert_eq!(each(&found, "ErrorCode"), json!([0, 0, 0]));
    let listed = each(&topics(&mut broker, Value::Null).await, "Name");
    let listed = items(&listed).iter().filter_map(Value::as_str);
    let mut listed: Vec<&str> =
        listed.filter(|name| name.ends_with(starling_node::envelopes::TYPED_SUFFIX)).collect();
    listed.sort_unstable();
    assert_eq!(listed, ["new.typed", "t.typed"]);
    let by_id = json!([{ "Name": null, "TopicId": found[0]["TopicId"] }]);
    assert_eq!(topics(&mut broker, by_id.clone()).await[0]["Name"], "a.typed");
    let record = batch(None, &[(Some("k"), "v")]);
    assert_eq!(broker.produce("a.typed", 0, &record).await.0, 29);

    create(&mut broker, "a.typed", 1, &[]).await;
    assert_eq!(topics(&mut broker, by_id).await[0]["ErrorCode"], 100);
    assert_eq!(broker.produce("a.typed", 0, &record).await.0, 0);
    let read = records(fetch_all(&mut broker, "a.typed", 0, 0).await);
    assert_eq!(read[0].value.as_deref(), Some("v"));
    assert_eq!(ask(&rig.node, "PUT /v1/keyspaces/default.typed", &[], "{}").await.0, 200);
}
