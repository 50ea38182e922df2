//! [`Requirement`]: what this node knows of the cluster's requirement of logins.
//!
//! Invariants:
//!
//! - A new disk knows nothing until a majority has told it the keyspaces, or it has seen that logins
//!   are required.
//! - What is known stays known, also while the node lags behind a change of the keyspaces.

use starling_core::Core;
use starling_core::keyspaces::Logins;
use tokio::sync::watch;

/// The refusal of a node without `access.enabled` in a cluster that requires logins.
pub(crate) const UNMET: &str = "the cluster requires logins, but this node lacks access.enabled, so it serves no clients: set that and restart the node, or have an admin run `starling user logins optional`";
/// The refusal of such a node until it knows.
pub(super) const UNKNOWN: &str = "this node has a new disk, and does not know yet whether the cluster requires logins: start the nodes that are down (`starling status` names them), or use another node";

/// The cluster's requirement of logins. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Requirement {
    known: watch::Sender<Option<Logins>>,
    /// Makes open streams check their rights again.
    changed: watch::Sender<()>,
    /// This node has `access.enabled`.
    has_logins: bool,
}

impl Requirement {
    pub(super) fn new(changed: watch::Sender<()>, has_logins: bool) -> Self {
        Self { known: watch::Sender::new(None), changed, has_logins }
    }

    /// `None` while the node does not know it.
    pub(crate) fn get(&self) -> Option<Logins> {
        *self.known.borrow()
    }

    /// Whether the cluster requires logins, and this node lacks them.
    pub(crate) fn is_unmet(&self) -> bool {
        !self.has_logins && self.get().is_some_and(|logins| logins.are_required)
    }

    /// Takes over what the core knows.
    pub(crate) fn follow(&self, core: &Core) {
        let logins = core.keyspaces().logins();
        let is_news = match self.get() {
            Some(known) => known != logins,
            None => logins.are_required || core.has_learned_keyspaces(),
        };
        if is_news {
            self.set(logins);
        }
    }

    pub(crate) fn set(&self, logins: Logins) {
        self.known.send_replace(Some(logins));
        self.changed.send_replace(());
    }

    /// Waits until the requirement is known and satisfies `condition`.
    pub(crate) async fn until(&self, condition: impl Fn(Logins) -> bool) {
        let mut known = self.known.subscribe();
        // It cannot fail, because `self` has a sender.
        let _ = known.wait_for(|known| known.is_some_and(&condition)).await;
    }
}
