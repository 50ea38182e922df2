//! What happens to nodes: planned faults, crashes and starts.
//!
//! Invariants:
//!
//! - The state of the cluster follows from the active faults: it is recomputed whenever one begins
//!   or ends.
//! - A node that is down restarts by itself, unless data on its disk was destroyed and storage
//!   refuses to open.

use rand::{Rng, RngExt};
use starling_clock::{DiskId, NodeId};
use starling_core::types::Input;
use starling_ring::{Epoch, Member};
use starling_storage::{CrashMode, Fault, offline};

use super::event::Event;
use super::node::{BootError, Entry, guard};
use super::plan::{FaultKind, Shape, WrongList};
use super::world::{BEGIN_US, NOBODY, World};
use crate::history::{Incident, IncidentKind};

/// How long a third of the processes wait for further batchable inputs, in microseconds.
const GATHER_US: u64 = 500;
/// A silent connection is closed after at most this long, in microseconds.
const LINK_SILENT_US: u64 = 5_000_000;

impl World {
    pub(super) fn incident(&mut self, node: usize, what: IncidentKind) {
        let (at_us, id) = (self.now_us, self.nodes[node].id);
        self.trace.note(at_us, id.0, 20, 0, || format!("{what:?}"));
        self.history.incidents.push(Incident { at_us, node: id, what });
    }

    pub(super) fn fault_begins(&mut self, index: usize) {
        self.redirect(index);
        if let FaultKind::Change(_) | FaultKind::Aimed(_) = self.plan.faults[index].kind {
            // It is active until its moment has come.
            return self.active.push(index);
        }
        if self.plan.faults[index].kind.destroys() {
            self.destroy(index);
            return;
        }
        self.tell_clock(index);
        self.active.push(index);
        self.strike(index);
        self.work_out();
        self.tell_clock(index);
    }

    /// Does what a fault does once, at its beginning.
    fn strike(&mut self, index: usize) {
        let fault = self.plan.faults[index].clone();
        match fault.kind {
            FaultKind::Crash { node, calls, mode, recovery } => {
                let to_us = BEGIN_US + fault.to_us;
                let node = self.index_of(node);
                let target = &mut self.nodes[node];
                if target.running.is_some() {
                    target.crash_mode = mode;
                    target.recovery_crash = recovery;
                    target.down_until_us = target.down_until_us.max(to_us);
                    target.disk.inject(target.disk.calls() + calls, Fault::Crash);
                }
            }
            FaultKind::Eio { node, calls } => {
                let node = self.index_of(node);
                let target = &mut self.nodes[node];
                target.disk_faulty = true;
                target.disk.inject(target.disk.calls() + calls, Fault::Io);
            }
            FaultKind::Full { node, room } => {
                let node = self.index_of(node);
                self.note_given_way(node);
                let target = &mut self.nodes[node];
                target.disk_faulty = true;
                target.disk.set_capacity(Some(target.disk.used() + room));
                if room % 2 == 0 && target.running.is_some() {
                    self.at_life(fault.to_us.abs_diff(fault.from_us) / 2, node, Event::Restart);
                }
            }
            FaultKind::Stop { node } => {
                let to_us = BEGIN_US + fault.to_us;
                let node = self.index_of(node);
                let target = &mut self.nodes[node];
                if target.running.is_some() {
                    target.down_until_us = target.down_until_us.max(to_us);
                    self.at_life(0, node, Event::Input(Box::new(Input::Stop)));
                }
            }
            FaultKind::Members { node, .. } if self.is_listed(node) => {
                self.end_process(self.index_of(node));
            }
            FaultKind::KillAll => {
                let to_us = BEGIN_US + fault.to_us;
                for node in 0..self.nodes.len() {
                    let target = &mut self.nodes[node];
                    if target.running.is_some() {
                        target.down_until_us = target.down_until_us.max(to_us);
                        self.end_process(node);
                    }
                }
            }
            FaultKind::Rough { .. }
            | FaultKind::Narrow { .. }
            | FaultKind::Partition(_)
            | FaultKind::Pause(_)
            | FaultKind::Slow { .. }
            | FaultKind::SlowDisk { .. }
            | FaultKind::SkewAll { .. }
            | FaultKind::Skew { .. }
            | FaultKind::Drift { .. }
            | FaultKind::HotKey { .. }
            | FaultKind::Members { .. }
            | FaultKind::Change(_)
            | FaultKind::Aimed(_) => {}
            FaultKind::FlipBits { .. }
            | FaultKind::LoseFile { .. }
            | FaultKind::Replace { .. }
            | FaultKind::Restore { .. } => unreachable!("`destroy` does these"),
        }
    }

