//! Attempts of several nodes on simple replicas, with messages lost, repeated and overtaken.

use std::collections::BTreeSet;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::HybridTime;
use starling_storage::{Action, Expected, KeyspaceId, LogPosition, Marks, OrderedWrite, RequestId};

use super::*;
use crate::base::quorum::Homes;

const LOG: LogId = LogId { keyspace: KeyspaceId(7), partition: 3 };
const WRITES: u64 = 12;

fn stamp(ms: u64) -> Stamp {
    Stamp::new(HybridTime::new(ms, 0), NodeId(ms % 3))
}

fn event(stamp: Stamp) -> Event {
    Event {
        partition: LOG.partition,
        keyspace: LOG.keyspace,
        key: Bytes::from_static(b"key"),
        stamp,
        request: RequestId::default(),
        action: Action::Put,
        repeated: false,
        attributes: Bytes::new(),
        payload: Bytes::new(),
    }
}

/// What storage does for a log, as simply as possible.
#[derive(Clone, Default)]
struct Replica {
    closed: Stamp,
    pending: BTreeSet<Stamp>,
    log: Vec<Cut>,
    decided_in: Ballot,
    promised: Ballot,
    accepted: Option<(Ballot, Cut)>,
    /// Its next offset, while it has only a part of what another replica has more.
    copied_to: Option<u64>,
}

impl Replica {
    fn position(&self) -> LogPosition {
        let up_to = self.log.last().map_or(Stamp::ZERO, |cut| cut.up_to);
        let next = self.log.iter().map(|cut| cut.events.len() as u64).sum();
        let next = self.copied_to.unwrap_or(next);
        LogPosition { cuts: self.log.len() as u64, ballot: self.decided_in, next, up_to }
    }

    fn report(&self) -> LogReport {
        LogReport {
            is_lacking: false,
            log: LOG,
            position: self.position(),
            votes_from: 0,
            promised: self.promised,
            accepted: self.accepted.clone(),
            pending: self.pending.range(..=self.closed).copied().collect(),
            up_to: self.closed,
        }
    }

    fn copy(&mut self, event: Stamp) {
        if !self.log.iter().any(|cut| cut.events.iter().any(|it| it.0 == event)) {
            self.pending.insert(event);
        }
    }

    fn decide(&mut self, number: u64, ballot: Ballot) {
        let is_next = number == self.log.len() as u64 + 1 && self.copied_to.is_none();
        if let Some((_, cut)) = self.accepted.take_if(|it| is_next && it.0 == ballot) {
            cut.events.iter().for_each(|(stamp, _)| _ = self.pending.remove(stamp));
            self.log.push(cut);
            self.decided_in = ballot;
        }
    }

    fn vote(&mut self, ballot: Ballot, number: u64, cut: Cut) -> LogAnswer {
        if ballot < self.promised {
            return LogAnswer::Newer(self.promised);
        }
        if number != self.log.len() as u64 + 1 || self.copied_to.is_some() {
            return LogAnswer::At(self.position());
        }
        let lacks = cut.events.iter().map(|it| it.0).filter(|it| !self.pending.contains(it));
        let lacks: Vec<Stamp> = lacks.collect();
        if !lacks.is_empty() {
            return LogAnswer::Lacks(lacks);
        }
        (self.promised, self.accepted) = (ballot, Some((ballot, cut)));
        LogAnswer::Accepted
    }

