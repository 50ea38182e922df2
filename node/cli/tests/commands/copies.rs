//! Imports, exports and backups.

use super::*;

#[test]
fn rows_are_imported_and_exported_as_they_are() {
    let node = SingleNode::start();
    // White space, and numbers that a parser would round or write differently.
    let lines = [
        r#"{"id":"a","n":1.10,"big":12345678901234567890123}"#,
        r#"{"id": "b", "text": "caf\u00e9", "n": 1e2}"#,
        r#"{"id":7,"nested":{"x":[1,2]}}"#,
    ];
    node.file("rows.jsonl", lines.join("\n"));
    let said = node.json(&["import", "--key", "id", "rows.jsonl"]).value();
    assert_eq!(
        fields(&said),
        ["taken", "superseded", "repeated", "failed", "skipped", "first_skipped", "elapsed_ms"]
    );
    assert_eq!(
        (&said["taken"], &said["failed"], &said["skipped"]),
        (&json!(3), &json!(0), &json!(0))
    );
    assert_eq!(node.run(&["get", "7", "--raw"]).succeeds(), lines[2]);

    // Back into another keyspace, byte for byte.
    node.run(&["export", "-o", "out.jsonl"]).succeeds();
    node.run(&["keyspace", "create", "copy"]).succeeds();
    node.run(&["import", "-k", "copy", "out.jsonl"]).succeeds();
    for (key, line) in ["a", "b", "7"].into_iter().zip(lines) {
        assert_eq!(node.run(&["get", "-k", "copy", key, "--raw"]).succeeds(), line);
    }
    assert_eq!(node.names(), ["data", "out.jsonl", "rows.jsonl"], "nothing is left beside them");
}

/// The lines of an export without the first and the last, sorted.
fn events(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    assert!(lines.remove(0).starts_with("{\"starling_export\":1,"), "{text}");
    assert_eq!(lines.pop(), Some(&*format!("{{\"starling_export_end\":{}}}", lines.len())));
    lines.sort_unstable();
    lines
}

#[test]
fn a_backup_brings_back_every_key_and_value() {
    let node = SingleNode::start();
    node.run(&["keyspace", "create", "shop"]).succeeds();
    let large = vec![0x1b; 3_000_000];
    let values: &[(&str, &[u8])] = &[
        ("hello", b"world"),
        ("--cart", b"{\"items\":3}"),
        ("key", b"{ \"key\" : 1.0,\n \"key\": 1e400 }"),
        ("account", b"12345678901234567890123"),
        ("photo", b"\xff\x00\xfe"),
        ("empty", b""),
        ("lines", b"a\r\nb\n"),
        ("caf\u{e9} \"\t", b"\"quoted\""),
        ("large", &large),
    ];
    for (key, value) in values {
        node.run_with(&["put", "-k", "shop", "--", key], value).succeeds();
    }
    node.run(&["put", "-k", "shop", "gone", "value"]).succeeds();
    node.run(&["del", "-k", "shop", "gone"]).succeeds();
    let said = node.run(&["export", "-k", "shop", "-o", "shop.jsonl"]).succeeds();
    assert_eq!(said, "9 rows written to shop.jsonl\n");
    let text = fs::read_to_string(node.dir.path().join("shop.jsonl")).unwrap();
    assert_eq!(events(&text).len(), 9);
    for way in [&["export", "-k", "shop", "--with-keys"][..], &["export", "-k", "shop", "-o", "-"]]
    {
        assert_eq!(events(&node.run(way).succeeds()), events(&text));
    }

    // An import goes to the exported keyspace, or with -k to another one, also through a pipe.
    let has_all = |keyspace: &str| {
        for (key, value) in values {
            let got = node.run(&["get", "-k", keyspace, "--raw", "--", key]).stdout;
            assert!(got == *value, "{keyspace}: {key}");
        }
        assert_eq!(node.run(&["scan", "-k", keyspace, "--keys"]).succeeds().lines().count(), 9);
    };
    node.run(&["put", "-k", "shop", "hello", "spoilt"]).succeeds();
    node.run(&["import", "shop.jsonl"]).succeeds();
    has_all("shop");
    for (keyspace, flags) in
        [("plain", &["-"][..]), ("needless", &["--key", "key", "--skip-bad", "-"])]
    {
        node.run(&["keyspace", "create", keyspace]).succeeds();
        let import = [&["import", "-k", keyspace], flags].concat();
        node.run_with(&import, text.as_bytes()).succeeds();
        has_all(keyspace);
    }

    // An incomplete export is reported.
    node.file("cut.jsonl", &text[..text.len() - 40]);
    node.run(&["import", "cut.jsonl", "--skip-bad"]).fails(13, &["the export is cut off"]);
    node.file("newer.jsonl", text.replace("starling_export\":1", "starling_export\":2"));
    node.run(&["import", "newer.jsonl"]).fails(2, &["format 2", "newer release"]);
    node.file("lost.jsonl", text.replace("\"shop\"", "\"nowhere\""));
    node.run(&["import", "lost.jsonl"]).fails(10, &["no such keyspace: 'nowhere'"]);
}