    pub(super) fn fault_ends(&mut self, index: usize) {
        self.tell_clock(index);
        self.active.retain(|&active| active != index);
        match self.plan.faults[index].kind {
            FaultKind::Change(_) | FaultKind::Aimed(_) => return,
            FaultKind::Full { node, .. } => {
                let node = self.index_of(node);
                self.note_given_way(node);
                self.nodes[node].disk.set_capacity(None);
            }
            FaultKind::Members { node, .. } if node.0 <= self.nodes.len() as u64 => {
                let node = self.index_of(node);
                self.end_process(node);
                self.start_later(node);
            }
            _ => {}
        }
        self.work_out();
        self.tell_clock(index);
    }

    /// Whether the node is there, and starts with a member list.
    fn is_listed(&self, node: NodeId) -> bool {
        self.nodes.get(self.index_of(node)).is_some_and(|node| node.entry == Entry::Listed)
    }

    /// Kills the process, if it runs; it restarts later.
    fn end_process(&mut self, node: usize) {
        if self.nodes[node].running.is_some() {
            self.nodes[node].crash_mode = CrashMode::KeepAll;
            self.crash(node);
        }
    }

    /// The ring in the node's configuration. For a new data directory it is always right: operators
    /// check the member list then.
    fn configured(&self, node: usize) -> Epoch {
        let right = &self.settings.epoch;
        let id = self.nodes[node].id;
        if !self.is_listed(id) {
            let alone = vec![Member { node: id, zone: self.nodes[node].zone.clone(), weight: 1 }];
            return Epoch::new(1, right.partitions(), alone).expect("one node is a ring");
        }
        let list = self.active.iter().find_map(|&index| match self.plan.faults[index].kind {
            FaultKind::Members { node, list } if node == id => Some(list),
            _ => None,
        });
        let Some(list) = list.filter(|_| self.nodes[node].members.is_some()) else {
            return right.clone();
        };
        let mut members = right.members().to_vec();
        match list {
            WrongList::Lacks(other) => members.retain(|member| member.node != other),
            WrongList::Alone => members.retain(|member| member.node == id),
            WrongList::Adds => {
                let node = NodeId(self.nodes.len() as u64 + 1);
                members.push(Member { node, zone: String::new(), weight: 1 });
            }
        }
        Epoch::new(right.number(), right.partitions(), members).expect("the node itself is there")
    }

    fn tell_clock(&mut self, index: usize) {
        let nodes = match self.plan.faults[index].kind {
            FaultKind::Skew { node, .. } | FaultKind::Drift { node, .. } => {
                let node = self.index_of(node);
                node..node + 1
            }
            FaultKind::SkewAll { .. } => 0..self.nodes.len(),
            _ => return,
        };
        for node in nodes {
            let skew_ms = self.skew_us(node) / 1000;
            self.incident(node, IncidentKind::Clock { skew_ms });
        }
    }

    /// How far the node's wall clock is ahead, in microseconds.
    pub(super) fn skew_us(&self, node: usize) -> i64 {
        let id = self.nodes[node].id;
        let skew = |&index: &usize| {
            let fault = &self.plan.faults[index];
            match fault.kind {
                FaultKind::Skew { node, skew_ms } if node == id => skew_ms * 1000,
                FaultKind::SkewAll { skew_ms } => skew_ms * 1000,
                FaultKind::Drift { node, per_second_us } if node == id => {
                    let from_us = BEGIN_US + fault.from_us;
                    let passed_ms = self.now_us.saturating_sub(from_us) / 1000;
                    per_second_us * i64::try_from(passed_ms).expect("runs are short") / 1000
                }
                _ => 0,
            }
        };
        self.active.iter().map(skew).sum()
    }

