//! Serves the requests by which home replicas agree on each partition's log. The log grows by
//! *cuts*: groups of events on which the replicas vote, as in Paxos.
//!
//! Invariants:
//!
//! - A promise or vote is in the write-ahead log before it takes effect. The caller must sync
//!   before it sends the answer: see [`Storage::owes_sync`].
//! - A cut enters the log only once this replica's vote is on disk, and with it the cut's events.
//! - Each request sees the changes of the requests before it.
//! - A request that cannot be served because of damage does not fail the others.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::cut::CUT_EVENTS_MAX;
use starling_mutation::{self as mutation, Mutation};

use super::Storage;
use crate::cut_rules::{CutBuilder, Proposal, ReplicaView};
use crate::partition_log::{LogRecord, Verdict, Waiting};
use crate::{Ballot, Cut, Error, FoundBy, LogAnswer, LogId, LogRequest, Lsn};

/// The reports of one call share a budget of this many pending events. However many reports there
/// are, each may list `REPORTED_MIN` events.
const REPORTED_MAX: usize = 1 << 16;
const REPORTED_MIN: usize = 64;

/// The answer to a request, to be completed once the request's records are written.
pub(super) enum Reply {
    Ready(LogAnswer),
    /// Answer with a report of this log.
    Report(LogId),
    /// Answer with the position at which this log ends.
    At(LogId),
    Survey,
}

/// The place of a cut in its log, and the ballot in which it is voted on.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    pub(super) log: LogId,
    pub(super) ballot: Ballot,
    pub(super) number: u64,
}

impl Storage {
    /// Refuses direct writes stamped at or below `stamp` from now on ([`Outcome::Closed`]). The
    /// closed stamp never falls. A restart may forget it: the caller must then close at least what
    /// was closed before.
    ///
    /// [`Outcome::Closed`]: crate::Outcome::Closed
    pub fn close(&mut self, stamp: Stamp) {
        self.logs.close(stamp);
    }

    /// Serves requests about logs, in order; [`LogRequest`] describes them. If [`Self::owes_sync`]
    /// is true afterwards, the answers may be sent only after a [`Self::sync`].
    ///
    /// A decision may [commit](Self::commit) events, as of `now_ms`. `publish_view` is called after
    /// that commit, and before the cut enters its log. It must give readers a current view, because a
    /// reader that sees a cut must also see the cut's events.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Poisoned`], [`Error::WriteFailed`]: some of the requests may have
    /// been served.
    ///
    /// # Panics
    /// If the events of a proposal are out of order or too many.
    pub fn serve_logs(
        &mut self,
        requests: &[LogRequest],
        now_ms: u64,
        mut publish_view: impl FnMut(&Self),
    ) -> Result<Vec<LogAnswer>, Error> {
        self.check_poison()?;
        let is_report =
            |it: &&LogRequest| matches!(it, LogRequest::Prepare { .. } | LogRequest::Report { .. });
        let reports = requests.iter().filter(is_report).count();
        let events_max = (REPORTED_MAX / reports.max(1)).clamp(REPORTED_MIN, CUT_EVENTS_MAX);
        let mut answers = Vec::with_capacity(requests.len());
        let mut rest = requests;
        while let Some(first) = rest.first() {
            if let LogRequest::Floor(request) = first {
                let answer = self.serve_floors(request);
                answers.push(self.poison_on(answer)?);
                rest = &rest[1..];
                continue;
            }
            // Consecutive requests about different logs share one write to the write-ahead log.
            let mut seen = BTreeSet::new();
            let is_new = |it: &&LogRequest| {
                !matches!(it, LogRequest::Floor(_)) && it.log().is_none_or(|log| seen.insert(log))
            };
            let (batch, others) = rest.split_at(rest.iter().take_while(is_new).count());
            rest = others;
            let result = self.record_logs(batch);
            let mut replies = self.poison_on(result)?;
            let result = self.finish_decisions(batch, &mut replies, now_ms, &mut publish_view);
            self.poison_on(result)?;
            for reply in replies {
                answers.push(self.complete(reply, events_max));
            }
        }
        Ok(answers)
    }

