//! Takes erased values out of a batch.

use starling_clock::Stamp;
use starling_event::{Event, erased_headers, sibling};

use super::{Batch, NewRecord, Record, RecordKeys, SIZE_LIMIT, Writer, index_key};

/// More than [`erased_headers`] and another time base add to a record, in bytes.
const GROWTH_MAX: usize = 64;

/// Turns the records that were erased into deletes, as [`Event::redact`] does. `erased_before` gives the stamp of a key's
/// latest erasure. Returns whether that has changed the batch.
pub(crate) fn redact(event: &mut Event, erased_before: impl Fn(&[u8]) -> Stamp) -> bool {
    let Ok(batch) = Batch::open(&event.payload, SIZE_LIMIT) else { return false };
    let (reserved, keyless) =
        (RecordKeys::of_keyspace(event.keyspace), RecordKeys::of_log(event.log()));
    let first = event.first_stamp();
    let has_to_go = |record: &Record<'_>| {
        let stamp = sibling(first, record.place);
        let before = match record.key {
            Some(key) => erased_before(&index_key(key, &reserved)),
            None => erased_before(&keyless.key(stamp)),
        };
        let has_only_marks = |was_put| record.headers().eq(erased_headers(was_put).iter().copied());
        stamp < before
            && (record.value.is_some() || !(has_only_marks(true) || has_only_marks(false)))
    };
    let records = || batch.records().map_while(Result::ok);
    let count = records().filter(has_to_go).count();
    let Some(time_ms) = records().next().map(|it| it.time_ms).filter(|_| count > 0) else {
        return false;
    };
    // No reader would open a larger one.
    let has_room = batch.body.len() + count * GROWTH_MAX <= SIZE_LIMIT;
    let mut left = Writer::like(&batch.head, time_ms);
    for record in records() {
        let (offset, Record { time_ms, key, .. }) = (record.place.cast_unsigned(), record);
        if has_to_go(&record) {
            let headers = if has_room { erased_headers(record.value.is_some()) } else { &[] };
            left.push(NewRecord { offset, time_ms, key, value: None, headers });
        } else {
            left.copy(offset, &record);
        }
    }
    left.extend_to(u64::from(event.span()) - 1);
    event.payload = left.finish_within(event.payload.len());
    true
}
