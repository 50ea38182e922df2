//! Asks nodes about the cluster: finds it through the configured addresses, and keeps the members,
//! the keyspaces and the placement up to date.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use starling_clock::NodeId;
use starling_wire::{
    ErrorCode, KeyspaceOption, Layout, List, Liveness, NodeStatus, Request, Response, Topology,
};
use tokio::sync::Notify;

use crate::call::Target;
use crate::error::ClientError;
use crate::inner::Inner;
use crate::nodes::AddressError;
use crate::routing::{Listed, Routing};
use crate::time::{self, Deadline};

/// The pause after a refresh of the members is this many times as long as the refresh, within these
/// limits. Failures call for refreshes, which must not add to the load of a cluster that is slow.
const REFRESH_TIMES: u32 = 10;
const REFRESH_PAUSE_MIN: Duration = Duration::from_millis(100);
const REFRESH_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The time between refreshes while a member is suspected. A suspicion ends within seconds. With an
/// outdated list, the client would avoid a healthy member even when another one fails.
const REFRESH_WHILE_SUSPECTED: Duration = Duration::from_millis(250);
/// How many members are asked whether they are really lost.
const SECOND_OPINIONS_MAX: usize = 3;
/// Pause between two rounds over the configured addresses.
const CONNECT_PAUSE: Duration = Duration::from_millis(100);
/// How long an address has to itself before the next one is tried too.
const ADDRESS_PAUSE: Duration = Duration::from_millis(50);

impl Inner {
    /// Tries the configured addresses until one leads to a node that knows the members.
    pub(crate) async fn find_cluster(&self) -> Result<(), ClientError> {
        let deadline = Deadline::after(self.config.request_timeout);
        loop {
            let (mut unreachable, mut refused) = (None, None);
            // One that does not answer holds up the others for a moment only.
            let tries = self.config.addresses.iter().zip(0..).map(|(address, turn)| async move {
                tokio::time::sleep(ADDRESS_PAUSE * turn).await;
                let connection = match self.nodes.connect_address(address).await {
                    Ok(connection) => connection,
                    Err(AddressError::Tls(error)) => return Err(ClientError::Tls(error)),
                    Err(error @ AddressError::OtherProtocol) => {
                        return Err(other_release(format!("{address}: {error}")));
                    }
                    Err(error) => return Err(ClientError::NoNode(format!("{address}: {error}"))),
                };
                let refreshed = self.refresh_from(Target::Node(connection.node())).await;
                refreshed.map_err(|error| match error {
                    ClientError::Tls(_) => error,
                    // That release gave its protocol the same name.
                    ClientError::Refused(error) if error.code == ErrorCode::Malformed => {
                        other_release(format!(
                            "the node at {address} runs release 0.1, which is too old for this client: see docs/upgrade.md"
                        ))
                    }
                    error => ClientError::NoNode(format!("{address}: {error}")),
                })
            });
            let mut tries: FuturesUnordered<_> = tries.collect();
            while let Some(tried) = tries.next().await {
                match tried {
                    Ok(_) => return Ok(()),
                    Err(error @ (ClientError::Tls(_) | ClientError::Refused(_))) => {
                        refused = Some(error);
                    }
                    Err(error) => unreachable = Some(error),
                }
            }
            if let Some(error) = refused {
                return Err(error);
            }
            if deadline.remaining() <= CONNECT_PAUSE {
                return Err(unreachable.unwrap_or_else(|| ClientError::NoNode(String::new())));
            }
            tokio::time::sleep(CONNECT_PAUSE).await;
        }
    }

    /// Refreshes the members, the keyspaces and the placement from any node.
    pub(crate) async fn refresh(&self) -> Result<(), ClientError> {
        self.refresh_from(Target::Any).await.map(|_| ())
    }

