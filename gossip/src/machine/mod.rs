//! [`Gossip`]: the membership machine of one node, with its getters and commands.
//!
//! Invariants:
//!
//! - A member is suspect exactly if it has an active suspicion, with a timer.
//! - An alive member's state is from its current incarnation.
//! - Only this node raises its own incarnation, and never lowers it.
//! - Between two calls of `handle_*` memory is bounded by the limits of `limits.rs`.
//!
//! `probe.rs` finds out who answers, `merge.rs` merges what is heard, `spread.rs` sends it on. The
//! caller carries out the outputs.

mod merge;
mod probe;
mod spread;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::{HybridTime, NodeId, Stamp};

use crate::limits::{LOCAL_HEALTH_MAX, REGISTERS_MAX, REGISTERS_SIZE_MAX, RELAYS_MAX};
use crate::logarithm::push_pull_scale;
use crate::roster::Roster;
use crate::rumours::{Rumours, Subject};
use crate::wire::RegisterView;
use crate::{GossipConfig, GossipError, Instant, Member, NodeState, Register, Status};
use merge::{Heard, Suspicion};
use probe::{Probe, Relay, RelayedPing};

/// An action or event for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send this unreliably, at most [`crate::limits::DATAGRAM_SIZE_MAX`] bytes. Loss is fine.
    Datagram {
        /// The receiver; its address is in its state.
        to: NodeId,
        /// The datagram, for [`Gossip::handle_datagram`] of the receiver.
        bytes: Vec<u8>,
    },
    /// Send this over a stream, for [`Gossip::handle_push_pull`] of the receiver, and pass the
    /// answer to [`Gossip::handle_push_pull_answer`]. Failures are fine, and need not be reported.
    PushPull {
        /// The receiver. It may be a dead member, contacted in case it is back.
        to: NodeId,
        /// The request.
        bytes: Vec<u8>,
    },
    /// The status of another node changed.
    MemberChanged {
        /// The node.
        node: NodeId,
        /// The previous status; `None` if the node was unknown.
        from: Option<Status>,
        /// The new status.
        to: Status,
    },
    /// A node has answered a probe or a [ping](Gossip::ping), so messages pass in both directions.
    Answered {
        /// The node.
        node: NodeId,
    },
    /// A node has answered a [ping through another node](Gossip::ping_through).
    AnsweredThrough {
        /// The node.
        node: NodeId,
    },
    /// A known node published a new state. Not emitted for a node that becomes known.
    StateChanged {
        /// The node.
        node: NodeId,
    },
    /// A register has a new value: persist it, so that the cluster's registers survive a restart of
    /// all nodes.
    RegisterChanged {
        /// The register's name.
        name: String,
    },
}

/// Capacity for outputs that is kept while there are none.
const OUTPUTS_KEPT_MAX: usize = 64;

/// The purpose of a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Evaluate the current probe, and send the next one.
    Probe,
    /// The probe with this sequence was not answered in time.
    ProbeTimeout(u32),
    /// The relayed probe with this sequence was not answered in time.
    Relay(u32),
    /// The suspicion of this node ended.
    Suspicion(NodeId),
    Gossip,
    PushPull,
    Reconnect,
}

