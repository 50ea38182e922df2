//! [`Call`]: one request with its retries, until there is an answer or the timeout has passed.
//!
//! The [`Retry`] state machine makes every decision. This file carries out its actions with
//! connections and timers, and reports the results back to it. A request that is answered at once
//! needs no task and no allocation here.
//!
//! A call consists of *rounds*. In each round the request goes to one node. If that node is slow, a
//! copy of the request, the *hedge*, may go to a second node.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Fuse;
use starling_client_core::Health;
use starling_client_core::retry::{
    self, Action, Caller, Cause, Context, Event, Failure, Options, Retry, Role, Scope,
};
use starling_clock::NodeId;
use starling_wire::{ErrorCode, ErrorKind, Header, Request, RequestId, Response, Variation};
use tokio::sync::{AcquireError, SemaphorePermit};
use tokio::time::error::Elapsed;
use tokio::time::{sleep_until, timeout, timeout_at};

use crate::connection::{NoAnswer, NodeConnection};
use crate::error::ClientError;
use crate::hot_keys::Turn;
use crate::inner::Inner;
use crate::routing::Routing;
use crate::time::{self, Deadline};
use crate::transport::TlsError;
use crate::work::Needs;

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

/// Whether another round may follow one that has failed.
#[derive(Clone, Copy, Debug)]
enum Retries {
    UntilTimeout,
    /// See [`Call::until_sent_away`].
    UntilSentAway,
    Never,
}

/// The permits that a call holds while it runs: its turn among the requests for a hot key, if the
/// key is hot, and its slot among all requests of the client.
type Permits<'a> = (Option<Turn<'a>>, Result<SemaphorePermit<'a>, AcquireError>);

/// A request with its retries.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    client: &'a Inner,
    request: &'a Request,
    target: Target<'a>,
    id: RequestId,
    timeout: Duration,
    changes_something: bool,
    is_repeated: bool,
    /// Whether the limit of the program that a node serves applies to this call.
    has_callers_limit: bool,
    open_limit: Option<&'a AtomicU64>,
    /// See [`Self::reporting`].
    current_node: Option<&'a AtomicU64>,
    /// See [`Self::in_turn`].
    turn: Option<usize>,
    retries: Retries,
    attempts: u32,
    asked: NodeId,
    variation: Variation,
}

impl Inner {
    pub(crate) fn call<'a>(&'a self, request: &'a Request, target: Target<'a>) -> Call<'a> {
        Call {
            client: self,
            request,
            target,
            id: self.next_request(),
            timeout: self.config.request_timeout,
            changes_something: false,
            is_repeated: false,
            has_callers_limit: true,
            open_limit: None,
            current_node: None,
            turn: None,
            retries: Retries::UntilTimeout,
            attempts: 0,
            asked: NodeId::default(),
            variation: Variation::default(),
        }
    }
}

impl<'a> Call<'a> {
    /// Marks the request as a write: an attempt without an answer may have taken effect.
    pub(crate) fn changes_something(mut self) -> Self {
        self.changes_something = true;
        self
    }

    pub(crate) fn timeout(mut self, timeout: Option<Duration>) -> Self {
        self.timeout = timeout.unwrap_or(self.timeout);
        self
    }

    /// Sets the request id, if `name` has one. `repeated` means that an earlier call with the same
    /// id may have taken effect.
    pub(crate) fn named(mut self, name: Option<RequestId>, repeated: bool) -> Self {
        self.id = name.unwrap_or(self.id);
        self.is_repeated = repeated;
        self
    }

    /// Lets the call go on after the limit of the program that a node serves. This is for steps that
    /// only complete what has begun in time.
    pub(crate) fn past_callers_limit(mut self) -> Self {
        self.has_callers_limit = false;
        self
    }

