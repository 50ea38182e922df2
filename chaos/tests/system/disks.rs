//! Real processes whose data directories are replaced: reads find acked writes, or say why they
//! cannot.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Command, Output};

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rustix::process::Signal;
use serde_json::Value;
use starling_chaos::processes::{ProcessCluster, wait_for};

/// Exit code of `starling get` for a missing key.
const NOT_FOUND: i32 = 10;
/// Exit code of `starling get` if nothing happened and a retry may succeed.
const NOTHING_HAPPENED: i32 = 11;
/// Index of the node whose directory is replaced.
const VICTIM: usize = 1;

fn run(cluster: &ProcessCluster, arguments: &[&str]) -> Output {
    cluster.command().args(arguments).output().unwrap()
}

fn succeeds(cluster: &ProcessCluster, arguments: &[&str]) -> String {
    let output = run(cluster, arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn wait_until_complete(cluster: &ProcessCluster) {
    let waiting = ["status", "--timeout", "60s", "--wait-alive", "3", "--wait-complete"];
    succeeds(cluster, &waiting);
}

/// Writes go to nodes 1 and 2 while 3 is down. Then 2 loses them, and 1 is slow to return: a quorum
/// of 2 and 3 has none of them.
fn lose_acked_writes(replace: impl Fn(&mut ProcessCluster, bool)) {
    let mut cluster = ProcessCluster::prepare(3, "").unwrap();
    cluster.start_all().unwrap();
    wait_until_complete(&cluster);
    replace(&mut cluster, false);
    wait_until_complete(&cluster);
    cluster.kill(2).unwrap();
    for key in ["a", "b", "c"] {
        succeeds(&cluster, &["--timeout", "30s", "put", key, "acked"]);
    }
    cluster.kill(0).unwrap();
    cluster.kill(VICTIM).unwrap();
    replace(&mut cluster, true);
    cluster.start(VICTIM).unwrap();
    cluster.start(2).unwrap();
    let refused = wait_for("a node that says why it does not answer", || {
        let output = run(&cluster, &["--timeout", "2s", "get", "a", "--level", "quorum"]);
        assert_ne!(output.status.code(), Some(NOT_FOUND), "an acked key is there");
        assert!(!output.status.success(), "nobody who answers has it");
        let text = String::from_utf8(output.stderr).unwrap();
        text.contains("starling status").then_some(output.status.code())
    });
    assert_eq!(refused.unwrap(), Some(NOTHING_HAPPENED));
    // It fails for node 1, which is down.
    let state = String::from_utf8(run(&cluster, &["status"]).stdout).unwrap();
    assert!(state.contains("waits for node 1"), "{state}");

    cluster.start(0).unwrap();
    wait_until_complete(&cluster);
    // The others have them too by now: node 1 may go.
    cluster.kill(0).unwrap();
    for key in ["a", "b", "c"] {
        let read = ["--timeout", "30s", "get", key, "--level", "quorum"];
        assert_eq!(succeeds(&cluster, &read).trim(), "acked");
    }
}

#[test]
fn an_empty_disk_does_not_vote() {
    lose_acked_writes(|cluster, lose| {
        if lose {
            std::fs::remove_dir_all(cluster.nodes()[VICTIM].data_dir()).unwrap();
        }
    });
}

#[test]
fn a_backup_that_is_put_back_does_not_vote() {
    lose_acked_writes(|cluster, lose| {
        let data = cluster.nodes()[VICTIM].data_dir();
        let backup = data.with_extension("backup");
        if lose {
            std::fs::remove_dir_all(&data).unwrap();
            std::fs::rename(&backup, &data).unwrap();
        } else {
            cluster.stop(VICTIM).unwrap();
            let copied = Command::new("cp").arg("-a").args([&data, &backup]).status().unwrap();
            assert!(copied.success());
            cluster.start(VICTIM).unwrap();
        }
    });
}

#[test]
fn a_backup_that_rsync_puts_back_does_not_vote() {
    for (flag, is_live) in [("--delete", false), ("--inplace", true)] {
        lose_acked_writes(|cluster, lose| {
            let data = format!("{}/", cluster.nodes()[VICTIM].data_dir().display());
            let backup = format!("{}/backup/", cluster.path().display());
            let rsync = |from: &str, to: &str| {
                let copied = Command::new("rsync").args(["-a", flag, from, to]).status();
                assert!(copied.expect("this test needs rsync").success());
            };
            if lose {
                return rsync(&backup, &data);
            }
            if is_live {
                cluster.signal(VICTIM, Signal::STOP).unwrap();
                rsync(&data, &backup);
                // A backup is more than a second old by the time it is needed.
                assert!(Command::new("sleep").arg("1.1").status().unwrap().success());
                cluster.signal(VICTIM, Signal::CONT).unwrap();
            } else {
                cluster.kill(VICTIM).unwrap();
                rsync(&data, &backup);
                cluster.start(VICTIM).unwrap();
            }
        });
    }
}

#[test]
fn a_copy_of_a_single_node_has_lost_nothing() {
    let mut cluster = ProcessCluster::prepare(1, "").unwrap();
    cluster.start_all().unwrap();
    succeeds(&cluster, &["--timeout", "30s", "put", "key", "acked"]);
    cluster.stop(0).unwrap();
    let data = cluster.nodes()[0].data_dir();
    let original = data.with_extension("original");
    std::fs::rename(&data, &original).unwrap();
    assert!(Command::new("cp").arg("-a").args([&original, &data]).status().unwrap().success());
    cluster.start(0).unwrap();
    let state = succeeds(&cluster, &["status", "--timeout", "60s", "--wait-complete"]);
    assert!(!state.to_lowercase().contains("lost"), "{state}");

    cluster.stop(0).unwrap();
    std::fs::remove_dir_all(data.join("storage")).unwrap();
    cluster.start(0).unwrap();
    let state = run(&cluster, &["status", "--timeout", "60s", "--wait-complete"]).stdout;
    assert!(String::from_utf8(state).unwrap().to_lowercase().contains("lost"));
}

#[test]
fn a_consumer_of_a_log_that_was_lost_gets_a_gap_and_what_is_new() {
    let mut cluster = ProcessCluster::prepare(1, "").unwrap();
    cluster.start_all().unwrap();
    succeeds(&cluster, &["keyspace", "create", "one", "--partitions", "1"]);
    let put = |cluster: &ProcessCluster, keys: &str| {
        for key in keys.split(' ') {
            succeeds(cluster, &["--timeout", "30s", "put", "-k", "one", key, "value"]);
        }
    };
    // What a consumer gets, and its last cursor.
    let read = |cluster: &ProcessCluster, from: &str| {
        let output =
            run(cluster, &["--timeout", "30s", "changes", "one", "--json", "--from", from]);
        let text = String::from_utf8(output.stdout).unwrap();
        let lines: Vec<Value> = text.lines().map(|it| serde_json::from_str(it).unwrap()).collect();
        let name =
            |line: &Value| line["key"].as_str().map_or(line["gap"].to_string(), str::to_owned);
        let cursor = lines.last().and_then(|line| line["cursor"].as_str()).unwrap_or(from);
        (lines.iter().map(name).collect::<Vec<_>>().join(" "), cursor.to_owned())
    };
    put(&cluster, "a b");
    let (_, early) = read(&cluster, "earliest");
    cluster.stop(0).unwrap();
    let data = cluster.nodes()[0].data_dir();
    let backup = data.with_extension("backup");
    assert!(Command::new("cp").arg("-a").args([&data, &backup]).status().unwrap().success());
    cluster.start(0).unwrap();
    put(&cluster, "c d e");
    let (got, late) = read(&cluster, &early);
    assert_eq!(got, "c d e");
    cluster.stop(0).unwrap();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&backup, &data).unwrap();
    cluster.start(0).unwrap();

    let gap = r#"{"from":2,"partition":0,"to":2}"#.parse::<Value>().unwrap();
    let after_gap = |got: &str| {
        let (first, rest) = got.split_once(' ').unwrap();
        assert_eq!(first.parse::<Value>().unwrap(), gap);
        rest.to_owned()
    };
    // While the new log is shorter than the old one, and once it is longer.
    put(&cluster, "v");
    assert_eq!(after_gap(&read(&cluster, &late).0), "v");
    put(&cluster, "w x y z");
    let (got, last) = read(&cluster, &late);
    assert_eq!(after_gap(&got), "v w x y z");
    assert_eq!(read(&cluster, &last).0, "");
    assert_eq!(read(&cluster, &early).0, "v w x y z", "it has read nothing that was lost");
}

#[test]
fn status_counts_a_log_that_is_kept() {
    let settings = "[storage]\nchanges_bytes_max = 1048576\nmemtable_bytes = 262144\n";
    let mut cluster = ProcessCluster::prepare(1, settings).unwrap();
    cluster.start_all().unwrap();
    succeeds(&cluster, &["keyspace", "create", "audit", "--log-age", "forever"]);
    let (file, mut value) = (cluster.path().join("value"), vec![0; 1 << 20]);
    let mut written = 0;
    // The newest segment stays and may hold several values, so only more of them make sure that some go.
    let storage = wait_for("retention", || {
        ChaCha8Rng::seed_from_u64(written).fill_bytes(&mut value);
        std::fs::write(&file, &value).unwrap();
        succeeds(&cluster, &["put", "-k", "audit", "key", "-f", file.to_str().unwrap()]);
        written += 1;
        let status: Value =
            serde_json::from_str(&succeeds(&cluster, &["status", "--json"])).unwrap();
        let storage = status["nodes"][0]["storage"].clone();
        (8 <= written && 4 < storage["changes_first"].as_u64().unwrap()).then_some(storage)
    })
    .unwrap();
    assert!(written << 20 <= storage["change_bytes"].as_u64().unwrap(), "{storage}");
}

#[test]
fn a_node_heals_a_damaged_table() {
    let mut cluster = ProcessCluster::prepare(3, "[storage]\nmemtable_bytes = 262144\n").unwrap();
    cluster.start_all().unwrap();
    wait_until_complete(&cluster);
    let rows = cluster.path().join("rows.jsonl");
    let write_all = |cluster: &ProcessCluster, mark: &str| {
        let row = |key| format!("{{\"id\":\"k{key}\",\"v\":\"{}\"}}\n", mark.repeat(2000));
        std::fs::write(&rows, (0..500).map(row).collect::<String>()).unwrap();
        succeeds(cluster, &["--timeout", "30s", "import", "--key", "id", rows.to_str().unwrap()]);
    };
    write_all(&cluster, "a");
    cluster.stop(VICTIM).unwrap();
    let tables = cluster.nodes()[VICTIM].data_dir().join("storage/tables");
    let tables = std::fs::read_dir(tables).unwrap().map(|entry| entry.unwrap().path());
    let table =
        tables.filter(|path| path.extension().is_some_and(|it| it == "table")).min().unwrap();
    let mut bytes = std::fs::read(&table).unwrap();
    bytes[100] ^= 0xff;
    std::fs::write(&table, bytes).unwrap();
    cluster.start(VICTIM).unwrap();
    write_all(&cluster, "b");
    let set_aside = table.with_extension("table.damaged");
    wait_for("the repair", || set_aside.exists().then_some(())).unwrap();
    wait_until_complete(&cluster);
    succeeds(&cluster, &["status", "--timeout", "60s", "--wait-hints", "--wait-changes"]);
    cluster.kill(0).unwrap();
    let read = succeeds(&cluster, &["--timeout", "30s", "changes", "--json"]);
    assert!(1000 <= read.lines().filter(|line| line.contains("\"key\"")).count());
}

/// The segments of the victim's archives that have a large value, oldest first.
fn large_segments(cluster: &ProcessCluster) -> Vec<PathBuf> {
    let list =
        |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path());
    let mut paths: Vec<PathBuf> = list(cluster.nodes()[VICTIM].data_dir().join("storage/archive"))
        .flat_map(list)
        .filter(|path| path.extension().is_some_and(|it| it == "log"))
        .filter(|path| path.metadata().is_ok_and(|it| 100_000 < it.len()))
        .collect();
    paths.sort();
    paths
}

