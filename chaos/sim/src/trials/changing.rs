//! Steps that the trials of ring changes share. Node 1 drives each change.

use bytes::Bytes;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::NodeId;
use starling_core::peer::logs::LogQuery;
use starling_core::peer::{Duty, PeerMessage, RingMessage};
use starling_storage::Action;
use starling_wire::{Level, RingEdit, RingPhase};

use super::scripts::put;
use crate::history::Command;
use crate::{Script, Stall};

/// The node that joins a cluster of three.
pub(super) const LEARNER: u64 = 4;

/// Nodes have compared their data after this long, in milliseconds.
const COMPARED_MS: u64 = 3_000;

/// Of nodes 2 and 3, the one that stays and the one that leaves.
pub(super) fn stayer_and_leaver(seed: u64) -> (u64, u64) {
    (2 + seed % 2, 3 - seed % 2)
}

pub(super) fn replace(old: u64, new: u64) -> RingEdit {
    RingEdit::Replace { old: NodeId(old).into(), new: NodeId(new).into(), dead: false }
}

pub(super) fn replication(replication: u8) -> RingEdit {
    RingEdit::Replication { keyspace: "default".into(), replication }
}

/// An edit that begins an epoch and moves nothing, if the node is a spare.
pub(super) fn weigh(id: u64, weight: u32) -> RingEdit {
    RingEdit::Set { node: NodeId(id).into(), zone: None, weight: Some(weight) }
}

/// A read that the node's own replica answers.
pub(super) fn get_one(key: &str) -> Command {
    Command::Get { key: Bytes::copy_from_slice(key.as_bytes()), at: None, level: Some(Level::One) }
}

/// Three nodes with keys, and a spare. Only logs repair replicas.
pub(super) fn with_spare(seed: u64) -> Script {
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

/// Writes so many kilobytes to other keys.
pub(super) fn fill(script: &mut Script, id: u64, kilobytes: u64) {
    // What can be compressed takes little room.
    let (mut random, mut payload) = (ChaCha8Rng::seed_from_u64(kilobytes), vec![0; 1_000]);
    for number in 0..kilobytes {
        random.fill_bytes(&mut payload);
        script.call(id, put_value(&format!("filler{number}"), &payload));
    }
}

/// A put at QUORUM whose payload is a little longer than this one.
pub(super) fn put_value(key: &str, payload: &[u8]) -> Command {
    Command::Write {
        key: Bytes::copy_from_slice(key.as_bytes()),
        action: Action::Put,
        payload: Bytes::copy_from_slice(payload),
        level: Some(Level::Quorum),
        durability: None,
        condition: None,
    }
}

/// Holds up requests about logs, if a filter selects one by sender, receiver and content.
pub(super) fn stall_logs(
    script: &mut Script,
    is_stalled: impl Fn(u64, u64, &LogQuery) -> bool + 'static,
) -> Stall {
    script.stall(move |from, to, message| {
        let Some(PeerMessage::Logs { requests, .. }) = message else { return false };
        requests.iter().any(|query| is_stalled(from, to, query))
    })
}

/// Keeps the members from hearing of some duties, and so the change from going on.
pub(super) fn hold(script: &mut Script, is_held: fn(Duty) -> bool) -> Stall {
    script.stall(move |_, _, message| {
        matches!(message, Some(PeerMessage::Ring(RingMessage::Poll { duty, .. })) if is_held(*duty))
    })
}

/// Keeps these nodes from learning of further epochs.
pub(super) fn keep_behind(script: &mut Script, ids: [u64; 2]) -> Stall {
    script.stall(move |_, to, message| {
        use PeerMessage::{Keyspaces, Ring};
        ids.contains(&to)
            && matches!(message, None | Some(Keyspaces { .. } | Ring(RingMessage::Value { .. })))
    })
}

/// Waits until all nodes that run are in an epoch with this phase.
pub(super) fn all_reach(script: &mut Script, phase: RingPhase) {
    script.run_until(|script| {
        let mut running = script.nodes().filter(|&id| script.is_up(id));
        running.all(|id| script.core(id).cluster().phase() == phase)
    });
}

/// Waits until a learner has copied all its logs, and all nodes have compared their data with it.
pub(super) fn copy(script: &mut Script, id: u64) {
    all_reach(script, RingPhase::Copying);
    script.run_ms(1);
    script.run_until(|script| script.core(id).ring_progress().partitions_left == 0);
    script.run_ms(COMPARED_MS);
}
