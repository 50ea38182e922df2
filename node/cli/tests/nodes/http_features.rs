//! What HTTP offers to libraries in other languages. `client/scenarios` crosses it with faults.

use serde_json::{Value, json};
use starling_client::{HybridTime, NodeId, RequestId, Row, Stamp, Version};

use crate::harness::cluster::Cluster;
use crate::harness::in_time;
use crate::http_data::{Answer, ask};

async fn json(cluster: &Cluster, request: &str, body: &str) -> (u16, Value) {
    let (status, text) = ask(&cluster.nodes[&1], request, &[], body).await;
    (status, serde_json::from_str(&text).unwrap_or_default())
}

#[tokio::test]
async fn json_is_stored_as_written_and_reads_and_conflicts_have_revisions() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 1 --conditional-only");
    let append = async |body| json(&cluster, "POST /v1/keyspaces/t/append", body).await;
    let events = r#"{"key":"a","if_absent":true,"events":[{"json":null},{"json":{"n": 1.000000000000000000001}}]}"#;
    assert_eq!(append(events).await.0, 200);
    assert_eq!(append(events).await.1["revision"], 1);
    assert_eq!(append(r#"{"key":"a","events":[{"json":1,"payload":"1"}]}"#).await.0, 422);
    assert_eq!(
        json(&cluster, "GET /v1/keyspaces/t/keys/a/history", "").await.1["versions"][0]["payload"],
        "null"
    );
    let value = Answer::to(cluster.nodes[&1].address, "GET /v1/keyspaces/t/keys/a", &[], "").await;
    assert_eq!(value.headers["starling-revision"], "1");
    assert_eq!(value.text().await, r#"{"n": 1.000000000000000000001}"#);

    let put = async |header| {
        ask(&cluster.nodes[&1], "PUT /v1/keyspaces/default/keys/b", &[header], "").await.0
    };
    assert_eq!(put("Starling-Produced: 2026-01-02T03:04:05Z").await, 200);
    assert_eq!(
        (put("Starling-Produced: soon").await, put("Starling-Headers: {}").await),
        (400, 400)
    );
    assert_eq!(
        json(&cluster, "GET /v1/keyspaces/default/keys/b?row=true", "").await.1["produced"],
        "2026-01-02T03:04:05.000Z"
    );
}

#[tokio::test]
async fn a_stream_has_the_marks_that_were_asked_for() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("put a 1");
    let lines = async |query| {
        Answer::to(
            cluster.nodes[&1].address,
            &format!("GET /v1/keyspaces/default/changes?{query}"),
            &[],
            "",
        )
        .await
    };
    assert_eq!(lines("follow=false").await.text().await.lines().count(), 1);
    let marked = lines("follow=false&marks=true").await.text().await;
    assert_eq!(
        marked.lines().map(|it| it.split('"').nth(1).unwrap()).collect::<Vec<_>>(),
        ["partition", "caught_up", "end"]
    );
    for (query, start) in [("heartbeat_ms=100", "{}"), ("watermarks=true", r#"{"watermark":"#)] {
        let mut answer = lines(query).await;
        in_time(async {
            while !answer.lines.next_line().await.unwrap().unwrap().starts_with(start) {}
        })
        .await;
    }
    assert_eq!(lines("heartbeat_ms=0").await.status, 400);
}

#[tokio::test]
async fn only_a_member_commits_and_only_a_cursor_of_its_keyspace() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 2");
    cluster.succeeds("put -k t a 1");
    let step = async |step: &str| json(&cluster, &format!("POST /v1/groups/g/{step}"), "").await;
    let wait = async || json(&cluster, "GET /v1/groups/g/wait?keyspace=t&timeout_ms=0", "").await.1;
    assert_eq!(step("join?keyspace=none").await.0, 404);
    let (_, joined) = step("join?keyspace=t&session_ms=60000&member=forgotten").await;
    assert_eq!(joined["partitions"], json!([0, 1]));
    let member = format!("member={}", joined["member"].as_str().unwrap());
    let (own, end) = (format!("{member}&generation={}", joined["generation"]), wait().await);
    let commit = async |who: &str, keyspace| {
        step(&format!(
            "commit?{who}&keyspace={keyspace}&cursor={}",
            end["cursor"].as_str().unwrap()
        ))
        .await
    };
    assert_eq!(commit(&format!("{member}&generation=999"), "t").await.1["code"], "NoMember");
    assert_eq!(commit(&own, "default").await.1["code"], "OtherKeyspace");
    assert_eq!(wait().await["reached"], false);
    assert_eq!(commit(&own, "t").await.0, 204);
    assert_eq!(wait().await["reached"], true);
    for _ in 0..2 {
        assert_eq!(step(&format!("leave?{member}")).await.0, 204);
    }
    assert_eq!(step(&format!("heartbeat?{own}")).await.1["code"], "NoMember");
}

#[tokio::test]
async fn a_node_tells_its_advertised_address_and_answers_to_that_name() {
    let cluster = Cluster::start(&["--set", "http.advertise=db-1.example:8000"]);
    let nodes = async |host| ask(&cluster.nodes[&1], "GET /v1/nodes", &[host], "").await;
    assert!(
        nodes("Host: db-1.example:8000")
            .await
            .1
            .contains(r#""node":1,"url":"http://db-1.example:8000""#)
    );
    assert_eq!(nodes("Host: db-2.example:8000").await.0, 403);
}

#[tokio::test]
async fn a_wait_does_not_expect_a_commit_past_hidden_events() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 3");
    let client = cluster.client().await;
    let mut import = client.import("default", 1).await.unwrap();
    // This hides the older event of its key.
    cluster.succeeds("put a 1 --if-absent");
    let newer = client.keyspace("default").get("a").await.unwrap().unwrap();
    let version = Version {
        stamp: Stamp::new(HybridTime::new(1, 0), NodeId(9)),
        request: RequestId::default(),
        ..newer
    };
    import.write([Row { key: "a".into(), version }]).await.unwrap();
    import.finish().await.unwrap();
    assert!(cluster.succeeds("--json changes default --hidden").contains(r#""hidden":true"#));
    let (_, shown) = json(&cluster, "GET /v1/keyspaces/default/changes?follow=false", "").await;
    for (to, is_reached) in [("earliest", false), (shown["cursor"].as_str().unwrap(), true)] {
        assert_eq!(
            json(&cluster, &format!("POST /v1/groups/g/reset?keyspace=default&to={to}"), "")
                .await
                .0,
            200
        );
        assert_eq!(
            json(&cluster, "GET /v1/groups/g/wait?keyspace=default&timeout_ms=0", "").await.1["reached"],
            is_reached
        );
    }
}
