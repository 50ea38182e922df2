//! Accepts connections and serves their requests.
//!
//! Invariants:
//!
//! - There are at most `connections_max` connections, and [`SPARE_CONNECTIONS`] more for metrics
//!   and health checks. Those carry one request, and last at most [`SPARE_TIMEOUT`].
//! - A client that sends no request for [`IDLE_TIMEOUT`], or takes no byte of an answer for
//!   [`WRITE_TIMEOUT`], is disconnected.

use std::time::Duration;

use axum::Router;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_io_timeout::TimeoutStream;

use crate::doors::tcp::{self, Presence};

/// Connections that are kept free for metrics and health checks.
const SPARE_CONNECTIONS: usize = 64;
/// How long one of those may last.
const SPARE_TIMEOUT: Duration = Duration::from_secs(10);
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

/// Serves until it is dropped.
pub(super) async fn serve(listener: TcpListener, routes: Router, connections_max: usize) {
    let routes = TowerToHyperService::new(routes);
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() == connections_max + SPARE_CONNECTIONS {
            connections.join_next().await;
            continue;
        }
        match listener.accept().await {
            Ok((stream, _)) => {
                let is_spare = connections_max <= connections.len();
                connections.spawn(converse(stream, routes.clone(), is_spare));
            }
            Err(error) => {
                tracing::debug!(%error, "could not take an HTTP connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn converse(stream: TcpStream, routes: TowerToHyperService<Router>, is_spare: bool) {
    let is_local = stream.local_addr().is_ok_and(|address| address.ip().is_loopback());
    let keep_alive = TcpKeepalive::new().with_time(KEEP_ALIVE);
    // Without these it is only slower, or stays open for longer.
    let _ = stream.set_nodelay(true);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keep_alive);
    let stream = tcp::Connection::new(stream);
    let connection = Connection { is_local, is_spare, presence: stream.presence() };
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE_TIMEOUT));

    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(connection.clone());
        routes.call(request)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(!is_spare);
    let served = http.serve_connection(TokioIo::new(Box::pin(stream)), service);
    let served = async {
        if let Err(error) = served.await {
            tracing::debug!(%error, "an HTTP connection failed");
        }
    };
    if !is_spare {
        served.await;
    } else if tokio::time::timeout(SPARE_TIMEOUT, served).await.is_err() {
        tracing::debug!("an HTTP connection took too long");
    }
}
