//! The client protocol over QUIC (`client/PROTOCOL.md`): small requests share a stream, large ones
//! and subscriptions have their own.
//!
//! Invariants:
//!
//! - A malformed request gets an error with its id. A malformed frame ends the connection.
//! - Nothing is read from a client that has too many unanswered requests or does not read its
//!   answers, or while storage is behind. Large requests also wait while the replicas of other
//!   large writes are behind.
//! - A request that is too large is refused before its body is read. A large request that arrives
//!   slowly is refused if other requests are waiting for its memory.

mod link;
mod subscription;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use starling_client::transport::{
    FrameError, FrameKind, FrameReader, LargeFrameBudget, LargeFrameHead, Outbox, PeerIdentity,
    SHARED_FRAME_SIZE_MAX,
};
use starling_wire::codec;
use starling_wire::{ATTRIBUTES_SIZE_MAX, ErrorCode, Header, Request, RequestId, WireError};

use super::Context;
use super::relay::{Relay, quota};
use super::window::{Window, waits_for_jobs};
use crate::access::Principal;
use crate::audit::{self, Listener, Origin};
use crate::handle::{Protocol, Session, Submission};
use crate::io::CloseCode;
use crate::io::repeats::Repeats;
use crate::io::tasks::Tasks;
use link::Link;

/// How long a client may take to send the head of a large request, or the request of a
/// subscription.
const FRAME_TIMEOUT: Duration = Duration::from_mins(1);

/// After the last answer is sent, how long a client may take to read it and disconnect.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

static TURNED_AWAY: Repeats = Repeats::new();

/// Why a client's connection ended.
#[derive(Debug, thiserror::Error)]
enum ClientError {
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("frame of kind {0:?} where it does not belong")]
    UnexpectedKind(FrameKind),
    #[error("a large frame did not arrive in time")]
    FrameTimeout,
}

impl ClientError {
    fn close_code(&self) -> CloseCode {
        match self {
            Self::Connection(_) | Self::Frame(FrameError::Read(_)) => CloseCode::Done,
            Self::Frame(_) | Self::UnexpectedKind(_) | Self::FrameTimeout => CloseCode::Protocol,
        }
    }
}

/// Serves the connections that the node's endpoint has accepted from clients.
pub(crate) struct QuicListener {
    context: Context,
    /// The most bytes of answers that may be queued for one client.
    queue_bytes: usize,
    /// The open connections, by their ids.
    links: Mutex<BTreeMap<usize, Arc<Link>>>,
}

impl QuicListener {
    pub(crate) fn new(context: Context, queue_bytes: usize) -> Self {
        Self { context, queue_bytes, links: Mutex::default() }
    }

    fn links(&self) -> MutexGuard<'_, BTreeMap<usize, Arc<Link>>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves a connection until it ends, provided that its certificate names a node or a client.
    pub(crate) async fn serve(self: Arc<Self>, connection: quinn::Connection) {
        let workers = self.context.workers.clone();
        workers.run(move || async move { self.serve_here(connection).await }).await;
    }

    async fn serve_here(&self, connection: quinn::Connection) {
        let address = connection.remote_address();
        let origin = Origin::new(Listener::Quic, Some(address));
        let id = connection.stable_id();
        let who = match PeerIdentity::of_connection(&connection) {
            Ok(PeerIdentity::Node(node)) => Principal::Peer(node),
            Ok(PeerIdentity::Client(name)) => Principal::Named(name),
            Err(error) => {
                audit::certificate_failed(origin, &error.to_string());
                if let Some(times) = TURNED_AWAY.note(&error.to_string()) {
                    tracing::warn!(%address, %error, times, "turned a client away");
                }
                return CloseCode::WrongIdentity.close_with(&connection, &error.to_string());
            }
        };
        let Some(_admitted) = self.context.handle.admit_connection(Protocol::Starling) else {
            return CloseCode::TooManyConnections.close(&connection);
        };
        tracing::debug!(%address, connection = id, "client connected");
        let mut tasks = Tasks::default();
        let ended = origin.scope(self.serve_streams(who, &connection, &mut tasks)).await;
        self.links().remove(&id);
        match ended {
            Ok(()) => CloseCode::Done.close(&connection),
            Err(error) => {
                tracing::debug!(%address, connection = id, %error, "client's connection ended");
                error.close_code().close_with(&connection, &error.to_string());
            }
        }
    }

