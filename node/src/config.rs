//! [`Config`]: the node's settings, what each one does, and its default.
//!
//! It is plain data: `server` derives each component's own configuration from it. `load` reads it,
//! `validate` checks it, and `print` shows it.

mod address;
mod error;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod load;
mod members;
mod named;
mod names;
mod print;
mod typed;
mod validate;

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use address::{Address, ParseAddressError};
pub use error::ConfigError;
pub use members::{Member, Members, ParseMemberError};
pub use named::Named;

/// All settings of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// This node's identity and addresses.
    pub node: NodeConfig,
    /// The cluster that it belongs to. Must be the same on all members.
    pub cluster: ClusterConfig,
    /// Certificates.
    pub tls: TlsConfig,
    /// Metrics, health checks and data over HTTP.
    pub http: HttpConfig,
    /// Kafka's protocol.
    pub kafka: KafkaConfig,
    /// Rights of clients.
    pub access: AccessConfig,
    /// Storage.
    pub storage: StorageConfig,
    /// Limits on memory and time.
    pub limits: LimitsConfig,
    /// Failure detection.
    pub gossip: GossipConfig,
    /// The hybrid logical clock.
    pub clock: ClockConfig,
    /// Logging.
    pub log: LogConfig,
    /// Which settings the sources have named. It is no setting itself.
    #[serde(skip)]
    pub named: Named,
}

impl Config {
    /// The least `node.memory_bytes`.
    pub(crate) const MEMORY_BYTES_MIN: u64 = 256 << 20;
}

/// The node's identity and addresses.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeConfig {
    /// This node's id, 1 to 2^63-1, unique in the cluster and never reused. Without an id and
    /// without members, a random one is drawn at the first start and stored in the data directory.
    pub id: Option<u64>,
    /// The directory for all of this node's data. It belongs to this node alone: using it for
    /// another id or cluster is refused.
    pub data_dir: PathBuf,
    /// UDP address to listen on, for clients and peers. A name is resolved at the start. Port 0
    /// lets the system choose; the choice is written to `<data_dir>/address`.
    pub listen: Address,
    /// The address that others use to reach this node, if it is not the listen address (address
    /// translation, `0.0.0.0`). If members are set, their list has it.
    pub advertise: Option<Address>,
    /// The zone of a node that joins a cluster. Replicas of a key are placed in different zones if
    /// there are enough. `starling ring set` changes it later.
    pub zone: String,
    /// The share of the keys that a node that joins gets, relative to the others': 1 to 1000.
    pub weight: u32,
    /// Threads for the encryption and the protocols of connections; 0: the node's main thread does
    /// that. By default two fewer than the node's cores, and at most 8.
    pub threads: Option<usize>,
    /// The memory that the node stays within, in bytes. Budgets that are not set follow from it. By
    /// default the node's share of its container's limit, or of the machine's memory.
    pub memory_bytes: Option<u64>,
    /// How many nodes run on this machine. Each takes its part of the cores and of the memory for the
    /// defaults of `node.threads` and `node.memory_bytes`.
    pub nodes_on_machine: usize,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            id: None,
            data_dir: PathBuf::from("starling-data"),
            listen: SocketAddr::from(([127, 0, 0, 1], 7400)).into(),
            advertise: None,
            zone: String::new(),
            weight: 1,
            threads: None,
            memory_bytes: None,
            nodes_on_machine: 1,
        }
    }
}

/// The cluster that the node belongs to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterConfig {
    /// The cluster's name, 1 to 64 bytes. Nodes of other clusters are rejected.
    pub name: String,
    /// Number of partitions in the ring, which the partitions of keyspaces map to: a power of two
    /// from 16, fixed for the cluster's life. More partitions spread keys better over many nodes,
    /// and cost each node a little memory.
    pub partitions: u32,
    /// The members that the cluster begins with; empty: this node alone. Once the ring has been
    /// changed, the list only names addresses. In the environment and in flags, a member is written
    /// as `id@host:port[@zone[@weight]]`, and commas separate members.
    pub members: Members,
    /// Addresses of running members, the *seeds*. A node with an empty data directory joins their
    /// cluster, and takes its name and number of partitions.
    pub join: Vec<Address>,
    /// The highest data format that this node agrees to; `None`: the newest of its release. While
    /// one member holds the format back, the cluster can be rolled back to an older release.
    pub format_max: Option<u32>,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            name: Self::NAME.to_owned(),
            partitions: Self::PARTITIONS,
            members: Members::default(),
            join: Vec::new(),
            format_max: None,
        }
    }
}

