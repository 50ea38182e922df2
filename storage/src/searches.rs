//! How much of a long search a unit test runs.
//!
//! Unit tests are not optimized, so the longest searches try every eighth case. `scripts/test soak`
//! sets `STARLING_WHOLE_SEARCHES`, and then they try all.

use proptest::test_runner::Config;

/// The distance between two cases that are tried.
pub(crate) fn stride() -> usize {
    if std::env::var_os("STARLING_WHOLE_SEARCHES").is_some() { 1 } else { 8 }
}

/// The settings of a property test whose whole search has this many cases.
pub(crate) fn of_cases(cases: usize) -> Config {
    Config::with_cases(u32::try_from(cases / stride()).expect("a small number"))
}
