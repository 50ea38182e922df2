//! Encodes an [`OrderedWrite`] for forwarding to the proposer of its log, as the message `Judge`,
//! `Append` or `Ordered`.
//!
//! `Judge` and `Append` do not name the kind of their write, so decoding has to infer the kind from
//! the contents. This file is the only place that does so.

use starling_storage::{
    Action, Attributes, Event, Expected, KEY_SIZE_MAX, OrderedWrite, RequestId,
};
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{Blob, List, WireStamp};

use super::{PeerMessage, WireExpected, WirePhase, encode_event, encode_events, transactions};
use crate::base::limits::APPEND_EVENTS_MAX;

/// The kind of write in a [`PeerMessage::Ordered`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum OrderedKind {
    /// An update.
    Update,
    /// An append that checks these keys.
    Checked(List<(Blob, WireExpected)>),
    /// From data format 5 on: an append that may have happened under other ids.
    Aliased {
        /// As in `Checked`, but there may be none.
        checks: List<(Blob, WireExpected)>,
        /// Those ids.
        aliases: List<RequestId>,
    },
    /// From data format 5 on: a phase of a transaction.
    Transaction(WirePhase),
    /// From data format 6 on: values that have fallen due.
    DueValues,
}

impl OrderedKind {
    fn of(write: &OrderedWrite) -> Option<Self> {
        let checks = write.checks().iter().map(|(key, it)| (Blob(key.clone()), (*it).into()));
        match write {
            OrderedWrite::Update(..) => Some(Self::Update),
            OrderedWrite::DueValues(..) => Some(Self::DueValues),
            OrderedWrite::Append(.., aliases) if !aliases.is_empty() => {
                Some(Self::Aliased { checks: checks.collect(), aliases: aliases.clone().into() })
            }
            _ if write.checks().is_empty() => None,
            _ => Some(Self::Checked(checks.collect())),
        }
    }

    pub(super) fn size(&self) -> usize {
        match self {
            Self::Update | Self::DueValues => 0,
            Self::Transaction(phase) => phase.size(),
            Self::Checked(checks) | Self::Aliased { checks, .. } => {
                checks.iter().map(|(key, _)| key.len()).sum()
            }
        }
    }

    /// Turns a write that was decoded as a plain append into a write of this kind. Returns `None`
    /// if the result would be malformed.
    fn complete(self, write: OrderedWrite) -> Option<OrderedWrite> {
        let OrderedWrite::Append(mut events, expected, ..) = write else { return None };
        let (checks, aliases) = match self {
            Self::Update => {
                let is_valid = events.len() == 1 && expected[0] != Expected::Anything;
                return is_valid.then(|| OrderedWrite::Update(events.remove(0), expected[0]));
            }
            Self::DueValues => return Some(OrderedWrite::DueValues(events, expected)),
            Self::Transaction(_) => return None,
            Self::Checked(checks) => (checks, List::default()),
            Self::Aliased { checks, aliases } => (checks, aliases),
        };
        let check = |(key, expected): (Blob, WireExpected)| {
            (1..=KEY_SIZE_MAX).contains(&key.len()).then_some(key.0).zip(expected.of_key())
        };
        // Only an append without any condition stops comparing its keys.
        let is_valid = (expected[0] != Expected::Anything || checks.is_empty())
            && events.len() + checks.len() <= APPEND_EVENTS_MAX
            && aliases.len() <= APPEND_EVENTS_MAX;
        let checks = checks.0.into_iter().map(check).collect::<Option<_>>()?;
        is_valid.then_some(OrderedWrite::Append(events, expected, checks, aliases.0))
    }
}

/// The fields that all three messages have besides the write: see [`PeerMessage::Judge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) op: u64,
    pub(crate) epoch: u64,
    pub(crate) seen: u64,
    pub(crate) until: u64,
    pub(crate) timeout_ms: u32,
}

/// Whether the write needs a newer message than `Judge`, which all releases know.
pub(crate) fn needs_append(write: &OrderedWrite) -> bool {
    write.is_contiguous()
        || matches!(write, OrderedWrite::Update(..) | OrderedWrite::DueValues(..))
        || !matches!(write.parts(), (_, [Expected::Absent | Expected::Version(_)]))
}

