//! Random operations on the logs of one storage, with restarts and crashes, against a model that
//! has only sorted sets.
//!
//! The test plays the other replicas: it makes up their ballots, cuts and pages. After a crash the
//! logs must be as they were after some operation since the last sync.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::*;
use crate::{CrashMode, Fault, LogPosition, LogRetention, Progress, TreeConfig};

/// The logs of two partitions share everything else.
const PARTITIONS: u32 = 2;

/// What storage must know of a log.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    /// Everything applied here.
    events: BTreeMap<Stamp, Event>,
    /// By offset, as far as it is served.
    log: BTreeMap<u64, (Stamp, Marks)>,
    /// The offsets below this came with a copy of the tree, and are archived at once.
    copied: u64,
    pending: BTreeSet<Stamp>,
    position: LogPosition,
    promised: Ballot,
    accepted: Option<(Ballot, Cut)>,
    /// Whether the log here ends within a cut.
    is_following: bool,
    /// Whether it follows a log with missing events.
    has_gap: bool,
    /// What came later with a lower stamp is not pending.
    settled: Stamp,
}

#[derive(Clone, Debug)]
enum Step {
    /// Events of one commit: key, stamp, whether it is a copy.
    Apply(Vec<(u8, u64, bool)>, bool),
    /// The last event of a key, stamped anew.
    Again(u8),
    Close(u64),
    Join(u64),
    /// A cut of every nth pending event.
    Propose(usize),
    /// The same, as another replica has made the cut; with an event that is not here.
    Accept(usize, bool),
    Decide,
    /// New events that another replica has in its log, how many of them it has dropped, and whether
    /// they come in two pages.
    Follow(usize, u64, bool),
    /// The log moves to another node.
    Drop,
    Work,
    Sync,
    Restart,
    Crash(u8),
}

fn any_step() -> impl Strategy<Value = (u32, Step)> {
    let applied = (0..5_u8, 0..40_u64, prop::bool::weighted(0.4));
    let step = prop_oneof![
        8 => (prop::collection::vec(applied, 1..5), any::<bool>()).prop_map(|(it, sync)| Step::Apply(it, sync)),
        2 => (0..5_u8).prop_map(Step::Again),
        2 => (0..30_u64).prop_map(Step::Close),
        2 => (0..3_u64).prop_map(Step::Join),
        5 => (1..4_usize).prop_map(Step::Propose),
        2 => (1..4_usize, prop::bool::weighted(0.2)).prop_map(|(every, lacks)| Step::Accept(every, lacks)),
        6 => Just(Step::Decide),
        1 => (0..6_usize, 0..3_u64, any::<bool>()).prop_map(|(count, gone, pages)| Step::Follow(count, gone, pages)),
        1 => Just(Step::Drop),
        6 => Just(Step::Work),
        1 => Just(Step::Sync),
        1 => Just(Step::Restart),
        1 => (0..3_u8).prop_map(Step::Crash),
    ];
    (0..PARTITIONS, step)
}

/// So small that a few dozen events fill runs, tables and segments.
fn tiny() -> Config {
    Config {
        memtable_bytes_max: 2 << 10,
        wal_segment_bytes_max: 1 << 10,
        change_segment_bytes_max: 512,
        log_buffer_bytes_max: 600,
        reserve_bytes: 0,
        tree: TreeConfig { merge_width_min: 2, merge_width_max: 3, ..TreeConfig::default() },
        ..Config::default()
    }
}

fn log_of(partition: u32) -> LogId {
    LogId { partition, ..LOG }
}

/// By partition.
type State = Vec<Model>;

struct Run {
    disk: SimDisk,
    storage: Option<Storage>,
    now: State,
    /// After each operation.
    history: Vec<State>,
    /// From this one on, a crash may bring back any.
    synced: usize,
    closed: Stamp,
    /// The greatest time of an event.
    ms: u64,
    round: u64,
    /// Whether to compare everything after each step.
    checks: bool,
    /// Whether the change log soon drops its changes, and the logs are kept for ever.
    archives: bool,
}

