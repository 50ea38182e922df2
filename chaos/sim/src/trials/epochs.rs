//! Trials of the agreement on the ring: two proposers want different epochs under one number.

use starling_core::peer::{PeerMessage, RingMessage};
use starling_wire::RingPhase;

use super::changing::{
    LEARNER, all_reach, keep_behind, replace, stayer_and_leaver, weigh, with_spare,
};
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

/// A proposer is cut off as soon as it has decided an epoch, and another one goes on.
pub(super) fn epoch_decided_alone(seed: u64) -> History {
    let ([first, second, third], mut script) = (roles(seed), founded(seed));
    let epoch = script.epoch(first);
    keep_behind(&mut script, [second, third]);
    script.stall(|_, to, _| 3 < to);
    script.send_edit(first, weigh(SPARE, 2));
    script.run_until(|script| epoch < script.epoch(first));
    script.isolate(first);
    script.lose_stalled();
    script.edit(second, weigh(SPARE, 3));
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
    script.send_edit(first, weigh(SPARE, 2));
    script.run_ms(100);
    script.isolate(first);
    script.isolate(third);
    script.lose_stalled();
    script.edit(second, weigh(SPARE, 3));
    script.finish()
}

/// A proposer has missed an epoch and the votes on it, and proposes its own.
pub(super) fn stale_proposer(seed: u64) -> History {
    let ([first, second, _], mut script) = (roles(seed), founded(seed));
    let epoch = script.epoch(first);
    keep_behind(&mut script, [first, first]);
    script.stall(move |_, to, message| {
        to == first && matches!(message, Some(PeerMessage::Ring(RingMessage::Propose { .. })))
    });
    script.send_edit(second, weigh(SPARE, 3));
    script.run_until(|script| epoch < script.epoch(second));
    script.run_ms(50);
    script.send_edit(first, weigh(SPARE, 2));
    script.run_ms(300);
    script.finish()
}

/// Two of the new voters decide the epoch after a switch, and only one of them learns of it. Then two of
/// the old voters decide the switch again in a later ballot, and one of them goes on to propose.
pub(super) fn late_ballot(seed: u64) -> History {
    let ((stayer, leaver), mut script) = (stayer_and_leaver(seed), with_spare(seed));
    let spare = script.join("");
    script.edit(1, replace(leaver, LEARNER));
    all_reach(&mut script, RingPhase::Joint);
    let joint = script.epoch(1);
    let is_behind = move |id| id == stayer || id == leaver;
    script.stall(move |from, to, message| match message {
        Some(PeerMessage::Ring(RingMessage::Propose { epoch, .. })) => {
            is_behind(to) && joint < *epoch
        }
        Some(PeerMessage::Keyspaces { .. } | PeerMessage::Ring(RingMessage::Value { .. }))
        | None => is_behind(to) && !is_behind(from),
        _ => false,
    });
    script.run_until(|script| joint < script.epoch(1).min(script.epoch(LEARNER)));
    let untold = keep_behind(&mut script, [1, 1]);
    script.send_edit(LEARNER, weigh(spare, 2));
    script.run_until(|script| joint + 1 < script.epoch(LEARNER));
    script.isolate(LEARNER);
    script.isolate(spare);
    script.discard(untold);
    script.send_edit(stayer, weigh(spare, 3));
    script.run_until(|script| joint < script.epoch(stayer));
    script.lose_stalled();
    script.run_ms(2_000);
    script.finish()
}
