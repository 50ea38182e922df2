//! Kafka's protocol, for consumers and producers that exist already. A keyspace is a topic: its
//! partitions, their order and their offsets are those of its logs.
//!
//! ```text
//! protocol, messages, batch   the encoding
//! connection                  one client: a request at a time, as in Apache Kafka
//! answer                      finds who answers a request
//! codes                       which errors clients are told
//! oversized                   skims a request that is too large, to refuse it
//! memory                      what all clients together may take up
//! sasl                        who the client is, by a password
//! metadata, topics            where partitions are; keyspaces as topics
//! settings, topic_ids         the settings and the ids of topics
//! partitions                  adds partitions to topics, and deletes their records
//! fetch, encode, offsets      reading the logs
//! logs, times, log_dirs       looking into logs: for records by their times, and for sizes
//! rights                      users and their rights as ACLs and SCRAM credentials
//! debezium                    the same in envelopes
//! typed                       envelopes with schemas, for Kafka Connect
//! listing                     which envelopes are listed
//! groups                      consumer groups, which the core coordinates
//! produce                     records into the logs, each once and in order
//! ```
//!
//! Invariants:
//!
//! - Events that are marked hidden are left out, as compaction would. So the end that clients are
//!   told is one past the last event that they can see: they wait for everything before it.
//! - A node serves the partitions that it is a home replica of, and names another one for the rest.
//! - Each connection has bounded memory: one request, and one answer.

mod answer;
mod batch;
mod codes;
mod connection;
mod debezium;
mod encode;
mod error;
mod fetch;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod groups;
mod headers;
mod listing;
mod log_dirs;
mod logs;
mod memory;
mod messages;
mod metadata;
mod offsets;
mod oversized;
mod partitions;
mod produce;
mod protocol;
mod rights;
mod sasl;
mod settings;
mod stamp_text;
mod times;
mod topic_ids;
mod topics;
mod typed;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use starling_client::Credentials;
use starling_core::Keyspace;
use starling_wire::WireError;
use tokio::net::TcpListener;

use crate::access::{Need, Right};
use crate::audit::{self, Act, Listener, Origin};
use crate::config::{Address, KafkaConfig};
use crate::envelopes;
use crate::handle::{Handle, Protocol, Session};
use crate::io::repeats::Repeats;
use crate::io::tasks::Tasks;
use crate::listeners::{Context, tcp};
use codes::code_of;
pub(super) use memory::Memory;
use messages::Code;

/// The port that Kafka's clients expect.
const USUAL_PORT: u16 = 9092;
/// Pause after `accept` fails, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

static TURNED_AWAY: Repeats = Repeats::new();

/// Where Kafka's clients connect.
pub(crate) struct KafkaListener {
    listener: TcpListener,
    config: KafkaConfig,
}

/// Listens on the configured address, by default on loopback at Kafka's usual port. If the default
/// is taken, or the cluster `is_spread` over several machines, the node runs without: clients talk to all
/// nodes.
///
/// # Errors
/// The configured address cannot be used.
pub(crate) async fn open(
    config: &KafkaConfig,
    is_spread: bool,
) -> Result<Option<KafkaListener>, (Address, io::Error)> {
    if !config.enabled {
        return Ok(None);
    }
    if config.listen.is_none() && is_spread {
        tracing::info!(
            "Kafka's clients are not served: they connect to all nodes, so set kafka.listen to an address that they reach"
        );
        return Ok(None);
    }
    let default =
        tcp::DefaultAddress { address: (Ipv4Addr::LOCALHOST, USUAL_PORT).into(), is_shared: true };
    let listener = tcp::listen("kafka.listen", config.listen.as_ref(), default).await?;
    let Some(listener) = listener else { return Ok(None) };
    let address = listener.local_addr().map_err(|error| (default.address.into(), error))?;
    if !address.ip().to_canonical().is_loopback()
        && !config.security.has_tls()
        && !config.open_to_everyone
    {
        let text = "others on the network could read and delete everything: set kafka.security to sasl_ssl or ssl, or use a loopback address";
        return Err((address.into(), io::Error::new(io::ErrorKind::PermissionDenied, text)));
    }
    tracing::info!(%address, "Kafka's clients are served");
    Ok(Some(KafkaListener { listener, config: config.clone() }))
}

/// Warns if clients will refuse the node's certificate at the address that they are told. `now_s`
/// is in seconds since the Unix epoch.
pub(crate) fn check_certificate(credentials: &Credentials, advertised: &str, now_s: u64) {
    let Some((host, _)) = advertised.rsplit_once(':') else { return };
    let host = host.trim_matches(['[', ']']);
    if !credentials.names_host(host, now_s) {
        tracing::warn!(
            host,
            "Kafka's clients will refuse this node's certificate: it does not name the host that they are told; create it with `starling cert node --host`, or set kafka.advertise"
        );
    }
}

