//! Scans: one version of each key in a range, forwards or backwards.
//!
//! Invariants:
//!
//! - Each key appears once, in order, with its newest event at or before the scan's stamp.
//! - A scan ends at its limits of events, bytes, steps and time, and returns the key it reached: a
//!   page over millions of tombstones costs no more than any other.
//! - The locks of transactions are passed with one seek, and are neither shown nor named.
//! - Skipped events are not retained, and their payloads are not copied.
//!
//! A key is *dead* if its newest event is a tombstone below its partition's floor. Runs of dead keys
//! are remembered, so that later scans skip them with one seek.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};

use super::cursor::{MergeCursor, Source};
use super::internal_key::{self, Parts, past_key};
use super::marks;
use super::page::{PageBuilder, SMALL_PAYLOAD_MAX};
use super::view::{Limits, TreeView, event, no_internal_key};
use super::words;
use crate::error::Error;
use crate::types::{Deadline, Order, Scan, ScanBudget, ScanPage};
use starling_event::{Action, Event, EventRef, KEY_SIZE_MAX, LOCK_PREFIX};

/// Versions of a key to step over before searching for the wanted one.
const STEPS_BEFORE_SEEK: usize = 8;
/// Shorter runs of dead keys are not worth remembering.
const DEAD_KEYS_MIN: usize = 16;
/// The deadline is checked once for this many events, since reading a clock costs as much as a step.
const EVENTS_PER_CHECK: usize = 16;

impl TreeView {
    /// Returns a page of the scan.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn scan(&self, scan: &Scan<'_>) -> Result<ScanPage, Error> {
        let range = internal_key::keys_from(scan.partition, scan.keyspace, scan.prefix);
        let mut walk = Walk::new(scan, self.cursor(scan.partition)?);
        let bound = |key| internal_key::keys_from(scan.partition, scan.keyspace, key);
        walk.bounds = (bound(scan.from), scan.before.map(bound));
        walk.cursor.seek_in(scan.order, &start_of(scan))?;
        match scan.order {
            Order::Ascending => walk.ascend(&range, self)?,
            Order::Descending => {
                let floor = walk.floor(self);
                while walk.enter_key(&range)? {
                    walk.step_down(&range, floor, self)?;
                }
            }
        }
        let resume = if walk.more { walk.last()?.map(|(_, key)| key) } else { None };
        Ok(ScanPage { events: walk.page.finish(), more: walk.more, resume })
    }

    /// Remembers that a scan found only dead keys in `start..end`.
    fn note_dead(&self, start: Vec<u8>, end: Vec<u8>, floor: Stamp) -> Result<(), Error> {
        let mut dead = self.snapshot.dead();
        // A key in the range may have been written since the scan passed it.
        let active = &*self.snapshot.active;
        let mut cursor = MergeCursor::new(vec![Source::Memtable(active, active.none())]);
        cursor.seek(&start)?;
        let mut written = Vec::new();
        while let Some(internal) = cursor.key().filter(|internal| **internal < *end) {
            let key = internal_key::prefix_of(internal).to_vec();
            if !is_dead(&mut cursor, floor)? {
                written.push(key.clone());
            }
            cursor.pass_key(&key)?;
        }
        dead.add(start, end);
        for key in written {
            dead.remove(&key);
        }
        Ok(())
    }
}

/// Where a cursor begins a scan.
pub(super) fn start_of(scan: &Scan<'_>) -> Vec<u8> {
    let bound = |key| internal_key::keys_from(scan.partition, scan.keyspace, key);
    let after = scan.after.map(|key| internal_key::prefix(scan.partition, scan.keyspace, key));
    match scan.order {
        Order::Ascending => {
            let after = after.map_or_default(|after| past_key(&after));
            after.max(bound(scan.prefix.max(scan.from)))
        }
        Order::Descending => {
            // Above every internal key: the partition and the keyspace are all 0xFF.
            let top = || vec![0xff; internal_key::HEAD_SIZE + 2 * KEY_SIZE_MAX];
            let end = internal_key::past(&bound(scan.prefix)).unwrap_or_else(top);
            after.into_iter().chain(scan.before.map(bound)).fold(end, Vec::min)
        }
    }
}

