//! Histories built by hand, of one key. Times and stamps are in milliseconds.

use starling_clock::{NodeId, Stamp};
use starling_storage::{Action, Annotation, Event, Marks, RequestId, Role, tombstone_stamp};
use starling_wire::{Condition, Level};

use super::check;
use crate::check::Guarantee;
use crate::check::testing::{Builder, KEYSPACE, stamp};
use crate::history::{
    Attempt, Expiring, Floor, IncidentKind, Outcome, Received, RingFacts, Seen, TimedRead,
    TimedWrite,
};

const KEY: &str = "k";
/// The final reads begin then.
const SETTLED_MS: u64 = 20_000;

/// A run without faults.
#[derive(Clone)]
struct Run(Builder);

fn tombstone(of: &Seen) -> Seen {
    let (stamp, request) = (tombstone_stamp(of.stamp), RequestId::default());
    Seen { stamp, request, action: Action::Delete, payload: "".into() }
}

impl Run {
    /// A value is written at 1,000 for 500, and is in the log.
    fn new() -> (Self, Seen) {
        let mut run = Self(Builder::new());
        run.0.history.is_harmless = true;
        run.0.history.expiring.insert(KEYSPACE.to_owned(), Expiring::default());
        let value = run.put(1_000, Some(500));
        run.log(1_010, &value, Role::Plain);
        (run, value)
    }

    fn expiring(&mut self) -> &mut Expiring {
        self.0.history.expiring.get_mut(KEYSPACE).unwrap()
    }

    fn last_write(&mut self) -> &mut TimedWrite {
        self.expiring().writes.last_mut().unwrap()
    }

    fn put(&mut self, ms: u64, ttl_ms: Option<u64>) -> Seen {
        let (stamp, request) = (stamp(ms, 1), RequestId { client: 1, sequence: ms });
        let seen = Seen { stamp, request, action: Action::Put, payload: format!("v{ms}").into() };
        let (to_us, outcome) = (Some(ms * 1000 + 500), Outcome::Placed { stamp, offset: None });
        self.expiring().writes.push(TimedWrite {
            request,
            key: KEY.into(),
            value: Some(seen.payload.clone()),
            ttl_ms,
            level: Level::Quorum,
            condition: None,
            attempts: vec![Attempt { node: NodeId(1), from_us: ms * 1000, to_us, outcome }],
        });
        seen
    }

    /// A conditional put, which happens unless it meets a `conflict`.
    fn put_if(mut self, ms: u64, condition: Condition, conflict: Option<Stamp>) -> Self {
        self.put(ms, None);
        self.last_write().condition = Some(condition);
        if conflict.is_some() {
            self.last_write().attempts[0].outcome = Outcome::Conflict(conflict);
        }
        self
    }

    fn read(mut self, ms: u64, seen: Option<&Seen>) -> Self {
        let (during_us, keys) = (ms * 1000..ms * 1000 + 500, vec![(KEY.into(), seen.cloned())]);
        let read =
            TimedRead { node: NodeId(2), knows_time: true, during_us, is_quorum: true, keys };
        self.expiring().reads.push(read);
        self
    }

    fn log(&mut self, ms: u64, seen: &Seen, role: Role) {
        let received = &mut self.expiring().received;
        let (node, at_us, offset, seen) =
            (NodeId(1), ms * 1000, received.len() as u64, seen.clone());
        received.push(Received {
            node,
            at_us,
            offset,
            marks: Marks::NONE,
            key: KEY.into(),
            seen,
            role,
        });
    }

    fn expire(mut self, ms: u64, value: &Seen) -> Self {
        let expiry = Seen { stamp: stamp(ms, 1), ..tombstone(value) };
        self.log(ms, &expiry, Role::Expiry { of: value.stamp });
        self
    }

    fn settled(mut self) -> Self {
        self.expiring().settled_us = Some(SETTLED_MS * 1000);
        let floor =
            Floor { at_us: 0, partition: 0, below: stamp(SETTLED_MS, 0), lacking: Vec::new() };
        self.0.history.floors.push(floor);
        self
    }

    fn with_faults(mut self) -> Self {
        self.0.history.is_harmless = false;
        self
    }

