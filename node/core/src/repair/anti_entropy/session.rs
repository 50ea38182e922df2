//! The steps of one session: digests of partitions, then of keyspaces, then a walk over the events
//! of each partition that still differs.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{Action, Event, KeyspaceDigest, KeyspaceId, LogId, Provenance, RequestId};
use starling_wire::codec::WireStamp;

use super::recheck::RECHECK_MS;
use super::walk::{Transfer, Walk, compare, order};
use super::{
    AntiEntropy, AntiEntropyOutput, COMPARE_EVENTS_MAX, DIGEST_PARTITIONS_MAX, Difference, Digest,
    KeyspaceSum, Placement, Session, Sharing, Side, Step,
};
use crate::base::pending::RequestNumber;
use crate::clock::instant::Times;
use crate::local::replica::{Place, is_retained, place_of, place_to_wire, successor};
use crate::peer::ReadQuery;

/// How many rounds of digests one step may skip. With many keyspaces, it takes a while to tell that two
/// nodes share nothing in a partition.
const SKIPPED_ROUNDS_MAX: u32 = 8;

/// The sums of each keyspace in a partition: this node's, and the peer's.
type KeyspaceSums = BTreeMap<KeyspaceId, [KeyspaceSum; 2]>;

impl Session {
    /// Pairs the digests of both sides by keyspace, and sets the step to `Pause`.
    fn take_keyspace_sums(&mut self) -> KeyspaceSums {
        let step = std::mem::replace(&mut self.step, Step::Pause);
        let Step::Keyspaces { own: Some(own), peer: Some(peer) } = step else {
            panic!("both were asked and nothing is outstanding");
        };
        let mut sides = KeyspaceSums::new();
        for (side, digests) in [own, peer].into_iter().enumerate() {
            for KeyspaceDigest { keyspace, settled, newer } in digests {
                sides.entry(keyspace).or_default()[side] = (settled.events, settled.hash, newer);
            }
        }
        sides
    }

    /// Skips the rounds of digests that have no partition of both nodes, which in a large cluster are
    /// nearly all. Returns whether it has reached a round that has one.
    fn find_shared(&mut self, own: NodeId, placement: &impl Placement) -> bool {
        for _ in 0..SKIPPED_ROUNDS_MAX {
            let end = placement.partitions().min(self.next + DIGEST_PARTITIONS_MAX);
            if placement.shares_any(self.next..end, own, self.peer) {
                return true;
            }
            self.next = end;
        }
        false
    }
}

impl AntiEntropy {
    fn session(&mut self) -> &mut Session {
        self.session.as_mut().expect("a session is under way")
    }

    fn ask(&mut self, side: Side, query: ReadQuery) {
        let (number, to) = self.new_request(side);
        self.outputs.push_back(AntiEntropyOutput::Ask { number, to, query });
    }

    fn new_request(&mut self, side: Side) -> (RequestNumber, NodeId) {
        let number = RequestNumber(self.next_request);
        self.next_request = self.next_request.wrapping_add(1);
        let own = self.own;
        let session = self.session();
        session.requests.insert(number, side);
        (number, if side == Side::Own { own } else { session.peer })
    }

    /// Takes the next steps, unless answers are outstanding.
    pub(super) fn advance(&mut self, now: Times, placement: &impl Placement) {
        while let Some(session) = &mut self.session {
            if !session.requests.is_empty() {
                return;
            }
            if matches!(session.step, Step::Digests { .. }) {
                let copying = session.copying;
                if !copying {
                    session.deadline = now.mono.plus_ms(self.config.pause_ms);
                }
                let resume_at = session.deadline;
                self.compare(placement);
                if !copying && now.mono < resume_at {
                    return;
                }
            } else if matches!(session.step, Step::Keyspaces { own: Some(_), peer: Some(_) }) {
                let sides = session.take_keyspace_sums();
                if self.pauses_before_walk(&sides, placement) {
                    self.session().deadline = now.mono.plus_ms(RECHECK_MS);
                    return;
                }
                self.compare_keyspaces(sides, placement);
            } else if matches!(session.step, Step::Keyspaces { .. }) {
                let walk = session.walk.as_mut().expect("its keyspaces were asked for");
                walk.needs_digests = true;
                walk.digest_retries -= 1;
                session.step = Step::Pause;
                session.deadline = now.mono.plus_ms(self.config.pause_ms);
                return;
            } else if session.walk.as_ref().is_some_and(|walk| walk.needs_digests) {
                self.ask_keyspaces(now);
            } else if session.walk.is_some() {
                self.walk(now, placement);
            } else if let Some((partition, own, peer)) = session.differing.pop_front() {
                session.walk = Some(Walk::new(partition, (own, peer)));
            } else if session.next < placement.partitions() {
                if session.copying || session.find_shared(self.own, placement) {
                    session.deadline = now.mono.plus_ms(self.config.timeout_ms);
                    self.ask_digests(placement.partitions());
                } else if session.next < placement.partitions() {
                    session.step = Step::Pause;
                    session.deadline = now.mono.plus_ms(self.config.pause_ms);
                    return;
                }
            } else {
                self.end(true);
            }
        }
    }