    /// Applies the active faults.
    pub(super) fn work_out(&mut self) {
        self.network.clear();
        let paused: Vec<bool> = self.nodes.iter().map(|node| node.paused).collect();
        for node in &mut self.nodes {
            (node.paused, node.slow, node.slow_disk) = (false, 1, 1);
        }
        let mut hot = None;
        let cut_off = self.nodes.iter().filter(|node| node.is_cut_off);
        let mut shapes: Vec<Shape> = cut_off.map(|node| Shape::Split(vec![node.id])).collect();
        for &index in &self.active {
            match &self.plan.faults[index].kind {
                FaultKind::Rough { lost, repeated, delay_us } => {
                    self.network.make_rough(*lost, *repeated, *delay_us);
                }
                FaultKind::Narrow { bytes_per_ms } => self.network.make_narrow(*bytes_per_ms),
                FaultKind::Partition(shape) => shapes.push(shape.clone()),
                FaultKind::Pause(node) => {
                    // In a ring that begins small, the node may not have joined yet.
                    let node = self.index_of(*node);
                    if let Some(node) = self.nodes.get_mut(node) {
                        node.paused = true;
                    }
                }
                FaultKind::Slow { node, factor } => {
                    let node = self.index_of(*node);
                    self.nodes[node].slow = self.nodes[node].slow.max(*factor);
                }
                FaultKind::SlowDisk { node, factor } => {
                    let node = self.index_of(*node);
                    self.nodes[node].slow_disk = self.nodes[node].slow_disk.max(*factor);
                }
                FaultKind::HotKey { key, per_mille } => hot = Some((*key, *per_mille)),
                FaultKind::Crash { .. }
                | FaultKind::Full { .. }
                | FaultKind::Eio { .. }
                | FaultKind::FlipBits { .. }
                | FaultKind::LoseFile { .. }
                | FaultKind::Replace { .. }
                | FaultKind::Restore { .. }
                | FaultKind::Stop { .. }
                | FaultKind::Members { .. }
                | FaultKind::KillAll
                | FaultKind::SkewAll { .. }
                | FaultKind::Skew { .. }
                | FaultKind::Drift { .. }
                | FaultKind::Change(_)
                | FaultKind::Aimed(_) => {}
            }
        }
        for shape in &shapes {
            self.network.partition(shape);
        }
        self.clients.workload.set_hot(hot);
        for (a, b, connection) in self.network.dying() {
            let longest_us = [1_000_000, LINK_SILENT_US][self.random.random_range(0..2)];
            let after_us = self.random.random_range(300_000..longest_us);
            self.at(after_us, NOBODY, Event::LinkDies { a, b, connection });
        }
        for (node, was_paused) in paused.into_iter().enumerate() {
            if was_paused && !self.nodes[node].paused {
                self.resume(node);
            }
        }
    }

    /// Ends the node's process or cuts its power, as its crash mode says.
    pub(super) fn crash(&mut self, node: usize) {
        let mode = self.nodes[node].crash_mode;
        self.end_life(node, mode, IncidentKind::Crashed { power: mode != CrashMode::KeepAll });
    }

    /// Ends the process; `mode` decides what is left of unsynced data.
    fn end_life(&mut self, node: usize, mode: CrashMode, how: IncidentKind) {
        self.note_trimmed(node);
        self.note_given_way(node);
        let target = &mut self.nodes[node];
        target.disk.crash();
        let was_running = target.running.take().is_some();
        target.disk.restart(mode);
        target.life += 1;
        target.crash_mode = CrashMode::LoseUnsynced;
        // A power loss also counts while the node is down or starting: what the last process left
        // unsynced may be lost.
        if was_running || mode != CrashMode::KeepAll {
            self.incident(node, how);
        }
        if was_running {
            for peer in 0..self.nodes.len() {
                if peer != node {
                    let within_us = if mode == CrashMode::KeepAll { 2_000 } else { 1_000_000 };
                    self.disconnect(node, peer, within_us);
                }
            }
        }
        self.start_later(node);
    }

    /// The node's disk lacks data that it once had: restarts the process with a new disk id.
    pub(super) fn set_back(&mut self, node: usize) {
        self.nodes[node].crash_mode = CrashMode::KeepAll;
        self.crash(node);
        let id = DiskId(self.random.next_u64());
        // If this fails, the node notices again.
        let _ = offline::renew(&self.nodes[node].disk, id);
    }