#[test]
fn a_backup_with_history_brings_back_every_event_in_order() {
    let node = SingleNode::start();
    for value in 0..20 {
        node.run(&["put", "cart", &format!("{value}")]).succeeds();
    }
    node.run(&["del", "cart"]).succeeds();
    node.run(&["put", "other", "{}"]).succeeds();
    node.run(&["put", "cart", "new"]).succeeds();
    node.run(&["del", "gone"]).succeeds();
    let said = node.run(&["export", "--history", "-o", "all.jsonl"]).succeeds();
    assert_eq!(said, "24 rows written to all.jsonl\n");
    node.run(&["keyspace", "create", "copy"]).succeeds();
    node.run(&["import", "-k", "copy", "all.jsonl", "--receipts", "receipts"]).succeeds();
    let history = |keyspace: &str, key: &str| -> Vec<(Value, Value)> {
        let events = node.json(&["history", "-k", keyspace, key]).values().into_iter();
        events.map(|event| (event["action"].clone(), event["payload"].clone())).collect()
    };
    for key in ["cart", "other", "gone"] {
        assert_eq!(history("copy", key), history("default", key), "{key}");
    }
    let receipts = fs::read_to_string(node.dir.path().join("receipts")).unwrap();
    let first = node.json(&["history", "other"]).value()["stamp"].clone();
    let receipts = receipts.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let other = receipts.into_iter().find(|receipt| receipt["key"] == "other").unwrap();
    assert_eq!(other["exported_stamp"], first);
}

#[test]
fn headers_are_shown_and_survive_a_backup() {
    let node = SingleNode::start();
    let header = |text| ["--header", text];
    let headers = [header("content-type=text/csv"), header("a=b=c"), header("a=")].concat();
    node.run(&[&["put", "key", "1,2"][..], &headers].concat()).succeeds();
    let shown = json!([["content-type", "text/csv"], ["a", "b=c"], ["a", ""]]);
    for command in [&["get", "key"][..], &["history", "key"], &["scan"], &["changes"]] {
        assert_eq!(node.json(command).value()["headers"], shown, "{command:?}");
    }
    for bad in ["content-type", "=x"] {
        node.run(&["put", "key", "1", "--header", bad])
            .fails(2, &["content-type=application/json"]);
    }

    // The producer's time too, and headers that no command line can have.
    let event = r#"{"key":"key","value":"x","headers":[["n",null],["b",{"base64":"/w=="}]],"produced":"2018-01-31T01:49:59.600Z"}"#;
    let head = r#"{"starling_export":1,"keyspace":"default"}"#;
    node.file("in.jsonl", format!("{head}\n{event}\n{{\"starling_export_end\":1}}\n"));
    node.run(&["import", "in.jsonl"]).succeeds();
    let read = node.json(&["get", "key"]).value();
    assert_eq!(read["headers"], json!([["n", null], ["b", { "base64": "/w==" }]]));
    assert_eq!(read["produced"], "2018-01-31T01:49:59.600Z");
    let exported = node.run(&["export"]).succeeds();
    let (_, attributes) = event.split_once(r#","headers""#).unwrap();
    let attributes = format!("{},\"request\":", attributes.strip_suffix('}').unwrap());
    assert!(exported.contains(&attributes), "{exported}");
}

/// Runs the command that an interrupted one has printed for continuing.
pub(super) fn go_on(node: &SingleNode, stderr: &str) -> Done {
    let line = stderr.lines().find(|line| line.contains(" --resume")).unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).current_dir(node.dir.path()).stdin(Stdio::null());
    shell.env("STARLING_CONNECT", &node.address).env("STARLING_TLS", "data/tls");
    Done::of(shell.output().unwrap())
}

