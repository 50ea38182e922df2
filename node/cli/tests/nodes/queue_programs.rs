//! The programs of `starling queue work` do not outlive their worker.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

use rustix::process::Signal;

use crate::harness::cluster::Cluster;
use crate::harness::{Process, signal};

#[test]
fn a_program_and_its_children_end_with_their_worker() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 5");
    cluster.succeeds("put job 1");
    for (queue, death) in [("hangup", Signal::HUP), ("kill", Signal::KILL)] {
        cluster.succeeds(&format!("queue create {queue}"));
        // The tests themselves may run under `nohup`.
        let mut command = Command::new("env");
        command.args(["--default-signal=HUP", env!("CARGO_BIN_EXE_starling")]);
        command.args(["--connect", &cluster.seed(), "--tls", "1/tls", "--timeout", "60s"]);
        command.args(["queue", "work", queue, "--", "sh", "-c"]);
        // The worker writes the value only once the watchdog runs.
        command.arg("cat >/dev/null; (sleep 60; echo survived) & echo begun; wait");
        command.current_dir(cluster.dir.path()).stdout(Stdio::piped());
        let mut worker = Process::spawn(&mut command).unwrap();
        let mut output = BufReader::new(worker.stdout.take().unwrap());
        let mut said = String::new();
        output.read_line(&mut said).unwrap();
        signal(&worker, death);
        // The output ends when the last process that has it is gone.
        output.read_to_string(&mut said).unwrap();
        assert_eq!(said, "begun\n", "{queue}");
    }
}
