//! Accepts connections and serves their requests.
//!
//! Invariants:
//!
//! - There are at most as many connections as the [`Bounds`] say, and [`SPARE_CONNECTIONS`] more for metrics
//!   and health checks. Those carry one request, and last at most [`SPARE_TIMEOUT`]. While the node is short of
//!   memory, new connections count as those too.
//! - A new connection never waits for silent ones: the oldest spare one makes way for it.
//! - A client that sends no request for [`IDLE_TIMEOUT`], or takes no byte of an answer for
//!   [`WRITE_TIMEOUT`], is disconnected.
//! - With TLS, the port also takes connections without it. Handlers decide what those may do.
//! - HTTP/2 comes only with TLS. Its connections end when nothing was sent for [`IDLE_TIMEOUT`].

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderValue, header};
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::Service;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::ServerConfig;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::task::{AbortHandle, JoinSet};
use tokio_io_timeout::TimeoutStream;
use tokio_rustls::TlsAcceptor;

use super::bounds::Bounds;
use super::tls::{HTTP2, without_http2};
use super::unread;
use crate::io::time::Clock;
use crate::io::workers::Workers;
use crate::listeners::tcp::{self, Presence};
use crate::memory::MemoryGauge;

/// Connections that are kept free for metrics and health checks.
const SPARE_CONNECTIONS: usize = 64;
/// How long one of those may last.
const SPARE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a new connection may take for its request before it has to make way for another.
const GRACE: Duration = Duration::from_millis(25);
/// How long the rest of a refused body is read before its connection is closed.
const LINGER: Duration = Duration::from_secs(5);
/// Bytes that the system takes beyond those in flight. By default, a client that does not read
/// takes up 4 MiB of the system's memory.
const UNSENT_BYTES_MAX: u32 = 128 << 10;
/// Longest time until the next request's head is complete.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// Longest pause of a client that reads an answer.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a silent connection lasts until the system asks whether the other end is still there.
const KEEP_ALIVE: Duration = Duration::from_mins(1);
/// Longest head of a request: a key takes up to 12 KiB, a cursor about 6 bytes per partition.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// How long a client may take for the handshake of TLS.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of that handshake. No method of HTTP begins with it.
const HANDSHAKE: u8 = 22;
/// Requests at a time on a connection of HTTP/2.
const STREAMS_MAX: u32 = 32;
/// How many of those may wait long for jobs.
const WAITS_MAX: usize = 16;
/// Bytes of bodies that such a connection may send ahead.
const WINDOW_BYTES: u32 = 512 << 10;
/// How long the requests that have just begun may take once it is to be closed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause after `accept` fails, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What handlers know of a request's connection.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    /// The client's address; `None` if the client has left at once.
    pub(super) address: Option<SocketAddr>,
    /// It comes over the loopback interface.
    pub(super) is_local: bool,
    /// It is one of those for metrics and health checks.
    pub(super) is_spare: bool,
    /// It has no TLS, although the settings ask for it.
    pub(super) lacks_tls: bool,
    pub(super) presence: Presence,
    /// A request needs a permit to wait long for jobs. Otherwise idle workers could take up all
    /// streams of HTTP/2, and the verdicts of the busy ones would wait.
    pub(super) waits: Arc<Semaphore>,
    closing: Arc<Notify>,
}

impl Connection {
    /// Ends it with all its requests, which frees their answers.
    pub(super) fn close(&self) {
        self.closing.notify_one();
    }
}

/// A connection as the listener sees it.
struct Open {
    task: AbortHandle,
    age: Clock,
    has_asked: Arc<AtomicBool>,
}

/// What a connection needs for TLS.
struct TlsOffer {
    server: Arc<ServerConfig>,
    /// HTTP/2 is offered only with one of these permits.
    http2_places: Arc<Semaphore>,
}

