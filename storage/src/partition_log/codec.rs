//! The encodings of everything on disk about logs of partitions: in the write-ahead log, in the
//! state file, and in their own files. See FORMAT.md, "Logs of partitions".
//!
//! Invariants:
//!
//! - Decoding accepts only what this file encodes, and allocates no more than the input accounts
//!   for.

use starling_clock::{DiskId, NodeId, Stamp};
use starling_event::{Ballot, Cut, DecodeError, LogId, Marks, Reader, varint};

use super::index::Place;
use super::pending::Waiting;
use super::types::{LogEnd, LogPosition};
use starling_event::SPAN_MAX;

/// Kinds of records in the write-ahead log. DO NOT CHANGE or reuse a number: they are on disk.
const KIND_DISK: u8 = 5;
const KIND_PROMISE: u8 = 6;
const KIND_VOTE: u8 = 7;
const KIND_DECIDED: u8 = 8;
const KIND_PAGE: u8 = 9;
const KIND_NAMED: u8 = 10;

/// Kinds of records in the log of runs. DO NOT CHANGE or reuse a number: they are on disk.
const RUN_PLACES: u8 = 1;
const RUN_WAITING: u8 = 2;

/// A change of the state of logs, as recorded in the write-ahead log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogRecord {
    /// The votes from here on are this disk's. Earlier ones do not count.
    Disk(DiskId),
    /// This replica takes part in the ballot, and in no lower one.
    Promise { log: LogId, ballot: Ballot },
    /// This replica accepts cut `number`.
    Vote { log: LogId, ballot: Ballot, number: u64, cut: Cut },
    /// Cut `number` is decided: it is the accepted one.
    Decided { log: LogId, number: u64 },
    /// The log goes on with a part of another replica's.
    Page { log: LogId, page: Followed },
    /// A cut names an event that is here and was not pending.
    Named { log: LogId, event: Waiting },
}

/// A part of a log, as another replica has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Followed {
    /// The offset of the first event. If it is not the next one here, those between are not served.
    pub(crate) first: u64,
    /// In offset order.
    pub(crate) events: Vec<(Stamp, Place)>,
    /// Set if this is the end of the log.
    pub(crate) end: Option<LogEnd>,
    /// See [`super::LogReport::votes_from`]; 0: unchanged.
    pub(crate) votes_from: u64,
}

impl LogRecord {
    /// Whether this kind of record is one of logs.
    pub(crate) fn is_kind(kind: u8) -> bool {
        (KIND_DISK..=KIND_NAMED).contains(&kind)
    }

    /// The log that it is about.
    pub(crate) fn log(&self) -> Option<LogId> {
        match self {
            Self::Disk(_) => None,
            Self::Promise { log, .. }
            | Self::Vote { log, .. }
            | Self::Decided { log, .. }
            | Self::Page { log, .. }
            | Self::Named { log, .. } => Some(*log),
        }
    }

    /// Whether others may rely on it: it must be on disk before the answer.
    pub(crate) fn is_promise(&self) -> bool {
        !matches!(self, Self::Decided { .. } | Self::Named { .. })
    }

    /// No direct write to this log, stamped at or below this, is taken after the record.
    pub(crate) fn closes(&self) -> Option<(LogId, Stamp)> {
        match self {
            Self::Vote { log, cut, .. } => Some((*log, cut.up_to)),
            Self::Page { log, page } => Some((*log, page.end.as_ref()?.position.up_to)),
            _ => None,
        }
    }

    /// Appends the record, beginning with its kind.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut begin = |kind, log| {
            out.push(kind);
            put_log(log, out);
        };
        match self {
            Self::Disk(disk) => {
                out.push(KIND_DISK);
                out.extend_from_slice(&disk.0.to_le_bytes());
            }
            Self::Promise { log, ballot } => {
                begin(KIND_PROMISE, *log);
                put_ballot(*ballot, out);
            }
            Self::Vote { log, ballot, number, cut } => {
                begin(KIND_VOTE, *log);
                put_ballot(*ballot, out);
                varint::put(*number, out);
                cut.encode(out);
            }
            Self::Decided { log, number } => {
                begin(KIND_DECIDED, *log);
                varint::put(*number, out);
            }
            Self::Page { log, page } => {
                begin(KIND_PAGE, *log);
                page.encode(out);
            }
            Self::Named { log, event } => {
                begin(KIND_NAMED, *log);
                out.extend_from_slice(&event.stamp.to_bytes());
                varint::put(event.sequence, out);
            }
        }
    }

    /// Decodes a record that fills `bytes`.
    ///
    /// # Errors
    /// [`DecodeError`] if the record is malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader(bytes);
        let kind = from.u8()?;
        if kind == KIND_DISK {
            let disk = DiskId(from.u64()?);
            return from.end(Self::Disk(disk));
        }
        let log = from.log()?;
        let record = match kind {
            KIND_PROMISE => Self::Promise { log, ballot: take_ballot(from)? },
            KIND_VOTE => {
                let (ballot, number) = (take_ballot(from)?, from.varint()?);
                Self::Vote { log, ballot, number, cut: take_cut(from)? }
            }
            KIND_DECIDED => Self::Decided { log, number: from.varint()? },
            KIND_PAGE => Self::Page { log, page: Followed::decode(from)? },
            KIND_NAMED => {
                let (stamp, sequence) = (from.stamp()?, take_sequence(from)?);
                Self::Named { log, event: Waiting { stamp, sequence } }
            }
            _ => return Err(DecodeError::Corrupt("kind of record")),
        };
        from.end(record)
    }
}

