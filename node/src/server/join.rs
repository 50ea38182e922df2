//! Makes a node with an empty data directory a member of a running cluster: it asks a seed, as a
//! client with its own certificate.
//!
//! Invariants:
//!
//! - Nothing is asked for before the node is known to fit the cluster, and to have its address:
//!   an id can be used only once.
//! - Asking again is safe, so a node that crashes meanwhile starts over.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use starling_client::transport::{Credentials, Resolver};
use starling_client::{Client, ClientConfig, ClientError, ErrorKind, Topology};
use starling_clock::NodeId;
use starling_core::format::Features;
use starling_wire::{RingRequest, RingResponse};

use super::{endpoint, settings};
use crate::config::{Address, Config};
use crate::data_dir::Joined;
use crate::error::{JoinError, NodeError};
use crate::io::time::Clock;

/// How long the seeds may take to start.
const JOIN_TIMEOUT: Duration = Duration::from_mins(1);
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long the seed may take to learn that the connection has ended.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Joins the cluster. Also returns the address to listen on, which has a port now.
pub(super) async fn join(
    config: &Config,
    node: NodeId,
    credentials: &Credentials,
    resolver: &Resolver,
) -> Result<(Joined, SocketAddr), NodeError> {
    if let Some(format_max) = config.cluster.format_max
        && !Features::of(format_max).has_ring_changes()
    {
        return Err(JoinError::HeldBack { format_max }.into());
    }
    let socket = endpoint::bind_with(config, resolver, UdpSocket::bind).await?;
    let bound = socket.local_addr().map_err(NodeError::System)?;
    let address = settings::own_address(config, node, bound);
    let joiner = Joiner { config, node, address, credentials, resolver };
    joiner.check_address().await?;
    let clock = Clock::start();
    loop {
        let error = match joiner.attempt().await {
            Ok(joined) => return Ok((joined, bound)),
            Err(JoinError::Unreachable(error)) => error,
            Err(error) => return Err(error.into()),
        };
        if JOIN_TIMEOUT <= Duration::from_micros(clock.mono().0) {
            return Err(JoinError::Unreachable(error).into());
        }
        tracing::warn!(%error, "cannot join the cluster yet; trying again");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

struct Joiner<'a> {
    config: &'a Config,
    node: NodeId,
    /// Where the others reach it.
    address: Address,
    credentials: &'a Credentials,
    resolver: &'a Resolver,
}

impl Joiner<'_> {
    /// Whether all seeds are known to be reached over a network.
    async fn is_remote(&self) -> bool {
        for seed in &self.config.cluster.join {
            let found = self.resolver.lookup(seed.as_str()).await;
            if !found
                .is_ok_and(|found| found.iter().all(|it| !it.ip().to_canonical().is_loopback()))
            {
                return false;
            }
        }
        true
    }

    async fn check_address(&self) -> Result<(), JoinError> {
        if self.config.cluster.join.iter().all(|seed| *seed == self.address) {
            return Err(JoinError::OwnSeed(self.address.clone()));
        }
        if self.address.is_loopback() && self.is_remote().await {
            return Err(JoinError::Loopback(self.address.clone()));
        }
        Ok(())
    }

    async fn attempt(&self) -> Result<Joined, JoinError> {
        let seeds = self.config.cluster.join.iter().filter(|seed| **seed != self.address);
        let mut config = ClientConfig::new(seeds.map(Address::as_str), self.credentials.clone());
        config.resolver = self.resolver.clone();
        let client = Client::connect(config).await.map_err(classify)?;
        let joined = self.ask(&client).await;
        // If the seed misses it, the connection times out there.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, client.close()).await;
        joined
    }

    async fn ask(&self, client: &Client) -> Result<Joined, JoinError> {
        let topology = client.last_topology();
        self.check_cluster(&topology).await?;
        let settings = &self.config.node;
        let request = RingRequest::Join {
            node: self.node.into(),
            address: self.address.as_str().into(),
            zone: settings.zone.as_str().into(),
            weight: settings.weight,
        };
        let RingResponse::Joined { partitions, format, value } =
            client.ring().ask(request).await.map_err(classify)?
        else {
            let problem = "the response does not match the request".to_owned();
            let node = topology.node.0;
            return Err(JoinError::Refused(ClientError::Protocol { node, problem }));
        };
        let (node, cluster) = (self.node, topology.cluster.0);
        tracing::info!(%node, cluster, "joined as a spare: `starling ring add {node}` gives it data");
        Ok(Joined { node, cluster, partitions, format, value: value.0 })
    }

    async fn check_cluster(&self, topology: &Topology) -> Result<(), JoinError> {
        let cluster = &self.config.cluster;
        if !cluster.takes_name(&topology.cluster) {
            let (found, expected) = (topology.cluster.0.clone(), cluster.name.clone());
            return Err(JoinError::OtherCluster { found, expected });
        }
        if !cluster.takes_partitions(topology.partitions) {
            let (found, expected) = (topology.partitions, cluster.partitions);
            return Err(JoinError::OtherPartitions { found, expected });
        }
        let local = topology.members.iter().find_map(|member| {
            let address: Address = member.address.parse().ok()?;
            address.is_loopback().then_some((member.node.0, address))
        });
        match local {
            Some((node, address)) if self.is_remote().await => {
                Err(JoinError::MemberOnLoopback { node, address })
            }
            _ => Ok(()),
        }
    }
}

/// Tells what may pass from what will not.
fn classify(error: ClientError) -> JoinError {
    match error {
        ClientError::Tls(error) => JoinError::Certificate(error),
        error if error.kind() == ErrorKind::ChangeRequest => JoinError::Refused(error),
        error => JoinError::Unreachable(error),
    }
}
