//! A model of what storage has promised, a script of operations that exercises every part of it,
//! and a check of one against the other. Any call of the disk may fail.
//!
//! The rules of the check: promised data exists; refused data does not; data with an unknown
//! outcome may or may not, but is whole; the change log has each event once, in an order that
//! agrees with what readers saw before.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_storage::{
    Config, Error, ErrorKind, Event, Job, Outcome, PartitionCursor, Progress, Sharing, SimDisk,
    Storage, Sync, TreeConfig, Write,
};

use super::{KEYSPACE, apply, copy, event, open_with};

type Id = (Bytes, Stamp);

/// What storage has promised, and what else it may have.
#[derive(Default)]
pub(crate) struct Model {
    /// Everything that may exist.
    attempted: BTreeMap<Id, Event>,
    /// Everything that must exist.
    promised: BTreeSet<Id>,
    /// Acknowledged but not synced.
    unsynced: BTreeSet<Id>,
    /// Changes seen by readers.
    published: BTreeMap<u64, Id>,
    /// By target and sequence; `true` for hints that must exist.
    hints: BTreeMap<(NodeId, u64), (Event, bool)>,
    hints_attempted: BTreeSet<Id>,
    hints_done: BTreeMap<NodeId, u64>,
    /// The last promised value, and those attempted since.
    metas: BTreeMap<String, (Option<Bytes>, Vec<Bytes>)>,
    /// The jobs in progress, if flushes and merges run as jobs.
    jobs: Option<Vec<Job>>,
    /// Whether the write-ahead log shares its segments.
    shares: bool,
    allows_blind: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Commit(Vec<Write>, Sync),
    Work,
    Sync,
    Reopen,
}

/// So small that a script of a few dozen commits flushes, merges, rolls and trims.
pub(crate) fn tiny_config(change_bytes_max: u64) -> Config {
    Config {
        memtable_bytes_max: 2 << 10,
        wal_segment_bytes_max: 2 << 10,
        change_segment_bytes_max: 512,
        change_bytes_max,
        hint_segment_bytes_max: 512,
        log_buffer_bytes_max: 600,
        tree: TreeConfig {
            block_bytes: 256,
            merge_width_min: 2,
            merge_width_max: 3,
            work_bytes: 2 << 10,
            block_cache_bytes: 8 << 10,
            ..TreeConfig::default()
        },
        ..super::config()
    }
}

/// Deterministic pseudo-random numbers.
pub(crate) struct Numbers(pub(crate) u64);

impl Numbers {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        // Vigna's SplitMix64.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }
}

pub(crate) fn script(seed: u64, length: usize) -> Vec<Step> {
    let mut numbers = Numbers(seed);
    let mut steps = Vec::new();
    while steps.len() < length {
        let roll = numbers.below(20);
        let sync = if roll < 5 { Sync::Later } else { Sync::Now };
        let ms = steps.len() as u64;
        steps.push(match roll {
            0..=9 => {
                let count = 1 + numbers.below(4);
                let writes = (0..count).map(|_| any_write(&mut numbers, ms)).collect();
                Step::Commit(writes, sync)
            }
            10..=17 => Step::Work,
            18 => Step::Sync,
            _ => Step::Reopen,
        });
    }
    // Finally let background work catch up: flushes release the write-ahead log, and the other logs
    // seal and remove segments.
    steps.extend(std::iter::repeat_n(Step::Work, 8));
    steps
}

fn any_write(numbers: &mut Numbers, ms: u64) -> Write {
    let key = [b'a' + u8::try_from(numbers.below(12)).unwrap()];
    let size = if numbers.below(10) == 0 { 700 } else { numbers.below(120) };
    let payload = vec![u8::try_from(numbers.below(256)).unwrap(); usize::try_from(size).unwrap()];
    // Sometimes in the past, so that stamps are out of order.
    let stamp_ms = (ms * 4 + numbers.below(8)).saturating_sub(numbers.below(2) * 40);
    let body = |payload: &[u8]| event(&key, stamp_ms, payload);
    let target = NodeId(7 + numbers.below(2));
    match numbers.below(20) {
        0..=8 => apply(&unique(body(&payload), numbers)),
        9..=13 => copy(&unique(body(&payload), numbers)),
        14..=16 => Write::Hint { target, event: unique(body(&payload), numbers) },
        17..=18 => Write::HintsDone { target, up_to: numbers.below(20) },
        _ => {
            let name = format!("name {}", numbers.below(3));
            Write::Meta { name, value: ms.to_le_bytes().to_vec().into() }
        }
    }
}

