//! Tests the `starling` command line from outside: output, exit codes and error messages of each
//! command.
//!
//! Every test runs the built program against a node of its own. `scripts/test system` runs them.

#![expect(clippy::unwrap_used, reason = "what fails here fails the test")]

mod appends;
mod changes;
mod copies;
mod demo;
mod files;
#[expect(dead_code, reason = "the tests in `io` use the rest")]
#[path = "../harness/mod.rs"]
mod harness;
mod http_tls;
mod releases;
mod schemas;
mod storage;
mod storage_releases;
mod witness;

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::signal;

const PROGRAM: &str = env!("CARGO_BIN_EXE_starling");

/// A node in a directory of its own, and commands that run there. Killed when dropped.
struct SingleNode {
    _node: harness::Node,
    address: String,
    dir: TempDir,
}

/// The result of a command.
struct Done {
    code: Option<i32>,
    stdout: Vec<u8>,
    stderr: String,
}

impl Done {
    fn of(output: Output) -> Self {
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(!stderr.contains("panicked"), "{stderr}");
        Self { code: output.status.code(), stdout: output.stdout, stderr }
    }

    fn text(&self) -> &str {
        std::str::from_utf8(&self.stdout).unwrap()
    }

    #[track_caller]
    fn succeeds(self) -> String {
        assert_eq!(self.code, Some(0), "{}", self.stderr);
        String::from_utf8(self.stdout).unwrap()
    }

    /// The JSON values in its output, one per line.
    #[track_caller]
    fn values(self) -> Vec<Value> {
        self.succeeds().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// The only JSON value in its output.
    #[track_caller]
    fn value(self) -> Value {
        let mut values = self.values();
        assert_eq!(values.len(), 1);
        values.remove(0)
    }

    #[track_caller]
    fn fails(self, code: i32, texts: &[&str]) {
        assert_eq!(self.code, Some(code), "{}", self.stderr);
        for text in texts {
            assert!(self.stderr.contains(text), "{:?} should say {text:?}", self.stderr);
        }
    }
}

impl SingleNode {
    fn start() -> Self {
        Self::start_with(&[])
    }

    fn start_with(flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let flags = [&["--log", "warn", "--id", "1"], flags].concat();
        let node = harness::Node::start(&dir.path().join("data"), &flags);
        let address = fs::read_to_string(dir.path().join("data/address")).unwrap();
        Self { _node: node, address: address.trim().to_owned(), dir }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(PROGRAM);
        command.args(arguments).current_dir(self.dir.path()).env("RUST_BACKTRACE", "1");
        command.env("STARLING_CONNECT", &self.address).env("STARLING_TLS", "data/tls");
        command.stdin(Stdio::null());
        command
    }

    fn run(&self, arguments: &[&str]) -> Done {
        Done::of(self.command(arguments).output().unwrap())
    }

    fn json(&self, arguments: &[&str]) -> Done {
        self.run(&[&["--json"], arguments].concat())
    }

