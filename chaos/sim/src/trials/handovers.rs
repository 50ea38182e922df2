//! Trials of the joint epoch and the switch. Most replace one of three nodes, so that a majority of
//! the old side and one of the new side need not meet.

use starling_clock::{HybridTime, NodeId};
use starling_core::peer::logs::LogQuery;
use starling_core::peer::{Duty, PeerMessage};
use starling_wire::{Level, RingEdit, RingPhase};

use super::changing::{
    LEARNER, all_reach, copy, get_one, hold, keep_behind, replace, replication, stayer_and_leaver,
};
use super::scripts::{get, put};
use crate::Script;
use crate::history::History;

/// Replicas have taken a log over from one that does not answer after this long, in milliseconds.
const TAKEN_OVER_MS: u64 = 3_000;

/// Three nodes with keys, and a spare. Only logs repair replicas.
fn with_spare(seed: u64) -> Script {
    let mut script = Script::recorded_with(seed, 3, |settings| {
        settings.storage.hint_bytes_max = 0;
        settings.limits.anti_entropy_interval_ms = 20_000;
    });
    script.call(1, put("k", Level::All));
    // Every log gets a cut.
    (0..100).for_each(|key| _ = script.call(1, put(&format!("k{key}"), Level::All)));
    script.join("");
    script.run_ms(2_000);
    script
}

/// Holds up all events and cuts between these nodes and any others, except that replicas may ask
/// where a log ends and follow it.
fn stall_events(script: &mut Script, is_stalled: impl Fn(u64, u64) -> bool + 'static) {
    let only_looks = |it: &LogQuery| matches!(it, LogQuery::Advance { .. } | LogQuery::Read { .. });
    script.stall(move |from, to, message| match message {
        Some(PeerMessage::Write { .. }) => is_stalled(from, to),
        Some(PeerMessage::Logs { requests, .. }) => {
            is_stalled(from, to) && !requests.iter().all(only_looks)
        }
        _ => false,
    });
}

/// In the joint epoch, one write reaches only a majority of the old side, and one of the new side.
pub(super) fn one_side(seed: u64) -> History {
    let ((stayer, leaver), mut script) = (stayer_and_leaver(seed), with_spare(seed));
    hold(&mut script, |duty| duty == Duty::Fence);
    script.edit(1, replace(leaver, LEARNER));
    all_reach(&mut script, RingPhase::Joint);
    let is_old = move |id| id == stayer || id == leaver;
    stall_events(&mut script, move |from, to| is_old(from) != is_old(to));
    script.call(leaver, put("old", Level::Quorum));
    script.call(LEARNER, put("new", Level::Quorum));
    script.finish()
}

/// One replica becomes three, and a write of the joint epoch reaches only the first.
pub(super) fn one_to_three(seed: u64) -> History {
    let mut script = Script::recorded(seed, 1);
    let nodes = [script.join(""), script.join("")].map(|id| NodeId(id).into()).to_vec().into();
    hold(&mut script, |duty| duty == Duty::Fence);
    script.edit(1, RingEdit::Add { nodes, replication: None });
    all_reach(&mut script, RingPhase::Joint);
    stall_events(&mut script, |_, _| true);
    script.call(1, put("k", Level::Quorum));
    script.finish()
}

/// A write that only the old side has is acknowledged after the joint epoch has begun.
pub(super) fn overtaken_write(seed: u64) -> History {
    let ((stayer, leaver), mut script) = (stayer_and_leaver(seed), with_spare(seed));
    hold(&mut script, |duty| duty == Duty::Copy);
    script.edit(1, replace(leaver, LEARNER));
    copy(&mut script, LEARNER);
    script.lose_stalled();
    hold(&mut script, |duty| duty == Duty::Fence);
    stall_events(&mut script, move |_, to| to != stayer);
    script.stall(|_, _, message| matches!(message, Some(PeerMessage::Written { .. })));
    let write = script.send_recorded(leaver, put("k", Level::Quorum), HybridTime::ZERO);
    all_reach(&mut script, RingPhase::Joint);
    script.deliver_stalled();
    stall_events(&mut script, move |_, to| to != stayer);
    script.reply(write);
    script.finish()
}

