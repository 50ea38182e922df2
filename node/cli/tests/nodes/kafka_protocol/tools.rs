//! What else tools ask: offsets by time, deleting offsets, the sizes of logs, and what is refused.

use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::try_join_all;
use serde_json::{Value, json};
use starling_node::io::time::wall_s;

use super::broker::{Broker, items, number};
use super::{Rig, commit, each, topic};
use crate::harness::in_time;

const DAY_MS: u64 = 86_400_000;

async fn offset_at(broker: &mut Broker, topic: &str, ms: i64) -> Value {
    let topic = json!({ "Name": topic, "Partitions": [{ "Timestamp": ms }] });
    let told = broker.ask("ListOffsets", 11, json!({ "Topics": [topic] })).await;
    let told = &told["Topics"][0]["Partitions"][0];
    json!([told["ErrorCode"], told["Offset"], told["Timestamp"]])
}

#[tokio::test]
async fn records_are_found_by_their_own_times() {
    let (rig, mut broker) = Rig::start(&[]).await;
    broker.ask("CreateTopics", 5, json!({ "Topics": [topic("one", 1, 1)] })).await;
    let keyspace = rig.client().await.keyspace("one");
    let today = wall_s() * 1000 / DAY_MS;
    let days = [today - 9, today - 7, today - 8, today - 3, today + 2, today - 1];
    for day in days {
        let time = UNIX_EPOCH + Duration::from_millis(day * DAY_MS);
        in_time(keyspace.put(day.to_string(), "v").produced_at(time)).await.unwrap();
    }
    for day in today - 10..today + 4 {
        let first = days.iter().position(|it| day <= *it);
        let expected = first.map_or(json!([0, -1, -1]), |at| json!([0, at, days[at] * DAY_MS]));
        assert_eq!(offset_at(&mut broker, "one", (day * DAY_MS).cast_signed()).await, expected);
    }
}

#[tokio::test]
async fn a_search_goes_on_in_long_logs_when_it_is_done_with_others() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let keyspace = rig.client().await.keyspace("t");
    let put = |key: u32, ms| {
        let time = UNIX_EPOCH + Duration::from_millis(ms);
        keyspace.put(key.to_string(), vec![7; 20_000]).produced_at(time).into_future()
    };
    in_time(try_join_all((0..600).map(|key| put(key, 5)))).await.unwrap();
    let end = number(&offset_at(&mut broker, "t", -1).await[1]);
    in_time(try_join_all((600..620).map(|key| put(key, 9)))).await.unwrap();
    let wanted = [(0, 6), (1, 5)].map(|it| json!({ "PartitionIndex": it.0, "Timestamp": it.1 }));
    let request = json!({ "Topics": [{ "Name": "t", "Partitions": wanted }] });
    let told = broker.ask("ListOffsets", 11, request).await;
    assert_eq!(each(&told["Topics"][0]["Partitions"], "Offset"), json!([end, 0]));

    let dirs = broker.ask("DescribeLogDirs", 5, json!({ "Topics": null })).await;
    let topics = &dirs["Results"][0]["Topics"];
    assert_eq!(each(topics, "Name"), json!(["default", "t"]));
    let size = |at: usize| {
        items(&topics[at]["Partitions"]).iter().map(|it| number(&it["PartitionSize"])).sum::<i64>()
    };
    assert!(size(0) == 0 && (620 * 20_000..620 * 20_200).contains(&size(1)), "{topics}");
    let one = json!({ "Topics": [{ "Topic": "t", "Partitions": [1, 7] }, { "Topic": "x" }] });
    let dirs = broker.ask("DescribeLogDirs", 1, one).await;
    assert_eq!(each(&dirs["Results"][0]["Topics"], "Name"), json!(["t"]));
    assert_eq!(each(&dirs["Results"][0]["Topics"][0]["Partitions"], "PartitionIndex"), json!([1]));
}

/// Deletes offsets in the topic `t`. Returns the code of the request, and those of the partitions.
async fn delete(broker: &mut Broker, group: &str, partitions: &[i32]) -> Value {
    let partitions: Value = partitions.iter().map(|it| json!({ "PartitionIndex": it })).collect();
    let request =
        json!({ "GroupId": group, "Topics": [{ "Name": "t", "Partitions": partitions }] });
    let told = broker.ask("OffsetDelete", 0, request).await;
    let codes = items(&told["Topics"]).first().map(|it| each(&it["Partitions"], "ErrorCode"));
    json!([told["ErrorCode"], codes])
}

#[tokio::test]
async fn offsets_are_deleted_unless_a_member_reads_their_topic() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    assert_eq!(delete(&mut broker, "none", &[0]).await, json!([69, null]));
    // A version, the number of topics, and the length of the only name.
    let head = "\0\0\0\0\0\x01\0\x01";
    for (group, member, codes, left) in [
        ("empty", None, json!([0, [0, 3]]), json!([5])),
        ("elsewhere", Some(("consumer", "u")), json!([0, [0, 3]]), json!([5])),
        ("reading", Some(("consumer", "t")), json!([0, [86, 3]]), json!([4, 5])),
        ("garbled", Some(("consumer", "")), json!([0, [86, 3]]), json!([4, 5])),
        ("workers", Some(("connect", "u")), json!([68, null]), json!([4, 5])),
    ] {
        commit(&mut broker, group, &[(0, 4), (1, 5)]).await;
        if let Some((kind, topic)) = member {
            let protocols = [json!({ "Name": "range", "Metadata": format!("{head}{topic}") })];
            let join = json!({
                "GroupId": group, "ProtocolType": kind, "SessionTimeoutMs": 600_000, "Protocols": protocols,
            });
            assert_eq!(broker.ask("JoinGroup", 0, join).await["ErrorCode"], 0);
            assert_eq!(commit(&mut broker, group, &[(0, 9)]).await, json!([22]), "it is no member");
        }
        assert_eq!(delete(&mut broker, group, &[0, 9]).await, codes, "{group}");
        let all = broker.ask("OffsetFetch", 7, json!({ "GroupId": group, "Topics": null })).await;
        assert_eq!(each(&all["Topics"][0]["Partitions"], "CommittedOffset"), left, "{group}");
    }
}

#[tokio::test]
async fn the_added_headers_can_be_turned_off() {
    for adds in [true, false] {
        let (rig, mut broker) = Rig::start(&["--set", &format!("kafka.add_headers={adds}")]).await;
        in_time(rig.client().await.keyspace("t").put("a", "1").header("own", "x")).await.unwrap();
        let both = [0, 1].map(|it| json!({ "Partition": it, "PartitionMaxBytes": 9999 }));
        let topics = [json!({ "Topic": "t", "Partitions": both })];
        let fetch = json!({ "MinBytes": 1, "MaxWaitMs": 30_000, "Topics": topics });
        let fetched = broker.ask("Fetch", 4, fetch).await.to_string();
        assert_eq!((fetched.contains("own"), fetched.contains("starling.")), (true, adds));
    }
}

#[tokio::test]
async fn transactions_and_newer_groups_are_refused_in_words() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let told = broker.ask("FindCoordinator", 3, json!({ "Key": "id", "KeyType": 1 })).await;
    assert_eq!(told["ErrorCode"], 31);
    assert!(told["ErrorMessage"].to_string().contains("has no transactions"), "{told}");
    let told = broker.ask("ConsumerGroupHeartbeat", 1, json!({ "GroupId": "g" })).await;
    assert_eq!([&told["ErrorCode"], &told["Assignment"]], [35, -1]);
    assert!(told["ErrorMessage"].to_string().contains("group.protocol=classic"), "{told}");
}
