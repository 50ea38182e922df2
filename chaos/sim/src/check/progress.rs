//! G26: while a majority of the replicas is sound, every kind of request succeeds within a bound.

use super::evidence::seconds;
use super::{Facts, Guarantee, Violation};
use crate::history::Wait;

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let judge = |wait: &Wait| {
        let took_us = wait.to_us.unwrap_or(facts.history.ended_us) - wait.from_us;
        let is_late = facts.judges(wait.what, None) && wait.bound_us < took_us;
        is_late.then(|| Violation {
            guarantee: Guarantee::Progress,
            at_us: wait.from_us,
            what: format!(
                "{} at node {} from {} {} {} ms, and may take {} ms",
                wait.what,
                wait.node,
                seconds(wait.from_us),
                if wait.to_us.is_some() { "took" } else { "has not succeeded in" },
                took_us / 1000,
                wait.bound_us / 1000,
            ),
            evidence: wait.notes.clone(),
        })
    };
    facts.history.waits.iter().filter_map(judge).collect()
}

#[cfg(test)]
mod tests {
    use starling_clock::NodeId;

    use super::*;
    use crate::history::History;

    #[test]
    fn a_request_is_late_after_its_bound_whether_it_succeeds_or_not() {
        let passes = |to_us, ended_us| {
            let (node, notes) = (NodeId(1), Vec::new());
            let waits = vec![Wait { what: "a put", node, from_us: 10, to_us, bound_us: 5, notes }];
            check(&Facts::new(&History { waits, ended_us, ..History::default() })).is_empty()
        };
        assert!(passes(Some(15), 100) && passes(None, 15));
        assert!(!passes(Some(16), 100) && !passes(None, 16));
    }
}
