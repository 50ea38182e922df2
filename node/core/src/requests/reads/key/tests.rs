//! Reads over model replicas, with answers, failures and timeouts in any order, and the cases that
//! deserve a name.

use proptest::prelude::*;
use starling_storage::{Action, RequestId};
use starling_wire::ErrorCode;

use super::*;
use crate::base::pending::RequestNumber;
use crate::base::quorum::Homes;
use crate::clock::instant::Instant;
use crate::local::replica::Declined;
use crate::local::replica::testing::{KEYSPACE, Model, event, stamp};
use crate::requests::reads::gather::{Candidates, ReadOutput};

const KEY: &[u8] = b"key";
const DEADLINE: Instant = Instant(1_000_000);
const TAKEN: &[WriteOutcome] = &[WriteOutcome::Applied];

/// A read of the key with `candidates` reachable replicas, of which `needed` must answer.
fn begin(query: KeyQuery, candidates: u64, needed: usize) -> Read {
    let nodes: Vec<NodeId> = (1..=candidates).map(NodeId).collect();
    let quorum = Quorum::new(Homes::new(nodes.iter().copied()), needed);
    let plan = ReadPlan::new(KEYSPACE, Bytes::from_static(KEY), query, quorum);
    Read::new(Instant(0), plan, Candidates { nodes, deadline: DEADLINE, hedge_ms: 20 })
}

fn newest() -> KeyQuery {
    KeyQuery::Newest { at: Stamp::MAX }
}

fn versions(descending: bool, limit: u32) -> KeyQuery {
    KeyQuery::Versions { from: Stamp::ZERO, to: Stamp::MAX, descending, limit }
}

fn put(ms: u64) -> Event {
    event(KEY, ms, Action::Put, format!("value {ms}").as_bytes())
}

/// An output as tests compare it.
fn show(output: &ReadOutput) -> String {
    match output {
        ReadOutput::Ask { number, to, query: ReadQuery::Get { payload_size_max, .. } } => {
            format!("ask {} of {to}, payload to {payload_size_max}", number.0)
        }
        ReadOutput::Ask { number, to, .. } => format!("ask {} of {to}", number.0),
        ReadOutput::Repair { number, to, events } => {
            let stamps: Vec<_> = events.iter().map(|event| event.stamp.to_string()).collect();
            format!("repair {} of {to}: {}", number.0, stamps.join(" "))
        }
        ReadOutput::Answer(Ok(ReadValue::Newest(event))) => {
            let text = event.as_ref().map(|event| {
                format!("{} {}", event.stamp, String::from_utf8_lossy(&event.payload))
            });
            format!("answer {}", text.unwrap_or_else(|| "nothing".to_owned()))
        }
        ReadOutput::Answer(Ok(ReadValue::Versions { events, more })) => {
            let stamps: Vec<_> = events.iter().map(|event| event.stamp.to_string()).collect();
            format!("answer {}{}", stamps.join(" "), if *more { " ..." } else { "" })
        }
        ReadOutput::Answer(Ok(ReadValue::NotKept { oldest })) => {
            format!("not kept before {oldest}")
        }
        ReadOutput::Answer(other) => format!("answer {other:?}"),
    }
}

fn drain(read: &mut Read) -> Vec<String> {
    std::iter::from_fn(|| read.poll_output()).map(|output| show(&output)).collect()
}

fn found(event: Event) -> ReplicaAnswer {
    ReplicaAnswer::Event { event: Some(event), cut: false, horizon: None }
}

const NOTHING: ReplicaAnswer = ReplicaAnswer::Event { event: None, cut: false, horizon: None };

#[test]
fn what_differs_is_repaired_before_the_answer() {
    let mut read = begin(newest(), 3, 2);
    assert_eq!(
        drain(&mut read),
        ["ask 0 of 1, payload to 4294967295", "ask 1 of 2, payload to 512",]
    );
    read.handle_answer(RequestNumber(0), found(put(5)));
    assert_eq!(drain(&mut read), [""; 0]);
    read.handle_answer(RequestNumber(1), found(put(9)));
    assert_eq!(drain(&mut read), ["repair 2 of 1: 9.0@1"]);
    read.handle_repaired(RequestNumber(2), TAKEN);
    assert_eq!(drain(&mut read), ["answer 9.0@1 value 9"]);
    assert_eq!(read.poll_timeout(), None);
}

