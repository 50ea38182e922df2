//! `Writes`: checks client writes, joins repetitions, stamps the writes and drives them to their
//! end.
//!
//! Invariants:
//!
//! - Nothing is dispatched before all checks passed.
//! - A repetition that finds the event of an earlier attempt writes exactly that event.
//! - An attempt that was held up, here or on its way, does not make an event that is newer than
//!   what was written after a later attempt.
//! - The memory that writes use is bounded; answered writes that wait for slow replicas make room
//!   first.

pub(crate) mod conditional;
mod dedup;
pub(crate) mod import;
pub mod put;

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_clock::mutation::{self, Mutation};
use starling_clock::{HybridTime, Stamp};
use starling_storage::{Action, Event, Expected, Mode, Provenance};
use starling_wire::{Condition, Durability, Header, Level, Response};

use crate::error::Refusal;
use crate::flights::Purpose;
use crate::handoff::Handoff;
use crate::kernel::{Asker, HINT, Kernel, check_key};
use crate::keyspaces::Keyspace;
use crate::keyspaces::settings;
use crate::limits::transfer_ms;
use crate::peer::PeerMessage;
use crate::quorum::{Count, Homes, Quorum};
use crate::reads::answer::{ReadFailure, ReadValue};
use crate::reads::gather::Candidates;
use crate::reads::key::{Question, Read, ReadPlan};
use crate::stamps::Stamps;
use crate::storage::StorageRequest;
use crate::types::{Client, Instant, Output};
use crate::work::{PutWork, ReadWork, Reader, Retry, Sink, Work, WriteJob};
use crate::writes::dedup::{Dedup, Repeated, Subject};
use crate::writes::put::{Needed, PutOutput, PutPlan, Start, Written};

/// How long after its arrival a write may get another stamp, in milliseconds, if its client has set
/// no limit. Later, that may have repeated it at another node, and written the key again.
const RESTAMP_MS: u64 = 40;
/// The same for its first stamp.
const STAMP_MS: u64 = 1000;

/// A client's write, as received.
pub(super) struct WriteRequest {
    pub(super) keyspace: String,
    pub(super) key: Bytes,
    pub(super) action: Action,
    pub(super) attributes: Bytes,
    pub(super) payload: Bytes,
    pub(super) level: Option<Level>,
    pub(super) durability: Option<Durability>,
    pub(super) condition: Option<Condition>,
}

/// The writes that this node coordinates.
#[derive(Debug, Default)]
pub(super) struct Writes {
    dedup: Dedup,
    /// Bytes of keys, attributes and payloads of unfinished writes.
    bytes: usize,
    /// Bytes of keys, attributes and payloads of unanswered writes.
    unanswered_bytes: usize,
    /// Answered writes that wait for slow replicas.
    lingering: BTreeSet<u64>,
}

impl Writes {
    /// Bytes of keys, attributes and payloads of unanswered writes.
    pub(super) fn unanswered_bytes(&self) -> usize {
        self.unanswered_bytes
    }

    /// Whether another write of this size may be in progress.
    pub(super) fn has_room(&self, kernel: &Kernel, size: usize) -> bool {
        self.bytes == 0 || self.bytes + size <= kernel.limits.write_bytes_max
    }

    /// Whether any answered write waits for slow replicas.
    pub(super) fn are_lingering(&self) -> bool {
        !self.lingering.is_empty()
    }

    pub(super) fn invariants(&self, kernel: &Kernel) {
        assert!(self.unanswered_bytes <= self.bytes);
        assert!(self.lingering.len() <= kernel.flights.len());
    }