/// If the cursor is on a lock key, moves it past all lock keys of that log. The prefix of those keys
/// has no byte that internal keys escape.
#[inline]
pub(super) fn pass_locks(cursor: &mut MergeCursor<'_>, order: Order) -> Result<(), Error> {
    let is_lock = |internal: &&[u8]| {
        let key = &internal[internal_key::HEAD_SIZE..];
        // This runs for every key of a scan, and the first byte nearly always decides.
        key.first() == LOCK_PREFIX.first() && key.starts_with(LOCK_PREFIX)
    };
    let Some(internal) = cursor.key().filter(is_lock) else { return Ok(()) };
    let first = internal[..internal_key::HEAD_SIZE + LOCK_PREFIX.len()].to_vec();
    match order {
        Order::Ascending => {
            cursor.seek_onwards(&internal_key::past(&first).expect("the prefix has letters"))
        }
        Order::Descending => cursor.seek_before(&first),
    }
}

/// Whether the cursor is on a tombstone below `floor`.
fn is_dead(cursor: &mut MergeCursor<'_>, floor: Stamp) -> Result<bool, Error> {
    cursor.arrive()?;
    Ok(cursor.borrowed()?.kind.action() == Action::Delete
        && cursor.key().and_then(internal_key::stamp_of).is_some_and(|stamp| stamp < floor))
}

fn is_dead_event(newest: &Event, floor: Stamp) -> bool {
    newest.action == Action::Delete && newest.stamp < floor
}

/// A scan in progress.
pub(super) struct Walk<'a> {
    scan: &'a Scan<'a>,
    limits: Limits,
    /// The scan's inclusive lower bound and its exclusive upper bound, as internal keys.
    bounds: (Vec<u8>, Option<Vec<u8>>),
    cursor: MergeCursor<'a>,
    steps: usize,
    /// Skipping dead keys stops when `steps` reaches this value.
    run_steps_max: usize,
    /// Prefix of the current key.
    key: Vec<u8>,
    pub(super) page: PageBuilder,
    shown: Shown,
    /// A limit ended the scan after the current key.
    pub(super) more: bool,
}

/// Totals of the events shown.
#[derive(Clone, Copy, Default)]
struct Shown {
    events: usize,
    /// Events other than deletes.
    live: usize,
    /// Bytes of keys, attributes and payloads.
    bytes: usize,
}

impl Shown {
    #[inline]
    fn count(&mut self, event: &EventRef<'_>) {
        self.events += 1;
        self.live += usize::from(event.action != Action::Delete);
        self.bytes += event.data_size();
    }
}

impl<'a> Walk<'a> {
    /// A scan whose cursor is not positioned yet.
    pub(super) fn new(scan: &'a Scan<'a>, cursor: MergeCursor<'a>) -> Self {
        Self {
            scan,
            limits: Limits { events: scan.limit, bytes: scan.bytes_max },
            bounds: (Vec::new(), None),
            cursor,
            steps: 0,
            run_steps_max: usize::MAX,
            key: Vec::new(),
            page: PageBuilder::default(),
            shown: Shown::default(),
            more: false,
        }
    }

    /// Where a forward scan of `partition` starts.
    pub(super) fn first_of(&self, partition: u32, after: Option<&[u8]>) -> Vec<u8> {
        let Scan { keyspace, prefix, .. } = *self.scan;
        let after = after.map(|key| past_key(&internal_key::prefix(partition, keyspace, key)));
        after.unwrap_or_default().max(internal_key::keys_from(partition, keyspace, prefix))
    }

    pub(super) fn seek(&mut self, from: &[u8]) -> Result<(), Error> {
        self.cursor.seek(from)
    }

    pub(super) fn seek_onwards(&mut self, from: &[u8]) -> Result<(), Error> {
        self.steps += 1;
        self.cursor.seek_onwards(from)
    }