/// Serves until it is dropped. `tls` has the configuration for each connection, if there is TLS.
pub(super) async fn serve(
    listener: TcpListener,
    routes: Router,
    bounds: Bounds,
    memory: Arc<MemoryGauge>,
    workers: Workers,
    mut tls: impl FnMut() -> Option<Arc<ServerConfig>>,
) {
    let routes = TowerToHyperService::new(routes);
    let mut tasks = JoinSet::new();
    let http2_places = Arc::new(Semaphore::new(bounds.http2));
    // Oldest first.
    let (mut regular, mut spare) = (Vec::<Open>::new(), Vec::<Open>::new());
    loop {
        let accepted = listener.accept().await;
        while tasks.try_join_next().is_some() {}
        // With thousands of connections, this is too slow to do for each new one.
        let is_mostly_ended = 2 * tasks.len() < regular.len();
        if is_mostly_ended || bounds.connections <= regular.len() || accepted.is_err() {
            regular.retain(|open| !open.task.is_finished());
        }
        spare.retain(|open| !open.task.is_finished());
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::debug!(%error, "could not take an HTTP connection");
                // They may hold the last file descriptors.
                if !close_silent(&mut spare).await && !close_silent(&mut regular).await {
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
                continue;
            }
        };
        let is_spare = regular.len() >= bounds.connections
            || !memory.admits_connection(tasks.len().saturating_sub(spare.len()));
        if is_spare && SPARE_CONNECTIONS <= spare.len() && !close_silent(&mut spare).await {
            spare.remove(0).task.abort();
        }
        let has_asked = Arc::new(AtomicBool::new(false));
        let tls = tls().map(|server| TlsOffer { server, http2_places: Arc::clone(&http2_places) });
        let (routes, asked) = (routes.clone(), has_asked.clone());
        let serve = move |stream| converse(stream, tls, routes, is_spare, asked);
        // Metrics and health checks must not wait for a busy thread.
        let workers = if is_spare { Workers::default() } else { workers.clone() };
        let task = tasks.spawn(workers.serve(stream, serve));
        let open = if is_spare { &mut spare } else { &mut regular };
        open.push(Open { task, age: Clock::start(), has_asked });
    }
}

/// Closes the oldest connection that has not sent a request; `false` if there is none.
async fn close_silent(open: &mut Vec<Open>) -> bool {
    while let Some(at) = open.iter().position(|open| !open.has_asked.load(Ordering::Relaxed)) {
        let age = Duration::from_micros(open[at].age.mono().0);
        tokio::time::sleep(GRACE.saturating_sub(age)).await;
        if !open[at].has_asked.load(Ordering::Relaxed) {
            open.remove(at).task.abort();
            // Its task closes the socket.
            tokio::task::yield_now().await;
            return true;
        }
    }
    false
}

async fn converse(
    stream: TcpStream,
    tls: Option<TlsOffer>,
    routes: TowerToHyperService<Router>,
    is_spare: bool,
    has_asked: Arc<AtomicBool>,
) {
    // A socket of IPv6 sees 127.0.0.1 as ::ffff:127.0.0.1.
    let is_local = stream.local_addr().is_ok_and(|it| it.ip().to_canonical().is_loopback());
    let address = stream.peer_addr().ok();
    let keep_alive = TcpKeepalive::new().with_time(KEEP_ALIVE);
    // Without these it is only slower, takes more memory, or stays open for longer.
    let _ = stream.set_nodelay(true);
    #[cfg(target_os = "linux")]
    let _ = SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keep_alive);
    let closing = Arc::new(Notify::new());
    let served = async {
        let mut first = [0];
        if tls.is_some() {
            tokio::time::timeout(IDLE_TIMEOUT, stream.peek(&mut first)).await??;
        }
        let lacks_tls = tls.is_some() && first != [HANDSHAKE];
        let stream = tcp::Connection::new(stream);
        let (presence, closing) = (stream.presence(), Arc::clone(&closing));
        let waits = Arc::new(Semaphore::new(WAITS_MAX));
        let connection =
            Connection { address, is_local, is_spare, lacks_tls, presence, waits, closing };
        let requests = Requests { routes, connection, has_asked };
        let mut stream = TimeoutStream::new(stream);
        stream.set_write_timeout(Some(WRITE_TIMEOUT));
        let stream = Box::pin(stream);
        let Some(tls) = tls.filter(|_| !lacks_tls) else {
            return serve_http1(stream, requests).await;
        };
        // Boxed, so that connections without TLS do not take its memory.
        Box::pin(serve_tls(stream, tls, requests)).await
    };
    let served: io::Result<()> = tokio::select! {
        biased;
        () = closing.notified() => Err(io::Error::other("the client reads too slowly")),
        served = served => served,
        () = tokio::time::sleep(SPARE_TIMEOUT), if is_spare => Err(io::ErrorKind::TimedOut.into()),
    };
    if let Err(error) = served {
        tracing::debug!(%error, "an HTTP connection failed");
    }
}

