//! Appends through the library and HTTP, and the program of `docs/event-sourcing.md`.

use std::time::Duration;

use serde_json::{Value, json};
use starling_client::transport::{FrameKind, FrameReader};
use starling_client::{
    Attributes, ChangesEvent, Client, ClientConfig, ClientError, ErrorCode, History, Keyspace,
    KeyspaceSettings, Start, StreamItem,
};
use starling_wire::{LogFrom, LogItem, LogRequest, Request, Response, codec};

use crate::harness::cluster::{Cluster, fails};
use crate::harness::{Node, in_time, until};
use crate::http_data::{ask, refused};
use crate::support::{Stream, frame};

#[expect(dead_code, reason = "its main function")]
#[path = "../../../../client/examples/event_sourcing.rs"]
mod recipe;

/// A node, a client, and the conditional-only keyspace `streams`.
async fn start(dir: &tempfile::TempDir) -> (Node, Client, Keyspace) {
    let node = Node::start(dir.path(), &[]);
    let config = ClientConfig::new([node.address.to_string()], node.credentials());
    let client = in_time(Client::connect(config)).await.unwrap();
    let settings =
        KeyspaceSettings { name: "streams".into(), conditional_only: true, ..Default::default() };
    client.create_keyspace(settings).await.unwrap();
    let streams = client.keyspace("streams");
    (node, client, streams)
}

/// The pages of a history, with the revision of each event, and whether it ends an append.
async fn pages(history: History) -> Result<Vec<Vec<(u64, bool)>>, ClientError> {
    let (mut pages, mut all) = (history.pages(), Vec::new());
    while let Some(page) = pages.next_with_info().await? {
        all.push(page.iter().map(|(_, it)| (it.revision.unwrap(), it.ends_append)).collect());
    }
    Ok(all)
}

#[tokio::test]
async fn the_recipe_works_and_its_page_quotes_it() {
    let dir = tempfile::tempdir().unwrap();
    let (_node, client, _) = start(&dir).await;
    assert_eq!(in_time(recipe::run(&client)).await.unwrap(), 49);
    assert!(client.keyspace("snapshots").get("alice").await.unwrap().is_some());
    assert_eq!(in_time(recipe::run(&client)).await.unwrap(), 74);

    let bare = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let program = bare(include_str!("../../../../client/examples/event_sourcing.rs"));
    let page = include_str!("../../../../docs/event-sourcing.md");
    let blocks: Vec<&str> = page.split("```rust,ignore\n").skip(1).collect();
    assert!(!blocks.is_empty());
    for (excerpt, _) in blocks.into_iter().map(|block| block.split_once("```").unwrap()) {
        assert!(program.contains(&bare(excerpt)), "the program no longer has:\n{excerpt}");
    }
}

#[tokio::test]
async fn a_stream_has_revisions_and_pages_of_whole_appends() {
    let dir = tempfile::tempdir().unwrap();
    let (_node, client, streams) = start(&dir).await;
    let first = streams.append("k").expect_revision(None).events(["a", "b", "c"]).await.unwrap();
    assert_eq!((first.offsets.clone(), first.revision), (Some(0..3), Some(2)));
    streams.put("k", "d").if_version(first.version).await.unwrap();
    let stale = streams.append("k").expect_revision(2).event("x").await;
    assert!(matches!(stale, Err(ClientError::Conflict { newest: Some(_) })), "{stale:?}");
    let headers = vec![("type".to_owned(), Some("closed".into()))];
    let attributes = Attributes { headers, produced_ms: Some(5) };
    let last = streams.append("k").expect_revision(3).event_with("e", attributes.clone()).delete();
    assert_eq!(last.await.unwrap().revision, Some(5));
    let again = streams.append("k").expect(None).events(["a", "b", "c"]).repeating(first.request);
    let mut again = again.await.unwrap();
    // How often the client had to send a request depends on the speed of the machine.
    again.attempts = first.attempts;
    assert_eq!(again, first);

    let history = || streams.history("k").page_size(1);
    let appends =
        [vec![(0, false), (1, false), (2, true)], vec![(3, true)], vec![(4, false), (5, true)]];
    assert_eq!(pages(history()).await.unwrap(), appends);
    let backwards = appends.iter().rev().map(|it| it.iter().rev().copied().collect::<Vec<_>>());
    assert_eq!(pages(history().newest_first()).await.unwrap(), backwards.collect::<Vec<_>>());
    assert_eq!(pages(history().after(first.version)).await.unwrap(), appends[1..]);
    for revision in 0..=7 {
        let rest = pages(history().from_revision(revision)).await.unwrap().concat();
        assert!(rest.iter().map(|it| it.0).eq(revision..6), "{revision}: {rest:?}");
    }
    assert_eq!(streams.history("k").collect().await.unwrap()[4].attributes, attributes);
    assert_eq!(streams.get("k").at(first.stamps[1]).await.unwrap().unwrap().payload, "b");

    let plain = client.keyspace("default");
    assert_eq!(plain.append("k").event("a").await.unwrap().revision, None);
    let code = |error: ClientError| error.wire().unwrap().code;
    for (append, wanted) in [
        (plain.append("k").expect_revision(0).event("b"), ErrorCode::OutOfBounds),
        (plain.append("k"), ErrorCode::OutOfBounds),
        (plain.append("k").events(vec!["a"; 1025]), ErrorCode::OutOfBounds),
        (plain.append("k").event(vec![0; 1 << 20]), ErrorCode::PayloadTooLarge),
    ] {
        assert_eq!(code(append.await.unwrap_err()), wanted);
    }
    let unnumbered = plain.history("k").from_revision(0).collect().await;
    assert_eq!(code(unnumbered.unwrap_err()), ErrorCode::OutOfBounds);
    let largest = streams.append("k").events(vec![vec![7; 1023]; 1024]).await.unwrap();
    assert_eq!(largest.offsets, Some(6..1030));
}

