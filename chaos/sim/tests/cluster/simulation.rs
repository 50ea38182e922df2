//! Runs under random faults: they are deterministic, and give the checkers work.

use starling_clock::NodeId;
use starling_sim::history::{Command, History, IncidentKind, Reply};
use starling_sim::plan::{Fault, FaultKind, Plan, Profile};
use starling_sim::{Settings, check};
use starling_wire::{ErrorCode, ErrorKind};

use crate::runs::{passes, settings};

#[test]
fn one_seed_gives_one_run_byte_for_byte() {
    for (seed, profile) in [
        (11, Profile::All),
        (12, Profile::Net),
        (13, Profile::Disk),
        (14, Profile::Topics),
        (15, Profile::Expiry),
        (16, Profile::Erasures),
        (17, Profile::Jobs),
        (18, Profile::Indexes),
    ] {
        let settings = settings(seed, profile, 3, 3, 60);
        let (first, second) =
            (starling_sim::run(&settings, None), starling_sim::run(&settings, None));
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert_eq!(first.events, second.events);
        assert_eq!(first.history.operations, second.history.operations);
        let other = Settings { seed: seed + 100, ..settings };
        assert_ne!(first.trace_hash, starling_sim::run(&other, None).trace_hash);
    }
}

/// A node that had just started gave a batch the time at which it had crashed.
#[test]
fn records_that_a_starting_node_is_sent_do_not_expire_early() {
    passes(&settings(299, Profile::Expiry, 5, 20, 200));
}

#[test]
fn runs_share_segments_with_change_logs_and_tables() {
    for profile in [Profile::All, Profile::Topics] {
        let runs = (1..=3).map(|seed| passes(&settings(seed, profile, 3, 10, 200)));
        let files: Vec<String> = runs.flat_map(|run| run.files).collect();
        for suffix in ["open", "values"] {
            assert!(files.iter().any(|name| name.rsplit('.').next() == Some(suffix)), "{files:?}");
        }
    }
}

#[test]
fn a_calm_cluster_does_everything_that_it_is_asked() {
    let run = passes(&settings(5, Profile::Calm, 5, 3, 60));
    let is_dropped = |name: &str| run.history.dropped.values().any(|dropped| dropped == name);
    for operation in &run.history.operations {
        match operation.reply {
            // A keyspace that clients keep dropping may not exist, and has levels of its own.
            Reply::Error { kind: ErrorKind::ChangeRequest, .. }
                if is_dropped(&operation.keyspace) => {}
            // Clients ask for the settings that it had before the operator altered it.
            Reply::Error { code: ErrorCode::KeyspaceExists, .. }
                if run.history.altered.iter().any(|(_, it)| it.name.0 == operation.keyspace) => {}
            // Clients find the coordinator of a group by asking.
            Reply::Error { code: ErrorCode::NotHome, .. }
                if matches!(operation.command, Command::Commit { .. } | Command::Offset { .. }) => {
            }
            // Clients with short timeouts allow only milliseconds for a stamp, by their estimate of
            // the time.
            Reply::Error { code: ErrorCode::Overloaded, .. } if operation.until != 0 => {}
            Reply::Error { .. } => panic!("{operation:?}"),
            _ => {}
        }
    }
    assert!(run.history.healed_at_us.is_some());
}

/// Queues fill up repeatedly and nothing else is wrong: clients get an error, and the checker of G2
/// makes sure that none waits for its deadline.
#[test]
fn full_queues_are_told_and_not_waited_for() {
    let mut refused = 0;
    for seed in 1..=3 {
        let kind = FaultKind::Narrow { bytes_per_ms: 1_000 };
        let fault = Fault { from_us: 0, to_us: 10_000_000, kind };
        let plan = Some(Plan { faults: vec![fault] });
        let run = passes(&Settings { plan, ..settings(seed, Profile::Calm, 3, 5, 200) });
        assert!(run.history.only_queues);
        for operation in &run.history.operations {
            let Reply::Error { code, .. } = operation.reply else { continue };
            refused += usize::from(matches!(code, ErrorCode::Overloaded | ErrorCode::Failed));
        }
    }
    assert!(refused > 0, "queues were full");
}

