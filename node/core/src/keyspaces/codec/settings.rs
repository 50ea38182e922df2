//! The encoding of the settings that every keyspace has.
//!
//! | field | offset | size | meaning |
//! |---|---|---|---|
//! | version | 0 | 1 | 2 |
//! | replication | 1 | 1 | N, 1 to 16 |
//! | write level | 2 | 2 | number (1 one, 2 two, 3 quorum, 4 all, 5 count, 6 any), count or 0 |
//! | read level | 4 | 2 | the same; never 6 |
//! | durability | 6 | 1 | 1 sync, 2 interval |
//! | flags | 7 | 1 | bit 0: versions are bounded, bit 1: age is bounded, bit 2: conditional writes only, bit 3: logs are kept for an age, bit 4: for ever, bit 5: up to a size |
//! | versions | 8 | 4 | most versions of a key, or 0 |
//! | age | 12 | 8 | longest age of a replaced version in milliseconds, or 0 |
//! | partitions | 20 | 1 | the power of two |
//! | log age | 21 | 8, if bit 3 | milliseconds for which logs are kept |
//! | log size | 21 or 29 | 8, if bit 5 | bytes that are kept of each log |
//! | name | 21, 29 or 37 | 1 to 249 | to the end |
//!
//! Invariants:
//!
//! - Numbers are little-endian and never reused. Anything not listed above is refused.
//! - Decoded settings are valid.

use starling_event::Reader;
use starling_wire::{Durability, KEYSPACE_NAME_SIZE_MAX, Level, LogRetention};

use crate::keyspaces::{KeyspaceSpec, WriteRule};

const VERSION: u8 = 2;
const HEADER_SIZE: usize = 21;
const LOG_BOUNDS_SIZE: usize = 16;
/// Bits of the flags.
const LOG_AGE: u8 = 8;
const LOG_FOREVER: u8 = 16;
const LOG_BYTES: u8 = 32;
/// Size of the longest encoded settings.
pub(super) const SIZE_MAX: usize = HEADER_SIZE + LOG_BOUNDS_SIZE + KEYSPACE_NAME_SIZE_MAX;

pub(super) fn encode(settings: &KeyspaceSpec) -> Vec<u8> {
    let level = |level| match level {
        Level::One => [1, 0],
        Level::Two => [2, 0],
        Level::Quorum => [3, 0],
        Level::All => [4, 0],
        Level::Count(count) => [5, count],
        Level::Any => [6, 0],
    };
    let mut out = vec![VERSION, settings.replication];
    out.extend_from_slice(&level(settings.write_level));
    out.extend_from_slice(&level(settings.read_level));
    out.push(match settings.durability {
        Durability::Sync => 1,
        Durability::Interval => 2,
    });
    let versions = settings.history_versions_max;
    let age_ms = settings.history_age_ms_max;
    let bounds = u8::from(versions.is_some()) | u8::from(age_ms.is_some()) << 1;
    let log = match settings.log_retention {
        LogRetention::Node => 0,
        LogRetention::AgeMs(_) => LOG_AGE,
        LogRetention::Forever => LOG_FOREVER,
    };
    let log = log | settings.log_bytes.map_or(0, |_| LOG_BYTES);
    out.push(bounds | u8::from(settings.is_conditional_only()) << 2 | log);
    out.extend_from_slice(&versions.unwrap_or(0).to_le_bytes());
    out.extend_from_slice(&age_ms.unwrap_or(0).to_le_bytes());
    out.push(u8::try_from(settings.log_count().trailing_zeros()).expect("at most 32"));
    assert_eq!(out.len(), HEADER_SIZE);
    if let LogRetention::AgeMs(ms) = settings.log_retention {
        out.extend_from_slice(&ms.to_le_bytes());
    }
    out.extend(settings.log_bytes.into_iter().flat_map(u64::to_le_bytes));
    out.extend_from_slice(settings.name.as_bytes());
    out
}

