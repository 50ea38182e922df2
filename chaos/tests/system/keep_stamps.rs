//! An import that keeps stamps, on real processes, across the death of a node.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::collections::BTreeMap;
use std::process::Stdio;

use serde_json::Value;
use starling_chaos::processes::{ProcessCluster, wait_for};

const EVENTS: u64 = 30_000;
const KEYS: u64 = 500;

/// The versions of each key one after the other, as exports have them.
fn export() -> String {
    let settings = r#"{"replication":3,"partitions":4,"history_versions_max":2}"#;
    let mut text =
        format!("{{\"starling_export\":1,\"keyspace\":\"shop\",\"settings\":{settings}}}\n");
    for n in (0..KEYS).flat_map(|key| (key..EVENTS).step_by(KEYS.try_into().unwrap())) {
        let (key, ms) = (n % KEYS, 1_517_363_000_000 + n);
        text += &format!("{{\"key\":\"k{key}\",\"stamp\":\"{ms}.0@9\",\"value\":\"{n:0200}\"}}\n");
    }
    text + &format!("{{\"starling_export_end\":{EVENTS}}}\n")
}

fn lines(cluster: &ProcessCluster, line: &str) -> Vec<Value> {
    let arguments = line.split(' ').chain(["--json", "--timeout", "60s"]);
    let output = cluster.command().args(arguments).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn an_interrupted_import_goes_on_and_its_log_is_in_stamp_order() {
    let mut cluster = ProcessCluster::prepare(3, "[storage]\nmemtable_bytes = 1048576\n").unwrap();
    cluster.start_all().unwrap();
    lines(&cluster, "status --wait-alive 3 --wait-complete --wait-format 3");
    let file = cluster.path().join("shop.jsonl");
    std::fs::write(&file, export()).unwrap();
    let mut import = cluster.command();
    import.args(["import", "--keep-stamps", "--timeout", "5s"]).arg(&file).stderr(Stdio::piped());
    let running = import.spawn().unwrap();
    let tables = cluster.nodes()[2].data_dir().join("storage/tables");
    wait_for("a first table", || (1 < tables.read_dir().ok()?.count()).then_some(())).unwrap();
    cluster.kill(2).unwrap();
    let stopped = running.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&stopped.stderr);
    assert!(!stopped.status.success() && said.contains("run the same command again"), "{said}");

    cluster.start(2).unwrap();
    lines(&cluster, "status --wait-alive 3 --wait-complete");
    lines(&cluster, &format!("import --keep-stamps {}", file.display()));
    let mut last = BTreeMap::new();
    let changes = lines(&cluster, "changes shop --hidden");
    for change in &changes {
        let stamp = change["stamp"].as_str().unwrap();
        assert!(last.insert(change["partition"].as_u64(), stamp) < Some(stamp), "{change}");
        assert_ne!(change["hidden"], true, "{change}");
    }
    assert_eq!(changes.len() as u64, EVENTS);
    cluster.kill(0).unwrap();
    let values = lines(&cluster, "scan -k shop");
    let newest = values.iter().map(|row| row["payload"].as_str().unwrap().parse::<u64>().unwrap());
    assert_eq!(newest.filter(|n| EVENTS - KEYS <= *n).count() as u64, KEYS);
}
