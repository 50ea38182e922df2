//! HTTP: data for every program that speaks it (`data`), the `console`, `/metrics` for Prometheus, `/health/live`
//! and `/health/ready` for orchestrators and load balancers.
//!
//! Invariants:
//!
//! - It has a thread of its own: what it parses and encodes does not keep the node waiting.
//! - Metrics and health checks are there from the start of the node to its end, and however many
//!   clients use data.

mod bounds;
mod connections;
mod console;
mod data;
mod exposition;
mod indexes;
mod lag;
mod metrics;
mod metrics_token;
mod observe;
mod queues;
mod tls;
mod unread;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;

use crate::audit::{self, Listener, Origin};
use crate::config::{Address, HttpConfig};
use crate::handle::Handle;
use crate::io::runtime_thread::RuntimeThread;
use crate::listeners::{Context, tcp};
use bounds::Bounds;
use connections::Connection;
use data::Data;
use lag::GroupLags;
pub(crate) use metrics_token::MetricsToken;
use observe::Observer;
use queues::QueueMetrics;
pub(crate) use tls::Tls;

/// Where clients of HTTP connect.
#[derive(Debug)]
pub(crate) struct HttpListener {
    listener: TcpListener,
    config: HttpConfig,
    tls: Option<Tls>,
    metrics_token: Option<MetricsToken>,
}

/// Opens the listener if it is configured. `node` is the address that the node has in UDP.
///
/// # Errors
/// The configured address cannot be used.
pub(crate) async fn open(
    config: &HttpConfig,
    tls: Option<Tls>,
    metrics_token: Option<MetricsToken>,
    node: SocketAddr,
) -> Result<Option<HttpListener>, (Address, io::Error)> {
    let listener = listen(config, node).await?;
    Ok(listener.map(|listener| HttpListener {
        listener,
        config: config.clone(),
        tls,
        metrics_token,
    }))
}

/// Listens on the configured address, by default on loopback at the port that `node` has in UDP.
async fn listen(
    config: &HttpConfig,
    node: SocketAddr,
) -> Result<Option<TcpListener>, (Address, io::Error)> {
    if !config.enabled {
        return Ok(None);
    }
    let default = tcp::DefaultAddress { address: usual_address(node), is_shared: false };
    let listener = tcp::listen("http.listen", config.listen.as_ref(), default).await?;
    if let Some(address) = listener.as_ref().and_then(|listener| listener.local_addr().ok()) {
        tracing::info!(%address, "HTTP is served");
    }
    Ok(listener)
}

fn usual_address(node: SocketAddr) -> SocketAddr {
    if node.ip().to_canonical().is_loopback() {
        node
    } else {
        (Ipv4Addr::LOCALHOST, node.port()).into()
    }
}

impl HttpListener {
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.listener.local_addr().ok()
    }

    /// Serves until it is dropped.
    pub(crate) async fn serve(self, context: Context) {
        match self.start(context) {
            Ok(_server) => std::future::pending().await,
            Err(error) => tracing::error!(%error, "HTTP is not served"),
        }
    }

    fn start(self, context: Context) -> io::Result<RuntimeThread> {
        let Self { listener, config, tls, metrics_token } = self;
        let listener = listener.into_std()?;
        RuntimeThread::start("http", async move || {
            // It was registered with the runtime of the node.
            let listener = TcpListener::from_std(listener).expect("it was one");
            let (plan, memory) =
                (context.handle.limits().memory, std::sync::Arc::clone(context.handle.memory()));
            let bounds = Bounds::of(&config, &plan, getrlimit(Resource::Nofile).current);
            let observer = Observer::start(context.handle.clone(), bounds.connections);
            let tls = tls.map(|tls| Mutex::new((tls, context.credentials.clone())));
            let current_tls = || {
                let mut locked = tls.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
                let (tls, credentials) = &mut *locked;
                Some(tls.current(credentials))
            };
            // Without connections too, so that the health reports a renewed certificate.
            let reload = async {
                while current_tls().is_some() {
                    tokio::time::sleep(Duration::from_millis(tls::RELOAD_MS)).await;
                }
            };
            let workers = context.workers.clone();
            let data = Data::new(config, context);
            let lags = GroupLags::new(data.clone());
            let routes = monitoring(observer, lags, data.handle().clone(), metrics_token)
                .merge(console::routes())
                .merge(data::routes(data));
            let serve = connections::serve(listener, routes, bounds, memory, workers, current_tls);
            tokio::join!(serve, reload);
        })
    }
}

