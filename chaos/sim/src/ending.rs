//! The end of a run: faults stop, everything must heal, and the final state is recorded.
//!
//! Invariants:
//!
//! - Healing has a limit in simulated time: what differs then is taken to differ forever.
//! - The final reads are ordinary operations, sent once all replicas are equal.

use starling_clock::Stamp;
use starling_core::executor::Writer;
use starling_storage::{LogAnswer, LogRequest, RequestId};

use super::clients::{FINAL_CLIENT, Intent, TIMEOUT_MS_MAX};
use super::keyspaces::SHED;
use super::members::SESSION_US;
use super::node::Node;
use super::world::World;
use crate::history::{Command, Equal, Replica};

/// Time for everything to heal, in microseconds.
const HEAL_US_MAX: u64 = 60_000_000;
/// Time for the clients' last requests to be answered or to time out, in microseconds.
const CLIENTS_END_US: u64 = 12_000_000;
/// Time for the last events to get into their logs, in microseconds. With lost disks, some may
/// never.
const LOGS_END_US_MAX: u64 = 20_000_000;
/// Keys that are read at the end.
const FINAL_READS_MAX: usize = 200;

impl World {
    /// Stops clients and faults, lets everything heal, and sends the final reads.
    pub(super) fn end(&mut self) {
        self.history.default_log_bytes = Some(self.settings.storage.change_bytes_max);
        self.clients.stopped = true;
        self.ring_operator.is_ending = true;
        let until_us = self.now_us + CLIENTS_END_US;
        while !self.clients.idle() && self.now_us < until_us {
            self.run_until(self.now_us + 200_000);
        }
        self.run_until(self.now_us + 500_000);
        for node in 0..self.nodes.len() {
            self.nodes[node].disk.clear_faults();
            if self.nodes[node].damaged && !self.nodes[node].is_gone {
                self.wipe(node);
                self.start_later(node);
            }
        }
        self.history.healing_from_us = self.now_us;
        let bound_us = self.now_us + HEAL_US_MAX;
        let mut wait_us = 500_000;
        while self.now_us < bound_us {
            self.run_until(self.now_us + wait_us);
            self.retire_the_forgotten();
            if self.is_ring_settled()
                && self.are_equal(Stamp::MAX)
                && self.know_keyspaces()
                && self.hints_are_delivered()
            {
                self.history.healed_at_us = Some(self.now_us);
                self.history.equal.push(Equal { at_us: self.now_us, up_to: Stamp::MAX });
                break;
            }
            wait_us = (wait_us * 3 / 2).min(5_000_000);
        }
        if self.history.healed_at_us.is_some() {
            self.final_reads();
            self.finish_topics();
            self.finish_expiry();
            self.finish_transactions();
            self.finish_indexes();
            self.settle_logs();
            self.drain_queues();
            self.finish_sinks();
            self.group.stopped = true;
            self.settle_logs();
        }
        self.stop_indexes();
        self.run_until(self.now_us + 1_000_000);
        self.let_requests_end();
        self.sample();
        for node in 0..self.nodes.len() {
            self.capture(node);
        }
        self.history.ended_us = self.now_us;
        for replica in self.history.replicas.values() {
            for event in &replica.events {
                self.trace.mix(&event.stamp.to_bytes());
            }
            for change in &replica.changes {
                self.trace.mix(&change.event.stamp.to_bytes());
            }
        }
        // A change log keeps the events that wait for their logs, so a purge needs complete logs.
        let has_healed = self.history.healed_at_us.is_some();
        if self.erasures.are_ready() && has_healed && self.are_logs_complete() {
            self.purge_erased();
        }
    }

    fn living(&self) -> impl Iterator<Item = &Node> + Clone {
        self.nodes.iter().filter(|node| !node.is_gone)
    }

