//! Greetings: identify the other end of a new connection between nodes, and decide whether to
//! accept it.
//!
//! Invariants:
//!
//! - A peer is identified by its certificate; a node of another cluster or ring, or with this
//!   node's own id, is rejected.
//! - So is a node that does not allow the data format that the other one uses. Both log why.
//! - The dialler sends [`Hello`] first. The other end answers with its own only after accepting the
//!   dialler: a dial succeeds only then, and a rejected node dials less and less often.
//! - Of two processes with the same node id, a node is connected to only one, chosen by
//!   [`Process`]. The other one is told the address of the first.

use std::net::SocketAddr;
use std::time::Duration;

use starling_client::transport::tls::{NODE_NAME, node_name};
use starling_client::transport::{
    self, DialError, FrameError, FrameKind, FrameReader, Outbox, PeerIdentity, is_other_protocol,
    negotiated_protocol,
};
use starling_clock::NodeId;
use starling_wire::codec::{self, Text};
use starling_wire::{ALPN_PEER, PROTOCOL_VERSION};

use super::Driver;
use super::formats;
use super::link::{LargeQueue, Link};
use super::peer::{read_exchange, write_exchange};
use crate::error::NodeError;
use crate::io::CloseCode;
use starling_core::format::{NodeFormats, OLDEST};
use starling_core::peer::Hello;
use starling_core::peer::HelloError;
use starling_core::process::Process;

/// Timeout of a dial: QUIC alone would retry for its idle timeout.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of the greeting.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// A process that does not answer for this long is replaced by another one with the same id. One
/// that was killed and restarted at the same address is detected at once, by a stateless reset.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The greeting of release 0.1: cluster, epoch and its digest.
type FirstHello = (Text, u64, u64);

/// Why a connection between nodes ended. Logged once, where it ends.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    #[error("no connection in time")]
    Timeout,
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
    #[error("the node turned this one away: {0}")]
    Refused(String),
    #[error(transparent)]
    Tls(#[from] transport::TlsError),
    #[error("a client's certificate where a node's is needed")]
    NotANode,
    #[error("node {0} answers where another was expected")]
    OtherNode(NodeId),
    #[error(
        "the node shows this node's own id: two nodes have one id, or a member's address is this node's"
    )]
    OwnId,
    #[error("two processes run under the id of node {peer}: the one at {address} stays")]
    OtherProcess { peer: NodeId, address: SocketAddr },
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("frame of kind {0:?} where it does not belong")]
    UnexpectedKind(FrameKind),
    #[error(transparent)]
    Decode(#[from] codec::DecodeError),
    #[error("a large frame did not arrive in time")]
    LargeFrameTimeout,
    #[error(
        "a node of release 0.1 (data format 1) cannot be in a cluster with a later one: see docs/upgrade.md"
    )]
    FirstRelease,
    #[error(
        "the node's release is too new for this one, which speaks protocols 1 to {PROTOCOL_VERSION}: upgrade this node"
    )]
    OtherProtocol,
    #[error("this node cannot raise its data directory to the format that the cluster uses")]
    FormatNotKept,
    #[error("the cluster has a hashed placement, which this node adopts")]
    HashedPlacement,
}

impl PeerError {
    /// The code sent to the other end.
    pub(super) fn close_code(&self) -> CloseCode {
        match self {
            Self::Timeout
            | Self::Dial(_)
            | Self::Connection(_)
            | Self::Refused(_)
            | Self::FormatNotKept
            | Self::HashedPlacement
            | Self::Frame(FrameError::Read(_)) => CloseCode::Done,
            Self::Tls(_) | Self::NotANode | Self::OtherNode(_) | Self::OwnId => {
                CloseCode::WrongIdentity
            }
            Self::OtherProcess { .. } => CloseCode::OtherProcess,
            Self::Hello(HelloError::OtherCluster(_)) => CloseCode::OtherCluster,
            Self::Hello(HelloError::OtherRing(_)) => CloseCode::OtherRing,
            // Older releases log the reason of this code.
            Self::Hello(HelloError::OldFormat { .. })
            | Self::FirstRelease
            | Self::OtherProtocol
            | Self::Frame(_)
            | Self::UnexpectedKind(_)
            | Self::Decode(_)
            | Self::LargeFrameTimeout => CloseCode::Protocol,
        }
    }