#[test]
fn an_interrupted_import_goes_on_where_it_was() {
    let node = SingleNode::start();
    let row = |at: u64| format!("{{\"id\":{},\"n\":{at}}}\n", at % 50);
    node.file("the rows.jsonl", (0..4000).map(row).collect::<String>());
    let import = ["import", "--key", "id", "-d", "interval", "--rate", "200", "the rows.jsonl"];
    let written = || node.run(&["changes", "--node", "1", "--ids"]).succeeds().lines().count();
    let done = interrupt(node.command(&import), || written() > 0);
    let before = written();
    assert!((1..4000).contains(&before), "{before}");
    let stderr = done.stderr.clone();
    done.fails(130, &["interrupted; to continue at row ", "--resume ", "'the rows.jsonl'"]);
    go_on(&node, &stderr.replace("--rate 200", "--rate 100000")).succeeds();
    for first in [0, 49] {
        let events = node.json(&["history", &first.to_string()]).values();
        let payloads = events.iter().map(|event| event["payload"].as_str().unwrap());
        let wanted = (0..80).map(|at| row(at * 50 + first).trim().to_owned());
        assert!(payloads.eq(wanted), "each row is one event, in order: {events:?}");
    }
}

#[test]
fn an_interrupted_export_goes_on_where_it_was() {
    let node = SingleNode::start();
    let rows: Vec<String> = (0..3000).map(|at| format!("{{\"id\":{at}}}\n")).collect();
    node.file("rows.jsonl", rows.concat());
    node.run(&["import", "--key", "id", "-d", "interval", "rows.jsonl"]).succeeds();
    node.run(&["put", "7", "again"]).succeeds();
    for flags in [&[][..], &["--history"]] {
        let export = [&["export", "-o", "whole.jsonl"], flags].concat();
        node.run(&export).succeeds();
        let whole = fs::read_to_string(node.dir.path().join("whole.jsonl")).unwrap();
        // As after a crash: in the middle of a line.
        let first_event = whole.find('\n').unwrap() + 20;
        for at in [whole.len() / 2, whole.len() / 3, 80, first_event, whole.len() - 1] {
            node.file("out.jsonl.partial", &whole[..at]);
            let again = [&["export", "-o", "out.jsonl", "--resume"], flags].concat();
            node.run(&again).succeeds();
            let text = fs::read_to_string(node.dir.path().join("out.jsonl")).unwrap();
            assert!(text == whole, "{flags:?} {at}");
        }
    }
    node.file("out.jsonl.partial", "{\"starling_export\":1,\"keyspace\":\"other\"}\n");
    node.run(&["export", "-o", "out.jsonl", "--resume"]).fails(2, &["a different export"]);
    node.run(&["export", "-o", "new.jsonl", "--resume"]).fails(1, &["new.jsonl.partial"]);

    // Interrupt it, unless it finishes too early.
    let [partial, long] =
        ["long.jsonl.partial", "long.jsonl"].map(|name| node.dir.path().join(name));
    let export = node.command(&["export", "--history", "-o", "long.jsonl"]);
    let done = interrupt(export, || partial.exists() || long.exists());
    if done.code == Some(130) && done.stderr.contains("Go on with") {
        go_on(&node, &done.stderr).succeeds();
    } else if done.code != Some(0) {
        node.run(&["export", "--history", "-o", "long.jsonl"]).succeeds();
    }
    let whole = fs::read_to_string(node.dir.path().join("whole.jsonl")).unwrap();
    assert!(fs::read_to_string(&long).unwrap() == whole);
}