    /// All nodes have this version at the end.
    fn hold(mut self, seen: &Seen, role: Role) -> Self {
        let Seen { stamp, request, action, payload } = seen.clone();
        let attributes = Annotation { deadline_ms: Some(1), role, ..Annotation::default() }.alone();
        let (keyspace, key) = (self.0.history.keyspaces[KEYSPACE].id, KEY.into());
        let event = Event {
            partition: 0,
            keyspace,
            key,
            stamp,
            request,
            repeated: false,
            action,
            attributes,
            payload,
        };
        (1..=3).for_each(|node| self.0.replica(node).events.push(event.clone()));
        self
    }

    fn passes(&self) {
        self.0.passes(check);
    }

    fn fails(&self, what: &str) {
        self.0.fails(check, Guarantee::Expiry, what);
    }
}

#[test]
fn nothing_treats_a_value_as_gone_before_its_time() {
    let (run, value) = Run::new();
    for (ms, is_early) in [(1_490, true), (1_500, false)] {
        for (run, what) in [
            (run.clone().read(ms, Some(&tombstone(&value))), "early"),
            (run.clone().read(ms, None), "misses"),
            (run.clone().put_if(ms, Condition::Absent, None), "misses"),
            (run.clone().expire(ms, &value), "early"),
        ] {
            if is_early { run.fails(what) } else { run.passes() }
        }
    }
}

#[test]
fn a_jump_excuses_only_if_most_nodes_were_down() {
    let (run, value) = Run::new();
    let mut run = run.with_faults().read(1_200, Some(&tombstone(&value)));
    run.0.incident(1_100_000, 1, IncidentKind::Clock { skew_ms: 9_000 });
    for node in [1, 2] {
        run.fails("early");
        run.0.incident(1_050_000, node, IncidentKind::Crashed { power: true });
        run.0.incident(1_150_000, node, IncidentKind::Started);
    }
    run.passes();
}

#[test]
fn a_downtime_is_excused_after_a_jump_of_the_only_node_that_stored_data() {
    for (jumping_node, grown_us, is_excused) in
        [(1, 500_000, true), (2, 500_000, false), (1, 50_000, false)]
    {
        let (run, value) = Run::new();
        let mut run = run.with_faults().read(1_900, Some(&value));
        let ring = |from_us, layout: &[u64]| RingFacts {
            from_us,
            layout: layout.iter().copied().map(NodeId).collect(),
            ..RingFacts::default()
        };
        run.0.history.rings.extend([(1, ring(0, &[1])), (2, ring(grown_us, &[1, 2, 3]))]);
        run.0.incident(100_000, jumping_node, IncidentKind::Clock { skew_ms: 9_000 });
        for node in [1, 2, 3] {
            run.0.incident(1_100_000, node, IncidentKind::Crashed { power: false });
            run.0.incident(1_600_000, node, IncidentKind::Started);
        }
        if is_excused { run.passes() } else { run.fails("after its time") }
    }
}

#[test]
fn nothing_finds_a_value_after_its_time() {
    let (run, value) = Run::new();
    for (ms, is_late) in [(1_500, false), (1_510, true)] {
        for run in [
            run.clone().read(ms, Some(&value)),
            run.clone().put_if(ms, Condition::Version(value.stamp.into()), None),
            run.clone().put_if(ms, Condition::Absent, Some(value.stamp)),
        ] {
            if is_late { run.fails("after its time") } else { run.passes() }
        }
    }
    run.clone()
        .put_if(1_600, Condition::Absent, Some(tombstone(&value).stamp))
        .fails("what it expects");
    let mut run = run.read(1_600, Some(&value));
    run.expiring().reads[0].knows_time = false;
    run.passes();
}

#[test]
fn a_value_gets_one_expiry_within_two_seconds() {
    let (run, value) = Run::new();
    let run = run.settled();
    run.clone().expire(3_500, &value).passes();
    run.clone().expire(3_600, &value).fails("within 2 s");
    run.clone().with_faults().expire(9_000, &value).passes();
    run.clone().with_faults().fails("never gets an expiry");
    run.expire(1_600, &value).expire(1_700, &value).fails("twice");
}

