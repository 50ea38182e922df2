//! Trials of the agreement on the ring: two operators want different epochs under one number.

use starling_clock::NodeId;
use starling_core::peer::{PeerMessage, RingMessage};
use starling_wire::RingEdit;

use super::changing::keep_behind;
use super::scripts::roles;
use crate::Script;
use crate::history::History;

/// The spare, which joins five voters.
const SPARE: u64 = 6;

fn founded(seed: u64) -> Script {
    let mut script = Script::recorded(seed, SPARE - 1);
    script.join("");
    script.settle();
    script
}

/// An edit that begins an epoch and moves nothing.
fn weigh_spare(weight: u32) -> RingEdit {
    RingEdit::Set { node: NodeId(SPARE).into(), zone: None, weight: Some(weight) }
}

/// A proposer is cut off as soon as it has decided an epoch, and another one goes on.
pub(super) fn epoch_decided_alone(seed: u64) -> History {
    let ([first, second, third], mut script) = (roles(seed), founded(seed));
    let epoch = script.epoch(first);
    keep_behind(&mut script, [second, third]);
    script.stall(|_, to, _| 3 < to);
    script.send_edit(first, weigh_spare(2));
    script.run_until(|script| epoch < script.epoch(first));
    script.isolate(first);
    script.lose_stalled();
    script.edit(second, weigh_spare(3));
    script.finish()
}

/// Two of five voters have accepted an epoch when they are cut off, and the others go on.
pub(super) fn epoch_accepted_alone(seed: u64) -> History {
    let ([first, second, third], mut script) = (roles(seed), founded(seed));
    script.stall(move |from, to, message| match message {
        Some(PeerMessage::Ring(RingMessage::Propose { value: Some(_), .. })) => to != third,
        None | Some(PeerMessage::Ring(RingMessage::Value { .. })) => from == third,
        _ => false,
    });
    script.send_edit(first, weigh_spare(2));
    script.run_ms(100);
    script.isolate(first);
    script.isolate(third);
    script.lose_stalled();
    script.edit(second, weigh_spare(3));
    script.finish()
}
