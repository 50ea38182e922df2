//! Imports and exports of the command line, and the library's import that keeps stamps.

use std::fs;

use serde_json::{Value, json};
use starling_client::{Row, Start, Version};
use starling_clock::{HybridTime, NodeId, Stamp};

use crate::harness::cluster::{Cluster, fails};
use crate::harness::until;

/// Afterwards old versions are dropped, and those that still waited would enter the log out of order.
#[tokio::test]
async fn an_import_ends_only_once_its_events_are_in_the_log() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 3");
    cluster.succeeds("keyspace create old -p 1 --history-versions 1");
    cluster.succeeds("put sample value");
    let client = cluster.client().await;
    let sample = client.keyspace("default").get("sample").await.unwrap().unwrap();
    let mut import = client.import("old", 1).await.unwrap();
    // Behind this write all events are late, and a cut takes few of those.
    cluster.succeeds("put -k old new value");
    cluster.succeeds("changes old");
    let row = |ms| {
        let stamp = Stamp::new(HybridTime::new(ms, 0), NodeId(9));
        let version =
            Version { stamp, request: starling_client::RequestId::default(), ..sample.clone() };
        Row { key: format!("k{}", ms % 1000).into(), version }
    };
    import.write((1..=10_000).map(row)).await.unwrap();
    import.finish().await.unwrap();
    let ends = client.keyspace("old").changes().from(Start::Latest).await.unwrap().cursor();
    assert_eq!(ends.offsets.values().sum::<u64>(), 10_001);
}

#[test]
fn files_keep_their_meaning() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 3");
    records_keep_their_partitions_and_their_order(&cluster);
    an_event_store_gets_revisions_once(&cluster);
    a_folder_is_read_in_order_and_continued(&cluster);
    exports_of_one_keyspace_are_imported_together(&cluster);
    exported_text_is_no_formula(&cluster);
}

