//! What replicas ask each other, and themselves, about the logs of partitions, as data.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_event::{Ballot, Cut, LogId, Marks};

use super::{ConditionOutcome, StampedWrite};
use crate::{Change, Event, Previous};

/// How far a replica has followed a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    /// The number of cuts in the log.
    pub cuts: u64,
    /// The ballot that decided the last one.
    pub ballot: Ballot,
    /// The offset of the next event.
    pub next: u64,
    /// [`Cut::up_to`] of the last cut.
    pub up_to: Stamp,
}

/// What a replica has for the next cut of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogReport {
    /// The log.
    pub log: LogId,
    /// How far it has followed the log.
    pub position: LogPosition,
    /// The first cut that it may vote on; an earlier disk of its node may have voted on those
    /// before. 0: this disk has not joined the log of an earlier one.
    pub votes_from: u64,
    /// The highest ballot that it takes part in.
    pub promised: Ballot,
    /// The cut that it accepted to follow `position`, and in which ballot.
    pub accepted: Option<(Ballot, Cut)>,
    /// The events here that are in no cut and stamped at or below `up_to`, in stamp order.
    pub pending: Vec<Stamp>,
    /// The replica takes no direct write stamped at or below this any more. The closed stamp, or a
    /// lower one if there was no room for all pending events.
    pub up_to: Stamp,
    /// It lacks earlier events that another replica may have. Peers are not told.
    pub is_lacking: bool,
}

/// One request about a log, for [`crate::Storage::serve_logs`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogRequest {
    /// Which logs have events to be cut? Answer: `Open`.
    Survey,
    /// Take part in a ballot, and report. `decided` is a cut's number and the ballot that decided
    /// it: if that is the accepted one here, it enters the log first. Answer: `Report` or `Newer`.
    Prepare {
        /// The log.
        log: LogId,
        /// The ballot.
        ballot: Ballot,
        /// The last cut that the requester has in its log.
        decided: (u64, Ballot),
    },
    /// Make cut `number` of these events, except for those that are in the log already, and of the
    /// ordered writes that may happen, and accept it. Without any, the cut is empty. Answer:
    /// `Proposed`, `Newer`, `At` or `Lacks`, with no events if all are in the log already.
    Propose {
        /// The log.
        log: LogId,
        /// The ballot.
        ballot: Ballot,
        /// The number of the cut, from 1.
        number: u64,
        /// [`Cut::up_to`].
        up_to: Stamp,
        /// Its events, in stamp order.
        events: Vec<Stamp>,
        /// In stamp order, at or below `up_to`.
        writes: Vec<StampedWrite>,
        /// This replica has compared its data with a majority since it last met a gap in a log.
        /// Until then, events from before the end of a gap wait: they may have to be hidden.
        compared: bool,
    },
    /// Accept cut `number`. Answer: `Accepted`, `Newer`, `At`, `Lacks` or `Logged`.
    Accept {
        /// The log.
        log: LogId,
        /// The ballot.
        ballot: Ballot,
        /// The number of the cut, from 1.
        number: u64,
        /// The cut.
        cut: Cut,
    },
    /// Make cut `number` of the pending events and the ordered writes that may happen, and close
    /// the log up to the last of them, but do not accept the cut. Answer: `Drafted`; `At` unless
    /// `ballot` has decided the cut before and still holds here, or if an event is late.
    Draft {
        /// The log.
        log: LogId,
        /// The ballot.
        ballot: Ballot,
        /// The number of the cut.
        number: u64,
        /// Later events wait for another cut.
        up_to_max: Stamp,
        /// In stamp order, at or below `up_to_max`.
        writes: Vec<StampedWrite>,
        /// See `Propose`.
        compared: bool,
    },
    /// As `Draft`, but also accept the cut. No other replica has checked it yet, so this is only for
    /// a log that takes no direct writes.
    DraftAndAccept {
        /// The log.
        log: LogId,
        /// The ballot.
        ballot: Ballot,
        /// The number of the cut.
        number: u64,
        /// Later events wait for another cut.
        up_to_max: Stamp,
        /// In stamp order, at or below `up_to_max`.
        writes: Vec<StampedWrite>,
    },
    /// As `Accept`, for a replica whose vote completes a majority. Its vote then decides the cut, so
    /// the cut also enters the log, as by `Decide`. Answer: `Decided`; `Accepted` if there was room
    /// only for the vote; or a refusal as to `Accept`.
    AcceptAndDecide {
        /// The log.
        log: LogId,
        /// The ballot.
        ballot: Ballot,
        /// The number of the cut.
        number: u64,
        /// The cut.
        cut: Cut,
        /// See `Offer`.
        has_predecessor: bool,
    },
    /// As `Accept`, but only if a report of this replica would have added nothing to the cut.
    Offer {
        /// The log.
        log: LogId,
        /// The ballot.
        ballot: Ballot,
        /// The number of the cut.
        number: u64,
        /// The cut.
        cut: Cut,
        /// See [`Draft::newest`].
        newest: Vec<(Bytes, Option<Stamp>)>,
        /// This disk replaces a lost one, so it votes only from [`LogReport::votes_from`] on.
        has_predecessor: bool,
    },
    /// Cut `number` was decided in `ballot`. If it is the accepted one, the events of its ordered
    /// writes are applied and synced, and the cut enters the log. Answer: `At`.
    Decide {
        /// The log.
        log: LogId,
        /// The number of the cut, from 1.
        number: u64,
        /// The ballot.
        ballot: Ballot,
    },
    /// These pending events, for a replica that lacks them. Answer: `Events`, without those that
    /// are not here.
    Events {
        /// The log.
        log: LogId,
        /// Their stamps.
        stamps: Vec<Stamp>,
        /// Bytes after which the answer ends; at least one event.
        bytes_max: usize,
    },
    /// Another replica knows that the log has these events already: stop reporting them. Answer: `At`.
    Withdraw {
        /// The log.
        log: LogId,
        /// Their stamps, ascending.
        stamps: Vec<Stamp>,
    },
    /// No replica has these events any more: vote on the next cut without them. Readers get a gap at
    /// their offsets. Answer: `At`.
    Forgo {
        /// The log.
        log: LogId,
        /// Their stamps.
        stamps: Vec<Stamp>,
    },
    /// The newest events of these keys. Answer: `Newest`.
    Newest {
        /// The log.
        log: LogId,
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// The requester waits for cut `number`: go on up to there, even without events. Answer: `At`.
    Advance {
        /// The log.
        log: LogId,
        /// The number of the cut.
        number: u64,
    },
    /// How far this replica is. Answer: `Report`.
    Report {
        /// The log.
        log: LogId,
    },
    /// The log from an offset on, for a replica that is behind. Answer: `Page`.
    Read {
        /// The log.
        log: LogId,
        /// The first offset wanted.
        from: u64,
        /// Bytes after which the page ends; at least one event.
        bytes_max: usize,
    },
    /// The oldest event that consumers get. Answer: a `Page` with at most that event, and no end.
    Oldest {
        /// The log.
        log: LogId,
    },
    /// Continue the log here with a page that another replica has read. All its events must have
    /// been applied here. Answer: `At`.
    CatchUp {
        /// The log.
        log: LogId,
        /// The page.
        page: LogPage,
        /// Set [`LogReport::votes_from`] to this, if it is not 0.
        votes_from: u64,
    },
    /// Archive the events of a page that the log lacks here, before its end. Answer: `Accepted`, or `At` if there
    /// is no room.
    Fill {
        /// The log.
        log: LogId,
        /// No replica has the offsets from this one to the first of the page.
        from: u64,
        /// What another replica has read.
        page: LogPage,
    },
    /// About tombstone floors, which belong to no single log.
    Floor(FloorRequest),
}

