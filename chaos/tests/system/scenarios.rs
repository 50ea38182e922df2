//! Plays the regression scenarios on real nodes.

use clap::ValueEnum;
use starling_chaos::processes::HarnessError;
use starling_chaos::real::{Scenario, ScenarioError};

#[test]
fn every_scenario_passes() {
    let mut wrong = Vec::new();
    for &scenario in Scenario::value_variants() {
        if let Some(obstacle) = scenario.obstacle() {
            eprintln!("{scenario}: skipped, {obstacle}");
            continue;
        }
        match scenario.play(|line| eprintln!("{line}")) {
            Ok(seen) => eprintln!("{scenario}: {seen}"),
            // For example, no privilege to mount.
            Err(ScenarioError::Harness(HarnessError::Machine(what))) => {
                eprintln!("{scenario}: skipped, {what}");
            }
            Err(error) => wrong.push(format!("{scenario}: {error}")),
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