#[test]
fn tables_are_imported_and_exported() {
    let node = SingleNode::start();
    node.file("rows.csv", "airport,cost\n\"A, B\",12\nC,\n");
    let import = ["import", "--key", "airport", "rows.csv", "--receipts", "receipts"];
    assert!(node.run(&import).succeeds().starts_with("2 rows written"));
    assert_eq!(node.run(&["get", "A, B", "--raw"]).succeeds(), r#"{"airport":"A, B","cost":"12"}"#);
    let receipts = fs::read_to_string(node.dir.path().join("receipts")).unwrap();
    let receipts: Vec<Value> =
        receipts.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(receipts.len(), 2);
    assert!(receipts.iter().all(|receipt| fields(receipt) == ["row", "key", "stamp"]));

    node.run(&["export", "--output", "out.csv"]).succeeds();
    let text = fs::read_to_string(node.dir.path().join("out.csv")).unwrap();
    let mut lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.remove(0), "airport,cost");
    lines.sort_unstable();
    assert_eq!(lines, ["\"A, B\",12", "C,"]);

    // A row with a field that the header lacks is reported, and no partial file stays.
    node.run(&["put", "D", r#"{"airport":"D","cost":"1","gate":"2"}"#]).succeeds();
    let before = node.names();
    node.run(&["export", "--output", "other.csv"]).fails(2, &["--format jsonl"]);
    assert_eq!(node.names(), before);
    assert_eq!(fs::read_to_string(node.dir.path().join("out.csv")).unwrap(), text);
}

#[test]
fn other_values_are_exported_with_their_keys_and_devices_are_left_in_place() {
    let node = SingleNode::start();
    node.run(&["put", "k", "plain"]).succeeds();
    assert_eq!(node.run(&["export", "--format", "csv"]).succeeds(), "key,value\nk,plain\n");
    let text = node.run(&["export", "--format", "csv", "--with-keys"]).succeeds();
    assert!(text.starts_with("key,stamp,value\nk,"), "{text}");
    node.run(&["export", "--format", "csv", "--history"]).fails(2, &["--format jsonl"]);
    // A link to a device must not be replaced by a file.
    std::os::unix::fs::symlink("/dev/null", node.dir.path().join("link")).unwrap();
    assert_eq!(node.run(&["export", "-o", "link"]).succeeds(), "1 row written to link\n");
    assert!(!fs::metadata(node.dir.path().join("link")).unwrap().is_file());
    node.run(&["export", "-o", "no/such/folder"]).fails(1, &["no/such/folder", "No such file"]);
}

#[test]
fn bad_rows_stop_an_import_or_are_left_out() {
    let node = SingleNode::start();
    let long = format!("{{\"id\":\"{}\"}}", "k".repeat(4097));
    let text = ["{\"id\":1}", "{\"id\":", "{}", "{\"id\":\"\"}", &long, "{\"id\":2}"].join("\n");
    node.file("rows.jsonl", &text);
    let done = node.run(&["import", "--key", "id", "rows.jsonl"]);
    assert!(done.text().starts_with("1 row written in "), "{}", done.text());
    done.fails(13, &["row 2 is not a JSON value", "at byte"]);
    let said = node.json(&["import", "--key", "id", "--skip-bad", "rows.jsonl"]).value();
    assert_eq!((&said["taken"], &said["skipped"]), (&json!(2), &json!(4)));
    assert!(said["first_skipped"].as_str().unwrap().starts_with("row 2 is not"), "{said}");
    let done = node.run(&["import", "--key", "nope", "--skip-bad", "rows.jsonl"]);
    assert!(done.text().contains("0 rows written"), "{}", done.text());
    done.fails(13, &["no row could be imported", "no field 'nope'"]);

    for (name, contents) in [("empty.jsonl", ""), ("empty.csv", ""), ("header.csv", "id,n\n")] {
        node.file(name, contents);
        let said = node.run(&["import", "--key", "id", name]).succeeds();
        assert!(said.starts_with("0 rows written"), "{name}: {said}");
    }
    node.file("short.csv", "id,n\n1,2\n3\n");
    node.run(&["import", "--key", "id", "short.csv"]).fails(13, &["row 2", "1 fields"]);
    node.file("twice.csv", "id,n,n\n1,2,3\n");
    node.run(&["import", "--key", "id", "twice.csv"]).fails(13, &["names 'n' twice"]);
    node.file("latin.csv", b"id,n\n1,caf\xe9\n2,x\n");
    node.run(&["import", "--key", "id", "latin.csv"]).fails(13, &["row 1 is not UTF-8", "iconv"]);
    let said = node.json(&["import", "--key", "id", "latin.csv", "--skip-bad"]).value();
    assert_eq!((&said["taken"], &said["skipped"]), (&json!(1), &json!(1)));
    fs::create_dir(node.dir.path().join("none")).unwrap();
    node.run(&["import", "--key", "id", "none"]).fails(2, &["directory", "no file"]);
    node.run(&["import", "--key", "id", "--format", "csv", "none"]).fails(2, &["directory"]);
    let long = ["import", "--key", "id", "rows.jsonl", "--row-size-max", "20", "--skip-bad"];
    node.run(&long).fails(13, &["row 5 is longer than 20 bytes", "--row-size-max"]);
}

#[test]
fn an_import_that_fails_stops_and_says_how_far_it_came() {
    let node = SingleNode::start_with(&["--set", "limits.payload_size_max=100"]);
    let row = |at: u32| format!("{{\"id\":\"k\",\"n\":{at}}}\n");
    let over = format!("{{\"id\":\"k\",\"n\":\"{}\"}}\n", "x".repeat(200));
    node.file("rows.jsonl", [row(1), row(2), over, row(4), row(5)].concat());
    let import = ["import", "--key", "id", "rows.jsonl"];
    let done = node.run(&import);
    assert!(done.text().starts_with("2 rows written in "), "{}", done.text());
    done.fails(13, &["1 of 3 rows were not written", "row 3: ", "limits.payload_size_max"]);
    assert_eq!(node.run(&["get", "k", "--raw"]).succeeds(), row(2).trim());
    let done = node.run(&[&import[..], &["--keep-going"]].concat());
    assert!(done.text().starts_with("4 rows written in "), "{}", done.text());
    done.fails(13, &["1 of 5 rows"]);
    assert_eq!(node.run(&["get", "k", "--raw"]).succeeds(), row(5).trim());

    // The imported file itself is not overwritten, and invalid numbers are refused.
    let rows = fs::read(node.dir.path().join("rows.jsonl")).unwrap();
    node.run(&[&import[..], &["--receipts", "rows.jsonl"]].concat()).fails(2, &["choose another"]);
    assert_eq!(fs::read(node.dir.path().join("rows.jsonl")).unwrap(), rows);
    for flags in [
        ["--rate", "4294967295"],
        ["--rate", "0"],
        ["--concurrency", "0"],
        ["--row-size-max", "0"],
        ["--row-size-max", "4294967295"],
    ] {
        node.run(&[&import[..], &flags].concat()).fails(2, &[flags[0]]);
    }
    let fastest = ["import", "--key", "n", "rows.jsonl", "--rate", "1000000", "--keep-going"];
    node.run(&fastest).fails(13, &["1 of 5 rows"]);
}

#[test]
fn an_import_into_no_keyspace_ends_before_it_begins() {
    let node = SingleNode::start();
    node.file("rows.csv", "id,n\n1,2\n3,4\n");
    let import = ["import", "-k", "nowhere", "--key", "id", "--receipts", "receipts", "rows.csv"];
    let done = node.run(&import);
    assert_eq!(done.text(), "", "nothing was counted");
    done.fails(10, &["no such keyspace: 'nowhere'"]);
    assert_eq!(node.names(), ["data", "rows.csv"]);
}

#[test]
fn more_rows_than_queues_hold_are_imported_in_order() {
    let node = SingleNode::start();
    let row = |at: u64| format!("{{\"id\":{},\"n\":{at}}}", at % 5);
    let rows = (0..3000).map(row).collect::<Vec<_>>().join("\n");
    let import = ["--json", "import", "--key", "id", "--format", "jsonl", "-d", "interval", "-"];
    let said = node.run_with(&import, rows.as_bytes()).value();
    assert_eq!(said["taken"], json!(3000));
    let events = node.json(&["history", "3"]).values();
    let numbers: Vec<u64> = events
        .iter()
        .map(|event| {
            let row: Value = serde_json::from_str(event["payload"].as_str().unwrap()).unwrap();
            row["n"].as_u64().unwrap()
        })
        .collect();
    assert_eq!(numbers, (0..600).map(|at| at * 5 + 3).collect::<Vec<u64>>());
}
