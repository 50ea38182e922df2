//! Keyspaces in a cluster of processes: created concurrently, dropped, and created again.

use std::path::Path;

use starling_client::transport::{Credentials, TlsFiles};
use starling_client::{ChangesFrom, Client, ClientConfig, Level};
use starling_clock::NodeId;
use starling_wire::codec::Text;
use starling_wire::{ErrorCode, KeyspaceSettings, Request, Response, WireError};

use crate::harness::founders::{Founders, wait_until_complete};
use crate::harness::{Node, free_ports};
use crate::support::{Stream, connect};

fn credentials(dir: &Path) -> Credentials {
    Credentials::from_files(&TlsFiles::of_client(&dir.join("tls-1"))).unwrap()
}

async fn client(dir: &Path, nodes: &[Node]) -> Client {
    let addresses = nodes.iter().map(|node| node.address.to_string());
    Client::connect(ClientConfig::new(addresses, credentials(dir))).await.unwrap()
}

fn settings(name: &str, replication: u8) -> KeyspaceSettings {
    KeyspaceSettings { name: name.into(), replication, ..KeyspaceSettings::default() }
}

#[tokio::test]
async fn of_two_who_make_a_keyspace_at_once_one_is_told_what_stands() {
    let dir = tempfile::tempdir().unwrap();
    let founders = Founders::prepare(dir.path(), &free_ports::<3>());
    let nodes = founders.start_all();
    let client = client(dir.path(), &nodes).await;
    // Nodes with incomplete disks do not change keyspaces.
    wait_until_complete(&client, 3).await;
    let mut streams = Vec::new();
    for node in &nodes[..2] {
        let protocol = starling_wire::ALPN_CLIENT;
        let connection = connect(node.address, &credentials(dir.path()), protocol).await.unwrap();
        streams.push(Stream::open(&connection).await);
    }
    let [one, two] = &mut streams[..] else { panic!() };
    for race in 1..=20 {
        let name = format!("race-{race}");
        let create = |n| Request::KeyspaceCreate { settings: settings(&name, n) };
        let (first, second) = tokio::join!(one.ask(race, create(1)), two.ask(race, create(3)));
        let stands = client.keyspaces().await.unwrap();
        let stands = stands.iter().find(|it| it.settings.name.as_str() == name).unwrap();
        let is_told = |response: &Response| {
            matches!(response, Response::Error(WireError { code: ErrorCode::KeyspaceExists, .. }))
        };
        let is_made = |response: &Response| matches!(response, Response::KeyspaceCreated { .. });
        let (winner, loser) =
            if stands.settings.replication == 1 { (first, second) } else { (second, first) };
        assert!(is_made(&winner) && is_told(&loser), "{winner:?}, {loser:?}");
    }
}

#[tokio::test]
async fn nothing_of_a_dropped_keyspace_comes_back_with_a_node_that_was_away() {
    let dir = tempfile::tempdir().unwrap();
    let founders = Founders::prepare(dir.path(), &free_ports::<3>());
    let mut nodes = founders.start_all();
    let client = client(dir.path(), &nodes[..2]).await;
    wait_until_complete(&client, 3).await;
    client.create_keyspace(settings("orders", 3)).await.unwrap();
    let orders = client.keyspace("orders");
    for key in 0..20_u8 {
        orders.put(vec![key], "old").level(Level::All).await.unwrap();
    }
    // Killed, with the old keyspace on its disk.
    drop(nodes.pop());
    client.drop_keyspace("orders").await.unwrap();
    let error = client.drop_keyspace("orders").await.unwrap_err();
    assert_eq!(error.wire().map(|error| error.code), Some(ErrorCode::KeyspaceUnknown));
    client.create_keyspace(settings("orders", 3)).await.unwrap();
    orders.put(vec![0], "new").await.unwrap();

    nodes.push(founders.start(2, &[]));
    wait_until_complete(&client, 3).await;
    let rows = orders.scan("").level(Level::All).collect().await.unwrap();
    let rows: Vec<_> = rows.iter().map(|row| (&row.key[..], &row.version.payload[..])).collect();
    assert_eq!(rows, [(&[0][..], &b"new"[..])]);
    assert_eq!(orders.history(vec![0]).level(Level::All).collect().await.unwrap().len(), 1);
    // Its change log still has the old events, but does not send them.
    let credentials = credentials(dir.path());
    let connection = connect(nodes[2].address, &credentials, starling_wire::ALPN_CLIENT).await;
    let mut stream = Stream::open(&connection.unwrap()).await;
    let list = stream.ask(1, Request::KeyspaceList).await;
    let Response::Keyspaces { keyspaces: list, .. } = list else { panic!("{list:?}") };
    assert_eq!(list.len(), 2);
    let changes = client.node(NodeId(3)).changes().from(ChangesFrom::Oldest).follow(false);
    let mut changes = changes.stream();
    while let Some(event) = changes.next().await.unwrap() {
        assert!(!format!("{event:?}").contains("old"), "{event:?}");
    }
    let name = Text::from("orders");
    let get = Request::Get { keyspace: name, key: vec![1].into(), at: None, level: None };
    assert_eq!(stream.ask(2, get).await, Response::Value { version: None });
}
