//! The memtable: events that are in the write-ahead log but not in a table yet, ordered by internal
//! key.
//!
//! Invariants:
//!
//! - Many threads can read while one inserts, without waiting; a reader sees an event whole or not
//!   at all. Inserting threads wait for each other.
//! - Inserting an existing event changes nothing: identity decides, not the contents.
//! - Nothing is ever removed: a memtable is frozen, flushed and dropped as a whole.
//! - Events are copied: a memtable keeps no buffer of a log or a connection alive.
//! - After an insert returns, every kind of read finds the event. While it runs, a point read and a
//!   cursor may disagree.
//! - The same inserts in the same order give the same memtable, including its size.
//!
//! It consists of an unrolled skiplist per partition and keyspace, over nodes in an arena, and a
//! hash index from keys to their newest events: a point read is one probe, and a miss does not
//! touch the lists at all. It does not know logs or tables.

mod arena;
mod bulk;
mod cursor;
mod groups;
mod index;
mod leaves;
mod skiplist;
mod stable;
mod sync;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex};

use starling_clock::Stamp;

use super::Address;
use super::hidden::Hidden;
use super::stored::with_head;
use super::table::key_hash;
use super::{internal_key, marks};
use crate::types::Digest;
use arena::{Arena, Bump, Node, NodeRef, window};
use groups::{Group, Groups, Head, head_of};
use index::{Found, Index, IndexWriter};
use leaves::{LeafStore, LeafWriter, Leaves, Tall};
use skiplist::Heights;
use starling_event::{Event, KeyspaceId, LogId};
use sync::{AtomicU32, AtomicUsize, Ordering};

pub(super) use arena::{prefetch, prefetch_all};
pub(crate) use bulk::Bulk;
pub(crate) use cursor::{Entry, MemtableCursor};

/// Versions of a key that a point read steps over before it searches.
const STEPS_BEFORE_SEARCH: usize = 8;
/// A hash index counts for at most this many bytes per entry: a nearly empty index must not fill a
/// small memtable.
const INDEX_CHARGE_MAX: usize = 32;

/// Events in memory, sorted.
#[derive(Default)]
pub(crate) struct Memtable {
    arena: Arena,
    groups: Groups,
    leaves: LeafStore,
    /// From a head to its group.
    heads: Index,
    /// From a key to its newest event.
    keys: Index,
    used: AtomicUsize,
    allocated: AtomicUsize,
    events: AtomicUsize,
    writer: Mutex<Writer>,
    hidden: Hidden,
}

/// The result of an insert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Inserted {
    /// Whether the event was not here before.
    pub(crate) new: bool,
    /// The key's newest stamp before the insert, possibly the event's own.
    pub(crate) previous: Option<Stamp>,
}

/// The state needed only by inserts.
#[derive(Default)]
struct Writer {
    bump: Bump,
    heights: Heights,
    leaves: LeafWriter,
    keys: IndexWriter,
    heads: IndexWriter,
    /// The end of each group. The group numbered 1 is the first.
    fingers: Vec<Finger>,
    /// The group of the last insert.
    group: u32,
    groups_bytes: usize,
    /// Memory of [`Tall`] in all fingers.
    tall_bytes: usize,
}

/// The end of a group, where ascending keys are appended without a search, and the start of
/// searches for others.
struct Finger {
    /// The last event, 0 if there is none.
    last: u32,
    /// The last leaf.
    leaf: u32,
    /// The window on the last event's key.
    window: u128,
    /// Where a search starts.
    tall: Tall,
}

impl Memtable {
    /// The next memtable, empty: it reuses memory of earlier ones.
    pub(crate) fn successor(&self) -> Self {
        Self { arena: Arena::with_spare(Arc::clone(self.arena.spare())), ..Self::default() }
    }

    /// Memory left by earlier memtables and not reused yet, in bytes.
    pub(crate) fn spare_bytes(&self) -> usize {
        self.arena.spare().bytes()
    }

