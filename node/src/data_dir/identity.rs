//! [`Identity`]: whose a data directory is, and the check that the configuration agrees.

use std::path::Path;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use starling_clock::NodeId;
use starling_core::cluster::may_serve;
use starling_ring::Member;

use super::error::DataDirError;
use crate::config::{self, ClusterConfig};

/// Maximum number of members listed in an error; the others are counted.
const MEMBERS_TOLD_MAX: usize = 16;

/// The permanent properties of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// Its id.
    #[serde(serialize_with = "serialize_node", deserialize_with = "deserialize_node")]
    pub node: NodeId,
    /// Its cluster.
    pub cluster: String,
    /// Its number of partitions.
    pub partitions: u32,
    /// The members that the cluster began with, by id; for a node that has joined, only itself.
    pub members: Vec<KeptMember>,
}

/// The properties of a member that the placement of keys depends on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeptMember {
    /// Its id.
    pub id: u64,
    /// Its zone.
    pub zone: String,
    /// Its weight.
    pub weight: u32,
}

impl From<&config::Member> for KeptMember {
    fn from(member: &config::Member) -> Self {
        Self { id: member.id, zone: member.zone.clone(), weight: member.weight }
    }
}

impl From<&KeptMember> for Member {
    fn from(kept: &KeptMember) -> Self {
        Self { node: NodeId(kept.id), zone: kept.zone.clone(), weight: kept.weight }
    }
}

impl Identity {
    /// The identity of `node` in the configured cluster; without members the node is alone.
    pub(super) fn new(node: NodeId, cluster: &ClusterConfig) -> Self {
        let mut members: Vec<KeptMember> = cluster.members.0.iter().map(KeptMember::from).collect();
        members.sort();
        if members.is_empty() {
            members.push(KeptMember { id: node.0, zone: String::new(), weight: 1 });
        }
        Self { node, cluster: cluster.name.clone(), partitions: cluster.partitions, members }
    }

    /// Describes the members for people.
    pub(super) fn describe_members(&self) -> String {
        if let [member] = &self.members[..] {
            return format!("node {} alone", member.id);
        }
        let describe = |member: &KeptMember| match (member.zone.as_str(), member.weight) {
            ("", 1) => member.id.to_string(),
            ("", weight) => format!("{} (weight {weight})", member.id),
            (zone, 1) => format!("{} (zone {zone})", member.id),
            (zone, weight) => format!("{} (zone {zone}, weight {weight})", member.id),
        };
        let told: Vec<String> = self.members.iter().take(MEMBERS_TOLD_MAX).map(describe).collect();
        let more = match self.members.len().saturating_sub(MEMBERS_TOLD_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        format!("nodes {}{more}", told.join(", "))
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes fields by reference")]
fn serialize_node<S: Serializer>(node: &NodeId, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(node.0)
}

fn deserialize_node<'de, D: Deserializer<'de>>(from: D) -> Result<NodeId, D::Error> {
    u64::deserialize(from).map(NodeId)
}

/// Checks that the directory is that of `node`, if one is named, in this cluster. A node that
/// `has_joined` needs no settings about its cluster.
pub(super) fn check_owner(
    root: &Path,
    identity: &Identity,
    node: Option<NodeId>,
    cluster: &ClusterConfig,
    has_joined: bool,
) -> Result<(), DataDirError> {
    let path = root.to_owned();
    if identity.cluster != cluster.name && !(has_joined && cluster.takes_name(&identity.cluster)) {
        let (found, expected) = (identity.cluster.clone(), cluster.name.clone());
        return Err(DataDirError::OtherCluster { path, found, expected });
    }
    if let Some(expected) = node
        && expected != identity.node
    {
        return Err(DataDirError::OtherNode { path, found: identity.node, expected });
    }
    let is_taken = has_joined && cluster.takes_partitions(identity.partitions);
    if identity.partitions != cluster.partitions && !is_taken {
        let (found, expected) = (identity.partitions, cluster.partitions);
        return Err(DataDirError::OtherPartitions { path, found, expected });
    }
    Ok(())
}

/// Checks that the configured members are those that the cluster began with.
pub(super) fn check_members(
    root: &Path,
    identity: &Identity,
    cluster: &ClusterConfig,
) -> Result<(), DataDirError> {
    let (path, configured) = (root.to_owned(), Identity::new(identity.node, cluster));
    let members = |of: &Identity| of.members.iter().map(Member::from).collect::<Vec<_>>();
    if !may_serve(&members(identity), &members(&configured)) {
        let (found, expected) = (identity.describe_members(), configured.describe_members());
        return Err(DataDirError::OtherMembers { path, found, expected });
    }
    Ok(())
}