    fn serve(&mut self, request: &LogRequest) -> LogAnswer {
        match request.clone() {
            LogRequest::Prepare { ballot, decided, .. } => {
                if ballot < self.promised {
                    return LogAnswer::Newer(self.promised);
                }
                self.decide(decided.0, decided.1);
                self.promised = ballot;
                LogAnswer::Report(Box::new(self.report()))
            }
            LogRequest::Propose { ballot, number, up_to, events, .. } => {
                let late = self.position().up_to;
                let mark = |it: Stamp| if it <= late { Marks::LATE } else { Marks::NONE };
                let events = events.into_iter().map(|it| (it, mark(it))).collect();
                let cut = Cut { up_to, events, conditional: Vec::new() };
                match self.vote(ballot, number, cut.clone()) {
                    LogAnswer::Accepted => LogAnswer::Proposed { cut, outcomes: Vec::new() },
                    refused => refused,
                }
            }
            LogRequest::Accept { ballot, number, cut, .. } => self.vote(ballot, number, cut),
            LogRequest::Decide { number, ballot, .. } => {
                self.decide(number, ballot);
                LogAnswer::At(self.position())
            }
            LogRequest::Events { stamps, .. } => {
                let here = stamps.into_iter().filter(|stamp| self.pending.contains(stamp));
                LogAnswer::Events(here.map(event).collect())
            }
            other => panic!("attempts do not ask for {other:?}"),
        }
    }
}

/// A message in transit, which may be lost, repeated and overtaken.
#[derive(Clone)]
enum Message {
    Write { event: u64, to: usize },
    Copy { event: u64, to: usize },
    Ask { by: usize, request: ReplicaRequest },
    Answer { by: usize, from: usize, request: LogRequest, answer: LogAnswer },
}

struct World {
    random: ChaCha8Rng,
    now: Instant,
    replicas: Vec<Replica>,
    attempts: Vec<Option<Attempt>>,
    transit: Vec<Message>,
    /// By event: who has taken it directly.
    acks: Vec<BTreeSet<usize>>,
    written: u64,
    is_faulty: bool,
}

impl World {
    fn new(seed: u64, nodes: usize) -> Self {
        Self {
            random: ChaCha8Rng::seed_from_u64(seed),
            now: Instant(0),
            replicas: vec![Replica::default(); nodes],
            attempts: (0..nodes).map(|_| None).collect(),
            transit: Vec::new(),
            acks: vec![BTreeSet::new(); usize::try_from(WRITES).unwrap() + 1],
            written: 0,
            is_faulty: true,
        }
    }

    fn quorum(&self) -> Quorum {
        Quorum::majority(Homes::new((0..self.replicas.len() as u64).map(NodeId)))
    }

    fn step(&mut self) {
        let nodes = self.replicas.len();
        let node = self.random.random_range(0..nodes);
        match self.random.random_range(0..20) {
            0 if self.written < WRITES => {
                self.written += 1;
                let event = self.written;
                self.transit.extend((0..nodes).map(|to| Message::Write { event, to }));
            }
            1 => {
                let closed = stamp(self.random.random_range(0..=self.written));
                let replica = &mut self.replicas[node];
                replica.closed = replica.closed.max(closed);
            }
            2 if self.attempts[node].is_none() => self.begin(node),
            // A restart loses what is not on disk.
            3 if self.is_faulty && self.random.random_bool(0.1) => self.attempts[node] = None,
            4 => {
                self.now = self.now.plus_ms(1);
                if let Some(attempt) = &mut self.attempts[node] {
                    attempt.handle_timeout(self.now);
                }
            }
            _ if !self.transit.is_empty() => {
                let at = self.random.random_range(0..self.transit.len());
                let is_lost = self.is_faulty && self.random.random_bool(0.1);
                let is_repeated = self.is_faulty && self.random.random_bool(0.1);
                let message = self.transit.swap_remove(at);
                if is_repeated {
                    self.transit.push(message.clone());
                }
                if !is_lost {
                    self.deliver(message);
                }
            }
            _ => {}
        }
        self.drain();
    }

