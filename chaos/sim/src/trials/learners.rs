//! Trials of copying: logs with gaps, kept logs, and tombstones that go.

use starling_core::peer::logs::LogQuery;
use starling_core::peer::{Duty, PeerMessage, ReadQuery};
use starling_core::replica::COPY_BYTES_MAX;
use starling_storage::Action;
use starling_wire::{KEY_SIZE_MAX, Level, RingEdit, RingPhase};

use super::changing::{
    LEARNER, all_reach, copy, fill, get_one, hold, keep_behind, put_value, replace, replication,
    stall_logs, stayer_and_leaver,
};
use super::scripts::{NOTICED_MS, put, write};
use crate::history::History;
use crate::{Script, Stall};

/// What a change log keeps, and the archives of `default` too, in kilobytes.
const KEPT_KB: u64 = 64;
/// Neither has what was written before so many more.
const FORGOTTEN_KB: u64 = 5 * KEPT_KB;
/// A floor has passed a write after this long, in milliseconds.
const FLOOR_MS: u64 = 5_000;

/// Three nodes whose change logs are short, whose memtables are small, and whose disks have no reserve.
fn forgetful(seed: u64) -> Script {
    Script::recorded_with(seed, 3, |settings| {
        let storage = &mut settings.storage;
        (storage.change_bytes_max, storage.change_segment_bytes_max) = (KEPT_KB << 10, 4 << 10);
        (storage.memtable_bytes_max, storage.wal_segment_bytes_max) = (16 << 10, 16 << 10);
        storage.reserve_bytes = 0;
        settings.limits.anti_entropy_interval_ms = 20_000;
    })
}

fn keys() -> impl Iterator<Item = String> {
    (0..48).map(|number| format!("k{number}"))
}

fn put_all(script: &mut Script) {
    keys().for_each(|key| _ = script.call(1, put(&key, Level::Quorum)));
}

fn delete_all(script: &mut Script) {
    keys().for_each(|key| _ = script.call(1, write(&key, Action::Delete, Level::Quorum, None)));
}

/// Reads all keys at a node's own replica as soon as it has switched.
fn read_after_switch(script: &mut Script, id: u64) {
    script.run_until(|script| script.core(id).cluster().phase() == RingPhase::Stable);
    keys().for_each(|key| _ = script.call(id, get_one(&key)));
}

/// Holds up what the learner asks about logs, if a filter selects it.
fn stall_learner(script: &mut Script, is_stalled: fn(&LogQuery) -> bool) -> Stall {
    stall_logs(script, move |from, _, query| from == LEARNER && is_stalled(query))
}

/// A log that is kept for ever moves.
pub(super) fn kept_log(seed: u64) -> History {
    let mut script = forgetful(seed);
    script.keep_logs_forever();
    put_all(&mut script);
    fill(&mut script, 1, FORGOTTEN_KB);
    script.join("");
    script.edit(1, replace(stayer_and_leaver(seed).1, LEARNER));
    script.finish()
}

/// Between the copy of a tree and the following of its log, writes come and leave the log.
pub(super) fn gap_after_copy(seed: u64) -> History {
    let mut script = forgetful(seed);
    fill(&mut script, 1, FORGOTTEN_KB);
    script.join("");
    script.run_ms(2_000);
    stall_learner(&mut script, |query| *query == LogQuery::Floors);
    script.edit(1, replace(stayer_and_leaver(seed).1, LEARNER));
    script.run_ms(1_000);
    put_all(&mut script);
    fill(&mut script, 1, FORGOTTEN_KB);
    script.run_ms(1_000);
    script.lose_stalled();
    read_after_switch(&mut script, LEARNER);
    script.finish()
}

/// A log moves that still has a late put, but no longer the delete that hides it, which is gone from
/// the trees too.
pub(super) fn put_without_delete(seed: u64) -> History {
    let mut script = forgetful(seed);
    script.keep_newest_only();
    script.join("");
    script.run_ms(1_000);
    script.isolate(LEARNER);
    script.run_ms(NOTICED_MS);
    keys().for_each(|key| _ = script.call(LEARNER, put(&key, Level::Any)));
    script.run_ms(1_000);
    delete_all(&mut script);
    script.run_ms(1_000);
    fill(&mut script, 1, FORGOTTEN_KB);
    script.heal();
    script.run_ms(FLOOR_MS);
    script.merge(&[1, 2, 3]);
    script.edit(1, replace(stayer_and_leaver(seed).1, LEARNER));
    all_reach(&mut script, RingPhase::Copying);
    read_after_switch(&mut script, LEARNER);
    script.finish()
}

