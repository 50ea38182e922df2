//! The rules against a replica that is a list of events.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::Operator;

use super::{CutBuilder, EarlierBatch, LastRecord, LockSearch, Proposal, ReplicaView};
use crate::ConditionOutcome::{Conflict, Postponed, Repeated, Taken};
use crate::batch::{self, NewRecord, Writer};
use crate::json::Patch;
use crate::{
    Action, Annotation, Change, ConditionOutcome, Cut, Error, Event, Expected, Horizon, KeyspaceId,
    LogId, Logged, Marks, OrderedWrite, Page, Part, PartitionCursor, RequestId, Role, StampedWrite,
    Variation, sibling,
};

const LOG: LogId = LogId { keyspace: KeyspaceId(7), partition: 3 };

/// A replica of one log. It has no change log, so the rules find all events by their keys.
struct Fake {
    events: Vec<Event>,
    pending: BTreeSet<Stamp>,
    up_to: Stamp,
    gap_end: Stamp,
    /// Bytes of the payloads that were read.
    read_bytes: Cell<usize>,
    /// How often a request was looked up among keys.
    lookups: Cell<usize>,
}

impl Fake {
    fn new(logged: &[Event], pending: &[Event]) -> Self {
        Self {
            events: [logged, pending].concat(),
            pending: pending.iter().map(|it| it.stamp).collect(),
            up_to: logged.last().map_or(Stamp::ZERO, |it| it.stamp),
            gap_end: Stamp::ZERO,
            read_bytes: Cell::new(0),
            lookups: Cell::new(0),
        }
    }

    fn newest(&self, is_wanted: impl Fn(&Event) -> bool) -> Option<Event> {
        self.events.iter().filter(|it| is_wanted(it)).max_by_key(|it| it.stamp).cloned()
    }

    fn cut(&mut self, events: &[Stamp], writes: &[StampedWrite]) -> (Cut, Vec<ConditionOutcome>) {
        let proposal = Proposal { up_to: stamp(100), events, writes, compared: false };
        CutBuilder::new(self, LOG).build(proposal).unwrap()
    }
}

impl ReplicaView for Fake {
    fn logged_up_to(&self, _: LogId) -> Stamp {
        self.up_to
    }

    fn may_have_locks(&mut self, _: LogId) -> Result<bool, Error> {
        Ok(true)
    }

    fn lock_up_to(&mut self, _: LogId, _: Stamp, _: u64) -> Result<LockSearch, Error> {
        Ok(LockSearch::Absent)
    }

    fn gap_end(&self, _: LogId) -> Stamp {
        self.gap_end
    }

    fn logged_from(&mut self, _: LogId, _: Stamp) -> Result<Option<Logged>, Error> {
        Ok(None)
    }

    fn is_importing(&self, _: KeyspaceId) -> bool {
        false
    }

    fn are_pending(&mut self, _: LogId, stamps: &[Stamp]) -> Vec<bool> {
        stamps.iter().map(|it| self.pending.contains(it)).collect()
    }

    fn pending_up_to(&mut self, _: LogId, up_to: Stamp, limit: usize) -> Option<Vec<Stamp>> {
        let pending: Vec<Stamp> = self.pending.range(..=up_to).copied().collect();
        (pending.len() <= limit).then_some(pending)
    }

    fn pending_changes(&mut self, _: LogId, _: &[Stamp]) -> Result<Vec<u64>, Error> {
        Ok(Vec::new())
    }

    fn read_changes(&self, _: &[u64], _: usize) -> Result<Vec<Change>, Error> {
        Ok(Vec::new())
    }

    fn newest_stamp(&self, log: LogId, key: &[u8]) -> Result<Option<Stamp>, Error> {
        Ok(self.newest_head(log, key)?.map(|it| it.stamp))
    }

    fn newest_head(&self, _: LogId, key: &[u8]) -> Result<Option<Event>, Error> {
        Ok(self.newest(|it| it.key == key).map(|it| Event { payload: Bytes::new(), ..it }))
    }

    fn version_at(&self, _: LogId, key: &[u8], at: Stamp) -> Result<Option<Event>, Error> {
        let event = self.newest(|it| it.key == key && it.stamp <= at);
        self.read_bytes
            .set(self.read_bytes.get() + event.as_ref().map_or(0, |it| it.payload.len()));
        Ok(event)
    }

