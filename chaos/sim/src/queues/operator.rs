//! The operator of the queues, who pauses one at a time, and retries and drops dead letters.
//!
//! Invariant: only letters that were listed are taken off the list, so the history knows of every
//! letter once the remaining ones are listed at the end.

use rand::RngExt;
use starling_wire::{DeadJob, QueueRequest, QueueSetting};

use super::requests::Awaited;
use crate::history::JobPlace;
use crate::world::World;

pub(super) fn pause(is_paused: bool) -> QueueRequest {
    QueueRequest::Alter(vec![QueueSetting::Paused(is_paused)].into())
}

impl World {
    /// Sometimes pauses or resumes a queue, or lists some dead letters.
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
            _ => {}
        }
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
