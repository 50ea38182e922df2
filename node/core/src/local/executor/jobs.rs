//! Queue reads that need more than the log: selecting jobs, finding previous values, and
//! listing the values that are due later.
//!
//! Invariant: each read does a bounded amount of work, and always makes progress.

use std::collections::BTreeSet;

use starling_storage::{DueTime, Error, LogId, Logged, View};
use starling_wire::{DueValue, Replaced, SchedulePlace};

use super::predecessors::replaced_by;
use super::records;
use crate::base::selector::Selector;
use crate::local::storage::{Lineage, StorageAnswer};

/// A page ends once it has read this many bytes of values that it does not return.
const READ_BYTES_MAX: usize = 4 << 20;
/// An answer ends once it has this many bytes of previous values.
const REPLACED_BYTES_MAX: usize = 1 << 20;
/// A list of due values ends once it has this many bytes of keys. A client gets one from each partition.
const DUE_KEY_BYTES_MAX: usize = 64 << 10;
/// The most entries of the schedule that such a list looks at.
const SCHEDULE_STEPS_MAX: usize = 4096;

/// A page of the log from the offset `from`, with the offsets of the events that are not jobs.
pub(super) fn page(
    view: &View,
    lineage: Lineage,
    from: u64,
    selector: &Selector,
) -> Result<StorageAnswer, Error> {
    let mut page = records::of_log(view, lineage.log, from)?;
    let mut unselected = BTreeSet::new();
    if let StorageAnswer::Log { events, .. } = &mut page {
        let mut read_bytes = 0;
        let mut examined = 0;
        while let Some(logged) = events.get(examined).filter(|_| read_bytes < READ_BYTES_MAX) {
            examined += 1;
            let event = &logged.change.event;
            let previous =
                || replaced_by(view, lineage, logged).inspect(|it| read_bytes += it.size());
            if event.is_shown() && !selector.selects(event, previous)? {
                unselected.insert(logged.offset);
            }
        }
        events.truncate(examined);
    }
    Ok(StorageAnswer::Jobs { page: Box::new(page), unselected })
}

/// The previous values for a prefix of `offsets`. Stops at the byte limits, or at the end of the log.
pub(super) fn replaced(
    view: &View,
    lineage: Lineage,
    offsets: &[u64],
) -> Result<StorageAnswer, Error> {
    let mut found = Vec::new();
    let (mut read_bytes, mut found_bytes) = (0, 0);
    let mut events = Vec::new();
    for &offset in offsets {
        let is_full = READ_BYTES_MAX <= read_bytes || REPLACED_BYTES_MAX <= found_bytes;
        if is_full || view.log_offsets(lineage.log).end <= offset {
            break;
        }
        let place = |events: &[Logged]| events.binary_search_by_key(&offset, |it| it.offset).ok();
        if place(&events).is_none() {
            events = events_from(view, lineage.log, offset)?;
            read_bytes += events.iter().map(|it| it.change.event.data_size()).sum::<usize>();
        }
        let logged = place(&events).map(|at| &events[at]).filter(|it| it.change.event.is_shown());
        let replaced = match logged {
            Some(logged) => replaced_by(view, lineage, logged)?,
            None => Replaced::NotKept,
        };
        found_bytes += replaced.size();
        found.push(replaced);
    }
    Ok(StorageAnswer::Replaced(found))
}

/// The event at an offset. For a record of a batch, the following records come with it.
fn events_from(view: &View, log: LogId, offset: u64) -> Result<Vec<Logged>, Error> {
    let events = view.whole_log(log, offset, 1, 1)?.events;
    if events.first().is_some_and(|first| first.change.event.is_batch())
        && let StorageAnswer::Log { events, .. } = records::of_log(view, log, offset)?
    {
        return Ok(events);
    }
    Ok(events)
}

/// Up to `limit` values that fall due after a place in the schedule.
pub(super) fn due_values(
    view: &View,
    log: LogId,
    after: SchedulePlace,
    limit: usize,
    selector: &Selector,
) -> Result<StorageAnswer, Error> {
    let mut values = Vec::new();
    let mut reached = None;
    let (mut steps, mut read_bytes, mut key_bytes) = (0, 0, 0);
    view.visit_due_values(log, (after.0, after.1.0), |(time_ms, stamp), value| {
        let place = (time_ms, stamp.into());
        steps += 1;
        read_bytes += value.as_ref().map_or(0, starling_storage::Event::data_size);
        if let Some(value) = value.filter(|value| selector.may_select(value)) {
            let due = DueTime::of(&value.attributes).ok().flatten();
            let due_ms = due.map_or(time_ms, |due| due.time_ms(0));
            key_bytes += value.key.len();
            values.push(DueValue { place, key: value.key.into(), due_ms });
        }
        let has_room = values.len() < limit
            && steps < SCHEDULE_STEPS_MAX
            && read_bytes < READ_BYTES_MAX
            && key_bytes < DUE_KEY_BYTES_MAX;
        reached = (!has_room).then_some(place);
        has_room
    })?;
    Ok(StorageAnswer::DueValues { values, reached })
}
