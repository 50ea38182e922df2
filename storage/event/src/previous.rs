//! [`Previous`]: what a change tells of the event that came before it.

use starling_clock::Stamp;

/// The newest stamp that a key had at this replica before an event was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Previous {
    /// The key had no event.
    Absent,
    /// The key's newest event had this stamp.
    Known(Stamp),
    /// The write was blind: it skipped the old tables, whose greatest stamp was this one.
    /// Reading the change through a view of storage makes up for the search.
    AtMost(Stamp),
}

impl Previous {
    /// The stamp, if it is known.
    #[must_use]
    pub fn known(self) -> Option<Stamp> {
        if let Self::Known(stamp) = self { Some(stamp) } else { None }
    }
}

impl From<Option<Stamp>> for Previous {
    fn from(found: Option<Stamp>) -> Self {
        found.map_or(Self::Absent, Self::Known)
    }
}
