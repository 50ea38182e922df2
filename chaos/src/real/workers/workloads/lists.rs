//! Transactions that append to lists and read them. All sessions share the lists, and
//! [`starling_sim::check::serializable`] judges them together.

use rand::RngExt;
use serde_json::{Value, json};
use starling_sim::history::{ListStep, ListTransaction, ListValue};
use starling_wire::KeyspaceSettings;

use super::super::session::Session;
use super::super::settings::NODES;
use super::super::worker::Answer;
use crate::processes::HarnessError;
use crate::real::run::client_error;

const KEYSPACES: [&str; 2] = ["even-lists", "odd-lists"];
const LISTS: usize = 6;
/// Transactions that follow the one that a fault may hit.
const FOLLOWERS: usize = 3;

pub(super) async fn create_keyspaces(session: &Session) -> Result<(), HarnessError> {
    for name in KEYSPACES {
        let settings = KeyspaceSettings {
            name: name.into(),
            replication: NODES,
            partitions: 2,
            conditional_only: true,
            ..KeyspaceSettings::default()
        };
        let created = session.common.client.create_keyspace(settings).await;
        created.map_err(client_error("a keyspace of lists"))?;
    }
    Ok(())
}

pub(super) async fn transactions(session: &mut Session) {
    while session.next_round().await {
        session.aim("/transaction").await;
        for _ in 0..=FOLLOWERS {
            let steps = draw_steps(session);
            perform(session, steps).await;
        }
        session.settle().await;
        let reads = (0..LISTS).map(|list| ListStep { list, ..ListStep::default() });
        if let Some(index) = perform(session, reads.collect()).await {
            let last = &mut session.common.records.borrow_mut().lists.last;
            *last = Some(index).max(*last);
        }
    }
}

/// One to three steps, of which the first appends.
fn draw_steps(session: &mut Session) -> Vec<ListStep> {
    let random = &mut session.random;
    let (first, count) = (random.random_range(0..LISTS), random.random_range(1..=3));
    let step = |place| ListStep {
        list: (first + place) % LISTS,
        appends: place == 0 || random.random(),
        seen: Vec::new(),
    };
    (0..count).map(step).collect()
}

/// Runs a transaction, and records it. Returns its index if it was answered as done.
async fn perform(session: &mut Session, steps: Vec<ListStep>) -> Option<usize> {
    let common = session.common.clone();
    let index = common.records.borrow().lists.transactions.len();
    let encode = |step: &ListStep| {
        let patch = step.appends.then(|| ListValue::patch(index));
        json!({ "keyspace": KEYSPACES[step.list % 2], "key": step.list.to_string(), "patch": patch })
    };
    let arguments = json!({ "steps": steps.iter().map(encode).collect::<Vec<_>>() });
    let transaction =
        ListTransaction { steps, from_us: session.now_us(), ..ListTransaction::default() };
    common.records.borrow_mut().lists.transactions.push(transaction);
    let answer = session.call("transact", arguments).await;
    let mut records = common.records.borrow_mut();
    let transaction = &mut records.lists.transactions[index];
    match answer {
        Answer::Done(Value::Array(values)) => {
            transaction.done_us = Some(session.now_us());
            for (step, value) in transaction.steps.iter_mut().zip(values) {
                step.seen.push(ListValue::parse(value.as_str().unwrap_or_default().as_bytes()));
            }
            return Some(index);
        }
        Answer::Conflict(_) | Answer::Rejected | Answer::NothingHappened => {
            transaction.failed_us = Some(session.now_us());
        }
        Answer::Done(_) | Answer::Unknown => {}
    }
    None
}