    fn horizon(&self, _: LogId, _: &[u8]) -> Result<Option<Horizon>, Error> {
        Ok(None)
    }

    fn identities(&self, _: u32, after: &PartitionCursor, limit: usize) -> Result<Page, Error> {
        let mut events = self.events.clone();
        events.retain(|it| (&after.key, Reverse(after.stamp)) < (&it.key, Reverse(it.stamp)));
        events.sort_by_key(|it| (it.key.clone(), Reverse(it.stamp)));
        let more = limit < events.len();
        events.truncate(limit);
        Ok(Page { events, more })
    }

    fn older_versions(&self, _: u32, after: &PartitionCursor, limit: usize) -> Result<Page, Error> {
        let mut events = self.identities(0, after, usize::MAX)?.events;
        events.retain(|it| it.key == after.key);
        let more = limit < events.len();
        events.truncate(limit);
        Ok(Page { events, more })
    }

    fn has_other_attempt(&self, _: LogId, stamp: Stamp) -> bool {
        let event = self.newest(|it| it.stamp == stamp);
        event.is_some_and(|event| 1 < self.attempts(&event).unwrap().len())
    }

    fn attempts(&self, event: &Event) -> Result<Vec<Stamp>, Error> {
        let is_attempt = |it: &&Event| it.request == event.request && it.key == event.key;
        Ok(self.events.iter().filter(is_attempt).map(|it| it.stamp).collect())
    }

    fn all_attempts(&self, event: &Event) -> Result<Vec<Stamp>, Error> {
        self.attempts(event)
    }

    fn key_hash(&self, _: LogId, key: &[u8]) -> u64 {
        xxhash_rust::xxh3::xxh3_64(key)
    }

    fn made_among(
        &self,
        request: RequestId,
        events: &[(u64, &Event)],
    ) -> Result<Option<(usize, Stamp)>, Error> {
        self.lookups.set(self.lookups.get() + 1);
        let made = |event: &Event| self.newest(|it| it.request == request && it.key == event.key);
        Ok(events.iter().enumerate().find_map(|(at, (_, event))| Some((at, made(event)?.stamp))))
    }

    fn last_record(&mut self, batch: &Event) -> Result<Option<LastRecord>, Error> {
        let last = self.newest(|it| it.request.client == batch.request.client);
        Ok(last.map(|it| (it.stamp, it.request.sequence)))
    }

    fn same_batch(&mut self, batch: &Event) -> Result<Option<EarlierBatch>, Error> {
        Ok(self.newest(|it| it.request == batch.request).as_ref().map(EarlierBatch::from))
    }
}

fn stamp(ms: u64) -> Stamp {
    Stamp::new(HybridTime::new(ms, 0), NodeId(1))
}

fn put(key: &'static str, ms: u64) -> Event {
    Event {
        partition: LOG.partition,
        keyspace: LOG.keyspace,
        key: key.into(),
        stamp: stamp(ms),
        request: RequestId { client: 1, sequence: ms },
        repeated: false,
        action: Action::Put,
        attributes: Bytes::new(),
        payload: Bytes::new(),
    }
}

/// A producer's batch of one record.
fn numbered(sequence: u8, ms: u64) -> Event {
    let mut writer = Writer::new(0, 1).numbered(1, 0, sequence.into());
    writer.push(NewRecord { offset: 0, time_ms: 1, key: None, value: None, headers: &[] });
    let request = RequestId { client: 1, sequence: sequence.into() };
    Event { stamp: stamp(ms), request, payload: writer.finish(), ..batch::hole(LOG, 1) }
}

fn stamped(write: OrderedWrite) -> StampedWrite {
    StampedWrite { write, has_revisions: false, now_ms: 0, schema: None }
}

fn write(event: Event, expected: Expected) -> StampedWrite {
    stamped(OrderedWrite::Conditional(event, expected))
}

#[test]
fn a_condition_sees_the_earlier_writes_of_its_cut() {
    let writes = [10, 20].map(|ms| write(put("k", ms), Expected::Absent));
    let (cut, outcomes) = Fake::new(&[], &[]).cut(&[], &writes);
    assert_eq!(outcomes, [Taken, Conflict(Some(stamp(10)))]);
    assert_eq!(cut.conditional, [put("k", 10)]);
}

