//! The encoding of a keyspace's [`Lifecycle`] and time to live.
//!
//! It has flags (1 byte: the stage 0 live, 1 restoring, 2 dropped; bit 2: protected, bit 3:
//! restored, bit 4: values expire, bit 5: keeps the keys of records), the number of the stage (8),
//! the former id (8) if it was restored, and the time to live in milliseconds (8) if values expire.

use starling_event::{DecodeError, Reader};
use starling_storage::KeyspaceId;

use crate::base::fields::Writer;
use crate::keyspaces::settings::is_ttl;
use crate::keyspaces::{Lifecycle, Stage};

const PROTECTED: u8 = 4;
const RESTORED: u8 = 8;
const EXPIRING: u8 = 16;
const RECORD_KEYS: u8 = 32;

impl Lifecycle {
    /// Its greatest size when encoded.
    pub(super) const SIZE_MAX: usize = 25;

    pub(super) fn encode(self, ttl_ms: Option<u64>, out: &mut Writer) {
        let (stage, number) = match self.stage {
            Stage::Live { backed_up_ms } => (0, backed_up_ms),
            Stage::Restoring { disks } => (1, disks),
            Stage::Dropped { at_ms } => (2, at_ms),
        };
        let protected = if self.is_protected { PROTECTED } else { 0 };
        let fields = self.former.map_or(0, |_| RESTORED) | ttl_ms.map_or(0, |_| EXPIRING);
        let keys = if self.keeps_record_keys { RECORD_KEYS } else { 0 };
        out.u8(stage | protected | keys | fields).u64(number);
        for field in self.former.map(|former| former.0).into_iter().chain(ttl_ms) {
            out.u64(field);
        }
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Result<(Self, Option<u64>), DecodeError> {
        let (flags, number) = (from.u8()?, from.u64()?);
        let stage = match flags & !(PROTECTED | RESTORED | EXPIRING | RECORD_KEYS) {
            0 => Stage::Live { backed_up_ms: number },
            1 => Stage::Restoring { disks: number },
            2 => Stage::Dropped { at_ms: number },
            _ => return Err(DecodeError::Corrupt("stage")),
        };
        let former = if flags & RESTORED == 0 { None } else { Some(KeyspaceId(from.u64()?)) };
        let ttl_ms = if flags & EXPIRING == 0 { None } else { Some(from.u64()?) };
        if !ttl_ms.is_none_or(is_ttl) {
            return Err(DecodeError::Corrupt("time to live"));
        }
        let (is_protected, keeps_record_keys) = (flags & PROTECTED != 0, flags & RECORD_KEYS != 0);
        Ok((Self { stage, is_protected, former, keeps_record_keys }, ttl_ms))
    }
}
