//! [`ConfigError`]: why the settings cannot be used.

use std::path::PathBuf;

use starling_clock::NodeId;

use super::Address;

/// Why the settings cannot be used. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read, or is not TOML.
    #[error("configuration file {path}: {reason}", path = path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A setting is unknown, or its value has the wrong type.
    #[error("configuration: {0} (`starling node --print-config` lists all settings)")]
    Setting(String),
    /// A `--set` flag is malformed.
    #[error("--set {0}: expected section.field=value, such as --set limits.connections_max=100")]
    Flag(String),
    /// A value is out of its range.
    #[error("{setting} is {found}, but must be {expected}")]
    Range {
        /// As `section.field`.
        setting: &'static str,
        /// The value.
        found: String,
        /// The allowed values.
        expected: String,
    },
    /// Two members have the same id.
    #[error("cluster.members lists node {0} twice: give every node its own id")]
    MemberTwice(NodeId),
    /// Two members have the same address.
    #[error("cluster.members lists the address {0} twice: give every node its own")]
    AddressTwice(Address),
    /// Members or seeds are set, but this node's id is not.
    #[error("{0} is set, but node.id is not: set it to this node's id (--id)")]
    IdMissing(&'static str),
    /// The node listens on all addresses, which does not tell others how to reach it.
    #[error(
        "other nodes cannot reach node.listen {0}: set node.advertise to an address that they can (--advertise)"
    )]
    AdvertiseMissing(Address),
    /// Two settings disagree about this node's address.
    #[error(
        "node.advertise is {advertise}, but cluster.members lists this node as {member}: remove node.advertise, or make them agree"
    )]
    AdvertiseDiffers {
        /// `node.advertise`.
        advertise: Address,
        /// The address that the other members dial.
        member: Address,
    },
    /// This node is not a member.
    #[error(
        "node.id {0} is not among cluster.members: correct the id, or join the running cluster (--join HOST:PORT)"
    )]
    NotMember(NodeId),
    /// A node that starts a cluster has the settings of one that joins.
    #[error(
        "node.zone and node.weight are for a node that joins a cluster (--join HOST:PORT): the first members have theirs in cluster.members"
    )]
    NotJoining,
}
