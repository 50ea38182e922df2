//! [`Call`]: one request with its retries, until there is an answer or the timeout has passed.
//!
//! Invariants ([G2]):
//!
//! - All attempts have the same request id. `attempt` counts earlier ones that may have taken
//!   effect, so that the coordinator looks for their event before it makes another.
//! - A write that may have been sent never fails with "nothing happened".
//! - A node is given up only if nothing moves. Uploading a large request counts as progress. Long
//!   before that, another home replica gets the request, too. A read ends with the first good
//!   answer.
//! - A write has succeeded once no attempt can make another event that is newer than what others
//!   write from then on.
//! - A conditional write is refused only by an attempt that was judged after all open ones.
//! - Nothing outlives the deadline. The pause between attempts doubles, with jitter.
//! - A write that certainly did not happen is not retried if less time is left than an answer
//!   takes. The retry would only make the outcome unknown.
//!
//! [G2]: https://github.com/starling-db/starling/blob/main/GUARANTEES.md#g2-error

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{Fuse, FusedFuture};
use starling_clock::NodeId;
use tokio::time::{sleep, sleep_until, timeout, timeout_at};

use crate::client::Inner;
use crate::connection::{NoAnswer, NodeConnection};
use crate::error::ClientError;
use crate::routing::{Routing, Standing};
use crate::time::{self, Deadline};
use crate::transport::TlsError;
use starling_wire::{ErrorCode, ErrorKind, Header, Request, RequestId, Response, WireError};

/// Pause before the second attempt, and the longest pause.
const PAUSE_FIRST: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// If a node is silent for this many times its usual time of an answer, and at least for so long,
/// another one is asked, too.
const USUAL_TIMES: u32 = 8;
const PATIENCE_MIN: Duration = Duration::from_millis(40);
/// The same for connecting to a node.
const CONNECT_PATIENCE_MIN: Duration = Duration::from_millis(250);
/// The same for writes: one that arrives later than this at its node does not happen there.
const WRITE_PATIENCE_MIN: Duration = Duration::from_millis(80);

/// How far an attempt may be stamped ahead of the cluster's time, because of the ones before it.
const AHEAD_MAX: Duration = Duration::from_millis(100);

/// How many times refused writes double their patience.
const DOUBLINGS_MAX: u32 = 5;

/// Slowest rate at which nodes are expected to store a payload, in bytes per second.
const PACE: u32 = 4 << 20;

/// Where to send a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target<'a> {
    /// A home replica of this key in this keyspace; any node if none is known.
    Key(&'a str, &'a [u8]),
    /// Any node.
    Any,
    /// Only this node.
    Node(NodeId),
}

/// A request with its retries.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    client: &'a Inner,
    request: &'a Request,
    target: Target<'a>,
    id: RequestId,
    timeout: Duration,
    changes_something: bool,
    /// Attempts that may have taken effect.
    unknown: u8,
    attempts: u32,
    /// The longest wait for an answer.
    slowest: Duration,
    /// Attempts that were refused, maybe because they arrived too late.
    refused: u32,
    /// The greatest time that an event of attempts without a clear answer may have.
    until: u64,
    /// Nodes that failed in this round over all nodes.
    tried: Vec<NodeId>,
    /// The last node that was asked.
    asked: Option<NodeId>,
    problem: String,
    last: Option<WireError>,
}

/// The answer of a node that was asked as well.
enum Other {
    Answer(Response),
    /// Nothing happened there, and nothing will.
    Refused,
    /// It may have taken effect.
    Unknown,
}

/// The result of an attempt.
enum Outcome {
    Answer(Response),
    /// It did not reach the node.
    NotSent(String),
    /// It may have reached the node.
    NoAnswer(String),
    /// The deadline has passed.
    TimeUp {
        sent: bool,
    },
}

impl<'a> Call<'a> {
    pub(crate) fn new(client: &'a Inner, request: &'a Request, target: Target<'a>) -> Self {
        Self {
            client,
            request,
            target,
            id: client.next_request(),
            timeout: client.config.request_timeout,
            changes_something: false,
            unknown: 0,
            attempts: 0,
            slowest: Duration::ZERO,
            refused: 0,
            until: 0,
            tried: Vec::new(),
            asked: None,
            problem: String::new(),
            last: None,
        }
    }

    /// Marks the request as a write: an attempt without an answer may have taken effect.
    pub(crate) fn changes_something(mut self) -> Self {
        self.changes_something = true;
        self
    }

