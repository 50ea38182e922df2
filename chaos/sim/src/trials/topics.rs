//! Trials of topics.

use starling_storage::RequestId;
use starling_wire::{Condition, KeyspaceSettings, Layout, LogRetention, Topic};

use super::appends::keep_from_log;
use crate::Script;
use crate::history::History;
use crate::topics::get;

const TOPIC: &str = "topic";
const PRODUCER: u64 = 7;
/// Nodes that have restarted have met after this long, in milliseconds.
const MET_MS: u64 = 2_000;

fn with_topic(mut script: Script, topic: Topic) -> Script {
    let settings = KeyspaceSettings {
        replication: 3,
        log_retention: LogRetention::Forever,
        ..KeyspaceSettings::default()
    };
    script.create(
        TOPIC,
        (settings, Layout { topic: Some(topic), separator: None }),
        topic.partitions,
    );
    script
}

/// A numbered producer repeats a batch at another node, and skips one.
pub(super) fn batches(seed: u64) -> History {
    let mut script = with_topic(Script::recorded(seed, 3), Topic::new(1));
    let send = |script: &mut Script, id, sequence| {
        let first = RequestId { client: PRODUCER, sequence };
        script.send_batch(id, (TOPIC, 0), Some(first), &["k0", "k1", "k0"])
    };
    let first = send(&mut script, 1, 0);
    script.repeat_batches(2, TOPIC, &[first]);
    send(&mut script, 3, 3);
    script.repeat_batches(1, TOPIC, &[first]);
    send(&mut script, 2, 9);
    script.read_topic(TOPIC, 1);
    script.finish()
}

/// Batches that the log has are repeated together, with numbers and without.
pub(super) fn joined_batches(seed: u64) -> History {
    let mut script = with_topic(Script::recorded(seed, 3), Topic::new(1));
    let [first, plain, second, other] = [Some(0), None, Some(2), None].map(|sequence| {
        let first = sequence.map(|sequence| RequestId { client: PRODUCER, sequence });
        script.send_batch(1, (TOPIC, 0), first, &["k0", "k1"])
    });
    script.repeat_batches(1, TOPIC, &[plain, other]);
    script.repeat_batches(2, TOPIC, &[first, second]);
    script.read_topic(TOPIC, 1);
    script.finish()
}

/// The power of all nodes fails while a batch is only in their write-ahead logs.
pub(super) fn power_after_batch(seed: u64) -> History {
    let mut script = with_topic(Script::recorded(seed, 3), Topic::new(1));
    script.send_batch(1, (TOPIC, 0), None, &["k0", "k1"]);
    script.run_ms(100 * (seed % 4));
    script.nodes().for_each(|id| script.crash(id));
    script.nodes().for_each(|id| script.start(id));
    script.run_ms(MET_MS);
    script.read_topic(TOPIC, 1);
    script.finish()
}

/// A replica misses the cut of a batch, and read repair brings it one of the records.
pub(super) fn repaired_record(seed: u64) -> History {
    let mut script = with_topic(Script::recorded(seed, 3), Topic::new(1));
    let homes = script.homes_of(TOPIC, 0);
    let behind = homes[1 + usize::from(seed.is_multiple_of(2))];
    keep_from_log(&mut script, behind);
    script.send_batch(homes[0], (TOPIC, 0), None, &["k0", "k1", "k2"]);
    script.read_keys(behind, TOPIC, get(TOPIC, "k1".into()));
    script.lose_stalled();
    script.finish()
}

/// The newest record of a key is not in the partition that the key hashes to.
pub(super) fn key_away_from_home(seed: u64) -> History {
    let mut script = with_topic(Script::recorded(seed, 3), Topic::new(2));
    let home = script.history().keyspaces[TOPIC].partitioning.partition_of(b"k0");
    script.send_batch(1, (TOPIC, 1 - home), None, &["k0"]);
    script.read_keys(2, TOPIC, get(TOPIC, "k0".into()));
    script.put_if(3, TOPIC, "k0".into(), Condition::Absent);
    script.delete_key(1, TOPIC, "k0".into());
    script.finish()
}

/// A compacted topic gets many records of one key, and between them the only ones of others.
pub(super) fn compaction(seed: u64) -> History {
    let script = Script::recorded_with(seed, 3, |settings| {
        let storage = &mut settings.storage;
        (storage.change_bytes_max, storage.change_segment_bytes_max) = (8 << 10, 2 << 10);
        (storage.memtable_bytes_max, storage.wal_segment_bytes_max) = (8 << 10, 16 << 10);
        storage.logs.expire_interval_ms = 500;
    });
    let mut script = with_topic(script, Topic { compaction_lag_ms: Some(0), ..Topic::new(1) });
    for number in 1..=60 {
        script.send_batch(1, (TOPIC, 0), None, &["k0", &format!("k{number}"), "k0"]);
        script.run_ms(30);
    }
    script.run_ms(MET_MS);
    script.read_topic(TOPIC, 1);
    script.finish()
}