    async fn serve_streams(
        &self,
        who: Principal,
        connection: &quinn::Connection,
        tasks: &mut Tasks,
    ) -> Result<(), ClientError> {
        let context = &self.context;
        let (send, receive) = connection.accept_bi().await?;
        let outbox = Outbox::spawn(connection.clone(), send, self.queue_bytes);
        let window = Window::new(context.handle.limits().payload_size_max);
        let link = Arc::new(Link::new(
            connection.clone(),
            outbox,
            window,
            Arc::clone(context.handle.memory()),
        ));
        self.links().insert(connection.stable_id(), Arc::clone(&link));
        let client = Client { context, session: context.handle.session(who), link };
        tokio::select! {
            biased;
            ended = client.requests(FrameReader::shared(receive)) => ended?,
            ended = client.large_requests(connection) => ended?,
            ended = client.subscriptions(connection, tasks) => ended?,
        }
        // The link accepts no more answers. Give those already queued time to reach the client.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, connection.closed()).await;
        Ok(())
    }

    /// Finishes all streams of answers, and waits until the clients have read them and
    /// disconnected.
    pub(crate) async fn flush(&self) {
        let connections: Vec<_> = self.links().values().map(|link| link.finish()).collect();
        for connection in connections {
            connection.closed().await;
        }
    }
}

/// A client whose stream of requests is open.
struct Client<'a> {
    context: &'a Context,
    session: Session,
    link: Arc<Link>,
}

