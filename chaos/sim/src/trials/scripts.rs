//! Trials that bring about one rare moment step by step. The seed chooses the roles of the nodes
//! and the exact time. They assert nothing: the checkers judge what was recorded.

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::Action;
use starling_wire::{Condition, Level};

use crate::Script;
use crate::history::{Command, History, Reply};
use crate::plan::{FaultKind, Shape};

/// All peers have noticed a crash or a cut after this long, in milliseconds.
pub(super) const NOTICED_MS: u64 = 1_100;

/// Three nodes, in an order that depends on the seed.
pub(super) fn roles(seed: u64) -> [u64; 3] {
    let step = 1 + seed / 3 % 2;
    [0, 1, 2].map(|role| (seed + role * step) % 3 + 1)
}

pub(super) fn write(
    key: &str,
    action: Action,
    level: Level,
    condition: Option<Condition>,
) -> Command {
    let key = Bytes::copy_from_slice(key.as_bytes());
    Command::Write {
        key,
        action,
        payload: Bytes::new(),
        level: Some(level),
        durability: None,
        condition,
    }
}

pub(super) fn put(key: &str, level: Level) -> Command {
    write(key, Action::Put, level, None)
}

fn put_over(key: &str, version: &Reply) -> Command {
    let stamp = if let Reply::Written { stamp, .. } = version { *stamp } else { Stamp::ZERO };
    write(key, Action::Put, Level::Quorum, Some(Condition::Version(stamp.into())))
}

pub(super) fn get(key: &str) -> Command {
    Command::Get {
        key: Bytes::copy_from_slice(key.as_bytes()),
        at: None,
        level: Some(Level::Quorum),
    }
}

/// Five nodes: the home replicas of `key`, and a node that is none.
fn with_outsider(seed: u64, key: &str) -> (Script, Vec<u64>, u64) {
    let script = Script::recorded(seed, 5);
    let homes = script.homes(key);
    let outsider = script.nodes().find(|id| !homes.contains(id)).expect("three of five are homes");
    (script, homes, outsider)
}

/// A write at ANY is acknowledged by a hint alone, and the node with the hint restarts.
pub(super) fn hint_alone(seed: u64) -> History {
    let (mut script, homes, outsider) = with_outsider(seed, "k");
    for id in homes {
        script.crash(id);
    }
    script.run_ms(NOTICED_MS);
    script.call(outsider, put("k", Level::Any));
    script.crash(outsider);
    script.finish()
}

/// A replica has missed the later of two writes of the same millisecond, and coordinates a read.
pub(super) fn same_millisecond(seed: u64) -> History {
    let ([writer, other, behind], mut script) = (roles(seed), Script::recorded(seed, 3));
    let ms = script.wall_ms() + 300;
    script.call_after(writer, put("k", Level::All), HybridTime::new(ms, 0));
    script.cut(writer, behind);
    script.call_after(writer, put("k", Level::Quorum), HybridTime::new(ms, 9));
    script.call(behind, get("k"));
    script.call(other, get("k"));
    script.finish()
}

/// A node gives a stamp that is ahead of the clocks, stores nothing of that write, and restarts.
pub(super) fn restart_in_the_past(seed: u64) -> History {
    let (mut script, _, outsider) = with_outsider(seed, "k");
    script.call_after(outsider, put("k", Level::All), HybridTime::new(script.wall_ms() + 450, 0));
    script.crash(outsider);
    script.start(outsider);
    for number in 0..20 {
        script.run_ms(10);
        script.call(outsider, put(&format!("k{number}"), Level::One));
    }
    script.finish()
}

/// A key is written with a stamp ahead of the clocks, and then through a node that has not seen it.
pub(super) fn slow_clock(seed: u64) -> History {
    let (mut script, homes, outsider) = with_outsider(seed, "k");
    script.call_after(
        homes[0],
        put("k", Level::Quorum),
        HybridTime::new(script.wall_ms() + 400, 0),
    );
    script.call(outsider, put("k", Level::Quorum));
    script.finish()
}