/// Sometimes returns an identical event, so that events repeat; otherwise a new one.
fn unique(mut event: Event, numbers: &mut Numbers) -> Event {
    if numbers.below(6) == 0 {
        event.stamp = super::stamp(1 << 20);
        event.payload = Bytes::from_static(b"the same");
        event.request.sequence = 1;
    } else {
        event.stamp.node = NodeId(numbers.below(u64::MAX));
        // Two events of one request would be one write.
        event.request.sequence = event.stamp.node.0;
    }
    event
}

fn id(event: &Event) -> Id {
    (event.key.clone(), event.stamp)
}

impl Model {
    /// Creates a model; with `by_jobs` flushes and merges run as jobs.
    pub(crate) fn new(by_jobs: bool) -> Self {
        Self { jobs: by_jobs.then(Vec::new), ..Self::default() }
    }

    /// The same, with or without shared segments.
    pub(crate) fn sharing(self, shares: bool) -> Self {
        Self { shares, ..self }
    }

    /// The same, with or without blind writes.
    pub(crate) fn blind(self, allows_blind: bool) -> Self {
        Self { allows_blind, ..self }
    }

    /// A copy without the jobs in progress, which end with the process.
    pub(crate) fn fork(&self) -> Self {
        Self {
            attempted: self.attempted.clone(),
            promised: self.promised.clone(),
            unsynced: self.unsynced.clone(),
            published: self.published.clone(),
            hints: self.hints.clone(),
            hints_attempted: self.hints_attempted.clone(),
            hints_done: self.hints_done.clone(),
            metas: self.metas.clone(),
            jobs: self.jobs.is_some().then(Vec::new),
            shares: self.shares,
            allows_blind: self.allows_blind,
        }
    }

    /// Steps each job, completes finished ones and starts new ones; also does the other background
    /// work.
    fn work(&mut self, storage: &mut Storage, now_ms: u64) {
        let Some(jobs) = &mut self.jobs else { return drop(storage.work(now_ms)) };
        drop(storage.upkeep(now_ms));
        jobs.extend(std::iter::from_fn(|| storage.begin_job(now_ms)));
        for mut job in std::mem::take(jobs) {
            match job.step() {
                Progress::Did => jobs.push(job),
                Progress::Idle => drop(storage.finish_job(job)),
            }
        }
    }

    /// Runs the steps. `None` if the disk failed and storage must be reopened.
    pub(crate) fn run(
        &mut self,
        disk: &SimDisk,
        config: &Config,
        steps: &[Step],
    ) -> Option<Storage> {
        self.jobs.iter_mut().for_each(Vec::clear);
        let mut storage = self.open(disk, config)?;
        for (index, step) in steps.iter().enumerate() {
            let now_ms = index as u64;
            match step {
                Step::Commit(writes, sync) => self.commit(&mut storage, writes, *sync, now_ms),
                Step::Work => (0..3).for_each(|_| self.work(&mut storage, now_ms)),
                Step::Sync => {
                    if storage.sync().is_ok() {
                        self.promised.append(&mut self.unsynced);
                    }
                }
                Step::Reopen => {
                    drop(storage);
                    self.jobs.iter_mut().for_each(Vec::clear);
                    // The process ends; the system still has everything unsynced.
                    storage = self.open(disk, config)?;
                }
            }
            self.read_changes(&storage);
            if disk.is_crashed() || storage.status().poisoned {
                return None;
            }
        }
        Some(storage)
    }

    fn open(&self, disk: &SimDisk, config: &Config) -> Option<Storage> {
        let mut storage = Self::open_with_retries(disk, config)?;
        if self.shares {
            storage.set_sharing(Sharing { live_percent: 20, ..Sharing::tiny() });
            storage.allow_sharing();
        }
        if self.allows_blind {
            storage.allow_blind_writes();
        }
        Some(storage)
    }

    /// Opens storage; retries once, as there may have been a one-time fault.
    fn open_with_retries(disk: &SimDisk, config: &Config) -> Option<Storage> {
        match open_with(disk, config.clone()) {
            Ok(storage) => Some(storage),
            Err(error) => {
                assert!(
                    !matches!(error, Error::Corrupt { .. } | Error::Missing { .. }),
                    "nothing was lost that was promised: {error}"
                );
                if disk.is_crashed() {
                    return None;
                }
                Some(open_with(disk, config.clone()).expect("the fault has passed"))
            }
        }
    }