    /// The partition of the current event.
    pub(super) fn partition(&self) -> Option<u32> {
        self.cursor.key().and_then(internal_key::partition_of)
    }

    /// Whether a limit ends the scan before the next key.
    pub(super) fn is_full(&self) -> bool {
        let Shown { events, live, bytes } = self.shown;
        let ScanBudget { live: live_enough, bytes: bytes_enough } = self.scan.budget;
        self.limits.reached(events, bytes)
            || (live_enough <= live && bytes_enough <= bytes)
            || (self.scan.steps_max <= self.steps && self.steps > 0)
            || (events > 0
                && events.is_multiple_of(EVENTS_PER_CHECK)
                && self.scan.deadline.is_some_and(Deadline::has_passed))
    }

    /// The last key examined, and its partition.
    pub(super) fn last(&self) -> Result<Option<(u32, Bytes)>, Error> {
        if self.key.is_empty() {
            return Ok(None);
        }
        let partition = internal_key::partition_of(&self.key).ok_or_else(no_internal_key)?;
        let key = internal_key::key_of(&self.key).ok_or_else(no_internal_key)?;
        Ok(Some((partition, Bytes::from(key))))
    }

    /// Shows the wanted events in `range`, from the cursor on.
    pub(super) fn ascend(&mut self, range: &[u8], view: &TreeView) -> Result<(), Error> {
        let floor = self.floor(view);
        while self.enter_key(range)? {
            self.step_up(range, floor, view)?;
        }
        Ok(())
    }

    /// Shows the key that `cursor` is on, and advances `cursor`. If the key is dead, this also passes
    /// the dead keys after it, for about `steps` steps.
    pub(super) fn step_with(
        &mut self,
        cursor: &mut MergeCursor<'a>,
        steps: usize,
        view: &TreeView,
    ) -> Result<(), Error> {
        let internal = cursor.key().expect("the cursor is on an event");
        let log: [u8; internal_key::HEAD_SIZE] = starling_event::array(internal, 0);
        internal_key::prefix_of(internal).clone_into(&mut self.key);
        self.run_steps_max = self.steps.saturating_add(steps);
        std::mem::swap(&mut self.cursor, cursor);
        let stepped = match self.scan.order {
            Order::Ascending => self.step_up(&log, self.floor(view), view),
            Order::Descending => self.step_down(&log, self.floor(view), view),
        };
        std::mem::swap(&mut self.cursor, cursor);
        stepped
    }

    /// Tombstones below this are skipped in the cursor's partition.
    fn floor(&self, view: &TreeView) -> Option<Stamp> {
        let skips = self.scan.skips_dead && self.scan.at == Stamp::MAX;
        let floors = view.floors.as_ref().filter(|_| skips)?;
        let floor = floors.of(self.partition()?, self.scan.keyspace);
        let used = if mutation::is(Mutation::SkipFreshDeletes) { Stamp::MAX } else { floor };
        (Stamp::ZERO < floor).then_some(used)
    }

    /// Shows the wanted event of the current key, and moves forwards past the key.
    #[inline]
    fn step_up(
        &mut self,
        range: &[u8],
        floor: Option<Stamp>,
        view: &TreeView,
    ) -> Result<(), Error> {
        if let Some(floor) = floor
            && is_dead(&mut self.cursor, floor)?
        {
            return self.pass_dead(range, floor, view);
        }
        // Newer versions come first.
        if self.scan.at != Stamp::MAX {
            self.pass_newer(&internal_key::inverted(self.scan.at))?;
            if !self.on_key() {
                return Ok(());
            }
            if self.cursor.key().is_some_and(marks::is_mark_key) {
                return self.pass_key();
            }
        }
        self.take()?;
        self.pass_key()
    }

