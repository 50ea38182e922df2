//! Our engine as a node drives it, through the node's own [`Writer`] and [`StorageReader`].
//!
//! Invariants:
//!
//! - Requests that arrive during a commit form the next one, as on the node's writing thread. The
//!   first thread that finds no commit in progress runs the next one; a single writer commits at
//!   once.
//! - Writes without a sync are synced at most [`SYNC_INTERVAL`] later, as on a node.
//! - Flushes and merges run on their own thread. The further they are behind, the longer the writer
//!   pauses between commits.
//! - Reads are the node's requests, page by page, with the same copies as in a node.
//!
//! All keys are in one partition of one keyspace, so that a scan is in key order, as in the peers.
//! The change log is enabled; the peers have none.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, TryLockError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use starling_clock::{DiskId, HybridTime, NodeId, Stamp};
use starling_core::executor::{Reader as StorageReader, Writer};
use starling_core::format::{Features, NEWEST};
use starling_core::storage::{StorageAnswer, StorageRequest};
use starling_core::types::Ticket;
use starling_storage::{
    Action, Config, Event, HistoryRetention, Identity, Job, KeyspaceId, Mode, OsDisk, Progress,
    Provenance, RequestId, Storage,
};
use starling_wire::{PAGE_BYTES_MAX, PAGE_ROWS_MAX};

use super::api::{Change, Durability, Engine, EngineError, Range, Reader, Settings, Visit};
use super::measure::now;

const NAME: &str = "starling";
const NODE: NodeId = NodeId(1);
const PARTITION: u32 = 0;
const KEYSPACE: KeyspaceId = KeyspaceId(1);
/// The packed time of the first event: 2026. Time is a counter here, independent of the system
/// clock.
const BEGINNING: u64 = HybridTime::new(NOW_MS, 0).packed();
const NOW_MS: u64 = 1_767_225_600_000;
/// The background thread checks for work after this many bytes of commits.
const WAKE_BYTES: usize = 1 << 20;
/// And after this long.
const WAKE_INTERVAL: Duration = Duration::from_millis(20);
/// The longest pause between commits, as on a node. It ends early if a job does.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// A node's default for durability `interval`.
const SYNC_INTERVAL: Duration = Duration::from_millis(100);

struct Starling {
    shared: Arc<Shared>,
    background: Option<JoinHandle<()>>,
}

/// Shared by writers and the background.
struct Shared {
    queue: Mutex<Queue>,
    /// Signalled when a commit has ended.
    answered: Condvar,
    driven: Mutex<Driven>,
    /// Signalled when a job has ended, for pausing writers.
    room: Condvar,
    /// The packed time of the newest event.
    newest: AtomicU64,
    reader: StorageReader,
    background: Mutex<Background>,
    /// Signalled when there may be work, or none is left.
    work: Condvar,
}

/// Unanswered requests.
#[derive(Default)]
struct Queue {
    last: u64,
    waiting: Vec<(Ticket, StorageRequest)>,
    committing: bool,
    answers: BTreeMap<Ticket, StorageAnswer>,
}

/// The engine, held by one thread at a time.
struct Driven {
    writer: Writer,
    /// Bytes committed since the background thread was last woken.
    bytes: usize,
    /// When the oldest write that is not synced was committed.
    unsynced_since: Option<Instant>,
}

impl Driven {
    fn sync_if_due(&mut self) {
        if !self.writer.storage().unsynced() {
            self.unsynced_since = None;
        } else if SYNC_INTERVAL <= self.unsynced_since.get_or_insert_with(now).elapsed() {
            // After a failed sync the next write fails.
            let _ = self.writer.storage_mut().sync();
            self.unsynced_since = None;
        }
    }
}

#[derive(Default)]
struct Background {
    stop: bool,
    awake: bool,
    /// Number of requests to wait for the end of all work, and of those answered.
    asked: u64,
    settled: u64,
    failed: Option<String>,
}

fn failed(error: impl std::fmt::Display) -> EngineError {
    EngineError::new(NAME, error)
}

fn refused(answer: &StorageAnswer) -> EngineError {
    EngineError::new(NAME, format!("storage answered {answer:?}"))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nobody panics with this lock")
}

