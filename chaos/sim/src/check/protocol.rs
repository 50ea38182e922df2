//! G12: nodes keep three rules of `docs/internals/ring-protocol.md`.
//!
//! - No node serves a peer's request from an epoch that it has left.
//! - A member confirms a drain only when each of its logs that move has a cut up to the fence.
//! - No node proposes the switch when it knows of a disk that was replaced in the joint epoch.
//!
//! Other rules back each of these up, so that clients need not see it if one is broken. That is why
//! they are checked in the messages and on the disks. Only simulated runs record those.

use super::{Facts, Guarantee, Violation};
use crate::history::{Drain, OutdatedAnswer, ProposedSwitch};

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let found = [outdated_answer(facts), early_drain(facts), switch_to_new_disk(facts)];
    let violation = |(at_us, what)| Violation {
        guarantee: Guarantee::Membership,
        at_us,
        what,
        evidence: Vec::new(),
    };
    found.into_iter().flatten().map(violation).collect()
}

fn outdated_answer(facts: &Facts<'_>) -> Option<(u64, String)> {
    let protocol = &facts.history.protocol;
    facts.count("requests that name an epoch", None, protocol.requests);
    facts.count("requests of earlier epochs", None, protocol.outdated_requests);
    let OutdatedAnswer { at_us, node, requester, epoch, request } =
        protocol.outdated_answers.first()?;
    let what = format!(
        "node {node} has left epoch {epoch}, and serves {request} of node {requester} in it"
    );
    Some((*at_us, what))
}

fn early_drain(facts: &Facts<'_>) -> Option<(u64, String)> {
    let drains = &facts.history.protocol.drains;
    facts.count("drains", None, drains.len());
    let Drain { at_us, node, fence, log, up_to } = drains.iter().find(|it| it.up_to < it.fence)?;
    let log = facts.log_name(*log);
    Some((*at_us, format!("node {node} confirms a drain up to {fence}, but {log} ends at {up_to}")))
}

fn switch_to_new_disk(facts: &Facts<'_>) -> Option<(u64, String)> {
    let (rings, switches) = (&facts.history.rings, &facts.history.protocol.switches);
    facts.count("proposed switches", None, switches.len());
    let has_new_disk = |it: &&ProposedSwitch| {
        rings.get(&it.epoch).is_some_and(|joint| joint.from_us < it.announced_us)
    };
    let ProposedSwitch { at_us, node, epoch, newest, .. } = switches.iter().find(has_new_disk)?;
    let what = format!(
        "node {node} proposes the switch, and knows that node {newest} has got a new disk in epoch {epoch}"
    );
    Some((*at_us, what))
}

#[cfg(test)]
mod tests {
    use starling_clock::NodeId;
    use starling_storage::LogId;
    use starling_wire::RingPhase;

    use super::super::testing::{Builder, stamp};
    use super::*;

    /// Epoch 2 is joint, from the time 100 on.
    fn joint() -> Builder {
        let mut builder = Builder::new();
        builder.epoch(2, 100, RingPhase::Joint, (&[1, 2, 3], &[1, 2, 4]));
        builder
    }

    #[test]
    fn a_request_of_an_earlier_epoch_is_not_served() {
        let mut builder = joint();
        builder.history.protocol.outdated_requests = 1;
        builder.passes(check);
        let (node, requester) = (NodeId(1), NodeId(2));
        let answer = OutdatedAnswer { at_us: 150, node, requester, epoch: 1, request: "a write" };
        builder.history.protocol.outdated_answers.push(answer);
        builder.fails(check, Guarantee::Membership, "node 1 has left epoch 1, and serves a write");
    }

    #[test]
    fn a_drained_log_has_a_cut_up_to_the_fence() {
        let (mut builder, fence) = (joint(), stamp(200, 1));
        let drain =
            Drain { at_us: 150, node: NodeId(3), fence, log: LogId::default(), up_to: fence };
        builder.history.protocol.drains.push(drain);
        builder.passes(check);
        builder.history.protocol.drains.push(Drain { up_to: stamp(199, 1), ..drain });
        builder.fails(check, Guarantee::Membership, "node 3 confirms a drain up to 200.0@1");
    }

    #[test]
    fn a_switch_has_the_disks_that_its_joint_epoch_began_with() {
        let (mut builder, node, newest) = (joint(), NodeId(1), NodeId(4));
        let switch = ProposedSwitch { at_us: 200, node, epoch: 2, newest, announced_us: 90 };
        builder.history.protocol.switches.push(switch);
        builder.passes(check);
        builder.history.protocol.switches.push(ProposedSwitch { announced_us: 110, ..switch });
        builder.fails(check, Guarantee::Membership, "node 4 has got a new disk in epoch 2");
    }
}
