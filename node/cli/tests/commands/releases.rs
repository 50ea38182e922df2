//! Versions, imports that keep stamps, and what the first release offered.

use super::*;

fn export(rows: &[&str]) -> String {
    let head = r#"{"starling_export":1,"keyspace":"shop","history":true,"settings":{"replication":1,"partitions":2,"history_versions_max":9,"conditional_only":true}}"#;
    format!("{head}\n{}\n{{\"starling_export_end\":{}}}\n", rows.join("\n"), rows.len())
}

#[test]
fn the_program_and_its_nodes_tell_their_release() {
    let node = SingleNode::start();
    let version = node.run(&["--version"]).succeeds();
    assert!(version.starts_with(concat!("starling ", env!("CARGO_PKG_VERSION"), " (commit ")));
    let status = node.run(&["status", "--wait-format", "6"]).succeeds();
    assert!(status.contains(&version.trim().replace("starling ", "release ")), "{status}");
    let waited = node.run(&["status", "--wait-format", "99", "--timeout", "300ms"]);
    waited.fails(11, &["an older release runs on node 1"]);

    let held = SingleNode::start_with(&["--set", "cluster.format_max=2"]);
    assert!(
        held.run(&["status"]).succeeds().contains("cluster.format_max holds it back on node 1")
    );
    assert_eq!(held.json(&["status"]).value()["nodes"][0]["release"]["format"], 2);
}

#[test]
fn a_cluster_with_an_even_placement_can_be_held_at_format_5() {
    let held = SingleNode::start_with(&["--set", "cluster.format_max=5"]);
    let status = held.run(&["status", "--wait-format", "5"]).succeeds();
    assert!(status.contains("cluster.format_max holds it back on node 1"), "{status}");
}

#[test]
fn an_import_keeps_stamps_request_ids_and_settings() {
    let node = SingleNode::start();
    let rows = [
        r#"{"key":"a","stamp":"1517363399650.0@1","value":"1","request":"00000000000000aa-1"}"#,
        r#"{"key":"a","stamp":"1517363399990.0@2","deleted":true,"request":"00000000000000aa-3"}"#,
        r#"{"key":"b","stamp":"1517363399700.0@1","value":"2","headers":[["h","v"]],"request":"00000000000000aa-2"}"#,
    ];
    node.file("shop.jsonl", export(&rows));
    let import = ["import", "--keep-stamps", "shop.jsonl"];
    assert_eq!(node.json(&import).value()["taken"], 3);
    let exported = node.run(&["export", "-k", "shop", "--history"]).succeeds();
    assert!(rows.iter().all(|row| exported.contains(row)), "{exported}");
    let settings = node.json(&["keyspace", "show", "shop"]).value();
    assert_eq!((&settings["partitions"], &settings["conditional_only"]), (&json!(2), &json!(true)));
    node.run(&["put", "-k", "shop", "b", "3", "--if-version", "1517363399700.0@1"]).succeeds();

    assert_eq!(node.json(&import).value()["was_complete"], true);
    assert_eq!(node.json(&["changes", "shop", "--hidden"]).values().len(), 4);
    node.file("other.jsonl", export(&rows[..1]));
    node.run(&["import", "--keep-stamps", "other.jsonl"]).fails(13, &["was written to"]);
    node.run(&["import", "--keep-stamps", "other.jsonl", "-k", "default"]).succeeds();
    assert_eq!(node.json(&["get", "a"]).value()["stamp"], "1517363399650.0@1");
}

#[test]
fn a_file_that_cannot_keep_its_stamps_changes_nothing() {
    let node = SingleNode::start();
    node.run(&["put", "so that", "the node knows the time"]).succeeds();
    let good = r#"{"key":"a","stamp":"1517363399650.0@1","value":"1"}"#;
    for (file, words) in [
        (export(&[good, r#"{"key":"b","value":"1"}"#]), "row 3 cannot keep its stamp: it has none"),
        (export(&[good, &good.replace("\"a\"", "\"b\"")]), "row 2 has the same one"),
        (export(&[&good.replace("1517", "9517")]), "the cluster's time"),
        (export(&[good]).replace("{\"starling_export_end\":1}\n", ""), "cut off"),
    ] {
        node.file("shop.jsonl", file);
        node.run(&["import", "--keep-stamps", "shop.jsonl"]).fails(13, &[words]);
        node.run(&["keyspace", "show", "shop"]).fails(10, &[]);
    }
    node.file("rows.jsonl", "{\"id\":1}\n");
    node.run(&["import", "--keep-stamps", "rows.jsonl"]).fails(2, &["not an export"]);
}

#[test]
fn rows_that_the_first_release_exported_with_keys_are_values_again() {
    let node = SingleNode::start();
    let rows = "{\"key\":\"a\",\"stamp\":\"1517363399650.0@1\",\"value\":{\"hex\":\"00ff\"}}\n";
    node.file("old.jsonl", rows);
    node.file("old.csv", "key,stamp,value\na,1517363399650.0@1,\"{\"\"hex\"\":\"\"00ff\"\"}\"\n");
    let ways: [&[&str]; 4] = [
        &["old.jsonl"],
        &["old.jsonl", "--key", "key"],
        &["old.jsonl", "--keep-stamps"],
        &["old.csv"],
    ];
    for (way, name) in ways.into_iter().zip(["k1", "k2", "k3", "k4"]) {
        node.run(&["keyspace", "create", name]).succeeds();
        node.run(&[&["import", "-k", name], way].concat()).succeeds();
        assert_eq!(node.run(&["get", "-k", name, "a", "--raw"]).stdout, b"\0\xff", "{way:?}");
    }
}

#[test]
fn flags_of_the_first_release_mean_what_they_meant() {
    let node = SingleNode::start();
    let stamps = ["a", "b"].map(|key| node.json(&["put", key, "1"]).value()["stamp"].clone());
    let keys = |flags: &[&str]| -> Vec<Value> {
        let changes = node.json(&[&["changes"], flags].concat()).values();
        changes.iter().map(|change| change["key"].clone()).collect()
    };
    assert_eq!(keys(&["--from-stamp", stamps[1].as_str().unwrap()]), ["b"]);
    assert_eq!(keys(&["--node", "1", "--from", "2"]), ["b"]);
    assert_eq!(keys(&["--node", "1", "--new"]), [""; 0]);
    node.run(&["changes", "--from", "2"]).fails(2, &["--node"]);
    assert_eq!(node.json(&["changes", "--summary"]).value(), json!({ "write": 2 }));
    assert_eq!(node.json(&["ring"]).value()["epoch"], 1);
    let shares = node.json(&["ring", "-r", "3"]).value();
    assert_eq!(shares["shares"], json!([{ "node": 1, "partitions": 1024 }]));
    assert_eq!(node.json(&["ring", "-r", "2", "a"]).value(), node.json(&["ring", "a"]).value());
}
