//! Finds the members that are *degraded*, ten times a second, and tells the subsystems that wait
//! for them.
//!
//! A member is degraded if it has fallen silent, serves no clients, or has a slow or stalled disk.
//! Unlike an unreachable member, it is still asked and its answers count. It only comes last
//! wherever one of several members is chosen, and nothing waits for it that can do without it. So a
//! wrong verdict costs some time, but never makes a request fail.
//!
//! A node to which a majority of the members is silent is *cut off*. It sends its waiting consumers
//! and the members of its groups to other nodes, which may be going on without it.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};

use crate::Core;
use crate::base::failover::TICK_MS;
use crate::runtime::health::{Degradation, Health};

impl Core {
    /// Time has passed. Early calls change nothing.
    pub(super) fn check_health(&mut self) {
        let kernel = &mut self.kernel;
        let now = kernel.now.mono;
        if now < kernel.check_health_at {
            return;
        }
        self.groups.confirm_terms_after_pause(kernel);
        kernel.check_health_at = now.plus_ms(TICK_MS);
        kernel.storage_health.tick(kernel.round_trip.ms());
        kernel.membership.tick(now, kernel.storage_health.pace(), kernel.is_closed);

        let diagnose = |node: NodeId| {
            if kernel.membership.is_silent(node) && !mutation::is(Mutation::WaitForSilent) {
                Some((node, Degradation::Silent))
            } else if kernel.membership.is_closed(node) {
                Some((node, Degradation::Closed))
            } else if kernel.membership.is_slow(node) && !mutation::is(Mutation::WaitForStalled) {
                Some((node, Degradation::Slow))
            } else {
                None
            }
        };
        let degraded: BTreeMap<_, _> = kernel.cluster.members().filter_map(diagnose).collect();
        let own = kernel.node();
        let before = std::mem::replace(&mut kernel.degraded, degraded.clone());
        let members = kernel.cluster.members();
        let ends = members.filter(|&node| kernel.membership.has_cut_link(node)).collect();
        let ends_before = std::mem::replace(&mut kernel.cut_link_ends, ends);
        let have_links_changed = ends_before != kernel.cut_link_ends;
        if have_links_changed || before != degraded {
            self.groups.handle_new_coordinators(kernel);
            self.cuts.handle_new_order(now);
        }
        self.notice_cut_off();
        for (&node, degradation) in &degraded {
            if node != own && before.get(&node) < Some(degradation) {
                self.tell_operations_of_degraded(node);
                if *degradation == Degradation::Silent {
                    self.cuts.handle_silent(&self.kernel, node);
                }
            }
        }
        let kernel = &mut self.kernel;
        let is_stalled = kernel.is_degraded(own) && kernel.storage_health.is_stalled();
        let gives_up = is_stalled && kernel.can_be_spared(kernel.cluster.voters());
        let had_given_up = std::mem::replace(&mut kernel.has_given_up_duties, gives_up);
        if gives_up && !had_given_up {
            self.give_up_duties();
        }
    }

    /// Finds out whether this node is cut off, and if so sends its consumers and groups elsewhere.
    fn notice_cut_off(&mut self) {
        let kernel = &mut self.kernel;
        let is_cut_off = !kernel.cluster.voters().is_met(|node| kernel.hears(node));
        let was_cut_off = std::mem::replace(&mut kernel.is_cut_off, is_cut_off);
        if is_cut_off {
            self.subscriptions.handle_cut_off(kernel);
        }
        if is_cut_off && !was_cut_off {
            self.groups.handle_new_coordinators(kernel);
        }
    }

    /// Ends the work that waits for this node's stalled disk, so that its clients go to other nodes.
    fn give_up_duties(&mut self) {
        self.tell_operations_of_degraded(self.kernel.node());
        self.stamps.wake_waiting();
        self.subscriptions.handle_stall(&self.kernel);
    }

    fn tell_operations_of_degraded(&mut self, node: NodeId) {
        self.for_each_table(|table, kernel| table.handle_degraded(kernel, node));
    }
}
