//! [`Pace`]: which streams of changes may read from the cluster.
//!
//! A subscription that is behind holds about 2 MiB in the buffers of both its ends, whether or not
//! its client reads. One that is up to date holds next to nothing.
//!
//! Invariants:
//!
//! - A stream that is behind, or whose client does not read, has one of a few turns. Without
//!   one it pauses: it gives up its subscription, and later continues from its cursor.
//! - A turn is taken away only while another stream waits for one, or after [`HOLD_MAX`] of waiting.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use starling_client::transport::BudgetShare;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use crate::io::time::Clock;
use crate::listeners::shortage::Pool;
use crate::memory::MemoryPlan;

/// How long a turn lasts if others wait.
const SLICE: Duration = Duration::from_secs(1);
/// The same for a stream that has sent fewer than [`TURN_CHUNKS_MIN`] full chunks in its turn. Each
/// turn begins by reading about 2 MiB, so an overloaded node would otherwise do nothing else.
const SLOW_SLICE: Duration = Duration::from_secs(5);
const TURN_CHUNKS_MIN: u32 = 16;
/// How long a stream may wait for its client, or for room, before it has to make way.
const GRACE_PERIOD: Duration = Duration::from_millis(100);
/// After this long it pauses in any case: the large events that it has received keep others out.
const HOLD_MAX: Duration = Duration::from_secs(2);
/// A stream that has not filled a chunk for this long may be up to date.
pub(super) const QUIET: Duration = Duration::from_millis(250);
/// After this long it gives up its turn even if it is not: a partition may be lost.
const QUIET_MAX: Duration = Duration::from_secs(10);
/// A stream that fills this many chunks in a row is behind.
const FULL_CHUNKS_BEHIND: u32 = 2;

/// What all streams share.
#[derive(Clone, Debug)]
pub(super) struct Turns {
    free: Arc<Semaphore>,
    /// How many streams wait for a turn.
    waiting: watch::Sender<usize>,
    /// For large events on their way to clients.
    pub(super) room: Pool,
}

impl Turns {
    pub(super) fn new(plan: &MemoryPlan) -> Self {
        Self {
            free: Arc::new(Semaphore::new(plan.busy_consumers as usize)),
            waiting: watch::Sender::new(0),
            room: Pool::new(plan.pool_bytes),
        }
    }
}

/// Counts a stream as waiting until it is dropped.
struct Waiting<'a>(&'a watch::Sender<usize>);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|waiting| *waiting -= 1);
    }
}

/// The stream has to give up its subscription.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pause;

/// The state of one stream.
#[derive(Debug)]
pub(super) struct Pace {
    turns: Turns,
    /// With the time since it was taken.
    turn: Option<(OwnedSemaphorePermit, Clock)>,
    full_chunks: u32,
    /// Full chunks that were sent in this turn.
    turn_chunks: u32,
    since_full: Clock,
    /// The size of the event that found no room, in bytes.
    lacking: Option<usize>,
    /// Room for that event, which is read again.
    reserved: Option<(BudgetShare, usize)>,
}

impl Pace {
    pub(super) fn new(turns: Turns) -> Self {
        let since_full = Clock::start();
        Self {
            turns,
            turn: None,
            full_chunks: 0,
            turn_chunks: 0,
            since_full,
            lacking: None,
            reserved: None,
        }
    }

    /// Waits until the stream may read.
    pub(super) async fn take_turn(&mut self) {
        if let Some(size) = self.lacking.take() {
            self.reserved = Some((self.turns.room.take(size).await, size));
        }
        if self.try_turn().is_err() {
            self.turns.waiting.send_modify(|waiting| *waiting += 1);
            let _waiting = Waiting(&self.turns.waiting);
            let permit = self.turns.free.clone().acquire_owned().await.expect("never closed");
            self.turn = Some((permit, Clock::start()));
        }
        self.since_full = Clock::start();
    }

