//! Encodes and decodes the records of an archive, which has one record per offset. See FORMAT.md,
//! "Archive".

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::DecodeError;

use crate::packed::{self, Arrival};
use crate::partition_log::index::Place;
use crate::partition_log::types::Logged;
use crate::{Change, changes, varint};

/// The record for an event that this replica does not have.
pub(super) const MISSING: [u8; 1] = [0];
/// The record for each offset of a batch except the last. The last offset's record holds the event.
pub(super) const PART: [u8; 1] = [1];
/// The record for an offset whose event was compacted away.
pub(super) const REMOVED: [u8; 1] = [2];

/// Appends the record of an event: its place, and its change as in the change log.
pub(crate) fn encode(logged: &Logged, out: &mut Vec<u8>) {
    let Change { sequence, event, provenance, previous, again } = &logged.change;
    varint::put(Place::new(*sequence, logged.marks).to_bits(), out);
    let arrival = Arrival { provenance: *provenance, previous: *previous, again: *again };
    packed::put_change(arrival, event, out);
}

/// Decodes the record of the event that ends at this offset; `None` if the record holds no event.
pub(crate) fn decode(offset: u64, record: &Bytes) -> Result<Option<Logged>, DecodeError> {
    if [MISSING, PART, REMOVED].iter().any(|it| record[..] == *it) {
        return Ok(None);
    }
    let (place, size) = varint::get(record)?;
    let place = Place::from_bits(place);
    let (arrival, event) = packed::change(&record.slice(size..))?;
    let offset =
        offset.checked_sub(u64::from(event.span()) - 1).ok_or(DecodeError::Corrupt("span"))?;
    let change = changes::change(place.sequence(), arrival, event);
    Ok(Some(Logged { offset, marks: place.marks(), change }))
}

/// The stamp of the event in a record.
pub(super) fn stamp_in(record: &[u8]) -> Result<Stamp, DecodeError> {
    let (_, size) = varint::get(record)?;
    Ok(packed::change_in(&record[size..])?.1.stamp)
}
