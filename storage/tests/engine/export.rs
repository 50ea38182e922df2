//! The merge of stopped replicas: it shows the histories that their cluster would show.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::support::*;
use starling_clock::{NodeId, Stamp};
use starling_storage::offline::export::{Gaps, Replica, Scratch, Sink, merge};
use starling_storage::offline::{self, Layout};
use starling_storage::{
    Action, Disk, Error, Event, FloorRequest, HistoryRetention, KeyspaceId, LogId, LogRequest,
    RequestId, SimDisk, Storage, Sync, TombstoneFloor, Write,
};

#[derive(Default)]
struct Merged {
    events: Vec<Event>,
    gaps: Vec<Gaps>,
    /// A replica that is no home.
    stranger: Option<usize>,
    floor_start: Stamp,
}

impl Sink for Merged {
    type Error = Error;

    fn wants(&self, keyspace: KeyspaceId) -> bool {
        keyspace == KEYSPACE
    }

    fn is_home(&self, replica: usize, _: LogId) -> bool {
        self.stranger != Some(replica)
    }

    fn floor_start(&self, _: KeyspaceId) -> Stamp {
        self.floor_start
    }

    fn event(&mut self, event: Event) -> Result<(), Error> {
        self.events.push(event);
        Ok(())
    }

    fn progress(&mut self, _: u64) {}
}

/// Merges with so little memory that every sort of more than a few events uses files.
fn merged_with(disks: &[&SimDisk], mut merged: Merged) -> Merged {
    let open = |disk: &&SimDisk| Replica::open(Arc::new((*disk).clone()), Layout::Current).unwrap();
    let mut replicas: Vec<_> = disks.iter().map(open).collect();
    let scratch = SimDisk::new(2);
    merge(&mut replicas, &Scratch::new(Arc::new(scratch.clone()), 1000), &mut merged).unwrap();
    assert_eq!(scratch.list("").unwrap(), [""; 0]);
    Merged { gaps: replicas.iter().map(|replica| replica.gaps().clone()).collect(), ..merged }
}

/// The events of intact replicas.
fn merged(disks: &[&SimDisk]) -> Vec<Event> {
    let Merged { events, gaps, .. } = merged_with(disks, Merged::default());
    assert!(gaps.iter().all(|gaps| gaps.damage.is_empty()), "{gaps:?}");
    events
}

/// The disk of a replica that has applied `events`, and then done `more`.
fn replica(events: &[Event], more: impl FnOnce(&mut Storage)) -> SimDisk {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    for event in events {
        storage.commit(vec![copy(event)], Sync::Now, 1).unwrap();
        work_all(&mut storage, 1);
    }
    more(&mut storage);
    storage.sync().unwrap();
    disk
}

fn hint(storage: &mut Storage, event: &Event) {
    let hint = Write::Hint { target: NodeId(7), event: event.clone() };
    storage.commit(vec![hint], Sync::Now, 1).unwrap();
    work_all(storage, 1);
}

fn compact(storage: &mut Storage) {
    storage.rotate().unwrap();
    work_all(storage, 1);
    storage.request_full_merge();
    work_all(storage, 1);
}

fn keep_one_version(storage: &mut Storage) {
    let one = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces(BTreeMap::from([(KEYSPACE, one)]));
}

/// Drops the tombstones below 10 ms, and what they hide.
fn collect(storage: &mut Storage) {
    keep_one_version(storage);
    let floor = TombstoneFloor { partition: 1, settled: stamp(10), collected: stamp(10) };
    storage
        .serve_logs(&[LogRequest::Floor(FloorRequest::Raise { floors: vec![floor] })], 0, |_| {})
        .unwrap();
    compact(storage);
}

fn delete(key: &[u8], ms: u64) -> Event {
    Event { action: Action::Delete, ..event(key, ms, b"") }
}

/// Twenty keys with many versions each, in the order of a merge.
fn many(versions: u64) -> Vec<Event> {
    let version =
        |n: u64| event(&(n / versions).to_be_bytes(), 1000 + n, &n.to_le_bytes().repeat(8));
    (0..20 * versions).map(version).collect()
}

fn tables(disk: &SimDisk) -> Vec<String> {
    let names = disk.list("tables").unwrap().into_iter().filter(|name| name != "MANIFEST");
    names.map(|name| format!("tables/{name}")).collect()
}

