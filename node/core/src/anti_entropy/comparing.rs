//! Drives [`AntiEntropy`], which lives as long as the node; its sessions come and go.
//!
//! Invariants:
//!
//! - The routing table for each replication factor in use exists before a session needs it.
//! - A session's questions are forgotten when it ends.

use starling_clock::mutation::{self, Mutation};
use starling_clock::{NodeId, Stamp};
use starling_ring::{Partition, RoutingTable};
use starling_storage::{FloorRequest, KeyspaceId, LogRequest, TombstoneFloor};

use crate::anti_entropy::{AntiEntropy, AntiEntropyConfig, AntiEntropyOutput, Placement, Sharing};
use crate::asks::AskId;
use crate::cluster::Cluster;
use crate::flights::Purpose;
use crate::instant::Instant;
use crate::kernel::{Asker, Kernel};
use crate::keyspaces::{Import, Keyspaces};
use crate::peer::WriteOutcome;
use crate::storage::StorageRequest;
use crate::work::Reply;

/// The ring and the keyspaces, as sessions see them.
struct Shared<'a> {
    cluster: &'a Cluster,
    keyspaces: &'a Keyspaces,
}

fn are_homes(table: &RoutingTable, partition: u32, nodes: [NodeId; 2]) -> bool {
    nodes.iter().all(|&node| table.is_home(node, Partition(partition)))
}

impl Placement for Shared<'_> {
    fn partitions(&self) -> u32 {
        self.cluster.epoch().partitions().count()
    }

    fn is_shared(&self, partition: u32, own: NodeId, peer: NodeId) -> bool {
        self.cluster.tables().any(|table| are_homes(table, partition, [own, peer]))
    }

    fn sharing(&self, keyspace: KeyspaceId, partition: u32, own: NodeId, peer: NodeId) -> Sharing {
        let Some(keyspace) = self.keyspaces.get_id(keyspace) else { return Sharing::Unknown };
        let n = keyspace.settings.replication;
        let mut tables = self.cluster.tables();
        match tables.find(|table| table.replication().get() == n) {
            Some(table) if are_homes(table, partition, [own, peer]) => {
                Sharing::Both(keyspace.retention())
            }
            Some(_) => Sharing::Apart,
            None => Sharing::Unknown,
        }
    }

    fn floor_start(&self, keyspace: KeyspaceId) -> Stamp {
        let import = self.keyspaces.get_id(keyspace).and_then(|keyspace| keyspace.import);
        import.map_or(Stamp::ZERO, Import::floor_start)
    }
}

impl Kernel {
    fn shared(&self) -> Shared<'_> {
        Shared { cluster: &self.cluster, keyspaces: &self.keyspaces }
    }
}

pub(crate) fn new(kernel: &Kernel) -> AntiEntropy {
    let limits = &kernel.limits;
    let config = AntiEntropyConfig {
        interval_ms: limits.anti_entropy_interval_ms,
        first_ms: limits.anti_entropy_first_ms,
        timeout_ms: limits.anti_entropy_timeout_ms,
        pause_ms: limits.anti_entropy_pause_ms,
        settle_ms: limits.anti_entropy_settle_ms,
    };
    AntiEntropy::new(kernel.now.mono, config, kernel.node())
}

/// Handles the reply to a session's question.
pub(crate) fn handle_reply(
    kernel: &mut Kernel,
    machine: &mut AntiEntropy,
    purpose: Purpose,
    reply: Reply,
) {
    let now = kernel.times();
    match (purpose, reply) {
        (Purpose::Read(ask), Reply::Read(answer)) => {
            machine.handle_answer(now, AskId(ask), answer, &kernel.shared());
        }
        (Purpose::Write(ask), Reply::Outcomes(outcomes)) => {
            use WriteOutcome::{Applied, Older, Replaced};
            let is_news = |it: &&WriteOutcome| matches!(it, Applied | Older | Replaced);
            let news = outcomes.iter().filter(is_news).count() as u64;
            let applied = WriteOutcome::all_taken(&outcomes).then_some(news);
            machine.handle_copied(now, AskId(ask), applied, &kernel.shared());
        }
        _ => kernel.counters.malformed += 1,
    }
}