    /// Orders the call after `open_limit`, and raises that to the limit of each attempt that it
    /// sends. So a later call can follow this one, even if this one is cancelled.
    pub(crate) fn following(mut self, open_limit: &'a AtomicU64) -> Self {
        self.open_limit = Some(open_limit);
        self
    }

    /// Keeps the id of the node that is being asked in `current_node`, while the call runs.
    pub(crate) fn reporting(mut self, current_node: &'a AtomicU64) -> Self {
        self.current_node = Some(current_node);
        self
    }

    /// Prefers the member whose turn this is, instead of spreading calls over all members.
    pub(crate) fn in_turn(mut self, turn: usize) -> Self {
        self.turn = Some(turn);
        self
    }

    /// Ends the call when its first round fails, for a caller that retries by itself.
    pub(crate) fn only_once(mut self) -> Self {
        self.retries = Retries::Never;
        self
    }

    /// Ends the call when a node says that it cannot serve the request, but another node may. This is
    /// for a call to one node, whose caller can find another.
    pub(crate) fn until_sent_away(mut self) -> Self {
        self.retries = Retries::UntilSentAway;
        self
    }

    pub(crate) fn id(&self) -> RequestId {
        self.id
    }

    /// How many times the request was sent.
    pub(crate) fn attempts(&self) -> u32 {
        self.attempts
    }

    /// How the request has varied from an earlier one with its id.
    pub(crate) fn variation(&self) -> &Variation {
        &self.variation
    }

    /// The last node that was asked.
    pub(crate) fn asked(&self) -> NodeId {
        self.asked
    }

    /// The error for a response of the wrong kind.
    pub(crate) fn unexpected_response(&self, response: &Response) -> ClientError {
        let problem = match response {
            Response::Error(error) => format!("unexpected error: {error}"),
            _ => "the response does not match the request".to_owned(),
        };
        ClientError::Protocol { node: self.asked(), problem }
    }

    /// Sends the request until it succeeds or fails permanently. Never returns [`Response::Error`],
    /// nor [`Response::Repeated`]: see [`Self::variation`].
    pub(crate) async fn run(&mut self) -> Result<Response, ClientError> {
        let client = self.client;
        let deadline = Deadline::after(self.timeout);
        let mut turn = self.turn(deadline, false).await;
        let mut driver = self.driver(deadline);
        let mut action = driver.handle(match &turn {
            Ok((_, Ok(_))) => Event::Resume,
            Ok((_, Err(_))) => return Err(ClientError::Closed),
            Err(_) => Event::Aborted("too many requests of this client are in flight".to_owned()),
        });
        let mut asked = NodeId::default();
        let result = loop {
            action = match action {
                Action::Connect(node) => {
                    asked = node;
                    if let Some(current_node) = self.current_node {
                        current_node.store(node.0, Ordering::Relaxed);
                    }
                    driver.round(node).await
                }
                Action::Pause(_) if !self.may_retry(&driver) => {
                    let problem = driver.retry.problem().to_owned();
                    driver.handle(Event::Aborted(problem))
                }
                Action::Pause(until) => {
                    sleep_until(client.origin.absolute(until)).await;
                    if driver.is_overloaded
                        && !driver.is_answered
                        && matches!((self.target, &turn), (Target::Key(..), Ok((None, _))))
                    {
                        // Release the client-wide permit while this request queues for its hot key,
                        // so that requests for other keys can use it.
                        drop(turn);
                        turn = self.turn(deadline, true).await;
                    }
                    driver.route.routing = client.routing();
                    let late = || {
                        Event::Aborted("too many requests for this key are in flight".to_owned())
                    };
                    driver.handle(if turn.is_ok() { Event::Resume } else { late() })
                }
                Action::Done(result) => break result,
                other => unreachable!("{other:?} between two rounds"),
            };
        };
        let Driver { retry, aborted, variation, .. } = driver;
        self.variation = variation;
        self.asked = asked;
        self.attempts = retry.rounds();
        result.map(|(_, response)| response).map_err(|failure| self.error(failure, aborted))
    }

