//! A partition of the users that is down affects only the users in it.

use std::process::Command;

use starling_client::{Client, ClientConfig, Credentials, KeyspaceSettings, NodeId, TlsFiles};
use starling_node::access::{Right, TokenDigest, USERS, User};

use crate::harness::founders::{Founders, write_to_all};
use crate::harness::{DEADLINE, Node, free_ports, in_time, until};
use crate::http_data::ask;

const GET: &str = "GET /v1/keyspaces/default/keys/key";

/// Adds a reader whose only replica is on `home`; returns its name, and the header with its token.
async fn add_reader(admin: &Client, home: u64, prefix: &str) -> (String, String) {
    let known = admin.keyspaces().await.unwrap();
    let settings = &known.iter().find(|it| it.settings.name.as_str() == USERS).unwrap().settings;
    let homes = admin.homes(USERS).await.unwrap();
    let is_there =
        |name: &String| homes[settings.partition_of(name.as_bytes()) as usize] == [NodeId(home)];
    let name = (0..1000).map(|number| format!("{prefix}{number}")).find(is_there).unwrap();
    let (token, digest) = TokenDigest::draw().unwrap();
    let grants = [("default".to_owned(), [Right::Read].into())].into();
    let user = User { grants, tokens: [digest].into(), password: None };
    admin.keyspace(USERS).put(name.clone(), serde_json::to_vec(&user).unwrap()).await.unwrap();
    (name, format!("Authorization: Bearer {token}"))
}

#[tokio::test]
async fn the_other_users_are_followed_and_the_node_says_what_it_lacks() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports::<3>());
    let founders = Founders::prepare(dir.path(), &ports);
    // In format 2, the cluster cannot give the users more replicas.
    let settings = ["access.enabled=true", "access.admins=test", "cluster.format_max=2"];
    let start = |at| founders.start(at, &settings);
    let (mut first, _second, third) = (start(0), start(1), start(2));
    let tls = dir.path().join("tls-1");
    let credentials = Credentials::from_files(&TlsFiles::of_client(&tls)).unwrap();
    let config = ClientConfig::new([first.address.to_string()], credentials);
    let admin = in_time(Client::connect(config)).await.unwrap();
    write_to_all(&admin, DEADLINE).await;
    let settings = KeyspaceSettings { name: USERS.into(), replication: 1, ..Default::default() };
    admin.create_keyspace(settings).await.unwrap();
    let (_, stays) = add_reader(&admin, 2, "ann").await;
    let (name, removed) = add_reader(&admin, 2, "bob").await;
    let (_, stale) = add_reader(&admin, 3, "eve").await;
    let status = async |node: &Node, token: &str| ask(node, GET, &[token], "").await.0;
    until(async || status(&first, &stale).await == 200 && status(&first, &removed).await == 200)
        .await;

    drop(third);
    admin.keyspace(USERS).delete(name).await.unwrap();
    until(async || status(&first, &removed).await == 401).await;
    assert_eq!(status(&first, &stale).await, 200);
    let ready = async |node: &Node| ask(node, "GET /health/ready", &[], "").await;
    until(async || ready(&first).await.1.contains("rights may be stale")).await;
    let mut command = Command::new(env!("CARGO_BIN_EXE_starling"));
    command.args(["status", "--connect", &first.address.to_string(), "--tls"]).arg(&tls);
    let printed = String::from_utf8(command.output().unwrap().stdout).unwrap();
    assert!(printed.contains("it has not been able to read the users in"), "{printed}");

    assert_eq!(first.terminate(), Some(0));
    first = start(0);
    until(async || status(&first, &stays).await == 200).await;
    assert_eq!(status(&first, &stale).await, 503);
    let (code, why) = ready(&first).await;
    assert!(code == 503 && why.contains("has not read the users in"), "{why}");
}