    /// [`Self::insert_at`] the address of the event.
    #[cfg(test)]
    pub(crate) fn insert(&self, event: &Event) -> Inserted {
        self.insert_at(super::Addresses::default().only(event.partition, event.id()), event)
    }

    /// Inserts an event at its address.
    ///
    /// # Panics
    /// If the key is too long, or there are 32 GiB of events.
    pub(crate) fn insert_at(&self, address: Address<'_>, event: &Event) -> Inserted {
        let mut writer = self.writer.lock().expect("no insert panicked");
        let writer = &mut *writer;
        let Address { key, key_hash: hash, id_hash } = address;
        let prefix = internal_key::prefix_of(key);
        let newest = self.newest_node(prefix, hash);
        let previous = newest.map(|(_, node)| stamp_of(node));
        let number = self.group_for(writer, (event.partition, event.keyspace.0));
        let group = self.groups.get(number);
        let leaves = Leaves { group, store: &self.leaves, arena: &self.arena };
        let finger = &mut writer.fingers[number as usize - 1];
        let target = Target::new(key);
        let place = if finger.window < target.window {
            leaves.place_at_end(finger.leaf, finger.last)
        } else {
            let place = leaves.place(&finger.tall, &target);
            // An event newer than all versions of its key is not here.
            if Some(event.stamp) <= previous && self.after(group, place.before) == Some(key) {
                return Inserted { new: false, previous };
            }
            place
        };
        if let Some(before) = NodeRef::from_number(place.before) {
            self.arena.prefetch(before);
        }
        let node = with_head(&event.borrow(), |head| {
            self.arena.add(&mut writer.bump, key, (head, &event.payload))
        });
        let link = self.link(group, place.before);
        let next = link.load(Ordering::Relaxed);
        self.arena.node(node).link().store(next, Ordering::Relaxed);
        link.store(node.number(), Ordering::Release);
        let heights = &mut writer.heights;
        let new = (&target, node.number());
        let before = finger.tall.bytes();
        let places = (&mut writer.leaves, &mut finger.tall);
        let added = leaves.insert(places, place, new, || heights.draw());
        writer.tall_bytes += finger.tall.bytes() - before;
        finger.leaf = added.unwrap_or(finger.leaf);
        if next == 0 {
            (finger.last, finger.window) = (node.number(), target.window);
        }
        if !marks::is_mark(event.stamp) {
            group.count(Digest { events: 1, hash: id_hash });
        }
        match newest {
            None => self.keys.add(&mut writer.keys, hash, node.number()),
            Some((before, _)) if previous < Some(event.stamp) => {
                self.keys.replace(hash, before.number(), node.number());
            }
            Some(_) => {}
        }
        self.set_sizes(writer, self.events.load(Ordering::Relaxed) + 1);
        Inserted { new: true, previous }
    }

    /// The number of the group with this head, which is created if necessary.
    fn group_for(&self, writer: &mut Writer, head: Head) -> u32 {
        if writer.group != 0 && self.groups.get(writer.group).head() == head {
            return writer.group;
        }
        writer.group = self.group_of(head).unwrap_or_else(|| {
            let number = u32::try_from(writer.fingers.len() + 1).expect("no more than events");
            let leaf = self.leaves.add(&mut writer.leaves);
            writer.groups_bytes += self.groups.add(number, (head, leaf), writer.heights.draw());
            self.heads.add(&mut writer.heads, hash_of(head), number);
            writer.fingers.push(Finger { last: 0, leaf, window: 0, tall: Tall::default() });
            number
        });
        writer.group
    }

    /// Updates the number of events and their memory.
    fn set_sizes(&self, writer: &Writer, events: usize) {
        self.events.store(events, Ordering::Relaxed);
        let fingers = writer.fingers.capacity() * size_of::<Finger>();
        let index = writer.keys.bytes() + writer.heads.bytes();
        let groups = writer.fingers.len() * (size_of::<Group>() + size_of::<Finger>());
        let groups = groups + writer.leaves.used();
        let used = writer.bump.taken().used + groups + index.min(events * INDEX_CHARGE_MAX);
        self.used.store(used, Ordering::Relaxed);
        let allocated = writer.bump.taken().allocated + writer.groups_bytes + fingers + index;
        let allocated = allocated + writer.leaves.bytes + writer.tall_bytes;
        self.allocated.store(allocated, Ordering::Relaxed);
    }