/// A step in agreeing on [`TombstoneFloor`]s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FloorRequest {
    /// For which nodes are there hints? The node must not make any more up to this stamp. Answer:
    /// `Hinted`.
    Hinted {
        /// The stamp.
        up_to: Stamp,
        /// The latest change of a keyspace that the requester knows: a node that knows a later one
        /// refuses.
        keyspaces: Stamp,
    },
    /// Take no hint or late write up to this stamp any more, in those of these partitions where all
    /// events up to it are in the logs. Answer: `Settled`.
    Settle {
        /// The stamp.
        up_to: Stamp,
        /// The partitions, as numbered in the ring.
        partitions: Vec<u32>,
        /// This replica has been compared with all others since it last gave up an event, or followed a log
        /// that no longer had all events. Otherwise such partitions are left out.
        compared: bool,
    },
    /// Answer: `Floors`.
    List,
    /// All replicas have settled these stamps, and have the same logs up to them. Answer:
    /// `Accepted`.
    Raise {
        /// The floors.
        floors: Vec<TombstoneFloor>,
    },
}

/// Up to which stamps the replicas of a partition have the same events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TombstoneFloor {
    /// The partition, as numbered in the ring.
    pub partition: u32,
    /// What is not here up to this stamp can only come from another replica: hints and late writes
    /// are refused.
    pub settled: Stamp,
    /// All replicas had the same events up to this stamp: tombstones below it may be gone, and
    /// nothing that is not here is taken.
    pub collected: Stamp,
}

impl LogRequest {
    /// The log that it is about; `None` for a survey and for tombstone floors.
    pub fn log(&self) -> Option<LogId> {
        match self {
            Self::Survey | Self::Floor(_) => None,
            Self::Prepare { log, .. }
            | Self::Propose { log, .. }
            | Self::Accept { log, .. }
            | Self::Draft { log, .. }
            | Self::DraftAndAccept { log, .. }
            | Self::AcceptAndDecide { log, .. }
            | Self::Offer { log, .. }
            | Self::Decide { log, .. }
            | Self::Events { log, .. }
            | Self::Withdraw { log, .. }
            | Self::Forgo { log, .. }
            | Self::Newest { log, .. }
            | Self::Report { log }
            | Self::Advance { log, .. }
            | Self::Read { log, .. }
            | Self::Oldest { log }
            | Self::Fill { log, .. }
            | Self::CatchUp { log, .. } => Some(*log),
        }
    }

