//! Probes: this node's own, those relayed for others, and their datagrams.
//!
//! Invariants:
//!
//! - There is at most one probe of our own at a time. It is evaluated when the next one is sent,
//!   so a member is suspected a probe interval after it failed to answer, during which others have
//!   probed it too.
//! - Relayed probes are bounded, and each ends by its timer.
//! - A probe during which this node slept is not evaluated.

use std::collections::BTreeSet;

use starling_clock::NodeId;

use super::merge::Heard;
use super::{Gossip, Output, Timer};
use crate::limits::{PULL_NAMES_MAX, RELAYS_MAX};
use crate::wire::message::{self, Header, Message};
use crate::wire::rumour::Rumour;
use crate::{DecodeError, Instant, Status};

/// A probe of our own.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    target: NodeId,
    /// The target's incarnation at that time.
    incarnation: u64,
    sequence: u32,
    is_acked: bool,
    /// Members that were asked to probe it too.
    helpers: Vec<NodeId>,
    /// Those of them that got no answer either.
    nacks: BTreeSet<NodeId>,
}

/// A probe on behalf of another node.
#[derive(Clone, Debug)]
pub(super) struct Relay {
    target: NodeId,
    origin: NodeId,
    origin_sequence: u32,
}

/// A ping of our own that another node passes on.
#[derive(Clone, Debug)]
pub(super) struct RelayedPing {
    target: NodeId,
    helper: NodeId,
    sequence: u32,
}

/// Answers count for this many of the latest relayed pings.
const RELAYED_PINGS_MAX: usize = 256;

impl Gossip {
    /// Handles a datagram from `from`, the node named by the connection's certificate.
    ///
    /// # Errors
    /// [`DecodeError`] if the datagram is malformed; none of it was applied.
    pub fn handle_datagram(
        &mut self,
        now: Instant,
        from: NodeId,
        bytes: &[u8],
    ) -> Result<(), DecodeError> {
        let (header, message, rumours) = message::decode(bytes)?;
        self.check_sender(from, header)?;
        self.advance(now);
        for rumour in &rumours {
            self.hear_rumour(rumour);
        }
        self.pull_noticed(from, &rumours);
        self.greet(from, header);
        self.handle_message(from, header, message);
        self.invariants();
        Ok(())
    }

    /// Asks a node for an answer, which comes as [`Output::Answered`]. Unlike a probe, a ping without
    /// an answer raises no suspicion. It carries no rumours, which would be wasted on a dead node.
    pub fn ping(&mut self, to: NodeId) {
        let sequence = self.take_sequence();
        let bytes = message::encode(self.header(), Message::Probe { sequence });
        self.outputs.push_back(Output::Datagram { to, bytes });
    }

    /// As [`Self::ping`], but `helper` passes on the ping and its answer, which comes as
    /// [`Output::AnsweredThrough`].
    pub fn ping_through(&mut self, helper: NodeId, target: NodeId) {
        let sequence = self.take_sequence();
        if self.relayed_pings.len() == RELAYED_PINGS_MAX {
            self.relayed_pings.pop_front();
        }
        self.relayed_pings.push_back(RelayedPing { target, helper, sequence });
        let bytes = message::encode(self.header(), Message::ProbeFor { sequence, target });
        self.outputs.push_back(Output::Datagram { to: helper, bytes });
    }

    pub(super) fn check_sender(&self, from: NodeId, header: Header) -> Result<(), DecodeError> {
        if header.sender != from {
            return Err(DecodeError::Sender { from, claimed: header.sender });
        }
        if from == self.own {
            return Err(DecodeError::Malformed("the sender has this node's id"));
        }
        Ok(())
    }

    fn handle_message(&mut self, from: NodeId, header: Header, message: Message) {
        match message {
            Message::Probe { sequence } => {
                let known = self.roster.get(from).map_or(0, |member| member.incarnation);
                let is_behind = header.incarnation < known;
                self.send(from, Message::Ack { sequence }, is_behind);
            }
            Message::ProbeFor { sequence, target } => self.relay(from, sequence, target),
            Message::Ack { sequence } => {
                self.outputs.push_back(Output::Answered { node: from });
                self.on_ack(from, sequence);
                self.on_relayed_ack(from, sequence);
            }
            Message::Nack { sequence } => {
                if let Some(probe) = &mut self.probe
                    && probe.sequence == sequence
                    && probe.helpers.contains(&from)
                {
                    probe.nacks.insert(from);
                }
            }
            Message::Gossip => {}
        }
    }