    /// Memory taken by the events, in bytes: nodes, lists, and their share of the index.
    /// [`Self::allocated_bytes`] adds memory allocated in advance.
    pub(crate) fn bytes(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Allocated memory, in bytes, except for this value itself.
    pub(crate) fn allocated_bytes(&self) -> usize {
        self.allocated.load(Ordering::Relaxed)
    }

    /// Number of events.
    #[cfg(test)]
    pub(crate) fn events(&self) -> usize {
        self.events.load(Ordering::Relaxed)
    }

    /// Dropped logs whose events are still in it. Its own reads and cursors do not check this.
    pub(crate) fn hidden(&self) -> &Hidden {
        &self.hidden
    }

    /// Number and digest of the partition's events, without hidden ones.
    pub(crate) fn digest(&self, partition: u32) -> Digest {
        let mut digest = Digest::default();
        for (_, own) in self.digests(partition).take_while(|(log, _)| log.partition == partition) {
            digest.combine(own);
        }
        digest
    }

    /// Number of events in keyspaces for which `is_wanted` holds, and of all events.
    pub(crate) fn count_of(&self, is_wanted: impl Fn(KeyspaceId) -> bool) -> (u64, u64) {
        let (mut theirs, mut all) = (0, 0);
        for (log, Digest { events, .. }) in self.digests(0) {
            all += events;
            theirs += if is_wanted(log.keyspace) { events } else { 0 };
        }
        (theirs, all)
    }

    /// The logs that are not hidden, each with its bytes if all events were equally large.
    pub(crate) fn logs(&self) -> impl Iterator<Item = (LogId, u64)> {
        let each = self.bytes() / self.events.load(Ordering::Relaxed).max(1);
        self.digests(0).map(move |(log, digest)| (log, digest.events * each as u64))
    }

    /// The logs that are not hidden, from the partition `first` on, with their digests.
    fn digests(&self, first: u32) -> impl Iterator<Item = (LogId, Digest)> {
        let (_, first) = self.groups.around((first, 0));
        let some = |number: u32| (number != 0).then_some(number);
        let numbers = std::iter::successors(some(first), move |at| some(self.groups.after(*at)));
        numbers.filter_map(|number| {
            let group = self.groups.get(number);
            let (partition, keyspace) = group.head();
            let log = LogId { keyspace: KeyspaceId(keyspace), partition };
            (!self.hidden.has(log)).then(|| (log, group.digest()))
        })
    }

    /// The key's newest event at or before `at`. `prefix` is the key's prefix, and `hash` its
    /// [`key_hash`]. Takes one probe of the index if that is the newest event, or there is none.
    pub(crate) fn get(&self, prefix: &[u8], hash: u64, at: Stamp) -> Option<Entry<'_>> {
        let (_, mut node) = self.newest_node(prefix, hash)?;
        for _ in 0..STEPS_BEFORE_SEARCH {
            if stamp_of(node) <= at {
                return Some(Entry::new(node));
            }
            let next = NodeRef::from_number(node.link().load(Ordering::Acquire))?;
            node = self.arena.node(next);
            if !is_version(node, prefix) {
                return None;
            }
        }
        let node = self.first_node(&internal_key::seek_version(prefix, at))?;
        is_version(node, prefix).then(|| Entry::new(node))
    }

    /// Prefetches what [`Self::get`] and [`Self::insert_at`] read first, for the key with this
    /// [`key_hash`].
    #[inline]
    pub(crate) fn prefetch(&self, hash: u64) {
        self.keys.prefetch(hash);
    }