/// Opens or creates the engine in `dir`.
pub(super) fn open(dir: &Path, settings: Settings) -> Result<Box<dyn Engine>, EngineError> {
    let mut config = Config { memtable_bytes_max: settings.memtable_bytes, ..Config::default() };
    config.wal_segment_bytes_max =
        config.wal_segment_bytes_max.max(4 * settings.memtable_bytes as u64);
    // The engine alone makes no cuts to wait for.
    config.logs.pending_bytes_max = 0;
    // As the manual recommends for limited histories.
    config.keeps_previous_stamps = false;
    config.tree.block_cache_bytes = settings.cache_bytes as u64;
    config.tree.bloom_bits_per_key = settings.bloom_bits_per_key;
    let identity = Identity { cluster: "bench".to_owned(), node: NODE, disk: DiskId(1) };
    let disk = Arc::new(OsDisk::new(dir).map_err(failed)?);
    let mut storage = Storage::open(disk, config, identity).map_err(failed)?;
    storage.set_log_retentions([].into());
    let history =
        HistoryRetention { versions_max: (!settings.history).then_some(1), age_ms_max: None };
    storage.set_keyspaces([(KEYSPACE, history)].into());
    let newest = storage.recovered_stamp().time.packed().max(BEGINNING);
    let mut writer = Writer::new(storage);
    // Commits must have the time of the background work, or each segment would seem old at once.
    writer.execute(vec![(
        Ticket(0),
        StorageRequest::AgeTime { now_ms: NOW_MS, features: Features::of(NEWEST) },
    )]);
    let shared = Arc::new(Shared {
        queue: Mutex::default(),
        answered: Condvar::new(),
        reader: writer.reader(),
        driven: Mutex::new(Driven { writer, bytes: 0, unsynced_since: None }),
        room: Condvar::new(),
        newest: AtomicU64::new(newest),
        background: Mutex::default(),
        work: Condvar::new(),
    });
    let worker = Arc::clone(&shared);
    let background = std::thread::Builder::new()
        .name("background".to_owned())
        .spawn(move || worker.run_background())
        .map_err(failed)?;
    Ok(Box::new(Starling { shared, background: Some(background) }))
}

impl Drop for Starling {
    fn drop(&mut self) {
        lock(&self.shared.background).stop = true;
        self.shared.work.notify_all();
        let ended = self.background.take().map(JoinHandle::join);
        assert!(ended.is_none_or(|ended| ended.is_ok()), "the background does not panic");
        // Writes that fail here were never acknowledged as durable.
        let _ = lock(&self.shared.driven).writer.storage_mut().sync();
    }
}

impl Engine for Starling {
    fn write(&self, changes: &[Change<'_>], durability: Durability) -> Result<(), EngineError> {
        self.shared.write(changes, durability == Durability::Disk)
    }

    fn reader(&self) -> Box<dyn Reader + '_> {
        Box::new(StarlingReader(&self.shared.reader))
    }

    fn settle(&self) -> Result<(), EngineError> {
        lock(&self.shared.driven).writer.storage_mut().rotate().map_err(failed)?;
        self.shared.wait_settled()
    }

    fn change_log_bytes(&self) -> u64 {
        lock(&self.shared.driven).writer.storage().status().change_bytes
    }
}

fn stamp(packed: u64) -> Stamp {
    let time = HybridTime::from_packed(packed).expect("a counter that began in this century");
    Stamp::new(time, NODE)
}

fn event(change: &Change<'_>, packed: u64) -> Event {
    let (key, action, payload) = match *change {
        Change::Put(key, value) => (key, Action::Put, value),
        Change::Delete(key) => (key, Action::Delete, [].as_slice()),
    };
    Event {
        partition: PARTITION,
        keyspace: KEYSPACE,
        key: key.to_vec().into(),
        stamp: stamp(packed),
        request: RequestId::default(),
        repeated: false,
        action,
        attributes: Vec::new().into(),
        payload: payload.to_vec().into(),
    }
}

fn size_of(request: &StorageRequest) -> usize {
    match request {
        StorageRequest::Apply { events, .. } => events.iter().map(Event::encoded_len).sum(),
        _ => 0,
    }
}