    /// The cut on which the request asks for a vote, if it carries one.
    pub fn cut(&self) -> Option<&Cut> {
        match self {
            Self::Accept { cut, .. }
            | Self::AcceptAndDecide { cut, .. }
            | Self::Offer { cut, .. } => Some(cut),
            _ => None,
        }
    }
}

/// A cut that is made of what one replica has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    /// The cut.
    pub cut: Cut,
    /// One per ordered write.
    pub outcomes: Vec<ConditionOutcome>,
    /// The keys that those depend on, and the newest event that each was evaluated against.
    pub newest: Vec<(Bytes, Option<Stamp>)>,
}

/// A part of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogPage {
    /// The offset of the first event: the one that was asked for, or a later one if retention has
    /// dropped that.
    pub first: u64,
    /// The events, in offset order, without a gap.
    pub events: Vec<(Event, Marks)>,
    /// Set if the page reaches the end of the log there, and at most
    /// [`starling_event::cut::CUT_EVENTS_MAX`] late events are pending.
    pub end: Option<LogEnd>,
    /// [`LogReport::votes_from`] of the replica that was read. From another node: whether that one
    /// may vote on the next cut.
    pub votes_from: u64,
    /// Readers of the replica that was read no longer get the offsets before this one. The page may
    /// have them all the same, because a replica that is behind needs every event.
    pub removed_before: u64,
}

impl LogPage {
    /// The offset after its events.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.first + self.events.iter().map(|(event, _)| u64::from(event.span())).sum::<u64>()
    }
}

/// The end of a log at a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// The position.
    pub position: LogPosition,
    /// The events stamped at or below `position.up_to` that are in no cut, in stamp order.
    pub pending: Vec<Stamp>,
}

/// The answer to a [`LogRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogAnswer {
    /// To `Survey`.
    Open {
        /// Logs with pending events at or below the closed stamp; as many as fit.
        reports: Vec<LogReport>,
        /// Logs with pending events whose turn comes with the next survey.
        skipped: BTreeSet<LogId>,
        /// There are other pending events, or another survey must follow.
        more: bool,
        /// Events that the change log has dropped are no longer pending. The node must compare its data
        /// with all others again.
        has_given_up: bool,
    },
    /// To `Prepare`.
    Report(Box<LogReport>),
    /// Refused: the replica takes part in this higher ballot.
    Newer(Ballot),
    /// To `Propose`: the cut, accepted here.
    Proposed {
        /// The cut.
        cut: Cut,
        /// One per ordered write, unless the cut had been made before.
        outcomes: Vec<ConditionOutcome>,
    },
    /// To `Draft` and `DraftAndAccept`; `None` if there is nothing to cut.
    Drafted(Option<Box<Draft>>),
    /// To `Newest`: for each key that has an event, the newest one's stamp.
    Newest(Vec<Option<Stamp>>),
    /// To `Accept`: it is accepted.
    Accepted,
    /// To `AcceptAndDecide`: the cut is in the log, which now ends here.
    Decided(LogPosition),
    /// Refused, as the replica does not have these events as pending ones.
    Lacks(Vec<Stamp>),
    /// Refused, as its log has these events already.
    Logged(Vec<Stamp>),
    /// Its log ends here.
    At(LogPosition),
    /// To `Events`.
    Events(Vec<Event>),
    /// To `Read`.
    Page(LogPage),
    /// To `Hinted`.
    Hinted(Vec<NodeId>),
    /// To `Settle`.
    Settled {
        /// The partitions where that is so now.
        partitions: Vec<u32>,
        /// How far this replica has followed the logs of all partitions that were asked for.
        logs: Vec<(LogId, LogPosition)>,
    },
    /// To `Floors`.
    Floors(Vec<TombstoneFloor>),
}

/// An event in a log, as [`crate::View::log`] returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logged {
    /// Its offset; for a batch, the first one.
    pub offset: u64,
    /// Its marks.
    pub marks: Marks,
    /// The event, as this replica applied it.
    pub change: Change,
}

impl Logged {
    /// Stands for `span` offsets without records. It is late, because it has no stamp.
    #[must_use]
    pub fn hole(log: LogId, offset: u64, span: u32) -> Self {
        let event = crate::batch::hole(log, span);
        let change = Change {
            sequence: 0,
            event,
            provenance: crate::Provenance::Log,
            previous: Previous::Absent,
            again: None,
        };
        Self { offset, marks: Marks::LATE.with(Marks::HIDDEN), change }
    }

    /// The events of another replica from offset `first` on, each with its marks and its change here, or 0.
    pub(crate) fn copies(
        mut first: u64,
        events: impl Iterator<Item = (Event, Marks, u64)>,
    ) -> Vec<Self> {
        let copy = |(event, marks, sequence)| {
            let provenance = crate::Provenance::Log;
            let change =
                Change { sequence, event, provenance, previous: Previous::Absent, again: None };
            let logged = Self { offset: first, marks, change };
            first = logged.next();
            logged
        };
        events.map(copy).collect()
    }

    /// The offset after it.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.offset + u64::from(self.change.event.span())
    }
}