    pub(crate) fn timeout(mut self, timeout: Option<Duration>) -> Self {
        self.timeout = timeout.unwrap_or(self.timeout);
        self
    }

    /// Sets the request id. `repeated`: an earlier call with it may have taken effect.
    pub(crate) fn named(mut self, name: Option<RequestId>, repeated: bool) -> Self {
        self.id = name.unwrap_or(self.id);
        self.unknown = u8::from(repeated);
        self
    }

    pub(crate) fn id(&self) -> RequestId {
        self.id
    }

    /// How many times the request was sent.
    pub(crate) fn attempts(&self) -> u32 {
        self.attempts
    }

    /// The error for a response of the wrong kind.
    pub(crate) fn unexpected_response(&self, response: &Response) -> ClientError {
        let problem = match response {
            Response::Error(error) => format!("unexpected error: {error}"),
            _ => "the response does not match the request".to_owned(),
        };
        ClientError::Protocol { node: self.asked.unwrap_or_default(), problem }
    }

    /// Sends the request until it succeeds or fails permanently. Never returns [`Response::Error`].
    pub(crate) async fn run(&mut self) -> Result<Response, ClientError> {
        let deadline = Deadline::after(self.timeout);
        let client = self.client;
        let turn = timeout_at(deadline.at(), client.in_flight.acquire());
        let _turn = match turn.await {
            Ok(Ok(turn)) => turn,
            Ok(Err(_)) => return Err(ClientError::Closed),
            Err(_) => {
                "too many requests of this client are in flight".clone_into(&mut self.problem);
                return Err(self.give_up());
            }
        };
        let mut pause = PAUSE_FIRST;
        loop {
            let outcome = match self.attempt(deadline).await {
                Err(error) if self.unknown > 0 => {
                    self.problem = error.to_string();
                    return Err(self.give_up());
                }
                outcome => outcome?,
            };
            match outcome {
                Outcome::Answer(Response::Error(error)) => self.classify(error)?,
                Outcome::Answer(response) => return Ok(response),
                // A node's error says more than a failed connection to another.
                Outcome::NotSent(_) if self.last.is_some() => {}
                Outcome::NotSent(problem) => self.problem = problem,
                Outcome::NoAnswer(problem) => {
                    self.count_unknown();
                    self.problem = problem;
                }
                Outcome::TimeUp { sent } => {
                    if sent {
                        self.count_unknown();
                    }
                    return Err(self.give_up());
                }
            }
            if client.in_flight.is_closed() {
                return Err(if self.unknown > 0 { self.give_up() } else { ClientError::Closed });
            }
            // Nodes refuse what is too far ahead of their time.
            let ahead = client.time_until(self.until).saturating_sub(AHEAD_MAX);
            let pause_now = jittered(pause, self.id, self.attempts).max(ahead);
            // Allow for twice the slowest answer so far.
            let would_be_unknown = self.changes_something && self.unknown == 0;
            let needed = if would_be_unknown { 2 * self.slowest } else { Duration::ZERO };
            if deadline.remaining() <= pause_now + needed {
                return Err(self.give_up());
            }
            sleep(pause_now).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    fn count_unknown(&mut self) {
        if self.changes_something {
            self.unknown = self.unknown.saturating_add(1);
        }
    }

    /// Decides whether a node's error ends the call.
    fn classify(&mut self, error: WireError) -> Result<(), ClientError> {
        match error.kind() {
            // An earlier attempt may still have taken effect.
            ErrorKind::ChangeRequest if self.unknown == 0 => {
                return Err(ClientError::Refused(error));
            }
            ErrorKind::ChangeRequest => {
                self.problem = error.to_string();
                self.last = Some(error);
                return Err(self.give_up());
            }
            ErrorKind::NothingHappened | ErrorKind::TryElsewhere => self.refused += 1,
            ErrorKind::Unknown => self.count_unknown(),
        }
        // The cluster's time may not be what it seemed.
        if error.code == ErrorCode::WrongEpoch || 1 < self.refused {
            self.client.request_refresh();
        }
        self.problem = error.to_string();
        self.last = Some(error);
        Ok(())
    }

    fn give_up(&mut self) -> ClientError {
        let timeout = self.timeout;
        let problem = std::mem::take(&mut self.problem);
        let last = self.last.take();
        if self.unknown > 0 {
            ClientError::Unknown { request: self.id, timeout, problem, last }
        } else {
            ClientError::NothingHappened { timeout, problem, last }
        }
    }

    /// The next node to ask.
    fn choose(&mut self, routing: &Routing) -> Result<NodeId, ClientError> {
        let key = match self.target {
            // The first node is asked before the members are known.
            Target::Node(node) => return Ok(node),
            Target::Key(keyspace, key) => Some((keyspace, key)),
            Target::Any => None,
        };
        let turn = self.client.next_turn();
        let failed = |node| self.client.nodes.is_cooling(node);
        let mut picked = routing.pick(key, self.changes_something, turn, &self.tried, failed);
        if picked.is_none_or(|(_, standing)| standing != Standing::Good) {
            // One that has answered is asked again before one that is likely dead.
            let again = routing.pick(key, self.changes_something, turn, &[], failed);
            let standing =
                |picked: Option<(NodeId, Standing)>| picked.map(|(_, standing)| standing);
            if picked.is_none() || standing(again) < standing(picked) {
                self.tried.clear();
                picked = again;
            }
        }
        let nobody = || ClientError::NoNode("the cluster has no members".to_owned());
        picked.map(|(node, _)| node).ok_or_else(nobody)
    }

    /// A node that is more likely to answer than `node`.
    fn alternative(&self, routing: &Routing, node: NodeId) -> Option<NodeId> {
        let key = match self.target {
            Target::Node(_) => return None,
            Target::Key(keyspace, key) => Some((keyspace, key)),
            Target::Any => None,
        };
        let failed = |other| other == node || self.client.nodes.is_cooling(other);
        let turn = self.client.next_turn();
        let pick = |tried| {
            let picked = routing.pick(key, self.changes_something, turn, tried, failed);
            picked.filter(|(_, standing)| *standing == Standing::Good).map(|(node, _)| node)
        };
        pick(&self.tried).or_else(|| pick(&[]))
    }

    /// How long it takes to send the request over a slow network.
    fn upload_time(&self) -> Duration {
        let size = u32::try_from(self.request.payload_size()).unwrap_or(u32::MAX);
        Duration::from_secs(1) * size / PACE
    }

    /// How long a node may be silent before it is given up.
    fn silence(&self) -> Duration {
        self.client.config.silence_timeout + self.upload_time()
    }

    /// How long a node may be silent before another one is asked as well.
    fn patience(&self, connection: &NodeConnection) -> Duration {
        // Others are answered when there is something to say.
        let Target::Key(..) = self.target else { return self.silence() };
        let least = if self.changes_something { WRITE_PATIENCE_MIN } else { PATIENCE_MIN };
        let patience = (connection.usual_time() * USUAL_TIMES).max(least) + self.upload_time();
        if self.refused == 0 {
            return patience;
        }
        // The network may be slower than that, or the cluster's time not what it seemed.
        patience.max(self.slowest) * 2_u32.pow(self.refused.min(DOUBLINGS_MAX))
    }

    /// Asks another node while the answer of `node` is due.
    async fn ask_another(
        &self,
        node: NodeId,
        (header, until): (&Header, u64),
        routing: &Routing,
        deadline: Deadline,
    ) -> Other {
        let Some(other) = self.alternative(routing, node) else { return Other::Refused };
        let Ok(connection) = self.client.nodes.connect(other, deadline).await else {
            return Other::Refused;
        };
        let mut header = Header { timeout_ms: deadline.remaining_ms(), ..*header };
        if self.changes_something {
            header.attempt = header.attempt.saturating_add(1);
            header.observed = header.observed.max(header.until);
            header.until = until;
        }
        let mut sent = false;
        match connection.ask(&header, self.request, &mut sent).await {
            Ok(Response::Error(error)) if error.kind() == ErrorKind::Unknown => Other::Unknown,
            Err(_) if sent => Other::Unknown,
            Ok(Response::Error(_)) | Err(_) => Other::Refused,
            Ok(answer) => Other::Answer(answer),
        }
    }

    /// Whether an attempt without a clear answer may make an event that is newer than the one in
    /// this answer.
    fn may_be_replaced(&self, answer: &Response, until: u64) -> bool {
        let is_plain = matches!(self.request, Request::Write { condition: None, .. });
        matches!(answer, Response::Written { stamp, .. } if stamp.0.time.packed() <= until)
            && is_plain
    }

    /// Connects to `node`, which may take long if it has stopped. Meanwhile, others may be there.
    async fn connect(
        &self,
        routing: &Routing,
        node: NodeId,
        deadline: Deadline,
    ) -> Result<Arc<NodeConnection>, ClientError> {
        let nodes = &self.client.nodes;
        if let Some(connection) = nodes.connected(node) {
            return Ok(connection);
        }
        let connecting = nodes.connect(node, deadline);
        let connected = |_| routing.members().find_map(|other| nodes.connected(other));
        let other = self.alternative(routing, node).and_then(connected);
        let Some(other) = other else { return connecting.await };
        let patience = (other.usual_time() * USUAL_TIMES).max(CONNECT_PATIENCE_MIN);
        timeout(patience, connecting).await.unwrap_or_else(|_| {
            nodes.cool(node);
            let problem = "connecting takes longer than asking another node".to_owned();
            Err(ClientError::Unreachable { node, problem })
        })
    }

    async fn attempt(&mut self, deadline: Deadline) -> Result<Outcome, ClientError> {
        let routing = self.client.routing();
        let node = self.choose(&routing)?;
        self.asked = Some(node);
        let connection = match self.connect(&routing, node, deadline).await {
            Ok(connection) => connection,
            Err(error @ ClientError::UnknownNode(_)) if matches!(self.target, Target::Node(_)) => {
                return Err(error);
            }
            Err(error) => {
                self.tried.push(node);
                self.client.request_refresh();
                return Ok(Outcome::NotSent(error.to_string()));
            }
        };
        let silence = self.silence();
        let mut patience = self.patience(&connection);
        let observed = self.client.observed().max(self.until);
        let mut until = 0;
        if self.changes_something {
            // Nobody else can be asked as long as this attempt may make an event.
            until = self.client.time_after(observed, patience);
            patience = if until == 0 { silence } else { self.client.time_until(until) };
        }
        let patience = patience.min(silence);
        let header = Header {
            request: self.id,
            attempt: self.unknown,
            timeout_ms: deadline.remaining_ms(),
            epoch: routing.epoch(),
            observed,
            until,
        };
        self.attempts += 1;
        let asked_at = time::now();
        let (outcome, other) =
            self.wait(&connection, &header, &routing, (patience, deadline)).await;
        let (is_clear, has_succeeded) = match &outcome {
            Outcome::Answer(Response::Error(error)) => (error.kind() != ErrorKind::Unknown, false),
            Outcome::Answer(_) => (true, true),
            Outcome::NotSent(_) => (true, false),
            Outcome::NoAnswer(_) | Outcome::TimeUp { .. } => (false, false),
        };
        if !is_clear {
            self.until = self.until.max(until);
        }
        if let Some(until) = other {
            // The attempt that was not answered may still have an effect.
            self.until = self.until.max(until);
            if !has_succeeded {
                self.count_unknown();
            }
        }
        self.slowest = self.slowest.max(asked_at.elapsed());
        if let (Outcome::NotSent(_) | Outcome::NoAnswer(_), Some(reason)) =
            (&outcome, connection.refused_certificate())
        {
            return Err(TlsError::NotAccepted { node, reason }.into());
        }
        match outcome {
            Outcome::Answer(Response::Error(_)) => self.tried.push(node),
            Outcome::Answer(ref response) => {
                if self.may_be_replaced(response, self.until) {
                    let open = self.client.time_until_past(self.until);
                    if deadline.remaining() < open {
                        sleep_until(deadline.at()).await;
                        return Ok(Outcome::TimeUp { sent: true });
                    }
                    sleep(open).await;
                }
                // What comes next is newer than all attempts.
                self.client.observe_packed(self.until);
                if let Response::Topology(topology) = response {
                    self.client.note_time(asked_at, topology.time_ms);
                }
                self.observe(response);
            }
            Outcome::NotSent(_) | Outcome::NoAnswer(_) => {
                self.tried.push(node);
                self.client.request_refresh();
            }
            Outcome::TimeUp { .. } => {
                self.problem = format!("node {node} did not answer in time");
            }
        }
        Ok(outcome)
    }

    /// Waits for the answer until the deadline, or until the node has been silent for too long
    /// while others are healthy. If another node was asked, too, also returns the greatest time
    /// that the attempt which was not answered may be stamped with.
    async fn wait(
        &self,
        connection: &NodeConnection,
        header: &Header,
        routing: &Routing,
        (patience, deadline): (Duration, Deadline),
    ) -> (Outcome, Option<u64>) {
        let (node, silence) = (connection.node(), self.silence());
        let mut sent = false;
        let mut has_asked_other = false;
        let mut open_until = None;
        let ended = 'wait: {
            let mut seen = connection.progress();
            let asked_at = time::now();
            let asking = pin!(connection.ask(header, self.request, &mut sent));
            let mut asking = asking.fuse();
            let mut other = pin!(Fuse::terminated());
            loop {
                let wait = if has_asked_other { silence } else { patience };
                let look_at = deadline.at().min(time::now() + wait);
                tokio::select! {
                    biased;
                    answer = &mut asking => {
                        // Refusals are quick, however busy the node is.
                        if answer.as_ref().is_ok_and(|it| !matches!(it, Response::Error(_))) {
                            connection.note_answer(asked_at.elapsed());
                        }
                        let (Ok(first), Some(until)) = (&answer, open_until) else {
                            break 'wait Some(answer);
                        };
                        // The other attempt is judged later, when the condition may hold.
                        let is_conflict = matches!(first, Response::Conflict { .. });
                        if !is_conflict && !self.may_be_replaced(first, until) {
                            break 'wait Some(answer);
                        }
                        let open =
                            if is_conflict { silence } else { self.client.time_until_past(until) };
                        let second = if other.is_terminated() {
                            None
                        } else {
                            timeout(open.min(deadline.remaining()), other).await.ok()
                        };
                        break 'wait match second.unwrap_or(Other::Unknown) {
                            Other::Answer(second) => {
                                open_until = None;
                                Some(Ok(second))
                            }
                            Other::Refused => {
                                open_until = None;
                                Some(answer)
                            }
                            Other::Unknown if is_conflict => Some(Err(NoAnswer::Lost)),
                            Other::Unknown => Some(answer),
                        };
                    }
                    answer = &mut other => match answer {
                        Other::Answer(answer) => {
                            open_until = Some(header.until);
                            break 'wait Some(Ok(answer));
                        }
                        Other::Refused => {
                            open_until = None;
                            continue;
                        }
                        Other::Unknown => continue,
                    },
                    () = sleep_until(look_at) => {}
                }
                if deadline.remaining().is_zero() {
                    break 'wait None;
                }
                let before = std::mem::replace(&mut seen, connection.progress());
                if before != seen || self.alternative(routing, node).is_none() {
                    continue;
                }
                self.client.nodes.cool(node);
                if has_asked_other || silence <= patience {
                    break 'wait Some(Err(NoAnswer::Lost));
                }
                has_asked_other = true;
                let until = if header.until == 0 { 0 } else { self.client.time_after(0, patience) };
                open_until = Some(until);
                other.set(self.ask_another(node, (header, until), routing, deadline).fuse());
            }
        };
        let outcome = match ended {
            Some(Ok(response)) => Outcome::Answer(response),
            Some(Err(NoAnswer::Lost)) if sent => {
                Outcome::NoAnswer(format!("node {node} stopped responding"))
            }
            Some(Err(_)) => Outcome::NotSent(format!("the connection to node {node} is lost")),
            None => Outcome::TimeUp { sent },
        };
        (outcome, open_until)
    }

