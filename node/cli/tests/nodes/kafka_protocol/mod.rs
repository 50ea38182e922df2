//! Kafka's requests in all their versions, and what they answer about topics and groups. The
//! expected codes are those of Apache Kafka 4.4.

mod broker;
mod counts;
mod cut_off;
mod erasing;
mod expiry;
mod fetches;
mod groups;
mod limits;
mod locks;
mod memory;
mod records;
mod retention;
mod rights;
mod schemas;
mod settings;
mod sinks;
mod tools;
mod topics;
mod typed;

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use starling_client::{Client, ClientConfig, KeyspaceSettings};
use starling_node::access::{Password, USERS, User};
use tempfile::TempDir;

use crate::harness::{DEADLINE, Node, free_ports, in_time};
use broker::{Broker, MESSAGES, items, number};

/// A node, and where it serves Kafka's clients.
struct Rig {
    node: Node,
    address: SocketAddr,
    _dir: TempDir,
}

impl Rig {
    async fn start(flags: &[&str]) -> (Self, Broker) {
        let dir = tempfile::tempdir().unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], free_ports::<1>()[0]));
        let listen = format!("kafka.listen={address}");
        let node = Node::start(dir.path(), &[&["--set", &listen][..], flags].concat());
        let rig = Self { node, address, _dir: dir };
        // Once this is answered, the node serves.
        let settings = KeyspaceSettings { name: "t".into(), partitions: 2, ..Default::default() };
        in_time(rig.client().await.create_keyspace(settings)).await.unwrap();
        (rig, Broker::at(address).await)
    }

    async fn client(&self) -> Client {
        let mut config =
            ClientConfig::new([self.node.address.to_string()], self.node.credentials());
        config.request_timeout = DEADLINE;
        in_time(Client::connect(config)).await.unwrap()
    }
}

/// A field of each item.
fn each(all: &Value, field: &str) -> Value {
    items(all).iter().map(|item| item[field].clone()).collect()
}

/// A request with one item in each array, in which everything is called `default`.
fn filled(fields: &Value) -> Value {
    let fill = |field: &Value| {
        let name = field[0].as_str().unwrap();
        let value = match field[1].as_str().unwrap() {
            "[]" => json!([filled(&field[4])]),
            "[]string" => json!(["default"]),
            "[]int32" => json!([0]),
            "string" if field.get(4).is_none() => json!("default"),
            _ if name == "Acks" => json!(-1),
            _ => return None,
        };
        Some((name.to_owned(), value))
    };
    Value::Object(items(fields).iter().filter_map(fill).collect())
}

#[tokio::test]
async fn all_protocols_are_served_with_threads_for_connections() {
    let (mut rig, mut broker) = Rig::start(&["--set", "node.threads=2"]).await;
    // Only Linux lists a process's threads in `/proc`.
    if cfg!(target_os = "linux") {
        let pid = std::fs::read_to_string(rig.node.data_dir.join("pid")).unwrap();
        let threads = std::fs::read_dir(format!("/proc/{}/task", pid.trim())).unwrap();
        let names =
            threads.filter_map(|it| std::fs::read_to_string(it.ok()?.path().join("comm")).ok());
        assert_eq!(names.filter(|name| name.trim() == "connections").count(), 2);
    }
    let served = broker.ask("ApiVersions", 0, json!({})).await;
    assert_eq!(items(&served["ApiKeys"]).len(), MESSAGES.len());
    assert!(!crate::http::metrics(&rig.node).await.is_empty());
    assert_eq!(rig.node.terminate(), Some(0), "an open connection does not hold up the stop");
}

