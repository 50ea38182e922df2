//! `Writes`: coordinates clients' writes. It validates each write, joins a retry to an earlier
//! attempt, and drives the write until it is finished.
//!
//! Invariants:
//!
//! - Nothing is sent before all checks have passed.
//! - A retry that finds the event of an earlier attempt writes exactly that event.
//! - An attempt that was delayed, here or in transit, does not create an event that is newer than
//!   what was written after a later attempt of the same write.
//! - The memory that writes use is bounded. Writes that are already answered, and only wait for
//!   slow replicas, are the first to make room.

mod across;
pub(crate) mod append;
mod bundles;
pub(crate) mod deadlines;
mod dedup;
mod due_times;
pub(crate) mod import;
mod latency;
mod lookup;
pub(crate) mod ordered;
pub mod put;
mod put_work;
pub(crate) mod search;
pub(crate) mod update;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use starling_clock::{HybridTime, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Action, Annotation, Event, KeyspaceId, Lock, LogId};
use starling_wire::{
    Condition, Durability, FirstAnswer, Header, Level, Response, RingPhase, Variation,
};

use crate::base::error::Refusal;
use crate::base::limits::transfer_ms;
use crate::base::quorum::Count;
use crate::base::types::Client;
use crate::clock::stamps::Stamps;
use crate::keyspaces::{Keyspace, settings};
use crate::logs::cuts::{Cuts, Settled};
use crate::repair::handoff::Handoff;
use crate::requests::reads::reader::Reading;
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::{Kernel, check_key};
use crate::runtime::operations::{Next, OperationIds, Operations};
use bundles::Bundles;
use dedup::{Dedup, Repeated, Repeater, Subject};
use latency::Latency;
use lookup::{Retry, continue_retry};
use ordered::{Appended, OrderedWork};
use put::{PutPlan, Written};
use put_work::{PutWork, WriteJob, route};
use search::{Search, Searched};

/// A client's write, as received.
pub(crate) struct WriteRequest {
    pub(crate) keyspace: String,
    pub(crate) key: Bytes,
    pub(crate) action: Action,
    pub(crate) attributes: Bytes,
    pub(crate) payload: Bytes,
    pub(crate) level: Option<Level>,
    pub(crate) durability: Option<Durability>,
    pub(crate) condition: Option<Condition>,
}

/// The writes that this node coordinates.
#[derive(Debug)]
pub(crate) struct Writes {
    pub(crate) puts: Operations<PutWork>,
    pub(crate) bundles: Bundles,
    pub(crate) lookups: Operations<Reading<Retry>>,
    pub(crate) searches: Operations<Reading<Search>>,
    pub(crate) ordered: Operations<OrderedWork>,
    pub(crate) imports: Operations<import::Batch>,
    /// The finished pieces of producers' batches.
    appended: VecDeque<Appended>,
    /// The finished writes of expiries, each with whether the log has accepted any of them.
    expired: VecDeque<(LogId, bool)>,
    /// The finished deletes of erasures.
    deleted: VecDeque<ordered::Deleted>,
    /// The finished searches of erasures.
    searched: VecDeque<Searched>,
    /// The finished phases of transactions, each with its number.
    pub(crate) transacted: VecDeque<(u64, Result<Settled, Refusal>)>,
    /// The locks that were found overdue, and are not being resolved yet.
    pub(crate) overdue: Vec<Lock>,
    /// The locks for which an older write waits. Their holders have not been told yet.
    pub(crate) contested: Vec<Lock>,
    /// The finished waits of seals for the locks of a log, each with its fence and whether it succeeded.
    pub(crate) settled: Vec<(LogId, Stamp, bool)>,
    pub(crate) waiters: ordered::Waiters,
    dedup: Dedup,
    forwarded: ordered::Forwarded,
    pub(crate) latency: Latency,
    /// Bytes of keys, attributes and payloads of unfinished writes.
    bytes: usize,
    /// Bytes of keys, attributes and payloads of unanswered writes.
    unanswered_bytes: usize,
    /// Answered writes that wait for slow replicas.
    lingering: BTreeSet<u64>,
}

