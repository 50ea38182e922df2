//! [`Transition`]: how far this node is behind a change of the ring. It limits what the node serves.

use std::collections::BTreeSet;

use starling_storage::LogId;

#[derive(Debug, Default)]
pub(crate) struct Transition {
    learning: BTreeSet<LogId>,
    has_learned: bool,
    is_outdated: bool,
    is_removed: bool,
}

impl Transition {
    /// The logs that this node gains and has not copied yet. It serves nothing of them.
    pub(crate) fn learning(&self) -> &BTreeSet<LogId> {
        &self.learning
    }

    pub(crate) fn begin_learning(&mut self, logs: BTreeSet<LogId>) {
        self.learning = logs;
    }

    pub(crate) fn end_learning(&mut self, copied: &BTreeSet<LogId>) {
        self.learning.retain(|log| !copied.contains(log));
    }

    /// Whether this disk has copied a log in any change of the ring.
    pub(crate) fn has_learned(&self) -> bool {
        self.has_learned
    }

    pub(crate) fn note_learned(&mut self) {
        self.has_learned = true;
    }

    /// Whether there is a later epoch, which storage has failed to take.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    pub(crate) fn set_outdated(&mut self, is_outdated: bool) {
        self.is_outdated = is_outdated;
    }

    /// Whether there is a later epoch without this node.
    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Returns whether that is news.
    pub(crate) fn note_removed(&mut self) -> bool {
        !std::mem::replace(&mut self.is_removed, true)
    }
}
