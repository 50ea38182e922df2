//! [`Disks`]: which disks the members have, and whether this node's disk has all the data that it
//! should have.
//!
//! Invariants:
//!
//! - A disk that is new under a known node id, an older copy or a repaired one answers no reads
//!   until it has everything that its predecessors acked.
//! - Before that, the disk must be admitted: enough members have its id on disk and have reported
//!   the greatest time that they have seen. Until then it takes no write that counts, its node
//!   gives no stamps, and it copies from nobody.
//! - A replaced disk that comes back starts over as a new one. After a restart, a node answers no
//!   reads until enough members confirm that its disk was not replaced; its acks count meanwhile.
//! - A process whose disk is replaced while it runs stops: another process runs under its id.
//! - A disk with fewer changes than its node has reported was set back, or has lost synced data: it
//!   gets a new id. Members that have heard of more changes say so on every connection. Changes
//!   made while a node is *asking* are reported only afterwards: they would hide the loss.
//!
//! The phases: *asking* after a restart, or *learning* which disk the node had, *telling* the
//! others, and *filling*; then the disk is complete. "Enough members" are as many as a majority of
//! the cluster, with admitted disks, or all members. In a new cluster no disk is admitted, so each
//! node must meet all others once.
//!
//! A node's first disk is a *founder*: no earlier one has acked anything, so it has nothing to copy.
//! It is complete once it knows the disks of all members and a majority knows it. So by the time any
//! node takes a write, all have met, and a majority can finish without the rest.
//!
//! No IO, no clock. Call one `handle_*`, then drain [`Disks::poll_output`] until `None`. Each takes
//! the majority of the members that store data (`voters`). `bootstrap` does the copying
//! ([`DisksOutput::Fill`]).

pub mod table;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use starling_clock::{DiskId, HybridTime, NodeId};

use crate::base::quorum::Quorum;
use crate::clock::instant::Instant;
pub use table::{DiskTable, Installed, Stage};

/// Delay before unanswered requests are repeated, in milliseconds.
pub(crate) const RETRY_MS: u64 = 300;
/// While there are new changes, the others are told their number this often, in milliseconds. A
/// disk that is set back by less may go unnoticed.
pub(crate) const TELL_MS: u64 = 5_000;
/// After a restart, a node waits this long for all others to answer, in milliseconds; then enough
/// of them suffice. A member that was away itself may not know what another one knows.
pub(crate) const ASK_ALL_MS: u64 = 1_000;

/// What the driver must do, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisksOutput {
    /// Tell a peer which disk this node has.
    Tell {
        /// The peer.
        to: NodeId,
        /// Whether the peer must answer with its own table, once that is on its disk:
        /// [`Disks::handle_answer`].
        answer: bool,
    },
    /// Give only stamps above this: an earlier disk of this node may have given the others.
    StartClock {
        /// The greatest time that a member has reported.
        above: HybridTime,
    },
    /// Acks of this member's previous disk no longer count.
    Replaced {
        /// The member; may be this node.
        node: NodeId,
    },
    /// Store the table.
    Save,
    /// The disk lacks data: copy it, then call [`Disks::handle_filled`]. This is repeated whenever
    /// [`Disks::may_copy_from`] or the table may have changed.
    Fill,
    /// This disk has lost changes: stop, give it a new id, and start again.
    SetBack,
    /// Another process runs under this node's id: stop.
    Stop {
        /// The disk of that process.
        other: DiskId,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// Asks whether its disk was replaced while it was away.
    Asking,
    /// Asks which disk the node had last.
    Learning,
    /// The others are storing the id of the new disk. `greatest`: the latest time that they have
    /// reported.
    Telling {
        greatest: HybridTime,
    },
    /// It gets the data that it lacks.
    Filling,
    Complete,
    /// Another process has the node's id, or the disk needs a new one.
    Stopped,
}

/// The state of this node's disk, for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskState {
    /// It answers no reads until these members have said whether it was replaced.
    Asking(Vec<NodeId>),
    /// It is new, and waits for these members to store its id.
    New(Vec<NodeId>),
    /// It is copying missing data.
    Filling,
    /// It has all its data.
    Complete,
}

