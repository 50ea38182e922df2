//! Scans skip keys that were deleted below the floor, and never anything else.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::support::*;
use proptest::prelude::*;
use starling_storage::{Action, Config, Event, Order, Scan, SimDisk, Storage, Sync, View};

/// A storage that keeps all history, and what its scans should find.
struct Model {
    storage: Storage,
    shown: BTreeMap<u32, Event>,
    ms: u64,
}

impl Model {
    fn new() -> Self {
        let storage = open_with(&SimDisk::new(1), Config::default()).unwrap();
        Self { storage, shown: BTreeMap::new(), ms: 0 }
    }

    fn write(&mut self, keys: Range<u32>, action: Action) {
        for key in keys {
            self.ms += 1;
            let event = Event { action, ..event(&key.to_be_bytes(), self.ms, b"") };
            self.storage.commit(vec![apply(&event)], Sync::Later, 1).unwrap();
            self.shown.insert(key, event);
        }
    }

    fn raise_floor(&mut self) {
        self.ms += 1;
        self.storage.set_tombstone_floor(1, stamp(self.ms));
        self.shown.retain(|_, event| event.action == Action::Put);
    }

    fn flush(&mut self) {
        self.storage.rotate().unwrap();
        work_all(&mut self.storage, 1);
    }

    /// Returns how many pages it took.
    fn check(&self, steps_max: usize) -> usize {
        let pages = scan(&self.storage.view(), steps_max);
        assert_eq!(pages.concat(), self.shown.values().cloned().collect::<Vec<_>>());
        pages.len()
    }

    /// The same in either order, through scans of one partition and of several in turn.
    fn check_in(&self, order: Order, steps_max: usize) -> usize {
        let (view, mut after) = (self.storage.view(), None::<bytes::Bytes>);
        let (mut events, mut pages) = (Vec::new(), 0);
        while pages == 0 || after.is_some() {
            let scan = Scan { steps_max, skips_dead: true, ..Scan::new(1, KEYSPACE, b"") };
            let scan = Scan { order, after: after.as_deref(), ..scan };
            // Both ways to scan use the same dead ranges.
            let page = if pages % 2 == 0 {
                view.scan_page(&scan)
            } else {
                view.scan_interleaved(&scan, &[1, 2])
            };
            let page = page.unwrap();
            events.extend(page.events);
            (after, pages) = (page.resume, pages + 1);
        }
        if order == Order::Descending {
            events.reverse();
        }
        assert_eq!(events, self.shown.values().cloned().collect::<Vec<_>>());
        pages
    }
}

fn scan(view: &View, steps_max: usize) -> Vec<Vec<Event>> {
    let (mut pages, mut after) = (Vec::new(), None::<bytes::Bytes>);
    loop {
        let scan = Scan { steps_max, skips_dead: true, ..Scan::new(1, KEYSPACE, b"") };
        let page = view.scan_partitions(&Scan { after: after.as_deref(), ..scan }, 1, 1).unwrap();
        pages.push(page.events);
        let Some((_, key)) = page.resume else { return pages };
        after = Some(key);
    }
}

#[test]
fn a_queue_with_history_and_a_stuck_item_stays_short() {
    let mut model = Model::new();
    model.write(0..1, Action::Put);
    for first in (1..2000).step_by(20) {
        model.write(first..first + 20, Action::Put);
        model.write(first..first + 20, Action::Delete);
        model.raise_floor();
        if first % 300 == 1 {
            model.flush();
        }
        assert_eq!(model.check(50), 1, "after {first} keys");
    }
}

#[test]
fn a_mass_delete_is_passed_only_once_however_short_the_pages() {
    for order in [Order::Ascending, Order::Descending] {
        let mut model = Model::new();
        model.write(0..20_000, Action::Put);
        model.write(1..19_999, Action::Delete);
        model.raise_floor();
        model.flush();
        // Storage remembers at most 1,024 dead ranges, so those of the pages must be joined.
        assert!(1024 < model.check_in(order, 12));
        assert_eq!(model.check_in(order, 12), 1, "{order:?}");
    }
}

#[test]
fn a_key_written_behind_a_running_scan_is_found_by_the_next() {
    let mut model = Model::new();
    for first in (0..50_000).step_by(5000) {
        model.write(first..first + 5000, Action::Delete);
        model.raise_floor();
        let view = model.storage.view();
        std::thread::scope(|scope| {
            let scanning = scope.spawn(|| scan(&view, usize::MAX));
            for key in (first..first + 5000).step_by(2).take_while(|_| !scanning.is_finished()) {
                model.write(key..key + 1, Action::Put);
            }
        });
        model.check(usize::MAX);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]
    #[test]
    fn scans_find_all_but_dead_keys(steps in prop::collection::vec((0..9, 0..150_u32), 1..60)) {
        let mut model = Model::new();
        let mut earlier = model.storage.view();
        for (step, key) in steps {
            match step {
                0 | 1 => model.write(key..key + 1, Action::Put),
                2 => model.write(key..key + 1, Action::Delete),
                3 | 4 => model.write(key..key + 50, Action::Delete),
                5 | 6 => model.raise_floor(),
                7 => model.flush(),
                _ => earlier = model.storage.view(),
            }
            scan(&earlier, usize::MAX);
            match key % 3 {
                0 => _ = model.check_in(Order::Descending, key as usize),
                1 => _ = model.check_in(Order::Ascending, key as usize),
                _ => {}
            }
            model.check(key as usize);
        }
    }
}
