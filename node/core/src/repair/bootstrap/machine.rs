//! [`Bootstrap`]: fills a replica with a set of partitions, until it counts like any other.
//!
//! The steps, of which the first two are repeated for each source:
//!
//! 1. *Floors.* It learns from a source how far tombstones are gone.
//! 2. *Copy.* It copies what that source has and it lacks. Its sources are complete home replicas
//!    that are a majority of all without it, or else all others in whatever state. After that it has
//!    everything that its predecessors acked, and answers reads.
//! 3. *Catch up* with each log, and
//! 4. *vote* on it again: see [`crate::cuts::rejoin`].
//!
//! Invariants:
//!
//! - One source at a time, and only one that has stored the id of this disk.
//! - It knows the floors of a complete source before it copies from that, and raises them only when
//!   it has copied from all: they would bar the copies of other sources.
//!
//! No IO, no clock. Call one `handle_*`, then drain [`Bootstrap::poll_output`] until `None`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use starling_clock::NodeId;
use starling_storage::{LogId, TombstoneFloor};

use crate::base::quorum::{Homes, Quorum};
use crate::clock::instant::Instant;
use crate::topology::disks::Disks;

/// Delay before a failed copy is repeated, in milliseconds.
const RETRY_MS: u64 = 300;
/// How often the logs without a vote are looked at, in milliseconds.
const REJOIN_MS: u64 = 200;
/// How often to look whether there are any, in milliseconds: new keyspaces bring more.
const LOOK_MS: u64 = 1_000;

/// The distinct sets of home replicas that include this node, in the partitions that are filled.
pub type Groups = BTreeSet<Vec<NodeId>>;

/// What the subsystem must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapOutput {
    /// Ask a source for its floors: [`Bootstrap::handle_floors`].
    AskFloors {
        /// The source.
        from: NodeId,
    },
    /// Copy everything that a source has and this node lacks: [`Bootstrap::handle_copied`].
    Copy {
        /// The source.
        from: NodeId,
        /// Its floors.
        floors: Vec<TombstoneFloor>,
    },
    /// Raise these floors. After that, the replica is complete.
    Filled {
        /// Those of all sources.
        floors: Vec<TombstoneFloor>,
    },
    /// Take the next step towards a vote on this log: [`Bootstrap::handle_vote`].
    Rejoin(LogId),
}

/// How far the replica is, for display.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Of the copying, roughly; below 99, which stands for a disk whose logs alone lack something.
    pub percent: u8,
    /// Members that it must still copy from and cannot reach.
    pub waits_for: Vec<NodeId>,
    /// It could vote on all logs once. Until then, the loss of another disk may stop some.
    pub has_votes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// It needs a source, but not before this time.
    Choosing(Option<Instant>),
    AskingFloors(Source),
    Copying(Source),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Source {
    node: NodeId,
    /// As of the time that it was chosen.
    is_complete: bool,
}

#[derive(Debug)]
enum Phase {
    Filling {
        step: Step,
        /// The sources that are done, and whether they were complete.
        copied: BTreeMap<NodeId, bool>,
        floors: Vec<TombstoneFloor>,
    },
    Filled,
    Rejoining {
        /// The logs on which it may vote.
        voting: BTreeSet<LogId>,
        /// Those were all of them once.
        had_all: bool,
        look_at: Instant,
    },
}

/// The state of filling a replica and regaining its votes.
#[derive(Debug)]
pub struct Bootstrap {
    own: NodeId,
    partitions: BTreeSet<u32>,
    phase: Phase,
    outputs: VecDeque<BootstrapOutput>,
}

impl Bootstrap {
    /// For these partitions of the ring. Nothing happens until [`Self::fill`] or [`Self::rejoin`].
    pub fn new(own: NodeId, partitions: BTreeSet<u32>) -> Self {
        let phase = Phase::Filling {
            step: Step::Choosing(None),
            copied: BTreeMap::new(),
            floors: Vec::new(),
        };
        Self { own, partitions, phase, outputs: VecDeque::new() }
    }

    /// The partitions that it fills.
    pub fn partitions(&self) -> &BTreeSet<u32> {
        &self.partitions
    }

