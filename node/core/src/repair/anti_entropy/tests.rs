//! Two model replicas are compared until they hold the same events.

use proptest::prelude::*;

use starling_storage::{Action, DIGEST_STEP_EVENTS};

use super::recheck::{RECHECK_EVENTS_MIN, RECHECK_MS, RECHECKS_MAX};
use super::*;
use crate::local::replica::testing::{KEYSPACE, Model, PARTITIONS, event, stamp};

const CONFIG: AntiEntropyConfig = AntiEntropyConfig {
    interval_ms: 60_000,
    first_ms: 1_000,
    timeout_ms: 5_000,
    pause_ms: 1,
    settle_ms: 100,
};
const OWN: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

struct Ring {
    retention: HistoryRetention,
    known: bool,
}

impl Placement for Ring {
    fn partitions(&self) -> u32 {
        PARTITIONS
    }

    fn shares_any(&self, mut partitions: Range<u32>, own: NodeId, peer: NodeId) -> bool {
        assert_eq!((own, peer), (OWN, PEER));
        partitions.any(|partition| partition != 3)
    }

    fn sharing(&self, keyspace: KeyspaceId, _: u32, own: NodeId, peer: NodeId) -> Sharing {
        assert_eq!((own, peer), (OWN, PEER));
        match keyspace == KEYSPACE {
            true if self.known => Sharing::Both(self.retention),
            true => Sharing::Unknown,
            false => Sharing::Apart,
        }
    }
}

const RING: Ring =
    Ring { retention: HistoryRetention { versions_max: None, age_ms_max: None }, known: true };

fn at(ms: u64) -> Times {
    Times { mono: Instant(0).plus_ms(ms), cluster_ms: ms, age_ms: ms }
}

/// How a session went: (complete, pushed, pulled), the requests it took, and how long.
#[derive(Debug, PartialEq, Eq)]
struct Ended {
    complete: bool,
    pushed: u64,
    pulled: u64,
    requests: u64,
}

/// Runs until a session ends; the peer declines the request numbered `fail_at`.
fn run(
    machine: &mut AntiEntropy,
    models: &mut [Model; 2],
    ring: &impl Placement,
    now_ms: &mut u64,
    fail_at: Option<u64>,
) -> Ended {
    let mut requests = 0;
    loop {
        let Some(output) = machine.poll_output() else {
            let next = machine.poll_timeout().expect("something is due");
            *now_ms = next.0.div_ceil(1000).max(*now_ms);
            machine.handle_timeout(at(*now_ms), ring);
            continue;
        };
        requests += 1;
        let index = |to: NodeId| usize::from(to == PEER);
        match output {
            AntiEntropyOutput::Ask { number, to, query } => {
                let mut answer = models[index(to)].answer(&query);
                if fail_at == Some(requests) {
                    answer = ReplicaAnswer::Declined(Declined::Damaged);
                }
                machine.handle_answer(at(*now_ms), number, answer, ring);
                // Early calls do nothing.
                machine.handle_timeout(at(*now_ms), ring);
            }
            AntiEntropyOutput::Copy { number, to, events, .. } => {
                assert!(!events.is_empty() && events.len() <= TRANSFER_EVENTS_MAX);
                let model = &mut models[index(to)];
                let applied = events.iter().filter(|event| model.apply(event)).count() as u64;
                let applied = (fail_at != Some(requests)).then_some(applied);
                machine.handle_copied(at(*now_ms), number, applied, ring);
            }
            AntiEntropyOutput::Align { .. } => panic!("this ring has no applied digests"),
            AntiEntropyOutput::Ended { peer, complete, pushed, pulled, .. } => {
                assert_eq!(peer, PEER);
                return Ended { complete, pushed, pulled, requests: requests - 1 };
            }
        }
    }
}

fn started() -> AntiEntropy {
    let mut machine = AntiEntropy::new(Instant(0), CONFIG, OWN);
    machine.handle_peer_up(Instant(0), PEER);
    machine
}

fn put(key: u8, ms: u64) -> Event {
    event(&[key], ms, Action::Put, b"payload")
}

