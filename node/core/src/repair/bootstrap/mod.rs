//! Fills this node's replica when its disk is new, restored or repaired.
//!
//! [`Bootstrap`] decides, for any set of partitions; a disk needs all. This file carries out its
//! outputs: floors travel by `log_link`, events by anti-entropy, and `cuts` regains the votes.

mod machine;

use std::collections::BTreeSet;

use starling_clock::Stamp;
use starling_storage::{FloorRequest, LogAnswer, LogId, LogRequest, TombstoneFloor};
use starling_wire::RingPhase;

use crate::clock::instant::Instant;
use crate::local::storage::StorageRequest;
use crate::logs::cuts::Cuts;
use crate::logs::log_link::{Answered, LogLink, ReplicaRequest, Requester};
use crate::logs::tombstones;
use crate::repair::anti_entropy::comparing::Comparisons;
use crate::runtime::health::Health;
use crate::runtime::kernel::{Kernel, Phase};
use crate::topology::disks::Disks;
pub use machine::{Bootstrap, BootstrapOutput, Groups, Progress};

/// The machine for all that this node's disk should have.
pub(crate) fn of_disk(kernel: &Kernel) -> Bootstrap {
    Bootstrap::new(kernel.node(), (0..kernel.cluster.epoch().partitions().count()).collect())
}

/// Takes the next step of copying, if there is one.
pub(crate) fn fill(machine: &mut Bootstrap, kernel: &Kernel) {
    if kernel.disks.is_filling() && is_joint_epoch_ending(kernel) {
        return machine.postpone(kernel.now.mono);
    }
    machine.fill(kernel.now.mono, &kernel.disks, |partitions| kernel.cluster.groups(partitions));
}

/// Whether the others can end the joint epoch that this new disk has found, as they then will. If
/// it copied from learners and the change fell back, it could have events without their log.
fn is_joint_epoch_ending(kernel: &Kernel) -> bool {
    let can_vote = |node| kernel.is_available(node);
    kernel.cluster.phase() == RingPhase::Joint && kernel.cluster.voters().is_met(can_vote)
}

/// Another epoch has other sources and other logs.
pub(crate) fn handle_epoch(machine: &mut Bootstrap, kernel: &Kernel) {
    *machine = of_disk(kernel);
    fill(machine, kernel);
}

/// When [`drive`] has something to do next.
pub(crate) fn poll_timeout(machine: &Bootstrap, kernel: &Kernel) -> Option<Instant> {
    machine.poll_timeout().filter(|_| kernel.disks.is_filling() || is_rejoining(kernel))
}

/// How far the replica is.
pub(crate) fn progress(
    machine: &Bootstrap,
    kernel: &Kernel,
    comparisons: &Comparisons,
) -> Progress {
    let groups = |partitions: &BTreeSet<u32>| kernel.cluster.groups(partitions);
    machine.progress(comparisons.progress(kernel), &kernel.disks, groups)
}

/// A source has answered [`Requester::Bootstrap`].
pub(crate) fn handle_answer(machine: &mut Bootstrap, kernel: &Kernel, answered: Answered) {
    let floors = if let Some(LogAnswer::Floors(floors)) = answered.answer {
        Some(floors).filter(|floors| tombstones::are_valid(kernel, floors))
    } else {
        // An incomplete replica has none to tell.
        (!kernel.disks.table().is_complete(answered.from)).then(Vec::new)
    };
    // A copy would skip the events of keyspaces that others know and this node does not.
    let knows_keyspaces = kernel.has_reported_keyspaces();
    machine.handle_floors(kernel.now.mono, answered.from, floors.filter(|_| knows_keyspaces));
}

pub(crate) fn has_work(machine: &Bootstrap, kernel: &Kernel) -> bool {
    machine.has_work(kernel.now.mono, is_rejoining(kernel))
}

/// Lets the machine go on, and carries out its outputs. `on_filled` is called before
/// the disk counts as complete.
pub(crate) fn drive(
    machine: &mut Bootstrap,
    kernel: &mut Kernel,
    link: &mut LogLink,
    comparisons: &mut Comparisons,
    cuts: &mut Cuts,
    mut on_filled: impl FnMut(&mut Kernel),
) {
    let now = kernel.now.mono;
    while let Some(copied) = comparisons.poll_copied() {
        machine.handle_copied(now, copied.from, copied.is_complete);
    }
    if is_rejoining(kernel) {
        machine.rejoin(now, |partitions| own_logs(kernel, partitions));
    } else if machine.poll_timeout().is_some_and(|at| at <= now) {
        fill(machine, kernel);
    }
    while let Some(output) = machine.poll_output() {
        match output {
            BootstrapOutput::AskFloors { from } => {
                link.ask(
                    Requester::Bootstrap,
                    ReplicaRequest::new(from, LogRequest::Floor(FloorRequest::List)),
                );
            }
            BootstrapOutput::Copy { from, floors } => {
                // Old hints of a restored backup must not bring deleted keys back meanwhile.
                let settled =
                    |floor: &TombstoneFloor| TombstoneFloor { collected: Stamp::ZERO, ..*floor };
                raise(kernel, floors.iter().map(settled).collect());
                comparisons.copy_from(kernel, from, machine.partitions(), &floors);
            }
            BootstrapOutput::Filled { floors } => {
                comparisons.end_copying();
                // Before it is recorded that the disk is complete.
                raise(kernel, floors);
                on_filled(kernel);
                kernel.with_disks(Disks::handle_filled);
            }
            BootstrapOutput::Rejoin(log) => cuts.look_at(kernel, log),
        }
    }
}

/// Whether this disk has its data, but not the votes of the one that it replaces.
fn is_rejoining(kernel: &Kernel) -> bool {
    kernel.disks.has_predecessor() && kernel.disks.is_complete() && kernel.phase == Phase::Serving
}

fn raise(kernel: &mut Kernel, floors: Vec<TombstoneFloor>) {
    if !floors.is_empty() {
        let requests = vec![LogRequest::Floor(FloorRequest::Raise { floors })];
        kernel.store(StorageRequest::Logs { close: Stamp::ZERO, requests });
    }
}

/// The logs in these partitions of the ring that this node is a home replica of.
fn own_logs(kernel: &Kernel, partitions: &BTreeSet<u32>) -> BTreeSet<LogId> {
    let all = kernel.cluster.placements(&kernel.keyspaces);
    // A new disk ends a restore.
    let logs = all.filter(|it| !it.keyspace.is_restoring()).map(|it| it.log);
    logs.filter(|log| partitions.contains(&log.partition) && kernel.own_homes_of(*log).is_some())
        .collect()
}

#[cfg(test)]
mod tests;
