//! Requests about logs, and their answers, as nodes send them to each other.
//!
//! Invariants:
//!
//! - Only what a peer may ask has a form here: a node makes cuts, and continues its own logs, by
//!   itself, unless they are being restored.
//! - Nothing from a peer is trusted: what does not decode becomes `None`.

use starling_clock::{NodeId, Stamp};
use starling_event::cut::CUT_EVENTS_MAX;
use starling_storage::{
    Ballot, Cut, Event, FloorRequest, KeyspaceId, LogAnswer, LogEnd, LogId, LogPage, LogPosition,
    LogReport, LogRequest, Marks, TombstoneFloor,
};
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{Blob, List, WireStamp};

use super::{decode_event, encode_event};
use crate::base::limits::{LOG_BYTES_MAX, OFFSET_MAX};

/// A log: keyspace and partition.
type WireLog = (u64, u32);
/// A ballot: round and node.
type WireBallot = (u64, u64);

/// A [`LogRequest`] of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum LogQuery {
    /// See `LogRequest::Prepare`.
    Join {
        /// The log.
        log: WireLog,
        /// The ballot.
        ballot: WireBallot,
        /// The number of the last cut that the requester has, and the ballot that decided it.
        decided: (u64, WireBallot),
    },
    /// See `LogRequest::Accept`.
    Accept {
        /// The log.
        log: WireLog,
        /// The ballot.
        ballot: WireBallot,
        /// The number of the cut.
        number: u64,
        /// The encoded cut.
        cut: Blob,
    },
    /// See `LogRequest::Decide`.
    Decide {
        /// The log.
        log: WireLog,
        /// The number of the cut.
        number: u64,
        /// The ballot.
        ballot: WireBallot,
    },
    /// See `LogRequest::Events`.
    Events {
        /// The log.
        log: WireLog,
        /// The stamps of the events, as the events of a cut.
        stamps: Blob,
    },
    /// See `LogRequest::Newest`.
    Newest {
        /// The log.
        log: WireLog,
        /// The keys.
        keys: List<Blob>,
    },
    /// See `LogRequest::Read`.
    Read {
        /// The log.
        log: WireLog,
        /// The first offset wanted.
        from: u64,
    },
    /// See `LogRequest::Advance`.
    Advance {
        /// The log.
        log: WireLog,
        /// The number of the cut.
        number: u64,
    },
    /// See `FloorRequest::Hinted`.
    Hinted {
        /// The stamp.
        up_to: WireStamp,
        /// The latest change of a keyspace.
        keyspaces: WireStamp,
    },
    /// See `FloorRequest::Settle`.
    Settle {
        /// The stamp.
        up_to: WireStamp,
        /// The partitions.
        partitions: List<u32>,
    },
    /// See `FloorRequest::List`.
    Floors,
    /// See `FloorRequest::Raise`.
    Raise(List<WireFloor>),
    /// Continue the log of a keyspace that is being restored: see `LogRequest::CatchUp`.
    Restore {
        /// The log.
        log: WireLog,
        /// The offset of the first event.
        first: u64,
        /// The encoded events, which are applied first, and their marks.
        events: List<(Blob, u8)>,
        /// Set if the log ends here: its watermark.
        end: Option<WireStamp>,
    },
    /// See `LogRequest::Offer`.
    Offer {
        /// The log.
        log: WireLog,
        /// The ballot.
        ballot: WireBallot,
        /// The number of the cut.
        number: u64,
        /// The encoded cut.
        cut: Blob,
        /// The keys that its conditions depend on, and the newest events that they were evaluated against.
        newest: List<(Blob, Option<WireStamp>)>,
    },
    /// See `LogRequest::Oldest`. From data format 5 on.
    Oldest {
        /// The log.
        log: WireLog,
    },
    /// See `LogRequest::AcceptAndDecide`. From data format 6 on.
    AcceptAndDecide {
        /// The log.
        log: WireLog,
        /// The ballot.
        ballot: WireBallot,
        /// The number of the cut.
        number: u64,
        /// The encoded cut.
        cut: Blob,
    },
}

/// What the receiver of a [`LogQuery`] knows about its own disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Receiver {
    /// See [`FloorRequest::Settle`].
    pub compared: bool,
    /// See [`LogRequest::Offer`].
    pub has_predecessor: bool,
}

