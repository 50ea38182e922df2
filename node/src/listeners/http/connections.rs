//! Accepts connections and serves their requests.
//!
//! Invariants:
//!
//! - There are at most `connections_max` connections, and [`SPARE_CONNECTIONS`] more for metrics
//!   and health checks. Those carry one request, and last at most [`SPARE_TIMEOUT`].
//! - A new connection never waits for silent ones: the oldest spare one makes way for it.
//! - A client that sends no request for [`IDLE_TIMEOUT`], or takes no byte of an answer for
//!   [`WRITE_TIMEOUT`], is disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio_io_timeout::TimeoutStream;

use crate::io::time::Clock;
use crate::listeners::tcp::{self, Presence};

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
const WRITE_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a silent connection lasts until the system asks whether the other end is still there.
const KEEP_ALIVE: Duration = Duration::from_mins(1);
/// Longest head of a request: a key takes up to 12 KiB, a cursor about 6 bytes per partition.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Pause after `accept` fails, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What handlers know of a request's connection.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    /// It comes over the loopback interface.
    pub(super) is_local: bool,
    /// It is one of those for metrics and health checks.
    pub(super) is_spare: bool,
    pub(super) presence: Presence,
}

/// A connection as the listener sees it.
struct Open {
    task: AbortHandle,
    age: Clock,
    has_asked: Arc<AtomicBool>,
}

/// Serves until it is dropped.
pub(super) async fn serve(listener: TcpListener, routes: Router, connections_max: usize) {
    let routes = TowerToHyperService::new(routes);
    let mut tasks = JoinSet::new();
    // Oldest first.
    let (mut regular, mut spare) = (Vec::<Open>::new(), Vec::<Open>::new());
    loop {
        let accepted = listener.accept().await;
        while tasks.try_join_next().is_some() {}
        regular.retain(|open| !open.task.is_finished());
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
        let is_spare = connections_max <= regular.len();
        if is_spare && SPARE_CONNECTIONS <= spare.len() && !close_silent(&mut spare).await {
            spare.remove(0).task.abort();
        }
        let has_asked = Arc::new(AtomicBool::new(false));
        let task = tasks.spawn(converse(stream, routes.clone(), is_spare, has_asked.clone()));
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
    routes: TowerToHyperService<Router>,
    is_spare: bool,
    has_asked: Arc<AtomicBool>,
) {
    let is_local = stream.local_addr().is_ok_and(|address| address.ip().is_loopback());
    let keep_alive = TcpKeepalive::new().with_time(KEEP_ALIVE);
    // Without these it is only slower, takes more memory, or stays open for longer.
    let _ = stream.set_nodelay(true);
    let _ = SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keep_alive);
    let stream = tcp::Connection::new(stream);
    let connection = Connection { is_local, is_spare, presence: stream.presence() };
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE_TIMEOUT));
    let mut stream = Box::pin(stream);

    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        has_asked.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(connection.clone());
        routes.call(request)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(!is_spare);
    let served = async {
        if let Err(error) = http.serve_connection(TokioIo::new(&mut stream), service).await {
            tracing::debug!(%error, "an HTTP connection failed");
            return;
        }
        // Closing with unread bytes resets the connection, and a client that is still sending its
        // body would never see why it was refused (RFC 9112, section 9.6).
        let lingering = async {
            stream.shutdown().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        let _ = tokio::time::timeout(LINGER, lingering).await;
    };
    if !is_spare {
        served.await;
    } else if tokio::time::timeout(SPARE_TIMEOUT, served).await.is_err() {
        tracing::debug!("an HTTP connection took too long");
    }
}
