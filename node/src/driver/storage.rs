//! The storage threads: one for writes, one for syncs, others for reads, two for flushes and merges, and
//! one that scrubs the disk. Requests and answers are passed in batches.
//!
//! Invariants:
//!
//! - All waiting writes form one group commit; while one commit syncs, the next one gathers.
//! - Commits go on beside slow syncs of votes and earlier writes, and their plain writes are answered at
//!   once. Otherwise the answers of the write lane are in the order of its requests. Reads end in any order.
//! - A write with durability `interval` gets a sync at most the interval after its commit.
//! - The writer starts and completes the jobs of other threads (`storage_jobs.rs`).
//! - Other background work runs when there are no requests, and after commits in proportion to
//!   their size, so that load cannot postpone it forever.
//! - Failed work is retried with increasing delays, whatever the error.
//! - The further flushes are behind, the longer the writer pauses after a commit. If there is no
//!   room for a memtable, it waits, and refuses writes only if that takes too long or the work has
//!   failed.
//! - A thread that ends in any way other than [`StorageThreads::stop`] is reported as
//!   [`StorageEvent::ThreadLost`], so that nobody waits for its answers.
//!
//! [`Writer`] and [`Reader`] interpret the requests.

use std::iter::repeat_n;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use starling_clock::Backoff;
use starling_storage::{
    DamageLog, Error, ErrorKind, FoundBy, Job, Progress, Scrub, Work, are_reads_slow,
};
use tokio::sync::Notify;

use super::mailbox::{Mailbox, Taken};
use super::storage_jobs::Jobs;
use super::storage_laps::{Laps, Stage};
use super::storage_queue::weight;
use super::storage_readers::Readers;
use super::storage_throttle::Throttle;
use crate::io::repeats::Repeats;
use crate::io::time::Clock;
use crate::memory::MemoryGauge;
use starling_core::executor::{Reader, Writer};
use starling_core::storage::{Lane, StorageAnswer, StorageRequest};
use starling_core::types::{Instant, Ticket};

/// Threads for reads of single keys. An SSD needs about this many requests at a time to be busy.
const POINT_THREADS: usize = 16;
/// Threads for reads of ranges, each of which may hold a page of several MiB.
const RANGE_THREADS: usize = 4;
/// Without requests the writer checks for background work (retention by age) at this interval.
const WORK_INTERVAL: Duration = Duration::from_millis(200);
/// While there is background work, one more step follows each commit of this many bytes. A step
/// handles about 1 MiB, and everything written is flushed once and merged a few times.
const COMMIT_BYTES_PER_STEP: usize = 256 << 10;
/// The longest pause after a commit, when there is almost no room for memtables. It ends early if a
/// job does.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// Longest wait of writes for a flush that makes room; then they are refused.
const HOLD_MAX: Duration = Duration::from_secs(2);
/// Time between steps of the scrub.
const SCRUB_STEP: Duration = Duration::from_millis(250);
/// Time between two rounds of the scrub.
const SCRUB_PAUSE: Duration = Duration::from_hours(1);
/// The delays before failed background work is retried.
const RETRY: Backoff = Backoff::new(100, 5_000);

static WORK_FAILED: Repeats = Repeats::new();
static DAMAGE_FOUND: Repeats = Repeats::new();

/// An event from a storage thread.
#[derive(Debug)]
pub(super) enum StorageEvent {
    /// The answer to a request.
    Done(Ticket, StorageAnswer),
    /// One past the newest readable change.
    ChangesGrew(u64),
    /// A thread panicked. The node cannot continue.
    ThreadLost,
}

/// A request and its ticket.
pub(super) type Ticketed = (Ticket, StorageRequest);

/// The threads and their queues.
pub(crate) struct StorageThreads {
    reader: Reader,
    pub(super) writes: Arc<Mailbox<Ticketed>>,
    /// Reads of single keys.
    pub(super) points: Arc<Readers>,
    /// Reads of many keys.
    pub(super) ranges: Arc<Readers>,
    jobs: Arc<Jobs>,
    /// Never carries anything: closing it ends the thread.
    scrub: Arc<Mailbox<()>>,
    events: Arc<Events>,
    threads: Vec<JoinHandle<()>>,
}

/// The queue of events from the threads.
#[derive(Debug)]
pub(super) struct Events {
    mailbox: Mailbox<StorageEvent>,
    wake: Notify,
}

impl Events {
    fn send(&self, events: &mut Vec<StorageEvent>) {
        if !events.is_empty() {
            self.mailbox.send(events);
            self.wake.notify_one();
        }
    }