    fn commit(&mut self, storage: &mut Storage, writes: &[Write], sync: Sync, now_ms: u64) {
        let result = storage.commit(writes.to_vec(), sync, now_ms);
        match &result {
            Ok(outcomes) => self.take(writes, outcomes),
            Err(error) if error.kind() == ErrorKind::Indeterminate => {
                self.take_unknown(writes);
                let again = storage.commit(Vec::new(), Sync::Now, now_ms);
                assert!(matches!(again, Err(Error::Poisoned)), "after {error}");
            }
            // Nothing happened; otherwise the check would notice.
            Err(
                Error::Full { .. } | Error::Io { .. } | Error::Poisoned | Error::Missing { .. },
            ) => {}
            Err(Error::Busy { .. }) => assert!(self.jobs.is_some() && storage.pressure() == 100),
            Err(error) => panic!("{error}"),
        }
        if result.is_ok() && !storage.unsynced() {
            self.promised.append(&mut self.unsynced);
            for hint in self.hints.values_mut() {
                hint.1 = true;
            }
        }
    }

    fn take(&mut self, writes: &[Write], outcomes: &[Outcome]) {
        assert_eq!(writes.len(), outcomes.len());
        for (write, outcome) in writes.iter().zip(outcomes) {
            match (write, outcome) {
                (Write::Apply { event, .. }, Outcome::Applied { newest, previous, .. }) => {
                    assert_eq!(
                        *newest,
                        previous.known().is_none_or(|previous| previous < event.stamp)
                    );
                    assert!(!self.is_known(event), "applied twice: {event:?}");
                    self.attempted.insert(id(event), event.clone());
                    self.unsynced.insert(id(event));
                }
                (Write::Apply { event, .. }, Outcome::Duplicate | Outcome::Replaced) => {
                    assert!(self.attempted.contains_key(&id(event)), "never seen: {event:?}");
                    self.unsynced.insert(id(event));
                }
                (Write::Apply { event, .. }, Outcome::Superseded { newest }) => {
                    assert!(event.stamp < *newest);
                    assert!(self.attempted.contains_key(&(event.key.clone(), *newest)));
                }
                (Write::Hint { target, event }, Outcome::Hinted { sequence }) => {
                    self.hints_attempted.insert(id(event));
                    self.hints.insert((*target, *sequence), (event.clone(), false));
                }
                (Write::HintsDone { target, up_to }, Outcome::Done) => {
                    let done = self.hints_done.entry(*target).or_default();
                    *done = (*done).max(*up_to);
                }
                (Write::Meta { name, value }, Outcome::Done) => {
                    self.metas.insert(name.clone(), (Some(value.clone()), Vec::new()));
                }
                other => panic!("{other:?}"),
            }
        }
    }

    fn is_known(&self, event: &Event) -> bool {
        self.promised.contains(&id(event)) || self.unsynced.contains(&id(event))
    }

    fn take_unknown(&mut self, writes: &[Write]) {
        for write in writes {
            match write {
                Write::Apply { event, .. } => {
                    self.attempted.insert(id(event), event.clone());
                }
                Write::Hint { event, .. } => {
                    self.hints_attempted.insert(id(event));
                }
                Write::HintsDone { target, up_to } => {
                    let done = self.hints_done.entry(*target).or_default();
                    *done = (*done).max(*up_to);
                }
                Write::Meta { name, value } => {
                    self.metas.entry(name.clone()).or_default().1.push(value.clone());
                }
            }
        }
    }

    /// Reads the change log and checks that changes seen earlier stay the same.
    fn read_changes(&mut self, storage: &Storage) {
        let view = storage.view();
        let (first, end) = view.change_range();
        let from = self.published.last_key_value().map_or(first, |(last, _)| first.max(last + 1));
        let Ok(changes) = view.changes(from, usize::MAX, usize::MAX) else { return };
        assert_eq!(changes.len() as u64, end.saturating_sub(from));
        for change in changes {
            assert!(
                self.attempted.contains_key(&id(&change.event)),
                "published without an answer: {change:?}"
            );
            self.published.insert(change.sequence, id(&change.event));
        }
    }

    /// Compares storage, which was just opened, with the model. Whatever exists now is promised
    /// from now on.
    pub(crate) fn check(&mut self, storage: &Storage) {
        let damage = storage.damage_log().status();
        assert_eq!(damage.places, 0, "a crash or a full disk is no damage: {damage:?}");
        let visible = all_events(storage);
        for (event_id, event) in &visible {
            assert_eq!(Some(event), self.attempted.get(event_id), "nobody wrote it so");
        }
        for event_id in &self.promised {
            assert!(visible.contains_key(event_id), "promised and lost: {event_id:?}");
        }
        self.check_changes(storage, &visible);
        Self::check_keys(storage, &visible);
        self.check_hints(storage);
        for (name, (promised, tried)) in &mut self.metas {
            let value = storage.meta(name);
            let known = value == *promised || value.as_ref().is_some_and(|v| tried.contains(v));
            assert!(known, "{name}: {value:?}, promised {promised:?}, tried {tried:?}");
            (*promised, *tried) = (value, Vec::new());
        }
        self.promised = visible.into_keys().collect();
        self.unsynced.clear();
    }