    /// Moves past the current key, which is dead, and the dead keys that follow it.
    fn pass_dead(&mut self, range: &[u8], floor: Stamp, view: &TreeView) -> Result<(), Error> {
        // The start of the dead keys that are not recorded yet.
        let mut start = self.key.clone();
        let (mut passed, mut has_skipped) = (0, false);
        loop {
            let known = view.snapshot.dead().end_of(&self.key);
            if let Some(end) = known {
                if start < self.key {
                    view.note_dead(start, self.key.clone(), floor)?;
                }
                self.seek_onwards(&end)?;
                (start, has_skipped) = (end, true);
            } else {
                self.pass_key()?;
                passed += 1;
            }
            pass_locks(&mut self.cursor, Order::Ascending)?;
            let is_in_range = self.next_key(range).is_some();
            if !is_in_range || self.is_full() || !is_dead(&mut self.cursor, floor)? {
                break;
            }
            if self.run_steps_max <= self.steps || !self.enter_key(range)? {
                break;
            }
        }
        // The range reaches up to the next key, so that it joins a range that begins there.
        let end = self.next_key(range).map_or_else(|| past_key(&self.key), <[u8]>::to_vec);
        if (has_skipped || self.is_worth_noting(passed)) && start < end {
            view.note_dead(start, end, floor)?;
        }
        Ok(())
    }

    /// Whether to remember a run of dead keys. A run that a limit has cut short may be part of a long one.
    fn is_worth_noting(&self, passed: usize) -> bool {
        DEAD_KEYS_MIN <= passed || self.run_steps_max.min(self.scan.steps_max) <= self.steps
    }

    /// The prefix of the key that the cursor is on, if that is in `range`.
    fn next_key(&self, range: &[u8]) -> Option<&[u8]> {
        self.cursor.key().filter(|it| words::starts_with(it, range)).map(internal_key::prefix_of)
    }

    /// As [`Self::step_up`], backwards.
    fn step_down(
        &mut self,
        range: &[u8],
        floor: Option<Stamp>,
        view: &TreeView,
    ) -> Result<(), Error> {
        let Some(event) = self.find_down(view)? else { return Ok(()) };
        if let Some(floor) = floor.filter(|floor| is_dead_event(&event, *floor)) {
            return self.pass_dead_down(range, floor, view);
        }
        let shared = (SMALL_PAYLOAD_MAX < event.payload.len()).then(|| event.payload.clone());
        self.shown.count(&event.borrow());
        self.page.push(event.borrow(), shared);
        Ok(())
    }

    /// As [`Self::pass_dead`], backwards. The cursor has passed the current key already.
    fn pass_dead_down(&mut self, range: &[u8], floor: Stamp, view: &TreeView) -> Result<(), Error> {
        // The end of the dead keys that are not recorded yet.
        let mut end = past_key(&self.key);
        let (mut passed, mut has_skipped) = (1, false);
        let mut last_dead = Vec::new();
        loop {
            let known = view.snapshot.dead().start_of(&self.key);
            if let Some(start) = known {
                let stepped_from = past_key(&self.key);
                if stepped_from < end {
                    view.note_dead(stepped_from, end, floor)?;
                }
                self.steps += 1;
                self.cursor.seek_before(&start)?;
                (end, has_skipped) = (start, true);
            }
            last_dead.clone_from(&self.key);
            if self.is_full() || self.run_steps_max <= self.steps || !self.enter_key(range)? {
                break;
            }
            if !self.find_down(view)?.is_some_and(|event| is_dead_event(&event, floor)) {
                // This key is not dead. Step back, since another partition's key may have to come first.
                self.cursor.seek_before(&past_key(&self.key))?;
                self.key = last_dead;
                break;
            }
            passed += 1;
        }
        let start = self.next_key(range).map_or_else(|| self.key.clone(), past_key);
        if (has_skipped || self.is_worth_noting(passed)) && start < end {
            view.note_dead(start, end, floor)?;
        }
        Ok(())
    }

