//! [`RingOperator`]: gives one command about the ring after the other, and repeats each until it is
//! answered.
//!
//! Invariants:
//!
//! - A planned change waits until the one before is over. One that is aimed at a change does not.
//! - A command may be refused or given up, unless the cluster cannot heal without it: a lost node
//!   is declared dead, a lost majority is recovered, and a pause of copying ends.

use std::collections::VecDeque;

use starling_clock::NodeId;
use starling_core::types::ConnectionId;
use starling_wire::{ErrorKind, Request, Response, RingEdit, RingPhase, RingRequest};

use crate::event::Event;
use crate::plan::FaultKind;
use crate::world::{NOBODY, World};

/// The operator's connection.
pub(crate) const RING_OPERATOR: ConnectionId = ConnectionId(1 << 54);
/// Time between two looks at the ring, in microseconds.
const TICK_US: u64 = 50_000;
/// How long it waits for an answer, in microseconds.
const ANSWER_US: u64 = 1_100_000;
/// How long it tries a command that may be given up, in microseconds.
const TIMEOUT_US: u64 = 6_000_000;
/// After so many refusals, a dead node is removed instead of replaced.
const REFUSALS_MAX: u32 = 100;

/// A step of the operator.
#[derive(Clone, Debug)]
pub(super) enum Command {
    /// Waits until the node is a member that runs.
    Await(NodeId),
    /// A request that may be refused.
    Try(Request),
    /// A request that must succeed.
    Insist(RingRequest),
    /// Waits for so many microseconds.
    Pause(u64),
    /// Gives up the node if the cluster can bear that, and goes on with [`Self::Declare`].
    Lose { node: NodeId, is_running: bool, heir: Option<NodeId> },
    /// Declares the node dead.
    Declare { node: NodeId, heir: Option<NodeId> },
    /// Ends the isolation of a node that was given up.
    Reconnect(NodeId),
    /// Kills most voters if the others are up to date, and goes on with their recovery.
    LoseMajority { seed: u64 },
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct RingOperator {
    /// Whether the plan has changes of the ring.
    pub(crate) is_planned: bool,
    /// Healing has begun: no more nodes are lost.
    pub(crate) is_ending: bool,
    /// How many planned changes have begun.
    pub(super) begun: usize,
    pub(super) commands: VecDeque<Command>,
    /// The last request that set a target.
    pub(super) last: Option<Request>,
    /// When the first command had its turn, and how often it was refused.
    turn: Option<(u64, u32)>,
    /// The request in flight, and when it was sent.
    asked: Option<(u64, u64)>,
    /// The last answer, and the id of its request.
    pub(crate) answer: Option<(u64, Response)>,
}

impl RingOperator {
    pub(crate) fn is_idle(&self) -> bool {
        self.commands.is_empty()
    }
}

/// The request for an edit, with all consent that it may need.
pub(crate) fn request_of(edit: RingEdit) -> RingRequest {
    RingRequest::Change { edit, dry_run: false, force: true, accept_loss: true }
}

impl World {
    pub(crate) fn start_ring_operator(&mut self) {
        if self.ring_operator.is_planned {
            self.at(TICK_US, NOBODY, Event::RingOperatorActs);
        }
    }

    pub(crate) fn ring_operator_acts(&mut self) {
        self.at(TICK_US, NOBODY, Event::RingOperatorActs);
        if self.ring_operator.is_idle() && self.ring().phase == RingPhase::Stable {
            self.find_work();
        }
        self.give_commands();
    }

    fn find_work(&mut self) {
        // There were too few nodes to do without a dead one, or its removal was cancelled.
        let (ring, voters) = (self.ring(), self.ring().voters());
        if let Some(&dead) = ring.layout.iter().find(|node| !voters.contains(node)) {
            self.make_room(voters.len());
            let edit = RingEdit::Remove { nodes: vec![dead.into()].into(), dead: true };
            let remove = Command::Try(Request::Ring(request_of(edit)));
            return self.ring_operator.commands.push_back(remove);
        }
        let faults = &self.plan.faults;
        let is_change = |index: &usize| matches!(faults[*index].kind, FaultKind::Change(_));
        if let Some(at) = self.active.iter().position(is_change) {
            let index = self.active.remove(at);
            self.ring_operator.begun += 1;
            self.begin_change(index);
        }
    }

