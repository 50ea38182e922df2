//! The storage of a node: the write lane, the read lane, and background work.
//!
//! Invariants:
//!
//! - All waiting writes go into one commit, which takes simulated time. Notice of new changes follows
//!   its answers.
//! - A node flushes and merges either between its commits, or in jobs on a helper thread: step by
//!   step, beside commits and reads, so that it can crash between any two steps. With a helper
//!   thread, votes are synced there too.
//! - If the power fails during a disk call, the node crashes before the core sees any result.

use starling_core::storage::{StorageAnswer, StorageFailure, StorageRequest};
use starling_core::types::{Input, Ticket};
use starling_storage::{Job, Progress};

use super::event::Event;
use super::node::guard;
use super::world::World;

/// Simulated time of a commit, a request, a sync and a step of a job, in microseconds.
const COMMIT_US: u64 = 30;
const REQUEST_US: u64 = 3;
const SYNC_US: u64 = 130;
const STEP_US: u64 = 150;
/// Longest pause after a commit when jobs are behind.
const PAUSE_US_MAX: u64 = 20_000;
/// Unsynced writes are synced after this long.
const SYNC_INTERVAL_US: u64 = 100_000;
/// Interval of background work, and its units per interval.
const WORK_INTERVAL_US: u64 = 200_000;
const UNITS_MAX: usize = 4;

/// What the writer does once it has ended a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Waiting {
    Sync,
    Finish,
}

impl World {
    /// Crashes the node if the power failed during a disk call.
    fn power_is_gone(&mut self, node: usize) -> bool {
        let is_crashed = self.nodes[node].disk.is_crashed();
        if is_crashed {
            self.crash(node);
        }
        is_crashed
    }

    pub(super) fn commit(&mut self, node: usize) {
        let factor = self.nodes[node].slow * self.nodes[node].slow_disk;
        let syncs = self.nodes[node].disk.syncs();
        let running = self.running(node);
        let batch = std::mem::take(&mut running.writes);
        self.note_floors(node, batch.iter().map(|(_, request)| request));
        let running = self.running(node);
        let count = batch.len() as u64;
        let answers = match guard(|| {
            if !running.has_helper {
                return running.writer.execute(batch);
            }
            running.writer.submit(batch);
            running.writer.take_answers()
        }) {
            Ok(answers) => answers,
            Err(message) => return self.panicked(node, message),
        };
        if self.power_is_gone(node) {
            return;
        }
        let is_poison = |(_, answer): &(Ticket, StorageAnswer)| {
            matches!(answer, StorageAnswer::Failed(StorageFailure::Poisoned))
        };
        if answers.iter().any(is_poison) {
            self.poisoned(node);
        }
        if self.running(node).work_left && !self.work(node) && self.nodes[node].running.is_none() {
            return;
        }
        let running = self.running(node);
        let pressure = u64::from(running.writer.storage().pressure());
        let pause_us = if running.has_helper { PAUSE_US_MAX * pressure / 100 } else { 0 };
        let syncs = self.nodes[node].disk.syncs() - syncs;
        let cost_us = (COMMIT_US + REQUEST_US * count + SYNC_US * syncs) * factor + pause_us;
        self.at_life(cost_us, node, Event::Committed(answers));
    }

    pub(super) fn committed(&mut self, node: usize, answers: Vec<(Ticket, StorageAnswer)>) {
        for (ticket, answer) in answers {
            self.feed(node, Input::StorageDone { ticket, answer });
            if self.nodes[node].running.is_none() {
                return;
            }
        }
        self.carry_out(node);
        if self.nodes[node].running.is_none() {
            return;
        }
        // Between two commits the writer does what waits for it.
        let running = self.running(node);
        running.committing = false;
        let waits = std::mem::take(&mut running.waits);
        for event in waits {
            match event {
                Waiting::Sync => self.sync(node),
                Waiting::Finish => self.finish_job(node),
            }
            if self.nodes[node].running.is_none() {
                return;
            }
        }
        let running = self.running(node);
        let waiting = !running.writes.is_empty() && !running.committing;
        running.committing |= waiting;
        let sync = running.writer.storage().unsynced() && !running.sync_scheduled;
        running.sync_scheduled |= sync;
        running.work_left = true;
        if sync {
            self.at_life(SYNC_INTERVAL_US, node, Event::Sync);
        }
        if waiting {
            self.at_life(0, node, Event::Commit);
        }
        self.sync_votes(node);
        self.announce(node);
    }

    /// Begins the sync that answers wait for, and sends those whose sync has ended.
    fn sync_votes(&mut self, node: usize) {
        let Some(running) = self.nodes[node].running.as_mut() else { return };
        let storage = running.writer.storage_mut();
        if storage.owes_sync()
            && let Some(sync) = storage.begin_sync()
        {
            running.jobs.push_back(sync);
            if !std::mem::replace(&mut running.stepping, true) {
                self.at_life(SYNC_US, node, Event::Step);
            }
        }
        let running = self.running(node);
        // Otherwise they follow the answers of the commit.
        if !running.committing {
            let answers = running.writer.take_answers();
            if !answers.is_empty() {
                running.committing = true;
                self.at_life(0, node, Event::Committed(answers));
            }
        }
    }

