//! [`Erasures`] tells any thread which events were erased.
//!
//! Invariants:
//!
//! - Every event that storage returns or accepts passes through [`Erasures::redact`]. So an erasure
//!   takes effect at once, and no file written afterwards contains the erased values.
//! - On a node without erasures, the check costs one atomic load per event.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use starling_clock::Stamp;

use crate::{Erasure, Event, KeyspaceId, LogId, Scope, batch};

/// The stamp before which events are erased, by the hash of a key or a prefix.
type Stamps = BTreeMap<u128, Stamp>;

/// The stamps before which the events of one keyspace are erased.
#[derive(Debug, Default)]
struct KeyspaceErasures {
    keys: Stamps,
    /// The erased prefixes, grouped by length.
    prefixes: BTreeMap<u16, Stamps>,
    obsolete: Stamp,
    /// The greatest stamp in `keys` and `prefixes`.
    latest: Stamp,
    /// The greatest stamp among the erasures whose values may still be on the disk.
    unpurged: Stamp,
    /// The greatest stamp among the erasures that are only [hidden](Erasures::hide) so far.
    hidden: Stamp,
}

impl KeyspaceErasures {
    fn before(&self, key: &[u8]) -> Stamp {
        let of_prefix = |(length, stamps): (&u16, &Stamps)| {
            stamps.get(&Scope::hash(key.get(..usize::from(*length))?)).copied()
        };
        let of_key = self.keys.get(&Scope::hash(key)).copied().unwrap_or_default();
        self.prefixes.iter().filter_map(of_prefix).fold(of_key, Stamp::max)
    }
}

#[derive(Debug, Default)]
struct Shared {
    has_any: AtomicBool,
    keyspaces: RwLock<BTreeMap<KeyspaceId, KeyspaceErasures>>,
}

/// See the module documentation. Clones share the erasures.
#[derive(Clone, Debug, Default)]
pub(crate) struct Erasures(Arc<Shared>);

impl Erasures {
    /// Adds erasures that the writer has taken, and will purge.
    pub(crate) fn add(&self, erasures: &[Erasure]) {
        self.insert(erasures, |known, before| {
            known.unpurged = known.unpurged.max(before);
            if known.hidden <= known.unpurged {
                known.hidden = Stamp::ZERO;
            }
        });
    }

    /// Adds erasures of values before the writer has taken them.
    pub(crate) fn hide(&self, erasures: &[Erasure]) {
        let of_values = erasures.iter().filter(|it| it.scope != Scope::Obsolete);
        self.insert(of_values, |known, before| known.hidden = known.hidden.max(before));
    }

    /// Calls `note` with the stamp of each erasure of values.
    fn insert<'a>(
        &self,
        erasures: impl IntoIterator<Item = &'a Erasure>,
        note: impl Fn(&mut KeyspaceErasures, Stamp),
    ) {
        let mut all = self.0.keyspaces.write().unwrap_or_else(PoisonError::into_inner);
        for &Erasure { keyspace, scope, before, .. } in erasures {
            self.0.has_any.store(true, Ordering::Release);
            let known = all.entry(keyspace).or_default();
            let stamp = match scope {
                Scope::Key(hash) => known.keys.entry(hash).or_default(),
                Scope::Prefix(length, hash) => {
                    known.prefixes.entry(length).or_default().entry(hash).or_default()
                }
                Scope::Obsolete => {
                    known.obsolete = known.obsolete.max(before);
                    continue;
                }
            };
            *stamp = before.max(*stamp);
            known.latest = known.latest.max(before);
            note(known, before);
        }
    }

    /// Records that only the values of these `erasures` may still be on the disk.
    pub(crate) fn set_unpurged(&self, erasures: &[Erasure]) {
        let mut all = self.0.keyspaces.write().unwrap_or_else(PoisonError::into_inner);
        for known in all.values_mut() {
            known.unpurged = Stamp::ZERO;
        }
        for erasure in erasures {
            all.entry(erasure.keyspace)
                .and_modify(|it| it.unpurged = it.unpurged.max(erasure.before));
        }
    }

    #[inline]
    fn look<T: Default>(
        &self,
        keyspace: KeyspaceId,
        look: impl FnOnce(&KeyspaceErasures) -> T,
    ) -> T {
        if !self.0.has_any.load(Ordering::Acquire) {
            return T::default();
        }
        self.0
            .keyspaces
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&keyspace)
            .map(look)
            .unwrap_or_default()
    }

    /// The stamp before which the key's events are erased.
    pub(crate) fn before(&self, keyspace: KeyspaceId, key: &[u8]) -> Stamp {
        self.look(keyspace, |known| known.before(key))
    }

    /// From this stamp on, no event of the keyspace is erased.
    pub(crate) fn latest(&self, keyspace: KeyspaceId) -> Stamp {
        self.look(keyspace, |known| known.latest)
    }

    /// From this stamp on, no event of the keyspace on this disk has an erased value.
    pub(crate) fn unpurged(&self, keyspace: KeyspaceId) -> Stamp {
        self.look(keyspace, |known| known.unpurged.max(known.hidden))
    }

    /// The stamp of the keyspace's latest erasure of [`Scope::Obsolete`].
    pub(crate) fn obsolete(&self, keyspace: KeyspaceId) -> Stamp {
        self.look(keyspace, |known| known.obsolete)
    }

    /// Removes erased values from an event; returns whether it had any.
    #[inline]
    pub(crate) fn redact(&self, event: &mut Event) -> bool {
        self.look(event.keyspace, |known| {
            if event.is_batch() {
                event.first_stamp() < known.latest && batch::redact(event, |key| known.before(key))
            } else {
                event.stamp < known.latest
                    && event.stamp < known.before(&event.key)
                    && event.redact()
            }
        })
    }

    /// Applies [`Self::redact`] to each event.
    pub(crate) fn redact_all<'a>(&self, events: impl IntoIterator<Item = &'a mut Event>) {
        for event in events {
            self.redact(event);
        }
    }

    /// The event without erased values.
    pub(crate) fn redacted(&self, mut event: Option<Event>) -> Option<Event> {
        self.redact_all(&mut event);
        event
    }
}

/// The logs and the ranges of stamps that a set of erasures affects.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extent {
    stamps: BTreeMap<(KeyspaceId, Option<u32>), Stamp>,
    /// For each keyspace, the stamp of its latest erasure of [`Scope::Obsolete`].
    pub(crate) obsolete: BTreeMap<KeyspaceId, Stamp>,
}

impl Extent {
    pub(crate) fn of(erasures: &[Erasure]) -> Self {
        let mut extent = Self::default();
        for erasure in erasures {
            let stamp = match erasure.scope {
                Scope::Obsolete => extent.obsolete.entry(erasure.keyspace).or_default(),
                Scope::Key(_) | Scope::Prefix(..) => {
                    extent.stamps.entry((erasure.keyspace, erasure.partition)).or_default()
                }
            };
            *stamp = erasure.before.max(*stamp);
        }
        extent
    }

    /// The stamp before which the log's events may have to be redacted.
    pub(crate) fn before(&self, log: LogId) -> Stamp {
        let of =
            |partition| self.stamps.get(&(log.keyspace, partition)).copied().unwrap_or_default();
        of(None).max(of(Some(log.partition)))
    }
}