#[tokio::test]
async fn every_version_that_kafka_serves_is_answered_in_its_layout() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let served = broker.ask("ApiVersions", 0, json!({})).await;
    assert_eq!(items(&served["ApiKeys"]).len(), MESSAGES.len());
    for (name, message) in MESSAGES.iter() {
        let told = items(&served["ApiKeys"]).iter().find(|it| it["ApiKey"] == message["key"]);
        let (first, last) = (number(&message["first"]), number(&message["last"]));
        let told = told.map(|it| (number(&it["MinVersion"]), number(&it["MaxVersion"])));
        assert_eq!(told, Some((if name == "Produce" { 0 } else { first }, last)), "{name}");
        for version in first..=last {
            broker.ask(name, version, filled(&message["request"])).await;
        }
    }
    let cluster = broker.ask("DescribeCluster", 0, json!({})).await;
    assert_eq!(each(&cluster["Brokers"], "Host"), json!(["127.0.0.1"]));
    for (node, code) in [(number(&cluster["ControllerId"]), 0), (77, 129)] {
        let expected = json!({ "ClusterId": cluster["ClusterId"], "NodeId": node });
        assert_eq!(broker.ask("ApiVersions", 5, expected).await["ErrorCode"], code);
    }
}

#[tokio::test]
async fn topics_are_found_by_their_ids() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let client = rig.client().await;
    in_time(client.keyspace("t").put("a", "one")).await.unwrap();
    let names = json!({ "Topics": [{ "Name": "t" }, { "Name": "t.debezium" }] });
    let ids = each(&broker.ask("Metadata", 12, names).await["Topics"], "TopicId");
    let ids = [ids[0].clone(), ids[1].clone(), json!(vec![1; 16])];
    let topics = |field: &str, value: Value| {
        ids.iter().map(|id| json!({ "TopicId": id, field: value })).collect::<Value>()
    };
    let codes = |topics: &Value, field: &str| {
        items(topics).iter().map(|it| number(&it[field][0]["ErrorCode"])).collect::<Vec<_>>()
    };

    let both = json!([0, 1].map(|it| json!({ "Partition": it, "PartitionMaxBytes": 9999 })));
    let fetch = json!({ "MinBytes": 1, "MaxWaitMs": 30_000, "Topics": topics("Partitions", both) });
    let ends = json!([0, 1].map(|it| json!({ "PartitionIndex": it, "Timestamp": -1 })));
    broker.ask("ListOffsets", 11, json!({ "Topics": [{ "Name": "t", "Partitions": ends }] })).await;
    let fetched = broker.ask("Fetch", 18, fetch).await["Responses"].take();
    assert_eq!(each(&fetched, "TopicId"), json!(ids));
    assert_eq!(codes(&fetched, "Partitions"), [0, 0, 100]);
    let has = |at: usize, text: &str| fetched[at].to_string().contains(text);
    assert!(has(0, "one") && !has(0, "after") && has(1, "after"), "{fetched}");

    let data = topics("PartitionData", json!([{ "Records": null }]));
    let produced = broker.ask("Produce", 13, json!({ "Acks": -1, "TopicData": data })).await;
    assert_eq!(codes(&produced["Responses"], "PartitionResponses"), [87, 29, 100]);

    let offsets = topics("Partitions", json!([{ "CommittedOffset": 5 }]));
    let commit = json!({ "GroupId": "g", "Topics": offsets });
    let committed = broker.ask("OffsetCommit", 10, commit).await;
    assert_eq!(codes(&committed["Topics"], "Partitions"), [0, 0, 100]);
    let all = json!({ "Groups": [{ "GroupId": "g", "Topics": null }] });
    let all = broker.ask("OffsetFetch", 10, all).await;
    assert_eq!(each(&all["Groups"][0]["Topics"], "TopicId"), json!(ids[..2]));

    let delete = json!({ "Topics": [{ "TopicId": ids[0] }] });
    let deleted = broker.ask("DeleteTopics", 6, delete.clone()).await;
    assert_eq!(each(&deleted["Responses"], "Name"), json!(["t"]));
    let created = broker.ask("CreateTopics", 7, json!({ "Topics": [topic("t", 1, 1)] })).await;
    assert_eq!(created["Topics"][0]["ErrorCode"], 0);
    assert_eq!(broker.ask("DeleteTopics", 6, delete).await["Responses"][0]["ErrorCode"], 100);
}

