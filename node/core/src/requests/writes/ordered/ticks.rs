//! Assigns stamps to the events of an ordered write. The events of an append get consecutive ticks
//! of this node's clock, and a producer's batch takes one tick for each of its offsets.

use starling_clock::{HybridTime, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{OrderedWrite, sibling};

use crate::base::error::Refusal;
use crate::clock::stamps::Stamps;
use crate::runtime::context::OperationContext;

/// The logical time within a millisecond at which the stamps of appends start. Plain writes count
/// up from 0, so the plain writes of other nodes do not fall between the stamps of an append.
const APPEND_TICK_MIN: u16 = 0x4000;
/// Another event can still fall between them, for example while clocks are ahead of the cluster
/// time. Each further try then skips this many more ticks.
const APPEND_TICKS_SKIPPED: i64 = 0x400;

/// Gives the events stamps after `seen`. Returns `false` if no stamp is available yet; the
/// operation is then told when to ask again. `interleaved` is the number of earlier tries that
/// failed because another event fell between their stamps.
pub(super) fn stamp(
    context: &mut OperationContext<'_>,
    stamps: &mut Stamps,
    write: &mut OrderedWrite,
    mut seen: HybridTime,
    interleaved: u8,
) -> Result<bool, Refusal> {
    let ticks: u64 = match write.transaction() {
        Some(write) => write.ticks() as u64,
        None => write.events().iter().map(|event| u64::from(event.span())).sum(),
    };
    let is_spread = write.is_contiguous() && 1 < ticks;
    let is_append = matches!(write, OrderedWrite::Append(..));
    if is_spread && !(is_append && mutation::is(Mutation::AppendAroundOthers)) {
        let Some(now) = stamps.give(context.kernel, context.id, seen)? else { return Ok(false) };
        let least = now.time.max(HybridTime::new(now.time.physical_ms(), APPEND_TICK_MIN));
        let skipped = APPEND_TICKS_SKIPPED * i64::from(interleaved);
        seen = sibling(Stamp::new(least, now.node), skipped).time;
    }
    // The physical time does not change during these loops, so the stamps are consecutive ticks.
    if let OrderedWrite::Transaction(write) = write {
        for tick in 0..ticks {
            let Some(stamp) = stamps.give(context.kernel, context.id, seen)? else {
                return Ok(false);
            };
            if tick == 0 {
                write.first = stamp;
            }
            seen = stamp.time;
        }
    }
    for event in write.parts_mut().0 {
        let before_last =
            sibling(Stamp::new(seen, context.kernel.node()), i64::from(event.span()) - 1);
        let Some(stamp) = stamps.give(context.kernel, context.id, before_last.time)? else {
            return Ok(false);
        };
        event.stamp = stamp;
        seen = stamp.time;
    }
    assert!(!is_spread || write.last().time.packed() - write.first().time.packed() + 1 == ticks);
    Ok(true)
}