    /// Whether a promise or vote is not on disk yet.
    pub fn owes_sync(&self) -> bool {
        !self.wal.is_durable(self.voted)
    }

    /// The write-ahead log record of the latest promise or vote.
    pub fn last_vote(&self) -> Lsn {
        self.voted
    }

    /// Whether a record is on disk.
    ///
    /// # Errors
    /// [`Error::Poisoned`]: the record may never become durable.
    pub fn is_durable(&self, record: Lsn) -> Result<bool, Error> {
        if self.wal.is_durable(record) { Ok(true) } else { self.check_poison().map(|()| false) }
    }

    fn complete(&mut self, reply: Reply, events_max: usize) -> LogAnswer {
        match reply {
            Reply::Ready(answer) => answer,
            Reply::Report(log) => LogAnswer::Report(Box::new(self.logs.report(log, events_max))),
            Reply::At(log) => LogAnswer::At(self.logs.position(log)),
            Reply::Survey => {
                self.logs.give_up_lost(&self.changes.reader().kept());
                self.logs.survey(self.retentions.tombstone_floors().learning())
            }
        }
    }

    /// Decides requests that are about different logs, writes their records, and then applies those
    /// records.
    pub(super) fn record_logs(&mut self, requests: &[LogRequest]) -> Result<Vec<Reply>, Error> {
        loop {
            let mut records = Vec::new();
            let mut replies = Vec::with_capacity(requests.len());
            for request in requests {
                replies.push(match self.decide(request, &mut records) {
                    // Answer with the log's position only: another replica can serve the request.
                    Err(error) if is_damage(&error) => {
                        self.damage.note_error(FoundBy::Request, &error);
                        request.log().map_or(Reply::Survey, Reply::At)
                    }
                    reply => reply?,
                });
            }
            if records.is_empty() {
                return Ok(replies);
            }
            self.sync_before_deciding(&records)?;
            if let Some(disk) = self.logs.begin_votes(self.disk_id) {
                records.insert(0, disk);
            }
            assert!(self.wal.is_empty());
            for record in &mut records {
                if let LogRecord::Vote { cut, .. } = record {
                    self.retentions.erasures.redact_all(&mut cut.conditional);
                }
                self.wal.push_log(record);
            }
            match self.wal.write() {
                // Votes may use the reserve: they are few, and concern events that are already on
                // disk.
                Err(Error::Full { .. }) if self.reserve.lend_spare()? => continue,
                result => result?,
            }
            self.wal.abandon();
            if records.iter().any(LogRecord::is_promise) {
                self.voted = self.wal.last();
            }
            for record in records {
                if let LogRecord::Vote { log, .. } = record {
                    self.voted_in.insert(log, self.voted);
                }
                let followed = match &record {
                    LogRecord::Page { log, page } if page.end.is_some() => Some(*log),
                    _ => None,
                };
                self.logs.apply(record);
                if let Some(log) = followed {
                    self.logs.drop_below_in(log, self.retentions.tombstone_floors());
                }
            }
            return Ok(replies);
        }
    }

    /// Syncs if `records` decide a cut whose vote is not durable yet. Readers see a cut as soon as
    /// it is in the log, so the vote must be on disk first.
    fn sync_before_deciding(&mut self, records: &[LogRecord]) -> Result<(), Error> {
        self.voted_in.retain(|_, vote| !self.wal.is_durable(*vote));
        let is_early = |record: &LogRecord| matches!(record, LogRecord::Decided { log, .. } if self.voted_in.contains_key(log));
        if records.iter().any(is_early) {
            self.sync()?;
        }
        Ok(())
    }

