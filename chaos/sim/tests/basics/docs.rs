//! The manual lists the checkers and the deliberate bugs that exist.

use starling_mutation::Mutation;
use starling_sim::check::CHECKERS;
use starling_sim::trials::TRIALS;

const PAGE: &str = include_str!("../../../../docs/internals/testing.md");
const BUGS: &str = include_str!("../../../../docs/internals/deliberate-bugs.md");

#[test]
fn the_table_of_deliberate_bugs_is_as_declared() {
    let row = |it: Mutation| {
        format!("| `{it:?}` | {} | {} | `{}` |\n", it.bug(), it.checker(), it.trial())
    };
    let rows: String = Mutation::ALL.into_iter().map(row).collect();
    let table = format!("| mutation | bug | checker | trial |\n|---|---|---|---|\n{rows}\n");
    assert!(BUGS.contains(&table), "deliberate-bugs.md should have this table:\n{table}");
}

#[test]
fn every_checker_is_described() {
    for (name, _) in CHECKERS {
        assert!(PAGE.contains(&format!("\n| {name} | G")), "{name}");
    }
}

#[test]
fn bugs_name_checkers_and_trials_that_exist_and_every_trial_has_a_bug() {
    for mutation in Mutation::ALL {
        assert!(CHECKERS.iter().any(|(name, _)| *name == mutation.checker()), "{mutation:?}");
        assert!(TRIALS.iter().any(|trial| trial.name == mutation.trial()), "{mutation:?}");
    }
    for trial in TRIALS {
        assert!(Mutation::ALL.iter().any(|it| it.trial() == trial.name), "{}", trial.name);
    }
}
