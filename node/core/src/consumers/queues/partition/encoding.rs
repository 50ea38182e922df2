//! How a [`State`] is stored. `docs/internals/queues.md` describes the layout.

use bytes::Bytes;
use starling_wire::QueueGaps;
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{self, List, WireStamp};

use super::lease::{LeaseId, StoredLease};
use super::ranges::Ranges;
use super::state::{Counts, Dying, Failed, Leaving, LogMark, Reopenings, State};
use crate::consumers::queues::records;
use crate::peer::EventName;

/// The first byte of a state in the extended layout. A state in the basic layout is an ordinary
/// [record](records).
const EXTENDED: u8 = 2;

/// The layout in which a state is stored. It depends on the cluster's data format, which is the
/// version of what nodes may store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Layout {
    /// The layout of data format 5, which has no `Extension` fields.
    #[default]
    Basic,
    Extended,
}

#[derive(Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
struct Basics {
    version: u64,
    finished: List<(u64, u64)>,
    failed: List<(u64, Failed)>,
    dying: List<(u64, Dying)>,
    leaving: List<(u64, Leaving)>,
    removed: List<(u64, u64, WireStamp)>,
    counts: Counts,
}

/// A field of [`State`] that is stored only while it is not empty.
#[derive(Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
enum Extension {
    Leased(List<(u64, StoredLease)>),
    Lone(List<u64>),
    FailingSince(List<(u64, u64)>),
    Revived(List<(u64, EventName)>),
    Mark(LogMark),
    Gaps(QueueGaps),
    Reopenings(Reopenings),
    Postponed(List<(u64, LeaseId)>),
}

fn list_of<'a, T: Clone + 'a>(map: impl IntoIterator<Item = (&'a u64, &'a T)>) -> List<(u64, T)> {
    map.into_iter().map(|(offset, value)| (*offset, value.clone())).collect()
}

impl State {
    pub(crate) fn encode(&self, layout: Layout) -> Bytes {
        let basics = Basics {
            version: self.version,
            finished: self.finished.to_steps().into(),
            failed: list_of(&self.failed),
            dying: list_of(&self.dying),
            leaving: list_of(&self.leaving),
            removed: self.removed.clone().into(),
            counts: self.counts,
        };
        if layout == Layout::Basic {
            return records::encode(&basics);
        }
        let mut value = vec![EXTENDED];
        codec::encode(&(basics, self.extensions()), &mut value);
        value.into()
    }

    fn extensions(&self) -> List<Extension> {
        let all = [
            (self.leased.is_empty(), Extension::Leased(list_of(&self.leased))),
            (self.lone.is_empty(), Extension::Lone(self.lone.iter().copied().collect())),
            (self.failing_since.is_empty(), Extension::FailingSince(list_of(&self.failing_since))),
            (self.revived.is_empty(), Extension::Revived(list_of(&self.revived))),
            (self.mark.end == 0, Extension::Mark(self.mark)),
            (self.gaps == QueueGaps::default(), Extension::Gaps(self.gaps)),
            (self.reopenings == Reopenings::default(), Extension::Reopenings(self.reopenings)),
            (self.postponed.is_empty(), Extension::Postponed(list_of(&self.postponed))),
        ];
        all.into_iter().filter(|(is_empty, _)| !is_empty).map(|(_, extension)| extension).collect()
    }

    /// Decodes a stored state, and reports its layout. Returns `None` if the value is damaged, or
    /// was written by a later release.
    pub(crate) fn decode(value: &[u8]) -> Option<(Self, Layout)> {
        let ((basics, extensions), layout): ((Basics, List<Extension>), _) = match value {
            [EXTENDED, rest @ ..] => (codec::decode(rest).ok()?, Layout::Extended),
            _ => ((records::decode(value)?, List::default()), Layout::Basic),
        };
        let mut state = Self {
            version: basics.version,
            finished: Ranges::from_steps(&basics.finished)?,
            failed: basics.failed.0.into_iter().collect(),
            dying: basics.dying.0.into_iter().collect(),
            leaving: basics.leaving.0.into_iter().collect(),
            removed: basics.removed.0,
            counts: basics.counts,
            ..Self::default()
        };
        for extension in extensions.0 {
            match extension {
                Extension::Leased(leases) => state.leased.extend(leases.0),
                Extension::Lone(offsets) => state.lone.extend(offsets.0),
                Extension::FailingSince(times) => state.failing_since.extend(times.0),
                Extension::Revived(events) => state.revived.extend(events.0),
                Extension::Mark(mark) => state.mark = mark,
                Extension::Gaps(gaps) => state.gaps = gaps,
                Extension::Reopenings(reopenings) => state.reopenings = reopenings,
                Extension::Postponed(leases) => state.postponed.extend(leases.0),
            }
        }
        Some((state, layout))
    }
}