/// A majority of the old side has not heard of the joint epoch, and both halves go on.
pub(super) fn half_joint(seed: u64) -> History {
    let ((stayer, leaver), mut script) = (stayer_and_leaver(seed), with_spare(seed));
    hold(&mut script, |duty| duty == Duty::Copy);
    script.edit(1, replace(leaver, LEARNER));
    copy(&mut script, LEARNER);
    script.lose_stalled();
    keep_behind(&mut script, [stayer, leaver]);
    script.run_until(|script| script.core(LEARNER).cluster().phase() == RingPhase::Joint);
    script.call(leaver, put("k", Level::Quorum));
    script.call(LEARNER, get("k"));
    script.call(1, put("k", Level::One));
    script.run_ms(TAKEN_OVER_MS);
    script.finish()
}

/// A majority of the old side has not heard of the switch, and both halves go on.
pub(super) fn half_switched(seed: u64) -> History {
    let ((stayer, leaver), mut script) = (stayer_and_leaver(seed), with_spare(seed));
    script.edit(1, replace(leaver, LEARNER));
    all_reach(&mut script, RingPhase::Joint);
    keep_behind(&mut script, [stayer, leaver]);
    script.run_until(|script| script.core(LEARNER).cluster().phase() == RingPhase::Stable);
    script.call(LEARNER, put("k", Level::Quorum));
    script.call(leaver, get("k"));
    script.call(stayer, put("k", Level::One));
    script.run_ms(TAKEN_OVER_MS);
    script.finish()
}

/// Takes a write that only the leaving replica has into the joint epoch, and keeps it there.
fn strand_write(seed: u64) -> Script {
    let ((_, leaver), mut script) = (stayer_and_leaver(seed), with_spare(seed));
    hold(&mut script, |duty| duty == Duty::Copy);
    script.edit(1, replace(leaver, LEARNER));
    copy(&mut script, LEARNER);
    script.lose_stalled();
    stall_events(&mut script, move |from, to| from == leaver || to == leaver);
    script.call(leaver, put("k", Level::One));
    script.run_until_phase(RingPhase::Joint);
    script.run_ms(2 * TAKEN_OVER_MS);
    script
}

/// Only the leaving replica has a write, and cannot get it into the log for a while.
pub(super) fn stranded_write(seed: u64) -> History {
    strand_write(seed).finish()
}

/// The same write gets into the log after the others are drained, and one that stays misses that.
pub(super) fn last_cut_missed(seed: u64) -> History {
    let ((stayer, _), mut script) = (stayer_and_leaver(seed), strand_write(seed));
    script.lose_stalled();
    stall_events(&mut script, move |from, to| from == stayer || to == stayer);
    script.run_until(|script| script.core(stayer).cluster().phase() != RingPhase::Joint);
    script.call(stayer, get_one("k"));
    script.finish()
}

/// A change is cancelled when the old side is drained.
pub(super) fn late_cancel(seed: u64) -> History {
    let ((_, leaver), mut script) = (stayer_and_leaver(seed), with_spare(seed));
    hold(&mut script, |duty| matches!(duty, Duty::CatchUp(_)));
    script.edit(1, replace(leaver, LEARNER));
    all_reach(&mut script, RingPhase::Joint);
    script.stall(move |from, _, message| {
        let Some(PeerMessage::Logs { requests, .. }) = message else { return false };
        from == leaver && requests.iter().any(|it| matches!(it, LogQuery::Read { from: 0, .. }))
    });
    script.run_ms(1_000);
    script.edit(1, RingEdit::Cancel);
    all_reach(&mut script, RingPhase::Stable);
    script.call(leaver, get_one("k"));
    script.finish()
}

/// The only replica of a key dies. A write at ANY follows, and then it is declared dead.
pub(super) fn hint_for_the_dead(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    script.edit(1, replication(1));
    script.settle();
    let dead = script.homes("k")[0];
    let other = (dead + seed % 2) % 3 + 1;
    script.lose(dead);
    script.run_ms(TAKEN_OVER_MS);
    script.call(other, put("k", Level::Any));
    script.edit(other, RingEdit::Remove { nodes: vec![NodeId(dead).into()].into(), dead: true });
    script.finish()
}
