//! Consumers of every node's change log, and [`Mirror`], which finds out from them when all home
//! replicas are equal during the run.
//!
//! Invariants:
//!
//! - Everything that a consumer receives is in the history, in order.
//! - Replicas count as equal only as of a moment at which every node was asked for the end of its
//!   log, and once the consumers have read up to there: the mirror then knows everything that was
//!   acked before.
//! - A node whose disk is replaced holds nothing until its new log shows it again, and nor does one
//!   that takes the place of another.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use starling_client::{
    Action, ChangesCursor, ChangesFrom, Client, ClientError, NodeChange, NodeChangesEvent,
    NodeStatus,
};
use starling_clock::{NodeId, Stamp};
use starling_sim::history::{Equal, History, KeyspaceFacts, TailItem, Tailed};

use super::recorder::Recorder;

/// How long a consumer looks for its node before it reports it as unreachable, and continues.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before it asks again for a node that the library does not know.
const PAUSE: Duration = Duration::from_millis(100);

/// Which nodes hold which events, according to their change logs.
#[derive(Debug)]
pub(super) struct Mirror {
    /// The node in each place, if it stores data.
    nodes: Vec<Option<NodeId>>,
    /// The events of each keyspace and partition of the ring.
    logs: BTreeMap<(String, u32), Vec<Stamp>>,
    /// By stamp, as one bit per node: the nodes that hold the event, and its home replicas.
    events: BTreeMap<Stamp, (u64, u64)>,
    /// Events that some home replica lacks.
    open: BTreeSet<Stamp>,
    /// The newest event of each key whose history may be dropped: a new disk does not get the
    /// others.
    newest: BTreeMap<(String, Bytes), Stamp>,
    positions: Vec<Option<ChangesCursor>>,
    /// When each node was asked for the end of its log, and its answer.
    ends: Vec<Option<(u64, ChangesCursor)>>,
    /// Incremented when earlier answers become invalid.
    round: u64,
}

impl Mirror {
    pub(super) fn new(nodes: Vec<Option<NodeId>>) -> Self {
        assert!(nodes.len() <= 64, "one bit per node");
        let count = nodes.len();
        let (events, open) = (BTreeMap::new(), BTreeSet::new());
        let (positions, ends) = (vec![None; count], vec![None; count]);
        let newest = BTreeMap::new();
        Self { nodes, logs: BTreeMap::new(), events, open, newest, positions, ends, round: 0 }
    }

    /// The newest known stamp.
    pub(super) fn newest(&self) -> Stamp {
        self.events.last_key_value().map_or(Stamp::ZERO, |(stamp, _)| *stamp)
    }

    /// The current round; answers to requests from earlier ones are invalid.
    pub(super) fn round(&self) -> u64 {
        self.round
    }

    /// Discards the nodes' answers, because a fault may have changed them.
    pub(super) fn ask_anew(&mut self) {
        self.ends.fill(None);
        self.round += 1;
    }

    fn bits(&self, nodes: &[NodeId]) -> u64 {
        let places = self
            .nodes
            .iter()
            .enumerate()
            .filter(|(_, node)| node.is_some_and(|it| nodes.contains(&it)));
        places.fold(0, |bits, (place, _)| bits | 1 << place)
    }

    fn hold(&mut self, node: usize, homes: &[NodeId], stamp: Stamp) {
        let needed = self.bits(homes);
        let (held, _) = self.events.entry(stamp).or_insert((0, needed));
        *held |= 1 << node;
        if *held & needed == needed {
            self.open.remove(&stamp);
        } else {
            self.open.insert(stamp);
        }
    }

    /// The key of this event, which may keep only its newest one. If that is a delete, it may go
    /// too.
    fn replace(&mut self, key: (String, Bytes), stamp: Stamp, action: Action) {
        let newest = self.newest.entry(key).or_insert(stamp);
        let older = stamp.min(*newest);
        *newest = stamp.max(*newest);
        if older < *newest {
            self.excuse(older);
        }
        if action == Action::Delete {
            self.excuse(stamp);
        }
    }

    /// Replicas may lack this event.
    fn excuse(&mut self, stamp: Stamp) {
        self.open.remove(&stamp);
        if let Some((_, needed)) = self.events.get_mut(&stamp) {
            *needed = 0;
        }
    }

    /// Forgets what a node holds, because its disk was replaced or soon will be.
    pub(super) fn forget(&mut self, node: usize) {
        let bit = 1 << node;
        for (held, _) in self.events.values_mut() {
            *held &= !bit;
        }
        // An event that no node holds is lost and will not appear again. Checkers judge whether
        // that is allowed.
        self.events.retain(|_, (held, _)| *held != 0);
        self.positions[node] = None;
        self.find_open();
    }

    /// The node in each place, if it stores data.
    pub(super) fn nodes(&self) -> &[Option<NodeId>] {
        &self.nodes
    }

