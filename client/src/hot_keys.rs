//! [`HotKeys`]: lets the requests for a key wait in the client once a node has refused one as overloaded.
//!
//! Repeating them all would cost the node as much as serving them, and other keys would wait behind.
//!
//! Invariants:
//!
//! - A key is remembered only while it has requests. Other keys cost one atomic read while there is none.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Requests of such a key that are in flight.
const IN_FLIGHT_MAX: usize = 8;

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct HotKeys {
    /// By hash: the turns of the key, and how many requests have or want one.
    keys: Mutex<BTreeMap<u64, (Arc<Semaphore>, usize)>>,
    count: AtomicUsize,
}

/// The turn of a request, or its place in the queue.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    keys: &'a HotKeys,
    hash: u64,
    permit: Option<OwnedSemaphorePermit>,
}

impl HotKeys {
    /// Waits for the turn of a request; `None` if its key is not hot. It is once one `was_refused`.
    pub(crate) async fn turn(
        &self,
        (keyspace, key): (&str, &[u8]),
        was_refused: bool,
    ) -> Option<Turn<'_>> {
        if !was_refused && self.count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let hash = xxh3_64_with_seed(key, xxh3_64(keyspace.as_bytes()));
        let turns = self.enter(hash, was_refused)?;
        let mut turn = Turn { keys: self, hash, permit: None };
        turn.permit = turns.acquire_owned().await.ok();
        Some(turn)
    }

    fn enter(&self, hash: u64, was_refused: bool) -> Option<Arc<Semaphore>> {
        let mut keys = self.lock();
        if was_refused {
            keys.entry(hash).or_insert_with(|| (Arc::new(Semaphore::new(IN_FLIGHT_MAX)), 0));
            self.count.store(keys.len(), Ordering::Relaxed);
        }
        let (turns, requests) = keys.get_mut(&hash)?;
        *requests += 1;
        Some(Arc::clone(turns))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, (Arc<Semaphore>, usize)>> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut keys = self.keys.lock();
        match keys.get_mut(&self.hash) {
            Some((_, requests @ 2..)) => *requests -= 1,
            _ => _ = keys.remove(&self.hash),
        }
        self.keys.count.store(keys.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_a_refused_key_waits_and_only_while_it_has_requests() {
        let (keys, hot) = (HotKeys::default(), ("k", &b"hot"[..]));
        let turn = |key, was_refused| keys.turn(key, was_refused).now_or_never();
        assert!(turn(hot, false).unwrap().is_none());
        let mut turns: Vec<_> =
            (0..IN_FLIGHT_MAX).map(|at| turn(hot, at == 0).unwrap().unwrap()).collect();
        assert!(turn(hot, false).is_none(), "it waits");
        assert!(
            turn(("k", b"other"), false).unwrap().is_none()
                && turn(("other", b"hot"), false).unwrap().is_none()
        );
        turns.pop();
        assert!(turn(hot, false).unwrap().is_some());
        drop(turns);
        assert!(turn(hot, false).unwrap().is_none() && keys.lock().is_empty());
    }
}