/// A page of a log that is restored, and its watermark if it ends there. All that is restored counts as
/// the first cut.
pub(crate) fn restored_page(
    first: u64,
    events: Vec<(Event, Marks)>,
    end: Option<Stamp>,
) -> LogPage {
    let page = LogPage { first, events, ..LogPage::default() };
    let next = page.next();
    let position = |up_to| LogPosition { cuts: 1, ballot: Ballot::default(), next, up_to };
    let end = end.map(|up_to| LogEnd { position: position(up_to), pending: Vec::new() });
    LogPage { end, ..page }
}

/// A tombstone floor: partition, settled stamp, collected stamp.
type WireFloor = (u32, WireStamp, WireStamp);

/// A position in a log: cuts, ballot, next offset, end of the last cut.
type WirePosition = (u64, WireBallot, u64, WireStamp);

/// A [`LogAnswer`] to a peer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum LogReply {
    /// Not a home replica of the partition, not complete, or storage failed.
    Refused,
    /// See `LogReport`.
    Report {
        /// How far the replica has followed the log.
        position: WirePosition,
        /// Its ballot.
        promised: WireBallot,
        /// The cut that it accepted, and in which ballot.
        accepted: Option<(WireBallot, Blob)>,
        /// Its closed stamp and its pending events, as a cut.
        pending: Blob,
    },
    /// It takes part in a higher ballot.
    Newer(WireBallot),
    /// The cut is accepted.
    Accepted,
    /// It lacks these events, encoded as those of a cut. To `Prepare`: it has no vote, and its log lacks
    /// these pending events. If the cut ends at its last event, the log has them already instead.
    Lacks(Blob),
    /// The newest stamp of each key.
    Newest(List<Option<WireStamp>>),
    /// Its log ends here.
    At(WirePosition),
    /// Encoded events.
    Events(List<Blob>),
    /// A part of the log.
    Page {
        /// The offset of the first event.
        first: u64,
        /// The encoded events and their marks.
        events: List<(Blob, u8)>,
        /// At the end of the log: the position, and the pending events as those of a cut.
        end: Option<(WirePosition, Blob)>,
        /// Whether the replica may vote on the next cut, as far as it knows.
        is_voter: bool,
    },
    /// The nodes that there are hints for.
    Hinted(List<u64>),
    /// See `LogAnswer::Settled`.
    Settled {
        /// The partitions.
        partitions: List<u32>,
        /// Where each log ends.
        logs: List<(WireLog, WirePosition)>,
    },
    /// Tombstone floors.
    Floors(List<WireFloor>),
    /// A part of the log that begins with offsets which retention has removed. From data format 6 on.
    RemovedPage {
        /// The part.
        page: WirePage,
        /// See `LogPage::removed_before`.
        removed_before: u64,
    },
    /// To `AcceptAndDecide`: the cut is in its log, which ends here.
    Decided(WirePosition),
}

/// The fields of [`LogReply::Page`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct WirePage {
    first: u64,
    events: List<(Blob, u8)>,
    end: Option<(WirePosition, Blob)>,
    is_voter: bool,
}

impl WirePage {
    fn new(page: &LogPage) -> Self {
        let event = |(event, marks): &(Event, Marks)| (encode_event(event), marks.bits());
        let end = page.end.as_ref().map(|LogEnd { position, pending }| {
            (position_to_wire(position), encode_stamps(position.up_to, pending))
        });
        let events = page.events.iter().map(event).collect();
        Self { first: page.first, events, end, is_voter: page.votes_from > 0 }
    }

    fn decode(
        self,
        event: impl Fn(&Blob) -> Option<Event>,
        removed_before: u64,
    ) -> Option<LogPage> {
        let marked = |(bytes, marks): &(Blob, u8)| Some((event(bytes)?, Marks::from_bits(*marks)?));
        let end = match self.end {
            Some((position, pending)) => Some(LogEnd {
                position: position_of(position),
                pending: stamps_of(decode_cut(&pending)?.events),
            }),
            None => None,
        };
        let events = self.events.iter().map(marked).collect::<Option<_>>()?;
        let votes_from = u64::from(self.is_voter);
        Some(LogPage { first: self.first, events, end, votes_from, removed_before })
    }
}