    /// Whether the event with this internal key is here.
    pub(crate) fn contains(&self, internal: &[u8]) -> bool {
        let prefix = internal_key::prefix_of(internal);
        let Some((_, node)) = self.newest_node(prefix, key_hash(prefix)) else { return false };
        // Newer versions have smaller internal keys.
        match node.key().cmp(internal) {
            std::cmp::Ordering::Equal => true,
            std::cmp::Ordering::Greater => false,
            std::cmp::Ordering::Less => {
                self.first_node(internal).is_some_and(|node| node.key() == internal)
            }
        }
    }

    /// An unpositioned cursor.
    pub(crate) fn none(&self) -> MemtableCursor<'_> {
        MemtableCursor::new(self, 0, None)
    }

    /// A cursor at the first event at or after `from`.
    pub(crate) fn seek(&self, from: &[u8]) -> MemtableCursor<'_> {
        let head = head_of(from);
        let (_, number) = self.groups.around(head);
        if number == 0 {
            return self.none();
        }
        // A later group is read from its beginning.
        let within = self.groups.get(number).head() == head;
        let node = if within { self.search(number, from).1 } else { self.first_of(number) };
        MemtableCursor::new(self, number, node).or_later()
    }

    /// A cursor at the first event after `after`.
    pub(crate) fn seek_past(&self, after: &[u8]) -> MemtableCursor<'_> {
        let mut cursor = self.seek(after);
        if cursor.key() == Some(after) {
            cursor.advance();
        }
        cursor
    }

    /// A cursor at the last event before `end`.
    pub(crate) fn seek_before(&self, end: &[u8]) -> MemtableCursor<'_> {
        let head = head_of(end);
        let (before, number) = self.groups.around(head);
        if number != 0 && self.groups.get(number).head() == head {
            let (node, _) = self.search(number, end);
            return MemtableCursor::new(self, number, node).or_earlier();
        }
        MemtableCursor::new(self, before, self.last_of(before)).or_earlier()
    }

    /// Finds the key's newest event through the index.
    fn newest_node(&self, prefix: &[u8], hash: u64) -> Option<(NodeRef, Node<'_>)> {
        let node = |number| {
            let at = NodeRef::from_number(number).expect("an entry is not 0");
            (at, self.arena.node(at))
        };
        match self.keys.find(hash, |number| is_version(node(number).1, prefix)) {
            Found::Number(number) => Some(node(number)),
            Found::Absent => None,
            Found::Unsure => {
                let target = internal_key::seek_version(prefix, Stamp::MAX);
                let number = self.group_of(head_of(prefix))?;
                let at = NodeRef::from_number(self.search_number(number, &target).1)?;
                let node = self.arena.node(at);
                is_version(node, prefix).then_some((at, node))
            }
        }
    }

    fn group_of(&self, head: Head) -> Option<u32> {
        match self.heads.find(hash_of(head), |number| self.groups.get(number).head() == head) {
            Found::Number(number) => Some(number),
            Found::Absent => None,
            Found::Unsure => {
                let (_, number) = self.groups.around(head);
                (number != 0 && self.groups.get(number).head() == head).then_some(number)
            }
        }
    }

    /// The first event at or after `target` in the group of its head.
    fn first_node(&self, target: &[u8]) -> Option<Node<'_>> {
        let number = self.group_of(head_of(target))?;
        self.search(number, target).1
    }

    /// The last event of a group before `target`, and the first one that is not.
    fn search(&self, group: u32, target: &[u8]) -> (Option<Node<'_>>, Option<Node<'_>>) {
        let (before, next) = self.search_number(group, target);
        let node = |number| NodeRef::from_number(number).map(|at| self.arena.node(at));
        (node(before), node(next))
    }

    fn search_number(&self, number: u32, target: &[u8]) -> (u32, u32) {
        let target = Target::new(target);
        let leaves = self.leaves_of(number);
        self.walk(leaves.group, leaves.start(&target), |node| target.is_after(node))
    }

    /// From an event that is `before`, or 0 for the start, finds the last event that is, and the
    /// one after it.
    fn walk(&self, group: &Group, from: u32, before: impl Fn(Node<'_>) -> bool) -> (u32, u32) {
        let mut at = from;
        loop {
            let next = self.link(group, at).load(Ordering::Acquire);
            if !NodeRef::from_number(next).is_some_and(|next| before(self.arena.node(next))) {
                return (at, next);
            }
            at = next;
        }
    }

    /// The internal key after an event of the group, or the first for 0.
    fn after<'a>(&'a self, group: &'a Group, at: u32) -> Option<&'a [u8]> {
        let next = NodeRef::from_number(self.link(group, at).load(Ordering::Acquire));
        next.map(|next| self.arena.node(next).key())
    }

    /// The link after an event of the group, or to the first for 0.
    fn link<'a>(&'a self, group: &'a Group, at: u32) -> &'a AtomicU32 {
        NodeRef::from_number(at).map_or(group.first(), |at| self.arena.node(at).link())
    }

    fn leaves_of(&self, number: u32) -> Leaves<'_> {
        Leaves { group: self.groups.get(number), store: &self.leaves, arena: &self.arena }
    }

    fn first_of(&self, group: u32) -> Option<Node<'_>> {
        let first = self.groups.get(group).first().load(Ordering::Acquire);
        NodeRef::from_number(first).map(|at| self.arena.node(at))
    }

    /// The last event of a group; `None` for group 0, which does not exist.
    fn last_of(&self, group: u32) -> Option<Node<'_>> {
        if group == 0 {
            return None;
        }
        let leaves = self.leaves_of(group);
        let (last, _) = self.walk(leaves.group, leaves.near_end(), |_| true);
        NodeRef::from_number(last).map(|at| self.arena.node(at))
    }
}

