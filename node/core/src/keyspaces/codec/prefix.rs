//! The encoding of a [`KeyspaceSpec`] and the starts of its logs, which backups store too.
//!
//! Unless they all have their defaults, these fields precede the settings. They need data format 3.
//!
//! | field | size | meaning |
//! |---|---|---|
//! | version | 1 | 3 |
//! | flags | 1 | bit 0: a topic, bit 1: with a key index, bit 2: compacted. From data format 4 on, see [`Enforced`]: bit 3: age, bit 4: size, bit 5: deadline. From data format 5 on, bit 6: a compacted log outside topics |
//! | separator | 1 | or 0 |
//! | partitions | 8, if bit 0 | how many it has (4), and began with (4) |
//! | lag | 8, if bit 2 | milliseconds before a record is compacted away |
//! | deadline | 8, if bit 5 | milliseconds within which it is |
//! | starts | 4, and 12 each | their number; partition (4) and offset (8), by partition |

use starling_event::Reader;

use super::settings;
use crate::base::fields::Writer;
use crate::base::limits::STARTS_MAX;
use crate::keyspaces::{Enforced, KeyspaceSpec, Kind, Starts};

const VERSION: u8 = 3;
const TOPIC: u8 = 1;
const INDEXED: u8 = 2;
const COMPACTED: u8 = 4;
const AGE: u8 = 8;
const BYTES: u8 = 16;
const DEADLINE: u8 = 32;
const COMPACTED_LOG: u8 = 64;

/// The most that the fields of all keyspaces take, in bytes.
pub(super) const fn all_size_max(keyspaces: usize) -> usize {
    31 * keyspaces + 12 * STARTS_MAX
}

impl KeyspaceSpec {
    /// Encodes all but the time to live, which is stored apart.
    pub fn encode(&self, starts: &Starts) -> Vec<u8> {
        let Self { kind, enforced, has_compacted_log, .. } = *self;
        let is_plain = kind == Kind::PLAIN && !has_compacted_log;
        if is_plain && starts.is_empty() && enforced == Enforced::default() {
            return settings::encode(self);
        }
        let (lag_ms, deadline_ms) = (kind.compaction_lag_ms(), enforced.compaction_lag_ms_max);
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let flags = flag(kind.is_topic(), TOPIC | flag(kind.has_key_index(), INDEXED))
            | flag(lag_ms.is_some(), COMPACTED)
            | flag(enforced.age, AGE)
            | flag(enforced.bytes, BYTES)
            | flag(deadline_ms.is_some(), DEADLINE)
            | flag(has_compacted_log, COMPACTED_LOG);
        let mut out = Writer::default();
        out.u8(VERSION).u8(flags).u8(kind.separator().unwrap_or(0));
        if let Kind::Topic { first_partitions, .. } = kind {
            out.u32(self.partitions).u32(first_partitions);
        }
        for ms in lag_ms.into_iter().chain(deadline_ms) {
            out.u64(ms);
        }
        out.list(starts.iter(), |out, (partition, offset)| _ = out.u32(*partition).u64(*offset));
        [out.0, settings::encode(self)].concat()
    }

    /// Reverses [`Self::encode`]; `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<(Self, Starts)> {
        let [VERSION, flags @ 0..128, separator, rest @ ..] = bytes else {
            return Some((settings::decode(bytes)?, Starts::new()));
        };
        let (mut from, separator) = (Reader(rest), Some(*separator).filter(|it| *it != 0));
        let (kind, partitions) = if flags & TOPIC == 0 {
            (Kind::Keyed { separator }, None)
        } else {
            let (partitions, first_partitions) = (from.u32().ok()?, from.u32().ok()?);
            if separator.is_some() || !(1..=partitions).contains(&first_partitions) {
                return None;
            }
            let has_key_index = flags & INDEXED != 0;
            let compaction_lag_ms =
                if flags & COMPACTED == 0 { None } else { Some(from.u64().ok()?) };
            (Kind::Topic { first_partitions, has_key_index, compaction_lag_ms }, Some(partitions))
        };
        let compaction_lag_ms_max =
            if flags & DEADLINE == 0 { None } else { Some(from.u64().ok()?) };
        let enforced =
            Enforced { age: flags & AGE != 0, bytes: flags & BYTES != 0, compaction_lag_ms_max };
        let starts: Starts = from.list(|from| Ok((from.u32()?, from.u64()?))).ok()?;
        let plain = settings::decode(from.0)?;
        let logs = plain.partitions;
        let partitions = partitions.unwrap_or(logs);
        let has_compacted_log = flags & COMPACTED_LOG != 0;
        let spec = Self { kind, partitions, has_compacted_log, enforced, ..plain };
        let fits = spec.log_count() == logs && starts.keys().all(|partition| *partition < logs);
        (fits && spec.check_kind().is_ok()).then_some((spec, starts))
    }
}
