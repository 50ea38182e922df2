//! [`NodeError`]: why a node did not start or stopped running, with the exit code of the process.

mod join;

use std::io;
use std::net::SocketAddr;

use starling_clock::{DiskId, NodeId};

use crate::config::{Address, ConfigError};
use crate::data_dir::DataDirError;
use crate::tls::TlsError;
pub use join::JoinError;
use starling_core::StartError;

/// Additional advice for a storage error at startup.
fn advice(error: &starling_storage::Error) -> &'static str {
    match error.kind() {
        starling_storage::ErrorKind::Damaged => {
            "; `starling storage verify --data-dir DIR` shows all that is damaged, `starling storage repair` what can be done"
        }
        _ => "",
    }
}

/// Why a node is not running. Acknowledged writes are on disk in every case.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The members do not form a ring.
    #[error("invalid cluster.members: {0}")]
    Ring(#[from] starling_ring::EpochError),
    /// The core cannot start with this state.
    #[error(transparent)]
    Core(#[from] StartError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// Another process listens on the address.
    #[error(
        "{address} is in use by another process: stop it, or choose another address (--listen)"
    )]
    AddressInUse {
        /// The configured address.
        address: Address,
    },
    /// The node cannot listen on the address.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The configured address.
        address: Address,
        /// The operating system's error.
        source: io::Error,
    },
    /// The settings or the certificate for HTTP with TLS are unusable.
    #[error("cannot serve HTTP with TLS: {0}")]
    HttpTls(String),
    /// The token for `/metrics` is unusable.
    #[error("cannot use http.metrics_token_file: {0}")]
    MetricsToken(String),
    /// The node cannot serve HTTP on the address.
    #[error("cannot serve HTTP on {address}: {source}; choose another address (--http)")]
    Http {
        /// `http.listen`.
        address: Address,
        /// The operating system's error.
        source: io::Error,
    },
    /// The node cannot serve Kafka's clients on the address.
    #[error("cannot serve Kafka's clients on {address}: {source}")]
    Kafka {
        /// `kafka.listen`.
        address: Address,
        /// The reason.
        source: io::Error,
    },
    /// The node is new, and its configured members differ from the cluster's.
    #[error(
        "node {peer} has different cluster members than this new node: give it the same cluster.members (ids, zones, weights) \
         as the others, and an empty data directory. To add it to their cluster, start it with --join HOST:PORT instead"
    )]
    OtherRing {
        /// The node that rejected it.
        peer: NodeId,
    },
    /// The node could not join a cluster.
    #[error("this node cannot join the cluster: {0}")]
    Join(#[from] JoinError),
    /// The node has founded a cluster of its own, but is a member of another.
    #[error(
        "node {peer} has this node as a member of its cluster, but this data directory belongs to a new one: \
         empty the directory, and start the node with --join HOST:PORT"
    )]
    Foreign {
        /// A member of the other cluster.
        peer: NodeId,
    },
    /// The certificates are unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// TLS cannot be configured with them.
    #[error(transparent)]
    Transport(#[from] starling_client::transport::TlsError),
    /// Storage cannot be opened.
    #[error("storage: {0}{advice}", advice = advice(.0))]
    Storage(#[from] starling_storage::Error),
    /// A storage thread panicked. Acknowledged writes are in the log.
    #[error("a storage thread crashed: restart the node, and report what it logged")]
    StorageThreadLost,
    /// The core or its driver panicked. Acknowledged writes are in the log.
    #[error("the node has hit a bug and cannot go on: restart it, and report what it logged")]
    CoreCrashed,
    /// Another process with the node's id has been running for longer, or uses the node's disk.
    #[error(
        "another process runs under this node's id, at {at} (node {peer} is connected to it), so this one has ended: give it an id and a data directory of its own, \
         or stop the other one first",
        at = address.map_or_else(|| "another address".to_owned(), |address| address.to_string())
    )]
    OtherProcess {
        /// The node connected to the other process.
        peer: NodeId,
        /// The other process's address, as seen by that node.
        address: Option<SocketAddr>,
    },
    /// Another process has replaced this one while it was disconnected.
    #[error(
        "another process runs under this node's id with another data directory (disk {other}) and has replaced it: give that one its own id, or leave this one stopped"
    )]
    Abandoned {
        /// The other process's disk.
        other: DiskId,
    },
    /// The data directory went back to an earlier state. It has a new id now, and the node can be
    /// restarted on it.
    #[error(
        "this data directory has lost changes: its volume or machine was rolled back, or its disk loses synced data; restart the node, and it copies them from the others"
    )]
    SetBack,
    /// The node has stopped to repair a table or an archive, and can be restarted.
    #[error(
        "a table or a log was damaged: restart the node, and it copies from the others what that has lost"
    )]
    DamagedTable,
    /// The node had an empty data directory, and has learned the cluster's placement. It can be
    /// restarted.
    #[error(
        "the cluster began with an earlier release: restart the node, and it places keys as that did"
    )]
    HashedPlacement,
    /// The system cannot create a thread or timer.
    #[error("the system is out of resources: {0}")]
    System(#[source] io::Error),
}

impl NodeError {
    /// The exit code of the process: 2 configuration, 3 data directory, 4 address, 5 certificates,
    /// 6 storage, 1 anything else. 0 is a graceful stop, also of a node that has been removed.
    pub fn exit_code(&self) -> u8 {
        use starling_storage::ErrorKind;
        match self {
            Self::Storage(error) if error.kind() == ErrorKind::Configuration => 3,
            Self::Core(StartError::BadMeta { .. })
            | Self::Storage(_)
            | Self::StorageThreadLost
            | Self::DamagedTable => 6,
            Self::DataDir(_)
            | Self::Core(StartError::Removed { .. })
            | Self::Foreign { .. }
            | Self::OtherRing { .. }
            | Self::OtherProcess { .. }
            | Self::Abandoned { .. }
            | Self::HashedPlacement
            | Self::SetBack => 3,
            Self::Config(_) | Self::Ring(_) | Self::Core(_) | Self::MetricsToken(_) => 2,
            Self::Join(error) => error.exit_code(),
            Self::AddressInUse { .. }
            | Self::Listen { .. }
            | Self::Http { .. }
            | Self::Kafka { .. } => 4,
            Self::Tls(_) | Self::HttpTls(_) | Self::Transport(_) => 5,
            Self::System(_) | Self::CoreCrashed => 1,
        }
    }
}
