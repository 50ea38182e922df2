//! What a recorded script does with an ordered queue. Each call ends with the event in which a node
//! answers, so that a fault can follow at once.

use starling_wire::{JobReceipt, LogRetention, QueueResponse, Response, Verdict};

use super::Script;
use crate::queues::ORDERS;

/// The index of the ordered queue.
const QUEUE: usize = 0;
/// How often a request is sent at most, and the pause in between, in milliseconds.
const CALLS_MAX: usize = 20;
const PAUSE_MS: u64 = 50;

impl Script {
    /// Creates the queues, and writes one event. Returns the receipt of its job, which is leased.
    pub(crate) fn lease_first_job(&mut self) -> JobReceipt {
        self.world.plan_queues(LogRetention::Forever);
        for _ in 0..CALLS_MAX {
            let Some(id) = self.world.create_queues() else { break };
            self.world.await_queuing(id);
            self.run_ms(PAUSE_MS);
        }
        let id = self.world.write_order(0, 1);
        self.world.await_queuing(id);
        (0..CALLS_MAX).find_map(|_| self.receive_job(1)).expect("the write becomes a job")
    }

    /// The home replicas of a job's partition. The first one serves it while it is healthy.
    pub(crate) fn servers_of(&self, job: JobReceipt) -> Vec<u64> {
        self.homes_of(ORDERS, job.partition)
    }

    /// Asks a node for a job, and waits a little if there is none.
    pub(crate) fn receive_job(&mut self, id: u64) -> Option<JobReceipt> {
        let node = self.index(id);
        let asked = self.world.receive_jobs(node, QUEUE, None, (1, 300));
        match self.world.await_queuing(asked)? {
            Response::Queue(QueueResponse::Jobs { jobs, .. }) => jobs.first().map(|it| it.receipt),
            Response::Queue(QueueResponse::LoneJob { job, .. }) => Some(job.receipt),
            _ => None,
        }
    }

    /// Gives a node a verdict, until it is answered without an error.
    pub(crate) fn settle_job(&mut self, id: u64, job: JobReceipt, verdict: &Verdict) {
        let node = self.index(id);
        for _ in 0..CALLS_MAX {
            let asked = self.world.settle_jobs(node, QUEUE, vec![(job, verdict.clone())]);
            if matches!(self.world.await_queuing(asked), Some(Response::Queue(_))) {
                return;
            }
            self.run_ms(PAUSE_MS);
        }
        panic!("node {id} never takes {verdict:?} of {job}");
    }
}