impl Followed {
    fn encode(&self, out: &mut Vec<u8>) {
        varint::put(self.votes_from, out);
        varint::put(self.first, out);
        let places: Vec<Place> = self.events.iter().map(|(_, place)| *place).collect();
        put_places(&places, out);
        for (stamp, _) in &self.events {
            out.extend_from_slice(&stamp.to_bytes());
        }
        out.push(u8::from(self.end.is_some()));
        if let Some(LogEnd { position, pending }) = &self.end {
            put_position(position, out);
            put_stamps(pending, out);
        }
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (votes_from, first) = (from.varint()?, from.varint()?);
        let places = take_places(from)?;
        let mut events = Vec::with_capacity(places.len());
        for place in places {
            events.push((from.stamp()?, place));
        }
        let end = if take_flag(from)? {
            Some(LogEnd { position: take_position(from)?, pending: take_stamps(from)? })
        } else {
            None
        };
        Ok(Self { first, events, end, votes_from })
    }
}

/// A record of the log of runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Run {
    /// Events of a log from an offset on.
    Places { log: LogId, first: u64, places: Vec<Place> },
    /// Pending events of a log, in stamp order.
    Waiting { log: LogId, events: Vec<Waiting> },
}

impl Run {
    /// Appends the record.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Places { log, first, places } => {
                out.push(RUN_PLACES);
                put_log(*log, out);
                varint::put(*first, out);
                put_places(places, out);
            }
            Self::Waiting { log, events } => {
                out.push(RUN_WAITING);
                put_log(*log, out);
                put_waiting(events, out);
            }
        }
    }

    /// Decodes a record that fills `bytes`.
    ///
    /// # Errors
    /// [`DecodeError`] if the record is malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader(bytes);
        let (kind, log) = (from.u8()?, from.log()?);
        let run = match kind {
            RUN_PLACES => Self::Places { log, first: from.varint()?, places: take_places(from)? },
            RUN_WAITING => Self::Waiting { log, events: take_waiting(from)? },
            _ => return Err(DecodeError::Corrupt("kind of run")),
        };
        from.end(run)
    }
}

pub(super) fn put_log(log: LogId, out: &mut Vec<u8>) {
    out.extend_from_slice(&log.keyspace.0.to_le_bytes());
    out.extend_from_slice(&log.partition.to_le_bytes());
}

pub(super) fn put_ballot(ballot: Ballot, out: &mut Vec<u8>) {
    varint::put(ballot.round, out);
    out.extend_from_slice(&ballot.node.0.to_le_bytes());
}

pub(super) fn put_position(position: &LogPosition, out: &mut Vec<u8>) {
    varint::put(position.cuts, out);
    put_ballot(position.ballot, out);
    varint::put(position.next, out);
    out.extend_from_slice(&position.up_to.to_bytes());
}

/// Precedes the span of a place that takes several offsets. No change is that far from another.
const SPAN_FOLLOWS: u64 = u64::MAX;

/// Appends places: how many, then for each how far its change is from the one before, and its
/// marks.
pub(super) fn put_places(places: &[Place], out: &mut Vec<u8>) {
    varint::put(places.len() as u64, out);
    let mut before = 0;
    for place in places {
        if 1 < place.span() {
            varint::put(SPAN_FOLLOWS, out);
            varint::put(place.span().into(), out);
        }
        let distance = place.sequence().cast_signed() - before;
        before = place.sequence().cast_signed();
        let distance = (distance << 1 ^ distance >> 63).cast_unsigned();
        varint::put(distance << 3 | u64::from(place.marks().bits()), out);
    }
}

/// Appends stamps, which must ascend, as a cut without marks.
pub(super) fn put_stamps(stamps: &[Stamp], out: &mut Vec<u8>) {
    let up_to = stamps.last().copied().unwrap_or_default();
    let events = stamps.iter().map(|stamp| (*stamp, Marks::NONE)).collect();
    Cut { up_to, events, ..Cut::default() }.encode(out);
}