#[test]
fn tables_logs_and_hints_of_all_replicas_are_united() {
    let all = many(45);
    let part = |rest: usize| all.iter().skip(rest).step_by(3).cloned().collect::<Vec<_>>();
    let one = replica(&part(0), |_| {});
    let two = replica(&[part(1), part(0)[..100].to_vec()].concat(), |storage| {
        for event in part(2) {
            hint(storage, &event);
        }
    });
    assert!(!tables(&one).is_empty());
    let unwanted = replica(&[Event { keyspace: KeyspaceId(5), ..event(b"k", 1, b"v") }], |_| {});
    assert_eq!(merged(&[&one, &two, &unwanted]), all);
}

#[test]
fn a_delivered_hint_does_not_count() {
    let (delivered, waiting) = (event(b"a", 1, b"v"), event(b"b", 2, b"v"));
    let disk = replica(&[], |storage| {
        hint(storage, &delivered);
        hint(storage, &waiting);
        let done = Write::HintsDone { target: NodeId(7), up_to: 1 };
        storage.commit(vec![done], Sync::Now, 1).unwrap();
    });
    assert_eq!(merged(&[&disk]), [waiting]);
}

#[test]
fn a_repeated_write_appears_once_at_its_latest_stamp() {
    let request = RequestId { client: 9, sequence: 1 };
    let attempt = |key: &[u8], ms| Event { request, repeated: true, ..event(key, ms, b"again") };
    let unnamed = |ms| Event { request: RequestId::default(), ..event(b"key", ms, b"v") };
    // Far more writes between the attempts than fit into memory.
    let between: Vec<Event> = (10..1500).map(|ms| event(b"key", ms, b"v")).collect();
    let one = replica(&[attempt(b"key", 1), attempt(b"key", 2), unnamed(3), unnamed(4)], compact);
    let two = replica(&between, |storage| hint(storage, &attempt(b"key", 2000)));
    let three = replica(&[attempt(b"other", 5)], |_| {});
    assert_eq!(merged(&[&one]), [attempt(b"key", 2), unnamed(3), unnamed(4)], "and no marks");
    let latest = [attempt(b"key", 2000), attempt(b"other", 5)];
    let expected = [&[unnamed(3), unnamed(4)], &between[..], &latest].concat();
    assert_eq!(merged(&[&one, &two, &three]), expected);
}

#[test]
fn versions_that_retention_has_dropped_stay_away() {
    let versions = [1, 2, 3].map(|ms| event(b"key", ms, b"v"));
    let stale = replica(&versions[..1], |_| {});
    let current = replica(&versions, |storage| {
        keep_one_version(storage);
        compact(storage);
    });
    assert_eq!(merged(&[&stale, &current]), versions[2..]);
}

#[test]
fn a_dropped_log_stays_away() {
    let later = event(b"later", 5000, b"v");
    let disk = replica(&many(10), |storage| {
        storage.retain_logs(|_| false, 1).unwrap();
        storage.commit(vec![apply(&later)], Sync::Now, 1).unwrap();
    });
    assert!(!tables(&disk).is_empty());
    assert_eq!(merged(&[&disk]), [later]);
}

#[test]
fn a_replica_that_has_dropped_a_log_or_is_learning_it_proves_no_removal() {
    let kept = event(b"kept", 4, b"v");
    let only_kept = [kept.clone()];
    let home = replica(&only_kept, collect);
    let former = replica(&only_kept, |storage| {
        collect(storage);
        storage.retain_logs(|_| false, 1).unwrap();
    });
    let learner = replica(&[], |storage| {
        collect(storage);
        storage.set_learning([kept.log()].into(), 1).unwrap();
    });
    assert_eq!(merged(&[&home, &former]), only_kept);
    assert_eq!(merged(&[&home, &learner]), only_kept);
}

#[test]
fn a_deleted_key_does_not_come_back_from_a_stale_replica() {
    let (put, gone, kept) = (event(b"gone", 5, b"v"), delete(b"gone", 7), event(b"kept", 4, b"v"));
    let all = [put.clone(), gone, kept.clone()];
    let current = replica(&all, collect);
    let only_kept = [kept.clone()];
    assert_eq!(merged(&[&current]), only_kept);
    let stale = replica(&[put.clone(), kept.clone()], |_| {});
    assert_eq!(merged(&[&stale, &current]), only_kept);
    let hinted = replica(&[], |storage| {
        hint(storage, &put);
        hint(storage, &delete(b"kept", 6));
    });
    assert_eq!(merged(&[&hinted, &current]), only_kept);
    // A replica that has not dropped the tombstone yet still shows the whole history.
    assert_eq!(merged(&[&stale, &current, &replica(&all, |_| {})]), all);

    // A floor proves nothing on a node that is no home, before an import, or on a disk that has lost data.
    let both = [put, kept];
    let stranger = Merged { stranger: Some(1), ..Merged::default() };
    assert_eq!(merged_with(&[&stale, &current], stranger).events, both);
    let imported = Merged { floor_start: stamp(11), ..Merged::default() };
    assert_eq!(merged_with(&[&stale, &current], imported).events, both);
    offline::renew(&current, starling_clock::DiskId(8)).unwrap();
    assert_eq!(merged(&[&stale, &current]), both);
}

