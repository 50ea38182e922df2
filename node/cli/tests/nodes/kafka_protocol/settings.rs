//! The settings of topics and brokers.

use serde_json::{Value, json};
use starling_client::{KeyspaceSetting, LogRetention};

use super::broker::{Broker, items, number};
use super::{Rig, each, topic};
use crate::harness::in_time;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
pub(super) const SET: i8 = 0;
pub(super) const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

fn configs(settings: &Value) -> Value {
    let all = settings.as_object().unwrap().iter();
    all.map(|(name, value)| json!({ "Name": name, "Value": value })).collect()
}

pub(super) async fn create(broker: &mut Broker, name: &str, settings: &Value) -> Value {
    let mut topic = topic(name, 1, 1);
    topic["Configs"] = configs(settings);
    broker.ask("CreateTopics", 4, json!({ "Topics": [topic] })).await["Topics"][0].take()
}

async fn describe(broker: &mut Broker, kind: i8, name: &str) -> Value {
    let resources = [json!({ "ResourceType": kind, "ResourceName": name })];
    let request =
        json!({ "Resources": resources, "IncludeSynonyms": true, "IncludeDocumentation": true });
    broker.ask("DescribeConfigs", 4, request).await["Results"][0].take()
}

fn named<'a>(described: &'a Value, name: &str) -> &'a Value {
    items(&described["Configs"]).iter().find(|it| it["Name"] == name).unwrap()
}

/// The settings that were given to a topic.
pub(super) async fn own(broker: &mut Broker, topic: &str) -> Value {
    let described = describe(broker, TOPIC, topic).await;
    let own = items(&described["Configs"]).iter().filter(|it| it["ConfigSource"] == 1);
    own.map(|it| (it["Name"].as_str().unwrap(), it["Value"].clone())).collect()
}

pub(super) fn changes(topic: &str, changes: &[(&str, i8, &str)]) -> Value {
    let changes =
        changes.iter().map(|it| json!({ "Name": it.0, "ConfigOperation": it.1, "Value": it.2 }));
    let changes: Value = changes.collect();
    json!({ "Resources": [{ "ResourceType": TOPIC, "ResourceName": topic, "Configs": changes }] })
}

pub(super) async fn alter(broker: &mut Broker, request: Value) -> i64 {
    number(&broker.ask("IncrementalAlterConfigs", 1, request).await["Responses"][0]["ErrorCode"])
}

async fn retention(rig: &Rig) -> (LogRetention, Option<u64>) {
    let all = in_time(rig.client().await.keyspaces()).await.unwrap();
    let settings = &all.iter().find(|it| it.settings.name.as_str() == "t").unwrap().settings;
    (settings.log_retention, settings.log_bytes)
}

#[tokio::test]
async fn settings_without_a_meaning_are_kept_and_said_to_be_ignored() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let given = json!({
        "segment.bytes": "52428800", "compression.type": "lz4", "min.insync.replicas": "1",
        "cleanup.policy": "compact,delete", "retention.ms": "5000",
    });
    assert_eq!(create(&mut broker, "a", &given).await["ErrorCode"], 0);
    assert_eq!(own(&mut broker, "a").await, given);
    let described = describe(&mut broker, TOPIC, "a").await;
    for name in given.as_object().unwrap().keys() {
        let is_ignored =
            !["retention.ms", "min.insync.replicas", "cleanup.policy"].contains(&name.as_str());
        let setting = named(&described, name);
        assert_eq!(setting["Documentation"].to_string().contains("Ignored"), is_ignored, "{name}");
        assert_eq!(setting["Synonyms"][1]["Name"] == "starling.ignored", is_ignored, "{name}");
    }
    broker.ask("DeleteTopics", 1, json!({ "TopicNames": ["a"] })).await;
    assert_eq!(create(&mut broker, "a", &json!({})).await["ErrorCode"], 0);
    assert_eq!(own(&mut broker, "a").await, json!({}));

    for (name, value) in [
        ("segment.size", json!("1")),
        ("segment.ms", json!("soon")),
        ("segment.ms", json!(null)),
        ("message.format.version", json!("1".repeat(2000))),
        ("message.timestamp.type", json!("LogAppendTime")),
    ] {
        let refused = create(&mut broker, "b", &json!({ name: value })).await;
        assert_eq!(refused["ErrorCode"], 40, "{name}");
        assert!(refused["ErrorMessage"].to_string().contains(name), "{refused}");
    }
    assert_eq!(describe(&mut broker, TOPIC, "b").await["ErrorCode"], 3);
}

#[tokio::test]
async fn compaction_is_honoured_with_a_deadline_and_without_a_retention() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let given = json!({ "cleanup.policy": "compact,delete", "max.compaction.lag.ms": "60000" });
    assert_eq!(create(&mut broker, "a", &given).await["ErrorCode"], 0);
    assert_eq!(own(&mut broker, "a").await, given);
    let described = describe(&mut broker, TOPIC, "a").await;
    for name in given.as_object().unwrap().keys() {
        assert_ne!(named(&described, name)["Synonyms"][1]["Name"], "starling.ignored", "{name}");
    }
}