fn open_tiny(disk: &SimDisk, archives: bool) -> Result<Storage, Error> {
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    let change_bytes_max = if archives { 1 << 10 } else { u64::MAX };
    let config = Config { change_bytes_max, ..tiny() };
    let mut storage = Storage::open(Arc::new(disk.clone()), config, identity)?;
    let kept = archives.then_some((LOG.keyspace, LogRetention::default()));
    storage.set_log_retentions(policies(kept.as_slice()));
    Ok(storage)
}

impl Run {
    fn new(disk: SimDisk, checks: bool, archives: bool) -> Self {
        let now = vec![Model::default(); PARTITIONS as usize];
        let history = vec![now.clone()];
        let (closed, ms, round) = (Stamp::ZERO, 100, 1);
        Self { disk, storage: None, now, history, synced: 0, closed, ms, round, checks, archives }
    }

    /// Runs the steps, until one fails.
    fn run(&mut self, steps: &[(u32, Step)]) -> Result<(), Error> {
        self.reopen()?;
        for (partition, step) in steps {
            self.step(*partition, step)?;
            // A restart forgets it, and its caller does not.
            let closed = self.closed;
            self.storage().close(closed);
            if self.checks {
                self.check();
            }
        }
        Ok(())
    }

    fn step(&mut self, partition: u32, step: &Step) -> Result<(), Error> {
        match *step {
            Step::Apply(ref events, sync) => {
                let events = events.iter().map(|&(key, back, is_copy)| {
                    self.ms += 1;
                    // Copies may be old.
                    let ms = (self.ms * 2).saturating_sub(back * 4) | 1;
                    let (ms, mode) =
                        if is_copy { (ms, Mode::Copy) } else { (self.ms * 2, Mode::Direct) };
                    (new_event(partition, key, (ms, self.ms), self.ms), mode)
                });
                let events = events.collect();
                self.apply(partition, events, if sync { Sync::Now } else { Sync::Later })
            }
            Step::Again(key) => {
                let of_key = self.model(partition).events.values().filter(|it| it.key[..] == [key]);
                let last = of_key.map(|it| it.request.sequence).next_back();
                let Some(sequence) = last else { return Ok(()) };
                self.ms += 1;
                let event = new_event(partition, key, (self.ms * 2, self.ms), sequence);
                self.apply(partition, vec![(event, Mode::Again)], Sync::Now)
            }
            Step::Close(back) => {
                self.closed = self.closed.max(stamp(self.ms * 2 - back));
                Ok(())
            }
            Step::Join(more) => self.join(partition, more),
            Step::Propose(every) => self.propose(partition, every),
            Step::Accept(every, lacks) => self.accept(partition, every, lacks),
            Step::Decide => {
                let (number, ballot) = self.decided(partition);
                self.ask(LogRequest::Decide { log: log_of(partition), number, ballot })?;
                self.model(partition).decide((number, ballot));
                self.note();
                Ok(())
            }
            Step::Follow(count, gone, pages) => self.follow(partition, count, gone, pages),
            Step::Drop => {
                self.storage().retain_logs(|log| log != log_of(partition), 1)?;
                *self.model(partition) = Model::default();
                self.note();
                Ok(())
            }
            Step::Work => {
                // Archives need a few steps to be of use.
                let (now_ms, steps) = (1000 * self.ms, if self.archives { 100 } else { 4 });
                for _ in 0..steps {
                    if self.storage().work(now_ms)? == Progress::Idle {
                        break;
                    }
                }
                self.note();
                Ok(())
            }
            Step::Sync => {
                self.storage().sync()?;
                self.note();
                Ok(())
            }
            Step::Restart => {
                self.reopen()?;
                self.note();
                Ok(())
            }
            Step::Crash(mode) => {
                let modes = [CrashMode::LoseUnsynced, CrashMode::KeepAll, CrashMode::Torn];
                self.recover(modes[usize::from(mode)], None);
                Ok(())
            }
        }
    }

    fn storage(&mut self) -> &mut Storage {
        self.storage.as_mut().unwrap()
    }

