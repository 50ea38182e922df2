//! A sink can be added at any time: the log is compacted, or the values are published again.
//! `starling-chaos life` crosses both with faults and ring changes.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use starling_client::{Action, Bytes, ChangesEvent, Client, Start};
use starling_wire::KeyspaceStep;

use crate::harness::cluster::{Cluster, fails};
use crate::harness::until;
use crate::http_data::ask;

/// The table of a new consumer, and the number of events that it has applied.
async fn sink(client: &Client, name: &str) -> (BTreeMap<Bytes, Bytes>, usize) {
    let changes = client.keyspace(name).changes().from(Start::Earliest).follow(false);
    let mut changes = changes.with_hidden().await.unwrap();
    let mut table = BTreeMap::new();
    let mut events = 0;
    while let Some(event) = changes.next().await.unwrap() {
        let ChangesEvent::Change(change) = event else { panic!("{event:?}") };
        events += 1;
        match change.version.action {
            _ if change.hidden => None,
            Action::Put => table.insert(change.key, change.version.payload),
            Action::Delete => table.remove(&change.key),
        };
    }
    (table, events)
}

async fn scan(client: &Client, name: &str) -> BTreeMap<Bytes, Bytes> {
    let rows = client.keyspace(name).scan("").collect().await.unwrap();
    rows.into_iter().map(|row| (row.key, row.version.payload)).collect()
}

#[tokio::test]
async fn a_compacted_log_keeps_each_key_and_its_backup_keeps_the_history() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 2 --log-age 1s --compact");
    assert!(cluster.succeeds("keyspace show t").contains(", compacted"));
    fails(&cluster.run("keyspace alter t --log-size 1MiB"), 13, "cannot be bounded");
    let client = cluster.client().await;
    let table = client.keyspace("t");
    for round in 0..3 {
        for key in ["a", "b", "c", "d"] {
            table.put(key, format!("{key}{round}")).await.unwrap();
        }
    }
    table.delete("d").await.unwrap();
    until(async || sink(&client, "t").await.1 == 4).await;
    assert_eq!(sink(&client, "t").await.0, scan(&client, "t").await);

    cluster.succeeds("backup create backups");
    cluster.succeeds("backup restore backups -k t --as copy");
    assert_eq!(sink(&client, "copy").await, (scan(&client, "t").await, 4));
    assert_eq!(cluster.succeeds("history -k copy a").lines().count(), 3);

    let node = &cluster.nodes[&1];
    let is_compacted = async |body| {
        let (status, shown) = ask(node, "PUT /v1/keyspaces/copy", &[], body).await;
        assert_eq!(status, 200, "{shown}");
        serde_json::from_str::<Value>(&shown).unwrap()["compacted"] == true
    };
    assert!(is_compacted("{}").await);
    assert!(!is_compacted(r#"{"compacted": false, "log_bytes": 1000000}"#).await);
    assert!(is_compacted(r#"{"compacted": true, "log_bytes": null}"#).await);
}

#[tokio::test]
async fn a_group_that_has_missed_keys_is_told_so_until_they_are_published_again() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 1 --ttl 9h");
    let client = cluster.client().await;
    let table = client.keyspace("t");
    table.put("expiring", "v").ttl(Duration::from_hours(1)).header("own", "kept").await.unwrap();
    table.put("lasting", "{}").forever().await.unwrap();
    cluster.succeeds("changes t --group early --limit 1");
    table.put("new", "v").await.unwrap();
    assert_eq!(sink(&client, "t").await.1, 3);
    let (id, _) = client.keyspace_definition("t").await.unwrap().unwrap();
    let trim = KeyspaceStep::DeleteRecords { partition: 0, before: 2 };
    client.step_keyspace("t", id, trim).await.unwrap();
    until(async || sink(&client, "t").await.1 == 1).await;
    cluster.succeeds("changes t --group late --limit 1");
    let warning = "it never got 2 of the 3 keys checked in t";
    until(async || cluster.succeeds("groups describe late").contains(warning)).await;
    assert!(!cluster.succeeds("groups describe early").contains("never got"));

    let deadline = async |key| table.get(key).send_with_info().await.unwrap().unwrap().1.expires_at;
    let before = deadline("expiring").await.unwrap();
    assert!(cluster.succeeds("republish -k t").starts_with("published 3 keys again"));
    assert_eq!(sink(&client, "t").await, (scan(&client, "t").await, 4));
    assert!(!cluster.succeeds("groups describe late").contains("never got"));
    assert!(deadline("expiring").await.unwrap() < before + Duration::from_mins(1));
    assert_eq!(deadline("lasting").await, None);
    let republished = table.get("expiring").await.unwrap().unwrap();
    assert_eq!(republished.header("own").unwrap(), "kept");
    assert!(republished.header("starling.snapshot").is_some());
    table.update("lasting").add("n", 1).await.unwrap();
    assert_eq!(table.get("lasting").await.unwrap().unwrap().header("starling.snapshot"), None);

    cluster.succeeds("keyspace create store --conditional-only");
    fails(&cluster.run("republish -k store"), 13, "event store");
    client.keyspace("store").put("k", "v").if_absent().await.unwrap();
    cluster.succeeds("queue create -k store mails");
    let confirmed = "republish -k store --not-an-event-store";
    fails(&cluster.run(confirmed), 13, "would get a new job");
    assert!(cluster.succeeds(&format!("{confirmed} --requeue")).starts_with("published 1 key"));
    let work =
        "queue work -k store mails --timeout 60s --until-empty -- printenv STARLING_JOB_SNAPSHOT";
    assert_eq!(cluster.succeeds(work), "false\ntrue\n");
}