impl ClusterConfig {
    const NAME: &str = "starling";
    const PARTITIONS: u32 = 1024;

    /// Whether a node that joins may take this name: it is the configured one, or none is.
    pub(crate) fn takes_name(&self, name: &str) -> bool {
        [Self::NAME, name].contains(&self.name.as_str())
    }

    /// The same for the number of partitions.
    pub(crate) fn takes_partitions(&self, partitions: u32) -> bool {
        [Self::PARTITIONS, partitions].contains(&self.partitions)
    }
}

/// Certificates, as PEM files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsConfig {
    /// Directory with `ca.pem`, `node.pem` and `node.key`. Default: `<data_dir>/tls`, where a
    /// development authority and a node certificate are created at the first start. Nothing is
    /// created in a directory that is set here. A running node reads changed files within 10 s, or
    /// at once on SIGHUP.
    pub dir: Option<PathBuf>,
    /// The authority's certificate, if it is not `ca.pem` in the directory.
    pub ca: Option<PathBuf>,
    /// This node's certificate, if it is not `node.pem` in the directory.
    pub cert: Option<PathBuf>,
    /// This node's key, if it is not `node.key` in the directory.
    pub key: Option<PathBuf>,
}

/// Metrics, health checks and data over HTTP.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HttpConfig {
    /// Whether to serve HTTP.
    pub enabled: bool,
    /// TCP address. Default: the port of `node.listen` on the loopback address. If another process
    /// has that port, the node runs without HTTP.
    pub listen: Option<Address>,
    /// The address that clients are told for this node, if it is not the listen address. By default, for a node
    /// that listens on all addresses, the host of the node's own address.
    pub advertise: Option<Address>,
    /// Who may read and write data. Metrics and health checks do not depend on it.
    #[serde(deserialize_with = "typed::choice")]
    pub data: HttpData,
    /// Most connections at a time, besides some that are kept free for metrics and health checks.
    pub connections_max: usize,
    /// Names by which clients may call the node for data, besides its advertised host, `localhost` and IP addresses.
    /// With a name that an attacker controls, a web page could pose as the node's own.
    pub hosts: Names,
    /// Origins of web pages that may use data, such as `https://console.example.com`; `*`: all. All
    /// others are refused.
    pub origins: Names,
    /// Whether data and the console need TLS, which also brings HTTP/2. Metrics and health checks
    /// are served with and without it.
    pub tls: bool,
    /// The certificate for TLS, followed by intermediate ones, in PEM. Default: the node's.
    pub tls_cert: Option<PathBuf>,
    /// The key of `tls_cert`, in PEM.
    pub tls_key: Option<PathBuf>,
    /// A file with a token. If it is set, `/metrics` needs `Authorization: Bearer TOKEN`. The file
    /// is read at the start.
    pub metrics_token_file: Option<PathBuf>,
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            listen: None,
            advertise: None,
            data: HttpData::Loopback,
            connections_max: 10_000,
            hosts: Names::default(),
            origins: Names::default(),
            tls: false,
            tls_cert: None,
            tls_key: None,
            metrics_token_file: None,
        }
    }
}

/// Who may read and write data over HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HttpData {
    /// Nobody.
    Off,
    /// All programs on this machine.
    Loopback,
    /// Everyone who can connect: they can read, change and drop everything, and without `tls`
    /// everyone on the way can read it too, including passwords.
    Everyone,
}

/// A list of texts. In the environment and in flags, commas separate them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Names(pub Vec<String>);

/// Kafka's protocol.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a setting")]
#[serde(default, deny_unknown_fields)]
pub struct KafkaConfig {
    /// Whether the node serves Kafka's clients.
    pub enabled: bool,
    /// TCP address to listen on. By default 127.0.0.1:9092; if that is taken, or other members are
    /// on other machines, the node runs without Kafka's protocol.
    pub listen: Option<Address>,
    /// The address that clients use to reach this node, if it is not the listen address. By
    /// default, for a node that listens on all addresses, the host of the node's own address.
    pub advertise: Option<Address>,
    /// How clients identify themselves, as in their `security.protocol`.
    #[serde(deserialize_with = "typed::choice")]
    pub security: KafkaSecurity,
    /// Allows an address that other machines can reach although the security is not `ssl` or
    /// `sasl_ssl`. Everyone on the way can then read what is sent, and with `plaintext` everyone
    /// who reaches the address can change and delete everything.
    pub open_to_everyone: bool,
    /// Most connections at a time; more are refused.
    pub connections_max: usize,
    /// Largest request, in bytes.
    pub request_size_max: usize,
    /// Whether a topic is created when a client that may create it asks for it.
    pub create_topics_on_use: bool,
    /// The partitions of a topic that is created on use, or without a number. By default as many as
    /// for any keyspace.
    pub default_partitions: Option<u32>,
    /// Whether consumers get the headers `starling.stamp`, `starling.late` and `starling.again`.
    pub add_headers: bool,
    /// Whether a new topic has a key index, unless its setting `starling.key.index` says otherwise.
    pub key_index: bool,
}

