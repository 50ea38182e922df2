//! Trials of copying: logs with gaps, kept logs, and tombstones that go.

use starling_core::peer::logs::LogQuery;
use starling_core::peer::{Duty, PeerMessage};
use starling_storage::Action;
use starling_wire::{Level, RingPhase};

use super::changing::{
    LEARNER, all_reach, copy, fill, get_one, hold, replace, replication, stayer_and_leaver,
};
use super::scripts::{put, write};
use crate::Script;
use crate::history::History;

/// What a change log keeps, in kilobytes.
const KEPT_KB: u64 = 128;
/// A floor has passed a write after this long, in milliseconds.
const FLOOR_MS: u64 = 5_000;

/// Three nodes whose change logs are short, and whose memtables are small.
fn forgetful(seed: u64) -> Script {
    Script::recorded_with(seed, 3, |settings| {
        let storage = &mut settings.storage;
        (storage.change_bytes_max, storage.change_segment_bytes_max) = (KEPT_KB << 10, 4 << 10);
        (storage.memtable_bytes_max, storage.wal_segment_bytes_max) = (16 << 10, 16 << 10);
        settings.limits.anti_entropy_interval_ms = 20_000;
    })
}

fn keys() -> impl Iterator<Item = String> {
    (0..48).map(|number| format!("k{number}"))
}

fn put_all(script: &mut Script) {
    keys().for_each(|key| _ = script.call(1, put(&key, Level::Quorum)));
}

/// Reads all keys at a node's own replica as soon as it has switched.
fn read_after_switch(script: &mut Script, id: u64) {
    script.run_until(|script| script.core(id).cluster().phase() == RingPhase::Stable);
    keys().for_each(|key| _ = script.call(id, get_one(&key)));
}

/// Holds up what the learner asks about logs, if a filter selects it.
fn stall_learner(script: &mut Script, is_stalled: fn(&LogQuery) -> bool) {
    script.stall(move |from, _, message| {
        let Some(PeerMessage::Logs { requests, .. }) = message else { return false };
        from == LEARNER && requests.iter().any(is_stalled)
    });
}

/// A log that is kept for ever moves.
pub(super) fn kept_log(seed: u64) -> History {
    let mut script = forgetful(seed);
    script.keep_logs_forever();
    put_all(&mut script);
    fill(&mut script, 1, 2 * KEPT_KB);
    script.join("");
    script.edit(1, replace(stayer_and_leaver(seed).1, LEARNER));
    script.finish()
}

/// Between the copy of a tree and the following of its log, writes come and leave the log.
pub(super) fn gap_after_copy(seed: u64) -> History {
    let mut script = forgetful(seed);
    fill(&mut script, 1, 2 * KEPT_KB);
    script.join("");
    script.run_ms(2_000);
    stall_learner(&mut script, |query| *query == LogQuery::Floors);
    script.edit(1, replace(stayer_and_leaver(seed).1, LEARNER));
    script.run_ms(1_000);
    put_all(&mut script);
    fill(&mut script, 1, 2 * KEPT_KB);
    script.run_ms(1_000);
    script.lose_stalled();
    read_after_switch(&mut script, LEARNER);
    script.finish()
}

/// A log moves that still has a late put, but no longer the delete that hides it, which is gone from
/// the trees too.
pub(super) fn put_without_delete(seed: u64) -> History {
    let ((stayer, leaver), mut script) = (stayer_and_leaver(seed), forgetful(seed));
    script.isolate(stayer);
    keys().for_each(|key| _ = script.call(stayer, put(&key, Level::One)));
    keys().for_each(|key| _ = script.call(1, write(&key, Action::Delete, Level::Quorum, None)));
    // So many tombstones are worth a merge.
    for number in 0..1_000 {
        script.call(1, write(&format!("gone{number}"), Action::Delete, Level::Quorum, None));
    }
    script.run_ms(3_000);
    fill(&mut script, 1, 2 * KEPT_KB);
    script.heal();
    script.run_ms(FLOOR_MS);
    fill(&mut script, 1, KEPT_KB / 3);
    script.run_ms(70_000);
    script.run_ms(1_000);
    script.join("");
    script.edit(1, replace(leaver, LEARNER));
    all_reach(&mut script, RingPhase::Copying);
    read_after_switch(&mut script, LEARNER);
    script.finish()
}

/// Partitions come back to nodes that have kept their floors.
pub(super) fn there_and_back(seed: u64) -> History {
    let mut script = forgetful(seed);
    put_all(&mut script);
    fill(&mut script, 1, seed % 2 * 2 * KEPT_KB);
    script.run_ms(FLOOR_MS);
    script.edit(1, replication(1));
    script.settle();
    script.edit(1, replication(3));
    script.finish()
}

/// A learner has its copy and stops following, for longer than tombstones are kept.
pub(super) fn idle_learner(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    put_all(&mut script);
    script.join("");
    hold(&mut script, |duty| duty == Duty::Copy);
    script.edit(1, replace(stayer_and_leaver(seed).1, LEARNER));
    copy(&mut script, LEARNER);
    stall_learner(&mut script, |query| matches!(query, LogQuery::Read { .. }));
    keys().for_each(|key| _ = script.call(1, write(&key, Action::Delete, Level::Quorum, None)));
    script.run_ms(FLOOR_MS);
    script.finish()
}