#[test]
fn a_write_brings_along_the_pending_event_that_it_follows() {
    let writes = [write(put("k", 20), Expected::Version(stamp(10)))];
    let (cut, _) = Fake::new(&[], &[put("k", 10)]).cut(&[], &writes);
    assert_eq!(cut.events, [(stamp(10), Marks::NONE), (stamp(20), Marks::NONE)]);
}

#[test]
fn a_late_event_is_hidden_only_behind_a_logged_one_of_its_key() {
    let mut replica = Fake::new(&[put("a", 30)], &[put("a", 10), put("b", 20), put("b", 40)]);
    let (cut, _) = replica.cut(&[stamp(10), stamp(20)], &[]);
    let hidden = Marks::LATE.with(Marks::HIDDEN);
    assert_eq!(cut.events, [(stamp(10), hidden), (stamp(20), Marks::LATE)]);
}

#[test]
fn a_retry_is_hidden_unless_a_conditional_write_stands_between_its_attempts() {
    let marks_of_retry = |conditional_ms| {
        let attempts = [put("k", 20), Event { stamp: stamp(40), ..put("k", 20) }];
        let mut replica = Fake::new(&[], &attempts);
        let mut builder = CutBuilder::new(&mut replica, LOG);
        let conditional = vec![put("k", conditional_ms)];
        let cut = builder.make_cut(stamp(100), &[stamp(20), stamp(40)], conditional).unwrap();
        cut.events.iter().find(|it| it.0 == stamp(40)).unwrap().1
    };
    assert_eq!(marks_of_retry(10), Marks::AGAIN.with(Marks::HIDDEN));
    assert_eq!(marks_of_retry(30), Marks::AGAIN);
    assert_eq!(marks_of_retry(50), Marks::AGAIN.with(Marks::HIDDEN));
}

#[test]
fn a_retry_is_hidden_unless_a_record_of_its_key_stands_between_its_attempts() {
    let marks_of_retry = |key: &'static str, record_key: &str, batch_ms| {
        let mut writer = Writer::new(0, 1);
        for (offset, key) in (0..).zip([record_key, "other"]) {
            let (key, value) = (Some(key.as_bytes()), Some(&b"v"[..]));
            writer.push(NewRecord { offset, time_ms: 1, key, value, headers: &[] });
        }
        let batch = Event {
            stamp: stamp(batch_ms),
            attributes: Annotation::only(Role::Batch { span: 2, is_indexed: true }),
            payload: writer.finish(),
            ..batch::hole(LOG, 2)
        };
        let attempts = [put(key, 20), Event { stamp: stamp(40), ..put(key, 20) }];
        let mut replica = Fake::new(&[], &attempts);
        let mut builder = CutBuilder::new(&mut replica, LOG);
        let cut = builder.make_cut(stamp(100), &[stamp(20), stamp(40)], vec![batch]).unwrap();
        cut.events.iter().find(|it| it.0 == stamp(40)).unwrap().1
    };
    let hidden = Marks::AGAIN.with(Marks::HIDDEN);
    assert_eq!([10, 30, 50].map(|ms| marks_of_retry("k", "k", ms)), [hidden, Marks::AGAIN, hidden]);
    assert_eq!(marks_of_retry("k", "another", 30), hidden);
    assert_eq!(marks_of_retry("batch", "another", 30), hidden, "every batch has this key");
}

#[test]
fn a_write_that_falls_due_a_second_time_is_marked_as_repeated() {
    let mut attributes = crate::Attributes::default();
    crate::DueTime::at(5).set(&mut attributes);
    let pending = Event { attributes: attributes.encode().unwrap(), ..put("k", 10) };
    let fallen_due = |ms| Event { stamp: stamp(ms), ..pending.fallen_due().unwrap() };
    let marks_after = |logged: &[Event]| {
        let mut replica = Fake::new(logged, &[]);
        let cut =
            CutBuilder::new(&mut replica, LOG).make_cut(stamp(100), &[], vec![fallen_due(40)]);
        cut.unwrap().events[0].1
    };
    let restamped = Event { stamp: stamp(30), ..pending.clone() };
    assert_eq!(marks_after(&[pending.clone(), restamped.clone()]), Marks::NONE);
    assert_eq!(marks_after(&[pending.clone(), fallen_due(20), restamped]), Marks::AGAIN);
}