    fn reopen(&mut self) -> Result<(), Error> {
        self.storage = None;
        self.storage = Some(open_tiny(&self.disk, self.archives)?);
        Ok(())
    }

    fn model(&mut self, partition: u32) -> &mut Model {
        &mut self.now[partition as usize]
    }

    /// An operation has ended.
    fn note(&mut self) {
        self.history.push(self.now.clone());
        if !self.storage().unsynced() {
            self.synced = self.history.len() - 1;
        }
    }

    fn ask(&mut self, request: LogRequest) -> Result<LogAnswer, Error> {
        let answer = self.storage().serve_logs(&[request], 0, |_| {})?.remove(0);
        // What cannot be read is refused.
        if self.disk.is_crashed() { Err(Error::Poisoned) } else { Ok(answer) }
    }

    fn apply(
        &mut self,
        partition: u32,
        events: Vec<(Event, Mode)>,
        sync: Sync,
    ) -> Result<(), Error> {
        let writes = events.iter().map(|(event, mode)| {
            let provenance = if *mode == Mode::Copy { Provenance::Log } else { Provenance::Write };
            Write::Apply { event: event.clone(), provenance, mode: *mode }
        });
        let outcomes = self.storage().commit(writes.collect(), sync, 1)?;
        let closed = self.closed;
        for ((event, mode), outcome) in events.into_iter().zip(outcomes) {
            let model = self.model(partition);
            let is_new = matches!(outcome, Outcome::Applied { .. } | Outcome::Replaced);
            assert!(mode == Mode::Copy || !is_new || closed < event.stamp);
            assert!(mode != Mode::Copy || is_new || model.events.contains_key(&event.stamp));
            if is_new {
                if model.settled < event.stamp {
                    model.pending.insert(event.stamp);
                }
                model.events.insert(event.stamp, event);
            }
        }
        self.note();
        Ok(())
    }

    /// The cut that was accepted, or one that was not.
    fn decided(&mut self, partition: u32) -> (u64, Ballot) {
        let model = self.model(partition);
        let ballot = model.accepted.as_ref().map_or(ballot(99), |(ballot, _)| *ballot);
        (model.position.cuts + 1, ballot)
    }

    /// Some of the pending events that are closed.
    fn choose(&mut self, partition: u32, every: usize) -> (Stamp, Vec<Stamp>) {
        let up_to = self.closed.max(self.model(partition).position.up_to);
        let pending = self.model(partition).pending.range(..=up_to);
        (up_to, pending.copied().step_by(every).collect())
    }

    fn join(&mut self, partition: u32, more: u64) -> Result<(), Error> {
        self.round += more;
        let (log, ballot) = (log_of(partition), ballot(self.round));
        let decided = self.decided(partition);
        let answer = self.ask(LogRequest::Prepare { log, ballot, decided })?;
        let model = self.model(partition);
        model.decide(decided);
        if ballot < model.promised {
            assert_eq!(answer, LogAnswer::Newer(model.promised));
        } else {
            model.promised = ballot;
            assert!(matches!(answer, LogAnswer::Report(_)));
        }
        self.note();
        Ok(())
    }

    fn propose(&mut self, partition: u32, every: usize) -> Result<(), Error> {
        let (up_to, events) = self.choose(partition, every);
        let (log, ballot) = (log_of(partition), ballot(self.round));
        let number = self.model(partition).position.cuts + 1;
        let request = LogRequest::Propose {
            log,
            ballot,
            number,
            up_to,
            events: events.clone(),
            writes: Vec::new(),
            compared: true,
        };
        let answer = self.ask(request)?;
        let model = self.model(partition);
        match (&model.accepted, answer) {
            (_, LogAnswer::Lacks(lacks)) if events.is_empty() => {
                assert_eq!(lacks, [], "a cut has events");
            }
            (_, LogAnswer::Newer(promised)) if ballot < promised => {
                assert_eq!(promised, model.promised);
            }
            (Some((accepted, cut)), LogAnswer::Proposed { cut: answer, .. })
                if *accepted == ballot =>
            {
                assert_eq!(answer, *cut, "one ballot names one cut");
            }
            (_, LogAnswer::At(position)) if model.is_following => {
                assert_eq!(position, model.position);
            }
            (_, LogAnswer::Proposed { cut, .. }) => {
                assert_eq!(cut, model.cut(up_to, &events));
                (model.promised, model.accepted) = (ballot, Some((ballot, cut)));
                self.closed = self.closed.max(up_to);
            }
            (_, answer) => panic!("{answer:?}"),
        }
        self.note();
        Ok(())
    }

