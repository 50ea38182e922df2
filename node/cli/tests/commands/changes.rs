//! Conditional writes, and the events of a keyspace and of a node.

use super::*;

#[test]
fn a_conditional_write_happens_only_over_what_it_expects() {
    let node = SingleNode::start();
    node.run(&["put", "order", "new", "--if-absent"]).succeeds();
    node.run(&["put", "order", "other", "--if-absent"]).fails(13, &["not as expected"]);
    let stamp = node.json(&["get", "order"]).value()["stamp"].as_str().unwrap().to_owned();
    node.run(&["put", "order", "paid", "--if-version", &stamp]).succeeds();
    node.run(&["put", "order", "paid", "--if-version", &stamp]).fails(13, &["newest version"]);
    node.run(&["del", "order", "--if-version", &stamp]).fails(13, &["newest version"]);
    assert_eq!(node.run(&["get", "order"]).succeeds().trim(), "paid");
    node.run(&["keyspace", "create", "stock", "--conditional-only"]).succeeds();
    node.run(&["put", "-k", "stock", "item", "1"]).fails(13, &["if_absent"]);
    node.run(&["put", "-k", "stock", "item", "1", "--if-absent"]).succeeds();
}

fn with_four_events() -> SingleNode {
    let node = SingleNode::start();
    for (key, value) in [("a", "1"), ("b", "2"), ("a", "3")] {
        node.run(&["put", key, value]).succeeds();
    }
    node.run(&["del", "a"]).succeeds();
    node
}

#[test]
fn the_events_of_a_keyspace_are_shown_once_and_in_order() {
    let node = with_four_events();
    let changes = node.json(&["changes"]).values();
    assert_eq!(
        fields(&changes[0]),
        [
            "partition",
            "offset",
            "key",
            "stamp",
            "action",
            "headers",
            "produced",
            "payload",
            "request",
            "late",
            "hidden",
            "again",
            "cursor"
        ]
    );
    let of = |key: &str| -> Vec<&Value> {
        changes.iter().filter(|change| change["key"] == json!(key)).collect()
    };
    let of_a: Vec<_> = of("a").iter().map(|it| (&it["offset"], &it["payload"])).collect();
    let wanted = [(0, "1"), (1, "3"), (2, "")].map(|(offset, value)| (json!(offset), json!(value)));
    assert!(of_a.into_iter().eq(wanted.iter().map(|(offset, value)| (offset, value))));
    assert_eq!(of("b").len(), 1);
    assert_eq!(changes.len(), 4);

    let places = |changes: &[Value]| -> BTreeSet<(u64, u64)> {
        let number = |field: &Value| field.as_u64().unwrap();
        changes.iter().map(|it| (number(&it["partition"]), number(&it["offset"]))).collect()
    };
    for (at, change) in changes.iter().enumerate() {
        let cursor = change["cursor"].as_str().unwrap();
        let rest = node.json(&["changes", "--from", cursor]).values();
        assert_eq!(places(&rest), places(&changes[at + 1..]));
    }
    let partition = changes[0]["partition"].to_string();
    let one = node.run(&["changes", "-k", "default", "--partition", &partition]).succeeds();
    assert!(one.starts_with(&format!("{partition}/0  ")), "{one}");
}

