//! [`Listing`]: which topics of envelopes a client sees when it lists all topics.
//!
//! By default it sees none, or a consumer of `.*` would get every event twice. It sees those that
//! their keyspace's setting lists, and those that it has tried to create: such a client looks for the
//! topic in the list next.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use starling_core::Instant;
use starling_event::KeyspaceId;

use super::{Kafka, settings};

/// The settings are read again after this many milliseconds.
const KEPT_MS: u64 = 1000;

/// The keyspaces whose setting lists their envelopes, as a node has last read them. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct ListedForAll(Arc<Mutex<Reading>>);

#[derive(Debug, Default)]
struct Reading {
    keyspaces: BTreeSet<KeyspaceId>,
    due: Instant,
}

/// The listing of one connection.
#[derive(Debug)]
pub(super) struct Listing {
    for_all: ListedForAll,
    requested: Mutex<BTreeSet<KeyspaceId>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Listing {
    pub(super) fn new(for_all: ListedForAll) -> Self {
        Self { for_all, requested: Mutex::default() }
    }

    /// The client has tried to create the envelopes of this keyspace.
    pub(super) fn request(&self, keyspace: KeyspaceId) {
        lock(&self.requested).insert(keyspace);
    }

    /// A setting has changed through this node.
    pub(super) fn expire(&self) {
        lock(&self.for_all.0).due = Instant::default();
    }

    /// Reads the settings, unless that was done a moment ago. After a failure the last ones stay, so
    /// that no consumer takes its topic for deleted.
    pub(super) async fn refresh(&self, kafka: &Kafka) {
        if kafka.handle.mono() < lock(&self.for_all.0).due {
            return;
        }
        let read = settings::with_listed_envelopes(kafka).await;
        let mut reading = lock(&self.for_all.0);
        reading.due = kafka.handle.mono().plus_ms(KEPT_MS);
        if let Some(keyspaces) = read {
            reading.keyspaces = keyspaces;
        }
    }

    pub(super) fn has_envelopes_of(&self, keyspace: KeyspaceId) -> bool {
        lock(&self.requested).contains(&keyspace)
            || lock(&self.for_all.0).keyspaces.contains(&keyspace)
    }
}
