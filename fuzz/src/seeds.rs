//! Checks that the seeds named `valid-*` are valid. One that is refused at its first byte would leave
//! the rest of a decoder unfuzzed without anybody noticing.

use std::sync::LazyLock;

static EXPECTS_VALID: LazyLock<bool> =
    LazyLock::new(|| std::env::var_os("FUZZ_EXPECT_VALID").is_some());

/// Panics on an invalid input while `scripts/fuzz` runs those seeds.
pub fn check(is_valid: bool) {
    assert!(is_valid || !*EXPECTS_VALID, "this seed is no longer valid");
}
