//! A minute of real nodes under load that are killed, paused, cut off, and given wrong clocks and
//! empty disks; all checkers judge it.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]
#![expect(clippy::print_stderr, reason = "a run tells what it does")]

use std::time::Duration;

use starling_chaos::real::nemesis::Kind;
use starling_chaos::real::workload::WorkloadKind;
use starling_chaos::real::{Settings, run};

#[test]
fn every_guarantee_is_kept_for_a_minute_on_five_nodes() {
    every_guarantee_is_kept_for_a_minute(1, 5);
}

#[test]
fn every_guarantee_is_kept_for_a_minute_on_three_nodes() {
    every_guarantee_is_kept_for_a_minute(73_100, 3);
}

fn every_guarantee_is_kept_for_a_minute(seed: u64, nodes: u16) {
    let kinds = [Kind::Kill, Kind::Pause, Kind::Partition, Kind::Clock, Kind::Wipe];
    let is_possible = |kind: &Kind| {
        let obstacle = kind.obstacle();
        obstacle.inspect(|obstacle| eprintln!("{kind}: skipped, {obstacle}")).is_none()
    };
    let settings = Settings {
        seed,
        nodes,
        duration: Duration::from_mins(1),
        workloads: vec![
            WorkloadKind::Register,
            WorkloadKind::Append,
            WorkloadKind::Delete,
            WorkloadKind::Kafka,
        ],
        kinds: kinds.into_iter().filter(is_possible).collect(),
        clients: 12,
        rate: 100,
        program: None,
        environment: Vec::new(),
        keep: false,
        narrate: |line| eprintln!("{line}"),
    };
    let verdict = run(&settings).unwrap();
    for violation in &verdict.violations {
        eprintln!("{violation}\n");
    }
    let (summary, files) = (verdict.summary(), &verdict.files);
    assert!(verdict.violations.is_empty(), "{summary}; {files:?}; {}", settings.replay());
    // Make sure that there was load, and a fault of each kind.
    assert!(1_000 < verdict.history.operations.len(), "{summary}");
    for kind in &settings.kinds {
        assert!(verdict.faults.iter().any(|fault| fault.kind == kind.name()), "no {kind}");
    }
}