    fn accept(&mut self, partition: u32, every: usize, lacks: bool) -> Result<(), Error> {
        let (up_to, stamps) = self.choose(partition, every);
        let mut events: Vec<_> = stamps.iter().map(|stamp| (*stamp, Marks::AGAIN)).collect();
        if lacks {
            events.insert(0, (stamp(1), Marks::LATE));
        }
        let (cut, ballot) = (Cut { up_to, events, ..Cut::default() }, ballot(self.round));
        let (log, number) = (log_of(partition), self.model(partition).position.cuts + 1);
        let answer = self.ask(LogRequest::Accept { log, ballot, number, cut: cut.clone() })?;
        let model = self.model(partition);
        match answer {
            LogAnswer::Newer(promised) => assert!(ballot < promised && promised == model.promised),
            LogAnswer::Lacks(stamps) => assert!(lacks && stamps == [stamp(1)]),
            LogAnswer::At(_) if model.is_following => {}
            LogAnswer::At(_) => {
                let accepted = model.accepted.as_ref();
                assert!(accepted.is_some_and(|it| it.0 == ballot && it.1 != cut));
            }
            LogAnswer::Accepted => {
                assert!(!lacks);
                (model.promised, model.accepted) = (ballot, Some((ballot, cut)));
                self.closed = self.closed.max(up_to);
            }
            answer => panic!("{answer:?}"),
        }
        self.note();
        Ok(())
    }

    /// Another replica has a cut that this one lacks: all that is pending here up to its end, and
    /// new events. It no longer has the first ones.
    fn follow(
        &mut self,
        partition: u32,
        count: usize,
        gone: u64,
        pages: bool,
    ) -> Result<(), Error> {
        let (up_to, pending) = self.choose(partition, 1);
        let new = (0..count).map(|_| {
            self.ms += 1;
            new_event(partition, 9, (self.ms * 2, self.ms), self.ms)
        });
        let new: Vec<Event> = new.collect();
        let copies = new.iter().cloned().map(|event| (event, Mode::Copy)).collect();
        self.apply(partition, copies, Sync::Now)?;
        let (log, model) = (log_of(partition), self.model(partition));
        let known: Vec<Event> = pending.iter().map(|stamp| model.events[stamp].clone()).collect();
        let events: Vec<_> =
            known.into_iter().chain(new).map(|event| (event, Marks::NONE)).collect();
        let gone = gone.min(events.len() as u64);
        let kept = &events[usize::try_from(gone).unwrap()..];
        let position = LogPosition {
            cuts: model.position.cuts + 1,
            ballot: ballot(1),
            next: model.position.next + events.len() as u64,
            up_to: events.last().map_or(up_to, |(event, _)| event.stamp.max(up_to)),
        };
        let first = model.position.next + gone;
        let cut = if pages { kept.len() / 2 } else { 0 };
        if cut > 0 {
            self.take_page(
                partition,
                LogPage { first, events: kept[..cut].to_vec(), ..LogPage::default() },
            )?;
            let (ballot, number) = (ballot(1 << 40), position.cuts);
            let refused = self.ask(LogRequest::Accept { log, ballot, number, cut: Cut::default() });
            assert!(matches!(refused?, LogAnswer::At(_)), "it does not vote within a cut");
        }
        let end = Some(LogEnd { position, pending: Vec::new() });
        let first = first + cut as u64;
        self.take_page(
            partition,
            LogPage { first, events: kept[cut..].to_vec(), end, ..LogPage::default() },
        )?;
        self.closed = self.closed.max(position.up_to);
        Ok(())
    }