#[test]
fn a_payload_that_was_left_out_is_fetched() {
    let mut read = begin(newest(), 3, 2);
    drain(&mut read);
    read.handle_answer(RequestNumber(0), NOTHING);
    let cut = Event { payload: Bytes::new(), ..put(9) };
    read.handle_answer(
        RequestNumber(1),
        ReplicaAnswer::Event { event: Some(cut), cut: true, horizon: None },
    );
    assert_eq!(drain(&mut read), ["ask 2 of 2, payload to 4294967295"]);
    read.handle_answer(RequestNumber(2), found(put(9)));
    assert_eq!(drain(&mut read), ["repair 3 of 1: 9.0@1"]);
    read.handle_repaired(RequestNumber(3), TAKEN);
    assert_eq!(drain(&mut read), ["answer 9.0@1 value 9"]);
}

#[test]
fn a_get_of_a_short_value_never_asks_for_a_long_one() {
    let nodes: Vec<NodeId> = (1..=3).map(NodeId).collect();
    let quorum = Quorum::new(Homes::new(nodes.iter().copied()), 2);
    let plan = ReadPlan::new(KEYSPACE, Bytes::from_static(KEY), newest(), quorum);
    let candidates = Candidates { nodes, deadline: DEADLINE, hedge_ms: 20 };
    let mut read = Read::new(Instant(0), plan.of_payloads(Payloads::Short), candidates);
    assert_eq!(drain(&mut read), ["ask 0 of 1, payload to 32768", "ask 1 of 2, payload to 512"]);
    for number in [0, 1] {
        let event = Some(Event { payload: Bytes::new(), ..put(9) });
        read.handle_answer(
            RequestNumber(number),
            ReplicaAnswer::Event { event, cut: true, horizon: None },
        );
    }
    assert_eq!(drain(&mut read), ["answer Err(NotShort)"]);
}

#[test]
fn a_slow_replica_is_joined_by_another() {
    let mut read = begin(newest(), 3, 2);
    drain(&mut read);
    read.handle_answer(RequestNumber(0), found(put(5)));
    assert_eq!(read.poll_timeout(), Some(Instant(20_000)));
    read.handle_timeout(Instant(19_999));
    assert_eq!(drain(&mut read), [""; 0]);
    read.handle_timeout(Instant(20_000));
    assert_eq!(drain(&mut read), ["ask 2 of 3, payload to 512"]);
    read.handle_answer(RequestNumber(2), found(put(5)));
    assert_eq!(drain(&mut read), ["answer 5.0@1 value 5"]);
    read.handle_answer(RequestNumber(1), found(put(9)));
    assert_eq!(drain(&mut read), [""; 0], "nothing after the answer");
}

#[test]
fn a_replica_that_does_not_take_a_repair_is_replaced() {
    let mut read = begin(newest(), 3, 2);
    drain(&mut read);
    read.handle_answer(RequestNumber(0), found(put(9)));
    read.handle_answer(RequestNumber(1), NOTHING);
    assert_eq!(drain(&mut read), ["repair 2 of 2: 9.0@1"]);
    read.handle_unreachable(NodeId(2));
    assert_eq!(drain(&mut read), ["ask 3 of 3, payload to 512"]);
    read.handle_answer(RequestNumber(3), found(put(12)));
    assert_eq!(drain(&mut read), ["repair 4 of 1: 12.0@1"]);
    read.handle_repaired(RequestNumber(4), TAKEN);
    assert_eq!(drain(&mut read), ["answer 12.0@1 value 12"]);
}

#[test]
fn a_long_payload_comes_from_one_replica_at_a_time() {
    let mut read = begin(newest(), 4, 2);
    drain(&mut read);
    read.handle_timeout(Instant(20_000));
    assert_eq!(drain(&mut read), ["ask 2 of 3, payload to 512"], "the first is still to send it");
    read.handle_answer(RequestNumber(0), ReplicaAnswer::Declined(Declined::Overloaded));
    assert_eq!(drain(&mut read), ["ask 3 of 4, payload to 4294967295"]);
}