    /// If the routing comes from a node that misses the majority, replaces it with that of a node
    /// that does not. A node that is cut off takes all others for lost. A client that believed it
    /// would ask no other node again, not even for the members.
    async fn seek_majority(&self) {
        let routing = self.routing();
        // A client inside a node is cut off together with that node.
        if self.is_local() || sees_majority(routing.topology()) {
            return;
        }
        let members = routing.topology().members.iter();
        let is_lost = |liveness| !matches!(liveness, Liveness::Alive | Liveness::Left);
        let lost: Vec<_> = members.filter(|it| is_lost(it.liveness)).map(|it| it.node.0).collect();
        let first = self.next_turn() % lost.len().max(1);
        let asked = lost.iter().cycle().skip(first).take(lost.len().min(SECOND_OPINIONS_MAX));
        let mut opinions: FuturesUnordered<_> = asked
            .map(|&node| async move {
                let topology = self.topology_from(Target::Node(node), false).await.ok()?;
                sees_majority(&topology).then_some(node)
            })
            .collect();
        let adopting = async {
            while let Some(opinion) = opinions.next().await {
                if let Some(node) = opinion
                    && self.refresh_from(Target::Node(node)).await.is_ok()
                {
                    return;
                }
            }
        };
        // If no member answers, the majority has really failed, and the routing is right.
        _ = tokio::time::timeout(self.config.silence_timeout, adopting).await;
    }

    /// Asks a node for the id of a keyspace. The cached routing may be stale: a keyspace gets a
    /// new id when it is grown, restored or created again.
    pub(crate) async fn current_id(&self, keyspace: &str) -> Result<Option<u64>, ClientError> {
        let mut all = self.keyspaces().await?.into_iter().map(|(info, ..)| info);
        Ok(all.find(|info| info.settings.name.as_str() == keyspace).map(|info| info.id))
    }

    /// Refreshes until this keyspace is known, or known not to exist.
    pub(crate) async fn find_keyspace(&self, keyspace: &str) -> Result<(), ClientError> {
        let deadline = Deadline::after(self.config.request_timeout);
        loop {
            let is_complete = self.refresh_from(Target::Any).await?;
            if is_complete || self.routing().logs(keyspace).is_some() {
                return Ok(());
            }
            pause_for_keyspaces(deadline).await?;
        }
    }

    /// Returns whether the node knows all keyspaces.
    async fn refresh_from(&self, target: Target<'_>) -> Result<bool, ClientError> {
        let (known, (mut keyspaces, mut is_complete)) =
            (self.routing(), self.keyspaces_from(target).await?);
        let mut topology = self.topology_from(target, false).await?;
        if !known.has_tables(topology.epoch_digest, &keyspaces) {
            topology = self.topology_from(target, true).await?;
        }
        if lacks_a_table(&topology, &keyspaces) {
            // The number of replicas has changed between the two answers.
            (keyspaces, is_complete) = self.keyspaces_from(target).await?;
        }
        self.nodes.learn(&topology);
        let mut routing = Routing::new(topology, &keyspaces, Some(&known));
        if !is_complete {
            routing.keep_keyspaces(&known);
        }
        self.set_routing(routing);
        Ok(is_complete)
    }

    pub(crate) async fn topology_from(
        &self,
        target: Target<'_>,
        tables: bool,
    ) -> Result<Topology, ClientError> {
        let request = Request::Topology { tables };
        let mut call = self.call(&request, target);
        match call.run().await? {
            Response::Topology(topology) => Ok(topology),
            other => Err(call.unexpected_response(&other)),
        }
    }

