//! [`dial`] and its [`Resolver`]: connects to a `host:port`.
//!
//! Invariants:
//!
//! - Names are resolved at every dial, so a node that moves to another address is found without a
//!   restart.
//! - Resolving never blocks the thread of the caller.
//! - All addresses of a name are tried. The next one starts when the one before has failed or not
//!   answered for a while (RFC 8305).
//!
//! It has no timeout: dropping the future ends all attempts.

use std::fmt;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

/// Most addresses of a name that are tried.
const ADDRESSES_MAX: usize = 8;
/// How long to wait for one address before the next is tried in parallel.
const NEXT_AFTER: Duration = Duration::from_millis(250);

type Lookup = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// Resolves host names.
#[derive(Clone)]
pub struct Resolver(Arc<dyn Fn(String) -> Lookup + Send + Sync>);

impl Default for Resolver {
    /// The resolver of the system.
    fn default() -> Self {
        Self::new(|address| async move { Ok(tokio::net::lookup_host(address).await?.collect()) })
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl Resolver {
    /// A resolver that calls `lookup` with each `host:port`: for tests, and for names that the
    /// system does not know.
    pub fn new<F>(lookup: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        Self(Arc::new(move |address| Box::pin(lookup(address))))
    }

    /// The current addresses of `address`, a `host:port`.
    ///
    /// # Errors
    /// The error of the lookup, or [`io::ErrorKind::NotFound`] if there are no addresses.
    pub async fn lookup(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        let found = (self.0)(address.to_owned()).await?;
        if found.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
        }
        Ok(found)
    }
}

/// Why a connection failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The name could not be looked up.
    #[error("cannot resolve the host name: {0}")]
    Lookup(#[from] io::Error),
    /// The name has only IPv6 addresses, but the local socket is IPv4.
    #[error("the host name has no address that the local socket can reach")]
    NoAddress,
    /// The connection attempt could not start.
    #[error(transparent)]
    Connect(#[from] quinn::ConnectError),
    /// No address led to a connection; this is the last error.
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
}

/// Connects to the peer at `address` (`host:port`), whose certificate must be valid for `name`.
///
/// # Errors
/// [`DialError`] of the last address that was tried.
pub async fn dial(
    endpoint: &quinn::Endpoint,
    config: &quinn::ClientConfig,
    resolver: &Resolver,
    address: &str,
    name: &str,
) -> Result<quinn::Connection, DialError> {
    let dual = endpoint.local_addr().is_ok_and(|local| local.is_ipv6());
    let found = resolver.lookup(address).await?;
    let mut left = found.into_iter().filter(|it| dual || it.is_ipv4()).take(ADDRESSES_MAX);
    let mut dials = JoinSet::new();
    let mut problem = DialError::NoAddress;
    loop {
        let next = left.next();
        if let Some(next) = next {
            match endpoint.connect_with(config.clone(), next, name) {
                Ok(connecting) => _ = dials.spawn(connecting),
                Err(error) => {
                    problem = error.into();
                    continue;
                }
            }
        }
        let timeout = if next.is_some() { NEXT_AFTER } else { Duration::MAX };
        match tokio::time::timeout(timeout, dials.join_next()).await {
            Err(_) => {}
            Ok(None) => return Err(problem),
            Ok(Some(Ok(Ok(connection)))) => return Ok(connection),
            Ok(Some(Ok(Err(error)))) => problem = error.into(),
            // The runtime is ending.
            Ok(Some(Err(_))) => problem = quinn::ConnectionError::LocallyClosed.into(),
        }
    }
}