impl Writes {
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
        Self {
            puts: Operations::new(ids),
            bundles: Bundles::new(ids),
            lookups: Operations::new(ids),
            searches: Operations::new(ids),
            ordered: Operations::new(ids),
            imports: Operations::new(ids),
            appended: VecDeque::new(),
            expired: VecDeque::new(),
            deleted: VecDeque::new(),
            searched: VecDeque::new(),
            transacted: VecDeque::new(),
            overdue: Vec::new(),
            contested: Vec::new(),
            settled: Vec::new(),
            waiters: ordered::Waiters::default(),
            dedup: Dedup::default(),
            forwarded: ordered::Forwarded::default(),
            latency: Latency::default(),
            bytes: 0,
            unanswered_bytes: 0,
            lingering: BTreeSet::new(),
        }
    }

    /// The lowest stamp that a write in flight on this node may still store in a hint.
    pub(crate) fn oldest_stamp(&self, cuts: &Cuts) -> Option<Stamp> {
        self.puts.iter().filter_map(|work| work.put.stamp()).chain(cuts.oldest_queued()).min()
    }

    /// Whether a plain write of this keyspace may still be sent to a replica, or become a hint.
    pub(crate) fn has_plain_writes(&self, keyspace: KeyspaceId) -> bool {
        self.puts.iter().any(|work| work.put.event().keyspace == keyspace)
            || self.lookups.iter().any(|lookup| lookup.receiver.keyspace() == keyspace)
            || self.searches.iter().any(|search| search.receiver.keyspace() == keyspace)
    }

    pub(crate) fn has_appended(&self) -> bool {
        !self.appended.is_empty()
    }

    /// The next finished piece of a producer's batch.
    pub(crate) fn poll_appended(&mut self) -> Option<Appended> {
        self.appended.pop_front()
    }

    pub(crate) fn has_news_of_erasures(&self) -> bool {
        !self.deleted.is_empty() || !self.searched.is_empty()
    }

    /// The next finished search of an erasure.
    pub(crate) fn poll_searched(&mut self) -> Option<Searched> {
        self.searched.pop_front()
    }

    /// The next finished deletes of an erasure.
    pub(crate) fn poll_deleted(&mut self) -> Option<ordered::Deleted> {
        self.deleted.pop_front()
    }

    pub(crate) fn has_expired(&self) -> bool {
        !self.expired.is_empty()
    }

    /// The next finished write of expiries, and whether its log has accepted any of them.
    pub(crate) fn poll_expired(&mut self) -> Option<(LogId, bool)> {
        self.expired.pop_front()
    }

    /// Forgets the hashes of the values that this node has written lately, because some values are
    /// being erased.
    pub(crate) fn forget_contents(&mut self) {
        self.dedup.forget_contents();
    }

    /// Bytes of keys, attributes and payloads of unanswered writes.
    pub(crate) fn unanswered_bytes(&self) -> usize {
        self.unanswered_bytes
    }

    /// Whether the memory limit allows another write of this size. A lone write always fits.
    pub(crate) fn has_room(&self, kernel: &Kernel, size: usize) -> bool {
        self.bytes == 0 || self.bytes + size <= kernel.limits.write_bytes_max
    }

    /// Whether any answered write waits for slow replicas.
    pub(crate) fn are_lingering(&self) -> bool {
        !self.lingering.is_empty()
    }

    pub(crate) fn invariants(&self) {
        assert!(self.unanswered_bytes <= self.bytes);
        assert!(self.lingering.len() <= self.puts.len());
    }

    pub(crate) fn handle(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: Header,
        write: &WriteRequest,
    ) -> Result<(), Refusal> {
        check_attributes(&write.attributes)?;
        if let Some(condition) = write.condition {
            return ordered::handle(self, kernel, client, &header, write, condition);
        }
        check_key(&write.key)?;
        let size = write.payload.len();
        check_payload(kernel, size)?;
        let keyspace = kernel.keyspace(&write.keyspace)?;
        keyspace.check_written(&write.key)?;
        if keyspace.settings.is_ordered() || keyspace.settings.is_read_only {
            return ordered::handle_plain(self, kernel, client, &header, write, &keyspace);
        }
        kernel.check_disk()?;
        let seen = seen(header.observed)?;
        let until = until(header.until)?;
        let level = write.level.unwrap_or(keyspace.settings.write_level);
        let plan = plan(kernel, &keyspace, &header, write, level)?;
        let events = std::slice::from_ref(&plan.event);
        let objection = kernel.keyspaces.check_write(&keyspace, events, plan.event.repeated)?;
        if kernel.storage_health.is_poisoned() {
            return Err(Refusal::StoragePoisoned);
        }
        if !self.has_room(kernel, size) {
            return Err(kernel.overloaded());
        }
        let client = kernel.admit(client)?;
        let subject = Subject::of(keyspace.id.0, &write.key);
        let content = plan.event.content_hash();
        // A browser may send a first attempt twice, without the knowledge of its program.
        if (header.attempt > 0 || self.dedup.has_begun(header.request, subject, content))
            && self.join_earlier(kernel, Repeater { client, content }, subject, &plan)
        {
            return Ok(());
        }
        let durability = write.durability.unwrap_or(keyspace.settings.durability);
        let sync = durability == Durability::Sync;
        let size = plan.event.data_size();
        self.bytes += size;
        self.unanswered_bytes += size;
        kernel.counters.writes += 1;
        let (token, orphans) = self.dedup.begin(header.request, subject, content);
        for orphan in orphans {
            kernel.refuse(orphan, Refusal::TooManyRetries);
        }
        let request = header.request;
        let arrived = kernel.now.mono;
        let job = WriteJob {
            client,
            request,
            token,
            sync,
            level,
            seen,
            until,
            arrived,
            size,
            differs: false,
            is_misfit: objection.is_some(),
        };
        lookup::begin(self, kernel, &keyspace, job, plan);
        Ok(())
    }

    /// Lets a retry share the answer of an earlier attempt at this node. Returns `false` if the
    /// retry has to be carried out after all.
    fn join_earlier(
        &mut self,
        kernel: &mut Kernel,
        repeater: Repeater,
        subject: Subject,
        plan: &PutPlan,
    ) -> bool {
        let client = repeater.client;
        match self.dedup.repeat(plan.event.request, subject, repeater) {
            Ok(Repeated::Joined) => {}
            Ok(Repeated::Done { written, differs })
                if plan.needed.replicas() <= written.acks.into() =>
            {
                kernel.answer(client, response(written, differs));
            }
            // A finished attempt is not enough if the retry asks for a higher level.
            Ok(Repeated::Done { .. } | Repeated::Unknown) => return false,
            Err(refusal) => kernel.refuse(client, refusal),
        }
        true
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(
        &mut self,
        kernel: &mut Kernel,
        stamps: &mut Stamps,
        handoff: &mut Handoff,
        cuts: &mut Cuts,
    ) {
        search::drive(self, kernel);
        while let Some((retry, found)) = Reading::next_ended(&mut self.lookups, kernel) {
            continue_retry(self, kernel, retry, found);
        }
        // A put must be driven between two outcomes, so each pass hands out those of one bundle.
        loop {
            drive_ready!(self.puts, kernel, |context, work| {
                self.drive_put(context, work, stamps, handoff)
            });
            self.bundles.send(kernel, cuts);
            let is_awaited = |request, to| self.puts.is_open(request, to);
            let Some(bundle) = self.bundles.next_ended(kernel, is_awaited) else { break };
            for (from, request, outcome) in bundle.outcomes() {
                if let Some((work, purpose)) = self.puts.answered(request, from) {
                    work.handle_outcome(from, purpose, outcome);
                }
            }
        }
        drive_ready!(self.imports, kernel, |context, batch| import::drive(self, context, batch));
        ordered::drive_all(self, kernel, stamps, cuts);
    }

    fn drive_put(
        &mut self,
        context: &mut OperationContext<'_>,
        work: &mut PutWork,
        stamps: &mut Stamps,
        handoff: &mut Handoff,
    ) -> Next {
        if let Some(result) = work.drive(context, stamps, handoff, &mut self.bundles) {
            self.finish(context.kernel, work.job, &result);
        }
        let done = work.put.is_done();
        if done {
            self.lingering.remove(&context.id);
            self.bytes -= work.job.size;
        } else if work.put.is_answered() && self.lingering.insert(context.id) {
            // Slow replicas must not hold memory that new writes need.
            let limits = &context.kernel.limits;
            let many = self.lingering.len() > limits.lingering_max;
            if many || self.bytes > limits.write_bytes_max / 2 {
                work.put.hint_slow_replicas();
                return self.drive_put(context, work, stamps, handoff);
            }
        }
        Next::new(done, work.poll_timeout())
    }

    fn finish(&mut self, kernel: &mut Kernel, job: WriteJob, result: &Result<Written, Refusal>) {
        self.unanswered_bytes -= job.size;
        self.latency.note(
            job.arrived,
            kernel.now.mono,
            kernel.cluster.phase() == RingPhase::Stable,
        );
        let mut clients = self.dedup.finish(job.request, job.token, result.clone().ok());
        clients.insert(0, (job.client, job.differs));
        for (client, differs) in clients {
            match result {
                Ok(written) => kernel.answer(client, response(*written, differs)),
                Err(refusal) => kernel.refuse(client, refusal.clone()),
            }
        }
    }
}