    /// Lets requests finish whose clients gave up early.
    fn let_requests_end(&mut self) {
        let until_us = self.now_us + u64::from(TIMEOUT_MS_MAX) * 1000;
        let has_request =
            |node: &Node| node.running.as_ref().is_some_and(|running| running.core.in_flight() > 0);
        while self.now_us < until_us && self.nodes.iter().any(has_request) {
            self.run_until(self.now_us + 200_000);
        }
    }

    /// Whether every node knows the keyspaces that clients know to exist, and all know the same.
    fn know_keyspaces(&self) -> bool {
        let known = self.living().map(|it| it.running.as_ref().map(|it| it.core.keyspaces()));
        known.clone().zip(known.skip(1)).all(|(one, next)| one == next)
            && self.living().all(|node| {
                node.running.as_ref().is_some_and(|running| {
                    let known = running.core.keyspaces();
                    self.clients.keyspaces().iter().all(|name| known.get(name).is_some())
                })
            })
    }

    /// Whether no node holds a hint.
    fn hints_are_delivered(&self) -> bool {
        self.living().all(|node| {
            let writer = node.running.as_ref().map(|running| &running.writer);
            writer.is_some_and(|writer| writer.storage().hint_targets().is_empty())
        })
    }

    /// Whether no event waits for its log, and no log lacks any.
    fn are_logs_complete(&self) -> bool {
        self.living().all(|node| {
            let writer = node.running.as_ref().map(|running| &running.writer);
            writer
                .map(Writer::storage)
                .is_some_and(|it| it.status().pending_events == 0 && it.lacking_logs().is_empty())
        })
    }

    /// Waits until the logs are complete, and consumers idle for so long that dead members are
    /// gone.
    fn settle_logs(&mut self) {
        let until_us = self.now_us + LOGS_END_US_MAX;
        while (!self.are_logs_complete() || self.now_us < self.consumed_at_us + 3 * SESSION_US)
            && self.now_us < until_us
        {
            self.run_until(self.now_us + 500_000);
        }
    }

    fn final_reads(&mut self) {
        let keys: Vec<_> = self.clients.workload.keys().take(FINAL_READS_MAX).collect();
        let mut keyspaces: Vec<String> = self.clients.keyspaces().to_vec();
        keyspaces.extend(self.clients.has_shed().then(|| SHED.to_owned()));
        for (index, key) in keys.into_iter().enumerate() {
            for (number, keyspace) in keyspaces.iter().enumerate() {
                let sequence = (index * keyspaces.len() + number) as u64;
                let request = RequestId { client: FINAL_CLIENT + sequence, sequence };
                let command = if index % 8 == 7 {
                    let (from, limit) = (Stamp::ZERO, 1_000);
                    Command::Versions { key: key.clone(), from, limit, level: None }
                } else {
                    Command::Get { key: key.clone(), at: None, level: None }
                };
                let coordinator = self.in_service[(index + number) % self.in_service.len()];
                let keyspace = keyspace.clone();
                self.send_final_read(&Intent { request, coordinator, keyspace, command });
            }
            if index % 16 == 15 {
                self.run_until(self.now_us + 10_000);
            }
        }
        self.run_until(self.now_us + 3_000_000);
    }

    fn capture(&mut self, node: usize) {
        let Some(running) = self.nodes[node].running.as_ref() else { return };
        let storage = running.writer.storage();
        let mut replica = Replica::of_node(&running.core, storage, self.history.partitions);
        // A topic may have nothing but its kept log.
        let own = self.topic_logs().into_iter().filter(|(_, homes)| homes.contains(&node));
        replica.read_logs(&storage.view(), own.map(|(log, _)| log).chain(self.expiring_logs(node)));
        if !self.history.topics.is_empty() {
            let survey = self.running(node).writer.storage_mut().serve_logs(
                &[LogRequest::Survey],
                0,
                |_| {},
            );
            if let Ok([LogAnswer::Open { reports, .. }]) = survey.as_deref() {
                replica.waiting = reports.iter().map(|it| (it.log, it.pending.clone())).collect();
            }
        }
        self.history.replicas.insert(self.nodes[node].id, replica);
    }
}