    fn begin(&mut self, node: usize) {
        let own = NodeId(node as u64);
        let quorum = self.quorum();
        let report = self.replicas[node].report();
        let others = quorum.homes().iter().filter(|&it| it != own).collect();
        let (grace, deadline) = (self.now.plus_ms(3), self.now.plus_ms(20));
        let is_refused = report.promised.node != own || self.random.random_bool(0.3);
        let refused = if is_refused { report.promised } else { Ballot::default() };
        let writes = Vec::new();
        let is_awaited = self.random.random_bool(0.2);
        let plan = AttemptPlan {
            own,
            quorum,
            others,
            report,
            refused,
            grace,
            deadline,
            writes,
            up_to_max: Stamp::MAX,
            is_awaited,
            is_compared: true,
            stands_back: self.random.random_bool(0.2),
            undecided: None,
            has_deciding_votes: true,
        };
        self.attempts[node] = Some(Attempt::new(plan));
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Write { event, to } => {
                let replica = &mut self.replicas[to];
                if replica.closed < stamp(event) {
                    replica.copy(stamp(event));
                    self.acks[usize::try_from(event).unwrap()].insert(to);
                } else {
                    self.transit.push(Message::Copy { event, to });
                }
            }
            Message::Copy { event, to } => self.replicas[to].copy(stamp(event)),
            Message::Ask { by, request: ReplicaRequest { to, copies, body: request, .. } } => {
                let from = usize::try_from(to.0).unwrap();
                for copy in &copies {
                    self.replicas[from].copy(copy.stamp);
                }
                let answer = self.replicas[from].serve(&request);
                self.transit.push(Message::Answer { by, from, request, answer });
            }
            Message::Answer { by, from, request, answer } => {
                if let Some(attempt) = &mut self.attempts[by] {
                    let from = NodeId(from as u64);
                    attempt.handle_answer(self.now, from, &request, Some(answer));
                }
            }
        }
    }

    fn drain(&mut self) {
        for by in 0..self.attempts.len() {
            let Some(attempt) = &mut self.attempts[by] else { continue };
            while let Some(request) = attempt.poll_output() {
                self.transit.push(Message::Ask { by, request });
            }
            match attempt.end() {
                None => continue,
                Some(End::Behind(other)) => self.follow(by, usize::try_from(other.0).unwrap()),
                Some(_) => {}
            }
            self.attempts[by] = None;
        }
    }

    /// A replica takes over what another has more of the log.
    fn follow(&mut self, behind: usize, ahead: usize) {
        let Replica { log, decided_in, .. } = self.replicas[ahead].clone();
        let replica = &mut self.replicas[behind];
        let (from, end) =
            (replica.position().next, log.iter().map(|it| it.events.len() as u64).sum());
        if self.is_faulty && from < end && self.random.random_bool(0.5) {
            replica.copied_to = Some(self.random.random_range(from + 1..=end));
        } else if replica.log.len() < log.len() && from <= end {
            replica.copied_to = None;
            let events = log.iter().flat_map(|cut| &cut.events);
            events.for_each(|(stamp, _)| _ = replica.pending.remove(stamp));
            (replica.log, replica.decided_in, replica.accepted) = (log, decided_in, None);
        }
    }

    fn check(&self) {
        let longest = self.replicas.iter().max_by_key(|replica| replica.log.len()).unwrap();
        for replica in &self.replicas {
            assert_eq!(replica.log[..], longest.log[..replica.log.len()], "one log");
        }
        let all: Vec<_> = longest.log.iter().flat_map(|cut| &cut.events).collect();
        let once: BTreeSet<_> = all.iter().map(|(stamp, _)| *stamp).collect();
        assert_eq!(all.len(), once.len(), "each event once");
        let up_to = longest.position().up_to;
        for event in 1..=self.written {
            let acks = &self.acks[usize::try_from(event).unwrap()];
            let is_acked =
                self.quorum().is_met(|node| acks.iter().any(|&ack| ack as u64 == node.0));
            if is_acked && stamp(event) <= up_to {
                let place = all.iter().find(|(it, _)| *it == stamp(event));
                assert_eq!(place.map(|it| it.1), Some(Marks::NONE), "{event} is there, in order");
            }
        }
    }
}

