//! Keyspaces become ordered or read-only while they serve.

use serde_json::Value;
use starling_client::{Start, TransactionError};

use crate::backups::{cluster_of, log};
use crate::harness::cluster::{Cluster, fails};
use crate::harness::{in_time, until};
use crate::http_data::{ask, refused};
use crate::http_semantics::start;
use crate::writers::Writers;

#[tokio::test]
async fn a_busy_keyspace_becomes_ordered_and_then_read_only() {
    let cluster = cluster_of(3);
    cluster.succeeds("keyspace create orders -p 4");
    cluster.succeeds("keyspace create stock --ordered -p 2");
    let client = cluster.client().await;
    let (orders, stock) = (client.keyspace("orders"), client.keyspace("stock"));
    let sale = || client.transaction().step(orders.put("sale", "")).step(stock.delete("item"));
    let refusal = sale().await.unwrap_err().to_string();
    assert!(refusal.contains("make it ordered"), "{refusal}");

    let writers = Writers::start(&cluster, "orders").await;
    cluster.succeeds("keyspace alter orders --ordered");
    fails(&cluster.run("put -k orders key value --level all"), 13, "quorum");
    sale().await.unwrap();
    writers.make_progress().await;
    cluster.succeeds("keyspace alter orders --read-only");
    let (events, ends) = log(&client, "orders", Start::Earliest).await;
    writers.refused().await.assert_are(events.values());

    for write in [
        "put -k orders k v",
        "del -k orders sale",
        "append -k orders stream event",
        "republish -k orders",
    ] {
        fails(&cluster.run(write), 13, "read-only");
    }
    fails(&cluster.run("erase -k orders sale --yes"), 13, "read-only");
    assert!(matches!(sale().await, Err(TransactionError::Client(it)) if it.is_read_only()));
    client.transaction().step(orders.check("sale").if_exists()).await.unwrap();
    assert_eq!(log(&client, "orders", ends.into()).await.0.len(), 0);
    cluster.succeeds("keyspace alter orders --writable");
    sale().await.unwrap();
}

#[tokio::test]
async fn a_seal_waits_for_a_member_that_is_down_and_for_its_hints() {
    let mut cluster = cluster_of(3);
    cluster.succeeds("keyspace create orders -p 2");
    let client = cluster.client().await;
    let writers = Writers::start(&cluster, "orders").await;
    let address = cluster.nodes.remove(&3).unwrap().address.to_string();
    writers.make_progress().await;
    fails(&cluster.run("keyspace alter orders --read-only --timeout 2s"), 12, "node 3");
    cluster.start_node(3, &["--listen", &address]);
    cluster.succeeds("keyspace alter orders --read-only");
    let events = log(&client, "orders", Start::Earliest).await.0;
    writers.refused().await.assert_are(events.values());
}

#[tokio::test]
async fn values_of_a_read_only_keyspace_expire_once_it_is_writable() {
    let cluster = cluster_of(1);
    cluster.succeeds("keyspace create sessions -p 1");
    cluster.succeeds("put -k sessions kept value");
    let client = cluster.client().await;
    let sessions = client.keyspace("sessions");
    sessions.put("brief", "").ttl(std::time::Duration::from_secs(3)).await.unwrap();
    in_time(client.set_keyspace_read_only("sessions", true)).await.unwrap();
    let events = async || log(&client, "sessions", Start::Earliest).await.0.len();
    let before = events().await;
    until(async || sessions.get("brief").await.unwrap().is_none()).await;
    tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
    assert_eq!(events().await, before);
    in_time(client.set_keyspace_read_only("sessions", false)).await.unwrap();
    Box::pin(until(async || events().await == 3)).await;
}

#[tokio::test]
async fn conditional_only_is_turned_on_and_off_and_leaves_the_keyspace_ordered() {
    let cluster = cluster_of(1);
    cluster.succeeds("keyspace create users");
    cluster.succeeds("put -k users ada 1");
    cluster.succeeds("keyspace alter users --conditional-only");
    fails(&cluster.run("put -k users ada 2"), 13, "condition");
    cluster.succeeds("keyspace alter users --no-conditional-only");
    cluster.succeeds("put -k users ada 2");
    assert!(cluster.succeeds("keyspace list").contains("ordered"));
    fails(&cluster.run("keyspace alter _groups --read-only"), 10, "no such keyspace");
    cluster.succeeds("groups reset billing -k users --to latest");
    fails(&cluster.run("keyspace alter _groups --read-only"), 13, "own keyspaces");
}

#[tokio::test]
async fn http_sets_both_and_names_the_refusal() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let route = "/v1/keyspaces/shop";
    let set = async |body: &str| {
        let (status, text) = ask(&node, &format!("PUT {route}"), &[], body).await;
        assert!(status < 300, "{status} {text}");
        let shown: Value = serde_json::from_str(&text).unwrap();
        (shown["ordered"] == true, shown["read_only"] == true)
    };
    assert_eq!(set("{}").await, (false, false));
    assert_eq!(set(r#"{"ordered":true,"read_only":true}"#).await, (true, true));
    let put = format!("PUT {route}/keys/k");
    assert_eq!(refused(&node, &put, &[], "v").await, (409, "ReadOnly".to_owned()));
    assert_eq!(refused(&node, &format!("PUT {route}"), &[], r#"{"ordered":false}"#).await.0, 409);
    assert_eq!(set(r#"{"read_only":false}"#).await, (true, false));
    assert_eq!(ask(&node, &put, &[], "v").await.0 / 100, 2);
}

#[test]
fn format_5_has_no_seals_and_no_standbys() {
    let cluster = Cluster::start(&["--set", "cluster.format_max=5"]);
    cluster.succeeds("keyspace create orders");
    for command in [
        "keyspace create stock --ordered",
        "keyspace alter orders --read-only",
        "keyspace grow orders -p 32",
    ] {
        // The format might rise, so the client tries until its time is over.
        fails(&cluster.run(&format!("{command} --timeout 3s")), 11, "needs data format 6");
    }
    cluster.succeeds("put -k orders key value");
}
