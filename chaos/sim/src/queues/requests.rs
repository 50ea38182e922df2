//! Sends the requests of these clients, and records their answers.
//!
//! A request that is sent to a node that is down is lost.

use starling_core::types::Input;
use starling_storage::RequestId;
use starling_wire::{
    JobReceipt, LeasedJob, QueueRequest, QueueResponse, Request, Response, Verdict, codec,
};

use super::QUEUES;
use crate::erasures::{TABLE, TOPIC};
use crate::history::{Handout, JobHistory, JobPlace, Look, SentVerdict};
use crate::requests::plain_header;
use crate::world::World;

/// How long nodes may take for a request, in milliseconds.
pub(super) const TIMEOUT_MS: u32 = 2_500;

/// Where the answer to a request belongs. Numbers are indexes in the history.
#[derive(Debug)]
pub(super) enum Awaited {
    Keyspace(&'static str),
    Creation(usize),
    Write(usize),
    /// A write of a reminder, and its attempt.
    Reminder(usize, usize),
    Jobs(Receiving),
    /// The queue, and for each verdict its job and its index among the verdicts on that job.
    Verdicts(usize, Vec<(JobPlace, usize)>),
    Letters(usize),
    Resumption,
    Nothing,
}

/// A request for jobs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Receiving {
    queue: usize,
    /// `None` in a script.
    worker: Option<usize>,
    node: usize,
    from_us: u64,
}

impl World {
    /// Sends an attempt of a request, and returns its id.
    pub(super) fn post_queuing(
        &mut self,
        node: usize,
        (name, attempt): (RequestId, u8),
        request: Request,
        awaited: Awaited,
    ) -> u64 {
        let id = self.next_number();
        let header = plain_header(name, attempt, TIMEOUT_MS);
        if self.post(node, Input::Request { connection: QUEUES, id, header, request }) {
            self.queues.awaited.insert(id, awaited);
        }
        id
    }

    pub(super) fn ask_queue(
        &mut self,
        node: usize,
        queue: usize,
        request: QueueRequest,
        awaited: Awaited,
    ) -> u64 {
        let asked = &self.history.queuing.queues[queue];
        let request =
            Request::Queue { keyspace: asked.keyspace.into(), queue: asked.name.into(), request };
        let name = (self.new_request(), 0);
        self.post_queuing(node, name, request, awaited)
    }

    /// Lets time pass until the very event in which a request is answered, or else until its timeout.
    pub(crate) fn await_queuing(&mut self, id: u64) -> Option<Response> {
        let until_us = self.now_us + 1000 * u64::from(TIMEOUT_MS);
        self.queues.watched = id;
        self.queues.answer = None;
        while self.queues.answer.is_none() {
            if !self.step(until_us) {
                self.run_until(until_us);
                break;
            }
        }
        self.queues.answer.take()
    }

    pub(super) fn job_mut(&mut self, queue: usize, place: JobPlace) -> &mut JobHistory {
        self.history.queuing.queues[queue].jobs.entry(place).or_default()
    }

    /// Asks for up to `max` jobs, and returns the id of the request.
    pub(crate) fn receive_jobs(
        &mut self,
        node: usize,
        queue: usize,
        worker: Option<usize>,
        (max, wait_ms): (u32, u32),
    ) -> u64 {
        let awaited = Awaited::Jobs(Receiving { queue, worker, node, from_us: self.now_us });
        self.ask_queue(node, queue, QueueRequest::Receive { max, wait_ms }, awaited)
    }

    /// Records and sends verdicts, and returns the id of the request.
    pub(crate) fn settle_jobs(
        &mut self,
        node: usize,
        queue: usize,
        verdicts: Vec<(JobReceipt, Verdict)>,
    ) -> u64 {
        let mut indexes = Vec::new();
        for (receipt, verdict) in &verdicts {
            let sent = SentVerdict {
                node: self.nodes[node].id,
                from_us: self.now_us,
                attempt: receipt.attempt,
                verdict: verdict.clone(),
                counted_us: None,
            };
            let place = (receipt.partition, receipt.offset);
            let job = self.job_mut(queue, place);
            indexes.push((place, job.verdicts.len()));
            job.verdicts.push(sent);
        }
        let request = QueueRequest::Settle(verdicts.into());
        self.ask_queue(node, queue, request, Awaited::Verdicts(queue, indexes))
    }

    /// Records the answer to a request.
    pub(crate) fn take_queuing_answer(&mut self, id: u64, response: Response) {
        let now_us = self.now_us;
        self.trace.note(now_us, 0, 42, id, || format!("a client of queues is told {response:?}"));
        if id == self.queues.watched {
            self.queues.answer = Some(response.clone());
        }
        match (self.queues.awaited.remove(&id).expect("a request is answered once"), response) {
            (Awaited::Keyspace(name), Response::KeyspaceCreated { .. }) => {
                _ = self.queues.uncreated.remove(name);
            }
            (Awaited::Reminder(index, attempt), response) => {
                self.note_reminder(index, attempt, &response);
            }
            (Awaited::Creation(queue), Response::Queue(QueueResponse::Settings(_))) => {
                self.queues.created = self.queues.created.max(queue + 1);
            }
            (
                Awaited::Write(index),
                Response::Written { superseded: false, late: false, .. }
                | Response::Appended { .. },
            ) => self.history.queuing.writes[index].is_acked = true,
            (Awaited::Jobs(receiving), response) => {
                let jobs = match response {
                    Response::Queue(QueueResponse::Jobs { jobs, .. }) => jobs.0,
                    Response::Queue(QueueResponse::LoneJob { job, .. }) => vec![job],
                    _ => Vec::new(),
                };
                self.note_handouts(receiving, &jobs);
                if let Some(worker) = receiving.worker {
                    self.work_on(worker, &jobs);
                }
            }
            (
                Awaited::Verdicts(queue, indexes),
                Response::Queue(QueueResponse::Settled(counts)),
            ) => {
                assert_eq!(indexes.len(), counts.len(), "each verdict has an outcome");
                for ((place, index), has_counted) in indexes.into_iter().zip(counts.0) {
                    self.job_mut(queue, place).verdicts[index].counted_us =
                        has_counted.then_some(now_us);
                }
            }
            (
                Awaited::Letters(queue),
                Response::Queue(QueueResponse::DeadLetters { letters, .. }),
            ) => self.take_letters(queue, &letters),
            (Awaited::Resumption, Response::Queue(QueueResponse::Settings(_))) => {
                self.queues.paused = None;
            }
            _ => {}
        }
    }

    fn note_handouts(&mut self, receiving: Receiving, jobs: &[LeasedJob]) {
        let Receiving { queue, node, from_us, .. } = receiving;
        let node = self.nodes[node].id;
        let to_us = self.now_us;
        for LeasedJob { receipt, event } in jobs {
            let handout =
                Handout { node, from_us, to_us, attempt: receipt.attempt, event: event.clone() };
            self.job_mut(queue, (receipt.partition, receipt.offset)).handouts.push(handout);
        }
        // The checker of erasures judges the values of its keyspaces.
        if !jobs.is_empty() && [TABLE, TOPIC].contains(&self.history.queuing.queues[queue].keyspace)
        {
            let mut bytes = Vec::new();
            for job in jobs {
                codec::encode(job, &mut bytes);
            }
            let may_be_stale = !self.queues.is_draining;
            let looks = &mut self.history.erasing.looks;
            looks.push(Look { from_us, node, place: "jobs", may_be_stale, ..Look::default() });
            let look = looks.len() - 1;
            self.note_values(look, &bytes);
        }
    }
}
