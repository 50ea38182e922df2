//! Trials of erasures.

mod rig;

use rand::RngExt;
use rand::seq::IndexedRandom;
use starling_clock::NodeId;
use starling_core::peer::PeerMessage;
use starling_storage::{CrashMode, SimDisk};
use starling_wire::Level;

use super::changing::replace;
use crate::history::History;
use crate::plan::FaultKind;
use crate::script::Stall;
use rig::{KEYS, Rig};

/// Sizes of change logs: one that hands over to archives all the time, and one that never does.
const SHORT: u64 = 32 << 10;
const LONG: u64 = 64 << 20;
/// Nodes have met, or have noticed that one is away, after this long, in milliseconds.
const SETTLED_MS: u64 = 4_000;

fn written(seed: u64) -> Rig {
    let mut rig = Rig::new(seed, LONG);
    (1..=3).for_each(|id| rig.write(id));
    rig.script.run_ms(200);
    rig
}

/// No erasure reaches node 3.
fn keep_stale(rig: &mut Rig) -> Stall {
    rig.script.stall(|_, to, message| {
        to == 3
            && matches!(message, Some(PeerMessage::Erase { erasures, .. }) if !erasures.is_empty())
    })
}

/// The values are in archives, tables, memtables and change logs.
pub(super) fn erased_everywhere(seed: u64) -> History {
    let mut rig = Rig::new(seed, SHORT);
    (0..16).for_each(|round| rig.write(1 + round % 3));
    rig.script.merge(&[1, 2, 3]);
    rig.write(1);
    rig.erase(2, KEYS[0]);
    rig.read_all();
    rig.write(3);
    rig.finish()
}

/// A node that was cut off takes part in quorum reads before it has the erasure.
pub(super) fn erased_beside_stale(seed: u64) -> History {
    let mut rig = written(seed);
    rig.script.isolate(3);
    rig.put(3, KEYS[0], Level::One, None);
    rig.script.run_ms(SETTLED_MS);
    rig.erase(1, KEYS[0]);
    keep_stale(&mut rig);
    // Its last value is not handed on.
    rig.script.stall(|from, _, message| {
        from == 3
            && matches!(
                message,
                Some(
                    PeerMessage::Write { .. }
                        | PeerMessage::Logs { .. }
                        | PeerMessage::LogsDone { .. }
                )
            )
    });
    rig.script.heal();
    for _ in 0..20 {
        rig.script.run_ms(100);
        rig.read_keys(1, Level::All);
    }
    rig.read_keys(3, Level::Quorum);
    rig.script.deliver_stalled();
    rig.finish()
}

/// A node that is up gets the erasure late.
pub(super) fn erased_slowly(seed: u64) -> History {
    let mut rig = written(seed);
    keep_stale(&mut rig);
    rig.try_erase(1, KEYS[0]);
    rig.read_all();
    rig.script.deliver_stalled();
    rig.erase(1, KEYS[0]);
    rig.finish()
}

/// A node whose disk has stalled goes on serving reads.
pub(super) fn erased_beside_stalled_disk(seed: u64) -> History {
    let mut rig = written(seed);
    rig.script.stall_disk(3);
    rig.erase(1, KEYS[0]);
    rig.read_all();
    rig.script.deliver_stalled();
    rig.script.run_ms(SETTLED_MS);
    rig.finish()
}

/// A node that was down is asked while the erasure is on its way.
pub(super) fn away_at_erasure(seed: u64) -> History {
    let mut rig = written(seed);
    rig.script.crash(3);
    rig.erase(1, KEYS[0]);
    keep_stale(&mut rig);
    rig.script.start(3);
    for _ in 0..3 {
        rig.read_logs(3, false);
        rig.read_keys(3, Level::One);
    }
    rig.script.deliver_stalled();
    rig.finish()
}

