//! Reads against a sorted map, with events in any stamp order, and flushes and merges at any
//! moment.

use std::cmp::Reverse;

use proptest::prelude::*;

use super::*;
use crate::types::{
    Digest, KeyspaceDigest, Order, PartitionCursor, Scan, ScanBudget, ScanPage, SpanPage,
};

type Identity = (u32, KeyspaceId, Bytes, Reverse<Stamp>);
type Model = BTreeMap<Identity, Event>;

#[derive(Clone, Debug)]
enum Step {
    Insert(Event),
    Rotate,
    Work(usize),
    Reopen,
    Drop(BTreeSet<LogId>),
}

/// Few keys and few stamps, so that keys have many versions, and events repeat.
fn any_event() -> impl Strategy<Value = Event> {
    let key = prop::collection::vec(prop::sample::select(vec![0_u8, 1, b'a', 0xff]), 1..4);
    (any_log(), key, 0..12_u64, prop::bool::weighted(0.5)).prop_map(|(log, key, ms, is_delete)| {
        let action = if is_delete { Action::Delete } else { Action::Put };
        Event { keyspace: log.keyspace, ..event(log.partition, &key, stamp(ms), action) }
    })
}

fn any_log() -> impl Strategy<Value = LogId> {
    (prop::sample::select(vec![0, 1, u64::MAX]), 0..3_u32)
        .prop_map(|(id, partition)| LogId { keyspace: KeyspaceId(id), partition })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        40 => any_event().prop_map(Step::Insert),
        4 => Just(Step::Rotate),
        8 => (1..6_usize).prop_map(Step::Work),
        1 => Just(Step::Reopen),
        1 => prop::collection::btree_set(any_log(), 1..5).prop_map(Step::Drop),
    ]
}

fn identity(event: &Event) -> Identity {
    (event.partition, event.keyspace, event.key.clone(), Reverse(event.stamp))
}

/// The tree and its expected contents. `log` is what a write-ahead log would replay.
struct Pair {
    disk: Arc<SimDisk>,
    tree: Tree,
    model: Model,
    log: Vec<Event>,
    /// Length of the log when the active memtable was created.
    rotated: usize,
}

impl Pair {
    fn new() -> Self {
        let disk = Arc::new(SimDisk::new(1));
        let tree = open(&disk);
        Self { disk, tree, model: Model::new(), log: Vec::new(), rotated: 0 }
    }

    fn apply(&mut self, step: Step) {
        match step {
            // The first event with an identity stays. An existing event is only inserted again into
            // the memtable that has it.
            Step::Insert(event) => {
                let known = self.model.entry(identity(&event)).or_insert_with(|| event.clone());
                let is_here = self.tree.view().contains(event.partition, event.id()).unwrap();
                if !is_here || self.log[self.rotated..].contains(known) {
                    self.tree.insert(known);
                    self.log.push(known.clone());
                }
            }
            Step::Rotate => {
                self.tree.rotate(Lsn(self.log.len() as u64));
                self.rotated = self.log.len();
            }
            Step::Work(times) => {
                for _ in 0..times {
                    self.tree.work(0, &Retentions::default()).expect("the disk is fine");
                }
            }
            Step::Reopen => {
                self.tree = open(&self.disk);
                let flushed = usize::try_from(self.tree.flushed().0).expect("small");
                self.rotated = flushed;
                let dropped = self.tree.dropped().clone();
                for (event, lsn) in self.log.iter().zip(1..).skip(flushed) {
                    if !is_dropped(&dropped, event.log(), Lsn(lsn)) {
                        self.tree.insert(event);
                    }
                }
            }
            Step::Drop(logs) => {
                if self.tree.is_active(&logs) {
                    self.apply(Step::Rotate);
                }
                let dropped = Dropped { up_to: Lsn(self.log.len() as u64), changes: 1 };
                self.tree.drop_logs(&logs, dropped).expect("the disk is fine");
                self.model.retain(|_, event| !logs.contains(&event.log()));
            }
        }
    }

    fn of_key(&self, id: &Identity) -> Vec<Event> {
        let same =
            |event: &&Event| (event.partition, event.keyspace, &event.key) == (id.0, id.1, &id.2);
        self.model.values().filter(same).cloned().collect()
    }

