//! [`Coverage`]: whether the given directories must have every acknowledged write.
//!
//! A write at a level of W replicas is on W of its key's homes. So it is in the export if fewer than
//! W of them are absent: not given, damaged in that partition, or still catching up.
//!
//! Invariant: what is not known counts against the export. Without a placement, every absent node
//! may be a home.

use std::collections::BTreeSet;

use starling_client::{KeyspaceDefinition, Level};
use starling_clock::NodeId;
use starling_core::META_DISKS;
use starling_core::disks::{DiskTable, Stage};
use starling_core::keyspaces::settings::needed;
use starling_storage::offline::export::Replica;

use super::catalog::Catalog;
use super::cluster::{Cluster, Given};
use crate::output::count;

/// See the module documentation.
pub(super) struct Coverage<'a> {
    cluster: &'a Cluster,
    replicas: &'a [Replica],
    /// Known members whose directories were not given.
    missing: Vec<NodeId>,
    /// The least number of members whose directories were not given.
    missing_count: usize,
    /// For each directory, whether it never caught up, or was replaced by another.
    is_behind: Vec<bool>,
}

impl<'a> Coverage<'a> {
    /// `stamped` are the nodes that have stamped the exported events.
    pub(super) fn new(
        cluster: &'a Cluster,
        replicas: &'a [Replica],
        catalog: &Catalog,
        stamped: &BTreeSet<NodeId>,
    ) -> Self {
        let (mut members, mut least) = (cluster.members.clone(), 0);
        if cluster.epoch.is_none() {
            members.extend(stamped);
            least = catalog.replications().last().map_or(0, |&most| usize::from(most));
        }
        // A directory of a spare, or of a node that was removed, stands in for no member.
        let may_store = |given: &&Given| given.node.is_none_or(|node| members.contains(&node));
        let storing = cluster.given.iter().filter(may_store).count();
        let missing_count = members.len().max(least).saturating_sub(storing);
        members.retain(|&node| cluster.given.iter().all(|given| given.node != Some(node)));
        let tables =
            replicas.iter().filter_map(|it| DiskTable::decode(it.metas().get(META_DISKS)?));
        let tables: Vec<DiskTable> = tables.collect();
        let is_behind = |replica: &Replica| {
            let ((node, _), own) = (replica.owner()?, replica.disk_id()?);
            let newest = tables.iter().filter_map(|table| table.get(node)).max()?;
            Some(newest.disk != own || newest.stage != Stage::Complete)
        };
        let lacks_writes =
            |(replica, given)| is_behind(replica).unwrap_or(false) || cluster.is_outdated(given);
        let is_behind = replicas.iter().zip(&cluster.given).map(lacks_writes).collect();
        Self { cluster, replicas, missing: members.into_iter().collect(), missing_count, is_behind }
    }

    /// Whether the export has every write that was acknowledged at the keyspace's write level.
    pub(super) fn is_whole(&self, keyspace: &KeyspaceDefinition) -> bool {
        let settings = keyspace.settings();
        if settings.write_level == Level::Any {
            // A single hint, on any node, may be all there is of a write.
            return self.has_everything();
        }
        let absent = self.absent_homes(keyspace).unwrap_or_else(|| self.absent_nodes());
        let mut copies = needed(settings.write_level, settings.replication);
        if keyspace.is_ordered() {
            // An ordered write waits for a majority, even if the keyspace's level is higher.
            copies = copies.min(needed(Level::Quorum, settings.replication));
        }
        absent < usize::from(copies)
    }

    /// Why writes may be missing, in words.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.missing_count > 0 {
            let nodes: Vec<String> =
                self.missing.iter().map(|node| format!("node {node}")).collect();
            let nodes =
                if nodes.is_empty() { String::new() } else { format!(": {}", nodes.join(", ")) };
            let least = if self.cluster.epoch.is_some() { "" } else { "at least " };
            let members = count(self.missing_count as u64, "member");
            warnings.push(format!("no directory was given for {least}{members}{nodes}"));
        }
        for (given, _) in self.cluster.given.iter().zip(&self.is_behind).filter(|(_, it)| **it) {
            warnings.push(format!(
                "{} may lack writes: it had not caught up with the other replicas, or its node has used another directory since",
                given.path.display()
            ));
        }
        if !self.has_everything() {
            let lower = "writes that asked for a lower level than their keyspace's, such as ONE or ANY, may be missing";
            warnings.push(lower.to_owned());
        }
        warnings
    }

    fn has_everything(&self) -> bool {
        self.absent_nodes() == 0 && !self.replicas.iter().any(|replica| replica.gaps().hints)
    }

    /// Whether a directory may lack events of a partition.
    fn lacks(&self, index: usize, partition: u32) -> bool {
        let mut gaps = self.replicas[index].gaps().partitions();
        self.is_behind[index] || gaps.any(|gap| gap.contains(&partition))
    }

    /// The most homes that are absent in any partition of a keyspace, if the placement is known.
    fn absent_homes(&self, keyspace: &KeyspaceDefinition) -> Option<usize> {
        let ring = self.cluster.epoch.as_ref()?.partitions().count();
        let mut settings = keyspace.settings().clone();
        settings.partitions = settings.partitions.min(ring);
        let layout = Some(keyspace.layout()).filter(|layout| layout.fits(&settings))?;
        let (partitions, partitioning) =
            (layout.partitions(&settings), layout.partitioning(&settings, ring));
        let mut most = 0;
        for partition in (0..partitions).map(|it| partitioning.ring_partition(it)) {
            let is_absent = |home: &&NodeId| {
                let index = self.cluster.given.iter().position(|given| given.node == Some(**home));
                index.is_none_or(|index| self.lacks(index, partition))
            };
            let homes = self.cluster.homes(settings.replication, partition)?;
            most = most.max(homes.iter().filter(is_absent).count());
        }
        Some(most)
    }

    /// The most nodes that are absent in any partition, homes or not.
    fn absent_nodes(&self) -> usize {
        let gaps = self.replicas.iter().flat_map(|replica| replica.gaps().partitions());
        // Gaps overlap most where one of them begins.
        let starts: BTreeSet<u32> = gaps.map(|gap| *gap.start()).chain([0]).collect();
        let lacking =
            |partition| (0..self.replicas.len()).filter(|&it| self.lacks(it, partition)).count();
        self.missing_count + starts.into_iter().map(lacking).max().unwrap_or(0)
    }
}