fn topic(name: &str, partitions: i32, replicas: i16) -> Value {
    json!({ "Name": name, "NumPartitions": partitions, "ReplicationFactor": replicas })
}

#[tokio::test]
async fn a_dry_run_ends_as_creating_would() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let topics = [
        topic("t", 1, 1),
        topic("no spaces", 1, 1),
        topic("replicas", 1, 5),
        topic("none", 0, 1),
        topic("huge", i32::MAX, 1),
        topic("twice", 1, 1),
        topic("twice", 1, 1),
        topic("fine", 6, -1),
    ];
    for is_dry in [true, false] {
        let request = json!({ "Topics": topics, "validateOnly": is_dry });
        let created = broker.ask("CreateTopics", 5, request).await["Topics"].take();
        assert_eq!(each(&created, "ErrorCode"), json!([36, 17, 38, 37, 37, 42, 0]));
        assert_eq!([&created[6]["NumPartitions"], &created[6]["ReplicationFactor"]], [6, 1]);
    }
}

#[tokio::test]
async fn a_dry_run_needs_the_right_to_create() {
    let flags = ["--set", "access.enabled=true", "--set", "access.admins=development"];
    let (rig, mut broker) = Rig::start(&flags).await;
    add_user(&rig).await;
    let request = json!({ "Topics": [topic("new", 1, 1)], "validateOnly": true });
    assert_eq!(broker.ask("CreateTopics", 5, request).await["Topics"][0]["ErrorCode"], 29);
    let grow = json!({ "Topics": [{ "Name": "t", "Count": 4 }], "ValidateOnly": true });
    assert_eq!(broker.ask("CreatePartitions", 3, grow).await["Results"][0]["ErrorCode"], 29);
    let delete = json!({ "Topics": [{ "Name": "t", "Partitions": [{}] }] });
    let deleted = broker.ask("DeleteRecords", 2, delete).await;
    assert_eq!(deleted["Topics"][0]["Partitions"][0]["ErrorCode"], 29);
}

#[tokio::test]
async fn only_a_topic_that_was_created_so_is_compacted() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let for_ever = json!({ "Name": "retention.ms", "Value": "-1" });
    let cases = [
        ("a", json!([{ "Name": "cleanup.policy", "Value": "compact" }]), ["-1", "compact"]),
        ("b", json!([for_ever]), ["-1", "delete"]),
        ("c", json!([for_ever, { "Name": "retention.bytes", "Value": "9" }]), ["9", "delete"]),
    ];
    for (name, settings, [bytes, policy]) in cases {
        let mut topic = topic(name, 1, 1);
        topic["Configs"] = settings;
        broker.ask("CreateTopics", 5, json!({ "Topics": [topic] })).await;
        let keys = ["retention.bytes", "cleanup.policy", "retention.ms"];
        let topic = json!({ "ResourceType": 2, "ResourceName": name, "ConfigurationKeys": keys });
        let told = broker.ask("DescribeConfigs", 4, json!({ "Resources": [topic] })).await;
        assert_eq!(each(&told["Results"][0]["Configs"], "Value"), json!([policy, bytes, "-1"]));
    }
}

/// Joins a group as its only member, and takes an assignment. Returns the answer to the join.
async fn join(broker: &mut Broker, version: i64, group: &str, instance: Option<&str>) -> Value {
    let request = json!({
        "GroupId": group, "GroupInstanceId": instance, "ProtocolType": "consumer",
        "SessionTimeoutMs": 600_000, "RebalanceTimeoutMs": 600_000, "Protocols": [{ "Name": "range" }],
    });
    let joined = broker.ask("JoinGroup", version, request).await;
    assert_eq!(joined["ErrorCode"], 0, "{version}");
    let (member, generation) = (&joined["MemberId"], &joined["GenerationId"]);
    let sync = json!({
        "GroupId": group, "MemberId": member, "GenerationId": generation,
        "Assignments": [{ "MemberId": member, "Assignment": "all" }],
    });
    assert_eq!(broker.ask("SyncGroup", 0, sync).await["Assignment"], "all");
    joined
}

