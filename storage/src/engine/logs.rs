//! Serves the requests by which home replicas agree on each partition's log.
//!
//! Invariants:
//!
//! - A promise or vote is in the write-ahead log before it takes effect. The caller syncs before it
//!   answers: [`Storage::owes_sync`].
//! - A cut enters the log only once this replica's vote, and with it the events, are on disk.
//! - Each request is judged by what the ones before it have changed.
//! - A request that cannot be served because of damage does not fail the others.

use std::collections::BTreeSet;

use starling_clock::Stamp;
use starling_clock::mutation::{self, Mutation};
use starling_event::Annotation;
use starling_event::cut::CUT_EVENTS_MAX;

use super::Storage;
use super::conditions::{Judged, is_interleaved};
use super::marks::LATE_EVENTS_MAX;
use crate::partition_log::Logged;
use crate::partition_log::{Followed, LogRecord, Place, Verdict, Waiting};
use crate::{
    Ballot, ConditionalWrite, Cut, Disk, Error, Event, FoundBy, LogAnswer, LogEnd, LogId, LogPage,
    LogRequest, LogSlice, Marks,
};

/// Pending events in all reports of a call, and in each one however many there are.
const REPORTED_MAX: usize = 1 << 16;
const REPORTED_MIN: usize = 64;

/// An answer, once the records of its request are written.
pub(super) enum Reply {
    Ready(LogAnswer),
    /// A report of this log.
    Report(LogId),
    /// Where this log ends.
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

/// What a new cut is made of: see [`LogRequest::Propose`].
#[derive(Clone, Copy)]
pub(super) struct Proposal<'a> {
    pub(super) up_to: Stamp,
    pub(super) events: &'a [Stamp],
    pub(super) writes: &'a [ConditionalWrite],
    pub(super) compared: bool,
}

impl<D: Disk> Storage<D> {
    /// Refuses direct writes stamped at or below `stamp` from now on ([`Outcome::Closed`]). The
    /// closed stamp never falls. A restart may forget it: the caller must then close at least what
    /// was closed before.
    ///
    /// [`Outcome::Closed`]: crate::Outcome::Closed
    pub fn close(&mut self, stamp: Stamp) {
        self.logs.close(stamp);
    }