#[test]
fn an_expiry_is_between_its_value_and_the_next_write() {
    let (mut run, value) = Run::new();
    let mut alone = run.clone();
    alone.expiring().received.clear();
    alone.expire(1_600, &value).fails("does not follow its value");

    let mut renewed = run.clone();
    renewed.put(1_200, None);
    renewed.passes();
    renewed.expire(1_600, &value).fails("overwritten");

    let newer = run.put(1_550, None);
    run.clone().expire(1_600, &value).passes();
    run.log(1_560, &newer, Role::Plain);
    run.expire(1_600, &value).fails("follows a newer write");
}

#[test]
fn all_nodes_serve_the_same_expiry() {
    let (run, value) = Run::new();
    let mut run = run.expire(1_600, &value);
    let again = Received { node: NodeId(2), ..run.expiring().received[1].clone() };
    run.expiring().received.push(again);
    run.passes();
    run.expiring().received[2].seen.stamp = stamp(1_601, 2);
    run.fails("differ");
}

#[test]
fn a_write_that_arrives_after_the_expiry_stays() {
    let (run, value) = Run::new();
    let mut run = run.with_faults().settled().expire(1_600, &value);
    run.clone().read(SETTLED_MS, None).passes();
    let newer = run.put(1_200, None);
    run.last_write().level = Level::One;
    run.clone().read(SETTLED_MS, None).fails("misses");
    run.log(5_000, &newer, Role::Plain);
    let mut run = run.read(SETTLED_MS, Some(&newer));
    run.passes();
    run.expiring().received[2].marks = Marks::HIDDEN;
    run.fails("the log ends at None");
}

#[test]
fn replicas_get_the_tombstone_and_merges_drop_it() {
    let (run, value) = Run::new();
    let mut run = run.settled().expire(1_600, &value);
    run.0.history.keyspaces.get_mut(KEYSPACE).unwrap().retention.versions_max = Some(1);
    let stale = run.clone().hold(&value, Role::Plain);
    stale.fails("without a tombstone");
    let mut ended = stale.hold(&tombstone(&value), Role::Expired { logged: stamp(1_600, 1) });
    ended.passes();
    ended.expiring().is_merged = true;
    ended.fails("after a merge");
    run.expiring().is_merged = true;
    run.passes();
}

#[test]
fn a_tombstone_stays_until_the_floor_has_passed_its_expiry() {
    let (run, value) = Run::new();
    let mut run = run.settled().expire(1_600, &value);
    run.0.history.floors[0].below = stamp(1_599, 0);
    run.fails("no floor has passed");
    run.hold(&tombstone(&value), Role::Expired { logged: stamp(1_600, 1) }).passes();
}

#[test]
fn an_older_disk_may_bring_back_a_tombstone_only_of_a_key_that_is_gone() {
    let finds = |run: &Run, what| run.0.check(check).iter().any(|it| it.what.contains(what));
    let (run, old) = Run::new();
    let mut run = run.with_faults().expire(1_600, &old);
    let mut lasting = run.clone();
    let newer = run.put(2_000, Some(500));
    run.log(2_010, &newer, Role::Plain);
    let run = run.expire(2_600, &newer).settled();
    let mut stale = run.clone().read(SETTLED_MS, Some(&tombstone(&old)));
    stale.fails("misses");
    stale.0.incident(10_000_000, 2, IncidentKind::Wiped);
    stale.passes();
    stale.0.history.floors[0].below = stamp(1_900, 0);
    stale.hold(&tombstone(&newer), Role::Expired { logged: stamp(2_600, 1) }).fails("misses");

    let mut value = run.read(SETTLED_MS, Some(&old));
    value.0.incident(10_000_000, 2, IncidentKind::Wiped);
    assert!(finds(&value, "after its time"));

    let newer = lasting.put(2_000, None);
    lasting.log(2_010, &newer, Role::Plain);
    let mut lasting = lasting.settled().read(SETTLED_MS, Some(&tombstone(&old)));
    lasting.0.incident(10_000_000, 2, IncidentKind::Wiped);
    assert!(finds(&lasting, "misses"));
}
