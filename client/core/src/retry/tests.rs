//! Transcripts of requests: each event, and the step that answers it. Times are in milliseconds
//! from the start, and so are the hybrid times in headers.

mod callers;
mod distant_limits;

use std::cell::Cell;

use proptest::prelude::*;
use starling_clock::{HybridTime, Stamp};
use starling_wire::{Condition, WireAttributes};

use super::*;
use crate::{Instant, Session};

/// The cluster time at the start.
const START_MS: u64 = 1_000_000;
const ID: RequestId = RequestId { client: 7, sequence: 1 };

/// Nodes 1, 2 and so on, preferred in that order.
struct Cluster {
    nodes: u64,
    is_closed: Cell<bool>,
    has_caller_left: Cell<bool>,
}

impl Nodes for Cluster {
    fn epoch(&self) -> u64 {
        1
    }

    fn next_turn(&self) -> usize {
        0
    }

    fn pick(&self, _: usize, tried: &[NodeId], failed: Option<NodeId>) -> Option<(NodeId, Health)> {
        let health = |node| if Some(node) == failed { Health::Bad } else { Health::Good };
        let left = (1..=self.nodes).map(NodeId).filter(|node| !tried.contains(node));
        left.map(|node| (node, health(node))).min_by_key(|(_, health)| *health)
    }

    fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    fn has_caller_left(&self) -> bool {
        self.has_caller_left.get()
    }
}

struct Rig {
    retry: Retry,
    session: Session,
    cluster: Cluster,
    now: Instant,
    /// The last action.
    action: Action,
}

fn at(ms: u64) -> Instant {
    Instant(Duration::from_millis(ms))
}

fn put(condition: Option<Condition>) -> Request {
    Request::Write {
        keyspace: "default".into(),
        key: b"key".to_vec().into(),
        action: starling_wire::Action::Put,
        attributes: WireAttributes::default(),
        payload: Vec::new().into(),
        level: None,
        durability: None,
        condition,
    }
}

fn written(role: Role, ms: u64) -> Event {
    let stamp = Stamp::new(HybridTime::new(START_MS + ms, 0), NodeId(1)).into();
    Event::Answered(role, Response::Written { stamp, superseded: false, acks: 2, late: false })
}

fn conflict(role: Role) -> Event {
    Event::Answered(role, Response::Conflict { newest: None })
}

fn error(role: Role, code: ErrorCode) -> Event {
    Event::Answered(role, Response::Error(WireError::new(code, format!("{code:?}"))))
}

/// The node has answered another request since the round began, this long ago.
fn moved(quiet_ms: u64) -> Event {
    Event::Timeout { sent: true, progress: (1, 0), quiet: Duration::from_millis(quiet_ms) }
}

const SILENT: Event = Event::Timeout { sent: true, progress: (0, 0), quiet: Duration::ZERO };
const CONNECTED: Event = Event::Connected { usual_time: Duration::ZERO, progress: (0, 0) };

fn since_start(packed: u64) -> u64 {
    HybridTime::from_packed(packed).unwrap().physical_ms().saturating_sub(START_MS)
}

fn show(step: &Step) -> String {
    let header = |header: &Header| {
        assert_eq!(header.request, ID);
        let (after, until) = (since_start(header.observed), since_start(header.until));
        format!("attempt {}, stamped {after} to {until}", header.attempt)
    };
    let mut text = match &step.action {
        Action::Connect(node) => format!("connect {}", node.0),
        Action::Send { header: sent, wake_at } => {
            format!("send {}; wake at {}", header(sent), wake_at.0.as_millis())
        }
        Action::Hedge { node, header: sent, .. } => {
            format!("hedge at {}: {}", node.0, header(sent))
        }
        Action::Wait(until) => format!("wait until {}", until.0.as_millis()),
        Action::Pause(_) => "pause".to_owned(),
        Action::Done(Ok((role, Response::Conflict { .. }))) => format!("conflict from {role:?}"),
        Action::Done(Ok((role, _))) => format!("answer from {role:?}"),
        Action::Done(Err(Failure::Refused(error))) => format!("refused: {error}"),
        Action::Done(Err(Failure::NothingHappened(failure))) => {
            format!("nothing: {}", failure.problem)
        }
        Action::Done(Err(Failure::Unknown(failure))) => format!("unknown: {}", failure.problem),
        Action::Done(Err(failure)) => format!("{failure:?}"),
    };
    if let Some(node) = step.avoid {
        text += &format!("; avoid {}", node.0);
    }
    if step.refresh {
        text += "; refresh";
    }
    text
}