#[test]
fn replicas_agree_on_one_log_whatever_happens_to_messages() {
    for seed in 0..300 {
        let nodes = if seed % 3 == 0 { 5 } else { 3 };
        let mut world = World::new(seed, nodes);
        for _ in 0..600 {
            world.step();
            world.check();
        }
        // After the faults, everything gets into the log.
        world.is_faulty = false;
        for replica in &mut world.replicas {
            replica.closed = stamp(WRITES + 1);
        }
        let is_done = |world: &World| {
            let is_empty = |replica: &Replica| replica.pending.is_empty();
            world.written == WRITES
                && world.transit.is_empty()
                && world.replicas.iter().all(is_empty)
        };
        let steps = (0..200_000)
            .take_while(|_| {
                !is_done(&world) && {
                    world.step();
                    true
                }
            })
            .count();
        world.check();
        assert!(steps < 200_000, "seed {seed} does not end");
    }
}

#[test]
fn one_replica_needs_nobody() {
    let (own, up_to) = (NodeId(1), stamp(9));
    let report = LogReport { log: LOG, pending: vec![stamp(3)], up_to, ..LogReport::default() };
    let quorum = Quorum::majority(Homes::new([own]));
    let (grace, deadline) = (Instant(5), Instant(9));
    let plan = AttemptPlan {
        own,
        quorum,
        others: Vec::new(),
        report,
        refused: Ballot::default(),
        grace,
        deadline,
        writes: Vec::new(),
        up_to_max: Stamp::MAX,
        is_awaited: false,
        is_compared: true,
        stands_back: false,
        undecided: None,
        has_deciding_votes: true,
    };
    let mut replica = Replica { closed: up_to, pending: [stamp(3)].into(), ..Replica::default() };
    let mut end = |plan| {
        let mut attempt = Attempt::new(plan);
        while let Some(ReplicaRequest { to, body: request, .. }) = attempt.poll_output() {
            let answer = replica.serve(&request);
            attempt.handle_answer(Instant(0), to, &request, Some(answer));
        }
        (attempt.end(), replica.log.len(), replica.report())
    };
    let (ended, cuts, report) = end(plan.clone());
    assert_eq!((ended, cuts), (Some(End::Decided), 1));
    let next = AttemptPlan { report, ..plan };
    assert_eq!(end(next.clone()).0, Some(End::Idle), "there are no more events");
    let (ended, cuts, _) = end(AttemptPlan { is_awaited: true, ..next });
    assert_eq!((ended, cuts), (Some(End::Decided), 2), "somebody waits for a cut");
}

/// What a replica has that has closed the time up to 9,000.
fn report(pending: Vec<Stamp>) -> LogReport {
    let promised = Ballot { round: 1, node: NodeId(0) };
    LogReport { log: LOG, promised, pending, up_to: stamp(9_000), ..LogReport::default() }
}

/// An attempt of the first of three nodes, with an ordered write at 8,000.
fn with_conditional_write() -> Attempt {
    Attempt::new(AttemptPlan {
        own: NodeId(0),
        quorum: Quorum::majority(Homes::new((0..3).map(NodeId))),
        others: vec![NodeId(1), NodeId(2)],
        report: report(Vec::new()),
        refused: Ballot::default(),
        grace: Instant(10),
        deadline: Instant(1_000),
        writes: vec![StampedWrite {
            schema: None,
            write: OrderedWrite::Conditional(event(stamp(8_000)), Expected::Absent),
            has_revisions: false,
            now_ms: 0,
        }],
        up_to_max: Stamp::MAX,
        is_awaited: false,
        is_compared: true,
        stands_back: false,
        undecided: None,
        has_deciding_votes: true,
    })
}