fn write(cluster: &Cluster, name: &str, text: &str) {
    let path = cluster.dir.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn values(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn records_keep_their_partitions_and_their_order(cluster: &Cluster) {
    cluster.succeeds("keyspace create steps --topic -p 3");
    let record = |at: u32| {
        let (partition, offset, payload) = (at % 3, at / 3, at.to_string());
        json!({ "topic": "t", "partition": partition, "offset": offset, "key": null, "payload": payload })
            .to_string()
    };
    write(cluster, "dump", &(0..90).map(record).collect::<Vec<_>>().join("\n"));
    write(cluster, "empty", "");
    cluster.succeeds("import -k steps empty dump");
    let changes = values(&cluster.succeeds("--json changes steps"));
    for partition in 0..3_u32 {
        let own = changes.iter().filter(|it| it["partition"] == partition && it["again"] != true);
        let got: Vec<u32> = own.filter_map(|it| it["payload"].as_str()?.parse().ok()).collect();
        assert_eq!(got, (partition..90).step_by(3).collect::<Vec<_>>());
    }
    write(cluster, "other", &record(0).replace("\"t\"", "\"u\""));
    fails(&cluster.run("import -k steps other dump"), 13, "dump: row 1 is of another topic");
}

fn an_event_store_gets_revisions_once(cluster: &Cluster) {
    cluster.succeeds("keyspace create orders --conditional-only");
    let events = [
        r#"{"key":"o1","stamp":"1517363399650.0@1","value":"placed"}"#,
        r#"{"key":"o1","stamp":"1517363399651.0@1","value":"paid"}"#,
        r#"{"key":"o1","stamp":"1517363399652.0@1","deleted":true,"headers":[["by","ann"]]}"#,
    ];
    write(cluster, "events.jsonl", &events.join("\n"));
    for _ in 0..2 {
        cluster.succeeds("import -k orders --resume 00000000000000aa-1-9 events.jsonl");
    }
    let history = values(&cluster.succeeds("--json history -k orders o1"));
    let revisions: Vec<_> = history.iter().map(|event| event["revision"].as_u64()).collect();
    assert_eq!(revisions, [Some(0), Some(1), Some(2)]);
    assert_eq!(history[2]["headers"], json!([["by", "ann"]]));
}

fn a_folder_is_read_in_order_and_continued(cluster: &Cluster) {
    cluster.succeeds("keyspace create shop --key-separator |");
    write(cluster, "table/manifest-summary.json", "{}");
    write(cluster, "table/data/part-2.csv", "PK,SK,n\nUSER#1,a,1\nUSER#1,b,1\n");
    write(cluster, "table/data/part-10.csv", "n;SK;PK\n2;a;USER#1\n3\n");
    let import = "import -k shop --key PK --key SK table --receipts";
    fails(&cluster.run(&format!("{import} table/receipts")), 2, "choose another");
    let stopped = cluster.run(&format!("{import} receipts"));
    fails(&stopped, 13, "table/data/part-10.csv: row 2 is not CSV");
    fails(&stopped, 13, "left out: manifest-summary.json");

    write(cluster, "table/data/part-10.csv", "n;SK;PK\n2;a;USER#1\n3;a;USER#1\n");
    let said = String::from_utf8(stopped.stderr).unwrap();
    let place = said.split_once("--resume ").unwrap().1.lines().next().unwrap();
    cluster.succeeds(&format!("{import} receipts --resume {place}"));
    let history = values(&cluster.succeeds("--json history -k shop USER#1|a"));
    let number = |event: &Value| values(event["payload"].as_str().unwrap())[0]["n"].clone();
    assert_eq!(history.iter().map(number).collect::<Vec<_>>(), ["1", "2", "3"]);
    let receipts = values(&fs::read_to_string(cluster.dir.path().join("receipts")).unwrap());
    assert_eq!(receipts.len(), 4);
    assert_eq!(receipts[3]["file"], "table/data/part-10.csv");
    assert_eq!(receipts[3]["row"], 2);
}

fn exports_of_one_keyspace_are_imported_together(cluster: &Cluster) {
    cluster.succeeds("export -k shop --prefix USER#1|a -o a.jsonl");
    cluster.succeeds("export -k shop --prefix USER#1|b -o b.jsonl.gz");
    cluster.succeeds("export -k orders -o orders.jsonl");
    fails(&cluster.run("import a.jsonl orders.jsonl"), 2, "each keyspace by itself");
    fails(&cluster.run("import a.jsonl ./a.jsonl"), 2, "twice");
    let said = cluster.succeeds("import --keep-stamps -k both a.jsonl b.jsonl.gz");
    assert!(said.starts_with("2 events written"), "{said}");
}

fn exported_text_is_no_formula(cluster: &Cluster) {
    cluster.succeeds(r#"put k {"=a":"=1+1","b":-5,"c":"@ann"}"#);
    let done = cluster.run("export --format csv");
    assert_eq!(done.stdout, b"'=a,b,c\n'=1+1,-5,@ann\n");
    assert!(String::from_utf8_lossy(&done.stderr).contains("2 cells got an apostrophe"));
    assert_eq!(cluster.succeeds("export --format csv --verbatim"), "=a,b,c\n=1+1,-5,@ann\n");
}

#[tokio::test]
async fn revisions_survive_an_import_and_a_reader_learns_of_an_expiry() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 5");
    cluster.succeeds("keyspace create seats -p 1 --conditional-only");
    cluster.succeeds("append -k seats 12A free offered");
    cluster.succeeds("append -k seats 12A reserved --ttl 1ms");
    let client = cluster.client().await;
    let from = async |keyspace: &str, revision| {
        let mut pages = client.keyspace(keyspace).history("12A").from_revision(revision).pages();
        let events = pages.next_with_info().await.unwrap().unwrap_or_default();
        events.iter().map(|(_, it)| (it.revision.unwrap(), it.is_expiry)).collect::<Vec<_>>()
    };
    until(async || from("seats", 2).await == [(2, false), (2, true)]).await;
    assert_eq!(from("seats", 3).await, [(2, true)]);
    assert_eq!(from("seats", 4).await, []);
    cluster.succeeds("append -k seats 12A sold --if-absent");
    assert_eq!(from("seats", 3).await, [(2, true), (3, false)]);

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("seats.jsonl");
    cluster.succeeds(&format!("export -k seats --history -o {}", file.display()));
    cluster.succeeds(&format!("import -k moved --keep-stamps {}", file.display()));
    fails(&cluster.run("append -k moved 12A boarded --if-revision 2"), 13, "not as expected");
    cluster.succeeds("append -k moved 12A boarded --if-revision 3");
    let revisions: Vec<u64> = from("moved", 1).await.iter().map(|it| it.0).collect();
    assert_eq!(revisions, [1, 2, 2, 3, 4]);

    cluster.succeeds("keyspace create plain -p 1");
    cluster.succeeds(&format!("import -k plain --keep-stamps {}", file.display()));
    let (_, info) = client.keyspace("plain").get("12A").send_with_info().await.unwrap().unwrap();
    assert_eq!(info.revision, None);
}