impl Rig {
    /// Three nodes, and five seconds.
    fn new(request: &Request, change: impl FnOnce(&mut Options)) -> Self {
        let mut options = Options {
            id: ID,
            scope: Scope::Key,
            is_write: matches!(request, Request::Write { .. }),
            is_repeated: false,
            deadline: at(5_000),
            silence_timeout: Duration::from_secs(1),
            after: 0,
            caller: None,
        };
        change(&mut options);
        let session = Session::default();
        session.note_time(at(0), at(0), START_MS);
        let cluster =
            Cluster { nodes: 3, is_closed: Cell::new(false), has_caller_left: Cell::new(false) };
        let retry = Retry::new(request, options);
        Self { retry, session, cluster, now: at(0), action: Action::Pause(at(0)) }
    }

    /// A put whose first attempt has been silent, so that its hedge is on its way.
    fn hedged(condition: Option<Condition>, deadline_ms: u64) -> Self {
        let mut rig = Self::new(&put(condition), |options| options.deadline = at(deadline_ms));
        assert_eq!(rig.round(), "connect 1, send attempt 0, stamped 0 to 81; wake at 80");
        let until = deadline_ms.min(160) + 1;
        assert_eq!(
            rig.at(80, SILENT),
            format!("hedge at 2: attempt 1, stamped 81 to {until}; avoid 1")
        );
        rig
    }

    fn tell(&mut self, event: Event) -> String {
        let context = Context { now: self.now, session: &self.session, nodes: &self.cluster };
        let step = self.retry.handle(context, event);
        let text = show(&step);
        self.action = step.action;
        text
    }

    fn at(&mut self, ms: u64, event: Event) -> String {
        self.now = at(ms);
        self.tell(event)
    }

    /// Lets a pause pass.
    fn resume(&mut self) -> String {
        let Action::Pause(until) = self.action else { panic!("{:?}", self.action) };
        self.now = until;
        self.tell(Event::Resume)
    }

    /// Begins the next round.
    fn round(&mut self) -> String {
        format!("{}, {}", self.resume(), self.tell(CONNECTED))
    }

    fn observed(&self) -> u64 {
        since_start(self.session.observed())
    }
}

#[test]
fn a_write_that_is_answered_takes_one_round() {
    let mut rig = Rig::new(&put(None), |_| ());
    assert_eq!(rig.round(), "connect 1, send attempt 0, stamped 0 to 81; wake at 80");
    assert_eq!(rig.at(3, written(Role::First, 2)), "answer from First");
    assert_eq!((rig.retry.rounds(), rig.observed()), (1, 2));
}

#[test]
fn a_refused_write_is_new_at_the_next_node_and_has_more_time() {
    let mut rig = Rig::new(&put(None), |_| ());
    rig.round();
    assert_eq!(rig.tell(error(Role::First, ErrorCode::Overloaded)), "pause");
    assert_eq!(rig.round(), "connect 2, send attempt 0, stamped 0 to 162; wake at 161");
    assert_eq!(rig.tell(error(Role::First, ErrorCode::Overloaded)), "pause; refresh");
    assert_eq!(rig.resume(), "connect 3");
    assert_eq!(rig.tell(Event::Unreachable("down".to_owned())), "pause; refresh");
    assert!(rig.round().starts_with("connect 1, send attempt 0"));
    assert_eq!(rig.tell(error(Role::First, ErrorCode::KeyTooLarge)), "refused: KeyTooLarge");
}

