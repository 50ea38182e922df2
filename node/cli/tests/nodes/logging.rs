//! The log of a node: its audit trail, its settings while the node runs, and a reader that hangs.

use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::process::Signal;
use serde_json::{Value, json};
use starling_client::{Client, ClientConfig, Credentials, KeyspaceSettings, TlsFiles};
use starling_node::access::{Password, Right, TokenDigest, USERS, User};

use crate::harness::{Node, Process, command, exit_code, free_ports, in_time, signal, until};
use crate::http_data::ask;
use crate::http_semantics::client;
use crate::logins::{self, SASL_AUTHENTICATE, SASL_HANDSHAKE};
use crate::rotation::starling;

/// Starts a node with the settings in `dir/node.toml`, whose log is `dir/log`, in JSON.
fn start(dir: &Path, flags: &[&str]) -> Node {
    let listen = format!("127.0.0.1:{}", free_ports::<1>()[0]);
    let own = ["--listen", listen.as_str(), "--log-format", "json"];
    let mut node = command(&dir.join("data"), &[&own[..], flags].concat());
    node.arg("--config").arg(dir.join("node.toml"));
    node.stderr(File::create(dir.join("log")).unwrap());
    Node::start_by(&dir.join("data"), node)
}

/// How many lines of the log have all these fields.
fn count(dir: &Path, fields: &Value) -> usize {
    let log = fs::read_to_string(dir.join("log")).unwrap();
    let fields = fields.as_object().unwrap();
    let fits = |line: &Value| fields.iter().all(|(name, value)| line["fields"][name] == *value);
    // The last line may be incomplete.
    log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()).filter(fits).count()
}

async fn until_logged(dir: &Path, fields: Value) {
    until(async || count(dir, &fields) > 0).await;
}

/// Adds `ann`, an admin of the keyspace `people`, and returns the header with her token.
async fn add_ann(node: &Node, admin: &Client) -> String {
    for name in [USERS, "people"] {
        let settings = KeyspaceSettings { name: name.into(), ..KeyspaceSettings::default() };
        in_time(admin.create_keyspace(settings)).await.unwrap();
    }
    let (token, digest) = TokenDigest::draw().unwrap();
    let user = User {
        grants: [("people".to_owned(), [Right::Admin].into())].into(),
        password: Some(Password::new("secret-password", [0; 16])),
        tokens: [digest].into(),
    };
    in_time(admin.keyspace(USERS).put("ann", serde_json::to_vec(&user).unwrap())).await.unwrap();
    let header = format!("Authorization: Bearer {token}");
    until(async || ask(node, "GET /v1/keyspaces/people", &[header.as_str()], "").await.0 == 200)
        .await;
    header
}

#[tokio::test]
async fn the_audit_trail_says_who_did_what_and_keeps_secrets() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    let settings = "log.level = 'error'\naccess.enabled = true\naccess.admins = ['root']\n\
                    kafka.security = 'sasl_plaintext'";
    fs::write(dir.join("node.toml"), settings).unwrap();
    let [kafka] = free_ports();
    let mut node = start(dir, &["--set", &format!("kafka.listen=127.0.0.1:{kafka}")]);
    starling(dir, &["cert", "client", "--ca", "data/tls", "--name", "root", "--dir", "root"]);
    let credentials = Credentials::from_files(&TlsFiles::of_client(&dir.join("root"))).unwrap();
    let config = ClientConfig::new([node.address.to_string()], credentials);
    let root = in_time(Client::connect(config)).await.unwrap();
    let ann = add_ann(&node, &root).await;

    in_time(root.keyspace("people").erase_keys(["secret-key"])).await.unwrap();
    let status = async |request: &str, header: &str| ask(&node, request, &[header], "").await.0;
    assert_eq!(status("PUT /v1/keyspaces/default/keys/secret-key", &ann).await, 403);
    assert!(status("DELETE /v1/keyspaces/people", &ann).await < 300);
    for _ in 0..100 {
        assert_eq!(status("GET /v1/keyspaces", "Authorization: Bearer secret-token").await, 401);
    }
    for login in ["\0ann\0secret-typo", "\0secret-password\0ann"] {
        let mut stream = logins::dial(kafka);
        logins::ask(&mut stream, SASL_HANDSHAKE, b"\0\x05PLAIN").unwrap();
        logins::ask(&mut stream, SASL_AUTHENTICATE, &logins::sized(login.as_bytes())).unwrap();
    }
    starling(dir, &["cert", "ca", "--dir", "other"]);
    starling(dir, &["cert", "client", "--ca", "other", "--name", "root", "--dir", "stranger"]);
    let authority = dir.join("root/ca.pem");
    let foreign = TlsFiles { authority, ..TlsFiles::of_client(&dir.join("stranger")) };
    let foreign = Credentials::from_files(&foreign).unwrap();
    in_time(Client::connect(ClientConfig::new([node.address.to_string()], foreign)))
        .await
        .unwrap_err();
    until_logged(dir, json!({ "message": "login failed", "method": "certificate", "via": "quic" }))
        .await;
    assert_eq!(node.terminate(), Some(0));

    for fields in [
        json!({ "message": "set user", "user": "root", "via": "quic", "subject": "ann" }),
        json!({ "message": "erase", "user": "root", "keyspace": "people", "outcome": "ok" }),
        json!({ "message": "drop keyspace", "user": "ann", "via": "http", "outcome": "ok" }),
        json!({ "user": "ann", "subject": "PUT /v1/keyspaces/default/keys", "outcome": "forbidden" }),
        json!({ "message": "login failed", "user": "ann", "via": "kafka" }),
        json!({ "message": "login failed", "user": null, "via": "kafka" }),
    ] {
        assert!(count(dir, &fields) > 0, "{fields}");
    }
    assert!((10..=30).contains(&count(dir, &json!({ "method": "token" }))));
    let log = fs::read_to_string(dir.join("log")).unwrap();
    assert!(!log.contains("secret") && !log.contains("the node is up"), "{log}");
}

