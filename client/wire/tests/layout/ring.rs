//! A sample of every message about the ring.

use starling_clock::NodeId;
use starling_wire::{
    Liveness, NodePlan, PartitionPlacement, ReplicationChange, RingEdit, RingMember, RingPhase,
    RingPlan, RingRequest, RingResponse, RingRole, RingStatus, WireNode,
};

fn node(id: u64) -> WireNode {
    NodeId(id).into()
}

pub(crate) fn requests() -> Vec<RingRequest> {
    let nodes = || vec![node(4), node(300)].into();
    let edits = [
        RingEdit::Add { nodes: nodes(), replication: Some(3) },
        RingEdit::Remove { nodes: nodes(), dead: true },
        RingEdit::Replace { old: node(2), new: node(300), dead: false },
        RingEdit::Set { node: node(3), zone: Some("b".into()), weight: Some(1000) },
        RingEdit::Replication { keyspace: "orders".into(), replication: 5 },
        RingEdit::Cancel,
    ];
    let change =
        |edit| RingRequest::Change { edit, dry_run: true, force: false, accept_loss: true };
    let address = "192.0.2.4:7400".into();
    let others = [
        RingRequest::Status,
        RingRequest::Placement,
        RingRequest::Join { node: node(4), address, zone: "a".into(), weight: 2 },
        RingRequest::Throttle { bytes_per_second: Some(50 << 20) },
        RingRequest::Recover { keep: nodes(), dry_run: true },
        RingRequest::History,
        change(RingEdit::Rebalance),
    ];
    edits.map(change).into_iter().chain(others).collect()
}

pub(crate) fn responses() -> Vec<RingResponse> {
    use RingRole::{Dead, Joining, Leaving, Spare, Storing};
    let replication = || vec![ReplicationChange { keyspace: "orders".into(), from: 1, to: 3 }];
    let member = |role| RingMember {
        node: node(300),
        seat: node(2),
        address: "192.0.2.4:7400".into(),
        zone: "a".into(),
        weight: 2,
        role,
        liveness: Liveness::Alive,
        partitions: 16,
        target_partitions: 12,
        bytes: 70_000,
        bytes_left: 251,
    };
    let status = |phase| RingStatus {
        epoch: 1005,
        phase,
        is_settled: false,
        members: [Storing, Spare, Joining, Leaving, Dead].map(member).into_iter().collect(),
        replication: replication().into(),
        bytes: 70_000,
        bytes_left: 251,
        bytes_per_second: 250,
        throttle: Some(50 << 20),
        waits_for: vec![(node(4), "it is down".into())].into(),
        recovered: Some(1002),
    };
    let moved =
        NodePlan { node: node(4), gains: 12, gains_bytes: 70_000, loses: 1, loses_bytes: 7 };
    let plan = RingPlan {
        epoch: 7,
        nodes: vec![moved].into(),
        replication: replication().into(),
        few_replicas: vec![("logs".into(), 1)].into(),
        at_risk: vec![("logs".into(), vec![0, 300].into())].into(),
        notes: vec!["node 2 is dead".into()].into(),
    };
    let joined = RingResponse::Joined { partitions: 1024, format: 3, value: vec![1, 2].into() };
    let phases = [RingPhase::Stable, RingPhase::Copying, RingPhase::Joint];
    let statuses = phases.map(status).map(RingResponse::Status);
    let (replicas, target) = (vec![node(2)].into(), vec![node(300)].into());
    let placed = PartitionPlacement { ring_partition: 7, replicas, target, bytes: 70_000 };
    let placement = RingResponse::Placement(vec![("orders".into(), vec![placed].into())].into());
    let history = RingResponse::History(vec![1].into());
    statuses.into_iter().chain([RingResponse::Plan(plan), joined, placement, history]).collect()
}
