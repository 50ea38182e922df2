//! Real nodes under load that are killed, paused, cut off, and given wrong clocks and empty disks;
//! all checkers judge them.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]
#![expect(clippy::print_stderr, reason = "a run tells what it does")]

use std::collections::BTreeSet;
use std::time::Duration;

use starling_chaos::real::nemesis::Kind;
use starling_chaos::real::workload::WorkloadKind;
use starling_chaos::real::{Settings, Verdict, run};
use starling_sim::check::judge;

const FAULTS: [Kind; 5] = [Kind::Kill, Kind::Pause, Kind::Partition, Kind::Clock, Kind::Wipe];
const WORKLOADS: [WorkloadKind; 5] = [
    WorkloadKind::Register,
    WorkloadKind::Append,
    WorkloadKind::Delete,
    WorkloadKind::Kafka,
    WorkloadKind::Transfers,
];

/// The tier `system` leaves these to the tier `soak`.
mod soak {
    #[test]
    fn every_guarantee_is_kept_on_three_nodes() {
        super::every_guarantee_is_kept(73_100, 3);
    }

    #[test]
    fn every_guarantee_is_kept_on_five_nodes() {
        super::every_guarantee_is_kept(1, 5);
    }

    #[test]
    fn every_guarantee_is_kept_while_nodes_come_and_go() {
        super::every_guarantee_is_kept_during_ring_changes();
    }
}

#[test]
fn every_guarantee_is_kept_in_a_short_run() {
    let verdict = keeps_every_guarantee(&settings(73_100, 3, &WORKLOADS, &FAULTS));
    assert!(500 < verdict.history.operations.len(), "{}", verdict.summary());
}

#[test]
fn a_group_whose_members_crash_processes_every_event() {
    let verdict = keeps_every_guarantee(&Settings {
        duration: Duration::from_secs(20),
        ..settings(2, 3, &[WorkloadKind::Groups], &[Kind::Kill])
    });
    let tally = judge(&verdict.history).tally;
    assert!(100 < tally.judged("groups", "processed events"), "{tally}");
    assert!(100 < tally.judged("consumers", "acked events"), "{tally}");
}

fn every_guarantee_is_kept_during_ring_changes() {
    let workloads = [
        WorkloadKind::Register,
        WorkloadKind::Streams,
        WorkloadKind::Delete,
        WorkloadKind::Log,
        WorkloadKind::Transfers,
    ];
    // On a slow machine, a cancellation can catch each change of the first minute before it ends.
    let verdict = keeps_every_guarantee(&Settings {
        duration: Duration::from_secs(150),
        ..settings(1, 3, &workloads, &[Kind::Kill, Kind::Topology])
    });
    let layouts: BTreeSet<_> = verdict.history.rings.values().map(|ring| &ring.layout).collect();
    assert!(1 < layouts.len(), "{layouts:?}");
    assert!(3 < verdict.history.nodes.len(), "{}", verdict.summary());
}

fn every_guarantee_is_kept(seed: u64, nodes: u16) {
    // Transfers succeed only while a majority is connected, and the faults leave little such time.
    let duration = Duration::from_secs(150);
    let verdict =
        keeps_every_guarantee(&Settings { duration, ..settings(seed, nodes, &WORKLOADS, &FAULTS) });
    assert!(1_000 < verdict.history.operations.len(), "{}", verdict.summary());
    let tally = judge(&verdict.history).tally;
    assert!(1_000 < tally.judged("topics", "offsets"), "{tally}");
    assert!(50 < tally.judged("appends", "answers to transfers"), "{tally}");
    assert!(100 < tally.judged("appends", "banks in reads"), "{tally}");
}

fn settings(seed: u64, nodes: u16, workloads: &[WorkloadKind], kinds: &[Kind]) -> Settings {
    let is_possible = |kind: &Kind| {
        let obstacle = kind.obstacle();
        obstacle.inspect(|obstacle| eprintln!("skipped: the fault `{kind}` {obstacle}")).is_none()
    };
    Settings {
        seed,
        nodes,
        duration: Duration::from_mins(1),
        workloads: workloads.to_vec(),
        kinds: kinds.iter().copied().filter(is_possible).collect(),
        round_trip: Duration::ZERO,
        clients: 12,
        rate: 100,
        program: None,
        environment: Vec::new(),
        keep: false,
        narrate: |line| eprintln!("{line}"),
    }
}

fn keeps_every_guarantee(settings: &Settings) -> Verdict {
    let verdict = run(settings).unwrap();
    for violation in &verdict.violations {
        eprintln!("{violation}\n");
    }
    let (summary, files) = (verdict.summary(), &verdict.files);
    assert!(verdict.violations.is_empty(), "{summary}; {files:?}; {}", settings.replay());
    // Make sure that there was a fault of each kind.
    for kind in &settings.kinds {
        assert!(verdict.faults.iter().any(|fault| fault.kind == kind.name()), "no {kind}");
    }
    verdict
}