    /// Closes a connection with this error as the reason.
    pub(super) fn close(&self, connection: &quinn::Connection) {
        let code = self.close_code();
        match self {
            // The address must come last: `heed` looks for it there.
            Self::OtherProcess { address, .. } => {
                code.close_with(connection, &format!("{} {address}", code.reason()));
            }
            Self::Hello(HelloError::OldFormat { .. }) | Self::FirstRelease => {
                code.close_with(connection, &self.to_string());
            }
            _ => code.close(connection),
        }
    }
}

/// An accepted peer, and the stream shared by both ends.
pub(super) struct Greeted {
    pub(super) peer: NodeId,
    pub(super) link: Link,
    pub(super) reader: FrameReader,
}

/// Dials a node and exchanges greetings.
pub(super) async fn dial(
    driver: &Driver,
    expected: Option<NodeId>,
    address: &str,
) -> Result<Greeted, PeerError> {
    let dialled = tokio::time::timeout(DIAL_TIMEOUT, connect(driver, expected, address)).await;
    let (connection, peer) = dialled.unwrap_or(Err(PeerError::Timeout))?;
    let greeted = tokio::time::timeout(HELLO_TIMEOUT, greet(driver, &connection, peer)).await;
    if let Some(digest) = driver.adoptable_digest().filter(|_| has_other_ring(&connection)) {
        let offered = offer_hashed_placement(driver, peer, address, digest);
        let answer = tokio::time::timeout(DIAL_TIMEOUT + HELLO_TIMEOUT, offered).await;
        // Only a second refusal shows that the members differ.
        answer.unwrap_or(Err(PeerError::Timeout))?;
    }
    greeted.unwrap_or(Err(PeerError::Timeout)).map_err(|error| {
        let refused = heed(driver, peer, &connection).map(PeerError::Refused);
        error.close(&connection);
        refused.unwrap_or(error)
    })
}

/// Whether the other end has closed the connection because it has another ring.
fn has_other_ring(connection: &quinn::Connection) -> bool {
    let code = CloseCode::OtherRing.number();
    matches!(connection.close_reason(), Some(quinn::ConnectionError::ApplicationClosed(it)) if it.error_code == code)
}

/// Greets a peer that has refused this node's even placement once more, with the `digest` of the hashed
/// one. A refusal does not say which ring the peer has. Returns `Ok` if the peer refuses this one too.
async fn offer_hashed_placement(
    driver: &Driver,
    peer: NodeId,
    address: &str,
    digest: u64,
) -> Result<(), PeerError> {
    let (connection, _) = connect(driver, Some(peer), address).await?;
    let (send, receive) = connection.open_bi().await?;
    let hello = Hello { epoch_digest: digest, ..driver.hello() };
    let _outbox = send_hello(driver, &connection, send, &hello);
    let heard = hear_hello(driver, &connection, &mut FrameReader::shared(receive)).await;
    if has_other_ring(&connection) {
        return Ok(());
    }
    CloseCode::Done.close(&connection);
    heard.and(Err(PeerError::HashedPlacement))
}