#[tokio::test]
async fn a_static_leader_restarts_in_its_generation_and_the_old_one_is_fenced() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let old = join(&mut broker, 9, "g", Some("a")).await;
    let new = join(&mut broker, 9, "g", Some("a")).await;
    assert_eq!((&new["GenerationId"], &new["Leader"]), (&old["GenerationId"], &new["MemberId"]));
    assert_eq!([&old["SkipAssignment"], &new["SkipAssignment"]], [false, true]);
    let early = join(&mut broker, 5, "g", Some("a")).await;
    assert_eq!((&early["Leader"], &early["Members"]), (&new["MemberId"], &json!([])));
    let member = json!({
        "GroupId": "g", "GroupInstanceId": "a", "MemberId": old["MemberId"],
        "GenerationId": old["GenerationId"],
    });
    assert_eq!(broker.ask("Heartbeat", 4, member.clone()).await["ErrorCode"], 82);
    assert_eq!(broker.ask("SyncGroup", 4, member).await["ErrorCode"], 82);
}

/// Commits offsets by partition of the topic `t`, and returns the codes.
async fn commit(broker: &mut Broker, group: &str, offsets: &[(i32, i64)]) -> Value {
    let offsets =
        offsets.iter().map(|it| json!({ "PartitionIndex": it.0, "CommittedOffset": it.1 }));
    let topic = json!({ "Name": "t", "Partitions": offsets.collect::<Value>() });
    let answer =
        broker.ask("OffsetCommit", 8, json!({ "GroupId": group, "Topics": [topic] })).await;
    each(&answer["Topics"][0]["Partitions"], "ErrorCode")
}

#[tokio::test]
async fn only_partitions_that_exist_have_offsets() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let codes = commit(&mut broker, "g", &[(0, 4), (1, 5), (2, 6), (-1, 7)]).await;
    assert_eq!(codes, json!([0, 0, 3, 3]));
    assert_eq!(commit(&mut broker, "g", &[(0, -1)]).await, json!([0]));
    let all = broker.ask("OffsetFetch", 7, json!({ "GroupId": "g", "Topics": null })).await;
    assert_eq!(each(&all["Topics"][0]["Partitions"], "CommittedOffset"), json!([5]));
}

#[tokio::test]
async fn groups_are_listed_and_described_in_their_states() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    join(&mut broker, 0, "busy", None).await;
    let member = join(&mut broker, 1, "left", None).await["MemberId"].take();
    broker.ask("LeaveGroup", 0, json!({ "GroupId": "left", "MemberId": member })).await;
    commit(&mut broker, "simple", &[(0, 1)]).await;
    commit(&mut broker, "wrong", &[(9, 1)]).await;

    let all = broker.ask("ListGroups", 4, json!({})).await["Groups"].take();
    assert_eq!(each(&all, "GroupId"), json!(["busy", "left", "simple"]));
    assert_eq!(each(&all, "GroupState"), json!(["Stable", "Empty", "Empty"]));
    assert_eq!(each(&all, "ProtocolType"), json!(["consumer", "consumer", ""]));
    for (filter, expected) in [
        (json!({ "StatesFilter": ["stable"] }), json!(["busy"])),
        (
            json!({ "StatesFilter": ["Empty"], "TypesFilter": ["Classic"] }),
            json!(["left", "simple"]),
        ),
        (json!({ "TypesFilter": ["share"] }), json!([])),
    ] {
        assert_eq!(each(&broker.ask("ListGroups", 5, filter).await["Groups"], "GroupId"), expected);
    }

    let names = json!(["busy", "left", "wrong"]);
    let deleted = broker.ask("DeleteGroups", 2, json!({ "GroupsNames": names })).await;
    assert_eq!(each(&deleted["Results"], "ErrorCode"), json!([68, 0, 69]));
    for (version, code) in [(5, 0), (6, 69)] {
        let told = broker.ask("DescribeGroups", version, json!({ "Groups": names })).await;
        assert_eq!(each(&told["Groups"], "GroupState"), json!(["Stable", "Dead", "Dead"]));
        assert_eq!(each(&told["Groups"], "ErrorCode"), json!([0, code, code]));
    }
}