#[test]
fn too_few_and_too_late_are_errors_that_say_why() {
    let mut read = begin(newest(), 2, 2);
    drain(&mut read);
    read.handle_answer(RequestNumber(0), ReplicaAnswer::Declined(Declined::Damaged));
    let Some(ReadOutput::Answer(Err(failure))) = read.poll_output() else { panic!("no answer") };
    assert_eq!(failure.code(), ErrorCode::Damaged);

    let mut read = begin(newest(), 2, 2);
    drain(&mut read);
    read.handle_answer(RequestNumber(0), NOTHING);
    read.handle_timeout(DEADLINE);
    let Some(ReadOutput::Answer(Err(failure))) = read.poll_output() else { panic!("no answer") };
    assert_eq!(failure, ReadFailure::Timeout { answered: 1, needed: 2 });
    assert_eq!(failure.code(), ErrorCode::ReadTimeout);
}

#[test]
fn answers_to_another_query_are_no_answers() {
    let other = event(b"other", 5, Action::Put, b"");
    let later = put(50);
    for answer in [found(other), found(later), ReplicaAnswer::Digests(Vec::new())] {
        let mut read = begin(KeyQuery::Newest { at: stamp(40) }, 1, 1);
        drain(&mut read);
        read.handle_answer(RequestNumber(0), answer);
        let Some(ReadOutput::Answer(Err(failure))) = read.poll_output() else { panic!() };
        assert!(matches!(failure, ReadFailure::TooFew { reason: Trouble::Malformed, .. }));
    }
}

#[test]
fn a_history_ends_where_the_least_of_the_answers_ends() {
    let mut read = begin(versions(false, 10), 2, 2);
    assert_eq!(drain(&mut read), ["ask 0 of 1", "ask 1 of 2"]);
    let first = vec![put(1), put(2), put(3)];
    read.handle_answer(
        RequestNumber(0),
        ReplicaAnswer::Events { events: first, more: true, horizon: None },
    );
    let second = vec![put(2), put(4), put(5)];
    read.handle_answer(
        RequestNumber(1),
        ReplicaAnswer::Events { events: second, more: false, horizon: None },
    );
    assert_eq!(drain(&mut read), ["repair 2 of 2: 1.0@1 3.0@1"]);
    read.handle_repaired(RequestNumber(2), TAKEN);
    assert_eq!(drain(&mut read), ["answer 1.0@1 2.0@1 3.0@1 ..."]);
}

#[test]
fn a_write_that_was_restamped_is_shown_once() {
    let again = Event { request: RequestId { client: 1, sequence: 2 }, ..put(6) };
    let mut read = begin(versions(true, 10), 1, 1);
    drain(&mut read);
    let events = vec![again, put(4), put(2)];
    read.handle_answer(
        RequestNumber(0),
        ReplicaAnswer::Events { events, more: false, horizon: None },
    );
    assert_eq!(drain(&mut read), ["answer 6.0@1 4.0@1"]);
}

/// The answer of a replica that has dropped versions up to `gone`; its oldest one is `oldest`.
fn let_go(event: Option<Event>, (gone, oldest): (u64, u64)) -> ReplicaAnswer {
    let horizon = Some(Horizon { gone: stamp(gone), oldest: stamp(oldest) });
    ReplicaAnswer::Event { event, cut: false, horizon }
}

#[test]
fn a_read_as_of_a_time_that_retention_has_passed_says_so() {
    // What the second replica has at that time, and the expected answer.
    for (other, expected) in [
        (None, "not kept before 9.0@1"),
        (Some(put(3)), "not kept before 9.0@1"),
        (Some(put(5)), "answer 5.0@1 value 5"),
    ] {
        let mut read = begin(KeyQuery::Newest { at: stamp(7) }, 2, 2);
        drain(&mut read);
        read.handle_answer(RequestNumber(0), let_go(None, (5, 9)));
        read.handle_answer(RequestNumber(1), other.map_or(NOTHING, found));
        assert_eq!(drain(&mut read), [expected], "and what one has let go is not written back");
    }
}

#[test]
fn a_version_after_those_that_went_is_repaired() {
    let mut read = begin(KeyQuery::Newest { at: stamp(7) }, 2, 2);
    drain(&mut read);
    read.handle_answer(RequestNumber(0), let_go(None, (5, 9)));
    read.handle_answer(RequestNumber(1), found(put(6)));
    assert_eq!(drain(&mut read), ["repair 2 of 1: 6.0@1"]);
}

