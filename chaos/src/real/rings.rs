//! Records the epochs of the ring as a client sees them.
//!
//! Clients are told the replicas of the current layout only: those of a target are computed here.
//! Epochs that pass between two looks are missing.

use std::collections::BTreeMap;

use starling_client::{Client, ClientError, RingMember, RingPhase, RingRole, RingStatus};
use starling_clock::NodeId;
use starling_event::Partitioning;
use starling_ring::{Epoch, Member, Partition, Partitions, ReplicationFactor, RoutingTable};
use starling_sim::history::{History, IncidentKind, RingFacts, Sides};

use super::recorder::Recorder;

/// A change takes at least this many epochs: one of copying, a joint one, and the switch.
const EPOCHS_OF_CHANGE: u64 = 3;

/// Records the epoch of `status`, or corrects its record. Returns whether the nodes told its
/// replicas. `seats` has the seat of each node that replaces another.
pub(super) async fn record(
    client: &Client,
    recorder: &Recorder,
    status: &RingStatus,
    seats: &BTreeMap<NodeId, NodeId>,
) -> bool {
    let mut ring = facts(recorder, status);
    let (keyspaces, partitions) = {
        let history = recorder.history.borrow();
        let keyspaces = history.keyspaces.iter().map(|(name, it)| (name.clone(), it.partitioning));
        (keyspaces.collect::<Vec<_>>(), history.partitions)
    };
    let mut layout = None;
    if status.phase != RingPhase::Stable {
        let topology = client.topology().await.ok().filter(|it| it.epoch == status.epoch);
        layout = topology.and_then(|it| starling_client::seated_epoch_of(&it, status));
        if layout.is_none() {
            return false;
        }
    }
    let target =
        layout.and_then(|layout| Some(target(status, partitions, seats)?.following(&layout)));
    for (name, partitioning) in keyspaces {
        let homes = homes(client, &name, partitioning, partitions).await.unwrap_or_default();
        if homes.is_empty() || client.last_topology().epoch != status.epoch {
            return false;
        }
        let change = status.replication.iter().find(|change| change.keyspace == name);
        let replication =
            change.map_or(u8::try_from(homes[0].len()).ok(), |change| Some(change.to));
        let factor = replication.and_then(|it| ReplicationFactor::new(it).ok());
        let table = target.as_ref().zip(factor).map(|(it, factor)| RoutingTable::new(it, factor));
        let sides = (0..).zip(homes).map(|(partition, old)| {
            let new = table.as_ref().map(|table| table.preference_list(Partition(partition)));
            Sides { new: new.unwrap_or(&old).to_vec(), old }
        });
        ring.sides.insert(name, sides.collect());
    }
    let mut history = recorder.history.borrow_mut();
    ring.from_us = history.rings.remove(&status.epoch).map_or(ring.from_us, |known| known.from_us);
    history.note_ring(status.epoch, ring);
    true
}

/// Adds the switches to fewer replicas that have passed unrecorded, because a keyspace had more
/// replicas again at the next look. Without them, the quorums of that time would seem too small.
pub(super) fn infer_switches(rings: &mut BTreeMap<u64, RingFacts>) {
    let mut switches = Vec::new();
    for ((&epoch, ring), (&next_epoch, next)) in rings.iter().zip(rings.iter().skip(1)) {
        let has_dipped = ring.sides.iter().any(|(keyspace, sides)| {
            let later = next.sides.get(keyspace).and_then(|it| it.first());
            sides.first().zip(later).is_some_and(|(sides, later)| {
                sides.new.len() < sides.old.len().min(later.old.len())
            })
        });
        let switch = earliest_switch(epoch, ring);
        if has_dipped && switch + EPOCHS_OF_CHANGE <= next_epoch {
            let mut switched = ring.clone();
            switched.from_us = next.from_us;
            switched.phase = starling_wire::RingPhase::Stable;
            switched.layout.clone_from(&ring.target);
            switched.sides.values_mut().flatten().for_each(|it| it.old.clone_from(&it.new));
            switches.push((switch, switched));
        }
    }
    rings.extend(switches);
}

/// The first epoch after this one that can be a switch, which follows a joint epoch.
fn earliest_switch(epoch: u64, ring: &RingFacts) -> u64 {
    epoch + if ring.phase == starling_wire::RingPhase::Joint { 1 } else { 2 }
}