#[test]
fn a_last_attempt_without_time_does_not_hide_the_refusals() {
    let mut rig = Rig::new(&Request::Topology { tables: false }, |_| ());
    rig.round();
    rig.tell(error(Role::First, ErrorCode::Overloaded));
    rig.round();
    assert_eq!(rig.at(5_000, SILENT), "nothing: Overloaded; then node 2 did not answer in time");
}

#[test]
fn a_lost_write_is_repeated_after_its_limit_and_stays_unknown() {
    let mut rig = Rig::new(&put(None), |_| ());
    rig.round();
    assert_eq!(rig.tell(Event::Lost { role: Role::First, sent: true }), "pause; refresh");
    assert_eq!(rig.round(), "connect 2, send attempt 1, stamped 81 to 162; wake at 161");
    assert_eq!(rig.tell(error(Role::First, ErrorCode::Forbidden)), "unknown: Forbidden");
}

#[test]
fn a_read_ends_with_the_first_good_answer() {
    let mut rig = Rig::new(&Request::Status, |_| ());
    assert_eq!(rig.round(), "connect 1, send attempt 0, stamped 0 to 0; wake at 40");
    assert_eq!(rig.at(40, SILENT), "hedge at 2: attempt 0, stamped 0 to 0; avoid 1");
    let answer = Event::Answered(Role::Hedge, Response::Value { version: None });
    assert_eq!(rig.at(41, answer), "answer from Hedge");
}

#[test]
fn a_slow_page_is_hedged_and_gets_more_time_in_each_round() {
    let scan = Request::Scan {
        keyspace: "default".into(),
        prefix: Vec::new().into(),
        cursor: None,
        limit: 1000,
        deletes: false,
        level: None,
    };
    let mut rig = Rig::new(&scan, |options| options.scope = Scope::Any);
    assert_eq!(rig.round(), "connect 1, send attempt 0, stamped 0 to 0; wake at 500");
    assert_eq!(rig.at(500, SILENT), "hedge at 2: attempt 0, stamped 0 to 0; avoid 1");
    assert!(matches!(rig.action, Action::Hedge { wake_at, .. } if wake_at == at(1_500)));
    assert_eq!(rig.at(1_500, SILENT), "pause; avoid 1; refresh");
    rig.round();
    assert!(rig.at(2_002, SILENT).starts_with("hedge at 3"));
    assert!(matches!(rig.action, Action::Hedge { wake_at, .. } if wake_at == at(4_002)));
    let page = Response::Page { rows: Vec::new().into(), cursor: None };
    assert_eq!(rig.at(3_900, Event::Answered(Role::First, page)), "answer from First");
}

#[test]
fn work_that_outlasts_the_silence_timeout_at_every_node_gets_more_time() {
    use starling_wire::{BackupRequest, EraseRequest, Freshness, IndexRequest};
    let index = |request| Request::Index { keyspace: "default".into(), request };
    let erase = Request::Erase { keyspace: "default".into(), request: EraseRequest::Obsolete };
    let request = BackupRequest::End { replaces: None };
    let restore = Request::Backup { keyspace: "default".into(), id: 1, request };
    for (request, expected_ms) in [
        (restore, [1_000, 2_000, 4_000]),
        (index(IndexRequest::Forget(Freshness::Now)), [1_000, 2_000, 4_000]),
        (index(IndexRequest::List), [1_000, 2_000, 4_000]),
        (erase, [1_000, 1_000, 2_000]),
    ] {
        let mut rig = Rig::new(&request, |options| {
            options.scope = Scope::Any;
            options.deadline = at(60_000);
        });
        let mut began_ms = 0;
        for allowed_ms in expected_ms {
            rig.round();
            let Action::Send { wake_at, .. } = rig.action else { panic!("{:?}", rig.action) };
            // The pauses between the rounds take a few milliseconds.
            let due_ms = began_ms + allowed_ms;
            assert!((at(due_ms)..at(due_ms + 10)).contains(&wake_at), "{request:?}: {wake_at:?}");
            began_ms = due_ms + 10;
            assert!(rig.at(began_ms, SILENT).starts_with("pause"));
        }
    }
}

