//! Files of other programs, compressed files, and what imports and exports cost.

use std::time::Duration;

use starling_node::io::time::Clock;

use super::copies::go_on;
use super::*;

/// Runs a line of the shell, in which `$STARLING` is the program.
fn shell(node: &SingleNode, line: &str) -> Done {
    let mut shell = Command::new("timeout");
    shell.args(["300", "sh", "-c", line]).current_dir(node.dir.path()).stdin(Stdio::null());
    shell.env("STARLING_CONNECT", &node.address).env("STARLING_TLS", "data/tls");
    Done::of(shell.env("STARLING", PROGRAM).output().unwrap())
}

fn get(node: &SingleNode, key: &str) -> String {
    node.run(&["get", key, "--raw"]).succeeds()
}

#[test]
fn files_are_imported_as_people_have_them() {
    let node = SingleNode::start();
    node.file("excel.csv", b"id;name\r\na;caf\xe9 \x80\r\n");
    node.run(&["import", "excel.csv", "--key", "id"]).fails(13, &["--encoding windows-1252"]);
    node.run(&["import", "excel.csv", "--key", "id", "--encoding", "Windows-1252"]).succeeds();
    assert_eq!(get(&node, "a"), r#"{"id":"a","name":"café €"}"#);

    node.file("dump", "b\t\\N\tx\\ny\n");
    node.run(&["import", "dump", "--key", "id", "--columns", "id,n,t"]).succeeds();
    assert_eq!(get(&node, "b"), r#"{"id":"b","n":null,"t":"x\ny"}"#);

    let piped = r#"echo '[{"id":"c"}]' | gzip | $STARLING import - --key id --row-size-max 1kib"#;
    shell(&node, piped).succeeds();
    assert_eq!(get(&node, "c"), r#"{"id":"c"}"#);

    let record = r#"{"topic":"t","partition":0,"offset":0,"key":"c","payload":"from Kafka"}"#;
    node.run_with(&["import", "-"], record.as_bytes()).succeeds();
    assert_eq!(get(&node, "c"), "from Kafka");
}

#[test]
fn lines_that_were_picked_from_an_export_are_events() {
    let node = SingleNode::start();
    node.run(&["put", "a", "hello", "--header", "h=v"]).succeeds();
    node.run(&["del", "b"]).succeeds();
    shell(&node, "$STARLING export --history | tail -n +2 > part.jsonl").succeeds();
    for flags in [&[][..], &["--key", "key"]] {
        node.run(&["put", "a", "spoilt"]).succeeds();
        node.run(&["put", "b", "spoilt"]).succeeds();
        node.run(&[&["import", "part.jsonl"], flags].concat()).succeeds();
        assert_eq!(get(&node, "a"), "hello");
        node.run(&["get", "b"]).fails(10, &["no such key"]);
    }
}

#[test]
fn an_export_is_what_its_name_says() {
    let node = SingleNode::start();
    node.run(&["put", "k", r#"{"id":"k","t":"a, b"}"#]).succeeds();
    node.run(&["export", "-o", "out.TSV.gz"]).succeeds();
    assert_eq!(shell(&node, "gzip -dc out.TSV.gz").succeeds(), "id\tt\nk\ta, b\n");
    node.run(&["export", "-o", "out.xlsx"]).fails(2, &[".xlsx", ".csv"]);
    shell(&node, "touch real && ln -s real link && $STARLING export -o link").succeeds();
    assert!(shell(&node, "test -L link && cat real").succeeds().contains("starling_export_end"));
}

#[test]
fn compressed_exports_are_continued_and_imported() {
    let node = SingleNode::start();
    let row = |at: u32| format!("{{\"id\":{at},\"t\":\"{}\"}}\n", at.to_string().repeat(5000));
    node.file("rows.jsonl", (0..100).map(row).collect::<String>());
    node.run(&["import", "--key", "id", "rows.jsonl"]).succeeds();
    let events = |keyspace: &str| -> BTreeSet<String> {
        let export = node.run(&["export", "-k", keyspace]).succeeds();
        export.lines().skip(1).map(str::to_owned).collect()
    };
    for (ending, start) in [("gz", b"\x1f\x8b"), ("zst", b"\x28\xb5")] {
        let name = format!("out.jsonl.{ending}");
        node.run(&["export", "-o", &name]).succeeds();
        let whole = fs::read(node.dir.path().join(&name)).unwrap();
        assert!(whole.starts_with(start) && whole.len() < 200_000, "{}", whole.len());
        for size in [3, whole.len() * 2 / 3, whole.len()] {
            node.file(&format!("{name}.partial"), &whole[..size]);
            node.run(&["export", "-o", &name, "--resume"]).succeeds();
            let copy = format!("{ending}{size}");
            node.run(&["import", "--keep-stamps", "-k", &copy, &name]).succeeds();
            assert!(events(&copy) == events("default"), "{copy}");
        }
        node.file("cut", &whole[..whole.len() - 2]);
        node.run(&["import", "cut"]).fails(1, &["cut off or damaged"]);
    }
}

#[test]
fn an_export_that_cannot_write_keeps_what_it_has() {
    let node = SingleNode::start();
    for key in ["a", "b", "c"] {
        node.run(&["put", key, &"v".repeat(20_000)]).succeeds();
    }
    let done = shell(&node, "trap '' XFSZ; ulimit -f 50; $STARLING export -o out.jsonl");
    assert!(node.names().contains(&"out.jsonl.partial".to_owned()), "{}", done.stderr);
    go_on(&node, &done.stderr).succeeds();
    assert_eq!(node.json(&["import", "out.jsonl"]).value()["taken"], 3);
}

#[test]
fn a_continued_import_loses_neither_receipts_nor_rows() {
    let node = SingleNode::start_with(&["--set", "limits.payload_size_max=100"]);
    let row = |key: &str, text: &str| format!("{{\"id\":\"{key}\",\"t\":\"{text}\"}}\n");
    node.file("rows.jsonl", [row("a", "1"), row("a", &"x".repeat(200))].concat());
    let done = node.run(&["import", "--key", "id", "rows.jsonl", "--receipts", "receipts"]);
    node.file("rows.jsonl", [row("a", "1"), row("a", "2")].concat());
    go_on(&node, &done.stderr).succeeds();
    assert_eq!(shell(&node, "cut -c 1-8 receipts").succeeds(), "{\"row\":1\n{\"row\":2\n");

    // Another row has taken the number of one that was written.
    let import = ["import", "--key", "id", "--resume", "00000000000000aa-1-9", "-"];
    for text in ["1", "2", "2"] {
        node.run_with(&import, row("b", text).as_bytes()).succeeds();
    }
    assert_eq!(get(&node, "b"), row("b", "2").trim());
    assert_eq!(node.json(&["history", "b"]).values().len(), 2);

    // A row that failed must not replace a later one that was written.
    node.file("rows.jsonl", [row("c", &"x".repeat(200)), row("c", "2"), "bad".to_owned()].concat());
    let done = node.run(&["import", "--key", "id", "rows.jsonl", "--keep-going"]);
    node.file("rows.jsonl", [row("c", "1"), row("c", "2")].concat());
    go_on(&node, &done.stderr).succeeds();
    assert_eq!(get(&node, "c"), row("c", "2").trim());

    let beyond = ["import", "--key", "id", "--resume", "00000000000000aa-9-9", "rows.jsonl"];
    node.run(&beyond).fails(13, &["ends before row 9"]);
}

#[test]
fn the_longest_rows_are_imported_in_bounded_memory() {
    let node = SingleNode::start();
    let numbers = "0,".repeat(7_900_000);
    node.file("deep.jsonl", format!("{{\"id\":1,\"numbers\":[{numbers}0]}}\n"));
    node.file("wide.csv", format!("id,n\n{numbers}0\n"));
    let import = |name| {
        shell(&node, &format!("ulimit -d 300000; $STARLING import --timeout 2m --key id {name}"))
    };
    assert!(import("deep.jsonl").succeeds().starts_with("1 row written"));
    import("wide.csv").fails(13, &["row 1", "more than 1048576 fields"]);
    import("--format jsonl /dev/zero").fails(13, &["row 1 is longer than"]);
}

#[test]
fn a_wide_row_is_exported_in_time() {
    let node = SingleNode::start();
    let fields: Vec<String> = (0..200_000).map(|at| format!("\"f{at}\":1")).collect();
    node.run_with(&["put", "k"], format!("{{{}}}", fields.join(",")).as_bytes()).succeeds();
    let clock = Clock::start();
    let table = shell(&node, "$STARLING export --format CSV").succeeds();
    assert!(table.starts_with("f0,f1,") && table.lines().count() == 2);
    // Comparing every name with every other took several minutes.
    assert!(Duration::from_micros(clock.mono().0) < Duration::from_mins(1));
}

#[test]
fn a_terminal_gets_no_control_characters_from_an_export() {
    let node = SingleNode::start();
    node.run(&["put", "k", r#"{"\u001b[1m":"\u001b[2J"}"#]).succeeds();
    node.run(&["put", "l", "\u{9b}2J"]).succeeds();
    let on_terminal = |flags| shell(&node, &format!("script -qec '$STARLING {flags}' /dev/null"));
    let csv = "export --format csv --prefix k";
    assert_eq!(on_terminal(csv).succeeds(), "\\u{1b}[1m\r\n\\u{1b}[2J\r\n");
    assert_eq!(shell(&node, &format!("$STARLING {csv}")).succeeds(), "\x1b[1m\n\x1b[2J\n");
    for flags in ["export", "--json get l"] {
        assert!(on_terminal(flags).succeeds().contains("\\u009b2J"), "{flags}");
    }
}

#[test]
fn times_have_zones_and_words_any_letter_case() {
    let node = SingleNode::start();
    let event = r#"{"key":"a","stamp":"1517363399650.0@1","value":"1"}"#;
    node.run_with(&["import", "--keep-stamps", "-k", "then", "-"], event.as_bytes()).succeeds();
    let at = |time| node.run(&["get", "-k", "then", "a", "--at", time]);
    at("2018-01-31T03:49:59.649+02:00").fails(10, &["had no value"]);
    at("2018-01-30T20:49:59.650-05:00").succeeds();
    assert_eq!(node.json(&["changes", "then", "--from", "EARLIEST"]).values().len(), 1);
    let alter = ["keyspace", "alter", "then", "--log-age", "Forever", "--history-age", "2H"];
    let altered = node.json(&alter).value();
    assert_eq!(altered["log_age_ms"], "forever");
    assert_eq!(altered["history_age_ms_max"], 7_200_000);
}