/// Moves the beginning of each epoch back to when other clients knew it, or the switch before it.
/// Faults can hold up the recording client for seconds, while the others already use new quorums.
/// `known_us` has the first time at which one of them had an epoch.
pub(super) fn backdate(rings: &mut BTreeMap<u64, RingFacts>, known_us: &BTreeMap<u64, u64>) {
    let mut next_switch = u64::MAX;
    for (&epoch, ring) in rings {
        let later = known_us.range(epoch.min(next_switch)..).map(|(_, at_us)| *at_us);
        ring.from_us = later.fold(ring.from_us, u64::min);
        next_switch = earliest_switch(epoch, ring);
    }
}

/// Assigns an earlier epoch to the operations that may have been answered before their keyspace got
/// more replicas. An epoch is dated as early as it may have begun, and has begun for sure only once a
/// client has known it. `known_us` is as for [`backdate`].
pub(super) fn place_operations(history: &mut History, known_us: &BTreeMap<u64, u64>) {
    let History { operations, rings, answered_in, .. } = history;
    for (index, operation) in operations.iter().enumerate() {
        let Some(to_us) = operation.to_us else { continue };
        let known = known_us.iter().rfind(|(_, at_us)| **at_us <= operation.from_us);
        let known = known.map_or(0, |(epoch, _)| *epoch);
        let first = rings.range(..=known).next_back().map_or(0, |(epoch, _)| *epoch);
        let possible = rings.range(first..).rev().filter(|(_, ring)| ring.from_us <= to_us);
        let mut counts = possible.filter_map(|(epoch, ring)| {
            Some((*epoch, ring.sides.get(&operation.keyspace)?.first()?.old.len()))
        });
        let Some((_, latest_count)) = counts.next() else { continue };
        let fewer = counts.filter(|(_, count)| *count < latest_count);
        if let Some((epoch, _)) = fewer.min_by_key(|(_, count)| *count) {
            answered_in.insert(index, epoch);
        }
    }
}

/// The nodes of the target.
fn target(status: &RingStatus, partitions: u32, seats: &BTreeMap<NodeId, NodeId>) -> Option<Epoch> {
    let is_in = |it: &&RingMember| matches!(it.role, RingRole::Storing | RingRole::Joining);
    let member =
        |it: &RingMember| Member { node: it.node, zone: it.zone.clone(), weight: it.weight };
    let members = status.members.iter().filter(is_in).map(member).collect();
    let epoch = Epoch::new(status.epoch, Partitions::new(partitions).ok()?, members).ok()?;
    epoch.seated(|node| seats.get(&node).copied().unwrap_or(node)).ok()
}

/// The home replicas of a keyspace in each of the ring's partitions. Those that it has no keys in
/// get the replicas of its first one.
pub(super) async fn homes(
    client: &Client,
    keyspace: &str,
    partitioning: Partitioning,
    partitions: u32,
) -> Result<Vec<Vec<NodeId>>, ClientError> {
    let own = client.homes(keyspace).await?;
    let Some(first) = own.first() else { return Ok(Vec::new()) };
    let mut homes = vec![first.clone(); partitions as usize];
    for (partition, nodes) in (0..).zip(own) {
        homes[partitioning.ring_partition(partition) as usize] = nodes;
    }
    Ok(homes)
}

fn facts(recorder: &Recorder, status: &RingStatus) -> RingFacts {
    let history = recorder.history.borrow();
    let given_up = history.incidents.iter().filter(|incident| {
        matches!(incident.what, IncidentKind::GivenUp { .. })
            && status.member(incident.node).is_none_or(|member| member.role == RingRole::Dead)
    });
    let mut dead: Vec<NodeId> = given_up.map(|incident| incident.node).collect();
    dead.sort_unstable();
    let nodes = |is_among: fn(RingRole, u64) -> bool| {
        let members = status.members.iter().filter(|it| is_among(it.role, it.partitions));
        members.map(|member| member.node).collect::<Vec<_>>()
    };
    // A node that has handed over its data is still leaving.
    let layout = nodes(|role, partitions| role == RingRole::Storing || partitions > 0);
    let target = nodes(|role, _| matches!(role, RingRole::Storing | RingRole::Joining));
    let (phase, target) = match status.phase {
        RingPhase::Copying => (starling_wire::RingPhase::Copying, target),
        RingPhase::Joint => (starling_wire::RingPhase::Joint, target),
        _ => (starling_wire::RingPhase::Stable, layout.clone()),
    };
    RingFacts {
        from_us: recorder.clock.now_us(),
        phase,
        layout,
        target,
        members: nodes(|role, _| role != RingRole::Dead),
        leaving: nodes(|role, _| role == RingRole::Leaving),
        dead,
        ..RingFacts::default()
    }
}