/// A read finds a version that only its own node has. That node is cut off as soon as it has
/// answered, and the next read asks the others.
pub(super) fn slow_repair(seed: u64) -> History {
    let ([writer, second, _], mut script) = (roles(seed), Script::recorded(seed, 3));
    let deaf = FaultKind::Partition(Shape::Split(vec![NodeId(writer)]));
    let deaf = script.begin(deaf);
    script.call(writer, put("k", Level::One));
    script.run_ms(2);
    script.end(deaf);
    script.call(writer, get("k"));
    script.isolate(writer);
    script.call(second, get("k"));
    script.finish()
}

/// A replica has missed a delete, and coordinates a scan.
pub(super) fn missed_delete(seed: u64) -> History {
    let ([writer, _, behind], mut script) = (roles(seed), Script::recorded(seed, 3));
    script.call(writer, put("k", Level::All));
    // Until the partition has a tombstone floor.
    script.run_ms(5_000);
    script.cut(writer, behind);
    script.call(writer, write("k", Action::Delete, Level::Quorum, None));
    let level = Some(Level::Quorum);
    script.call(behind, Command::Scan { prefix: Bytes::new(), after: None, limit: 10, level });
    script.finish()
}

/// A node takes a write alone, and stays away for several rounds about tombstones.
pub(super) fn write_in_exile(seed: u64) -> History {
    let ([away, ..], mut script) = (roles(seed), Script::recorded(seed, 3));
    script.isolate(away);
    script.call(away, put("k", Level::One));
    script.run_ms(8_000);
    script.finish()
}

/// A node moves to a copy of its disk, whose change log is another one with the same places.
pub(super) fn moved_disk(seed: u64) -> History {
    let ([moved, writer, _], mut script) = (roles(seed), Script::recorded(seed, 3));
    script.call(writer, put("before", Level::All));
    script.run_ms(1_000);
    script.move_disk(moved);
    script.start(moved);
    script.run_ms(2_000);
    script.call(writer, put("after", Level::Quorum));
    script.finish()
}

/// A write waits for its last ack while a disk that has acked it is replaced, and filled from a
/// replica that lacks it.
pub(super) fn lost_ack(seed: u64) -> History {
    let (mut script, homes, outsider) = with_outsider(seed, "k");
    let [lost, late, _] = roles(seed).map(|role| homes[usize::try_from(role - 1).expect("few")]);
    let deaf = |id| FaultKind::Partition(Shape::OneWay(NodeId(outsider), NodeId(id)));
    let others = homes.iter().filter(|&&id| id != lost);
    let blocks: Vec<_> = others.map(|&id| (id, script.begin(deaf(id)))).collect();
    let write = script.send_recorded(outsider, put("k", Level::Quorum), HybridTime::ZERO);
    script.run_ms(10);
    script.replace_disk(lost);
    script.start(lost);
    script.run_until(|script| script.core(lost).disks().is_complete());
    // On its way back to a vote, the new disk would make the others close the write's stamp.
    for (id, _) in &blocks {
        script.begin(FaultKind::Partition(Shape::OneWay(NodeId(lost), NodeId(*id))));
    }
    blocks.into_iter().filter(|(id, _)| *id == late).for_each(|(_, block)| script.end(block));
    script.reply(write);
    script.finish()
}

/// A node judges a conditional write while the newest version is only on the others, with a stamp
/// ahead of its clock.
pub(super) fn missed_version(seed: u64) -> History {
    let ([behind, ahead, _], mut script) = (roles(seed), Script::recorded(seed, 3));
    let first = script.call(ahead, put("k", Level::Quorum));
    script.run_ms(1_000);
    script.cut(behind, ahead);
    script.call_after(ahead, put("k", Level::Quorum), HybridTime::new(script.wall_ms() + 200, 0));
    script.call_until_answered(&[behind], &put_over("k", &first));
    script.finish()
}