/// The power of all nodes fails as soon as an erasure is answered.
pub(super) fn power_after_erasure(seed: u64) -> History {
    let mut rig = written(seed);
    rig.erase(1, KEYS[0]);
    (1..=3).for_each(|id| rig.script.crash(id));
    (1..=3).for_each(|id| rig.script.start(id));
    rig.script.run_ms(SETTLED_MS);
    rig.read_all();
    rig.write(2);
    rig.erase(3, KEYS[1]);
    rig.finish()
}

/// A node that was cut off hands on a value after the others have purged its key.
pub(super) fn copy_after_purge(seed: u64) -> History {
    let mut rig = written(seed);
    rig.script.isolate(3);
    rig.put(3, KEYS[0], Level::One, None);
    rig.script.run_ms(SETTLED_MS);
    rig.erase(1, KEYS[0]);
    rig.hurry(1);
    rig.script.run_ms(SETTLED_MS);
    keep_stale(&mut rig);
    rig.script.heal();
    rig.script.run_ms(2 * SETTLED_MS);
    rig.script.deliver_stalled();
    rig.finish()
}

/// Writes, erasures and purges go on while one node after another fails, gets an old disk, or is replaced.
pub(super) fn erasures_amid_faults(seed: u64) -> History {
    let mut rig = Rig::new(seed, if seed.is_multiple_of(4) { LONG } else { SHORT });
    for _ in 0..5 {
        let mut others = rig.members();
        let victim = others.remove(rig.random.random_range(0..others.len()));
        rig.write(victim);
        let old_disk = rig.script.back_up(victim);
        work(&mut rig, &[victim]);
        work_without(&mut rig, victim, &others, old_disk);
        if !rig.script.is_up(victim) && !rig.script.has_ended(victim) {
            rig.script.start(victim);
            rig.script.run_until(|it| it.is_up(victim));
            rig.read_logs(victim, false);
        }
        rig.script.settle();
        rig.script.run_ms(2 * SETTLED_MS);
        let members = rig.members();
        rig.script.run_until(|it| {
            members.iter().all(|&id| it.is_up(id) && it.core(id).disks().is_complete())
        });
        rig.read_all();
        if rig.random.random() {
            rig.purge();
        }
    }
    rig.finish()
}

fn work_without(rig: &mut Rig, victim: u64, others: &[u64], old_disk: SimDisk) {
    let (node, script, mut fault) = (NodeId(victim), &mut rig.script, None);
    match rig.random.random_range(0..8) {
        0 => script.isolate(victim),
        1 => script.replace_disk(victim),
        2 => {
            script.crash(victim);
            script.restore_disk(victim, old_disk);
        }
        3 => {
            let new = script.join("");
            script.edit(others[0], replace(victim, new));
        }
        4 => fault = Some(script.begin(FaultKind::Full { node, room: 4 << 10 })),
        5 => {
            fault = Some(
                script.begin(FaultKind::Skew { node, skew_ms: rig.random.random_range(-400..400) }),
            );
        }
        _ => {
            let calls = rig.random.random_range(0..400);
            fault = Some(script.begin(FaultKind::Crash {
                node,
                calls,
                mode: CrashMode::LoseUnsynced,
                recovery: None,
            }));
            rig.hurry(others[0]);
        }
    }
    work(rig, others);
    if let Some(fault) = fault {
        rig.script.disk(victim).clear_faults();
        rig.script.end(fault);
    }
    rig.script.heal();
}

fn work(rig: &mut Rig, nodes: &[u64]) {
    for _ in 0..6 {
        let (id, key) = (nodes.choose(&mut rig.random), KEYS.choose(&mut rig.random));
        let (&id, key) = id.zip(key).expect("there are some");
        match rig.random.random_range(0..8) {
            0..3 => rig.write(id),
            3..6 => rig.erase(id, key),
            6 => _ = rig.hurry(id),
            _ => rig.script.run_ms(rig.random.random_range(0..1_000)),
        }
    }
}
