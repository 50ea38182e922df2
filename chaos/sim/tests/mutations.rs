//! Every deliberate bug is found by the checker that it names.

use starling_mutation::Mutation;
use starling_sim::check::mutations::{Outcome, Pins, Search};

/// Seeds to try after the pinned one. About one seed in ten finds the bugs that show least often.
const SEEDS: u64 = 100;

#[test]
fn every_deliberate_bug_is_found() {
    let search = Search::new(Pins::read(), SEEDS);
    let mut failures = Vec::new();
    for (mutation, outcome) in search.find_all(&Mutation::ALL, 2, || ()) {
        let Some(advice) = search.advice(mutation, &outcome) else { continue };
        match outcome {
            Outcome::Found(..) => println!("{advice}"),
            Outcome::Broken(..) | Outcome::Missed => failures.push(advice),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
