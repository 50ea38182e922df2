//! [`ClientRead`]: which replicas a client's read asks, and in which order.
//!
//! Invariants:
//!
//! - Only home replicas of the key count, this node first if it is one. The others take turns, so
//!   that all N share the reads of a hot key. One that was late is asked last for a while.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::batch::RecordKeys;
use starling_storage::{KeyspaceId, LogId, Partitioning};
use starling_wire::Level;

use super::SHORT_GETS;
use super::gather::Candidates;
use super::key::{KeyQuery, Payloads, Read, ReadPlan};
use super::range::{Range, RangePlan, Source};
use super::reader::{Reader, Receiver};
use super::rows::Wanted;
use super::scan::{Scan, ScanPlan, range_homes};
use super::spread::Spread;
use crate::base::error::Refusal;
use crate::base::quorum::{Count, Homes, Quorum};
use crate::base::types::{Client, Instant};
use crate::keyspaces::{Keyspace, settings};
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;

/// This many reads in a row ask the same replicas, so that their requests share packets.
const READS_PER_TURN: u64 = 16;

/// 2^64 divided by the golden ratio.
const TURN: u64 = 0x9E37_79B9_7F4A_7C15;

/// A client's read, as far as it takes to begin it again in another epoch.
#[derive(Debug)]
pub(crate) struct ClientRead {
    pub(super) client: Client,
    pub(super) params: ReadParams,
    pub(super) subject: Subject,
}

/// The parameters that all parts of one read share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadParams {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) level: Level,
    pub(crate) deadline: Instant,
}

impl ReadParams {
    /// Begins to read a key at the replicas of a log.
    pub(crate) fn key(
        self,
        kernel: &Kernel,
        log: LogId,
        key: Bytes,
        query: KeyQuery,
        payloads: Payloads,
    ) -> Reader {
        let (quorum, candidates) = self.route(kernel, log);
        Reader::Read(Read::new(
            kernel.now.mono,
            ReadPlan::new(log.keyspace, key, query, quorum).of_payloads(payloads),
            candidates,
        ))
    }

    /// Begins to read a range in partitions that have the same replicas.
    pub(super) fn range(
        self,
        kernel: &Kernel,
        source: Source,
        partitioning: Partitioning,
        wanted: Wanted,
        keeps_deletes: bool,
    ) -> Reader {
        let (keyspace, partition) = (self.keyspace, source.partitions()[0]);
        let (quorum, candidates) = self.route(kernel, LogId { keyspace, partition });
        let plan = RangePlan { keyspace, source, wanted, keeps_deletes, quorum, partitioning };
        Reader::Range(Box::new(Range::new(kernel.now.mono, plan, candidates)))
    }

    /// A keyspace that is gone has no replicas, so the read fails.
    fn route(self, kernel: &Kernel, log: LogId) -> (Quorum, Candidates) {
        let quorum = kernel
            .homes_of(log)
            .map_or_else(|| Quorum::new(Homes::default(), 1), |homes| self.quorum(homes));
        let nodes = candidates(kernel, &BTreeMap::new(), quorum.homes());
        (
            quorum,
            Candidates { nodes, deadline: self.deadline, hedge_ms: kernel.limits.hedge_after_ms },
        )
    }

    fn quorum(self, homes: Homes) -> Quorum {
        settings::quorum(self.level, homes).or_only(Mutation::ReadOldSide, Mutation::ReadNewSide)
    }
}

#[derive(Debug)]
pub(super) enum Subject {
    Key(Bytes, KeyQuery),
    Page(Box<Page>),
    Range(Box<Ranged>),
}

/// A page of keys in their order.
#[derive(Clone, Debug)]
pub(super) struct Ranged {
    pub(super) wanted: Wanted,
    /// The only partition that is read; `None`: all.
    pub(super) only: Option<u32>,
    /// The partition that its cursor names, and the one that a scan goes on with after the range.
    pub(super) named: u32,
    pub(super) then: Option<u32>,
}

impl Ranged {
    fn begin(&self, kernel: &Kernel, keyspace: &Keyspace, params: ReadParams) -> Reader {
        let (wanted, partitioning) = (self.wanted.clone(), kernel.cluster.partitioning(keyspace));
        let Some(only) = self.only else {
            return Spread::of_range(kernel, keyspace, params, wanted).into();
        };
        let source = Source::Keys(partitioning.ring_partition(only));
        params.range(kernel, source, partitioning, wanted, false)
    }
}

/// See [`ScanPlan`].
#[derive(Clone, Debug)]
pub(super) struct Page {
    pub(super) prefix: Bytes,
    pub(super) first: u32,
    pub(super) after: Option<Bytes>,
    pub(super) limit: u32,
    pub(super) deletes: bool,
}

impl ClientRead {
    fn payloads(&self) -> Payloads {
        if self.client.connection == SHORT_GETS { Payloads::Short } else { Payloads::All }
    }

