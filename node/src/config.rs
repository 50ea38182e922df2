//! The node's settings: their sources, what each one does, and their validation.
//!
//! Invariants:
//!
//! - Sources, each overriding the one before: defaults, the TOML file, the environment
//!   (`STARLING_<SECTION>__<FIELD>`), flags.
//! - An unknown setting is an error in every source: a misspelt name never passes for a default.
//! - A value means what was typed, or is an error.
//! - [`Config`] is plain data. `io` derives each component's own configuration from it.
//!
//! Only the configuration file is opened: whether a directory or a port is usable shows when it is
//! used.

mod address;
mod names;
mod typed;

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use config::{Environment, File, FileFormat};
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use starling_clock::NodeId;

pub use address::{Address, ParseAddressError};

/// Prefix of the environment variables.
const ENVIRONMENT_PREFIX: &str = "STARLING";
/// Separates section and field. Variables without it are not settings (`STARLING_CONFIG`, and those
/// of other commands).
const ENVIRONMENT_SEPARATOR: &str = "__";
/// Longest name of a cluster or a zone, in bytes.
const NAME_SIZE_MAX: usize = 64;
/// Most members of a cluster.
const MEMBERS_MAX: usize = 10_000;
/// Fewest partitions of a cluster: the default number of a keyspace.
const PARTITIONS_MIN: u32 = 16;
/// Most partitions of a cluster.
const PARTITIONS_MAX: u32 = 65_536;
/// Largest weight of a member.
const WEIGHT_MAX: u32 = 1_000;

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
    /// Members are set, but this node's id is not.
    #[error("cluster.members is set, but node.id is not: set it to this node's id (--id)")]
    IdMissing,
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
        "node.id {0} is not among cluster.members: correct the id (the members of a running cluster cannot change yet)"
    )]
    NotMember(NodeId),
}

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
}

/// The node's identity and addresses.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeConfig {
    /// This node's id, 1 to 2^63-1, unique in the cluster and never reused. Without an id and
    /// without members, a random one is drawn at the first start and stored in the data directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    /// The directory for all of this node's data. It belongs to this node alone: using it for
    /// another id or cluster is refused.
    pub data_dir: PathBuf,
    /// UDP address to listen on, for clients and peers. A name is resolved at the start. Port 0
    /// lets the system choose; the choice is written to `<data_dir>/address`.
    pub listen: Address,
    /// The address that others use to reach this node, if it is not the listen address (address
    /// translation, `0.0.0.0`). If members are set, their list has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advertise: Option<Address>,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            id: None,
            data_dir: PathBuf::from("starling-data"),
            listen: SocketAddr::from(([127, 0, 0, 1], 7400)).into(),
            advertise: None,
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
    /// All members; empty: this node alone. Addresses can change later, but ids, zones and weights
    /// cannot. In the environment and in flags, a member is written as
    /// `id@host:port[@zone[@weight]]`, and commas separate members.
    pub members: Members,
    /// The highest data format that this node agrees to; `None`: the newest of its release. While
    /// one member holds the format back, the cluster can be rolled back to an older release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format_max: Option<u32>,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            name: "starling".to_owned(),
            partitions: 1024,
            members: Members::default(),
            format_max: None,
        }
    }
}

/// One member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// Its node id.
    pub id: u64,
    /// Its address. A name is resolved at each dial, so that a member can move.
    pub address: Address,
    /// Replicas of a key are placed in different zones if there are enough. May be empty.
    #[serde(default)]
    pub zone: String,
    /// Its share of the keys, relative to the others': 1 to 1000.
    #[serde(default = "weight_default")]
    pub weight: u32,
}

fn weight_default() -> u32 {
    1
}

/// Text that is not a member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a member: expected id@host:port, id@host:port@zone or id@host:port@zone@weight"
)]
pub struct ParseMemberError(String);

impl FromStr for Member {
    type Err = ParseMemberError;

    fn from_str(text: &str) -> Result<Self, ParseMemberError> {
        let error = || ParseMemberError(text.to_owned());
        let mut parts = text.trim().split('@');
        let id = parts.next().and_then(|part| part.parse().ok()).ok_or_else(error)?;
        let address = parts.next().and_then(|part| part.parse().ok()).ok_or_else(error)?;
        let zone = parts.next().unwrap_or_default().to_owned();
        let weight = parts.next().map_or(Ok(1), |part| part.parse().map_err(|_| error()))?;
        if parts.next().is_some() {
            return Err(error());
        }
        Ok(Self { id, address, zone, weight })
    }
}