    fn ask_digests(&mut self, partitions: u32) {
        let session = self.session();
        let first = session.next;
        let count = DIGEST_PARTITIONS_MAX * if session.copying { 8 } else { 1 };
        let last = (partitions - 1).min(first.saturating_add(count - 1));
        session.next = last + 1;
        session.step = Step::Digests { first, own: None, peer: None };
        self.ask(Side::Own, ReadQuery::Digests { first, last });
        self.ask(Side::Peer, ReadQuery::Digests { first, last });
    }

    /// Both sides have sent their digests: notes which partitions differ.
    fn compare(&mut self, placement: &impl Placement) {
        let own_node = self.own;
        let session = self.session.as_mut().expect("a session is under way");
        let step = std::mem::replace(&mut session.step, Step::Pause);
        let Step::Digests { first, own: Some(own), peer: Some(peer) } = step else {
            panic!("both were asked and nothing is outstanding");
        };
        for partition in first..session.next {
            let digest = |digests: &BTreeMap<u32, Digest>| {
                digests.get(&partition).copied().unwrap_or_default()
            };
            let (own, peer) = (digest(&own), digest(&peer));
            if own == peer {
                continue;
            }
            let settled = self.settled.get(&(session.peer, partition)) == Some(&(own, peer));
            // A copying disk must not miss anything: it checks event by event whether both are
            // homes.
            let is_due = if session.copying {
                self.wanted.contains(&partition)
            } else {
                !settled && placement.shares_any(partition..partition + 1, own_node, session.peer)
            };
            if is_due {
                session.differing.push_back((partition, own, peer));
            }
        }
    }

    fn ask_keyspaces(&mut self, now: Times) {
        let settled_ms = now.cluster_ms.saturating_sub(self.config.settle_ms);
        let settled_ms = settled_ms.min(HybridTime::PHYSICAL_MS_MAX);
        let up_to = Stamp::new(HybridTime::new(settled_ms, u16::MAX), NodeId(u64::MAX));
        let up_to = if self.session().copying { Stamp::MAX } else { up_to };
        let walk = self.session().walk.as_mut().expect("the caller looked");
        walk.needs_digests = false;
        walk.settled_ms = settled_ms;
        let (partition, up_to) = (walk.partition, WireStamp(up_to));
        let query = if self.session().counts_dropped {
            ReadQuery::AppliedDigests { partition, up_to }
        } else {
            ReadQuery::KeyspaceDigests { partition, up_to }
        };
        self.session().step = Step::Keyspaces { own: None, peer: None };
        self.ask(Side::Own, query.clone());
        self.ask(Side::Peer, query);
    }

    /// Decides whether to pause and then request the keyspace digests again, and notes that in the
    /// walk. See [`super::recheck`].
    fn pauses_before_walk(&mut self, sides: &KeyspaceSums, placement: &impl Placement) -> bool {
        let session = self.session.as_mut().expect("a session is under way");
        if session.copying {
            return false;
        }
        let walk = session.walk.as_mut().expect("its keyspaces were asked for");
        let lasting = self.lasting.get(&(session.peer, walk.partition));
        let (mut differences, mut events) = (BTreeMap::new(), 0);
        for (&keyspace, &[own, peer]) in sides {
            let sharing = placement.sharing(keyspace, walk.partition, self.own, session.peer);
            let Sharing::Both(retention) = sharing else { continue };
            let difference = Difference::of(own, peer, retention, placement.floor_start(keyspace));
            let is_lasting = lasting.and_then(|known| known.get(&keyspace)) == Some(&difference);
            if !difference.is_none() && !is_lasting {
                differences.insert(keyspace, difference);
                let ((own_events, ..), (peer_events, ..)) = (own, peer);
                events = own_events.max(peer_events).saturating_add(events);
            }
        }
        // After a change during the pause, `walk.digests` is stale and must not be recorded as settled.
        walk.unsettled |= session.recheck.has_changed(walk.partition, &differences);
        walk.needs_digests = session.recheck.should_pause(walk.partition, differences, events);
        walk.needs_digests
    }

