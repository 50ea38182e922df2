//! What goes into a [`Retry`](super::Retry), and what comes out.

use std::time::Duration;

use starling_clock::NodeId;
use starling_wire::{Header, RequestId, Response, WireError};

use crate::health::Health;
use crate::session::Session;
use crate::time::Instant;

/// What the caller has chosen for one request.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The request id of all attempts.
    pub id: RequestId,
    /// Which nodes may be asked.
    pub scope: Scope,
    /// Whether an attempt without an answer may have taken effect.
    pub is_write: bool,
    /// Whether an earlier call with this id may have taken effect.
    pub is_repeated: bool,
    /// When the caller stops waiting.
    pub deadline: Instant,
    /// How long a node that owes an answer may be silent before it is given up.
    pub silence_timeout: Duration,
    /// The greatest limit (a packed hybrid time) of attempts that earlier calls have left open. All
    /// attempts of this call are ordered after it.
    pub after: u64,
    /// Set if the request is made for another program, as a node does for a client of HTTP.
    pub caller: Option<Caller>,
}

/// What a request must respect when it is made for another program, which retries by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// The limit of that program's attempt, as a packed hybrid time; 0 if it has set none. No
    /// attempt of the request has a later limit.
    pub until: u64,
    /// The program has sent no earlier attempt with this request id.
    pub is_first: bool,
}

/// Which nodes a request may go to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Any node, for a request about one key. Those are answered soon, so they are hedged.
    Key,
    /// Any node.
    Any,
    /// Only this node.
    Node(NodeId),
}

/// What the driver knows about the nodes.
pub trait Nodes {
    /// The ring epoch that it routes by.
    fn epoch(&self) -> u64;

    /// A number that spreads requests over nodes that are equally good.
    fn next_turn(&self) -> usize;

    /// The best node for the request that is not in `tried`. `failed` counts as [`Health::Bad`].
    fn pick(
        &self,
        turn: usize,
        tried: &[NodeId],
        failed: Option<NodeId>,
    ) -> Option<(NodeId, Health)>;

    /// Whether the client was closed, so that no node can be asked any more.
    fn is_closed(&self) -> bool;

    /// Whether the [`Caller`] no longer waits for the answer, and may have gone on without it.
    fn has_caller_left(&self) -> bool {
        false
    }
}

/// What comes with every event.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The current time.
    pub now: Instant,
    /// The client's session, which answers advance.
    pub session: &'a Session,
    /// What is known about the nodes.
    pub nodes: &'a dyn Nodes,
}

/// Which of the two attempts of a round is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The one of [`Action::Send`].
    First,
    /// The one of [`Action::Hedge`].
    Hedge,
}

/// Any value that changes while a node shows signs of life.
pub type Progress = (u64, u64);

/// What has happened.
#[derive(Clone, Debug)]
pub enum Event {
    /// The request begins, or goes on after [`Action::Pause`].
    Resume,
    /// [`Action::Connect`] has succeeded.
    Connected {
        /// How long the node's answers usually take.
        usual_time: Duration,
        /// The node's progress so far.
        progress: Progress,
    },
    /// [`Action::Connect`] has failed, for this reason.
    Unreachable(String),
    /// A node has answered.
    Answered(Role, Response),
    /// An attempt will get no answer: its connection is lost, or there is none.
    Lost {
        /// The attempt.
        role: Role,
        /// Whether it may have reached its node.
        sent: bool,
    },
    /// The time to wake up has come without an answer.
    Timeout {
        /// Whether the first attempt may have reached its node.
        sent: bool,
        /// That node's progress so far.
        progress: Progress,
        /// For how long that progress has certainly not changed.
        quiet: Duration,
    },
    /// The driver cannot go on, for this reason. The first attempt of this round has not reached a
    /// node.
    Aborted(String),
}

/// What the driver does next. `Pause` and `Done` abandon the attempts that are open.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Connect to this node.
    Connect(NodeId),
    /// Send the request to the node that was just connected, and wait.
    Send {
        /// The header of this attempt.
        header: Header,
        /// When to report [`Event::Timeout`].
        wake_at: Instant,
    },
    /// Send the request to another node as well, and wait for both.
    Hedge {
        /// The other node.
        node: NodeId,
        /// The header of this attempt.
        header: Header,
        /// When to report [`Event::Timeout`].
        wake_at: Instant,
    },
    /// Keep waiting for answers; report [`Event::Timeout`] at this time.
    Wait(Instant),
    /// Report [`Event::Resume`] at this time.
    Pause(Instant),
    /// The result, and which attempt of the last round gave it. It is never [`Response::Error`].
    Done(Result<(Role, Response), Failure>),
}

/// The reaction to one event.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "the request goes on only if the action is carried out"]
pub struct Step {
    /// What to do next.
    pub action: Action,
    /// This node is silent: other requests should avoid it for a while.
    pub avoid: Option<NodeId>,
    /// The members or the cluster time may have changed: ask for them.
    pub refresh: bool,
}

/// Why a request has no answer. Only after `Unknown` may a write have happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The request is invalid and would fail again.
    Refused(WireError),
    /// No attempt has taken effect, and none will.
    NothingHappened(Cause),
    /// An attempt may have taken effect, or may yet.
    Unknown(Cause),
    /// There is no node to ask.
    NoMembers,
    /// The client was closed.
    Closed,
}

/// What went wrong last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cause {
    /// The last problem, for people.
    pub problem: String,
    /// The last error that a node returned.
    pub last: Option<WireError>,
}
