//! Tests of the steps in the lifecycle of a keyspace.

use starling_clock::{HybridTime, NodeId};
use starling_storage::{TTL_MS_MAX, Ttl};

use super::*;
use crate::base::limits::KEYSPACES_MAX;
use crate::keyspaces::{Alteration, Change, USERS};

/// Keyspaces whose every change is later than the one before, and survives encoding and merging.
#[derive(Clone)]
struct Rig(Keyspaces, u64);

impl Rig {
    fn new() -> Self {
        Self(Keyspaces::new(3), 100)
    }

    fn apply(&mut self, change: &Change) -> Result<(), Refusal> {
        let mut away = self.0.clone();
        self.1 += 1;
        self.0.apply(change, Stamp::new(HybridTime::new(self.1, 0), NodeId(1)), 3)?;
        assert_eq!(Keyspaces::decode(&self.0.encode()).as_ref(), Some(&self.0));
        away.merge(&self.0);
        assert_eq!(away, self.0);
        Ok(())
    }

    fn create(&mut self, name: &str) -> KeyspaceId {
        self.apply(&Change::Create(KeyspaceSpec::named(name))).unwrap();
        self.id(name).unwrap()
    }

    fn id(&self, name: &str) -> Option<KeyspaceId> {
        self.0.get(name).map(|keyspace| keyspace.id)
    }

    fn hide(&mut self, name: &str) -> Result<(), Refusal> {
        self.apply(&Change::Drop { name: name.to_owned(), id: None, is_kept: true })
    }

    fn step(&mut self, name: &str, id: KeyspaceId, step: LifecycleStep) -> Result<(), Refusal> {
        self.apply(&Change::Lifecycle { name: name.to_owned(), id, step })
    }

    fn alter(&mut self, name: &str, id: KeyspaceId, alteration: Alteration) -> Result<(), Refusal> {
        self.apply(&Change::Alter { name: name.to_owned(), id: Some(id), alteration })
    }

    fn restore(&mut self, name: &str, source: u64, disks: u64) -> Result<KeyspaceId, Refusal> {
        let step = LifecycleStep::Restore {
            spec: Box::new(KeyspaceSpec::named(name)),
            source,
            disks,
            until_ms: 50,
            keeps_record_keys: true,
        };
        self.step(name, KeyspaceId(7), step)?;
        Ok(self.0.restoring(name).unwrap().id)
    }
}

#[test]
fn a_dropped_keyspace_frees_its_name_and_comes_back_until_it_is_purged() {
    let mut rig = Rig::new();
    let old = rig.create("a");
    assert!(matches!(rig.step("a", old, LifecycleStep::Purge), Err(Refusal::Lifecycle(_))));
    rig.hide("a").unwrap();
    assert!(rig.id("a").is_none() && rig.0.retentions(64, 1).contains_key(&old));
    let new = rig.create("a");
    assert!(matches!(rig.step("a", old, LifecycleStep::Undrop), Err(Refusal::NameTaken { .. })));
    rig.hide("a").unwrap();
    assert_eq!(
        rig.step("b", old, LifecycleStep::Undrop),
        Err(Refusal::KeyspaceDropped),
        "rights go by names"
    );
    for _ in 0..2 {
        rig.step("a", old, LifecycleStep::Undrop).unwrap();
        rig.step("a", new, LifecycleStep::Purge).unwrap();
    }
    assert_eq!(rig.id("a"), Some(old));
    assert!(!rig.0.retentions(64, 1).contains_key(&new));
    assert_eq!(rig.step("a", new, LifecycleStep::Undrop), Err(Refusal::KeyspaceDropped));
}

#[test]
fn a_protected_keyspace_is_not_dropped() {
    let mut rig = Rig::new();
    let id = rig.create("a");
    rig.alter("a", id, Alteration::Protect(true)).unwrap();
    for is_kept in [false, true] {
        let refused = rig.apply(&Change::Drop { name: "a".to_owned(), id: None, is_kept });
        assert!(refused.unwrap_err().to_string().contains("--unprotect"));
    }
    rig.alter("a", id, Alteration::Protect(false)).unwrap();
    rig.hide("a").unwrap();
}