#[test]
fn a_node_heals_a_damaged_archive() {
    let storage = "changes_bytes_max = 262144\nmemtable_bytes = 262144\nscrub_mib_per_second = 64";
    let mut cluster = ProcessCluster::prepare(3, &format!("[storage]\n{storage}\n")).unwrap();
    cluster.start_all().unwrap();
    wait_until_complete(&cluster);
    succeeds(
        &cluster,
        &["keyspace", "create", "audit", "--partitions", "1", "--log-age", "forever"],
    );
    let (file, mut value) = (cluster.path().join("value"), vec![0; 200_000]);
    let mut random = ChaCha8Rng::seed_from_u64(1);
    wait_for("an archive", || {
        random.fill_bytes(&mut value);
        std::fs::write(&file, &value).unwrap();
        let file = file.to_str().unwrap();
        succeeds(&cluster, &["--timeout", "30s", "put", "-k", "audit", "key", "-f", file]);
        (6 <= large_segments(&cluster).len()).then_some(())
    })
    .unwrap();
    // The scrub begins a round at each start.
    cluster.stop(VICTIM).unwrap();
    let segment = large_segments(&cluster).remove(0);
    let mut bytes = std::fs::read(&segment).unwrap();
    let sound = bytes[5000..5016].to_vec();
    bytes[5000] ^= 0xff;
    std::fs::write(&segment, bytes).unwrap();
    cluster.start(VICTIM).unwrap();
    let set_aside = segment.with_extension("log.damaged");
    wait_for("the repair", || set_aside.exists().then_some(())).unwrap();
    wait_until_complete(&cluster);
    let healed = std::fs::read(&segment).unwrap();
    assert!(healed.windows(sound.len()).any(|it| it == sound));
}