async fn connect(
    driver: &Driver,
    expected: Option<NodeId>,
    address: &str,
) -> Result<(quinn::Connection, NodeId), PeerError> {
    let config = driver.config();
    let name = expected.map_or_else(|| NODE_NAME.to_owned(), node_name);
    let peer_config = config.peer_config.borrow().clone();
    let (endpoint, resolver) = (&config.endpoint, &config.resolver);
    let dialled = transport::dial(endpoint, &peer_config, resolver, address, &name).await;
    let connection = dialled.map_err(|error| match error {
        DialError::Connection(error) if is_other_protocol(&error) => PeerError::OtherProtocol,
        error => error.into(),
    })?;
    let checked = identify(driver, &connection).and_then(|peer| match expected {
        Some(expected) if expected != peer => Err(PeerError::OtherNode(peer)),
        _ => Ok(peer),
    });
    let peer = checked.inspect_err(|error| error.close(&connection))?;
    Ok((connection, peer))
}

fn identify(driver: &Driver, connection: &quinn::Connection) -> Result<NodeId, PeerError> {
    match PeerIdentity::of_connection(connection)? {
        PeerIdentity::Client(_) => Err(PeerError::NotANode),
        PeerIdentity::Node(peer) if peer == driver.config().node => Err(PeerError::OwnId),
        PeerIdentity::Node(peer) => Ok(peer),
    }
}

async fn greet(
    driver: &Driver,
    connection: &quinn::Connection,
    peer: NodeId,
) -> Result<Greeted, PeerError> {
    let (send, receive) = connection.open_bi().await?;
    let outbox = say_hello(driver, connection, send);
    let mut reader = FrameReader::shared(receive);
    let (process, formats) = hear_hello(driver, connection, &mut reader).await?;
    admit(driver, peer, &process, formats, None).await?;
    let (connection, large) = (connection.clone(), LargeQueue::default());
    Ok(Greeted { peer, link: Link { process, formats, connection, outbox, large }, reader })
}

/// Waits for the greeting of a node that dialled, and answers it.
pub(super) async fn accept(
    driver: &Driver,
    connection: &quinn::Connection,
) -> Result<Greeted, PeerError> {
    let greeted = async {
        let peer = identify(driver, connection)?;
        let (send, receive) = connection.accept_bi().await?;
        let mut reader = FrameReader::shared(receive);
        let (process, formats) = hear_hello(driver, connection, &mut reader).await?;
        admit(driver, peer, &process, formats, Some(connection.remote_address())).await?;
        let outbox = say_hello(driver, connection, send);
        let (connection, large) = (connection.clone(), LargeQueue::default());
        Ok(Greeted { peer, link: Link { process, formats, connection, outbox, large }, reader })
    };
    tokio::time::timeout(HELLO_TIMEOUT, greeted).await.unwrap_or(Err(PeerError::Timeout))
}

fn say_hello(driver: &Driver, connection: &quinn::Connection, send: quinn::SendStream) -> Outbox {
    send_hello(driver, connection, send, &driver.hello())
}

fn send_hello(
    driver: &Driver,
    connection: &quinn::Connection,
    send: quinn::SendStream,
    hello: &Hello,
) -> Outbox {
    let outbox = Outbox::spawn(connection.clone(), send, driver.config().peer_queue_bytes);
    let formats = driver.core().formats();
    // A lost connection is noticed by its reader.
    let _ = outbox.try_push(FrameKind::Hello, 0, 0, |body| {
        codec::encode(hello, body);
        if tells_formats(connection) {
            codec::encode(&formats, body);
        }
    });
    outbox
}

/// Whether greetings have the formats, as in all versions of the protocol but the first.
fn tells_formats(connection: &quinn::Connection) -> bool {
    negotiated_protocol(connection).as_deref() != Some(ALPN_PEER)
}

fn decode_hello(
    connection: &quinn::Connection,
    body: &[u8],
) -> Result<(Hello, NodeFormats), PeerError> {
    if tells_formats(connection) {
        return Ok(codec::decode(body)?);
    }
    match codec::decode(body) {
        Ok(hello) => Ok((hello, NodeFormats::at(OLDEST))),
        // That release gave its protocol the same name.
        Err(_) if codec::decode::<FirstHello>(body).is_ok() => Err(PeerError::FirstRelease),
        Err(error) => Err(error.into()),
    }
}

