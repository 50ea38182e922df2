use proptest::prelude::*;
use starling_wire::{KeyspaceSetting, Level};

use super::*;

fn stamp(ms: u64, node: u64) -> Stamp {
    Stamp::new(HybridTime::new(ms, 0), NodeId(node))
}

fn create(name: &str, replication: u8) -> Change {
    Change::Create(KeyspaceSpec { replication, ..KeyspaceSpec::named(name) })
}

fn drop_one(name: &str) -> Change {
    Change::Drop { name: name.to_owned(), id: None, is_kept: false }
}

#[test]
fn the_default_fits_every_cluster_and_stays() {
    for (members, replication) in [(1, 1), (2, 2), (3, 3), (100, 3), (10_000, 3)] {
        let mut keyspaces = Keyspaces::new(members);
        let default = keyspaces.get(DEFAULT_KEYSPACE).unwrap().clone();
        assert_eq!(default.settings.replication, replication);
        assert_eq!(default.settings.check(), Ok(()));
        assert_eq!(default.id, KeyspaceId::of("default", Stamp::ZERO));
        let dropped = keyspaces.apply(&drop_one("default"), stamp(1, 1), members);
        assert!(matches!(dropped, Err(Refusal::KeyspaceSettingsInvalid(_))));
    }
}

#[test]
fn who_comes_second_is_told_what_stands() {
    let mut keyspaces = Keyspaces::new(3);
    keyspaces.apply(&create("a", 1), stamp(5, 1), 3).unwrap();
    assert_eq!(keyspaces.apply(&create("a", 1), stamp(6, 2), 3), Ok(()), "the same");
    let other = keyspaces.apply(&create("a", 3), stamp(6, 2), 3).unwrap_err();
    assert!(other.to_string().contains("replicas: 1, not 3"), "{other}");
    assert_eq!(keyspaces.get("a").unwrap().created, stamp(5, 1));
    // By default, a keyspace has as many replicas as the cluster has members, at most three.
    keyspaces.apply(&create("b", 0), stamp(7, 2), 2).unwrap();
    assert_eq!(keyspaces.get("b").unwrap().settings.replication, 2);
    let too_many = keyspaces.apply(&create("c", 4), stamp(8, 2), 3);
    assert!(matches!(too_many, Err(Refusal::KeyspaceSettingsInvalid(_))));
}

#[test]
fn an_older_format_takes_only_the_keyspaces_that_its_release_reads() {
    let mut keyspaces = Keyspaces::new(3);
    let mut add = |format, number| {
        let change = create(&format!("k{number}"), 1);
        let features = crate::topology::format::Features::of(format);
        keyspaces.apply_within(Capacity::of(features), &change, stamp(number, 1), 3)
    };
    (1..1024).for_each(|number| add(3, number).unwrap());
    assert_eq!([add(3, 1024), add(4, 1024)], [Err(Refusal::KeyspacesFull), Ok(())]);
}

#[test]
fn what_is_dropped_makes_room_and_is_another_when_it_is_made_again() {
    let mut keyspaces = Keyspaces::new(3);
    for number in 1..KEYSPACES_MAX as u64 {
        keyspaces.apply(&create(&format!("k{number}"), 1), stamp(number, 1), 3).unwrap();
    }
    let more = keyspaces.apply(&create("more", 1), stamp(5000, 1), 3);
    assert_eq!(more, Err(Refusal::KeyspacesFull));
    let old = keyspaces.get("k7").unwrap().id;
    keyspaces.apply(&drop_one("k7"), stamp(5001, 1), 3).unwrap();
    assert_eq!(keyspaces.get_id(old), None);
    let again = keyspaces.apply(&drop_one("k7"), stamp(5002, 1), 3);
    assert!(matches!(again, Err(Refusal::KeyspaceUnknown { .. })));
    keyspaces.apply(&create("k7", 1), stamp(5003, 1), 3).unwrap();
    assert_ne!(keyspaces.get("k7").unwrap().id, old);
    // Repeating the first drop does not affect the new keyspace.
    let repeated = Change::Drop { name: "k7".to_owned(), id: Some(old), is_kept: false };
    keyspaces.apply(&repeated, stamp(5004, 1), 3).unwrap();
    assert!(keyspaces.get("k7").is_some());
    assert!(keyspaces.encode().len() <= starling_gossip::limits::REGISTER_VALUE_SIZE_MAX);
}