#[test]
fn a_node_heals_a_damaged_change_log_but_not_while_another_is_down() {
    // Deaths go unnoticed for seconds, and the first node waits for no turn.
    let mut cluster = ProcessCluster::prepare(3, "[gossip]\nprobe_interval_ms = 2000\n").unwrap();
    cluster.start_all().unwrap();
    wait_until_complete(&cluster);
    let (file, mut value) = (cluster.path().join("value"), vec![0; 1 << 20]);
    let segment = cluster.nodes()[0].data_dir().join("storage/changes/00000000000000000001.log");
    ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut value);
    std::fs::write(&file, &value).unwrap();
    let at = wait_for("a value that has left the memory", || {
        succeeds(&cluster, &["--timeout", "30s", "put", "key", "-f", file.to_str().unwrap()]);
        let bytes = std::fs::read(&segment).ok().filter(|it| 4 * value.len() < it.len())?;
        bytes.windows(16).position(|it| *it == value[5000..5016])
    })
    .unwrap();
    cluster.kill(2).unwrap();
    File::options()
        .write(true)
        .open(&segment)
        .unwrap()
        .write_all_at(&[!value[5000]], at as u64)
        .unwrap();
    let node = cluster.nodes()[0].id.to_string();
    let read = |cluster: &ProcessCluster| {
        run(cluster, &["--timeout", "1s", "changes", "--node", &node, "--prefix", "none"])
            .status
            .success()
    };
    assert!(!read(&cluster));
    wait_for("the death to be noticed", || {
        cluster.nodes()[0].log().lines().any(|it| it.contains("was lost peer=3")).then_some(())
    })
    .unwrap();
    succeeds(&cluster, &["--timeout", "30s", "put", "other", "", "--if-absent"]);
    cluster.start(2).unwrap();
    wait_for("the repair", || read(&cluster).then_some(())).unwrap();
    wait_until_complete(&cluster);
    succeeds(&cluster, &["status"]);
}

#[test]
fn a_node_alone_does_not_pass_off_its_log_as_whole() {
    let mut cluster = ProcessCluster::prepare(3, "").unwrap();
    cluster.start_all().unwrap();
    wait_until_complete(&cluster);
    succeeds(&cluster, &["--timeout", "30s", "put", "key", "acked"]);
    cluster.kill(0).unwrap();
    assert!(succeeds(&cluster, &["--timeout", "30s", "changes"]).contains("acked"));
    cluster.kill(2).unwrap();
    // It cannot tell this from a partition, in which the others take writes.
    let alone = run(&cluster, &["--timeout", "5s", "changes"]);
    assert_eq!(alone.status.code(), Some(NOTHING_HAPPENED), "{alone:?}");
}
