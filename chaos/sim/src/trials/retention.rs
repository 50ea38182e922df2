//! Trials of retention: quiet logs beside a keyspace that gets many times what the change logs hold.

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_core::format::{self, Features, NodeFormats};
use starling_storage::{Disk, LogId};
use starling_wire::{KeyspaceSettings, Layout, Level, LogRetention, Topic};

use super::changing::{put_value, replace};
use super::scripts::put;
use crate::Script;
use crate::history::History;

const QUIET: &str = "quiet";
const BUSY: &str = "busy";
/// The keys of each batch in [`bulky`].
const BATCH: [&str; 2] = ["k0", "k1"];
/// Nodes have met, and have done their background work, after this long, in milliseconds.
const SETTLED_MS: u64 = 4_000;
/// This byte of a segment is among the records of its first frame.
const IN_FIRST_FRAME: u64 = 80;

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

/// Three nodes whose disks hold mostly tables and archives of `default`. The change logs have handed over each batch
/// of a quiet topic by itself, so its archive has several files of several frames, with one batch in each frame.
fn bulky(seed: u64) -> Script {
    let mut script = Script::recorded_with(seed, 3, |settings| {
        let storage = &mut settings.storage;
        (storage.change_bytes_max, storage.change_segment_bytes_max) = (128 << 10, 64 << 10);
        (storage.memtable_bytes_max, storage.wal_segment_bytes_max) = (64 << 10, 96 << 10);
        (storage.log_buffer_bytes_max, storage.reserve_bytes) = (64 << 10, 1 << 20);
    });
    script.keep_logs_forever();
    let topic = Some(Topic { has_key_index: false, ..Topic::new(1) });
    let settings = KeyspaceSettings { replication: 3, ..Default::default() };
    script.create(QUIET, (settings, Layout { topic, separator: None }), 1);
    // What can be compressed takes little room.
    let (mut random, mut payload) = (ChaCha8Rng::seed_from_u64(seed), vec![0; 16 << 10]);
    for round in 0..10 {
        script.send_batch(1, (QUIET, 0), None, &BATCH);
        for number in 0..24 {
            random.fill_bytes(&mut payload);
            script.call(2, put_value(&format!("bulk-{round}-{number}"), &payload));
            script.run_ms(50);
        }
        script.run_ms(SETTLED_MS);
    }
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

/// Only node 3 has the oldest records, and it is down.
fn without_last_copy(seed: u64) -> Script {
    let mut script = flooded(seed, LogRetention::Node);
    script.isolate(3);
    script.cut(1, 2);
    (1..=2).for_each(|id| lose_archives(&mut script, id));
    script.crash(3);
    script.heal();
    script.run_ms(SETTLED_MS);
    script
}

/// Consumers read while the only node with the oldest records is down.
pub(super) fn last_copy_away(seed: u64) -> History {
    let mut script = without_last_copy(seed);
    (0..4).for_each(|_| script.try_logs(QUIET, 1));
    script.finish()
}

/// An operator asks for the status while that node is down, and while the others fetch from it.
pub(super) fn status_while_lacking(seed: u64) -> History {
    let mut script = without_last_copy(seed);
    (1..=2).for_each(|id| script.inspect_status(id));
    script.start(3);
    for _ in 0..20 {
        script.run_ms(SETTLED_MS / 20);
        (1..=2).for_each(|id| script.inspect_status(id));
    }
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
    let old_format = Features::first_format_with(Features::has_short_retention) - 1;
    let mut script = flooded_in(old_format, seed, LogRetention::AgeMs(1_000));
    script.upgrade();
    script.run_ms(60_000);
    script.finish()
}

/// Each node is asked what its disk holds.
pub(super) fn counted_bytes(seed: u64) -> History {
    let mut script = bulky(seed);
    script.nodes().for_each(|id| script.inspect_bytes(id));
    script.finish()
}

/// A bit flips in the first frame of the second file of an archive, and the disk is repaired.
pub(super) fn damaged_archive(seed: u64) -> History {
    let mut script = bulky(seed);
    let quiet = &script.history().keyspaces[QUIET];
    let log = LogId { keyspace: quiet.id, partition: quiet.partitioning.ring_partition(0) };
    script.inspect_repair(1 + seed % 3, |disk| {
        let dir = format!("archive/{:020}-{:010}", log.keyspace.0, log.partition);
        let names = disk.list(&dir).expect("the log has an archive");
        let stem = names
            .iter()
            .filter_map(|name| name.strip_suffix(".log"))
            .nth(1)
            .expect("it has several files");
        disk.flip_bit(&format!("{dir}/{stem}.log"), IN_FIRST_FRAME, 0);
        // Records count from 1, and offsets from 0.
        let first = stem.parse::<u64>().expect("it is named after its first record") - 1;
        (log, first..first + BATCH.len() as u64)
    });
    script.run_ms(SETTLED_MS);
    script.finish()
}