    fn may_retry(&self, driver: &Driver<'_>) -> bool {
        match self.retries {
            Retries::UntilTimeout => true,
            Retries::UntilSentAway => !driver.is_sent_away,
            Retries::Never => false,
        }
    }

    /// Waits for the request's turn if its key is hot, and then for a slot among all requests of
    /// the client. `was_refused` means that a node has refused the request as overloaded.
    async fn turn(&self, deadline: Deadline, was_refused: bool) -> Result<Permits<'a>, Elapsed> {
        let client = self.client;
        let target = self.target;
        let turns = async {
            let of_key = match target {
                Target::Key(keyspace, key) => {
                    client.hot_keys.turn((keyspace, key), was_refused).await
                }
                Target::Any | Target::Node(_) => None,
            };
            (of_key, client.in_flight.acquire().await)
        };
        timeout_at(deadline.at(), turns).await
    }

    /// Converts the final failure of the state machine into the error that the caller gets.
    fn error(&self, failure: Failure, aborted: Option<ClientError>) -> ClientError {
        let request = self.id;
        let timeout = self.timeout;
        match failure {
            Failure::Refused(error) => ClientError::Refused(error),
            Failure::NothingHappened(Cause { problem, last }) => {
                aborted.unwrap_or(ClientError::NothingHappened { timeout, problem, last })
            }
            Failure::Unknown(Cause { problem, last }) => {
                ClientError::Unknown { request, timeout, problem, last }
            }
            Failure::NoMembers => ClientError::NoNode("the cluster has no members".to_owned()),
            Failure::Closed => ClientError::Closed,
        }
    }

    fn driver(&self, deadline: Deadline) -> Driver<'a> {
        let Self { client, request, target, id, changes_something: is_write, is_repeated, .. } =
            *self;
        let (scope, key) = match target {
            Target::Key(keyspace, key) => (Scope::Key, Some((keyspace, key))),
            Target::Any => (Scope::Any, None),
            Target::Node(node) => (Scope::Node(node), None),
        };
        let served = client.served().filter(|_| is_write);
        if served.is_some() {
            client.read_local_time();
        }
        let open_limit = self.open_limit.map_or(0, |limit| limit.load(Ordering::Relaxed));
        let caller = served.map(|served| Caller {
            until: if self.has_callers_limit { served.caller.until } else { 0 },
            is_first: served.caller.is_first && open_limit == 0,
        });
        let options = Options {
            id,
            scope,
            is_write,
            is_repeated,
            deadline: client.origin.relative(deadline.at()),
            silence_timeout: client.config.silence_timeout,
            after: served.map_or(0, |served| served.after).max(open_limit),
            caller,
        };
        Driver {
            retry: Retry::new(request, options),
            route: Route { client, routing: client.routing(), key, is_write, turn: self.turn },
            request,
            scope,
            deadline,
            open_limit: self.open_limit,
            aborted: None,
            is_overloaded: false,
            is_sent_away: false,
            is_answered: false,
            variation: Variation::default(),
        }
    }
}

/// The view of the cluster from which one round of a request picks its nodes.
struct Route<'a> {
    client: &'a Inner,
    routing: Arc<Routing>,
    key: Option<(&'a str, &'a [u8])>,
    is_write: bool,
    /// See [`Call::in_turn`].
    turn: Option<usize>,
}

impl retry::Nodes for Route<'_> {
    fn epoch(&self) -> u64 {
        self.routing.epoch()
    }

    fn next_turn(&self) -> usize {
        self.turn.unwrap_or_else(|| self.client.next_turn())
    }

    fn pick(
        &self,
        turn: usize,
        tried: &[NodeId],
        failed: Option<NodeId>,
    ) -> Option<(NodeId, Health)> {
        let has_failed = |node| Some(node) == failed || self.client.nodes.is_cooling(node);
        self.routing.pick(self.key, self.is_write, turn, tried, has_failed)
    }

    fn is_closed(&self) -> bool {
        self.client.in_flight.is_closed()
    }

    fn has_caller_left(&self) -> bool {
        self.client.served().is_some_and(|served| served.has_left)
    }
}

