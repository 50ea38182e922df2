//! G1: a write acked at level W is on W home replicas, and survives.
//!
//! At the end at least one home replica must hold the event: that much survives the permanent loss
//! of W-1 nodes. `convergence.rs` checks that all of them do. When a write at a majority with
//! `sync` is acked, no more home replicas may lack the event than the level leaves out, on each side
//! of a joint epoch: the ack of
//! a lost disk does not count once its successor is complete. Not judged:
//!
//! - Events that W home replicas may have lost within the contract (`losses.rs`); at level ANY, one
//!   home replica, or the coordinator with its hint.
//! - Events that history retention may have dropped ([`Facts::may_be_dropped`], G11), or that a
//!   delete below a proven floor hid (G10).
//! - Deletes: `resurrection.rs` reports missing ones.

use starling_clock::NodeId;
use starling_storage::Action;
use starling_wire::Durability;

use super::facts::{Acked, KeyOf};
use super::placement::{Count, Homes};
use super::{Excuse, Facts, Guarantee, REPORTED_MAX, Violation};
use crate::history::{Command, History, LackingAck};

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let mut violations = acked_by_the_lost(facts);
    for ((name, key), of_key) in &facts.keys {
        for acked in &of_key.acked {
            if acked.acks < acked.quorum.required() {
                violations.push(Violation {
                    guarantee: Guarantee::Ack,
                    at_us: acked.to_us,
                    what: format!(
                        "a write that asks for {} home replicas was acked with {}",
                        acked.quorum.required(),
                        acked.acks
                    ),
                    evidence: vec![facts.line(acked.index)],
                });
            }
            if acked.action == Action::Put && is_missing(facts, (name, key), acked) {
                violations.push(missing(facts, name, key, acked));
            }
        }
        if REPORTED_MAX <= violations.len() {
            break;
        }
    }
    violations
}

/// Finds acks that count home replicas which are complete but lack the event.
fn acked_by_the_lost(facts: &Facts<'_>) -> Vec<Violation> {
    let History { lacking_acks, operations, keyspaces, .. } = facts.history;
    let mut violations = Vec::new();
    for LackingAck { operation: index, lacking } in lacking_acks {
        let operation = &operations[*index];
        let Command::Write { key, durability, .. } = &operation.command else { continue };
        let Some(keyspace) = keyspaces.get(&operation.keyspace) else { continue };
        let partition = keyspace.partitioning.ring_partition_of(key);
        let Some(quorum) = facts.placement.quorum(*index, partition) else { continue };
        let sides = &facts.placement.stage(&operation.keyspace, partition, quorum.epoch).sides;
        let is_short = |(count, side): &(Count, &Vec<NodeId>)| {
            let lacks = lacking.iter().filter(|node| side.contains(node)).count();
            count.is_majority()
                && usize::from(count.replicas.saturating_sub(count.required)) < lacks
        };
        let mut counts =
            [Some(quorum.old), quorum.new].into_iter().flatten().zip([&sides.old, &sides.new]);
        if durability.unwrap_or(keyspace.durability) == Durability::Sync
            && let Some((Count { required, replicas: homes, .. }, _)) = counts.find(is_short)
        {
            violations.push(Violation {
                guarantee: Guarantee::Ack,
                at_us: operation.to_us.unwrap_or(operation.from_us),
                what: format!(
                    "a write at {required} of {homes} home replicas was acked while nodes {lacking:?} lacked it"
                ),
                evidence: [vec![facts.line(*index)], facts.incidents(lacking, u64::MAX)].concat(),
            });
        }
    }
    violations.truncate(REPORTED_MAX);
    violations
}

/// Whether the contract says that some replica still has the event.
pub(super) fn is_owed(facts: &Facts<'_>, name: &str, acked: &Acked<'_>) -> bool {
    let homes = facts.history.homes(name, acked.partition);
    let (since, required) = (facts.homes_of(name, acked), acked.quorum.required());
    let lost = |nodes: &Homes| facts.losses.of(nodes, &acked.loss(u64::MAX)).most;
    let absent = homes.iter().filter(|home| !facts.history.replicas.contains_key(home)).count();
    if required == 0 {
        return absent + lost(since) + lost(&Homes::always(&[acked.coordinator])) == 0;
    }
    absent + lost(since) < usize::from(since.holders(required, u64::MAX))
}

