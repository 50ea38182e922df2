//! The headers that bound a client's attempts in time, and tie them to one cluster.

use std::time::Duration;

use serde_json::Value;
use starling_client::transport::FrameKind;
use starling_wire::{ALPN_CLIENT, CLIENT_PROTOCOLS, Header, KeyspaceSettings, Request, Response};

use crate::harness::{Node, in_time};
use crate::http_data::{Answer, ask, refused};
use crate::http_semantics::start;
use crate::support::{Stream, connect, frame, header};

const SHOP: &str = "/v1/keyspaces/shop";

/// The cluster's identity and time, once the node knows its time.
async fn hello(node: &Node) -> (String, u64) {
    in_time(async {
        loop {
            let answer = Answer::to(node.address, "GET /v1/hello", &[], "").await;
            assert_eq!(answer.status, 204);
            if let Some(time) = answer.headers.get("starling-time") {
                return (answer.headers["starling-cluster"].clone(), time.parse().unwrap());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await
}

async fn succeed(node: &Node, request: &str, headers: &[&str], body: &str) -> String {
    let (status, text) = ask(node, request, headers, body).await;
    assert!(status < 300, "{request}: {status} {text}");
    text
}

#[tokio::test]
async fn no_route_changes_anything_after_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    succeed(&node, &format!("PUT {SHOP}"), &[], r#"{"partitions": 1}"#).await;
    succeed(&node, &format!("PUT {SHOP}/keys/a"), &[], "{}").await;
    let until = format!("Starling-Until: {}", hello(&node).await.1 - 100);
    for (request, body) in [
        ("PUT /v1/keyspaces/shop/keys/a", "late"),
        ("PATCH /v1/keyspaces/shop/keys/a?add=n%3D1", ""),
        ("DELETE /v1/keyspaces/shop/keys/a", ""),
        ("POST /v1/keyspaces/shop/append", r#"{"key": "a", "events": [{}]}"#),
        ("POST /v1/keyspaces/shop/batch", r#"{"operations": [{"action": "delete", "key": "a"}]}"#),
        ("POST /v1/keyspaces/shop/erase", r#"{"keys": ["a"]}"#),
        ("PUT /v1/keyspaces/shop/indexes/by-n", r#"{"field": "n"}"#),
        ("DELETE /v1/keyspaces/shop", ""),
        ("POST /v1/groups/billing/join?keyspace=shop", ""),
        ("POST /v1/groups/billing/reset?keyspace=shop&to=latest", ""),
        ("PUT /v1/ring/throttle", "{}"),
    ] {
        assert_eq!(
            refused(&node, request, &[&until], body).await,
            (503, "TooLate".to_owned()),
            "{request}"
        );
    }
    assert_eq!(succeed(&node, &format!("GET {SHOP}/keys/a"), &[&until], "").await, "{}");
    for wrong in [&["Starling-Until: soon"][..], &["Starling-Until: 5", "Starling-After: 5"]] {
        assert_eq!(refused(&node, &format!("PUT {SHOP}/keys/a"), wrong, "").await.0, 400);
    }
}

#[tokio::test]
async fn a_write_is_stamped_after_the_limits_of_open_attempts() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let after_ms = hello(&node).await.1 + 700;
    let after = format!("Starling-After: {after_ms}");
    let written = succeed(&node, "PUT /v1/keyspaces/default/keys/a", &[&after], "").await;
    let written: Value = serde_json::from_str(&written).unwrap();
    let stamp: starling_client::Stamp = written["stamp"].as_str().unwrap().parse().unwrap();
    assert!(after_ms < stamp.time.physical_ms());
}

#[tokio::test]
async fn a_repeated_erasure_spares_later_values_even_if_no_node_remembers_its_answer() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = start(&dir, &[]);
    let key = "/v1/keyspaces/default/keys/a";
    let erase = async |node: &Node| {
        let once = ["Idempotency-Key: once"];
        succeed(node, "POST /v1/keyspaces/default/erase", &once, r#"{"keys": ["a"]}"#).await
    };
    succeed(&node, &format!("PUT {key}"), &[], "old").await;
    erase(&node).await;
    succeed(&node, &format!("PUT {key}"), &[], "new").await;
    assert_eq!(node.terminate(), Some(0));
    let node = start(&dir, &[]);
    assert!(erase(&node).await.starts_with(r#"{"keys":1,"#));
    assert_eq!(succeed(&node, &format!("GET {key}"), &[], "").await, "new");
}

#[tokio::test]
async fn a_repeated_erasure_spares_a_key_that_its_topic_did_not_have_and_new_keys_of_its_prefix() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = start(&dir, &[]);
    succeed(&node, &format!("PUT {SHOP}"), &[], r#"{"topic": true, "partitions": 2}"#).await;
    let erase = async |node: &Node| {
        for body in [r#"{"keys": ["a"]}"#, r#"{"prefix": "b"}"#] {
            succeed(node, &format!("POST {SHOP}/erase"), &["Idempotency-Key: once"], body).await;
        }
    };
    erase(&node).await;
    for key in ["a", "b1"] {
        succeed(&node, &format!("PUT {SHOP}/keys/{key}"), &[], "new").await;
    }
    assert_eq!(node.terminate(), Some(0));
    let node = start(&dir, &[]);
    erase(&node).await;
    for key in ["a", "b1"] {
        assert_eq!(succeed(&node, &format!("GET {SHOP}/keys/{key}"), &[], "").await, "new");
    }
}

#[tokio::test]
async fn a_cluster_of_the_same_name_refuses_the_requests_of_another() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [own, stranger] = [0, 1].map(|at| start(&dirs[at], &[]));
    let cluster = format!("Starling-Cluster: {}", hello(&own).await.0);
    let put = "PUT /v1/keyspaces/default/keys/a";
    succeed(&own, put, &[&cluster], "").await;
    for request in [put, "GET /v1/hello", "GET /v1/keyspaces/default/changes"] {
        assert_eq!(
            refused(&stranger, request, &[&cluster], "").await,
            (421, "OtherCluster".to_owned())
        );
    }
    assert_eq!(ask(&stranger, "GET /v1/keyspaces/default/keys/a", &[], "").await.0, 404);
}

#[tokio::test]
async fn a_first_attempt_that_is_sent_twice_happens_once() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let put = "PUT /v1/keyspaces/default/keys/a";
    let first = ["Idempotency-Key: once", "Starling-Attempt: 0"];
    let written = succeed(&node, put, &first, "paid").await;
    succeed(&node, put, &[], "shipped").await;
    assert_eq!(succeed(&node, put, &first, "paid").await, written);
    assert_eq!(succeed(&node, "GET /v1/keyspaces/default/keys/a", &[], "").await, "shipped");
}

#[tokio::test]
async fn only_the_limits_of_new_rust_clients_bound_a_change_of_keyspaces() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    hello(&node).await;
    let late = Header { until: 1, ..header(1) };
    let settings = KeyspaceSettings { name: "shop".into(), ..KeyspaceSettings::default() };
    let create = Request::KeyspaceCreate { settings };
    for (protocol, is_refused) in [(CLIENT_PROTOCOLS[0], true), (ALPN_CLIENT, false)] {
        let connection = connect(node.address, &node.credentials(), protocol).await.unwrap();
        let mut stream = Stream::open(&connection).await;
        stream.send(&frame(FrameKind::Request, 1, &(late, create.clone()))).await;
        let (_, response) = stream.answer().await;
        assert_eq!(matches!(response, Response::Error(_)), is_refused, "{response:?}");
    }
}
