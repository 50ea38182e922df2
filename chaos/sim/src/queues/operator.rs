//! The operator of the queues, who pauses one at a time, hurries and gives up jobs, and retries and
//! drops dead letters.
//!
//! Invariant: only letters that were listed are taken off the list, so the history knows of every
//! letter once the remaining ones are listed at the end.

use rand::RngExt;
use starling_wire::{DeadJob, JobStage, QueueRequest, QueueSetting, Verdict};

use super::requests::Awaited;
use crate::history::{JobPlace, SentVerdict};
use crate::world::World;

pub(super) fn pause(is_paused: bool) -> QueueRequest {
    QueueRequest::Alter(vec![QueueSetting::Paused(is_paused)].into())
}

impl World {
    /// Sometimes pauses or resumes a queue, lists some dead letters or jobs, or changes a job.
    pub(super) fn operate_queues(&mut self) {
        let node = self.any_node();
        let queue = self.random.random_range(0..self.queues.created);
        match (self.random.random_range(0..80), self.queues.paused) {
            (0, None) => {
                self.queues.paused = Some(queue);
                self.ask_queue(node, queue, pause(true), Awaited::Nothing);
            }
            (0..8, Some(paused)) => {
                self.ask_queue(node, paused, pause(false), Awaited::Resumption);
            }
            (8..14, _) => {
                let request = QueueRequest::DeadLetters { after: None, limit: 8 };
                self.ask_queue(node, queue, request, Awaited::Letters(queue));
            }
            (14..17, _) => {
                let stage =
                    if self.random.random() { JobStage::Running } else { JobStage::Waiting };
                self.ask_queue(
                    node,
                    queue,
                    QueueRequest::ListJobs { stage, after: None, limit: 4 },
                    Awaited::Nothing,
                );
                self.ask_queue(
                    node,
                    queue,
                    QueueRequest::ListDue { after: None, limit: 4 },
                    Awaited::Nothing,
                );
            }
            (17..23, _) => self.change_job(node, queue),
            _ => {}
        }
    }

    /// Ends the wait of the job that was handed out last, or gives that job up.
    fn change_job(&mut self, node: usize, queue: usize) {
        let jobs = self.history.queuing.queues[queue].jobs.iter();
        let handed_out = jobs.filter_map(|(place, job)| Some((job.handouts.last()?.to_us, *place)));
        let Some((_, place)) = handed_out.max() else { return };
        let (from_us, places) = (self.now_us, vec![place].into());
        let request = if self.random.random() {
            self.job_mut(queue, place).hurried_us.get_or_insert(from_us);
            QueueRequest::RunNow(places)
        } else {
            let verdict = Verdict::GiveUp { error: "by the operator".into() };
            let sent = SentVerdict {
                node: self.nodes[node].id,
                from_us,
                attempt: 0,
                verdict,
                counted_us: None,
            };
            self.job_mut(queue, place).verdicts.push(sent);
            QueueRequest::GiveUp(places)
        };
        self.ask_queue(node, queue, request, Awaited::Nothing);
    }

    /// Records a page of dead letters. While the load goes on, some of them are retried or dropped.
    pub(super) fn take_letters(&mut self, queue: usize, letters: &[DeadJob]) {
        let now_us = self.now_us;
        let mut places: Vec<JobPlace> =
            letters.iter().map(|it| (it.partition, it.offset)).collect();
        for &place in &places {
            self.job_mut(queue, place).listed_us.get_or_insert(now_us);
        }
        places.retain(|_| self.random.random());
        if self.clients.stopped || places.is_empty() {
            return;
        }
        let request = if self.random.random_ratio(1, 3) {
            for &place in &places {
                self.job_mut(queue, place).retried_us.get_or_insert(now_us);
            }
            QueueRequest::RetryDead(places.into())
        } else {
            QueueRequest::DropDead(places.into())
        };
        let node = self.any_node();
        self.ask_queue(node, queue, request, Awaited::Nothing);
    }
}
