//! [`JoinError`]: why a node could not join a cluster.

use std::path::PathBuf;

use starling_client::{ClientError, TlsError};
use starling_clock::NodeId;
use starling_core::format::RING;

use crate::config::Address;

/// Why a node could not join a cluster. Its data directory is still empty.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// It has no certificate, and one that it made for itself would be of no use.
    #[error(
        "it needs a certificate from the cluster's authority, and {dir} has none. Run `starling cert node --ca CA --id {node} --dir {dir}`, \
         where CA is the directory with ca.key: `tls` in the data directory of a node that was started without certificates",
        dir = dir.display()
    )]
    NoCertificate {
        /// The node.
        node: NodeId,
        /// Where it has looked.
        dir: PathBuf,
    },
    /// It and the seed do not trust each other.
    #[error("{0}; it needs a certificate from the cluster's authority (`starling cert node`)")]
    Certificate(#[source] TlsError),
    /// Its settings keep it at a format in which the ring cannot change.
    #[error("cluster.format_max is {format_max}, but joining needs data format {RING}: remove it")]
    HeldBack {
        /// The setting.
        format_max: u32,
    },
    /// It is its own only seed.
    #[error(
        "{0} is this node's own address: name a running member (--join), or leave that out to found a new cluster"
    )]
    OwnSeed(Address),
    /// Other machines could not reach it.
    #[error(
        "other machines cannot reach it at {0}: listen on an address that they can (--listen, --advertise)"
    )]
    Loopback(Address),
    /// It could not reach a member.
    #[error(
        "node {node} calls itself {address}, which other machines cannot reach: restart it with an address that they can (--listen, --advertise)"
    )]
    MemberOnLoopback {
        /// The member.
        node: NodeId,
        /// Its address.
        address: Address,
    },
    /// The seed is of another cluster than the configured one.
    #[error(
        "the seed belongs to cluster {found:?}, but cluster.name is {expected:?}: correct the address, or leave out the name"
    )]
    OtherCluster {
        /// The seed's.
        found: String,
        /// The configured one.
        expected: String,
    },
    /// The cluster has another number of partitions than the configured one.
    #[error("it has {found} partitions, but cluster.partitions is {expected}: leave that out")]
    OtherPartitions {
        /// The cluster's.
        found: u32,
        /// The configured number.
        expected: u32,
    },
    /// The cluster does not take it.
    #[error(transparent)]
    Refused(ClientError),
    /// The cluster did not answer, or was not ready.
    #[error("{0}{advice}", advice = advice(.0))]
    Unreachable(#[source] ClientError),
}

/// A node that has answered has given its own advice.
fn advice(error: &ClientError) -> &'static str {
    match error.wire() {
        Some(_) => "",
        None => {
            ". Check that the seed runs, and listens on an address that this machine reaches (--listen)"
        }
    }
}

impl JoinError {
    /// See [`super::NodeError::exit_code`].
    pub(super) fn exit_code(&self) -> u8 {
        match self {
            Self::HeldBack { .. }
            | Self::OwnSeed(_)
            | Self::Loopback(_)
            | Self::MemberOnLoopback { .. }
            | Self::OtherCluster { .. }
            | Self::OtherPartitions { .. }
            | Self::Refused(_) => 2,
            Self::Unreachable(_) => 4,
            Self::NoCertificate { .. } | Self::Certificate(_) => 5,
        }
    }
}
