//! Finishes the transactions that had committed when the cluster stopped.
//!
//! Such a transaction may have written its events in some logs, while locks still hold its events
//! for the others. A running cluster would finish those locks, so the export has to do that too.
//!
//! The first merge of the replicas finds the [`Decisions`]. If any of them is unfinished, a second
//! merge reads the keys and locks that it names. One merge is not enough, because the decisions and
//! the locks come after most keys, and memory does not suffice to remember every key until then.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::Stamp;
use starling_core::transactions::status::{Commit, Status, StatusKey};
use starling_event::{Action, Lock, RequestId, is_lock_key, without_lock_prefix};
use starling_storage::offline::export::{self, Replica, Scratch, Sink};
use starling_storage::{Annotation, Event, KeyspaceId, LogId};

use crate::Failure;

/// The decisions to commit whose locks may still be held.
#[derive(Default)]
pub(super) struct Decisions {
    unfinished: BTreeMap<StatusKey, Commit>,
    /// The keyspaces that have had locks.
    locked: BTreeSet<KeyspaceId>,
}

/// An event that only a lock has. It has no stamp yet.
pub(super) struct Unwritten {
    pub(super) event: Event,
    pub(super) revision: u64,
}

impl Decisions {
    /// Takes the next event of the keyspace that has the statuses. The events of a key come oldest first.
    pub(super) fn observe(&mut self, event: &Event) {
        let Some(key) = StatusKey::decode(&event.key) else { return };
        let status = Status::decode(&event.payload).filter(|_| event.action == Action::Put);
        match status.as_ref().and_then(Status::unfinished) {
            Some(commit) => self.unfinished.insert(key, commit.clone()),
            None => self.unfinished.remove(&key),
        };
    }

    /// Notes that a keyspace has an event of a lock.
    pub(super) fn note_lock(&mut self, keyspace: KeyspaceId) {
        self.locked.insert(keyspace);
    }

    /// The keyspaces whose exports may have parts of transactions if a decision is missing.
    pub(super) fn dependent_keyspaces(&self) -> BTreeSet<KeyspaceId> {
        self.locked.clone()
    }

    /// The events that these transactions have yet to write, by keyspace and key. `first_merge` is
    /// the sink of the first merge: both merges must count the same events.
    pub(super) fn unwritten(
        &self,
        first_merge: &impl Sink,
        replicas: &mut [Replica],
        scratch: &Scratch,
    ) -> Result<Vec<Unwritten>, Failure> {
        let mut search = Search { first_merge, keys: BTreeMap::new() };
        for lock in self.unfinished.values().flat_map(|commit| commit.locks.iter()) {
            let keyspace = KeyspaceId(lock.keyspace);
            if first_merge.wants(keyspace) {
                let key = search.keys.entry(keyspace).or_default().entry(lock.key.0.clone());
                // Of several locks on one key, only the last can still be held.
                let key = key.or_default();
                key.lock = key.lock.max(lock.stamp.0);
            }
        }
        if !search.keys.is_empty() {
            export::merge(replicas, scratch, &mut search)?;
        }
        let keys = search.keys.into_values().flat_map(BTreeMap::into_values);
        Ok(keys.filter(|key| !key.is_settled(replicas)).flat_map(LockedKey::unwritten).collect())
    }
}

/// What the replicas have of a key that a decision names.
#[derive(Default)]
struct LockedKey {
    /// The stamp of the lock that commits.
    lock: Stamp,
    /// The events in that lock.
    held: Vec<Event>,
    /// The log and the stamp of the lock's release. A crash can store a release without the events
    /// that follow it.
    release: Option<(LogId, Stamp)>,
    newest: Option<Newest>,
}

/// The newest event of a key, without its value.
struct Newest {
    stamp: Stamp,
    request: RequestId,
    revision: Option<u64>,
}

impl LockedKey {
    /// Whether a tombstone floor has passed the release. Then the held events were written, and may
    /// have been deleted and dropped since.
    fn is_settled(&self, replicas: &[Replica]) -> bool {
        self.release.is_some_and(|(log, stamp)| replicas.iter().any(|it| stamp < it.floor(log)))
    }

    fn unwritten(self) -> impl Iterator<Item = Unwritten> {
        // While the lock is held, nothing else can write the key. So any other event that is later than
        // the lock follows all held events.
        let written = match self.newest.as_ref().filter(|newest| self.lock < newest.stamp) {
            Some(newest) => {
                let place = self.held.iter().position(|event| event.request == newest.request);
                place.map_or(self.held.len(), |place| place + 1)
            }
            None => 0,
        };
        let revision = self.newest.and_then(|newest| newest.revision);
        let revisions = revision.map_or(0, |revision| revision.saturating_add(1))..=u64::MAX;
        let events = self.held.into_iter().skip(written);
        events.zip(revisions).map(|(event, revision)| Unwritten { event, revision })
    }
}

/// The sink of the second merge.
struct Search<'a, S> {
    first_merge: &'a S,
    keys: BTreeMap<KeyspaceId, BTreeMap<Bytes, LockedKey>>,
}

impl<S: Sink> Sink for Search<'_, S> {
    type Error = Failure;

    fn wants(&self, keyspace: KeyspaceId) -> bool {
        self.keys.contains_key(&keyspace)
    }

    fn is_home(&self, replica: usize, log: LogId) -> bool {
        self.first_merge.is_home(replica, log)
    }

    fn floor_start(&self, keyspace: KeyspaceId) -> Stamp {
        self.first_merge.floor_start(keyspace)
    }

    fn event(&mut self, event: Event) -> Result<(), Failure> {
        let Event { keyspace, partition, stamp, request, .. } = event;
        let keys = self.keys.get_mut(&keyspace);
        let Some(key) = keys.and_then(|keys| keys.get_mut(without_lock_prefix(&event.key))) else {
            return Ok(());
        };
        if !is_lock_key(&event.key) {
            let revision = Annotation::of(&event.attributes).revision;
            key.newest = Some(Newest { stamp, request, revision });
        } else if stamp == key.lock {
            // After a restore, the held events still name the keyspace that was backed up.
            let held = Lock::held_in(&event.payload).unwrap_or_default().into_iter();
            key.held = held.map(|held| Event { partition, keyspace, ..held }).collect();
        } else if key.lock < stamp {
            key.release.get_or_insert((event.log(), stamp));
        }
        Ok(())
    }

    fn progress(&mut self, _: u64) {}
}