#[test]
fn a_session_that_is_requested_after_a_failed_one_does_not_wait_for_the_interval() {
    let (mut machine, mut now_ms) = (started(), 0);
    let mut models = [Model::new(10), Model::new(10)];
    assert!(!run(&mut machine, &mut models, &RING, &mut now_ms, Some(1)).complete);
    machine.request(at(now_ms).mono, PEER, Instant(0));
    assert_eq!(machine.poll_timeout(), Some(at(now_ms + CONFIG.first_ms).mono));
}

#[test]
fn each_side_gets_what_it_lacks_and_equal_partitions_cost_nothing() {
    let mut models = [Model::new(10), Model::new(10)];
    let both = put(0, 10);
    for model in &mut models {
        model.apply(&both);
    }
    models[0].apply(&put(1, 20));
    models[1].apply(&put(2, 30));
    models[1].apply(&put(3, 40)); // Partition 3 is not shared.
    let (mut machine, mut now_ms) = (started(), 0);
    let ended = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    // Two digests; for each of two partitions two of its keyspaces, two pages, a fetch and a copy.
    assert_eq!(ended, Ended { complete: true, pushed: 1, pulled: 1, requests: 14 });
    assert_eq!(models[0].events().count(), 3);
    assert_eq!(models[1].events().count(), 4);
    let again = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    assert_eq!(again, Ended { complete: true, pushed: 0, pulled: 0, requests: 2 });
    assert_eq!(
        now_ms,
        61_000 + CONFIG.pause_ms,
        "once an interval, then a pause after the digests"
    );
}