    /// The layout has changed: these are its nodes, and the history has the new homes.
    pub(super) fn set_layout(&mut self, nodes: Vec<Option<NodeId>>, history: &History) {
        let before = std::mem::replace(&mut self.nodes, nodes);
        for (place, node) in before.into_iter().enumerate() {
            if node.is_some() && node != self.nodes[place] {
                self.forget(place);
            }
        }
        for ((keyspace, partition), stamps) in &self.logs {
            let homes = self.bits(history.homes(keyspace, *partition));
            for stamp in stamps {
                if let Some((_, needed)) = self.events.get_mut(stamp).filter(|(_, it)| *it != 0) {
                    *needed = homes;
                }
            }
        }
        self.find_open();
    }

    fn find_open(&mut self) {
        let lacks = |(held, needed): &(u64, u64)| held & needed != *needed;
        let open = self.events.iter().filter(|(_, bits)| lacks(bits));
        self.open = open.map(|(stamp, _)| *stamp).collect();
        self.ask_anew();
    }

    /// Takes a node's status, which was requested at `asked_us`.
    pub(super) fn note_status(&mut self, node: usize, asked_us: u64, status: &NodeStatus) {
        let end = ChangesCursor { log: status.disk.id, sequence: status.storage.changes_end };
        if self.ends[node].is_none() {
            self.ends[node] = Some((asked_us, end));
        }
    }

    fn has_read(&self, node: usize) -> bool {
        let Some((_, end)) = self.ends[node] else { return false };
        match self.positions[node] {
            Some(at) => at.log == end.log && end.sequence <= at.sequence,
            // The log is still empty.
            None => end.sequence <= 1,
        }
    }

    /// The stamp up to which all home replicas are equal, and as of when; `None` if that is not
    /// known yet. The nodes must be asked again before the next result.
    pub(super) fn take_equal(&mut self) -> Option<Equal> {
        if !(0..self.nodes.len()).all(|node| self.nodes[node].is_none() || self.has_read(node)) {
            return None;
        }
        let at_us = self.ends.iter().flatten().map(|(at_us, _)| *at_us).min()?;
        self.ends.fill(None);
        let below = self.open.first().map(|stamp| stamp.to_bits().saturating_sub(1));
        let up_to = below.map_or(Some(Stamp::MAX), Stamp::from_bits)?;
        Some(Equal { at_us, up_to })
    }

    /// Number of events that some home replica lacks, for progress messages.
    pub(super) fn lacking(&self) -> usize {
        self.open.len()
    }
}

/// Follows a node's change log until aborted.
pub(super) async fn follow(
    client: Client,
    recorder: Rc<Recorder>,
    mirror: Rc<RefCell<Mirror>>,
    (index, node): (usize, NodeId),
) {
    let subscribe =
        |from| client.node(node).changes().from(from).patience(RECONNECT_TIMEOUT).stream();
    let mut changes = subscribe(ChangesFrom::Oldest);
    loop {
        match changes.next().await {
            Ok(Some(NodeChangesEvent::Batch { changes, next, .. })) => {
                let mut mirror = mirror.borrow_mut();
                for change in changes {
                    take(&recorder, &mut mirror, (index, node), next.log, change);
                }
                mirror.positions[index] = Some(next);
                note(&recorder, node, next.log, Tailed::Next(next.sequence));
            }
            Ok(Some(NodeChangesEvent::Gap { from, to, .. })) => {
                let mut mirror = mirror.borrow_mut();
                if from.log != to.log {
                    mirror.forget(index);
                }
                mirror.positions[index] = Some(to);
                note(&recorder, node, to.log, Tailed::Gap { from, to });
            }
            Err(ClientError::SubscriptionLost { .. }) => {}
            Err(ClientError::UnknownNode(_)) => {
                tokio::time::sleep(PAUSE).await;
                let position = mirror.borrow().positions[index];
                changes = subscribe(position.map_or(ChangesFrom::Oldest, ChangesFrom::Cursor));
            }
            // The subscription was closed: the run is over.
            Ok(_) | Err(_) => return,
        }
    }
}

fn take(
    recorder: &Recorder,
    mirror: &mut Mirror,
    (index, node): (usize, NodeId),
    log: u64,
    change: NodeChange,
) {
    let NodeChange { sequence, keyspace, key, partition, version, .. } = change;
    let stamp = version.stamp;
    {
        let history = recorder.history.borrow();
        let facts = history.keyspaces.get(&keyspace);
        // The key does not tell the partition of a topic's record.
        let is_topic = history.topics.contains_key(&keyspace);
        let place = facts.map(|it| {
            if is_topic {
                it.partitioning.ring_partition(partition)
            } else {
                it.partitioning.ring_partition_of(&key)
            }
        });
        let homes = place.map_or(&[][..], |place| history.homes(&keyspace, place));
        if let Some(place) = place.filter(|_| !mirror.events.contains_key(&stamp)) {
            mirror.logs.entry((keyspace.clone(), place)).or_default().push(stamp);
        }
        mirror.hold(index, homes, stamp);
        if !is_topic && !facts.is_some_and(KeyspaceFacts::keeps_all) {
            mirror.replace((keyspace.clone(), key.clone()), stamp, version.action);
        }
    }
    let payload = version.payload;
    note(recorder, node, log, Tailed::Change { sequence, keyspace, key, stamp, payload });
}

