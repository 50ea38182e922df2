//! Checkers of what the operations of a history cannot express. Each is a pure function of the calls
//! that one session has made, one after the other, on something that no other session changes.

pub(super) mod commits;
pub(super) mod jobs;
mod timeline;
pub(super) mod values;

/// Steps that a violation shows, up to the one that breaks the guarantee.
const SHOWN_MAX: usize = 8;

fn evidence<T: ToString>(steps: &[T]) -> Vec<String> {
    steps[steps.len().saturating_sub(SHOWN_MAX)..].iter().map(T::to_string).collect()
}

fn seconds(us: u64) -> String {
    format!("{}.{:06} s", us / 1_000_000, us % 1_000_000)
}