#[test]
fn batches_are_taken_once_and_in_sequence() {
    let batches = [numbered(0, 20), numbered(2, 30), numbered(1, 40), numbered(2, 50)];
    let writes =
        batches.map(|it| stamped(OrderedWrite::Batches { events: vec![it], may_begin: true }));
    let (_, outcomes) = Fake::new(&[numbered(0, 10)], &[]).cut(&[], &writes);
    let repeated = Repeated {
        stamp: stamp(10),
        offset: None,
        revision: None,
        variation: Variation::default(),
    };
    assert_eq!(outcomes, [repeated, Conflict(None), Taken, Taken]);
}

#[test]
fn a_value_expires_only_when_it_is_due_and_known_to_be_the_newest() {
    let outcome = |pending: &[Event], gap_end: Stamp, now_ms: u64| {
        let role = Role::Expiry { of: stamp(10) };
        let annotation = Annotation { deadline_ms: Some(50), role, ..Annotation::default() };
        let expiry =
            Event { action: Action::Delete, attributes: annotation.alone(), ..put("k", 60) };
        let write = OrderedWrite::Expiries(vec![expiry], vec![Expected::Version(stamp(10))]);
        let writes = [StampedWrite { now_ms, ..stamped(write) }];
        let mut replica = Fake { gap_end, ..Fake::new(&[put("k", 10)], pending) };
        replica.cut(&[], &writes).1.remove(0)
    };
    assert_eq!(outcome(&[], Stamp::ZERO, 50), Taken);
    assert_eq!(outcome(&[], Stamp::ZERO, 49), Conflict(None));
    assert_eq!(outcome(&[put("k", 20)], Stamp::ZERO, 50), Conflict(None));
    assert_eq!(outcome(&[], stamp(5), 50), Conflict(None));
}

#[test]
fn an_offer_must_cover_all_that_the_replica_has() {
    let mut replica = Fake::new(&[], &[put("a", 10), put("b", 20)]);
    let (partial, _) = replica.cut(&[stamp(20)], &[]);
    let (whole, _) = replica.cut(&[stamp(10), stamp(20)], &[]);
    let mut builder = CutBuilder::new(&mut replica, LOG);
    assert!(builder.adds_nothing(&whole, &[]).unwrap());
    assert!(!builder.adds_nothing(&partial, &[]).unwrap());
    assert!(!builder.adds_nothing(&whole, &[("a".into(), None)]).unwrap());
}

/// The variation of a write that repeats the request of `earlier`.
fn variation(earlier: &Event, write: OrderedWrite) -> Variation {
    let mut replica = Fake::new(std::slice::from_ref(earlier), &[]);
    let (cut, mut outcomes) = replica.cut(&[], &[stamped(write)]);
    assert!(cut.conditional.is_empty());
    let Repeated { variation, .. } = outcomes.remove(0) else { panic!("it is not recognized") };
    variation
}

#[test]
fn a_retry_differs_only_by_what_its_client_has_sent() {
    let expiring = |deadline_ms| Annotation { deadline_ms, ..Annotation::default() }.alone();
    let first = Event { payload: "paid".into(), attributes: expiring(Some(500)), ..put("k", 10) };
    let same = Event { stamp: stamp(20), attributes: expiring(Some(510)), ..first.clone() };
    let other = Event { payload: "shipped".into(), ..same.clone() };
    let delete = Event {
        action: Action::Delete,
        payload: Bytes::new(),
        attributes: Bytes::new(),
        ..same.clone()
    };
    let differs = |earlier: &Event, again: &Event| {
        variation(earlier, OrderedWrite::Conditional(again.clone(), Expected::Absent)).differs
    };
    assert!(!differs(&first, &same) && differs(&first, &other) && differs(&first, &delete));
    let mut erased = first.clone();
    erased.redact();
    assert!(!differs(&erased, &same) && !differs(&erased, &other));
}

