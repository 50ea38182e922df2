//! The workers. Each asks any node for jobs, and gives its verdicts to any node. It does not wait for
//! those before it asks again.

use rand::RngExt;
use starling_wire::{JobReceipt, LeasedJob, Verdict};

use super::requests::TIMEOUT_MS;
use crate::world::World;

/// Of this many offsets, one always fails, and one always makes its worker vanish.
const OFFSETS: u64 = 16;
const FAILING: u64 = 5;
const FATAL: u64 = 11;

/// A worker of the queue with this index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Worker {
    queue: usize,
    /// It waits for an answer until then.
    waits_until_us: u64,
}

/// A verdict that a worker will give.
#[derive(Debug)]
pub(super) struct PlannedVerdict {
    due_us: u64,
    queue: usize,
    receipt: JobReceipt,
    verdict: Verdict,
}

impl Worker {
    pub(super) fn of(queue: usize) -> Self {
        Self { queue, waits_until_us: 0 }
    }
}

impl World {
    /// Sends the verdicts that are due, and lets the workers that do not wait ask for jobs.
    pub(super) fn let_workers_act(&mut self) {
        let now_us = self.now_us;
        for queue in 0..self.queues.created {
            let planned = &mut self.queues.verdicts;
            let due = planned.extract_if(.., |it| it.queue == queue && it.due_us <= now_us);
            let verdicts: Vec<_> = due.map(|it| (it.receipt, it.verdict)).collect();
            if !verdicts.is_empty() {
                let node = self.any_node();
                self.settle_jobs(node, queue, verdicts);
            }
        }
        for worker in 0..self.queues.workers.len() {
            let Worker { queue, waits_until_us } = self.queues.workers[worker];
            if now_us < waits_until_us || self.queues.created <= queue {
                continue;
            }
            let node = self.any_node();
            if self.nodes[node].running.is_some() {
                let max =
                    if self.queues.is_draining { 16 } else { self.random.random_range(1..=4) };
                let wait_ms = if self.random.random_ratio(1, 4) { 0 } else { 500 };
                self.receive_jobs(node, queue, Some(worker), (max, wait_ms));
                self.queues.workers[worker].waits_until_us = now_us + 1000 * u64::from(TIMEOUT_MS);
            }
        }
    }

    /// Decides what a worker does with the jobs of an answer.
    pub(super) fn work_on(&mut self, worker: usize, jobs: &[LeasedJob]) {
        self.queues.workers[worker].waits_until_us = 0;
        let queue = self.queues.workers[worker].queue;
        if jobs.is_empty() {
            return;
        }
        if self.queues.is_draining {
            let node = self.any_node();
            let verdicts = jobs.iter().map(|job| (job.receipt, Verdict::Done)).collect();
            self.settle_jobs(node, queue, verdicts);
            return;
        }
        let is_fatal = jobs.iter().any(|job| job.receipt.offset % OFFSETS == FATAL);
        if is_fatal || self.random.random_ratio(1, 40) {
            return;
        }
        let lease_ms = self.history.queuing.queues[queue].settings.lease_ms;
        for &LeasedJob { receipt, .. } in jobs {
            for (after_ms, verdict) in self.draw_verdicts(receipt.offset, lease_ms) {
                let due_us = self.now_us + 1000 * after_ms;
                self.queues.verdicts.push(PlannedVerdict { due_us, queue, receipt, verdict });
            }
        }
    }

    /// The verdicts on an attempt, each with its delay in milliseconds.
    fn draw_verdicts(&mut self, offset: u64, lease_ms: u64) -> Vec<(u64, Verdict)> {
        let soon_ms = self.random.random_range(0..40);
        let late_ms = self.random.random_range(lease_ms..3 * lease_ms);
        let retry = |delay_ms| Verdict::Retry { delay_ms, error: "it has failed".into() };
        if offset % OFFSETS == FAILING {
            return vec![(soon_ms, retry(None))];
        }
        match self.random.random_range(0..32) {
            0 => vec![(soon_ms, retry(Some(late_ms / 4)))],
            1 => vec![(late_ms, retry(None))],
            2 => vec![(soon_ms, Verdict::GiveUp { error: "it cannot be done".into() })],
            3 => vec![(soon_ms, Verdict::Release)],
            4 => vec![
                (lease_ms / 2, Verdict::Extend { lease_ms: Some(2 * lease_ms) }),
                (late_ms, Verdict::Done),
            ],
            5 => vec![(late_ms, Verdict::Done)],
            6 => vec![(soon_ms, Verdict::Done), (late_ms, Verdict::Done)],
            7 => vec![(soon_ms, Verdict::Postpone { delay_ms: late_ms / 2 })],
            8 => vec![(soon_ms, Verdict::Postpone { delay_ms: soon_ms }), (late_ms, retry(None))],
            _ => vec![(soon_ms, Verdict::Done)],
        }
    }
}