    pub(crate) async fn status(&self, node: NodeId) -> Result<NodeStatus, ClientError> {
        let mut call = self.call(&Request::Status, Target::Node(node));
        match call.run().await? {
            Response::Status(status) => Ok(*status),
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// All keyspaces, from a node that knows them all.
    pub(crate) async fn keyspaces(&self) -> Result<Vec<Listed>, ClientError> {
        let deadline = Deadline::after(self.config.request_timeout);
        loop {
            let (keyspaces, is_complete) = self.keyspaces_from(Target::Any).await?;
            if is_complete {
                return Ok(keyspaces);
            }
            pause_for_keyspaces(deadline).await?;
        }
    }

    /// The keyspaces that a node knows, and whether those are all.
    async fn keyspaces_from(&self, target: Target<'_>) -> Result<(Vec<Listed>, bool), ClientError> {
        for request in [Request::KeyspaceDefinitions, Request::KeyspaceLayouts] {
            let mut call = self.call(&request, target);
            match call.run().await {
                Ok(Response::KeyspaceDefinitions { keyspaces, is_complete })
                    if keyspaces.iter().all(|(info, layout, _)| layout.fits(&info.settings)) =>
                {
                    return Ok((keyspaces.0, is_complete));
                }
                Ok(Response::KeyspaceLayouts { keyspaces, is_complete })
                    if keyspaces.iter().all(|(info, layout, _)| layout.fits(&info.settings)) =>
                {
                    let listed = keyspaces.0.into_iter().map(|(info, layout, ttl_ms)| {
                        (info, layout, KeyspaceOption::list(ttl_ms, false).into())
                    });
                    return Ok((listed.collect(), is_complete));
                }
                Ok(other) => return Err(call.unexpected_response(&other)),
                // While a member does not know a request, no keyspace has what the request adds.
                Err(ClientError::Refused(error)) if error.code == ErrorCode::Malformed => {}
                Err(error) => return Err(error),
            }
        }
        let mut call = self.call(&Request::KeyspaceList, target);
        match call.run().await? {
            Response::Keyspaces { keyspaces, is_complete } => {
                let listed =
                    keyspaces.0.into_iter().map(|info| (info, Layout::default(), List::default()));
                Ok((listed.collect(), is_complete))
            }
            other => Err(call.unexpected_response(&other)),
        }
    }
}

/// Whether the node that sent `topology` takes a majority of the members for alive.
fn sees_majority(topology: &Topology) -> bool {
    let alive = topology.members.iter().filter(|it| it.liveness == Liveness::Alive).count();
    topology.members.len() < 2 * alive
}

/// Whether `topology` has tables, but none for one of these keyspaces.
fn lacks_a_table(topology: &Topology, keyspaces: &[Listed]) -> bool {
    let has = |replication| topology.tables.iter().any(|table| table.replication == replication);
    !topology.tables.is_empty() && !keyspaces.iter().all(|(it, ..)| has(it.settings.replication))
}

/// A node and this client do not understand each other.
fn other_release(problem: String) -> ClientError {
    ClientError::refused(ErrorCode::Malformed, problem)
}

/// Waits until another node may be asked for all keyspaces.
async fn pause_for_keyspaces(deadline: Deadline) -> Result<(), ClientError> {
    if deadline.remaining() <= CONNECT_PAUSE {
        let problem = "no node that answers knows all keyspaces: start the others";
        return Err(ClientError::refused(ErrorCode::NotReady, problem));
    }
    tokio::time::sleep(CONNECT_PAUSE).await;
    Ok(())
}

/// Starts the task that keeps the routing fresh until the client is dropped.
pub(crate) fn keep_fresh(client: &Arc<Inner>) {
    tokio::spawn(refresh_while_open(Arc::downgrade(client), client.stale.clone()));
}

fn refresh_interval(client: &Inner) -> Duration {
    let routing = client.routing();
    let mut members = routing.topology().members.iter();
    let usual = client.config.topology_refresh;
    if members.any(|member| member.liveness == Liveness::Suspect) {
        usual.min(REFRESH_WHILE_SUSPECTED)
    } else {
        usual
    }
}

async fn refresh_while_open(client: Weak<Inner>, stale: Arc<Notify>) {
    if let Some(inner) = client.upgrade() {
        inner.seek_majority().await;
    }
    loop {
        let Some(every) = client.upgrade().map(|inner| refresh_interval(&inner)) else {
            return;
        };
        tokio::select! {
            () = stale.notified() => {}
            () = tokio::time::sleep(every) => {}
        }
        let Some(inner) = client.upgrade() else { return };
        if inner.in_flight.is_closed() {
            return;
        }
        let began = time::now();
        if let Err(error) = inner.refresh().await {
            tracing::debug!(%error, "no member responds; trying the configured addresses again");
            if let Err(error) = inner.find_cluster().await {
                tracing::warn!(%error, "cannot reach the cluster");
            }
        }
        let pause = began.elapsed() * REFRESH_TIMES;
        inner.seek_majority().await;
        drop(inner);
        tokio::time::sleep(pause.clamp(REFRESH_PAUSE_MIN, REFRESH_PAUSE_MAX)).await;
    }
}