/// A list of members, each a table or a text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Members(pub Vec<Member>);

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let entries = Vec::<MemberEntry>::deserialize(deserializer)?;
        Ok(Self(entries.into_iter().map(|MemberEntry(member)| member).collect()))
    }
}

/// One element of the list: a table or a text.
struct MemberEntry(Member);

impl<'de> Deserialize<'de> for MemberEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Entry;
        impl<'de> Visitor<'de> for Entry {
            type Value = MemberEntry;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(
                    "a member: { id, address, zone, weight } or `id@host:port[@zone[@weight]]`",
                )
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<MemberEntry, E> {
                text.parse().map(MemberEntry).map_err(E::custom)
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<MemberEntry, A::Error> {
                Member::deserialize(MapAccessDeserializer::new(map)).map(MemberEntry)
            }
        }
        deserializer.deserialize_any(Entry)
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
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dir: Option<PathBuf>,
    /// The authority's certificate, if it is not `ca.pem` in the directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// This node's certificate, if it is not `node.pem` in the directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cert: Option<PathBuf>,
    /// This node's key, if it is not `node.key` in the directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
}

/// Metrics, health checks and data over HTTP, without TLS and passwords.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HttpConfig {
    /// Whether to serve HTTP.
    pub enabled: bool,
    /// TCP address. Default: the port of `node.listen` on the loopback address. If another process
    /// has that port, the node runs without HTTP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen: Option<Address>,
    /// Who may read and write data. Metrics and health checks are for everyone who connects.
    #[serde(deserialize_with = "typed::choice")]
    pub data: HttpData,
    /// Most connections at a time, besides some that are kept free for metrics and health checks.
    pub connections_max: usize,
    /// Names by which clients may call the node for data, besides `localhost` and IP addresses.
    /// With a name that an attacker controls, a web page could pose as the node's own.
    pub hosts: Names,
    /// Origins of web pages that may use data, such as `https://console.example.com`; `*`: all. All
    /// others are refused.
    pub origins: Names,
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            listen: None,
            data: HttpData::Loopback,
            connections_max: 512,
            hosts: Names::default(),
            origins: Names::default(),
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
    /// Everyone who can connect: they can read, change and drop everything, and everyone on the way
    /// can read it too, including passwords.
    Everyone,
}

/// A list of texts. In the environment and in flags, commas separate them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Names(pub Vec<String>);

/// Kafka's protocol.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct KafkaConfig {
    /// Whether the node serves Kafka's clients.
    pub enabled: bool,
    /// TCP address to listen on. By default 127.0.0.1:9092; if that is taken, or other members are
    /// on other machines, the node runs without Kafka's protocol.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen: Option<Address>,
    /// The address that clients use to reach this node, if it is not the listen address. By
    /// default, for a node that listens on all addresses, the host of the node's own address.
    #[serde(skip_serializing_if = "Option::is_none")]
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
        }
    }
}

/// Rights of clients. Must be the same on all members.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessConfig {
    /// Whether clients may do only what `starling user grant` allows them. Otherwise, every client
    /// with a certificate of the cluster may do everything.
    pub enabled: bool,
    /// Names of clients that may do everything, such as those who grant rights.
    pub admins: Names,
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
    /// How long the change log keeps changes, in milliseconds. Consumers that are further behind
    /// get a gap.
    pub changes_age_ms_max: u64,
    /// Largest size of the change log. Changes are dropped once either limit, age or size, is
    /// reached.
    pub changes_bytes_max: u64,
    /// Writes with durability `interval` are on disk after at most this many milliseconds; a crash
    /// may lose newer ones.
    pub interval_ms: u64,
    /// Largest size of the hints for one node that is away. What does not fit is left to
    /// anti-entropy.
    pub hint_bytes_max: u64,
    /// Disk space reserved for dropping keyspaces when the disk is full, in bytes. Writes stop
    /// while it is in use.
    pub reserve_bytes: u64,
    /// Rate at which everything on disk is read again, to find damage before a request does, in MiB
    /// per second; 0: never. A round starts at most once an hour.
    pub scrub_mib_per_second: u64,
}