fn note(recorder: &Recorder, node: NodeId, log: u64, what: Tailed) {
    let at_us = recorder.clock.now_us();
    // One subscription per node: the library resumes by itself.
    let item = TailItem { at_us, node, log, subscription: node.0, what };
    recorder.history.borrow_mut().tails.push(item);
}

#[cfg(test)]
mod tests {
    use starling_clock::HybridTime;
    use starling_ring::{Epoch, Member, Partitions};
    use starling_storage::KeyspaceId;
    use starling_wire::KeyspaceSettings;

    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn stamp(ms: u64) -> Stamp {
        Stamp::new(HybridTime::new(ms, 0), NodeId(1))
    }

    fn read_to(mirror: &mut Mirror, asked_us: u64, end: u64) {
        for (node, known_end) in (0..3).zip(&mut mirror.ends) {
            *known_end = Some((asked_us + node, ChangesCursor { log: 7, sequence: end }));
        }
    }

    fn at(mirror: &mut Mirror, sequence: u64) {
        mirror.positions.fill(Some(ChangesCursor { log: 7, sequence }));
    }

    #[test]
    fn replicas_are_equal_below_what_one_lacks_and_once_the_logs_are_read() {
        let mut mirror = Mirror::new(NODES.map(Some).to_vec());
        for node in 0..3 {
            mirror.hold(node, &NODES, stamp(100));
        }
        mirror.hold(0, &NODES, stamp(200));
        assert_eq!(mirror.take_equal(), None, "nobody was asked");
        read_to(&mut mirror, 50, 9);
        at(&mut mirror, 8);
        assert_eq!(mirror.take_equal(), None, "the consumers have not read that far");
        at(&mut mirror, 9);
        let equal = mirror.take_equal().unwrap();
        assert_eq!(equal.at_us, 50);
        assert!(stamp(100) < equal.up_to && equal.up_to < stamp(200));
        assert_eq!(mirror.take_equal(), None, "the nodes must be asked again");
    }

    #[test]
    fn a_new_disk_holds_nothing() {
        let mut mirror = Mirror::new(NODES.map(Some).to_vec());
        for node in 0..3 {
            mirror.hold(node, &NODES[..2], stamp(100));
        }
        assert_eq!(mirror.lacking(), 0);
        mirror.forget(2);
        assert_eq!(mirror.lacking(), 0, "it is no home replica");
        mirror.forget(1);
        assert_eq!(mirror.lacking(), 1);
        read_to(&mut mirror, 50, 9);
        at(&mut mirror, 9);
        assert!(mirror.take_equal().unwrap().up_to < stamp(100));
    }

    #[test]
    fn a_new_replica_is_waited_for() {
        let mut mirror = Mirror::new(vec![Some(NODES[0]), Some(NODES[1]), None]);
        mirror.logs.insert(("moves".to_owned(), 0), vec![stamp(100)]);
        for node in 0..2 {
            mirror.hold(node, &NODES[..2], stamp(100));
        }
        let member = |node| Member { node, zone: String::new(), weight: 1 };
        let epoch = Epoch::new(
            1,
            Partitions::new(16).unwrap(),
            NODES[1..].iter().copied().map(member).collect(),
        );
        let settings =
            KeyspaceSettings { replication: 2, partitions: 1, ..KeyspaceSettings::default() };
        let facts = KeyspaceFacts::new(&epoch.unwrap(), &settings, KeyspaceId(1));
        let history =
            History { keyspaces: [("moves".to_owned(), facts)].into(), ..History::default() };
        mirror.set_layout(vec![None, Some(NODES[1]), Some(NODES[2])], &history);
        assert_eq!(mirror.lacking(), 1);
        mirror.hold(2, &NODES[1..], stamp(100));
        assert_eq!(mirror.lacking(), 0);
    }

    #[test]
    fn older_events_that_may_be_dropped_are_not_waited_for() {
        let mut mirror = Mirror::new(NODES.map(Some).to_vec());
        let key = ("groups".to_owned(), Bytes::from_static(b"k"));
        for (node, ms) in [(0, 100), (0, 200), (1, 200), (1, 100), (2, 200)] {
            mirror.hold(node, &NODES, stamp(ms));
            mirror.replace(key.clone(), stamp(ms), Action::Put);
        }
        assert_eq!(mirror.lacking(), 0);
        mirror.hold(0, &NODES, stamp(300));
        mirror.replace(key.clone(), stamp(300), Action::Put);
        assert_eq!(mirror.lacking(), 1);
        mirror.hold(0, &NODES, stamp(400));
        mirror.replace(key, stamp(400), Action::Delete);
        assert_eq!(mirror.lacking(), 0);
    }

    #[test]
    fn what_was_lost_with_its_only_replica_is_not_waited_for() {
        let mut mirror = Mirror::new(NODES.map(Some).to_vec());
        mirror.hold(1, &NODES, stamp(100));
        assert_eq!(mirror.lacking(), 1);
        mirror.forget(1);
        assert_eq!(mirror.lacking(), 0);
    }
}