    pub(super) fn handle(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: Header,
        write: &WriteRequest,
    ) -> Result<(), Refusal> {
        match write.condition {
            Some(Condition::Absent) => {
                return conditional::handle(self, kernel, client, &header, write, Expected::Absent);
            }
            Some(Condition::Version(expected)) => {
                let expected = Expected::Version(expected.0);
                return conditional::handle(self, kernel, client, &header, write, expected);
            }
            None => {}
        }
        check_key(&write.key)?;
        let (size, limit) = (write.payload.len(), kernel.limits.payload_size_max);
        if size > limit {
            return Err(Refusal::PayloadTooLarge { size, limit });
        }
        let keyspace = kernel.keyspace(&write.keyspace)?;
        if keyspace.settings.conditional_only {
            return Err(Refusal::ConditionalOnly { name: keyspace.settings.name.0.clone() });
        }
        kernel.check_disk()?;
        let seen = seen(header.observed)?;
        let until = until(header.until)?;
        let plan = plan(kernel, &keyspace, &header, write)?;
        if kernel.poisoned {
            return Err(Refusal::StoragePoisoned);
        }
        kernel.admit()?;
        if !self.has_room(kernel, size) {
            return Err(Refusal::Overloaded { in_flight: kernel.in_flight });
        }

        let subject = Subject::of(keyspace.id.0, &write.key);
        if header.attempt > 0 {
            match self.dedup.repeat(header.request, subject, client)? {
                Repeated::Joined => {
                    kernel.in_flight += 1;
                    return Ok(());
                }
                Repeated::Done(written) if plan.needed.replicas() <= written.acks.into() => {
                    kernel.answer(client, response(written));
                    return Ok(());
                }
                // The repetition may ask for a higher level.
                Repeated::Done(_) | Repeated::Unknown => {}
            }
        }
        let durability = write.durability.unwrap_or(keyspace.settings.durability);
        let sync = durability == Durability::Sync;
        let size = plan.event.data_size();
        kernel.in_flight += 1;
        self.bytes += size;
        self.unanswered_bytes += size;
        kernel.counters.writes += 1;
        let (token, orphans) = self.dedup.begin(header.request, subject);
        for orphan in orphans {
            kernel.in_flight -= 1;
            kernel.refuse(orphan, Refusal::TooManyRepetitions);
        }
        let arrived = kernel.now.mono;
        let request = header.request;
        let job = WriteJob { client, request, token, sync, seen, until, arrived, size };
        kernel.launch(if header.attempt > 0 {
            look_for_earlier(kernel, job, plan)
        } else {
            Work::Put(PutWork::new(job, plan, Start::Fresh))
        });
        Ok(())
    }

    pub(super) fn drive(
        &mut self,
        asker: &mut Asker<'_>,
        work: &mut PutWork,
        stamps: &mut Stamps,
        handoff: &mut Handoff,
    ) -> (bool, Option<Instant>) {
        while let Some(output) = work.put.poll_output() {
            match output {
                PutOutput::Stamp { above } => give_stamp(asker, work, stamps, above),
                PutOutput::Send { to, event, mode, attempt } => {
                    let purpose = Purpose::Write(attempt);
                    let (provenance, sync) = (Provenance::Write, work.job.sync);
                    if to == asker.kernel.node() {
                        if let Err(refused) = asker.kernel.take_stamp(event.stamp) {
                            work.put.handle_outcome(to, attempt, refused);
                            continue;
                        }
                        let events = vec![event];
                        let request = StorageRequest::Apply { events, provenance, mode, sync };
                        asker.ask_storage(purpose, request);
                        continue;
                    }
                    asker.questions.forget_writes_to(to);
                    let epoch = asker.kernel.cluster.epoch().number();
                    let disks = Some(asker.kernel.named_disks());
                    let events = vec![work.encoded(attempt, &event)].into();
                    asker.ask_peer(to, purpose, |op| PeerMessage::Write {
                        op,
                        epoch,
                        disks,
                        direct: mode != Mode::Copy,
                        again: mode == Mode::Again,
                        provenance: provenance as u8,
                        sync,
                        events,
                    });
                }
                PutOutput::Hint { to, event, .. }
                    if asker.kernel.take_stamp(event.stamp).is_err() =>
                {
                    work.put.handle_hinted(to, false);
                }
                PutOutput::Hint { to, event, wait } => {
                    asker.kernel.counters.hints += 1;
                    handoff.note_hint(to);
                    let request = StorageRequest::Hint { targets: vec![to], event, sync: wait };
                    if wait {
                        asker.ask_storage(Purpose::Hint(to), request);
                    } else {
                        asker.kernel.outputs.push_back(Output::Storage { ticket: HINT, request });
                    }
                }
                PutOutput::Answer(result) => self.finish(asker.kernel, work.job, &result),
            }
        }
        if !work.put.is_stamping() {
            stamps.forget(asker.id);
        }
        let done = work.put.is_done();
        if done {
            self.lingering.remove(&asker.id);
            self.bytes -= work.job.size;
        } else if work.put.is_answered() && self.lingering.insert(asker.id) {
            // Slow replicas must not hold memory that new writes need.
            let limits = &asker.kernel.limits;
            let many = self.lingering.len() > limits.lingering_max;
            if many || self.bytes > limits.write_bytes_max / 2 {
                work.put.hint_slow_replicas();
                return self.drive(asker, work, stamps, handoff);
            }
        }
        (done, work.put.poll_timeout())
    }