#[test]
fn a_repeated_update_is_compared_by_its_patch() {
    let update = |ms, patch_hash| {
        let attributes = Annotation { patch_hash, ..Annotation::default() }.alone();
        Event { stamp: stamp(ms), attributes, ..put("k", 10) }
    };
    let differs = |earlier: &Event, patch_hash| {
        variation(earlier, OrderedWrite::Update(update(20, patch_hash), Expected::Older)).differs
    };
    let mut first = Event { payload: "{}".into(), ..update(10, Some(1)) };
    assert!(!differs(&first, Some(1)) && differs(&first, Some(2)) && !differs(&first, None));
    assert!(!differs(&update(10, None), Some(2)), "an earlier data format has stored no hash");
    first.redact();
    assert_eq!(Annotation::of(&first.attributes).patch_hash, None);
}

/// An append of so many events for each key, from the stamp of `ms` on, by the request of `client`.
fn append(ms: u64, client: u64, keys: &[(&'static str, u16)], aliases: &[u64]) -> OrderedWrite {
    let id = |client| RequestId { client, sequence: 1 };
    let count: u16 = keys.iter().map(|it| it.1).sum();
    let of_keys =
        keys.iter().flat_map(|&(key, of_key)| (0..of_key).map(move |at| (key, at, of_key)));
    let mut events = Vec::new();
    for (before, (key, key_before, of_key)) in (0_u16..).zip(of_keys) {
        let part = Part {
            before,
            after: count - before - 1,
            key_before,
            key_after: of_key - key_before - 1,
        };
        events.push(Event {
            stamp: sibling(stamp(ms), before.into()),
            request: id(client).of_part(before),
            repeated: true,
            attributes: Annotation { part, ..Annotation::default() }.alone(),
            ..put(key, ms)
        });
    }
    let expected = vec![Expected::Older; events.len()];
    OrderedWrite::Append(events, expected, Vec::new(), aliases.iter().copied().map(id).collect())
}

#[test]
fn an_append_is_recognized_with_its_keys_in_any_order() {
    let first = append(10, 1, &[("a", 2), ("b", 1), ("c", 3)], &[]);
    let repeated = |places: &[u16]| {
        let variation = Variation { differs: false, places: places.to_vec() };
        Repeated { stamp: stamp(10), offset: None, revision: None, variation }
    };
    for (again, wanted) in [
        (append(20, 1, &[("a", 2), ("b", 1), ("c", 3)], &[]), repeated(&[])),
        (append(20, 1, &[("a", 2), ("c", 3), ("b", 1)], &[]), repeated(&[0, 3, 2])),
        (append(20, 1, &[("b", 1), ("a", 2), ("c", 3)], &[]), repeated(&[2, 0, 3])),
        (append(20, 2, &[("c", 3), ("b", 1), ("a", 2)], &[3, 1]), repeated(&[3, 2, 0])),
        (append(20, 2, &[("b", 1), ("a", 2)], &[1]), ConditionOutcome::Reused),
        (append(20, 2, &[("c", 3), ("b", 1), ("a", 2)], &[3]), Taken),
    ] {
        let again = stamped(again);
        let (_, outcomes) = Fake::new(&[], &[]).cut(&[], &[stamped(first.clone()), again.clone()]);
        assert_eq!(outcomes[1], wanted, "in the same cut");
        assert_eq!(Fake::new(first.events(), &[]).cut(&[], &[again]).1, [wanted]);
    }
}

/// An update that adds one to a field of the key `k`.
fn addition(field: &str, ms: u64) -> StampedWrite {
    let payload = Patch::encode(&[(Operator::Add, field, "1")], 1 << 20).into();
    stamped(OrderedWrite::Update(Event { payload, ..put("k", ms) }, Expected::Older))
}

/// A value of the key `k` with a text of this length, within `depth` objects named `a`.
fn large(length: usize, depth: usize) -> Event {
    let text = "x".repeat(length);
    let value = format!(r#"{}{{"text":"{text}"}}{}"#, r#"{"a":"#.repeat(depth), "}".repeat(depth));
    Event { payload: value.into(), ..put("k", 10) }
}

#[test]
fn a_cut_ends_before_the_update_that_does_not_fit() {
    let mut replica = Fake::new(&[large(600_000, 0)], &[put("a", 35), put("b", 45)]);
    let mut writes = [20, 30, 40].map(|ms| addition("n", ms)).to_vec();
    writes.push(write(put("c", 50), Expected::Absent));
    let (cut, outcomes) = replica.cut(&[stamp(35), stamp(45)], &writes);
    assert_eq!(outcomes, [Taken, Taken, Postponed, Postponed]);
    assert_eq!(cut.events, [20, 30, 35].map(|ms| (stamp(ms), Marks::NONE)));
    assert!(cut.up_to < stamp(40), "the rest keep their stamps");
}

#[test]
fn updates_deep_within_a_value_count_for_each_pass() {
    let field = format!("{}n", "a.".repeat(15));
    let writes = [20, 30].map(|ms| addition(&field, ms));
    assert_eq!(Fake::new(&[large(300_000, 15)], &[]).cut(&[], &writes).1, [Taken, Postponed]);
    assert_eq!(Fake::new(&[large(300_000, 0)], &[]).cut(&[], &writes).1, [Taken, Taken]);
}

#[test]
fn checking_the_results_of_updates_counts_as_work_of_the_cut() {
    let with_schema = |schema: &str| {
        let schema = Some(starling_schema::Schema::parse(schema).unwrap());
        let writes =
            [20, 30].map(|ms| StampedWrite { schema: schema.clone(), ..addition("n", ms) });
        Fake::new(&[large(300_000, 0)], &[]).cut(&[], &writes).1
    };
    let is_unfit = |outcome: &ConditionOutcome, rule| matches!(outcome, ConditionOutcome::Unfit(it) if it.rule == rule);
    let bounded = with_schema(r#"{"properties":{"n":{"maximum":1}}}"#);
    assert!(bounded[0] == Taken && is_unfit(&bounded[1], "maximum"), "{bounded:?}");
    let costly = with_schema(r#"{"properties":{"text":{"pattern":"x[xy]{900}z"}}}"#);
    assert!(is_unfit(&costly[0], "size") && costly[1] == Postponed, "{costly:?}");
}

#[test]
fn conditions_read_no_values() {
    let mut replica = Fake::new(&[large(1 << 20, 0)], &[]);
    let expected = [Expected::Absent, Expected::Revision(3), Expected::Version(stamp(10))];
    let writes: Vec<_> =
        expected.into_iter().zip(20..).map(|(it, ms)| write(put("k", ms), it)).collect();
    let conflict = Conflict(Some(stamp(10)));
    assert_eq!(replica.cut(&[], &writes).1, [conflict.clone(), conflict, Taken]);
    assert_eq!(replica.read_bytes.get(), 0);
}

#[test]
fn small_retries_of_a_large_write_are_spread_over_cuts() {
    let mut replica = Fake::new(&[large(1 << 20, 0)], &[]);
    let again = |ms| write(Event { stamp: stamp(ms), ..put("k", 10) }, Expected::Absent);
    let mut writes: Vec<_> = (20..80).map(again).collect();
    writes.push(write(put("other", 90), Expected::Absent));
    let (cut, outcomes) = replica.cut(&[], &writes);
    assert!(outcomes[..4].iter().all(|it| matches!(it, Repeated { .. })));
    assert_eq!(outcomes[4..], vec![Postponed; 57]);
    assert!(cut.events.is_empty() && cut.conditional.is_empty() && cut.up_to < stamp(24));
    assert!(replica.read_bytes.get() < 5 << 20);
}

#[test]
fn aliases_that_have_made_other_appends_take_few_lookups() {
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"].map(|key| (key, 1));
    let aliases: Vec<u64> = (1..=20).collect();
    let earlier = aliases.iter().flat_map(|&id| append(id, id, &keys[..11], &[]).events().to_vec());
    let mut replica = Fake::new(&earlier.collect::<Vec<_>>(), &[]);
    let (_, outcomes) = replica.cut(&[], &[stamped(append(50, 99, &keys, &aliases))]);
    assert_eq!(outcomes, [ConditionOutcome::Reused]);
    assert!(replica.lookups.get() <= 4 * (keys.len() + aliases.len()));
}
