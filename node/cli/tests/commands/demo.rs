//! `starling demo` shows what it promises, takes another node, and leaves nothing behind.

use std::io::{BufRead, BufReader};
use std::thread::sleep;
use std::time::Duration;

use super::*;
use crate::harness::{Process, signal};
use rustix::process::Signal;

#[track_caller]
#[expect(clippy::disallowed_methods, reason = "other processes tell of nothing")]
fn eventually(holds: impl Fn() -> bool) {
    let held = (0..300).any(|_| {
        sleep(Duration::from_millis(200));
        holds()
    });
    assert!(held, "it happens within a minute");
}

#[test]
fn the_demo_has_a_hot_key_and_a_lagging_group_grows_and_cleans_up() {
    let dir = TempDir::new().unwrap();
    let mut demo = Command::new(PROGRAM);
    demo.args(["demo", "--json"]).env("TMPDIR", dir.path()).stdout(Stdio::piped());
    let mut demo = Process::spawn(&mut demo).unwrap();
    let mut line = String::new();
    BufReader::new(demo.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let told: Value = serde_json::from_str(&line).unwrap();
    let text = |pointer| told.pointer(pointer).unwrap().as_str().unwrap();
    let run = |words: &str| {
        let mut command = Command::new(PROGRAM);
        command.args(["--connect", text("/nodes/0"), "--tls", text("/tls"), "--timeout", "1m"]);
        Done::of(command.args(words.split(' ')).output().unwrap())
    };

    eventually(|| 10 < run("history -k products product/blue-kettle --json").values().len());
    eventually(|| {
        let described = run("groups describe analytics --json");
        let lag = |partition: &Value| partition["lag"].as_u64().unwrap();
        described.code == Some(0) && 20 < described.values().iter().map(lag).sum::<u64>()
    });

    let node = ["node", "--log", "error", "--config", text("/next_config")];
    let node = Process::spawn(Command::new(PROGRAM).args(node).stdout(Stdio::null())).unwrap();
    eventually(|| run("ring status").text().lines().any(|line| line.ends_with(": spare")));
    run("ring add 4 --wait").succeeds();
    drop(node);

    signal(&demo, Signal::INT);
    assert_eq!(demo.wait().unwrap().code(), Some(0));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}