    /// Both sides have sent their keyspace digests: ends the walk if everything that they share is
    /// equal, except for young events and lasting differences. Otherwise notes which keyspaces it can
    /// skip.
    fn compare_keyspaces(&mut self, sides: KeyspaceSums, placement: &impl Placement) {
        let own_node = self.own;
        let session = self.session.as_mut().expect("a session is under way");
        let walk = session.walk.as_mut().expect("its keyspaces were asked for");
        let lasting = self.lasting.remove(&(session.peer, walk.partition));
        let lasting = lasting.filter(|_| !session.copying).unwrap_or_default();
        let mut differ = false;
        for (keyspace, [own, peer]) in sides {
            // A smaller one takes no longer to walk than to skip.
            let is_large = u64::from(COMPARE_EVENTS_MAX) < own.0.max(peer.0);
            let mut needs_walk = false;
            match placement.sharing(keyspace, walk.partition, own_node, session.peer) {
                Sharing::Both(retention) => {
                    walk.unsettled |= own.2 + peer.2 > 0;
                    let floor_start = placement.floor_start(keyspace);
                    let difference = Difference::of(own, peer, retention, floor_start);
                    let is_equal = difference.is_none();
                    needs_walk = !is_equal && lasting.get(&keyspace) != Some(&difference);
                    let log = LogId { keyspace, partition: walk.partition };
                    let aligns = !is_equal
                        && session.counts_dropped
                        && placement.reference_replica(log) == Some(session.peer);
                    if aligns && !needs_walk {
                        let Difference { events, hash, .. } = difference;
                        let excess = starling_storage::Digest { events, hash };
                        self.outputs.push_back(AntiEntropyOutput::Align { log, excess });
                    } else if aligns || (!is_equal && is_large && !session.copying) {
                        walk.differences.insert(keyspace, difference);
                        // The next session must confirm the difference, even if nothing changes.
                        walk.unsettled |= aligns;
                    }
                }
                Sharing::Apart => {}
                Sharing::Unknown => walk.unsettled = true,
            }
            differ |= needs_walk;
            if is_large && !needs_walk {
                walk.skipped.push_back(keyspace);
            }
        }
        if !differ {
            self.end_walk();
        }
    }

    /// The partition has been compared.
    fn end_walk(&mut self) {
        let session = self.session.as_mut().expect("a session is under way");
        let walk = session.walk.take().expect("the caller looked");
        if !walk.unsettled {
            self.settled.insert((session.peer, walk.partition), walk.digests);
        }
        if !walk.differences.is_empty() {
            self.lasting.insert((session.peer, walk.partition), walk.differences);
        }
    }

