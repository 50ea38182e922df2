//! [`Subscription`]: the items of a log, for a client that may read it.
//!
//! Invariants:
//!
//! - The core prepares the next item only once the last one was used.
//! - A client that lacks the right, or loses it while it waits in [`Subscription::next`], gets an error
//!   as its last item.
//! - What is dropped is closed.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use starling_core::types::SubscriptionId;
use starling_event::KeyspaceId;
use starling_wire::{ChangesItem, ChangesRequest, LogItem, LogRequest, WireError};
use tokio::sync::{mpsc, watch};

use super::{Command, Handle};
use crate::access::{Need, Principal, Right};

/// What a client wants to follow.
#[derive(Clone, Debug)]
pub(crate) enum Wanted {
    /// The node's own change log.
    Changes(ChangesRequest),
    /// The logs of partitions.
    Logs(LogRequest),
    /// The same for one request. The caller takes each item at once, and drops the subscription before
    /// it waits for anything else.
    Fetch(LogRequest),
}

/// An item for the stream of a subscription.
pub(crate) enum Item {
    /// Of a subscription to the node's own change log.
    Changes(Arc<ChangesItem>),
    /// Of one to the logs of partitions.
    Log(Arc<LogItem>),
}

impl Item {
    /// Whether the stream ends after it.
    pub(crate) fn is_last(&self) -> bool {
        match self {
            Self::Changes(item) => {
                matches!(**item, ChangesItem::End { .. } | ChangesItem::Error(_))
            }
            Self::Log(item) => matches!(**item, LogItem::End | LogItem::Error(_)),
        }
    }
}

/// What the rights to a subscription depend on.
enum Scope {
    /// The node's changes of this keyspace; `None`: of all.
    Changes(Option<String>),
    Logs(KeyspaceId),
}

enum State {
    /// The first item has not come yet.
    Begun,
    /// The caller has an item.
    Using,
    /// The core knows that the last item was used.
    Waiting,
    /// The core has sent the last item, or does not know the subscription.
    Ended(Option<Item>),
}

/// A listener's end of a stream of items from the core.
pub(crate) struct Subscription {
    handle: Handle,
    who: Principal,
    scope: Scope,
    id: SubscriptionId,
    items: mpsc::Receiver<Item>,
    rights: watch::Receiver<()>,
    state: State,
}

impl Subscription {
    pub(super) fn start(handle: Handle, who: Principal, wanted: Wanted) -> Self {
        let scope = match &wanted {
            Wanted::Changes(it) => Scope::Changes(it.keyspace.as_ref().map(|name| name.0.clone())),
            Wanted::Logs(it) | Wanted::Fetch(it) => Scope::Logs(KeyspaceId(it.keyspace)),
        };
        let (id, rights) = (SubscriptionId(handle.next_id()), handle.access().watch());
        let (sender, items) = mpsc::channel(1);
        let mut this = Self { handle, who, scope, id, items, rights, state: State::Begun };
        match this.check() {
            Ok(()) => this.handle.inbox().push([Command::Subscribe { id, wanted, items: sender }]),
            Err(error) => this.state = State::Ended(Some(this.error(error))),
        }
        this
    }

    /// The next item; `None` after the last one. The one before counts as used. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<Item> {
        // A copy, as the items are polled meanwhile. It has seen what the original has.
        let mut rights = self.rights.clone();
        loop {
            tokio::select! {
                biased;
                Ok(()) = rights.changed() => {
                    self.rights.clone_from(&rights);
                    self.end_if_forbidden();
                }
                item = std::future::poll_fn(|context| self.poll_next(context)) => return item,
            }
        }
    }

    /// As [`Self::next`], for callers that do not wait long: it does not notice a lost right.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Item>> {
        match &mut self.state {
            State::Ended(last) => return Poll::Ready(last.take()),
            State::Using => {
                self.handle.inbox().push([Command::Ready(self.id)]);
                self.state = State::Waiting;
            }
            State::Begun | State::Waiting => {}
        }
        let item = ready!(self.items.poll_recv(context));
        if matches!(self.state, State::Begun) && self.end_if_forbidden() {
            // The node has learned of the keyspace since the first check, or the right is gone.
            return self.poll_next(context);
        }
        let goes_on = item.as_ref().is_some_and(|item| !item.is_last());
        self.state = if goes_on { State::Using } else { State::Ended(None) };
        Poll::Ready(item)
    }

    fn check(&self) -> Result<(), WireError> {
        let may_read = |name: &str| self.handle.check(&self.who, Need::In(Right::Read, name));
        let snapshot = self.handle.snapshot();
        match &self.scope {
            // That of all keyspaces has the users too.
            Scope::Changes(None) => self.handle.check(&self.who, Need::Everywhere(Right::Admin)),
            Scope::Changes(Some(keyspace)) => may_read(keyspace),
            // The core refuses one that does not exist.
            Scope::Logs(id) => {
                snapshot.keyspaces.get_id(*id).map_or(Ok(()), |it| may_read(&it.settings.name))
            }
        }
    }

    /// Returns whether it has ended for this reason.
    fn end_if_forbidden(&mut self) -> bool {
        if matches!(self.state, State::Ended(_)) {
            return false;
        }
        let Err(error) = self.check() else { return false };
        self.handle.inbox().push([Command::Unsubscribe(self.id)]);
        self.state = State::Ended(Some(self.error(error)));
        true
    }

    fn error(&self, error: WireError) -> Item {
        match self.scope {
            Scope::Changes(_) => Item::Changes(Arc::new(ChangesItem::Error(error))),
            Scope::Logs(_) => Item::Log(Arc::new(LogItem::Error(error))),
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if !matches!(self.state, State::Ended(_)) {
            self.handle.inbox().push([Command::Unsubscribe(self.id)]);
        }
    }
}
