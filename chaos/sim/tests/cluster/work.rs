//! The judge of work: what nodes read and write follows what changes, not what they hold.
//!
//! Two clusters get the same changes. One holds ten times as many keys as the other.

use bytes::Bytes;
use starling_sim::Script;
use starling_storage::{Config, LogsConfig, PurgeStage, Traffic, TreeConfig, Work};
use starling_wire::codec::{Blob, List};
use starling_wire::{EraseRequest, ErasuresRequest, KeyspaceSettings, Level, Request, Response};

use crate::support::{settings, write, written};

const SOME_KEYS: u64 = 3_000;
const HOT_KEYS: u64 = 100;
/// The larger cluster may do this many times the work, and this many bytes more: its tables have
/// one more level, and longer lists of blocks.
const FACTOR: u64 = 2;
const SLACK_BYTES: u64 = 100 << 10;

fn key(number: u64) -> Vec<u8> {
    format!("key {number:06}").into_bytes()
}

/// A value that does not compress.
fn value(number: u64) -> Vec<u8> {
    let word =
        |place: u64| (number * 16 + place + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    (0..16).flat_map(|place| word(place).wrapping_pow(3).to_le_bytes()).collect()
}

fn put_all(world: &mut Script, keyspace: &str, puts: impl Iterator<Item = (u64, u64)>) {
    let puts: Vec<(u64, u64)> = puts.collect();
    for batch in puts.chunks(50) {
        let mut send = |&(number, version): &(u64, u64)| {
            let put = write(keyspace, &key(number), Some(&value(number + version)), Level::Quorum);
            world.send(1, world.header(5_000), put)
        };
        let pending: Vec<_> = batch.iter().map(&mut send).collect();
        for put in pending {
            written(world.wait(put));
        }
    }
}

/// Three nodes with these many keys in `large`, and a few in `small`. Both keep one version.
fn cluster(keys: u64) -> Script {
    let tree = TreeConfig {
        block_bytes: 1 << 10,
        // A quarter as much caches the change log, and must hold all of it. Otherwise the samples that
        // each log takes of its recent events cost more or less by chance. The larger cluster's
        // tables are still several times as large as this.
        block_cache_bytes: 1 << 20,
        table_bytes_max: 64 << 10,
        ..TreeConfig::default()
    };
    let storage = Config {
        memtable_bytes_max: 64 << 10,
        wal_segment_bytes_max: 96 << 10,
        change_segment_bytes_max: 32 << 10,
        change_bytes_max: 128 << 10,
        request_age_ms: 0,
        reserve_bytes: 8 << 10,
        tree,
        logs: LogsConfig { saved_max: 256, ..LogsConfig::default() },
        ..Config::default()
    };
    let mut world = Script::with_storage(51, 3, storage);
    for name in ["large", "small"] {
        let settings = KeyspaceSettings { history_versions_max: Some(1), ..settings(name, 3) };
        world.ask(1, Request::KeyspaceCreate { settings });
    }
    put_all(&mut world, "small", (0..HOT_KEYS).map(|number| (number, 0)));
    put_all(&mut world, "large", (0..keys).map(|number| (number, 0)));
    world.run_ms(30_000);
    world
}

/// Overwrites the same keys for 20 s, during which replicas compare their data several times.
fn overwrite(world: &mut Script) {
    for version in 1..=20 {
        put_all(world, "large", (0..HOT_KEYS).map(|number| (number, version)));
        world.run_ms(1_000);
    }
}

fn restart(world: &mut Script) {
    world.stop(3);
    put_all(world, "large", (0..HOT_KEYS).map(|number| (number, 50)));
    world.start(3);
    // Logs are reviewed for compaction only once a minute.
    world.run_ms(80_000);
}

/// The new disk never gets the versions that the others have dropped, so its digests differ.
fn replace_disk(world: &mut Script) {
    world.replace_disk(3);
    world.start(3);
    world.run_ms(60_000);
    overwrite(world);
}

fn erase(world: &mut Script) {
    let keys = EraseRequest::Keys(List(vec![Blob(Bytes::from(key(7)))]));
    let erased = world.ask(1, Request::Erase { keyspace: "small".into(), request: keys });
    assert!(matches!(erased, Response::Erase(_)), "{erased:?}");
    world.ask(1, Request::Erasures(ErasuresRequest::Hurry));
    world.run_ms(20_000);
    assert!(world.nodes().all(|id| world.storage(id).erasure_report().stage == PurgeStage::Done));
}

/// The bytes that each kind of work has read and written so far. The checkers' own reads count as
/// [`Work::Other`].
fn traffic(world: &Script) -> Vec<(String, u64)> {
    let kinds = Work::ALL.into_iter().filter(|(work, _)| *work != Work::Other);
    let both_ways = |(work, name)| {
        let Traffic { read, written } = world.disk_traffic(work);
        [(format!("{name} reads"), read), (format!("{name} writes"), written)]
    };
    kinds.flat_map(both_ways).collect()
}

#[test]
fn work_does_not_grow_with_the_data() {
    let mut worlds = [cluster(SOME_KEYS), cluster(10 * SOME_KEYS)];
    let mut faults = Vec::new();
    let mut judge = |worlds: &mut [Script; 2], what: &str, act: fn(&mut Script)| {
        let [some, much] = worlds.each_mut().map(|world| {
            // A merge that earlier writes have made due would be charged to this act. Over time, the
            // cost of merges is bounded by a test in `storage/src/tree/pick.rs`.
            world.merge(&[1, 2, 3]);
            world.run_ms(10_000);
            let before = traffic(world);
            act(world);
            let spent = traffic(world).into_iter().zip(before);
            spent.map(|((name, after), (_, before))| (name, after - before)).collect::<Vec<_>>()
        });
        for ((name, some), (_, much)) in some.into_iter().zip(much) {
            let finding = format!("{what}: {name} {much} bytes instead of {some}");
            faults.extend((much > FACTOR * some + SLACK_BYTES).then_some(finding));
        }
    };
    judge(&mut worlds, "an idle minute", |world| world.run_ms(60_000));
    judge(&mut worlds, "overwrites", overwrite);
    judge(&mut worlds, "a restart", restart);
    judge(&mut worlds, "another restart", restart);
    judge(&mut worlds, "an erasure", erase);
    worlds.iter_mut().for_each(replace_disk);
    judge(&mut worlds, "a restart of a new disk", restart);
    assert!(faults.is_empty(), "{faults:#?}");
}
