//! Merges need little free space, and rewrite no more than they have to.

use std::collections::{BTreeMap, BTreeSet};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use starling_clock::Stamp;
use starling_storage::{
    Action, Config, CrashMode, Disk, Erasure, Event, Fault, HistoryRetention, Job, KeyspaceId,
    Progress, PurgeStage, Scope, SimDisk, Storage, Sync, TreeConfig,
};

use crate::support::*;

const INDEX: KeyspaceId = KeyspaceId(78);
const VALUE_SIZE: usize = 200;

/// The events that reads must return, by keyspace and key.
type Live = BTreeMap<(KeyspaceId, Vec<u8>), Stamp>;

fn open_small(disk: &SimDisk, table_bytes_max: u64) -> Storage {
    let tree = TreeConfig { table_bytes_max, ..config().tree };
    let mut storage =
        open_with(disk, Config { change_bytes_max: 8 << 10, tree, ..config() }).unwrap();
    let newest = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([(KEYSPACE, newest), (INDEX, newest)].into());
    storage
}

/// Writes events whose values do not compress, and remembers the live ones.
struct Writer {
    random: ChaCha8Rng,
    ms: u64,
    live: Live,
}

impl Writer {
    fn new() -> Self {
        Self { random: ChaCha8Rng::seed_from_u64(1), ms: 1000, live: Live::new() }
    }

    fn write(&mut self, storage: &mut Storage, keyspace: KeyspaceId, key: &[u8], action: Action) {
        self.ms += 1;
        let size = if action == Action::Put { VALUE_SIZE } else { 0 };
        let mut value = vec![0; size];
        self.random.fill_bytes(&mut value);
        let event = Event { keyspace, action, ..event(key, self.ms, &value) };
        storage.commit(vec![apply(&event)], Sync::Now, self.ms).unwrap();
        match action {
            Action::Put => self.live.insert((keyspace, key.to_vec()), event.stamp),
            Action::Delete => self.live.remove(&(keyspace, key.to_vec())),
        };
    }

    fn put(&mut self, storage: &mut Storage, number: u64) {
        self.write(storage, KEYSPACE, &number.to_be_bytes(), Action::Put);
    }
}

fn events(storage: &Storage) -> Vec<Event> {
    storage.view().partition_events(1, None, usize::MAX, usize::MAX).unwrap().events
}

fn live(storage: &Storage) -> Live {
    let mut newest = BTreeMap::new();
    for event in events(storage) {
        newest.entry((event.keyspace, event.key.to_vec())).or_insert(event);
    }
    newest.retain(|_, event| event.action == Action::Put);
    newest.into_iter().map(|(place, event)| (place, event.stamp)).collect()
}

fn tables(disk: &SimDisk) -> BTreeSet<String> {
    disk.list("tables").unwrap().into_iter().filter(|name| name.contains(".table")).collect()
}

#[test]
fn endless_overwrites_fit_on_a_disk_of_one_and_a_half_times_the_live_data() {
    let (disk, keys, mut writer) = (SimDisk::new(1), 5000, Writer::new());
    let mut storage = open_small(&disk, 12 << 10);
    for number in 0..keys {
        writer.put(&mut storage, number);
        work_all(&mut storage, writer.ms);
    }
    disk.set_capacity(Some(disk.used() * 3 / 2));
    let mut job = None;
    for _ in 0..4 * keys {
        let number = writer.random.next_u64() % keys;
        writer.put(&mut storage, number);
        // As in a node, a job runs beside the writes, unless the writes are held up.
        loop {
            job = job.or_else(|| storage.begin_job(writer.ms));
            if let Some(ended) = job.take_if(|job| job.step() == Progress::Idle) {
                storage.finish_job(ended).unwrap();
            }
            storage.upkeep(writer.ms).unwrap();
            if storage.pressure() < 50 {
                break;
            }
        }
    }
    assert_eq!(live(&storage), writer.live);
}

/// A disk with overwritten and deleted keys in several runs, and too little room to merge them at once.
fn crowded() -> (SimDisk, Writer) {
    let (disk, mut writer) = (SimDisk::new(2), Writer::new());
    let mut storage = open_small(&disk, 2 << 10);
    (0..200).for_each(|number| writer.put(&mut storage, number));
    work_all(&mut storage, 1);
    (0..200).step_by(7).for_each(|number| writer.put(&mut storage, number));
    for number in (0..200_u64).step_by(5) {
        writer.write(&mut storage, KEYSPACE, &number.to_be_bytes(), Action::Delete);
    }
    storage.rotate().unwrap();
    work_all(&mut storage, 1);
    disk.set_capacity(Some(disk.used() + storage.status().table_bytes * 2 / 3));
    (disk, writer)
}