    /// Decides a request, and adds the records of its changes to `records`.
    fn decide(
        &mut self,
        request: &LogRequest,
        records: &mut Vec<LogRecord>,
    ) -> Result<Reply, Error> {
        match *request {
            LogRequest::Survey => Ok(Reply::Survey),
            LogRequest::Prepare { log, ballot, decided } => {
                Ok(self.prepare(log, ballot, decided, records))
            }
            LogRequest::Propose {
                log,
                ballot,
                number,
                up_to,
                ref events,
                ref writes,
                compared,
            } => {
                let slot = Slot { log, ballot, number };
                self.propose(slot, Proposal { up_to, events, writes, compared }, records)
            }
            LogRequest::Draft { log, ballot, number, up_to_max, ref writes, compared } => {
                let slot = Slot { log, ballot, number };
                self.draft(slot, up_to_max, writes, compared, &mut Vec::new())
            }
            LogRequest::DraftAndAccept { log, ballot, number, up_to_max, ref writes } => {
                self.draft(Slot { log, ballot, number }, up_to_max, writes, true, records)
            }
            LogRequest::AcceptAndDecide { log, has_predecessor: true, .. }
            | LogRequest::Offer { log, has_predecessor: true, .. }
                if self.logs.votes_from(log) == 0 =>
            {
                Ok(Reply::At(log))
            }
            LogRequest::Accept { log, ballot, number, ref cut }
            | LogRequest::AcceptAndDecide { log, ballot, number, ref cut, .. } => {
                Ok(self.accept(Slot { log, ballot, number }, cut, records))
            }
            LogRequest::Offer { log, ballot, number, ref cut, ref newest, .. } => {
                self.consider_offer(Slot { log, ballot, number }, cut, newest, records)
            }
            LogRequest::Decide { log, number, ballot } => {
                if self.logs.has_accepted(log, (number, ballot)) {
                    records.push(LogRecord::Decided { log, number });
                }
                Ok(Reply::At(log))
            }
            LogRequest::Events { log, ref stamps, bytes_max } => {
                self.pending_events(log, stamps, bytes_max)
            }
            LogRequest::Withdraw { log, ref stamps } => {
                self.logs.withdraw(log, stamps);
                Ok(Reply::At(log))
            }
            LogRequest::Forgo { log, ref stamps } => {
                records.extend(stamps.iter().map(|&stamp| without_change(log, stamp)));
                Ok(Reply::At(log))
            }
            LogRequest::Newest { log, ref keys } => self.newest_stamps(log, keys),
            LogRequest::Report { log } => Ok(Reply::Report(log)),
            LogRequest::Advance { log, .. } => Ok(Reply::At(log)),
            LogRequest::Floor(_) => unreachable!("it was served before"),
            LogRequest::Read { log, from, bytes_max } => self.read_log(log, from, bytes_max),
            LogRequest::Oldest { log } => self.read_oldest(log),
            LogRequest::Fill { log, from, ref page } => self.fill_log(log, from, page),
            LogRequest::CatchUp { log, ref page, votes_from } => {
                let page = self.followed(log, page, votes_from)?;
                records.extend(page.map(|page| LogRecord::Page { log, page }));
                Ok(Reply::At(log))
            }
        }
    }

    /// See [`LogRequest::Newest`].
    fn newest_stamps(&self, log: LogId, keys: &[Bytes]) -> Result<Reply, Error> {
        let view = self.tree.view();
        let newest = |key| view.newest_stamp(log.partition, log.keyspace, key);
        let newest = keys.iter().map(|key| newest(key)).collect::<Result<_, _>>()?;
        Ok(Reply::Ready(LogAnswer::Newest(newest)))
    }

    /// See [`LogRequest::Events`].
    fn pending_events(
        &mut self,
        log: LogId,
        stamps: &[Stamp],
        bytes_max: usize,
    ) -> Result<Reply, Error> {
        let changes = self.pending_changes(log, stamps)?;
        let changes = self.changes.reader().pick(&changes, bytes_max)?;
        Ok(Reply::Ready(LogAnswer::Events(
            changes.into_iter().map(|change| change.event).collect(),
        )))
    }

    /// See [`LogRequest::Prepare`].
    fn prepare(
        &mut self,
        log: LogId,
        ballot: Ballot,
        decided: (u64, Ballot),
        records: &mut Vec<LogRecord>,
    ) -> Reply {
        if self.logs.has_accepted(log, decided) {
            records.push(LogRecord::Decided { log, number: decided.0 });
        }
        let promised = self.logs.promised(log);
        if promised < ballot {
            records.push(LogRecord::Promise { log, ballot });
        }
        let is_newer = ballot < promised;
        let newer = || Reply::Ready(LogAnswer::Newer(promised));
        if is_newer { newer() } else { Reply::Report(log) }
    }