    fn take_page(&mut self, partition: u32, page: LogPage) -> Result<(), Error> {
        let log = log_of(partition);
        let answer = self.ask(LogRequest::CatchUp { log, page: page.clone(), votes_from: 0 })?;
        let model = self.model(partition);
        model.follow(page);
        assert_eq!(answer, LogAnswer::At(model.position));
        let is_archived = model.position.next == model.copied;
        self.note();
        if is_archived {
            // After a crash this test would make up other events for these offsets.
            self.storage().sync()?;
            self.note();
        }
        Ok(())
    }

    /// Recovers from a crash, in an operation after which the state would have been `next`.
    fn recover(&mut self, mode: CrashMode, next: Option<&State>) {
        self.storage = None;
        self.disk.restart(mode);
        // Another one tells everything that is pending, and closes it for that.
        let mut probe = open_tiny(&self.disk.fork(), self.archives).unwrap();
        probe.close(Stamp::MAX);
        let reports = (0..PARTITIONS).map(|it| probe.logs.report(log_of(it), usize::MAX));
        let reports: Vec<LogReport> = reports.collect();
        let mut found = next.into_iter().chain(self.history[self.synced..].iter().rev());
        let found = found.find(|state| {
            let expected = state.iter().zip(0..).map(|(model, it)| model.report(it, Stamp::MAX));
            expected.eq(reports.iter().cloned())
        });
        let Some(found) = found else {
            panic!("what was synced is lost, or half of an operation is there: {reports:?}")
        };
        self.now = found.clone();
        self.reopen().unwrap();
        self.note();
    }

    fn check(&mut self) {
        for (model, partition) in self.now.clone().iter().zip(0..) {
            let log = log_of(partition);
            let report = self.storage().logs.report(log, usize::MAX);
            assert_eq!(report, model.report(partition, self.closed));
            let (mut served, mut from) = (Vec::new(), 0);
            loop {
                let slice = self.storage().view().log(log, from, 7, 300).unwrap();
                let up_to = if model.is_following { Stamp::ZERO } else { model.position.up_to };
                assert_eq!(slice.end, LogPosition { up_to, ..model.position });
                let Some(last) = slice.events.last() else { break };
                from = last.offset + 1;
                let events = slice.events.into_iter();
                served.extend(events.map(|it| (it.offset, (it.change.event, it.marks))));
            }
            let expected = model
                .log
                .iter()
                .map(|(offset, (stamp, marks))| (*offset, (model.events[stamp].clone(), *marks)));
            let expected: Vec<_> = expected.collect();
            // Without a sync the newest are not readable yet.
            assert!(expected.starts_with(&served));
            assert!(self.storage().unsynced() || served.len() == expected.len());
        }
    }
}

/// An event whose stamp has this time and node.
fn new_event(partition: u32, key: u8, (ms, node): (u64, u64), sequence: u64) -> Event {
    let stamp = Stamp::new(HybridTime::new(ms, 0), NodeId(node));
    let request = RequestId { client: 5 + u64::from(partition), sequence };
    let key = Bytes::copy_from_slice(&[key]);
    Event { partition, key, stamp, request, ..event("", ms) }
}

impl Model {
    fn report(&self, partition: u32, closed: Stamp) -> LogReport {
        LogReport {
            is_lacking: (self.log.len() as u64) < self.position.next,
            log: log_of(partition),
            position: self.position,
            votes_from: 0,
            promised: self.promised,
            accepted: self.accepted.clone(),
            pending: self.pending.range(..=closed).copied().collect(),
            up_to: closed,
        }
    }

    fn decide(&mut self, (number, ballot): (u64, Ballot)) {
        let is_it = |accepted: &mut (Ballot, Cut)| !self.is_following && accepted.0 == ballot;
        let accepted = self.accepted.take_if(is_it);
        let Some((_, cut)) = accepted else { return };
        for (stamp, marks) in cut.events {
            self.log.insert(self.position.next, (stamp, marks));
            self.position.next += 1;
            self.pending.remove(&stamp);
        }
        self.position = LogPosition { cuts: number, ballot, up_to: cut.up_to, ..self.position };
    }

