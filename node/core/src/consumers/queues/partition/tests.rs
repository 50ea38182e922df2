use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::{Marks, lock_key};
use starling_storage::LogId;
use starling_wire::{QueueSetting, Verdict};

use starling_storage::EventCount;
use starling_wire::QueueProgress;

use super::*;

const LEASE_MS: u64 = 1000;

/// A log, the stored state, and a node that serves them.
struct Rig {
    /// The key of each event, with `-` for a lock.
    log: Vec<u8>,
    /// The marks of the events that have some.
    marks: BTreeMap<u64, Marks>,
    first: u64,
    stored: State,
    partition: Partition,
    settings: QueueSettings,
    ms: u64,
    /// The last lease of each attempt.
    leases: BTreeMap<(u64, u32), LeaseId>,
}

impl Rig {
    fn new(log: &[u8], changes: &[QueueSetting]) -> Self {
        let settings = QueueSettings::default().with(changes);
        let (marks, stored, partition, leases) = Default::default();
        let log = log.to_vec();
        let mut rig = Self { log, marks, first: 0, stored, partition, settings, ms: 1, leases };
        rig.partition.extend_layout();
        rig.partition.push(Step::Begin { offset: 0, missed: 0 });
        rig.write(true);
        rig
    }

    fn now(&self) -> Times {
        Times { mono: Instant(self.ms * 1000), cluster_ms: self.ms, age_ms: self.ms }
    }

    fn logged(&self, offset: u64) -> Logged {
        let mut logged = Logged::hole(LogId::default(), offset, 1);
        let event = &mut logged.change.event;
        let key = [self.log[usize::try_from(offset).unwrap()]];
        event.key = if key == *b"-" { lock_key(&key).unwrap() } else { key.to_vec().into() };
        event.attributes = Bytes::new();
        event.stamp = Stamp::new(HybridTime::new(offset + 1, 0), NodeId(1));
        Logged { marks: self.marks.get(&offset).copied().unwrap_or(Marks::NONE), ..logged }
    }

    /// A page of the log, in which the events of the key `?` are not selected.
    fn page(&self, from: u64) -> Page {
        let (first, end) = (from.max(self.first), self.log.len() as u64);
        let events: Vec<_> =
            (first..end.min(first + 3)).map(|offset| self.logged(offset)).collect();
        let unselected = events.iter().filter(|logged| logged.change.event.key == "?");
        let unselected = unselected.map(|logged| logged.offset).collect();
        Page { from, first, lost_before: self.lost_before(), events, unselected, end }
    }

    /// Leases a job, and returns its offset and attempt.
    fn take(&mut self) -> Option<(u64, u32)> {
        while let Some(from) = self.partition.wanted_page(&self.settings) {
            self.partition.handle_page(self.page(from), &self.settings, self.now());
        }
        let (attempt, event) = self.partition.lease(self.now().mono, LEASE_MS)?;
        self.leases.insert((event.offset, attempt.number), attempt.lease);
        Some((event.offset, attempt.number))
    }

    fn judge(&mut self, job: (u64, u32), verdict: Verdict) {
        let attempt = Attempt { offset: job.0, number: job.1, lease: self.leases[&job] };
        let step = self.partition.judge(attempt, verdict, &self.settings, self.now().mono);
        self.partition.submit(job.0, vec![step]);
    }

    /// Stores the next state. Unless `is_confirmed`, the node does not learn that it has.
    fn write(&mut self, is_confirmed: bool) {
        let now = self.now();
        let Some(state) = self.partition.poll_write(&self.settings, now) else { return };
        self.stored = State::decode(&state.encode(Layout::Extended)).unwrap().0;
        if is_confirmed {
            self.partition.handle_written(now);
        } else {
            self.partition.handle_unwritten();
            self.partition.adopt(self.stored.clone(), now);
        }
    }

    /// Writes the dead letters, and returns their offsets.
    fn write_dead_letters(&mut self) -> Vec<u64> {
        let dying: Vec<_> =
            self.stored.dying.iter().map(|(at, dying)| (*at, dying.died_ms)).collect();
        for &(offset, died_ms) in &dying {
            self.partition.push(Step::DeadLetterWritten { offset, died_ms });
        }
        dying.into_iter().map(|(offset, _)| offset).collect()
    }

    /// The offset after the last event that retention has removed.
    fn lost_before(&self) -> u64 {
        (0..self.first)
            .rfind(|offset| self.logged(*offset).change.event.is_shown())
            .map_or(0, |offset| offset + 1)
    }

