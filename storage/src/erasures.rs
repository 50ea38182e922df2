//! [`Erasures`] tells any thread which events were erased.
//!
//! Invariants:
//!
//! - Every event that storage returns or accepts passes through [`Erasures::redact`]. So an erasure
//!   takes effect at once, and no file written afterwards contains the erased values.
//! - A value that [quotes](Quote) an event is erased with that event, whenever it was written.
//! - On a node without erasures, the check costs one atomic load per event.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use starling_clock::Stamp;
use starling_event::{Quote, without_lock_prefix};

use crate::{Erasure, Event, KeyspaceId, LogId, Scope, batch};

/// The hash of each erased key or prefix, with the stamp before which its events are erased. A later
/// erasure does not replace an earlier one, because another keyspace may have inherited only that.
type Stamps = BTreeSet<(u128, Stamp)>;
type ByKeyspace = BTreeMap<KeyspaceId, KeyspaceErasures>;

/// The stamps before which the events of one keyspace are erased.
#[derive(Debug, Default)]
struct KeyspaceErasures {
    keys: Stamps,
    /// The erased prefixes, grouped by length.
    prefixes: BTreeMap<u16, Stamps>,
    /// The keyspaces whose erasures this one has [inherited](Scope::Inherited), each up to a stamp.
    donors: BTreeMap<KeyspaceId, Stamp>,
    obsolete: Stamp,
    /// The greatest stamp in `keys`, `prefixes` and `donors`.
    latest: Stamp,
    /// The greatest stamp among the erasures whose values may still be on the disk.
    unpurged: Stamp,
    /// The greatest stamp among the erasures that are only [hidden](Erasures::hide) so far.
    hidden: Stamp,
}

impl KeyspaceErasures {
    /// The stamp of the key's latest erasure up to `until`, without inherited erasures.
    fn own_before(&self, key: &[u8], until: Stamp) -> Stamp {
        let latest = |stamps: &Stamps, bytes: &[u8]| {
            let hash = Scope::hash(bytes);
            stamps.range((hash, Stamp::ZERO)..=(hash, until)).next_back().map(|it| it.1)
        };
        let of_prefix =
            |(length, stamps): (&u16, &Stamps)| latest(stamps, key.get(..usize::from(*length))?);
        let of_key = latest(&self.keys, key).unwrap_or_default();
        self.prefixes.iter().filter_map(of_prefix).fold(of_key, Stamp::max)
    }

    fn before(&self, all: &ByKeyspace, key: &[u8]) -> Stamp {
        let inherited = self
            .donors
            .iter()
            .filter_map(|(donor, until)| Some(all.get(donor)?.own_before(key, *until)));
        inherited.fold(self.own_before(key, Stamp::MAX), Stamp::max)
    }

    fn own_unpurged(&self) -> Stamp {
        self.unpurged.max(self.hidden)
    }

    /// Includes the donors, because their erasures may arrive after the record that inherits them.
    fn unpurged(&self, all: &ByKeyspace) -> Stamp {
        let inherited = self
            .donors
            .iter()
            .filter_map(|(donor, until)| Some(all.get(donor)?.own_unpurged().min(*until)));
        inherited.fold(self.own_unpurged(), Stamp::max)
    }
}

#[derive(Debug, Default)]
struct Shared {
    has_any: AtomicBool,
    keyspaces: RwLock<ByKeyspace>,
    /// The keyspaces whose keys may be quotes.
    quoting: RwLock<Vec<KeyspaceId>>,
}

/// See the module documentation. Clones share the erasures.
#[derive(Clone, Debug, Default)]
pub(crate) struct Erasures(Arc<Shared>);

impl Erasures {
    /// Sets the keyspaces whose keys may be [quotes](Quote).
    pub(crate) fn set_quoting(&self, keyspaces: Vec<KeyspaceId>) {
        *self.0.quoting.write().unwrap_or_else(PoisonError::into_inner) = keyspaces;
    }