    fn check_key(&self, probe: &Event, limits: Limits) {
        let id = identity(probe);
        let versions = self.of_key(&id);
        let view = self.tree.view();
        let (partition, keyspace, key) = (probe.partition, probe.keyspace, &probe.key);
        let at_most = |at: Stamp| versions.iter().find(|event| event.stamp <= at);

        if let Ok(cached) = view.get_cached(&[partition], keyspace, key) {
            assert_eq!(cached.as_ref(), versions.first());
        }
        let got = view.get(partition, keyspace, key, probe.stamp).unwrap();
        assert_eq!(got.as_ref(), at_most(probe.stamp));
        let newest = view.newest_stamp(partition, keyspace, key).unwrap();
        assert_eq!(newest, versions.first().map(|event| event.stamp));
        let contained = view.contains(partition, probe.id()).unwrap();
        assert_eq!(contained, self.model.contains_key(&id));

        let range = (stamp(3), probe.stamp);
        let mut wanted: Vec<Event> = versions
            .iter()
            .filter(|event| range.0 <= event.stamp && event.stamp <= range.1)
            .cloned()
            .collect();
        for order in [Order::Descending, Order::Ascending] {
            let page = view.versions(partition, keyspace, key, range, order, limits).unwrap();
            check_page(&page, &wanted, limits);
            wanted.reverse();
        }
    }

    fn check_scans(&self, probe: &Event, limits: Limits) {
        let (partition, keyspace) = (probe.partition, probe.keyspace);
        let prefix = &probe.key[..probe.key.len() / 2];
        for (after, order) in [
            (None, Order::Ascending),
            (Some(&probe.key), Order::Ascending),
            (None, Order::Descending),
            (Some(&probe.key), Order::Descending),
        ] {
            let mut newest: BTreeMap<Bytes, Event> = BTreeMap::new();
            for (id, event) in &self.model {
                let is_after = |after: &Bytes| match order {
                    Order::Ascending => *after < id.2,
                    Order::Descending => id.2 < *after,
                };
                let wanted = (id.0, id.1) == (partition, keyspace)
                    && id.2.starts_with(prefix)
                    && after.is_none_or(is_after)
                    && event.stamp <= probe.stamp;
                if wanted {
                    newest.entry(id.2.clone()).or_insert_with(|| event.clone());
                }
            }
            let mut wanted: Vec<Event> = newest.into_values().collect();
            if order == Order::Descending {
                wanted.reverse();
            }
            let scan = Scan {
                after: after.map(|after| &after[..]),
                at: probe.stamp,
                order,
                limit: limits.events,
                bytes_max: limits.bytes,
                ..Scan::new(partition, keyspace, prefix)
            };
            let ScanPage { events, more, .. } = self.tree.view().scan(&scan).unwrap();
            check_page(&Page { events, more }, &wanted, limits);
            for steps_max in [0, 5, usize::MAX] {
                assert_eq!(self.all_pages(Scan { steps_max, ..scan }), wanted);
            }
        }
    }

    /// Checks that pages of interleaved partitions have the newest event of each key in any of them.
    fn check_interleaved(&self, probe: &Event, limits: Limits) {
        let (view, key) = (self.tree.view(), &probe.key[..]);
        let all = Scan {
            limit: limits.events,
            bytes_max: limits.bytes,
            ..Scan::new(0, probe.keyspace, &[])
        };
        let ranges = [
            (Scan { prefix: &key[..key.len() / 2], ..all }, &[0, 1, 2][..]),
            (Scan { from: key, steps_max: 0, ..all }, &[0, 1, 2]),
            (Scan { before: Some(key), steps_max: 5, ..all }, &[0, 2]),
        ];
        for (scan, partitions) in ranges {
            let mut newest = BTreeMap::new();
            for event in self.model.values().filter(|it| partitions.contains(&it.partition)) {
                let key = &event.key[..];
                let is_within = scan.from <= key && scan.before.is_none_or(|before| key < before);
                if event.keyspace == scan.keyspace && key.starts_with(scan.prefix) && is_within {
                    let stamp = newest.entry(event.key.clone()).or_insert(event.stamp);
                    *stamp = event.stamp.max(*stamp);
                }
            }
            for (key, stamp) in &newest {
                let found = view.get_across(partitions, scan.keyspace, key).unwrap().unwrap();
                assert!(found.stamp == *stamp && self.model.values().any(|own| *own == found));
            }
            let mut wanted = Vec::from_iter(newest);
            for order in [Order::Ascending, Order::Descending] {
                let (mut found, mut after) = (Vec::new(), None::<Bytes>);
                loop {
                    let page = Scan { order, after: after.as_deref(), ..scan };
                    let page = view.scan_interleaved(&page, partitions).unwrap();
                    assert!(page.events.len() <= limits.events);
                    assert!(page.events.iter().all(|it| self.model.values().any(|own| own == it)));
                    found.extend(page.events.into_iter().map(|it| (it.key, it.stamp)));
                    if !page.more {
                        break;
                    }
                    assert!(page.resume.is_some() && page.resume != after, "each page gets on");
                    after = page.resume;
                }
                assert_eq!(found, wanted);
                wanted.reverse();
            }
        }
    }

