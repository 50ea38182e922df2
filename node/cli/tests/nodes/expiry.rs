//! Values expire, whichever way they are written and read.

use std::time::Duration;

use serde_json::{Value, json};
use starling_client::{
    Action, Change, ChangesEvent, Client, ClientConfig, ClientError, EventInfo, Keyspace,
    KeyspaceDefinition, KeyspaceSettings, Stamp, Start,
};
use starling_node::io::time::utc;

use crate::harness::cluster::{Cluster, fails};
use crate::harness::{Node, in_time, until};
use crate::http_data::{Answer, ask, refused};

const SHORT: Duration = Duration::from_millis(1);
const HOUR: Duration = Duration::from_hours(1);

fn settings(name: &str) -> KeyspaceSettings {
    KeyspaceSettings { name: name.into(), ..KeyspaceSettings::default() }
}

async fn connect(node: &Node) -> Client {
    let config = ClientConfig::new([node.address.to_string()], node.credentials());
    in_time(Client::connect(config)).await.unwrap()
}

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn json(cluster: &Cluster, arguments: &str) -> Value {
    lines(&cluster.succeeds(&format!("--json {arguments}"))).pop().unwrap()
}

async fn log(keyspace: &Keyspace) -> Vec<(Change, EventInfo)> {
    let changes = keyspace.changes().from(Start::Earliest).with_hidden().follow(false);
    let (mut changes, mut events) = (changes.await.unwrap(), Vec::new());
    while let Some(event) = in_time(changes.next()).await.unwrap() {
        if let ChangesEvent::Change(change) = event {
            events.push((change, changes.info()));
        }
    }
    events
}

/// The keys of the expiries in the log, sorted, once there are this many.
async fn expiries(keyspace: &Keyspace, count: usize) -> Vec<String> {
    let mut keys = Vec::new();
    Box::pin(until(async || {
        let found = log(keyspace).await.into_iter().filter(|(_, info)| info.is_expiry);
        keys = found.map(|(it, _)| String::from_utf8(it.key.to_vec()).unwrap()).collect();
        count <= keys.len()
    }))
    .await;
    keys.sort();
    keys
}

async fn info(keyspace: &Keyspace, key: &'static str) -> EventInfo {
    keyspace.get(key).with_deletes().send_with_info().await.unwrap().unwrap().1
}

/// Whether this is an hour, less what a test may take.
fn is_an_hour(left: Option<Duration>) -> bool {
    left.is_some_and(|left| HOUR.abs_diff(left) < HOUR / 6)
}

#[tokio::test]
async fn three_replicas_log_one_expiry_and_keep_the_past() {
    let mut cluster = Cluster::start(&[]);
    cluster.join(2);
    cluster.join(3);
    cluster.succeeds("ring add 2 3 --wait");
    let client = cluster.client().await;
    client.create_keyspace(settings("cache")).await.unwrap();
    let cache = client.keyspace("cache");
    cache.put("replaced", "old").ttl(Duration::from_secs(3)).await.unwrap();
    cache.put("replaced", "new").await.unwrap();
    let written = cache.put("short", "1").ttl(Duration::from_secs(3)).await.unwrap();
    cache.append("long").events(["1", "2"]).ttl(HOUR).await.unwrap();
    assert!(is_an_hour(info(&cache, "long").await.time_left));
    assert!(expiries(&cache, 1).await.contains(&"short".to_owned()));

    assert_eq!(cache.get("short").await.unwrap(), None);
    assert_eq!(cache.get("short").at(written.stamp).await.unwrap().unwrap().payload, "1");
    let soon = format!("get -k cache short --at {}", utc(written.stamp.time.physical_ms() + 500));
    assert_eq!(cluster.succeeds(&soon), "1\n");
    let mut history = Vec::new();
    until(async || {
        history = cache.history("short").pages().next_with_info().await.unwrap().unwrap();
        history.len() == 2
    })
    .await;
    let [(value, of_value), (tombstone, of_tombstone)] = &history[..] else { unreachable!() };
    assert_eq!(
        (value.header("starling.ttl").unwrap(), tombstone.action),
        (&"3s".into(), Action::Delete)
    );
    assert_eq!((of_value.time_left, of_tombstone.is_expiry), (Some(Duration::ZERO), true));
    assert!(of_value.expires_at.is_some() && of_value.expires_at == of_tombstone.expires_at);
    let rows = cache.scan("").from("").pages().next_with_info().await.unwrap().unwrap();
    let rows: Vec<_> =
        rows.iter().map(|(row, info)| (&row.key[..], is_an_hour(info.time_left))).collect();
    assert_eq!(rows, [(&b"long"[..], true), (b"replaced", false)]);

    // Another expiry has passed through all nodes since.
    cache.put("later", "1").ttl(Duration::from_secs(2)).await.unwrap();
    assert_eq!(expiries(&cache, 2).await, ["later", "short"]);
}