/// Appends events in stamp order, at most as many as a cut has.
pub(super) fn put_waiting(events: &[Waiting], out: &mut Vec<u8>) {
    let stamps: Vec<Stamp> = events.iter().map(|event| event.stamp).collect();
    put_stamps(&stamps, out);
    let place = |event: &Waiting| Place::new(event.sequence, Marks::NONE);
    put_places(&events.iter().map(place).collect::<Vec<_>>(), out);
}

/// How many items follow, each of which takes at least `size` bytes.
pub(super) fn take_count(from: &mut Reader<'_>, size: usize) -> Result<usize, DecodeError> {
    let count = usize::try_from(from.varint()?).unwrap_or(usize::MAX);
    if from.0.len() / size < count { Err(DecodeError::Short) } else { Ok(count) }
}

pub(super) fn take_flag(from: &mut Reader<'_>) -> Result<bool, DecodeError> {
    match from.array()? {
        [0] => Ok(false),
        [1] => Ok(true),
        _ => Err(DecodeError::Corrupt("flag")),
    }
}

/// The number of a change.
pub(super) fn take_sequence(from: &mut Reader<'_>) -> Result<u64, DecodeError> {
    let sequence = Some(from.varint()?).filter(|it| *it <= Place::SEQUENCE_MAX);
    sequence.ok_or(DecodeError::Corrupt("number of a change"))
}

pub(super) fn take_ballot(from: &mut Reader<'_>) -> Result<Ballot, DecodeError> {
    Ok(Ballot { round: from.varint()?, node: NodeId(from.u64()?) })
}

pub(super) fn take_position(from: &mut Reader<'_>) -> Result<LogPosition, DecodeError> {
    let (cuts, ballot) = (from.varint()?, take_ballot(from)?);
    Ok(LogPosition { cuts, ballot, next: from.varint()?, up_to: from.stamp()? })
}

pub(super) fn take_cut(from: &mut Reader<'_>) -> Result<Cut, DecodeError> {
    let (cut, size) = Cut::decode(from.0)?;
    from.take(size)?;
    Ok(cut)
}

pub(super) fn take_places(from: &mut Reader<'_>) -> Result<Vec<Place>, DecodeError> {
    const BAD_PLACE: DecodeError = DecodeError::Corrupt("place of an event");
    let count = take_count(from, 1)?;
    let mut places = Vec::with_capacity(count);
    let mut sequence = 0_u64;
    for _ in 0..count {
        let (mut number, mut span) = (from.varint()?, 1);
        if number == SPAN_FOLLOWS {
            let told = u32::try_from(from.varint()?).ok().filter(|it| (2..=SPAN_MAX).contains(it));
            (span, number) = (told.ok_or(BAD_PLACE)?, from.varint()?);
        }
        let marks = u8::try_from(number & 7).ok().and_then(Marks::from_bits);
        let distance = number >> 3;
        let distance = (distance >> 1).cast_signed() ^ -(distance & 1).cast_signed();
        let next = sequence.checked_add_signed(distance);
        sequence = next.filter(|it| *it <= Place::SEQUENCE_MAX).ok_or(BAD_PLACE)?;
        places.push(Place::new(sequence, marks.ok_or(BAD_PLACE)?).with_span(span));
    }
    Ok(places)
}

pub(super) fn take_stamps(from: &mut Reader<'_>) -> Result<Vec<Stamp>, DecodeError> {
    let cut = take_cut(from)?;
    let up_to = cut.events.last().map_or_default(|event| event.0);
    if cut.up_to != up_to || cut.events.iter().any(|event| event.1 != Marks::NONE) {
        return Err(DecodeError::Corrupt("list of stamps"));
    }
    Ok(cut.events.into_iter().map(|event| event.0).collect())
}

