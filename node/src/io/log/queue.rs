//! [`Queue`]: the lines of the log that wait to be written.
//!
//! Invariants:
//!
//! - Adding a line never waits for the output. Lines are written whole and in order.
//! - Each [`Share`] has room of its own, so a flood of one kind of line drops no other kind.
//! - A line is either written or counted as dropped.

use std::io::Write;
use std::mem::take;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The room of each share: about 10,000 lines.
const SHARE_BYTES_MAX: usize = 2 << 20;

/// A kind of line.
#[derive(Clone, Copy, Debug)]
pub(super) enum Share {
    /// Of the audit trail: what has happened, or may have.
    Acts,
    /// Of the audit trail: refused acts and failed logins.
    Refusals,
    /// What the log says about itself, panics, and the error that ends the process.
    Notices,
    Other,
}

/// Numbers of dropped lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Dropped {
    pub(super) lines: u64,
    /// Those among them that belong to the audit trail.
    pub(super) audit_lines: u64,
}

/// See the module documentation. One thread writes the lines, and any thread may add some.
pub(super) struct Queue {
    state: Mutex<State>,
    arrived: Condvar,
    written: Condvar,
}

struct State {
    lines: Vec<(Share, Vec<u8>)>,
    /// By share, including the lines that are being written.
    bytes: [usize; 4],
    is_writing: bool,
    unreported: Dropped,
    dropped_lines: u64,
}

impl State {
    fn count_dropped(&mut self, share: Share) {
        self.dropped_lines += 1;
        self.unreported.lines += 1;
        self.unreported.audit_lines += u64::from(matches!(share, Share::Acts | Share::Refusals));
    }
}

impl Queue {
    pub(super) const fn new() -> Self {
        let state = State {
            lines: Vec::new(),
            bytes: [0; 4],
            is_writing: false,
            unreported: Dropped { lines: 0, audit_lines: 0 },
            dropped_lines: 0,
        };
        Self { state: Mutex::new(state), arrived: Condvar::new(), written: Condvar::new() }
    }

    /// Adds a line, or drops it if its share is full.
    pub(super) fn push(&self, share: Share, line: &[u8]) {
        let mut state = self.state();
        if SHARE_BYTES_MAX < state.bytes[share as usize] + line.len() {
            state.count_dropped(share);
        } else {
            state.bytes[share as usize] += line.len();
            state.lines.push((share, line.to_vec()));
            self.arrived.notify_one();
        }
    }

    /// Since the start.
    pub(super) fn dropped_lines(&self) -> u64 {
        self.state().dropped_lines
    }

    /// Waits for lines, and writes them. Then calls `report` if lines were dropped since its last
    /// call.
    pub(super) fn write_waiting(&self, output: &mut impl Write, report: impl FnOnce(Dropped)) {
        let state = self.arrived.wait_while(self.state(), |state| state.lines.is_empty());
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        state.is_writing = true;
        let lines = take(&mut state.lines);
        drop(state);

        let mut is_sound = true;
        for (share, line) in lines {
            is_sound = output.write_all(&line).is_ok();
            let mut state = self.state();
            state.bytes[share as usize] -= line.len();
            if !is_sound {
                state.count_dropped(share);
            }
        }
        // A broken output would drop the report too, which would call for another one.
        if is_sound {
            let dropped = take(&mut self.state().unreported);
            if dropped.lines > 0 {
                report(dropped);
            }
        }
        self.state().is_writing = false;
        self.written.notify_all();
    }

    /// Waits until no line is left, but no longer than `timeout`.
    pub(super) fn wait_until_written(&self, timeout: Duration) {
        let is_busy = |state: &mut State| state.is_writing || !state.lines.is_empty();
        drop(self.written.wait_timeout_while(self.state(), timeout, is_busy));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_drops_only_its_own_kind_and_is_reported_once() {
        let queue = Queue::new();
        for share in [Share::Other, Share::Refusals] {
            for _ in 0..SHARE_BYTES_MAX / 1024 + 5 {
                queue.push(share, &[b'.'; 1024]);
            }
        }
        queue.push(Share::Acts, b"act");
        queue.push(Share::Notices, b" panic");
        // Nobody writes, as behind a blocked pipe.
        queue.wait_until_written(Duration::from_millis(1));
        assert_eq!(queue.dropped_lines(), 10);

        let mut output = Vec::new();
        let mut reports = Vec::new();
        queue.write_waiting(&mut output, |dropped| reports.push(dropped));
        assert_eq!(&output[2 * SHARE_BYTES_MAX..], b"act panic");
        queue.push(Share::Other, b" again");
        queue.write_waiting(&mut output, |dropped| reports.push(dropped));
        assert!(output.ends_with(b"panic again"));
        assert_eq!(reports, [Dropped { lines: 10, audit_lines: 5 }]);
    }

    #[test]
    fn lines_that_the_output_refuses_are_reported_once_it_works() {
        let queue = Queue::new();
        let mut reports = Vec::new();
        let mut full: &mut [u8] = &mut [];
        queue.push(Share::Acts, b"lost");
        queue.write_waiting(&mut full, |dropped| reports.push(dropped));
        assert!(reports.is_empty());
        queue.push(Share::Other, b"written");
        queue.write_waiting(&mut Vec::new(), |dropped| reports.push(dropped));
        assert_eq!(reports, [Dropped { lines: 1, audit_lines: 1 }]);
    }
}
