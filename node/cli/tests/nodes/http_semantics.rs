//! Data over HTTP as RFC 9110 has it: conditions, parts of values, and refusals that arrive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use starling_client::{Client, ClientConfig};
use tokio::task::JoinSet;

use crate::harness::{Node, free_ports, in_time};
use crate::http_data::{Answer, ask, refused};

const KEYS: &str = "/v1/keyspaces/default/keys";

/// Starts a node whose port is free for HTTP too.
pub(crate) fn start(dir: &tempfile::TempDir, settings: &[&str]) -> Node {
    let listen = format!("127.0.0.1:{}", free_ports::<1>()[0]);
    let settings = settings.iter().flat_map(|setting| ["--set", *setting]);
    let flags: Vec<&str> = ["--listen", &listen].into_iter().chain(settings).collect();
    Node::start(dir.path(), &flags)
}

pub(crate) async fn client(node: &Node) -> Client {
    let config = ClientConfig::new([node.address.to_string()], node.credentials());
    in_time(Client::connect(config)).await.unwrap()
}

async fn etag(node: &Node, path: &str) -> String {
    Answer::to(node.address, &format!("GET {path}"), &[], "").await.headers["etag"].clone()
}

#[tokio::test]
async fn conditions_on_keys_take_lists_and_weak_tags() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let key = format!("{KEYS}/a");
    let status = async |method: &str, headers: &[&str]| {
        ask(&node, &format!("{method} {key}"), headers, "").await.0
    };
    assert_eq!(status("PUT", &["If-Match: *"]).await, 412);
    assert_eq!(status("GET", &["If-Match: *"]).await, 404);
    assert_eq!(status("PUT", &[r#"If-None-Match: "other""#]).await, 200);
    for (method, headers, expected) in [
        ("GET", &[r#"If-None-Match: "other", W/TAG"#][..], 304),
        ("HEAD", &[r#"If-None-Match: "other""#, "If-None-Match: TAG"], 304),
        ("GET", &["If-None-Match: *"], 304),
        ("GET", &[r#"If-None-Match: "other""#], 200),
        ("GET", &[r#"If-Match: "other""#], 412),
        ("GET", &["If-Match: TAG"], 200),
        ("PUT", &[r#"If-Match: "other", TAG"#], 200),
        ("PUT", &[r#"If-Match: "other""#, "If-Match: TAG"], 200),
        ("PUT", &["If-Match: W/TAG"], 412),
        ("PUT", &["If-None-Match: W/TAG"], 412),
        ("PUT", &[r#"If-None-Match: "*""#], 400),
        ("PUT", &["If-Match: *", "If-None-Match: *"], 412),
        ("PUT", &["If-Match: TAG", r#"If-None-Match: "other""#], 200),
    ] {
        let tag = etag(&node, &key).await;
        let headers: Vec<String> = headers.iter().map(|it| it.replace("TAG", &tag)).collect();
        let headers: Vec<&str> = headers.iter().map(String::as_str).collect();
        assert_eq!(status(method, &headers).await, expected, "{method} {headers:?}");
        let is_written = etag(&node, &key).await != tag;
        assert_eq!(is_written, (method, expected) == ("PUT", 200), "{method} {headers:?}");
    }
    for _ in 0..2 {
        assert_eq!(status("DELETE", &["If-Match: *", "Idempotency-Key: once"]).await, 200);
    }
    assert_eq!(status("PUT", &["If-Match: *"]).await, 412);
}

#[tokio::test]
async fn any_version_matches_while_others_write() {
    let dir = tempfile::tempdir().unwrap();
    let node = Arc::new(start(&dir, &[]));
    let keyspace = client(&node).await.keyspace("default");
    keyspace.put("a", "first").await.unwrap();
    let replace_at_once = async || {
        let mut writers = JoinSet::new();
        for _ in 0..8 {
            let (node, put) = (node.clone(), format!("PUT {KEYS}/a"));
            writers.spawn(async move { ask(&node, &put, &["If-Match: *"], "mine").await });
        }
        for (status, text) in writers.join_all().await {
            assert_eq!(status, 200, "{text}");
        }
    };
    replace_at_once().await;
    let history = keyspace.history("a").pages().next().await.unwrap().unwrap();
    assert_eq!(history.len(), 1 + 8);

    let is_done = AtomicBool::new(false);
    let plain = async {
        while !is_done.load(Ordering::Relaxed) {
            keyspace.put("a", "plain").await.unwrap();
        }
    };
    let conditional = async {
        replace_at_once().await;
        is_done.store(true, Ordering::Relaxed);
    };
    tokio::join!(plain, conditional);
}

#[tokio::test]
async fn conditions_hold_for_keyspaces_and_are_not_ignored_by_batches() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let orders = "/v1/keyspaces/orders";
    let status = async |method: &str, header: &str, body: &str| {
        ask(&node, &format!("{method} {orders}"), &[header], body).await.0
    };
    let settings = r#"{"history_versions_max":2}"#;
    assert_eq!(status("PUT", "If-Match: *", "").await, 412);
    assert_eq!(status("DELETE", "If-Match: *", "").await, 404);
    assert_eq!(status("PUT", "If-None-Match: *", "").await, 200);
    assert_eq!(status("PUT", "If-None-Match: *", settings).await, 412);
    let first = etag(&node, orders).await;
    assert_eq!(status("GET", &format!("If-None-Match: {first}"), "").await, 304);
    assert_eq!(status("PUT", &format!("If-Match: {first}"), settings).await, 200);
    assert_eq!(status("DELETE", &format!("If-Match: {first}"), "").await, 412);

    let put = r#"{"operations":[{"action":"put","key":"a"}]}"#;
    let batch = ask(&node, &format!("POST {orders}/batch"), &["If-None-Match: *"], put).await;
    assert_eq!(batch.0, 412);
    let second = etag(&node, orders).await;
    assert_eq!(status("DELETE", &format!("If-Match: {second}"), "").await, 204);
}

#[tokio::test]
async fn a_value_is_stored_whole_and_as_it_was_described() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let (put, get) = (format!("PUT {KEYS}/a"), format!("GET {KEYS}/a"));
    for value in ["first", "whole"] {
        assert_eq!(ask(&node, &put, &["Idempotency-Key:"], value).await.0, 200);
    }
    assert_eq!(ask(&node, &put, &["Content-Range: bytes 3-4/5"], "le").await.0, 400);
    let chunks = "1\r\nx\r\n0\r\n\r\n";
    let coded = format!("{put} HTTP/1.1\r\nConnection: close\r\n");
    let coded = format!("{coded}Transfer-Encoding: gzip, chunked\r\n\r\n{chunks}");
    assert_eq!(crate::http::ask(node.address, &coded).await.0, 501);
    assert_eq!(ask(&node, &get, &[], "").await, (200, "whole".to_owned()));
    let batch = "POST /v1/keyspaces/default/batch";
    assert_eq!(ask(&node, batch, &["Content-Encoding: gzip"], "..").await.0, 415);

    let keyspace = client(&node).await.keyspace("default");
    keyspace.put("a", "<p>").header("Content-Type", "text/html").await.unwrap();
    assert_eq!(Answer::to(node.address, &get, &[], "").await.headers["content-type"], "text/html");
}

#[tokio::test]
async fn keys_that_paths_cannot_carry_go_into_the_query() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let keyspace = client(&node).await.keyspace("default");
    for (query, key) in [("..", ".."), (".", "."), ("a/b%2B+c", "a/b+ c")] {
        let to = async |method: &str, body: &str| {
            ask(&node, &format!("{method} {KEYS}?key={query}&level=all"), &[], body).await
        };
        assert_eq!(to("PUT", "value").await.0, 200);
        assert_eq!(keyspace.get(key).await.unwrap().unwrap().payload, "value");
        assert_eq!(to("GET", "").await, (200, "value".to_owned()));
        assert_eq!(to("DELETE", "").await.0, 200);
        let history = format!("GET /v1/keyspaces/default/history?key={query}&reverse=True");
        let page: Value = serde_json::from_str(&ask(&node, &history, &[], "").await.1).unwrap();
        assert_eq!(page["versions"][0]["action"], "delete");
    }
    for request in [format!("DELETE {KEYS}"), format!("DELETE {KEYS}/a?key=b")] {
        assert_eq!(refused(&node, &request, &[], "").await, (400, "Malformed".to_owned()));
    }
}

#[tokio::test]
async fn refusals_reach_allowed_pages_and_clients_that_are_still_sending() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &["http.origins=http://localhost:3000"]);
    for (path, host, status) in [("order/7", "localhost", 404), ("a", "unknown.example", 403)] {
        let headers = ["Origin: http://localhost:3000", &format!("Host: {host}")];
        let answer = Answer::to(node.address, &format!("GET {KEYS}/{path}"), &headers, "").await;
        assert_eq!(answer.status, status);
        assert_eq!(answer.headers["access-control-allow-origin"], "http://localhost:3000");
    }
    let too_large = "x".repeat(17 << 20);
    let answer = refused(&node, &format!("PUT {KEYS}/a"), &[], &too_large).await;
    assert_eq!(answer, (413, "PayloadTooLarge".to_owned()));
}