#[test]
fn the_keyspace_that_was_dropped_first_makes_room() {
    let mut rig = Rig::new();
    let [first, second] = ["a", "b"].map(|name| rig.create(name));
    for name in ["a", "b"] {
        rig.hide(name).unwrap();
    }
    for number in 3..KEYSPACES_MAX as u64 {
        rig.1 += 1;
        let stamp = Stamp::new(HybridTime::new(rig.1, 0), NodeId(1));
        rig.0.apply(&Change::Create(KeyspaceSpec::named(&format!("k{number}"))), stamp, 3).unwrap();
    }
    assert!(rig.0.get_id(first).is_some());
    rig.create("c");
    assert!(rig.0.get_id(first).is_none() && rig.0.get_id(second).is_some());
    rig.create("d");
    assert_eq!(rig.apply(&Change::Create(KeyspaceSpec::named("e"))), Err(Refusal::KeyspacesFull));
}

#[test]
fn a_restore_is_hidden_continues_only_itself_and_overwrites_nothing() {
    let mut rig = Rig::new();
    let first = rig.restore("a", 1, 1).unwrap();
    assert_eq!((rig.restore("a", 1, 1), rig.id("a")), (Ok(first), None));
    assert_eq!(rig.step("a", first, LifecycleStep::Undrop), Err(Refusal::KeyspaceDropped));
    let other_disks = rig.restore("a", 1, 2).unwrap();
    let id = rig.restore("a", 2, 2).unwrap();
    assert!(rig.0.get_id(first).is_none() && rig.0.get_id(other_disks).is_none());
    let taken = rig.create("a");
    assert!(matches!(rig.restore("a", 2, 2), Err(Refusal::NameTaken { .. })));
    assert!(matches!(
        rig.step("a", id, LifecycleStep::Reveal(Some(taken))),
        Err(Refusal::NameTaken { .. })
    ));
    rig.hide("a").unwrap();
    rig.step("a", id, LifecycleStep::Reveal(None)).unwrap();
    let restored = rig.0.get("a").unwrap();
    assert_eq!(
        (restored.id, restored.lifecycle.former, restored.is_importing()),
        (id, Some(KeyspaceId(7)), false)
    );
    assert_eq!(id.0 >> 32, 0, "as in the former id");
}

#[test]
fn the_first_default_stays_replaced_whoever_was_away() {
    let mut rig = Rig::new();
    let (away, first) = (rig.0.clone(), rig.id(DEFAULT_KEYSPACE).unwrap());
    let id = rig.restore(DEFAULT_KEYSPACE, 1, 1).unwrap();
    assert!(rig.step(DEFAULT_KEYSPACE, id, LifecycleStep::Reveal(None)).is_err());
    rig.step(DEFAULT_KEYSPACE, id, LifecycleStep::Reveal(Some(first))).unwrap();
    rig.step(DEFAULT_KEYSPACE, first, LifecycleStep::Purge).unwrap();
    rig.0.merge(&away);
    assert_eq!((rig.id(DEFAULT_KEYSPACE), rig.0.first_dropped()), (Some(id), None));
}

#[test]
fn a_time_to_live_is_stored_and_survives_a_drop() {
    let mut rig = Rig::new();
    let create = |ttl_ms| Change::Create(KeyspaceSpec { ttl_ms, ..KeyspaceSpec::named("a") });
    assert!(rig.apply(&create(Some(0))).is_err());
    rig.apply(&create(Some(60_000))).unwrap();
    rig.apply(&create(Some(60_000))).unwrap();
    let other = rig.apply(&create(None)).unwrap_err().to_string();
    assert!(other.contains("time to live 1m, not forever"), "{other}");
    let id = rig.id("a").unwrap();
    assert!(rig.alter("a", id, Alteration::Ttl(Some(TTL_MS_MAX + 1))).is_err());
    rig.alter("a", id, Alteration::Ttl(Some(5))).unwrap();
    rig.hide("a").unwrap();
    rig.step("a", id, LifecycleStep::Undrop).unwrap();
    assert_eq!(rig.0.get("a").unwrap().ttl(), Some(Ttl::Ms(5)));
    assert!(KeyspaceSpec::named(USERS).check_ttl(Some(5)).is_err());
}