    /// The core has stopped: executes and syncs the waiting writes, as `io` does, then ends the
    /// process and cuts the power.
    pub(super) fn stopped(&mut self, node: usize) {
        let running = self.running(node);
        let waiting = std::mem::take(&mut running.writes);
        let closed = guard(|| {
            running.writer.execute(waiting);
            let is_synced = running.writer.storage_mut().sync().is_ok();
            running.writer.storage_mut().save_notes();
            is_synced
        });
        match closed {
            _ if self.nodes[node].disk.is_crashed() => self.crash(node),
            Err(message) => self.panicked(node, message),
            Ok(true) => self.end_life(node, CrashMode::LoseUnsynced, IncidentKind::Stopped),
            Ok(false) => {
                self.incident(node, IncidentKind::SyncFailed);
                self.crash(node);
            }
        }
    }

    pub(super) fn panicked(&mut self, node: usize, message: String) {
        self.incident(node, IncidentKind::Panicked { message });
        self.nodes[node].crash_mode = CrashMode::KeepAll;
        self.crash(node);
    }

    /// After a failed sync or write, storage takes no more writes; an operator restarts the node
    /// after a while.
    pub(super) fn poisoned(&mut self, node: usize) {
        let running = self.running(node);
        if std::mem::replace(&mut running.poisoned, true) {
            return;
        }
        self.incident(node, IncidentKind::SyncFailed);
        let after_us = self.random.random_range(100_000..3_000_000);
        let modes = [CrashMode::KeepAll, CrashMode::KeepAll, CrashMode::LoseUnsynced];
        let mode = modes[self.random.random_range(0..3)];
        let target = &mut self.nodes[node];
        target.crash_mode = mode;
        self.at_life(after_us, node, Event::Restart);
    }

    pub(super) fn start_later(&mut self, node: usize) {
        if self.nodes[node].is_gone || std::mem::replace(&mut self.nodes[node].booting, true) {
            return;
        }
        let pause_us = self.random.random_range(20_000..200_000);
        let down_us = self.nodes[node].down_until_us.saturating_sub(self.now_us);
        self.at(pause_us.max(down_us), node, Event::Boot);
    }

    pub(super) fn boot(&mut self, node: usize) {
        self.nodes[node].booting = false;
        if self.nodes[node].running.is_some() || self.nodes[node].is_gone {
            return;
        }
        if self.now_us < self.nodes[node].down_until_us {
            self.start_later(node);
            return;
        }
        if self.nodes[node].entry == Entry::Joins {
            return self.ask_to_join(node);
        }
        let (seed, now) = (self.random.next_u64(), self.now(node));
        let epoch = self.configured(node);
        let booted = self.nodes[node].boot(&self.settings, &epoch, seed, now);
        match booted {
            Ok(()) => {
                self.nodes[node].down_until_us = 0;
                // Scripts count messages and microseconds, so their nodes gather only if they are told to.
                if self.inbox.is_none() && (seed >> 9).is_multiple_of(3) {
                    self.running(node).gathers_us = GATHER_US;
                }
                self.input(node, Box::new(Input::Timeout));
            }
            Err(BootError::Crashed) => self.crash(node),
            Err(BootError::Removed { is_dead }) => self.leave(node, is_dead),
            // It restarts once its list is right.
            Err(BootError::OtherMembers) => {
                self.trace.note(self.now_us, node as u64 + 1, 25, 0, || "refuses".to_owned());
            }
            Err(BootError::Again(_)) if self.nodes[node].disk_faulty => {
                self.nodes[node].disk.restart(CrashMode::KeepAll);
                self.start_later(node);
            }
            Err(BootError::Again(error) | BootError::Lost(error)) => {
                self.trace.note(self.now_us, node as u64 + 1, 21, 0, || error.clone());
                if !self.nodes[node].damaged {
                    self.incident(node, IncidentKind::Unopenable { error });
                }
            }
            Err(BootError::Panicked(message)) => {
                self.incident(node, IncidentKind::Panicked { message });
            }
        }
    }
}