    /// Serves requests about logs, in order; [`LogRequest`] describes them. If [`Self::owes_sync`]
    /// is then set, the answers count only after a [`Self::sync`].
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Poisoned`], [`Error::WriteFailed`]: some of the requests may have
    /// been served.
    ///
    /// # Panics
    /// If the events of a proposal are out of order or too many.
    pub fn serve_logs(&mut self, requests: &[LogRequest]) -> Result<Vec<LogAnswer>, Error> {
        self.check_poison()?;
        let events_max = (REPORTED_MAX / requests.len().max(1)).clamp(REPORTED_MIN, CUT_EVENTS_MAX);
        let (mut answers, mut rest) = (Vec::with_capacity(requests.len()), requests);
        while let Some(first) = rest.first() {
            if let LogRequest::Floor(request) = first {
                let answer = self.serve_floors(request);
                answers.push(self.poison_on(answer)?);
                rest = &rest[1..];
                continue;
            }
            // Requests about different logs share a write.
            let mut seen = BTreeSet::new();
            let is_new = |it: &&LogRequest| {
                !matches!(it, LogRequest::Floor(_)) && it.log().is_none_or(|log| seen.insert(log))
            };
            let (batch, others) = rest.split_at(rest.iter().take_while(is_new).count());
            rest = others;
            let result = self.record_logs(batch);
            for reply in self.poison_on(result)? {
                answers.push(self.complete(reply, events_max));
            }
        }
        Ok(answers)
    }

    /// Whether a promise or vote is not on disk yet.
    pub fn owes_sync(&self) -> bool {
        !self.wal.is_durable(self.voted)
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

    /// Decides requests about different logs, and applies what they change once it is written.
    fn record_logs(&mut self, requests: &[LogRequest]) -> Result<Vec<Reply>, Error> {
        loop {
            let (mut records, mut replies) = (Vec::new(), Vec::with_capacity(requests.len()));
            for request in requests {
                replies.push(match self.decide(request, &mut records) {
                    // Another replica can do it.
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
            for record in &records {
                self.wal.push_log(record);
            }
            match self.wal.write() {
                // Votes are few, and only about events that are on the disk already.
                Err(Error::Full { .. }) if self.reserve.lend_spare()? => continue,
                result => result?,
            }
            self.wal.abandon();
            if records.iter().any(LogRecord::is_promise) {
                self.voted = self.wal.last();
            }
            for record in records {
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

    /// Readers see a cut as soon as it is in the log, so it must not overtake the vote for it.
    fn sync_before_deciding(&mut self, records: &[LogRecord]) -> Result<(), Error> {
        let is_early = |record: &LogRecord| matches!(record, LogRecord::Decided { log, .. } if self.voted_in.contains(log));
        if self.owes_sync() && records.iter().any(is_early) {
            self.sync()?;
        }
        if !self.owes_sync() {
            self.voted_in.clear();
        }
        for record in records {
            if let LogRecord::Vote { log, .. } = record {
                self.voted_in.insert(*log);
            }
        }
        Ok(())
    }

    /// Decides a request, and adds what it changes to `records`.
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
            LogRequest::Accept { log, ballot, number, ref cut } => {
                Ok(self.accept(Slot { log, ballot, number }, cut, records))
            }
            LogRequest::Draft { log, ballot, number, up_to_max, ref writes, compared } => {
                self.draft(Slot { log, ballot, number }, up_to_max, writes, compared)
            }
            LogRequest::Offer { log, ballot, number, ref cut, ref newest, has_predecessor } => {
                let slot = Slot { log, ballot, number };
                let may_vote = !has_predecessor || 0 < self.logs.votes_from(log);
                Ok(if may_vote && self.adds_nothing(log, cut, newest)? {
                    self.accept(slot, cut, records)
                } else {
                    Reply::At(log)
                })
            }
            LogRequest::Decide { log, number, ballot } => {
                if self.logs.has_accepted(log, (number, ballot)) {
                    records.push(LogRecord::Decided { log, number });
                }
                Ok(Reply::At(log))
            }
            LogRequest::Events { log, ref stamps, bytes_max } => {
                let changes = self.pending_changes(log, stamps)?;
                let changes = self.changes.reader().pick(&changes, bytes_max)?;
                let events = changes.into_iter().map(|change| change.event).collect();
                Ok(Reply::Ready(LogAnswer::Events(events)))
            }
            LogRequest::Forgo { log, ref stamps } => {
                let named =
                    |&stamp| LogRecord::Named { log, event: Waiting { stamp, sequence: 0 } };
                records.extend(stamps.iter().map(named));
                Ok(Reply::At(log))
            }
            LogRequest::Newest { log, ref keys } => {
                let view = self.tree.view();
                let newest = |key| view.newest_stamp(log.partition, log.keyspace, key);
                let newest = keys.iter().map(|key| newest(key)).collect::<Result<_, _>>()?;
                Ok(Reply::Ready(LogAnswer::Newest(newest)))
            }
            LogRequest::Report { log } => Ok(Reply::Report(log)),
            LogRequest::Advance { log, .. } => Ok(Reply::At(log)),
            LogRequest::Floor(_) => unreachable!("it was served before"),
            LogRequest::Read { log, from, bytes_max } => self.read_log(log, from, bytes_max),
            LogRequest::Fill { log, from, ref page } => self.fill_log(log, from, page),
            LogRequest::CatchUp { log, ref page, votes_from } => {
                let page = self.followed(log, page, votes_from)?;
                records.extend(page.map(|page| LogRecord::Page { log, page }));
                Ok(Reply::At(log))
            }
        }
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
        let Proposal { up_to, events, writes, compared } = proposal;
        // Another replica may still name a tombstone that is gone here.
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
        // One ballot names one cut.
        if let Some(voted) = self.logs.cut_of(log, ballot) {
            let (cut, outcomes) = (voted.clone(), Vec::new());
            return Ok(Reply::Ready(LogAnswer::Proposed { cut, outcomes }));
        }
        let known_from = if compared { Stamp::ZERO } else { self.logs.gap_end(log) };
        let mut events = events.iter().copied().filter(|stamp| known_from <= *stamp).collect();
        let Judged { mut outcomes, taken, .. } =
            self.judge_among(log, writes, &mut events, known_from == Stamp::ZERO)?;
        self.locate_repeated(writes, &mut outcomes)?;
        let events = &events.into_iter().collect::<Vec<Stamp>>();
        let before = self.logs.position(log).up_to;
        let late = events.partition_point(|stamp| *stamp <= before);
        let cut = if LATE_EVENTS_MAX < late && writes.is_empty() {
            // Events on time wait too: they would hide the late ones that do not fit.
            self.make_cut(log, before, &events[..late], taken)?
        } else {
            self.make_cut(log, up_to, events, taken)?
        };
        records.push(LogRecord::Vote { log, ballot, number, cut: cut.clone() });
        Ok(Reply::Ready(LogAnswer::Proposed { cut, outcomes }))
    }

    /// Judges the writes of a cut that has these `events`, and adds the pending ones that they
    /// follow: an event may have come since this replica told what it has.
    fn judge_among(
        &mut self,
        log: LogId,
        writes: &[ConditionalWrite],
        events: &mut BTreeSet<Stamp>,
        has_all: bool,
    ) -> Result<Judged, Error> {
        if writes.is_empty() {
            return Ok(Judged::default());
        }
        let mut others = events.clone();
        loop {
            let judged = self.judge_writes(writes, &others, has_all)?;
            let followed: Vec<Stamp> = judged.followed.iter().copied().collect();
            let pending = self.logs.find(log, &followed).into_iter().zip(followed);
            let mut pending: BTreeSet<Stamp> =
                pending.filter_map(|(change, stamp)| change.map(|_| stamp)).collect();
            let is_split =
                |write| is_interleaved(write, &pending) && !is_interleaved(write, &others);
            if !writes.iter().any(is_split) {
                events.append(&mut pending);
                return Ok(judged);
            }
            others.append(&mut pending);
        }
    }

    /// See [`LogRequest::Accept`].
    pub(super) fn accept(&mut self, slot: Slot, cut: &Cut, records: &mut Vec<LogRecord>) -> Reply {
        let Slot { log, ballot, number } = slot;
        let stamps = cut.events.iter().map(|(stamp, _)| *stamp);
        let mut stamps: Vec<Stamp> = stamps.filter(|it| !cut.is_conditional(*it)).collect();
        if mutation::is(Mutation::AcceptWithoutEvents) {
            stamps.clear();
        }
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

    /// Why this replica does not vote on a cut of these events, if it does not.
    fn refuse_vote(&mut self, slot: Slot, events: &[Stamp]) -> Option<Reply> {
        let Slot { log, ballot, number } = slot;
        match self.logs.judge(log, ballot, number) {
            Verdict::Newer(promised) => Some(Reply::Ready(LogAnswer::Newer(promised))),
            Verdict::Barred => Some(Reply::At(log)),
            Verdict::Voted => None,
            Verdict::Open => {
                let found = self.logs.find(log, events).into_iter().zip(events);
                let lacks = found.filter(|(change, _)| change.is_none());
                let lacks: Vec<Stamp> = lacks.map(|(_, stamp)| *stamp).collect();
                (!lacks.is_empty()).then_some(Reply::Ready(LogAnswer::Lacks(lacks)))
            }
        }
    }

    /// The changes of pending events, without those that are not kept. All are readable.
    pub(super) fn pending_changes(
        &mut self,
        log: LogId,
        stamps: &[Stamp],
    ) -> Result<Vec<u64>, Error> {
        let (kept, (_, end)) = (self.changes.reader().kept(), self.change_range());
        let changes = self.logs.find(log, stamps).into_iter().flatten();
        let changes: Vec<u64> = changes.filter(|change| !kept.is_gone(*change)).collect();
        if changes.iter().any(|change| end <= *change) {
            self.sync()?;
        }
        Ok(changes)
    }

    /// A page of a log, for a replica that is behind.
    fn read_log(&mut self, log: LogId, from: u64, bytes_max: usize) -> Result<Reply, Error> {
        if self.logs.is_following(log) {
            return Ok(Reply::At(log));
        }
        let view = self.view();
        let logs = view.logs();
        let slice = logs.read_for_replica(log, from, CUT_EVENTS_MAX, bytes_max)?;
        let LogSlice { first, mut events, end: position } = slice;
        // It ends where an append does: retention may take the rest before the next page is read.
        let after =
            |it: &Logged| usize::from(Annotation::of(&it.change.event.attributes).part.after);
        if let Some(last) = events.iter().rposition(|it| after(it) == 0) {
            events.truncate(last + 1);
        } else if let Some(last) = events.last() {
            let rest = logs.read_for_replica(log, last.next(), after(last), usize::MAX)?;
            if rest.first == last.next() {
                events.extend(rest.events);
            }
        }
        let is_last = position.next <= events.last().map_or(first, Logged::next);
        if let Some(begun) = events.first_mut().filter(|it| it.offset < first) {
            *begun = rest_of(log, first, begun.next());
        }
        let pending = if is_last { self.logs.late(log) } else { None };
        let votes_from = self.logs.votes_from(log);
        let end = pending.map(|pending| LogEnd { position, pending });
        let events = events.into_iter().map(|logged| (logged.change.event, logged.marks)).collect();
        Ok(Reply::Ready(LogAnswer::Page(LogPage { first, events, end, votes_from })))
    }

    /// See [`LogRequest::Fill`].
    fn fill_log(&mut self, log: LogId, from: u64, page: &LogPage) -> Result<Reply, Error> {
        if !page.events.is_empty() && !self.reserve.is_whole() {
            return Ok(Reply::At(log));
        }
        let events = page.events.iter().map(|(event, marks)| (event.clone(), *marks, 0));
        match self.logs.archive.fill(log, from..page.first, Logged::copies(page.first, events)) {
            Err(Error::Full { .. }) => Ok(Reply::At(log)),
            result => result.map(|()| Reply::Ready(LogAnswer::Accepted)),
        }
    }

    /// Whether an event is in the tree, or has been dropped below the tombstone floor.
    fn has_or_settled(&self, event: &Event) -> Result<bool, Error> {
        let floor = self.retentions.tombstone_floors().of(event.partition, event.keyspace);
        if event.role().is_log_only() {
            return Ok(event.stamp <= floor
                || self.is_passed(event)
                || self.published(event)?.is_some());
        }
        Ok(event.stamp <= floor || self.tree.view().contains(event.partition, event.id())?)
    }

    /// What a page of another replica adds to the log here; `None` if nothing, or if one of its
    /// events is not here.
    fn followed(
        &mut self,
        log: LogId,
        page: &LogPage,
        votes_from: u64,
    ) -> Result<Option<Followed>, Error> {
        let position = self.logs.position(log);
        let (first, mut next, mut new) = (page.first.max(position.next), page.first, Vec::new());
        for (event, marks) in &page.events {
            let offset = next;
            next += u64::from(event.span());
            if first <= offset {
                new.push((event.clone(), *marks));
            } else if first < next {
                let Logged { change, marks, .. } = rest_of(log, first, next);
                new.push((change.event, marks));
            }
        }
        let new = &new[..];
        let end = page.end.as_ref();
        let fits = |end: &LogEnd| {
            position.cuts <= end.position.cuts
                && end.position.next == first.max(next)
                && end.pending.len() <= CUT_EVENTS_MAX
                && end.pending.is_sorted_by(|one, next| one < next)
        };
        let changes_end = |end: &LogEnd| {
            end.position != position || self.logs.is_following(log) || 0 < votes_from
        };
        if !end.map_or(!new.is_empty(), |end| fits(end) && changes_end(end)) {
            return Ok(None);
        }
        // If the log here begins with a gap, its changes are a copy of the tree: in key order, and
        // perhaps far more than the change log holds. So it is served from an archive.
        let has_gap = position.next < first;
        let is_copy = position.cuts == 0 && (has_gap || self.logs.is_after_gap(log));
        let Some(events) = self.places(log, new, is_copy)? else { return Ok(None) };
        let kept = self.changes.reader().kept();
        if events.iter().any(|(_, place)| is_copy || kept.is_gone(place.sequence())) {
            // Readers get the page at once, so the earlier changes must be readable too.
            self.sync()?;
            let placed = new.iter().zip(&events);
            let placed =
                placed.map(|((event, marks), (_, at))| (event.clone(), *marks, at.sequence()));
            self.logs.archive.add(log, &Logged::copies(first, placed))?;
        }
        Ok(Some(Followed { first, events, end: end.cloned(), votes_from }))
    }

    /// The places of another replica's events; `None` if one of them is not here.
    fn places(
        &mut self,
        log: LogId,
        events: &[(Event, Marks)],
        will_be_archived: bool,
    ) -> Result<Option<Vec<(Stamp, Place)>>, Error> {
        let stamps: Vec<Stamp> = events.iter().map(|(event, _)| event.stamp).collect();
        let mut places = Vec::with_capacity(events.len());
        for (change, (event, marks)) in self.logs.find(log, &stamps).into_iter().zip(events) {
            let change = match change {
                _ if event.is_hole() => 0,
                Some(change) => change,
                // Finding a change costs a frame of the change log.
                None if will_be_archived && self.has_or_settled(event)? => 0,
                None => match self.published(event)? {
                    Some(change) => change,
                    None if self.has_or_settled(event)? => 0,
                    // Its copy was not applied: the disk was full, or the like.
                    None => return Ok(None),
                },
            };
            places.push((event.stamp, Place::new(change, *marks).with_span(event.span())));
        }
        Ok(Some(places))
    }
}

/// A log ends within an event only where compaction has removed that, at some replica.
fn rest_of(log: LogId, from: u64, next: u64) -> Logged {
    Logged::hole(log, from, u32::try_from(next - from).expect("it is a part of a span"))
}

/// Whether the disk could not be read, which says nothing about writes.
fn is_damage(error: &Error) -> bool {
    matches!(
        error,
        Error::Corrupt { .. } | Error::Missing { .. } | Error::Io { .. } | Error::Gap { .. }
    )
}

#[cfg(test)]
mod tests;