    /// Waits for events, and moves all of them to `events`.
    pub(super) async fn take(&self, events: &mut Vec<StorageEvent>) {
        while self.mailbox.take(events, Some(Duration::ZERO)) != Taken::Items {
            self.wake.notified().await;
        }
    }
}

impl StorageThreads {
    /// Starts the threads. `scrub` is the scrub and its rate in bytes per second. `background_rate`
    /// limits merges and archives in the same unit; 0: no limit.
    ///
    /// # Errors
    /// The system's error if it cannot create a thread.
    pub(crate) fn start(
        writer: Writer,
        clock: Clock,
        sync_interval: Duration,
        scrub: Option<(Scrub, u64)>,
        background_rate: u64,
        memory: MemoryGauge,
    ) -> std::io::Result<Self> {
        let writes = Arc::new(Mailbox::new());
        let memory = Arc::new(memory);
        let [points, ranges] =
            [(); 2].map(|()| Arc::new(Readers::new(are_reads_slow, memory.clone())));
        let events = Arc::new(Events { mailbox: Mailbox::new(), wake: Notify::new() });
        let jobs = Arc::new(Jobs::new(writes.clone(), clock, Throttle::new(background_rate)));
        let (reader, damage) = (writer.reader(), writer.storage().damage_log());
        let lane = WriteLane {
            writer,
            clock,
            sync_interval,
            sync_due: None,
            is_syncing: false,
            work_due: clock.mono(),
            work_retry: Retry::default(),
            job_retry: Retry::default(),
            changes_end: None,
            changes_start: 0,
            jobs: jobs.clone(),
            points: points.clone(),
            events: events.clone(),
        };
        let mailbox = writes.clone();
        let write = spawn("storage-write", &events, move || lane.run(&mailbox))?;
        let mut threads = vec![write];
        for (name, run) in Jobs::THREADS {
            let jobs = jobs.clone();
            threads.push(spawn(name, &events, move || run(&jobs))?);
        }
        let point_threads = repeat_n(("storage-read", &points), POINT_THREADS);
        for (name, readers) in
            point_threads.chain(repeat_n(("storage-scan", &ranges), RANGE_THREADS))
        {
            let (reader, readers, back) = (reader.clone(), readers.clone(), events.clone());
            let run = move || readers.run(&reader, |answers| back.send(answers));
            threads.push(spawn(name, &events, run)?);
        }
        let end = Arc::new(Mailbox::new());
        if let Some((scrub, bytes_per_second)) = scrub {
            let end = end.clone();
            let run = move || scrub_lane(scrub, bytes_per_second, &damage, &end);
            threads.push(spawn("storage-scrub", &events, run)?);
        }
        Ok(Self { reader, writes, points, ranges, jobs, scrub: end, events, threads })
    }

    /// Answers a read on this thread if memory has what it needs: waking another one costs more.
    pub(super) fn try_read(&self, request: &StorageRequest) -> Option<StorageAnswer> {
        let may_be = request.lane() == Lane::Point || matches!(request, StorageRequest::Log { .. });
        may_be.then(|| self.reader.try_execute(request))?
    }

    /// Reads storage outside the core's requests. Some of its methods wait for the disk.
    pub(super) fn reader(&self) -> &Reader {
        &self.reader
    }

    /// The queue of events from the threads.
    pub(super) fn events(&self) -> Arc<Events> {
        self.events.clone()
    }

    /// Completes queued requests, syncs, and ends the threads. Blocks.
    pub(super) fn stop(self) {
        self.writes.close();
        self.points.close();
        self.ranges.close();
        // The next start begins unfinished jobs again.
        self.jobs.close();
        self.scrub.close();
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("a storage thread panicked");
            }
        }
    }
}

/// Starts a thread whose panic is reported to `events`.
fn spawn(
    name: &str,
    events: &Arc<Events>,
    run: impl FnOnce() + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    let guard = LostGuard(events.clone());
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        run();
        std::mem::forget(guard);
    })
}

/// Reports the end of a thread, unless it is forgotten.
struct LostGuard(Arc<Events>);

impl Drop for LostGuard {
    fn drop(&mut self) {
        self.0.send(&mut vec![StorageEvent::ThreadLost]);
    }
}

/// The writing thread.
struct WriteLane {
    writer: Writer,
    clock: Clock,
    sync_interval: Duration,
    /// When writes without a sync must be on disk.
    sync_due: Option<Instant>,
    is_syncing: bool,
    /// When to check for background work.
    work_due: Instant,
    /// When to retry it.
    work_retry: Retry,
    /// When to retry jobs.
    job_retry: Retry,
    changes_end: Option<u64>,
    /// The first change in the change log, when that was last looked at.
    changes_start: u64,
    jobs: Arc<Jobs>,
    points: Arc<Readers>,
    events: Arc<Events>,
}

