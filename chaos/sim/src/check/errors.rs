//! G2: an error that says "nothing happened" is true: no event of such a request is ever seen. A
//! request learns when one of its messages finds a full queue: if nothing else is wrong, no request
//! waits for its deadline.
//!
//! All attempts of a request count as one: nothing happened only if every attempt was answered so,
//! or if the last one met a conflict and had to be stamped after all others (G15).

use std::collections::BTreeSet;

use starling_storage::RequestId;
use starling_wire::{ErrorCode, ErrorKind};

use super::facts::Request;
use super::{Facts, Guarantee, REPORTED_MAX, Violation};
use crate::clients::TIMEOUT_MS_MIN;
use crate::history::{History, Operation, Reply};

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let denied: BTreeSet<RequestId> = facts
        .requests
        .iter()
        .filter(|(_, request)| is_denied(facts, request))
        .map(|(id, _)| *id)
        .collect();
    facts.count("refused writes", None, denied.len());
    let mut violations = waited_in_vain(facts);
    for (&node, replica) in &facts.history.replicas {
        for event in &replica.events {
            if !denied.contains(&event.request) {
                continue;
            }
            let attempts = &facts.requests[&event.request].attempts;
            let mut evidence: Vec<String> =
                attempts.iter().map(|&attempt| facts.line(attempt)).collect();
            evidence.push(facts.holders(event.keyspace, &event.key, event.stamp));
            violations.push(Violation {
                guarantee: Guarantee::Error,
                at_us: facts.requests[&event.request].from_us,
                what: format!(
                    "a write of {} was answered with \"nothing happened\", and node {node} has it",
                    event.key.escape_ascii()
                ),
                evidence,
            });
            if REPORTED_MAX <= violations.len() {
                return violations;
            }
        }
    }
    violations
}

/// Finds requests that got no answer before their deadline although only queues were full.
fn waited_in_vain(facts: &Facts<'_>) -> Vec<Violation> {
    let History { only_queues, operations, .. } = facts.history;
    let in_vain = operations.iter().enumerate().filter(|(_, operation)| {
        let Reply::Error { code, .. } = operation.reply else { return false };
        // Others of the same log may be in progress: a conditional write waits for its turn.
        let is_conditional = operation.waits_for_cut();
        // A change of keyspaces whose outcome is unknown gets the same code, but at once.
        let waited_us = operation.to_us.map_or(0, |to_us| to_us - operation.from_us);
        *only_queues
            && u64::from(TIMEOUT_MS_MIN) * 1000 <= waited_us
            && !is_conditional
            && matches!(code, ErrorCode::Timeout | ErrorCode::ReadTimeout)
    });
    let violation = |(index, operation): (usize, &Operation)| Violation {
        guarantee: Guarantee::Error,
        at_us: operation.to_us.unwrap_or(operation.from_us),
        what: "a request waited for its deadline, though nothing was wrong but full queues".into(),
        evidence: vec![facts.line(index)],
    };
    in_vain.take(REPORTED_MAX).map(violation).collect()
}

/// Whether the answers add up to "nothing happened".
fn is_denied(facts: &Facts<'_>, request: &Request<'_>) -> bool {
    let attempts = || request.attempts.iter().map(|&attempt| &facts.history.operations[attempt]);
    let conflict = attempts().next_back().filter(|last| matches!(last.reply, Reply::Conflict(_)));
    attempts().all(|attempt| match attempt.reply {
        Reply::Conflict(_) => true,
        Reply::Error { kind, .. } if kind != ErrorKind::Unknown => true,
        _ => conflict.is_some_and(|last| (1..=last.observed).contains(&attempt.until)),
    })
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Builder, stamp};
    use super::*;

    #[test]
    fn what_did_not_happen_is_not_there() {
        let mut builder = Builder::new();
        let refused = builder.refused_put("k", 1, 0..10, ErrorCode::Unavailable);
        builder.passes(check);
        let event = builder.event(refused, stamp(100, 1));
        builder.hold(2, &event);
        builder.fails(check, Guarantee::Error, "node 2 has it");
    }

    #[test]
    fn full_queues_are_told_at_once() {
        let mut builder = Builder::new();
        builder.history.only_queues = true;
        builder.refused_put("k", 1, 0..10, ErrorCode::Overloaded);
        builder.passes(check);
        builder.refused_put("k", 1, 20..900, ErrorCode::Timeout);
        builder.passes(check);
        builder.refused_put("k", 1, 1000..301_000, ErrorCode::Timeout);
        builder.fails(check, Guarantee::Error, "waited for its deadline");
        builder.history.only_queues = false;
        builder.passes(check);
    }

    #[test]
    fn a_conflict_covers_attempts_that_had_to_be_stamped_before_it() {
        let mut builder = Builder::new();
        let (first, second) = (builder.lost_put("k", 1, 0..10), builder.lost_put("k", 1, 20..30));
        let event = builder.event(first, stamp(100, 1));
        builder.hold(2, &event);
        let request = builder.history.operations[first].request;
        let last = &mut builder.history.operations[second];
        (last.request, last.observed, last.reply) = (request, 7, Reply::Conflict(None));
        builder.passes(check);
        builder.history.operations[first].until = 7;
        builder.fails(check, Guarantee::Error, "node 2 has it");
    }

    #[test]
    fn the_unknown_may_be_there() {
        let mut builder = Builder::new();
        let unknown = builder.refused_put("k", 1, 0..10, ErrorCode::Timeout);
        let event = builder.event(unknown, stamp(100, 1));
        builder.hold(2, &event);
        builder.passes(check);
        // A retry that had no effect of its own may say so too.
        let first = builder.lost_put("l", 1, 20..30);
        let second = builder.refused_put("l", 1, 40..50, ErrorCode::Overloaded);
        let event = builder.event(first, stamp(200, 1));
        builder.hold(2, &event);
        let request = builder.history.operations[first].request;
        builder.history.operations[second].request = request;
        builder.passes(check);
    }
}
