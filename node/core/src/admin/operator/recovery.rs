//! [`Recovery`]: begins a new epoch without a majority of the voters.
//!
//! All nodes that are kept stop voting, and tell their newest value. From the latest of those it makes
//! one in which the other nodes are dead, and has all of them store it.
//!
//! Invariants:
//!
//! - Nothing is made before every kept node has stopped voting, on disk.
//! - It can be repeated if it is interrupted. Until then, the kept nodes decide nothing.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_wire::{Response, RingPlan, RingResponse};

use super::plan;
use crate::agreement::Agreement;
use crate::base::error::Refusal;
use crate::base::types::Client;
use crate::clock::instant::Instant;
use crate::keyspaces::Keyspaces;
use crate::peer::{PeerMessage, RingMessage, Vote};
use crate::runtime::context::OperationContext;
use crate::runtime::operations::{Next, RequestPurpose};
use crate::runtime::work::{Mismatch, Reply};

/// How often the nodes that have not answered are asked, in milliseconds.
const ASK_MS: u64 = 250;

/// A recovery that an operator has begun at this node.
#[derive(Debug)]
pub(crate) struct Recovery {
    client: Client,
    keep: Vec<NodeId>,
    plan: RingPlan,
    deadline: Instant,
    /// The nodes that have not answered in this step.
    waiting: BTreeSet<NodeId>,
    ask_at: Instant,
    /// The newest values that they have told.
    votes: Vec<Vote>,
    /// The new value, once it is made.
    made: Option<(Stamp, Bytes)>,
}

impl Recovery {
    pub(super) fn new(
        client: Client,
        keep: Vec<NodeId>,
        plan: RingPlan,
        deadline: Instant,
    ) -> Self {
        let waiting = keep.iter().copied().collect();
        Self {
            client,
            keep,
            plan,
            deadline,
            waiting,
            ask_at: Instant::default(),
            votes: Vec::new(),
            made: None,
        }
    }

    pub(super) fn handle_reply(&mut self, from: NodeId, reply: Reply) -> Result<(), Mismatch> {
        match reply {
            Reply::Vote(vote) => self.votes.push(vote),
            Reply::Storage(answer) if answer.is_done() => {}
            Reply::KeyspacesKept => {}
            Reply::Storage(_) | Reply::Unsent => return Ok(()),
            _ => return Err(Mismatch),
        }
        self.waiting.remove(&from);
        Ok(())
    }

    pub(super) fn drive(
        &mut self,
        context: &mut OperationContext<'_>,
        agreement: &mut Agreement,
    ) -> Next {
        let (now, own) = (context.kernel.now.mono, context.kernel.node());
        if self.waiting.is_empty() && self.made.is_none() {
            if let Err(refusal) = self.make(context) {
                context.kernel.refuse(self.client, refusal);
                return Next::Done;
            }
        } else if self.made.is_some() && self.plan.epoch <= context.kernel.epoch() {
            self.waiting.remove(&own);
        }
        if self.waiting.is_empty() {
            let plan = RingResponse::Plan(std::mem::take(&mut self.plan));
            context.kernel.answer(self.client, Response::Ring(Box::new(plan)));
            return Next::Done;
        }
        if self.deadline <= now {
            let needed = self.keep.len();
            context.kernel.refuse(
                self.client,
                Refusal::KeyspaceTimeout { nodes: needed - self.waiting.len(), needed },
            );
            return Next::Done;
        }
        if self.ask_at <= now {
            self.ask_at = now.plus_ms(ASK_MS);
            self.ask(context, agreement);
        }
        Next::Wait(Some(self.ask_at.min(self.deadline)))
    }

    fn ask(&mut self, context: &mut OperationContext<'_>, agreement: &mut Agreement) {
        let (own, disks) = (context.kernel.node(), context.kernel.named_disks());
        for &to in &self.waiting {
            match self.made.clone() {
                None if to == own => {
                    let (vote, request) = agreement.voter.freeze(context.kernel);
                    self.votes.push(vote);
                    context.ask_storage(RequestPurpose::Local, request);
                }
                None => context.ask_peer(to, RequestPurpose::Vote(0), |op| {
                    PeerMessage::Ring(RingMessage::Freeze { op })
                }),
                Some((stamp, value)) if to == own => {
                    agreement.handle_value(context.kernel, own, stamp, &value);
                }
                Some((stamp, value)) => {
                    let (stamp, value) = (stamp.into(), value.into());
                    context.ask_peer(to, RequestPurpose::Keyspaces, |op| PeerMessage::Keyspaces {
                        op,
                        stamp,
                        disks,
                        value,
                    });
                }
            }
        }
    }

    fn make(&mut self, context: &mut OperationContext<'_>) -> Result<(), Refusal> {
        let (mut newest, mut last) =
            (context.kernel.keyspaces.clone(), context.kernel.keyspaces_stamp);
        for Vote { accepted, value, .. } in &self.votes {
            newest.merge(
                &value.as_deref().and_then(Keyspaces::decode).ok_or(Refusal::KeyspacesBusy)?,
            );
            last = last.max(*accepted);
        }
        let stamp = Stamp::new(last.time.successor(), context.kernel.node());
        let mut newest = plan::founded(context.kernel, newest);
        newest.recover(&self.keep, stamp)?;
        context.requests.forget_all();
        (self.plan.epoch, self.made) = (newest.epoch(), Some((stamp, newest.encode().into())));
        (self.waiting, self.ask_at) = (self.keep.iter().copied().collect(), Instant::default());
        Ok(())
    }
}