impl LogReply {
    /// The approximate size on the wire.
    pub fn size(&self) -> usize {
        match self {
            Self::Report { accepted, pending, .. } => {
                pending.len() + accepted.as_ref().map_or(0, |(_, cut)| cut.len())
            }
            Self::Lacks(stamps) => stamps.len(),
            Self::Newest(stamps) => stamps.len() * Stamp::SIZE,
            Self::Events(events) => events.iter().map(|event| event.len()).sum(),
            Self::Page { events, .. } | Self::RemovedPage { page: WirePage { events, .. }, .. } => {
                events.iter().map(|(event, _)| event.len()).sum()
            }
            Self::Hinted(nodes) => nodes.len() * size_of::<u64>(),
            Self::Settled { partitions, logs } => {
                partitions.len() * size_of::<u32>()
                    + logs.len() * size_of::<(WireLog, LogPosition)>()
            }
            Self::Floors(floors) => floors.len() * size_of::<WireFloor>(),
            Self::Refused | Self::Newer(_) | Self::Accepted | Self::At(_) | Self::Decided(_) => 0,
        }
    }

    /// Encodes an answer.
    pub fn new(answer: Option<LogAnswer>) -> Self {
        match answer {
            Some(LogAnswer::Report(report)) => {
                let LogReport { position, promised, accepted, pending, up_to, .. } = *report;
                Self::Report {
                    position: position_to_wire(&position),
                    promised: ballot_to_wire(promised),
                    accepted: accepted.map(|(it, cut)| (ballot_to_wire(it), encode_cut(&cut))),
                    pending: encode_stamps(up_to, &pending),
                }
            }
            Some(LogAnswer::Newer(ballot)) => Self::Newer(ballot_to_wire(ballot)),
            Some(LogAnswer::Accepted) => Self::Accepted,
            Some(LogAnswer::Decided(position)) => Self::Decided(position_to_wire(&position)),
            Some(LogAnswer::Lacks(stamps)) => Self::Lacks(encode_stamps(Stamp::MAX, &stamps)),
            // Earlier releases ignore the end, and see a refusal all the same.
            Some(LogAnswer::Logged(stamps)) => {
                Self::Lacks(encode_stamps(stamps.last().copied().unwrap_or(Stamp::MAX), &stamps))
            }
            Some(LogAnswer::Newest(stamps)) => {
                Self::Newest(stamps.into_iter().map(|it| it.map(WireStamp)).collect())
            }
            Some(LogAnswer::At(position)) => Self::At(position_to_wire(&position)),
            Some(LogAnswer::Events(events)) => {
                Self::Events(events.iter().map(encode_event).collect())
            }
            Some(LogAnswer::Page(page)) if page.first < page.removed_before => Self::RemovedPage {
                page: WirePage::new(&page),
                removed_before: page.removed_before,
            },
            Some(LogAnswer::Page(page)) => {
                let WirePage { first, events, end, is_voter } = WirePage::new(&page);
                Self::Page { first, events, end, is_voter }
            }
            Some(LogAnswer::Hinted(nodes)) => {
                Self::Hinted(nodes.into_iter().map(|node| node.0).collect())
            }
            Some(LogAnswer::Settled { partitions, logs }) => {
                let end =
                    |(log, end): &(LogId, LogPosition)| (log_to_wire(*log), position_to_wire(end));
                let logs = logs.iter().map(end).collect();
                Self::Settled { partitions: partitions.into(), logs }
            }
            Some(LogAnswer::Floors(floors)) => Self::Floors(floors_to_wire(&floors)),
            Some(LogAnswer::Open { .. } | LogAnswer::Proposed { .. } | LogAnswer::Drafted(_))
            | None => Self::Refused,
        }
    }

