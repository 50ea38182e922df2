//! [`Probe`]: a client that makes one kind of request again and again, and notes how long each takes.
//!
//! The client waits for a node's answer for longer than any bound, and turns to the
//! next node only after an error. So the nodes alone must get a request past a fault.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use starling_clock::NodeId;
use starling_core::types::SubscriptionId;
use starling_wire::{
    GroupRefusal, GroupResponse, Header, JobReceipt, LogItem, QueueResponse, Response,
};

use super::requests::{self, Kind, Message};
use crate::Script;
use crate::history::Wait;
use crate::script::Pending;

/// The timeout of an attempt, in milliseconds.
const TIMEOUT_MS: u32 = 5_000;
/// The pause after a failed attempt, in microseconds.
const RETRY_US: u64 = 20_000;
/// Of a long row of failures, only the first ones and the last are noted.
const NOTES_MAX: usize = 5;

/// What all probes of a run share.
pub(super) struct Setting {
    /// The nodes that clients use, unless they are told to use another.
    pub(super) nodes: Vec<u64>,
    /// The node that clients cannot reach at the moment.
    pub(super) unreachable: Option<u64>,
    pub(super) bound_us: u64,
    /// Describes the run.
    pub(super) note: String,
}

/// An attempt in flight.
#[derive(Clone, Copy)]
enum Attempt {
    Request(Pending),
    Batch(Pending),
    /// With the number of its items that were looked at.
    Subscription(SubscriptionId, usize),
}

/// Why an attempt has failed, and the node that it was told to use instead.
struct Failure(String, Option<u64>);

/// A request that has not succeeded yet.
struct Call {
    wait: Wait,
    /// Chooses the request's key.
    number: u32,
    header: Header,
    /// The node of the current attempt, or of the next one.
    node: u64,
    attempt: Option<Attempt>,
}

/// See the module documentation.
pub(super) struct Probe {
    kind: Kind,
    /// The node that gets the first attempt of each request.
    node: u64,
    call: Option<Call>,
    /// The jobs that it has got. Its next request acknowledges them.
    jobs: Vec<JobReceipt>,
    /// When to make the next attempt, in microseconds.
    resume_us: u64,
}

impl Probe {
    pub(super) fn new(kind: Kind, node: u64) -> Self {
        Self { kind, node, call: None, jobs: Vec::new(), resume_us: 0 }
    }

    /// The request that it is still waiting for.
    pub(super) fn into_open_wait(self) -> Option<Wait> {
        self.call.map(|call| call.wait)
    }

    /// Sends an attempt or looks for its answer. Returns the request that has just succeeded.
    pub(super) fn step(
        &mut self,
        script: &mut Script,
        setting: &Setting,
        random: &mut ChaCha8Rng,
    ) -> Option<Wait> {
        let now_us = script.now_us();
        if now_us < self.resume_us {
            return None;
        }
        let call = self.call.get_or_insert_with(|| Call {
            wait: Wait {
                what: if self.jobs.is_empty() { self.kind.name() } else { "an acknowledgement" },
                node: NodeId(self.node),
                from_us: now_us,
                to_us: None,
                bound_us: setting.bound_us,
                notes: vec![setting.note.clone()],
            },
            number: random.random(),
            header: script.header(TIMEOUT_MS),
            node: self.node,
            attempt: None,
        });
        call.wait.bound_us = setting.bound_us;
        let Some(attempt) = &mut call.attempt else {
            if setting.unreachable == Some(call.node) {
                call.node = self.node;
            }
            call.attempt = Some(send(script, self.kind, &self.jobs, call));
            return None;
        };
        let outcome = if setting.unreachable == Some(call.node) {
            Err(Failure("it is unreachable".to_owned(), None))
        } else {
            outcome_of(script, attempt)?
        };
        call.attempt = None;
        let Failure(why, instead) = match outcome {
            Ok(jobs) => {
                self.jobs = jobs;
                self.resume_us = now_us + 1000 * random.random_range(self.kind.pause_ms());
                return self.call.take().map(|call| Wait { to_us: Some(now_us), ..call.wait });
            }
            Err(failure) => failure,
        };
        let after_ms = (now_us - call.wait.from_us) / 1000;
        call.wait.notes.truncate(NOTES_MAX - 1);
        call.wait.notes.push(format!("node {} after {after_ms} ms: {why}", call.node));
        call.header.attempt = call.header.attempt.saturating_add(1);
        let next = setting.nodes.iter().find(|&&it| call.node < it).unwrap_or(&setting.nodes[0]);
        call.node = instead.filter(|&it| setting.unreachable != Some(it)).unwrap_or(*next);
        self.resume_us = now_us + RETRY_US;
        None
    }
}

fn send(script: &mut Script, kind: Kind, jobs: &[JobReceipt], call: &Call) -> Attempt {
    if !jobs.is_empty() {
        return Attempt::Request(script.send(
            call.node,
            call.header,
            requests::acknowledgement(jobs),
        ));
    }
    match requests::message(script, kind, call.number) {
        Message::Request(request) => Attempt::Request(script.send(call.node, call.header, request)),
        Message::Batch(batch) => Attempt::Batch(script.produce(call.node, batch)),
        Message::Subscription(request) => {
            Attempt::Subscription(script.subscribe_logs(call.node, request), 0)
        }
    }
}

/// `None` while the attempt has no answer. A success has the jobs that the attempt has got.
fn outcome_of(script: &Script, attempt: &mut Attempt) -> Option<Result<Vec<JobReceipt>, Failure>> {
    match attempt {
        Attempt::Request(pending) => Some(match script.answer(*pending)? {
            Response::Error(error) => Err(Failure(error.to_string(), None)),
            Response::Group(GroupResponse::Refused(GroupRefusal::Moved(to))) => {
                Err(Failure(format!("the coordinator is {to:?}"), to.map(|node| node.0.0)))
            }
            Response::Group(GroupResponse::Refused(why)) => Err(Failure(format!("{why:?}"), None)),
            // The puts of other clients make more jobs than these clients take.
            Response::Queue(QueueResponse::Jobs { jobs, .. }) if jobs.is_empty() => {
                Err(Failure("it has no job".to_owned(), None))
            }
            Response::Queue(QueueResponse::Jobs { jobs, .. }) => {
                Ok(jobs.iter().map(|it| it.receipt).collect())
            }
            Response::Queue(QueueResponse::LoneJob { job, .. }) => Ok(vec![job.receipt]),
            _ => Ok(Vec::new()),
        }),
        Attempt::Batch(pending) => {
            let produced = script.produced(*pending)?.as_ref();
            Some(produced.map(|_| Vec::new()).map_err(|why| Failure(format!("{why:?}"), None)))
        }
        Attempt::Subscription(subscription, seen) => {
            let items = script.log_items(*subscription);
            let new = &items[std::mem::replace(seen, items.len())..];
            new.iter().find_map(|item| match item {
                LogItem::End => Some(Ok(Vec::new())),
                LogItem::Error(error) | LogItem::Refused { error, .. } => {
                    Some(Err(Failure(error.to_string(), None)))
                }
                LogItem::Batches(_) | LogItem::Gap { .. } => None,
            })
        }
    }
}
