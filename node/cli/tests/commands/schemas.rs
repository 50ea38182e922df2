//! `starling schema`, and what a schema means for writes, imports, exports and indexes.

use serde_json::{Value, json};

use crate::SingleNode;

fn order() -> Value {
    json!({
        "type": "object",
        "properties": {
            "id": { "type": "string", "description": "Its\nnumber \u{1b}[2J" },
            "total": { "type": "number", "minimum": 0 },
            "paid": { "type": "boolean" },
            "coupon": { "type": ["string", "null"] },
            "tags": { "type": "array", "items": { "type": "string" } },
        },
        "required": ["id", "total"],
    })
}

/// Runs a command whose arguments have no spaces.
fn run(node: &SingleNode, line: &str) -> crate::Done {
    node.run(&line.split(' ').collect::<Vec<_>>())
}

/// A node with the keyspace `orders`, and the file `order.json`.
fn start() -> SingleNode {
    let node = SingleNode::start();
    run(&node, "keyspace create orders --partitions 1 --conditional-only").succeeds();
    node.file("order.json", format!("\u{feff}{:#}", order()));
    node
}

#[test]
fn a_schema_is_inferred_checked_set_changed_and_removed() {
    let node = start();
    run(&node, r#"append -k orders a {"id":"a","total":-1}"#).succeeds();
    let inferred = run(&node, "schema infer orders").succeeds();
    node.run_with(&["schema", "check", "orders", "-"], inferred.as_bytes()).succeeds();
    run(&node, "schema check orders").fails(10, &["no schema"]);
    let checked = run(&node, "schema check orders order.json");
    assert!(checked.text().starts_with("a: "), "{}", checked.text());
    checked.fails(13, &["1 of 1 value"]);
    run(&node, "schema set orders order.json").fails(13, &["  a: ", "total", "--no-check"]);
    run(&node, "schema set orders").fails(2, &["--owner"]);
    node.run_with(&["schema", "set", "orders", "-"], b"{").fails(2, &["standard input"]);

    let set = "--json schema set orders order.json --no-check --owner Billing";
    let first = run(&node, set).value();
    assert_eq!((&first["version"], &first["changed"]), (&json!(1), &json!(true)));
    assert_eq!(run(&node, set).value()["changed"], false);
    let shown = run(&node, "schema show orders").succeeds();
    assert!(shown.contains("owner: Billing") && shown.contains("Its number \\u{1b}"), "{shown}");
    let keyspace = run(&node, "--json keyspace show orders").value();
    assert_eq!((&keyspace["owner"], &keyspace["schema_version"]), (&json!("Billing"), &json!(1)));

    let step = json!({ "action": "put", "keyspace": "orders", "key": "b", "json": { "id": "b" } });
    node.file("steps.json", json!({ "steps": [step] }).to_string());
    for write in [
        r#"put -k orders b {"id":"b"} --if-absent"#,
        r#"append -k orders b {"id":"b"}"#,
        "update -k orders a --add total=-1",
        "transaction steps.json",
    ] {
        run(&node, write).fails(13, &["schema", "total"]);
    }
    let index = run(&node, "index create -k orders i --field $.tags[*] --field totl --no-wait");
    assert!(!index.stderr.contains("no field '$.tags"), "{}", index.stderr);
    index.fails(0, &["the schema has no field 'totl'"]);

    let mut looser = order();
    looser["required"] = json!(["id"]);
    node.file("looser.json", looser.to_string());
    run(&node, "schema set orders looser.json").fails(13, &["total", "--break"]);
    run(&node, "schema set orders looser.json --break").succeeds();
    run(&node, "schema remove orders").fails(2, &["--break"]);
    run(&node, "schema remove orders --break").succeeds();
    run(&node, "append -k orders b anything").succeeds();
    let versions = run(&node, "--json schema versions orders").values();
    let marks: Value = versions.iter().map(|it| json!([it["forced"], it["removed"]])).collect();
    assert_eq!(marks, json!([[false, false], [true, false], [true, true]]));
    assert_eq!(run(&node, "--json schema show orders --version 1 --raw").value(), order());
    run(&node, "schema show orders --version 4").fails(10, &["version 4"]);
}

#[test]
fn imports_follow_the_schema_and_exports_carry_it() {
    let node = start();
    run(&node, "append -k orders old text").succeeds();
    run(&node, "schema set orders order.json --no-check --owner Billing").succeeds();
    let table =
        "id;total;paid;coupon;tags\n007;1,250;t;NA;[]\n008;1234,5;;;\n009;-1;;;\n010;1;;;a\n";
    node.file("orders.csv", table);
    let import = |options: &str| run(&node, &format!("import -k orders --key id {options}"));
    import("orders.csv").fails(13, &["decimal comma", "row 3: the value does not fit", "total"]);
    let report = import("--json --skip-bad --infer-types orders.csv").value();
    assert_eq!((&report["taken"], &report["skipped"]), (&json!(2), &json!(2)));
    let get = |key: &str| run(&node, &format!("get -k orders {key} --raw")).succeeds();
    assert_eq!(get("007"), r#"{"id":"007","total":1.250,"paid":true,"coupon":"NA","tags":[]}"#);
    assert_eq!(get("008"), r#"{"id":"008","total":1234.5,"coupon":null}"#);
    import("--type total=text orders.csv").fails(13, &["row 1: the value does not fit"]);

    // The value of `old` predates the schema, and comes back all the same.
    run(&node, "export -k orders -o orders.jsonl").succeeds();
    run(&node, "import -k copy --keep-stamps orders.jsonl").succeeds();
    let copy = run(&node, "--json schema show copy").value();
    assert_eq!((&copy["owner"], &copy["schema"]), (&json!("Billing"), &order()));
    assert_eq!(run(&node, "get -k copy old").succeeds(), "text\n");
}
