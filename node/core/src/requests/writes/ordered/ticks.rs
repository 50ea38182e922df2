//! Stamps for the events of an ordered write. Those of an append are consecutive ticks of this
//! node, and a batch takes one for each of its offsets.

use starling_clock::{HybridTime, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{OrderedWrite, sibling};

use crate::base::error::Refusal;
use crate::clock::stamps::Stamps;
use crate::runtime::asker::Asker;

/// The logical time at which the stamps of appends begin in a millisecond. Plain writes count up
/// from 0, so those of other nodes do not get between them.
const APPEND_TICK_MIN: u16 = 0x4000;
/// If they do, as while clocks are ahead of the time, each further try skips this many more ticks.
const APPEND_TICKS_SKIPPED: i64 = 0x400;

/// Gives the events stamps after `seen`; `false` if there are none yet, and the flight is told when to
/// ask again. Another event has been between those of so many `interleaved` tries.
pub(super) fn stamp(
    asker: &mut Asker<'_>,
    stamps: &mut Stamps,
    write: &mut OrderedWrite,
    mut seen: HybridTime,
    interleaved: u8,
) -> Result<bool, Refusal> {
    let ticks: u64 = write.events().iter().map(|event| u64::from(event.span())).sum();
    let is_spread = write.is_contiguous() && 1 < ticks;
    let is_append = matches!(write, OrderedWrite::Append(..));
    if is_spread && !(is_append && mutation::is(Mutation::AppendAroundOthers)) {
        let Some(now) = stamps.give(asker.kernel, asker.id, seen)? else { return Ok(false) };
        let least = now.time.max(HybridTime::new(now.time.physical_ms(), APPEND_TICK_MIN));
        let skipped = APPEND_TICKS_SKIPPED * i64::from(interleaved);
        seen = sibling(Stamp::new(least, now.node), skipped).time;
    }
    // The time stands still meanwhile, so the clock counts up.
    for event in write.parts_mut().0 {
        let before_last =
            sibling(Stamp::new(seen, asker.kernel.node()), i64::from(event.span()) - 1);
        let Some(stamp) = stamps.give(asker.kernel, asker.id, before_last.time)? else {
            return Ok(false);
        };
        (event.stamp, seen) = (stamp, stamp.time);
    }
    assert!(!is_spread || write.last().time.packed() - write.first().time.packed() + 1 == ticks);
    Ok(true)
}
