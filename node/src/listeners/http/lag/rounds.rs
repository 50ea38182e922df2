//! [`Rounds`]: measures the lags of all groups that this node coordinates, and keeps the results
//! for `/metrics`.
//!
//! Thousands of keyspaces take longer than a scrape may. So a *round* over all of them runs in a task
//! of its own. A scrape starts one and waits a while for it, and reports the results of the round
//! before for the keyspaces that it has not reached.
//!
//! Invariants:
//!
//! - At most one round runs, and none without a scrape.
//! - A keyspace that cannot be read delays the others only by its timeouts, and is left out.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use starling_core::types::Instant;

use super::{Commits, GroupLags, Lags, Observed, Reading, lags_and_ends, readings};
use crate::access::Principal;
use crate::listeners::local::acting_as;

/// How long a scrape waits for a round. Prometheus waits 10 s for a scrape by default.
const WAIT: Duration = Duration::from_secs(4);
/// Keyspaces that are measured at a time.
const MEASURED_MAX: usize = 16;
/// How long a result is reported, in milliseconds.
const KEPT_MS: u64 = 300_000;

/// The results for the groups of one keyspace.
struct Measured {
    at: Instant,
    lags: Lags,
    expiring: Lags,
}

/// See the module documentation. Clones share the results.
#[derive(Clone, Default)]
pub(super) struct Rounds {
    /// Held by the round that runs.
    running: Arc<tokio::sync::Mutex<()>>,
    /// By keyspace.
    results: Arc<Mutex<BTreeMap<String, Measured>>>,
}

impl Rounds {
    /// Each group's lag, and the part of that lag that retention will soon remove.
    pub(super) async fn read(&self, groups: &GroupLags, observed: &Arc<Observed>) -> (Lags, Lags) {
        if let Ok(running) = Arc::clone(&self.running).try_lock_owned() {
            let (rounds, groups, observed) = (self.clone(), groups.clone(), Arc::clone(observed));
            tokio::spawn(async move {
                let _running = running;
                acting_as(Principal::Node, rounds.run(&groups, &observed)).await;
            });
        }
        let _ = tokio::time::timeout(WAIT, self.running.lock()).await;
        let now = groups.data.handle().mono();
        let (mut lags, mut expiring) = (Lags::new(), Lags::new());
        for measured in self.results().values().filter(|result| now < result.at.plus_ms(KEPT_MS)) {
            lags.extend(measured.lags.clone());
            expiring.extend(measured.expiring.clone());
        }
        (lags, expiring)
    }

    fn results(&self) -> MutexGuard<'_, BTreeMap<String, Measured>> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(&self, groups: &GroupLags, observed: &Observed) {
        let Some(offsets) = groups.data.handle().group_offsets().await else { return };
        groups.look_for_others(&offsets);
        let mut by_topic = BTreeMap::<String, BTreeMap<Reading, Commits>>::new();
        for (reading, commits) in readings(&offsets, &groups.uncommitted.borrow()) {
            by_topic.entry(reading.1.clone()).or_default().insert(reading, commits);
        }
        drop(offsets);
        self.results().retain(|topic, _| by_topic.contains_key(topic));
        let measure = |(topic, readings)| async move {
            let (lags, ends) = lags_and_ends(&groups.data, &readings).await;
            let expiring = groups.expiring(observed, &readings, &lags, &ends).await;
            let at = groups.data.handle().mono();
            self.results().insert(topic, Measured { at, lags, expiring });
        };
        stream::iter(by_topic).for_each_concurrent(MEASURED_MAX, measure).await;
    }
}
