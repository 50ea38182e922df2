//! Clients may do what they were granted, at every listener.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use starling_client::{Client, ClientConfig, ErrorCode, KeyspaceSettings};
use starling_node::access::{Password, Right, TokenDigest, USERS, User};
use starling_node::io::time::wall_s;
use starling_node::tls::Authority;

use crate::harness::{Node, in_time, until};
use crate::http_data::{ask, refused};

const KEY: &str = "/v1/keyspaces/default/keys/a";

/// Adds a user that may only write; returns the header with its token.
async fn add_writer(admin: &Client) -> String {
    let (token, digest) = TokenDigest::draw().unwrap();
    let grants = ["default", "deferred"]
        .map(|name| (name.to_owned(), BTreeSet::from([Right::Write])))
        .into();
    let writer = User { grants, tokens: [digest].into(), password: None };
    admin.keyspace(USERS).put("writer", serde_json::to_vec(&writer).unwrap()).await.unwrap();
    format!("Authorization: Bearer {token}")
}

/// The keys of the users have had requests too, and must not show.
async fn check_load_is_of_default(reader: &Client) {
    let load = reader.load(reader.nodes()[0]).await.unwrap();
    assert_eq!(load.keyspaces.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["default"]);
}

/// An update takes both rights, and a query only that to read its keyspace. Neither right allows erasing.
async fn check_fields(node: &Node, admin: &Client, reader: &str, writer: &str) {
    const INDEX: &str = "/v1/keyspaces/default/indexes/by-n";
    admin.keyspace("default").index("by-n").create("n").await.unwrap();
    let mut names = admin.keyspaces().await.unwrap().into_iter().map(|it| it.settings.name.0);
    let entries = names.find(|name| name.starts_with("_index.")).unwrap();
    for (request, expected) in [
        (format!("GET {INDEX}/keys"), [200, 403]),
        (format!("DELETE {INDEX}"), [403, 403]),
        (format!("PATCH {KEY}?add=n=1"), [403, 403]),
        ("POST /v1/keyspaces/default/erase".to_owned(), [403, 403]),
        ("POST /v1/erasures/hurry".to_owned(), [403, 403]),
        ("GET /v1/erasures".to_owned(), [200, 200]),
        ("GET /v1/keyspaces/default/schema".to_owned(), [200, 200]),
        (format!("GET /v1/keyspaces/{entries}/schema"), [403, 403]),
        ("PUT /v1/keyspaces/default/schema".to_owned(), [403, 403]),
        ("GET /v1/keyspaces/default/schema/inferred".to_owned(), [200, 403]),
        (format!("GET /v1/keyspaces/{entries}/keys"), [403, 403]),
    ] {
        let found = [
            ask(node, &request, &[reader], "").await.0,
            ask(node, &request, &[writer], "").await.0,
        ];
        assert_eq!(found, expected, "{request}");
    }
}