/// Decodes settings; `None` unless the bytes are exactly valid settings.
pub(super) fn decode(bytes: &[u8]) -> Option<KeyspaceSpec> {
    let mut from = Reader(bytes);
    let header: [u8; HEADER_SIZE] = from.array().ok()?;
    let level = |number, count| {
        Some(match (number, count) {
            (1, 0) => Level::One,
            (2, 0) => Level::Two,
            (3, 0) => Level::Quorum,
            (4, 0) => Level::All,
            (5, count) => Level::Count(count),
            (6, 0) => Level::Any,
            _ => return None,
        })
    };
    let versions = u32::from_le_bytes(*header[8..].first_chunk()?);
    let age_ms = u64::from_le_bytes(*header[12..].first_chunk()?);
    if header[0] != VERSION
        || header[7] >= 2 * LOG_BYTES
        || (header[7] & 1 == 0 && versions != 0)
        || (header[7] & 2 == 0 && age_ms != 0)
    {
        return None;
    }
    let log_retention = match header[7] & (LOG_AGE | LOG_FOREVER) {
        0 => LogRetention::Node,
        LOG_AGE => LogRetention::AgeMs(from.u64().ok()?),
        LOG_FOREVER => LogRetention::Forever,
        _ => return None,
    };
    let log_bytes = if header[7] & LOG_BYTES == 0 { None } else { Some(from.u64().ok()?) };
    let settings = KeyspaceSpec {
        replication: header[1],
        partitions: 1_u32.checked_shl(header[20].into())?,
        write_level: level(header[2], header[3])?,
        read_level: level(header[4], header[5])?,
        durability: match header[6] {
            1 => Durability::Sync,
            2 => Durability::Interval,
            _ => return None,
        },
        history_versions_max: (header[7] & 1 != 0).then_some(versions),
        history_age_ms_max: (header[7] & 2 != 0).then_some(age_ms),
        writes: if header[7] & 4 == 0 { WriteRule::Plain } else { WriteRule::ConditionalOnly },
        log_retention,
        log_bytes,
        ..KeyspaceSpec::named(std::str::from_utf8(from.0).ok()?)
    };
    settings.check().ok()?;
    Some(settings)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_level() -> impl Strategy<Value = Level> {
        prop_oneof![
            Just(Level::One),
            Just(Level::Two),
            Just(Level::Quorum),
            Just(Level::All),
            (0..20_u8).prop_map(Level::Count),
            Just(Level::Any),
        ]
    }

    fn any_log_retention() -> impl Strategy<Value = LogRetention> {
        let age = any::<u64>().prop_map(LogRetention::AgeMs);
        prop_oneof![Just(LogRetention::Node), age, Just(LogRetention::Forever)]
    }

    prop_compose! {
        fn any_settings()(
            name in "[a-z0-9._-]{0,66}",
            replication in 0..20_u8,
            power in 0..20_u32,
            write_level in any_level(),
            read_level in any_level(),
            sync in any::<bool>(),
            history_versions_max in any::<Option<u32>>(),
            history_age_ms_max in any::<Option<u64>>(),
            writes in prop::sample::select(&[WriteRule::Plain, WriteRule::ConditionalOnly]),
            log_retention in any_log_retention(),
            log_bytes in any::<Option<u64>>(),
        ) -> KeyspaceSpec {
            let durability = if sync { Durability::Sync } else { Durability::Interval };
            KeyspaceSpec {
                replication,
                partitions: 1 << power,
                write_level,
                read_level,
                durability,
                history_versions_max,
                history_age_ms_max,
                writes,
                log_retention,
                log_bytes,
                ..KeyspaceSpec::named(&name)
            }
        }
    }

    proptest! {
        #[test]
        fn valid_settings_roundtrip_and_others_are_refused(settings in any_settings()) {
            let bytes = encode(&settings);
            let valid = settings.check().is_ok();
            prop_assert_eq!(decode(&bytes), valid.then_some(settings));
        }

        #[test]
        fn any_bytes_are_refused_or_canonical(bytes in prop::collection::vec(0..8_u8, 0..30)) {
            if let Some(settings) = decode(&bytes) {
                prop_assert_eq!(encode(&settings), bytes);
            }
        }
    }

    #[test]
    fn the_bytes_never_change() {
        let settings = KeyspaceSpec {
            replication: 3,
            partitions: 16,
            write_level: Level::Quorum,
            read_level: Level::Count(2),
            durability: Durability::Sync,
            history_versions_max: Some(10),
            history_age_ms_max: None,
            writes: WriteRule::Plain,
            log_retention: LogRetention::Node,
            log_bytes: None,
            ..KeyspaceSpec::named("orders")
        };
        let mut expected = vec![2, 3, 3, 0, 5, 2, 1, 1, 10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 4];
        expected.extend_from_slice(b"orders");
        assert_eq!(encode(&settings), expected);
        let for_a_second = KeyspaceSpec { log_retention: LogRetention::AgeMs(1000), ..settings };
        expected[7] |= 8;
        expected.splice(21..21, [0xe8, 3, 0, 0, 0, 0, 0, 0]);
        assert_eq!(encode(&for_a_second), expected);
    }
}
