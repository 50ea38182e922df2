//! [`Jobs`]: the queues between the writing thread and the threads that sync, flush and merge for it.
//!
//! One merge at a time runs at a low priority, so that it yields to requests. If that holds it up until a second one is
//! due, the second one does not yield: tables cannot pile up on busy cores.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use starling_storage::{Job, Progress};

use super::mailbox::{Mailbox, Taken};
use super::storage::Ticketed;
use super::storage_throttle::Throttle;
use crate::io::time::Clock;

/// While syncs usually take less than this many microseconds, the writer runs them itself. On busy cores, the way to
/// another thread and back costs about as much.
const SLOW_SYNC_US: u64 = 1500;

/// The name of a thread, and what it runs.
type Thread = (&'static str, fn(&Jobs));

pub(super) struct Jobs {
    syncs: Mailbox<Job>,
    yielding: Mailbox<Job>,
    others: Mailbox<Job>,
    ended: Mailbox<Job>,
    has_yielding: AtomicBool,
    usual_sync_us: AtomicU64,
    writer: Arc<Mailbox<Ticketed>>,
    clock: Clock,
    pub(super) throttle: Throttle,
}

impl Jobs {
    pub(super) const THREADS: [Thread; 3] = [
        ("storage-sync", Self::run_syncs),
        ("storage-jobs", |jobs| jobs.run(&jobs.others, || {})),
        ("storage-merge", |jobs| {
            lower_priority();
            jobs.run(&jobs.yielding, || jobs.has_yielding.store(false, Ordering::Relaxed));
        }),
    ];

    /// `writer` is nudged whenever a job ends.
    pub(super) fn new(writer: Arc<Mailbox<Ticketed>>, clock: Clock, throttle: Throttle) -> Self {
        Self {
            syncs: Mailbox::new(),
            yielding: Mailbox::new(),
            others: Mailbox::new(),
            ended: Mailbox::new(),
            has_yielding: AtomicBool::new(false),
            usual_sync_us: AtomicU64::new(0),
            writer,
            clock,
            throttle,
        }
    }

    pub(super) fn begin(&self, job: Job) {
        let queue = if job.is_sync() {
            &self.syncs
        } else if job.is_merge() && !self.has_yielding.swap(true, Ordering::Relaxed) {
            &self.yielding
        } else {
            &self.others
        };
        queue.send(&mut vec![job]);
    }

    /// Waits up to `wait` for the first.
    pub(super) fn take_ended(&self, wait: Duration) -> Vec<Job> {
        let mut ended = Vec::new();
        self.ended.take(&mut ended, Some(wait));
        ended
    }

    /// Ends the threads.
    pub(super) fn close(&self) {
        for queue in [&self.syncs, &self.yielding, &self.others] {
            queue.close();
        }
    }

    pub(super) fn are_syncs_quick(&self) -> bool {
        self.usual_sync_us.load(Ordering::Relaxed) < SLOW_SYNC_US
    }

    /// Runs a sync on this thread. There is only one at a time.
    pub(super) fn sync(&self, job: &mut Job) {
        let began = self.clock.mono();
        job.step();
        let us = (self.clock.mono().0 - began.0).min(4 * SLOW_SYNC_US);
        let usual = self.usual_sync_us.load(Ordering::Relaxed);
        self.usual_sync_us.store((7 * usual + us) / 8, Ordering::Relaxed);
    }

    fn run_syncs(&self) {
        let mut syncs = Vec::new();
        while self.syncs.take(&mut syncs, None) == Taken::Items {
            for sync in &mut syncs {
                self.sync(sync);
            }
            self.ended.send(&mut syncs);
            self.writer.nudge();
        }
    }

    /// Runs jobs in steps by rank, alternating between those of equal rank.
    fn run(&self, queue: &Mailbox<Job>, on_end: impl Fn()) {
        let (mut out, mut pause) = (Vec::new(), Duration::ZERO);
        loop {
            let wait = (!out.is_empty()).then_some(std::mem::take(&mut pause));
            if queue.take(&mut out, wait) == Taken::Closed {
                return;
            }
            let Some(next) = (0..out.len()).min_by_key(|&index| out[index].rank()) else {
                continue;
            };
            if out[next].can_wait()
                && let Some(owed) = self.throttle.pause(self.clock.mono())
            {
                // A new job ends the pause, since it may be urgent.
                pause = owed;
                continue;
            }
            let mut job = out.remove(next);
            match job.step() {
                Progress::Did => out.push(job),
                Progress::Idle => {
                    on_end();
                    self.ended.send(&mut vec![job]);
                    self.writer.nudge();
                }
            }
        }
    }
}

/// On busy cores, this thread gets about a tenth of the time of each other one. A refusal does no harm.
fn lower_priority() {
    // Other systems would apply it to the whole process.
    if cfg!(target_os = "linux") {
        _ = rustix::process::nice(10);
    }
}