#[test]
fn the_audit_trail_tells_changes_from_retries_and_has_backups_and_resets() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    fs::write(dir.join("node.toml"), "").unwrap();
    let mut node = start(dir, &[]);
    let address = node.address.to_string();
    let run = |command: &str| {
        let access = ["--connect", &address, "--tls", "data/tls", "--timeout", "1m"];
        starling(dir, &access.into_iter().chain(command.split(' ')).collect::<Vec<_>>());
    };
    run("status --wait-complete --wait-format 5");
    let acts = [
        ("create keyspace", "keyspace create t -p 1"),
        ("alter keyspace", "keyspace alter t --log-age 1d"),
        ("create index", "index create -k t i --field f --no-wait"),
        ("create queue", "queue create -k t jobs"),
    ];
    for (_, command) in acts {
        run(command);
        run(command);
    }
    run("groups reset mail -k t --to earliest");
    run("backup create saved -k t");
    assert_eq!(node.terminate(), Some(0));

    for (act, _) in acts {
        for outcome in ["ok", "unchanged"] {
            let fields = json!({ "message": act, "keyspace": "t", "outcome": outcome });
            assert_eq!(count(dir, &fields), 1, "{fields}");
        }
    }
    for fields in [
        json!({ "message": "set offsets", "subject": "mail", "detail": "t/0 to 0", "outcome": "ok" }),
        json!({ "message": "begin backup", "keyspace": "t", "outcome": "ok" }),
        json!({ "message": "note backup", "outcome": "ok" }),
    ] {
        assert!(count(dir, &fields) > 0, "{fields}");
    }
}

#[tokio::test]
async fn sighup_applies_the_settings_of_the_log_unless_the_file_is_bad() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    fs::write(dir.join("node.toml"), "log.level = 'error'").unwrap();
    let node = start(dir, &[]);
    let reload = |settings: &str| {
        fs::write(dir.join("node.toml"), settings).unwrap();
        signal(&node.child, Signal::HUP);
    };
    reload("log.level = 'warn'\nlog.slow_request_ms = 1");
    until_logged(dir, json!({ "level": "warn", "slow_request_ms": 1 })).await;
    reload("log.level = 'loud'");
    until_logged(dir, json!({ "message": "the log keeps its settings, and a restart would fail" }))
        .await;

    let keyspace = client(&node).await.keyspace("default");
    let slow = json!({ "message": "slow request", "kind": "put", "keyspace": "default" });
    until(async || {
        in_time(keyspace.put("key", vec![7_u8; 4 << 20])).await.unwrap();
        count(dir, &slow) > 0
    })
    .await;
}

#[tokio::test]
async fn a_node_starts_serves_and_stops_while_nobody_reads_its_output() {
    let (_reader, mut output) = UnixStream::pair().unwrap();
    output.set_nonblocking(true).unwrap();
    while output.write(b"full").is_ok_and(|written| written > 0) {}
    output.set_nonblocking(false).unwrap();

    let dir = tempfile::tempdir().unwrap();
    let mut node = command(dir.path(), &["--listen", "127.0.0.1:0"]);
    node.stdout(OwnedFd::from(output.try_clone().unwrap())).stderr(OwnedFd::from(output));
    let child = Process::spawn(&mut node).unwrap();
    let address = || -> Option<SocketAddr> {
        fs::read_to_string(dir.path().join("address")).ok()?.trim().parse().ok()
    };
    until(async || address().is_some()).await;
    let mut node = Node { child, data_dir: dir.path().to_owned(), address: address().unwrap() };

    in_time(client(&node).await.keyspace("default").put("key", "value")).await.unwrap();
    signal(&node.child, Signal::TERM);
    assert_eq!(exit_code(&mut node.child).await, Some(0));
}
