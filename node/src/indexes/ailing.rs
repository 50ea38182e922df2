//! Notices when members fall silent or their disks stall. A subscription at such a member would wait
//! for seconds, whereas a new one goes to another replica at once.

use std::future::pending;

use starling_client::NodeId;

use crate::handle::{Handle, Snapshot};

/// The members that are ailing.
pub(super) fn members(snapshot: &Snapshot) -> Vec<NodeId> {
    snapshot
        .members
        .iter()
        .filter(|it| it.state.health.ailment.is_some())
        .map(|it| it.node)
        .collect()
}

/// Waits until the ailing members are no longer the `known` ones.
pub(super) async fn changed(handle: &Handle, known: &[NodeId]) {
    if handle.until(|now| members(now) != known).await.is_none() {
        pending::<()>().await;
    }
}

/// Runs a read, and begins it again whenever another member starts to ail.
pub(super) async fn evade<F: Future>(handle: &Handle, read: impl Fn() -> F) -> F::Output {
    loop {
        let known = members(&handle.snapshot());
        let has_another = |now: &Snapshot| members(now).iter().any(|node| !known.contains(node));
        tokio::select! {
            biased;
            output = Box::pin(read()) => return output,
            Some(()) = handle.until(has_another) => {}
        }
    }
}