    /// Counts as storage does.
    fn count(&self, offsets: Range<u64>) -> EventCount {
        let end = self.log.len() as u64;
        let first = offsets.start.max(self.first);
        let to = offsets.end.min(end).max(first);
        let mut jobs =
            (first..to).filter(|offset| audience(&self.settings).gets(&self.logged(*offset)));
        let events = jobs.clone().count() as u64;
        let lost = self.lost_before().saturating_sub(offsets.start);
        EventCount { first, lost, next: jobs.next().unwrap_or(to), events, end }
    }

    fn progress(&mut self) -> QueueProgress {
        let [oldest, unread] = self.partition.ranges_to_count();
        self.partition.handle_oldest(oldest.start, self.count(oldest));
        self.write(true);
        self.partition.progress(&self.settings, self.count(unread), self.now())
    }

    fn wait(&mut self, ms: u64) {
        self.ms += ms;
        self.partition.handle_timeout(self.now().mono, true);
    }

    fn fail_over(&mut self) {
        self.partition = Partition::new(self.partition.last_lease.0);
        self.partition.extend_layout();
        self.partition.adopt(self.stored.clone(), self.now());
    }
}

fn retry(delay_ms: u64) -> Verdict {
    Verdict::Retry { delay_ms: Some(delay_ms), error: "no".into() }
}

#[test]
fn other_keys_pass_a_key_whose_event_is_unfinished() {
    let mut rig = Rig::new(b"aab", &[]);
    assert_eq!([rig.take(), rig.take(), rig.take()], [Some((0, 1)), Some((2, 1)), None]);
    rig.judge((0, 1), Verdict::Done);
    assert_eq!(rig.take(), None, "the acknowledgement is not stored yet");
    rig.write(true);
    assert_eq!(rig.take(), Some((1, 1)));

    let mut rig = Rig::new(b"aa", &[QueueSetting::Unordered(true)]);
    assert_eq!([rig.take(), rig.take()], [Some((0, 1)), Some((1, 1))]);
}

#[test]
fn only_an_ordered_queue_hands_out_the_repeat_that_gives_a_key_its_value() {
    let jobs = |changes: &[QueueSetting]| {
        let mut rig = Rig::new(b"aaaa", changes);
        rig.marks = [(2, Marks::AGAIN), (3, Marks::AGAIN.with(Marks::HIDDEN))].into();
        let mut offsets = Vec::new();
        while let Some(job) = rig.take() {
            offsets.push(job.0);
            rig.judge(job, Verdict::Done);
            rig.write(true);
        }
        offsets
    };
    assert_eq!(jobs(&[]), [0, 1, 2]);
    assert_eq!(jobs(&[QueueSetting::Unordered(true)]), [0, 1]);
}

#[test]
fn the_backlog_has_only_jobs_whatever_the_server_has_read() {
    let mut rig = Rig::new(b"--a--b-bc--", &[QueueSetting::UnfinishedMax(2)]);
    rig.marks = [(7, Marks::AGAIN.with(Marks::HIDDEN))].into();
    for (backlog, offset) in [(3, 2), (2, 5), (1, 8)] {
        let is_expected =
            |progress: QueueProgress| (progress.backlog, progress.offset) == (backlog, offset);
        assert!(is_expected(rig.progress()));
        let job = rig.take().unwrap();
        assert!(is_expected(rig.progress()));
        rig.fail_over();
        assert!(is_expected(rig.progress()));
        rig.judge(job, Verdict::Done);
        rig.write(true);
    }
    let progress = rig.progress();
    assert_eq!((progress.backlog, progress.offset, progress.lost), (0, 11, 0));
}

#[test]
fn a_long_pause_takes_one_place_and_the_state_stays_small() {
    let keys: Vec<u8> = (0..=255).filter(|key| *key != b'-').collect();
    let mut rig = Rig::new(&keys, &[QueueSetting::UnfinishedMax(2)]);
    let first = rig.take().unwrap();
    rig.judge(first, retry(60_000));
    while let Some(job) = rig.take() {
        rig.judge(job, Verdict::Done);
        rig.write(true);
    }
    assert_eq!(rig.progress().backlog, 1);
    assert!(rig.stored.encode(Layout::Extended).len() < 32);
    rig.fail_over();
    assert_eq!(rig.take(), None);
    rig.wait(60_000);
    assert_eq!(rig.take(), Some((0, 2)));
}