/// A late report lets the cut end before an ordered write that has been asked about.
#[test]
fn a_conditional_write_after_the_end_of_the_cut_waits() {
    let answer = |pending| Some(LogAnswer::Report(Box::new(report(pending))));
    let mut attempt = with_conditional_write();
    let join = attempt.poll_output().unwrap().body;
    attempt.handle_answer(Instant(1), NodeId(1), &join, answer(Vec::new()));
    attempt.handle_timeout(Instant(10));
    let asked = std::iter::from_fn(|| attempt.poll_output()).last().unwrap().body;
    assert!(matches!(asked, LogRequest::Newest { .. }), "{asked:?}");
    attempt.handle_answer(Instant(11), NodeId(2), &join, answer((1..=5_000).map(stamp).collect()));
    for node in [0, 1] {
        let newest = Some(LogAnswer::Newest(vec![None]));
        attempt.handle_answer(Instant(12), NodeId(node), &asked, newest);
    }
    let Some(ReplicaRequest { body: LogRequest::Propose { up_to, writes, .. }, .. }) =
        attempt.poll_output()
    else {
        panic!("the cut is made")
    };
    assert!(up_to < stamp(8_000) && writes.is_empty());
}

/// A replica that does not have what it reported is asked about ordered writes before that
/// shows, and answers afterwards.
#[test]
fn a_dropped_report_counts_for_no_conditional_write() {
    let mut attempt = with_conditional_write();
    let now = Instant(1);
    let next = |attempt: &mut Attempt| {
        let asked: Vec<ReplicaRequest> = std::iter::from_fn(|| attempt.poll_output()).collect();
        asked.last().unwrap().body.clone()
    };
    let join = next(&mut attempt);
    for (node, pending) in [(1, vec![]), (2, vec![stamp(3)])] {
        let answer = LogAnswer::Report(Box::new(report(pending)));
        attempt.handle_answer(now, NodeId(node), &join, Some(answer));
    }
    let newest = next(&mut attempt);
    let tell = |attempt: &mut Attempt, node, stamp| {
        let answer = Some(LogAnswer::Newest(vec![stamp]));
        attempt.handle_answer(now, NodeId(node), &newest, answer);
    };
    tell(&mut attempt, 0, None);
    tell(&mut attempt, 1, None);
    let propose = next(&mut attempt);
    let lacks = Some(LogAnswer::Lacks(vec![stamp(3)]));
    attempt.handle_answer(now, NodeId(0), &propose, lacks);
    let events = next(&mut attempt);
    attempt.handle_answer(now, NodeId(2), &events, None);
    assert_eq!(next(&mut attempt), newest, "those that are left are asked again");
    tell(&mut attempt, 2, Some(stamp(4)));
    tell(&mut attempt, 0, None);
    tell(&mut attempt, 1, None);
    let propose = next(&mut attempt);
    assert!(matches!(&propose, LogRequest::Propose { events, .. } if events.is_empty()));
}

/// The change log has dropped an event that only this node had, and that is in the cut it has accepted.
#[test]
fn a_cut_passes_an_event_that_nobody_can_deliver() {
    let (own, now, lost) = (NodeId(0), Instant(1), stamp(3));
    let first = Ballot { round: 1, node: own };
    let cut = Cut { up_to: stamp(5), events: vec![(lost, Marks::NONE)], conditional: Vec::new() };
    let next =
        |attempt: &mut Attempt| std::iter::from_fn(|| attempt.poll_output()).last().unwrap().body;
    let begin = |promised, stands_back| {
        let accepted = Some((first, cut.clone()));
        let mut attempt = Attempt::new(AttemptPlan {
            own,
            quorum: Quorum::majority(Homes::new((0..3).map(NodeId))),
            others: vec![NodeId(1), NodeId(2)],
            report: LogReport { promised, accepted, ..report(vec![lost]) },
            refused: Ballot::default(),
            grace: Instant(10),
            deadline: Instant(1_000),
            writes: Vec::new(),
            up_to_max: Stamp::MAX,
            is_awaited: false,
            is_compared: true,
            stands_back,
            undecided: None,
            has_deciding_votes: true,
        });
        let join = next(&mut attempt);
        for node in [1, 2] {
            let theirs = Box::new(LogReport { promised, ..report(Vec::new()) });
            attempt.handle_answer(now, NodeId(node), &join, Some(LogAnswer::Report(theirs)));
        }
        attempt
    };

    let mut attempt = begin(first, false);
    let accept = next(&mut attempt);
    attempt.handle_answer(now, own, &accept, Some(LogAnswer::Accepted));
    for node in [1, 2] {
        attempt.handle_answer(now, NodeId(node), &accept, Some(LogAnswer::Lacks(vec![lost])));
        let read = next(&mut attempt);
        attempt.handle_answer(now, own, &read, Some(LogAnswer::Events(Vec::new())));
    }
    assert_eq!((attempt.end(), attempt.is_undeliverable()), (Some(End::Failed), true));

    assert_eq!(next(&mut begin(first, true)), accept, "one ballot names one cut");
    let made = next(&mut begin(Ballot { round: 2, node: own }, true));
    let LogRequest::Propose { up_to, events, .. } = made else { panic!("{made:?}") };
    assert_eq!((up_to, events), (stamp(9_000), Vec::new()));
}