    fn follow(&mut self, page: LogPage) {
        if self.position.next != page.first {
            (self.has_gap, self.position.next) = (true, page.first);
        }
        if self.has_gap && self.position.cuts == 0 && !page.events.is_empty() {
            self.copied = page.first + page.events.len() as u64;
        }
        for (event, marks) in page.events {
            self.log.insert(self.position.next, (event.stamp, marks));
            self.position.next += 1;
            self.pending.remove(&event.stamp);
        }
        self.is_following = page.end.is_none();
        let Some(end) = page.end else { return };
        (self.position, self.accepted) = (end.position, None);
        if std::mem::take(&mut self.has_gap) {
            self.settled = end.position.up_to;
            self.pending.retain(|stamp| end.position.up_to < *stamp);
        }
    }

    /// The cut that a proposer makes of these events.
    fn cut(&self, up_to: Stamp, stamps: &[Stamp]) -> Cut {
        let marks = |stamp: Stamp| {
            let event = &self.events[&stamp];
            let others: Vec<&Event> = self
                .events
                .values()
                .filter(|it| it.key == event.key && it.stamp != stamp)
                .collect();
            let in_log = |it: &&&Event| !self.pending.contains(&it.stamp);
            let in_cut = |it: &&&Event| stamps.contains(&it.stamp);
            let mut marks = Marks::NONE;
            if stamp <= self.position.up_to {
                marks = marks.with(Marks::LATE);
                if others.iter().filter(in_log).any(|it| stamp < it.stamp) {
                    marks = marks.with(Marks::HIDDEN);
                }
            }
            let mut before =
                others.iter().filter(|it| in_log(it) || in_cut(it) && it.stamp < stamp);
            if before.any(|it| it.request == event.request) {
                marks = marks.with(Marks::AGAIN);
            }
            let older = others.iter().filter(|it| (in_log(it) || in_cut(it)) && it.stamp < stamp);
            let last = older.max_by_key(|it| it.stamp);
            if marks.has(Marks::AGAIN) && last.is_some_and(|it| it.request == event.request) {
                marks = marks.with(Marks::HIDDEN);
            }
            marks
        };
        let events = stamps.iter().map(|stamp| (*stamp, marks(*stamp))).collect();
        Cut { up_to, events, ..Cut::default() }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]
    #[test]
    fn logs_are_those_of_a_model(steps in prop::collection::vec(any_step(), 1..120)) {
        Run::new(SimDisk::new(1), true, false).run(&steps).unwrap();
    }

    #[test]
    fn logs_that_are_kept_for_ever_lose_nothing_with_the_change_log(
        mut steps in prop::collection::vec(any_step(), 1..120),
    ) {
        // Repeated writes are recognized by the change log.
        steps.retain(|(_, step)| !matches!(step, Step::Again(_)));
        Run::new(SimDisk::new(1), true, true).run(&steps).unwrap();
    }
}

#[test]
fn a_crash_at_every_call_loses_no_vote_and_no_event() {
    let steps = prop::collection::vec(any_step(), 70..71);
    let mut steps = steps.new_tree(&mut TestRunner::deterministic()).unwrap().current();
    steps.retain(|(_, step)| !matches!(step, Step::Crash(_)));
    let mut reference = Run::new(SimDisk::new(1), false, false);
    reference.run(&steps).unwrap();
    let calls = reference.disk.calls();
    for call in 0..calls {
        let disk = SimDisk::new(1);
        disk.inject(call, Fault::Crash);
        let mut run = Run::new(disk, false, false);
        drop(run.run(&steps));
        let modes = [CrashMode::LoseUnsynced, CrashMode::KeepAll, CrashMode::Torn];
        let next = reference.history.get(run.history.len());
        run.recover(modes[usize::try_from(call % 3).unwrap()], next);
        run.closed = Stamp::MAX;
        run.storage().close(Stamp::MAX);
        run.check();
    }
}