/// A node is cut off in the middle of a conditional write, and another buyer wants the same item.
pub(super) fn two_buyers(seed: u64) -> History {
    let ([slow, other, _], mut script) = (roles(seed), Script::recorded(seed, 3));
    // Its own vote takes long, and the others are asked only after that.
    script.begin(FaultKind::SlowDisk { node: NodeId(slow), factor: 32 });
    for ms in (0..75).step_by(9) {
        let item = format!("item{ms}");
        let stock = script.call(other, put(&item, Level::All));
        script.run_ms(500);
        let first = script.send_recorded(slow, put_over(&item, &stock), HybridTime::ZERO);
        script.run_ms(ms + seed % 9);
        script.isolate(slow);
        script.reply(first);
        script.run_ms(NOTICED_MS);
        script.call(other, put_over(&item, &stock));
        script.heal();
        script.run_ms(2_000);
    }
    script.finish()
}

/// Several buyers want one item at the same moment.
pub(super) fn many_buyers(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    let stock = script.call(1, put("item", Level::All));
    let buy = |buyer: u64| {
        script.send_recorded(buyer % 3 + 1, put_over("item", &stock), HybridTime::ZERO)
    };
    for pending in (0..8).map(buy).collect::<Vec<_>>() {
        script.reply(pending);
    }
    script.finish()
}

/// A proposer is cut off as soon as it has decided a cut. The replica that voted for it restarts,
/// and goes on with one that has an older event.
pub(super) fn decided_alone(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    let [proposer, voter, behind] = script.homes("k")[..] else { unreachable!("there are three") };
    script.isolate(behind);
    script.call(behind, put("k", Level::One));
    script.run_ms(NOTICED_MS);
    script.send_recorded(proposer, put("k", Level::Quorum), HybridTime::ZERO);
    script.run_until(|script| script.replica(proposer).logs.values().any(|log| log.end.next > 0));
    script.crash(voter);
    script.heal();
    script.isolate(proposer);
    script.start(voter);
    script.run_ms(4_000);
    script.finish()
}

/// The coordinator of a group stands still while another node takes the group over.
pub(super) fn two_coordinators(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    let commit = |offset| Command::Commit { group: seed, offset };
    let first = script.call_until_answered(&[1, 2, 3], &commit(1));
    let pause = script.begin(FaultKind::Pause(NodeId(first)));
    script.run_ms(3_000);
    script.call_until_answered(&[first % 3 + 1, (first + 1) % 3 + 1], &commit(2));
    script.end(pause);
    script.run_ms(1);
    script.call_until_answered(&[first], &Command::Offset { group: seed });
    script.finish()
}

/// A new disk and a replica that has missed a write are alone, and are asked for it.
pub(super) fn new_disk_alone(seed: u64) -> History {
    let ([whole, new, behind], mut script) = (roles(seed), Script::recorded(seed, 3));
    script.isolate(behind);
    script.call(whole, put("k", Level::Quorum));
    script.replace_disk(new);
    script.heal();
    script.cut(whole, behind);
    script.start(new);
    script.run_until(|script| script.core(new).disks().is_admitted());
    script.isolate(whole);
    script.call_until_answered(&[behind, new], &get("k"));
    script.finish()
}

/// Two nodes decide cuts that the third misses. One of them gets a new disk, and is left alone with
/// the third as soon as it is complete.
pub(super) fn lost_vote(seed: u64) -> History {
    let ([whole, new, behind], mut script) = (roles(seed), Script::recorded(seed, 3));
    let write_all = |script: &mut Script, id| {
        (0..32).for_each(|key| _ = script.call(id, put(&format!("k{key}"), Level::One)));
        script.run_ms(3_000);
    };
    script.isolate(behind);
    // These are older, so a second cut with the same number begins with other events.
    write_all(&mut script, behind);
    write_all(&mut script, whole);
    script.replace_disk(new);
    script.heal();
    script.cut(whole, behind);
    script.start(new);
    script.run_until(|script| script.core(new).disks().is_complete());
    script.run_ms(seed % 5 * 5);
    script.isolate(whole);
    write_all(&mut script, behind);
    script.finish()
}
