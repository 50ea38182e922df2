//! A batch as an event of a log, and its records as events of their own. See FORMAT.md, "Batch".
//!
//! Invariants:
//!
//! - The events of the records follow from the batch alone, so every replica makes the same ones.
//!   DO NOT CHANGE them: replicas compare them, whatever their releases.
//! - A record that does not fit into an event is whole in its batch: the event gets a stand-in for
//!   the key, or no headers.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use starling_clock::Stamp;
pub use starling_event::KEYLESS_HEADER;
use starling_event::{
    ATTRIBUTES_SIZE_MAX, Action, Annotation, Event, KEY_SIZE_MAX, KeyspaceId, LogId, RequestId,
    Role, sibling,
};
use starling_event::{HASHED_KEY_PREFIX, HEADERS_OMITTED_HEADER};
use xxhash_rust::xxh3::xxh3_128;

use super::{Batch, Record, SIZE_LIMIT};
use crate::{Attributes, TTL_HEADER, Ttl};

/// The key of every batch and hole.
pub const KEY: &[u8] = b"batch";
/// The key that has a version for each batch with such records. They are in the log alone, which
/// nobody has to search if there is none.
pub const KEYLESS_MARKER: &[u8] = b"~starling.keyless";
/// After the greatest number of a record comes 0.
pub const SEQUENCES: u64 = 1 << 31;

/// The keys that stand for a topic's records without one. They name the log and the stamp, and so
/// are in the order of each log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordKeys(String);

impl RecordKeys {
    /// Those of all partitions.
    #[must_use]
    pub fn of_keyspace(keyspace: KeyspaceId) -> Self {
        Self(format!("~{:08x}", keyspace.0 >> 32))
    }

    /// Whether a key is among those of all partitions. Quick for nearly all that are not.
    #[must_use]
    pub fn is_of_keyspace(key: &[u8], keyspace: KeyspaceId) -> bool {
        key.starts_with(b"~") && key.starts_with(Self::of_keyspace(keyspace).prefix())
    }

    /// Those of one log.
    #[must_use]
    pub fn of_log(log: LogId) -> Self {
        Self(format!("{}{:04x}", Self::of_keyspace(log.keyspace).0, log.partition))
    }

    /// What they all begin with.
    #[must_use]
    pub fn prefix(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// The key of a log's record with this stamp.
    #[must_use]
    pub fn key(&self, stamp: Stamp) -> Bytes {
        format!("{}{:032x}", self.0, stamp.to_bits()).into()
    }

    /// The least stamp of a log whose key is not less than `bound`; `None` if there is none.
    #[must_use]
    pub fn first_from(&self, bound: &[u8]) -> Option<Stamp> {
        let stamp = |bits| Stamp::from_bits(bits).unwrap_or(Stamp::MAX);
        let (mut low, mut high) = (0, Stamp::MAX.to_bits());
        while low < high {
            let middle = u128::midpoint(low, high);
            if self.key(stamp(middle)) < *bound { low = middle + 1 } else { high = middle }
        }
        Some(stamp(low)).filter(|found| *bound <= self.key(*found))
    }
}

/// The event for `span` offsets of a log that have no records.
#[must_use]
pub fn hole(log: LogId, span: u32) -> Event {
    Event {
        partition: log.partition,
        keyspace: log.keyspace,
        key: Bytes::from_static(KEY),
        stamp: Stamp::ZERO,
        request: RequestId::default(),
        repeated: false,
        action: Action::Put,
        attributes: Annotation::only(Role::Batch { span, is_indexed: false }),
        payload: Bytes::new(),
    }
}

/// The number of the first record of a batch.
#[must_use]
pub fn first_sequence(batch: &Event) -> u64 {
    (batch.request.sequence % SEQUENCES + SEQUENCES + 1 - u64::from(batch.span())) % SEQUENCES
}

/// The key under which a record is in the key index.
pub(crate) fn index_key<'a>(key: &'a [u8], reserved: &RecordKeys) -> Cow<'a, [u8]> {
    let is_reserved = key == KEYLESS_MARKER || key.starts_with(reserved.prefix());
    if (1..=KEY_SIZE_MAX).contains(&key.len()) && !is_reserved {
        Cow::Borrowed(key)
    } else {
        Cow::Owned(format!("{HASHED_KEY_PREFIX}{:032x}", xxh3_128(key)).into_bytes())
    }
}

/// The records of a batch as events, each with its place. A hole has none.
#[must_use]
pub fn unpack(batch: &Event) -> Vec<(u32, Event)> {
    unpack_part(batch, 0..u64::MAX)
}

