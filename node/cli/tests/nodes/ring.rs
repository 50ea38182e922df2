//! Nodes join a running cluster, get data and leave, while clients go on.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use starling_client::wire::{RingRequest, RingResponse};
use starling_client::{
    ChangeStream, ChangesEvent, Client, ErrorCode, KeyspaceSettings, Liveness, NodeId, RingPhase,
    RingRole, Start, TlsFiles,
};

use crate::harness::cluster::{Cluster, fails};
use crate::harness::{Node, free_ports, in_time, output_in_time, until};
use crate::http::metrics;
use crate::http_data::{ask, refused};

async fn put(client: &Client, keys: std::ops::Range<u32>) {
    for key in keys {
        client.keyspace("orders").put(key.to_string(), "paid").await.unwrap();
    }
}

async fn create_orders(client: &Client) {
    let settings = KeyspaceSettings { name: "orders".into(), ..KeyspaceSettings::default() };
    client.create_keyspace(settings).await.unwrap();
}

/// The partition and offset of the next `count` keys.
async fn read(changes: &mut ChangeStream, count: usize) -> BTreeMap<Vec<u8>, (u32, u64)> {
    let mut read = BTreeMap::new();
    while read.len() < count {
        match in_time(changes.next()).await.unwrap() {
            Some(ChangesEvent::Change(change)) if change.again => {}
            Some(ChangesEvent::Change(change)) => {
                read.insert(change.key.to_vec(), (change.partition, change.offset));
            }
            other => panic!("{other:?}"),
        }
    }
    read
}

