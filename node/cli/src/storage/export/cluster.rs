//! [`Cluster`]: the given data directories, and what they know of the members and of the placement
//! of keys.
//!
//! Invariant: the directories are locked, belong to different nodes, and agree on everything that
//! they record about their cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use starling_clock::NodeId;
use starling_core::keyspaces::{KEYSPACES, Keyspaces, split_stamp};
use starling_core::ring::Ring;
use starling_ring::{Epoch, Member, Partition, Partitions, ReplicationFactor, RoutingTable};
use starling_storage::offline::Layout;
use starling_storage::offline::export::Replica;
use starling_storage::{DiskLock, Error};

use crate::Failure;
use crate::storage::directory::{Found, Named};

/// One of the directories.
pub(super) struct Given {
    pub(super) path: PathBuf,
    /// `None` if neither of its identities is readable.
    pub(super) node: Option<NodeId>,
    cluster: Option<String>,
    layout: Layout,
    named: Option<Named>,
    /// The agreed ring, if the cluster has ever changed its own.
    ring: Option<Ring>,
    _lock: Option<DiskLock>,
}

/// See the module documentation.
pub(super) struct Cluster {
    /// In the order of the command line, like the replicas.
    pub(super) given: Vec<Given>,
    pub(super) layout: Layout,
    /// `None` if no directory records the members, as in format 1.
    pub(super) epoch: Option<Epoch>,
    /// The members that store data; without an epoch, those that have left a trace.
    pub(super) members: BTreeSet<NodeId>,
    /// The epoch since which keys are placed as they are now.
    layout_since: u64,
    /// By the number of replicas.
    placements: BTreeMap<u8, RoutingTable>,
}

impl Cluster {
    /// Opens and locks the directories.
    pub(super) fn open(paths: &[PathBuf]) -> Result<(Self, Vec<Replica>), Failure> {
        let found = paths.iter().map(|path| Found::at(path)).collect::<Result<Vec<_>, _>>()?;
        check_distinct(paths)?;
        let (mut given, mut replicas) = (Vec::<Given>::new(), Vec::new());
        for found in found {
            let (next, replica) = Given::open(found)?;
            given.iter().try_for_each(|earlier| earlier.check_peer(&next))?;
            given.push(next);
            replicas.push(replica);
        }
        let rings = given.iter().filter_map(|it| it.ring.as_ref());
        let ring = rings.reduce(|one, other| if other.is_later_than(one) { other } else { one });
        // Until the switch, the current layout has every acknowledged write.
        let epoch = ring.map(|ring| ring.current().clone());
        let epoch = epoch.or_else(|| given.iter().find_map(Given::first_epoch));
        let members = if let Some(epoch) = &epoch {
            epoch.members().iter().map(|member| member.node).collect()
        } else {
            let seen = replicas.iter().flat_map(Replica::nodes_seen);
            seen.chain(given.iter().filter_map(|it| it.node)).collect()
        };
        let layout = given.first().expect("the parser requires one").layout;
        let layout_since = ring.map_or(1, Ring::layout_since);
        Ok((
            Self { given, layout, epoch, members, layout_since, placements: BTreeMap::new() },
            replicas,
        ))
    }

    /// Whether a directory of a member was copied before its node got the partitions that it has now.
    /// One that has missed only the switch has them: it had confirmed the joint epoch before.
    pub(super) fn is_outdated(&self, given: &Given) -> bool {
        let stores = given.node.is_some_and(|node| self.members.contains(&node));
        let epoch = given.ring.as_ref().map_or(1, Ring::epoch);
        stores && epoch + 1 < self.layout_since
    }

    /// Computes the placement of keyspaces with these numbers of replicas.
    pub(super) fn place(&mut self, replications: BTreeSet<u8>) {
        let Some(epoch) = &self.epoch else { return };
        for count in replications {
            if let Ok(factor) = ReplicationFactor::new(count) {
                self.placements.insert(count, RoutingTable::new(epoch, factor));
            }
        }
    }

