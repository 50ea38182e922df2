//! Trials of retention: quiet logs beside a topic that gets many times what the change logs hold.

use starling_core::format::{self, NodeFormats};
use starling_storage::Disk;
use starling_wire::{KeyspaceSettings, Layout, Level, LogRetention, Topic};

use super::changing::replace;
use super::scripts::put;
use crate::Script;
use crate::history::History;

const QUIET: &str = "quiet";
const BUSY: &str = "busy";
/// Nodes have met, and have done their background work, after this long, in milliseconds.
const SETTLED_MS: u64 = 4_000;

/// Three nodes whose change logs have dropped the few records of `default` and of a quiet topic.
fn flooded(seed: u64, quiet: LogRetention) -> Script {
    flooded_in(format::NEWEST, seed, quiet)
}

/// As [`flooded`], in this data format.
fn flooded_in(format: u32, seed: u64, quiet: LogRetention) -> Script {
    let mut script = Script::recorded_with(seed, 3, |settings| {
        settings.formats = NodeFormats::at(format);
        let storage = &mut settings.storage;
        (storage.change_bytes_max, storage.change_segment_bytes_max) = (4 << 10, 1 << 10);
        storage.log_buffer_bytes_max = 4 << 10;
    });
    let topic = Some(Topic { has_key_index: false, ..Topic::new(1) });
    for (name, log_retention) in [(QUIET, quiet), (BUSY, LogRetention::Node)] {
        let settings = KeyspaceSettings { replication: 3, log_retention, ..Default::default() };
        script.create(name, (settings, Layout { topic, separator: None }), 1);
    }
    for key in ["k0", "k1", "k2"] {
        script.call(1, put(key, Level::All));
        script.send_batch(1, (QUIET, 0), None, &[key, key]);
    }
    (0..200).for_each(|_| _ = script.send_batch(2, (BUSY, 0), None, &["k0", "k1", "k2"]));
    script.run_ms(SETTLED_MS);
    script
}

/// Restarts a node without the files of its archives, as after a repair.
fn lose_archives(script: &mut Script, id: u64) {
    script.crash(id);
    let disk = script.disk(id);
    for dir in disk.list("archive").unwrap_or_default().iter().map(|name| format!("archive/{name}"))
    {
        for name in disk.list(&dir).expect("it was listed") {
            disk.remove(&format!("{dir}/{name}")).expect("it was listed");
        }
        disk.sync_dir(&dir).expect("the disk has no faults");
    }
    script.start(id);
    script.run_ms(SETTLED_MS);
}

/// Nothing else happens.
pub(super) fn busy_neighbour(seed: u64) -> History {
    flooded(seed, LogRetention::Node).finish()
}

/// The power of all nodes fails.
pub(super) fn power_cut_after_handover(seed: u64) -> History {
    let mut script = flooded(seed, LogRetention::Node);
    script.nodes().for_each(|id| script.crash(id));
    script.finish()
}

/// All disks are full for a while.
pub(super) fn full_disks(seed: u64) -> History {
    let mut script = flooded(seed, LogRetention::Forever);
    script.nodes().for_each(|id| _ = script.fill_disk(id));
    script.run_ms(SETTLED_MS);
    script.finish()
}

/// Each node in turn loses its archives.
pub(super) fn healed_log(seed: u64) -> History {
    let mut script = flooded(seed, LogRetention::Node);
    script.nodes().for_each(|id| lose_archives(&mut script, id));
    script.finish()
}

/// Consumers read while the only node with the oldest records is down.
pub(super) fn last_copy_away(seed: u64) -> History {
    let mut script = flooded(seed, LogRetention::Node);
    script.isolate(3);
    script.cut(1, 2);
    (1..=2).for_each(|id| lose_archives(&mut script, id));
    script.crash(3);
    script.heal();
    script.run_ms(SETTLED_MS);
    (0..4).for_each(|_| script.try_logs(QUIET, 1));
    script.finish()
}

/// The logs move to two other nodes.
pub(super) fn moved_logs(seed: u64) -> History {
    let mut script = flooded(seed, LogRetention::Node);
    for old in 2..=3 {
        let new = script.join("");
        script.edit(1, replace(old, new));
        script.settle();
    }
    script.finish()
}

/// The quiet topic keeps its records for a second.
pub(super) fn short_retention(seed: u64) -> History {
    let mut script = flooded(seed, LogRetention::AgeMs(1_000));
    script.send_batch(1, (QUIET, 0), None, &["k0"]);
    script.run_ms(60_000);
    script.finish()
}

/// All clocks are a month ahead for a while.
pub(super) fn month_ahead(seed: u64) -> History {
    let mut script = flooded(seed, LogRetention::Node);
    script.nodes().for_each(|id| script.skew(id, 30 * 24 * 3_600_000));
    script.run_ms(SETTLED_MS);
    script.finish()
}

/// The quiet topic gets a retention of a second while that has no effect. Then the data format rises.
pub(super) fn upgrade(seed: u64) -> History {
    let mut script = flooded_in(format::RETENTION - 1, seed, LogRetention::AgeMs(1_000));
    script.upgrade();
    script.run_ms(60_000);
    script.finish()
}