#[tokio::test]
async fn one_node_grows_to_three_with_two_joins_and_one_command() {
    let mut cluster = Cluster::start(&[]);
    let files = TlsFiles::of_client(&cluster.data_dir(1).join("tls"));
    let mut config = cluster.client_config(&files);
    config.topology_refresh = Duration::from_hours(1);
    let client = in_time(Client::connect(config)).await.unwrap();
    create_orders(&client).await;
    put(&client, 0..50).await;
    cluster.join(2);
    cluster.join(3);
    assert!(cluster.succeeds("status").contains(": spare"));
    let planned = cluster.succeeds("ring add 2 3 --replication 3 --dry-run");
    assert!(planned.contains("keyspace orders goes from 1 to 3 replicas"), "{planned}");
    let status = client.ring().status().await.unwrap();
    assert_eq!(status.member(NodeId(2)).unwrap().role, RingRole::Spare);

    let printed = cluster.succeeds("--json ring add 2 3 --replication 3 --wait");
    let status: Value = serde_json::from_str(printed.lines().last().unwrap()).unwrap();
    assert_eq!(
        (&status["settled"], &status["members"][2]["role"]),
        (&json!(true), &json!("storing"))
    );
    assert!(cluster.succeeds("keyspace show orders").contains("3 replicas"));
    assert!(metrics(&cluster.nodes[&3]).await["starling_ring_copied_bytes_total"] > 0.0);
    // Its next request tells a client of the new nodes. This one would not ask by itself.
    assert!(client.keyspace("orders").get("0").await.unwrap().is_some());
    in_time(async {
        while client.nodes() != [1, 2, 3].map(NodeId) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;

    // Neither needs to be told about the others again.
    for (id, flags) in [(2, &[][..]), (1, &["--cluster", "shop", "--set", "cluster.partitions=64"])]
    {
        let address = cluster.nodes[&id].address.to_string();
        assert_eq!(cluster.nodes.get_mut(&id).unwrap().terminate(), Some(0));
        cluster.start_node(id, &[flags, &["--listen", &address]].concat());
        cluster.succeeds("status --wait-alive 3 --wait-complete --timeout 60s");
    }
    cluster.nodes.remove(&1);
    assert_eq!(client.keyspace("orders").scan("").collect().await.unwrap().len(), 50);

    // Two of three directories have everything.
    cluster.nodes.values_mut().for_each(|node| assert_eq!(node.terminate(), Some(0)));
    let exported = cluster.succeeds("storage export --data-dir 2 --data-dir 3 -o rescue");
    assert!(exported.contains("orders: 50 rows"), "{exported}");
    let alone = cluster.run("storage export --data-dir 3 -o less");
    fails(&alone, 1, "no directory was given for 2 members: node 1, node 2");
}

#[tokio::test]
async fn clients_go_on_when_the_only_node_that_they_knew_has_left() {
    let mut cluster = Cluster::start(&[]);
    let (writer, reader, idle) =
        (cluster.client().await, cluster.client().await, cluster.client().await);
    create_orders(&writer).await;
    put(&writer, 0..50).await;
    let follow = async |client: &Client| {
        client.keyspace("orders").changes().from(Start::Earliest).await.unwrap()
    };
    let mut changes = follow(&reader).await;
    let mut seen = read(&mut changes, 50).await;
    reader.group("billing").reset("orders", &changes.cursor()).await.unwrap();
    let committed = reader.group("billing").offsets().await.unwrap();

    cluster.join(2);
    let waiting = cluster.command("ring replace 1 2 --wait").stdout(Stdio::null()).spawn();
    let waiting = tokio::task::spawn_blocking(|| waiting.unwrap().wait().unwrap());
    let mut written = 50;
    while !waiting.is_finished() {
        put(&writer, written..written + 1).await;
        written += 1;
    }
    assert!(waiting.await.unwrap().success());
    assert_eq!(cluster.exit_of(1).await, Some(0));

    put(&idle, written..written + 1).await;
    seen.extend(read(&mut changes, written as usize + 1 - 50).await);
    assert_eq!(read(&mut follow(&idle).await, seen.len()).await, seen, "offsets stay");
    assert_eq!(reader.group("billing").offsets().await.unwrap(), committed);
    assert!(cluster.succeeds("ring -r 1").contains("node 2: 64 partitions"));
    let own = ["--cluster", "shop", "--set", "cluster.partitions=64"];
    fails(&output_in_time(&cluster.node(1, &own)), 3, "removed from the cluster");
}

#[tokio::test]
async fn a_node_that_is_lost_is_replaced_and_cannot_come_back() {
    let mut cluster = Cluster::start(&[]);
    (2..=4).for_each(|id| cluster.join(id));
    cluster.succeeds("ring add 2 3 --wait");
    let client = cluster.client().await;
    create_orders(&client).await;
    put(&client, 0..50).await;
    fails(&cluster.run("ring remove 3"), 13, "3 replicas");
    fails(&cluster.run("ring replace 3 4 --dead"), 13, "node 3");

    cluster.nodes.remove(&3);
    let status = async || client.ring().status().await.unwrap();
    until(async || status().await.member(NodeId(3)).unwrap().liveness == Liveness::Dead).await;
    until(async || cluster.run("ring replace 3 4 --dead --wait").status.success()).await;
    let members: BTreeSet<u64> = status().await.members.iter().map(|it| it.node.0).collect();
    assert_eq!(members, [1, 2, 4].into());
    let scan = client.keyspace("orders").scan("").level(starling_client::Level::All);
    assert_eq!(scan.collect().await.unwrap().len(), 50);
    fails(&output_in_time(&cluster.node(3, &[])), 3, "declared dead");
}

#[tokio::test]
async fn the_last_node_goes_on_after_a_recovery() {
    let mut cluster = Cluster::start(&[]);
    cluster.join(2);
    cluster.succeeds("ring add 2 --wait");
    cluster.succeeds("put greeting hello");
    fails(&cluster.run("ring recover --keep 1 --accept-loss --confirm shop"), 13, "node 2");
    cluster.nodes.remove(&2);
    cluster.succeeds("status --wait-dead 1 --timeout 60s");
    fails(&cluster.run("ring recover --keep 1"), 2, "--accept-loss");
    fails(&cluster.run("ring recover --keep 1 --accept-loss"), 2, "--confirm");
    fails(&cluster.run("ring recover --keep 1 --accept-loss --confirm other"), 2, "not the name");
    cluster.succeeds("ring recover --keep 1 --accept-loss --confirm shop --wait");
    assert!(cluster.succeeds("get greeting").contains("hello"));
    assert!(cluster.succeeds("status").contains("was recovered"));
}

#[tokio::test]
async fn whoever_waits_is_told_that_the_change_was_cancelled() {
    let mut cluster = Cluster::start(&[]);
    let client = cluster.client().await;
    create_orders(&client).await;
    put(&client, 0..50).await;
    cluster.join(2);
    assert!(cluster.succeeds("ring throttle 0").contains("paused"));
    let mut waiting = cluster.command("ring add 2 --wait");
    let waiting = tokio::task::spawn_blocking(move || waiting.output().unwrap());
    until(async || client.ring().status().await.unwrap().phase == RingPhase::Copying).await;
    assert!(cluster.succeeds("status").contains("the ring is changing"));
    cluster.succeeds("ring cancel --wait");
    fails(&waiting.await.unwrap(), 11, "cancelled or edited: node 2 stores nothing");
    cluster.succeeds("ring remove 2 --wait");
    assert_eq!(cluster.exit_of(2).await, Some(0));
}

#[tokio::test]
async fn a_node_that_cannot_join_is_told_what_to_do() {
    let mut cluster = Cluster::start(&[]);
    let seed = cluster.seed();
    let join = |cluster: &Cluster, id, flags: &[&str]| {
        output_in_time(&cluster.node(id, &[&["--join", &seed], flags].concat()))
    };
    fails(&join(&cluster, 2, &[]), 5, "starling cert node --ca CA --id 2");
    cluster.certify(2);
    fails(&join(&cluster, 2, &["--cluster", "other"]), 2, "belongs to cluster \"shop\"");
    fails(&join(&cluster, 2, &["--set", "cluster.partitions=16"]), 2, "has 64 partitions");
    fails(&join(&cluster, 2, &["--set", "cluster.format_max=2"]), 2, "format_max");
    fails(&output_in_time(&cluster.node(2, &["--zone", "a"])), 2, "--join");

    // This one has founded a cluster, with an authority of its own.
    cluster.start_node(3, &[]);
    assert_eq!(cluster.nodes.remove(&3).unwrap().terminate(), Some(0));
    fails(&join(&cluster, 3, &[]), 3, "use an empty directory");
    cluster.succeeds("cert node --ca 3/tls --id 4 --dir 4/tls");
    fails(&join(&cluster, 4, &[]), 5, "certificate from the cluster's authority");
    assert_eq!(cluster.client().await.ring().status().await.unwrap().members.len(), 1);
    fails(&cluster.run("ring add 2"), 13, "--join");
}

#[tokio::test]
async fn a_node_waits_for_its_seed() {
    let mut cluster = Cluster::start(&[]);
    cluster.certify(2);
    let [seed, gone] = free_ports::<2>().map(|port| format!("127.0.0.1:{port}"));
    let joiner =
        cluster.node(2, &["--join", &gone, "--join", &seed, "--zone", "b", "--weight", "2"]);
    let data_dir = cluster.data_dir(2);
    assert_eq!(cluster.nodes.remove(&1).unwrap().terminate(), Some(0));
    let joiner = tokio::task::spawn_blocking(move || Node::start_by(&data_dir, joiner));
    until(async || cluster.data_dir(2).join("lock").exists()).await;
    cluster
        .start_node(1, &["--listen", &seed, "--cluster", "shop", "--set", "cluster.partitions=64"]);
    let _joiner = in_time(joiner).await.unwrap();
    assert!(cluster.succeeds("ring status").contains("zone b, weight 2: spare"));
}

#[tokio::test]
async fn the_ring_is_changed_over_http() {
    let mut cluster = Cluster::start(&[]);
    cluster.join(2);
    let (node, post) = (&cluster.nodes[&2], "POST /v1/ring/changes");
    let json = async |request: &str, body: &str| {
        let (status, text) = ask(node, request, &[], body).await;
        assert_eq!(status, 200, "{request}: {text}");
        serde_json::from_str::<Value>(&text).unwrap()
    };
    // A spare serves data too.
    json("PUT /v1/keyspaces/default/keys/a", "one").await;
    for body in ["", r#"{"change":"add","nodes":[]}"#, r#"{"change":"cancel","nodes":[2]}"#] {
        assert_eq!(refused(node, post, &[], body).await, (400, "Malformed".to_owned()), "{body}");
    }
    let unknown = r#"{"change":"add","nodes":[9]}"#;
    assert_eq!(refused(node, post, &[], unknown).await, (400, "OutOfBounds".to_owned()));
    assert_eq!(
        json("PUT /v1/ring/throttle", r#"{"bytes_per_second":null}"#).await["throttle"],
        json!(null)
    );
    let throttled = json("PUT /v1/ring/throttle", r#"{"bytes_per_second":5e7}"#).await;
    assert_eq!(throttled["throttle"], 50_000_000);
    let add = r#"{"change":"add","nodes":[2]}"#;
    assert_eq!(json("POST /v1/ring/changes?dry_run=true", add).await["nodes"][0]["node"], 2);
    assert_eq!(json("GET /v1/ring", "").await["members"][1]["role"], "spare");
    let epoch = json(post, add).await["epoch"].as_u64();
    until(async || {
        let ring = json("GET /v1/ring", "").await;
        ring["settled"] == true && epoch <= ring["epoch"].as_u64()
    })
    .await;
    assert_eq!(
        ask(node, "GET /v1/keyspaces/default/keys/a?level=all", &[], "").await,
        (200, "one".into())
    );
    let keyspace = "/v1/keyspaces/default";
    assert_eq!(json(&format!("PUT {keyspace}"), r#"{"replication":1}"#).await["replication"], 2);
    until(async || json(&format!("GET {keyspace}"), "").await["replication"] == 1).await;
}

#[tokio::test]
async fn only_admins_change_the_ring_and_only_a_node_itself_joins() {
    let mut cluster =
        Cluster::start(&["--set", "access.enabled=true", "--set", "access.admins=development"]);
    cluster.succeeds("user add ann");
    cluster.succeeds("user grant ann * read,write");
    let token = format!("Authorization: Bearer {}", cluster.succeeds("user token ann").trim());
    cluster.succeeds("cert client --ca 1/tls --name ann --dir ann");
    cluster.join(2);
    until(async || cluster.run("--tls ann put a one").status.success()).await;
    cluster.succeeds("--tls ann ring status");
    fails(&cluster.run("--tls ann ring add 2"), 13, "lacks the right");
    fails(&cluster.run("--tls ann ring throttle 0"), 13, "lacks the right");

    cluster.certify(3);
    let stranger = cluster.client_with(&TlsFiles::of_node(&cluster.data_dir(3).join("tls"))).await;
    let join = |id| {
        let (node, address) = (NodeId(id).into(), cluster.seed().into());
        RingRequest::Join { node, address, zone: "".into(), weight: 1 }
    };
    let code = |asked: Result<RingResponse, starling_client::ClientError>| {
        asked.unwrap_err().wire().map(|error| error.code)
    };
    assert_eq!(code(stranger.ring().ask(join(4)).await), Some(ErrorCode::Forbidden));
    assert_eq!(code(cluster.client().await.ring().ask(join(3)).await), Some(ErrorCode::Forbidden));
    let read = stranger.keyspace("default").get("a").timeout(Duration::from_secs(1)).await;
    assert!(read.unwrap_err().to_string().contains("it may only join"));

    // The users move too, and are still followed.
    cluster.succeeds("ring replace 1 2 --wait");
    assert_eq!(cluster.exit_of(1).await, Some(0));
    let (node, get) = (&cluster.nodes[&2], "GET /v1/keyspaces/default/keys/a");
    until(async || ask(node, get, &[&token], "").await.0 == 200).await;
    let cancel = r#"{"change":"cancel"}"#;
    assert_eq!(refused(node, "POST /v1/ring/changes", &[&token], cancel).await.0, 403);
    cluster.succeeds("user revoke ann *");
    until(async || ask(node, get, &[&token], "").await.0 == 403).await;
}
