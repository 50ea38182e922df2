//! [`Probes`]: clients that repeat their rounds of requests, and note how long each request takes.
//!
//! A request is repeated only after an error. So the nodes and the library alone
//! must get it past a fault.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use starling_sim::history::Wait;
use tokio::time::{sleep, timeout};

use super::clients::{Clients, Failure};
use super::kind::{Kind, ROUNDS};
use crate::processes::{HARNESS_TIMEOUT, HarnessError};
use crate::real::time::{Clock, micros};

/// The pause after a failed attempt.
const RETRY: Duration = Duration::from_millis(20);
/// How many failed attempts a wait describes.
const NOTES_MAX: usize = 10;

/// How long a request of each kind may take.
type Bound<'a> = &'a dyn Fn(Kind) -> Duration;

/// See the module documentation.
pub(super) struct Probes<'a> {
    pub(super) clients: Clients,
    pub(super) clock: Clock,
    /// How many rounds each client of [`ROUNDS`] has begun in this cluster.
    pub(super) rounds: &'a [Cell<u32>; ROUNDS.len()],
}

impl Probes<'_> {
    /// Lets each client finish one round that is not judged, since it opens the connections.
    pub(super) async fn warm_up(&self) -> Result<(), HarnessError> {
        let first_round = |client: usize| async move {
            let number = self.next_number(client);
            for &kind in ROUNDS[client] {
                let wait = self.request(kind, number, HARNESS_TIMEOUT, HARNESS_TIMEOUT).await;
                if wait.to_us.is_none() {
                    let what = format!("{} before the fault: {:?}", wait.what, wait.notes);
                    return Err(HarnessError::Timeout(what));
                }
            }
            Ok(())
        };
        join_all((0..ROUNDS.len()).map(first_round)).await.into_iter().collect()
    }

    /// Begins requests for this long, and then waits until each has succeeded or outlasted its bound.
    pub(super) async fn work(&self, duration: Duration, bound: Bound<'_>) -> Vec<(Kind, Wait)> {
        let until_us = self.clock.now_us() + micros(duration);
        let clients = (0..ROUNDS.len()).map(|client| self.repeat(client, until_us, bound));
        join_all(clients).await.into_iter().flatten().collect()
    }

    async fn repeat(&self, client: usize, until_us: u64, bound: Bound<'_>) -> Vec<(Kind, Wait)> {
        let mut waits = Vec::new();
        loop {
            let number = self.next_number(client);
            for &kind in ROUNDS[client] {
                let Some(left_us) = until_us.checked_sub(self.clock.now_us()) else { return waits };
                let time_limit = Duration::from_micros(left_us) + bound(kind);
                let wait = self.request(kind, number, bound(kind), time_limit).await;
                let has_failed = wait.to_us.is_none();
                waits.push((kind, wait));
                if has_failed {
                    return waits;
                }
                sleep(kind.pause()).await;
            }
        }
    }

    /// The number of a new row. Those of one client are consecutive, so that it goes through all
    /// nodes, partitions and groups.
    fn next_number(&self, client: usize) -> u32 {
        let round = self.rounds[client].get();
        self.rounds[client].set(round + 1);
        u32::try_from(client).expect("there are few clients") * 1_000_000 + round
    }

    /// Makes attempts until one succeeds. A wait without an end has outlasted `time_limit`.
    async fn request(
        &self,
        kind: Kind,
        number: u32,
        bound: Duration,
        time_limit: Duration,
    ) -> Wait {
        let from_us = self.clock.now_us();
        let mut notes = Vec::new();
        let attempts = Box::pin(async {
            while let Err(failure) = Box::pin(self.clients.attempt(kind, number)).await {
                if notes.len() < NOTES_MAX {
                    let after_ms = (self.clock.now_us() - from_us) / 1000;
                    notes.push(format!("round {number}, after {after_ms} ms: {failure}"));
                }
                // After a wrong answer the request never succeeds.
                let is_wrong = matches!(failure, Failure::MissingRow);
                sleep(if is_wrong { 2 * time_limit } else { RETRY }).await;
            }
        });
        let has_succeeded = timeout(time_limit, attempts).await.is_ok();
        Wait {
            what: kind.name(),
            node: self.clients.first_node(kind, number),
            from_us,
            to_us: has_succeeded.then(|| self.clock.now_us()),
            bound_us: micros(bound),
            notes,
        }
    }
}
