//! [`Node`]: one node, and the subscription to what it applies.
//!
//! Invariants:
//!
//! - Changes of a node arrive in the order of its log. After a lost connection the subscription
//!   continues where it was: nothing is repeated or silently skipped.
//! - The consumer sets the pace: what it does not take stays on the node (QUIC flow control).

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_clock::{Backoff, NodeId};
use tokio::time::sleep;

use crate::error::ClientError;
use crate::event::NodeChangesEvent;
use crate::exchange::{Exchange, ExchangeError};
use crate::inner::Inner;
use crate::time::Deadline;
use crate::transport::FrameKind;
use starling_wire::{ChangesCursor, ChangesFrom, ChangesItem, ChangesRequest, ErrorKind};

/// The pauses between the attempts to subscribe.
const RETRY: Backoff = Backoff::new(10, 500);

/// A handle to one node of the cluster. Programs need it only to inspect a node: ordinary requests
/// are routed automatically.
#[derive(Clone, Debug)]
pub struct Node {
    client: Arc<Inner>,
    node: NodeId,
}

impl Node {
    pub(crate) fn new(client: Arc<Inner>, node: NodeId) -> Self {
        Self { client, node }
    }

    /// Selects the events that this node applies, in the order in which it applies them. Each
    /// change also says how the event reached the node.
    ///
    /// An event is in the change logs of all its home replicas, at a different position in each. To
    /// see each event only once, use [`Keyspace::changes`](crate::Keyspace::changes).
    pub fn changes(&self) -> NodeChanges {
        let request = ChangesRequest {
            keyspace: None,
            prefix: Bytes::new().into(),
            partitions: None,
            from: ChangesFrom::Now,
            follow: true,
        };
        let patience = self.client.config.request_timeout;
        NodeChanges { client: self.client.clone(), node: self.node, request, patience }
    }
}

/// A builder that selects changes of a node. Subscribe with [`NodeChanges::stream`].
#[derive(Clone, Debug)]
#[must_use = "nothing is subscribed to yet"]
pub struct NodeChanges {
    client: Arc<Inner>,
    node: NodeId,
    request: ChangesRequest,
    patience: Duration,
}

impl NodeChanges {
    /// Only changes of this keyspace. Default: all.
    pub fn keyspace(mut self, name: impl Into<String>) -> Self {
        self.request.keyspace = Some(name.into().into());
        self
    }

    /// Only keys with this prefix.
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.request.prefix = prefix.into().into();
        self
    }

    /// Only keys in these partitions.
    pub fn partitions(mut self, partitions: RangeInclusive<u32>) -> Self {
        self.request.partitions = Some(partitions.into_inner());
        self
    }

    /// Sets where to start. Default: [`ChangesFrom::Now`], which means the moment when the node is
    /// reached, not the moment of this call.
    pub fn from(mut self, from: ChangesFrom) -> Self {
        self.request.from = from;
        self
    }

    /// Sets whether to wait for new changes at the end of the log. Default: true.
    pub fn follow(mut self, follow: bool) -> Self {
        self.request.follow = follow;
        self
    }

    /// Sets how long to keep trying an unreachable node before reporting it as lost. Default: the
    /// client's `request_timeout`.
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// The same selection for another node.
    pub(crate) fn at(self, node: NodeId) -> Self {
        Self { node, ..self }
    }

    /// Returns the subscription, which connects when its first event is requested.
    pub fn stream(self) -> NodeChangeStream {
        NodeChangeStream { wanted: self, next: None, stream: None, parts: Vec::new(), ended: false }
    }
}

/// A subscription to one node. Reconnects automatically.
#[derive(Debug)]
pub struct NodeChangeStream {
    wanted: NodeChanges,
    /// Where to continue; `None` to start as the request says.
    next: Option<ChangesCursor>,
    stream: Option<Exchange>,
    /// The changes received so far of a producer's batch that spans several items. They are held
    /// back because no cursor can point into the middle of a batch.
    parts: Vec<starling_wire::Change>,
    ended: bool,
}