#[test]
fn an_event_that_a_replica_knows_to_be_replaced_is_not_shown() {
    let mut read = begin(versions(false, 10), 2, 2);
    drain(&mut read);
    read.handle_answer(RequestNumber(0), page(vec![put(1), put(5)], false, None));
    read.handle_answer(RequestNumber(1), page(vec![put(1)], false, None));
    assert_eq!(drain(&mut read), ["repair 2 of 2: 5.0@1"]);
    read.handle_repaired(RequestNumber(2), &[WriteOutcome::Replaced]);
    assert_eq!(drain(&mut read), ["ask 3 of 2"], "for the later one");
    read.handle_answer(RequestNumber(3), page(vec![put(1)], false, None));
    assert_eq!(drain(&mut read), ["answer 1.0@1"], "it is past the range");

    let mut read = begin(KeyQuery::Newest { at: stamp(7) }, 2, 2);
    drain(&mut read);
    read.handle_answer(RequestNumber(0), found(put(5)));
    read.handle_answer(RequestNumber(1), found(put(1)));
    assert_eq!(drain(&mut read), ["repair 2 of 2: 5.0@1"]);
    read.handle_repaired(RequestNumber(2), &[WriteOutcome::Replaced]);
    assert_eq!(drain(&mut read), ["ask 3 of 2, payload to 4294967295"], "for the later one");
    read.handle_answer(RequestNumber(3), found(put(1)));
    assert_eq!(drain(&mut read), ["ask 4 of 1, payload to 4294967295"], "for what was before");
    read.handle_answer(RequestNumber(4), found(put(1)));
    assert_eq!(drain(&mut read), ["answer 1.0@1 value 1"]);
}

/// Replicas may have different events of one write while it is repeated: it counts all the same.
#[test]
fn a_write_whose_events_replace_each_other_is_shown() {
    let mut read = begin(newest(), 2, 2);
    drain(&mut read);
    read.handle_answer(RequestNumber(0), found(put(5)));
    read.handle_answer(RequestNumber(1), found(put(4)));
    assert_eq!(drain(&mut read), ["repair 2 of 2: 5.0@1"]);
    read.handle_repaired(RequestNumber(2), &[WriteOutcome::Replaced]);
    assert_eq!(drain(&mut read), ["ask 3 of 2, payload to 4294967295"]);
    read.handle_answer(RequestNumber(3), found(put(6)));
    assert_eq!(drain(&mut read), ["repair 4 of 1: 6.0@1"]);
    read.handle_repaired(RequestNumber(4), &[WriteOutcome::Applied]);
    assert_eq!(drain(&mut read), ["answer 6.0@1 value 6"]);

    let mut read = begin(versions(false, 10), 2, 2);
    drain(&mut read);
    read.handle_answer(RequestNumber(0), page(vec![put(5)], false, None));
    read.handle_answer(RequestNumber(1), page(vec![], false, None));
    assert_eq!(drain(&mut read), ["repair 2 of 2: 5.0@1"]);
    read.handle_repaired(RequestNumber(2), &[WriteOutcome::Replaced]);
    assert_eq!(drain(&mut read), ["ask 3 of 2"]);
    read.handle_answer(RequestNumber(3), page(vec![put(6)], false, None));
    assert_eq!(drain(&mut read), ["repair 4 of 1: 6.0@1"]);
    read.handle_repaired(RequestNumber(4), &[WriteOutcome::Applied]);
    assert_eq!(drain(&mut read), ["answer 6.0@1"]);
}

fn page(events: Vec<Event>, more: bool, horizon: Option<(u64, u64)>) -> ReplicaAnswer {
    let horizon =
        horizon.map(|(gone, oldest)| Horizon { gone: stamp(gone), oldest: stamp(oldest) });
    ReplicaAnswer::Events { events, more, horizon }
}

#[test]
fn a_history_begins_with_what_every_replica_keeps() {
    let mut read = begin(versions(false, 10), 2, 2);
    drain(&mut read);
    read.handle_answer(RequestNumber(0), page(vec![put(9)], false, Some((5, 9))));
    read.handle_answer(RequestNumber(1), page(vec![put(1), put(2)], true, None));
    assert_eq!(drain(&mut read), ["ask 2 of 2"], "from there on");
    read.handle_answer(RequestNumber(2), page(vec![put(9)], false, None));
    assert_eq!(drain(&mut read), ["answer 9.0@1"]);

    let mut read = begin(versions(true, 10), 2, 2);
    drain(&mut read);
    read.handle_answer(RequestNumber(0), page(vec![put(9)], false, Some((5, 9))));
    read.handle_answer(RequestNumber(1), page(vec![put(9), put(5), put(2)], true, None));
    assert_eq!(drain(&mut read), ["answer 9.0@1"]);
}

