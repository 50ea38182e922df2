//! What operators see of what each keyspace keeps.

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::{Node, until};
use crate::http::metrics;
use crate::http_data::ask;

fn usage(cluster: &Cluster, keyspace: &str) -> Value {
    let shown = cluster.succeeds(&format!("--json keyspace show {keyspace}"));
    serde_json::from_str::<Value>(&shown).unwrap()["usage"].take()
}

async fn http(cluster: &Cluster, request: &str, body: &str) -> Value {
    let (status, text) = ask(&cluster.nodes[&1], request, &[], body).await;
    assert_eq!(status, 200, "{text}");
    serde_json::from_str(&text).unwrap()
}

fn bounds(usage: &Value) -> Value {
    let node = &usage["nodes"][0];
    json!([node["age_ms_max"], node["partition_bytes_max"], node["node_bytes_max"]])
}

#[tokio::test]
async fn every_interface_shows_bytes_the_oldest_record_and_the_bounds() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 4");
    cluster.succeeds("keyspace create orders --log-age 30d --log-size 1MiB");
    cluster.succeeds("keyspace create clicks --topic");
    cluster.succeeds("put -k orders a paid");
    until(async || usage(&cluster, "orders")["oldest"].is_string()).await;
    let shown = usage(&cluster, "orders");
    assert!(shown["bytes"].as_u64().unwrap() > 0, "{shown}");
    assert_eq!(bounds(&shown), json!([2_592_000_000_u64, 1_048_576, null]));
    assert_eq!(bounds(&usage(&cluster, "clicks")), json!([604_800_000, null, null]));
    assert_eq!(bounds(&usage(&cluster, "default")), json!([604_800_000, null, 4_u64 << 30]));
    let text = cluster.succeeds("keyspace show orders");
    assert!(text.contains("keeps 30 days or 1") && text.contains(" since 2"), "{text}");
    let served = http(&cluster, "GET /v1/keyspaces/orders/usage", "").await;
    assert_eq!((bounds(&served), &served["oldest"]), (bounds(&shown), &shown["oldest"]));
    assert_eq!(ask(&cluster.nodes[&1], "GET /v1/keyspaces/none/usage", &[], "").await.0, 404);
    let samples = metrics(&cluster.nodes[&1]).await;
    assert!(
        samples[r#"starling_keyspace_oldest_record_timestamp_seconds{keyspace="orders"}"#] > 0.0
    );
}

#[test]
fn a_node_that_is_down_is_named() {
    let mut cluster = Cluster::start(&[]);
    cluster.join(2);
    cluster.join(3);
    cluster.succeeds("ring add 2 3 --wait");
    cluster.nodes.remove(&3);
    let shown = usage(&cluster, "default");
    assert_eq!((&shown["unreported"], &shown["nodes"][1]["node"]), (&json!([3]), &json!(2)));
}

#[tokio::test]
async fn a_bound_from_before_format_4_is_pointed_out_until_it_is_set_again() {
    let mut cluster = Cluster::start(&["--set", "cluster.format_max=3"]);
    cluster.succeeds("keyspace create short --log-age 1ms");
    cluster.succeeds("put -k short a paid");
    assert_eq!(cluster.nodes.remove(&1).unwrap().terminate(), Some(0));
    let flags = ["--id", "1", "--cluster", "shop", "--set", "cluster.partitions=64"];
    let node = Node::start(&cluster.dir.path().join("1"), &flags);
    cluster.nodes.insert(1, node);
    cluster.succeeds("status --wait-complete --wait-format 4");
    assert!(cluster.succeeds("status").contains("does not enforce the retention of short"));
    assert!(cluster.succeeds("keyspace show short").contains("set it again"));
    assert!(cluster.succeeds("changes short").contains("paid"));
    cluster.succeeds("keyspace alter short --log-age 1ms");
    until(async || !cluster.succeeds("changes short").contains("paid")).await;
    assert!(!cluster.succeeds("status").contains("does not enforce"));
    assert_eq!(usage(&cluster, "short")["nodes"][0]["unenforced_bound"], false);
}

#[tokio::test]
async fn a_compacted_topic_without_bounds_keeps_its_log_forever() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 4");
    let created =
        http(&cluster, "PUT /v1/keyspaces/prices", r#"{"topic":true,"compacted":true}"#).await;
    assert_eq!(created["log_age_ms"], "forever");
    until(async || usage(&cluster, "prices")["unreported"] == json!([])).await;
    assert_eq!(bounds(&usage(&cluster, "prices")), json!([null, null, null]));
}