#[tokio::test]
async fn altering_a_topic_alters_its_keyspace() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let first = changes("t", &[("retention.ms", SET, "9000"), ("segment.ms", SET, "7")]);
    let mut dry = first.clone();
    dry["ValidateOnly"] = json!(true);
    assert_eq!((alter(&mut broker, dry).await, own(&mut broker, "t").await), (0, json!({})));
    assert_eq!(alter(&mut broker, first).await, 0);
    assert_eq!(retention(&rig).await, (LogRetention::AgeMs(9000), None));

    for (operation, value, policy, age) in [
        (APPEND, "compact", "delete,compact", LogRetention::AgeMs(9000)),
        (SUBTRACT, "delete", "compact", LogRetention::Forever),
        (SET, "delete", "delete", LogRetention::AgeMs(9000)),
    ] {
        assert_eq!(
            alter(&mut broker, changes("t", &[("cleanup.policy", operation, value)])).await,
            0
        );
        let all = json!({ "cleanup.policy": policy, "retention.ms": "9000", "segment.ms": "7" });
        assert_eq!((own(&mut broker, "t").await, retention(&rig).await), (all, (age, None)));
    }

    let shorter = ("retention.ms", SET, "1");
    for (wrong, code) in [(("segment.ms", APPEND, "1"), 40), (("x", DELETE, ""), 40), (shorter, 42)]
    {
        assert_eq!(alter(&mut broker, changes("t", &[shorter, wrong])).await, code, "{wrong:?}");
    }
    assert_eq!(alter(&mut broker, changes("none", &[shorter])).await, 3);
    assert_eq!(retention(&rig).await, (LogRetention::AgeMs(9000), None));

    let native = [KeyspaceSetting::LogRetention(LogRetention::AgeMs(8000))];
    in_time(rig.client().await.alter_keyspace("t", native.to_vec())).await.unwrap();
    assert_eq!(alter(&mut broker, changes("t", &[("segment.ms", DELETE, "")])).await, 0);
    assert_eq!(own(&mut broker, "t").await, json!({ "retention.ms": "8000" }));

    let only = changes("t", &[("retention.bytes", SET, "99")]);
    assert_eq!(broker.ask("AlterConfigs", 2, only).await["Responses"][0]["ErrorCode"], 0);
    assert_eq!(own(&mut broker, "t").await, json!({ "retention.bytes": "99" }));
    assert_eq!(retention(&rig).await, (LogRetention::Node, Some(99)));
}

#[tokio::test]
async fn changes_at_the_same_time_undo_no_other() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let names =
        ["segment.ms", "flush.ms", "delete.retention.ms", "retention.ms", "retention.bytes"];
    let set = async |name| {
        alter(&mut Broker::at(rig.address).await, changes("t", &[(name, SET, "77777")])).await
    };
    assert_eq!(futures_util::future::join_all(names.map(set)).await, [0; 5]);
    let all: Value = names.into_iter().map(|name| (name, "77777")).collect();
    assert_eq!(own(&mut broker, "t").await, all);
}

#[tokio::test]
async fn a_broker_shows_the_settings_of_its_node() {
    let (_rig, mut broker) = Rig::start(&["--set", "storage.changes_age_ms_max=3600000"]).await;
    let id = broker.ask("DescribeCluster", 0, json!({})).await["ControllerId"].to_string();
    let described = describe(&mut broker, BROKER, &id).await;
    let values = ["log.retention.ms", "node.id", "num.partitions", "auto.create.topics.enable"];
    let values = values.map(|name| named(&described, name)["Value"].as_str().unwrap());
    assert_eq!(values, ["3600000", &id, "16", "false"]);
    assert_eq!(describe(&mut broker, BROKER, "-5").await["ErrorCode"], 42);
    let mut change = changes(&id, &[("log.retention.ms", SET, "1")]);
    change["Resources"][0]["ResourceType"] = json!(BROKER);
    assert_eq!(alter(&mut broker, change).await, 42);
}

#[tokio::test]
async fn topics_are_created_by_use_if_node_and_client_agree() {
    for (flag, code) in [("false", 3), ("true", 0)] {
        let flag = format!("kafka.create_topics_on_use={flag}");
        let (_rig, mut broker) = Rig::start(&["--set", &flag]).await;
        let mut ask = async |version, names: &[&str], agrees: bool| {
            let topics: Value = names.iter().map(|name| json!({ "Name": name })).collect();
            let request = json!({ "Topics": topics, "AllowAutoTopicCreation": agrees });
            each(&broker.ask("Metadata", version, request).await["Topics"], "ErrorCode")
        };
        assert_eq!(ask(12, &["new"], false).await, json!([3]));
        assert_eq!(ask(12, &["new", "new"], true).await, json!([code]));
        assert_eq!(ask(1, &["old"], false).await, json!([code]));
        assert_eq!(ask(12, &["_users", "no name", "x.debezium"], true).await, json!([29, 17, 3]));
    }
}
