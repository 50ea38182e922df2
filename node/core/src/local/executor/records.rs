//! Unpacks producers' batches for consumers, on the threads that read them.

use starling_storage::{
    Change, Error, LogId, LogSlice, Logged, Previous, SHORT_SPAN_MAX, View, batch,
};

use crate::base::limits::{CHANGE_BATCH_BYTES_MAX, CHANGE_BATCH_MAX};
use crate::local::storage::StorageAnswer;

/// About what a record takes beside its contents, in bytes.
const RECORD_BYTES: usize = 64;

/// A page of a topic's log, with an event for each record and holes for the other offsets. It ends
/// with a batch, so that the next page need not unpack that again, unless the batch is very long.
pub(super) fn of_log(view: &View, log: LogId, from: u64) -> Result<StorageAnswer, Error> {
    let LogSlice { first, events: stored, end } =
        view.whole_log(log, from, CHANGE_BATCH_MAX, CHANGE_BATCH_BYTES_MAX)?;
    let (mut events, mut size) = (Vec::new(), 0);
    let hole = |from: u64, to: u64| {
        u32::try_from(to.checked_sub(from)?)
            .ok()
            .filter(|span| *span > 0)
            .map(|span| Logged::hole(log, from, span))
    };
    for logged in stored {
        if CHANGE_BATCH_BYTES_MAX <= size {
            break;
        }
        if !logged.change.event.is_batch() {
            events.push(logged);
            continue;
        }
        let mut next = logged.offset.max(first);
        let until = logged.next().min(next + u64::from(SHORT_SPAN_MAX));
        let places = next - logged.offset..until - logged.offset;
        for (place, event) in batch::unpack_part(&logged.change.event, places) {
            let offset = logged.offset + u64::from(place);
            size += RECORD_BYTES + event.data_size();
            events.extend(hole(next, offset));
            events.push(Logged {
                offset,
                marks: logged.marks,
                change: Change { event, ..logged.change },
            });
            next = offset + 1;
        }
        events.extend(hole(next, until));
        if until < logged.next() {
            break;
        }
    }
    Ok(StorageAnswer::Log { first, removed: view.removed_tail(log), events, end })
}

/// Changes with the records of each batch in its place, as far as about `bytes_max` bytes go. The
/// records have the sequence of their batch.
pub(super) fn of_changes(stored: Vec<Change>, bytes_max: usize) -> Vec<Change> {
    let (mut changes, mut size) = (Vec::with_capacity(stored.len()), 0);
    for change in stored {
        let records =
            if change.event.is_batch() { batch::unpack(&change.event) } else { Vec::new() };
        if records.is_empty() {
            changes.push(change);
            continue;
        }
        for (_, event) in records {
            size += RECORD_BYTES + event.data_size();
            changes.push(Change { event, previous: Previous::Absent, ..change });
        }
        if bytes_max <= size {
            break;
        }
    }
    changes
}