#[test]
fn a_put_that_no_node_answers_is_repeated_ever_more_rarely() {
    let mut rig = Rig::new(&put(None), |options| options.deadline = at(60_000));
    let mut now_ms = 0;
    for allowed_ms in [1_000, 1_000, 1_000, 2_000, 4_000] {
        rig.round();
        now_ms += 500;
        rig.at(now_ms, SILENT);
        let Action::Hedge { wake_at, .. } = rig.action else { panic!("{:?}", rig.action) };
        now_ms += allowed_ms;
        assert_eq!(wake_at, at(now_ms));
        assert!(rig.at(now_ms, SILENT).starts_with("pause"));
    }
}

#[test]
fn a_node_is_given_up_only_if_nothing_moves_and_another_is_there() {
    let mut rig = Rig::new(&put(None), |_| ());
    rig.round();
    assert_eq!(rig.at(80, moved(0)), "wait until 160");
    rig.cluster.nodes = 1;
    assert_eq!(rig.at(160, moved(0)), "wait until 240");
    rig.cluster.nodes = 3;
    assert_eq!(rig.at(240, moved(0)), "hedge at 2: attempt 1, stamped 81 to 321; avoid 1");
    assert_eq!(rig.at(1_240, moved(0)), "pause; avoid 1; refresh");
    assert!(rig.round().starts_with("connect 2, send attempt 2, stamped 321 to"));
}

#[test]
fn the_silence_of_a_node_counts_from_its_last_answer() {
    let request =
        Request::Group { group: "g".into(), request: starling_wire::GroupRequest::Offsets };
    let mut rig = Rig::new(&request, |options| options.scope = Scope::Any);
    rig.round();
    assert_eq!(rig.at(1_000, moved(990)), "wait until 1010");
    assert_eq!(rig.at(1_010, moved(1_000)), "pause; avoid 1; refresh");
}

/// After a proposer is killed, the hedge fails as soon as its node has noticed the silence.
#[test]
fn a_silent_node_is_given_up_sooner_once_the_hedge_has_failed() {
    let mut rig = Rig::hedged(Some(Condition::Absent), 5_000);
    assert_eq!(rig.at(400, error(Role::Hedge, ErrorCode::Timeout)), "wait until 500");
    assert_eq!(rig.at(500, SILENT), "pause; avoid 1; refresh");

    let mut rig = Rig::hedged(None, 5_000);
    assert_eq!(rig.at(81, error(Role::Hedge, ErrorCode::Overloaded)), "wait until 500");
    assert_eq!(rig.at(500, moved(0)), "wait until 750");
}

/// A proposer that is cut off still answers some requests, but never this one.
#[test]
fn a_node_is_given_up_despite_other_answers_if_the_outcome_of_the_hedge_is_unknown() {
    let mut rig = Rig::hedged(Some(Condition::Absent), 5_000);
    assert_eq!(rig.at(400, error(Role::Hedge, ErrorCode::Failed)), "wait until 500");
    assert_eq!(rig.at(500, moved(0)), "pause; avoid 1; refresh");
}

#[test]
fn a_hedge_that_is_newer_than_the_first_limit_ends_the_write() {
    let mut rig = Rig::hedged(None, 5_000);
    assert_eq!(rig.at(85, written(Role::Hedge, 83)), "answer from Hedge");
}