fn monitoring(
    observer: Observer,
    lags: GroupLags,
    handle: Handle,
    token: Option<MetricsToken>,
) -> Router {
    let queues = QueueMetrics::new(handle.clone());
    Router::new()
        .route("/metrics", get(metrics))
        .with_state((observer.clone(), lags, queues, handle, token))
        .route("/health/live", get(async || "ok\n"))
        .route("/health/ready", get(ready))
        .with_state(observer)
}

async fn metrics(
    State((observer, lags, queues, handle, token)): State<(
        Observer,
        GroupLags,
        QueueMetrics,
        Handle,
        Option<MetricsToken>,
    )>,
    Extension(connection): Extension<Connection>,
    headers: HeaderMap,
) -> Response {
    if token.is_some_and(|token| !token.is_in(&headers)) {
        if headers.contains_key(header::AUTHORIZATION) {
            audit::login_failed(
                Origin::new(Listener::Http, connection.address),
                "metrics token",
                None,
            );
        }
        let challenge = [(header::WWW_AUTHENTICATE, "Bearer realm=\"metrics\"")];
        let text = "expected the token in http.metrics_token_file\n";
        return (StatusCode::UNAUTHORIZED, challenge, text).into_response();
    }
    let Some(observed) = observer.observe(true).await else { return stopped() };
    let ((lags, expiring), indexes, queues) = tokio::join!(
        lags.read(&observed),
        indexes::metrics(&handle),
        Box::pin(queues.read(&observed, &lags))
    );
    let content_type = [(header::CONTENT_TYPE, exposition::CONTENT_TYPE)];
    (content_type, metrics::render(&observed, &lags, &expiring) + &indexes + &queues)
        .into_response()
}

async fn ready(State(observer): State<Observer>) -> Response {
    let Some(observed) = observer.observe(false).await else { return stopped() };
    match observed.ready() {
        Ok(()) => match observed.users_trouble() {
            None => "ready\n".into_response(),
            Some(trouble) => format!("ready, but {trouble}\n").into_response(),
        },
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

fn stopped() -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, "the node has stopped\n").into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_is_served_unless_an_address_is_set() {
        for (node, usual) in [
            ("0.0.0.0:7400", "127.0.0.1:7400"),
            ("192.0.2.1:7401", "127.0.0.1:7401"),
            ("[::]:7400", "127.0.0.1:7400"),
            ("[::1]:7400", "[::1]:7400"),
            ("127.0.0.2:7400", "127.0.0.2:7400"),
        ] {
            assert_eq!(usual_address(node.parse().unwrap()), usual.parse().unwrap());
        }
    }

    #[tokio::test]
    async fn a_taken_port_matters_only_if_it_was_chosen() {
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let taken = other.local_addr().unwrap();
        let mut config = HttpConfig::default();
        assert!(listen(&config, taken).await.unwrap().is_none());
        config.listen = Some(taken.into());
        let (address, error) = listen(&config, taken).await.unwrap_err();
        assert_eq!((address, error.kind()), (taken.into(), io::ErrorKind::AddrInUse));
        config.listen = Some("127.0.0.1:0".parse().unwrap());
        assert!(listen(&config, taken).await.unwrap().is_some());
        config.enabled = false;
        assert!(listen(&config, taken).await.unwrap().is_none());
    }
}
