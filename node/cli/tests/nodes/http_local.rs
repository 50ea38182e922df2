//! HTTP's requests reach the core within the process. Only what needs another node uses QUIC.

use std::time::Duration;

use rustix::process::Signal;

use crate::harness::founders::Founders;
use crate::harness::{Node, free_ports, in_time, signal, until};
use crate::http::metrics;
use crate::http_data::{Answer, ask};
use crate::http_semantics::start;

const DEFAULT: &str = "/v1/keyspaces/default";
const QUIC_CLIENTS: &str = "starling_client_connections{protocol=\"starling\"}";
const KEYS: usize = 20;

/// A count among the node's metrics; 0 if nothing was counted yet.
async fn count(node: &Node, name: &str) -> usize {
    metrics(node).await.get(name).map_or(0, |count| count.to_string().parse().unwrap())
}

/// How many puts and gets the node has coordinated.
async fn coordinated(node: &Node) -> [usize; 2] {
    let name = |kind| format!("starling_request_duration_seconds_count{{kind=\"{kind}\"}}");
    [count(node, &name("put")).await, count(node, &name("get")).await]
}

#[tokio::test]
async fn no_request_comes_back_over_quic() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let large = "x".repeat(2 << 20);
    for (request, body, expected) in [
        ("PUT /keys/small", "one", "stamp"),
        ("PUT /keys/large", &large, "stamp"),
        ("GET /keys/small", "", "one"),
        ("GET /keys/large", "", &large),
        ("GET /keys", "", "small"),
        ("GET /changes?follow=false", "", &large),
    ] {
        let request = request.replace(' ', &format!(" {DEFAULT}"));
        let (status, text) = ask(&node, &request, &[], body).await;
        assert!(status == 200 && text.contains(expected), "{request}: {status}");
    }
    assert_eq!(count(&node, QUIC_CLIENTS).await, 0);

    let client = crate::http_semantics::client(&node).await;
    assert_eq!(count(&node, QUIC_CLIENTS).await, 1, "a connection would have been counted");
    client.close().await;
}

#[tokio::test]
async fn a_node_coordinates_its_own_requests_and_follows_logs_that_only_others_have() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports::<3>());
    let founders = Founders::prepare(dir.path(), &ports);
    let nodes = founders.start_all();
    let (node, single) = (&nodes[0], "/v1/keyspaces/single");
    // Most keys of this keyspace have no replica at the node.
    let create = format!("PUT {single}");
    in_time(async {
        while ask(node, &create, &[], r#"{"replication":1}"#).await.0 != 200 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;

    // A node that is new, or slow for a moment, is passed over. So not every round stays here.
    let round = async || {
        let before = coordinated(node).await;
        let mut is_whole = true;
        for method in ["PUT", "GET"] {
            for key in 0..KEYS {
                let body = if method == "PUT" { "value" } else { "" };
                is_whole &=
                    ask(node, &format!("{method} {single}/keys/{key}"), &[], body).await.0 == 200;
            }
        }
        is_whole && coordinated(node).await == before.map(|count| count + KEYS)
    };
    in_time(async { while !round().await {} }).await;

    let (status, changes) = ask(node, &format!("GET {single}/changes?follow=false"), &[], "").await;
    assert_eq!(status, 200);
    assert!((0..KEYS).all(|key| changes.contains(&format!("\"key\":\"{key}\""))), "{changes}");
    assert_eq!(count(node, QUIC_CLIENTS).await, 0);
    assert!(count(&nodes[1], QUIC_CLIENTS).await + count(&nodes[2], QUIC_CLIENTS).await > 0);
}

#[tokio::test]
async fn a_node_that_is_cut_off_tells_its_consumers_and_members() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports::<3>());
    let nodes = Founders::prepare(dir.path(), &ports).start_all();
    let node = &nodes[0];
    until(async || ask(node, &format!("PUT {DEFAULT}/keys/a"), &[], "1").await.0 == 200).await;
    let mut changes = Answer::to(node.address, &format!("GET {DEFAULT}/changes"), &[], "").await;
    let mut next_line = async || in_time(changes.lines.next_line()).await.unwrap().unwrap();
    while !next_line().await.contains("\"key\"") {}

    // The node itself has every partition, so none is lost for lack of a replica.
    nodes[1..].iter().for_each(|other| signal(&other.child, Signal::STOP));
    while !next_line().await.contains("\"lost\":[0,1,") {}
    let join = "POST /v1/groups/readers/join?keyspace=default";
    let (status, problem) = ask(node, join, &[], "").await;
    assert!(503 <= status && problem.contains("majority"), "{status}: {problem}");
}
