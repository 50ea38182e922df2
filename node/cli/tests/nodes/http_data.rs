//! Data over HTTP.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::{TcpSocket, TcpStream};

use crate::harness::founders::Founders;
use crate::harness::{Node, free_ports, in_time};

const DEFAULT: &str = "/v1/keyspaces/default";

/// An answer to a request, whose body is being read.
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) lines: Lines<BufReader<TcpStream>>,
}

impl Answer {
    /// Sends a request. The answer ends with the connection, and is not in chunks, because the
    /// request has version 1.0.
    pub(crate) async fn to(node: SocketAddr, request: &str, headers: &[&str], body: &str) -> Self {
        Self::over(TcpSocket::new_v4().unwrap(), node, request, headers, body).await
    }

    /// The same through a socket that the caller has set up.
    pub(crate) async fn over(
        socket: TcpSocket,
        node: SocketAddr,
        request: &str,
        headers: &[&str],
        body: &str,
    ) -> Self {
        // On 127.0.0.1, hundreds of these would take ports that other tests have found free.
        socket.bind(SocketAddr::from(([127, 0, 0, 2], 0))).unwrap();
        let stream = in_time(socket.connect(node)).await.unwrap();
        let mut head = format!("{request} HTTP/1.0\r\n");
        for header in headers {
            head += &format!("{header}\r\n");
        }
        let mut lines = BufReader::new(stream).lines();
        let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        in_time(lines.get_mut().write_all(request.as_bytes())).await.unwrap();
        let status = in_time(lines.next_line()).await.unwrap().expect("an answer");
        let status = status.split(' ').nth(1).unwrap().parse().unwrap();
        let mut headers = BTreeMap::new();
        loop {
            let line = in_time(lines.next_line()).await.unwrap().expect("an empty line");
            let Some((name, value)) = line.split_once(": ") else { break };
            headers.insert(name.to_owned(), value.to_owned());
        }
        Self { status, headers, lines }
    }

    pub(crate) async fn text(self) -> String {
        let mut text = String::new();
        in_time(self.lines.into_inner().read_to_string(&mut text)).await.unwrap();
        text
    }

    async fn json(self) -> Value {
        serde_json::from_str(&self.text().await).unwrap()
    }

    /// The next Server-Sent Event: its id and its data.
    async fn event(&mut self) -> (String, Value) {
        // For the event, not for each line: an idle stream sends lines too.
        in_time(async {
            let mut id = String::new();
            loop {
                let line = self.lines.next_line().await.unwrap().expect("the stream goes on");
                if let Some(value) = line.strip_prefix("id: ") {
                    value.clone_into(&mut id);
                } else if let Some(data) = line.strip_prefix("data: ") {
                    return (id, serde_json::from_str(data).unwrap());
                }
            }
        })
        .await
    }
}

/// Sends a request; returns the status and the body of the answer.
pub(crate) async fn ask(node: &Node, request: &str, headers: &[&str], body: &str) -> (u16, String) {
    let answer = Answer::to(node.address, request, headers, body).await;
    (answer.status, answer.text().await)
}

/// As [`ask`], with the `code` of a problem.
pub(crate) async fn refused(
    node: &Node,
    request: &str,
    headers: &[&str],
    body: &str,
) -> (u16, String) {
    let (status, text) = ask(node, request, headers, body).await;
    let problem: Value = serde_json::from_str(&text).unwrap_or_else(|_| panic!("{status}: {text}"));
    (status, problem["code"].as_str().expect("a problem").to_owned())
}