/// The state of a running call. Feeds events to [`Retry`], and carries out the actions that it
/// returns.
struct Driver<'a> {
    retry: Retry,
    route: Route<'a>,
    request: &'a Request,
    scope: Scope,
    deadline: Deadline,
    /// See [`Call::following`].
    open_limit: Option<&'a AtomicU64>,
    /// The error that aborted the call. The caller gets this error unless the request may have
    /// taken effect.
    aborted: Option<ClientError>,
    /// A node has refused the request because it was overloaded.
    is_overloaded: bool,
    /// A node has said that it cannot serve the request, but another node may.
    is_sent_away: bool,
    /// A node has answered the request with something other than an error.
    is_answered: bool,
    /// Kept apart from the answer, so that [`Retry`] treats this like any other success.
    variation: Variation,
}

impl Driver<'_> {
    fn handle(&mut self, event: Event) -> Action {
        let client = self.route.client;
        let now = client.origin.now();
        let session = &client.session;
        let event = match event {
            Event::Answered(role, Response::Repeated { first, variation }) => {
                self.variation = variation;
                Event::Answered(role, first.into())
            }
            other => other,
        };
        match &event {
            Event::Answered(_, Response::Error(error)) => {
                self.is_overloaded |= error.code == ErrorCode::Overloaded;
                // After these two errors the same node may accept the next round, because the client
                // refreshes its view of the ring and of the time.
                let is_curable = matches!(error.code, ErrorCode::WrongEpoch | ErrorCode::ClockSkew);
                self.is_sent_away |= error.kind() == ErrorKind::TryElsewhere && !is_curable;
            }
            Event::Answered(..) => self.is_answered = true,
            _ => {}
        }
        let step = self.retry.handle(Context { now, session, nodes: &self.route }, event);
        if let Some(node) = step.avoid {
            client.nodes.cool(node);
        }
        if step.refresh {
            client.request_refresh();
        }
        if let Some(open_limit) = self.open_limit
            && let Action::Send { header, .. } | Action::Hedge { header, .. } = &step.action
        {
            open_limit.fetch_max(header.until, Ordering::Relaxed);
        }
        step.action
    }

    fn abort(&mut self, error: ClientError) -> Event {
        Event::Aborted(self.aborted.insert(error).to_string())
    }

    /// Runs one round: asks `node`, and possibly a second node. Returns the action that ends the
    /// round.
    async fn round(&mut self, node: NodeId) -> Action {
        let event = match self.connect(node).await {
            Ok(connection) => return self.ask(&connection).await,
            Err(error @ ClientError::UnknownNode(_)) if self.scope == Scope::Node(node) => {
                self.abort(error)
            }
            Err(error) => Event::Unreachable(error.to_string()),
        };
        self.handle(event)
    }

    /// Connects to `node`. That can take long if the node has stopped, so the attempt is cut short
    /// once another node could take the request, if the client already has an open connection.
    async fn connect(&mut self, node: NodeId) -> Result<Arc<NodeConnection>, ClientError> {
        let client = self.route.client;
        let nodes = &client.nodes;
        if let Some(connection) = nodes.connected(node) {
            return Ok(connection);
        }
        let mut connecting = pin!(nodes.connect(node, self.deadline));
        loop {
            let open = self.route.routing.members().filter_map(|other| nodes.connected(other));
            // The time of a connection that is seldom used may still reflect a slow moment long ago.
            let Some(usual_time) = open.map(|it| it.usual_time()).min() else {
                return connecting.await;
            };
            if let Ok(result) = timeout(retry::connect_timeout(usual_time), &mut connecting).await {
                return result;
            }
            // A node that was no alternative when the round began may be one now.
            self.route.routing = client.routing();
            if self.retry.alternative(&self.route, node).is_some() {
                nodes.cool(node);
                let problem = "connecting takes longer than asking another node".to_owned();
                return Err(ClientError::Unreachable { node, problem });
            }
        }
    }

    /// Sends the request on `connection`, and a hedge if [`Retry`] asks for one. Returns the action
    /// that ends the round.
    async fn ask(&mut self, connection: &NodeConnection) -> Action {
        let client = self.route.client;
        let request = self.request;
        let deadline = self.deadline;
        let usual_time = connection.usual_time();
        let needs = self.route.routing.needs(request);
        let progress = connection.work(needs);
        let Action::Send { header, mut wake_at } =
            self.handle(Event::Connected { usual_time, progress })
        else {
            unreachable!("a request is sent once its node is connected");
        };
        let sent = AtomicBool::new(false);
        let asked_at = time::now();
        let mut first = pin!(connection.ask(&header, request, needs, &sent).fuse());
        let mut hedge = pin!(Fuse::terminated());
        loop {
            let event = tokio::select! {
                biased;
                answer = &mut first => {
                    // Leave errors out of the node's usual response time: a refusal is quick
                    // however busy the node is.
                    let is_success = answer.as_ref().is_ok_and(|it| !matches!(it, Response::Error(_)));
                    if is_success && self.is_usually_quick() {
                        connection.note_answer(asked_at.elapsed());
                    }
                    self.first_ended(connection, answer)
                }
                event = &mut hedge => event,
                () = sleep_until(client.origin.absolute(wake_at)) => {
                    // A node that was no alternative when the round began may be one now.
                    self.route.routing = client.routing();
                    let sent = sent.load(Ordering::Relaxed);
                    let (progress, quiet) = (connection.work(needs), connection.quiet(needs));
                    Event::Timeout { sent, progress, quiet }
                }
            };
            wake_at = match self.handle(event) {
                Action::Wait(at) => at,
                Action::Hedge { node, header, wake_at } => {
                    hedge.set(ask_another(client, node, header, request, needs, deadline).fuse());
                    wake_at
                }
                action => return action,
            };
        }
    }

    /// Whether the request's duration says how soon a node answers. Queries, erasures and joins take
    /// far longer, and would delay the hedges of all requests for keys.
    fn is_usually_quick(&self) -> bool {
        self.scope == Scope::Key || matches!(self.request, Request::Topology { .. })
    }

    /// Converts the result of the round's first request, as opposed to its hedge, into an event.
    fn first_ended(
        &mut self,
        connection: &NodeConnection,
        answer: Result<Response, NoAnswer>,
    ) -> Event {
        match answer {
            Ok(response) => Event::Answered(Role::First, response),
            Err(problem) => match connection.refused_certificate() {
                Some(reason) => {
                    self.abort(TlsError::NotAccepted { node: connection.node(), reason }.into())
                }
                None => Event::Lost { role: Role::First, sent: problem == NoAnswer::Lost },
            },
        }
    }
}

/// Sends the hedge of a round to `node`, and returns the result as an event.
async fn ask_another(
    client: &Inner,
    node: NodeId,
    header: Header,
    request: &Request,
    needs: Needs,
    deadline: Deadline,
) -> Event {
    let Ok(connection) = client.nodes.connect(node, deadline).await else {
        return Event::Lost { role: Role::Hedge, sent: false };
    };
    // Connecting has used up part of the timeout.
    let header = Header { timeout_ms: retry::timeout_ms(deadline.remaining()), ..header };
    match connection.ask(&header, request, needs, &AtomicBool::new(false)).await {
        Ok(response) => Event::Answered(Role::Hedge, response),
        Err(problem) => Event::Lost { role: Role::Hedge, sent: problem == NoAnswer::Lost },
    }
}