    fn finish(&mut self, kernel: &mut Kernel, job: WriteJob, result: &Result<Written, Refusal>) {
        self.unanswered_bytes -= job.size;
        let mut clients = self.dedup.finish(job.request, job.token, result.clone().ok());
        clients.insert(0, job.client);
        for client in clients {
            kernel.in_flight -= 1;
            match result {
                Ok(written) => kernel.answer(client, response(*written)),
                Err(refusal) => kernel.refuse(client, refusal.clone()),
            }
        }
    }
}

/// Where a write goes and how long it may take.
fn plan(
    kernel: &mut Kernel,
    keyspace: &Keyspace,
    header: &Header,
    write: &WriteRequest,
) -> Result<PutPlan, Refusal> {
    let n = keyspace.settings.replication;
    let level = write.level.unwrap_or(keyspace.settings.write_level);
    let event = event(kernel, keyspace, header, write);
    let homes = kernel.cluster.homes(n, event.partition);
    let is_reachable = |node| kernel.membership.is_reachable(node);
    let replicas: Vec<_> = homes.iter().map(|node| (node, is_reachable(node))).collect();
    let needed = settings::needed(level, n);
    let quorum = Quorum::new(homes, needed.into());
    if !quorum.can_be_met(|_| false) || (needed == 0 && level != Level::Any) {
        return Err(Refusal::LevelTooLarge { needed, replicas: replicas.len() });
    }
    let Count { nodes: reachable, needed } = quorum.count(is_reachable);
    if needed > reachable {
        return Err(Refusal::Unavailable { reachable, needed, replicas: replicas.len() });
    }
    let timeout_ms = kernel.timeout_ms(header);
    // At level ANY the hint is the answer, and must be on disk in time.
    let hint_after_ms = kernel.limits.hint_after_ms + transfer_ms(write.payload.len());
    let hint_after_ms = if needed == 0 { hint_after_ms.min(timeout_ms / 2) } else { hint_after_ms };
    let now = kernel.now.mono;
    Ok(PutPlan {
        event,
        replicas,
        needed: if needed == 0 { Needed::Any } else { Needed::Quorum(quorum) },
        deadline: now.plus_ms(timeout_ms),
        hint_at: now.plus_ms(hint_after_ms),
    })
}

/// The event of a write, without a stamp.
fn event(kernel: &Kernel, keyspace: &Keyspace, header: &Header, write: &WriteRequest) -> Event {
    Event {
        partition: kernel.cluster.partitioning(keyspace).ring_partition_of(&write.key),
        keyspace: keyspace.id,
        key: write.key.clone(),
        stamp: Stamp::ZERO,
        request: header.request,
        repeated: header.attempt > 0,
        action: write.action,
        attributes: write.attributes.clone(),
        payload: write.payload.clone(),
    }
}