    /// Decodes the answer to a request about `log`. `place` gives the ring partition of a key.
    pub fn decode(
        self,
        log: LogId,
        place: impl Fn(KeyspaceId, &[u8]) -> Option<u32>,
    ) -> Option<LogAnswer> {
        let event = |bytes: &Blob| decode_event(bytes, &place).filter(|it| it.log() == log);
        Some(match self {
            Self::Refused => return None,
            Self::Report { position, promised, accepted, pending } => {
                let Cut { up_to, events, .. } = decode_cut(&pending)?;
                let accepted = match accepted {
                    Some((ballot, cut)) => Some((ballot_of(ballot), decode_cut(&cut)?)),
                    None => None,
                };
                LogAnswer::Report(Box::new(LogReport {
                    log,
                    position: position_of(position),
                    votes_from: 0,
                    promised: ballot_of(promised),
                    accepted,
                    pending: stamps_of(events),
                    up_to,
                    is_lacking: false,
                }))
            }
            Self::Newer(ballot) => LogAnswer::Newer(ballot_of(ballot)),
            Self::Accepted => LogAnswer::Accepted,
            Self::Decided(position) => LogAnswer::Decided(position_of(position)),
            Self::Lacks(stamps) => match decode_cut(&stamps)? {
                Cut { up_to: Stamp::MAX, events, .. } => LogAnswer::Lacks(stamps_of(events)),
                Cut { events, .. } => LogAnswer::Logged(stamps_of(events)),
            },
            Self::Newest(stamps) => {
                LogAnswer::Newest(stamps.0.into_iter().map(|it| it.map(|it| it.0)).collect())
            }
            Self::At(position) => LogAnswer::At(position_of(position)),
            Self::Events(events) => {
                LogAnswer::Events(events.iter().map(event).collect::<Option<_>>()?)
            }
            Self::Page { first, events, end, is_voter } => {
                LogAnswer::Page(WirePage { first, events, end, is_voter }.decode(event, 0)?)
            }
            Self::RemovedPage { page, removed_before } => {
                LogAnswer::Page(page.decode(event, removed_before)?)
            }
            Self::Hinted(nodes) => LogAnswer::Hinted(nodes.0.into_iter().map(NodeId).collect()),
            Self::Settled { partitions, logs } => {
                let logs = logs.0.into_iter().map(|(log, end)| (log_of(log), position_of(end)));
                LogAnswer::Settled { partitions: partitions.0, logs: logs.collect() }
            }
            Self::Floors(floors) => LogAnswer::Floors(floors_of(floors)),
        })
    }
}

impl LogQuery {
    /// The approximate size on the wire.
    pub fn size(&self) -> usize {
        match self {
            Self::Accept { cut, .. } | Self::AcceptAndDecide { cut, .. } => cut.len(),
            Self::Offer { cut, newest, .. } => {
                cut.len() + newest.iter().map(|(key, _)| key.len() + Stamp::SIZE).sum::<usize>()
            }
            Self::Events { stamps, .. } => stamps.len(),
            Self::Newest { keys, .. } => keys.iter().map(|key| key.len()).sum(),
            Self::Settle { partitions, .. } => partitions.len() * size_of::<u32>(),
            Self::Raise(floors) => floors.len() * size_of::<WireFloor>(),
            Self::Restore { events, .. } => events.iter().map(|(event, _)| event.len()).sum(),
            Self::Join { .. }
            | Self::Decide { .. }
            | Self::Read { .. }
            | Self::Oldest { .. }
            | Self::Advance { .. }
            | Self::Hinted { .. }
            | Self::Floors => 0,
        }
    }

    /// Encodes a request.
    ///
    /// # Panics
    /// If it is one that a node asks only itself.
    pub fn new(request: &LogRequest) -> Self {
        match request {
            LogRequest::Prepare { log, ballot, decided: (number, of) } => Self::Join {
                log: log_to_wire(*log),
                ballot: ballot_to_wire(*ballot),
                decided: (*number, ballot_to_wire(*of)),
            },
            LogRequest::Accept { log, ballot, number, cut } => Self::Accept {
                log: log_to_wire(*log),
                ballot: ballot_to_wire(*ballot),
                number: *number,
                cut: encode_cut(cut),
            },
            LogRequest::AcceptAndDecide { log, ballot, number, cut, .. } => Self::AcceptAndDecide {
                log: log_to_wire(*log),
                ballot: ballot_to_wire(*ballot),
                number: *number,
                cut: encode_cut(cut),
            },
            LogRequest::Offer { log, ballot, number, cut, newest, .. } => Self::Offer {
                log: log_to_wire(*log),
                ballot: ballot_to_wire(*ballot),
                number: *number,
                cut: encode_cut(cut),
                newest: newest
                    .iter()
                    .map(|(key, it)| (Blob(key.clone()), it.map(WireStamp)))
                    .collect(),
            },
            LogRequest::Decide { log, number, ballot } => Self::Decide {
                log: log_to_wire(*log),
                number: *number,
                ballot: ballot_to_wire(*ballot),
            },
            LogRequest::Events { log, stamps, .. } => {
                let stamps = encode_stamps(Stamp::MAX, stamps);
                Self::Events { log: log_to_wire(*log), stamps }
            }
            LogRequest::Newest { log, keys } => {
                let keys = keys.iter().map(|key| Blob(key.clone())).collect();
                Self::Newest { log: log_to_wire(*log), keys }
            }
            LogRequest::Read { log, from, .. } => {
                Self::Read { log: log_to_wire(*log), from: *from }
            }
            LogRequest::Oldest { log } => Self::Oldest { log: log_to_wire(*log) },
            LogRequest::Advance { log, number } => {
                Self::Advance { log: log_to_wire(*log), number: *number }
            }
            LogRequest::Floor(FloorRequest::Hinted { up_to, keyspaces }) => {
                Self::Hinted { up_to: WireStamp(*up_to), keyspaces: WireStamp(*keyspaces) }
            }
            LogRequest::Floor(FloorRequest::Settle { up_to, partitions, .. }) => {
                Self::Settle { up_to: WireStamp(*up_to), partitions: partitions.clone().into() }
            }
            LogRequest::Floor(FloorRequest::List) => Self::Floors,
            LogRequest::Floor(FloorRequest::Raise { floors }) => {
                Self::Raise(floors_to_wire(floors))
            }
            LogRequest::Survey
            | LogRequest::Propose { .. }
            | LogRequest::Draft { .. }
            | LogRequest::DraftAndAccept { .. }
            | LogRequest::Withdraw { .. }
            | LogRequest::Forgo { .. }
            | LogRequest::Fill { .. }
            | LogRequest::Report { .. }
            | LogRequest::CatchUp { .. } => {
                panic!("a node asks only itself for {request:?}")
            }
        }
    }