#[test]
fn an_event_that_kills_its_workers_dies_and_can_be_retried() {
    let mut rig = Rig::new(b"aa", &[QueueSetting::Attempts(2)]);
    for attempt in 1..=2 {
        assert_eq!(rig.take(), Some((0, attempt)));
        rig.wait(LEASE_MS);
        rig.write(true);
    }
    assert_eq!(rig.take(), None, "the letter is not written yet");
    assert_eq!(rig.write_dead_letters(), [0]);
    rig.write(true);
    assert_eq!((rig.take(), rig.stored.counts.dead), (Some((1, 1)), 1));
    rig.partition.push(Step::Remove { offset: 0, stamp: Stamp::ZERO, retry: true });
    rig.write(true);
    rig.partition.push(Step::Removed { offset: 0, stamp: Stamp::ZERO });
    rig.write(true);
    assert_eq!(rig.take(), None, "a worker has another event of the key");
    rig.judge((1, 1), Verdict::Done);
    rig.write(true);
    assert_eq!((rig.take(), rig.stored.counts.dead), (Some((0, 1)), 0));

    rig.judge((0, 1), Verdict::Done);
    rig.partition.push(Step::Remove { offset: 0, stamp: Stamp::ZERO, retry: true });
    rig.write(true);
    assert!(rig.stored.leaving.is_empty(), "a repeated retry does not reopen the job");
}

#[test]
fn a_job_is_retried_for_a_time_after_its_attempts() {
    let mut rig = Rig::new(b"a", &[QueueSetting::Attempts(2), QueueSetting::RetryForMs(10_000)]);
    for attempt in 1..=6 {
        assert_eq!(rig.take(), Some((0, attempt)));
        rig.judge((0, attempt), retry(2000));
        rig.write(true);
        rig.fail_over();
        rig.wait(2000);
    }
    assert_eq!((rig.take(), rig.write_dead_letters()), (None, vec![0]));
}

#[test]
fn a_job_that_kills_its_worker_even_alone_is_not_retried_for_a_time() {
    let mut rig = Rig::new(b"a", &[QueueSetting::Attempts(1), QueueSetting::RetryForMs(1 << 30)]);
    for (attempt, is_lone) in [(1, false), (2, true)] {
        assert_eq!(rig.partition.is_next_lone(), is_lone);
        assert_eq!(rig.take(), Some((0, attempt)));
        rig.wait(LEASE_MS);
        rig.write(true);
    }
    assert_eq!(rig.write_dead_letters(), [0]);
}

#[test]
fn jobs_that_fail_together_come_again_at_different_times() {
    let mut rig = Rig::new(b"abcdefgh", &[]);
    while let Some(job) = rig.take() {
        rig.judge(job, Verdict::Retry { delay_ms: None, error: "down".into() });
    }
    rig.write(true);
    let pauses: BTreeSet<u64> = rig.stored.failed.values().map(|job| job.delay_ms).collect();
    assert!(pauses.len() > 4 && pauses.iter().all(|ms| (1000..=1250).contains(ms)), "{pauses:?}");
}

#[test]
fn a_failed_job_that_compaction_removes_is_lost_whatever_the_server_remembers() {
    let mut rig = Rig::new(b"aa", &[]);
    let job = rig.take().unwrap();
    rig.judge(job, retry(0));
    rig.write(true);
    rig.fail_over();
    rig.log[0] = b'-';
    assert_eq!(rig.take(), Some((1, 1)));
    rig.write(true);
    assert_eq!(rig.stored.counts.lost, 1);
}

#[test]
fn a_server_that_wakes_up_lets_a_lease_stand_that_another_has_extended() {
    let mut rig = Rig::new(b"a", &[]);
    let job = rig.take().unwrap();
    let attempt = Attempt { offset: 0, number: 1, lease: rig.leases[&job] };
    let mut extended = rig.stored.clone();
    extended.apply(&Step::Lease(attempt, 10 * LEASE_MS), &rig.settings, rig.ms);
    extended.advance(rig.ms);
    rig.wait(LEASE_MS);
    rig.judge(job, Verdict::Extend { lease_ms: None });
    rig.partition.adopt(extended, rig.now());
    rig.write(true);
    assert_eq!((rig.partition.take_settled(), rig.take()), (vec![(0, vec![true])], None));
    assert_eq!(rig.stored.counts.failures, 0);
}

#[test]
fn a_late_verdict_changes_nothing_unless_the_job_is_done() {
    let mut rig = Rig::new(b"a", &[]);
    let first = rig.take().unwrap();
    rig.wait(LEASE_MS);
    rig.write(true);
    assert_eq!(rig.take(), Some((0, 2)));
    for verdict in [retry(0), Verdict::Extend { lease_ms: None }, Verdict::Release, Verdict::Done] {
        let counts = verdict == Verdict::Done;
        rig.judge(first, verdict);
        rig.write(true);
        assert_eq!((rig.partition.take_settled(), rig.take()), (vec![(0, vec![counts])], None));
    }
    assert!(rig.stored.finished.contains(0));
}