/// How clients of Kafka identify themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KafkaSecurity {
    /// Not at all, and nothing is encrypted.
    #[default]
    Plaintext,
    /// By a password; nothing else is encrypted.
    SaslPlaintext,
    /// By a certificate of the cluster's authority, over TLS.
    Ssl,
    /// By a password, over TLS.
    SaslSsl,
}

impl KafkaSecurity {
    /// Whether clients have passwords (`starling user`).
    pub fn has_passwords(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }

    /// Whether connections are encrypted.
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }
}

impl Default for KafkaConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            listen: None,
            advertise: None,
            security: KafkaSecurity::default(),
            open_to_everyone: false,
            connections_max: 10_000,
            request_size_max: 100 << 20,
            create_topics_on_use: false,
            default_partitions: None,
            add_headers: true,
            key_index: true,
        }
    }
}

/// Rights of clients. Must be the same on all members.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessConfig {
    /// Whether clients may do only what `starling user grant` allows them. Otherwise, every client
    /// with a certificate of the cluster may do everything. Once all members have had it, a node
    /// without it serves no clients until `starling user logins optional`.
    pub enabled: bool,
    /// Names of clients that may do everything, such as those who grant rights.
    pub admins: Names,
    /// Whether a client may use only the consumer groups that it was granted. Otherwise, one that
    /// may read any keyspace may use all.
    pub group_grants: bool,
}

/// Storage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StorageConfig {
    /// Size at which a memtable is flushed. Larger means fewer merges, more memory (up to twice
    /// this) and a longer recovery.
    pub memtable_bytes: u64,
    /// Memory for cached blocks of tables. Larger means fewer disk reads.
    pub cache_bytes: u64,
    /// While `cache_bytes` has its default, the cache may grow to this share of the node's memory.
    pub cache_percent: u64,
    /// How long the change log keeps changes, in milliseconds. Also how long a keyspace keeps its
    /// log, unless it has a retention of its own.
    pub changes_age_ms_max: u64,
    /// Largest size of the change log. Each keyspace that is no topic and has no retention of its
    /// own also keeps this much of its older events at this node.
    pub changes_bytes_max: u64,
    /// Whether a write to a keyspace with a limited history reads its key's previous stamp for the
    /// node's change log. Without that, overwrites do not wait for the disk.
    pub changes_keep_previous: bool,
    /// How long a repeated write is recognized by its request id, in milliseconds. Beyond the change
    /// log, that takes 64 bytes of disk for each write.
    pub request_ids_ms: u64,
    /// Writes with durability `interval` are on disk after at most this many milliseconds; a crash
    /// may lose newer ones.
    pub interval_ms: u64,
    /// Largest size of the hints for one node that is away. Hints are also limited to about half of
    /// the free space. What does not fit is left to anti-entropy.
    pub hint_bytes_max: u64,
    /// Disk space reserved for dropping keyspaces when the disk is full, in bytes. Writes stop
    /// while it is in use.
    pub reserve_bytes: u64,
    /// Rate at which everything on disk is read again, to find damage before a request does, in MiB
    /// per second; 0: never. A round starts at most once an hour.
    pub scrub_mib_per_second: u64,
    /// Limit on what merges and the upkeep of logs read and write together, in MiB per second; 0:
    /// none. It is lifted while they are so far behind that writes are slowed down.
    pub background_mib_per_second: u64,
}

impl Default for StorageConfig {
    fn default() -> Self {
        Self {
            memtable_bytes: 64 << 20,
            cache_bytes: 64 << 20,
            cache_percent: 5,
            changes_age_ms_max: 7 * 24 * 60 * 60 * 1000,
            changes_bytes_max: 4 << 30,
            changes_keep_previous: true,
            request_ids_ms: 60 * 60 * 1000,
            interval_ms: 100,
            hint_bytes_max: 1 << 30,
            reserve_bytes: 8 << 20,
            scrub_mib_per_second: 1,
            background_mib_per_second: 0,
        }
    }
}