/// The node as one identified client uses it, and what is remembered between its requests.
struct Kafka {
    handle: Handle,
    memory: Memory,
    config: Arc<KafkaConfig>,
    hosts: groups::Hosts,
    listing: listing::Listing,
    session: Session,
    presence: tcp::Presence,
    known: fetch::Known,
    lanes: produce::Lanes,
}

/// What all connections of a listener know together.
#[derive(Clone, Default)]
struct Shared {
    hosts: groups::Hosts,
    listing: listing::Listing,
}

impl Kafka {
    /// Whether the client has this right in a keyspace.
    fn check(&self, right: Right, keyspace: &str) -> Result<(), WireError> {
        self.handle.check(self.session.who(), Need::In(right, keyspace))
    }

    /// Whether the client is an admin of a keyspace. If not, the audit trail shows `act` as refused.
    fn check_admin(&self, act: &'static str, keyspace: &str) -> Result<(), WireError> {
        self.check(Right::Admin, keyspace)
            .inspect_err(|_| self.audit(act, keyspace, audit::Outcome::FORBIDDEN))
    }

    /// Logs an act that the handle does not see as this client's.
    fn audit(&self, act: &'static str, keyspace: &str, outcome: audit::Outcome) {
        audit::record(self.session.who(), vec![Act::in_keyspace(act, keyspace)], outcome);
    }

    fn keyspace(&self, name: &str) -> Result<Arc<Keyspace>, Code> {
        let snapshot = self.handle.snapshot();
        match snapshot.keyspaces.get(name) {
            Some(keyspace) => Ok(Arc::clone(keyspace)),
            None if snapshot.knows_all_keyspaces => Err(Code::UnknownTopicOrPartition),
            None => Err(Code::NotLeaderOrFollower),
        }
    }

    /// The keyspace that a topic shows in envelopes; `None` for other topics.
    fn table_of<'a>(&self, topic: &'a str) -> Option<&'a str> {
        let untyped = topic.strip_suffix(envelopes::SUFFIX);
        untyped.filter(|_| self.keyspace(topic).is_err()).or_else(|| self.typed_table_of(topic))
    }

    /// The keyspace that a topic shows in envelopes with schemas. Their suffix is not reserved, so
    /// the name is an ordinary one unless this client can read such envelopes under it.
    fn typed_table_of<'a>(&self, topic: &'a str) -> Option<&'a str> {
        let table = topic.strip_suffix(envelopes::TYPED_SUFFIX)?;
        let has_envelopes = matches!(self.keyspace(topic), Err(Code::UnknownTopicOrPartition))
            && self.keyspace(table).is_ok_and(|it| it.settings.kind.has_key_index())
            && self.check(Right::Read, table).is_ok();
        has_envelopes.then_some(table)
    }

    /// The id of the keyspace that a topic shows, if there is one.
    fn id_of(&self, topic: &str) -> Option<u64> {
        let name = self.table_of(topic).unwrap_or(topic);
        self.keyspace(name).ok().map(|keyspace| keyspace.id.0)
    }

    /// The keyspace that a topic shows, if this client may read it.
    fn readable(&self, topic: &str) -> Result<Arc<Keyspace>, Code> {
        let name = self.table_of(topic).unwrap_or(topic);
        self.check(Right::Read, name).map_err(|error| code_of(&error))?;
        let keyspace = self.keyspace(name)?;
        // An envelope has the value before, which takes a key index.
        let exists = name == topic || keyspace.settings.kind.has_key_index();
        if exists { Ok(keyspace) } else { Err(Code::UnknownTopicOrPartition) }
    }
}

impl KafkaListener {
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.listener.local_addr().ok()
    }

    /// Serves until it is dropped.
    pub(crate) async fn serve(self, context: Context) {
        let (config, mut connections) = (Arc::new(self.config), Tasks::default());
        let shared = Shared::default();
        loop {
            match self.listener.accept().await {
                Ok((stream, address)) => {
                    if let Some(admitted) = context.handle.admit_connection(Protocol::Kafka) {
                        let workers = context.workers.clone();
                        let (context, config) = (context.clone(), Arc::clone(&config));
                        let shared = shared.clone();
                        connections.spawn(workers.serve(stream, move |stream| async move {
                            let _admitted = admitted;
                            let origin = Origin::new(Listener::Kafka, Some(address));
                            let served =
                                origin.scope(connection::serve(&context, config, shared, stream));
                            if let Err(error) = served.await {
                                error.log(address);
                            }
                        }));
                    } else if let Some(times) = TURNED_AWAY.note(&"too many") {
                        tracing::warn!(%address, times, "too many connections of Kafka clients: raise kafka.connections_max or node.memory_bytes");
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "could not take a connection of a Kafka client");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}
