//! A repeated write first looks for the event of an earlier attempt, so that it makes no second one.

use starling_wire::Level;

use super::put::{PutPlan, Start};
use super::put_work::{PutWork, WriteJob, route};
use crate::clock::instant::Instant;
use crate::requests::reads::answer::{ReadFailure, ReadValue};
use crate::requests::reads::gather::Candidates;
use crate::requests::reads::key::{Question, Read, ReadPlan};
use crate::requests::reads::reader::{Reader, Receiver};
use crate::runtime::kernel::Kernel;

/// A repeated write that first looks for the event of an earlier attempt.
#[derive(Debug)]
pub(crate) struct Retry {
    pub(super) job: WriteJob,
    pub(super) plan: PutPlan,
}

impl Receiver for Retry {
    fn read_again(&mut self, kernel: &Kernel) -> Option<Reader> {
        let homes = kernel.homes_of(self.plan.event.log())?;
        (self.plan.replicas, self.plan.needed) = route(kernel, homes, self.job.level);
        look_for_earlier(kernel, &self.plan)
    }
}

/// Looks for the event of an earlier attempt on a quorum that overlaps with every write at this
/// level, as far as replicas are reachable. `None` if none is.
pub(super) fn look_for_earlier(kernel: &Kernel, plan: &PutPlan) -> Option<Reader> {
    let reachable = plan.replicas.iter().filter(|(_, reachable)| *reachable);
    let mut candidates: Vec<_> = reachable.map(|(node, _)| *node).collect();
    let own = kernel.node();
    candidates.sort_by_key(|&node| node != own);
    if candidates.is_empty() {
        return None;
    }
    let quorum = plan.needed.quorum().crossing(|node| candidates.contains(&node));
    let question = Question::Attempt { request: plan.event.request };
    let read = ReadPlan::new(plan.event.keyspace, plan.event.key.clone(), question, quorum);
    let candidates = Candidates {
        nodes: candidates,
        // Leaves half of the time to the write.
        deadline: halfway(kernel.now.mono, plan.deadline),
        hedge_ms: kernel.limits.hedge_after_ms,
    };
    Some(Reader::Read(Read::new(kernel.now.mono, read, candidates)))
}

/// The search for an earlier attempt's event ended. If it missed the event, the request makes a
/// second one, which replaces the first and whatever was written since. So a write to a majority
/// is refused if the search has failed; lower levels choose availability.
pub(super) fn continue_retry(
    kernel: &Kernel,
    retry: Retry,
    found: Result<ReadValue, ReadFailure>,
) -> PutWork {
    let Retry { job, mut plan } = retry;
    let is_majority = job.level != Level::Any && plan.needed.quorum().is_majority();
    let mut start = if found.is_err() && is_majority { Start::Uncertain } else { Start::Fresh };
    if let Ok(ReadValue::Versions { events, .. }) = found {
        let request = plan.event.request;
        if let Some(at) = events.iter().position(|event| event.request == request) {
            plan.event = events[at].clone();
            start = Start::Found { superseded: 0 < at };
        }
    }
    // An epoch that has begun meanwhile may have too few replicas alive.
    if plan.replicas.is_empty() || !plan.needed.quorum().can_be_met(|_| false) {
        start = Start::Uncertain;
    }
    for (node, reachable) in &mut plan.replicas {
        *reachable = kernel.membership.is_reachable(*node);
    }
    PutWork::new(job, plan, start)
}

fn halfway(from: Instant, to: Instant) -> Instant {
    Instant(from.0 + to.0.saturating_sub(from.0) / 2)
}