#[tokio::test]
async fn consumers_catch_up_once_and_groups_commit_whole_appends() {
    let dir = tempfile::tempdir().unwrap();
    let (_node, client, streams) = start(&dir).await;
    let first = streams.append("k").event("a").await.unwrap();
    let second = streams.append("k").events(["b", "c"]).await.unwrap();
    let mut changes = streams.changes().from(Start::Earliest).await.unwrap();
    let mut ends = Vec::new();
    while let Some(StreamItem::Event(_)) = in_time(changes.next_item()).await.unwrap() {
        ends.push((changes.info().begins_append, changes.info().ends_append));
    }
    assert_eq!(ends, [(true, true), (true, false), (false, true)]);

    let (group, moment) = (client.group("g"), Duration::from_millis(200));
    let mut member = streams.group("g").join().await.unwrap();
    for _ in 0..2 {
        in_time(member.next()).await.unwrap();
    }
    // It commits by itself before it returns the third event.
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    in_time(member.next()).await.unwrap();
    assert!(in_time(group.wait_for(&first, Duration::MAX)).await.unwrap());
    let offsets = group.offsets().await.unwrap();
    assert_eq!(offsets.iter().map(|it| it.offset).max(), Some(1));
    assert!(!group.wait_for(&second, moment).await.unwrap());
    member.commit().await.unwrap();
    assert!(in_time(group.wait_for(&second, Duration::MAX)).await.unwrap());

    streams.append("k").event("d").await.unwrap();
    let live = in_time(changes.next_item()).await.unwrap();
    assert!(matches!(live, Some(StreamItem::Event(ChangesEvent::Change(_)))), "{live:?}");
}

#[tokio::test]
async fn clients_of_the_first_protocol_get_no_annotations() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client, streams) = start(&dir).await;
    let appended = streams.append("k").events(["a", "b"]).await.unwrap();
    let connection = node.client().await;
    let mut stream = Stream::open(&connection).await;
    let key = b"k".to_vec().into();
    let get = Request::Get { keyspace: "streams".into(), key, at: None, level: None };
    let Response::Value { version: Some(version) } = stream.ask(1, get).await else { panic!() };
    assert_eq!((&version.payload[..], &version.attributes[..]), (&b"b"[..], &b""[..]));

    let keyspaces = client.keyspaces().await.unwrap();
    let request = LogRequest {
        keyspace: keyspaces.iter().find(|it| it.settings.conditional_only).unwrap().id,
        partitions: vec![(appended.partition, LogFrom::Earliest)].into(),
        prefix: codec::Blob::default(),
        action: None,
        hidden: false,
        watermarks: false,
        follow: true,
    };
    let (mut send, receive) = connection.open_bi().await.unwrap();
    send.write_all(&frame(FrameKind::LogRequest, 0, &request)).await.unwrap();
    let (mut reader, mut sizes) = (FrameReader::shared(receive), Vec::new());
    while sizes.len() < 2 {
        assert!(in_time(reader.read()).await.unwrap());
        while let Some(frame) = reader.next_frame().unwrap() {
            let LogItem::Batches(batches) = codec::decode(frame.body).unwrap() else { panic!() };
            let events = batches.iter().flat_map(|batch| batch.events.iter());
            sizes.extend(events.map(|event| event.version.attributes.len()));
        }
    }
    assert_eq!(sizes, [0, 0]);
}