    /// Decides what to do about each event of the pages that only one side has.
    fn compare_pages(&mut self, now: Times, placement: &impl Placement) {
        let (own, settle_ms) = (self.own, self.config.settle_ms);
        let session = self.session.as_mut().expect("a session is under way");
        let peer = session.peer;
        let walk = session.walk.as_mut().expect("the caller looked");
        let partition = walk.partition;
        let young_from = now.cluster_ms.saturating_sub(settle_ms);
        if young_from < walk.settled_ms {
            // The time has gone back: the walk may leave events for later that the digests count.
            walk.differences.clear();
        }
        let copying = session.copying;
        let collected = self.collected.get(&partition).copied().unwrap_or_default();
        let holds = |floor: Stamp, keyspace| placement.floor_start(keyspace) <= floor;
        let is_covered = |(keyspace, _, stamp): &Place| {
            self.covered.iter().any(|(source, floors)| {
                floors
                    .get(&partition)
                    .is_some_and(|floor| stamp < floor && holds(*floor, *keyspace))
                    && matches!(
                        placement.sharing(*keyspace, partition, own, *source),
                        Sharing::Both(_)
                    )
            })
        };
        // Memory is bounded: those of one page go first.
        if walk.stale.is_empty() {
            let mut stale = Vec::new();
            walk.compare(|side, (place, action), rank, newer| {
                if copying && side == Side::Own {
                    let is_home = |sharing| matches!(sharing, Sharing::Both(_));
                    if action == Action::Put
                        && newer.is_none()
                        && successor(place.2) < collected
                        && holds(collected, place.0)
                        && is_home(placement.sharing(place.0, partition, own, peer))
                    {
                        stale.push(place.clone());
                    }
                    return Transfer::Never;
                }
                if copying && collected == Stamp::ZERO && is_covered(place) {
                    return Transfer::Never;
                }
                if place.2.time.physical_ms() > young_from && !copying {
                    return Transfer::Later;
                }
                match placement.sharing(place.0, partition, own, peer) {
                    Sharing::Both(kept)
                        if is_retained(kept.of_key(&place.1), rank, newer, now.age_ms) =>
                    {
                        Transfer::Now
                    }
                    Sharing::Both(_) | Sharing::Apart => Transfer::Never,
                    Sharing::Unknown => Transfer::Later,
                }
            });
            walk.stale = stale;
        }
    }

    /// Continues the walk: requests pages, copies the run that was found, or ends.
    fn walk(&mut self, now: Times, placement: &impl Placement) {
        self.compare_pages(now, placement);
        let session = self.session.as_mut().expect("a session is under way");
        let walk = session.walk.as_mut().expect("the caller looked");
        let partition = walk.partition;
        if let Some(run) = &walk.run {
            let query = ReadQuery::PartitionEvents {
                partition,
                after: run.after.as_ref().map(place_to_wire),
                limit: u32::try_from(run.places.len()).expect("bounded"),
                ids_only: false,
            };
            let from = run.from;
            session.step = Step::Fetch;
            self.ask(from, query);
            return;
        }
        if !walk.stale.is_empty() {
            let stale = std::mem::take(&mut walk.stale);
            let provenance = Provenance::Forgotten;
            let events = stale.into_iter().map(|place| deleted(partition, place)).collect();
            session.step = Step::Copy { rest: None };
            let (number, to) = self.new_request(Side::Own);
            self.outputs.push_back(AntiEntropyOutput::Copy { number, to, events, provenance });
            return;
        }
        let pages = walk.wanted_pages();
        if pages.is_empty() {
            if !walk.pass_skipped() {
                self.end_walk();
            }
            return;
        }
        session.step = Step::Pages;
        for (side, after) in pages {
            let after = after.as_ref().map(place_to_wire);
            let limit = COMPARE_EVENTS_MAX;
            self.ask(side, ReadQuery::PartitionEvents { partition, after, limit, ids_only: true });
        }
    }

    /// All or some events of the run were fetched: sends them to the other side.
    pub(super) fn copy(&mut self, events: Vec<Event>, more: bool) {
        let session = self.session();
        let walk = session.walk.as_mut().expect("a fetch belongs to a walk");
        let run = walk.run.as_ref().expect("a fetch belongs to a run");
        let to = run.from.other();
        let fetched = events.last().map(place_of);
        let unfinished = |place: &Place| more && compare(place, &run.last).is_lt();
        let progress =
            |place: &Place| run.after.as_ref().is_none_or(|after| compare(after, place).is_lt());
        let rest = fetched.filter(|place| unfinished(place) && progress(place));
        let wanted = |event: &Event| run.places.contains(&order(&place_of(event)));
        let events: Vec<Event> = events.into_iter().filter(wanted).collect();
        if events.is_empty() {
            // A merge has dropped them by now.
            walk.continue_run(rest);
            session.step = Step::Pause;
            return;
        }
        session.step = Step::Copy { rest };
        let (number, to) = self.new_request(to);
        let provenance = Provenance::AntiEntropy;
        self.outputs.push_back(AntiEntropyOutput::Copy { number, to, events, provenance });
    }
}

/// The delete of a key that the peer no longer has any trace of.
fn deleted(partition: u32, (keyspace, key, stamp): Place) -> Event {
    Event {
        partition,
        keyspace,
        key,
        stamp: successor(stamp),
        request: RequestId::default(),
        repeated: false,
        action: Action::Delete,
        attributes: Bytes::new(),
        payload: Bytes::new(),
    }
}
