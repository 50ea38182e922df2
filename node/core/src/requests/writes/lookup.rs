//! What a plain write looks up before it begins. In a topic, it [searches](super::search) for the
//! partition of its key. A repeated write looks for the event of an earlier attempt, so that it makes
//! no second one.

use starling_clock::Stamp;
use starling_storage::KeyspaceId;
use starling_storage::{Event, LogId};
use starling_wire::Level;

use super::Writes;
use super::put::{PutPlan, Start};
use super::put_work::{PutWork, WriteJob, route};
use super::search::{Places, Search, Seeker};
use crate::base::error::Refusal;
use crate::clock::instant::Instant;
use crate::keyspaces::Keyspace;
use crate::requests::reads::answer::{ReadFailure, ReadValue};
use crate::requests::reads::gather::Candidates;
use crate::requests::reads::key::{KeyQuery, Read, ReadPlan};
use crate::requests::reads::reader::{Reader, Reading, Receiver};
use crate::requests::reads::route::ReadParams;
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;

/// A repeated write that first looks for the event of an earlier attempt.
#[derive(Debug)]
pub(crate) struct Retry {
    job: WriteJob,
    plan: PutPlan,
    /// The stamp of that event, once a replica has said that retention has dropped it. The event
    /// cannot be written again then. Instead the key is read at the write's level, which leaves its
    /// newest event on as many replicas as the write needs.
    dropped: Option<Stamp>,
    /// In a topic: the ring partitions in which to look next, from the last to the first. The write
    /// goes to the first one if no partition has an earlier attempt.
    next_partitions: Vec<u32>,
}

impl Receiver for Retry {
    fn read_again(&mut self, kernel: &Kernel) -> Option<Reader> {
        let partition = self.plan.event.partition;
        move_to(kernel, &self.job, &mut self.plan, partition)?;
        self.reader(kernel)
    }

    fn is_optional(&self) -> bool {
        self.dropped.is_none() && !self.plan.needed.quorum().is_majority()
    }
}

impl Retry {
    pub(super) fn keyspace(&self) -> KeyspaceId {
        self.plan.event.keyspace
    }

    /// Looks for the event of an earlier attempt on a quorum that overlaps with every write at this
    /// level, as far as replicas are reachable. `None` if no replica can be asked.
    fn reader(&self, kernel: &Kernel) -> Option<Reader> {
        let plan = &self.plan;
        let reachable = plan.replicas.iter().filter(|(_, reachable)| *reachable);
        let mut candidates: Vec<_> = reachable.map(|(node, _)| *node).collect();
        let own = kernel.node();
        candidates.sort_by_key(|&node| (kernel.degradation(node), node != own));
        if candidates.is_empty() {
            return None;
        }
        let (query, quorum) = if self.dropped.is_some() {
            (KeyQuery::Newest { at: Stamp::MAX }, plan.needed.quorum().clone())
        } else {
            // Below a majority, the search would need every replica. Such levels choose
            // availability, so it does not wait for a degraded replica if there is a healthy one.
            let quorum = plan.needed.quorum();
            let skips_degraded = !quorum.is_majority() && !kernel.is_degraded(candidates[0]);
            let is_awaited =
                |node| candidates.contains(&node) && !(skips_degraded && kernel.is_degraded(node));
            let crossing = quorum.crossing(is_awaited);
            (KeyQuery::Attempt { request: plan.event.request }, crossing)
        };
        // If the replication factor was lowered below the write's level, no set of replicas can meet
        // that level. The quorum of the search is then empty, and would prove nothing.
        if quorum.is_met(|_| false) {
            return None;
        }
        let Event { keyspace, ref key, partition, .. } = plan.event;
        let is_elsewhere = kernel.place(keyspace, key) != Some(partition);
        let read = ReadPlan::new(keyspace, key.clone(), query, quorum)
            .in_partition(is_elsewhere.then_some(partition));
        let candidates = Candidates {
            nodes: candidates,
            // Leaves half of the time to what follows.
            deadline: halfway(kernel.now.mono, plan.deadline),
            hedge_ms: kernel.limits.hedge_after_ms,
        };
        Some(Reader::Read(Read::new(kernel.now.mono, read, candidates)))
    }

    /// Begins the next read, or the write with `otherwise` if no replica is reachable.
    fn read(self, writes: &mut Writes, kernel: &mut Kernel, otherwise: Start) {
        if let Some(reader) = self.reader(kernel) {
            writes.lookups.launch(Reading { reader, receiver: self });
        } else {
            launch(writes, kernel, self.job, self.plan, otherwise);
        }
    }
}

/// Begins a write that was admitted.
pub(super) fn begin(
    writes: &mut Writes,
    kernel: &mut Kernel,
    keyspace: &Keyspace,
    job: WriteJob,
    plan: PutPlan,
) {
    if keyspace.is_topic() && 1 < keyspace.partitions() && kernel.features().has_placed_writes() {
        let deadline = halfway(kernel.now.mono, plan.deadline);
        let params = ReadParams { keyspace: keyspace.id, level: Level::Quorum, deadline };
        let key = plan.event.key.clone();
        Search::begin(writes, kernel, params, key, Seeker::Put(Box::new((job, plan))));
    } else if plan.event.repeated {
        let retry = Retry { job, plan, dropped: None, next_partitions: Vec::new() };
        retry.read(writes, kernel, Start::Fresh);
    } else {
        writes.puts.launch(PutWork::new(job, plan, Start::Fresh));
    }
}