    fn run_with(&self, arguments: &[&str], input: &[u8]) -> Done {
        let mut command = self.command(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        // The command may exit before it has read everything.
        let _ = stdin.write_all(input);
        drop(stdin);
        Done::of(child.wait_with_output().unwrap())
    }

    fn file(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::write(&path, contents).unwrap();
        path
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.dir.path()).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

fn fields(value: &Value) -> Vec<&str> {
    value.as_object().unwrap().keys().map(String::as_str).collect()
}

#[test]
fn a_value_is_written_read_deleted_and_remembered() {
    let node = SingleNode::start();
    let written = node.json(&["put", "greeting", "hello"]).value();
    assert_eq!(fields(&written), ["stamp", "superseded", "acks", "late", "request"]);
    assert_eq!((&written["superseded"], &written["acks"]), (&json!(false), &json!(1)));
    let said = node.run(&["put", "greeting", "hello again"]).succeeds();
    assert!(said.starts_with("ok, stamp ") && said.ends_with(", on 1 replica\n"), "{said}");

    assert_eq!(node.run(&["get", "greeting"]).succeeds(), "hello again\n");
    assert_eq!(node.run(&["get", "greeting", "--raw"]).succeeds(), "hello again");
    let first = written["stamp"].as_str().unwrap();
    assert_eq!(node.run(&["get", "greeting", "--at", first]).succeeds(), "hello\n");
    let read = node.json(&["get", "greeting", "--at", first]).value();
    let names = ["key", "stamp", "action", "headers", "produced", "payload", "request"];
    assert_eq!(fields(&read), names);
    assert_eq!((&read["headers"], &read["produced"]), (&json!([]), &Value::Null));
    let shown = (&read["key"], &read["stamp"], &read["action"], &read["payload"]);
    assert_eq!(shown, (&json!("greeting"), &json!(first), &json!("put"), &json!("hello")));

    node.run(&["del", "greeting"]).succeeds();
    node.run(&["get", "greeting"]).fails(10, &["no such key: 'greeting'"]);
    node.json(&["get", "greeting"]).fails(10, &["no such key"]);
    let events = node.json(&["history", "greeting"]).values();
    let actions: Vec<_> = events.iter().map(|event| &event["action"]).collect();
    assert_eq!(actions, ["put", "put", "delete"]);
    assert_eq!(events[0]["stamp"], json!(first));
    let newest = node.json(&["history", "greeting", "--reverse", "-n", "1"]).value();
    assert_eq!(newest, events[2]);
    let text = node.run(&["history", "greeting"]).succeeds();
    assert_eq!(text.lines().count(), 3);
    assert!(text.lines().next().unwrap().ends_with("Z  put  hello"), "{text}");

    node.run(&["history", "nothing"]).fails(10, &["no such key: 'nothing'"]);
    let far = "4000000000000.0@1";
    node.run(&["history", "greeting", "--from", far])
        .fails(10, &["'greeting' has no events in that range"]);
    node.run(&["history", "greeting", "--from", "yesterday"]).fails(2, &["5m"]);
    for when in ["2018-01-31T01:49:59Z", "100years"] {
        node.run(&["get", "greeting", "--at", when]).fails(10, &["had no value at that time"]);
        assert_eq!(node.run(&["history", "greeting", "--from", when]).succeeds(), text);
        node.run(&["history", "greeting", "--to", when]).fails(10, &["no events in that range"]);
    }
    assert_eq!(node.run(&["changes", "--from", "1h"]).succeeds().lines().count(), 3);
}

#[test]
fn bytes_of_any_kind_come_back_and_a_terminal_is_spared() {
    let node = SingleNode::start();
    let bytes = b"\xff\x00\x1b[2J\n";
    node.run_with(&["put", "piped"], bytes).succeeds();
    node.run_with(&["put", "dash", "-"], bytes).succeeds();
    node.file("value", bytes);
    node.run(&["put", "filed", "--file", "value"]).succeeds();
    for key in ["piped", "dash", "filed"] {
        assert_eq!(node.run(&["get", key, "--raw"]).stdout, bytes, "{key}");
        assert_eq!(node.run(&["get", key]).succeeds(), "\\xff\\u{0}\\u{1b}[2J\\n\n");
        assert_eq!(
            node.json(&["get", key]).value()["payload"],
            json!({ "base64": "/wAbWzJKCg==" })
        );
    }
    node.run(&["put", "empty", ""]).succeeds();
    assert_eq!(node.json(&["get", "empty"]).value()["payload"], json!(""));
    node.run(&["put", "-40", "-12.5"]).succeeds();
    assert_eq!(node.run(&["get", "-40"]).succeeds(), "-12.5\n");

    let value = std::ffi::OsStr::from_bytes(b"\xff");
    let done = Done::of(node.command(&["put", "key"]).arg(value).output().unwrap());
    done.fails(2, &["UTF-8"]);
}

#[test]
fn what_no_node_takes_is_refused_with_what_to_do() {
    let node = SingleNode::start_with(&["--set", "limits.payload_size_max=1000"]);
    let (longest, too_long) = ("k".repeat(4096), "k".repeat(4097));
    node.run(&["put", &longest, "v"]).succeeds();
    for command in [&["put", &too_long, "v"][..], &["get", &too_long], &["del", &too_long]] {
        node.run(command).fails(13, &["4097 bytes", "use a shorter key"]);
    }
    node.run(&["put", "", "v"]).fails(13, &["the key is empty", "1 to 4096 bytes"]);
    node.run(&["ring", ""]).fails(2, &["1 to 4096 bytes"]);
    node.run(&["ring", &too_long]).fails(2, &["this one has 4097"]);
    node.run_with(&["put", "k"], &[7; 1001]).fails(13, &["1001 bytes", "split it"]);
    for command in [
        &["get", "k"][..],
        &["put", "k", "v"],
        &["del", "k"],
        &["history", "k"],
        &["scan"],
        &["export"],
        &["changes"],
        &["changes", "--follow"],
    ] {
        let command = [command, &["-k", "nowhere"]].concat();
        node.run(&command).fails(10, &["no such keyspace", "starling keyspace create"]);
    }
    node.run(&["put", "k", "v", "--level", "2"]).fails(13, &["lower the level"]);
    node.run(&["get", "k", "--level", "any"]).fails(13, &["read at ONE or higher"]);
    node.run(&["put", "k", "v", "--level", "most"]).fails(2, &["one, two, quorum"]);
    node.run(&["put", "k", "v", "--durability", "fsync"]).fails(2, &["sync or interval"]);
    node.run(&["put", "k", "v", "--file", "value"]).fails(2, &["cannot be used with"]);
    node.run(&["put", "k", "--file", "missing"]).fails(1, &["missing", "No such file"]);
    node.run(&["scan", "--limit", "0"]).fails(2, &["--limit"]);
}

#[test]
fn a_cluster_out_of_reach_is_told_as_such() {
    let node = SingleNode::start();
    let quickly = ["--timeout", "300ms"];
    let nobody = ["--connect", "127.0.0.1:1", "get", "k"];
    node.run(&[&quickly[..], &nobody].concat())
        .fails(11, &["no node could be reached", "--connect", "--tls"]);
    for address in ["nonsense", "", "127.0.0.1:port"] {
        node.run(&["--connect", address, "get", "k"]).fails(2, &["HOST:PORT"]);
    }
    node.run(&["--tls", "nowhere", "get", "k"])
        .fails(5, &["cannot read nowhere/ca.pem", "starling cert client"]);
    node.run(&["--timeout", "0s", "get", "k"]).fails(2, &["more than zero"]);
    node.run(&["--timeout", "1000000years", "get", "k"]).fails(10, &["no such key"]);

    // A certificate of another authority, then a node of another authority.
    node.run(&["cert", "ca", "--dir", "ca"]).succeeds();
    node.run(&["cert", "client", "--ca", "ca", "--name", "me", "--dir", "mine"]).succeeds();
    node.run(&["--tls", "mine", "--timeout", "1s", "get", "k"])
        .fails(5, &["is not a node of the cluster", "--tls"]);
    fs::copy(node.dir.path().join("data/tls/ca.pem"), node.dir.path().join("mine/ca.pem")).unwrap();
    node.run(&["--tls", "mine", "get", "k"])
        .fails(5, &["rejected this client's certificate", "the cluster's authority"]);

    // Errors that do not depend on the cluster are reported without one.
    node.file("rows", "1\n");
    let import = ["--connect", "127.0.0.1:1", "import", "--key", "id", "rows"];
    node.run(&import).fails(2, &["--format"]);
    let import = ["--connect", "127.0.0.1:1", "import", "--format", "csv", "rows"];
    node.run(&import).fails(2, &["--key"]);
    let missing = ["--connect", "127.0.0.1:1", "import", "--key", "id", "rows.csv"];
    node.run(&missing).fails(1, &["rows.csv", "No such file"]);
}

#[test]
fn output_that_nobody_reads_ends_quietly_and_a_full_one_does_not() {
    let node = SingleNode::start();
    for at in 0..50 {
        node.run(&["put", &format!("key {at}"), &"v".repeat(20_000)]).succeeds();
    }
    let mut scan = node.command(&["scan"]);
    let mut child = scan.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let done = Done::of(child.wait_with_output().unwrap());
    assert_eq!((done.code, done.stderr.as_str()), (Some(0), ""));
    // macOS has no `/dev/full`.
    if cfg!(target_os = "linux") {
        let full = fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
        let done = Done::of(node.command(&["scan"]).stdout(full).output().unwrap());
        done.fails(1, &["standard output: No space left"]);
    }
}

#[test]
fn scans_list_live_keys() {
    let node = SingleNode::start();
    for key in ["a1", "a2", "b1"] {
        node.run(&["put", key, &format!("value of {key}")]).succeeds();
    }
    node.run(&["put", "a3", "gone"]).succeeds();
    node.run(&["del", "a3"]).succeeds();
    let text = node.run(&["scan", "a"]).succeeds();
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["a1\tvalue of a1", "a2\tvalue of a2"]);
    assert_eq!(node.run(&["scan"]).succeeds().lines().count(), 3);
    assert_eq!(node.run(&["scan", "-n", "2"]).succeeds().lines().count(), 2);
    let mut keys = node.json(&["scan", "--keys", "a"]).values();
    keys.sort_by_key(Value::to_string);
    assert_eq!(keys, ["a1", "a2"]);
    let row = node.json(&["scan", "b"]).value();
    let names = ["key", "stamp", "action", "headers", "produced", "payload", "request"];
    assert_eq!(fields(&row), names);
    assert_eq!(node.run(&["scan", "zebra"]).succeeds(), "", "nothing is no failure");
}

/// Starts a command, interrupts it once `is_under_way`, and waits until it exits.
fn interrupt(mut command: Command, is_under_way: impl Fn() -> bool) -> Done {
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    while !is_under_way() {}
    signal(&child, Signal::INT);
    Done::of(child.wait_with_output().unwrap())
}

#[test]
fn a_log_level_that_is_none_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    offline(dir.path(), &["node", "--log", "loud"]).fails(2, &["log.level is \"loud\"", "debug"]);
    let mut command = Command::new(PROGRAM);
    command.arg("node").current_dir(dir.path()).env("STARLING_LOG__LEVEL", "loud");
    Done::of(command.output().unwrap()).fails(2, &["log.level is \"loud\""]);
}

#[test]
fn the_state_of_the_cluster_is_shown() {
    let node = SingleNode::start();
    let text = node.run(&["status"]).succeeds();
    assert!(
        text.starts_with("cluster starling, epoch 1, 1024 ring partitions, 1 member\n"),
        "{text}"
    );
    assert!(text.contains("node 1 at 127.0.0.1:") && text.contains("sees 1 alive"), "{text}");
    let status = node.json(&["status"]).value();
    assert_eq!(fields(&status), ["topology", "nodes", "ring", "attention"]);
    assert_eq!(status["topology"]["members"][0]["liveness"], json!("alive"));
    assert_eq!(status["nodes"][0]["storage"]["poisoned"], json!(false));
    assert_eq!(status["nodes"][0]["storage"]["full"], json!(false));
    assert_eq!(node.json(&["status", "--node", "1"]).value()["nodes"][0]["node"], json!(1));
    node.run(&["status", "--node", "9"]).fails(13, &["the cluster has no node 9"]);
    node.run(&["status", "--wait-alive", "1", "--wait-hints"]).succeeds();
    node.run(&["--timeout", "300ms", "status", "--wait-alive", "2"])
        .fails(11, &["waited 300ms", "0 nodes see 2 alive"]);
    node.run(&["--timeout", "300ms", "status", "--wait-dead", "1"]).fails(11, &["dead yet"]);

    let ring = node.json(&["ring"]).value();
    assert_eq!(ring["shares"], json!([{ "node": 1, "partitions": 16 }]));
    let text = node.run(&["ring"]).succeeds();
    assert!(text.contains("16 partitions, 1 replica each\n"), "{text}");
    let placed = node.json(&["ring", "key"]).value();
    assert_eq!(placed["home_replicas"], json!([1]));
    assert!(node.run(&["ring", "key"]).succeeds().ends_with(" on node 1\n"));
    node.run(&["ring", "-k", "nowhere"]).fails(10, &["no such keyspace"]);
}

#[test]
fn keyspaces_are_made_and_shown() {
    let node = SingleNode::start();
    let said = node.run(&["keyspace", "create", "orders", "--history-versions", "1"]).succeeds();
    assert_eq!(said, "keyspace orders is ready with 1 replica; 1 node confirmed\n");
    let again = ["keyspace", "create", "orders", "--history-versions", "1", "-r", "1"];
    let made = node.json(&again).value();
    assert_eq!(fields(&made), ["keyspace", "nodes"]);
    let mut shown = node.json(&["keyspace", "show", "orders"]).value();
    let usage = shown.as_object_mut().unwrap().remove("usage").unwrap();
    assert_eq!(usage["nodes"][0]["node_bytes_max"], 4_u64 << 30);
    assert_eq!(shown, made["keyspace"]);
    assert_eq!(
        shown,
        json!({
            "name": "orders", "replication": 1, "partitions": 16, "write_level": "quorum", "read_level": "quorum",
            "durability": "sync", "history_versions_max": 1, "history_age_ms_max": null, "conditional_only": false,
            "log_age_ms": null, "log_bytes": null,
        })
    );
    let list = node.run(&["keyspace", "list"]).succeeds();
    let expected = "default  1 replica, 16 partitions, writes quorum (sync), reads quorum, all history\n\
        orders  1 replica, 16 partitions, writes quorum (sync), reads quorum, 1 version\n";
    assert_eq!(list, expected);
    assert_eq!(node.json(&["keyspace", "list"]).values().len(), 2);

    node.run(&["keyspace", "create", "orders"]).fails(13, &["different settings"]);
    node.run(&["keyspace", "create", "No Name"]).fails(13, &["1 to 249 of A-Z"]);
    node.run(&["keyspace", "create", "wide", "-r", "3"]).fails(13, &["replication", "members"]);
    node.run(&["keyspace", "create", "wide", "-p", "48"]).fails(13, &["power of two"]);
    node.run(&["keyspace", "create", "wide", "-p", "2048"]).fails(13, &["as the ring"]);
    node.run(&["keyspace", "create", "wide", "-r", "17"]).fails(2, &["1..=16"]);
    node.run(&["keyspace", "create", "level", "--write-level", "two"]).fails(13, &["level"]);
    node.run(&["keyspace", "show", "nowhere"])
        .fails(10, &["no such keyspace: 'nowhere'", "starling keyspace list"]);
    node.run(&["put", "-k", "orders", "k", "v"]).succeeds();
    assert_eq!(node.run(&["get", "-k", "orders", "k"]).succeeds(), "v\n");
    node.run(&["get", "k"]).fails(10, &["no such key"]);
}

#[test]
fn keyspaces_are_altered_and_dropped() {
    let node = SingleNode::start();
    node.run(&["keyspace", "create", "orders"]).succeeds();
    let altered = ["keyspace", "alter", "orders", "--read-level", "one", "--history-versions", "3"];
    let shown = node.json(&altered).value();
    assert_eq!((&shown["read_level"], &shown["history_versions_max"]), (&json!("one"), &json!(3)));
    let back = ["keyspace", "alter", "orders", "--history-versions", "all", "--history-age", "1h"];
    let said = node.run(&back).succeeds();
    assert_eq!(
        said,
        "orders  1 replica, 16 partitions, writes quorum (sync), reads one, history of 1h\n"
    );
    for (size, shown) in [("2MiB", json!(2 << 20)), ("default", Value::Null)] {
        let altered = node.json(&["keyspace", "alter", "orders", "--log-size", size]).value();
        assert_eq!(altered["log_bytes"], shown);
    }
    for (age, shown) in [("30d", json!(2_592_000_000_u64)), ("forever", json!("forever"))] {
        let altered = node.json(&["keyspace", "alter", "orders", "--log-age", age]).value();
        assert_eq!(altered["log_age_ms"], shown);
    }
    let list = node.run(&["keyspace", "list"]).succeeds();
    assert!(list.contains("history of 1h, all changes\n"), "{list}");
    node.run(&["keyspace", "alter", "orders", "--log-age", "default"]).succeeds();
    node.run(&["keyspace", "alter", "orders"]).fails(2, &["nothing to change"]);
    node.run(&["keyspace", "alter", "orders", "-r", "2"]).fails(13, &["2 replicas", "add nodes"]);
    node.run(&["keyspace", "alter", "nowhere", "--read-level", "one"])
        .fails(10, &["no such keyspace"]);

    node.run(&["put", "-k", "orders", "k", "v"]).succeeds();
    node.run(&["keyspace", "drop", "orders"]).fails(2, &["orders, which has 1 key", "--yes"]);
    assert_eq!(node.run(&["get", "-k", "orders", "k"]).succeeds(), "v\n");
    let dropped = node.json(&["keyspace", "drop", "orders", "--yes"]).value();
    assert_eq!((&dropped["keys"], &dropped["nodes"]), (&json!(1), &json!(1)));
    node.run(&["get", "-k", "orders", "k"]).fails(10, &["no such keyspace"]);
    node.run(&["keyspace", "drop", "orders", "--yes"]).fails(10, &["no such keyspace: 'orders'"]);
    node.run(&["keyspace", "drop", "default", "--yes"]).fails(13, &["always there"]);
    node.run(&["keyspace", "create", "orders"]).succeeds();
    node.run(&["get", "-k", "orders", "k"]).fails(10, &["no such key"]);
}

fn offline(dir: &Path, arguments: &[&str]) -> Done {
    Done::of(Command::new(PROGRAM).args(arguments).current_dir(dir).output().unwrap())
}

#[test]
fn certificates_are_made_once_and_of_one_authority() {
    let dir = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| offline(dir.path(), &[&["cert"], arguments].concat());
    assert_eq!(run(&["ca", "--dir", "ca"]).succeeds(), "ca/ca.pem\nca/ca.key\n");
    run(&["ca", "--dir", "ca"]).fails(5, &["ca/ca.pem already exists", "never overwritten"]);
    run(&["node", "--ca", "ca", "--id", "1", "--dir", "one"]).succeeds();
    run(&["node", "--ca", "ca", "--id", "1", "--dir", "one"])
        .fails(5, &["one/node.pem already exists"]);
    let made = offline(
        dir.path(),
        &["--json", "cert", "client", "--ca", "ca", "--name", "me", "--dir", "one"],
    );
    assert_eq!(made.value(), json!({ "made": ["one/ca.pem", "one/client.pem", "one/client.key"] }));
    run(&["client", "--ca", "ca", "--name", "No Name", "--dir", "two"]).fails(5, &["1 to 63 of"]);
    run(&["client", "--ca", "nowhere", "--name", "me", "--dir", "two"])
        .fails(5, &["no certificate authority in nowhere", "starling cert ca --dir nowhere"]);
    run(&["node", "--ca", "ca", "--id", "0", "--dir", "two"]).fails(2, &["--id"]);
    assert!(!dir.path().join("two").exists(), "nothing is made in vain");

    // Files of another authority are not added to existing ones.
    run(&["ca", "--dir", "other", "--cluster", "other"]).succeeds();
    fs::create_dir(dir.path().join("three")).unwrap();
    fs::copy(dir.path().join("ca/ca.pem"), dir.path().join("three/ca.pem")).unwrap();
    run(&["node", "--ca", "other", "--id", "3", "--dir", "three"])
        .fails(5, &["three/ca.pem already exists"]);
    assert_eq!(fs::read_dir(dir.path().join("three")).unwrap().count(), 1);
}

#[test]
fn completions_and_help_need_no_cluster() {
    let dir = tempfile::tempdir().unwrap();
    for shell in ["bash", "zsh", "fish"] {
        let script = offline(dir.path(), &["completions", shell]).succeeds();
        assert!(script.contains("keyspace") && script.contains("history"), "{shell}");
    }
    offline(dir.path(), &["completions", "shell"]).fails(2, &["possible values"]);
    let help = offline(dir.path(), &["--help"]).succeeds();
    assert!(help.contains("Exit codes:") && help.contains("scripts/cluster up"), "{help}");
    offline(dir.path(), &["nonsense"]).fails(2, &["unrecognized subcommand"]);
    let version = offline(dir.path(), &["--version"]).succeeds();
    let begin = format!("starling {} (commit ", env!("CARGO_PKG_VERSION"));
    assert!(version.starts_with(&begin) && version.lines().count() == 1, "{version}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "nothing is left behind");
}