#[test]
fn every_checker_has_work_while_disks_are_replaced() {
    let run_with_replacements = |seed| {
        let replace = |node| Fault {
            from_us: node * 2_000_000,
            to_us: 14_000_000,
            kind: FaultKind::Replace { node: NodeId(node) },
        };
        let plan = Some(Plan { faults: (1..=3).map(replace).collect() });
        passes(&Settings { plan, ..settings(seed, Profile::Calm, 3, 13, 60) }).history
    };
    // A further disk is replaced only at a moment when the replicas are equal. In some runs they are not,
    // because their merges drop old versions at different times.
    let has_several_replacements = |history: &History| {
        2 <= history.incidents.iter().filter(|it| it.what == IncidentKind::Wiped).count()
    };
    let histories: Vec<History> =
        (1..=5).map(run_with_replacements).filter(has_several_replacements).take(3).collect();
    assert_eq!(histories.len(), 3);
    let mut tally = check::Tally::default();
    for history in &histories {
        tally.add(&check::judge(history).tally);
    }
    assert_eq!(tally.idle(), [""; 0], "{tally}");
    assert!(1_000 < tally.judged("one log", "held events in the log"), "{tally}");
    assert!(tally.judged("convergence", "altered keyspaces") > 0, "{tally}");
}

#[test]
fn topics_keep_their_records_and_no_read_shows_a_part_of_a_transfer() {
    let subjects = [
        ("topics", "repeated records, once"),
        ("topics", "batches in order"),
        ("topics", "gaps that were refused"),
        ("topics", "records compacted away"),
        ("topics", "deletions"),
        ("topics", "keys read"),
        ("topics", "conditions that held"),
        ("topics", "conflicts"),
        ("appends", "answers to transfers"),
        ("appends", "banks in reads"),
        ("ring", "switches"),
    ];
    let mut tally = check::Tally::default();
    for seed in 1..=15 {
        let run = passes(&settings(seed, Profile::Topics, 4, 10, 200));
        tally.add(&check::judge(&run.history).tally);
        // Few runs judge a deletion, and every change of the core's timing changes which do.
        if 5 <= seed && subjects.iter().all(|(checker, it)| tally.judged(checker, it) > 0) {
            break;
        }
    }
    for (checker, subject) in subjects {
        assert!(tally.judged(checker, subject) > 0, "{subject}\n{tally}");
    }
}

#[test]
fn values_expire_on_time() {
    let mut tally = check::Tally::default();
    for seed in [1, 2, 7] {
        tally
            .add(&check::judge(&passes(&settings(seed, Profile::Expiry, 4, 8, 200)).history).tally);
    }
    for subject in [
        "values found",
        "tombstones found",
        "conditions",
        "keys at QUORUM",
        "places of expiries",
        "expiries within 2 s",
        "ends of logs",
        "keys after a merge",
    ] {
        assert!(tally.judged("expiry", subject) > 0, "{subject}\n{tally}");
    }
}

#[test]
fn erased_values_are_gone_and_sinks_equal_their_tables() {
    let mut tally = check::Tally::default();
    let mut has_searched_files = false;
    for seed in [1, 2, 7] {
        let run = passes(&settings(seed, Profile::Erasures, 4, 8, 200));
        let looks = &run.history.erasing.looks;
        has_searched_files |= looks.iter().any(|it| it.place == "files" && !it.values.is_empty());
        tally.add(&check::judge(&run.history).tally);
    }
    assert!(has_searched_files);
    for (checker, subject) in
        [("erasure", "erased values"), ("erasure", "other values"), ("sink", "keys of sinks")]
    {
        assert!(tally.judged(checker, subject) > 0, "{subject}\n{tally}");
    }
}

#[test]
fn queries_find_their_rows_amid_faults() {
    let mut tally = check::Tally::default();
    for seed in [2, 5] {
        let run = passes(&settings(seed, Profile::Indexes, 4, 6, 200));
        tally.add(&check::judge(&run.history).tally);
    }
    for subject in ["returned rows", "unchanged rows", "rewritten rows", "final queries"] {
        assert!(tally.judged("indexes", subject) > 0, "{subject}\n{tally}");
    }
}

#[test]
fn jobs_end_as_done_or_dead_and_have_no_erased_values() {
    let mut tally = check::Tally::default();
    let mut has_searched_jobs = false;
    // The second seed has erasures, and no faults.
    for seed in [5, 19] {
        let run = passes(&settings(seed, Profile::Jobs, 4, 6, 200));
        let looks = &run.history.erasing.looks;
        has_searched_jobs |= looks.iter().any(|it| it.place == "jobs" && !it.values.is_empty());
        tally.add(&check::judge(&run.history).tally);
    }
    assert!(has_searched_jobs);
    for subject in [
        "acknowledged jobs",
        "jobs in order",
        "writes with one job",
        "dead letters",
        "jobs that end",
    ] {
        assert!(tally.judged("queues", subject) > 0, "{subject}\n{tally}");
    }
    for subject in ["values that fall due", "due times", "filtered jobs", "postponed jobs"] {
        assert!(tally.judged("due", subject) > 0, "{subject}\n{tally}");
    }
}
