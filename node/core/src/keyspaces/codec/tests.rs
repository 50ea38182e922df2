//! Tests the keyspaces of `docs/internals/formats.md` against the code.

use std::collections::{BTreeMap, BTreeSet};

use starling_wire::{Ancestor, Durability, Level, LogRetention, StandbyPhase};

use super::*;
use crate::keyspaces::{Enforced, Fingerprint, Kind, Seal, SealStage, Stage, Standby, WriteRule};
use crate::testing::page::{self, stamp};

fn sample_settings() -> KeyspaceSpec {
    KeyspaceSpec {
        name: DEFAULT_KEYSPACE.into(),
        replication: 3,
        partitions: 16,
        write_level: Level::Count(2),
        read_level: Level::Quorum,
        durability: Durability::Sync,
        history_versions_max: Some(10),
        history_age_ms_max: Some(60_000),
        writes: WriteRule::Plain,
        is_read_only: false,
        ancestors: Vec::new(),
        log_retention: LogRetention::AgeMs(3_600_000),
        log_bytes: Some(1 << 30),
        has_compacted_log: false,
        kind: Kind::PLAIN,
        enforced: Enforced::default(),
        ttl_ms: None,
    }
}

fn sample(lifecycle: Lifecycle, ttl_ms: Option<u64>, ring: Option<Ring>) -> Keyspaces {
    let [began, ended] = [1500, 1600].map(|ms| HybridTime::new(ms, 0));
    let mut keyspaces = Keyspaces {
        by_id: Arc::default(),
        by_name: Arc::default(),
        made: [(NodeId(7), HybridTime::new(1000, 1))].into(),
        ring: ring.map(Arc::new),
        logins: Logins::default(),
        applied: Applied::default(),
    };
    keyspaces.insert(Arc::new(Keyspace {
        id: KeyspaceId::of(DEFAULT_KEYSPACE, Stamp::ZERO),
        contract: StoredContract::default(),
        settings: KeyspaceSpec { ttl_ms, ..sample_settings() },
        created: Stamp::ZERO,
        changed: stamp("2000.2@7"),
        import: Some(Import { source: 9, began, ended: Some(ended) }),
        lifecycle,
        starts: BTreeMap::new(),
    }));
    keyspaces
}

fn changed(bytes: &[u8], at: usize, to: &[u8]) -> Vec<u8> {
    [&bytes[..at], to, &bytes[at + to.len()..]].concat()
}

#[test]
fn the_page_has_the_keyspaces_with_their_prefixes() {
    page::check(&["Keyspace list"], &sample(Lifecycle::default(), None, None).encode());
    let lifecycle = Lifecycle {
        stage: Stage::Live { backed_up_ms: 3000 },
        is_protected: true,
        former: Some(KeyspaceId(258)),
        keeps_record_keys: false,
        seal: None,
        standby: None,
    };
    let mut all = sample(lifecycle, Some(60_000), Ring::decode(&page::example("Ring prefix")[5..]));
    all.logins = Logins { decided: stamp("2000.2@7"), are_required: true };
    all.note_applied(Fingerprint(9), stamp("2000.2@7"));
    let contract = StoredContract::decode(page::example("Contracts prefix")[17..].to_vec().into());
    let known = Keyspace::clone(all.get(DEFAULT_KEYSPACE).unwrap());
    all.insert(Arc::new(Keyspace { contract: contract.unwrap(), ..known }));
    let rows = page::rows("Keyspaces");
    let parts: Vec<_> = rows.iter().map(|row| row[1].split(['[', ']']).nth(1).unwrap()).collect();
    page::check(&parts, &all.encode());
    assert_eq!(Keyspaces::decode(&all.encode()), Some(all));
    // The padding stands in for the fields of further flags.
    let padded = [&page::example("Lives prefix")[5..], &[1, 0, 0, 0, 0, 0, 0, 0, 0]].concat();
    page::check_flags("Lives prefix", "flags", |flags| {
        Lifecycle::decode(&mut Reader(&changed(&padded, 0, &[flags]))).is_ok()
    });
}