#[test]
fn a_lease_of_another_node_can_be_extended() {
    let mut rig = Rig::new(b"ab", &[]);
    let job = rig.take().unwrap();
    rig.fail_over();
    rig.judge(job, Verdict::Extend { lease_ms: None });
    assert_eq!([rig.take(), rig.take()], [Some((1, 1)), None]);
}

#[test]
fn what_retention_has_taken_is_counted_unless_a_worker_has_it() {
    let mut rig = Rig::new(b"abcdefgh", &[]);
    let job = rig.take().unwrap();
    rig.first = 6;
    rig.partition.forget_events();
    assert_eq!(rig.take(), Some((6, 1)));
    rig.judge(job, Verdict::Done);
    rig.write(true);
    assert_eq!(rig.stored.counts.lost, 5);
}

#[test]
fn a_dying_job_whose_event_is_in_memory_gets_its_letter_after_retention() {
    for has_new_server in [false, true] {
        let mut rig = Rig::new(b"ab", &[]);
        let job = rig.take().unwrap();
        rig.judge(job, Verdict::GiveUp { error: "no".into() });
        rig.write(true);
        if has_new_server {
            rig.fail_over();
            rig.take();
        }
        rig.first = 1;
        assert_eq!(rig.progress().lost, 0);
        assert_eq!(rig.write_dead_letters(), [0]);
    }
}

#[test]
fn locks_that_retention_has_taken_after_the_last_job_are_no_lost_jobs() {
    for is_described in [false, true] {
        let mut rig = Rig::new(b"a---b", &[]);
        rig.first = 4;
        if is_described {
            assert_eq!(rig.progress().backlog, 1);
        }
        assert_eq!(rig.take(), Some((4, 1)));
        rig.write(true);
        assert_eq!((rig.stored.counts.lost, rig.partition.oldest()), (1, 4));
    }
}

proptest! {
    #[test]
    fn every_job_ends_once_and_in_the_order_of_its_key(
        log in prop::collection::vec(0..4_u8, 0..30),
        unfinished in 1..8_u32,
        moves in prop::collection::vec((0..10_u8, any::<prop::sample::Index>()), 0..200),
    ) {
        let changes = [QueueSetting::Attempts(3), QueueSetting::UnfinishedMax(unfinished)];
        let mut rig = Rig::new(&log, &changes);
        let mut handed: Vec<(u64, u32)> = Vec::new();
        let mut attempts: BTreeMap<u64, u32> = BTreeMap::new();
        let mut ended = BTreeSet::new();
        // After the random moves, a sound worker gets through all that is left.
        let rest = [7, 5, 9, 5, 0, 10, 5].into_iter().cycle().take(14 * (log.len() + 2));
        let moves = moves.into_iter().map(|(kind, index)| (kind, Some(index)));
        for (kind, index) in moves.chain(rest.map(|kind| (kind, None))) {
            let job = index.filter(|_| !handed.is_empty()).map(|index| *index.get(&handed)).or(handed.last().copied());
            match (kind, job) {
                (0 | 1, _) => if let Some((offset, attempt)) = rig.take() {
                    prop_assert!(!rig.stored.finished.contains(offset));
                    let key = |offset: u64| log[usize::try_from(offset).unwrap()];
                    let mut earlier = (0..offset).filter(|other| key(*other) == key(offset));
                    prop_assert!(earlier.all(|other| rig.stored.finished.contains(other)));
                    prop_assert!(attempts.insert(offset, attempt) <= Some(attempt) && attempt <= 3);
                    handed.push((offset, attempt));
                },
                (2 | 10, Some(job)) => {
                    rig.judge(job, Verdict::Done);
                    ended.insert(job.0);
                }
                (3, Some(job)) => rig.judge(job, retry(500)),
                (4, Some(job)) => rig.judge(job, Verdict::Release),
                (5, _) => rig.write(true),
                (6, _) => rig.write(false),
                (7, _) => rig.wait(LEASE_MS),
                (8, _) => rig.fail_over(),
                (9, _) => ended.extend(rig.write_dead_letters()),
                _ => {}
            }
        }
        prop_assert_eq!(rig.stored.finished.next_absent(0), log.len() as u64);
        prop_assert_eq!(ended.len(), log.len(), "each was acknowledged or has a letter");
        prop_assert!(rig.stored.failed.is_empty() && rig.stored.dying.is_empty());
    }
}

