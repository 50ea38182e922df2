//! How members come to their groups, and how groups end.

use serde_json::{Value, json};

use super::broker::Broker;
use super::{Rig, commit, each, join, topic};
use crate::harness::until;

const UNKNOWN_MEMBER_ID: i64 = 25;
const MEMBER_ID_REQUIRED: i64 = 79;

async fn join_as(broker: &mut Broker, member: &Value) -> Value {
    let request = json!({
        "GroupId": "g", "MemberId": member, "ProtocolType": "consumer",
        "SessionTimeoutMs": 600_000, "RebalanceTimeoutMs": 600_000, "Protocols": [{ "Name": "range" }],
    });
    broker.ask("JoinGroup", 4, request).await
}

#[tokio::test]
async fn a_new_member_gets_its_id_first_and_can_join_with_it_once() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let told = join_as(&mut broker, &json!("")).await;
    assert_eq!(told["ErrorCode"], MEMBER_ID_REQUIRED);
    let id = &told["MemberId"];
    assert_eq!(join_as(&mut broker, &json!("invented")).await["ErrorCode"], UNKNOWN_MEMBER_ID);
    let joined = join_as(&mut broker, id).await;
    assert_eq!((&joined["ErrorCode"], &joined["Leader"]), (&json!(0), id));
    let described = broker.ask("DescribeGroups", 4, json!({ "Groups": ["g"] })).await;
    assert_eq!(each(&described["Groups"][0]["Members"], "ClientHost"), json!(["/127.0.0.1"]));

    let unused = join_as(&mut broker, &json!("")).await["MemberId"].take();
    for id in [id, &unused] {
        let left = broker.ask("LeaveGroup", 0, json!({ "GroupId": "g", "MemberId": id })).await;
        assert_eq!(left["ErrorCode"], 0);
        assert_eq!(join_as(&mut broker, id).await["ErrorCode"], UNKNOWN_MEMBER_ID);
    }
}

#[tokio::test]
async fn a_commit_may_have_over_ten_thousand_offsets() {
    let (_rig, mut broker) = Rig::start(&[]).await;
    let offsets: Vec<_> = (0..10_001).map(|offset| (0, offset)).collect();
    assert_eq!(commit(&mut broker, "g", &offsets).await, json!(vec![0; offsets.len()]));
}

#[tokio::test]
async fn only_a_group_without_members_expires() {
    let (_rig, mut broker) = Rig::start(&["--set", "limits.group_idle_ms_max=1000"]).await;
    join(&mut broker, 0, "busy", None).await;
    let member = join(&mut broker, 0, "left", None).await["MemberId"].take();
    broker.ask("LeaveGroup", 0, json!({ "GroupId": "left", "MemberId": member })).await;
    assert_eq!(commit(&mut broker, "simple", &[(0, 1)]).await, json!([0]));
    until(async || {
        let all = broker.ask("ListGroups", 4, json!({})).await;
        each(&all["Groups"], "GroupId") == json!(["busy"])
    })
    .await;
    let all = broker.ask("OffsetFetch", 7, json!({ "GroupId": "simple", "Topics": null })).await;
    assert_eq!(all["Topics"], json!([]));
}

#[tokio::test]
async fn a_topic_without_a_number_of_partitions_gets_that_of_the_setting() {
    let flags = ["--set", "kafka.default_partitions=3", "--set", "kafka.create_topics_on_use=true"];
    let (_rig, mut broker) = Rig::start(&flags).await;
    let created = broker.ask("CreateTopics", 5, json!({ "Topics": [topic("a", -1, -1)] })).await;
    assert_eq!(created["Topics"][0]["NumPartitions"], 3);
    let used = broker.ask("Metadata", 1, json!({ "Topics": [{ "Name": "b" }] })).await;
    assert_eq!(each(&used["Topics"][0]["Partitions"], "PartitionIndex"), json!([0, 1, 2]));
}
