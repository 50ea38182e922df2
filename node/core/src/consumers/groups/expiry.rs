//! Deletes groups that nobody has used for `Limits::group_idle_ms_max`.
//!
//! From time to time a node *sweeps*: it lists all groups, and looks at those that it coordinates,
//! one after the other. Describing a group makes the node read it, as for any client.
//!
//! Invariants:
//!
//! - A group with members never expires.
//! - A group expires only after this node has coordinated it for one interval of sweeps. So members
//!   that the previous coordinator failed to store have time to come back.

use starling_wire::{GroupRequest, Request};

use super::tasks::{Call, Context, Outcome};
use super::{Groups, coordinator, listing};
use crate::base::types::Instant;
use crate::runtime::kernel::Kernel;
use crate::runtime::task::Task;

/// The longest time between two sweeps, in milliseconds.
const INTERVAL_MS_MAX: u64 = 600_000;

fn interval_ms(kernel: &Kernel) -> u64 {
    kernel.limits.group_idle_ms_max.map_or(INTERVAL_MS_MAX, |ms| (ms / 4).min(INTERVAL_MS_MAX))
}

/// Ignores errors, because the next sweep tries again.
async fn sweep(mut cx: Context) -> Outcome {
    let mut groups = Vec::new();
    _ = listing::read_names(&mut cx, &mut groups).await;
    cx.kernel(|kernel| groups.retain(|group| coordinator(kernel, group) == Some(kernel.node())));
    while let Some(group) = groups.pop() {
        let request = GroupRequest::Describe;
        cx.request(Request::Group { group: group.as_str().into(), request }).await;
        cx.call(Call::DeleteIfExpired(group)).await;
    }
    Outcome::Swept
}

impl Groups {
    /// When the next sweep begins; `None` during a sweep, or if groups do not expire.
    pub(super) fn next_sweep(&self, kernel: &Kernel) -> Option<Instant> {
        kernel.limits.group_idle_ms_max.and(self.sweep_due)
    }

    pub(super) fn sweep_if_due(&mut self, kernel: &mut Kernel) {
        if self.next_sweep(kernel).is_some_and(|due| due <= kernel.now.mono) {
            self.sweep_due = None;
            self.spawn(kernel, None, Task::new(sweep));
        }
    }

    pub(super) fn end_sweep(&mut self, kernel: &Kernel) {
        self.sweep_due = Some(kernel.now.mono.plus_ms(interval_ms(kernel)));
    }

    /// The request that deletes a group, if the group is open here and has expired.
    pub(super) fn deletion_if_expired(&self, kernel: &Kernel, group: &str) -> Option<Request> {
        let (known, idle_ms_max) = self.open.get(group).zip(kernel.limits.group_idle_ms_max)?;
        let has_expired = known.is_idle()
            && kernel.now.mono.since_ms(known.ready_at) >= interval_ms(kernel)
            && kernel.time.age_ms(kernel.now).saturating_sub(known.used_ms) >= idle_ms_max;
        has_expired.then(|| {
            tracing::info!(group, "deleting a consumer group that has long been unused");
            Request::Group { group: group.into(), request: GroupRequest::Delete }
        })
    }
}
