//! Decides which segments of the write-ahead log are shared, and ends them.
//!
//! A shared segment becomes a part of the change log as it is, and tables name its large payloads. That
//! saves writing them again, but keeps everything else in the file too. So a segment is shared if what was
//! written just before it was mostly events.
//!
//! Invariants:
//!
//! - A segment ends with its memtable. So only the tables of one flush, and their merges, name it.
//! - If anything but a sync fails here, the changes are copied as from any other segment.

use std::collections::BTreeMap;

use super::Storage;
use super::commit::FROZEN_MAX;
use crate::log::Stretch;
use crate::tree::{Address, Placeable};
use crate::wal::Tally;
use crate::{Action, Error, Event, KeyspaceId, Sharing};

/// What was written is evaluated after this many times `log_buffer_bytes_max`.
const WINDOW_BUFFERS: u64 = 4;

/// What the next segment of the write-ahead log is to be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Next {
    /// The log's own, whatever is written.
    #[default]
    Forbidden,
    Own,
    Shared,
    /// As those, and the newest segment ends early for it. That is tried once.
    OwnNow,
    SharedNow,
}

impl Next {
    fn of(is_wanted: bool, is_newest_shared: bool) -> Self {
        match (is_wanted, is_newest_shared) {
            (false, false) => Self::Own,
            (false, true) => Self::OwnNow,
            (true, false) => Self::SharedNow,
            (true, true) => Self::Shared,
        }
    }

    fn is_shared(self) -> bool {
        matches!(self, Self::Shared | Self::SharedNow)
    }

    /// The same, without ending a segment for it.
    fn later(self) -> Self {
        match self {
            Self::OwnNow => Self::Own,
            Self::SharedNow => Self::Shared,
            other => other,
        }
    }
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Sharer {
    rules: Sharing,
    next: Next,
    /// What had been written when it was evaluated last.
    evaluated: Tally,
    /// The large payloads of the active memtable, by internal key.
    payloads: BTreeMap<Vec<u8>, Stretch>,
}

impl Sharer {
    /// Whether a table may name the event's payload instead of storing it.
    pub(super) fn is_large(&self, event: &Event) -> bool {
        self.rules.placed_from.max(1) <= event.payload.len() && event.action == Action::Put
    }

    /// The next segment is not shared, until what is written has been evaluated again.
    pub(super) fn pause(&mut self) {
        if self.next != Next::Forbidden {
            self.next = Next::Own;
        }
    }

    /// Such a payload is in the shared segment.
    pub(super) fn place(&mut self, address: Address<'_>, payload: Stretch) {
        self.payloads.insert(address.key.to_vec(), payload);
    }
}

impl Storage {
    /// Lets the write-ahead log share its segments with the change log and the tables, so that an event is
    /// written once; must be called after each start. Releases before data format 3 cannot read such a
    /// directory.
    pub fn allow_sharing(&mut self) {
        // Retention drops whole segments, and would overshoot.
        let has_room = self.config.wal_segment_bytes_max <= self.config.change_bytes_max / 2;
        if has_room && self.sharer.next == Next::Forbidden {
            self.sharer.next = if self.wal.shared().is_some() { Next::Shared } else { Next::Own };
            self.sharer.evaluated = self.wal.tally();
            self.wal.repeat_from(self.sharer.rules.repeated_from);
        }
    }

    /// Sets other rules than the default, before [`Self::allow_sharing`].
    pub fn set_sharing(&mut self, rules: Sharing) {
        self.sharer.rules = rules;
    }

    /// Bytes that [`Self::status`] counts again, as they are in files with several names: those among
    /// its `table_bytes` that one of the logs has too, and those among its `wal_bytes` that the change
    /// log has too. Reads nothing, and so takes a copy of such a file for a link.
    pub fn linked_bytes(&self) -> (u64, u64) {
        let mut salts = self.changes.shared_salts();
        let in_both = self.wal.shared_sizes().filter(|(salt, _)| salts.contains(salt));
        let of_wal = in_both.map(|(_, bytes)| bytes).sum();
        salts.extend(self.wal.shared_sizes().map(|(salt, _)| salt));
        (self.tree.value_bytes_among(&salts), of_wal)
    }

    /// About how the `table_bytes` of [`Self::status`] divide among the keyspaces, dropped ones too,
    /// with the files of their large values. Costs as [`Self::log_sizes`].
    ///
    /// # Errors
    /// A failed read.
    pub fn table_bytes_by_keyspace(&self) -> Result<BTreeMap<KeyspaceId, u64>, Error> {
        self.tree.keyspace_bytes()
    }

    /// Freezes the memtable if the segment is to be shared and is not, or the other way round, or has
    /// been for long enough; returns whether it did.
    pub(super) fn switch_sharing(&mut self, now_ms: u64) -> Result<bool, Error> {
        self.evaluate_sharing();
        let is_due = matches!(self.sharer.next, Next::OwnNow | Next::SharedNow)
            || self.changes.is_sharing_over(now_ms);
        let must_wait = FROZEN_MAX <= self.tree.frozen() + 1 || self.changes.is_writing();
        if !is_due || must_wait || !self.wal.active_has_records() {
            return Ok(false);
        }
        self.sharer.next = self.sharer.next.later();
        self.rotate_tree().map(|()| true)
    }

    fn evaluate_sharing(&mut self) {
        let (sharer, now) = (&mut self.sharer, self.wal.tally());
        let (events, all) = (now.events - sharer.evaluated.events, now.all - sharer.evaluated.all);
        if sharer.next == Next::Forbidden
            || all < WINDOW_BUFFERS * self.config.log_buffer_bytes_max as u64
        {
            return;
        }
        let Sharing { begin_percent, end_percent, .. } = sharer.rules;
        let percent = if sharer.next.is_shared() { end_percent } else { begin_percent };
        sharer.evaluated = now;
        sharer.next = Next::of(all * percent <= events * 100, self.wal.shared().is_some());
    }

    /// Continues the write-ahead log in a new segment; everything must be synced. Returns the payloads
    /// that the tables of the memtable may name.
    pub(super) fn roll_wal(&mut self) -> Result<Option<Placeable>, Error> {
        let shares = self.sharer.next.is_shared() && unless_fatal(self.changes.prepare_sharing())?;
        let (old, size) = (self.wal.shared().cloned(), self.wal.active_tally());
        self.wal.roll(shares)?;
        self.sharer.next = self.sharer.next.later();
        let payloads = std::mem::take(&mut self.sharer.payloads);
        if let Some(old) = &old {
            unless_fatal(self.changes.end_sharing(old.len))?;
        }
        if let Some(new) = self.wal.shared() {
            unless_fatal(self.changes.share(new))?;
        }
        let least = size * self.sharer.rules.live_percent / 100;
        Ok(old.and_then(|old| Placeable::new(old.head.first, old.path, least, payloads)))
    }
}

/// The default for an error that leaves storage usable.
fn unless_fatal<T: Default>(result: Result<T, Error>) -> Result<T, Error> {
    match result {
        Err(error @ Error::WriteFailed { .. }) => Err(error),
        result => Ok(result.unwrap_or_default()),
    }
}
