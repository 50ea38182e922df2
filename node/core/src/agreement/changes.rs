//! What the changes of a proposal make of the last value, and what their clients are told.
//!
//! Invariants:
//!
//! - A value of the next epoch that a voter has accepted is proposed again unchanged. So is a ring
//!   founded with nothing else. The changes then wait for the next proposal.
//! - A change is applied only in a ballot before its limit. The client's next attempt gets a later
//!   ballot, and once that one is decided, no earlier ballot can decide anything.
//! - A request that the last value names as applied succeeds, and changes nothing.

use std::sync::Arc;

use bytes::Bytes;
use starling_mutation::{self as mutation, Mutation};
use starling_wire::{Response, RingResponse};

use super::task::{PendingChange, ProposalWork};
use crate::base::error::Refusal;
use crate::keyspaces::{
    Capacity, Change, Import, Keyspace, Keyspaces, LifecycleStep, RingChange, StandbyChange, Step,
    stamped,
};
use crate::runtime::kernel::Kernel;
use crate::topology::ring::Ring;

/// Applies the changes to the last value, which comes with its encoding.
pub(super) fn make(
    kernel: &Kernel,
    work: &mut ProposalWork,
    last: Option<(Keyspaces, Bytes)>,
) -> Bytes {
    let (mut next, ballot) = (kernel.keyspaces.clone(), work.proposal.ballot());
    work.is_postponed = true;
    if let Some((decoded, bytes)) = last {
        if decoded.epoch() <= kernel.epoch() {
            next.merge(&decoded);
        } else if !mutation::is(Mutation::AmendNextEpoch) {
            return bytes;
        }
    }
    let needs_ring = work.changes.iter().any(|(pending, _)| pending.change.needs_ring(&next));
    if needs_ring && next.ring().is_none() && kernel.features().has_ring_changes() {
        next.found(first_ring(kernel, ballot));
        return next.encode().into();
    }
    work.is_postponed = false;
    let capacity = Capacity::of(kernel.features());
    for (pending, outcome) in &mut work.changes {
        if pending.request.is_some_and(|request| next.has_applied(request)) {
            // The value with the earlier attempt is decided by this ballot at the latest.
            pending.was_proposed = true;
            *outcome = Ok(());
            continue;
        }
        *outcome = match pending.change {
            _ if !pending.limit.allows(ballot.time) => Err(too_late(kernel, pending)),
            Change::Ring(RingChange::Step {
                step: Step::BeginJoint | Step::Switch, disks, ..
            }) if disks != kernel.storing_disks()
                && !mutation::is(Mutation::SwitchAfterNewDisk) =>
            {
                Err(Refusal::KeyspacesBusy)
            }
            Change::Seal(step) if step.disks != kernel.storing_disks() => {
                Err(Refusal::KeyspacesBusy)
            }
            _ => next.apply_within(
                capacity,
                &pending.change,
                ballot,
                nodes_for_keyspaces(kernel, &next),
            ),
        };
        pending.was_proposed |= outcome.is_ok();
        if outcome.is_ok()
            && kernel.features().has_applied_requests()
            && let Some(request) = pending.request
        {
            next.note_applied(request, ballot);
        }
        if outcome.is_ok() && kernel.features().has_short_retention() {
            next.enforce(&pending.change, ballot);
        }
    }
    if kernel.epoch() < next.epoch() {
        let joined = work.changes.iter().find_map(|(pending, _)| match pending.change {
            Change::Ring(RingChange::Join(node, _)) => Some(node),
            _ => None,
        });
        next.note_addresses(|node| {
            kernel.membership.address(node).filter(|_| Some(node) != joined)
        });
    }
    next.encode().into()
}

/// The answer to a change whose limit has passed.
fn too_late(kernel: &Kernel, pending: &PendingChange) -> Refusal {
    if !pending.was_proposed {
        return Refusal::TooLate;
    }
    let needed = kernel.cluster.voters().count(|_| false).needed;
    Refusal::KeyspaceTimeout { nodes: 0, needed }
}

/// The ring that a cluster in epoch 1 founds at `now`.
pub(crate) fn first_ring(kernel: &Kernel, now: starling_clock::Stamp) -> Ring {
    let address = |node| kernel.cluster.address(node).unwrap_or_default().to_owned();
    Ring::found(kernel.cluster.epoch(), address, now)
}

/// The most replicas that a new keyspace can have: both layouts must hold it.
pub(crate) fn nodes_for_keyspaces(kernel: &Kernel, keyspaces: &Keyspaces) -> usize {
    let current = keyspaces.ring().map_or(kernel.cluster.epoch(), Ring::current);
    let target = keyspaces.ring().and_then(Ring::target).unwrap_or(current);
    current.members().len().min(target.members().len())
}

/// Answers the client of a change; on success, this many `nodes` have stored it.
pub(super) fn answer(kernel: &mut Kernel, pending: PendingChange, nodes: Result<u32, Refusal>) {
    let PendingChange { client, change, response, .. } = pending;
    let Some(client) = client else { return };
    let nodes = match nodes {
        Ok(nodes) => nodes,
        Err(refusal) => return kernel.refuse(client, refusal),
    };
    let keyspaces = &kernel.keyspaces;
    let changed = |keyspace: Option<&Arc<Keyspace>>| {
        let keyspace = keyspace.and_then(|keyspace| keyspace.state()).map(Box::new);
        Response::KeyspaceChanged { keyspace, nodes }
    };
    let response = match change {
        Change::Create(_) => Response::KeyspaceCreated { nodes },
        Change::Drop { .. } => Response::KeyspaceDropped { nodes },
        Change::Lifecycle { name, step: LifecycleStep::Restore { .. }, .. } => {
            changed(keyspaces.restoring(&name))
        }
        Change::Standby(StandbyChange::Begin { spec, .. }) => {
            changed(keyspaces.restoring(&spec.name))
        }
        Change::Standby(_) | Change::Seal(_) => changed(None),
        Change::Lifecycle { id, .. } | Change::Alter { id: Some(id), .. } => {
            changed(keyspaces.get_id(id))
        }
        Change::Alter { name, id: None, .. } => match keyspaces.get(&name) {
            Some(it) => Response::KeyspaceAltered { settings: it.settings.to_settings(), nodes },
            None => Response::Error(Refusal::KeyspaceUnknown { name }.into()),
        },
        Change::Import { id, .. } => {
            let import = keyspaces.get_id(id).and_then(|keyspace| keyspace.import);
            Response::Import { import: import.map(Import::to_wire), nodes }
        }
        Change::Contract { id, .. } => match keyspaces.get_id(id) {
            Some(keyspace) => super::contracts::response(keyspace, nodes),
            None => Response::Error(Refusal::KeyspaceDropped.into()),
        },
        Change::RequireLogins(_) => Response::LoginsSet { nodes },
        Change::Ring(_) => Response::Ring(Box::new(ring_response(kernel, response))),
    };
    kernel.answer(client, response);
}

/// Completes what was prepared for an operator. Nothing is for a node that joins.
fn ring_response(kernel: &Kernel, prepared: Option<Box<RingResponse>>) -> RingResponse {
    match prepared.map(|prepared| *prepared) {
        Some(RingResponse::Plan(plan)) => {
            RingResponse::Plan(starling_wire::RingPlan { epoch: kernel.epoch(), ..plan })
        }
        Some(response) => response,
        None => RingResponse::Joined {
            partitions: kernel.cluster.epoch().partitions().count(),
            format: kernel.formats.cluster(),
            value: stamped(kernel.keyspaces_stamp, &kernel.keyspaces.encode()).into(),
        },
    }
}