/// A put whose first attempt has been silent, and whose hedge has just been sent. Each attempt may
/// take 800 ms to get its timestamp, which is about as long as a transaction allows.
fn hedged_with_long_limits() -> Rig {
    let mut rig = Rig::new(&put(Some(Condition::Absent)), |_| ());
    rig.resume();
    rig.tell(Event::Connected { usual_time: Duration::from_millis(100), progress: (0, 0) });
    assert_eq!(rig.at(800, SILENT), "hedge at 2: attempt 1, stamped 801 to 1601; avoid 1");
    rig
}

/// No retry could be stamped before the limit of the hedge, so the wait delays none.
#[test]
fn a_write_whose_first_attempt_fails_still_waits_for_its_hedge() {
    let failures = || {
        let errors = [ErrorCode::Overloaded, ErrorCode::Timeout].map(|it| error(Role::First, it));
        errors.into_iter().chain([Event::Lost { role: Role::First, sent: true }])
    };
    for failure in failures() {
        let mut rig = hedged_with_long_limits();
        assert_eq!(rig.at(900, failure), "wait until 1500");
        assert_eq!(rig.at(950, written(Role::Hedge, 940)), "answer from Hedge");
    }
    for failure in failures() {
        let mut rig = hedged_with_long_limits();
        rig.at(900, failure);
        assert!(rig.at(1_500, SILENT).starts_with("pause"));
        assert!(rig.round().contains("stamped 1601 to"));
    }
}

#[test]
fn a_write_succeeds_only_once_its_hedge_cannot_replace_it() {
    let mut rig = Rig::hedged(None, 5_000);
    // The cluster time may run a sixteenth slower than the client's.
    assert_eq!(rig.at(90, written(Role::First, 5)), "wait until 173");
    assert_eq!(rig.at(173, SILENT), "pause");
    assert_eq!(rig.resume(), "answer from First");
    assert_eq!(rig.observed(), 161, "later writes are newer than the hedge");

    let mut rig = Rig::hedged(None, 5_000);
    rig.at(90, written(Role::First, 5));
    assert_eq!(rig.at(95, error(Role::Hedge, ErrorCode::Overloaded)), "answer from First");
    assert_eq!(rig.observed(), 5);

    let mut rig = Rig::hedged(None, 5_000);
    rig.at(90, written(Role::First, 5));
    assert_eq!(rig.at(95, written(Role::Hedge, 5)), "answer from Hedge");
}

#[test]
fn a_write_asks_for_the_time_instead_of_waiting_out_its_doubt() {
    let mut rig = Rig::new(&put(None), |options| options.deadline = at(10_400));
    rig.action = Action::Pause(at(10_000));
    rig.round();
    rig.tell(error(Role::First, ErrorCode::Failed));
    rig.round();
    // After ten seconds, the cluster time may be 625 ms behind the client's estimate.
    assert_eq!(rig.tell(written(Role::First, 10_000)), "pause; refresh");
    rig.session.note_time(at(10_005), at(10_003), START_MS + 10_004);
    assert_eq!(rig.resume(), "answer from First");
    assert!(at(10_081) < rig.now && rig.now < at(10_120), "{:?}", rig.now);
}

#[test]
fn a_write_is_unknown_if_the_deadline_comes_before_the_limit_of_its_hedge() {
    let mut rig = Rig::hedged(None, 150);
    assert_eq!(rig.at(90, written(Role::First, 5)), "wait until 150");
    assert_eq!(rig.at(150, SILENT), "pause");
    assert!(rig.resume().starts_with("unknown"));
}

#[test]
fn a_conflict_counts_only_if_it_was_judged_last() {
    let conflicted = || {
        let mut rig = Rig::hedged(Some(Condition::Absent), 5_000);
        assert_eq!(rig.at(90, conflict(Role::First)), "wait until 1090");
        rig
    };
    assert_eq!(conflicted().tell(written(Role::Hedge, 95)), "answer from Hedge");
    assert_eq!(conflicted().tell(conflict(Role::Hedge)), "conflict from Hedge");
    let refused = error(Role::Hedge, ErrorCode::Overloaded);
    assert_eq!(conflicted().tell(refused), "conflict from First");
    assert_eq!(conflicted().tell(error(Role::Hedge, ErrorCode::Timeout)), "pause; refresh");
    let mut rig = conflicted();
    assert_eq!(rig.at(1_090, SILENT), "pause; refresh");
    assert!(rig.round().starts_with("connect 2, send attempt 2, stamped 161 to"));
}