#[test]
fn events_are_chosen_by_filters_times_and_cursors() {
    let node = with_four_events();
    let shown = |arguments: &[&str]| {
        let done = node.run(&[&["changes"], arguments].concat());
        done.succeeds().lines().count()
    };
    assert_eq!(shown(&["default", "--prefix", "b"]), 1);
    assert_eq!(shown(&["--only", "delete"]), 1);
    assert_eq!(shown(&["-n", "2"]), 2);
    assert_eq!(shown(&["-f", "-n", "4"]), 4);
    assert_eq!(shown(&["--from", "latest"]), 0);
    assert_eq!(shown(&["--from", "1h", "--until", "0s"]), 4);
    assert_eq!(shown(&["--until", "1h"]), 0);
    let ids = node.run(&["changes", "--ids"]).succeeds();
    assert!(ids.lines().all(|line| line.split('\t').count() == 3), "{ids}");

    let is_subscribed = || node.json(&["status"]).value()["nodes"][0]["subscriptions"] != json!(0);
    let done = interrupt(node.command(&["changes", "-f"]), is_subscribed);
    let (before, stderr) = (done.text().lines().count(), done.stderr.clone());
    done.fails(130, &["to continue: ", "changes -f --from "]);
    node.run(&["put", "late", "4"]).succeeds();
    let cursor = stderr.trim().rsplit(' ').next().unwrap();
    assert_eq!(before + shown(&["--from", cursor]), 5);

    let snapshot = node.json(&["changes", "--from", "snapshot"]).values();
    let (end, rows) = snapshot.split_last().unwrap();
    let keys: BTreeSet<&str> = rows.iter().map(|it| it["key"].as_str().unwrap()).collect();
    assert_eq!((rows.len(), keys), (2, ["b", "late"].into()));
    let middle = snapshot[0]["cursor"].as_str().unwrap();
    assert_eq!(node.json(&["changes", "--from", middle]).values(), snapshot[1..]);
    node.run(&["put", "later", "5"]).succeeds();
    let rest = node.json(&["changes", "--from", middle]).values();
    assert_eq!(rest.last().unwrap()["key"], json!("later"));
    assert_eq!(shown(&["--from", end["cursor"].as_str().unwrap()]), 1);

    node.run(&["changes", "--from", "snapshot", "--until", "1h"]).fails(2, &["current values"]);
    node.run(&["changes", "--from", "1h", "--until", "2h"]).fails(2, &["earlier than"]);
    node.run(&["changes", "--from", "3@0000000000000000"]).fails(2, &["--node"]);
    node.run(&["changes", "--from", "newest"]).fails(2, &["earliest, latest"]);
    node.run(&["changes", "--partition", "16"]).fails(13, &["partitions 0 to 15"]);
    node.run(&["keyspace", "create", "orders"]).succeeds();
    node.run(&["changes", "orders", "--from", cursor]).fails(13, &["does not belong"]);
}

#[test]
fn the_change_log_of_a_node_is_shown_with_how_events_reached_it() {
    let node = SingleNode::start();
    for key in ["a", "b", "a"] {
        node.run(&["put", key, "value"]).succeeds();
    }
    let changes = node.json(&["changes", "--node", "1"]).values();
    assert_eq!(
        fields(&changes[0]),
        [
            "node",
            "sequence",
            "cursor",
            "keyspace",
            "key",
            "partition",
            "provenance",
            "previous",
            "again",
            "stamp",
            "action",
            "headers",
            "produced",
            "payload",
            "request"
        ]
    );
    let keys: Vec<_> = changes.iter().map(|change| &change["key"]).collect();
    assert_eq!(keys, ["a", "b", "a"]);
    assert_eq!(changes[0]["previous"], Value::Null);
    assert_eq!(changes[2]["previous"], changes[0]["stamp"]);
    let one = node.run(&["changes", "--node", "1", "--prefix", "b"]).succeeds();
    assert!(
        one.starts_with("node 1 #2 ") && one.ends_with("write  put default/b  value\n"),
        "{one}"
    );
    let cursor = changes[1]["cursor"].as_str().unwrap();
    assert_eq!(node.json(&["changes", "--node", "1", "--from", cursor]).values(), changes[2..]);
    let beyond = cursor.replacen('3', "99", 1);
    node.run(&["changes", "--node", "1", "--from", &beyond, "-f"])
        .fails(13, &["past the end of the change log, 4"]);
    let old = ["changes", "--node", "1", "--from", "3@0000000000000000"];
    let all = node.json(&old).values();
    assert_eq!(all[0]["gap"]["reason"], "another-log");
    assert_eq!(all[1..], changes);
    let run = |arguments: &[&str]| node.run(&[&["changes", "--node", "1"], arguments].concat());
    assert_eq!(run(&["-n", "2"]).succeeds().lines().count(), 2);
    assert_eq!(run(&["-f", "-n", "3"]).succeeds().lines().count(), 3);
    assert_eq!(run(&["--from", "latest"]).succeeds(), "");
    assert_eq!(run(&["--summary"]).succeeds().trim(), "3 by write");
    assert_eq!(run(&["--summary", "--json"]).value(), json!({ "write": 3 }));
    let ids = run(&["--ids"]).succeeds();
    assert!(ids.lines().all(|line| line.split('\t').count() == 3), "{ids}");
    node.run(&["changes", "--node", "9"])
        .fails(13, &["the cluster has no node 9", "starling status"]);
}