/// Learners have floors from their time as replicas. They merge their tables between a page that ends
/// with a delete and the next one, which has the put.
pub(super) fn merge_between_pages(seed: u64) -> History {
    let mut script = forgetful(seed);
    // The page is full with this key, and one that comes before it.
    let deleted = "b".repeat(KEY_SIZE_MAX);
    let is_beside = |key: &String| script.partition(key) == script.partition(&deleted);
    let before =
        (0..10_000).map(|number| format!("a{number}")).find(is_beside).expect("partitions are few");
    script.call(1, put(&deleted, Level::All));
    script.call(1, write(&deleted, Action::Delete, Level::All, None));
    script.call(1, put_value(&before, &vec![0; COPY_BYTES_MAX - KEY_SIZE_MAX / 2]));
    script.run_ms(1_000);
    fill(&mut script, 1, FORGOTTEN_KB);
    script.run_ms(FLOOR_MS);
    script.edit(1, replication(1));
    script.settle();
    let pages = script.stall(|_, _, message| {
        let Some(PeerMessage::Read { query, .. }) = message else { return false };
        matches!(query, ReadQuery::PartitionEvents { after: Some((_, key, _)), .. } if key.starts_with(b"b"))
    });
    script.edit(1, replication(3));
    script.run_until_held(pages);
    script.run_ms(200);
    script.merge(&[1, 2, 3]);
    script.deliver(pages);
    script.finish()
}

/// Partitions come back to nodes that have kept their floors.
pub(super) fn there_and_back(seed: u64) -> History {
    let mut script = forgetful(seed);
    put_all(&mut script);
    fill(&mut script, 1, seed % 2 * FORGOTTEN_KB);
    script.run_ms(FLOOR_MS);
    script.edit(1, replication(1));
    script.settle();
    script.edit(1, replication(3));
    script.finish()
}

/// A learner has its copy and stops following, for longer than tombstones are kept.
pub(super) fn idle_learner(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    miss_deletes(&mut script, stayer_and_leaver(seed).1);
    script.finish()
}

/// Such a learner has a full disk when the change is cancelled, so it cannot record that its copy is
/// void. The deletes go. It restarts as soon as the change is ordered again.
pub(super) fn unrecorded_cancel(seed: u64) -> History {
    let ((_, leaver), mut script) = (stayer_and_leaver(seed), forgetful(seed));
    script.keep_newest_only();
    miss_deletes(&mut script, leaver);
    script.send_edit(1, RingEdit::Cancel);
    script.run_until(|script| script.core(LEARNER).cluster().phase() == RingPhase::Stable);
    let full = script.fill_disk(LEARNER);
    script.lose_stalled();
    fill(&mut script, 1, FORGOTTEN_KB);
    script.run_ms(FLOOR_MS);
    script.merge(&[1, 2, 3]);
    let ring = keep_behind(&mut script, [LEARNER, LEARNER]);
    script.send_edit(1, replace(leaver, LEARNER));
    script.run_until_phase(RingPhase::Copying);
    script.run_ms(10);
    script.end(full);
    script.deliver(ring);
    script.run_until(|script| script.core(LEARNER).cluster().phase() == RingPhase::Copying);
    script.crash(LEARNER);
    script.start(LEARNER);
    read_after_switch(&mut script, LEARNER);
    script.finish()
}

/// Lets a learner copy keys, and keeps it from learning that they are deleted.
fn miss_deletes(script: &mut Script, leaver: u64) {
    put_all(script);
    script.join("");
    hold(script, |duty| duty == Duty::Copy);
    script.edit(1, replace(leaver, LEARNER));
    copy(script, LEARNER);
    stall_learner(script, |query| matches!(query, LogQuery::Read { .. }));
    script.stall(|from, _, message| {
        from == LEARNER && matches!(message, Some(PeerMessage::Read { .. }))
    });
    delete_all(script);
    script.run_ms(FLOOR_MS);
}