    /// Encodes a page of a log that is restored.
    pub(crate) fn restore(log: LogId, page: &LogPage) -> Self {
        let events = page.events.iter().map(|(event, marks)| (encode_event(event), marks.bits()));
        let end = page.end.as_ref().map(|end| WireStamp(end.position.up_to));
        Self::Restore { log: log_to_wire(log), first: page.first, events: events.collect(), end }
    }

    /// Decodes the request.
    pub fn decode(self, receiver: Receiver) -> Option<LogRequest> {
        let Receiver { compared, has_predecessor } = receiver;
        let bytes_max = LOG_BYTES_MAX;
        Some(match self {
            Self::Join { log, ballot, decided: (number, of) } => LogRequest::Prepare {
                log: log_of(log),
                ballot: ballot_of(ballot),
                decided: (number, ballot_of(of)),
            },
            Self::Accept { log, ballot, number, cut } => LogRequest::Accept {
                log: log_of(log),
                ballot: ballot_of(ballot),
                number,
                cut: decode_cut(&cut)?,
            },
            Self::AcceptAndDecide { log, ballot, number, cut } => LogRequest::AcceptAndDecide {
                log: log_of(log),
                ballot: ballot_of(ballot),
                number,
                cut: decode_cut(&cut)?,
                has_predecessor,
            },
            Self::Offer { log, ballot, number, cut, newest } => LogRequest::Offer {
                log: log_of(log),
                ballot: ballot_of(ballot),
                number,
                cut: decode_cut(&cut)?,
                newest: newest.0.into_iter().map(|(key, it)| (key.0, it.map(|it| it.0))).collect(),
                has_predecessor,
            },
            Self::Decide { log, number, ballot } => {
                LogRequest::Decide { log: log_of(log), number, ballot: ballot_of(ballot) }
            }
            Self::Events { log, stamps } => {
                let stamps = stamps_of(decode_cut(&stamps)?.events);
                LogRequest::Events { log: log_of(log), stamps, bytes_max }
            }
            Self::Newest { log, keys } => {
                let keys = keys.0.into_iter().map(|key| key.0).collect();
                LogRequest::Newest { log: log_of(log), keys }
            }
            Self::Read { log, from } => LogRequest::Read { log: log_of(log), from, bytes_max },
            Self::Oldest { log } => LogRequest::Oldest { log: log_of(log) },
            Self::Advance { log, number } => LogRequest::Advance { log: log_of(log), number },
            Self::Hinted { up_to, keyspaces } => {
                LogRequest::Floor(FloorRequest::Hinted { up_to: up_to.0, keyspaces: keyspaces.0 })
            }
            Self::Settle { up_to, partitions } => LogRequest::Floor(FloorRequest::Settle {
                up_to: up_to.0,
                partitions: partitions.0,
                compared,
            }),
            Self::Floors => LogRequest::Floor(FloorRequest::List),
            Self::Restore { log, first, events, end } => {
                let log = log_of(log);
                let marked = |(bytes, marks): &(Blob, u8)| {
                    let event = decode_event(bytes, |_, _| None).filter(|it| it.log() == log)?;
                    Some((event, Marks::from_bits(*marks)?))
                };
                if CUT_EVENTS_MAX < events.len() || OFFSET_MAX < first {
                    return None;
                }
                let events = events.iter().map(marked).collect::<Option<_>>()?;
                let page = restored_page(first, events, end.map(|end| end.0));
                LogRequest::CatchUp { log, page, votes_from: 0 }
            }
            Self::Raise(floors) => {
                LogRequest::Floor(FloorRequest::Raise { floors: floors_of(floors) })
            }
        })
    }
}

