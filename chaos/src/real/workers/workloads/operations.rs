//! The workloads whose calls are operations of the history.

use starling_sim::history::Reply;
use starling_wire::Condition;

use super::super::session::Session;
use crate::real::workload::WorkloadKind;

/// How long the clients compete for a key before they take the next, in microseconds.
const SHARED_US: u64 = 5_000_000;

/// In rounds without a fault, the clients of a workload compete for a key. Rounds with one have a
/// key of their own, so that nobody overwrites the damage before it is read.
fn key(session: &Session) -> String {
    if session.is_aimed() {
        return session.own_key();
    }
    format!("shared-{}-{}", session.workload.name(), session.now_us() / SHARED_US)
}

pub(super) async fn puts(session: &mut Session) {
    while session.next_round().await {
        let key = key(session);
        session.aim("PUT ").await;
        session.put(&key, None).await;
        session.put(&key, None).await;
        session.settle().await;
        session.get(&key).await;
        session.history(WorkloadKind::Register, &key).await;
    }
}

pub(super) async fn conditional(session: &mut Session) {
    while session.next_round().await {
        if session.is_first_variant() {
            conflict_and_delete(session).await;
        } else {
            swap_twice(session).await;
        }
    }
}

/// A put meets a conflict, and then its condition becomes true.
async fn conflict_and_delete(session: &mut Session) {
    let key = session.own_key();
    session.put(&key, Some(Condition::Absent)).await;
    session.aim("PUT ").await;
    session.put(&key, Some(Condition::Absent)).await;
    session.delete(&key).await;
    session.settle().await;
    session.history(WorkloadKind::Register, &key).await;
}

/// A put that has succeeded must not be told of a conflict with itself.
async fn swap_twice(session: &mut Session) {
    let key = key(session);
    session.aim("PUT ").await;
    for _ in 0..2 {
        let condition = match session.get(&key).await {
            Reply::Value(Some(seen)) => Condition::Version(seen.stamp.into()),
            _ => Condition::Absent,
        };
        session.put(&key, Some(condition)).await;
    }
    session.settle().await;
    session.history(WorkloadKind::Register, &key).await;
}

pub(super) async fn appends(session: &mut Session) {
    while session.next_round().await {
        let key = key(session);
        let revision = match session.append(&key, 1, None).await {
            Reply::Appended { revision, .. } => revision,
            _ => None,
        };
        // The first variant expects the revision that only the append after it brings about.
        let expected = revision.filter(|_| session.is_first_variant()).map(|it| it + 1);
        session.aim("/append").await;
        session.append(&key, 3, expected).await;
        session.append(&key, 1, revision).await;
        session.settle().await;
        session.history(WorkloadKind::Streams, &key).await;
    }
}