#[tokio::test]
async fn every_node_serves_data_and_changes_go_on_at_another() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports::<3>());
    let founders = Founders::prepare(dir.path(), &ports);
    let mut nodes = founders.start_all();

    let put = format!("PUT {DEFAULT}/keys/a%2F%FF");
    let headers = ["Content-Type: text/plain", "Starling-Header-Source: test"];
    let written = Answer::to(nodes[0].address, &put, &headers, "one").await;
    let (status, version) = (written.status, written.headers.get("etag").cloned());
    assert_eq!(status, 200, "{}", written.text().await);
    let version = version.unwrap();
    let get = format!("GET {DEFAULT}/keys/a%2F%FF");
    let read = Answer::to(nodes[1].address, &get, &[], "").await;
    assert_eq!(read.headers["etag"], version);
    assert_eq!(read.headers["content-type"], "text/plain");
    assert_eq!(read.headers["starling-header-source"], "test");
    assert_eq!(read.text().await, "one");

    let follow = format!("GET {DEFAULT}/changes?only=put&hidden=true");
    let accept = "Accept: text/event-stream";
    let mut changes = Answer::to(nodes[2].address, &follow, &[accept], "").await;
    assert_eq!(changes.headers["content-type"], "text/event-stream");
    assert_eq!(changes.headers["x-accel-buffering"], "no");
    let (mut id, first) = changes.event().await;
    assert_eq!((&first["key"], &first["payload"]), (&json!({ "base64": "YS//" }), &json!("one")));
    let mut seen = Vec::new();
    for number in 0..20 {
        if number == 10 {
            // Without its node, the browser asks another one with what it has seen.
            drop(nodes.remove(2));
            let last = format!("Last-Event-ID: {id}");
            changes = Answer::to(nodes[1].address, &follow, &[accept, &last], "").await;
        }
        let put = format!("PUT {DEFAULT}/keys/{number}");
        assert_eq!(ask(&nodes[0], &put, &[], "value").await.0, 200);
        while number % 2 == 1 && seen.len() <= number {
            let (next, event) = changes.event().await;
            id = next;
            // A write that was repeated has several events.
            if event["again"] == false {
                seen.push(event["key"].as_str().unwrap().parse::<u32>().unwrap());
            }
        }
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..20).collect::<Vec<_>>());
}

#[tokio::test]
async fn answers_say_what_became_of_a_request() {
    let dir = tempfile::tempdir().unwrap();
    let [port] = free_ports();
    let listen = format!("127.0.0.1:{port}");
    let node = Node::start(dir.path(), &["--listen", &listen, "--set", "http.connections_max=4"]);
    let key = format!("{DEFAULT}/keys/key");
    let code = |code: &str, status| (status, code.to_owned());

    assert_eq!(refused(&node, &format!("GET {key}"), &[], "").await, code("KeyUnknown", 404));
    let put = format!("PUT {key}");
    let put = async |header: &str| refused(&node, &put, &[header], "2").await;
    let written = Answer::to(node.address, &format!("PUT {key}"), &["If-None-Match: *"], "1").await;
    let version = format!("If-Match: {}", written.headers["etag"]);
    assert_eq!(put("If-None-Match: *").await, code("Conflict", 412));
    assert_eq!(ask(&node, &format!("DELETE {key}"), &[&version], "").await.0, 200);
    assert_eq!(put(&version).await, code("Conflict", 412));
    assert_eq!(refused(&node, &format!("GET {key}"), &[], "").await, code("KeyDeleted", 404));
    assert_eq!(put("If-Match: 1").await, code("Conflict", 412));
    let level = format!("PUT {key}?level=3");
    assert_eq!(refused(&node, &level, &[], "").await, code("LevelTooLarge", 400));
    let misspelt = format!("PUT {key}?levle=3");
    assert_eq!(refused(&node, &misspelt, &[], "").await, code("Malformed", 400));
    let none = "GET /v1/keyspaces/none/changes";
    assert_eq!(refused(&node, none, &[], "").await, code("KeyspaceUnknown", 404));

    // A repeated write is one event.
    for _ in 0..2 {
        let id = ["Idempotency-Key: 7d0e9f1c-8a7b-4b53-9a39-0f3a1d7c2b11"];
        assert_eq!(ask(&node, &format!("PUT {DEFAULT}/keys/once"), &id, "1").await.0, 200);
    }
    let history = format!("GET {DEFAULT}/keys/once/history?limit=1");
    let page = Answer::to(node.address, &history, &[], "").await.json().await;
    assert_eq!(page["versions"].as_array().unwrap().len(), 1);

    // Web pages of others, and names that others have given to the node.
    for header in ["Origin: http://evil.example", "Host: evil.example"] {
        assert_eq!(put(header).await, code("Forbidden", 403));
    }

    // Streams take all connections, and leave room for metrics.
    let follow = format!("GET {DEFAULT}/changes?from=latest");
    let mut streams = Vec::new();
    while streams.len() < 4 {
        let stream = Answer::to(node.address, &follow, &[], "").await;
        // The node may not have noticed yet that earlier connections are gone.
        if stream.status == 200 {
            streams.push(stream);
        }
    }
    let first = in_time(streams[0].lines.next_line()).await.unwrap().unwrap();
    let first: Value = serde_json::from_str(&first).unwrap();
    assert!(first["cursor"].is_string(), "it can go on from where it began");
    assert_eq!(put("Host: localhost").await, code("Overloaded", 503));
    assert_eq!(ask(&node, "GET /metrics", &[], "").await.0, 200);
}

