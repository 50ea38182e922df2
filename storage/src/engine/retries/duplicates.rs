//! Recognizes copies of events that were applied here and are no longer in the tree. Applied again,
//! they would enter their log a second time.
//!
//! An event leaves the tree in one of three ways: retention drops it and leaves a horizon on its key,
//! a merge drops it below the tombstone floor, or an offline repair loses it. So without a horizon or
//! a floor, only the changes from before the start must be searched. That matters on a new node, whose
//! changes are in key order: each of its segments may have any stamp.

use super::files::Depth;
use super::trace::{Target, Wanted};
use crate::engine::Storage;
use crate::tree::TreeView;
use crate::{Error, Event, Mode, Provenance};

impl Storage {
    /// The change that applied this event, if it is within retention and its log has not been
    /// dropped since.
    pub(in crate::engine) fn published(&self, event: &Event) -> Result<Option<u64>, Error> {
        self.published_before(event, u64::MAX)
    }

    fn published_before(&self, event: &Event, end: u64) -> Result<Option<u64>, Error> {
        let first = self.first_change(event.log());
        Ok(self.changes.find_event(event, end)?.filter(|sequence| first <= *sequence))
    }

    /// Whether a merge may have dropped the event together with a tombstone.
    fn may_be_collected(&self, event: &Event) -> bool {
        self.tree.floors().get(&event.partition).is_some_and(|floor| event.stamp <= *floor)
    }

    /// Whether the tree has had an event that it lacks now. The event's key must have a newer one.
    pub(in crate::engine) fn was_dropped(
        &self,
        view: &TreeView,
        event: &Event,
        (mode, provenance): (Mode, Provenance),
    ) -> Result<bool, Error> {
        // The horizon costs reads of tables, so it is looked up only to spare reads of indexes.
        let searches_all = !self.changes.is_search_slow(event.stamp)
            || self.may_be_collected(event)
            || Some(event.stamp)
                <= view.newest_dropped(event.partition, event.keyspace, &event.key)?;
        let end = if searches_all { u64::MAX } else { self.retries.first_since_start };
        // The change log's index is asked first, because the other way may search the whole log.
        Ok(self.published_before(event, end)?.is_some()
            || mode == Mode::Copy && self.counts_as_dropped(view, event, provenance)?)
    }

    /// Whether a copy is taken for an event that retention has dropped here, though the change log
    /// may not say so.
    fn counts_as_dropped(
        &self,
        view: &TreeView,
        event: &Event,
        provenance: Provenance,
    ) -> Result<bool, Error> {
        // A vote needs the event, however soon retention drops it.
        if provenance == Provenance::Log {
            return self.has_outlived_its_change(event);
        }
        if !is_gone(view, event)? {
            return Ok(false);
        }
        if provenance != Provenance::Write {
            return Ok(true);
        }
        // A write that was held up may be nowhere yet, and is about to be acknowledged. The change
        // log tells, if it goes back that far.
        let first = self.change_range().0;
        // On a new disk its first changes may be old copies, and say nothing about how far back it goes.
        Ok(1 < first
            && (self.changes.reader().seek(event.stamp)? == first
                || self.is_logged_on_time(event)?))
    }

    /// Whether the log here has taken an event, though the change log may have dropped it since.
    pub(in crate::engine) fn has_outlived_its_change(&self, event: &Event) -> Result<bool, Error> {
        let log = event.log();
        let is_passed = event.stamp <= self.logs.position(log).up_to;
        if !(is_passed || self.logs.is_following(log)) || !self.may_have_dropped_change(event) {
            return Ok(false);
        }
        // No search of the log finds a late event, which may be anywhere in it.
        let is_remembered = self.logs.accounts_for(log, event.stamp) && self.has_trace(event)?;
        Ok(is_remembered || is_passed && self.is_logged_on_time(event)?)
    }

    /// Whether the change log may have had this event, and dropped it. If not, the change log's index
    /// answers for it, and the costly searches of the traces and the log are needless.
    fn may_have_dropped_change(&self, event: &Event) -> bool {
        let is_old = event.stamp <= self.recovered.max(self.changes.greatest_removed())
            // After a gap or a repair, the log may have events that the change log knows nothing of.
            || !self.logs.accounts_for(event.log(), event.stamp);
        is_old && 1 < self.changes.reader().kept().whole_from()
    }

    /// Whether the event is remembered apart from the change log.
    fn has_trace(&self, event: &Event) -> Result<bool, Error> {
        let first = self.first_change(event.log());
        let target = Target::key(event.log(), &event.key);
        let wanted = Wanted::Request(event.request);
        let traces = self.retries.find_dropped(wanted, Depth::All, usize::MAX)?;
        Ok(traces
            .iter()
            .any(|it| (it.stamp, it.target) == (event.stamp, target) && first <= it.change))
    }

    fn is_logged_on_time(&self, event: &Event) -> Result<bool, Error> {
        let (logs, log) = (self.logs.reader(self.changes.reader()), event.log());
        let found = logs.read(log, logs.seek(log, event.stamp)?, 1, 1)?.events;
        Ok(found.first().is_some_and(|logged| logged.change.event.stamp == event.stamp))
    }

    /// Whether an event that is not in the tree was there until a repair lost it. The log of its
    /// partition has it then, or waits for it already: pending once more, it would stay so for
    /// ever.
    pub(in crate::engine) fn was_lost(
        &self,
        event: &Event,
        provenance: Provenance,
    ) -> Result<bool, Error> {
        // A learner has not lost what it is only copying.
        if self.learning().contains(&event.log()) || self.may_be_collected(event) {
            return Ok(false);
        }
        // The repair may have lost its change too. If the log lacks it after all, it is pending at its source.
        let is_of_replica = matches!(provenance, Provenance::AntiEntropy | Provenance::ReadRepair);
        let is_unknown = is_of_replica
            && self.logs.may_have_lost(event.log(), event.stamp)
            && 1 < self.changes.reader().kept().whole_from();
        Ok(is_unknown || self.published_before(event, self.retries.first_since_start)?.is_some())
    }
}

/// Whether retention has dropped the event, or would do so at once.
fn is_gone(view: &TreeView, event: &Event) -> Result<bool, Error> {
    let horizon = view.horizon(event.partition, event.keyspace, &event.key)?;
    Ok(horizon.is_some_and(|horizon| event.stamp <= horizon.gone))
}