/// The membership machine of one node.
///
/// To drive it, call one `handle_*` method or command, then drain [`Self::poll_output`] until
/// `None` and carry out the outputs in that order, then ask [`Self::poll_timeout`] for the time of
/// the next [`Self::handle_timeout`]. `now` must not go back; if it does, the latest value is used.
///
/// To join, dial a seed address, learn the node's id from its certificate, and call
/// [`Self::handle_peer_found`]. A machine that knows no other node does nothing; keep dialling
/// seeds while [`Self::up_count`] is 1.
#[derive(Clone, Debug)]
pub struct Gossip {
    config: GossipConfig,
    own: NodeId,
    rng: ChaCha8Rng,
    now: Instant,
    roster: Roster,
    registers: BTreeMap<String, Register>,
    /// Encoded size of all registers.
    registers_size: usize,
    rumours: Rumours,
    /// Lifeguard's local health: 0 is good.
    local_health: u32,
    timers: BTreeSet<(Instant, Timer)>,
    is_gossip_due: bool,
    next_sequence: u32,
    probe: Option<Probe>,
    relays: BTreeMap<u32, Relay>,
    /// The latest pings that went through other nodes and have no answer yet, oldest first.
    relayed_pings: VecDeque<RelayedPing>,
    suspicions: BTreeMap<NodeId, Suspicion>,
    /// Requested registers, so that many notices of one register cause a single pull.
    pulls: BTreeMap<String, Stamp>,
    /// Registers of others with later stamps are refused.
    register_time_max: HybridTime,
    /// Datagrams from unknown nodes cause no push-pull before this time.
    greeting_at: Instant,
    outputs: VecDeque<Output>,
}

impl Gossip {
    /// A machine that knows only itself. `seed` must differ between nodes and between restarts.
    ///
    /// # Errors
    /// [`GossipError`] if the settings or the state exceed their bounds.
    pub fn new(
        config: GossipConfig,
        own: NodeId,
        state: NodeState,
        seed: u64,
        now: Instant,
    ) -> Result<Self, GossipError> {
        config.check()?;
        state.check()?;
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let state = Arc::new(state);
        // The first incarnation is 1, so that 0 can mean "nothing heard".
        let member = Member {
            node: own,
            status: Status::Alive,
            incarnation: 1,
            state_incarnation: 1,
            state,
        };
        // Random offsets, as nodes that start together would otherwise send together forever.
        let intervals = [
            (Timer::Probe, config.probe_interval_us),
            (Timer::PushPull, config.push_pull_interval_us),
            (Timer::Reconnect, config.reconnect_interval_us),
        ];
        let timers = intervals
            .map(|(timer, interval_us)| (now.plus(rng.random_range(1..=interval_us)), timer))
            .into();
        let next_sequence = rng.next_u32();
        Ok(Self {
            config,
            own,
            rng,
            now,
            roster: Roster::new(member),
            registers: BTreeMap::new(),
            registers_size: 0,
            rumours: Rumours::default(),
            local_health: 0,
            timers,
            is_gossip_due: false,
            next_sequence,
            probe: None,
            relays: BTreeMap::new(),
            relayed_pings: VecDeque::new(),
            suspicions: BTreeMap::new(),
            pulls: BTreeMap::new(),
            register_time_max: HybridTime::MAX,
            greeting_at: now,
            outputs: VecDeque::new(),
        })
    }

    /// The id of this node.
    pub fn own(&self) -> NodeId {
        self.own
    }

    /// The machine's settings.
    pub fn config(&self) -> &GossipConfig {
        &self.config
    }

