//! Nodes come and go, while their places stay: a place has an address, a disk and a clock, and the
//! faults are aimed at it.
//!
//! Invariants:
//!
//! - A vacant place has an empty disk and no process, and no incident is recorded for it.
//! - A place stays vacant for longer than any fault lasts, so that none hands what one node had to
//!   the next.

use std::process::ExitStatus;
use std::time::Duration;

use starling_client::{RingRole, RingStatus};
use starling_clock::NodeId;
use starling_sim::history::IncidentKind;

use super::super::disk::empty;
use super::super::run::NODE_SETTINGS;
use super::super::time::micros;
use super::{Cluster, Condition};
use crate::processes::HarnessError;

/// How long a place stays vacant.
const VACANCY: Duration = Duration::from_secs(12);
/// The exit codes of a node that was removed: at that moment, when it asks to join again, and when
/// it starts again.
const REMOVED: [i32; 3] = [0, 2, 3];
/// The exit code of a node that has reached no seed for a minute.
const NO_SEED: i32 = 4;

impl Cluster {
    /// The places that have a node, which may be down.
    pub(in crate::real) fn occupied(&self) -> Vec<usize> {
        (0..self.len()).filter(|&index| !self.is_vacant(index)).collect()
    }

    pub(in crate::real) fn is_vacant(&self, index: usize) -> bool {
        self.conditions[index].vacant_until_us.is_some()
    }

    /// From now on a node with an empty disk joins the cluster, as it must once the ring has
    /// changed.
    pub(in crate::real) fn name_seeds(&mut self) {
        let seeds = self.network.places.iter().map(|place| place.reached_at.to_string());
        let seeds = seeds.collect::<Vec<_>>().join(",");
        self.add_environment(&[("STARLING_CLUSTER__JOIN".to_owned(), seeds)]);
    }

    /// A node that is a spare or about to be one, which is started if there is none; `None` if there
    /// is no place for it.
    pub(in crate::real) fn spare(
        &mut self,
        status: &RingStatus,
    ) -> Result<Option<NodeId>, HarnessError> {
        let is_spare = |node: &NodeId| match status.member(*node) {
            Some(member) => member.role == RingRole::Spare,
            None => !self.operator.has_dismissed(*node),
        };
        if let Some(node) = self.occupied().into_iter().map(|index| self.id(index)).find(is_spare) {
            return Ok(Some(node));
        }
        let now_us = self.recorder.clock.now_us();
        let is_free =
            |it: &Condition| it.vacant_until_us.is_some_and(|until_us| until_us <= now_us);
        let Some(index) = self.conditions.iter().position(is_free) else { return Ok(None) };
        let node = NodeId(self.recorder.history.borrow().nodes.last().map_or(1, |last| last.0 + 1));
        self.recorder.history.borrow_mut().nodes.push(node);
        self.recorder.say(&format!("node {node} joins, in place {}", index + 1));
        self.processes.prepare_joiner(index, node, self.network.places[index], NODE_SETTINGS)?;
        let condition = &mut self.conditions[index];
        (condition.vacant_until_us, condition.is_joining) = (None, true);
        let skew_ms = condition.skew_ms;
        if skew_ms != 0 {
            self.incident(index, IncidentKind::Clock { skew_ms: 0 });
            self.incident(index, IncidentKind::Clock { skew_ms });
        }
        self.start(index)?;
        Ok(Some(node))
    }

    /// A node has stored the ring.
    pub(in crate::real) fn note_joined(&mut self, index: usize) {
        self.conditions[index].is_joining = false;
    }

    /// Kills a node for good.
    pub(in crate::real) fn give_up(&mut self, node: NodeId) -> Result<(), HarnessError> {
        let place = self.occupied().into_iter().find(|&index| self.id(index) == node);
        let Some(index) = place else { return Ok(()) };
        self.recorder.say(&format!("node {node} is killed for good"));
        self.kill(index)?;
        self.incident(index, IncidentKind::GivenUp { is_running: false });
        self.vacate(index)
    }

    /// A node has ended by itself. Returns whether a change of the ring explains that. If it has
    /// left although it is still a member, the ring never settles.
    pub(in crate::real) fn handle_exit(
        &mut self,
        index: usize,
        status: ExitStatus,
    ) -> Result<bool, HarnessError> {
        let node = self.id(index);
        match status.code() {
            Some(code) if REMOVED.contains(&code) && self.operator.has_dismissed(node) => {
                self.recorder.say(&format!("node {node} has left"));
                self.incident(index, IncidentKind::Left { is_dead: false });
                self.vacate(index).map(|()| true)
            }
            Some(NO_SEED) if self.conditions[index].is_empty() => {
                self.recorder.say(&format!("node {node} has reached no seed, and starts again"));
                self.start(index).map(|()| true)
            }
            _ => Ok(false),
        }
    }

    fn vacate(&mut self, index: usize) -> Result<(), HarnessError> {
        let Condition { is_full, skew_ms, .. } = self.conditions[index];
        let vacant_until_us = Some(self.recorder.clock.now_us() + micros(VACANCY));
        self.conditions[index] =
            Condition { is_full, skew_ms, vacant_until_us, ..Condition::default() };
        empty(&self.data(index))
    }
}
