//! [`Throttle`]: bounds the lines that clients without any right can cause.
//!
//! Invariants:
//!
//! - It admits at most [`LINES_MAX`] lines in a [`WINDOW`].
//! - One source gets at most [`SOURCE_LINES_MAX`] of them, so its flood hides no other source.
//! - The next line that is admitted has the count of those that were not.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::io::time::uptime;

const WINDOW: Duration = Duration::from_mins(1);
const LINES_MAX: u32 = 60;
const SOURCE_LINES_MAX: u32 = 10;

/// See the module documentation.
pub(super) struct Throttle(Mutex<Window>);

struct Window {
    began: Duration,
    /// The admitted lines, by their source.
    lines: BTreeMap<String, u32>,
    omitted: u64,
}

impl Throttle {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(Window { began: Duration::ZERO, lines: BTreeMap::new(), omitted: 0 }))
    }

    /// If a line of this source may be logged, returns how many were omitted before it.
    pub(super) fn admit(&self, source: &impl Debug) -> Option<u64> {
        self.admit_at(uptime(), format!("{source:?}"))
    }

    fn admit_at(&self, now: Duration, source: String) -> Option<u64> {
        let mut window = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if window.began + WINDOW <= now {
            window.began = now;
            window.lines.clear();
        }
        let all: u32 = window.lines.values().sum();
        let own = window.lines.get(&source).copied().unwrap_or(0);
        if LINES_MAX <= all || SOURCE_LINES_MAX <= own {
            window.omitted += 1;
            return None;
        }
        window.lines.insert(source, own + 1);
        Some(std::mem::take(&mut window.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_bounded_and_counted_and_hides_no_other_source() {
        let throttle = Throttle::new();
        let admit = |s: u64, source: &str| throttle.admit_at(Duration::from_secs(s), source.into());
        assert_eq!((0..1000).filter_map(|_| admit(1, "flood")).count(), 10);
        assert_eq!(admit(2, "other"), Some(990));
        assert_eq!((0..1000).filter_map(|it: u32| admit(3, &it.to_string())).count(), 49);
        assert_eq!(throttle.0.lock().unwrap().lines.len(), 51);
        assert_eq!(admit(60, "flood"), Some(951));
    }
}