/// The target of a search in a group, without the head, which they share.
struct Target<'a> {
    window: u128,
    rest: &'a [u8],
}

impl<'a> Target<'a> {
    /// `target` may be shorter than a head: then it is before all keys of the group, or the group
    /// is not searched.
    fn new(target: &'a [u8]) -> Self {
        let rest = rest_of(target);
        Self { window: window(rest), rest }
    }

    /// As [`bits`], from the window if possible.
    #[inline]
    fn bits(&self, shared: usize) -> u32 {
        match (size_of::<u128>() - size_of::<u32>()).checked_sub(shared) {
            Some(behind) => {
                let bits = (self.window >> (8 * behind)) & u128::from(u32::MAX);
                u32::try_from(bits).expect("32 bits")
            }
            None => bits(self.rest, shared),
        }
    }

    /// Whether `node` is before the target.
    #[inline]
    fn is_after(&self, node: Node<'_>) -> bool {
        let window = node.window();
        if window != self.window {
            return window < self.window;
        }
        rest_of(node.key()) < self.rest
    }
}

/// The four bytes after the first `shared` ones, as a number; shorter keys are padded with zeros.
#[inline]
fn bits(rest: &[u8], shared: usize) -> u32 {
    let rest = rest.get(shared..).unwrap_or_default();
    if let Some(first) = rest.first_chunk() {
        return u32::from_be_bytes(*first);
    }
    let mut filled = [0; size_of::<u32>()];
    filled[..rest.len()].copy_from_slice(rest);
    u32::from_be_bytes(filled)
}

/// An internal key, or the target of a search, without its head.
fn rest_of(key: &[u8]) -> &[u8] {
    key.get(internal_key::HEAD_SIZE..).unwrap_or_default()
}

fn stamp_of(node: Node<'_>) -> Stamp {
    internal_key::stamp_of(node.key()).expect("it was encoded from a stamp")
}

#[inline]
fn is_version(node: Node<'_>, prefix: &[u8]) -> bool {
    internal_key::prefix_of(node.key()) == prefix
}

fn hash_of(head: Head) -> u64 {
    let mut bytes = [0; internal_key::HEAD_SIZE];
    let (partition, keyspace) = bytes.split_at_mut(size_of::<u32>());
    partition.copy_from_slice(&head.0.to_le_bytes());
    keyspace.copy_from_slice(&head.1.to_le_bytes());
    xxhash_rust::xxh3::xxh3_64(&bytes)
}
