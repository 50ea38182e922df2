//! Tests of the choice among backups.

use super::super::catalog::Inventory;
use super::super::manifest::Hex;
use super::*;

/// A backup of keyspaces that were written to, of empty ones, and without some.
fn backup(until_ms: u64, [written, empty, omitted]: [&str; 3]) -> Backup {
    let keyspace = |name: &str| Keyspace {
        id: Hex(name.as_bytes()[0].into()),
        name: name.to_owned(),
        ..Keyspace::default()
    };
    let inventory = Inventory {
        keyspaces: written
            .split_whitespace()
            .chain(empty.split_whitespace())
            .map(keyspace)
            .collect(),
        omitted: omitted.split_whitespace().map(|it| keyspace(it).identity()).collect(),
        written: written.split_whitespace().map(|it| keyspace(it).id).collect(),
        lost: BTreeSet::new(),
    };
    Backup {
        series: 1,
        manifest: until_ms,
        began_ms: until_ms,
        until_ms,
        inventory: inventory.into(),
    }
}

/// Each keyspace with the time of its backup, or what is lacking.
fn chosen(catalog: &[Backup], at_ms: Option<u64>) -> String {
    let Choice { picks, lack, .. } = Choice::of(catalog, &[], at_ms);
    let picks = picks.iter().map(|it| format!("{}@{}", it.keyspace.name, it.manifest));
    lack.unwrap_or_else(|| picks.collect::<Vec<_>>().join(" "))
}

#[test]
fn a_backup_of_some_keyspaces_hides_no_others() {
    // Release 0.3 did not name them.
    for omitted in ["b default", ""] {
        let whole = |until_ms| backup(until_ms, ["a b", "default", ""]);
        let catalog = [whole(10), backup(20, ["a", "", omitted]), whole(30)];
        assert_eq!(chosen(&catalog[..2], None), "a@20 b@10 default@10");
        assert_eq!(chosen(&catalog, Some(15)), "a@20 b@30 default@30");
        assert!(chosen(&catalog[..2], Some(15)).starts_with("complete backup of keyspace"));
        assert!(Choice::of(&catalog[1..2], &[], None).is_open);
    }
}

#[test]
fn groups_are_of_the_time_of_each_keyspace() {
    let catalog =
        [backup(10, ["_groups a default", "", ""]), backup(20, ["_groups a", "", "default"])];
    assert_eq!(chosen(&catalog, None), "a@20 default@10 _groups@10 _groups@20");
}

#[test]
fn a_dropped_keyspace_is_named_and_stays_away() {
    let catalog = [backup(10, ["a b", "default", ""]), backup(20, ["a", "default", ""])];
    assert_eq!(chosen(&catalog, None), "a@20 default@20");
    assert!(Choice::of(&catalog, &[], None).notices[0].contains("-k b --at"));
}

#[test]
fn an_empty_successor_is_restored_only_by_its_own_time() {
    let catalog = [backup(10, ["a", "default", ""]), backup(20, ["_users", "default", ""])];
    assert_eq!(chosen(&catalog, None), "a@10 default@10");
    assert!(chosen(&catalog, Some(15)).starts_with("backup with data"));
    assert_eq!(chosen(&catalog, Some(20)), "_users@20 default@20");
}