/// Ballots of one round differ by their nodes.
#[test]
fn a_refused_replica_takes_a_higher_round() {
    let (own, other) = (NodeId(1), NodeId(3));
    let promised = Ballot { round: 1, node: own };
    let report = LogReport { log: LOG, promised, ..LogReport::default() };
    let mut attempt = Attempt::new(AttemptPlan {
        own,
        quorum: Quorum::majority(Homes::new([own, other])),
        others: vec![other],
        report,
        refused: Ballot { round: 1, node: other },
        grace: Instant(10),
        deadline: Instant(1_000),
        writes: Vec::new(),
        up_to_max: Stamp::MAX,
        is_awaited: false,
        is_compared: true,
        stands_back: false,
        undecided: None,
        has_deciding_votes: true,
    });
    let asked = attempt.poll_output().unwrap().body;
    assert!(
        matches!(asked, LogRequest::Prepare { ballot: Ballot { round: 2, .. }, .. }),
        "{asked:?}"
    );
}

#[test]
fn a_report_for_a_watermark_does_not_end_an_attempt() {
    let (own, now) = (NodeId(1), Instant(0));
    let ballot = Ballot { round: 1, node: own };
    let mut replica = Replica { promised: ballot, ..Replica::default() };
    let mut attempt = Attempt::new(AttemptPlan {
        own,
        quorum: Quorum::majority(Homes::new([1, 2, 3].map(NodeId))),
        others: vec![NodeId(2)],
        report: replica.report(),
        refused: Ballot::default(),
        grace: now.plus_ms(20),
        deadline: now.plus_ms(2000),
        writes: Vec::new(),
        up_to_max: Stamp::MAX,
        is_awaited: true,
        is_compared: true,
        stands_back: false,
        undecided: None,
        has_deciding_votes: true,
    });
    let request = LogRequest::Prepare { log: LOG, ballot, decided: (0, Ballot::default()) };
    attempt.handle_answer(now, own, &request, Some(replica.serve(&request)));
    assert_eq!(attempt.end(), None);
}

/// It may lack earlier batches of the producer, and would take the last of those for the latest.
#[test]
fn a_replica_that_has_not_voted_is_not_sent_a_batch() {
    let mut attempt = with_conditional_write();

    let attributes = Annotation::only(starling_storage::Role::Batch { span: 1, is_indexed: false });
    let batch = Event { attributes, payload: Bytes::from_static(b"records"), ..event(stamp(5)) };
    let cut =
        Cut { up_to: stamp(5), events: vec![(stamp(5), Marks::NONE)], conditional: vec![batch] };
    attempt.propose(cut);
    attempt.handle_vote(NodeId(1), Some(LogAnswer::Accepted));
    let is_decide = |request: &ReplicaRequest| matches!(request.body, LogRequest::Decide { .. });
    let told = std::iter::from_fn(|| attempt.poll_output())
        .filter(is_decide)
        .map(|request| (request.to.0, request.has_copies));
    assert_eq!(told.collect::<Vec<_>>(), [(0, false), (1, true), (2, true)]);
}

