//! Metrics and health over HTTP.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use starling_client::transport::{Credentials, TlsFiles};
use starling_client::{Client, ClientConfig, Start};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::harness::founders::Founders;
use crate::harness::{DEADLINE, Node, free_ports, in_time};

/// Sends a request; returns the status and the body of the response.
pub(crate) async fn ask(address: SocketAddr, request: &str) -> (u16, String) {
    let mut stream = in_time(TcpStream::connect(address)).await.unwrap();
    in_time(stream.write_all(request.as_bytes())).await.unwrap();
    let mut answer = String::new();
    in_time(stream.read_to_string(&mut answer)).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head ends with an empty line");
    let status = head.strip_prefix("HTTP/1.1 ").and_then(|head| head.get(..3)).unwrap();
    (status.parse().unwrap(), body.to_owned())
}

async fn get(node: &Node, path: &str) -> (u16, String) {
    ask(node.address, &format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n"))
        .await
}

/// Waits for this response from `/health/ready`; a busy machine may take a while.
async fn until_ready(node: &Node, expected: (u16, &str)) {
    let mut last = None;
    let asking = async {
        loop {
            let (status, text) = get(node, "/health/ready").await;
            if status == expected.0 && text.contains(expected.1) {
                return;
            }
            last = Some((status, text));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let asked = tokio::time::timeout(DEADLINE, asking).await;
    assert!(asked.is_ok(), "expected {expected:?}, the last answer was {last:?}");
}

/// Samples by name and labels.
pub(crate) async fn metrics(node: &Node) -> BTreeMap<String, f64> {
    let (status, text) = get(node, "/metrics").await;
    assert_eq!(status, 200);
    let samples = text.lines().filter(|line| !line.starts_with("# "));
    let sample = |line: &str| {
        let (name, value) = line.rsplit_once(' ').unwrap();
        (name.to_owned(), value.parse().unwrap())
    };
    samples.map(sample).collect()
}

#[tokio::test]
async fn a_node_is_ready_when_it_serves_and_its_metrics_count_requests() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports::<2>());
    let founders = Founders::prepare(dir.path(), &ports);
    let start = |at| founders.start(at, &[]);
    // A new disk waits for the other member.
    let mut node = start(0);
    assert_eq!(get(&node, "/health/live").await, (200, "ok\n".to_owned()));
    until_ready(&node, (503, "node 2")).await;
    assert_eq!(metrics(&node).await["starling_ready"].to_string(), "0");

    let _other = start(1);
    until_ready(&node, (200, "ready\n")).await;

    let tls = TlsFiles::of_client(&dir.path().join("tls-1"));
    let credentials = Credentials::from_files(&tls).unwrap();
    let client = ClientConfig::new([node.address.to_string()], credentials);
    let client = Client::connect(client).await.unwrap();
    let keyspace = client.keyspace("default");
    let puts = || async {
        let metrics = metrics(&node).await;
        let of_kind = |(name, _): &(&String, &f64)| {
            name.starts_with("starling_requests_total{kind=\"put\",level=\"quorum\",outcome=\"ok\"")
        };
        let counted: f64 = metrics.iter().filter(of_kind).map(|(_, count)| count).sum();
        let count = "starling_request_duration_seconds_count{kind=\"put\"}";
        (counted, metrics.get(count).copied().unwrap_or(0.0))
    };
    let before = puts().await;
    // Each node coordinates the keys whose first home replica it is.
    for key in 0..50 {
        in_time(keyspace.put(format!("{key}"), "value").send()).await.unwrap();
    }
    let after = puts().await;
    assert!(before.0 < after.0, "{before:?} {after:?}");
    assert!(before.1 < after.1, "{before:?} {after:?}");
    let metrics = metrics(&node).await;
    assert!(1e6 < metrics["process_resident_memory_bytes"]);
    assert!(metrics["starling_cache_bytes"] < metrics["starling_cache_capacity_bytes"]);

    assert_eq!(node.terminate(), Some(0));
}

#[tokio::test]
async fn the_lag_includes_partitions_and_groups_without_a_commit() {
    let dir = tempfile::tempdir().unwrap();
    let node = crate::http_semantics::start(&dir, &[]);
    let client = crate::http_semantics::client(&node).await;
    let keyspace = client.keyspace("default");
    for key in 0..50 {
        in_time(keyspace.put(format!("{key}"), "value")).await.unwrap();
    }
    let mut changes = keyspace.changes().from(Start::Earliest).follow(false).await.unwrap();
    while in_time(changes.next()).await.unwrap().is_some() {}
    let mut cursor = changes.cursor();
    cursor.offsets.retain(|partition, _| *partition == 0);
    in_time(client.group("begun").reset("default", &cursor)).await.unwrap();
    let mut member = in_time(keyspace.group("stuck").join()).await.unwrap();
    in_time(member.next()).await.unwrap();

    let left = [("begun", 50 - cursor.offsets[&0]), ("stuck", 50)].map(|(group, events)| {
        format!("starling_group_lag_events{{group=\"{group}\",keyspace=\"default\"}} {events}\n")
    });
    in_time(async {
        loop {
            let (_, text) = get(&node, "/metrics").await;
            if left.iter().all(|line| text.contains(line)) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn the_lag_of_thousands_of_groups_is_reported() {
    const GROUPS: usize = 2100;
    let dir = tempfile::tempdir().unwrap();
    let node = crate::http_semantics::start(&dir, &[]);
    let client = crate::http_semantics::client(&node).await;
    let keyspace = client.keyspace("default");
    let mut start = keyspace.changes().from(Start::Latest).follow(false).await.unwrap().cursor();
    start.offsets.retain(|partition, _| *partition == 0);
    in_time(keyspace.put("key", "value")).await.unwrap();
    let groups: Vec<_> = (0..GROUPS).map(|number| client.group(format!("g{number}"))).collect();
    for some in groups.chunks(100) {
        let resets = some.iter().map(|group| group.reset("default", &start));
        in_time(futures_util::future::try_join_all(resets)).await.unwrap();
    }

    let is_lag =
        |line: &&str| line.starts_with("starling_group_lag_events{") && line.ends_with(" 1");
    in_time(async {
        while get(&node, "/metrics").await.1.lines().filter(is_lag).count() < GROUPS {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn what_http_clients_do_is_bounded() {
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports::<1>());
    let node = Node::start(
        dir.path(),
        &["--listen", &format!("127.0.0.1:{port}"), "--set", "http.connections_max=8"],
    );
    assert_eq!((get(&node, "/").await.0, get(&node, "/nothing").await.0), (307, 404));
    assert_eq!(
        ask(node.address, "POST /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n")
            .await
            .0,
        405
    );
    // A request head of the maximum length, still without its end.
    let head = "GET /metrics HTTP/1.1\r\nHost: ".to_owned() + &"a".repeat(64 << 10);
    assert_eq!(ask(node.address, &head).await.0, 431);

    // As many connections as the node serves, all silent.
    let mut silent = Vec::new();
    for _ in 0..8 + 64 {
        silent.push(in_time(TcpStream::connect(node.address)).await.unwrap());
    }
    assert!(node.is_well().await);
    // Those that are kept free for metrics time out soon.
    until_ready(&node, (200, "ready\n")).await;
    drop(silent);
}