    pub(super) fn sync(&mut self, node: usize) {
        let running = self.running(node);
        if running.committing {
            running.waits.insert(Waiting::Sync);
            return;
        }
        running.sync_scheduled = false;
        let result = guard(|| running.writer.storage_mut().sync().is_err());
        self.after_storage(node, result);
        if self.nodes[node].running.is_some() {
            self.announce(node);
        }
    }

    /// Does background work, and schedules the next round.
    pub(super) fn look_for_work(&mut self, node: usize) {
        for _ in 0..UNITS_MAX {
            if !self.work(node) {
                break;
            }
        }
        self.begin_jobs(node);
        if self.nodes[node].running.is_some() {
            self.at_life(WORK_INTERVAL_US, node, Event::Work);
        }
    }

    /// Does one unit of the writer's background work; returns whether there may be more.
    fn work(&mut self, node: usize) -> bool {
        let running = self.running(node);
        let age_ms = running.writer.age_ms();
        let result = guard(|| {
            let storage = running.writer.storage_mut();
            let progress =
                if running.has_helper { storage.upkeep(age_ms) } else { storage.work(age_ms) };
            if matches!(progress, Ok(Progress::Did)) {
                running.writer.publish_view();
            }
            running.work_left = matches!(progress, Ok(Progress::Did));
            progress.is_err()
        });
        self.after_storage(node, result);
        self.nodes[node].running.as_ref().is_some_and(|running| running.work_left)
    }

    /// Hands pending flushes and merges to the helper thread, if the node has one.
    fn begin_jobs(&mut self, node: usize) {
        let Some(running) = self.nodes[node].running.as_mut() else { return };
        if !running.has_helper {
            return;
        }
        let age_ms = running.writer.age_ms();
        let begun = guard(|| {
            while let Some(job) = running.writer.storage_mut().begin_job(age_ms) {
                running.jobs.push_back(job);
            }
        });
        let begin = !running.jobs.is_empty() && !running.stepping;
        running.stepping |= begin;
        self.after_storage(node, begun.map(|()| false));
        if begin && self.nodes[node].running.is_some() {
            self.at_life(STEP_US, node, Event::Step);
        }
    }

    /// The helper thread runs one step of the job with the lowest rank; jobs of equal rank take
    /// turns.
    pub(super) fn step_job(&mut self, node: usize) {
        let factor = self.nodes[node].slow * self.nodes[node].slow_disk;
        let syncs = self.nodes[node].disk.syncs();
        let running = self.running(node);
        let next = (0..running.jobs.len()).min_by_key(|&index| running.jobs[index].rank());
        let Some(mut job) = next.and_then(|next| running.jobs.remove(next)) else {
            running.stepping = false;
            return;
        };
        let stepped = guard(|| {
            let progress = job.step();
            (job, progress)
        });
        let ended = match stepped {
            Ok((job, Progress::Did)) => {
                running.jobs.push_back(job);
                false
            }
            Ok((job, Progress::Idle)) => {
                running.jobs_ended.push(job);
                true
            }
            Err(message) => return self.panicked(node, message),
        };
        if self.power_is_gone(node) {
            return;
        }
        let syncs = self.nodes[node].disk.syncs() - syncs;
        let cost_us = (STEP_US + SYNC_US * syncs) * factor;
        if ended {
            self.at_life(cost_us, node, Event::Finish);
        }
        self.at_life(cost_us, node, Event::Step);
    }

    /// The writer installs what the helper thread has finished.
    pub(super) fn finish_job(&mut self, node: usize) {
        let running = self.running(node);
        if running.committing {
            running.waits.insert(Waiting::Finish);
            return;
        }
        let ended = std::mem::take(&mut running.jobs_ended);
        let were_syncs = ended.iter().all(Job::is_sync);
        let finished = guard(|| {
            let mut failed = false;
            for job in ended {
                failed |= running.writer.storage_mut().finish_job(job).is_err();
            }
            running.writer.publish_view();
            failed
        });
        // Failed jobs start again with the next background work.
        let goes_on = matches!(finished, Ok(false)) && !were_syncs;
        self.after_storage(node, finished);
        if goes_on {
            self.begin_jobs(node);
        }
        self.sync_votes(node);
    }

    fn after_storage(&mut self, node: usize, failed: Result<bool, String>) {
        match failed {
            Err(message) => self.panicked(node, message),
            Ok(failed) => {
                if !self.power_is_gone(node)
                    && failed
                    && self.running(node).writer.storage().status().poisoned
                {
                    self.poisoned(node);
                }
            }
        }
    }

    /// Executes a request of the read lane.
    pub(super) fn read(&mut self, node: usize, ticket: Ticket, request: StorageRequest) {
        let running = self.running(node);
        running.reads_waiting -= 1;
        match guard(|| running.reader.execute(request)) {
            Ok(answer) if !self.power_is_gone(node) => {
                self.input(node, Box::new(Input::StorageDone { ticket, answer }));
            }
            Ok(_) => {}
            Err(message) => self.panicked(node, message),
        }
    }

    /// Tells the core if its change log grew.
    fn announce(&mut self, node: usize) {
        let running = self.running(node);
        let end = running.writer.storage().change_range().1;
        if std::mem::replace(&mut running.changes_end, end) != end {
            self.input(node, Box::new(Input::ChangesGrew { end }));
        }
    }
}
