//! [`Lookup`]: the keys that the writer will look up for a request, so that other threads can read
//! them from the disk first.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::{Event, LogId, LogRequest, Storage, Work};

use super::{Reader, lock};
use crate::local::storage::StorageRequest;

/// A key whose newest version the writer needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lookup {
    log: LogId,
    key: Bytes,
    /// Tables whose stamps are all below this one are not searched.
    from: Stamp,
}

impl Lookup {
    /// The lookups for a request of the write lane. Rare ones may be missing.
    pub fn all_of(request: &StorageRequest, storage: &Storage) -> Vec<Self> {
        match request {
            StorageRequest::Apply { events, .. } => Self::of_events(events, storage),
            StorageRequest::Logs { requests, .. } => {
                requests.iter().flat_map(|request| Self::of_log(request, storage)).collect()
            }
            _ => Vec::new(),
        }
    }

    fn of_events(events: &[Event], storage: &Storage) -> Vec<Self> {
        let reads = |event: &&Event| !event.role().is_log_only() && storage.searches_tables(event);
        let lookup = |event: &Event| Self {
            log: event.log(),
            key: event.key.clone(),
            from: storage.searches_tables_from(event),
        };
        events.iter().filter(reads).map(lookup).collect()
    }

    fn of_log(request: &LogRequest, storage: &Storage) -> Vec<Self> {
        let (log, keys): (LogId, Vec<Bytes>) = match request {
            LogRequest::Newest { log, keys } => (*log, keys.clone()),
            LogRequest::Draft { log, writes, compared, .. } => {
                let keys = writes.iter().flat_map(|write| write.compared_keys(*compared));
                (*log, keys.map(|(_, key)| key).collect())
            }
            LogRequest::DraftAndAccept { log, writes, .. } => {
                let keys = writes.iter().flat_map(|write| write.compared_keys(true));
                (*log, keys.map(|(_, key)| key).collect())
            }
            LogRequest::AcceptAndDecide { cut, .. } => {
                return Self::of_events(&cut.conditional, storage);
            }
            LogRequest::Offer { log, newest, .. } => {
                (*log, newest.iter().map(|(key, _)| key.clone()).collect())
            }
            _ => return Vec::new(),
        };
        keys.into_iter().map(|key| Self { log, key, from: Stamp::ZERO }).collect()
    }
}

impl Reader {
    /// Brings the blocks that a lookup needs into the cache.
    pub fn prefetch(&self, lookup: &Lookup) {
        let view = lock(&self.view).clone();
        // If a block is unreadable, the writer's own lookup reports that.
        let Lookup { log, key, from } = lookup;
        // A full cache takes a block only at its second use.
        for _ in 0..2 {
            _ = Work::Commit.run(|| view.prefetch(*log, key, *from));
        }
    }
}