    /// Advances the client to the hybrid times in a response.
    fn observe(&self, response: &Response) {
        let client = self.client;
        match response {
            Response::Written { stamp, .. } | Response::Conflict { newest: Some(stamp) } => {
                client.observe(stamp.0.time);
            }
            Response::Value { version } => {
                client.observe_newest(version.iter().map(|version| version.stamp.0));
            }
            Response::History { versions, .. } => {
                client.observe_newest(versions.iter().map(|version| version.stamp.0));
            }
            Response::Page { rows, .. } => {
                client.observe_newest(rows.iter().map(|row| row.version.stamp.0));
            }
            Response::Topology(_)
            | Response::Status(_)
            | Response::KeyspaceCreated { .. }
            | Response::KeyspaceAltered { .. }
            | Response::KeyspaceDropped { .. }
            | Response::Keyspaces { .. }
            | Response::Group(_)
            | Response::Release(_)
            | Response::Import { .. }
            | Response::Error(_)
            | Response::Conflict { newest: None }
            | Response::NotKept { .. } => {}
        }
    }
}

/// A random time from half of `pause` to all of it, so that callers that failed together do not
/// return together.
fn jittered(pause: Duration, id: RequestId, attempts: u32) -> Duration {
    let mixed = (id.client ^ id.sequence.rotate_left(32) ^ u64::from(attempts))
        .wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let part = u32::try_from(mixed >> 54).expect("10 bits");
    pause / 2 + pause * part / 2048
}