/// As [`unpack`], for the records at these places.
#[must_use]
pub fn unpack_part(batch: &Event, places: Range<u64>) -> Vec<(u32, Event)> {
    let mut events = Vec::new();
    let is_wanted = |record: &Record<'_>| places.contains(&record.place.cast_unsigned());
    visit(batch, is_wanted, |place, event| events.push((place, event)));
    events
}

/// What a batch or an expiry adds to the key index.
#[must_use]
pub fn index_entries(batch: &Event) -> Vec<Event> {
    let (mut entries, mut has_keyless) = (Vec::from_iter(batch.tombstone()), false);
    if matches!(batch.role(), Role::Batch { is_indexed: true, .. }) {
        let has_key = |record: &Record<'_>| {
            has_keyless |= record.key.is_none();
            record.key.is_some()
        };
        visit(batch, has_key, |_, event| entries.push(event));
    }
    if has_keyless {
        let (key, attributes) =
            (Bytes::from_static(KEYLESS_MARKER), Annotation::only(Role::Record));
        entries
            .push(Event { repeated: false, ..batch.borrow().with(key, attributes, Bytes::new()) });
    }
    entries
}

/// A batch is checked before it is stored, so what cannot be read is passed over.
fn visit(
    event: &Event,
    mut is_wanted: impl FnMut(&Record<'_>) -> bool,
    mut take: impl FnMut(u32, Event),
) {
    let Ok(batch) = Batch::open(&event.payload, SIZE_LIMIT) else { return };
    let (reserved, keyless) =
        (RecordKeys::of_keyspace(event.keyspace), RecordKeys::of_log(event.log()));
    let (first, sequence, span) = (event.first_stamp(), first_sequence(event), event.span());
    let (lasting, mut next) = (Annotation::only(Role::Record), 0);
    let written_ms = Annotation::of(&event.attributes).deadline_ms;
    let usual_ttl = Attributes::ttl(&event.attributes).ok().flatten();
    // The records of a batch mostly have the same time, and no headers.
    let (mut attributes, mut scratch) = (Bytes::new(), Vec::new());
    for record in batch.records().map_while(Result::ok).filter(&mut is_wanted) {
        let Some(place) = u32::try_from(record.place).ok().filter(|it| (next..span).contains(it))
        else {
            return;
        };
        next = place + 1;
        let stamp = sibling(first, place.into());
        let key = match record.key.map(|key| index_key(key, &reserved)) {
            Some(Cow::Borrowed(key)) => batch.share(key),
            Some(Cow::Owned(key)) => key.into(),
            None => keyless.key(stamp),
        };
        let deadline_ms = written_ms.and_then(|ms| ttl(&record, usual_ttl)?.deadline_ms(ms));
        let expiring = deadline_ms.map(|_| {
            Annotation { deadline_ms, role: Role::Record, ..Annotation::default() }.alone()
        });
        put_attributes(expiring.as_ref().unwrap_or(&lasting), &record, &mut scratch);
        if attributes != scratch {
            attributes = Bytes::copy_from_slice(&scratch);
        }
        let record = Event {
            partition: event.partition,
            keyspace: event.keyspace,
            key,
            stamp,
            request: RequestId {
                sequence: (sequence + u64::from(place)) % SEQUENCES,
                ..event.request
            },
            repeated: false,
            action: if record.value.is_some() { Action::Put } else { Action::Delete },
            attributes: attributes.clone(),
            payload: record.value.map_or_default(|value| batch.share(value)),
        };
        take(place, record);
    }
}

/// The time to live of a record, if it is the value of a key.
fn ttl(record: &Record<'_>, usual: Option<Ttl>) -> Option<Ttl> {
    record.key.and(record.value)?;
    let own = record.headers().filter(|(name, _)| *name == TTL_HEADER).last();
    own.and_then(|(_, value)| Ttl::of_header(value).ok()).or(usual)
}

/// Replaces `out` with the annotation, the time and the headers of a record.
fn put_attributes(annotation: &[u8], record: &Record<'_>, out: &mut Vec<u8>) {
    let is_own = |(name, _): &(&str, _)| *name != KEYLESS_HEADER;
    let size = |(name, value): (&str, Option<&[u8]>)| 4 + name.len() + value.map_or(0, <[u8]>::len);
    // There is always room for the annotation, the time and the header of a record without a key.
    let fits = record.headers().map(size).sum::<usize>() <= ATTRIBUTES_SIZE_MAX - 32;
    let own = record.headers().take_while(|_| fits).filter(is_own);
    let own = own.chain((!fits).then_some((HEADERS_OMITTED_HEADER, None)));
    let headers = own.chain(record.key.is_none().then_some((KEYLESS_HEADER, None)));
    out.clear();
    out.extend_from_slice(annotation);
    Attributes::put(u64::try_from(record.time_ms).ok(), headers, out);
}
