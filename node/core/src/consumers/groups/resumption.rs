//! After its own pause, a node checks that it is still the coordinator of its groups.
//!
//! While the node was frozen, another one may have raised a group's term. Joins and heartbeats are
//! answered from memory, so without the check they would get a generation that is already outdated.

use super::fenced::check_term;
use super::tasks::{Failure, Outcome};
use super::{Groups, coordinator};
use crate::base::failover::{PING_TIMEOUT_TICKS_MIN, TICK_MS};
use crate::runtime::kernel::Kernel;
use crate::runtime::task::Task;

/// If a check of health is this many milliseconds late, peers may have counted this node as silent.
const PAUSE_MS_MIN: u64 = (PING_TIMEOUT_TICKS_MIN as u64 - 1) * TICK_MS;

impl Groups {
    /// If this node has just resumed from a pause, reads the term of each group. Meanwhile the
    /// group's requests wait.
    pub(crate) fn confirm_terms_after_pause(&mut self, kernel: &mut Kernel) {
        let due = kernel.check_health_at;
        if kernel.now.mono < due.plus_ms(PAUSE_MS_MIN) || self.paused_at.replace(due) == Some(due) {
            return;
        }
        let mut terms = Vec::new();
        for (name, group) in self.open.iter_mut().filter(|(_, group)| group.is_served()) {
            group.is_confirming_term = true;
            terms.push((name.clone(), group.term));
        }
        for (name, term) in terms {
            let group = name.clone();
            let task = Task::new(|mut cx| async move {
                Outcome::Confirmation(check_term(&mut cx, &name, term).await.map(drop))
            });
            self.spawn(kernel, Some(&group), task);
        }
    }

    /// Serves the requests that have waited, unless the group has had another coordinator.
    pub(super) fn end_confirmation(
        &mut self,
        kernel: &mut Kernel,
        group: &str,
        result: &Result<(), Failure>,
    ) {
        if matches!(result, Err(Failure::Deposed)) {
            return self.give_up(kernel, group, coordinator(kernel, group));
        }
        // If the term could not be read, the members go on. Each commit checks it again.
        let known = self.open.get_mut(group).expect("its task was not cancelled");
        known.is_confirming_term = false;
        for asked in std::mem::take(&mut known.waiting) {
            self.serve(kernel, group, asked);
        }
    }
}
