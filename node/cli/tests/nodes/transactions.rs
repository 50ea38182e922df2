//! Transactions on the command line and over HTTP, and restores and exports that meet them.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::Value;
use starling_client::{Client, KeyspaceSettings, Level, Start, StepResult};
use starling_node::io::time::utc;
use starling_wire::KeyspaceStep;

use crate::harness::cluster::{Cluster, fails};
use crate::harness::founders::Founders;
use crate::harness::{DEADLINE, exit_code, free_ports, signal};
use crate::http_data::{ask, refused};
use crate::http_semantics::{client, start};
use crate::retries::client_of_founders;

const ROUTE: &str = "POST /v1/transaction";

#[test]
fn the_command_prints_each_result_and_names_the_step_that_refuses() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create shop --conditional-only");
    let steps = r#"{"steps": [
        {"action": "update", "keyspace": "shop", "key": "stock", "add": {"n": 1}},
        {"action": "read", "keyspace": "shop", "key": "\u001b[2J"},
        {"action": "put", "keyspace": "shop", "key": "sale", "payload": "", "if_absent": true}]}"#;
    std::fs::write(cluster.dir.path().join("steps"), steps).unwrap();
    for _ in 0..2 {
        let said = cluster.succeeds("transaction steps --repeat 00000000000000ab-1");
        assert!(said.starts_with("shop stock: {\"n\":1}\n") && !said.contains('\x1b'), "{said}");
    }
    fails(&cluster.run("transaction steps"), 13, r#"step 2 (key "sale" of shop)"#);
    fails(&cluster.run("transaction -"), 2, "expected steps");
    assert_eq!(cluster.succeeds("get -k shop stock --raw"), r#"{"n":1}"#);
}

#[tokio::test]
async fn a_malformed_transaction_is_refused_with_its_cause() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    ask(&node, "PUT /v1/keyspaces/shop", &[], r#"{"conditional_only":true}"#).await;
    let body = |fields: &str| format!(r#"{{"steps":[{{"keyspace":"shop","key":"k",{fields}}}]}}"#);
    for (fields, cause) in [
        (r#""action":"get""#, "unknown variant"),
        (r#""action":"put","if_absnt":true"#, "if_absnt"),
        (r#""action":"read","payload":"x""#, "step 0: this action takes no payload"),
        (r#""action":"append""#, "needs events"),
        (r#""action":"update","add":{"n":"1"}"#, "numbers"),
        (r#""action":"put","payload":"","json":1"#, "either payload or json"),
    ] {
        let (status, text) = ask(&node, ROUTE, &[], &body(fields)).await;
        assert!(status == 400 && text.contains(cause), "{fields}: {status} {text}");
    }
    let once = ["Idempotency-Key: once"];
    assert_eq!(ask(&node, ROUTE, &once, &body(r#""action":"put","payload":"a""#)).await.0, 200);
    assert_eq!(
        refused(&node, ROUTE, &once, &body(r#""action":"put","payload":"b""#)).await.0 / 100,
        4
    );
    assert_eq!(client(&node).await.keyspace("shop").get("k").await.unwrap().unwrap().payload, "a");
}

#[tokio::test]
async fn a_list_of_the_present_cannot_go_on_in_the_past() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let list = "GET /v1/keyspaces/default/keys?at=1s&cursor=3";
    let (status, text) = ask(&node, list, &[], "").await;
    assert!(status == 400 && text.contains("begin a new list"), "{status} {text}");
}

#[tokio::test]
async fn queries_and_groups_catch_up_although_a_log_ends_with_locks() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create users --conditional-only -p 1");
    cluster.succeeds("keyspace create visits --conditional-only -p 1");
    let client = cluster.client().await;
    let users = client.keyspace("users");
    users.index("by-age").create("age").await.unwrap();
    users.put("ada", r#"{"age":36}"#).if_absent().await.unwrap();
    let query = async || users.index("by-age").query().timeout(DEADLINE).collect().await.unwrap();
    assert_eq!(query().await.len(), 1);
    let visit = client.transaction().step(users.check("ada").if_exists());
    visit.step(client.keyspace("visits").put("1", "ada")).await.unwrap();
    assert_eq!(query().await.len(), 1);

    // A consumer of Kafka commits the offset after the last event that it has got.
    let mut cursor = users.changes().await.unwrap().cursor();
    cursor.offsets.insert(0, 1);
    client.group("mail").reset("users", &cursor).await.unwrap();
    assert!(cluster.succeeds("groups describe mail").contains("at 1 of 3  0 events left"));
}

/// Makes transactions that each put two keys of `pairs`. Returns the time of each one's first event.
async fn put_pairs(client: &Client, count: usize) -> Vec<u64> {
    let pairs = client.keyspace("pairs");
    let put_pair = async |number: usize| {
        // They begin one after the other, so that some are in each phase at any moment.
        tokio::time::sleep(Duration::from_millis(2 * number as u64)).await;
        let puts = ["left", "right"].map(|side| pairs.put(format!("{number}/{side}"), ""));
        let transacted = client.transaction().steps(puts).timeout(Duration::from_mins(1)).await;
        let times = transacted.unwrap().steps.into_iter().map(|result| match result {
            StepResult::Written { stamp, .. } => stamp.time.physical_ms(),
            other => panic!("{other:?}"),
        });
        times.min().unwrap()
    };
    join_all((0..count).map(put_pair)).await
}

/// Restores `pairs` to this time, and returns the numbers of its pairs, which must be whole.
async fn restore_pairs(cluster: &Cluster, target: &str, at_ms: u64) -> Vec<usize> {
    let at = utc(at_ms);
    let name = format!("{target}-{at_ms}");
    cluster.succeeds(&format!("backup restore {target} -k pairs --as {name} --at {at}"));
    let restored = cluster.client().await.keyspace(name);
    let number =
        |key: &[u8]| str::from_utf8(key).unwrap().split('/').next().unwrap().parse().unwrap();
    let rows = restored.scan("").collect().await.unwrap();
    let mut numbers: Vec<usize> = rows.iter().map(|row| number(&row.key)).collect();
    numbers.sort_unstable();
    assert!(
        numbers.chunks(2).all(|it| it.len() == 2 && it[0] == it[1]),
        "{target}, {at}: {numbers:?}"
    );
    numbers.dedup();
    numbers
}

#[tokio::test]
async fn a_restore_to_any_moment_has_whole_transactions_with_or_without_their_statuses() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create pairs --conditional-only -p 8");
    let client = cluster.client().await;
    let times = put_pairs(&client, 40).await;
    cluster.succeeds("backup create whole");

    let (id, _) = client.keyspace_definition("_groups").await.unwrap().unwrap();
    let changes = client.keyspace("_groups").changes().from(Start::Earliest).follow(false);
    let mut changes = changes.await.unwrap();
    while changes.next().await.unwrap().is_some() {}
    for (partition, before) in changes.cursor().offsets.clone() {
        let step = KeyspaceStep::DeleteRecords { partition, before };
        client.step_keyspace("_groups", id, step).await.unwrap();
    }
    cluster.succeeds("backup create bare");

    for at_ms in [times[10], times[25] - 1] {
        let restored = restore_pairs(&cluster, "whole", at_ms).await;
        let mut due = (0..times.len()).filter(|number| times[*number] <= at_ms);
        assert!(
            due.all(|number| restored.contains(&number)),
            "{restored:?} of {times:?} at {at_ms}"
        );
        assert_eq!(restore_pairs(&cluster, "bare", at_ms).await, restored);
    }
}

#[tokio::test]
async fn the_past_of_a_restored_keyspace_has_whole_transactions_too() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create pairs --conditional-only -p 8");
    let client = cluster.client().await;
    let times = put_pairs(&client, 20).await;
    cluster.succeeds("backup create past");
    for at_ms in [times[5], times[12]] {
        let count = 2 * restore_pairs(&cluster, "past", at_ms).await.len();
        for keyspace in ["pairs".to_owned(), format!("past-{at_ms}")] {
            let rows = cluster.succeeds(&format!("scan -k {keyspace} --keys --at {}", utc(at_ms)));
            assert_eq!(rows.lines().count(), count, "{keyspace}: {rows}");
        }
        let export = cluster.succeeds(&format!("export -k pairs --at {}", utc(at_ms)));
        assert_eq!(export.lines().filter(|it| it.contains(r#""key":"#)).count(), count);
    }
}

#[tokio::test]
async fn an_export_that_may_lack_statuses_calls_no_keyspace_with_locks_complete() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = Founders::prepare(dir.path(), &free_ports::<3>()).start_all();
    let admin = client_of_founders(dir.path(), &nodes).await;
    // Conditional writes wait only for a majority, so one of three directories may lack some of `copied`.
    for (name, replication) in [("shop", 1), ("sales", 1), ("unlocked", 1), ("copied", 3)] {
        let settings = KeyspaceSettings {
            name: name.into(),
            replication,
            write_level: Level::All,
            partitions: 1,
            conditional_only: true,
            ..KeyspaceSettings::default()
        };
        admin.create_keyspace(settings).await.unwrap();
        admin.keyspace(name).put("first", "").if_absent().timeout(DEADLINE).await.unwrap();
    }
    let puts = ["shop", "sales"].map(|name| admin.keyspace(name).put("lamp", "sold"));
    admin.transaction().steps(puts).timeout(DEADLINE).await.unwrap();
    for mut node in nodes {
        node.terminate();
    }

    // One directory has all of a keyspace, but only a third of the statuses' replicas.
    let mut complete = Vec::new();
    for index in 0..3 {
        let mut export = Command::new(env!("CARGO_BIN_EXE_starling"));
        export.args(["storage", "export", "--json", "--data-dir", &index.to_string()]);
        let output = export.args(["-o", &format!("out-{index}")]).current_dir(dir.path()).output();
        let lines = String::from_utf8(output.unwrap().stdout).unwrap();
        let files = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        complete.extend(files.filter(|it| it["complete"] == true).map(|it| it["keyspace"].clone()));
    }
    assert_eq!(complete, ["unlocked"]);
}

/// The only segment of node 1's write-ahead log.
fn wal_segment(cluster: &Cluster) -> PathBuf {
    let entries = std::fs::read_dir(cluster.data_dir(1).join("storage/wal")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let mut segments: Vec<_> = paths.filter(|path| !path.ends_with("spare")).collect();
    assert_eq!(segments.len(), 1, "{segments:?}");
    segments.remove(0)
}

/// The key, value and revision of each event in the exports of `shop` and `sales`.
fn exported_events(cluster: &Cluster, dir: &str) -> Vec<String> {
    let read =
        |name| std::fs::read_to_string(cluster.dir.path().join(format!("{dir}/{name}.jsonl")));
    let text = read("shop").unwrap() + &read("sales").unwrap();
    let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let describe = |line: Value| {
        Some(format!("{} {} {}", line["key"].as_str()?, line["value"].as_str()?, line["revision"]))
    };
    lines.filter_map(describe).collect()
}

#[tokio::test]
async fn an_export_of_a_crashed_node_has_a_transaction_whole_once_it_is_decided() {
    const MARK: &[u8] = b"sold-";
    let mut cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create shop --conditional-only");
    cluster.succeeds("keyspace create sales --conditional-only");
    cluster.succeeds("put -k shop lamp offered --if-absent");
    let client = cluster.client().await;
    let sale = client.transaction().step(client.keyspace("shop").put("lamp", "sold-out"));
    let sale = sale.step(client.keyspace("sales").append("7").events(["sold-1", "sold-2"]));
    sale.timeout(DEADLINE).await.unwrap();
    let node = cluster.nodes.get_mut(&1).unwrap();
    signal(&node.child, Signal::KILL);
    exit_code(&mut node.child).await;

    // Cutting the write-ahead log at a value of the transaction gives the disk of an earlier crash.
    let segment = wal_segment(&cluster);
    let bytes = std::fs::read(&segment).unwrap();
    let marks = bytes.windows(MARK.len()).enumerate().filter(|(_, it)| *it == MARK);
    let ends: Vec<usize> = marks.map(|(offset, _)| offset).chain([bytes.len()]).collect();
    let whole = ["lamp offered 0", "lamp sold-out 1", "7 sold-1 0", "7 sold-2 1"];
    let mut decided = Vec::new();
    for &end in &ends {
        std::fs::write(&segment, &bytes[..end]).unwrap();
        let statuses = cluster.run("storage dump wal --data-dir 1 --prefix transaction/").stdout;
        let is_decided = String::from_utf8(statuses).unwrap().contains(r#""key":"transaction/"#);
        let output = cluster.run(&format!("storage export --data-dir 1 -o cut-{end}"));
        assert!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
        let expected = if is_decided { &whole[..] } else { &whole[..1] };
        assert_eq!(exported_events(&cluster, &format!("cut-{end}")), expected, "{end} of {ends:?}");
        decided.extend(is_decided.then_some(end));
    }
    assert!(1 < decided.len() && decided.len() < ends.len(), "{decided:?} of {ends:?}");

    let new = Cluster::start(&[]);
    let dir = cluster.dir.path().join(format!("cut-{}", decided[0]));
    new.succeeds(&format!("import --keep-stamps {}", dir.join("shop.jsonl").display()));
    assert_eq!(new.succeeds("get -k shop lamp --raw"), "sold-out");
    new.succeeds("append -k shop lamp offered --if-revision 1");
}
