use starling_clock::HybridTime;
use starling_ring::{Epoch, Partitions};
use starling_wire::KeyspaceSetting;

use super::*;
use crate::keyspaces::{Alteration, Change, GROUPS, KeyspaceSpec};

struct Value(Keyspaces, u64);

fn nodes(epoch: &Epoch) -> Vec<u64> {
    epoch.members().iter().map(|it| it.node.0).collect()
}

fn list(nodes: &[u64]) -> starling_wire::List<starling_wire::WireNode> {
    nodes.iter().map(|&node| NodeId(node).into()).collect()
}

fn add(nodes: &[u64]) -> RingEdit {
    RingEdit::Add { nodes: list(nodes), replication: None }
}

fn remove(nodes: &[u64], dead: bool) -> RingEdit {
    RingEdit::Remove { nodes: list(nodes), dead }
}

fn replace(old: u64, new: u64, dead: bool) -> RingEdit {
    RingEdit::Replace { old: NodeId(old).into(), new: NodeId(new).into(), dead }
}

impl Value {
    fn new(storing: u64, spares: &[u64]) -> Self {
        let member =
            |node| starling_ring::Member { node: NodeId(node), zone: String::new(), weight: 1 };
        let first =
            Epoch::new(1, Partitions::new(16).unwrap(), (1..=storing).map(member).collect())
                .unwrap();
        let mut value = Self(Keyspaces::new(first.members().len()), 0);
        value.0.found(Ring::found(&first, |node| format!("node-{node}:1"), Stamp::ZERO));
        for &spare in spares {
            value.join(spare).unwrap();
        }
        value
    }

    fn ring(&self) -> &Ring {
        self.0.ring().unwrap()
    }

    fn apply(&mut self, change: &Change) -> Result<(), Refusal> {
        self.1 += 1;
        let (before, members) = (self.0.clone(), self.ring().current().members().len());
        let result =
            self.0.apply(change, Stamp::new(HybridTime::new(self.1, 0), NodeId(1)), members);
        assert!(result.is_ok() || self.0 == before, "a refusal changes nothing");
        assert_eq!(Keyspaces::decode(&self.0.encode()).as_ref(), Some(&self.0));
        let mut merged = before;
        merged.merge(&self.0);
        assert_eq!(merged, self.0);
        result
    }

    fn join(&mut self, node: u64) -> Result<(), Refusal> {
        let member =
            Member { address: "here:1".into(), zone: String::new(), weight: 1, is_leaving: false };
        self.apply(&Change::Ring(RingChange::Join(NodeId(node), member)))
    }

    fn edit(&mut self, edit: RingEdit) -> Result<(), Refusal> {
        let change = Change::Ring(RingChange::Edit { edit, deaths: None });
        self.apply(&change)?;
        let once = self.0.clone();
        self.apply(&change).unwrap();
        assert_eq!(self.0, once, "repeating it changes nothing");
        Ok(())
    }

    fn refusal(&mut self, edit: RingEdit) -> String {
        self.edit(edit).unwrap_err().to_string()
    }

    fn step(&mut self, step: Step) -> Result<(), Refusal> {
        let (epoch, keyspaces) = (self.0.epoch(), self.0.digest());
        self.apply(&Change::Ring(RingChange::Step { step, epoch, keyspaces, disks: 7 }))
    }

    fn switch(&mut self) {
        self.step(Step::BeginJoint).unwrap();
        self.step(Step::Switch).unwrap();
    }

    fn create(&mut self, name: &str, replication: u8) {
        let settings = KeyspaceSpec { replication, ..KeyspaceSpec::named(name) };
        self.apply(&Change::Create(settings)).unwrap();
    }

    fn replication(&self, name: &str) -> u8 {
        self.0.get(name).unwrap().settings.replication
    }
}

#[test]
fn one_node_grows_to_three_with_the_keyspaces_that_follow_it() {
    let mut value = Value::new(1, &[2, 3]);
    value.create(GROUPS, 0);
    value.create("orders", 0);
    value.edit(add(&[2, 3])).unwrap();
    assert_eq!(value.replication("default"), 1, "until the switch");
    assert!(value.step(Step::Switch).is_err(), "the joint epoch comes first");
    value.switch();
    assert_eq!(["default", GROUPS, "orders"].map(|it| value.replication(it)), [3, 3, 1]);
    assert_eq!(
        (value.ring().phase(), nodes(value.ring().current())),
        (RingPhase::Stable, vec![1, 2, 3])
    );
}

#[test]
fn groups_follow_the_keyspace_with_the_most_replicas() {
    let mut value = Value::new(5, &[]);
    value.create(GROUPS, 0);
    assert!(!value.0.needs_adjusting(value.ring()));
    value.create("orders", 5);
    value.step(Step::Adjust).unwrap();
    value.switch();
    assert_eq!(value.replication(GROUPS), 5);
    assert!(value.refusal(remove(&[4, 5], false)).contains("\"orders\" would have 5 replicas"));
    let alteration = Alteration::Settings(vec![KeyspaceSetting::Replication(3)]);
    value.apply(&Change::Alter { name: "orders".into(), id: None, alteration }).unwrap();
    value.edit(remove(&[4, 5], false)).unwrap();
    value.switch();
    assert_eq!([GROUPS, "orders"].map(|it| value.replication(it)), [3, 3]);
}

