//! The encoding of a [`KeyspaceSpec`] and the starts of its logs, which backups store too.
//!
//! Unless they all have their defaults, these fields precede the settings. They need data format 3.
//!
//! | field | size | meaning |
//! |---|---|---|
//! | version | 1 | 3 |
//! | flags | 1 | bit 0: a topic, bit 1: with a key index, bit 2: compacted. From data format 4 on, see [`Enforced`]: bit 3: age, bit 4: size, bit 5: deadline. From data format 5 on, bit 6: a compacted log outside topics. From data format 6 on, bit 7: there are more flags |
//! | separator | 1 | or 0 |
//! | partitions | 8, if bit 0 | how many it has (4), and began with (4) |
//! | lag | 8, if bit 2 | milliseconds before a record is compacted away |
//! | deadline | 8, if bit 5 | milliseconds within which it is |
//! | starts | 4, and 12 each | their number; partition (4) and offset (8), by partition |
//! | more flags | 1, if bit 7 | bit 0: ordered, bit 1: read-only |
//! | ancestors | 4, and 20 each, if bit 7 | their number; id (8), partitions (4), and the time after which events were lost or 0 (8) |

use starling_event::Reader;
use starling_wire::Ancestor;

use super::settings;
use crate::base::fields::Writer;
use crate::base::limits::STARTS_MAX;
use crate::keyspaces::{Enforced, KeyspaceSpec, Kind, Starts, WriteRule};

const VERSION: u8 = 3;
const TOPIC: u8 = 1;
const INDEXED: u8 = 2;
const COMPACTED: u8 = 4;
const AGE: u8 = 8;
const BYTES: u8 = 16;
const DEADLINE: u8 = 32;
const COMPACTED_LOG: u8 = 64;
const EXTENDED: u8 = 128;
const ORDERED: u8 = 1;
const READ_ONLY: u8 = 2;
/// The size of an encoded ancestor.
pub(super) const ANCESTOR_SIZE: usize = 20;

/// The most that the fields of all keyspaces take without their ancestors, in bytes.
pub(super) const fn all_size_max(keyspaces: usize) -> usize {
    36 * keyspaces + 12 * STARTS_MAX
}

impl KeyspaceSpec {
    /// Encodes all but the time to live, which is stored apart.
    pub fn encode(&self, starts: &Starts) -> Vec<u8> {
        let Self { kind, enforced, has_compacted_log, .. } = *self;
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let more_flags =
            flag(self.writes == WriteRule::Ordered, ORDERED) | flag(self.is_read_only, READ_ONLY);
        let is_extended = more_flags != 0 || !self.ancestors.is_empty();
        let is_plain = kind == Kind::PLAIN && !has_compacted_log && !is_extended;
        if is_plain && starts.is_empty() && enforced == Enforced::default() {
            return settings::encode(self);
        }
        let (lag_ms, deadline_ms) = (kind.compaction_lag_ms(), enforced.compaction_lag_ms_max);
        let flags = flag(kind.is_topic(), TOPIC | flag(kind.has_key_index(), INDEXED))
            | flag(lag_ms.is_some(), COMPACTED)
            | flag(enforced.age, AGE)
            | flag(enforced.bytes, BYTES)
            | flag(deadline_ms.is_some(), DEADLINE)
            | flag(has_compacted_log, COMPACTED_LOG)
            | flag(is_extended, EXTENDED);
        let mut out = Writer::default();
        out.u8(VERSION).u8(flags).u8(kind.separator().unwrap_or(0));
        if let Kind::Topic { first_partitions, .. } = kind {
            out.u32(self.partitions).u32(first_partitions);
        }
        for ms in lag_ms.into_iter().chain(deadline_ms) {
            out.u64(ms);
        }
        out.list(starts.iter(), |out, (partition, offset)| _ = out.u32(*partition).u64(*offset));
        if is_extended {
            out.u8(more_flags).list(&self.ancestors, |out, it| {
                out.u64(it.id).u32(it.partitions).u64(it.lost_after_ms.unwrap_or(0));
            });
        }
        [out.0, settings::encode(self)].concat()
    }

    /// Reverses [`Self::encode`]; `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<(Self, Starts)> {
        let [VERSION, flags, separator, rest @ ..] = bytes else {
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
        let (more_flags, ancestors) =
            if flags & EXTENDED == 0 { (0, Vec::new()) } else { decode_extension(&mut from)? };
        let mut plain = settings::decode(from.0)?;
        if more_flags & ORDERED != 0 {
            plain.writes = WriteRule::Ordered;
        }
        let is_read_only = more_flags & READ_ONLY != 0;
        let logs = plain.partitions;
        let partitions = partitions.unwrap_or(logs);
        let has_compacted_log = flags & COMPACTED_LOG != 0;
        let spec = Self {
            kind,
            partitions,
            is_read_only,
            has_compacted_log,
            enforced,
            ancestors,
            ..plain
        };
        let fits = spec.log_count() == logs && starts.keys().all(|partition| *partition < logs);
        (fits && spec.check_kind().is_ok()).then_some((spec, starts))
    }
}

/// Reads the further flags and the ancestors.
fn decode_extension(from: &mut Reader<'_>) -> Option<(u8, Vec<Ancestor>)> {
    let flags = from.u8().ok().filter(|flags| flags & !(ORDERED | READ_ONLY) == 0)?;
    let ancestor = |from: &mut Reader<'_>| {
        let (id, partitions) = (from.u64()?, from.u32()?);
        Ok(Ancestor { id, partitions, lost_after_ms: Some(from.u64()?).filter(|ms| *ms > 0) })
    };
    let ancestors: Vec<Ancestor> = from.list(ancestor).ok()?;
    let are_valid = ancestors.len() <= KeyspaceSpec::ANCESTORS_MAX
        && ancestors.iter().all(|it| it.partitions > 0);
    are_valid.then_some((flags, ancestors))
}
