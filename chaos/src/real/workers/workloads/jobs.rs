//! The workload that the checker of jobs judges. Keyspace and queue have the session's name.

use serde_json::json;
use starling_client::{Queue, QueueSetting};

use super::super::check::jobs::{Fact, Step};
use super::super::session::Session;
use super::super::worker::Answer;
use crate::processes::HarnessError;
use crate::real::run::client_error;

/// The lease is short, because a job whose hand-out is lost waits for it. No job uses up its attempts.
const SETTINGS: [QueueSetting; 3] =
    [QueueSetting::LeaseMs(1_500), QueueSetting::Attempts(100), QueueSetting::BackoffMs(0)];
/// The time within which a job must come, in microseconds.
const TIMEOUT_US: u64 = 60_000_000;

fn queue_of(session: &Session) -> Queue {
    session.common.client.keyspace(session.name.as_str()).queue(session.name.as_str())
}

pub(super) async fn create_queue(session: &Session) -> Result<(), HarnessError> {
    queue_of(session).create(&SETTINGS).await.map(drop).map_err(client_error("a worker's queue"))
}

/// In each round, a job fails once and is then done, and so is the next job of its key. The faults
/// take turns among the request for the first job, its failure, and its acknowledgement.
pub(super) async fn queues(session: &mut Session) {
    let mut targets = [Target::Receive, Target::Retry, Target::Acknowledgement].into_iter().cycle();
    while session.next_round().await {
        let arguments = json!({ "keyspace": session.name, "key": "k", "values": ["a", "b"] });
        let Answer::Done(result) = session.call("append", arguments).await else { continue };
        let Some(first) = result["offsets"][0].as_u64() else { continue };
        let target = if session.is_aimed() { targets.next() } else { None };

        if target == Some(Target::Receive) {
            session.aim("/receive").await;
        }
        if take(session).await.is_some() {
            if target == Some(Target::Retry) {
                session.aim("/settle").await;
            }
            session.call("retry", json!({})).await;
        }
        if let Some(offset) = take(session).await {
            if target == Some(Target::Acknowledgement) {
                session.aim("/settle").await;
            }
            acknowledge(session, offset).await;
        }
        finish_up_to(session, first + 2).await;
        session.settle().await;
        // A late request must not have brought a job back.
        if let Some(offset) = take(session).await {
            acknowledge(session, offset).await;
        }
        read_oldest(session).await;
    }
}

/// The request that a fault is aimed at.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Receive,
    Retry,
    Acknowledgement,
}

/// Works until the jobs below the offset `end` are done.
async fn finish_up_to(session: &mut Session, end: u64) {
    let deadline_us = session.now_us() + TIMEOUT_US;
    while session.now_us() < deadline_us {
        if let Some(offset) = take(session).await {
            acknowledge(session, offset).await;
        }
        if read_oldest(session).await.is_some_and(|oldest| end <= oldest) {
            return;
        }
    }
    session.fail("take", &format!("the jobs below offset {end} did not all come within a minute"));
}

/// Waits a moment for a job; returns its offset.
async fn take(session: &mut Session) -> Option<u64> {
    let arguments = json!({ "keyspace": session.name, "queue": session.name });
    let Answer::Done(result) = session.call("take", arguments).await else { return None };
    let offset = result.as_u64()?;
    record(session, Fact::Received(offset));
    Some(offset)
}

async fn acknowledge(session: &mut Session, offset: u64) {
    record(session, Fact::Acknowledging(offset));
    if let Answer::Done(_) = session.call("acknowledge", json!({})).await {
        record(session, Fact::Acknowledged(offset));
    }
}

/// Asks with the Rust library, which no fault is aimed at.
async fn read_oldest(session: &Session) -> Option<u64> {
    let oldest = queue_of(session).describe().await.ok()?.partitions.first()?.offset;
    record(session, Fact::Oldest(oldest));
    Some(oldest)
}

fn record(session: &Session, fact: Fact) {
    let step = Step { fact, at_us: session.now_us() };
    session.common.records.borrow_mut().jobs.entry(session.name.clone()).or_default().push(step);
}