#[tokio::test]
async fn a_lease_is_taken_renewed_and_lost() {
    let cluster = Cluster::start(&[]);
    let client = cluster.client().await;
    client
        .create_keyspace(KeyspaceSettings { conditional_only: true, ..settings("leases") })
        .await
        .unwrap();
    let leases = client.keyspace("leases");
    let take = |who: &'static str| leases.put("leader", who).ttl(HOUR).if_absent();
    let renew = |stamp: Stamp, ttl| leases.put("leader", "ann").ttl(ttl).if_version(stamp);
    let taken = take("ann").await.unwrap();
    assert!(matches!(take("bob").await, Err(ClientError::Conflict { .. })));
    let renewed = renew(taken.stamp, Duration::from_millis(300)).await.unwrap();
    until(async || leases.get("leader").await.unwrap().is_none()).await;
    assert!(matches!(renew(renewed.stamp, HOUR).await, Err(ClientError::Conflict { .. })));
    take("bob").await.unwrap();
    assert_eq!(leases.get("leader").await.unwrap().unwrap().payload, "bob");
    assert_eq!(info(&leases, "leader").await.revision, Some(2));
}

#[tokio::test]
async fn the_time_of_a_keyspace_holds_for_later_writes_that_name_none() {
    let cluster = Cluster::start(&[]);
    let client = cluster.client().await;
    let definition = KeyspaceDefinition::new(settings("cache")).with_ttl(HOUR);
    client.define_keyspace(definition.clone().topic()).await.unwrap();
    let cache = client.keyspace("cache");
    cache.put("usual", "1").await.unwrap();
    cache.put("lasting", "1").forever().await.unwrap();
    client.set_keyspace_ttl("cache", SHORT).await.unwrap();
    cache.put("short", "1").await.unwrap();
    cache.append("appended").event("1").forever().await.unwrap();
    assert_eq!(expiries(&cache, 1).await, ["short"]);
    assert!(is_an_hour(info(&cache, "usual").await.time_left));
    assert_eq!(info(&cache, "lasting").await.expires_at, None);
    assert_eq!(info(&cache, "appended").await.expires_at, None);
    client.drop_keyspace("cache").await.unwrap();
    let only_a_log = client.define_keyspace(definition.without_key_index()).await.unwrap_err();
    assert!(only_a_log.to_string().contains("without a key index"), "{only_a_log}");
    client.undrop_keyspace("cache").await.unwrap();
    assert_eq!(client.keyspace_definition("cache").await.unwrap().unwrap().1.ttl(), Some(SHORT));
    for write in [
        cache.put("k", "1").ttl(Duration::ZERO),
        cache.put("k", "1").ttl(Duration::MAX),
        cache.put("k", "1").header("starling.ttl", "30"),
        cache.delete("k").ttl(HOUR),
    ] {
        let refused = write.await.unwrap_err().to_string();
        assert!(refused.contains("time to live"), "{refused}");
    }
}