impl StorageConfig {
    /// The size of the block cache of a node that is given this much memory.
    pub fn cache_bytes_of(&self, memory_bytes: u64) -> u64 {
        let is_chosen = self.cache_bytes != Self::default().cache_bytes;
        self.cache_bytes.max(if is_chosen { 0 } else { memory_bytes / 100 * self.cache_percent })
    }
}

/// Limits on memory and time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsConfig {
    /// Longest payload that this node accepts, in bytes. Must be the same on all members, or
    /// replicas refuse what coordinators accept.
    pub payload_size_max: usize,
    /// Most requests that this node coordinates at a time; more are refused with `Overloaded`.
    pub requests_in_flight_max: usize,
    /// Most requests of one key that this node coordinates at a time while other keys have requests
    /// too. More wait for their turn, and after 100 ms of that are refused with `Overloaded`.
    pub key_in_flight_max: usize,
    /// Longest timeout of a request, in milliseconds, whatever the client asks for.
    pub request_timeout_ms_max: u32,
    /// Most connections of Starling's own clients at a time; more are refused.
    pub connections_max: usize,
    /// Most change subscriptions at a time; more are refused.
    pub subscriptions_max: usize,
    /// Most bytes of answers that may wait for a client; beyond this, nothing is read from it until
    /// it has read them.
    pub client_queue_bytes: usize,
    /// Most bytes of values that may wait for a peer, and as many of small messages; beyond this,
    /// the peer gets hints.
    pub peer_queue_bytes: usize,
    /// How often replicas compare their data, in milliseconds.
    pub anti_entropy_interval_ms: u64,
    /// A consumer group without members is deleted with its offsets once it has been unused for
    /// this long, in milliseconds. By default groups are kept.
    pub group_idle_ms_max: Option<u64>,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            payload_size_max: starling_wire::PAYLOAD_SIZE_DEFAULT,
            requests_in_flight_max: 8_192,
            key_in_flight_max: 128,
            request_timeout_ms_max: 60_000,
            connections_max: 10_000,
            subscriptions_max: 1_000,
            client_queue_bytes: 4 << 20,
            peer_queue_bytes: 64 << 20,
            anti_entropy_interval_ms: 60_000,
            group_idle_ms_max: None,
        }
    }
}

/// Failure detection (SWIM).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GossipConfig {
    /// How often one member is probed. Shorter finds failures sooner and costs datagrams.
    pub probe_interval_ms: u64,
    /// How long a probe waits before other members are asked to probe. Must be longer than a usual
    /// round trip, and at most half the interval.
    pub probe_timeout_ms: u64,
    /// How long a suspected member has to defend itself, in probe intervals, in small clusters.
    pub suspicion_multiplier: u32,
    /// How often full state is exchanged with one member.
    pub push_pull_interval_ms: u64,
    /// How often a dead member is retried, so that a healed network is noticed.
    pub reconnect_interval_ms: u64,
}

impl Default for GossipConfig {
    fn default() -> Self {
        Self {
            probe_interval_ms: 1_000,
            probe_timeout_ms: 500,
            suspicion_multiplier: 4,
            push_pull_interval_ms: 10_000,
            reconnect_interval_ms: 10_000,
        }
    }
}

/// The hybrid logical clock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClockConfig {
    /// Largest lead of a stamp over the cluster time, the median of all nodes' clocks, in
    /// milliseconds; stamps further ahead are refused. Larger tolerates slower networks between
    /// nodes, and more restarts in quick succession.
    pub skew_ms_max: u64,
    /// How far ahead the durable bound of stamps is set, in milliseconds: at most `skew_ms_max`.
    /// Smaller means more small writes.
    pub bound_window_ms: u64,
    /// For tests only: lets `PUT /v1/clock` move the clock of a single node forward.
    pub movable: bool,
}

impl Default for ClockConfig {
    fn default() -> Self {
        let clock = starling_clock::ClockConfig::default();
        Self {
            skew_ms_max: clock.skew_ms_max,
            bound_window_ms: clock.bound_window_ms,
            movable: false,
        }
    }
}

/// Logging, to standard error. On SIGHUP, a running node reads `level` and `slow_request_ms` again.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogConfig {
    /// A level (`error`, `warn`, `info`, `debug`, `trace`), or directives per module in `tracing`'s
    /// syntax.
    pub level: String,
    /// The format of log lines.
    #[serde(deserialize_with = "typed::choice")]
    pub format: LogFormat,
    /// Reads and writes that take longer than this many milliseconds are logged; 0: none.
    pub slow_request_ms: u64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: LogFormat::Text, slow_request_ms: 1_000 }
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object per line.
    Json,
}

#[cfg(test)]
mod tests;