#[test]
fn settings_are_altered_and_the_id_stays() {
    let mut keyspaces = Keyspaces::new(3);
    let before = keyspaces.get("default").unwrap().clone();
    let alter = |settings| Change::Alter {
        name: "default".to_owned(),
        id: None,
        alteration: Alteration::Settings(settings),
    };
    let changes =
        vec![KeyspaceSetting::ReadLevel(Level::One), KeyspaceSetting::HistoryVersionsMax(Some(5))];
    keyspaces.apply(&alter(changes), stamp(5, 1), 3).unwrap();
    let after = keyspaces.get("default").unwrap();
    assert_eq!((after.id, after.settings.read_level), (before.id, Level::One));
    assert_eq!(after.retention().versions_max, Some(5));
    for wrong in [KeyspaceSetting::Replication(17), KeyspaceSetting::ReadLevel(Level::Any)] {
        let refused = keyspaces.apply(&alter(vec![wrong]), stamp(6, 1), 3);
        assert!(matches!(refused, Err(Refusal::KeyspaceSettingsInvalid(_))), "{wrong:?}");
    }
}

#[test]
fn a_node_that_was_away_brings_nothing_back_and_takes_nothing_away() {
    let mut away = Keyspaces::new(3);
    away.apply(&create("old", 1), stamp(5, 1), 3).unwrap();
    away.apply(&create("kept", 1), stamp(6, 2), 3).unwrap();
    let mut present = away.clone();
    present.apply(&drop_one("old"), stamp(7, 1), 3).unwrap();
    present.apply(&create("new", 2), stamp(8, 3), 3).unwrap();
    let expected = present.clone();
    present.merge(&away);
    away.merge(&present);
    assert_eq!((&present, &away), (&expected, &expected));
    let names: Vec<&str> = away.iter().map(|it| it.settings.name.as_str()).collect();
    assert_eq!(names, ["default", "kept", "new"]);
}

#[test]
fn a_usual_change_is_merged_without_copying_the_keyspaces() {
    let mut own = Keyspaces::new(3);
    for (ms, change) in (5..).zip([create("a", 1), create("b", 1), drop_one("a")]) {
        let mut told = own.clone();
        told.apply(&change, stamp(ms, 1), 3).unwrap();
        assert_ne!(own, told);
        own.merge(&told);
        assert_eq!(own, told);
        assert!(Arc::ptr_eq(&own.by_id, &told.by_id) && Arc::ptr_eq(&own.by_name, &told.by_name));
    }
}

#[test]
fn bytes_are_as_documented_and_nothing_else_is_read() {
    let mut keyspaces = Keyspaces::new(1);
    let one = keyspaces.encode();
    let settings = keyspaces.get("default").unwrap().settings.encode(&Starts::new());
    let mut expected = vec![2, 0, 0, 0, 0, 1, 0, 0, 0];
    expected.extend_from_slice(&[0; 32]);
    expected.extend_from_slice(&[28, 0]);
    expected.extend_from_slice(&settings);
    assert_eq!(one, expected);
    keyspaces.apply(&create("a", 1), stamp(5, 7), 1).unwrap();
    let bytes = keyspaces.encode();
    assert_eq!(&bytes[1..21], [&[1, 0, 0, 0, 7][..], &[0; 7], &[0, 0, 5], &[0; 5]].concat());
    assert_eq!(Keyspaces::decode(&bytes), Some(keyspaces));
    for cut in 0..bytes.len() {
        assert_eq!(Keyspaces::decode(&bytes[..cut]), None);
    }
    assert_eq!(Keyspaces::decode(&[&bytes[..], &[0]].concat()), None);
}

/// Three nodes change and merge what they know in any order.
fn any_step() -> impl Strategy<Value = (usize, usize, u8)> {
    (0..3_usize, 0..3_usize, 0..8_u8)
}

proptest! {
    #[test]
    fn merging_ends_at_the_same_everywhere(
        steps in prop::collection::vec(any_step(), 0..40),
    ) {
        let mut nodes = [(); 3].map(|()| Keyspaces::new(3));
        for (at, (one, other, what)) in (1..).zip(steps) {
            let stamp = stamp(at, one as u64 + 1);
            let name = format!("k{}", what % 3);
            match what {
                0..3 => _ = nodes[one].apply(&create(&name, 1), stamp, 3),
                3..5 => _ = nodes[one].apply(&drop_one(&name), stamp, 3),
                _ => {
                    let known = nodes[other].clone();
                    nodes[one].merge(&known);
                }
            }
        }
        let [a, b, c] = nodes;
        let join = |order: [&Keyspaces; 3]| {
            let mut joined = order[0].clone();
            joined.merge(order[1]);
            joined.merge(order[2]);
            joined
        };
        let joined = join([&a, &b, &c]);
        prop_assert_eq!(&joined, &join([&c, &a, &b]));
        prop_assert_eq!(&joined, &join([&b, &c, &a]));
        let mut again = joined.clone();
        again.merge(&a);
        prop_assert_eq!(&again, &joined);
    }
}
