//! Connections between nodes: dialling, the stream shared by both ends, gossip datagrams,
//! push-pulls.
//!
//! The core decides whom to dial and when.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_client::transport::{
    FrameError, FrameKind, FrameReader, LargeFrame, LargeFrameHead, Outbox, encode_frame,
};
use starling_clock::NodeId;
use starling_gossip::limits::PUSH_PULL_SIZE_MAX;
use starling_wire::codec;
use tokio::sync::Semaphore;

use super::Driver;
use super::certificates::while_trusted;
use super::greeting::{self, Greeted, PeerError, heed, write_hello};
use super::link::{LargeQueue, Link};
use crate::io::CloseCode;
use crate::io::repeats::Repeats;
use crate::io::tasks::Tasks;
use starling_core::peer::PeerMessage;
use starling_core::types::Input;

/// Timeout of a push-pull.
const PUSH_PULL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of exchanges that a peer may have in progress on a connection, each of which may
/// hold a state in memory. Further ones wait.
const EXCHANGES_MAX: usize = 4;
/// Timeout of a large frame's header, which is in its first packet.
const LARGE_HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Largest push-pull frame: the state and its header.
const PUSH_PULL_FRAME_SIZE_MAX: usize = PUSH_PULL_SIZE_MAX + 64;

static DIAL_REFUSED: Repeats = Repeats::new();
static TURNED_AWAY: Repeats = Repeats::new();

/// Dials a node, and serves the connection until it ends.
pub(super) async fn dial(driver: Driver, expected: Option<NodeId>, address: String) {
    let credentials = driver.config().credentials.subscribe();
    let dialled = greeting::dial(&driver, expected, &address).await;
    driver.dial_ended(&address);
    match dialled {
        Ok(greeted) => {
            let connection = greeted.link.connection.clone();
            let served = serve(driver, greeted, Some(address));
            while_trusted(&connection, credentials, served).await;
        }
        Err(error) => {
            match error.close_code() {
                CloseCode::Done if !matches!(error, PeerError::Refused(_)) => {
                    tracing::debug!(%address, %error, "dial failed");
                }
                _ => {
                    if let Some(times) = DIAL_REFUSED.note(&(&address, error.to_string())) {
                        tracing::warn!(%address, %error, times, "cannot connect to a node");
                    }
                }
            }
            driver.feed(Input::DialFailed { address });
        }
    }
}

/// Serves a connection dialled by another node until it ends.
pub(crate) async fn accept(driver: Driver, connection: quinn::Connection) {
    match greeting::accept(&driver, &connection).await {
        Ok(greeted) => {
            driver.peer_talks();
            serve(driver, greeted, None).await;
        }
        Err(error) => {
            let address = connection.remote_address();
            if let Some(times) = TURNED_AWAY.note(&error.to_string()) {
                tracing::warn!(%address, %error, times, "turned a node away");
            }
            error.close(&connection);
        }
    }
}

/// Reads a peer's connection until it is lost.
async fn serve(driver: Driver, greeted: Greeted, dialled: Option<String>) {
    let Greeted { peer, link, reader } = greeted;
    let Link { connection, outbox, large, .. } = link.clone();
    let address = connection.remote_address();
    tracing::info!(%peer, %address, dialled = dialled.is_some(), "connected to node");
    driver.add_peer(peer, dialled, link);
    let mut tasks = Tasks::default();
    tasks.spawn(send_large(driver.clone(), peer, large.clone(), outbox));
    tasks.spawn(datagrams(driver.clone(), peer, connection.clone()));
    let ended = tokio::select! {
        biased;
        ended = messages(&driver, peer, reader) => ended,
        ended = large_messages(&driver, peer, &connection) => ended,
        ended = exchanges(&driver, peer, &connection, &mut tasks) => ended,
    };
    // Before closing the connection here, which would overwrite the peer's reason.
    heed(&driver, peer, &connection);
    let is_ended_by_peer = ended.is_ok()
        || matches!(connection.close_reason(), Some(quinn::ConnectionError::ApplicationClosed(_)));
    let sent_bytes = connection.stats().udp_tx.bytes;
    match ended {
        Ok(()) => {
            tracing::info!(%peer, sent_bytes, "connection to node was closed");
            CloseCode::Done.close(&connection);
        }
        Err(error) => {
            let code = error.close_code();
            if code == CloseCode::Done {
                tracing::info!(%peer, %error, sent_bytes, "connection to node was lost");
            } else {
                tracing::warn!(%peer, %error, "connection to node was closed: it does not follow the protocol");
            }
            code.close(&connection);
        }
    }
    if is_ended_by_peer {
        driver.remove_peer(peer, &connection);
    } else {
        driver.lose_peer(peer, &connection);
    }
    let unsent = std::iter::from_fn(|| large.pop());
    driver.feed_all(unsent.map(|message| Input::Unsent { to: peer, message }));
}

