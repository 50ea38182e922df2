//! Trials of the joint epoch and the switch. Most replace one of three nodes, so that a majority of
//! the old side and one of the new side need not meet.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_core::peer::logs::LogQuery;
use starling_core::peer::{Duty, PeerMessage, RingMessage};
use starling_wire::{Level, RingEdit, RingPhase};

use super::changing::{
    LEARNER, all_reach, copy, get_one, hold, keep_behind, replace, replication, stall_logs,
    stayer_and_leaver, with_spare,
};
use super::scripts::{NOTICED_MS, get, put};
use crate::Script;
use crate::history::History;

/// Replicas have taken a log over from one that does not answer after this long, in milliseconds.
const TAKEN_OVER_MS: u64 = 3_000;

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

/// Two of three nodes have missed the joint epoch, and send their writes and cuts to the third. Only
/// the replication changes: with another node, they would be refused for naming too few disks.
pub(super) fn stale_coordinator(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    script.edit(1, replication(1));
    let votes = script.stall(|_, _, message| matches!(message, Some(PeerMessage::Voted { .. })));
    script.run_until_held(votes);
    keep_behind(&mut script, [2, 3]);
    script.deliver(votes);
    script.run_until(|script| script.core(1).cluster().phase() == RingPhase::Joint);
    (0..20).for_each(|key| _ = script.call(2 + key % 2, put(&format!("k{key}"), Level::Quorum)));
    script.run_ms(500);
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

/// A read of the joint epoch has the answers of a new side that is still behind. The leaving replica
/// has what they lack, but its disk gets to the read only after the switch.
pub(super) fn read_after_drop(seed: u64) -> History {
    let ((stayer, leaver), mut script) = (stayer_and_leaver(seed), with_spare(seed));
    hold(&mut script, |duty| duty == Duty::Copy);
    script.edit(1, replace(leaver, LEARNER));
    copy(&mut script, LEARNER);
    script.lose_stalled();
    let events = script.stall(move |from, to, message| {
        matches!(message, Some(PeerMessage::Write { .. } | PeerMessage::Logs { .. }))
            && [from, to].iter().any(|id| [stayer, LEARNER].contains(id))
    });
    script.call(leaver, put("new", Level::Quorum));
    all_reach(&mut script, RingPhase::Joint);
    script.stall(|_, to, message| to == 1 && matches!(message, Some(PeerMessage::Read { .. })));
    let disk = script.stall_gets(leaver);
    let read = script.send_recorded(stayer, get("new"), HybridTime::ZERO);
    script.run_ms(100);
    script.deliver(events);
    keep_behind(&mut script, [stayer, stayer]);
    script.run_until(|script| script.core(leaver).cluster().phase() != RingPhase::Joint);
    script.run_ms(20);
    script.deliver(disk);
    script.reply(read);
    script.finish()
}

/// A learner has a cut accepted by node 1 alone, and drops the log when the change is cancelled. In the
/// next joint epoch it decides another cut with that number, and tells node 1 only the ballot.
pub(super) fn forgotten_ballot(seed: u64) -> History {
    // In logs without a cut, the first ballot of the learner is above those of all others.
    let ((_, leaver), mut script) = (stayer_and_leaver(seed), Script::recorded(seed, 3));
    script.join("");
    let is_vote = |it: &LogQuery| matches!(it, LogQuery::Join { .. } | LogQuery::Accept { .. });
    stall_logs(&mut script, move |from, _, query| from != LEARNER && is_vote(query));
    script.stall(|_, to, message| {
        let Some(PeerMessage::Ring(RingMessage::Poll { duty, .. })) = message else { return false };
        to != LEARNER && matches!(duty, Duty::Drain(_))
    });
    let accepts =
        stall_logs(&mut script, |_, to, query| to != 1 && matches!(query, LogQuery::Accept { .. }));
    script.edit(1, replace(leaver, LEARNER));
    script.run_until_held(accepts);
    script.run_ms(100);
    script.edit(1, RingEdit::Cancel);
    script.run_ms(100);
    script.discard(accepts);
    stall_logs(&mut script, move |_, to, query| to == 1 && is_vote(query));
    hold(&mut script, |duty| duty == Duty::Fence);
    script.edit(1, replace(leaver, LEARNER));
    all_reach(&mut script, RingPhase::Joint);
    script.stall(|_, _, message| matches!(message, Some(PeerMessage::Write { .. })));
    let write = script.send_recorded(LEARNER, put("k", Level::One), HybridTime::ZERO);
    script.run_ms(1_000);
    script.lose_stalled();
    script.call(1, put("k", Level::Quorum));
    script.reply(write);
    script.finish()
}

/// Replaces the disk of the learner while the votes on the switch that a filter selects are held up.
fn new_disk_at_switch(seed: u64, is_held: fn(&PeerMessage) -> bool) -> Script {
    let ((_, leaver), mut script) = (stayer_and_leaver(seed), with_spare(seed));
    script.edit(1, replace(leaver, LEARNER));
    all_reach(&mut script, RingPhase::Joint);
    script.run_ms(10);
    let votes = script.stall(move |_, _, message| message.is_some_and(is_held));
    script.run_until_held(votes);
    script.replace_storage(LEARNER);
    script.start(LEARNER);
    script.run_until(|script| script.core(LEARNER).disks().is_admitted());
    script
}

/// All have confirmed the handover when the learner gets a new disk.
pub(super) fn new_disk_before_switch(seed: u64) -> History {
    new_disk_at_switch(seed, |message| matches!(message, PeerMessage::Voted { .. })).finish()
}

/// The switch is accepted when the learner gets a new disk, which is then cut off in the joint epoch.
pub(super) fn new_disk_after_switch(seed: u64) -> History {
    let mut script = new_disk_at_switch(
        seed,
        |message| matches!(message, PeerMessage::Voted { accepted, .. } if Stamp::ZERO < accepted.0),
    );
    script.isolate(LEARNER);
    script.run_ms(NOTICED_MS);
    script.lose_stalled();
    script.run_until_phase(RingPhase::Stable);
    script.heal();
    script.run_until(|script| script.core(LEARNER).cluster().phase() == RingPhase::Stable);
    script.call(LEARNER, get_one("k"));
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

/// A handover is nearly done when a node joins. Before the next one, only the leaving replica takes
/// a write.
pub(super) fn second_handover(seed: u64) -> History {
    let ((_, leaver), mut script) = (stayer_and_leaver(seed), with_spare(seed));
    hold(&mut script, |duty| matches!(duty, Duty::CatchUp(_)));
    script.edit(1, replace(leaver, LEARNER));
    all_reach(&mut script, RingPhase::Joint);
    script.run_ms(1_000);
    script.stall(|from, _, message| {
        from == 1 && matches!(message, Some(PeerMessage::Ring(RingMessage::Propose { .. })))
    });
    script.join("");
    script.lose_stalled();
    stall_events(&mut script, move |from, to| from == leaver || to == leaver);
    script.call(leaver, put("k", Level::One));
    script.run_ms(2 * TAKEN_OVER_MS);
    script.finish()
}

/// A change is cancelled when the old side is drained.
pub(super) fn late_cancel(seed: u64) -> History {
    let ((_, leaver), mut script) = (stayer_and_leaver(seed), with_spare(seed));
    hold(&mut script, |duty| matches!(duty, Duty::CatchUp(_)));
    script.edit(1, replace(leaver, LEARNER));
    all_reach(&mut script, RingPhase::Joint);
    stall_logs(&mut script, move |from, _, query| {
        from == leaver && matches!(query, LogQuery::Read { from: 0, .. })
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
