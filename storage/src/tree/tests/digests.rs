//! What the digests of keyspaces cost, in calls to the disk.

use super::*;
use crate::types::KeyspaceDigest;

/// A tree whose tables have 1,000 events of the first second, and a later one of another keyspace.
fn filled(disk: &Arc<SimDisk>) -> Tree {
    let mut tree = open(disk);
    for ms in 1..=1000 {
        tree.insert(&put(&format!("k{ms}"), ms));
    }
    tree.insert(&Event { keyspace: KeyspaceId(9), ..put("young", 5000) });
    tree.rotate(Lsn(1));
    settle(&mut tree, 0, &Retentions::default());
    tree
}

fn digests(tree: &Tree, up_to_ms: u64, budget: u64) -> Option<Vec<KeyspaceDigest>> {
    tree.view().keyspace_digests(0, stamp(up_to_ms), budget).unwrap()
}

#[test]
fn old_events_are_not_read_because_of_new_ones() {
    let disk = Arc::new(SimDisk::new(1));
    let mut tree = filled(&disk);
    tree.insert(&put("new", 5001));
    let counts = |up_to_ms| -> Vec<(u64, u64)> {
        digests(&tree, up_to_ms, 0)
            .unwrap()
            .iter()
            .map(|it| (it.settled.events, it.newer))
            .collect()
    };
    let before = disk.calls();
    assert_eq!(counts(5000), [(1000, 1), (1, 0)]);
    assert_eq!(disk.calls(), before);
    assert_eq!(counts(4000), [(1000, 1), (0, 1)]);
    assert!(disk.calls() - before < 5, "only the log with the young event is read");
}

#[test]
fn after_a_restart_tables_are_read_once_and_in_steps() {
    let disk = Arc::new(SimDisk::new(1));
    let wanted = digests(&filled(&disk), 5000, 0);
    assert!(wanted.is_some());
    let tree = open(&disk);
    for _ in 0..3 {
        assert_eq!(digests(&tree, 5000, 300), None);
    }
    assert_eq!(digests(&tree, 5000, 300), wanted);
    let before = disk.calls();
    assert_eq!(digests(&tree, 5000, 0), wanted);
    assert_eq!(disk.calls(), before);
}
