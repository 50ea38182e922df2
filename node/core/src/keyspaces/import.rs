//! [`Import`]: the state of a keyspace that is filled with events that keep their stamps.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::Reader;
use starling_wire::ImportState;

use crate::base::fields::Writer;

/// An import that keeps stamps, under way or ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Import {
    /// The client's name for what it imports.
    pub source: u64,
    /// Imported events are older than this.
    pub began: HybridTime,
    /// `None` while it is under way.
    pub ended: Option<HybridTime>,
}

impl Import {
    /// Its size when encoded.
    pub(super) const SIZE: usize = 24;

    /// Tombstone floors below this were agreed without the imported events.
    pub fn floor_start(self) -> Stamp {
        self.ended.map_or(Stamp::MAX, |ended| Stamp::new(ended, NodeId(0)))
    }

    /// As clients see it.
    pub(crate) fn to_wire(self) -> ImportState {
        let (source, began) = (self.source, self.began.packed());
        ImportState { source, began, is_complete: self.ended.is_some() }
    }

    pub(super) fn encode(self, out: &mut Writer) {
        out.u64(self.source).u64(self.began.packed()).u64(self.ended.map_or(0, HybridTime::packed));
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Option<Self> {
        let (source, began) = (from.u64().ok()?, HybridTime::from_packed(from.u64().ok()?)?);
        let ended = HybridTime::from_packed(from.u64().ok()?)?;
        Some(Self { source, began, ended: (HybridTime::ZERO < ended).then_some(ended) })
    }
}