    /// The home replicas of a partition of the ring, if they are known.
    pub(super) fn homes(&self, replication: u8, partition: u32) -> Option<&[NodeId]> {
        let (table, partition) = (self.placements.get(&replication)?, Partition(partition));
        table.partitions().contains(partition).then(|| table.preference_list(partition))
    }
}

impl Given {
    fn open(found: Found) -> Result<(Self, Replica), Failure> {
        let in_directory = |error: Error| Failure::CannotLook {
            path: found.path.clone(),
            source: std::io::Error::other(error),
        };
        let lock = found.lock_existing().map_err(|failure| match failure {
            Failure::Unreadable(error) => in_directory(error),
            failure => failure,
        })?;
        let replica = Replica::open(Arc::new(found.disk), found.layout).map_err(in_directory)?;
        let named = Named::read(&found.path);
        let owner = named.as_ref().map(|named| (NodeId(named.node), named.cluster.as_str()));
        let (node, cluster) = replica.owner().or(owner).unzip();
        let (path, layout, cluster) = (found.path, found.layout, cluster.map(str::to_owned));
        let stored = replica.metas().get(KEYSPACES).filter(|_| layout != Layout::Format1);
        let keyspaces = stored.and_then(|value| Keyspaces::decode(split_stamp(value)?.1));
        let ring = keyspaces.and_then(|keyspaces| keyspaces.ring().cloned());
        Ok((Self { path, node, cluster, layout, named, ring, _lock: lock }, replica))
    }

    /// The ring that the cluster began with, if the directory is that of a first member.
    fn first_epoch(&self) -> Option<Epoch> {
        let named = self.named.as_ref().filter(|named| !named.has_joined)?;
        let members = named.members.iter().map(Member::from).collect();
        let epoch = Epoch::new(1, Partitions::new(named.partitions?).ok()?, members).ok()?;
        Some(if named.is_even { epoch.evenly() } else { epoch })
    }

    /// Checks that `other` belongs to another node of the same cluster.
    fn check_peer(&self, other: &Self) -> Result<(), Failure> {
        let (one, another) = (self.path.display(), other.path.display());
        if let Some(difference) = self.difference(other) {
            return Err(Failure::Usage(format!(
                "{one} and {another} belong to different clusters: {difference}. Export each cluster by itself"
            )));
        }
        match self.node {
            Some(node) if other.node == Some(node) => Err(Failure::Usage(format!(
                "{one} and {another} both belong to node {node}: give one directory of each node, the newest"
            ))),
            _ => Ok(()),
        }
    }

    fn difference(&self, other: &Self) -> Option<String> {
        if let (Some(one), Some(another)) = (&self.cluster, &other.cluster)
            && one != another
        {
            return Some(format!("'{one}' and '{another}'"));
        }
        if self.layout != other.layout {
            return Some("only one of them has data format 1".to_owned());
        }
        let (one, another) = (self.named.as_ref()?, other.named.as_ref()?);
        if one.partitions != another.partitions {
            return Some("their numbers of partitions differ".to_owned());
        }
        if let (Some(one), Some(another)) = (&self.ring, &other.ring) {
            return (!one.is_kin(another)).then(|| "their rings differ".to_owned());
        }
        let are_first = !one.has_joined && !another.has_joined;
        (are_first && one.members != another.members).then(|| "their members differ".to_owned())
    }
}

/// Refuses a directory that is named twice, before its second lock would wait for the first.
fn check_distinct(paths: &[PathBuf]) -> Result<(), Failure> {
    let mut seen: BTreeMap<PathBuf, &Path> = BTreeMap::new();
    for path in paths {
        let real = path.canonicalize();
        let real = real.map_err(|source| Failure::CannotLook { path: path.clone(), source })?;
        if let Some(first) = seen.insert(real, path) {
            return Err(Failure::Usage(format!(
                "{} and {} are the same directory: give that of each node once",
                first.display(),
                path.display()
            )));
        }
    }
    Ok(())
}