    /// Requests registers that `rumours` only announced, if they are newer than ours.
    fn pull_noticed(&mut self, from: NodeId, rumours: &[Rumour<'_>]) {
        let mut names = Vec::new();
        for rumour in rumours {
            if let Rumour::Notice { name, stamp } = *rumour
                && names.len() < PULL_NAMES_MAX
                && self.wants_register(name, stamp)
            {
                self.pulls.insert(name.to_owned(), stamp);
                names.push(name);
            }
        }
        if !names.is_empty() {
            self.send_pull(from, &names);
        }
    }

    fn take_sequence(&mut self) -> u32 {
        let sequence = self.next_sequence;
        self.next_sequence = sequence.wrapping_add(1);
        sequence
    }

    /// Evaluates the current probe and sends the next one.
    pub(super) fn on_probe(&mut self, due: Instant) {
        let probe = self.probe.take();
        if self.has_left() {
            return;
        }
        let has_slept = self.now.since(due) > self.config.probe_interval_us;
        match probe {
            Some(_) if has_slept => self.worsen_health(1),
            Some(probe) if !probe.is_acked => self.fail(&probe),
            _ => {}
        }
        if let Some(target) = self.roster.next_probe(&mut self.rng) {
            let sequence = self.take_sequence();
            let timeout_us = self.stretched(self.config.probe_timeout_us);
            self.arm(Timer::ProbeTimeout(sequence), timeout_us);
            let incarnation = self.roster.get(target).map_or(0, |member| member.incarnation);
            self.probe = Some(Probe {
                target,
                incarnation,
                sequence,
                is_acked: false,
                helpers: Vec::new(),
                nacks: BTreeSet::new(),
            });
            self.send(target, Message::Probe { sequence }, false);
        }
        self.arm(Timer::Probe, self.stretched(self.config.probe_interval_us));
    }

    /// Handles a probe without any answer. Healthy helpers would have reported their own failure;
    /// if they did not, the fault may be ours (Lifeguard, section IV-A).
    fn fail(&mut self, probe: &Probe) {
        let missing = match probe.helpers.len() {
            0 => 1,
            asked => asked - probe.nacks.len(),
        };
        self.worsen_health(u32::try_from(missing).expect("few helpers"));
        let Some(member) = self.roster.get(probe.target) else { return };
        // Meanwhile others may have declared it dead or gone, or it has refuted, which is a sign of
        // life too.
        if member.status.is_up() && member.incarnation == probe.incarnation {
            let (node, by, incarnation) = (probe.target, self.own, probe.incarnation);
            let status = Status::Suspect;
            self.hear(&Heard { node, status, incarnation, by, state: None }, true);
        }
    }

    /// Asks others to probe a target that did not answer in time.
    pub(super) fn on_probe_timeout(&mut self, sequence: u32) {
        let Some(probe) = &mut self.probe else { return };
        if probe.sequence != sequence || probe.is_acked {
            return;
        }
        let target = probe.target;
        let count = self.config.indirect_probes;
        let helpers = self.roster.sample(count, Some(target), &mut self.rng);
        probe.helpers.clone_from(&helpers);
        for helper in helpers {
            self.send(helper, Message::ProbeFor { sequence, target }, false);
        }
    }

    /// Handles an answer to our own probe, from the target or a helper, or to one that we relay.
    fn on_ack(&mut self, from: NodeId, sequence: u32) {
        if let Some(probe) = &mut self.probe
            && probe.sequence == sequence
            && !probe.is_acked
            && (probe.target == from || probe.helpers.contains(&from))
        {
            probe.is_acked = true;
            self.local_health = self.local_health.saturating_sub(1);
            return;
        }
        let is_relayed = self.relays.get(&sequence).is_some_and(|relay| relay.target == from);
        if is_relayed && let Some(relay) = self.relays.remove(&sequence) {
            self.send(relay.origin, Message::Ack { sequence: relay.origin_sequence }, false);
        }
    }

    /// Reports an answer, if it belongs to a ping that went through `from`.
    fn on_relayed_ack(&mut self, from: NodeId, sequence: u32) {
        let is_answered = |ping: &RelayedPing| (ping.helper, ping.sequence) == (from, sequence);
        if let Some(place) = self.relayed_pings.iter().rposition(is_answered)
            && let Some(ping) = self.relayed_pings.remove(place)
        {
            self.outputs.push_back(Output::AnsweredThrough { node: ping.target });
        }
    }

    /// Probes `target` for `origin`.
    fn relay(&mut self, origin: NodeId, origin_sequence: u32, target: NodeId) {
        if target == self.own {
            self.send(origin, Message::Ack { sequence: origin_sequence }, false);
            return;
        }
        if self.relays.len() >= RELAYS_MAX || self.roster.get(target).is_none() {
            return;
        }
        let sequence = self.take_sequence();
        self.relays.insert(sequence, Relay { target, origin, origin_sequence });
        // A little shorter than the origin's timeout, so that the nack arrives in time.
        self.arm(Timer::Relay(sequence), (self.config.probe_timeout_us * 4 / 5).max(1));
        self.send(target, Message::Probe { sequence }, false);
    }

    /// Reports that the target did not answer us either.
    pub(super) fn on_relay(&mut self, sequence: u32) {
        if let Some(relay) = self.relays.remove(&sequence) {
            self.send(relay.origin, Message::Nack { sequence: relay.origin_sequence }, false);
        }
    }
}