pub(crate) fn encode(write: &OrderedWrite, envelope: Envelope) -> PeerMessage {
    let Envelope { op, epoch, seen, until, timeout_ms } = envelope;
    if let Some(write) = write.transaction() {
        let events = encode_events(&transactions::events_of(write));
        let expected = List::default();
        let kind = OrderedKind::Transaction(WirePhase::of(write));
        return PeerMessage::Ordered { op, epoch, events, expected, kind, seen, until, timeout_ms };
    }
    let (events, expected) = write.parts();
    if !needs_append(write) {
        let event = encode_event(&events[0]);
        let expected = write.versions().next().map(WireStamp);
        return PeerMessage::Judge { op, epoch, event, expected, seen, until, timeout_ms };
    }
    let expected = if let OrderedWrite::Batches { may_begin, .. } = write {
        vec![WireExpected::Sequence(*may_begin); events.len()].into()
    } else {
        expected.iter().copied().map(WireExpected::from).collect()
    };
    let events = encode_events(events);
    let is_atomic = write.is_contiguous();
    match OrderedKind::of(write) {
        Some(kind) => {
            PeerMessage::Ordered { op, epoch, events, expected, kind, seen, until, timeout_ms }
        }
        None => {
            PeerMessage::Append { op, epoch, events, expected, is_atomic, seen, until, timeout_ms }
        }
    }
}

/// Decodes one of the three messages. The write is `None` if it is malformed, or if `check` refuses
/// one of its events.
pub(crate) fn decode(
    message: PeerMessage,
    check: impl FnMut(&Blob) -> Option<Event>,
) -> (Envelope, Option<OrderedWrite>) {
    match message {
        PeerMessage::Judge { op, epoch, event, expected, seen, until, timeout_ms } => {
            let expected = expected.map_or(WireExpected::Absent, WireExpected::Version);
            let write = decode_write(&[event], &[expected], false, check);
            (Envelope { op, epoch, seen, until, timeout_ms }, write)
        }
        PeerMessage::Append { op, epoch, events, expected, is_atomic, seen, until, timeout_ms } => {
            let write = decode_write(&events, &expected, is_atomic, check);
            (Envelope { op, epoch, seen, until, timeout_ms }, write)
        }
        PeerMessage::Ordered { op, epoch, events, expected, kind, seen, until, timeout_ms } => {
            let write = match kind {
                OrderedKind::Transaction(phase) => decode_transaction(&events, phase, check),
                kind => {
                    decode_write(&events, &expected, true, check).and_then(|it| kind.complete(it))
                }
            };
            (Envelope { op, epoch, seen, until, timeout_ms }, write)
        }
        _ => unreachable!("no other message carries an ordered write"),
    }
}

fn decode_transaction(
    events: &[Blob],
    phase: WirePhase,
    check: impl FnMut(&Blob) -> Option<Event>,
) -> Option<OrderedWrite> {
    let events = events.iter().map(check).collect::<Option<Vec<Event>>>()?;
    phase.complete(events).map(|write| OrderedWrite::Transaction(Box::new(write)))
}

fn is_erasure(event: &Event) -> bool {
    event.action == Action::Delete
        && Attributes::decode(&event.attributes).is_ok_and(|it| it.is_erased())
}