/// The limit of a hedge can be further ahead than nodes accept as observed.
#[test]
fn the_open_hedge_of_a_conditional_write_does_not_push_later_writes_ahead() {
    let mut rig = Rig::hedged(Some(Condition::Absent), 5_000);
    assert_eq!(rig.at(90, written(Role::First, 70)), "answer from First");
    assert_eq!(since_start(rig.session.observed()), 70);
}

/// After all clocks were set back, the cluster time runs slow. Limits that ran ahead of it would
/// make nodes refuse the next retry for its clock.
#[test]
fn limits_follow_a_cluster_time_that_runs_slow() {
    let limit_after = |stamp_ms| {
        let write = || Rig::new(&put(None), |options| options.deadline = at(20_000));
        let mut first = Rig { action: Action::Pause(at(8_000)), ..write() };
        first.round();
        first.tell(written(Role::First, stamp_ms));
        let mut next = Rig { action: Action::Pause(at(8_000)), session: first.session, ..write() };
        next.round();
        let Action::Send { header, .. } = next.action else { panic!("{:?}", next.action) };
        since_start(header.until)
    };
    assert_eq!(limit_after(8_000), 8_081);
    assert_eq!(limit_after(7_600), 7_681);
    assert_eq!(limit_after(1), 7_581, "it is never slower than by a sixteenth");
}

#[test]
fn a_refusal_for_the_clock_asks_for_the_cluster_time() {
    let mut rig = Rig::new(&put(None), |_| ());
    rig.round();
    assert_eq!(rig.tell(error(Role::First, ErrorCode::ClockSkew)), "pause; refresh");
}

#[test]
fn without_the_cluster_time_a_write_has_no_limit_and_no_hedge() {
    let mut rig = Rig::new(&put(None), |_| ());
    rig.session = Session::default();
    assert_eq!(rig.round(), "connect 1, send attempt 0, stamped 0 to 0; wake at 1000");
    assert_eq!(rig.at(1_000, SILENT), "pause; avoid 1; refresh");
}

#[test]
fn a_write_that_did_not_happen_is_not_made_unknown_at_the_end() {
    let mut rig = Rig::new(&put(None), |options| options.deadline = at(200));
    rig.round();
    assert_eq!(rig.at(70, error(Role::First, ErrorCode::Unavailable)), "nothing: Unavailable");
}

#[test]
fn a_request_that_cannot_go_on_says_whether_it_may_have_happened() {
    let aborted = || Event::Aborted("no".to_owned());
    assert_eq!(Rig::new(&put(None), |_| ()).tell(aborted()), "nothing: no");
    assert_eq!(
        Rig::new(&put(None), |options| options.is_repeated = true).tell(aborted()),
        "unknown: no"
    );
    assert_eq!(Rig::hedged(None, 5_000).tell(aborted()), "unknown: no");
    for (sent, result) in [(false, "Closed"), (true, "unknown: node 1 stopped responding")] {
        let mut rig = Rig::new(&put(None), |_| ());
        rig.round();
        rig.cluster.is_closed.set(true);
        assert_eq!(rig.tell(Event::Lost { role: Role::First, sent }), format!("{result}; refresh"));
    }
    let mut rig = Rig::new(&put(None), |_| ());
    rig.cluster.nodes = 0;
    assert_eq!(rig.resume(), "NoMembers");
}