#[test]
fn a_gap_below_the_floor_is_not_taken_for_a_delete() {
    let mut all: Vec<Event> = (0..200_u8).map(|key| event(&[b'a', key], 5, &[key; 50])).collect();
    for (n, event) in (1..).zip(&mut all) {
        event.stamp.node = NodeId(n);
        event.request.sequence = n;
    }
    let put = event(b"gone", 6, b"v");
    let current = replica(&[&all[..], &[put.clone(), delete(b"gone", 7)]].concat(), collect);
    let stale = replica(&[&all[..], &[put]].concat(), |_| {});
    current.flip_bit(&tables(&current)[0], 600, 0);
    assert!(merged_with(&[&current], Merged::default()).events.len() < all.len());
    assert_eq!(merged_with(&[&stale, &current], Merged::default()).events, all);
}

#[test]
fn any_damage_is_filled_by_another_replica_and_no_loss_goes_unreported() {
    let all = many(12);
    let intact = replica(&all, |_| {});
    let logs = intact.list("wal").unwrap().into_iter().filter(|name| name != "spare");
    let mut files = tables(&intact);
    files.extend(logs.map(|name| format!("wal/{name}")));
    files.extend(["tables/MANIFEST", "state", "identity"].map(str::to_owned));
    let mut losses = 0;
    for file in &files {
        let bytes = intact.contents(file).unwrap();
        let used = bytes.iter().rposition(|&byte| byte != 0).unwrap();
        let flipped = |at: usize| {
            let mut bytes = bytes.clone();
            bytes[at] ^= 1;
            Some(bytes)
        };
        let places = (0..used).step_by(used / 12 + 1).chain([used]);
        let spoilt = places.flat_map(|at| [flipped(at), Some(bytes[..at].to_vec())]);
        for contents in spoilt.chain([None]) {
            let damaged = intact.fork();
            match contents {
                Some(contents) => damaged.replace(file, &contents),
                None => damaged.remove(file).unwrap(),
            }
            assert!(merged_with(&[&damaged, &intact], Merged::default()).events == all, "{file}");
            let Merged { events, gaps, .. } = merged_with(&[&damaged], Merged::default());
            assert!(events.iter().all(|event| all.contains(event)), "{file}");
            if events.len() < all.len() {
                losses += 1;
                let is_told = gaps[0].partitions().any(|gap| gap.contains(&1));
                // The newest changes may be in no other file yet: their loss looks like a crash.
                let is_torn = file.starts_with("wal/") && all.starts_with(&events);
                assert!(is_told || is_torn, "{file}: {} events, {gaps:?}", events.len());
            }
        }
    }
    assert!(20 < losses, "{losses}");
}

#[test]
fn the_lost_end_of_a_log_is_noticed_if_the_change_log_goes_on() {
    let disk = replica(&many(3), |_| {});
    let newest = disk.list("wal").unwrap().into_iter().rfind(|name| name != "spare").unwrap();
    let path = format!("wal/{newest}");
    disk.replace(&path, &disk.contents(&path).unwrap()[..200]);
    let Merged { events, gaps, .. } = merged_with(&[&disk], Merged::default());
    assert!(events.len() < 60);
    assert_eq!(gaps[0].partitions().next(), Some(0..=u32::MAX), "{gaps:?}");
}

#[test]
fn large_values_come_from_the_segments_that_tables_name() {
    let events: Vec<Event> =
        (0..200_u8).map(|n| event(&[n], 1000 + u64::from(n), &[n; 600])).collect();
    let disk = replica(&[], |storage| {
        storage.set_sharing(starling_storage::Sharing::tiny());
        storage.allow_sharing();
        for event in &events {
            storage.commit(vec![copy(event)], Sync::Now, 1).unwrap();
            work_all(storage, 1);
        }
    });
    assert!(disk.list("tables").unwrap().iter().any(|name| name.contains("values")));
    assert_eq!(merged(&[&disk]), events);
}