/// The search for the key of a write to a topic has ended. `places` is `None` if it has failed.
pub(super) fn place(
    writes: &mut Writes,
    kernel: &mut Kernel,
    job: WriteJob,
    mut plan: PutPlan,
    places: Option<Places>,
) {
    let places = places.or_else(|| (!needs_majority(&job, &plan)).then(Places::default));
    let next_partitions = places.and_then(|places| {
        let (target, others) = places.route(plan.event.partition, plan.event.repeated);
        let mut partitions = [vec![target], others].concat();
        move_to(kernel, &job, &mut plan, partitions.pop()?)?;
        Some(partitions)
    });
    match next_partitions {
        Some(next_partitions) if plan.event.repeated => {
            Retry { job, plan, dropped: None, next_partitions }.read(writes, kernel, Start::Fresh);
        }
        Some(_) => launch(writes, kernel, job, plan, Start::Fresh),
        None => {
            writes.bytes -= job.size;
            writes.finish(kernel, job, &Err(Refusal::KeyNotPlaced));
        }
    }
}

/// Whether the level of a write takes a majority. Lower levels choose availability.
pub(super) fn needs_majority(job: &WriteJob, plan: &PutPlan) -> bool {
    job.level != Level::Any && plan.needed.quorum().is_majority()
}

/// Directs a write to the current replicas of a ring partition; `None` if its keyspace is gone.
fn move_to(kernel: &Kernel, job: &WriteJob, plan: &mut PutPlan, partition: u32) -> Option<()> {
    let homes = kernel.homes_of(LogId { keyspace: plan.event.keyspace, partition })?;
    plan.event.partition = partition;
    (plan.replicas, plan.needed) = route(kernel, homes, job.level);
    Some(())
}

/// A read of a retry has ended. If the search missed the event, the request makes a second one,
/// which replaces the first and whatever was written since. So a write to a majority is refused if
/// the search has failed; lower levels choose availability.
pub(super) fn continue_retry(
    writes: &mut Writes,
    kernel: &mut Kernel,
    retry: Retry,
    found: Result<ReadValue, ReadFailure>,
) {
    let Retry { mut job, mut plan, dropped, mut next_partitions } = retry;
    let is_majority = needs_majority(&job, &plan);
    let start = match (dropped, found) {
        (None, Ok(ReadValue::NotKept { oldest })) => {
            writes.dedup.note_found(job.request, job.token, None);
            let retry = Retry { job, plan, dropped: Some(oldest), next_partitions: Vec::new() };
            return retry.read(writes, kernel, Start::Uncertain);
        }
        (None, Ok(ReadValue::Versions { mut events, .. })) => {
            match events.iter().position(|event| event.request == job.request) {
                Some(at) => {
                    plan.event = events.swap_remove(at);
                    // In a topic, a replica may answer with an event of another of its partitions.
                    let partition = plan.event.partition;
                    move_to(kernel, &job, &mut plan, partition);
                    let content = plan.event.content_hash();
                    job.differs = writes.dedup.note_found(job.request, job.token, content);
                    Start::Found { superseded: at > 0 }
                }
                None => Start::Fresh,
            }
        }
        (Some(stamp), Ok(ReadValue::Newest(newest))) => {
            Start::Dropped { stamp, superseded: newest.is_some_and(|it| stamp < it.stamp) }
        }
        // Only an erasure leaves a key without any version.
        (Some(stamp), Ok(_)) => Start::Dropped { stamp, superseded: true },
        (_, Err(_)) if is_majority || dropped.is_some() => Start::Uncertain,
        _ => Start::Fresh,
    };
    if matches!(start, Start::Fresh)
        && let Some(partition) = next_partitions.pop()
        && move_to(kernel, &job, &mut plan, partition).is_some()
    {
        return Retry { job, plan, dropped, next_partitions }.read(
            writes,
            kernel,
            Start::Uncertain,
        );
    }
    launch(writes, kernel, job, plan, start);
}

/// Begins the write itself, after its lookups.
fn launch(
    writes: &mut Writes,
    kernel: &mut Kernel,
    job: WriteJob,
    mut plan: PutPlan,
    mut start: Start,
) {
    if job.is_misfit
        && matches!(start, Start::Fresh)
        && let Some(keyspace) = kernel.keyspaces.get_id(plan.event.keyspace)
        && let Err(refusal) = keyspace.check_values(&plan.event)
    {
        writes.bytes -= job.size;
        return writes.finish(kernel, job, &Err(refusal));
    }
    // An epoch that has begun meanwhile may have too few replicas alive.
    if plan.replicas.is_empty() || !plan.needed.quorum().can_be_met(|_| false) {
        start = Start::Uncertain;
    }
    for (node, reachable) in &mut plan.replicas {
        *reachable = kernel.membership.is_reachable(*node);
    }
    writes.puts.launch(PutWork::new(job, plan, start));
}

fn halfway(from: Instant, to: Instant) -> Instant {
    Instant(from.0 + to.0.saturating_sub(from.0) / 2)
}