/// An epoch in one line.
pub(super) fn describe(status: &RingStatus) -> String {
    let members = status.members.iter().map(|member| match member.role {
        RingRole::Storing => member.node.to_string(),
        role => format!("{} ({role})", member.node),
    });
    format!("epoch {}, {}: {}", status.epoch, status.phase, members.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use starling_sim::history::{Command, Operation, Reply};
    use starling_storage::RequestId;
    use starling_wire::RingPhase::{Copying, Joint, Stable};

    use super::*;

    #[test]
    fn an_epoch_begins_when_a_client_has_known_the_switch_before_it() {
        let ring = |from_us, phase| RingFacts { from_us, phase, ..RingFacts::default() };
        for (phase, begins_us) in [(Copying, 80), (Joint, 77)] {
            let mut rings = BTreeMap::from([(20, ring(75, phase)), (23, ring(88, Stable))]);
            backdate(&mut rings, &BTreeMap::from([(20, 76), (21, 77), (22, 80), (23, 90)]));
            assert_eq!([rings[&20].from_us, rings[&23].from_us], [75, begins_us]);
        }
    }

    #[test]
    fn a_switch_to_fewer_replicas_is_inferred_only_if_it_fits_between_two_looks() {
        let ring = |phase, (old, new)| {
            let nodes = |count| (1..=count).map(NodeId).collect();
            let sides = vec![Sides { old: nodes(old), new: nodes(new) }];
            RingFacts { phase, sides: [("log".to_owned(), sides)].into(), ..RingFacts::default() }
        };
        let replicas_by_epoch = |next_epoch, replicas| {
            let next = ring(Stable, (replicas, replicas));
            let mut rings = BTreeMap::from([(47, ring(Copying, (4, 3))), (next_epoch, next)]);
            infer_switches(&mut rings);
            rings
                .iter()
                .map(|(epoch, it)| (*epoch, it.sides["log"][0].old.len()))
                .collect::<Vec<_>>()
        };
        assert_eq!(replicas_by_epoch(52, 5), [(47, 4), (49, 3), (52, 5)]);
        assert_eq!(replicas_by_epoch(51, 5), [(47, 4), (51, 5)], "the target was replaced");
        assert_eq!(replicas_by_epoch(52, 3), [(47, 4), (52, 3)], "the switch is recorded");
    }

    /// The joint epoch 31 fell back to copying, so the switch to five replicas was 34, not 32.
    #[test]
    fn an_operation_needs_more_replicas_only_once_a_client_has_known_the_switch() {
        let ring = |from_us, phase, replicas| {
            let nodes: Vec<NodeId> = (1..=replicas).map(NodeId).collect();
            let sides = [("log".to_owned(), vec![Sides { old: nodes.clone(), new: nodes }])].into();
            RingFacts { from_us, phase, sides, ..RingFacts::default() }
        };
        let operation = |(from_us, to_us)| Operation {
            client: 1,
            request: RequestId { client: 1, sequence: from_us },
            attempt: 0,
            coordinator: NodeId(1),
            observed: 0,
            until: 0,
            keyspace: "log".to_owned(),
            command: Command::Get { key: "k".into(), at: None, level: None },
            from_us,
            to_us: Some(to_us),
            reply: Reply::None,
        };
        let mut history = History {
            rings: [(31, ring(100, Joint, 3)), (34, ring(130, Stable, 5))].into(),
            operations: [(105, 106), (116, 117), (119, 121), (121, 122)].map(operation).into(),
            ..History::default()
        };
        let known_us = BTreeMap::from([(31, 100), (32, 115), (34, 120)]);
        backdate(&mut history.rings, &known_us);
        place_operations(&mut history, &known_us);
        assert_eq!(history.rings[&34].from_us, 115);
        assert_eq!(history.answered_in, BTreeMap::from([(1, 31), (2, 31)]));
    }
}