#[test]
fn the_page_has_the_settings() {
    let bytes = settings::encode(&sample_settings());
    page::check(&["Settings"], &bytes);
    let with = |at, to: &[u8]| settings::decode(&changed(&bytes, at, to));
    page::check_variants("Settings", "write level", |level| {
        Some(with(2, &[level, 0]).or_else(|| with(2, &[level, 2]))?.write_level)
    });
    page::check_variants("Settings", "durability", |it| Some(with(6, &[it])?.durability));
    // The flags decide how many fields precede the name.
    page::check_flags("Settings", "flags", |flags| {
        [21, 29, 37].iter().any(|end| {
            settings::decode(&[&changed(&bytes[..*end], 7, &[flags])[..], b"name"].concat())
                .is_some()
        })
    });
}

#[test]
fn the_page_has_the_prefix_of_settings() {
    let kind =
        Kind::Topic { first_partitions: 6, has_key_index: true, compaction_lag_ms: Some(5000) };
    let enforced = Enforced { age: true, bytes: true, compaction_lag_ms_max: Some(60_000) };
    let ancestors = vec![Ancestor { id: 258, partitions: 6, lost_after_ms: Some(3000) }];
    let topic = KeyspaceSpec { kind, partitions: 12, enforced, ..sample_settings() };
    let spec = KeyspaceSpec { is_read_only: true, ancestors, ..topic };
    let bytes = spec.encode(&[(2, 70)].into());
    page::check(&["Settings prefix", "Settings"], &bytes);
    let table = KeyspaceSpec { has_compacted_log: true, log_bytes: None, ..sample_settings() };
    let table = table.encode(&BTreeMap::new());
    page::check_flags("Settings prefix", "flags", |flags| {
        [&bytes, &table].iter().any(|it| KeyspaceSpec::decode(&changed(it, 1, &[flags])).is_some())
    });
    let ordered = KeyspaceSpec { writes: WriteRule::Ordered, ..sample_settings() };
    let ordered = ordered.encode(&BTreeMap::new());
    page::check_flags("Settings prefix", "more flags", |flags| {
        KeyspaceSpec::decode(&changed(&ordered, 7, &[flags])).is_some()
    });
}

#[test]
fn the_page_has_seals_and_standbys() {
    let number = stamp("2000.2@7").time;
    let seal = Seal { number, stage: SealStage::Draining, follows_plain_writes: true };
    let standby = Standby { until_ms: 3000, phase: StandbyPhase::Stopped };
    let encoded = |lifecycle: Lifecycle| {
        let mut out = Writer::default();
        lifecycle.encode(None, &mut out);
        assert_eq!(Lifecycle::decode(&mut Reader(&out.0)).unwrap(), (lifecycle, None));
        out.0
    };
    let sealed = encoded(Lifecycle { seal: Some(seal), ..Lifecycle::default() });
    let following = encoded(Lifecycle { standby: Some(standby), ..Lifecycle::default() });
    page::check(&["Seal"], &sealed[9..]);
    page::check(&["Standby"], &following[9..]);
    let with = |bytes, last| Lifecycle::decode(&mut Reader(&changed(bytes, 17, &[last]))).ok();
    page::check_flags("Seal", "flags", |flags| with(&sealed, flags).is_some());
    page::check_variants("Standby", "phase", |it| Some(with(&following, it)?.0.standby?.phase));
}

#[test]
fn the_page_has_every_version_and_flag() {
    let source = page::source("keyspaces/codec.rs");
    let known: BTreeSet<_> = page::constants(&source, "u8").iter().map(|it| it.1).collect();
    let rows = page::rows("Keyspaces");
    assert_eq!(rows.iter().flat_map(|row| row[0].split(", ")).collect::<BTreeSet<_>>(), known);
    for (file, heading) in
        [("settings", "Settings"), ("prefix", "Settings prefix"), ("lifecycle", "Lives prefix")]
    {
        let (source, flags) =
            (page::source(format!("keyspaces/codec/{file}.rs")), page::choices(heading, "flags"));
        for (name, value) in page::constants(&source, "u8") {
            let is_listed = if name.contains("VERSION") {
                page::rows(heading)[0][2] == value
            } else {
                flags.iter().any(|(flag, _)| flag.to_string() == value)
            };
            assert!(is_listed, "{heading} lacks {name}");
        }
    }
}