proptest! {
    /// Whatever fails, in whatever order.
    #[test]
    fn attempts_follow_all_open_ones_and_the_verdict_is_true(
        fates in prop::collection::vec((0..5_u8, any::<bool>()), 0..30),
    ) {
        let (mut rig, mut fates) = (Rig::new(&put(None), |_| ()), fates.into_iter());
        // The limits of attempts that may take effect, and the last one of each role if it is due.
        let (mut open, mut due) = (Vec::<u64>::new(), [None, None]);
        let failure = loop {
            let (sent, wake_at) = match rig.action.clone() {
                Action::Done(result) => break result.unwrap_err(),
                Action::Pause(_) => {
                    due = [None, None];
                    rig.round();
                    continue;
                }
                Action::Send { header, wake_at } => (Some((0, header)), wake_at),
                Action::Hedge { header, wake_at, .. } => (Some((1, header)), wake_at),
                Action::Wait(wake_at) => (None, wake_at),
                Action::Connect(_) => unreachable!("`round` connects"),
            };
            prop_assert!(wake_at <= at(5_000));
            if let Some((role, header)) = sent {
                prop_assert_eq!(usize::from(header.attempt), open.len());
                prop_assert!(open.iter().all(|until| *until <= header.observed));
                open.push(header.until);
                due[role] = Some(header.until);
            }
            let (fate, is_hedge) = fates.next().unwrap_or((0, false));
            let which = usize::from(due[0].is_none() || is_hedge && due[1].is_some());
            let role = [Role::First, Role::Hedge][which];
            if fate == 0 {
                rig.now = wake_at;
                rig.tell(SILENT);
                continue;
            }
            let until = due[which].take().unwrap();
            if fate <= 2 {
                open.remove(open.iter().rposition(|limit| *limit == until).unwrap());
            }
            rig.tell(match fate {
                1 => error(role, ErrorCode::Overloaded),
                2 => Event::Lost { role, sent: false },
                3 => Event::Lost { role, sent: true },
                _ => error(role, ErrorCode::Timeout),
            });
        };
        prop_assert_eq!(matches!(failure, Failure::Unknown(_)), !open.is_empty());
    }
}

#[test]
fn a_request_does_not_wait_for_a_refresh_that_stays_away() {
    let mut rig = Rig::new(&put(None), |_| {});
    let epochs = [10, 50, 100].map(|ms| {
        rig.round();
        let Action::Send { header, .. } = rig.action else { panic!("{:?}", rig.action) };
        assert_eq!(rig.at(ms, error(Role::First, ErrorCode::WrongEpoch)), "pause; refresh");
        header.epoch
    });
    assert_eq!(epochs, [1, 1, 0], "no node refuses epoch 0");
}

#[test]
fn a_conditional_write_is_retried_after_one_slow_refusal_if_as_much_time_is_left() {
    for (refused_ms, next) in [(230, "pause"), (270, "nothing: ")] {
        let mut rig = Rig::new(&put(Some(Condition::Absent)), |options| options.deadline = at(500));
        rig.round();
        let step = rig.at(refused_ms, error(Role::First, ErrorCode::Overloaded));
        assert!(step.starts_with(next), "{step}");
    }
}

/// With a fixed time, busy nodes finished no attempt of a large erasure, and each one added to their load.
#[test]
fn an_erasure_gets_time_for_each_of_its_keys() {
    for (keys, wanted_ms) in [(1, 1_004), (500, 3_000), (1_024, 3_000)] {
        let keys = (0..keys).map(|key: u32| key.to_be_bytes().to_vec().into()).collect();
        let request = starling_wire::EraseRequest::CountedKeys(keys);
        let erasure = Request::Erase { keyspace: "default".into(), request };
        let mut rig =
            Rig::new(&erasure, |options| (options.scope, options.is_write) = (Scope::Any, true));
        let until = wanted_ms + 1;
        let sent = format!("send attempt 0, stamped 0 to {until}; wake at {wanted_ms}");
        assert_eq!(rig.round(), format!("connect 1, {sent}"));
    }
}