/// A large ring, in which the two nodes share only the given partitions.
struct Sparse(&'static [u32]);

impl Placement for Sparse {
    fn partitions(&self) -> u32 {
        1_024
    }

    fn shares_any(&self, mut partitions: Range<u32>, _: NodeId, _: NodeId) -> bool {
        partitions.any(|partition| self.0.contains(&partition))
    }

    fn sharing(&self, keyspace: KeyspaceId, partition: u32, own: NodeId, peer: NodeId) -> Sharing {
        RING.sharing(keyspace, partition, own, peer)
    }
}

#[test]
fn nodes_ask_only_about_the_ranges_of_partitions_that_they_share() {
    let mut models = [Model::new(10), Model::new(10)];
    models[0].apply(&put(1, 20));
    let (mut machine, mut now_ms) = (started(), 0);
    let mut session = |shared| run(&mut machine, &mut models, &Sparse(shared), &mut now_ms, None);
    assert_eq!(session(&[]), Ended { complete: true, pushed: 0, pulled: 0, requests: 0 });
    assert_eq!(session(&[500, 1_023]), Ended { complete: true, pushed: 0, pulled: 0, requests: 4 });
    assert_eq!(session(&[1, 1_023]).pushed, 1);
}

#[test]
fn the_lower_id_begins_unless_a_node_has_just_started() {
    let mut machine = AntiEntropy::new(Instant(0), CONFIG, NodeId(3));
    machine.handle_peer_up(Instant(0), PEER);
    assert_eq!(machine.poll_timeout(), Some(Instant(1_000_000)));
    machine.handle_peer_down(PEER);
    machine.handle_peer_up(Instant(2_000_000), PEER);
    assert_eq!(machine.poll_timeout(), None, "that is the peer's to begin");
    machine.handle_peer_up(Instant(2_000_000), NodeId(4));
    assert_eq!(machine.poll_timeout(), Some(Instant(3_000_000)));
}

#[test]
fn silence_and_refusal_end_a_session_and_the_next_goes_on() {
    let mut models = [Model::new(10), Model::new(10)];
    models[0].apply(&put(1, 20));
    models[1].apply(&put(1, 30));
    for fail_at in 2..=8 {
        let mut models = models.clone();
        let (mut machine, mut now_ms) = (started(), 0);
        let ended = run(&mut machine, &mut models, &RING, &mut now_ms, Some(fail_at));
        assert!(!ended.complete, "refused at {fail_at}");
        assert!(run(&mut machine, &mut models, &RING, &mut now_ms, None).complete);
        assert_eq!(models[0], models[1]);
    }
    let mut machine = started();
    machine.handle_timeout(at(1_000), &RING);
    assert_eq!(machine.poll_timeout(), Some(Instant(6_000_000)));
    machine.handle_timeout(at(6_000), &RING);
    let last = std::iter::from_fn(|| machine.poll_output()).last();
    assert!(matches!(last, Some(AntiEntropyOutput::Ended { complete: false, .. })), "{last:?}");
    machine.handle_timeout(at(61_000), &RING);
    machine.handle_peer_down(PEER);
    let last = std::iter::from_fn(|| machine.poll_output()).last();
    assert!(matches!(last, Some(AntiEntropyOutput::Ended { complete: false, .. })), "{last:?}");
    assert_eq!(machine.poll_timeout(), None);
}

#[test]
fn a_page_that_goes_back_ends_the_session() {
    let mut models = [Model::new(10), Model::new(10)];
    models[0].apply(&put(1, 20));
    let mut machine = started();
    machine.handle_timeout(at(1_000), &RING);
    loop {
        let Some(output) = machine.poll_output() else {
            // The pause after the digests.
            machine.handle_timeout(at(1_000 + CONFIG.pause_ms), &RING);
            continue;
        };
        match output {
            AntiEntropyOutput::Ask {
                number,
                to: PEER,
                query: ReadQuery::PartitionEvents { .. },
            } => {
                let events = vec![put(5, 9), put(1, 9)];
                let answer = ReplicaAnswer::Events { events, more: false, horizon: None };
                machine.handle_answer(at(1_000), number, answer, &RING);
            }
            AntiEntropyOutput::Ask { number, to, query } => {
                let answer = models[usize::from(to == PEER)].answer(&query);
                machine.handle_answer(at(1_000), number, answer, &RING);
            }
            AntiEntropyOutput::Ended { complete, .. } => break assert!(!complete),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn what_was_restamped_does_not_push_out_other_writes() {
    let ring = Ring {
        retention: HistoryRetention { versions_max: Some(2), age_ms_max: None },
        known: true,
    };
    let mut models = [Model::new(10), Model::new(10)];
    // Three events of one write, the newest of the key.
    for ms in [30, 40, 50] {
        let event = Event { request: put(1, 50).request, ..put(1, ms) };
        for model in &mut models {
            model.apply(&event);
        }
    }
    models[0].apply(&put(1, 10));
    models[0].apply(&put(1, 20));
    let (mut machine, mut now_ms) = (started(), 0);
    let ended = run(&mut machine, &mut models, &ring, &mut now_ms, None);
    assert_eq!((ended.complete, ended.pushed), (true, 1));
    assert!(models[1].events().any(|event| event.stamp == stamp(20)));
}

#[test]
fn young_events_and_unknown_keyspaces_are_left_for_later() {
    let mut models = [Model::new(10), Model::new(10)];
    models[0].apply(&put(1, 950));
    let (mut machine, mut now_ms) = (started(), 0);
    let ended = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    assert_eq!((ended.complete, ended.pushed), (true, 0), "it is 50 ms old");
    assert_eq!(ended.requests, 4, "two digests, two of keyspaces, no pages");
    let unknown = Ring { known: false, ..RING };
    let ended = run(&mut machine, &mut models, &unknown, &mut now_ms, None);
    assert_eq!((ended.pushed, ended.requests), (0, 4), "as before");
    assert_eq!(run(&mut machine, &mut models, &RING, &mut now_ms, None).pushed, 1);
}

#[test]
fn a_new_disk_copies_the_young_too_and_gives_nothing() {
    let mut models = [Model::new(10), Model::new(10)];
    models[0].apply(&put(1, 20));
    models[1].apply(&put(1, 950));
    models[1].apply(&put(2, 960));
    let (mut machine, mut now_ms) = (started(), 1_000);
    machine.copy_from(at(now_ms), PEER, &(0..PARTITIONS).collect(), &[], &RING);
    assert!(machine.is_copying());
    let ended = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    assert_eq!((ended.complete, ended.pushed, ended.pulled), (true, 0, 2));
    assert!(!machine.is_copying());
}

#[test]
fn only_the_wanted_partitions_are_copied() {
    let mut models = [Model::new(10), Model::new(10)];
    let events: Vec<Event> = (1..=8).map(|key| put(key, 20 + u64::from(key))).collect();
    for event in &events {
        models[1].apply(event);
    }
    let wanted = events[0].partition;
    let count = events.iter().filter(|event| event.partition == wanted).count();
    assert!(count < events.len());
    let (mut machine, mut now_ms) = (started(), 1_000);
    machine.copy_from(at(now_ms), PEER, &[wanted].into(), &[], &RING);
    let ended = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    assert_eq!((ended.complete, ended.pulled), (true, count as u64));
}

#[test]
fn a_restored_disk_deletes_what_others_have_forgotten() {
    let mut models = [Model::new(10), Model::new(10)];
    // Before the backup there was one delete; the others came later, and their tombstones are gone.
    models[0].apply(&put(1, 10));
    models[0].apply(&put(1, 20));
    models[0].apply(&event(&[2], 30, Action::Delete, b""));
    models[0].apply(&put(5, 60));
    let floor = |partition| TombstoneFloor { partition, settled: stamp(70), collected: stamp(50) };
    let floors: Vec<_> = (0..12).map(floor).collect();
    let (mut machine, mut now_ms) = (started(), 1_000);
    machine.copy_from(at(now_ms), PEER, &(0..PARTITIONS).collect(), &floors, &RING);
    let ended = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    assert_eq!((ended.complete, ended.pushed, ended.pulled), (true, 0, 1));
    let newest = models[0].versions(&[1]).remove(0);
    assert_eq!((newest.action, newest.stamp.time), (Action::Delete, stamp(20).time));
    assert!(newest.stamp < put(1, 21).stamp);
    assert_eq!(models[0].versions(&[2]).len(), 1, "deleted already");
    assert_eq!(models[0].versions(&[5]).len(), 1, "above the floor");
}

#[test]
fn keyspaces_that_are_not_shared_do_not_make_a_partition_be_walked() {
    let mut models = [Model::new(10), Model::new(10)];
    for model in &mut models {
        model.apply(&put(1, 20));
    }
    let foreign = Event { keyspace: KeyspaceId(KEYSPACE.0 + 1), ..put(1, 20) };
    models[0].apply(&foreign);
    let (mut machine, mut now_ms) = (started(), 0);
    let ended = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    assert_eq!((ended.complete, ended.pushed, ended.requests), (true, 0, 4), "no pages");
    let again = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    assert_eq!(again.requests, 2, "it is remembered");
    models[1].apply(&put(5, 30));
    let ended = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    assert_eq!((ended.pushed, ended.pulled, ended.requests), (0, 1, 8));
}

#[test]
fn what_merges_drop_is_not_copied_and_not_walked_for_ever() {
    let retention = HistoryRetention { versions_max: Some(2), age_ms_max: None };
    let ring = Ring { retention, ..RING };
    let mut models = [Model::new(10), Model::new(10)];
    for ms in [10, 20, 30, 40] {
        models[0].apply(&put(1, ms));
    }
    models[1].apply(&put(1, 40));
    let (mut machine, mut now_ms) = (started(), 0);
    let ended = run(&mut machine, &mut models, &ring, &mut now_ms, None);
    assert_eq!((ended.pushed, ended.pulled), (1, 0), "the second version, and no older one");
    let walked = run(&mut machine, &mut models, &ring, &mut now_ms, None);
    assert_eq!(
        (walked.pushed, walked.requests),
        (0, 6),
        "two digests, two of keyspaces, two pages"
    );
    let remembered = run(&mut machine, &mut models, &ring, &mut now_ms, None);
    assert_eq!((remembered.pushed, remembered.requests), (0, 2), "two digests");
    // A merge that drops events changes the digest: the partition is walked once more.
    models[1].remove(&put(1, 30));
    assert_eq!(run(&mut machine, &mut models, &ring, &mut now_ms, None).pushed, 1);
}

#[test]
fn what_the_other_side_has_let_go_is_not_sent_for_ever() {
    let mut models = [Model::new(10), Model::new(10)];
    models[0].apply(&event(&[1], 10, Action::Delete, b""));
    models[1].floor = stamp(20);
    let (mut machine, mut now_ms) = (started(), 0);
    let sent = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    assert_eq!(
        (sent.pushed, sent.requests),
        (0, 8),
        "two digests, two of keyspaces, two pages, a fetch and a copy in vain"
    );
    let remembered = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    assert_eq!((remembered.pushed, remembered.requests), (0, 2), "two digests");
}

#[test]
fn a_long_absence_is_made_up_in_batches() {
    let mut models = [Model::new(2000), Model::new(2000)];
    for ms in 0..3000 {
        models[1].apply(&put((ms % 200) as u8, 10 + ms));
    }
    let wanted = models[1].events().filter(|event| event.partition != 3).count() as u64;
    let (mut machine, mut now_ms) = (started(), 10_000);
    let ended = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    assert_eq!((ended.pushed, ended.pulled), (0, wanted));
    // A fetch and a copy for each batch, and the pages.
    assert!(ended.requests < 2 * wanted.div_ceil(TRANSFER_EVENTS_MAX as u64) + 30, "{ended:?}");
}

/// Two replicas that have this many versions of one key, from the millisecond 1 on.
fn with_history(versions: u64) -> [Model; 2] {
    let mut model = Model::new(2000);
    for ms in 1..=versions {
        model.apply(&put(1, ms));
    }
    [model.clone(), model]
}

#[test]
fn a_write_in_flight_does_not_make_a_large_partition_be_walked() {
    let mut models = with_history(DIGEST_STEP_EVENTS + 1);
    models[0].apply(&put(5, 99_990));
    let (mut machine, mut now_ms) = (started(), 100_000);
    let ended = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    assert_eq!(ended, Ended { complete: true, pushed: 0, pulled: 0, requests: 4 }, "no pages");
}

#[test]
fn a_walk_passes_over_large_keyspaces_that_need_none() {
    let mut models = with_history(10);
    // They are not shared, and lie before and after the one that is.
    for keyspace in [KeyspaceId(KEYSPACE.0 - 1), KeyspaceId(KEYSPACE.0 + 1)] {
        for ms in 1..=5000 {
            models[0].apply(&Event { keyspace, ..put(1, ms) });
        }
    }
    models[0].apply(&put(1, 30));
    models[1].apply(&put(5, 40));
    let (mut machine, mut now_ms) = (started(), 10_000);
    let ended = run(&mut machine, &mut models, &RING, &mut now_ms, None);
    // Four digests, three pages of each side, and twice a fetch and a copy.
    assert_eq!(ended, Ended { complete: true, pushed: 1, pulled: 1, requests: 14 });
}

#[test]
fn a_lasting_difference_is_walked_once_under_constant_writes_and_hides_no_other() {
    let retention = HistoryRetention { versions_max: Some(2), age_ms_max: None };
    let ring = Ring { retention, ..RING };
    let mut models = with_history(3000);
    models[1].remove(&put(1, 1));
    let (mut machine, mut now_ms) = (started(), 10_000);
    let mut after_a_write = |models: &mut [Model; 2], ring: &Ring| {
        let written = put(5, now_ms);
        for model in &mut *models {
            model.apply(&written);
        }
        let ended = run(&mut machine, models, ring, &mut now_ms, None);
        assert!(ended.complete);
        (ended.pushed, 4 < ended.requests)
    };
    assert_eq!(after_a_write(&mut models, &ring), (0, true));
    for _ in 0..3 {
        assert_eq!(after_a_write(&mut models, &ring), (0, false));
    }
    models[0].apply(&put(9, 50));
    assert_eq!(after_a_write(&mut models, &ring), (1, true), "a missed write");
    assert_eq!(after_a_write(&mut models, &ring), (0, true));
    assert_eq!(after_a_write(&mut models, &RING), (1, true), "all versions are kept now");
}

#[test]
fn the_digests_of_a_large_partition_are_requested_again_a_few_times() {
    for (declines, is_complete) in [(2, true), (3, false)] {
        let mut machine = started();
        let mut now_ms = 1_000;
        let mut left = declines;
        let complete = loop {
            match machine.poll_output() {
                None => {
                    now_ms += 1;
                    machine.handle_timeout(at(now_ms), &RING);
                }
                Some(AntiEntropyOutput::Ask { number, to, query }) => {
                    let answer = match query {
                        ReadQuery::Digests { .. } => {
                            ReplicaAnswer::Digests(vec![(1, 2 * DIGEST_STEP_EVENTS + 1, to.0)])
                        }
                        ReadQuery::KeyspaceDigests { .. } if to == PEER && left > 0 => {
                            left -= 1;
                            ReplicaAnswer::Declined(Declined::Overloaded)
                        }
                        ReadQuery::KeyspaceDigests { .. } => {
                            ReplicaAnswer::KeyspaceDigests(Vec::new())
                        }
                        other => panic!("{other:?}"),
                    };
                    machine.handle_answer(at(now_ms), number, answer, &RING);
                }
                Some(AntiEntropyOutput::Ended { complete, .. }) => break complete,
                Some(other) => panic!("{other:?}"),
            }
        };
        assert_eq!((complete, left), (is_complete, 0));
    }
}

/// Runs a session on one large partition, of which the peer lacks `lacking(ms)` events that long after the
/// session's start. Returns the time of the first request for a page, if there is one.
fn first_page_ms(lacking: impl Fn(u64) -> u64) -> Option<u64> {
    let (mut machine, mut now_ms) = (started(), CONFIG.first_ms);
    loop {
        let passed_ms = now_ms - CONFIG.first_ms;
        match machine.poll_output() {
            None => {
                now_ms = machine.poll_timeout().unwrap().0.div_ceil(1000).max(now_ms);
                machine.handle_timeout(at(now_ms), &RING);
            }
            Some(AntiEntropyOutput::Ask { number, to, query }) => {
                let events = RECHECK_EVENTS_MIN - if to == PEER { lacking(passed_ms) } else { 0 };
                let settled = starling_storage::Digest { events, hash: events };
                let answer = match query {
                    ReadQuery::Digests { .. } => ReplicaAnswer::Digests(vec![(1, events, events)]),
                    ReadQuery::KeyspaceDigests { .. } => {
                        let digest = KeyspaceDigest { keyspace: KEYSPACE, settled, newer: 0 };
                        ReplicaAnswer::KeyspaceDigests(vec![digest])
                    }
                    _ => return Some(passed_ms),
                };
                machine.handle_answer(at(now_ms), number, answer, &RING);
            }
            Some(AntiEntropyOutput::Ended { complete: true, .. }) => {
                assert!(machine.settled.is_empty(), "a crash may bring the difference back");
                return None;
            }
            Some(other) => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_large_partition_is_not_walked_while_a_replica_catches_up() {
    assert_eq!(first_page_ms(|ms| 10u64.saturating_sub(ms / 1000)), None);
}

#[test]
fn a_large_partition_is_walked_if_its_difference_stays_or_never_stops_changing() {
    assert_eq!(first_page_ms(|_| 1), Some(CONFIG.pause_ms + RECHECK_MS));
    let longest_ms = CONFIG.pause_ms + u64::from(RECHECKS_MAX) * RECHECK_MS;
    assert_eq!(first_page_ms(|ms| 1 + ms / 1000), Some(longest_ms));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// One session makes the two replicas equal and copies nothing twice, whatever they hold and
    /// however short pages are.
    #[test]
    fn a_session_makes_two_replicas_equal(
        placed in prop::collection::vec((0..12u8, 1..60u64, 1..4u8), 0..120),
        page_max in 1..9usize,
    ) {
        let mut models = [Model::new(page_max), Model::new(page_max)];
        for (key, ms, mask) in placed {
            let event = put(key, ms);
            for (index, model) in models.iter_mut().enumerate() {
                if mask >> index & 1 == 1 && event.partition != 3 {
                    model.apply(&event);
                }
            }
        }
        let before = models.clone();
        let (mut machine, mut now_ms) = (started(), 0);
        let ended = run(&mut machine, &mut models, &RING, &mut now_ms, None);
        prop_assert!(ended.complete);
        prop_assert_eq!(&models[0], &models[1]);
        let grew = |index: usize| {
            (models[index].events().count() - before[index].events().count()) as u64
        };
        prop_assert_eq!((ended.pushed, ended.pulled), (grew(1), grew(0)));
    }
}
