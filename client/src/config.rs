//! [`ClientConfig`]: the settings of a client.

use std::net::SocketAddr;
use std::time::Duration;

use crate::error::ClientError;
use crate::transport::{Credentials, FRAME_SIZE_MAX, LargeFrameBudget, Resolver, TransportOptions};

/// The settings of a client. Create them with [`ClientConfig::new`], and then change the fields
/// that you need.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Addresses of any nodes, as `host:port`, tried in this order. One reachable node is enough to
    /// find the others.
    pub addresses: Vec<String>,
    /// Resolves host names, at every connection attempt.
    pub resolver: Resolver,
    /// The client's certificate, and the authorities it trusts.
    pub credentials: Credentials,
    /// The local address of the socket. `None` chooses an address that can reach the first node.
    pub bind: Option<SocketAddr>,
    /// How long to wait for a connection before the client avoids the node for a while. Default:
    /// 2 s.
    pub connect_timeout: Duration,
    /// How long a request may take, retries included, unless it sets a timeout. Default: 5 s.
    pub request_timeout: Duration,
    /// How long a node may stay silent while a request waits for its answer, before the client
    /// gives up on that node. An erasure gets 4 ms more for each key, up to 2 s. The time doubles
    /// while attempts stay unanswered: at the latest from the fourth attempt on. A write to nodes that
    /// have been slow may wait longer, until it can safely be repeated. Default: 1 s.
    ///
    /// Independently of this, a request for a key is also sent to another home replica after 40 ms,
    /// or after 8 times the node's usual time for a key. A page of a scan or a query is also requested
    /// from another node after 500 ms, and each further attempt at a page gets twice the time.
    pub silence_timeout: Duration,
    /// The maximum number of requests in flight. Further requests wait, and the wait counts towards
    /// their timeout. Default: 4,096.
    pub in_flight_max: usize,
    /// How often to refresh the list of members. The client also refreshes it when it notices a
    /// change, and more often while a member is suspected. Default: 10 s.
    pub topology_refresh: Duration,
    /// Memory for large responses, in bytes. Default: 256 MiB. Must hold the largest message, about
    /// 64 MiB.
    pub large_bytes_max: usize,
    /// A memory limit for events that subscriptions to [changes](crate::Keyspace::changes) have
    /// received but their consumers have not taken yet. Several clients can share one budget. Set
    /// it only if your consumers never wait for one another.
    ///
    /// Default: no limit. Each subscription then holds two batches per node, each of 256 KiB or a
    /// single event.
    pub changes_budget: Option<LargeFrameBudget>,
    /// The timeouts and flow-control windows of QUIC.
    pub transport: TransportOptions,
}

impl ClientConfig {
    /// Returns the default settings for these addresses and credentials.
    pub fn new<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        credentials: Credentials,
    ) -> Self {
        Self {
            addresses: addresses.into_iter().map(Into::into).collect(),
            resolver: Resolver::default(),
            credentials,
            bind: None,
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            silence_timeout: Duration::from_secs(1),
            in_flight_max: 4096,
            topology_refresh: Duration::from_secs(10),
            large_bytes_max: 256 << 20,
            changes_budget: None,
            transport: TransportOptions::DEFAULT,
        }
    }

    pub(crate) fn check(&self) -> Result<(), ClientError> {
        let wrong = |problem: &str| Err(ClientError::Config(problem.to_owned()));
        if self.addresses.is_empty() {
            return wrong("give at least one address");
        }
        if self.in_flight_max == 0 || self.in_flight_max > tokio::sync::Semaphore::MAX_PERMITS {
            return wrong("in_flight_max is out of range");
        }
        let timeouts = [
            self.connect_timeout,
            self.request_timeout,
            self.silence_timeout,
            self.topology_refresh,
        ];
        if timeouts.contains(&Duration::ZERO) {
            return wrong("timeouts must be more than zero");
        }
        if self.large_bytes_max < FRAME_SIZE_MAX {
            return wrong("large_bytes_max must hold one message of the largest size");
        }
        Ok(())
    }
}