/// Nodes 0 and 1 have one cut, up to 2, and nothing pending. Node 2 gives this answer instead of a
/// report that counts, and can deliver `held`. Returns the events of the second cut.
fn cut_with_witness(answer: &LogAnswer, held: &[Stamp]) -> Vec<(Stamp, Marks)> {
    let log = vec![Cut { up_to: stamp(2), ..Cut::default() }];
    let voter = Replica { closed: stamp(9), log, ..Replica::default() };
    let witness = Replica { pending: held.iter().copied().collect(), ..Replica::default() };
    let mut attempt = Attempt::new(AttemptPlan {
        own: NodeId(0),
        quorum: Quorum::majority(Homes::new([0, 1, 2].map(NodeId))),
        others: vec![NodeId(1), NodeId(2)],
        report: voter.report(),
        refused: Ballot::default(),
        grace: Instant(1),
        deadline: Instant(2),
        writes: Vec::new(),
        up_to_max: Stamp::MAX,
        is_awaited: true,
        is_compared: true,
        stands_back: false,
        undecided: None,
        has_deciding_votes: true,
    });
    let mut replicas = [voter.clone(), voter, witness];
    while let Some(ReplicaRequest { to, copies, body: request, .. }) = attempt.poll_output() {
        let replica = &mut replicas[usize::try_from(to.0).unwrap()];
        for event in copies {
            replica.copy(event.stamp);
        }
        let answer = match request {
            LogRequest::Prepare { .. } if to == NodeId(2) => answer.clone(),
            _ => replica.serve(&request),
        };
        attempt.handle_answer(Instant(0), to, &request, Some(answer));
    }
    assert_eq!(attempt.end(), Some(End::Decided));
    replicas[0].log[1].events.clone()
}

#[test]
fn a_cut_has_the_timely_events_of_a_replica_that_is_behind_or_has_no_vote() {
    let held = [1, 5, 12].map(stamp);
    let behind = Replica { closed: stamp(12), pending: held.into(), ..Replica::default() };
    for answer in [LogAnswer::Report(Box::new(behind.report())), LogAnswer::Lacks(held.into())] {
        assert_eq!(cut_with_witness(&answer, &held), [(stamp(5), Marks::NONE)], "{answer:?}");
        assert_eq!(cut_with_witness(&answer, &[]), [], "it cannot deliver: {answer:?}");
    }
}

#[test]
fn a_cut_is_finished_though_its_only_holder_is_lost_while_another_copies_it() {
    let cut = |from: u64| Cut {
        up_to: stamp(from + 1),
        events: vec![(stamp(from), Marks::NONE), (stamp(from + 1), Marks::NONE)],
        conditional: Vec::new(),
    };
    // The cuts of the copying replica, its next offset, who has accepted the second cut, and the result.
    for (cuts, next, voter, logged) in
        [(1, 3, 0, 2), (1, 3, 1, 2), (0, 3, 0, 2), (1, 5, 0, 1), (0, 3, 2, 1), (0, 2, 0, 1)]
    {
        let mut world = World::new(1, 3);
        for replica in &mut world.replicas {
            replica.promised = Ballot { round: 1, node: NodeId(2) };
            (replica.log, replica.pending) = (vec![cut(1)], [stamp(3), stamp(4)].into());
        }
        world.replicas[voter].accepted = Some((world.replicas[2].promised, cut(3)));
        world.replicas[1].log.truncate(cuts);
        world.replicas[1].copied_to = Some(next);
        world.begin(0);
        world.attempts[0].as_mut().unwrap().handle_unreachable(Instant(0), NodeId(2));
        world.drain();
        while let Some(message) = world.transit.pop() {
            if !matches!(&message, Message::Ask { request, .. } if request.to == NodeId(2)) {
                world.deliver(message);
                world.drain();
            }
        }
        assert_eq!(world.replicas[0].log, [cut(1), cut(3)][..logged], "{cuts}, {next}, {voter}");
    }
}
