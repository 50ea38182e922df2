//! Runs under random faults, for all test programs of this crate.

use starling_sim::plan::Profile;
use starling_sim::{Run, Settings, check};

pub(crate) fn settings(
    seed: u64,
    profile: Profile,
    nodes: u64,
    seconds: u64,
    rate: u64,
) -> Settings {
    Settings {
        seed,
        nodes,
        duration_us: seconds * 1_000_000,
        profile,
        operations_per_second: rate,
        plan: None,
    }
}

/// Simulates a run and asserts that all guarantees held.
pub(crate) fn passes(settings: &Settings) -> Run {
    let run = starling_sim::run(settings, None);
    let broken: Vec<String> = check::check(&run.history).iter().map(ToString::to_string).collect();
    let Settings { seed, profile, nodes, duration_us, operations_per_second, .. } = settings;
    assert!(
        broken.is_empty(),
        "{}\nreplay: starling-chaos sim --seed {seed} --profile {profile} --nodes {nodes} --duration {}s --rate {operations_per_second}",
        broken.join("\n\n"),
        duration_us / 1_000_000
    );
    assert!(run.history.operations.len() > 20, "there was load");
    run
}