    /// Whether it has outputs, or it is time to fill or to rejoin.
    pub(super) fn has_work(&self, now: Instant, should_rejoin: bool) -> bool {
        let is_due = match self.phase {
            Phase::Rejoining { look_at, .. } => should_rejoin && look_at <= now,
            _ => should_rejoin || self.poll_timeout().is_some_and(|at| at <= now),
        };
        is_due || !self.outputs.is_empty()
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<BootstrapOutput> {
        self.outputs.pop_front()
    }

    /// When to call [`Self::fill`] or [`Self::rejoin`] again.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.phase {
            Phase::Filling { step: Step::Choosing(at), .. } => at,
            Phase::Filling { .. } | Phase::Filled => None,
            Phase::Rejoining { look_at, .. } => Some(look_at),
        }
    }

    /// Looks again a little later, unless it is in the middle of a step.
    pub fn postpone(&mut self, now: Instant) {
        if let Phase::Filling { step: step @ Step::Choosing(_), .. } = &mut self.phase {
            *step = Step::Choosing(Some(now.plus_ms(RETRY_MS)));
        }
    }

    /// Goes on with the next source, if it is time and one is ready. Early calls change nothing.
    pub fn fill(
        &mut self,
        now: Instant,
        disks: &Disks,
        groups: impl FnOnce(&BTreeSet<u32>) -> Groups,
    ) {
        let Phase::Filling { step, copied, floors } = &mut self.phase else { return };
        if !matches!(*step, Step::Choosing(at) if at.is_none_or(|at| at <= now)) {
            return;
        }
        *step = Step::Choosing(None);
        if !disks.is_filling() {
            return;
        }
        let sources = sources(self.own, copied, disks, groups(&self.partitions));
        if sources.is_empty() {
            self.outputs.push_back(BootstrapOutput::Filled { floors: std::mem::take(floors) });
            self.phase = Phase::Filled;
            return;
        }
        let ready = sources.into_iter().filter(|&node| disks.may_copy_from(node));
        let ready = ready.map(|node| Source { node, is_complete: disks.table().is_complete(node) });
        // Complete ones first: fewer of them suffice.
        if let Some(source) = ready.min_by_key(|source| !source.is_complete) {
            *step = Step::AskingFloors(source);
            self.outputs.push_back(BootstrapOutput::AskFloors { from: source.node });
        }
    }

    /// A source has told its floors; `None`: nothing can be copied from it now.
    pub fn handle_floors(&mut self, now: Instant, from: NodeId, told: Option<Vec<TombstoneFloor>>) {
        let Phase::Filling { step, floors, .. } = &mut self.phase else { return };
        let Step::AskingFloors(source) = *step else { return };
        match told {
            _ if source.node != from => {}
            Some(mut told) => {
                told.retain(|floor| self.partitions.contains(&floor.partition));
                floors.extend(&told);
                *step = Step::Copying(source);
                self.outputs.push_back(BootstrapOutput::Copy { from, floors: told });
            }
            None => *step = Step::Choosing(Some(now.plus_ms(RETRY_MS))),
        }
    }

    /// The copy from a source has ended; `is_done`: this node has everything that the source had.
    pub fn handle_copied(&mut self, now: Instant, from: NodeId, is_done: bool) {
        let Phase::Filling { step, copied, .. } = &mut self.phase else { return };
        if let Step::Copying(source) = *step
            && source.node == from
        {
            copied.extend(is_done.then_some((from, source.is_complete)));
            *step = Step::Choosing(Some(if is_done { now } else { now.plus_ms(RETRY_MS) }));
        }
    }

    /// Looks at the logs on which this complete replica may not vote yet, if it is time. `logs`: all
    /// that it is a home replica of in these partitions.
    pub fn rejoin(&mut self, now: Instant, logs: impl FnOnce(&BTreeSet<u32>) -> BTreeSet<LogId>) {
        if !matches!(self.phase, Phase::Rejoining { .. }) {
            self.phase = Phase::Rejoining { voting: BTreeSet::new(), had_all: false, look_at: now };
        }
        if let Phase::Rejoining { voting, had_all, look_at } = &mut self.phase
            && *look_at <= now
        {
            let logs = logs(&self.partitions);
            voting.retain(|log| logs.contains(log));
            let has_all = voting.len() == logs.len();
            *had_all |= has_all;
            *look_at = now.plus_ms(if has_all { LOOK_MS } else { REJOIN_MS });
            self.outputs.extend(logs.difference(voting).copied().map(BootstrapOutput::Rejoin));
        }
    }

    /// This replica may vote on the log.
    pub fn handle_vote(&mut self, log: LogId) {
        if let Phase::Rejoining { voting, .. } = &mut self.phase {
            voting.insert(log);
        }
    }

    /// How far it is. `copying`: the progress of the current copy, in thousandths.
    pub fn progress(
        &self,
        copying: u32,
        disks: &Disks,
        groups: impl FnOnce(&BTreeSet<u32>) -> Groups,
    ) -> Progress {
        let had_all = matches!(self.phase, Phase::Rejoining { had_all: true, .. });
        let mut progress =
            Progress { has_votes: had_all || !disks.has_predecessor(), ..Progress::default() };
        if let Phase::Filling { copied, .. } = &self.phase
            && disks.is_filling()
        {
            let sources = sources(self.own, copied, disks, groups(&self.partitions));
            let all = (copied.len() + sources.len()).max(1) as u64;
            let percent = (copied.len() as u64 * 1000 + u64::from(copying)) / all / 10;
            progress.percent = u8::try_from(percent).unwrap_or(u8::MAX).min(98);
            progress.waits_for =
                sources.into_iter().filter(|&it| !disks.is_connected(it)).collect();
        }
        progress
    }
}

/// The members that `own` must still copy from.
fn sources(
    own: NodeId,
    copied: &BTreeMap<NodeId, bool>,
    disks: &Disks,
    groups: Groups,
) -> BTreeSet<NodeId> {
    let is_of_use = |home: &NodeId| match copied.get(home) {
        None => true,
        // It has caught up since.
        Some(false) => disks.table().is_complete(*home),
        Some(true) => false,
    };
    let mut sources = BTreeSet::new();
    for group in groups {
        let majority = Quorum::majority(Homes::new(group));
        let others = || majority.homes().iter().filter(|&home| home != own);
        let has_majority = majority.is_met(|home| copied.get(&home) == Some(&true));
        if !has_majority && !others().all(|home| copied.contains_key(&home)) {
            sources.extend(others().filter(is_of_use));
        }
    }
    sources
}
