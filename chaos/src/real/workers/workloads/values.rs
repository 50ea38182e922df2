//! The workloads that the checker of values judges. Each value is a JSON object with a `count`.

use serde_json::{Value, json};

use super::super::check::values::{Deed, Outcome, Step};
use super::super::session::Session;
use super::super::worker::Answer;

pub(super) async fn updates(session: &mut Session) {
    while session.next_round().await {
        let key = session.own_key();
        // In the first variant the sale is rejected, and would succeed after the delivery.
        let stock = if session.is_first_variant() { 0 } else { 5 };
        perform(session, &key, Deed::Add(stock)).await;
        session.aim("PATCH ").await;
        perform(session, &key, Deed::Add(-1)).await;
        perform(session, &key, Deed::Add(10)).await;
        session.settle().await;
        perform(session, &key, Deed::Get).await;
    }
}

pub(super) async fn erasures(session: &mut Session) {
    while session.next_round().await {
        let key = session.own_key();
        perform(session, &key, Deed::Put(1)).await;
        session.aim("/erase").await;
        perform(session, &key, Deed::Erase).await;
        perform(session, &key, Deed::Put(2)).await;
        session.settle().await;
        perform(session, &key, Deed::Get).await;
        perform(session, &key, Deed::History).await;
    }
}

pub(super) async fn keyspaces(session: &mut Session) {
    let mut name = session.own_key();
    while session.next_round().await {
        let (needle, aimed, opposite) = if session.is_first_variant() {
            ("DELETE ", Deed::Drop, Deed::Create)
        } else {
            ("PUT ", Deed::Create, Deed::Drop)
        };
        let before = perform(session, &name, opposite).await;
        // Until all nodes have heard of that, a retry could reach one that has nothing to do.
        perform(session, &name, Deed::Look).await;
        session.aim(needle).await;
        let hit = perform(session, &name, aimed).await;
        let after = perform(session, &name, opposite).await;
        session.settle().await;
        perform(session, &name, Deed::Look).await;
        // An open call would excuse whatever happens to this name from now on.
        if [before, hit, after].contains(&Outcome::Unknown) {
            name = session.own_key();
        }
    }
}

/// Makes a call on a key in the session's keyspace, or on a keyspace, and records it.
async fn perform(session: &mut Session, subject: &str, deed: Deed) -> Outcome {
    let from_us = session.now_us();
    let outcome = outcome_of(session, subject, deed).await;
    let step = Step { deed, outcome: outcome.clone(), from_us, to_us: session.now_us() };
    let mut records = session.common.records.borrow_mut();
    records.values.entry((session.workload, subject.to_owned())).or_default().push(step);
    outcome
}

async fn outcome_of(session: &mut Session, subject: &str, deed: Deed) -> Outcome {
    let mut arguments = json!({ "keyspace": session.name, "key": subject });
    let (call, arguments) = match deed {
        Deed::Put(count) => {
            arguments["value"] = json!({ "count": count }).to_string().into();
            ("put", arguments)
        }
        Deed::Add(amount) => {
            arguments["amount"] = amount.into();
            ("update", arguments)
        }
        Deed::Erase => ("erase", arguments),
        Deed::Get => ("get", arguments),
        Deed::History => ("history", arguments),
        Deed::Create => ("create", json!({ "keyspace": subject })),
        Deed::Drop => ("drop", json!({ "keyspace": subject })),
        Deed::Look => return look(session, subject).await,
    };
    match session.call(call, arguments).await {
        Answer::Done(result) => success(deed, &result).unwrap_or_else(|| {
            session.fail(call, &format!("the result is {result}"));
            Outcome::Unknown
        }),
        Answer::Rejected => Outcome::Rejected,
        // G25: "An erasure that fails may have happened in part."
        Answer::Conflict(_) | Answer::NothingHappened if deed != Deed::Erase => {
            Outcome::NothingHappened
        }
        _ => Outcome::Unknown,
    }
}

async fn look(session: &Session, keyspace: &str) -> Outcome {
    let Some(exists) = session.common.nodes.has_keyspace(keyspace).await else {
        return Outcome::NothingHappened;
    };
    session.achieve("look");
    Outcome::Exists(exists)
}

/// The outcome that a call's result stands for; `None` if the result is malformed.
fn success(deed: Deed, result: &Value) -> Option<Outcome> {
    Some(match deed {
        Deed::Add(_) => Outcome::Value(Some(count_of(result)?)),
        Deed::Get if result.is_null() => Outcome::Value(None),
        Deed::Get => Outcome::Value(Some(count_of(&result["value"])?)),
        Deed::History => {
            let puts = result.as_array()?.iter().filter(|version| version["action"] == "put");
            Outcome::Values(puts.map(|it| count_of(&it["value"])).collect::<Option<_>>()?)
        }
        _ => Outcome::Done,
    })
}

fn count_of(text: &Value) -> Option<i64> {
    let value: Value = serde_json::from_str(text.as_str()?).ok()?;
    value["count"].as_i64()
}