fn merge_everything(storage: &mut Storage) -> Result<(), starling_storage::Error> {
    storage.set_tombstone_floor(1, stamp(1 << 20));
    storage.request_full_merge();
    while storage.work(1)? == Progress::Did {}
    Ok(())
}

#[test]
fn a_merge_in_ranges_drops_all_it_may_and_survives_a_fault_at_every_call() {
    let (before, writer) = crowded();
    let is_merged = |storage: &Storage| events(storage).len() == writer.live.len();
    let whole = before.fork();
    let mut storage = open_small(&whole, 2 << 10);
    let first_call = whole.calls();
    assert!(!is_merged(&storage));
    merge_everything(&mut storage).unwrap();
    assert!(is_merged(&storage));
    let faults = [Fault::Crash, Fault::Io, Fault::Full];
    for (call, fault) in (first_call..whole.calls()).flat_map(|call| faults.map(|it| (call, it))) {
        let disk = before.fork();
        let mut storage = open_small(&disk, 2 << 10);
        disk.inject(call, fault);
        _ = merge_everything(&mut storage);
        drop(storage);
        disk.restart([CrashMode::LoseUnsynced, CrashMode::Torn][usize::from(call % 2 == 0)]);
        disk.clear_faults();
        let mut storage = open_small(&disk, 2 << 10);
        assert_eq!(live(&storage), writer.live, "{fault:?} at call {call}");
        let counted = storage.view().digest(1).unwrap().events;
        assert_eq!(counted, events(&storage).len() as u64, "no event is in two tables");
        merge_everything(&mut storage).unwrap();
        assert!(is_merged(&storage) && live(&storage) == writer.live, "{fault:?} at call {call}");
    }
}

/// A removed table takes its space for as long as a job can read it.
#[test]
fn the_next_range_of_a_merge_waits_for_a_survey_that_keeps_the_inputs_of_the_last_one() {
    let (disk, writer) = crowded();
    let mut storage = open_small(&disk, 2 << 10);
    storage.request_full_merge();
    let is_survey = |job: &Job| format!("{job:?}").contains("survey");
    let (mut survey, mut ranges) = (None, 0);
    loop {
        let jobs: Vec<Job> = std::iter::from_fn(|| storage.begin_job(1)).collect();
        if jobs.is_empty() {
            break;
        }
        for mut job in jobs {
            if is_survey(&job) {
                survey = Some(job);
                continue;
            }
            ranges += u32::from(job.is_merge());
            while job.step() == Progress::Did {}
            storage.finish_job(job).unwrap();
        }
    }
    assert_eq!(ranges, 1);

    storage.finish_job(survey.expect("a survey began beside the first range")).unwrap();
    let next_range = storage.begin_job(1).expect("the merge goes on");
    assert!(next_range.is_merge());
    assert_eq!(live(&storage), writer.live);
}

#[test]
fn erasing_the_old_entries_of_an_index_leaves_the_tables_of_other_keyspaces_alone() {
    let (disk, mut writer) = (SimDisk::new(3), Writer::new());
    let mut storage = open_small(&disk, 4 << 10);
    (0..2000).for_each(|number| writer.put(&mut storage, number));
    let secrets = || (0..300).map(|number| format!("secret {number}"));
    for action in [Action::Put, Action::Delete] {
        secrets().for_each(|key| writer.write(&mut storage, INDEX, key.as_bytes(), action));
        storage.rotate().unwrap();
        work_all(&mut storage, 1);
    }
    let (before, now) = (tables(&disk), stamp(writer.ms + 1));
    storage.set_tombstone_floor(1, stamp(writer.ms + 2));
    let scope = Scope::Obsolete;
    storage
        .erase(&[Erasure { keyspace: INDEX, name: 0, partition: None, scope, before: now }], true);
    work_all(&mut storage, 1);

    assert_ne!(storage.erasure_report().stage, PurgeStage::Rewriting);
    assert!(events(&storage).iter().all(|event| event.keyspace != INDEX));
    assert_eq!(live(&storage), writer.live);
    let kept = tables(&disk).intersection(&before).count();
    assert!(kept * 4 > before.len() * 3, "{kept} of {} tables are kept", before.len());
}