    /// See [`LogRequest::Propose`].
    pub(super) fn propose(
        &mut self,
        slot: Slot,
        proposal: Proposal<'_>,
        records: &mut Vec<LogRecord>,
    ) -> Result<Reply, Error> {
        let Slot { log, ballot, number } = slot;
        let Proposal { events, writes, .. } = proposal;
        // Skip events at or below the floor: another replica may still report a tombstone that this
        // replica has dropped.
        let floor = self.logs.floor(log, self.retentions.tombstone_floors());
        let is_new = |stamp: &&Stamp| floor < **stamp && !self.logs.is_logged(log, **stamp);
        let is_wanted_empty = events.is_empty();
        let events = &events.iter().filter(is_new).copied().collect::<Vec<Stamp>>();
        if events.is_empty() && writes.is_empty() && !is_wanted_empty {
            return Ok(Reply::Ready(LogAnswer::Lacks(Vec::new())));
        }
        if let Some(reply) = self.refuse_vote(slot, events) {
            return Ok(reply);
        }
        // One ballot never names two cuts, so a repeated proposal gets the same cut.
        if let Some(voted) = self.logs.cut_of(log, ballot) {
            let cut = voted.clone();
            let outcomes = Vec::new();
            return Ok(Reply::Ready(LogAnswer::Proposed { cut, outcomes }));
        }
        let (cut, outcomes) = CutBuilder::new(self, log).build(Proposal { events, ..proposal })?;
        records.push(LogRecord::Vote { log, ballot, number, cut: cut.clone() });
        Ok(Reply::Ready(LogAnswer::Proposed { cut, outcomes }))
    }

    /// See [`LogRequest::Accept`].
    pub(super) fn accept(&mut self, slot: Slot, cut: &Cut, records: &mut Vec<LogRecord>) -> Reply {
        let Slot { log, ballot, number } = slot;
        let stamps = cut.events.iter().map(|(stamp, _)| *stamp);
        let is_needed =
            |it: &Stamp| !cut.is_conditional(*it) && !mutation::is(Mutation::AcceptWithoutEvents);
        let stamps: Vec<Stamp> = stamps.filter(is_needed).collect();
        if let Some(reply) = self.refuse_vote(slot, &stamps) {
            return reply;
        }
        match self.logs.cut_of(log, ballot) {
            Some(voted) if voted != cut => return Reply::At(log),
            Some(_) => {}
            None => {
                records.push(LogRecord::Vote { log, ballot, number, cut: cut.clone() });
            }
        }
        Reply::Ready(LogAnswer::Accepted)
    }

    /// The refusal to send if this replica cannot vote on a cut of these events; `None` if it can.
    fn refuse_vote(&mut self, slot: Slot, events: &[Stamp]) -> Option<Reply> {
        let Slot { log, ballot, number } = slot;
        match self.logs.evaluate(log, ballot, number) {
            Verdict::Newer(promised) => Some(Reply::Ready(LogAnswer::Newer(promised))),
            Verdict::Barred => Some(Reply::At(log)),
            Verdict::Voted => None,
            Verdict::Open => {
                let found = self.logs.find(log, events).into_iter().zip(events);
                let lacks = found.filter(|(change, _)| change.is_none());
                let (logged, lacks): (Vec<Stamp>, Vec<Stamp>) =
                    lacks.map(|(_, stamp)| *stamp).partition(|it| self.logs.is_logged(log, *it));
                if !logged.is_empty() {
                    return Some(Reply::Ready(LogAnswer::Logged(logged)));
                }
                (!lacks.is_empty()).then_some(Reply::Ready(LogAnswer::Lacks(lacks)))
            }
        }
    }
}

/// A record that lets this replica vote on an event that it does not have.
fn without_change(log: LogId, stamp: Stamp) -> LogRecord {
    LogRecord::Named { log, event: Waiting { stamp, sequence: 0 } }
}

/// Whether the error is a failed read, after which writes may still succeed.
fn is_damage(error: &Error) -> bool {
    matches!(
        error,
        Error::Corrupt { .. } | Error::Missing { .. } | Error::Io { .. } | Error::Gap { .. }
    )
}

#[cfg(test)]
mod tests;