/// The disks of this node and of the other members.
#[derive(Debug)]
pub struct Disks {
    own: NodeId,
    disk: DiskId,
    /// The generation of this node's disk, as last known or chosen.
    generation: u64,
    /// The stage of this node's disk.
    stage: Stage,
    /// The node had another disk before, or this one with more data, and this is the first process
    /// to complete it.
    is_successor: bool,
    /// This process has heard from enough members that its node never had a disk.
    is_founder: bool,
    /// One past the last change that others are told about. While *asking*: as of the start.
    changes: u64,
    /// One past the last change on this node's disk.
    grown: u64,
    table: DiskTable,
    phase: Phase,
    connected: BTreeSet<NodeId>,
    /// The members that answered in this phase, and whether their own disks were admitted. From
    /// *telling* on: the members that have this node's disk in their stored table.
    answered: BTreeMap<NodeId, bool>,
    ask_at: Option<Instant>,
    /// While *asking*: how long to wait for all others.
    ask_all_until: Option<Instant>,
    /// When to tell the others the number of changes.
    tell_at: Option<Instant>,
    outputs: VecDeque<DisksOutput>,
}

impl Disks {
    /// Creates the state of `own`, which has just started with changes up to `changes`, from the
    /// table that an earlier run stored.
    pub fn new(
        now: Instant,
        own: NodeId,
        disk: DiskId,
        changes: u64,
        table: DiskTable,
        voters: &Quorum,
    ) -> Self {
        assert!(voters.homes().contains(own) || table.is_bystander(own));
        let known = table.get(own).filter(|known| known.disk == disk);
        let stage = known.map_or(Stage::New, |known| known.stage);
        let phase = if stage == Stage::New { Phase::Learning } else { Phase::Asking };
        let ask_all_until = (phase == Phase::Asking).then(|| now.plus_ms(ASK_ALL_MS));
        let mut disks = Self {
            own,
            disk,
            generation: known.map_or(0, |known| known.generation),
            stage,
            is_successor: known.is_some_and(|it| it.stage < Stage::Complete && 1 < it.generation),
            is_founder: false,
            changes,
            grown: changes,
            table,
            phase,
            connected: BTreeSet::new(),
            answered: BTreeMap::new(),
            ask_at: None,
            ask_all_until,
            tell_at: None,
            outputs: VecDeque::new(),
        };
        disks.compare_changes(known);
        disks.advance(now, voters);
        disks
    }

    /// The disks of all members.
    pub fn table(&self) -> &DiskTable {
        &self.table
    }

    /// The id of this node's disk.
    pub fn disk(&self) -> DiskId {
        self.disk
    }

    /// This node's disk as others are told; `None` before its generation is known.
    pub fn installed(&self) -> Option<Installed> {
        let known = self.table.get(self.own).filter(|known| known.disk == self.disk);
        known.map(|known| Installed { changes: self.changes, ..known })
    }

    /// Whether this node may give stamps, and its acks count.
    pub fn is_admitted(&self) -> bool {
        Stage::Admitted <= self.stage && self.phase != Phase::Stopped
    }

    /// Whether this process had to copy the data of an earlier disk. Data that no other node has is
    /// lost.
    pub fn is_successor(&self) -> bool {
        self.is_successor
    }

    /// Whether the node had another disk before this one, or this one with more data.
    pub fn has_predecessor(&self) -> bool {
        1 < self.generation
    }

    /// Whether this replica's answers to reads count.
    pub fn is_complete(&self) -> bool {
        self.phase == Phase::Complete
    }

    /// Whether others may copy from this disk. Only then is its stage certain.
    pub fn is_confirmed(&self) -> bool {
        !matches!(self.phase, Phase::Asking | Phase::Stopped)
    }

    /// Whether this disk is admitted, and lacks data.
    pub fn is_filling(&self) -> bool {
        self.phase == Phase::Filling
    }

    /// The same, or it was before a restart and is still asking.
    pub fn lacks_data(&self) -> bool {
        self.stage == Stage::Admitted
    }

    /// Whether a peer is connected, and has stored the id of this new disk.
    pub fn may_copy_from(&self, peer: NodeId) -> bool {
        self.is_connected(peer) && self.answered.contains_key(&peer)
    }