    /// Finds the wanted event of the current key, and moves backwards past the key.
    fn find_down(&mut self, view: &TreeView) -> Result<Option<Event>, Error> {
        let newest = internal_key::inverted(self.scan.at);
        // Here older versions come first: the wanted one is the last that is not too new.
        let mut found: Option<Event> = None;
        let mut left = STEPS_BEFORE_SEEK;
        while let Some(internal) = self.cursor.key().filter(|it| it.starts_with(&self.key)) {
            if internal[self.key.len()..] < newest[..] {
                break;
            }
            if left == 0 {
                found = self.get(view)?;
                break;
            }
            found = Some(self.event()?);
            self.cursor.advance()?;
            self.steps += 1;
            left -= 1;
        }
        if self.on_key() {
            self.cursor.seek_before(&self.key)?;
        }
        Ok(found.filter(|event| !marks::is_mark(event.stamp)))
    }

    /// Makes the cursor's key the current one; false if the range or a limit ends the scan.
    fn enter_key(&mut self, range: &[u8]) -> Result<bool, Error> {
        pass_locks(&mut self.cursor, self.scan.order)?;
        let Some(internal) =
            self.cursor.key().filter(|internal| words::starts_with(internal, range))
        else {
            return Ok(false);
        };
        let (least, before) = &self.bounds;
        let is_below = words::compare(internal, least).is_lt();
        if is_below || before.as_ref().is_some_and(|end| words::compare(end, internal).is_le()) {
            return Ok(false);
        }
        if self.is_full() {
            self.more = true;
            return Ok(false);
        }
        self.key.clear();
        self.key.extend_from_slice(internal_key::prefix_of(internal));
        Ok(true)
    }

    #[inline]
    fn on_key(&self) -> bool {
        self.cursor.key().is_some_and(|internal| internal_key::is_version(internal, &self.key))
    }

    /// Shows the current event.
    fn take(&mut self) -> Result<(), Error> {
        self.cursor.arrive()?;
        let stored = self.cursor.borrowed()?;
        let (attributes, payload) = stored.split();
        let shared = if stored.is_placed || SMALL_PAYLOAD_MAX < payload.len() {
            Some(self.cursor.stored()?.split().1)
        } else {
            None
        };
        let internal = self.cursor.key().expect("the cursor is on an event");
        let parts = internal_key::decode(internal).ok_or_else(no_internal_key)?;
        let Parts { partition, keyspace, ref key, stamp } = parts;
        let event = EventRef {
            partition,
            keyspace,
            key,
            stamp,
            request: stored.request,
            repeated: stored.kind.is_repeated(),
            action: stored.kind.action(),
            attributes,
            payload: shared.as_deref().unwrap_or(payload),
        };
        self.shown.count(&event);
        self.page.push(event, shared.clone());
        Ok(())
    }

    /// Copies the current event.
    fn event(&mut self) -> Result<Event, Error> {
        self.cursor.arrive()?;
        let internal = self.cursor.key().expect("the cursor is on an event");
        event(self.cursor.stored()?, internal)
    }

    /// Searches for the wanted version of the current key.
    fn get(&self, view: &TreeView) -> Result<Option<Event>, Error> {
        let (partition, key) = self.last()?.ok_or_else(no_internal_key)?;
        view.get(partition, self.scan.keyspace, &key, self.scan.at)
    }

    /// Moves past versions of the current key that are newer than `newest`.
    fn pass_newer(&mut self, newest: &[u8]) -> Result<(), Error> {
        let is_newer = |key: &[u8], internal: &[u8]| {
            internal.strip_prefix(key).is_some_and(|stamp| stamp < newest)
        };
        for _ in 0..STEPS_BEFORE_SEEK {
            if !self.cursor.key().is_some_and(|internal| is_newer(&self.key, internal)) {
                return Ok(());
            }
            self.cursor.advance()?;
            self.steps += 1;
        }
        if self.cursor.key().is_some_and(|internal| is_newer(&self.key, internal)) {
            self.steps += 1;
            self.cursor.seek(&[&self.key, newest].concat())?;
        }
        Ok(())
    }

    /// Moves past the current key.
    fn pass_key(&mut self) -> Result<(), Error> {
        self.steps += self.cursor.pass_key(&self.key)?;
        Ok(())
    }
}