    /// Takes a turn, if it has none and one is free.
    pub(super) fn try_turn(&mut self) -> Result<(), Pause> {
        if self.turn.is_none() {
            let permit = self.turns.free.clone().try_acquire_owned().map_err(|_| Pause)?;
            (self.turn, self.since_full) = (Some((permit, Clock::start())), Clock::start());
        }
        Ok(())
    }

    /// The stream is up to date, or has given up its subscription.
    pub(super) fn rest(&mut self) {
        self.turn = None;
        self.reserved = None;
        self.full_chunks = 0;
        self.turn_chunks = 0;
    }

    pub(super) fn has_turn(&self) -> bool {
        self.turn.is_some()
    }

    /// Whether it has a turn that it may not need.
    pub(super) fn is_quiet(&mut self) -> bool {
        if has_passed(QUIET_MAX, self.since_full) {
            self.rest();
        }
        self.has_turn() && has_passed(QUIET, self.since_full)
    }

    /// Waits for something while events pile up.
    pub(super) async fn hold_on<T>(&mut self, done: impl Future<Output = T>) -> Result<T, Pause> {
        let mut done = pin!(done);
        if let Ok(done) = timeout(GRACE_PERIOD, &mut done).await {
            return Ok(done);
        }
        self.try_turn()?;
        let mut waiting = self.turns.waiting.subscribe();
        tokio::select! {
            biased;
            done = timeout(HOLD_MAX, done) => done.map_err(|_| Pause),
            _ = waiting.wait_for(|waiting| *waiting > 0) => Err(Pause),
        }
    }

    /// Waits for room for a large event of `size` bytes.
    pub(super) async fn room(&mut self, size: usize) -> Result<BudgetShare, Pause> {
        if let Some((share, _)) = self.reserved.take().filter(|(_, room)| size <= *room) {
            return Ok(share);
        }
        let room = self.turns.room.clone();
        let share = self.hold_on(room.take(size)).await;
        self.lacking = share.is_err().then_some(size);
        share
    }

    /// A chunk was sent.
    pub(super) fn sent(&mut self, is_full: bool) -> Result<(), Pause> {
        if has_passed(SLICE, self.since_full) {
            self.full_chunks = 0;
        }
        if is_full {
            self.full_chunks = self.full_chunks.saturating_add(1);
            self.since_full = Clock::start();
        } else {
            self.full_chunks = 0;
        }
        self.turn_chunks = self.turn_chunks.saturating_add(u32::from(is_full && self.has_turn()));
        let slice = if self.turn_chunks < TURN_CHUNKS_MIN { SLOW_SLICE } else { SLICE };
        match &self.turn {
            Some((_, since)) if has_passed(slice, *since) && *self.turns.waiting.borrow() > 0 => {
                Err(Pause)
            }
            None if FULL_CHUNKS_BEHIND <= self.full_chunks => self.try_turn(),
            _ => Ok(()),
        }
    }
}

fn has_passed(time: Duration, since: Clock) -> bool {
    time <= Duration::from_micros(since.mono().0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_turn_lasts_longer_while_its_stream_has_sent_little() {
        let turns = Turns::new(&MemoryPlan::on_machine(&crate::config::Config::default(), None));
        let mut busy = Pace::new(turns.clone());
        let mut silent = Pace::new(turns.clone());
        busy.take_turn().await;
        silent.take_turn().await;
        turns.waiting.send_replace(1);
        tokio::time::sleep(SLICE + Duration::from_millis(10)).await;

        assert_eq!(silent.sent(false), Ok(()));
        for _ in 1..TURN_CHUNKS_MIN {
            assert_eq!(busy.sent(true), Ok(()));
        }
        assert_eq!(busy.sent(true), Err(Pause));

        tokio::time::sleep(SLOW_SLICE.saturating_sub(SLICE)).await;
        assert_eq!(silent.sent(false), Err(Pause));
    }
}