/// Sends large messages one by one, as fast as the peer reads them.
async fn send_large(driver: Driver, peer: NodeId, queue: LargeQueue, outbox: Outbox) {
    // Take a message only when there is room, so that an outdated one can still be skipped.
    while outbox.room(usize::MAX).await.is_ok() {
        let message = queue.next().await;
        if driver.core().is_wanted(peer, &message) {
            let encode = |out: &mut Vec<u8>| codec::encode(&message, out);
            // A lost connection is noticed by its reader.
            let _ = outbox.push(FrameKind::Peer, 0, message.size(), encode).await;
        }
    }
}

async fn messages(driver: &Driver, peer: NodeId, mut reader: FrameReader) -> Result<(), PeerError> {
    // The reader may already hold messages from the same packet as the greeting.
    loop {
        let mut inputs = Vec::new();
        let ended = loop {
            match reader.next_frame() {
                Ok(None) => break Ok(()),
                Ok(Some(frame)) => match message(peer, frame.kind, codec::decode(frame.body)) {
                    Ok(input) => inputs.push(input),
                    Err(error) => break Err(error),
                },
                Err(error) => break Err(error.into()),
            }
        };
        // Messages before a bad frame count.
        driver.feed_all(inputs);
        ended?;
        driver.storage_room().await;
        if !reader.read().await? {
            return Ok(());
        }
    }
}

fn message(
    from: NodeId,
    kind: FrameKind,
    decoded: Result<PeerMessage, codec::DecodeError>,
) -> Result<Input, PeerError> {
    if kind != FrameKind::Peer {
        return Err(PeerError::UnexpectedKind(kind));
    }
    Ok(Input::Peer { from, message: decoded? })
}

async fn large_messages(
    driver: &Driver,
    peer: NodeId,
    connection: &quinn::Connection,
) -> Result<(), PeerError> {
    loop {
        driver.storage_room().await;
        let mut stream = connection.accept_uni().await?;
        let large = read_large(driver, &mut stream).await?;
        driver.feed(message(peer, large.frame().kind, codec::decode_shared(large.body()))?);
    }
}

async fn read_large(
    driver: &Driver,
    stream: &mut quinn::RecvStream,
) -> Result<LargeFrame, PeerError> {
    let late = |_| PeerError::LargeFrameTimeout;
    let head = LargeFrameHead::read(stream);
    let head = tokio::time::timeout(LARGE_HEAD_TIMEOUT, head).await.map_err(late)??;
    let body = head.read_body(stream, &driver.config().peer_budget, || ());
    Ok(tokio::time::timeout(head.body_timeout(), body).await.map_err(late)??)
}

async fn datagrams(driver: Driver, peer: NodeId, connection: quinn::Connection) {
    // An error means that the connection has ended, which its stream reports too.
    while let Ok(bytes) = connection.read_datagram().await {
        driver.peer_talks();
        // A stalled disk may fill the storage queue, and then no requests of peers are read. They
        // must see this node as frozen, or an erasure would wait for it.
        if driver.storage_has_room() || !driver.core().has_given_up_duties() {
            driver.feed(Input::Gossip { from: peer, bytes });
        }
    }
}

async fn exchanges(
    driver: &Driver,
    peer: NodeId,
    connection: &quinn::Connection,
    tasks: &mut Tasks,
) -> Result<(), PeerError> {
    let turns = Arc::new(Semaphore::new(EXCHANGES_MAX));
    loop {
        let turn = turns.clone().acquire_owned().await.expect("it is never closed");
        let (send, receive) = connection.accept_bi().await?;
        let driver = driver.clone();
        tasks.spawn(async move {
            let _turn = turn;
            let answered = answer_exchange(&driver, peer, send, receive);
            match tokio::time::timeout(PUSH_PULL_TIMEOUT, answered).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::debug!(%peer, %error, "an exchange failed"),
                Err(_) => tracing::debug!(%peer, "an exchange took too long"),
            }
        });
    }
}