#[tokio::test]
async fn keyspaces_batches_and_pages() {
    let dir = tempfile::tempdir().unwrap();
    let node =
        Node::start(dir.path(), &["--listen", &format!("127.0.0.1:{}", free_ports::<1>()[0])]);
    let json = async |request: &str, body: &Value| {
        Answer::to(node.address, request, &[], &body.to_string()).await.json().await
    };
    let orders = "/v1/keyspaces/orders";
    let made = json(&format!("PUT {orders}"), &json!({ "partitions": 4 })).await;
    assert_eq!((&made["name"], &made["partitions"]), (&json!("orders"), &json!(4)));
    let changed = json(&format!("PUT {orders}"), &json!({ "history_versions_max": 2 })).await;
    assert_eq!(changed["history_versions_max"], 2);
    assert_eq!(json(&format!("GET {orders}"), &Value::Null).await, changed);
    let partitions = format!("PUT {orders}");
    let refused = refused(&node, &partitions, &[], r#"{"partitions":8}"#).await;
    assert_eq!(refused, (409, "KeyspaceExists".to_owned()));

    let puts = (0..10).map(|number| json!({ "action": "put", "key": format!("k{number}") }));
    let binary = json!({ "action": "put", "key": "b", "payload": { "base64": "/w==" } });
    let operations: Vec<Value> = puts.chain([binary]).collect();
    let batch = format!("POST {orders}/batch");
    let done = json(&batch, &json!({ "operations": operations })).await;
    assert!(done["results"].as_array().unwrap().iter().all(|result| result["status"] == 200));
    let gets = json!({ "operations": [
        { "action": "get", "key": "b" },
        { "action": "get", "key": "none" },
        { "action": "put", "key": "k1", "if_absent": true },
    ] });
    let results = json(&batch, &gets).await["results"].clone();
    assert_eq!(results[0]["payload"], json!({ "base64": "/w==" }));
    assert_eq!((&results[1]["status"], &results[2]["status"]), (&json!(404), &json!(412)));

    let (mut keys, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = json(&format!("GET {orders}/keys?prefix=k&limit=3{cursor}"), &Value::Null).await;
        keys.extend(page["keys"].as_array().unwrap().iter().map(|row| row["key"].to_string()));
        let Some(next) = page["cursor"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    keys.sort();
    assert_eq!(keys, (0..10).map(|number| format!("\"k{number}\"")).collect::<Vec<_>>());

    let lines = ask(&node, &format!("GET {orders}/changes?follow=false"), &[], "").await.1;
    assert_eq!(lines.lines().count(), 11);
    assert_eq!(ask(&node, &format!("DELETE {orders}"), &[], "").await.0, 204);
}

#[tokio::test]
async fn a_dual_stack_socket_knows_loopback() {
    if std::net::TcpListener::bind("[::ffff:127.0.0.1]:0").is_err() {
        println!("skipped: this machine has no IPv6");
        return;
    }
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let (listen, http) =
        (format!("127.0.0.1:{port}"), format!("http.listen=[::ffff:127.0.0.1]:{port}"));
    let node = Node::start(dir.path(), &["--listen", &listen, "--set", &http]);
    assert_eq!(ask(&node, "GET /v1/keyspaces", &[], "").await.0, 200);
}