impl Default for StorageConfig {
    fn default() -> Self {
        Self {
            memtable_bytes: 64 << 20,
            cache_bytes: 64 << 20,
            changes_age_ms_max: 7 * 24 * 60 * 60 * 1000,
            changes_bytes_max: 4 << 30,
            interval_ms: 100,
            hint_bytes_max: 1 << 30,
            reserve_bytes: 8 << 20,
            scrub_mib_per_second: 1,
        }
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
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            payload_size_max: starling_wire::PAYLOAD_SIZE_DEFAULT,
            requests_in_flight_max: 8_192,
            request_timeout_ms_max: 60_000,
            connections_max: 10_000,
            subscriptions_max: 1_000,
            client_queue_bytes: 4 << 20,
            peer_queue_bytes: 64 << 20,
            anti_entropy_interval_ms: 60_000,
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
}

impl Default for ClockConfig {
    fn default() -> Self {
        let clock = starling_clock::ClockConfig::default();
        Self { skew_ms_max: clock.skew_ms_max, bound_window_ms: clock.bound_window_ms }
    }
}

/// Logging, to standard error.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogConfig {
    /// A level (`error`, `warn`, `info`, `debug`, `trace`), or directives per module in `tracing`'s
    /// syntax.
    pub level: String,
    /// The format of log lines.
    #[serde(deserialize_with = "typed::choice")]
    pub format: LogFormat,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: LogFormat::Text }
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

