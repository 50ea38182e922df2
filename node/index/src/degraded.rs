//! Notices when members fall silent or their disks stall. A subscription at such a member would wait
//! for seconds, whereas a new one goes to another replica at once.

use std::pin::pin;

use futures_util::future::{Either, select};
use starling_clock::NodeId;
use starling_core::Snapshot;

use crate::host::{Host, until};

/// The members that are degraded.
pub(crate) fn members(snapshot: &Snapshot) -> Vec<NodeId> {
    let degraded =
        snapshot.members.iter().filter(|member| member.state.health.degradation.is_some());
    degraded.map(|member| member.node).collect()
}

/// Waits for `work`. Returns `None` as soon as the degraded members are no longer the `known` ones.
pub(crate) async fn unless_changed<F: Future>(
    host: &dyn Host,
    known: &[NodeId],
    work: F,
) -> Option<F::Output> {
    let changed = until(host, |snapshot| members(snapshot) != known);
    match select(pin!(changed), pin!(work)).await {
        Either::Left(_) => None,
        Either::Right((output, _)) => Some(output),
    }
}

/// Runs a read, and begins it again whenever another member becomes degraded.
pub(crate) async fn restart_if_member_degrades<F: Future>(
    host: &dyn Host,
    read: impl Fn() -> F,
) -> F::Output {
    loop {
        let known = members(&host.snapshot());
        let has_another = |now: &Snapshot| members(now).iter().any(|node| !known.contains(node));
        let another_degrades = pin!(until(host, has_another));
        if let Either::Left((output, _)) = select(Box::pin(read()), another_degrades).await {
            return output;
        }
    }
}