#[tokio::test]
async fn appends_over_http() {
    const APPEND: &str = "POST /v1/keyspaces/streams/append";
    let dir = tempfile::tempdir().unwrap();
    let (node, ..) = start(&dir).await;
    let json = async |request: &str, headers: &[&str], body: &str| -> Value {
        let (status, text) = ask(&node, request, headers, body).await;
        assert_eq!(status, 200, "{text}");
        serde_json::from_str(text.lines().next().unwrap()).unwrap()
    };
    let events = json!([{"payload": "a", "headers": [["type", "t"]]}, {"payload": "b"}]);
    let body = json!({"key": "k", "if_absent": true, "events": events}).to_string();
    let first = json(APPEND, &["Idempotency-Key: one"], &body).await;
    assert_eq!((&first["offsets"], &first["revision"]), (&json!([0, 1]), &json!(1)));
    assert_eq!(first["stamp"], first["stamps"][1]);
    assert_eq!(json(APPEND, &["Idempotency-Key: one"], &body).await, first);
    assert_eq!(refused(&node, APPEND, &[], &body).await, (412, "Conflict".to_owned()));
    json(APPEND, &[], r#"{"key": "k", "if_revision": 1, "events": [{"action": "delete"}]}"#).await;

    let after = format!("after={}", first["stamps"][0].as_str().unwrap());
    let starts = [format!("{after}&from=1d&from_revision=0"), "from=1d&from_revision=1".to_owned()];
    for start in [&after, "from_revision=1", &starts[0], &starts[1]] {
        let page = json(&format!("GET /v1/keyspaces/streams/history?key=k&{start}"), &[], "").await;
        let versions = page["versions"].as_array().unwrap();
        assert_eq!(versions.iter().map(|it| &it["revision"]).collect::<Vec<_>>(), [1, 2]);
    }
    let change = json("GET /v1/keyspaces/streams/changes?follow=false", &[], "").await;
    assert_eq!((&change["continued"], &change["headers"]), (&json!(true), &json!([["type", "t"]])));

    for (body, status) in [
        (json!({"key": "k", "events": []}), 400),
        (json!({"key": "k", "events": vec![json!({}); 1025]}), 413),
        (json!({"key": "k", "events": [{"payload": "x".repeat(1 << 20)}]}), 413),
        (json!({"key": "", "events": [{}]}), 400),
        (json!({"key": "k", "events": [{}], "if_absent": true, "if_revision": 1}), 412),
        (json!({"key": "k", "events": [{}], "if_version": first["stamp"], "if_revision": 2}), 412),
        (json!({"key": "k", "events": [{}], "if_version": first["stamp"], "if_revision": 1}), 412),
        (json!({"key": "k", "events": [{}], "if_revision": -1}), 400),
        (json!({"key": "k", "events": [{"action": "delete", "payload": "x"}]}), 400),
    ] {
        assert_eq!(refused(&node, APPEND, &[], &body.to_string()).await.0, status);
    }
    // The delete has revision 2, so both conditions hold.
    let both = r#"{"key": "k", "events": [{}], "if_absent": true, "if_revision": 2}"#;
    let appended = json(APPEND, &["Idempotency-Key: both"], both).await;
    assert_eq!(appended["revision"], 3);
    assert_eq!(json(APPEND, &["Idempotency-Key: both"], both).await, appended);
    let unnumbered = refused(&node, "POST /v1/keyspaces/default/append", &[], both).await;
    assert_eq!(unnumbered, (409, "NoRevisions".to_owned()));
}

#[tokio::test]
async fn an_expiry_is_a_change_by_revision_too() {
    let dir = tempfile::tempdir().unwrap();
    let (node, _client, streams) = start(&dir).await;
    streams.append("k").event("reserved").ttl(Duration::from_millis(1)).await.unwrap();
    let conflicts = async || {
        let stale = streams.append("k").expect_revision(0).event("confirmed").await;
        assert!(matches!(stale, Err(ClientError::Conflict { newest: Some(_) })), "{stale:?}");
    };
    until(async || streams.get("k").await.unwrap().is_none()).await;
    conflicts().await;
    // Once the log has the expiry, a history from their revision has both.
    until(async || streams.history("k").from_revision(0).collect().await.unwrap().len() == 2).await;
    conflicts().await;
    let informed = r#"{"key": "k", "events": [{}], "if_absent": true, "if_revision": 0}"#;
    assert_eq!(ask(&node, "POST /v1/keyspaces/streams/append", &[], informed).await.0, 200);
}

#[test]
fn the_command_reads_standard_input() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create streams --conditional-only");
    let input = cluster.dir.path().join("input");
    std::fs::write(&input, "paid").unwrap();
    let mut append = cluster.command("append -k streams k placed -");
    assert!(append.stdin(std::fs::File::open(input).unwrap()).output().unwrap().status.success());
    for read in ["--json get -k streams k", "--json scan -k streams"] {
        let row: Value = serde_json::from_str(&cluster.succeeds(read)).unwrap();
        assert_eq!(row["payload"], "paid");
    }
    fails(&cluster.run("append -k streams k - -"), 2, "only one value");
}

#[tokio::test]
async fn a_replaced_member_is_told_so_by_every_call() {
    let dir = tempfile::tempdir().unwrap();
    let (_node, _client, streams) = start(&dir).await;
    streams.append("k").event("a").await.unwrap();
    let mut first = streams.group("g").instance("i").join().await.unwrap();
    in_time(first.next()).await.unwrap();
    let _second = streams.group("g").instance("i").join().await.unwrap();
    for _ in 0..2 {
        let error = loop {
            if let Err(error) = in_time(first.next()).await {
                break error;
            }
        };
        assert!(matches!(error, ClientError::Group { .. }), "{error}");
    }
}