    /// Checks that a page over several partitions equals their pages combined.
    fn check_span(&self, probe: &Event, limits: Limits) {
        let prefix = &probe.key[..probe.key.len() / 2];
        let view = self.tree.view();
        for (first, last) in [(0, 2), (1, 2), (probe.partition, probe.partition)] {
            for after in [None, Some(&probe.key[..])] {
                let scan = Scan {
                    after,
                    at: probe.stamp,
                    limit: limits.events,
                    bytes_max: limits.bytes,
                    ..Scan::new(first, probe.keyspace, prefix)
                };
                let all = (first..=last).flat_map(|partition| {
                    let (limit, bytes_max) = (usize::MAX, usize::MAX);
                    let after = after.filter(|_| partition == first);
                    self.all_pages(Scan { partition, after, limit, bytes_max, ..scan })
                });
                let wanted: Vec<Event> = all.collect();
                let SpanPage { events, resume } =
                    view.scan_partitions(&scan, first..=last, 1).unwrap();
                check_page(&Page { events, more: resume.is_some() }, &wanted, limits);
                for (steps_max, live) in [(0, usize::MAX), (5, 2), (usize::MAX, 1)] {
                    let budget = ScanBudget { live, bytes: 0 };
                    let (limit, bytes_max) = (usize::MAX, usize::MAX);
                    let scan = Scan { limit, budget, bytes_max, steps_max, ..scan };
                    assert_eq!(self.all_span_pages(scan, last), wanted);
                }
            }
        }
    }

    /// The result of a scan of several partitions, page by page.
    fn all_span_pages(&self, scan: Scan<'_>, last: u32) -> Vec<Event> {
        let mut events = Vec::new();
        let mut from = (scan.partition, scan.after.map(Bytes::copy_from_slice));
        loop {
            let page = Scan { partition: from.0, after: from.1.as_deref(), ..scan };
            let page = self.tree.view().scan_partitions(&page, from.0..=last, 1).unwrap();
            let live = page.events.iter().filter(|event| event.action == Action::Put).count();
            let ends_live = page.events.last().is_some_and(|event| event.action == Action::Put);
            assert!(live < scan.budget.live || (live == scan.budget.live && ends_live));
            events.extend(page.events);
            let Some((partition, key)) = page.resume else { return events };
            let next = (partition, Some(key).filter(|key| !key.is_empty()));
            assert!(from < next, "each page gets on");
            from = next;
        }
    }

    /// The result of a scan, page by page.
    fn all_pages(&self, scan: Scan<'_>) -> Vec<Event> {
        let mut events = Vec::new();
        let mut after = scan.after.map(Bytes::copy_from_slice);
        loop {
            let page = Scan { after: after.as_deref(), ..scan };
            let page = self.tree.view().scan(&page).unwrap();
            events.extend(page.events);
            if !page.more {
                return events;
            }
            assert!(page.resume.is_some() && page.resume != after, "each page gets on");
            after = page.resume;
        }
    }

    fn check_partition(&self, partition: u32, limits: Limits) {
        let view = self.tree.view();
        let wanted: Vec<&Event> =
            self.model.values().filter(|event| event.partition == partition).collect();
        let mut digest = Digest::default();
        for event in &wanted {
            digest.add(event.id().hash());
        }
        assert_eq!(view.digest(partition).unwrap(), digest);
        for up_to in [stamp(0), stamp(5), stamp(11), Stamp::MAX] {
            let mut digests: BTreeMap<KeyspaceId, KeyspaceDigest> = BTreeMap::new();
            for event in &wanted {
                let keyspace = event.keyspace;
                let none = KeyspaceDigest { keyspace, settled: Digest::default(), newer: 0 };
                let digest = digests.entry(keyspace).or_insert(none);
                if event.stamp <= up_to {
                    digest.settled.add(event.id().hash());
                } else {
                    digest.newer += 1;
                }
            }
            // Tables from before a restart take several steps.
            let step = |_| view.keyspace_digests(partition, up_to, 7).unwrap();
            let found = (0..=wanted.len()).find_map(step).unwrap();
            assert_eq!(found, digests.into_values().collect::<Vec<_>>());
        }

        let mut visited = Vec::new();
        view.visit_partition(partition, |id, action| {
            visited.push((id.keyspace, Bytes::copy_from_slice(id.key), id.stamp, action));
        })
        .unwrap();
        let visits = wanted.iter().map(|it| (it.keyspace, it.key.clone(), it.stamp, it.action));
        assert!(visited.into_iter().eq(visits));

        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let page = view.partition_events(partition, after.as_ref(), limits).unwrap();
            assert!(page.events.len() <= limits.events);
            check_identities(&view, partition, after.as_ref(), &page.events);
            after = page.events.last().map(place_of);
            found.extend(page.events);
            if !page.more {
                break;
            }
        }
        assert_eq!(found.iter().collect::<Vec<_>>(), wanted);
    }
}

