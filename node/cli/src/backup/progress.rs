//! [`Progress`]: how many events a command has moved, for the person who waits and for its last line.

use std::cell::Cell;

use indicatif::ProgressBar;

use crate::output::{Out, count, size};

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Progress {
    bar: ProgressBar,
    /// Events and their bytes.
    done: Cell<(u64, u64)>,
    /// The bytes of all events, if they are known.
    all: Option<u64>,
}

impl Progress {
    pub(super) fn new(out: Out, all: Option<u64>) -> Self {
        Self { bar: out.spinner(), done: Cell::default(), all }
    }

    pub(super) fn add(&self, events: u64, bytes: u64) {
        let before = self.done.get();
        self.done.set((before.0 + events, before.1 + bytes));
        let of_all = self.all.map_or_default(|all| format!(" of {}", size(all)));
        self.bar.set_message(self.text() + &of_all);
        self.bar.tick();
    }

    /// Events and their bytes.
    pub(super) fn done(&self) -> (u64, u64) {
        self.done.get()
    }

    pub(super) fn text(&self) -> String {
        let (events, bytes) = self.done();
        format!("{}, {}", count(events, "event"), size(bytes))
    }

    /// Makes room for other output.
    pub(super) fn clear(&self) {
        self.bar.finish_and_clear();
    }
}