    /// Begins the read. The replicas in `late` are asked last until then.
    pub(super) fn plan(
        &self,
        kernel: &Kernel,
        keyspace: &Keyspace,
        late: &BTreeMap<NodeId, Instant>,
    ) -> Result<Reader, Refusal> {
        let (now, partitioning) = (kernel.now.mono, kernel.cluster.partitioning(keyspace));
        let homes = |partition| kernel.cluster.homes(keyspace, partition);
        let hedge_ms = kernel.limits.hedge_after_ms;
        let in_time = |nodes| Candidates { nodes, deadline: self.params.deadline, hedge_ms };
        match &self.subject {
            Subject::Key(key, query)
                if keyspace.is_topic() && !mutation::is(Mutation::ReadHomeOnly) =>
            {
                if self.payloads() == Payloads::Short
                    && RecordKeys::is_of_keyspace(key, keyspace.id)
                {
                    return Err(Refusal::OutOfBounds(
                        "a record without a key is always read whole",
                    ));
                }
                let spread = Spread::of_key(kernel, keyspace, self.params, key, query.clone());
                Ok(spread.of_payloads(self.payloads()).into())
            }
            Subject::Range(range) => Ok(range.begin(kernel, keyspace, self.params)),
            Subject::Key(key, query) => {
                let quorum = self.params.quorum(homes(partitioning.ring_partition_of(key)));
                let nodes = candidates(kernel, late, quorum.homes());
                let Count { nodes: reachable, needed } = quorum.count(|node| nodes.contains(&node));
                if reachable < needed {
                    return Err(Refusal::Unavailable {
                        reachable,
                        needed,
                        replicas: quorum.homes().replicas(),
                    });
                }
                let plan = ReadPlan::new(keyspace.id, key.clone(), query.clone(), quorum);
                Ok(Reader::Read(Read::new(now, plan.of_payloads(self.payloads()), in_time(nodes))))
            }
            Subject::Page(page) => {
                let Page { prefix, first, after, limit, deletes } = Page::clone(page);
                let range = range_homes(first, partitioning, homes);
                let mut quorums: Vec<_> =
                    range.into_iter().map(|homes| self.params.quorum(homes)).collect();
                // A partition that is unavailable fails only the page that begins with it.
                let can_answer =
                    |node| kernel.membership.is_reachable(node) && answers(kernel, node);
                let available = quorums.iter().take_while(|it| it.is_met(can_answer)).count();
                quorums.truncate(available.max(1));
                let mut nodes: Vec<_> = kernel.reachable_members().collect();
                nodes.sort_by_key(|&node| node != kernel.node());
                put_complete_first(kernel, &mut nodes);
                let keyspace = keyspace.id;
                let plan = ScanPlan {
                    keyspace,
                    prefix,
                    first,
                    after,
                    limit,
                    deletes,
                    quorums,
                    partitioning,
                };
                Ok(Reader::Scan(Scan::new(now, plan, in_time(nodes))))
            }
        }
    }
}

impl Receiver for ClientRead {
    fn read_again(&mut self, kernel: &Kernel) -> Option<Reader> {
        self.plan(kernel, kernel.keyspaces.get_id(self.params.keyspace)?, &BTreeMap::new()).ok()
    }
}

/// The reachable homes: this node first, the others in turn.
fn candidates(kernel: &Kernel, late: &BTreeMap<NodeId, Instant>, homes: &Homes) -> Vec<NodeId> {
    let own = kernel.node();
    let mut candidates: Vec<_> =
        homes.iter().filter(|&node| kernel.membership.is_reachable(node)).collect();
    candidates.sort_by_key(|&node| node != own);
    let first = usize::from(candidates.first() == Some(&own));
    let others = &mut candidates[first..];
    if !others.is_empty() {
        // Fibonacci hashing (Knuth): every key gets even turns, even if clients read their keys in
        // a pattern.
        let fraction = (kernel.counters.reads / READS_PER_TURN).wrapping_mul(TURN) >> 32;
        let turn = (fraction * others.len() as u64) >> 32;
        others.rotate_left(usize::try_from(turn).expect("below the number of replicas"));
    }
    if !late.is_empty() {
        let now = kernel.now.mono;
        candidates.sort_by_key(|node| late.get(node).is_some_and(|until| now < *until));
    }
    put_complete_first(kernel, &mut candidates);
    candidates
}

/// Moves replicas that are not known to be complete to the end: they would most likely decline.
/// The degraded ones come just before those.
fn put_complete_first(kernel: &Kernel, candidates: &mut [NodeId]) {
    candidates.sort_by_key(|&node| (!answers(kernel, node), kernel.degradation(node)));
}

fn answers(kernel: &Kernel, node: NodeId) -> bool {
    if node == kernel.node() {
        kernel.answers_reads()
    } else {
        kernel.disks.table().is_complete(node)
    }
}
