//! Writes that come again under their request id, at nodes that have not seen them.

use std::path::Path;

use serde_json::{Value, json};
use starling_client::{
    Client, ClientConfig, Credentials, IfDiffers, Keyspace, KeyspaceDefinition, KeyspaceSettings,
    NodeId, TlsFiles,
};
use starling_core::format::NEWEST;

use crate::harness::founders::{Founders, wait_until_complete};
use crate::harness::{Node, free_ports, in_time, until};
use crate::http_data::{Answer, ask};
use crate::http_semantics::{client, start};

const ONCE: &[&str] = &["Idempotency-Key: once"];

#[tokio::test]
async fn a_put_is_recognized_after_a_hurried_erasure_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = start(&dir, &[]);
    let admin = client(&node).await;
    let settings = KeyspaceSettings {
        name: "states".into(),
        history_versions_max: Some(1),
        ..KeyspaceSettings::default()
    };
    admin.create_keyspace(settings).await.unwrap();
    let states = admin.keyspace("states");
    let paid = states.put("order", "paid").await.unwrap();
    states.put("order", "shipped").await.unwrap();
    states.put("other", "x").await.unwrap();
    states.erase("other").await.unwrap();
    until(async || admin.hurry_erasures().await.unwrap().is_done()).await;
    assert_eq!(node.terminate(), Some(0));

    let node = start(&dir, &[]);
    let states = client(&node).await.keyspace("states");
    let again = states.put("order", "paid").repeating(paid.request).await.unwrap();
    assert_eq!((again.stamp, again.superseded), (paid.stamp, true));
    assert_eq!(states.get("order").await.unwrap().unwrap().payload, "shipped");
}

