//! The batches and holes of a topic's log, which take several offsets each.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::{Annotation, Event, KeyspaceId, Marks, RequestId, Role};
use starling_storage::batch::{Batch, BatchError, SIZE_LIMIT, Writer, index_entries};
use starling_wire::{LogEvent, Row, Version, WireAttributes};

/// How many offsets an event takes.
pub(super) fn span(version: &Version) -> u64 {
    Annotation::span(&version.attributes).into()
}

pub(super) fn is_batch(version: &Version) -> bool {
    Annotation::of(&version.attributes).role.is_batch()
}

pub(super) fn is_hole(version: &Version) -> bool {
    version.payload.is_empty() && is_batch(version)
}

/// What an event has from offset `first` on. Its records keep their offsets and stamps.
///
/// # Errors
/// The batch cannot be read.
pub(super) fn rest(mut event: LogEvent, first: u64) -> Result<LogEvent, BatchError> {
    let Role::Batch { span, is_indexed } = Annotation::of(&event.version.attributes).role else {
        return Ok(event);
    };
    let Ok(skipped @ 1..) = u32::try_from(first.saturating_sub(event.offset)) else {
        return Ok(event);
    };
    let span = span.checked_sub(skipped).filter(|span| *span > 0).ok_or(BatchError::Invalid)?;
    let mut writer = None;
    if !event.version.payload.is_empty() {
        let batch = Batch::open(&event.version.payload, SIZE_LIMIT)?;
        for record in batch.records() {
            let record = record?;
            if let Ok(place) = u64::try_from(record.place - i64::from(skipped)) {
                writer.get_or_insert_with(|| Writer::new(0, record.time_ms)).copy(place, &record);
            }
        }
    }
    let (version, role) =
        (&mut event.version, Role::Batch { span, is_indexed: is_indexed && writer.is_some() });
    version.attributes = WireAttributes(match writer {
        // The rest says when its records expire.
        Some(_) => Annotation { role, ..Annotation::of(&version.attributes) }
            .attach(&version.attributes.0)
            .ok_or(BatchError::Invalid)?,
        None => Annotation::only(role),
    });
    if let Some(mut writer) = writer {
        writer.extend_to(u64::from(span) - 1);
        version.payload = writer.finish().into();
    } else {
        (version.stamp, version.request) = (Stamp::ZERO.into(), RequestId::default());
        (version.payload, event.marks) =
            (Bytes::new().into(), Marks::LATE.with(Marks::HIDDEN).into());
    }
    Ok(LogEvent { offset: first, ..event })
}

/// What a batch of this keyspace adds to the key index.
pub(super) fn versions(keyspace: u64, Row { key, version }: Row) -> impl Iterator<Item = Row> {
    let batch = Event {
        partition: 0,
        keyspace: KeyspaceId(keyspace),
        key: key.0,
        stamp: version.stamp.0,
        request: version.request,
        repeated: false,
        action: version.action,
        attributes: version.attributes.0,
        payload: version.payload.0,
    };
    index_entries(&batch).into_iter().map(|event| {
        let Event { key, stamp, request, action, attributes, payload, .. } = event;
        let (stamp, attributes, payload) =
            (stamp.into(), WireAttributes(attributes), payload.into());
        Row { key: key.into(), version: Version { stamp, request, action, attributes, payload } }
    })
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId};
    use starling_event::Action;
    use starling_storage::batch::{KEY, NewRecord};

    use super::*;

    #[test]
    fn the_rest_of_a_batch_has_the_same_records_or_is_a_hole() {
        let mut writer = Writer::new(0, 5);
        for (offset, key) in [(0, b"a"), (2, b"b"), (3, b"c")] {
            writer.push(NewRecord {
                offset,
                time_ms: 5,
                key: Some(key),
                value: Some(key),
                headers: &[],
            });
        }
        let version = Version {
            stamp: Stamp::new(HybridTime::new(9, 20), NodeId(1)).into(),
            request: RequestId { client: 4, sequence: 30 },
            action: Action::Put,
            attributes: WireAttributes(Annotation::only(Role::Batch { span: 6, is_indexed: true })),
            payload: writer.finish().into(),
        };
        let whole =
            LogEvent { offset: 10, key: KEY.to_vec().into(), version, marks: Marks::NONE.into() };
        let records =
            |LogEvent { key, version, .. }| versions(7, Row { key, version }).collect::<Vec<_>>();
        let all = records(whole.clone());
        assert_eq!(all.len(), 3);
        for (first, skipped) in [(10, 0), (11, 1), (13, 2), (14, 3)] {
            let rest = rest(whole.clone(), first).unwrap();
            assert_eq!((rest.offset, rest.offset + span(&rest.version)), (first, 16));
            assert_eq!(rest.marks.0.has(Marks::HIDDEN), skipped == 3);
            assert_eq!(records(rest), all[skipped..]);
        }
    }
}
