//! A node stays within `node.memory_bytes` while more clients come than it has memory for.

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Rig;
use super::broker::Broker;
use super::fetches::request;
use super::records::batch;
use super::topics::create;
use crate::harness::cluster::Cluster;
use crate::harness::{in_time, until};
use crate::http::metrics;

const BOUND_BYTES: u64 = 512 << 20;
const BOUND: [&str; 2] = ["--set", "node.memory_bytes=512MiB"];

#[tokio::test]
async fn consumers_that_do_not_read_large_records_leave_the_node_within_its_memory() {
    const VALUE_BYTES: usize = 6 << 20;
    let (rig, mut broker) = Rig::start(&BOUND).await;
    create(&mut broker, "log", 1, &[("starling.key.index", "false")]).await;
    let large = batch(None, &[(None, &"v".repeat(VALUE_BYTES))]);
    assert_eq!(broker.produce("log", 0, &large).await.0, 0);

    // Their answers add up to twice the bound.
    let request = request("log", &[(0, 0)], 1 << 20, 1 << 20);
    let mut stalled = Vec::new();
    for _ in 0..2 * BOUND_BYTES / VALUE_BYTES as u64 {
        let mut consumer = Broker::at(rig.address).await;
        consumer.ask("ApiVersions", 0, json!({})).await;
        stalled.push(consumer);
    }
    for consumer in &mut stalled {
        consumer.send("Fetch", 4, &request).await;
    }
    // One that reads is served, though it may have to ask again while the others have their turns.
    until(async || {
        broker.send("Fetch", 4, &request).await;
        broker.take_frame().await.unwrap().len() > VALUE_BYTES
    })
    .await;
    let peak = rig.node.child.memory_bytes("VmHWM").unwrap();
    // `docs/sizing.md` tells operators to leave a sixth more.
    assert!(peak < BOUND_BYTES + BOUND_BYTES / 6, "{} MiB", peak >> 20);
}

#[tokio::test]
async fn a_small_node_takes_fewer_connections_and_refuses_the_others() {
    let (rig, _broker) = Rig::start(&["--set", "node.memory_bytes=256MiB"]).await;
    let get = async || {
        let request = "GET /v1/keyspaces/default/keys/a HTTP/1.1\r\nhost: localhost\r\n\r\n";
        let mut stream = in_time(TcpStream::connect(rig.node.address)).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        in_time(stream.read_exact(&mut status)).await.unwrap();
        (stream, String::from_utf8_lossy(&status[9..]).into_owned())
    };
    // A sixteenth of 4 GiB gives a sixteenth of 10,000 connections.
    let mut open = Vec::new();
    for _ in 0..625 {
        let (stream, status) = get().await;
        assert_eq!(status, "404");
        open.push(stream);
    }
    assert_eq!(get().await.1, "503");
    drop(open);
    until(async || get().await.1 == "404").await;
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_small_node_uses_no_huge_pages() {
    let (rig, _broker) = Rig::start(&BOUND).await;
    let status = std::fs::read_to_string(format!("/proc/{}/status", rig.node.child.id())).unwrap();
    assert!(!status.contains("THP_enabled:\t1"), "{status}");
}

#[tokio::test]
async fn the_status_and_the_metrics_show_the_memory_beside_its_bound() {
    let cluster = Cluster::start(&BOUND);
    assert!(cluster.succeeds("status").contains(" of 512.00 MiB"));
    let status: Value = serde_json::from_str(&cluster.succeeds("--json status")).unwrap();
    let node = &status["nodes"][0];
    assert_eq!(node["memory_bytes_max"], BOUND_BYTES);
    assert!((1 << 20..BOUND_BYTES).contains(&node["memory_bytes"].as_u64().unwrap()));
    let metrics = metrics(&cluster.nodes[&1]).await;
    assert_eq!(metrics["starling_memory_limit_bytes"].to_string(), BOUND_BYTES.to_string());
}