#[test]
fn a_history_from_a_time_that_retention_has_passed_says_so() {
    for (from, to) in [(stamp(4), Stamp::MAX), (Stamp::ZERO, stamp(7))] {
        let query = KeyQuery::Versions { from, to, descending: false, limit: 10 };
        let mut read = begin(query, 1, 1);
        drain(&mut read);
        let events = if to == Stamp::MAX { vec![put(9)] } else { Vec::new() };
        read.handle_answer(RequestNumber(0), page(events, false, Some((5, 9))));
        assert_eq!(drain(&mut read), ["not kept before 9.0@1"]);
    }
}

/// The next step of a random run: the number selects one of the outstanding requests.
#[derive(Clone, Copy, Debug)]
enum Step {
    Deliver(usize),
    Decline(usize),
    Unreachable(u64),
    Hedge,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..8usize).prop_map(Step::Deliver),
        1 => (0..8usize).prop_map(Step::Decline),
        1 => (1..=5u64).prop_map(Step::Unreachable),
        1 => Just(Step::Hedge),
    ]
}

/// Runs a read over the replicas to its end; returns its only answer.
fn run(models: &mut [Model], read: Read, steps: &[Step]) -> Result<ReadValue, ReadFailure> {
    let mut read = read;
    let mut open: Vec<ReadOutput> = Vec::new();
    let (mut answer, mut now) = (None, Instant(0));
    let mut steps = steps.iter();
    loop {
        while let Some(output) = read.poll_output() {
            assert!(answer.is_none(), "nothing after the answer");
            match output {
                ReadOutput::Answer(result) => answer = Some(result),
                other => open.push(other),
            }
        }
        if let Some(answer) = answer {
            assert_eq!(read.poll_timeout(), None);
            return answer;
        }
        let index = |at: usize, open: &Vec<ReadOutput>| at % open.len().max(1);
        match steps.next() {
            Some(Step::Deliver(at) | Step::Decline(at)) if open.is_empty() => {
                let _ = at;
                now = DEADLINE;
                read.handle_timeout(now);
            }
            Some(&Step::Deliver(at)) => match open.remove(index(at, &open)) {
                ReadOutput::Ask { number, to, query } => {
                    let model = &models[usize::try_from(to.0).unwrap() - 1];
                    read.handle_answer(number, model.answer(&query));
                }
                ReadOutput::Repair { number, to, events } => {
                    let model = &mut models[usize::try_from(to.0).unwrap() - 1];
                    for event in &events {
                        model.apply(event);
                    }
                    read.handle_repaired(number, TAKEN);
                }
                ReadOutput::Answer(_) => unreachable!("taken above"),
            },
            Some(&Step::Decline(at)) => match open.remove(index(at, &open)) {
                ReadOutput::Ask { number, .. } => {
                    read.handle_answer(number, ReplicaAnswer::Declined(Declined::Overloaded));
                }
                ReadOutput::Repair { number, .. } => {
                    read.handle_repaired(number, &[WriteOutcome::Full]);
                }
                ReadOutput::Answer(_) => unreachable!("taken above"),
            },
            Some(&Step::Unreachable(node)) => {
                open.retain(|output| match output {
                    ReadOutput::Ask { to, .. } | ReadOutput::Repair { to, .. } => to.0 != node,
                    ReadOutput::Answer(_) => true,
                });
                read.handle_unreachable(NodeId(node));
            }
            Some(Step::Hedge) => {
                now = now.plus_ms(20);
                read.handle_timeout(now);
            }
            None => read.handle_timeout(DEADLINE),
        }
    }
}

