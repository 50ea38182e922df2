//! [`Backfill`]: fetches the events that a log lacks here, before its end, from the other replicas.
//!
//! Storage says every second what is lacking: after damage, or if the replica that it followed had a gap.
//!
//! Invariants:
//!
//! - Offsets count as lost only once every other home replica has said that it lacks them too, and so
//!   has every *learner*: a node that is copying the log in a ring change.
//! - At most [`LOGS_MAX`] logs at a time, with one request each.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Lack, LogAnswer, LogId, LogRequest};

use crate::base::limits::LOG_BYTES_MAX;
use crate::clock::instant::Instant;
use crate::logs::follower::{Fit, Follower};
use crate::logs::log_link::{Answered, LogLink, ReplicaRequest, Requester};
use crate::runtime::health::Health;
use crate::runtime::kernel::{Kernel, Phase};

const LOGS_MAX: usize = 4;
/// While a replica is away, the others are asked about a log only this often, in milliseconds.
const PAUSE_MS: u64 = 30_000;

/// The logs whose missing events are being fetched, or wait for that.
#[derive(Debug, Default)]
pub(crate) struct Backfill {
    waiting: VecDeque<Lack>,
    fetches: BTreeMap<LogId, Fetch>,
    /// The logs that were last fetched without some replica: from whom, and until when they pause.
    paused: BTreeMap<LogId, (Vec<NodeId>, Instant)>,
}

/// The filling of one log.
#[derive(Debug)]
struct Fetch {
    follower: Follower,
    /// What is left to fetch.
    offsets: VecDeque<Range<u64>>,
    /// Those that have not failed.
    sources: Vec<NodeId>,
    /// The learners that may have copied the events before the home replicas dropped them.
    learners: Vec<NodeId>,
}

/// The other home replicas of a log; `None` if this node does not serve it.
fn other_homes(kernel: &Kernel, log: LogId) -> Option<Vec<NodeId>> {
    let is_other = |node: &NodeId| *node != kernel.node() && kernel.cluster.is_member(*node);
    Some(kernel.own_homes_of(log)?.iter().filter(is_other).collect())
}

/// The nodes that a ring change is making home replicas of a log, and that are not among `homes` yet.
fn learners(kernel: &Kernel, log: LogId, homes: &[NodeId]) -> Vec<NodeId> {
    let Some(keyspace) = kernel.keyspaces.get_id(log.keyspace) else { return Vec::new() };
    let (_, target) = kernel.cluster.sides(keyspace, log.partition);
    let is_learner = |node: &NodeId| *node != kernel.node() && !homes.contains(node);
    target.iter().copied().filter(is_learner).collect()
}

impl Backfill {
    /// Storage has said what is lacking. Logs that still wait come first, so that each gets its turn.
    pub(crate) fn handle_lacks(&mut self, kernel: &Kernel, link: &mut LogLink, lacks: Vec<Lack>) {
        if self.waiting.is_empty() {
            self.waiting = lacks.into();
        }
        self.paused.retain(|_, (_, until)| kernel.now.mono < *until);
        self.begin(kernel, link);
    }

    fn begin(&mut self, kernel: &Kernel, link: &mut LogLink) {
        while self.fetches.len() < LOGS_MAX
            && kernel.phase == Phase::Serving
            && let Some(Lack { log, offsets }) = self.waiting.pop_front()
        {
            let Some(homes) = other_homes(kernel, log) else { continue };
            let learners = learners(kernel, log, &homes);
            let replicas = [homes, learners.clone()].concat();
            let answers = |node: &NodeId| kernel.is_available(*node);
            let sources: Vec<NodeId> = replicas.iter().copied().filter(answers).collect();
            if self.fetches.contains_key(&log)
                || self.paused.get(&log).is_some_and(|it| it.0 == sources)
            {
                continue;
            }
            if sources != replicas {
                self.paused.insert(log, (sources.clone(), kernel.now.mono.plus_ms(PAUSE_MS)));
            }
            let mut fetch = Fetch {
                follower: Follower::new(log, 0),
                offsets: offsets.into(),
                sources,
                learners,
            };
            if let Some(request) = fetch.go_on(kernel, 0) {
                link.ask(Requester::Backfill, request);
                self.fetches.insert(log, fetch);
            }
        }
    }

    pub(crate) fn handle_answer(
        &mut self,
        kernel: &Kernel,
        link: &mut LogLink,
        answered: Answered,
    ) {
        let log = answered.request.log().expect("it asks about logs");
        let fetch = self.fetches.get_mut(&log).expect("a fetch ends with an answer");
        if let Some(request) = fetch.handle_answer(kernel, answered) {
            return link.ask(Requester::Backfill, request);
        }
        self.fetches.remove(&log);
        self.begin(kernel, link);
    }
}

impl Fetch {
    /// The request for the first lacking offset from `next` on; `None` if it is over.
    fn go_on(&mut self, kernel: &Kernel, next: u64) -> Option<ReplicaRequest> {
        self.offsets.retain(|offsets| next < offsets.end);
        let (log, offsets) = (self.follower.log, self.offsets.front()?);
        self.follower.go_on_at(next.max(offsets.start));
        if other_homes(kernel, log)?.is_empty() {
            let page = starling_storage::LogPage { first: offsets.end, ..Default::default() };
            return Some(ReplicaRequest::new(
                kernel.node(),
                LogRequest::Fill { log, from: offsets.start, page },
            ));
        }
        (!self.sources.is_empty()).then(|| self.follower.read(&self.sources, LOG_BYTES_MAX))
    }

    fn handle_answer(&mut self, kernel: &Kernel, answered: Answered) -> Option<ReplicaRequest> {
        let Answered { from: source, request, answer, .. } = answered;
        let (log, next) = (self.follower.log, self.follower.next());
        match (request, answer) {
            (LogRequest::Fill { page, .. }, Some(LogAnswer::Accepted)) => {
                self.go_on(kernel, page.next())
            }
            (LogRequest::Fill { .. }, _) => None,
            // One that is behind gives nothing, and may yet get the events.
            (_, Some(LogAnswer::Page(page))) if next < page.next() => {
                if self.follower.handle_page(&self.sources, source, &page) == Fit::TryAnother {
                    return Some(self.follower.read(&self.sources, LOG_BYTES_MAX));
                }
                let homes = other_homes(kernel, log)?;
                let has_all =
                    homes.iter().chain(&self.learners).all(|it| self.sources.contains(it));
                let from =
                    if has_all || mutation::is(Mutation::LostTooEarly) { next } else { page.first };
                Some(ReplicaRequest::new(kernel.node(), LogRequest::Fill { log, from, page }))
            }
            (_, answer) => {
                // A learner that has not got so far can only copy what the home replicas still have.
                if matches!(answer, Some(LogAnswer::Page(_))) {
                    self.learners.retain(|node| *node != source);
                }
                self.sources.retain(|node| *node != source);
                self.go_on(kernel, next)
            }
        }
    }
}