impl NodeChangeStream {
    /// Waits for the next event. Returns `None` after the end of the stream. Cancel-safe.
    ///
    /// # Errors
    /// [`ClientError::SubscriptionLost`] if the node could not be reached within
    /// [`NodeChanges::patience`]; another call tries again. [`ClientError::Refused`],
    /// [`ClientError::UnknownNode`] and [`ClientError::Protocol`] end the subscription.
    pub async fn next(&mut self) -> Result<Option<NodeChangesEvent>, ClientError> {
        let NodeChanges { node, patience, .. } = self.wanted;
        let mut pauses = RETRY.pauses();
        let mut sought_until: Option<Deadline> = None;
        loop {
            if self.ended {
                return Ok(None);
            }
            let problem = if let Some(stream) = &mut self.stream {
                match stream.next(|| ()).await {
                    Ok(ChangesItem::Batch { changes, next, .. })
                        if changes.last().is_some_and(|last| last.sequence == next.sequence) =>
                    {
                        self.parts.extend(changes.0);
                        self.next =
                            Some(ChangesCursor { sequence: self.parts[0].sequence, ..next });
                        continue;
                    }
                    Ok(item) => match self.take(item)? {
                        Ok(event) => return Ok(Some(event)),
                        Err(problem) => problem,
                    },
                    Err(ExchangeError::Lost(problem)) => {
                        // The node was found in time, and had nothing to send.
                        sought_until.take_if(|until| until.remaining().is_zero());
                        problem
                    }
                    Err(ExchangeError::Protocol(problem)) => {
                        return Err(self.end(ClientError::Protocol { node, problem }));
                    }
                }
            } else {
                let until = *sought_until.get_or_insert_with(|| Deadline::after(patience));
                match self.open(until).await {
                    Ok(()) => continue,
                    Err(error @ ClientError::UnknownNode(_)) => return Err(self.end(error)),
                    Err(error) => error.to_string(),
                }
            };
            self.parts = Vec::new();
            let lost = self.stream.take().is_some();
            let until = *sought_until.get_or_insert_with(|| Deadline::after(patience));
            tracing::debug!(%node, %problem, lost, "subscription is interrupted");
            let pause = pauses.next_pause();
            if until.remaining() <= pause {
                return Err(ClientError::SubscriptionLost { node, next: self.next, problem });
            }
            sleep(pause).await;
        }
    }

    /// The node whose changes this stream returns.
    pub fn node(&self) -> NodeId {
        self.wanted.node
    }

    /// Where to continue later; `None` if nothing has arrived yet.
    pub fn position(&self) -> Option<ChangesCursor> {
        self.next
    }

    /// Whether it waits for new changes at the end of the log.
    pub(crate) fn follows(&self) -> bool {
        self.wanted.request.follow
    }

    fn end(&mut self, error: ClientError) -> ClientError {
        self.stream = None;
        self.ended = true;
        error
    }

    async fn open(&mut self, until: Deadline) -> Result<(), ClientError> {
        if let ChangesFrom::Cursor(cursor) = &mut self.wanted.request.from
            && cursor.log == ChangesCursor::CURRENT_LOG
        {
            cursor.log = self.wanted.client.status(self.wanted.node).await?.disk.id;
        }
        let from = self.next.map_or(self.wanted.request.from, ChangesFrom::Cursor);
        let request = ChangesRequest { from, ..self.wanted.request.clone() };
        let kinds = (FrameKind::ChangesRequest, FrameKind::ChangesItem);
        let opened = Exchange::open(&self.wanted.client, self.wanted.node, until, kinds, &request);
        self.stream = Some(opened.await?);
        Ok(())
    }

    /// Turns an item into an event, a reason to reconnect, or an error that ends the subscription.
    fn take(&mut self, item: ChangesItem) -> Result<Result<NodeChangesEvent, String>, ClientError> {
        let node = self.wanted.node;
        Ok(Ok(match item {
            ChangesItem::Batch { changes, next, end } => {
                self.next = Some(next);
                let parts = std::mem::take(&mut self.parts);
                let stamps =
                    parts.iter().chain(changes.iter()).map(|change| change.version.stamp.0);
                self.wanted.client.session.observe_newest(stamps);
                let changes = parts.into_iter().chain(changes.0).map(Into::into).collect();
                NodeChangesEvent::Batch { node, changes, next, end }
            }
            ChangesItem::Gap { from, to } => {
                self.next = Some(to);
                NodeChangesEvent::Gap { node, from, to }
            }
            ChangesItem::End { next } => {
                self.next = Some(next);
                self.stream = None;
                self.ended = true;
                NodeChangesEvent::End { node, next }
            }
            ChangesItem::Error(error) if error.kind() == ErrorKind::ChangeRequest => {
                return Err(self.end(ClientError::Refused(error)));
            }
            ChangesItem::Error(error) => return Ok(Err(error.to_string())),
        }))
    }
}