pub(crate) fn handle_timeout(kernel: &Kernel, machine: &mut AntiEntropy) {
    machine.handle_timeout(kernel.times(), &kernel.shared());
}

/// A peer became reachable or unreachable.
pub(crate) fn handle_peer(kernel: &Kernel, machine: &mut AntiEntropy, peer: NodeId) {
    let is_off = mutation::is(Mutation::NoConvergence);
    if peer == kernel.node() || !kernel.cluster.is_member(peer) || is_off {
        return;
    }
    if kernel.membership.is_reachable(peer) {
        machine.handle_peer_up(kernel.now.mono, peer);
    } else {
        machine.handle_peer_down(peer);
    }
}

/// Starts to copy from a peer, unless others know keyspaces that this node does not: it would skip
/// their events.
pub(crate) fn copy_from(
    kernel: &mut Kernel,
    machine: &mut AntiEntropy,
    peer: NodeId,
    floors: Vec<TombstoneFloor>,
) {
    if kernel.keyspaces_told <= kernel.keyspaces_stamp {
        // Old hints of a restored backup must not bring deleted keys back meanwhile.
        let settle = |floor: &TombstoneFloor| TombstoneFloor { collected: Stamp::ZERO, ..*floor };
        if !floors.is_empty() {
            let requests = vec![LogRequest::Floor(FloorRequest::Raise {
                floors: floors.iter().map(settle).collect(),
            })];
            kernel.store(StorageRequest::Logs { close: Stamp::ZERO, requests });
        }
        machine.copy_from(kernel.times(), peer, floors, &kernel.shared());
    } else {
        give_up(kernel, peer);
    }
}

/// This new disk cannot copy from a peer now.
pub(crate) fn give_up(kernel: &mut Kernel, peer: NodeId) {
    kernel.with_disks(|disks, now, homes| disks.handle_compared(now, peer, false, homes));
}

pub(crate) fn drive(asker: &mut Asker<'_>, machine: &mut AntiEntropy) -> Option<Instant> {
    while let Some(output) = machine.poll_output() {
        match output {
            AntiEntropyOutput::Ask { ask, to, query } => {
                asker.ask_read(to, ask.0, query, machine.is_copying());
            }
            AntiEntropyOutput::Copy { ask, to, events, provenance } => {
                asker.ask_copy(to, ask.0, events, provenance);
            }
            AntiEntropyOutput::Ended { peer, complete, began, copying, pushed, pulled } => {
                asker.questions.forget_all();
                let kernel = &mut *asker.kernel;
                kernel.counters.anti_entropy_events += pushed;
                kernel.counters.anti_entropy_pulled += pulled;
                let settled_at = kernel.gap_at.plus_ms(kernel.limits.anti_entropy_settle_ms);
                if complete && settled_at <= began {
                    kernel.compared.insert(peer);
                }
                if copying {
                    kernel.with_disks(|disks, now, homes| {
                        disks.handle_compared(now, peer, complete, homes);
                    });
                    if kernel.disks.is_complete() {
                        // Before it is recorded that the disk is complete.
                        let requests = vec![LogRequest::Floor(FloorRequest::Raise {
                            floors: machine.take_floors(),
                        })];
                        kernel.store(StorageRequest::Logs { close: Stamp::ZERO, requests });
                    }
                }
            }
        }
    }
    request_missing(asker.kernel, machine);
    machine.poll_timeout()
}

/// After its start, a gap in a log or a failed session, a node itself sees to what it may lack.
fn request_missing(kernel: &Kernel, machine: &mut AntiEntropy) {
    let is_off = kernel.limits.floor_interval_ms.is_none() || mutation::is(Mutation::NoConvergence);
    let is_missing = |peer: &NodeId| {
        !is_off && !kernel.compared.contains(peer) && kernel.membership.is_reachable(*peer)
    };
    for peer in kernel.cluster.peers().filter(is_missing) {
        machine.request(kernel.now.mono, peer, kernel.gap_at);
    }
}