fn log_to_wire(log: LogId) -> WireLog {
    (log.keyspace.0, log.partition)
}

fn log_of((keyspace, partition): WireLog) -> LogId {
    LogId { keyspace: KeyspaceId(keyspace), partition }
}

fn ballot_to_wire(ballot: Ballot) -> WireBallot {
    (ballot.round, ballot.node.0)
}

fn ballot_of((round, node): WireBallot) -> Ballot {
    Ballot { round, node: NodeId(node) }
}

fn position_to_wire(position: &LogPosition) -> WirePosition {
    let LogPosition { cuts, ballot, next, up_to } = *position;
    (cuts, ballot_to_wire(ballot), next, WireStamp(up_to))
}

fn position_of((cuts, ballot, next, up_to): WirePosition) -> LogPosition {
    LogPosition { cuts, ballot: ballot_of(ballot), next, up_to: up_to.0 }
}

fn floors_to_wire(floors: &[TombstoneFloor]) -> List<WireFloor> {
    let floor = |floor: &TombstoneFloor| {
        (floor.partition, WireStamp(floor.settled), WireStamp(floor.collected))
    };
    floors.iter().map(floor).collect()
}

fn floors_of(floors: List<WireFloor>) -> Vec<TombstoneFloor> {
    let floor = |(partition, settled, collected): (u32, WireStamp, WireStamp)| TombstoneFloor {
        partition,
        settled: settled.0,
        collected: collected.0,
    };
    floors.0.into_iter().map(floor).collect()
}

/// Stamps travel as a cut: it takes about three bytes for each.
fn encode_stamps(up_to: Stamp, stamps: &[Stamp]) -> Blob {
    let events = stamps.iter().map(|stamp| (*stamp, Marks::NONE)).collect();
    encode_cut(&Cut { up_to, events, ..Cut::default() })
}

fn stamps_of(events: Vec<(Stamp, Marks)>) -> Vec<Stamp> {
    events.into_iter().map(|(stamp, _)| stamp).collect()
}

fn encode_cut(cut: &Cut) -> Blob {
    let mut bytes = Vec::new();
    cut.encode(&mut bytes);
    bytes.into()
}

fn decode_cut(bytes: &Blob) -> Option<Cut> {
    let (cut, size) = Cut::decode_shared(bytes).ok()?;
    (size == bytes.len()).then_some(cut)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use starling_storage::batch;

    use super::*;

    const LOG: LogId = LogId { keyspace: KeyspaceId(7), partition: 3 };

    /// Sends a page with this event to a node that places every key in another partition.
    fn is_received(event: Event) -> bool {
        let page = LogPage { events: vec![(event, Marks::NONE)], ..LogPage::default() };
        let reply = LogReply::new(Some(LogAnswer::Page(page.clone())));
        let received = reply.decode(LOG, |_, _| Some(LOG.partition + 1));
        matches!(received, Some(LogAnswer::Page(it)) if it == page)
    }

    #[test]
    fn a_page_tells_what_retention_has_removed_of_it() {
        let page = LogPage { first: 3, removed_before: 7, ..LogPage::default() };
        let answer = Some(LogAnswer::Page(page));
        assert_eq!(LogReply::new(answer.clone()).decode(LOG, |_, _| None), answer);
    }

    /// A purge leaves holes in the logs of an index, whose keys have fixed partitions.
    #[test]
    fn a_page_may_have_a_hole_in_any_partition() {
        assert!(is_received(batch::hole(LOG, 1)));
        assert!(is_received(batch::hole(LOG, 48)));
    }

    #[test]
    fn a_page_with_a_misplaced_event_or_a_hole_of_another_log_is_refused() {
        let hole = batch::hole(LOG, 1);
        assert!(!is_received(Event { attributes: Bytes::new(), ..hole.clone() }));
        assert!(!is_received(Event { payload: Bytes::from_static(b"records"), ..hole }));
        assert!(!is_received(batch::hole(LogId { partition: LOG.partition + 1, ..LOG }, 1)));
    }
}