#[test]
fn a_removed_node_leaves_after_the_switch_and_its_id_is_spent() {
    let mut value = Value::new(4, &[]);
    value.edit(remove(&[4], false)).unwrap();
    value.edit(RingEdit::Cancel).unwrap();
    assert!(!value.ring().members()[&NodeId(4)].is_leaving);
    value.edit(remove(&[4], false)).unwrap();
    assert!(value.step(Step::Release(NodeId(4))).is_err());
    value.switch();
    value.step(Step::Release(NodeId(4))).unwrap();
    assert!(value.join(4).unwrap_err().to_string().contains("an id is used once"));
    assert!(value.join(0).is_err());
    assert!(value.refusal(add(&[7])).contains("--join"));
}

#[test]
fn a_death_that_leaves_too_few_nodes_waits_for_a_replacement() {
    let mut value = Value::new(3, &[9]);
    value.edit(remove(&[2], true)).unwrap();
    assert_eq!(value.ring().phase(), RingPhase::Stable);
    assert!(value.refusal(replace(2, 3, true)).contains("no spare"));
    value.edit(replace(2, 9, true)).unwrap();
    assert_eq!(value.ring().target().unwrap().seats(), [1, 3, 2].map(NodeId));
    value.switch();
    value.edit(replace(2, 9, true)).unwrap();
    assert!(!value.ring().members().contains_key(&NodeId(2)));
}

#[test]
fn a_death_gives_up_more_replicas_than_there_are_nodes_left() {
    let mut value = Value::new(3, &[4, 5]);
    value.edit(RingEdit::Add { nodes: list(&[4, 5]), replication: Some(5) }).unwrap();
    value.edit(remove(&[2], true)).unwrap();
    value.switch();
    assert_eq!(nodes(value.ring().current()), [1, 3, 4, 5]);
    assert_eq!(value.0.get("default").unwrap().settings.replication, 3);
}

#[test]
fn after_a_death_keyspaces_are_lowered_one_by_one() {
    let mut value = Value::new(3, &[]);
    value.create("orders", 3);
    value.edit(remove(&[2], true)).unwrap();
    let lower = |name: &str| RingEdit::Replication { keyspace: name.into(), replication: 2 };
    value.edit(lower("orders")).unwrap();
    assert_eq!(value.ring().phase(), RingPhase::Stable);
    value.edit(lower("default")).unwrap();
    value.switch();
    assert_eq!(["default", "orders"].map(|it| value.replication(it)), [2, 2]);
}

#[test]
fn any_epoch_sends_a_joint_one_back_and_voids_its_steps() {
    let mut value = Value::new(3, &[4]);
    value.edit(add(&[4])).unwrap();
    let since = value.ring().target_since;
    value.step(Step::BeginJoint).unwrap();
    let (epoch, keyspaces) = (value.0.epoch(), value.0.digest());
    let switch = Change::Ring(RingChange::Step { step: Step::Switch, epoch, keyspaces, disks: 7 });
    value.create("orders", 0);
    assert!(value.apply(&switch).is_err());
    value.apply(&Change::Ring(RingChange::Throttle(Some(0)))).unwrap();
    assert_eq!(value.ring().phase(), RingPhase::Joint);
    value.join(5).unwrap();
    assert_eq!((value.ring().phase(), value.ring().target_since), (RingPhase::Copying, since));
}

#[test]
fn a_recovery_fits_the_replication_to_the_nodes_that_are_left() {
    let mut value = Value::new(5, &[6]);
    value.create("orders", 5);
    let before = value.0.epoch();
    assert!(value.0.recover(&[NodeId(6)], Stamp::ZERO).is_err());
    value.0.recover(&[NodeId(1), NodeId(6)], Stamp::ZERO).unwrap();
    assert_eq!(value.0.epoch(), before + RECOVERY_EPOCHS);
    value.switch();
    assert_eq!(nodes(value.ring().current()), [1, 6]);
    assert_eq!(["default", "orders"].map(|it| value.replication(it)), [2, 2]);
}

#[test]
fn a_recovery_ends_the_removal_of_a_node_that_it_keeps() {
    for has_handed_over in [false, true] {
        let mut value = Value::new(5, &[]);
        value.edit(remove(&[2], false)).unwrap();
        if has_handed_over {
            value.switch();
        }
        value.0.recover(&[NodeId(1), NodeId(2)], Stamp::ZERO).unwrap();
        assert!(!value.ring().members()[&NodeId(2)].is_leaving);
        value.switch();
        assert_eq!(nodes(value.ring().current()), [1, 2]);
    }
}

#[test]
fn a_recovery_that_loses_only_a_spare_cancels_the_change_under_way() {
    let mut value = Value::new(4, &[5]);
    let before = value.ring().members().clone();
    value.edit(remove(&[2], false)).unwrap();
    value.edit(RingEdit::Set { node: NodeId(3).into(), zone: None, weight: Some(2) }).unwrap();
    value.0.recover(&[1, 2, 3, 4].map(NodeId), Stamp::ZERO).unwrap();
    assert_eq!(value.ring().phase(), RingPhase::Stable);
    assert!(value.ring().members().iter().eq(before.iter().take(4)));
}