async fn hear_hello(
    driver: &Driver,
    connection: &quinn::Connection,
    reader: &mut FrameReader,
) -> Result<(Process, NodeFormats), PeerError> {
    loop {
        if let Some(frame) = reader.next_frame()? {
            if frame.kind != FrameKind::Hello {
                return Err(PeerError::UnexpectedKind(frame.kind));
            }
            let (hello, formats) = decode_hello(connection, frame.body)?;
            let own = driver.hello();
            if own.cluster == hello.cluster && Some(hello.epoch_digest) == driver.adoptable_digest()
            {
                driver.end(NodeError::HashedPlacement);
                return Err(PeerError::HashedPlacement);
            }
            own.check(&hello)?;
            return Ok((hello.process(driver.mono()), formats));
        }
        if !reader.read().await? {
            return Err(FrameError::Truncated.into());
        }
    }
}

/// Accepts a process, unless another one with the same node id takes precedence and is alive, or the
/// formats do not go together. `source` is where it has dialled from.
async fn admit(
    driver: &Driver,
    peer: NodeId,
    process: &Process,
    theirs: NodeFormats,
    source: Option<SocketAddr>,
) -> Result<(), PeerError> {
    let check = || {
        let own = driver.core().formats();
        HelloError::check_formats([(driver.config().node, own), (peer, theirs)]).map(|()| own)
    };
    let (own, used) = (check()?, theirs.cluster);
    // A new disk must have the format before it is sent anything in it.
    let raised = NodeFormats { directory: used, cluster: used, ..own };
    if own.directory < used && !formats::keep(driver, raised).await {
        return Err(PeerError::FormatNotKept);
    }
    while let Some(connections) = driver.connections_to_rival(peer, process) {
        let asked = &connections[0];
        // A process whose socket another one has is dead. Asking it would take long: the connection has
        // backed off, and its window is full.
        if source != Some(asked.remote_address()) && answers(driver, asked).await {
            return Err(PeerError::OtherProcess { peer, address: asked.remote_address() });
        }
        for connection in &connections {
            CloseCode::Replaced.close(connection);
        }
    }
    // The format may have risen meanwhile.
    check()?;
    Ok(())
}

/// Whether the process at the other end is alive.
async fn answers(driver: &Driver, connection: &quinn::Connection) -> bool {
    let asked = async {
        let (send, receive) = connection.open_bi().await?;
        write_hello(driver, send).await?;
        read_exchange(receive).await
    };
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, asked).await;
    matches!(answer, Ok(Ok((FrameKind::Hello, _))))
}

/// Sends hello on a separate stream: to ask whether a peer is alive, or to answer that.
pub(super) async fn write_hello(
    driver: &Driver,
    mut send: quinn::SendStream,
) -> Result<(), PeerError> {
    let mut hello = Vec::new();
    codec::encode(&driver.hello(), &mut hello);
    write_exchange(&mut send, FrameKind::Hello, &hello).await
}

/// The reason given by a peer that closed the connection because it rejects this node. Some reasons
/// end the process.
pub(super) fn heed(
    driver: &Driver,
    peer: NodeId,
    connection: &quinn::Connection,
) -> Option<String> {
    let Some(quinn::ConnectionError::ApplicationClosed(close)) = connection.close_reason() else {
        return None;
    };
    let reason = String::from_utf8_lossy(&close.reason).into_owned();
    if close.error_code == CloseCode::OtherRing.number() {
        driver.meet_other_ring(peer);
    } else if close.error_code == CloseCode::OtherProcess.number() {
        let address = reason.rsplit(' ').next().and_then(|address| address.parse().ok());
        driver.end(NodeError::OtherProcess { peer, address });
    } else if ![CloseCode::OtherCluster, CloseCode::WrongIdentity, CloseCode::Protocol]
        .iter()
        .any(|code| close.error_code == code.number())
    {
        return None;
    }
    Some(reason)
}