#[tokio::test]
async fn format_2_refuses_what_it_would_keep() {
    let cluster = Cluster::start(&["--set", "cluster.format_max=2"]);
    for command in [
        "put k v --ttl 1h",
        "put k v --ttl 1h --if-absent",
        "keyspace create a --ttl 1h",
        "keyspace alter default --ttl 1h",
    ] {
        // The format might rise, so the client tries until its time is over.
        fails(&cluster.run(&format!("{command} --timeout 3s")), 11, "needs data format 3");
    }
    fails(&cluster.run("get k"), 10, "no such key");
    cluster.succeeds("put k v --ttl forever");
}

#[tokio::test]
async fn time_passes_while_the_node_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), &[]);
    let (keyspace, ttl) = (connect(&node).await.keyspace("default"), Duration::from_secs(3));
    keyspace.put("long", "1").ttl(HOUR).await.unwrap();
    keyspace.put("short", "1").ttl(ttl).await.unwrap();
    assert_eq!(node.terminate(), Some(0));
    tokio::time::sleep(ttl).await;
    let node = Node::start(dir.path(), &[]);
    let keyspace = connect(&node).await.keyspace("default");
    assert_eq!(keyspace.get("short").await.unwrap(), None);
    assert!(is_an_hour(info(&keyspace, "long").await.time_left));
    assert_eq!(expiries(&keyspace, 1).await, ["short"]);
}

#[tokio::test]
async fn commands_tell_the_time_left_and_mark_expiries() {
    let cluster = Cluster::start(&[]);
    let cache = cluster.client().await.keyspace("cache");
    cluster.succeeds("keyspace create cache --ttl 1h");
    assert!(cluster.succeeds("keyspace list").contains("values expire after 1h"));
    fails(&cluster.run("keyspace create cache"), 13, "time to live 1h, not forever");
    fails(&cluster.run("put k v --ttl 0s"), 2, "expected a time to live");
    for command in ["put usual 1", "put lasting 1 --ttl forever", "append short 1 --ttl 1ms"] {
        cluster.succeeds(&format!("{command} -k cache"));
    }
    for command in ["get -k cache usual", "scan -k cache usual", "history -k cache usual"] {
        assert!(is_an_hour(
            json(&cluster, command)["time_left_ms"].as_u64().map(Duration::from_millis)
        ));
    }
    expiries(&cache, 1).await;
    until(async || json(&cluster, "history -k cache short")["expired"] == true).await;
    let at = json(&cluster, "history -k cache short")["expires"].as_str().unwrap().to_owned();
    fails(&cluster.run("get -k cache short"), 10, &format!("expired at {at}"));
    assert!(cluster.succeeds("history -k cache short").contains(&format!("{at}  expire")));
    assert!(cluster.succeeds("changes cache").contains("  expire short"));
    assert_eq!(json(&cluster, "changes cache --only delete")["expired"], true);

    // With its stamp, a value keeps its deadline. Without, its time begins anew.
    cluster.succeeds("export -k cache --history -o cache.jsonl");
    cluster.succeeds("import -k kept cache.jsonl --keep-stamps");
    cluster.succeeds("keyspace create anew");
    cluster.succeeds("import -k anew cache.jsonl");
    assert_eq!(json(&cluster, "keyspace show kept")["ttl_ms"], 3_600_000);
    let expires = |keyspace, key| {
        json(&cluster, &format!("get -k {keyspace} {key}"))["expires"].as_str().map(str::to_owned)
    };
    assert_eq!(expires("kept", "usual"), expires("cache", "usual"));
    assert!(expires("anew", "usual") > expires("cache", "usual"));
    for keyspace in ["kept", "anew"] {
        assert_eq!(expires(keyspace, "lasting"), None);
        fails(&cluster.run(&format!("get -k {keyspace} short")), 10, "no such key");
    }
    assert_eq!(json(&cluster, "keyspace alter cache --read-level one")["ttl_ms"], 3_600_000);
    assert_eq!(json(&cluster, "keyspace alter cache --ttl forever").get("ttl_ms"), None);
    assert_eq!(json(&cluster, "keyspace show cache").get("ttl_ms"), None);
}