    /// Whether a member is connected.
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.connected.contains(&peer)
    }

    /// The state of the disk.
    pub fn state(&self, voters: &Quorum) -> DiskState {
        let missing =
            || self.peers(voters).filter(|peer| !self.answered.contains_key(peer)).collect();
        match &self.phase {
            Phase::Asking | Phase::Stopped => DiskState::Asking(missing()),
            Phase::Learning | Phase::Telling { .. } => DiskState::New(missing()),
            Phase::Filling => DiskState::Filling,
            Phase::Complete => DiskState::Complete,
        }
    }

    /// `peer` is connected, perhaps in place of an earlier connection.
    pub fn handle_connected(&mut self, now: Instant, peer: NodeId, voters: &Quorum) {
        if !self.is_member(peer, voters) || peer == self.own {
            return;
        }
        self.connected.insert(peer);
        self.outputs.push_back(DisksOutput::Tell { to: peer, answer: self.wants(peer) });
        self.advance(now, voters);
    }

    /// The last connection to `peer` is lost.
    pub fn handle_disconnected(&mut self, peer: NodeId) {
        self.connected.remove(&peer);
    }

    /// This node's disk has changes up to `end`.
    pub fn handle_grew(&mut self, now: Instant, end: u64, voters: &Quorum) {
        self.grown = self.grown.max(end);
        self.count_changes(now, voters);
    }

    /// A peer reports members' disks.
    pub fn handle_told(&mut self, now: Instant, told: &[(NodeId, Installed)], voters: &Quorum) {
        let own = told.iter().find(|(node, _)| *node == self.own);
        self.compare_changes(own.map(|(_, own)| *own));
        let revision = self.table.revision();
        for &(node, installed) in told {
            if self.is_member(node, voters) && self.table.merge(node, installed) {
                self.outputs.push_back(DisksOutput::Replaced { node });
            }
        }
        if revision != self.table.revision() {
            self.outputs.push_back(DisksOutput::Save);
        }
        self.advance(now, voters);
    }

    /// `from` answers with the table on its disk and the greatest time that it has seen.
    /// `admitted`: whether its own disk is admitted.
    pub fn handle_answer(
        &mut self,
        now: Instant,
        from: NodeId,
        admitted: bool,
        time: HybridTime,
        told: &[(NodeId, Installed)],
        voters: &Quorum,
    ) {
        let own = self.installed().map(|own| (own.generation, own.disk));
        let noted = told.iter().find(|(node, _)| *node == self.own);
        let noted = noted.map(|(_, noted)| (noted.generation, noted.disk));
        let counts = match &mut self.phase {
            Phase::Asking | Phase::Learning => true,
            Phase::Telling { greatest } => {
                *greatest = time.max(*greatest);
                noted == own
            }
            Phase::Filling => noted == own,
            Phase::Complete | Phase::Stopped => false,
        };
        if counts && self.is_member(from, voters) && from != self.own {
            self.answered.insert(from, admitted);
        }
        self.handle_told(now, told, voters);
    }

    /// This disk has everything that its predecessors have acked.
    pub fn handle_filled(&mut self, now: Instant, voters: &Quorum) {
        if self.phase == Phase::Filling {
            self.complete();
            self.advance(now, voters);
        }
    }

    /// Another epoch has begun, with these members. Answers count only in the epoch of their
    /// request.
    pub fn handle_members(&mut self, now: Instant, voters: &Quorum, bystanders: &BTreeSet<NodeId>) {
        let is_member = |node| voters.homes().contains(node) || bystanders.contains(&node);
        self.table.set_members(is_member, bystanders.clone());
        self.connected.retain(|&peer| is_member(peer));
        // That a member has stored the id of this disk stays true.
        let is_filling = self.is_filling();
        self.answered.retain(|&peer, _| is_filling && is_member(peer));
        self.ask();
        self.advance(now, voters);
    }

    /// Time has passed. Early calls change nothing.
    pub fn handle_timeout(&mut self, now: Instant, voters: &Quorum) {
        if self.ask_at.take_if(|at| *at <= now).is_some() {
            self.ask();
        }
        self.ask_all_until.take_if(|at| *at <= now);
        if self.tell_at.take_if(|at| *at <= now).is_some() {
            self.tell_all();
            // This also stores what the others have reported meanwhile.
            self.table.touch();
            self.outputs.push_back(DisksOutput::Save);
        }
        self.advance(now, voters);
    }

    /// When to call [`Self::handle_timeout`] next.
    pub fn poll_timeout(&self) -> Option<Instant> {
        [self.ask_at, self.ask_all_until, self.tell_at].into_iter().flatten().min()
    }

    pub(crate) fn has_outputs(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<DisksOutput> {
        self.outputs.pop_front()
    }

    fn is_member(&self, node: NodeId, voters: &Quorum) -> bool {
        voters.homes().contains(node) || self.table.is_bystander(node)
    }

    fn peers(&self, voters: &Quorum) -> impl Iterator<Item = NodeId> {
        voters.homes().iter().filter(|&member| member != self.own)
    }

    fn wants(&self, peer: NodeId) -> bool {
        // A member with a new disk answers again once that is admitted.
        !matches!(self.phase, Phase::Complete | Phase::Stopped) && !self.has_vouched(peer)
    }

    fn ask(&mut self) {
        for to in self.connected.clone() {
            if self.wants(to) {
                self.outputs.push_back(DisksOutput::Tell { to, answer: true });
            }
        }
    }

    fn tell_all(&mut self) {
        let tell = |&to: &NodeId| DisksOutput::Tell { to, answer: false };
        self.outputs.extend(self.connected.iter().map(tell));
    }

    fn have_all_answered(&self, voters: &Quorum) -> bool {
        let has_answered = |peer: NodeId| peer == self.own || self.answered.contains_key(&peer);
        // Only spares can tell the sole voter that it has had another disk.
        let is_sole = self.peers(voters).next().is_none();
        self.peers(voters).all(has_answered)
            && (!is_sole || self.table.bystanders().all(has_answered))
    }

    /// Whether a member has answered with an admitted disk: any other may have forgotten what it
    /// knew.
    fn has_vouched(&self, node: NodeId) -> bool {
        self.answered.get(&node) == Some(&true)
    }

    /// Whether all others have answered, or a majority without this node, whose disk is new.
    fn have_enough_answered(&self, voters: &Quorum) -> bool {
        self.have_all_answered(voters) || voters.is_met(|node| self.has_vouched(node))
    }

    /// Whether a restarted node knows that its disk was not replaced.
    fn is_vouched_for(&self, voters: &Quorum) -> bool {
        let is_majority = voters.is_met(|node| node == self.own || self.has_vouched(node));
        self.have_all_answered(voters) || (self.ask_all_until.is_none() && is_majority)
    }

    /// Whether enough members have stored this new disk.
    fn is_told(&self, voters: &Quorum) -> bool {
        if !self.is_founder {
            return self.have_enough_answered(voters);
        }
        voters.is_met(|node| node == self.own || self.answered.contains_key(&node))
            && self.peers(voters).all(|peer| self.table.get(peer).is_some())
    }

    fn set_own(&mut self, generation: u64, stage: Stage) {
        (self.generation, self.stage) = (generation, stage);
        let installed = Installed { generation, disk: self.disk, stage, changes: self.changes };
        if self.table.merge(self.own, installed) {
            self.outputs.push_back(DisksOutput::Replaced { node: self.own });
        }
        self.outputs.push_back(DisksOutput::Save);
    }

    /// Notes new changes, to report them soon.
    fn count_changes(&mut self, now: Instant, voters: &Quorum) {
        if self.phase == Phase::Asking || self.grown <= self.changes {
            return;
        }
        self.changes = self.grown;
        // The table that others are sent must not show fewer changes.
        if let Some(own) = self.installed() {
            self.table.merge(self.own, own);
        }
        if self.tell_at.is_none()
            && self.peers(voters).chain(self.table.bystanders()).next().is_some()
        {
            self.tell_at = Some(now.plus_ms(TELL_MS));
        }
    }

    /// Checks whether a member has heard of changes that this disk lacks.
    fn compare_changes(&mut self, own: Option<Installed>) {
        let is_set_back =
            own.is_some_and(|own| own.disk == self.disk && self.changes < own.changes);
        if is_set_back && self.phase != Phase::Stopped {
            self.phase = Phase::Stopped;
            self.outputs.push_back(DisksOutput::SetBack);
        }
    }

    /// The disk starts over as a new one, or announces itself again.
    fn learn(&mut self, now: Instant) {
        self.stage = Stage::New;
        self.phase = Phase::Learning;
        self.answered.clear();
        // Not at once: another process may be doing the same.
        self.ask_at = Some(now.plus_ms(RETRY_MS));
    }

    /// Takes every step that is possible now.
    fn advance(&mut self, now: Instant, voters: &Quorum) {
        while self.step(now, voters) {}
        self.count_changes(now, voters);
        self.keep_stage();
        if self.phase == Phase::Filling {
            self.outputs.push_back(DisksOutput::Fill);
        }
        if self.ask_at.is_none() && self.connected.iter().any(|&peer| self.wants(peer)) {
            self.ask_at = Some(now.plus_ms(RETRY_MS));
        }
        self.invariants(voters);
    }

    /// Takes the next step; returns `false` if none is possible now.
    fn step(&mut self, now: Instant, voters: &Quorum) -> bool {
        let known = self.table.get(self.own);
        let is_own = known.is_some_and(|known| known.disk == self.disk);
        match &self.phase {
            Phase::Asking if known.is_none_or(|it| it.generation != self.generation) || !is_own => {
                self.learn(now);
            }
            Phase::Asking if self.is_vouched_for(voters) => {
                self.ask_all_until = None;
                self.phase = match self.stage {
                    Stage::Complete => Phase::Complete,
                    _ => Phase::Filling,
                };
            }
            Phase::Learning if self.have_enough_answered(voters) => {
                let is_untold = is_own && known.is_some_and(|known| known.stage == Stage::New);
                let last = known.map_or(0, |known| known.generation);
                self.set_own(if is_untold { last } else { last + 1 }, Stage::New);
                self.is_successor = 1 < self.generation;
                self.is_founder = known.is_none();
                self.phase = Phase::Telling { greatest: HybridTime::ZERO };
                self.answered.clear();
                self.ask();
            }
            Phase::Telling { .. } if !is_own => self.learn(now),
            Phase::Telling { greatest } if self.is_told(voters) => {
                self.outputs.push_back(DisksOutput::StartClock { above: *greatest });
                if self.is_founder {
                    self.complete();
                    return true;
                }
                self.phase = Phase::Filling;
                self.set_own(self.generation, Stage::Admitted);
                self.tell_all();
            }
            Phase::Filling | Phase::Complete if !is_own => {
                self.phase = Phase::Stopped;
                let other = known.map_or(DiskId(0), |known| known.disk);
                self.outputs.push_back(DisksOutput::Stop { other });
            }
            Phase::Asking
            | Phase::Learning
            | Phase::Telling { .. }
            | Phase::Filling
            | Phase::Complete
            | Phase::Stopped => return false,
        }
        true
    }

    /// The disk may be known under a later generation, which an earlier run did not get to store.
    fn keep_stage(&mut self) {
        let is_confirmed = matches!(self.phase, Phase::Filling | Phase::Complete);
        if let Some(known) = self.installed().filter(|_| is_confirmed)
            && (known.stage < self.stage || known.generation != self.generation)
        {
            self.set_own(known.generation, self.stage);
            self.tell_all();
        }
    }

    fn complete(&mut self) {
        self.phase = Phase::Complete;
        self.set_own(self.generation, Stage::Complete);
        self.tell_all();
    }

    fn invariants(&self, voters: &Quorum) {
        let stage = match self.phase {
            Phase::Learning | Phase::Telling { .. } => self.stage == Stage::New,
            Phase::Filling => self.stage == Stage::Admitted,
            Phase::Complete => self.stage == Stage::Complete,
            Phase::Asking => Stage::New < self.stage,
            Phase::Stopped => true,
        };
        assert!(stage, "{self:?}");
        assert!(self.answered.keys().all(|peer| self.is_member(*peer, voters)));
    }
}
