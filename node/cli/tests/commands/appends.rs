//! `starling append`, and histories and changes of appends.

use serde_json::{Value, json};

use crate::SingleNode;

#[test]
fn appends_are_written_under_conditions_and_read_from_a_version() {
    let node = SingleNode::start();
    node.run(&["keyspace", "create", "orders", "--conditional-only"]).succeeds();
    let run =
        |command: &str, rest: &[&str]| node.json(&[&[command, "-k", "orders"], rest].concat());
    let first = run("append", &["k", "placed", "-1", "--if-absent", "--header", "a=b"]).value();
    assert_eq!((&first["offsets"], &first["revision"]), (&json!([0, 1]), &json!(1)));
    let version = first["stamp"].as_str().unwrap();
    run("append", &["k", "twice", "--if-absent"]).fails(13, &["not as expected"]);
    run("append", &["k"]).fails(2, &["VALUE"]);
    run("append", &["k", "x", "--if-absent", "--if-revision", "1"]).fails(2, &["cannot be used"]);
    assert_eq!(run("history", &["k", "--after", version]).values(), [Value::Null; 0]);
    run("append", &["k", "paid", "--if-version", version]).value();
    let line =
        node.run(&["append", "-k", "orders", "k", "shipped", "--if-revision", "2"]).succeeds();
    assert!(line.contains("revision 3, 1 event in") && line.ends_with("from offset 3\n"), "{line}");

    let field = |events: Vec<Value>, name: &str| -> Value {
        events.iter().map(|event| event[name].clone()).collect()
    };
    let after = run("history", &["k", "--after", version]).values();
    assert_eq!(field(after, "payload"), json!(["paid", "shipped"]));
    let from = run("history", &["k", "--from-revision", "1"]).values();
    assert_eq!(field(from, "revision"), json!([1, 2, 3]));
    assert_eq!(field(run("changes", &[]).values(), "continued"), json!([true, null, null, null]));
    assert_eq!(run("get", &["k"]).value()["payload"], "shipped");
}