impl Config {
    /// Loads the settings from all sources. `environment` has the process's variables, `flags`
    /// (`section.field`, value) pairs.
    ///
    /// # Errors
    /// [`ConfigError`], which says what to change. The result is validated.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: &[(String, String)],
    ) -> Result<Self, ConfigError> {
        let setting = |error: config::ConfigError| ConfigError::Setting(error.to_string());
        let mut builder = config::Config::builder();
        if let Some(path) = file {
            let error = |reason: String| ConfigError::File { path: path.to_owned(), reason };
            let text = std::fs::read_to_string(path).map_err(|source| error(source.to_string()))?;
            // Parsed on its own first, so that an error names the file.
            let source = File::from_str(&text, FileFormat::Toml);
            let built = config::Config::builder().add_source(source).build();
            let mut source = built.map_err(|source| error(source.to_string()))?;
            Self::of_source(&mut source).map_err(error)?;
            builder = builder.add_source(source);
        }
        let ours = |(name, _): &(String, String)| {
            name.starts_with(ENVIRONMENT_PREFIX) && name.contains(ENVIRONMENT_SEPARATOR)
        };
        let environment = environment.into_iter().filter(ours).collect();
        builder = builder.add_source(
            Environment::with_prefix(ENVIRONMENT_PREFIX)
                .prefix_separator("_")
                .separator(ENVIRONMENT_SEPARATOR)
                .source(Some(environment)),
        );
        for (name, value) in flags {
            let name = name.trim().to_ascii_lowercase();
            builder = builder.set_override(name, value.as_str()).map_err(setting)?;
        }
        let mut merged = builder.build().map_err(setting)?;
        let mut config = Self::of_source(&mut merged).map_err(ConfigError::Setting)?;
        names::normalize(&mut config)?;
        // `tracing` would take the space after a comma for a part of a module's name.
        config.log.level = config.log.level.split(',').map(str::trim).collect::<Vec<_>>().join(",");
        config.validate()?;
        Ok(config)
    }

    /// Reads the settings of a source, and leaves its names in lower case, as later sources have them.
    fn of_source(source: &mut config::Config) -> Result<Self, String> {
        typed::normalize(&mut source.cache)?;
        source.clone().try_deserialize().map_err(|error| error.to_string())
    }

    /// All settings in effect, as a configuration file. Those without a value are comments, with an
    /// example.
    ///
    /// # Panics
    /// Never for a validated configuration: its numbers fit TOML's.
    pub fn to_toml(&self) -> String {
        let text = |config| toml::to_string_pretty(config).expect("settings are plain data");
        let (set, all) = (text(self), text(&self.with_examples()));
        let mut set = set.lines().peekable();
        let lines = all.lines().map(|line| match set.next_if_eq(&line) {
            Some(line) => format!("{line}\n"),
            None => format!("# {line}\n"),
        });
        lines.collect()
    }

    /// With an example for each setting without a value.
    fn with_examples(&self) -> Self {
        let mut all = self.clone();
        let address = |text: &str| text.parse::<Address>().expect("it is an address");
        all.node.id.get_or_insert(1);
        all.cluster.format_max.get_or_insert(crate::format::OLDEST);
        all.node.advertise.get_or_insert_with(|| address("192.0.2.1:7400"));
        let tls = &mut all.tls;
        let files = [&mut tls.dir, &mut tls.ca, &mut tls.cert, &mut tls.key];
        for (file, name) in files.into_iter().zip(["", "/ca.pem", "/node.pem", "/node.key"]) {
            file.get_or_insert_with(|| format!("/etc/starling/tls{name}").into());
        }
        all.http.listen.get_or_insert_with(|| address("192.0.2.1:7400"));
        all.kafka.listen.get_or_insert_with(|| address("127.0.0.1:9092"));
        all.kafka.advertise.get_or_insert_with(|| address("192.0.2.1:9092"));
        all
    }

    /// Validates the settings, each alone and together.
    ///
    /// # Errors
    /// The first [`ConfigError`] found.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if let Some(id) = self.node.id {
            range("node.id", id, 1, i64::MAX as u64)?;
        }
        range("cluster.name length", self.cluster.name.len() as u64, 1, NAME_SIZE_MAX as u64)?;
        let partitions = self.cluster.partitions;
        let is_in_range = (PARTITIONS_MIN..=PARTITIONS_MAX).contains(&partitions);
        if !partitions.is_power_of_two() || !is_in_range {
            let expected = format!("a power of two from {PARTITIONS_MIN} to {PARTITIONS_MAX}");
            let found = partitions.to_string();
            return Err(ConfigError::Range { setting: "cluster.partitions", found, expected });
        }
        if let Some(format) = self.cluster.format_max {
            range(
                "cluster.format_max",
                format.into(),
                crate::format::OLDEST.into(),
                u32::MAX.into(),
            )?;
        }
        self.validate_members()?;
        self.validate_storage()?;
        self.validate_limits()?;
        range("http.connections_max", self.http.connections_max as u64, 1, 1 << 20)?;
        range("kafka.connections_max", self.kafka.connections_max as u64, 1, 1 << 20)?;
        let gossip = &self.gossip;
        range("gossip.probe_interval_ms", gossip.probe_interval_ms, 10, 60_000)?;
        let timeout_ms_max = gossip.probe_interval_ms / 2;
        range("gossip.probe_timeout_ms", gossip.probe_timeout_ms, 5, timeout_ms_max)?;
        range("gossip.suspicion_multiplier", gossip.suspicion_multiplier.into(), 1, 100)?;
        range("gossip.push_pull_interval_ms", gossip.push_pull_interval_ms, 10, 3_600_000)?;
        range("gossip.reconnect_interval_ms", gossip.reconnect_interval_ms, 10, 3_600_000)?;
        range("clock.skew_ms_max", self.clock.skew_ms_max, 1, 3_600_000)?;
        range("clock.bound_window_ms", self.clock.bound_window_ms, 1, self.clock.skew_ms_max)?;
        if !is_log_filter(&self.log.level) {
            let expected = "error, warn, info, debug, trace, off, or comma-separated module=level";
            let (found, expected) = (format!("{:?}", self.log.level), expected.to_owned());
            return Err(ConfigError::Range { setting: "log.level", found, expected });
        }
        Ok(())
    }

    fn validate_members(&self) -> Result<(), ConfigError> {
        let members = &self.cluster.members.0;
        range("cluster.members length", members.len() as u64, 0, MEMBERS_MAX as u64)?;
        let (mut ids, mut addresses) = (BTreeSet::new(), BTreeSet::new());
        for member in members {
            range("cluster.members id", member.id, 1, i64::MAX as u64)?;
            range("cluster.members port", member.address.port().into(), 1, u16::MAX.into())?;
            range("cluster.members weight", member.weight.into(), 1, WEIGHT_MAX.into())?;
            range(
                "cluster.members zone length",
                member.zone.len() as u64,
                0,
                NAME_SIZE_MAX as u64,
            )?;
            if !ids.insert(member.id) {
                return Err(ConfigError::MemberTwice(NodeId(member.id)));
            }
            if !addresses.insert(&member.address) {
                return Err(ConfigError::AddressTwice(member.address.clone()));
            }
        }
        let NodeConfig { id, listen, advertise, .. } = &self.node;
        if members.is_empty() {
            let unknown = listen.is_unspecified() && advertise.is_none();
            let missing = || ConfigError::AdvertiseMissing(listen.clone());
            return if unknown { Err(missing()) } else { Ok(()) };
        }
        let id = id.ok_or(ConfigError::IdMissing)?;
        let own = members.iter().find(|member| member.id == id);
        let own = own.ok_or(ConfigError::NotMember(NodeId(id)))?;
        match advertise {
            Some(advertise) if *advertise != own.address => {
                let (advertise, member) = (advertise.clone(), own.address.clone());
                Err(ConfigError::AdvertiseDiffers { advertise, member })
            }
            _ => Ok(()),
        }
    }

    fn validate_storage(&self) -> Result<(), ConfigError> {
        let storage = &self.storage;
        let memtable_bytes_max = starling_storage::MEMTABLE_BYTES_LIMIT as u64;
        range("storage.memtable_bytes", storage.memtable_bytes, 64 << 10, memtable_bytes_max)?;
        range("storage.cache_bytes", storage.cache_bytes, 0, 1 << 40)?;
        range("storage.changes_age_ms_max", storage.changes_age_ms_max, 1_000, i64::MAX as u64)?;
        range("storage.changes_bytes_max", storage.changes_bytes_max, 64 << 10, i64::MAX as u64)?;
        range("storage.interval_ms", storage.interval_ms, 1, 60_000)?;
        range("storage.hint_bytes_max", storage.hint_bytes_max, 0, i64::MAX as u64)?;
        range("storage.reserve_bytes", storage.reserve_bytes, 0, 1 << 40)?;
        range("storage.scrub_mib_per_second", storage.scrub_mib_per_second, 0, 1 << 20)
    }

    fn validate_limits(&self) -> Result<(), ConfigError> {
        let limits = &self.limits;
        let payload_size_limit = starling_wire::PAYLOAD_SIZE_LIMIT as u64;
        range("limits.payload_size_max", limits.payload_size_max as u64, 1, payload_size_limit)?;
        let in_flight = limits.requests_in_flight_max as u64;
        range("limits.requests_in_flight_max", in_flight, 1, 1 << 20)?;
        let timeout_ms = u64::from(limits.request_timeout_ms_max);
        range("limits.request_timeout_ms_max", timeout_ms, 1, 3_600_000)?;
        range("limits.connections_max", limits.connections_max as u64, 1, 1 << 20)?;
        range("limits.subscriptions_max", limits.subscriptions_max as u64, 1, 1 << 20)?;
        range("limits.client_queue_bytes", limits.client_queue_bytes as u64, 64 << 10, 1 << 32)?;
        range("limits.peer_queue_bytes", limits.peer_queue_bytes as u64, 64 << 10, 1 << 32)?;
        let anti_entropy_ms = limits.anti_entropy_interval_ms;
        range("limits.anti_entropy_interval_ms", anti_entropy_ms, 10, 24 * 3_600_000)
    }
}

/// Whether each directive ends in a level. `tracing` takes a single word that is not a level for a
/// module's name, and logs nothing else.
fn is_log_filter(text: &str) -> bool {
    text.split(',').all(|directive| {
        let level = directive.rsplit_once('=').map_or(directive, |(_, level)| level);
        level.trim().parse::<tracing::level_filters::LevelFilter>().is_ok()
    })
}

fn range(setting: &'static str, found: u64, least: u64, most: u64) -> Result<(), ConfigError> {
    if (least..=most).contains(&found) {
        return Ok(());
    }
    let expected = format!("between {least} and {most}");
    Err(ConfigError::Range { setting, found: found.to_string(), expected })
}

#[cfg(test)]
mod tests;