/// Whether no home replica holds the event at the end, though one has to.
pub(super) fn is_missing(facts: &Facts<'_>, (name, key): KeyOf<'_>, acked: &Acked<'_>) -> bool {
    let homes = facts.history.homes(name, acked.partition);
    let holders = facts.held.get(&(acked.keyspace.id, key)).and_then(|it| it.get(&acked.stamp));
    let is_held = holders.is_some_and(|it| it.iter().any(|(node, _)| homes.contains(node)));
    let unreadable =
        |home| facts.history.replicas.get(home).is_some_and(|replica| replica.unreadable.is_some());
    let is_expired = || {
        facts.may_be_dropped((name, key), acked.stamp, u64::MAX)
            || facts.may_be_hidden((name, key), acked.partition, acked.stamp, u64::MAX)
    };
    let excuse = Excuse::Lost
        .when(!is_owed(facts, name, acked))
        .or(Excuse::DiskGone.when(!is_held && homes.iter().any(unreadable)))
        .or_else(|| Excuse::Expired.when(!is_held && is_expired()));
    facts.judges("acked writes at the end", excuse) && !is_held
}

fn missing(facts: &Facts<'_>, name: &str, key: &bytes::Bytes, acked: &Acked<'_>) -> Violation {
    let homes = facts.history.homes(name, acked.partition);
    let mut evidence = vec![
        facts.line(acked.index),
        format!("home replicas are nodes {homes:?}"),
        facts.holders(acked.keyspace.id, key, acked.stamp),
    ];
    evidence.extend(facts.incidents(&facts.homes_of(name, acked).nodes(), u64::MAX));
    let what = format!("an acked write of {} is on none of its home replicas", key.escape_ascii());
    Violation { guarantee: Guarantee::Ack, at_us: acked.to_us, what, evidence }
}

#[cfg(test)]
mod tests {
    use starling_wire::Level;

    use super::super::testing::{Builder, KEYSPACE, stamp};
    use super::*;
    use crate::history::{IncidentKind, Reply};

    fn lost() -> Builder {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        for node in [1, 2, 3] {
            builder.lose(node, stamp(100, 1));
        }
        builder
    }

    #[test]
    fn what_a_lost_disk_had_does_not_count() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        builder.history.lacking_acks = vec![LackingAck { operation: 0, lacking: vec![NodeId(3)] }];
        builder.passes(check);
        builder.history.lacking_acks[0].lacking.push(NodeId(2));
        builder.fails(check, Guarantee::Ack, "acked while nodes");
    }

    #[test]
    fn one_home_replica_is_enough_here() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        builder.lose(1, stamp(100, 1));
        builder.lose(3, stamp(100, 1));
        builder.passes(check);
    }

    #[test]
    fn an_acked_write_must_not_be_lost() {
        lost().fails(check, Guarantee::Ack, "on none of its home replicas");
    }

    #[test]
    fn fewer_acks_than_asked_for_are_no_ack() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        let reply = &mut builder.history.operations[0].reply;
        *reply = Reply::Written { stamp: stamp(100, 1), superseded: false, acks: 1, late: false };
        builder.fails(check, Guarantee::Ack, "asks for 2 home replicas was acked with 1");
    }

    #[test]
    fn as_many_losses_as_acks_excuse_and_fewer_do_not() {
        let mut builder = lost();
        builder.incident(20, 1, IncidentKind::Wiped);
        builder.fails(check, Guarantee::Ack, "on none");
        builder.incident(30, 2, IncidentKind::Wiped);
        builder.passes(check);
    }

    #[test]
    fn a_crash_excuses_interval_only_and_only_within_it() {
        let crash = |at| {
            let mut builder = lost();
            for node in [1, 2, 3] {
                builder.incident(at, node, IncidentKind::Crashed { power: true });
            }
            builder
        };
        crash(15).fails(check, Guarantee::Ack, "on none");
        let interval = |mut builder: Builder| {
            let keyspace = builder.history.keyspaces.get_mut(KEYSPACE).unwrap();
            keyspace.durability = Durability::Interval;
            builder
        };
        interval(crash(15)).passes(check);
        interval(crash(15_000_000)).fails(check, Guarantee::Ack, "on none");
    }

    #[test]
    fn any_means_that_a_hint_brings_it_in_the_end() {
        let mut builder = lost();
        if let Command::Write { level, .. } = &mut builder.history.operations[0].command {
            *level = Some(Level::Any);
        }
        builder.fails(check, Guarantee::Ack, "on none");
        builder.incident(20, 1, IncidentKind::Wiped);
        builder.passes(check);
    }
}
