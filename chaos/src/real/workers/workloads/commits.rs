//! The workload that the checker of commits judges. Keyspace and group have the session's name.

use serde_json::json;

use super::super::check::commits::{Fact, Step};
use super::super::session::Session;
use super::super::worker::Answer;

/// The member leaves and joins again in one round of this many, which is one with a fault. That is
/// rare, because a join whose answer is lost stops the group for a session timeout.
const REJOIN_EVERY: u64 = 15;

pub(super) async fn groups(session: &mut Session) {
    while session.next_round().await {
        let first = produce(session).await;
        let second = produce(session).await;
        let rejoins = session.round.is_multiple_of(REJOIN_EVERY);
        if rejoins {
            session.call("leave", json!({})).await;
            session.aim("/join").await;
        }
        if let Some(received) = receive(session, first).await {
            if !rejoins {
                session.aim("/commit").await;
            }
            commit(session, received).await;
        }
        if let Some(received) = receive(session, second).await {
            commit(session, received).await;
        }
        session.settle().await;
        read_offset(session).await;
    }
}

/// Adds an event to the log; returns its offset. An append is never hidden, as a put may be.
async fn produce(session: &mut Session) -> Option<u64> {
    let arguments =
        json!({ "keyspace": session.name, "key": session.own_key(), "values": ["job"] });
    let Answer::Done(result) = session.call("append", arguments).await else { return None };
    result["offsets"][0].as_u64()
}

/// Receives events up to the offset `wanted`; returns the offset of the last one.
async fn receive(session: &mut Session, wanted: Option<u64>) -> Option<u64> {
    // A call that has hung still takes the next event, which would then seem to have been skipped.
    let wanted = wanted.filter(|_| !session.has_failed)?;
    loop {
        let arguments = json!({ "keyspace": session.name, "group": session.name });
        let Answer::Done(result) = session.call("receive", arguments).await else { return None };
        let offset = result.as_u64()?;
        record(session, Fact::Received(offset));
        if wanted <= offset {
            return Some(offset);
        }
    }
}

async fn commit(session: &mut Session, received: u64) {
    if let Answer::Done(_) = session.call("commit", json!({})).await {
        record(session, Fact::Committed(received + 1));
    }
}

/// Asks with the Rust library, since the other clients cannot.
async fn read_offset(session: &Session) {
    let group = session.common.client.group(session.name.as_str());
    if let Ok(offsets) = group.offsets().await {
        session.achieve("offsets");
        record(session, Fact::Stored(offsets.first().map_or(0, |it| it.offset)));
    }
}

fn record(session: &Session, fact: Fact) {
    let step = Step { fact, at_us: session.now_us() };
    session.common.records.borrow_mut().commits.entry(session.name.clone()).or_default().push(step);
}