/// Looks for the event of an earlier attempt on a quorum that overlaps with every write at this
/// level, as far as replicas are reachable.
fn look_for_earlier(kernel: &Kernel, job: WriteJob, plan: PutPlan) -> Work {
    let reachable = plan.replicas.iter().filter(|(_, reachable)| *reachable);
    let mut candidates: Vec<_> = reachable.map(|(node, _)| *node).collect();
    let own = kernel.node();
    candidates.sort_by_key(|&node| node != own);
    if candidates.is_empty() {
        return Work::Put(PutWork::new(job, plan, Start::Fresh));
    }
    let written = match &plan.needed {
        Needed::Quorum(quorum) => quorum.clone(),
        // A single replica may have it.
        Needed::Any => Quorum::new(Homes::new(plan.replicas.iter().map(|(node, _)| *node)), 1),
    };
    let quorum = written.crossing(|node| candidates.contains(&node));
    let question = Question::Attempt { request: plan.event.request };
    let read = ReadPlan::new(plan.event.keyspace, plan.event.key.clone(), question, quorum);
    let candidates = Candidates {
        nodes: candidates,
        // Leaves half of the time to the write.
        deadline: halfway(kernel.now.mono, plan.deadline),
        hedge_ms: kernel.limits.hedge_after_ms,
    };
    let reader = Reader::Read(Read::new(kernel.now.mono, read, candidates));
    Work::Read(ReadWork { reader, sink: Sink::Retry(Box::new(Retry { job, plan })) })
}

/// The search for an earlier attempt's event ended. If it missed the event, the request makes a
/// second one, which replaces the first and whatever was written since. So a write to a majority
/// is refused if the search has failed; lower levels choose availability.
pub(super) fn continue_retry(
    kernel: &mut Kernel,
    retry: Retry,
    found: Result<ReadValue, ReadFailure>,
) {
    let Retry { job, mut plan } = retry;
    let is_majority = plan.replicas.len() < 2 * plan.needed.replicas();
    let mut start = if found.is_err() && is_majority { Start::Uncertain } else { Start::Fresh };
    if let Ok(ReadValue::Versions { events, .. }) = found {
        let request = plan.event.request;
        if let Some(at) = events.iter().position(|event| event.request == request) {
            plan.event = events[at].clone();
            start = Start::Found { superseded: 0 < at };
        }
    }
    for (node, reachable) in &mut plan.replicas {
        *reachable = kernel.membership.is_reachable(*node);
    }
    kernel.launch(Work::Put(PutWork::new(job, plan, start)));
}

/// Gives a stamp now, or lets the write wait for one.
fn give_stamp(
    asker: &mut Asker<'_>,
    work: &mut PutWork,
    stamps: &mut Stamps,
    above: Option<Stamp>,
) {
    let within_ms = if above.is_some() { RESTAMP_MS } else { STAMP_MS };
    let is_held_up = within_ms < asker.kernel.now.mono.since_ms(work.job.arrived);
    if is_held_up && work.job.until == HybridTime::MAX {
        work.put.handle_too_late();
        return;
    }
    if let Some(above) = above {
        asker.kernel.counters.restamps += 1;
        if asker.kernel.take_stamp(above).is_err() {
            work.put.handle_skewed();
            return;
        }
    }
    match stamps.give(asker.kernel, asker.id, work.job.seen) {
        Ok(Some(stamp)) if work.job.until < stamp.time => work.put.handle_too_late(),
        Ok(Some(stamp)) => work.put.handle_stamp(stamp),
        Ok(None) => {}
        Err(refusal) => work.put.handle_no_stamp(refusal),
    }
}

/// The greatest time that the client has observed.
fn seen(observed: u64) -> Result<HybridTime, Refusal> {
    if mutation::is(Mutation::IgnoreObserved) {
        return Ok(HybridTime::ZERO);
    }
    HybridTime::from_packed(observed)
        .ok_or(Refusal::Malformed("the observed time is beyond the end of time"))
}

/// The greatest time that the event may be stamped with; 0 stands for any.
fn until(packed: u64) -> Result<HybridTime, Refusal> {
    match packed {
        0 => Ok(HybridTime::MAX),
        until => HybridTime::from_packed(until)
            .ok_or(Refusal::Malformed("the event may be stamped beyond the end of time")),
    }
}

fn response(written: Written) -> Response {
    let Written { stamp, superseded, late, acks } = written;
    Response::Written { stamp: stamp.into(), superseded, acks, late }
}

fn halfway(from: Instant, to: Instant) -> Instant {
    Instant(from.0 + to.0.saturating_sub(from.0) / 2)
}
