//! G13: a node's memory is bounded under any load.
//!
//! The bounds are those of `node/core/src/base/limits.rs`. No request leaks either: at the end, when all
//! deadlines have passed, none is in flight.

use starling_core::limits::Limits;

use super::evidence::seconds;
use super::{Facts, Guarantee, Violation};
use crate::history::Sample;

/// Operations outside the limits: repairs, replays, clock bounds and subscriptions of every node.
const OWN_OPERATIONS_MAX: usize = 4096;
/// Storage requests that one operation has open at a time: a read and a repair, or hints for all
/// home replicas of a key.
const REQUESTS_OF_OPERATION_MAX: usize = 17;

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let limits = Limits::default();
    let served = limits.served_per_peer_max * facts.history.nodes.len();
    let operations_max = limits.in_flight_max + limits.lingering_max + served + OWN_OPERATIONS_MAX;
    let mut violations = Vec::new();
    facts.count("samples of queues", None, facts.history.samples.len());
    for sample in &facts.history.samples {
        let waiting_max = REQUESTS_OF_OPERATION_MAX * (sample.operations + limits.in_flight_max);
        let bounds = [
            ("requests in flight", sample.in_flight, limits.in_flight_max),
            ("operations", sample.operations, operations_max),
            ("requests that wait for storage", sample.storage_waiting, waiting_max),
        ];
        if sample.at_us == facts.history.ended_us && sample.in_flight > 0 {
            let count = sample.in_flight;
            violations
                .push(violation(sample, &format!("has {count} requests in flight at the end")));
        }
        for (what, count, bound) in bounds {
            if count > bound {
                violations
                    .push(violation(sample, &format!("holds {count} {what}, more than {bound}")));
            }
        }
    }
    violations
}

fn violation(sample: &Sample, what: &str) -> Violation {
    Violation {
        guarantee: Guarantee::Memory,
        at_us: sample.at_us,
        what: format!("node {} {what}", sample.node),
        evidence: vec![format!("at {}: {sample:?}", seconds(sample.at_us))],
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::NodeId;

    use super::super::testing::Builder;
    use super::*;

    fn sampled(in_flight: usize, operations: usize, storage_waiting: usize) -> Builder {
        let mut builder = Builder::new();
        let node = NodeId(1);
        builder.history.samples.push(Sample {
            at_us: 1,
            node,
            in_flight,
            operations,
            storage_waiting,
        });
        builder
    }

    #[test]
    fn bounds_hold_up_to_and_with_themselves() {
        sampled(8192, 9000, 10_000).passes(check);
        sampled(8193, 9000, 10_000).fails(check, Guarantee::Memory, "8193 requests in flight");
        sampled(0, 1_000_000, 0).fails(check, Guarantee::Memory, "1000000 operations");
        sampled(0, 0, 200_000).fails(check, Guarantee::Memory, "wait for storage");
    }

    #[test]
    fn no_request_is_in_flight_at_the_end() {
        let ended = |in_flight| {
            let mut builder = sampled(in_flight, 5, 0);
            builder.history.ended_us = builder.history.samples[0].at_us;
            builder
        };
        ended(0).passes(check);
        ended(1).fails(check, Guarantee::Memory, "1 requests in flight at the end");
    }
}