#[tokio::test]
async fn http_tells_that_a_request_differs() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    // The ETag, and whether the request has differed.
    let send = async |request: &str, headers: &[&str], body: &str| {
        let request = request.replace(' ', " /v1/keyspaces/default/");
        let answer = Answer::to(node.address, &request, headers, body).await;
        assert_eq!(answer.status, 200, "{request}");
        let tag = answer.headers.get("etag").cloned();
        let has_header =
            answer.headers.get("starling-request-differs").is_some_and(|it| it == "true");
        let json: Value = serde_json::from_str(&answer.text().await).unwrap();
        (tag, has_header || json["results"][0]["differs"] == true)
    };
    let absent = [ONCE[0], "If-None-Match: *", "Starling-Ttl: 1h"];
    for (request, headers, body) in [
        ("PUT keys/plain", ONCE, "N"),
        ("PUT keys/conditional", &absent[..], "N"),
        ("PATCH keys/update", ONCE, r#"{"n":N}"#),
        ("POST append", ONCE, r#"{"key":"append","events":[{},{"json":N}]}"#),
        ("POST batch", ONCE, r#"{"operations":[{"action":"put","key":"batch","json":N}]}"#),
    ] {
        let (tag, differs) = send(request, headers, &body.replace('N', "1")).await;
        assert!(!differs, "{request}");
        for (number, differs) in [("2", true), ("1", false)] {
            let again = send(request, headers, &body.replace('N', number)).await;
            assert_eq!(again, (tag.clone(), differs), "{request} with {number}");
        }
    }
}

/// A client of three founders, once they all use the newest data format.
pub(crate) async fn client_of_founders(dir: &Path, nodes: &[Node]) -> Client {
    let files = TlsFiles::of_client(&dir.join("tls-1"));
    let config =
        ClientConfig::new([nodes[0].address.to_string()], Credentials::from_files(&files).unwrap());
    let admin = in_time(Client::connect(config)).await.unwrap();
    wait_until_complete(&admin, 3).await;
    for node in (1..=3).map(NodeId) {
        until(async || admin.release(node).await.is_ok_and(|it| it.format == NEWEST)).await;
    }
    admin
}

#[tokio::test]
async fn every_node_recognizes_a_repeated_change_that_is_no_write() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = Founders::prepare(dir.path(), &free_ports::<3>()).start_all();
    let admin = client_of_founders(dir.path(), &nodes).await;
    let shop = |method: &str, rest: &str| format!("{method} /v1/keyspaces/shop{rest}");
    let erase = r#"{"prefix": "ada/"}"#;
    let changes = [
        (shop("PUT", ""), r#"{"ttl_ms": 3600000}"#),
        (shop("PUT", "/queues/mail"), r#"{"attempts": 3}"#),
        (shop("POST", "/erase"), erase),
    ];
    let mut answers = Vec::new();
    for (request, body) in &changes {
        answers.push(ask(&nodes[0], request, ONCE, body).await);
        assert!(answers.last().unwrap().0 < 300, "{request}: {answers:?}");
    }
    ask(&nodes[0], &shop("PUT", ""), &[], r#"{"ttl_ms": 7200000}"#).await;
    ask(&nodes[0], &shop("PUT", "/queues/mail"), &[], r#"{"attempts": 9}"#).await;
    admin.keyspace("shop").put("ada/1", "later").await.unwrap();

    for ((request, body), first) in changes.iter().zip(&answers) {
        assert_eq!(ask(&nodes[1], request, ONCE, body).await, *first, "{request}");
    }
    assert!(ask(&nodes[1], &shop("GET", ""), &[], "").await.1.contains("7200000"));
    assert_eq!(admin.keyspace("shop").queue("mail").describe().await.unwrap().settings.attempts, 9);
    assert!(admin.keyspace("shop").get("ada/1").await.unwrap().is_some());

    // The name counts neither for other keys, nor in a later keyspace of the same name.
    assert_eq!(ask(&nodes[1], &shop("POST", "/erase"), ONCE, r#"{"prefix": "bob/"}"#).await.0, 200);
    ask(&nodes[2], &shop("DELETE", ""), &[], "").await;
    ask(&nodes[2], &shop("PUT", ""), &[], "").await;
    ask(&nodes[2], &shop("PUT", "/keys/ada%2F1"), &[], "anew").await;
    assert_eq!(ask(&nodes[2], &shop("POST", "/erase"), ONCE, erase).await.0, 200);
    assert_eq!(ask(&nodes[2], &shop("GET", "/keys/ada%2F1"), &[], "").await.0, 404);
}

/// Two of the three nodes forward an ordered write, so the peer messages are tested too.
#[tokio::test]
async fn every_node_tells_how_a_retry_varies() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = Founders::prepare(dir.path(), &free_ports::<3>()).start_all();
    let admin = client_of_founders(dir.path(), &nodes).await;
    let settings = KeyspaceSettings { name: "bank".into(), ..KeyspaceSettings::default() };
    let bank = KeyspaceDefinition::new(settings).with_key_separator(b'#');
    admin.define_keyspace(bank).await.unwrap();
    let bank = admin.keyspace("bank");
    check_differences(&bank).await;
    check_orders(&bank, &nodes).await;
}

async fn check_differences(bank: &Keyspace) {
    let debit = bank.update("7").add("cents", -30).await.unwrap();
    let put = bank.put("8", "paid").await.unwrap();
    for node in (1..=3).map(NodeId) {
        let update = |cents: i32| {
            bank.update("7").add("cents", cents).repeating(debit.request).coordinator(node)
        };
        assert!(!update(-30).if_differs(IfDiffers::Fail).await.unwrap().differs);
        let credit = update(30).await.unwrap();
        assert!(credit.differs && credit.stamp == debit.stamp);
        let other = bank.put("8", "shipped").repeating(put.request).coordinator(node);
        assert!(other.if_differs(IfDiffers::Fail).await.unwrap_err().is_id_reused());
    }
    assert_eq!(bank.get("7").await.unwrap().unwrap().payload, r#"{"cents":-30}"#);
    assert_eq!(bank.get("8").await.unwrap().unwrap().payload, "paid");
}

/// An append happens once, whatever the order of its keys.
async fn check_orders(bank: &Keyspace, nodes: &[Node]) {
    let first = bank.append("7#a").events(["1", "2"]).key("7#b").event("3").await.unwrap();
    let reordered = bank.append("7#b").event("3").key("7#a").events(["1", "2"]);
    let a = r#""key":"8#a","events":[{"json":1},{"json":2}]"#;
    let b = r#""key":"8#b","events":[{"json":3}]"#;
    let send = async |node: &Node, one: &str, other: &str| {
        let body = format!(r#"{{{one},"more_keys":[{{{other}}}]}}"#);
        let (status, text) = ask(node, "POST /v1/keyspaces/bank/append", ONCE, &body).await;
        assert_eq!(status, 200, "{text}");
        serde_json::from_str::<Value>(&text).unwrap()
    };
    let stamps = send(&nodes[0], a, b).await["stamps"].take();
    for (id, node) in (1..).zip(nodes) {
        let again =
            reordered.clone().repeating(first.request).coordinator(NodeId(id)).await.unwrap();
        assert_eq!(again.stamps, [2, 0, 1].map(|at| first.stamps[at]));
        assert_eq!(again.versions, [first.versions[1], first.versions[0]]);
        assert!(!again.differs && again.offsets == first.offsets);
        let again = send(node, b, a).await;
        assert_eq!(again["stamps"], json!([stamps[2], stamps[0], stamps[1]]));
        assert_eq!(again["stamp"], stamps[1]);
    }
    assert_eq!(bank.get("7#b").await.unwrap().unwrap().stamp, first.version);
    assert_eq!(stamps[2], bank.get("8#b").await.unwrap().unwrap().stamp.to_string());
}