/// The time of the next retry of failed work.
#[derive(Debug, Default)]
struct Retry {
    failures: u32,
    due: Instant,
}

impl Retry {
    fn handle_failure(&mut self, now: Instant) {
        // A success between two failures does not prove that the cause is gone: other work may have
        // had less to do.
        if later(self.due, 2 * RETRY.longest()) < now {
            self.failures = 0;
        }
        let pause = RETRY.pause(self.failures);
        self.failures += 1;
        self.due = later(now, pause);
    }
}

impl WriteLane {
    fn run(mut self, mailbox: &Mailbox<Ticketed>) {
        let mut requests = Vec::new();
        loop {
            // The end of a sync wakes this thread.
            let sync_due = self.sync_due.filter(|_| !self.is_syncing);
            let due = sync_due.map_or(self.work_due, |sync| sync.min(self.work_due));
            let taken = mailbox.take(&mut requests, Some(self.clock.until(due)));
            let mut steps = 1;
            let (mut laps, count) = (Laps::start(self.clock), requests.len());
            self.exchange_jobs(Duration::ZERO);
            laps.end(Stage::Jobs);
            if taken == Taken::Items {
                self.hold();
                laps.end(Stage::Room);
                let batch = std::mem::take(&mut requests);
                steps +=
                    batch.iter().map(|(_, it)| weight(it)).sum::<usize>() / COMMIT_BYTES_PER_STEP;
                if batch.iter().any(|(_, it)| matches!(it, StorageRequest::Keyspaces(_))) {
                    // Work that failed for lack of space may have some now, or less to write.
                    self.job_retry = Retry::default();
                    self.work_due = self.clock.mono();
                }
                self.points.prefetch(&batch, self.writer.storage());
                laps.end(Stage::Prefetch);
                self.writer.submit(batch);
                laps.end(Stage::Commit);
            }
            if taken == Taken::Closed {
                tell_sync(self.writer.storage_mut().sync());
                self.writer.storage_mut().save_notes();
                return self.answer();
            }
            self.answer();
            laps.end(Stage::Sync);
            while steps > 0 && self.work_due <= self.clock.mono() {
                self.work();
                // The step may have let a job begin. It may also have synced, or failed to.
                self.exchange_jobs(Duration::ZERO);
                steps -= 1;
            }
            self.retry_after_trim();
            laps.end(Stage::Upkeep);
            let pressure = u32::from(self.writer.storage().pressure());
            self.jobs.throttle.set_behind(pressure > 0);
            if taken == Taken::Items && pressure > 0 {
                self.exchange_jobs(PAUSE_MAX * pressure / 100);
                laps.end(Stage::Jobs);
            }
            laps.log_if_slow(count);
        }
    }

    /// Lets failed work begin again at once if the change log has dropped a segment. A full disk gets its
    /// space back one segment at a time, and a long pause after each would refuse writes for minutes.
    fn retry_after_trim(&mut self) {
        let (start, _) = self.writer.storage().change_range();
        if std::mem::replace(&mut self.changes_start, start) < start {
            (self.work_retry, self.job_retry) = Default::default();
            self.work_due = self.clock.mono();
        }
    }

    /// Waits while the next commit would be refused for lack of room, unless the work that makes
    /// room has failed and is delayed.
    fn hold(&mut self) {
        let mut now = self.clock.mono();
        let until = later(now, HOLD_MAX);
        while self.writer.storage().pressure() == 100
            && now < until
            && self.work_retry.due.max(self.job_retry.due) <= now
        {
            self.exchange_jobs(PAUSE_MAX);
            now = self.clock.mono();
        }
    }

    /// Completes finished jobs, waiting up to `wait` for the first, and starts new ones.
    fn exchange_jobs(&mut self, wait: Duration) {
        let ended = self.jobs.take_ended(wait);
        let view_is_old = !ended.iter().all(Job::is_sync);
        for job in ended {
            if job.is_sync() {
                self.is_syncing = false;
                tell_sync(self.writer.storage_mut().finish_job(job));
            } else if let Err(error) = self.writer.storage_mut().finish_job(job) {
                self.job_retry.handle_failure(self.clock.mono());
                self.tell_failure(&error);
            }
        }
        let now = self.clock.mono();
        if view_is_old {
            self.writer.publish_view();
            // The write-ahead log and the change log may now have segments to seal or to remove.
            self.work_due = self.work_due.min(now).max(self.work_retry.due);
        }
        if self.job_retry.due <= now && (self.work_due <= now || view_is_old) {
            let age_ms = self.writer.age_ms();
            while let Some(job) = self.writer.storage_mut().begin_job(age_ms) {
                self.begin(job);
            }
        }
        self.answer();
    }

