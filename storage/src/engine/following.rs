//! Copies a log between replicas, a page at a time: reads pages for a replica that is behind, and
//! works out what another replica's page adds here.
//!
//! Invariants:
//!
//! - A page continues the log only if each of its events is here or was dropped here.
//! - Readers do not get a copied event that has passed its keyspace's bounds at the source.

use starling_clock::Stamp;
use starling_event::cut::CUT_EVENTS_MAX;

use super::Storage;
use super::logs::Reply;
use crate::partition_log::{Followed, Place};
use crate::{Annotation, Error, Event, LogAnswer, LogEnd, LogId, LogPage, LogSlice, Logged, Marks};

impl Storage {
    /// A page of a log, for a replica that is behind.
    pub(super) fn read_log(
        &mut self,
        log: LogId,
        from: u64,
        bytes_max: usize,
    ) -> Result<Reply, Error> {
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
        let removed_before = logs.start(log);
        Ok(Reply::Ready(LogAnswer::Page(LogPage {
            first,
            events,
            end,
            votes_from,
            removed_before,
        })))
    }

    /// See [`LogRequest::Oldest`](crate::LogRequest::Oldest).
    pub(super) fn read_oldest(&self, log: LogId) -> Result<Reply, Error> {
        let LogSlice { first, events, .. } = self.view().log(log, 0, 1, 1)?;
        let events = events.into_iter().map(|logged| (logged.change.event, logged.marks)).collect();
        Ok(Reply::Ready(LogAnswer::Page(LogPage { first, events, ..LogPage::default() })))
    }

    /// See [`LogRequest::Fill`](crate::LogRequest::Fill).
    pub(super) fn fill_log(
        &mut self,
        log: LogId,
        from: u64,
        page: &LogPage,
    ) -> Result<Reply, Error> {
        if !page.events.is_empty() && !self.reserve.is_whole() {
            return Ok(Reply::At(log));
        }
        self.logs.archive.adopt_start(log, page.removed_before.min(page.next()));
        let events = page.events.iter().map(|(event, marks)| (event.clone(), *marks, 0));
        match self.logs.archive.fill(log, from..page.first, Logged::copies(page.first, events)) {
            Err(Error::Full { .. }) => Ok(Reply::At(log)),
            result => result.map(|()| Reply::Ready(LogAnswer::Accepted)),
        }
    }

    /// Whether an event is in the tree or the log, or has been dropped below the tombstone floor.
    fn has_or_settled(&self, event: &Event) -> Result<bool, Error> {
        let floor = self.retentions.tombstone_floors().of(event.partition, event.keyspace);
        if event.role().is_log_only() {
            return Ok(event.stamp <= floor
                || self.is_passed(event)
                || self.published(event)?.is_some());
        }
        Ok(event.stamp <= floor
            || self.tree.view().contains(event.partition, event.id())?
            || self.has_outlived_its_change(event)?)
    }

    /// What a page of another replica adds to the log here. Returns `None` if it adds nothing, if one
    /// of its events is not here, or if the disk has no room to archive the page.
    pub(super) fn followed(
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
            end.position != position || self.logs.is_following(log) || votes_from > 0
        };
        if !end.map_or(!new.is_empty(), |end| fits(end) && changes_end(end)) {
            return Ok(None);
        }
        // If the log here begins with a gap, its changes are a copy of the tree: in key order, and
        // perhaps far more than the change log holds. So it is served from an archive.
        let has_gap = position.next < first;
        let is_copy = position.cuts == 0 && (has_gap || self.logs.is_after_gap(log));
        if !new.is_empty() {
            self.space.note_behind(log, position.next);
        }
        let Some(events) = self.places(log, new, is_copy)? else { return Ok(None) };
        // This comes before the events, so that no reader gets them in between.
        self.logs.archive.adopt_start(log, page.removed_before.min(next));
        let kept = self.changes.reader().kept();
        if events.iter().any(|(_, place)| is_copy || kept.is_gone(place.sequence())) {
            // Readers get the page at once, so the earlier changes must be readable too.
            self.sync()?;
            let placed = new.iter().zip(&events);
            let placed =
                placed.map(|((event, marks), (_, at))| (event.clone(), *marks, at.sequence()));
            match self.logs.archive.add(log, &Logged::copies(first, placed)) {
                // An error would also fail the requests about other logs that came with the page.
                Err(Error::Full { .. }) => return Ok(None),
                result => result?,
            }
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