impl Shared {
    fn write(&self, changes: &[Change<'_>], sync: bool) -> Result<(), EngineError> {
        let before = self.newest.fetch_add(changes.len() as u64, Ordering::Relaxed);
        let events = changes.iter().zip(before + 1..).map(|(change, packed)| event(change, packed));
        let (provenance, mode) = (Provenance::Write, Mode::Direct);
        let request = StorageRequest::Apply { events: events.collect(), provenance, mode, sync };
        match self.call(request) {
            StorageAnswer::Applied(_) => Ok(()),
            answer => Err(refused(&answer)),
        }
    }

    /// Runs a request of the write lane and returns its answer.
    fn call(&self, request: StorageRequest) -> StorageAnswer {
        let mut queue = lock(&self.queue);
        queue.last += 1;
        let ticket = Ticket(queue.last);
        queue.waiting.push((ticket, request));
        loop {
            if let Some(answer) = queue.answers.remove(&ticket) {
                return answer;
            }
            if queue.committing {
                queue = self.answered.wait(queue).expect("nobody panics with this lock");
                continue;
            }
            queue.committing = true;
            let batch = std::mem::take(&mut queue.waiting);
            drop(queue);
            let answers = self.commit(batch);
            queue = lock(&self.queue);
            queue.committing = false;
            queue.answers.extend(answers);
            self.answered.notify_all();
        }
    }

    fn commit(&self, batch: Vec<(Ticket, StorageRequest)>) -> Vec<(Ticket, StorageAnswer)> {
        let bytes: usize = batch.iter().map(|(_, request)| size_of(request)).sum();
        let mut driven = lock(&self.driven);
        if driven.writer.storage().pressure() > 0 {
            driven = self.pause(driven);
        }
        // A node would refuse writes now, and its clients would retry.
        while 100 <= driven.writer.storage().pressure() {
            driven = self.pause(driven);
        }
        let answers = driven.writer.execute(batch);
        driven.sync_if_due();
        driven.bytes += bytes;
        if WAKE_BYTES <= driven.bytes {
            driven.bytes = 0;
            self.wake_background();
        }
        answers
    }

    /// Waits for a job to end; the further flushes are behind, the longer.
    fn pause<'a>(&self, driven: MutexGuard<'a, Driven>) -> MutexGuard<'a, Driven> {
        self.wake_background();
        let pause = PAUSE_MAX * u32::from(driven.writer.storage().pressure()) / 100;
        self.room.wait_timeout(driven, pause).expect("nobody panics with this lock").0
    }

    fn wake_background(&self) {
        lock(&self.background).awake = true;
        self.work.notify_all();
    }

    /// Waits until no background work is left.
    fn wait_settled(&self) -> Result<(), EngineError> {
        let mut background = lock(&self.background);
        background.asked += 1;
        let asked = background.asked;
        self.work.notify_all();
        let settled = |state: &mut Background| state.settled < asked && state.failed.is_none();
        let state =
            self.work.wait_while(background, settled).expect("nobody panics with this lock");
        state.failed.as_ref().map_or(Ok(()), |error| Err(failed(error)))
    }

    fn run_background(&self) {
        let mut jobs: Vec<Job> = Vec::new();
        loop {
            let (stop, asked) = {
                let mut background = lock(&self.background);
                let idle = |state: &mut Background| {
                    !state.stop && !state.awake && state.asked == state.settled
                };
                if jobs.is_empty() {
                    let waited = self.work.wait_timeout_while(background, WAKE_INTERVAL, idle);
                    background = waited.expect("nobody panics with this lock").0;
                }
                background.awake = false;
                (background.stop, background.asked)
            };
            match self.step_background(&mut jobs, stop) {
                Ok(_) if stop => return,
                Ok(Progress::Did) => {}
                Ok(Progress::Idle) => {
                    lock(&self.background).settled = asked;
                    self.work.notify_all();
                }
                Err(error) => {
                    lock(&self.background).failed = Some(error.to_string());
                    self.work.notify_all();
                    return;
                }
            }
        }
    }

    /// Steps the first job, starts new ones, and completes finished ones. While there are jobs it
    /// does not wait for a writer to look for more, like the node's thread for jobs.
    fn step_background(
        &self,
        jobs: &mut Vec<Job>,
        stop: bool,
    ) -> Result<Progress, starling_storage::Error> {
        let driven = match self.driven.try_lock() {
            _ if stop => None,
            Err(TryLockError::WouldBlock) if !jobs.is_empty() => None,
            Err(_) => Some(lock(&self.driven)),
            Ok(driven) => Some(driven),
        };
        if let Some(mut driven) = driven {
            let storage = driven.writer.storage_mut();
            jobs.extend(std::iter::from_fn(|| storage.begin_job(NOW_MS)));
        }
        let first = (0..jobs.len()).min_by_key(|&index| jobs[index].rank()).unwrap_or(0);
        if let Some(job) = jobs.get_mut(first)
            && !stop
            && job.step() == Progress::Did
        {
            return Ok(Progress::Did);
        }
        let writer = &mut lock(&self.driven).writer;
        let ended = if stop { jobs.len() } else { jobs.len().min(1) };
        for _ in 0..ended {
            let job = jobs.remove(if stop { 0 } else { first });
            writer.storage_mut().finish_job(job)?;
            writer.publish_view();
            self.room.notify_all();
        }
        if !stop {
            // Start new jobs first: upkeep would do their work here, while writers wait.
            jobs.extend(std::iter::from_fn(|| writer.storage_mut().begin_job(NOW_MS)));
        }
        let upkeep = writer.storage_mut().upkeep(NOW_MS)?;
        Ok(if ended > 0 || !jobs.is_empty() { Progress::Did } else { upkeep })
    }
}

