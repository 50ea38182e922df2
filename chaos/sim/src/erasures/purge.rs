//! Hurries the erased values off the disks at the end of a run, and then searches the disks and logs.
//!
//! A hurried purge drops the nodes' change logs, which the other checkers would take for a loss. So
//! it comes after the final state was recorded, and only its looks and panics enter the history.

use starling_storage::ErasureReport;
use starling_wire::{ErasuresRequest, Request};

use super::requests::Awaited;
use super::{KEYS, PARTITIONS, STEP_US, TABLE, TOPIC, contents, key_name};
use crate::history::IncidentKind;
use crate::world::World;

const PURGE_SECONDS_MAX: u64 = 120;

fn are_purged(reports: &[Option<ErasureReport>]) -> bool {
    let Some(Some(first)) = reports.first() else { return false };
    let is_done = |it: ErasureReport| it.digest == first.digest && it.purged == it.count;
    reports.iter().all(|report| report.is_some_and(is_done))
}

impl World {
    /// See the module documentation.
    pub(crate) fn purge_erased(&mut self) {
        let recorded = self.history.clone();
        if self.hurry_purge() {
            self.search_disks();
            self.search_final_logs();
        } else {
            self.history.erasing.unpurged = Some(format!("{:?}", self.erasures.reports));
        }
        let later = std::mem::replace(&mut self.history, recorded);
        let ended_us = self.history.ended_us;
        let panics = later
            .incidents
            .into_iter()
            .filter(|it| ended_us < it.at_us && matches!(it.what, IncidentKind::Panicked { .. }));
        self.history.incidents.extend(panics);
        self.history.erasing = later.erasing;
    }

    /// Returns whether all members say in time that the values have left their disks.
    fn hurry_purge(&mut self) -> bool {
        (0..PURGE_SECONDS_MAX).any(|_| {
            let node = self.any_node();
            self.ask_erasing(node, Request::Erasures(ErasuresRequest::Hurry), Awaited::Status);
            self.run_until(self.now_us + 1_000_000);
            are_purged(&self.erasures.reports)
        })
    }

    fn search_disks(&mut self) {
        for node in self.in_service.clone() {
            if self.nodes[node].running.is_some() {
                let bytes = contents(&self.nodes[node].disk, "");
                let look = self.begin_look(node, "files", false);
                self.note_values(look, &bytes);
            }
        }
    }

    /// Reads every copy of every log, which must still have the values that were not erased.
    fn search_final_logs(&mut self) {
        for keyspace in [TABLE, TOPIC] {
            for partition in 0..PARTITIONS {
                for node in self.homes_of(keyspace, partition) {
                    let keys = (0..KEYS)
                        .filter(|key| self.partition_of_erasable(keyspace, *key) == partition)
                        .map(|key| (keyspace, key_name(key)))
                        .collect();
                    let look = self.begin_look(node, "logs", false);
                    self.history.erasing.looks[look].only_keys = Some(keys);
                    self.read_whole_log(node, keyspace, partition, look);
                }
            }
        }
        self.run_until(self.now_us + STEP_US);
    }
}