    /// Carries out commands until one has to wait.
    pub(super) fn give_commands(&mut self) {
        while let Some(command) = self.ring_operator.commands.front().cloned() {
            let (since_us, _) = *self.ring_operator.turn.get_or_insert((self.now_us, 0));
            let is_late = since_us + TIMEOUT_US < self.now_us;
            let is_tired = is_late || self.ring_operator.is_ending;
            let is_done = match command {
                Command::Await(node) => {
                    is_late || self.nodes[self.index_of(node)].running.is_some()
                }
                Command::Try(request) => self.try_request(request, is_late),
                // An earlier attempt may have succeeded, and new nodes joined since.
                Command::Insist(RingRequest::Recover { .. })
                    if self.nodes.iter().all(|it| !it.is_given_up || self.has_left(it.id)) =>
                {
                    true
                }
                Command::Insist(request) => self.insist(request),
                Command::Pause(length_us) => since_us + length_us <= self.now_us,
                Command::Lose { node, is_running, heir } => {
                    is_tired || self.lose(node, is_running, heir)
                }
                Command::Declare { node, heir } => self.declare(node, heir),
                Command::Reconnect(node) => {
                    let node = self.index_of(node);
                    self.nodes[node].is_cut_off = false;
                    self.work_out();
                    true
                }
                Command::LoseMajority { seed } => is_tired || self.lose_majority(seed),
            };
            if !is_done {
                return;
            }
            let operator = &mut self.ring_operator;
            operator.commands.pop_front();
            (operator.turn, operator.asked) = (None, None);
        }
    }

    /// Returns whether the request has succeeded, or is given up.
    fn try_request(&mut self, request: Request, is_tired: bool) -> bool {
        match self.take_answer() {
            Some(Response::Error(error)) if error.kind() != ErrorKind::ChangeRequest => false,
            Some(_) => true,
            None if self.ring_operator.asked.is_some() => false,
            None if is_tired => true,
            None => self.send_command(request),
        }
    }

    /// Returns whether the request has succeeded.
    fn insist(&mut self, request: RingRequest) -> bool {
        match self.take_answer() {
            Some(Response::Error(_)) => {
                self.ring_operator.turn.iter_mut().for_each(|(_, refusals)| *refusals += 1);
                false
            }
            Some(_) => true,
            None if self.ring_operator.asked.is_some() => false,
            None => self.send_command(Request::Ring(request)),
        }
    }

    /// Returns whether the node is no member any more.
    fn declare(&mut self, node: NodeId, heir: Option<NodeId>) -> bool {
        let is_hopeful = self.ring_operator.turn.is_some_and(|(_, it)| it < REFUSALS_MAX);
        let edit = match heir.filter(|_| is_hopeful) {
            Some(heir) => RingEdit::Replace { old: node.into(), new: heir.into(), dead: true },
            None => RingEdit::Remove { nodes: vec![node.into()].into(), dead: true },
        };
        self.has_left(node) || self.insist(request_of(edit))
    }

    /// The answer to the request in flight. A request that has waited too long is forgotten.
    fn take_answer(&mut self) -> Option<Response> {
        let RingOperator { asked, answer, .. } = &mut self.ring_operator;
        let (id, sent_us) = (*asked)?;
        let answer = answer.take().filter(|(of, _)| *of == id);
        asked.take_if(|_| answer.is_some() || sent_us + ANSWER_US < self.now_us);
        answer.map(|(_, response)| response)
    }

    /// Returns `false`: the command waits for its answer.
    fn send_command(&mut self, request: Request) -> bool {
        let (id, node) = (self.next_number(), self.any_node());
        if self.nodes[node].running.is_some() && !self.nodes[node].is_cut_off {
            self.ring_operator.asked = Some((id, self.now_us));
            self.ask_ring(Some(node), (RING_OPERATOR, id), request);
        }
        false
    }

    pub(crate) fn answer_ring_operator(&mut self, id: u64, response: Response) {
        self.trace.note(self.now_us, 0, 29, id, || format!("the operator is told {response:?}"));
        let answer = &mut self.ring_operator.answer;
        if answer.as_ref().is_none_or(|(before, _)| *before < id) {
            *answer = Some((id, response));
        }
    }
}
