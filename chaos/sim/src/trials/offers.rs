//! Trials of cuts that are offered without reports.

use starling_clock::HybridTime;
use starling_core::peer::PeerMessage;
use starling_storage::Action;
use starling_wire::{Condition, Durability, Level};

use super::scripts::{NOTICED_MS, put, write};
use crate::Script;
use crate::history::{Command, History};

/// Three nodes whose first has just made a cut of the log of `k`, and another key of that log.
fn led(seed: u64) -> (Script, [u64; 3], String) {
    let mut script = Script::recorded(seed, 3);
    let [proposer, voter, third] = script.homes("k")[..] else { unreachable!("there are three") };
    script.call(proposer, put_if_absent("k"));
    script.run_ms(100 + seed % 25);
    let other = key_beside_k(&script, 0);
    (script, [proposer, voter, third], other)
}

/// Another key of the log of `k`. Each `index` gives a different one.
fn key_beside_k(script: &Script, index: usize) -> String {
    let keys = (0..u16::MAX).map(|number| format!("k{number}"));
    let mut beside = keys.filter(|key| script.partition(key) == script.partition("k"));
    beside.nth(index).expect("partitions are few")
}

fn put_if_absent(key: &str) -> Command {
    write(key, Action::Put, Level::Quorum, Some(Condition::Absent))
}

/// The proposer offers a cut while it lacks an older write that the others have acknowledged.
pub(super) fn overlooked_write(seed: u64) -> History {
    let (mut script, [proposer, _, third], other) = led(seed);
    script.stall(move |_, to, it| to == proposer && matches!(it, Some(PeerMessage::Write { .. })));
    script.call(third, put(&other, Level::Quorum));
    script.run_ms(2);
    script.call(proposer, put("k", Level::Quorum));
    script.run_ms(100);
    script.finish()
}

/// As [`overlooked_write`], but the offered cut has a conditional write.
pub(super) fn overlooked_by_condition(seed: u64) -> History {
    let (mut script, [proposer, _, third], other) = led(seed);
    // No proposer votes first until it has compared its data with the others.
    script.run_ms(NOTICED_MS);
    script.stall(move |_, to, it| to == proposer && matches!(it, Some(PeerMessage::Write { .. })));
    script.call(third, put(&other, Level::Quorum));
    script.run_ms(2);
    let absent = key_beside_k(&script, 1);
    script.call(proposer, put_if_absent(&absent));
    script.run_ms(100);
    script.finish()
}

/// Only one replica gets the offer of a conditional write. The proposer loses power before it hears of
/// that vote, and goes on with the replica that knows nothing of the offer.
pub(super) fn lone_vote(seed: u64) -> History {
    let (mut script, [proposer, voter, third], other) = led(seed);
    script.stall(move |_, to, it| to == third && matches!(it, Some(PeerMessage::Logs { .. })));
    let votes = script.stall(|_, _, it| matches!(it, Some(PeerMessage::LogsDone { .. })));
    script.send_recorded(proposer, put_if_absent(&other), HybridTime::ZERO);
    script.run_until_held(votes);
    script.crash(proposer);
    script.isolate(voter);
    script.lose_stalled();
    script.start(proposer);
    script.run_ms(NOTICED_MS);
    script.call_until_answered(&[proposer, third], &put_if_absent(&other));
    script.run_ms(NOTICED_MS);
    script.finish()
}

/// An older write reaches the proposer while its offer is under way.
pub(super) fn write_behind_draft(seed: u64) -> History {
    let (mut script, [proposer, _, third], other) = led(seed);
    let writes = script
        .stall(move |from, _, it| from == third && matches!(it, Some(PeerMessage::Write { .. })));
    script.stall(move |_, to, message| match message {
        Some(PeerMessage::Logs { .. }) => to == third,
        Some(PeerMessage::LogsDone { .. }) => true,
        _ => false,
    });
    let ms = script.wall_ms();
    let older = script.send_recorded(third, put(&other, Level::Quorum), HybridTime::new(ms + 1, 0));
    script.call_after(proposer, put("k", Level::Quorum), HybridTime::new(ms + 2, 0));
    script.deliver(writes);
    script.reply(older);
    script.deliver_stalled();
    script.finish()
}

/// One replica accepts an offer, unheard, and the other declines it for an older write.
pub(super) fn lost_offer(seed: u64) -> History {
    let (mut script, [proposer, voter, third], other) = led(seed);
    script.stall(move |from, _, message| match message {
        Some(PeerMessage::Write { .. }) => from == third,
        Some(PeerMessage::LogsDone { .. }) => from == voter,
        _ => false,
    });
    script.call(third, put(&other, Level::One));
    script.run_ms(2);
    script.call(proposer, put("k", Level::Quorum));
    script.run_ms(150);
    script.finish()
}

/// A power failure takes an unsynced write from one of its two holders, and the proposer lacks it too.
pub(super) fn unsynced_write(seed: u64) -> History {
    let (mut script, [proposer, voter, third], other) = led(seed);
    script.stall(move |_, to, it| to == proposer && matches!(it, Some(PeerMessage::Write { .. })));
    let mut unsynced = put(&other, Level::Quorum);
    if let Command::Write { durability, .. } = &mut unsynced {
        *durability = Some(Durability::Interval);
    }
    script.call(third, unsynced);
    // The last holder answers, but does not pass the write on by itself.
    script.stall(move |from, _, message| {
        let is_answer = |it: &PeerMessage| {
            matches!(it, PeerMessage::Written { .. } | PeerMessage::LogsDone { .. })
        };
        from == third && !message.is_none_or(is_answer)
    });
    script.crash(voter);
    script.start(voter);
    script.run_ms(2 * NOTICED_MS);
    script.call(proposer, put_if_absent("k"));
    script.run_ms(100);
    script.finish()
}