struct StarlingReader<'a>(&'a StorageReader);

impl Reader for StarlingReader<'_> {
    fn get(&mut self, key: &[u8]) -> Result<Option<usize>, EngineError> {
        let answer = self.0.execute(StorageRequest::Get {
            partition: PARTITION,
            keyspace: KEYSPACE,
            key: key.to_vec().into(),
            at: Stamp::MAX,
            payload_size_max: usize::MAX,
            inherited: None,
        });
        match answer {
            StorageAnswer::Event { event, .. } => {
                let live = event.filter(|event| event.action == Action::Put);
                Ok(live.map(|event| event.payload.len()))
            }
            answer => Err(refused(&answer)),
        }
    }

    fn scan(
        &mut self,
        range: Range<'_>,
        limit: usize,
        visit: Visit<'_>,
    ) -> Result<(), EngineError> {
        let (prefix, mut after): (&[u8], Option<Vec<u8>>) = match range {
            Range::All => (&[], None),
            Range::From(key) => (&[], just_before(key)),
            Range::Prefix(prefix) => (prefix, None),
        };
        let mut left = limit;
        while left > 0 {
            let answer = self.0.execute(StorageRequest::Scan {
                first: PARTITION,
                last: PARTITION,
                step: 1,
                keyspace: KEYSPACE,
                prefix: prefix.to_vec().into(),
                after: after.take().map(Into::into),
                rows: left.min(PAGE_ROWS_MAX as usize),
                all_deletes: false,
                bytes_max: PAGE_BYTES_MAX,
            });
            let StorageAnswer::Scanned { events, covered } = answer else {
                return Err(refused(&answer));
            };
            // There may be more than requested.
            let live = events.iter().filter(|event| event.action == Action::Put);
            for event in live.take(left) {
                visit(&event.key, &event.payload);
                left -= 1;
            }
            let Some((_, key)) = covered else { break };
            after = Some(key.to_vec());
        }
        Ok(())
    }
}

/// A position after every smaller key of this length and before `key`; `None` if there is no
/// smaller one.
fn just_before(key: &[u8]) -> Option<Vec<u8>> {
    let (last, rest) = key.split_last()?;
    let below = last.checked_sub(1)?;
    let mut place = rest.to_vec();
    place.extend_from_slice(&[below, 0xff]);
    Some(place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_segments_do_not_end_before_they_are_full() {
        let dir = std::env::temp_dir().join(format!("starling-segments-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let engine = open(&dir, Settings::default()).unwrap();
        let value: Vec<u8> = (0..=u8::MAX).collect();
        for key in 0..40_000_u32 {
            engine.write(&[Change::Put(&key.to_be_bytes(), &value)], Durability::Process).unwrap();
        }
        drop(engine);
        let files = std::fs::read_dir(dir.join("changes")).unwrap().count();
        std::fs::remove_dir_all(&dir).unwrap();
        assert!(files < 10, "{files} files");
    }
}