#[tokio::test]
async fn offsets_are_found_by_the_times_with_a_meaning() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let client = rig.client().await;
    broker.ask("CreateTopics", 5, json!({ "Topics": [topic("one", 1, 1)] })).await;
    in_time(client.keyspace("one").put("a", "1")).await.unwrap();
    let cases = [(-1, 1, 0), (-2, 0, 0), (-3, 0, 0), (-4, 0, 0), (-5, -1, 0), (-7, -1, 35)];
    for (time, offset, code) in cases {
        let topic = json!({ "Name": "one", "Partitions": [{ "Timestamp": time }] });
        let told = broker.ask("ListOffsets", 11, json!({ "Topics": [topic] })).await;
        let told = &told["Topics"][0]["Partitions"][0];
        assert_eq!([&told["Offset"], &told["ErrorCode"]], [offset, code], "{time}");
    }
}

#[tokio::test]
async fn waiting_consumers_take_no_subscriptions() {
    let (rig, mut broker) = Rig::start(&["--set", "limits.subscriptions_max=2"]).await;
    let names = ["a", "b", "c", "d"];
    broker.ask("CreateTopics", 5, json!({ "Topics": names.map(|it| topic(it, 1, 1)) })).await;
    let topics = names.map(|it| json!({ "Topic": it, "Partitions": [{}] }));
    let fetch = json!({ "MinBytes": 1, "MaxWaitMs": 200, "Topics": topics });
    let mut consumers = [broker, Broker::at(rig.address).await, Broker::at(rig.address).await];
    for consumer in &mut consumers {
        consumer.send("Fetch", 4, &fetch).await;
    }
    for consumer in &mut consumers {
        for topic in items(&consumer.answer("Fetch", 4).await["Responses"]) {
            assert_eq!(topic["Partitions"][0]["ErrorCode"], 0, "{topic}");
        }
    }
}

/// Adds `ann` with the password `pencil`, and no rights.
async fn add_user(rig: &Rig) {
    let admin = rig.client().await;
    let settings = KeyspaceSettings { name: USERS.into(), ..KeyspaceSettings::default() };
    in_time(admin.create_keyspace(settings)).await.unwrap();
    let user = User { password: Some(Password::new("pencil", [7; 16])), ..User::default() };
    in_time(admin.keyspace(USERS).put("ann", serde_json::to_vec(&user).unwrap())).await.unwrap();
}

#[tokio::test]
async fn the_first_handshake_is_followed_by_bare_tokens() {
    let (rig, _) = Rig::start(&["--set", "kafka.security=sasl_plaintext"]).await;
    add_user(&rig).await;
    let log_in = async |token: &str| {
        let mut broker = Broker::at(rig.address).await;
        let chosen = broker.ask("SaslHandshake", 0, json!({ "Mechanism": "PLAIN" })).await;
        assert_eq!(chosen["ErrorCode"], 0);
        broker.send_frame(token.as_bytes()).await;
        broker.take_frame().await.map(|answer| (answer, broker))
    };
    let (answer, mut broker) = in_time(async {
        // The node reads the users a moment after they were written.
        loop {
            if let Some(done) = log_in("\0ann\0pencil").await {
                break done;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    assert!(answer.is_empty());
    assert_eq!(items(&broker.ask("Metadata", 0, json!({})).await["Brokers"]).len(), 1);
    assert!(log_in("\0ann\0pen").await.is_none());
}