    pub(crate) fn quoting(&self) -> RwLockReadGuard<'_, Vec<KeyspaceId>> {
        self.0.quoting.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether any value of the keyspace may quote an erased event, whatever its own stamp.
    #[inline]
    fn may_quote_erased(&self, keyspace: KeyspaceId) -> bool {
        self.0.has_any.load(Ordering::Acquire) && self.quoting().contains(&keyspace)
    }

    /// Whether this is the key of a value that quotes an erased event.
    #[inline]
    pub(crate) fn is_erased_quote(&self, keyspace: KeyspaceId, key: &[u8]) -> bool {
        let Some(quote) = Quote::of_key(key).filter(|_| self.may_quote_erased(keyspace)) else {
            return false;
        };
        // Without the quoted key, any later erasure may have been about it.
        if quote.key.is_empty() {
            quote.stamp < self.latest(quote.keyspace)
        } else {
            quote.stamp < self.before(quote.keyspace, quote.key)
        }
    }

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
            match scope {
                Scope::Key(hash) => _ = known.keys.insert((hash, before)),
                Scope::Prefix(length, hash) => {
                    known.prefixes.entry(length).or_default().insert((hash, before));
                }
                Scope::Inherited(donor) => {
                    let until = known.donors.entry(donor).or_default();
                    *until = before.max(*until);
                }
                Scope::Obsolete => {
                    known.obsolete = known.obsolete.max(before);
                    continue;
                }
            }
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
        look: impl FnOnce(&KeyspaceErasures, &ByKeyspace) -> T,
    ) -> T {
        if !self.0.has_any.load(Ordering::Acquire) {
            return T::default();
        }
        let all = self.0.keyspaces.read().unwrap_or_else(PoisonError::into_inner);
        all.get(&keyspace).map_or_default(|known| look(known, &all))
    }

    /// The stamp before which the key's events are erased. The locks of a key are erased with it.
    pub(crate) fn before(&self, keyspace: KeyspaceId, key: &[u8]) -> Stamp {
        self.look(keyspace, |known, all| known.before(all, without_lock_prefix(key)))
    }

    /// From this stamp on, no event of the keyspace is erased.
    pub(crate) fn latest(&self, keyspace: KeyspaceId) -> Stamp {
        if self.may_quote_erased(keyspace) {
            return Stamp::MAX;
        }
        self.look(keyspace, |known, _| known.latest)
    }

    /// From this stamp on, no event of the keyspace on this disk has an erased value.
    pub(crate) fn unpurged(&self, keyspace: KeyspaceId) -> Stamp {
        if self.may_quote_erased(keyspace) {
            return Stamp::MAX;
        }
        self.look(keyspace, KeyspaceErasures::unpurged)
    }

    /// The stamp of the keyspace's latest erasure of [`Scope::Obsolete`].
    pub(crate) fn obsolete(&self, keyspace: KeyspaceId) -> Stamp {
        self.look(keyspace, |known, _| known.obsolete)
    }

    /// Removes erased values from an event; returns whether it had any.
    #[inline]
    pub(crate) fn redact(&self, event: &mut Event) -> bool {
        if self.is_erased_quote(event.keyspace, &event.key) {
            return event.redact();
        }
        self.look(event.keyspace, |known, all| {
            if event.is_batch() {
                event.first_stamp() < known.latest
                    && batch::redact(event, |key| known.before(all, key))
            } else {
                event.stamp < known.latest
                    && event.stamp < known.before(all, without_lock_prefix(&event.key))
                    && event.redact()
            }
        })
    }

    /// Applies [`Self::redact`] to each event.
    pub(crate) fn redact_all<'a>(&self, events: impl IntoIterator<Item = &'a mut Event>) {
        if !self.0.has_any.load(Ordering::Acquire) {
            return;
        }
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
    /// The extent of the `new` erasures. That includes the keyspaces which have inherited one of them
    /// by one of the `earlier` erasures.
    pub(crate) fn of(earlier: &[Erasure], new: &[Erasure]) -> Self {
        let mut oldest = BTreeMap::<KeyspaceId, Stamp>::new();
        for erasure in new {
            let stamp = oldest.entry(erasure.keyspace).or_insert(erasure.before);
            *stamp = erasure.before.min(*stamp);
        }
        let inherits_new = |erasure: &&Erasure| match erasure.scope {
            Scope::Inherited(donor) => oldest.get(&donor).is_some_and(|it| *it <= erasure.before),
            Scope::Key(_) | Scope::Prefix(..) | Scope::Obsolete => false,
        };
        let mut extent = Self::default();
        for erasure in earlier.iter().filter(inherits_new).chain(new) {
            let stamp = match erasure.scope {
                Scope::Obsolete => extent.obsolete.entry(erasure.keyspace).or_default(),
                Scope::Key(_) | Scope::Prefix(..) | Scope::Inherited(_) => {
                    extent.stamps.entry((erasure.keyspace, erasure.partition)).or_default()
                }
            };
            *stamp = erasure.before.max(*stamp);
        }
        extent
    }

    /// Adds the keyspaces that have [quotes](Quote), which may be younger than the erasures.
    pub(crate) fn with_quotes(mut self, quoting: &[KeyspaceId]) -> Self {
        if !self.stamps.is_empty() {
            self.stamps.extend(quoting.iter().map(|&keyspace| ((keyspace, None), Stamp::MAX)));
        }
        self
    }

    /// The stamp before which the log's events may have to be redacted.
    pub(crate) fn before(&self, log: LogId) -> Stamp {
        let of =
            |partition| self.stamps.get(&(log.keyspace, partition)).copied().unwrap_or_default();
        of(None).max(of(Some(log.partition)))
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId};

    use super::*;

    const DONOR: KeyspaceId = KeyspaceId(1);
    const HEIR: KeyspaceId = KeyspaceId(2);

    fn stamp(ms: u64) -> Stamp {
        Stamp::new(HybridTime::new(ms, 0), NodeId(1))
    }

    fn erasure(keyspace: KeyspaceId, scope: Scope, ms: u64) -> Erasure {
        Erasure { keyspace, name: 7, partition: None, scope, before: stamp(ms) }
    }

    fn of_key(key: &[u8], ms: u64) -> Erasure {
        erasure(DONOR, Scope::Key(Scope::hash(key)), ms)
    }

    #[test]
    fn a_keyspace_inherits_exactly_the_erasures_up_to_its_stamp() {
        let other = KeyspaceId(3);
        let all = [
            erasure(HEIR, Scope::Inherited(DONOR), 20),
            erasure(other, Scope::Inherited(HEIR), 40),
            of_key(b"twice", 10),
            of_key(b"twice", 30),
            of_key(b"later", 30),
            erasure(DONOR, Scope::Prefix(2, Scope::hash(b"p/")), 20),
        ];
        let erasures = Erasures::default();
        erasures.add(&Erasure::decode_all(&Erasure::encode_all(&all)).unwrap());
        let stamps = |keyspace| {
            ["twice", "later", "p/1"].map(|key| erasures.before(keyspace, key.as_bytes()))
        };
        assert_eq!(stamps(DONOR), [stamp(30), stamp(30), stamp(20)]);
        assert_eq!(stamps(HEIR), [stamp(10), Stamp::ZERO, stamp(20)]);
        assert_eq!(stamps(other), [Stamp::ZERO; 3]);
        assert_eq!(erasures.latest(HEIR), stamp(20));
    }

    #[test]
    fn an_inherited_erasure_that_arrives_late_is_purged_from_the_heir_too() {
        let earlier = [erasure(HEIR, Scope::Inherited(DONOR), 20)];
        let erasures = Erasures::default();
        erasures.add(&earlier);
        erasures.set_unpurged(&[]);
        assert_eq!(erasures.unpurged(HEIR), Stamp::ZERO);
        erasures.add(&[of_key(b"ada", 10)]);
        assert_eq!(erasures.unpurged(HEIR), stamp(10));

        let log = LogId { keyspace: HEIR, partition: 5 };
        assert_eq!(Extent::of(&earlier, &[of_key(b"ada", 10)]).before(log), stamp(20));
        assert_eq!(Extent::of(&earlier, &[of_key(b"ada", 30)]).before(log), Stamp::ZERO);
    }
}