#[test]
fn a_group_goes_on_where_it_was() {
    let node = SingleNode::start();
    for key in ["a", "b", "c"] {
        node.run(&["put", key, "value"]).succeeds();
    }
    let consume = |count: &str| -> BTreeSet<String> {
        let done = node.json(&["changes", "--group", "billing", "-n", count]).values();
        done.iter().map(|change| change["key"].as_str().unwrap().to_owned()).collect()
    };
    let first = consume("2");
    let described = node.run(&["groups", "describe", "billing"]).succeeds();
    assert!(described.contains("expiring by age in 6days 23h"), "{described}");
    let then = consume("1");
    assert_eq!((first.len(), first.union(&then).count()), (2, 3));
    assert_eq!(node.run(&["groups", "list"]).succeeds().trim(), "billing");
    let left = || {
        let partitions = node.json(&["groups", "describe", "billing"]).values();
        partitions.iter().map(|partition| partition["lag"].as_u64().unwrap()).sum::<u64>()
    };
    assert_eq!(left(), 0);
    node.run(&["groups", "reset", "billing", "--to", "earliest"]).succeeds();
    assert_eq!(left(), 3);
    node.run(&["groups", "delete", "billing"]).succeeds();
    node.run(&["groups", "delete", "billing"]).fails(13, &["no such group"]);
    node.run(&["groups", "describe", "billing"]).fails(10, &["no consumer group"]);
    assert_eq!(node.run(&["groups", "list"]).succeeds(), "");
}

#[test]
fn a_group_that_reads_envelopes_is_described_and_reset() {
    let node = SingleNode::start();
    node.run(&["put", "key", "value"]).succeeds();
    node.run(&["groups", "reset", "sink", "-k", "default.debezium", "--to", "latest"]).succeeds();
    node.run(&["groups", "reset", "sink", "--to", "earliest"]).succeeds();
    let partitions = node.json(&["groups", "describe", "sink"]).values();
    assert!(partitions.iter().all(|it| it["keyspace"] == "default.debezium"));
    assert_eq!(partitions.iter().map(|it| it["lag"].as_u64().unwrap()).sum::<u64>(), 1);
}

#[test]
fn a_snapshot_goes_on_after_the_value_of_its_cursor() {
    let node = SingleNode::start();
    let keys = ["a", "b", "c", "d"];
    for key in keys {
        node.run(&["put", key, "value"]).succeeds();
    }
    let (mut from, mut read) = ("snapshot".to_owned(), BTreeSet::new());
    for _ in keys {
        let row = node.json(&["changes", "--from", &from, "-n", "1"]).values().remove(0);
        row["cursor"].as_str().unwrap().clone_into(&mut from);
        read.insert(row["key"].as_str().unwrap().to_owned());
    }
    assert!(read.iter().eq(keys));
}

#[test]
fn ordered_events_come_as_they_were_written() {
    let node = SingleNode::start();
    let written = ["a", "b", "c", "d", "a", "e", "b", "f"];
    for key in written {
        node.run(&["put", key, "value"]).succeeds();
    }
    let ordered = |more: &[&str]| node.json(&[&["changes", "--ordered"], more].concat()).values();
    let keys = |changes: &[Value]| changes.iter().map(|it| it["key"].clone()).collect::<Vec<_>>();
    assert_eq!(keys(&ordered(&[])), written);
    let first = ordered(&["-f", "-n", "5", "--from", "1h"]);
    assert_eq!(keys(&first), written[..5]);
    let cursor = first[4]["cursor"].as_str().unwrap();
    assert_eq!(keys(&ordered(&["-f", "-n", "3", "--from", cursor])), written[5..]);
}

#[test]
fn a_cursor_does_not_pass_what_until_left_out() {
    let node = SingleNode::start();
    let put = |key| node.json(&["put", key, "value"]).value()["stamp"].clone();
    let stamps = ["a", "b", "c", "a", "b", "c"].map(put);
    let first = node.json(&["changes", "--until", stamps[2].as_str().unwrap()]).values();
    let rest = node.json(&["changes", "--from", first[2]["cursor"].as_str().unwrap()]).values();
    assert_eq!((first.len(), rest.len()), (3, 3));
}