#[test]
fn a_partition_with_the_most_ranges_still_takes_the_acknowledgements_that_join_them() {
    let (mut state, settings) = (State::default(), QueueSettings::default());
    let mut acknowledge = |offset| state.apply(&Step::Acknowledge(offset), &settings, 1);
    let end = 2 * state::RANGES_MAX as u64;
    assert!((1..end).step_by(2).all(&mut acknowledge));
    assert!(!acknowledge(end + 5), "it would add a range");
    assert!((0..end).step_by(2).all(&mut acknowledge));
    assert!(acknowledge(end + 5));
}

#[test]
fn a_postponed_job_keeps_its_attempt_and_its_place_in_its_key() {
    let mut rig = Rig::new(b"aa", &[QueueSetting::Attempts(1)]);
    for _ in 0..3 {
        assert_eq!(rig.take(), Some((0, 1)));
        rig.judge((0, 1), Verdict::Postpone { delay_ms: 500 });
        rig.write(true);
        rig.judge((0, 1), retry(0));
        rig.write(true);
        rig.fail_over();
        rig.wait(499);
        assert_eq!(rig.take(), None);
        rig.wait(1);
    }
    assert_eq!((rig.stored.counts.failures, rig.stored.dying.len()), (0, 0));
}

#[test]
fn a_late_verdict_under_an_earlier_lease_does_not_end_a_postponement() {
    let mut rig = Rig::new(b"a", &[]);
    let mut leases = Vec::new();
    for delay_ms in [0, 500] {
        assert_eq!(rig.take(), Some((0, 1)));
        leases.push(rig.leases[&(0, 1)]);
        rig.judge((0, 1), Verdict::Postpone { delay_ms });
        rig.write(true);
    }
    rig.leases.insert((0, 1), leases[0]);
    rig.judge((0, 1), retry(0));
    rig.write(true);
    assert_eq!(rig.take(), None);
    rig.wait(500);
    assert_eq!(rig.take(), Some((0, 1)));
}

#[test]
fn only_jobs_that_wait_briefly_fill_their_partition() {
    for (delay_ms, next) in [(59_999, None), (60_000, Some((2, 1)))] {
        let mut rig = Rig::new(b"abc", &[QueueSetting::UnfinishedMax(2)]);
        assert_eq!([rig.take(), rig.take(), rig.take()], [Some((0, 1)), Some((1, 1)), None]);
        rig.judge((0, 1), Verdict::Postpone { delay_ms });
        rig.judge((1, 1), retry(delay_ms));
        rig.write(true);
        assert_eq!(rig.take(), next);
    }
}

#[test]
fn events_that_are_not_selected_are_finished_within_a_second() {
    let mut rig = Rig::new(b"??a???", &[]);
    assert_eq!([rig.take(), rig.take()], [Some((2, 1)), None]);
    rig.wait(1000);
    rig.write(true);
    assert_eq!(rig.stored.finished.count_before(6), 5);
    assert_eq!(rig.progress().backlog, 1);
}

#[test]
fn a_skipped_event_that_storage_has_not_counted_leaves_the_backlog_alone() {
    let mut rig = Rig::new(b"?a", &[]);
    let mut unread = rig.count(0..u64::MAX);
    rig.log.push(b'?');
    let page = rig.page(0);
    rig.partition.find_oldest_job(&page, &rig.settings, &mut unread);
    assert_eq!(unread.events, 1);
}

#[test]
fn an_operator_ends_a_wait_and_gives_up_a_job() {
    let mut rig = Rig::new(b"abc", &[]);
    assert_eq!([rig.take(), rig.take()], [Some((0, 1)), Some((1, 1))]);
    rig.judge((0, 1), retry(100_000));
    rig.write(true);
    let list = |rig: &Rig, stage| {
        let jobs = rig.partition.list((0, stage), (0, 10), rig.now()).into_iter();
        jobs.map(|job| (job.offset, job.attempt, job.error.0)).collect::<Vec<_>>()
    };
    assert_eq!(list(&rig, starling_wire::JobStage::Waiting), [(0, 2, "no".to_owned())]);
    assert_eq!(list(&rig, starling_wire::JobStage::Running), [(1, 1, String::new())]);

    let mut steps = rig.partition.run_now(&[0], rig.now());
    steps.extend(rig.partition.give_up(&[1, 2], rig.now()));
    rig.partition.submit(9, steps);
    rig.write(true);
    assert_eq!(rig.partition.take_settled().pop(), Some((9, vec![true, true, false])));
    assert_eq!(rig.write_dead_letters(), [1]);
    assert_eq!(rig.take(), Some((0, 2)));
}
