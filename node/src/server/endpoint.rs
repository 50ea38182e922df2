//! Binds the node's UDP address, for clients and peers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use starling_client::transport::{Credentials, Resolver, bind_on};

use crate::config::Config;
use crate::data_dir::DataDir;
use crate::driver::certificates;
use crate::error::NodeError;
use crate::io::time::Clock;
use crate::io::workers::Workers;

/// How long to retry an address that is in use, and the pause between attempts. When a process is
/// killed, the system frees its lock on the data directory before its address.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);
const ADDRESS_PAUSE: Duration = Duration::from_millis(20);
/// Timeout for resolving the name of the listen address.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn open(
    config: &Config,
    resolver: &Resolver,
    credentials: &Credentials,
    data_dir: &DataDir,
    workers: &Workers,
) -> Result<quinn::Endpoint, NodeError> {
    let keys = data_dir.transport_keys()?;
    let server = certificates::accepting(credentials)?;
    let bind = |at| bind_on(Arc::new(workers.clone()), at, Some(server.clone()), Some(&keys));
    bind_with(config, resolver, bind).await
}

/// Replaces port 0 with one that is free in TCP, where HTTP gets the same number. If UDP has it, the next attempt
/// draws another.
fn with_port(at: SocketAddr) -> SocketAddr {
    let drawn = (at.port() == 0).then(|| std::net::TcpListener::bind(at)?.local_addr());
    drawn.and_then(Result::ok).unwrap_or(at)
}

/// Calls `bind` with the addresses that `node.listen` stands for, until it succeeds.
pub(super) async fn bind_with<T>(
    config: &Config,
    resolver: &Resolver,
    bind: impl Fn(SocketAddr) -> io::Result<T>,
) -> Result<T, NodeError> {
    let address = &config.node.listen;
    let looked_up = tokio::time::timeout(LOOK_UP_TIMEOUT, resolver.lookup(address.as_str())).await;
    let looked_up = looked_up.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let found =
        looked_up.map_err(|source| NodeError::Listen { address: address.clone(), source })?;
    let clock = Clock::start();
    loop {
        // Binds the first address that belongs to this machine.
        let mut bound = Err(io::ErrorKind::AddrNotAvailable.into());
        for &at in &found {
            bound = bind(with_port(at));
            if bound.is_ok() {
                break;
            }
        }
        match bound {
            Ok(endpoint) => return Ok(endpoint),
            Err(source) if source.kind() != io::ErrorKind::AddrInUse => {
                return Err(NodeError::Listen { address: address.clone(), source });
            }
            Err(_) if ADDRESS_TIMEOUT <= Duration::from_micros(clock.mono().0) => {
                return Err(NodeError::AddressInUse { address: address.clone() });
            }
            Err(_) => tokio::time::sleep(ADDRESS_PAUSE).await,
        }
    }
}