/// Decides which replicas get a write, and how long it may take.
fn plan(
    kernel: &Kernel,
    keyspace: &Keyspace,
    header: &Header,
    write: &WriteRequest,
    level: Level,
) -> Result<PutPlan, Refusal> {
    let event = event(kernel, keyspace, header, write)?;
    let homes = kernel.cluster.homes(keyspace, event.partition);
    let count = homes.replicas();
    let asked = settings::needed(level, keyspace.settings.replication);
    if count < asked.into() || (asked == 0 && level != Level::Any) {
        return Err(Refusal::LevelTooLarge { needed: asked, replicas: count });
    }
    let (replicas, needed) = route(kernel, homes, level);
    let reachable = needed.quorum().count(|node| replicas.contains(&(node, true)));
    if replicas.is_empty() || (level != Level::Any && !reachable.is_met()) {
        let Count { nodes: reachable, needed } = reachable;
        return Err(Refusal::Unavailable { reachable, needed, replicas: count });
    }
    let timeout_ms = kernel.timeout_ms(header);
    // At level ANY a hint counts as success, so it must be on disk before the client's timeout.
    let hint_after_ms = kernel.limits.hint_after_ms + transfer_ms(write.payload.len());
    let hint_after_ms =
        if level == Level::Any { hint_after_ms.min(timeout_ms / 2) } else { hint_after_ms };
    let now = kernel.now.mono;
    Ok(PutPlan {
        event,
        replicas,
        needed,
        deadline: now.plus_ms(timeout_ms),
        hint_at: now.plus_ms(hint_after_ms),
    })
}