/// Each step of a transaction takes the rights that it takes alone.
async fn check_steps(node: &Node, admin: &Client, reader: &str) {
    let name = "deferred".into();
    let settings = KeyspaceSettings { name, conditional_only: true, ..KeyspaceSettings::default() };
    admin.create_keyspace(settings).await.unwrap();
    let read = r#"{"action":"read","keyspace":"deferred","key":"a"}"#;
    for (keyspace, fields, expected) in [
        ("deferred", r#""action":"check","if_absent":true"#, 200),
        ("deferred", r#""action":"put""#, 403),
        ("deferred", r#""action":"update","add":{"n":1}"#, 403),
        (USERS, r#""action":"read""#, 403),
        (USERS, r#""action":"check","if_exists":true"#, 403),
    ] {
        let body =
            format!(r#"{{"steps":[{read},{{"keyspace":"{keyspace}","key":"b",{fields}}}]}}"#);
        assert_eq!(ask(node, "POST /v1/transaction", &[reader], &body).await.0, expected, "{body}");
    }
}

/// A refused transaction shows the value that it has found only to a user who may read it.
async fn check_found(node: &Node, admin: &Client, reader: &str, writer: &str) {
    admin.keyspace("deferred").put("taken", "secret").if_absent().await.unwrap();
    for (user, action, is_shown) in [(reader, "check", true), (writer, "delete", false)] {
        let step = format!(r#""action":"{action}","keyspace":"deferred","key":"taken""#);
        let body = format!(r#"{{"steps":[{{{step},"if_version":"1.0@1"}}]}}"#);
        let (status, text) = ask(node, "POST /v1/transaction", &[user], &body).await;
        assert_eq!((status, text.contains("secret")), (412, is_shown));
    }
}

#[tokio::test]
async fn a_client_may_do_what_it_was_granted() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--set", "access.enabled=true", "--set", "access.admins=development"];
    let node = Node::start(&dir.path().join("node"), &flags);
    let client = async |credentials| {
        let config = ClientConfig::new([node.address.to_string()], credentials);
        in_time(Client::connect(config)).await.unwrap()
    };
    let admin = client(node.credentials()).await;
    let settings = KeyspaceSettings { name: USERS.into(), ..KeyspaceSettings::default() };
    admin.create_keyspace(settings).await.unwrap();
    let mut reader = User { password: Some(Password::new("pencil", [7; 16])), ..User::default() };
    let (token, digest) = TokenDigest::draw().unwrap();
    reader.tokens.insert(digest);
    reader.grants.insert("def*".to_owned(), BTreeSet::from([Right::Read]));
    let reader = serde_json::to_vec(&reader).unwrap();
    let writer = add_writer(&admin).await;
    admin.keyspace(USERS).put("reader", reader).await.unwrap();
    admin.keyspace("default").put("a", "one").await.unwrap();

    let given = |password: &str| {
        format!("Authorization: Basic {}", STANDARD.encode(format!("reader:{password}")))
    };
    let right = given("pencil");
    until(async || ask(&node, &format!("GET {KEY}"), &[&right], "").await.0 == 200).await;
    let token = format!("Authorization: Bearer {token}");
    assert_eq!(ask(&node, &format!("GET {KEY}"), &[&token], "").await.0, 200);
    let denied = (403, "Forbidden".to_owned());
    for (request, body) in [
        (format!("PUT {KEY}"), "two"),
        (
            "POST /v1/keyspaces/default/batch".to_owned(),
            r#"{"operations":[{"action":"put","key":"a"}]}"#,
        ),
        (format!("POST /v1/keyspaces/{USERS}/batch"), "it is not even parsed"),
        ("DELETE /v1/keyspaces/default/keys?key=a".to_owned(), ""),
        ("DELETE /v1/keyspaces/default".to_owned(), ""),
        (format!("GET /v1/keyspaces/{USERS}/keys/reader"), ""),
        (format!("GET /v1/keyspaces/{USERS}/changes"), ""),
    ] {
        assert_eq!(refused(&node, &request, &[&right], body).await, denied, "{request}");
    }
    // The node reads the key to check this condition, which the writer itself may not.
    assert_eq!(ask(&node, &format!("PUT {KEY}"), &[&writer, "If-Match: *"], "two").await.0, 200);
    assert_eq!(refused(&node, &format!("GET {KEY}"), &[&writer], "").await, denied);
    check_fields(&node, &admin, &right, &writer).await;
    let unidentified = (401, "Unauthorized".to_owned());
    for headers in [&[][..], &[&*given("pencils")], &["Authorization: Bearer pencil"]] {
        assert_eq!(refused(&node, &format!("GET {KEY}"), headers, "").await, unidentified);
    }

    let authority = Authority::open(&node.tls()).unwrap();
    let issued = authority.issue_client("reader", wall_s()).unwrap();
    let (ca, certificate) = (authority.cert_pem().as_bytes(), issued.cert_pem.as_bytes());
    let credentials = starling_client::transport::Credentials::from_pem(
        ca,
        certificate,
        issued.key_pem.as_bytes(),
    );
    let reader = client(credentials.unwrap()).await;
    assert!(reader.keyspace("default").get("a").await.unwrap().is_some());
    check_may_only_read(&reader).await;
    check_steps(&node, &admin, &right).await;
    check_found(&node, &admin, &right, &writer).await;
}

async fn check_may_only_read(reader: &Client) {
    let put = reader.keyspace("default").put("a", "two").await.unwrap_err();
    assert_eq!(put.wire().map(|error| error.code), Some(ErrorCode::Forbidden));
    let drop = reader.drop_keyspace("default").await.unwrap_err();
    assert_eq!(drop.wire().map(|error| error.code), Some(ErrorCode::Forbidden));
    check_load_is_of_default(reader).await;
    for error in
        [reader.keyspace("default").erase("a").await.err(), reader.hurry_erasures().await.err()]
    {
        assert_eq!(error.unwrap().wire().map(|error| error.code), Some(ErrorCode::Forbidden));
    }
    let import = reader.import("default", 1).await.unwrap_err();
    assert_eq!(import.wire().map(|error| error.code), Some(ErrorCode::Forbidden));
    let changes = reader.keyspace(USERS).changes().await.unwrap_err();
    assert_eq!(changes.wire().map(|error| error.code), Some(ErrorCode::Forbidden));
}
