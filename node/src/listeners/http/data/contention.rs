//! Writes whose condition fits more than one version, such as `If-Match: *`. Nodes only know
//! conditions with one, so the key is read, and written if it is still at that version.
//!
//! Invariants:
//!
//! - A condition fails only if a version was read that it does not fit.
//! - This node's writers of a key take turns, or all but one would fail in every round.
//! - A key that plain writes change all the time is never at one version for long enough. After
//!   [`LOSSES_MAX`] lost attempts in a row the write follows the read as a plain one. G15 promises
//!   no more for such a key, and keyspaces that are conditional-only refuse it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use starling_client::{Action, Bytes, ClientError, Durability, ErrorCode, Level, Receipt, Write};

use super::conditions::{Conditions, Current, NO_VERSION};
use super::parameters::Target;
use super::problem::Problem;
use crate::access::Principal;
use crate::listeners::local::acting_as;

/// An attempt takes some tens of milliseconds.
const LOSSES_MAX: u64 = 16;
/// Most attempts at one write.
const ATTEMPTS_MAX: usize = 256;
/// Longest wait for the writers ahead.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);

/// By keyspace and key, those that have writers.
#[derive(Debug, Default)]
pub(super) struct Queues(Mutex<BTreeMap<(String, Bytes), Weak<Queue>>>);

/// The writers of one key, or of a keyspace's settings.
#[derive(Debug, Default)]
pub(super) struct Queue {
    turn: tokio::sync::Mutex<()>,
    /// Attempts that came too late.
    losses: AtomicU64,
    /// `losses` when an attempt last succeeded.
    losses_at_win: AtomicU64,
}

impl Queues {
    pub(super) fn of(&self, target: &Target) -> Arc<Queue> {
        let mut queues = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        queues.retain(|_, queue| queue.strong_count() > 0);
        let name = (target.keyspace.name().to_owned(), target.key.clone());
        let entry = queues.entry(name).or_default();
        let queue = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&queue);
        queue
    }
}

impl Queue {
    pub(super) async fn turn(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, Problem> {
        tokio::time::timeout(TURN_TIMEOUT, self.turn.lock()).await.map_err(|_| too_busy())
    }

    /// Sends `write` if the conditions hold. `is_repeated`: it may have happened before.
    pub(super) async fn write(
        &self,
        target: &Target,
        conditions: &Conditions,
        write: Write,
        is_repeated: bool,
    ) -> Result<Receipt, Problem> {
        let losses_at_arrival = self.losses.load(Ordering::Relaxed);
        let _turn = self.turn().await?;
        let counted_from = losses_at_arrival.max(self.losses_at_win.load(Ordering::Relaxed));
        let mut takes_plain = true;
        for _ in 0..ATTEMPTS_MAX {
            let get = target.keyspace.get(target.key.clone()).with_deletes().level(Level::Quorum);
            // The right to write is enough for this, as it is for a condition that nodes check.
            let newest = acting_as(Principal::Node, get.into_future()).await?;
            let stamp = newest.as_ref().map(|it| it.stamp);
            let exists = newest.is_some_and(|it| it.action == Action::Put);
            let tag = stamp.map(|stamp| stamp.to_string());
            if let Err(problem) = conditions.check(Current { exists, tag: tag.as_deref() }) {
                // The condition may have held at the write's first try.
                if is_repeated {
                    match write.if_version(NO_VERSION).send_for_receipt().await {
                        Err(ClientError::Conflict { .. }) => {}
                        first => return Ok(first?),
                    }
                }
                return Err(problem.newest(stamp));
            }
            let losses = self.losses.load(Ordering::Relaxed);
            let is_plain = takes_plain && counted_from + LOSSES_MAX <= losses;
            let attempt = match stamp {
                _ if is_plain => write.clone().level(Level::Quorum).durability(Durability::Sync),
                Some(stamp) => write.clone().if_version(stamp),
                None => write.clone().if_absent(),
            };
            match attempt.send_for_receipt().await {
                Err(ClientError::Conflict { .. }) => {
                    self.losses.fetch_add(1, Ordering::Relaxed);
                }
                Err(error)
                    if error.wire().is_some_and(|it| it.code == ErrorCode::ConditionalOnly) =>
                {
                    takes_plain = false;
                }
                Ok(receipt) if !is_plain => {
                    self.losses_at_win.store(losses, Ordering::Relaxed);
                    return Ok(receipt);
                }
                done => return Ok(done?),
            }
        }
        Err(too_busy())
    }
}

fn too_busy() -> Problem {
    Problem::overloaded("too many others write the same key or keyspace; nothing was written")
}