pub(super) fn take_waiting(from: &mut Reader<'_>) -> Result<Vec<Waiting>, DecodeError> {
    let (stamps, places) = (take_stamps(from)?, take_places(from)?);
    let is_marked = |place: &Place| place.marks() != Marks::NONE || 1 < place.span();
    if stamps.len() != places.len() || places.iter().any(is_marked) {
        return Err(DecodeError::Corrupt("list of events"));
    }
    let events = stamps.into_iter().zip(places);
    Ok(events.map(|(stamp, it)| Waiting { stamp, sequence: it.sequence() }).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use starling_event::KeyspaceId;
    use starling_event::testing::any_stamp;

    use super::*;

    fn any_marks() -> impl Strategy<Value = Marks> {
        (0..8_u8).prop_map(|bits| Marks::from_bits(bits).unwrap())
    }

    fn any_log() -> impl Strategy<Value = LogId> {
        let log = |(keyspace, partition)| LogId { keyspace: KeyspaceId(keyspace), partition };
        any::<(u64, u32)>().prop_map(log)
    }

    fn any_ballot() -> impl Strategy<Value = Ballot> {
        any::<(u64, u64)>().prop_map(|(round, node)| Ballot { round, node: NodeId(node) })
    }

    fn any_position() -> impl Strategy<Value = LogPosition> {
        let parts = (any::<(u64, u64)>(), any_ballot(), any_stamp());
        parts.prop_map(|((cuts, next), ballot, up_to)| LogPosition { cuts, ballot, next, up_to })
    }

    fn any_stamps() -> impl Strategy<Value = Vec<Stamp>> {
        prop::collection::btree_set(any_stamp(), 0..6).prop_map(|it| it.into_iter().collect())
    }

    fn any_place() -> impl Strategy<Value = Place> {
        let change = prop_oneof![0..9_u64, 0..=Place::SEQUENCE_MAX];
        let span = prop_oneof![1..3_u32, 1..=SPAN_MAX];
        (change, any_marks(), span)
            .prop_map(|(change, marks, span)| Place::new(change, marks).with_span(span))
    }

    fn any_waiting() -> impl Strategy<Value = Vec<Waiting>> {
        (any_stamps(), 0..1000_u64).prop_map(|(stamps, change)| {
            let events = stamps.into_iter().zip(change..);
            events.map(|(stamp, sequence)| Waiting { stamp, sequence }).collect()
        })
    }

    fn any_cut() -> impl Strategy<Value = Cut> {
        (any_stamps(), any_marks(), any_stamp()).prop_map(|(stamps, marks, end)| Cut {
            up_to: stamps.last().map_or(end, |last| *last.max(&end)),
            events: stamps.into_iter().map(|stamp| (stamp, marks)).collect(),
            conditional: Vec::new(),
        })
    }

    fn any_page() -> impl Strategy<Value = Followed> {
        let events = prop::collection::vec((any_stamp(), any_place()), 0..6);
        let end = (any_position(), any_stamps());
        let end = end.prop_map(|(position, pending)| LogEnd { position, pending });
        (any::<(u64, u64)>(), events, prop::option::of(end)).prop_map(
            |((first, votes_from), events, end)| Followed { first, events, end, votes_from },
        )
    }

    fn any_record() -> impl Strategy<Value = LogRecord> {
        let event = (any_stamp(), 0..=Place::SEQUENCE_MAX);
        let event = event.prop_map(|(stamp, sequence)| Waiting { stamp, sequence });
        let parts = (any_log(), any_ballot(), any::<u64>());
        (0..6, parts, any_cut(), any_page(), event).prop_map(
            |(kind, (log, ballot, number), cut, page, event)| match kind {
                0 => LogRecord::Disk(DiskId(number)),
                1 => LogRecord::Promise { log, ballot },
                2 => LogRecord::Vote { log, ballot, number, cut },
                3 => LogRecord::Decided { log, number },
                4 => LogRecord::Page { log, page },
                _ => LogRecord::Named { log, event },
            },
        )
    }

    fn any_run() -> impl Strategy<Value = Run> {
        let places = prop::collection::vec(any_place(), 0..9);
        (any_log(), any::<(bool, u64)>(), places, any_waiting()).prop_map(
            |(log, (is_part, first), places, events)| {
                if is_part {
                    Run::Places { log, first, places }
                } else {
                    Run::Waiting { log, events }
                }
            },
        )
    }

    proptest! {
        #[test]
        fn records_roundtrip_and_every_cut_is_refused(record in any_record(), run in any_run()) {
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            prop_assert!(LogRecord::is_kind(bytes[0]));
            prop_assert_eq!(LogRecord::decode(&bytes), Ok(record));
            for end in 0..bytes.len() {
                prop_assert!(LogRecord::decode(&bytes[..end]).is_err(), "cut at {}", end);
            }
            bytes.clear();
            run.encode(&mut bytes);
            prop_assert_eq!(Run::decode(&bytes), Ok(run));
            for end in 0..bytes.len() {
                prop_assert!(Run::decode(&bytes[..end]).is_err(), "cut at {}", end);
            }
        }

        #[test]
        fn damaged_records_are_refused_or_have_one_encoding(
            record in any_record(), at: prop::sample::Index, byte: u8,
        ) {
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            let at = at.index(bytes.len());
            bytes[at] = byte;
            if let Ok(record) = LogRecord::decode(&bytes) {
                let mut again = Vec::new();
                record.encode(&mut again);
                prop_assert_eq!(again, bytes);
            }
        }
    }
}