    fn check_changes(&mut self, storage: &Storage, visible: &BTreeMap<Id, Event>) {
        let view = storage.view();
        let (first, end) = view.change_range();
        let changes = view.changes(first, usize::MAX, usize::MAX).unwrap();
        assert_eq!(changes.len() as u64, end - first);
        let mut seen = BTreeSet::new();
        let mut newest: BTreeMap<Bytes, Stamp> = BTreeMap::new();
        for (index, change) in changes.iter().enumerate() {
            assert_eq!(change.sequence, first + index as u64);
            assert_eq!(
                visible.get(&id(&change.event)),
                Some(&change.event),
                "published, not there"
            );
            assert!(seen.insert(id(&change.event)), "published twice: {change:?}");
            if let Some(before) = self.published.get(&change.sequence) {
                assert_eq!(*before, id(&change.event), "readers saw another change here");
            }
            if first == 1 {
                let expected = newest.get(&change.event.key).copied();
                // A blind write may name an older event that has arrived after it.
                let is_late_arrival = change.previous.known().is_some_and(|stamp| {
                    let older = (change.event.key.clone(), stamp);
                    (expected < Some(stamp) && stamp < change.event.stamp)
                        && visible.contains_key(&older)
                });
                if !(self.allows_blind && is_late_arrival) {
                    assert_eq!(change.previous, expected.into());
                }
            }
            let known = newest.entry(change.event.key.clone()).or_insert(change.event.stamp);
            *known = change.event.stamp.max(*known);
        }
        if first == 1 {
            assert_eq!(seen.len(), visible.len(), "applied and never published");
        }
        if let Some((last, _)) = self.published.last_key_value() {
            assert!(*last < end, "published and lost");
        }
        self.published.extend(changes.iter().map(|change| (change.sequence, id(&change.event))));
    }

    fn check_keys(storage: &Storage, visible: &BTreeMap<Id, Event>) {
        let view = storage.view();
        for key in b'a'..=b'l' {
            let of_key: Vec<&Event> =
                visible.values().filter(|event| event.key[..] == [key]).collect();
            let newest = view.get(1, KEYSPACE, &[key], Stamp::MAX).unwrap();
            assert_eq!(newest.as_ref(), of_key.last().copied());
            if let [_, .., middle, _] = of_key[..] {
                let found = view.get(1, KEYSPACE, &[key], middle.stamp).unwrap();
                assert_eq!(found.as_ref(), Some(middle));
            }
        }
    }

    fn check_hints(&mut self, storage: &Storage) {
        for target in [NodeId(7), NodeId(8)] {
            let held = storage.hints(target, 0, usize::MAX).unwrap().hints;
            let done = self.hints_done.get(&target).copied().unwrap_or(0);
            let held: BTreeMap<u64, Event> = held.into_iter().collect();
            for event in held.values() {
                assert!(self.hints_attempted.contains(&id(event)), "nobody hinted it: {event:?}");
            }
            for ((_, sequence), (event, promised)) in
                self.hints.range((target, done + 1)..=(target, u64::MAX))
            {
                if *promised {
                    assert_eq!(held.get(sequence), Some(event), "a hint is lost");
                }
            }
            let from = (target, 0)..=(target, u64::MAX);
            let gone: Vec<_> = self.hints.range(from).map(|(key, _)| *key).collect();
            for key in gone {
                self.hints.remove(&key);
            }
            for (sequence, event) in held {
                self.hints.insert((target, sequence), (event, true));
            }
        }
    }
}

fn all_events(storage: &Storage) -> BTreeMap<Id, Event> {
    let view = storage.view();
    let (mut all, mut cursor) = (BTreeMap::new(), None::<PartitionCursor>);
    loop {
        let page = view.partition_events(1, cursor.as_ref(), 7, 4000).unwrap();
        if let Some(last) = page.events.last() {
            let (keyspace, key, stamp) = (last.keyspace, last.key.clone(), last.stamp);
            cursor = Some(PartitionCursor { keyspace, key, stamp });
        }
        let more = page.more;
        all.extend(page.events.into_iter().map(|event| (id(&event), event)));
        if !more {
            let digest = view.digest(1).unwrap();
            assert_eq!(digest.events, all.len() as u64);
            return all;
        }
    }
}