    /// A member, including the node itself; members that died or left stay known.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.roster.get(node)
    }

    /// Every member in the order of ids, including the node itself.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.roster.iter()
    }

    /// The status of a node.
    pub fn status(&self, node: NodeId) -> Option<Status> {
        self.roster.get(node).map(|member| member.status)
    }

    /// Number of members that are alive or suspect, including the node itself.
    pub fn up_count(&self) -> usize {
        self.roster.up()
    }

    /// A register by its name.
    pub fn register(&self, name: &str) -> Option<&Register> {
        self.registers.get(name)
    }

    /// Every register in the order of names.
    pub fn registers(&self) -> impl Iterator<Item = &Register> {
        self.registers.values()
    }

    /// Lifeguard's local health, from 0 (good) to [`LOCAL_HEALTH_MAX`]: how often this node itself
    /// was recently at fault.
    pub fn local_health(&self) -> u32 {
        self.local_health
    }

    /// Whether this node has left with [`Self::leave`].
    pub fn has_left(&self) -> bool {
        self.roster.own().status == Status::Left
    }

    /// Whether the departure has been sent often enough, or there is nobody to tell: the process
    /// may stop.
    pub fn is_leave_told(&self) -> bool {
        let told = !self.rumours.contains(&Subject::Member(self.own));
        self.has_left() && (told || self.roster.up() == 1)
    }

    /// Publishes this node's state. An unchanged state has no effect.
    ///
    /// # Errors
    /// [`GossipError`] if the state exceeds its bounds or the node has left.
    pub fn update_state(&mut self, now: Instant, state: NodeState) -> Result<(), GossipError> {
        state.check()?;
        if self.has_left() {
            return Err(GossipError::Left);
        }
        self.advance(now);
        let own = self.roster.own();
        if *own.state != state {
            let incarnation = own.incarnation + 1;
            self.publish_own(Status::Alive, incarnation, Arc::new(state));
        }
        self.invariants();
        Ok(())
    }

    /// Sets a register, unless a value with a greater stamp is known. Returns whether it was set.
    /// Also used to restore persisted registers after a restart.
    ///
    /// # Errors
    /// [`GossipError`] if the register exceeds its bounds or there are too many.
    pub fn set_register(&mut self, now: Instant, register: &Register) -> Result<bool, GossipError> {
        register.check()?;
        if !self.has_room_for(RegisterView::of(register)) {
            return Err(GossipError::RegistersFull { limit: REGISTERS_MAX });
        }
        self.advance(now);
        let is_set = self.merge_register(RegisterView::of(register), true);
        self.invariants();
        Ok(is_set)
    }

    /// Refuses others' registers stamped after `time`, until a later call admits them: the caller,
    /// which has a wall clock, knows what is too far ahead. They are neither requested nor spread;
    /// push-pulls bring them again. Initially nothing is refused. [`Self::set_register`] is not
    /// affected.
    pub fn set_register_time_max(&mut self, time: HybridTime) {
        self.register_time_max = time;
    }

    /// Restores members, for example persisted ones, without spreading them, and starts a push-pull
    /// with one of them within a push-pull interval. Known members are unchanged. For this node
    /// only the incarnation is used, to continue above it.
    ///
    /// # Errors
    /// [`GossipError`] if a state exceeds its bounds; the members before it were restored.
    pub fn restore_members(
        &mut self,
        now: Instant,
        members: impl IntoIterator<Item = Member>,
    ) -> Result<(), GossipError> {
        self.advance(now);
        for member in members {
            member.state.check()?;
            self.restore(member);
        }
        self.rearm_push_pull();
        self.invariants();
        Ok(())
    }

    /// Leaves the cluster: tells some members at once, and more as long as the machine is driven.
    /// It still answers, but probes no more. Drive it until [`Self::is_leave_told`].
    pub fn leave(&mut self, now: Instant) {
        if self.has_left() {
            return;
        }
        self.advance(now);
        let own = self.roster.own();
        let (incarnation, state) = (own.incarnation, own.state.clone());
        self.publish_own(Status::Left, incarnation, state);
        self.probe = None;
        self.tell_some();
        self.invariants();
    }

    /// Declares another member permanently gone: it counts as having left, and is no longer
    /// contacted. If it is alive, it will refute.
    ///
    /// # Errors
    /// [`GossipError::UnknownMember`], also for the node itself.
    pub fn remove(&mut self, now: Instant, node: NodeId) -> Result<(), GossipError> {
        if node == self.own {
            return Err(GossipError::UnknownMember);
        }
        let incarnation = self.roster.get(node).ok_or(GossipError::UnknownMember)?.incarnation;
        self.advance(now);
        let heard = Heard { node, status: Status::Left, incarnation, by: self.own, state: None };
        self.hear(&heard, true);
        self.invariants();
        Ok(())
    }

    /// The time of the next [`Self::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.timers.first().map(|&(due, _)| due)
    }

    /// Whether [`Self::poll_output`] has any.
    pub fn has_outputs(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        let output = self.outputs.pop_front();
        if self.outputs.is_empty() && self.outputs.capacity() > OUTPUTS_KEPT_MAX {
            // A join causes many outputs once, so release the memory.
            self.outputs = VecDeque::new();
        }
        output
    }

    /// Handles all timers that are due. Early calls change nothing.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.advance(now);
        // Timers set by a handler are later than `now`, so this ends.
        while let Some(&(due, timer)) = self.timers.first() {
            if due > self.now {
                break;
            }
            self.timers.pop_first();
            match timer {
                Timer::Probe => self.on_probe(due),
                Timer::ProbeTimeout(sequence) => self.on_probe_timeout(sequence),
                Timer::Relay(sequence) => self.on_relay(sequence),
                Timer::Suspicion(node) => self.on_suspicion(node, due),
                Timer::Gossip => self.on_gossip(),
                Timer::PushPull => self.on_push_pull(),
                Timer::Reconnect => self.on_reconnect(),
            }
        }
        self.invariants();
    }

    fn advance(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// # Panics
    /// If `after_us` is 0: with a timer that is due at once [`Self::handle_timeout`] would never
    /// end.
    fn arm(&mut self, timer: Timer, after_us: u64) -> Instant {
        assert!(after_us > 0);
        let due = self.now.plus(after_us);
        self.timers.insert((due, timer));
        due
    }

    /// The first push-pull is at a random time within the interval for the currently known members,
    /// as all nodes of a large cluster may have started together.
    fn rearm_push_pull(&mut self) {
        self.timers.retain(|&(_, timer)| timer != Timer::PushPull);
        let interval_us = self.push_pull_interval_us();
        let after_us = self.rng.random_range(1..=interval_us);
        self.arm(Timer::PushPull, after_us);
    }

    /// The interval between push-pulls for the currently known members.
    fn push_pull_interval_us(&self) -> u64 {
        self.config.push_pull_interval_us * push_pull_scale(self.roster.up())
    }

    fn publish_own(&mut self, status: Status, incarnation: u64, state: Arc<NodeState>) {
        assert!(self.roster.own().incarnation <= incarnation);
        self.roster.set_own(status, incarnation, state);
        self.spread(Subject::Member(self.own));
    }

    fn worsen_health(&mut self, by: u32) {
        self.local_health = (self.local_health + by).min(LOCAL_HEALTH_MAX);
    }

    /// `interval_us`, stretched by bad local health.
    fn stretched(&self, interval_us: u64) -> u64 {
        interval_us * u64::from(self.local_health + 1)
    }

    fn invariants(&self) {
        assert!(self.local_health <= LOCAL_HEALTH_MAX);
        assert!(self.registers.len() <= REGISTERS_MAX);
        assert!(self.registers_size <= REGISTERS_SIZE_MAX);
        assert!(self.pulls.len() <= REGISTERS_MAX);
        assert!(self.relays.len() <= RELAYS_MAX);
        assert!(self.suspicions.len() < self.roster.len());
        assert!(self.rumours.is_empty() || self.is_gossip_due, "rumours wait for nobody");
        // Linear, so only run where it is cheap enough after each call.
        if cfg!(debug_assertions) && self.roster.len() <= 32 {
            for member in self.roster.iter() {
                let suspicion = self.suspicions.get(&member.node);
                assert_eq!(member.status == Status::Suspect, suspicion.is_some());
                if let Some(suspicion) = suspicion {
                    assert_eq!(suspicion.incarnation, member.incarnation);
                    let timer = (suspicion.deadline, Timer::Suspicion(member.node));
                    assert!(self.timers.contains(&timer));
                }
                if member.status == Status::Alive {
                    assert_eq!(member.incarnation, member.state_incarnation);
                }
            }
        }
    }
}
