//! Runs `starling-chaos verify` on a cluster that somebody else runs and breaks.

use std::process::{Command, Stdio};
use std::time::Duration;

use starling_chaos::processes::{ProcessCluster, wait_for};

/// Nodes compare replicas every two seconds, so that the cluster settles soon.
const SETTINGS: &str = "[limits]\nanti_entropy_interval_ms = 2000\n";

#[test]
fn a_cluster_that_is_broken_meanwhile_is_found_right_and_left_clean() {
    let mut cluster = ProcessCluster::prepare(3, SETTINGS).unwrap();
    cluster.start_all().unwrap();
    let starling = |arguments: &[&str]| {
        let output = cluster.command().args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    starling(&["status", "--timeout", "60s", "--wait-alive", "3", "--wait-complete"]);
    let before = starling(&["keyspace", "list"]);

    let addresses: Vec<String> = cluster.addresses().iter().map(ToString::to_string).collect();
    let tls = cluster.tls_dir();
    let verify = |duration: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_starling-chaos"));
        command.args(["verify", "--duration", duration, "--connect", &addresses.join(",")]);
        command.arg("--tls").arg(&tls).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().unwrap()
    };
    let healthy = verify("3s").wait_with_output().unwrap();
    assert!(healthy.status.success(), "{}", String::from_utf8_lossy(&healthy.stdout));

    let mut verifying = verify("15s");
    let has_begun = || (starling(&["keyspace", "list"]) != before).then_some(());
    wait_for("its keyspaces", has_begun).unwrap();
    // What an operator might try: a crash, and a lost disk.
    std::thread::park_timeout(Duration::from_secs(5));
    cluster.kill(0).unwrap();
    cluster.start(0).unwrap();
    std::thread::park_timeout(Duration::from_secs(4));
    cluster.kill(1).unwrap();
    std::fs::remove_dir_all(cluster.nodes()[1].data_dir()).unwrap();
    cluster.start(1).unwrap();
    wait_for("the verdict", || verifying.try_wait().unwrap()).unwrap();
    let output = verifying.wait_with_output().unwrap();
    let (out, errors) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}\n{errors}");
    assert!(errors.contains("node 1 restarted"), "{errors}");
    assert!(errors.contains("node 2 has a new disk"), "{errors}");

    let after = cluster.command().args(["keyspace", "list"]).output().unwrap();
    assert_eq!(String::from_utf8(after.stdout).unwrap(), before, "its keyspaces are gone");
}