#[tokio::test]
async fn http_tells_the_time_left_and_marks_expiries() {
    let cluster = Cluster::start(&[]);
    let (node, cache) = (&cluster.nodes[&1], cluster.client().await.keyspace("cache"));
    let at = |request: &str| request.replacen(' ', " /v1/keyspaces/cache", 1);
    let done = async |request: &str, headers: &[&str], body: &str| {
        let (status, text) = ask(node, &at(request), headers, body).await;
        assert_eq!(status, 200, "{text}");
        lines(&text)
    };
    assert_eq!(done("PUT ", &[], r#"{"ttl_ms":60000}"#).await[0]["ttl_ms"], 60_000);
    assert_eq!(done("PUT ", &[], r#"{"read_level":"one"}"#).await[0]["ttl_ms"], 60_000);
    done("PUT ", &[], r#"{"ttl_ms":null}"#).await;
    assert_eq!(done("GET ", &[], "").await[0].get("ttl_ms"), None);
    done("PUT /keys/long", &["Starling-TTL: 1h"], "1").await;
    let answer = Answer::to(node.address, &at("GET /keys/long"), &[], "").await;
    let left = answer.headers["starling-time-left-ms"].parse().ok().map(Duration::from_millis);
    assert!(is_an_hour(left));
    let operations = json!([{ "action": "put", "key": "a", "ttl": "1ms" }, { "action": "get", "key": "long" }, { "action": "delete", "key": "c", "ttl": "1s" }]);
    let results = &done("POST /batch", &[], &json!({ "operations": operations }).to_string()).await
        [0]["results"];
    assert_eq!(results[1]["expires"], answer.headers["starling-expires"]);
    assert_eq!(results[2]["status"], 400);
    done("POST /append", &[], r#"{"key":"b","events":[{"payload":"1","ttl":"1ms"}]}"#).await;
    assert_eq!(expiries(&cache, 2).await, ["a", "b"]);
    assert_eq!(refused(node, &at("GET /keys/a"), &[], "").await, (404, "KeyExpired".to_owned()));
    until(async || done("GET /keys/a/history", &[], "").await[0]["versions"][1]["expired"] == true)
        .await;
    assert!(done("GET /keys?prefix=long", &[], "").await[0]["keys"][0]["time_left_ms"].is_u64());
    let changes = done("GET /changes?follow=false", &[], "").await;
    assert_eq!(changes.iter().filter(|it| it["expired"] == true).count(), 2);
    for (request, headers, body) in [
        ("PUT /keys/k", &["Starling-TTL: 30"][..], ""),
        ("PUT /keys/k", &["Starling-TTL: 1h", "Starling-TTL: 1s"], ""),
        ("POST /batch", &["Starling-TTL: 1h"], r#"{"operations":[]}"#),
        ("PUT ", &[], r#"{"ttl_ms":0}"#),
    ] {
        assert_eq!(
            refused(node, &at(request), headers, body).await.0,
            400,
            "{request} {headers:?}"
        );
    }
}

#[tokio::test]
async fn a_backup_keeps_deadlines_expiries_and_the_time_of_the_keyspace() {
    let (old, dir) = (Cluster::start(&[]), tempfile::tempdir().unwrap());
    let (cache, target) = (old.client().await.keyspace("cache"), dir.path().display());
    old.succeeds("keyspace create cache -p 2 --ttl 1h");
    cache.put("long", "1").await.unwrap();
    cache.put("before", "1").ttl(SHORT).await.unwrap();
    expiries(&cache, 1).await;
    cache.put("after", "1").ttl(Duration::from_secs(6)).await.unwrap();
    old.succeeds(&format!("backup create {target}"));
    let expires_at = info(&cache, "long").await.expires_at;
    drop(old);

    let new = Cluster::start(&[]);
    new.succeeds(&format!("backup restore {target}"));
    let cache = new.client().await.keyspace("cache");
    assert_eq!(json(&new, "keyspace show cache")["ttl_ms"], 3_600_000);
    assert!(info(&cache, "before").await.is_expiry);
    assert_eq!(info(&cache, "long").await.expires_at, expires_at);
    assert_eq!(expiries(&cache, 2).await, ["after", "before"]);
    assert_eq!(new.succeeds("scan -k cache --keys"), "long\n");
}