    fn begin(&mut self, job: Job) {
        if job.is_sync() {
            (self.is_syncing, self.sync_due) = (true, None);
        }
        self.jobs.begin(job);
    }

    /// Sends the answers that are ready, and begins the sync that others wait for.
    fn answer(&mut self) {
        self.send_answers();
        let Some(mut sync) = self.due_sync() else { return };
        if !self.jobs.are_syncs_quick() || !self.writer.storage().owes_sync() {
            return self.begin(sync);
        }
        self.jobs.sync(&mut sync);
        tell_sync(self.writer.storage_mut().finish_job(sync));
        self.send_answers();
    }

    fn send_answers(&mut self) {
        let answers = self.writer.take_answers().into_iter();
        let mut events = answers.map(|(ticket, it)| StorageEvent::Done(ticket, it)).collect();
        self.tell_changes(&mut events);
        self.events.send(&mut events);
    }

    fn due_sync(&mut self) -> Option<Job> {
        let (storage, now) = (self.writer.storage_mut(), self.clock.mono());
        if !storage.unsynced() {
            self.sync_due = None;
            return None;
        }
        let due = *self.sync_due.get_or_insert(later(now, self.sync_interval));
        if self.is_syncing || (now < due && !storage.owes_sync()) {
            return None;
        }
        self.sync_due = None;
        storage.begin_sync()
    }

    fn work(&mut self) {
        let age_ms = self.writer.age_ms();
        match self.writer.storage_mut().upkeep(age_ms) {
            Ok(Progress::Did) => self.work_due = self.clock.mono(),
            Ok(Progress::Idle) => self.work_due = later(self.clock.mono(), WORK_INTERVAL),
            Err(error) => {
                self.work_retry.handle_failure(self.clock.mono());
                self.work_due = self.work_retry.due;
                self.tell_failure(&error);
            }
        }
    }

    fn tell_failure(&self, error: &Error) {
        // Failing to create or write a file is not damage to existing data.
        if error.kind() == ErrorKind::Damaged {
            self.writer.storage().damage_log().note_error(FoundBy::Work, error);
        }
        if !matches!(error, Error::Poisoned)
            && let Some(times) = WORK_FAILED.note(&std::mem::discriminant(error))
        {
            tracing::error!(%error, times, "background work of storage failed: it is tried again");
        }
    }

    fn tell_changes(&mut self, events: &mut Vec<StorageEvent>) {
        let (_, end) = self.writer.storage().change_range();
        if self.changes_end != Some(end) {
            self.changes_end = Some(end);
            events.push(StorageEvent::ChangesGrew(end));
        }
    }
}

fn tell_sync(synced: Result<(), Error>) {
    // The cause of the poisoning has been logged already.
    if let Err(error) = synced
        && !matches!(error, Error::Poisoned)
    {
        tracing::error!(%error, "storage could not sync: no write is taken until the node is restarted");
    }
}

fn later(now: Instant, pause: Duration) -> Instant {
    now.plus_ms(u64::try_from(pause.as_millis()).unwrap_or(u64::MAX))
}

/// Scrubs the disk repeatedly and slowly, and logs damage, each place once per round.
fn scrub_lane(mut scrub: Scrub, bytes_per_second: u64, log: &DamageLog, end: &Mailbox<()>) {
    let steps_per_second = u64::try_from(1000 / SCRUB_STEP.as_millis()).expect("a few");
    let bytes = usize::try_from(bytes_per_second / steps_per_second).unwrap_or(usize::MAX);
    let mut pause = SCRUB_STEP;
    while end.take(&mut Vec::new(), Some(pause)) != Taken::Closed {
        let read_before = Work::Scrub.traffic().read;
        let scrubbed = Work::Scrub.run(|| scrub.step(bytes));
        // A step ends only with a whole block or frame, and so may read more than its share.
        let read = Work::Scrub.traffic().read - read_before;
        let owed = Duration::from_millis(read.saturating_mul(1000) / bytes_per_second);
        for damage in &scrubbed.damage {
            log.note_scrubbed(damage);
            let Some(times) = DAMAGE_FOUND.note(&damage.file) else { continue };
            tracing::error!(
                times,
                file = damage.file,
                offset = damage.offset,
                what = damage.what,
                "the disk is damaged: it is not served; stop the node and look with `starling storage verify`"
            );
        }
        pause = if scrubbed.round_ended { SCRUB_PAUSE } else { SCRUB_STEP.max(owed) };
        if scrubbed.round_ended {
            let status = scrub.status();
            log.set_scrub(status);
            tracing::debug!(
                rounds = status.rounds,
                bytes = status.bytes,
                damaged = status.damaged,
                "the disk was read"
            );
        }
    }
}
