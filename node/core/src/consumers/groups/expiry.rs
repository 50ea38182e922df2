//! Deletes groups that nobody has used for `Limits::group_idle_ms_max`.
//!
//! From time to time a node *sweeps*: it lists all groups, and looks at those that it coordinates,
//! one after the other. Describing a group makes the node read it, as for any client.
//!
//! Invariants:
//!
//! - A group with members never expires.
//! - A group expires only once its coordinator has had it for the time between two sweeps. So members
//!   that the previous coordinator failed to store have time to come back.

use starling_wire::{GroupRequest, Request, Response};

use super::{Groups, Purpose, coordinator, records};
use crate::base::types::Instant;
use crate::runtime::kernel::Kernel;

/// The longest time between two sweeps, in milliseconds.
const INTERVAL_MS_MAX: u64 = 600_000;

/// The state of the sweeps.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// When the next sweep begins; `None` during a sweep.
    due: Option<Instant>,
    /// The groups that the current sweep has yet to look at.
    left: Vec<String>,
}

impl Sweep {
    pub(super) fn new() -> Self {
        Self { due: Some(Instant::default()), left: Vec::new() }
    }

    /// When the next sweep begins; `None` if groups do not expire.
    pub(super) fn poll_timeout(&self, kernel: &Kernel) -> Option<Instant> {
        kernel.limits.group_idle_ms_max.and(self.due)
    }
}

fn interval_ms(kernel: &Kernel) -> u64 {
    kernel.limits.group_idle_ms_max.map_or(INTERVAL_MS_MAX, |ms| (ms / 4).min(INTERVAL_MS_MAX))
}

impl Groups {
    pub(super) fn sweep_if_due(&mut self, kernel: &Kernel) {
        if self.sweep.poll_timeout(kernel).is_some_and(|due| due <= kernel.now.mono) {
            self.sweep.due = None;
            self.read_groups(Purpose::SweepList, None);
        }
    }

    /// Handles a page of the list of groups. After an error, the next sweep tries again.
    pub(super) fn handle_sweep_list(&mut self, kernel: &Kernel, response: Response) {
        if let Response::Page { rows, cursor } = response {
            let is_own = |group: &String| coordinator(kernel, group) == Some(kernel.node());
            self.sweep.left.extend(records::group_names(&rows).filter(is_own));
            if cursor.is_some() {
                return self.read_groups(Purpose::SweepList, cursor);
            }
        }
        self.sweep_next(kernel);
    }

    /// The group was described, so it is open unless that has failed.
    pub(super) fn handle_sweep_described(&mut self, kernel: &Kernel, group: &str) {
        let idle_ms_max = kernel.limits.group_idle_ms_max.unwrap_or(u64::MAX);
        let has_expired = self.open.get(group).is_some_and(|known| {
            known.is_idle()
                && interval_ms(kernel) <= kernel.now.mono.since_ms(known.ready_at)
                && idle_ms_max <= kernel.time.age_ms(kernel.now).saturating_sub(known.used_ms)
        });
        if has_expired {
            tracing::info!(group, "deleting a consumer group that has long been unused");
            self.ask_coordinator(group, Purpose::SweepDelete, GroupRequest::Delete);
        } else {
            self.sweep_next(kernel);
        }
    }

    pub(super) fn sweep_next(&mut self, kernel: &Kernel) {
        match self.sweep.left.pop() {
            Some(group) => {
                self.ask_coordinator(&group, Purpose::SweepDescribe, GroupRequest::Describe);
            }
            None => self.sweep.due = Some(kernel.now.mono.plus_ms(interval_ms(kernel))),
        }
    }

    fn ask_coordinator(&mut self, group: &str, purpose: Purpose, request: GroupRequest) {
        self.ask(group, purpose, Request::Group { group: group.into(), request });
    }
}