fn place_of(event: &Event) -> PartitionCursor {
    let (keyspace, key, stamp) = (event.keyspace, event.key.clone(), event.stamp);
    PartitionCursor { keyspace, key, stamp }
}

/// Checks that identities are the events without payloads. Payloads may end a page, but do not
/// count towards its limits.
fn check_identities(
    view: &TreeView,
    partition: u32,
    after: Option<&PartitionCursor>,
    events: &[Event],
) {
    let keys: usize = events.iter().map(|event| event.key.len()).sum();
    let (mut found, mut after) = (Vec::new(), after.cloned());
    while found.len() < events.len() {
        let limits = Limits { events: events.len() - found.len(), bytes: keys.max(1) };
        let page = view.partition_identities(partition, after.as_ref(), limits).unwrap();
        after = Some(place_of(page.events.last().expect("each page gets on")));
        found.extend(page.events);
    }
    let without = |event: &Event| Event { payload: Bytes::new(), ..event.clone() };
    assert_eq!(found, events.iter().map(without).collect::<Vec<_>>());
}

/// Checks that a page has as many wanted events as the limits allow, and says whether there are
/// more.
fn check_page(page: &Page, wanted: &[Event], limits: Limits) {
    assert_eq!(page.events, wanted[..page.events.len()]);
    let bytes = |events: &[Event]| -> usize {
        events.iter().map(|event| event.key.len() + event.payload.len()).sum()
    };
    if let Some((_, before)) = page.events.split_last() {
        assert!(
            before.len() < limits.events && (before.is_empty() || bytes(before) < limits.bytes)
        );
    }
    if page.events.len() < wanted.len() {
        assert!(page.more);
        let full = limits.events <= page.events.len() || limits.bytes <= bytes(&page.events);
        assert!(full, "it ends only at a limit");
    }
    assert!(
        !page.more || limits.events <= page.events.len() || limits.bytes <= bytes(&page.events)
    );
}

proptest! {
    #![proptest_config(crate::searches::of_cases(200))]
    #[test]
    fn reads_are_those_of_a_sorted_map(
        steps in prop::collection::vec(step(), 1..300),
        probes in prop::collection::vec(any_event(), 10),
        few in 1..5_usize, bytes in 1..60_usize,
    ) {
        let mut pair = Pair::new();
        let tight = Limits { events: few, bytes };
        let half = steps.len() / 2;
        for (index, step) in steps.into_iter().enumerate() {
            pair.apply(step);
            if index == half {
                for probe in &probes {
                    pair.check_key(probe, ALL);
                }
            }
        }
        for probe in &probes {
            for limits in [ALL, tight] {
                pair.check_key(probe, limits);
                pair.check_scans(probe, limits);
                pair.check_span(probe, limits); pair.check_interleaved(probe, limits);
            }
        }
        for partition in 0..3 {
            pair.check_partition(partition, ALL);
            pair.check_partition(partition, tight);
        }
        let mut logs = BTreeSet::new();
        pair.tree.visit_logs(|log, _| _ = logs.insert(log)).unwrap();
        assert_eq!(logs, pair.model.values().map(Event::log).collect());
    }
}

#[test]
fn a_view_is_not_disturbed_by_what_comes_after() {
    let mut pair = Pair::new();
    for ms in 0..200 {
        pair.apply(Step::Insert(put(&format!("k{}", ms % 20), ms)));
        if ms % 40 == 39 {
            pair.apply(Step::Rotate);
        }
    }
    pair.apply(Step::Work(20));
    let view = pair.tree.view();
    let before = view.partition_events(0, None, ALL).unwrap();
    let files = pair.disk.list("tables").unwrap();
    settle(&mut pair.tree, 0, &Retentions::default());
    pair.apply(Step::Rotate);
    for ms in 200..300 {
        pair.apply(Step::Insert(put(&format!("k{}", ms % 20), ms)));
    }
    assert_ne!(pair.disk.list("tables").unwrap(), files, "tables came and went");
    assert_eq!(view.partition_events(0, None, ALL).unwrap(), before);
}