/// Five replicas, each with some of the events of the key.
fn any_models(page_max: usize) -> impl Strategy<Value = Vec<Model>> {
    let long = |ms: u64| if ms.is_multiple_of(3) { vec![b'x'; 600] } else { vec![b'y'; 3] };
    prop::collection::vec(prop::collection::btree_set(1..30u64, 0..10), 5).prop_map(
        move |replicas| {
            let model = |stamps: BTreeSet<u64>| {
                let mut model = Model::new(page_max);
                for ms in stamps {
                    model.apply(&event(KEY, ms, Action::Put, &long(ms)));
                }
                model
            };
            replicas.into_iter().map(model).collect()
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// A returned value is as new as any at the replicas that count, and `needed` replicas have it
    /// afterwards.
    #[test]
    fn a_read_answers_once_and_what_it_answers_stays(
        mut models in any_models(100),
        needed in 1..=5usize,
        steps in prop::collection::vec(any_step(), 0..60),
    ) {
        let before = models.clone();
        let answer = run(&mut models, begin(newest(), 5, needed), &steps);
        let newest_of = |model: &Model| model.versions(KEY).first().map(|event| event.stamp);
        if let Ok(ReadValue::Newest(event)) = answer {
            let stamp = event.as_ref().map(|event| event.stamp);
            let at_least = models.iter().filter(|model| newest_of(model) >= stamp).count();
            prop_assert!(at_least >= needed);
            // R + W > N: what 5 - needed + 1 replicas had before is not missed.
            let mut had: Vec<_> = before.iter().map(newest_of).collect();
            had.sort_unstable();
            prop_assert!(stamp >= had[needed - 1], "{stamp:?} of {had:?}");
            if let Some(event) = event {
                let whole = before.iter().flat_map(Model::events).find(|e| e.stamp == event.stamp);
                prop_assert_eq!(Some(&event), whole);
            }
        }
    }

    /// Whatever some replicas have dropped, a read as of a time shows what was current then, or
    /// says that it is not kept.
    #[test]
    fn a_read_as_of_a_time_is_right_or_not_kept(
        holders in prop::collection::vec(prop::sample::subsequence(vec![0, 1, 2, 3, 4], 3..=5), 1..8),
        gone in prop::collection::vec(0..8u64, 5),
        at in 1..10u64,
        steps in prop::collection::vec(any_step(), 0..60),
    ) {
        let mut models = vec![Model::new(100); 5];
        for (ms, holders) in (1..).zip(&holders) {
            for &at in holders {
                models[at].apply(&put(ms));
            }
        }
        for (model, gone) in models.iter_mut().zip(gone) {
            let newest = model.versions(KEY).first().map(|event| event.stamp);
            if gone > 0 && newest.is_some_and(|newest| stamp(gone) < newest) {
                model.let_go(stamp(gone));
            }
        }
        let query = KeyQuery::Newest { at: stamp(at) };
        match run(&mut models, begin(query, 5, 3), &steps) {
            Ok(ReadValue::Newest(event)) => {
                let current = stamp(at.min(holders.len() as u64));
                prop_assert_eq!(event.map(|event| event.stamp), Some(current));
            }
            Ok(ReadValue::NotKept { oldest }) => prop_assert!(stamp(1) < oldest),
            Ok(other) => prop_assert!(false, "{other:?}"),
            Err(_) => {}
        }
    }

    /// The pages of a history show, in order, each event that 5 - needed + 1 replicas had.
    #[test]
    fn pages_of_a_history_make_the_union(
        mut models in any_models(3),
        needed in 1..=5usize,
        descending in any::<bool>(),
        seeds in prop::collection::vec(0..8usize, 4..40),
    ) {
        let before = models.clone();
        let (mut from, mut to, mut shown) = (Stamp::ZERO, Stamp::MAX, Vec::new());
        loop {
            let query = KeyQuery::Versions { from, to, descending, limit: 4 };
            let steps: Vec<_> = seeds.iter().cycle().take(200).map(|&at| Step::Deliver(at)).collect();
            let answer = run(&mut models, begin(query, 5, needed), &steps);
            let Ok(ReadValue::Versions { events, more }) = answer else {
                panic!("all replicas answered: {answer:?}");
            };
            shown.extend(events.iter().map(|event| event.stamp));
            if !more {
                break;
            }
            let last = *shown.last().expect("a page with more has something");
            if descending {
                to = stamp(last.time.physical_ms() - 1);
            } else {
                from = stamp(last.time.physical_ms() + 1);
            }
        }
        let ordered = shown.windows(2).all(|pair| pair[0] != pair[1] && (pair[0] > pair[1]) == descending);
        prop_assert!(ordered);
        for ms in 1..30 {
            let had = before.iter().filter(|model| model.events().any(|e| e.stamp == stamp(ms)));
            if had.count() > 5 - needed {
                prop_assert!(shown.contains(&stamp(ms)), "{ms} is missing in {shown:?}");
            }
        }
        for stamp in shown {
            let have = models.iter().filter(|model| model.events().any(|e| e.stamp == stamp));
            prop_assert!(have.count() >= needed, "{stamp} was shown");
        }
    }
}
