//! A repeated write first looks for the event of an earlier attempt, so that it makes no second one.

use starling_clock::Stamp;
use starling_wire::Level;

use super::Writes;
use super::put::{PutPlan, Start};
use super::put_work::{PutWork, WriteJob, route};
use crate::clock::instant::Instant;
use crate::requests::reads::answer::{ReadFailure, ReadValue};
use crate::requests::reads::gather::Candidates;
use crate::requests::reads::key::{Question, Read, ReadPlan};
use crate::requests::reads::reader::{Reader, Reading, Receiver};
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
}

impl Receiver for Retry {
    fn read_again(&mut self, kernel: &Kernel) -> Option<Reader> {
        let homes = kernel.homes_of(self.plan.event.log())?;
        (self.plan.replicas, self.plan.needed) = route(kernel, homes, self.job.level);
        self.reader(kernel)
    }

    fn is_optional(&self) -> bool {
        self.dropped.is_none() && !self.plan.needed.quorum().is_majority()
    }
}

impl Retry {
    /// Looks for the event of an earlier attempt on a quorum that overlaps with every write at this
    /// level, as far as replicas are reachable. `None` if none is.
    fn reader(&self, kernel: &Kernel) -> Option<Reader> {
        let plan = &self.plan;
        let reachable = plan.replicas.iter().filter(|(_, reachable)| *reachable);
        let mut candidates: Vec<_> = reachable.map(|(node, _)| *node).collect();
        let own = kernel.node();
        candidates.sort_by_key(|&node| (kernel.ailment(node), node != own));
        if candidates.is_empty() {
            return None;
        }
        let (question, quorum) = if self.dropped.is_some() {
            (Question::Newest { at: Stamp::MAX }, plan.needed.quorum().clone())
        } else {
            // Below a majority, the search would need every replica. Such levels choose
            // availability, so it does not wait for an ailing replica if there is a fit one.
            let quorum = plan.needed.quorum();
            let skips_ailing = !quorum.is_majority() && !kernel.is_ailing(candidates[0]);
            let is_awaited =
                |node| candidates.contains(&node) && !(skips_ailing && kernel.is_ailing(node));
            let crossing = quorum.crossing(is_awaited);
            (Question::Attempt { request: plan.event.request }, crossing)
        };
        let read = ReadPlan::new(plan.event.keyspace, plan.event.key.clone(), question, quorum);
        let candidates = Candidates {
            nodes: candidates,
            // Leaves half of the time to what follows.
            deadline: halfway(kernel.now.mono, plan.deadline),
            hedge_ms: kernel.limits.hedge_after_ms,
        };
        Some(Reader::Read(Read::new(kernel.now.mono, read, candidates)))
    }

    /// Begins the next read, or the write with `otherwise` if no replica is reachable.
    fn read(self, writes: &mut Writes, kernel: &Kernel, otherwise: Start) {
        if let Some(reader) = self.reader(kernel) {
            writes.lookups.launch(Reading { reader, receiver: self });
        } else {
            writes.puts.launch(PutWork::new(self.job, self.plan, otherwise));
        }
    }
}

pub(super) fn begin_retry(writes: &mut Writes, kernel: &Kernel, job: WriteJob, plan: PutPlan) {
    Retry { job, plan, dropped: None }.read(writes, kernel, Start::Fresh);
}

/// A read of a retry has ended. If the search missed the event, the request makes a second one,
/// which replaces the first and whatever was written since. So a write to a majority is refused if
/// the search has failed; lower levels choose availability.
pub(super) fn continue_retry(
    writes: &mut Writes,
    kernel: &Kernel,
    retry: Retry,
    found: Result<ReadValue, ReadFailure>,
) {
    let Retry { mut job, mut plan, dropped } = retry;
    let is_majority = job.level != Level::Any && plan.needed.quorum().is_majority();
    let mut start = match (dropped, found) {
        (None, Ok(ReadValue::NotKept { oldest })) => {
            writes.dedup.note_found(job.request, job.token, None);
            let retry = Retry { job, plan, dropped: Some(oldest) };
            return retry.read(writes, kernel, Start::Uncertain);
        }
        (None, Ok(ReadValue::Versions { mut events, .. })) => {
            match events.iter().position(|event| event.request == job.request) {
                Some(at) => {
                    plan.event = events.swap_remove(at);
                    let content = plan.event.content_hash();
                    job.differs = writes.dedup.note_found(job.request, job.token, content);
                    Start::Found { superseded: 0 < at }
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
