//! What storage says about its bytes agrees with the disk.

use starling_storage::{DamagedFiles, Disk, Event, KeyspaceId, SimDisk, Sync};

use crate::support::large::*;
use crate::support::*;

#[test]
fn a_file_with_several_names_counts_once() {
    for change_bytes_max in [96 << 10, 1 << 30] {
        let (disk, events) = (SimDisk::new(1), events(215));
        let mut storage = open_sharing(&disk, change_bytes_max);
        put_all(&mut storage, &events[..200]);
        storage.commit(events[200..].iter().map(apply).collect(), Sync::Now, 1).unwrap();
        work_all(&mut storage, 1);
        let (status, (of_tables, of_wal)) = (storage.status(), storage.linked_bytes());
        let counted =
            status.table_bytes - of_tables + status.wal_bytes - of_wal + status.change_bytes;
        assert!(counted.abs_diff(disk.used()) < disk.used() / 20, "{counted}, {}", disk.used());
    }
}

#[test]
fn large_values_count_for_their_own_keyspace() {
    let (disk, other) = (SimDisk::new(1), KeyspaceId(5));
    let mut storage = open_sharing(&disk, 1 << 30);
    let small = |n: u64| Event { keyspace: other, ..event(&n.to_be_bytes(), 500 + n, b"v") };
    put_all(&mut storage, &(0..3000).map(small).collect::<Vec<_>>());
    let before = storage.status().table_bytes;
    put_all(&mut storage, &events(300));
    storage.request_full_merge();
    work_all(&mut storage, 1);
    let (all, bytes) = (storage.status().table_bytes, storage.table_bytes_by_keyspace().unwrap());
    assert!(bytes[&other].abs_diff(before) < before / 10, "{bytes:?}, {before}");
    assert!(all - bytes.values().sum::<u64>() < 10, "{bytes:?}, {all}");
}

#[test]
fn replaced_versions_are_estimated_for_their_own_keyspace() {
    let (disk, other) = (SimDisk::new(1), KeyspaceId(5));
    let mut storage = open_sharing(&disk, 1 << 30);
    let rewritten = |n: u64| event(&(n % 4).to_be_bytes(), 500 + n, &n.to_be_bytes());
    put_all(&mut storage, &(0..2000).map(rewritten).collect::<Vec<_>>());
    storage.request_full_merge();
    work_all(&mut storage, 1);
    let own = rewritten(0).keyspace;
    let percents = storage.old_version_percents().unwrap();
    assert!(90 < percents[&own], "{percents:?}");

    // It shares its partitions with the first one, and must not be blamed for that.
    let once = |n: u64| Event { keyspace: other, ..event(&n.to_be_bytes(), 5000 + n, b"v") };
    put_all(&mut storage, &(0..2000).map(once).collect::<Vec<_>>());
    storage.request_full_merge();
    work_all(&mut storage, 1);
    let percents = storage.old_version_percents().unwrap();
    assert!(percents.get(&other).is_none_or(|percent| *percent < 50), "{percents:?}");
}

#[test]
fn damaged_files_go_oldest_first() {
    let disk = SimDisk::new(1);
    drop(open(&disk));
    for dir in ["archive", "archive/1-2"] {
        disk.create_dir(dir).unwrap();
    }
    let paths = ["wal/1.log.damaged", "archive/1-2/1.log.damaged.2", "state.damaged"];
    for path in paths.iter().chain(&["state.damaged.notes"]) {
        disk.replace(path, b"12345");
    }
    let mut damaged = DamagedFiles::find(&disk);
    assert_eq!(damaged.bytes(), 15);
    for path in paths {
        assert!(disk.exists(path).unwrap() && damaged.remove_oldest(&disk).unwrap());
        assert!(!disk.exists(path).unwrap());
    }
    assert!(!damaged.remove_oldest(&disk).unwrap());
}
