//! G12: all nodes serve one ring. A node does not start with a member list that differs from the
//! one in its data directory.

use super::{Facts, Guarantee, Violation};
use crate::history::IncidentKind;

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let served = facts.history.incidents.iter().filter_map(|incident| match incident.what {
        IncidentKind::Serves { ring } => Some((incident, ring)),
        _ => None,
    });
    let mut violations = Vec::new();
    let mut first = None;
    for (incident, ring) in served {
        facts.count("starts", None, 1);
        let &mut (of_first, first_ring) = first.get_or_insert((incident, ring));
        if ring == first_ring {
            continue;
        }
        let nodes = [of_first.node, incident.node];
        violations.push(Violation {
            guarantee: Guarantee::Membership,
            at_us: incident.at_us,
            what: format!("node {} serves a different ring than node {}", nodes[1], nodes[0]),
            evidence: facts.incidents(&nodes, incident.at_us),
        });
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::testing::Builder;
    use super::*;

    #[test]
    fn nodes_serve_one_ring() {
        let mut builder = Builder::new();
        for (at_us, node) in [(5, 1), (6, 2), (7, 3), (20, 2)] {
            builder.incident(at_us, node, IncidentKind::Serves { ring: 9 });
        }
        builder.passes(check);
        builder.incident(30, 3, IncidentKind::Serves { ring: 8 });
        builder.fails(check, Guarantee::Membership, "node 3 serves a different ring than node 1");
    }
}