async fn answer_exchange(
    driver: &Driver,
    from: NodeId,
    mut send: quinn::SendStream,
    receive: quinn::RecvStream,
) -> Result<(), PeerError> {
    let bytes = match read_exchange(receive).await? {
        (FrameKind::PushPull, bytes) => bytes,
        // The peer asks whether this process is alive. A stopping one gives way.
        (FrameKind::Hello, _) if driver.core().is_serving() => {
            return write_hello(driver, send).await;
        }
        (FrameKind::Hello, _) => return Ok(()),
        (kind, _) => return Err(PeerError::UnexpectedKind(kind)),
    };
    // Without an answer the core has rejected the state, and logged why.
    if let Some(state) = driver.answer_push_pull(from, bytes) {
        write_exchange(&mut send, FrameKind::PushPullAnswer, &state).await?;
    }
    Ok(())
}

/// Sends this node's state to a peer, and passes the answer to the core.
pub(super) async fn push_pull(
    driver: Driver,
    to: NodeId,
    connection: quinn::Connection,
    state: Bytes,
) {
    let exchange = async {
        let (mut send, receive) = connection.open_bi().await?;
        write_exchange(&mut send, FrameKind::PushPull, &state).await?;
        match read_exchange(receive).await? {
            (FrameKind::PushPullAnswer, bytes) => Ok(bytes),
            (kind, _) => Err(PeerError::UnexpectedKind(kind)),
        }
    };
    match tokio::time::timeout(PUSH_PULL_TIMEOUT, exchange).await {
        Ok(Ok(bytes)) => {
            driver.peer_talks();
            driver.feed(Input::PushPullAnswer { from: to, bytes });
        }
        Ok(Err(error)) => tracing::debug!(peer = %to, %error, "push-pull failed"),
        Err(_) => tracing::debug!(peer = %to, "push-pull took too long"),
    }
}

/// Writes one side of an exchange.
pub(super) async fn write_exchange(
    stream: &mut quinn::SendStream,
    kind: FrameKind,
    body: &[u8],
) -> Result<(), PeerError> {
    let mut bytes = Vec::new();
    encode_frame(kind, 0, &mut bytes, |frame| frame.extend_from_slice(body));
    // Either error means that the stream or the connection has ended.
    let lost = |_| PeerError::Frame(FrameError::Truncated);
    stream.write_chunk(bytes.into()).await.map_err(lost)?;
    stream.finish().map_err(|_| PeerError::Frame(FrameError::Truncated))
}

/// Reads one side of an exchange.
pub(super) async fn read_exchange(
    receive: quinn::RecvStream,
) -> Result<(FrameKind, Bytes), PeerError> {
    let mut reader = FrameReader::exchange(receive, PUSH_PULL_FRAME_SIZE_MAX);
    while reader.read().await? {
        if let Some(frame) = reader.next_frame()? {
            return Ok((frame.kind, Bytes::copy_from_slice(frame.body)));
        }
    }
    Err(FrameError::Truncated.into())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use starling_client::transport::tls::NODE_NAME;
    use starling_client::transport::{
        Credentials, TlsFiles, TransportOptions, bind, client_config, server_config,
    };
    use starling_gossip::limits::DATAGRAM_SIZE_MAX;
    use starling_wire::ALPN_PEER;

    use super::*;
    use crate::io::time::wall_s;
    use crate::tls;

    #[test]
    fn the_largest_datagram_of_gossip_fits_a_connection_from_the_start() {
        let dir = tempfile::tempdir().unwrap();
        tls::ensure_development(dir.path(), "test", NodeId(1), wall_s()).unwrap();
        let credentials = Credentials::from_files(&TlsFiles::of_node(dir.path())).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let options = TransportOptions::DEFAULT;
            let server = server_config(credentials.server_crypto(&[ALPN_PEER]).unwrap(), options);
            let address = SocketAddr::from(([127, 0, 0, 1], 0));
            let listening = bind(address, Some(server), None).unwrap();
            let dialling = bind(address, None, None).unwrap();
            let client = client_config(credentials.client_crypto(ALPN_PEER).unwrap(), options);
            let to = listening.local_addr().unwrap();
            let connecting = dialling.connect_with(client, to, NODE_NAME).unwrap();
            let accepting = async { listening.accept().await.unwrap().await.unwrap() };
            let (dialled, accepted) = tokio::join!(connecting, accepting);
            for connection in [dialled.unwrap(), accepted] {
                let fits = connection.max_datagram_size().unwrap();
                assert!(DATAGRAM_SIZE_MAX <= fits, "{fits} bytes fit");
            }
        });
    }
}
