//! G21: a value expires when its time to live has passed, with one event in the log, and takes no other
//! write with it.
//!
//! ```text
//! key     all that is known of one key
//! times   from when a value may be gone, and from when it must be
//! reads   what reads and conditions find
//! log     the expiries in the log, and what replicas hold at the end
//! ```
//!
//! Each of these files says what it does not judge. Deadlines that nodes tell are not used: all times are
//! true ones.

mod key;
mod log;
mod reads;
#[cfg(test)]
mod tests;
mod times;

use super::{Facts, Violation};
use key::Key;
pub(super) use times::Times;

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let (mut violations, times) = (Vec::new(), Times::new(facts.history));
    for (name, expiring) in &facts.history.expiring {
        let logs = log::merge(facts, name, expiring, &mut violations);
        for key in Key::all((facts, &times), name, expiring, &logs) {
            violations.extend(reads::check(&key));
            violations.extend(log::check(&key));
        }
    }
    violations
}