/// The event of a write, without a stamp.
fn event(
    kernel: &Kernel,
    keyspace: &Keyspace,
    header: &Header,
    write: &WriteRequest,
) -> Result<Event, Refusal> {
    let mut event = Event {
        partition: kernel.cluster.partitioning(keyspace).ring_partition_of(&write.key),
        keyspace: keyspace.id,
        key: write.key.clone(),
        stamp: Stamp::ZERO,
        request: header.request,
        repeated: header.attempt > 0,
        action: write.action,
        attributes: write.attributes.clone(),
        payload: write.payload.clone(),
    };
    deadlines::set(kernel, keyspace, &mut event)?;
    Ok(event)
}

/// Refuses a payload that no replica would store.
pub(crate) fn check_payload(kernel: &Kernel, size: usize) -> Result<(), Refusal> {
    let limit = kernel.limits.payload_size_max;
    if limit < size { Err(Refusal::PayloadTooLarge { size, limit }) } else { Ok(()) }
}

/// Refuses attributes that begin with an annotation, which only nodes may add. A forged one could
/// make reads wait for the rest of an append that does not exist.
pub(crate) fn check_attributes(attributes: &[u8]) -> Result<(), Refusal> {
    if Annotation::is_in(attributes) {
        return Err(Refusal::Malformed(
            "attributes begin with an annotation, which only nodes add",
        ));
    }
    Ok(())
}

/// The greatest time that the client has observed.
pub(crate) fn seen(observed: u64) -> Result<HybridTime, Refusal> {
    if mutation::is(Mutation::IgnoreObserved) {
        return Ok(HybridTime::ZERO);
    }
    HybridTime::from_packed(observed)
        .ok_or(Refusal::Malformed("the observed time is beyond the end of time"))
}

/// Decodes the latest time that the event may be stamped with. 0 means no limit.
pub(crate) fn until(packed: u64) -> Result<HybridTime, Refusal> {
    match packed {
        0 => Ok(HybridTime::MAX),
        until => HybridTime::from_packed(until)
            .ok_or(Refusal::Malformed("the event may be stamped beyond the end of time")),
    }
}

fn response(written: Written, differs: bool) -> Response {
    let Written { stamp, superseded, late, acks } = written;
    let first = FirstAnswer::Written { stamp: stamp.into(), superseded, acks, late };
    first.with(Variation { differs, ..Variation::default() })
}