impl Client<'_> {
    async fn requests(&self, mut reader: FrameReader) -> Result<(), ClientError> {
        while let Some(room) = self.link.room(&self.context.handle).await {
            let mut requests = Vec::new();
            // Requests for which there is no room stay in the reader.
            let ended = loop {
                if requests.len() == room {
                    break Ok(false);
                }
                match reader.next_frame() {
                    Ok(None) => break Ok(true),
                    Ok(Some(frame)) if frame.kind == FrameKind::Request => {
                        requests.push((frame.id, decode(frame.body)));
                    }
                    Ok(Some(frame)) => break Err(ClientError::UnexpectedKind(frame.kind)),
                    Err(error) => break Err(error.into()),
                }
            };
            self.hand_over(requests);
            if ended? && !reader.read().await? {
                // There are no more requests. The client disconnects once it has its answers.
                std::future::pending::<()>().await;
            }
        }
        Ok(())
    }

    async fn large_requests(&self, connection: &quinn::Connection) -> Result<(), ClientError> {
        let late = |_| ClientError::FrameTimeout;
        let handle = &self.context.handle;
        while self.link.room(handle).await.is_some() {
            let mut stream = connection.accept_uni().await?;
            let head = LargeFrameHead::read(&mut stream);
            let head = tokio::time::timeout(FRAME_TIMEOUT, head).await.map_err(late)??;
            if head.kind != FrameKind::Request {
                return Err(ClientError::UnexpectedKind(head.kind));
            }
            if let Some(refusal) = self.large_request(connection, head, &mut stream).await? {
                // The stream may already have ended, so ignore the error.
                let _ = stream.stop(CloseCode::Done.number());
                self.link.window.begin(1);
                self.session.refuse(self.link.reply(head.id), refusal);
            }
        }
        Ok(())
    }

    /// Reads the body of a large request and submits it, or returns why the request is refused.
    async fn large_request(
        &self,
        connection: &quinn::Connection,
        head: LargeFrameHead,
        stream: &mut quinn::RecvStream,
    ) -> Result<Option<WireError>, ClientError> {
        let Context { handle, budgets, .. } = self.context;
        let limit = handle.limits().payload_size_max;
        if head.size > limit + ATTRIBUTES_SIZE_MAX + SHARED_FRAME_SIZE_MAX {
            return Ok(Some(too_large(head.size, limit)));
        }
        handle.room_for_writes().await;
        // Reserve the memory before reading the body, so that the wait for memory does not count
        // against the client as slowness.
        let _share = budgets.requests.take(head.size).await;
        handle.memory().admit(head.size).await;
        let granted = LargeFrameBudget::new(head.size);
        let body =
            tokio::time::timeout(head.body_timeout(), head.read_body(stream, &granted, || ()));
        let large = tokio::select! {
            biased;
            large = body => large.map_err(|_| ClientError::FrameTimeout)??,
            () = budgets.requests.shortage.evicts(|| connection.stats().udp_rx.bytes) => {
                let text = "the request arrives too slowly, and others need its memory";
                return Ok(Some(WireError::new(ErrorCode::Overloaded, text)));
            }
        };
        let frame = large.frame();
        self.hand_over(vec![(frame.id, decode(frame.body))]);
        Ok(None)
    }

    fn hand_over(&self, decoded: Vec<(u64, Decoded)>) {
        let waits = |it: &Decoded| it.as_ref().is_ok_and(|(_, request)| waits_for_jobs(request));
        self.link.window.begin(decoded.iter().filter(|(_, it)| !waits(it)).count());
        let submissions = decoded.into_iter().filter_map(|(id, decoded)| {
            let reply =
                if waits(&decoded) { self.link.reply_after_wait(id) } else { self.link.reply(id) };
            match decoded {
                Ok((header, request)) => {
                    let header = with_usable_limit(header, &request, self.link.protocol);
                    Some(Submission { header, request, reply })
                }
                Err(error) => {
                    self.session.refuse(reply, error);
                    None
                }
            }
        });
        self.session.submit(submissions);
    }

    async fn subscriptions(
        &self,
        connection: &quinn::Connection,
        tasks: &mut Tasks,
    ) -> Result<(), ClientError> {
        let is_first_protocol = self.link.protocol == 1;
        let quota = quota(&self.context.handle.limits().memory);
        loop {
            let (send, receive) = connection.accept_bi().await?;
            let relay = Relay::new(self.context, quota.clone(), self.session.who().clone(), send);
            let relay = if is_first_protocol { relay.of_first_protocol() } else { relay };
            tasks.spawn(subscription::serve(relay, connection.clone(), receive));
        }
    }
}

/// A decoded request, or the error for a malformed one.
type Decoded = Result<(Header, Request), WireError>;

/// Removes a limit that the client could never meet. Before protocol 4, clients gave every attempt
/// at a long change, such as an erasure, the same second.
fn with_usable_limit(header: Header, request: &Request, protocol: u16) -> Header {
    let is_of_keys =
        matches!(request, Request::Write { .. } | Request::Append { .. } | Request::Update { .. });
    if protocol < 4 && !is_of_keys { Header { until: 0, ..header } } else { header }
}

/// The layout of the first request of a client of release 0.1, whose protocol had the same name: a
/// header without `until`, then the number of a request that has no fields.
type FirstRequest = (RequestId, u8, u32, u64, u64, u8);
/// The numbers of `Topology`, `Status` and `KeyspaceList` in release 0.1.
const FIRST_REQUESTS: [u8; 3] = [4, 5, 7];

fn decode(body: &[u8]) -> Decoded {
    codec::decode(body).map_err(|error| {
        let text = match codec::decode::<FirstRequest>(body) {
            Ok((.., request)) if FIRST_REQUESTS.contains(&request) => format!(
                "this client is of release 0.1, which is too old for this node (release {}): upgrade the client",
                env!("CARGO_PKG_VERSION")
            ),
            _ => error.to_string(),
        };
        WireError::new(ErrorCode::Malformed, text)
    })
}

fn too_large(size: usize, limit: usize) -> WireError {
    let text = format!(
        "the request has {size} bytes, this node takes payloads of {limit}: split it, or raise limits.payload_size_max"
    );
    WireError::new(ErrorCode::PayloadTooLarge, text)
}