/// Brings the requests of one connection to their routes.
struct Requests {
    routes: TowerToHyperService<Router>,
    connection: Connection,
    has_asked: Arc<AtomicBool>,
}

type Request = hyper::Request<Incoming>;

impl Service<Request> for Requests {
    type Response = axum::response::Response;
    type Error = std::convert::Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn call(&self, mut request: Request) -> Self::Future {
        self.has_asked.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(self.connection.clone());
        // HTTP/2 has the host in the URI, and the guard must see it.
        let host = request.uri().authority().and_then(|it| HeaderValue::from_str(it.as_str()).ok());
        if let Some(host) = host.filter(|_| request.version() == hyper::Version::HTTP_2) {
            request.headers_mut().insert(header::HOST, host);
        }
        let (request, rest) = unread::watch(request);
        let answer = self.routes.call(request);
        Box::pin(async move {
            let mut response = answer.await?;
            if let Some(rest) = rest {
                rest.settle(&mut response).await;
            }
            Ok(response)
        })
    }
}

async fn serve_tls(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    TlsOffer { server, http2_places }: TlsOffer,
    requests: Requests,
) -> io::Result<()> {
    let place = http2_places.try_acquire().ok();
    let has_offer = place.is_some() || requests.connection.is_spare;
    let acceptor = TlsAcceptor::from(if has_offer { server } else { without_http2(server) });
    let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
    if stream.get_ref().1.alpn_protocol() == Some(HTTP2) {
        return serve_http2(stream, requests).await;
    }
    drop(place);
    serve_http1(stream, requests).await
}

async fn serve_http1(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    requests: Requests,
) -> io::Result<()> {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(!requests.connection.is_spare);
    http.serve_connection(TokioIo::new(&mut stream), requests).await.map_err(io::Error::other)?;
    // Closing with unread bytes resets the connection, and a client that is still sending its
    // body would never see why it was refused (RFC 9112, section 9.6).
    let lingering = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    let _ = tokio::time::timeout(LINGER, lingering).await;
    Ok(())
}

async fn serve_http2(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    requests: Requests,
) -> io::Result<()> {
    let presence = requests.connection.presence.clone();
    let mut http = http2::Builder::new(TokioExecutor::new());
    http.max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(u32::try_from(HEAD_BYTES_MAX).expect("it is small"))
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES)
        .max_send_buf_size(UNSENT_BYTES_MAX as usize);
    let mut served = pin!(http.serve_connection(TokioIo::new(stream), requests));
    loop {
        if let Ok(ended) = tokio::time::timeout(IDLE_TIMEOUT, &mut served).await {
            return ended.map_err(io::Error::other);
        }
        // A stream of changes sends a cursor more often than this, so it keeps the connection open.
        if !presence.take_has_sent() {
            served.as_mut().graceful_shutdown();
            return tokio::time::timeout(SHUTDOWN_TIMEOUT, served).await?.map_err(io::Error::other);
        }
    }
}