fn decode_write(
    events: &[Blob],
    expected: &[WireExpected],
    is_atomic: bool,
    check: impl FnMut(&Blob) -> Option<Event>,
) -> Option<OrderedWrite> {
    if !(1..=APPEND_EVENTS_MAX).contains(&events.len()) || events.len() != expected.len() {
        return None;
    }
    let mut events = events.iter().map(check).collect::<Option<Vec<Event>>>()?;
    let class = |event: &Event| (event.log(), event.is_batch(), event.role().is_expiry());
    let first = &events[0];
    if events.iter().any(|event| event.is_hole() || class(event) != class(first)) {
        return None;
    }
    if first.is_batch() && expected == [WireExpected::Never] {
        return Some(OrderedWrite::Conditional(events.remove(0), Expected::Never));
    }
    if first.is_batch() {
        let WireExpected::Sequence(may_begin) = expected[0] else { return None };
        let is_valid = is_atomic && expected.iter().all(|it| *it == expected[0]);
        return is_valid.then_some(OrderedWrite::Batches { events, may_begin });
    }
    let expected = expected.iter().map(|it| it.of_key()).collect::<Option<Vec<_>>>()?;
    if first.role().is_expiry() {
        (!is_atomic).then_some(OrderedWrite::Expiries(events, expected))
    } else if is_atomic {
        Some(OrderedWrite::Append(events, expected, Vec::new(), Vec::new()))
    } else if expected.iter().any(|it| it.is_condition()) {
        (events.len() == 1).then(|| OrderedWrite::Conditional(events.remove(0), expected[0]))
    } else if events.iter().all(is_erasure) {
        Some(OrderedWrite::Erasures(events, expected))
    } else {
        Some(OrderedWrite::Records(events, expected))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use starling_clock::Stamp;
    use starling_storage::{
        Annotation, LogId, Operation, Phase, Role, Step, TransactionWrite, batch,
    };

    use super::*;
    use crate::peer::decode_event;

    const ENVELOPE: Envelope = Envelope { op: 1, epoch: 2, seen: 3, until: 4, timeout_ms: 5 };

    fn check(bytes: &Blob) -> Option<Event> {
        Some(decode_event(bytes, |_, _| None).unwrap()).filter(|event| event.partition < 2)
    }

    /// A put, an expiry, a batch and a hole.
    fn events() -> [Event; 4] {
        let hole = batch::hole(LogId::default(), 1);
        let put = Event { attributes: Bytes::new(), ..hole.clone() };
        let role = Role::Expiry { of: Stamp::ZERO };
        let attributes = Annotation { deadline_ms: Some(1), role, ..Annotation::default() }.alone();
        let expiry = Event { attributes, action: Action::Delete, ..put.clone() };
        [put, expiry, Event { payload: "records".into(), ..hole.clone() }, hole]
    }

    #[test]
    fn each_kind_arrives_as_itself_in_the_message_of_earlier_releases() {
        let [put, expiry, batch, _] = events();
        let version = Expected::Version(Stamp::ZERO);
        let mut erased = put.clone();
        erased.redact();
        let step =
            |operation| Step { key: put.key.clone(), expected: Expected::Present, operation };
        let steps = [Operation::Read, Operation::Write(vec![put.clone(); 2])].map(step).to_vec();
        let phase = |phase| {
            let write =
                TransactionWrite::new(put.log(), RequestId { client: 1, sequence: 2 }, phase);
            OrderedWrite::Transaction(Box::new(write))
        };
        for (write, is_judge) in [
            (phase(Phase::Apply(steps)), false),
            (phase(Phase::Release(vec![(put.key.clone(), Stamp::MAX)])), false),
            (OrderedWrite::Erasures(vec![erased], vec![Expected::Older]), false),
            (OrderedWrite::Conditional(put.clone(), Expected::Absent), true),
            (OrderedWrite::Conditional(put.clone(), version), true),
            (OrderedWrite::Conditional(put.clone(), Expected::NotAfter(Stamp::ZERO)), false),
            (OrderedWrite::Conditional(put.clone(), Expected::Never), false),
            (
                OrderedWrite::Append(
                    vec![put.clone()],
                    vec![Expected::Absent],
                    Vec::new(),
                    Vec::new(),
                ),
                false,
            ),
            (
                OrderedWrite::Append(
                    vec![put.clone()],
                    vec![Expected::Anything],
                    Vec::new(),
                    vec![RequestId { client: 1, sequence: 2 }],
                ),
                false,
            ),
            (
                OrderedWrite::Append(
                    vec![put.clone()],
                    vec![Expected::Older],
                    vec![("other".into(), Expected::Absent)],
                    Vec::new(),
                ),
                false,
            ),
            (OrderedWrite::Update(put.clone(), Expected::Older), false),
            (OrderedWrite::Records(vec![put.clone()], vec![Expected::Older]), false),
            (OrderedWrite::Records(vec![put.clone(); 2], vec![Expected::Anything; 2]), false),
            (OrderedWrite::Batches { events: vec![batch; 2], may_begin: true }, false),
            (OrderedWrite::DueValues(vec![put], vec![version]), false),
            (OrderedWrite::Expiries(vec![expiry.clone()], vec![version]), true),
            (OrderedWrite::Expiries(vec![expiry; 2], vec![version; 2]), false),
        ] {
            let message = encode(&write, ENVELOPE);
            assert_eq!(matches!(message, PeerMessage::Judge { .. }), is_judge, "{write:?}");
            assert_eq!(decode(message, check), (ENVELOPE, Some(write)));
        }
    }

    #[test]
    fn a_malformed_write_is_refused() {
        use WireExpected::{Absent, Older, Sequence};
        let [put, expiry, batch, hole] = events();
        let elsewhere = |partition| Event { partition, ..put.clone() };
        for (events, expected, is_atomic) in [
            (vec![], vec![], true),
            (vec![put.clone()], vec![], true),
            (vec![elsewhere(2)], vec![Older], true),
            (vec![put.clone(), elsewhere(1)], vec![Older; 2], true),
            (vec![put.clone()], vec![Sequence(true)], true),
            (vec![put.clone(); 2], vec![Absent; 2], false),
            (vec![put.clone(), expiry.clone()], vec![Older; 2], false),
            (vec![expiry], vec![Older], true),
            (vec![batch.clone()], vec![Older], true),
            (vec![batch.clone()], vec![Sequence(true)], false),
            (vec![batch; 2], vec![Sequence(true), Sequence(false)], true),
            (vec![hole], vec![Sequence(true)], true),
        ] {
            assert_eq!(decode_write(&encode_events(&events), &expected, is_atomic, check), None);
        }
    }
}
