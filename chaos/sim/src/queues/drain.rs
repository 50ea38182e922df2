//! The end of a run: once the cluster has healed, sound workers empty the queues, and the operator lists
//! all dead letters.

use starling_storage::LogId;
use starling_wire::{QUEUE_BATCH_MAX, QueueProgress, QueueRequest, QueueResponse, Response};

use super::TICK_US;
use super::operator::pause;
use super::requests::Awaited;
use crate::history::QueueEnding;
use crate::world::World;

/// A queue is stuck if its backlog does not fall for this long, in microseconds.
const STUCK_US: u64 = 10_000_000;
/// Decisions of the workers between two looks at a queue.
const TICKS: usize = 8;

impl World {
    /// See the module documentation.
    pub(crate) fn drain_queues(&mut self) {
        self.queues.is_draining = true;
        self.settle_reminders();
        for queue in 0..self.queues.created {
            let ending = self.drain_queue(queue);
            self.history.queuing.queues[queue].ending =
                ending.map_or_else(QueueEnding::Stuck, |()| QueueEnding::Drained);
        }
    }

    /// An error is the last answer.
    fn drain_queue(&mut self, queue: usize) -> Result<(), String> {
        self.call_queue(queue, &pause(false))?;
        let mut least = u64::MAX;
        let mut fell_us = self.now_us;
        loop {
            let answer = self.call_queue(queue, &QueueRequest::Describe)?.for_protocol_4();
            let QueueResponse::Described { partitions, .. } = &answer else {
                return Err(format!("{answer:?}"));
            };
            self.history.queuing.queues[queue].progress.clone_from(&partitions.0);
            let unseen: u64 = partitions.iter().map(|it| self.unseen_offsets(queue, it)).sum();
            let backlog = unseen + partitions.iter().map(|it| it.backlog).sum::<u64>();
            if backlog == 0 {
                return self.list_all_letters(queue);
            }
            if backlog < least {
                least = backlog;
                fell_us = self.now_us;
            } else if fell_us + STUCK_US < self.now_us {
                return Err(format!("{answer:?}, and replicas have {unseen} more offsets"));
            }
            self.let_workers_drain();
        }
    }

    fn let_workers_drain(&mut self) {
        for _ in 0..TICKS {
            self.let_workers_act();
            self.run_until(self.now_us + TICK_US);
        }
    }

    /// How far the longest copy of a partition's log is beyond the end that the queue knows.
    fn unseen_offsets(&self, queue: usize, progress: &QueueProgress) -> u64 {
        let keyspace = self.history.queuing.queues[queue].keyspace;
        let facts = &self.history.keyspaces[keyspace];
        let partition = facts.partitioning.ring_partition(progress.partition);
        let log = LogId { keyspace: facts.id, partition };
        let homes = self.homes_of(keyspace, progress.partition);
        let running = homes.iter().filter_map(|home| self.nodes[*home].running.as_ref());
        let ends = running.map(|it| it.writer.storage().view().log_end(log).next);
        ends.max().unwrap_or(0).saturating_sub(progress.end)
    }

    fn list_all_letters(&mut self, queue: usize) -> Result<(), String> {
        let mut after = None;
        loop {
            let request = QueueRequest::DeadLetters { after, limit: QUEUE_BATCH_MAX };
            match self.call_queue(queue, &request)? {
                QueueResponse::DeadLetters { next: None, .. } => return Ok(()),
                QueueResponse::DeadLetters { next, .. } => after = next,
                other => return Err(format!("{other:?}")),
            }
        }
    }

    /// Asks any node, until one answers without an error. Dead letters in the answer are recorded.
    fn call_queue(
        &mut self,
        queue: usize,
        request: &QueueRequest,
    ) -> Result<QueueResponse, String> {
        let until_us = self.now_us + STUCK_US;
        loop {
            let node = self.any_node();
            let id = self.ask_queue(node, queue, request.clone(), Awaited::Letters(queue));
            match self.await_queuing(id) {
                Some(Response::Queue(answer)) => return Ok(answer),
                other if until_us < self.now_us => return Err(format!("{other:?} to {request:?}")),
                _ => self.let_workers_drain(),
            }
        }
    }
}
