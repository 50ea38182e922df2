//! The encoding of a keyspace's [`Lifecycle`] and time to live.
//!
//! It has flags (1 byte: the stage 0 live, 1 restoring, 2 dropped; bit 2: protected, bit 3:
//! restored, bit 4: values expire, bit 5: keeps the keys of records), the number of the stage (8),
//! the former id (8) if it was restored, and the time to live in milliseconds (8) if values expire.
//!
//! From data format 6 on, bit 6 adds a [`Seal`]: its number (8) and flags (1: bit 0: draining, bit 1:
//! follows plain writes). Bit 7 adds a [`Standby`]: its time (8) and its phase (1). No keyspace has both.

use starling_clock::HybridTime;
use starling_event::{DecodeError, Reader};
use starling_storage::KeyspaceId;
use starling_wire::StandbyPhase;

use crate::base::fields::Writer;
use crate::keyspaces::settings::is_ttl;
use crate::keyspaces::{Lifecycle, Seal, SealStage, Stage, Standby};

const RESTORING: u8 = 1;
const DROPPED: u8 = 2;
const PROTECTED: u8 = 4;
const RESTORED: u8 = 8;
const EXPIRING: u8 = 16;
const RECORD_KEYS: u8 = 32;
const SEAL: u8 = 64;
const STANDBY: u8 = 128;

const DRAINING: u8 = 1;
const FOLLOWS_PLAIN_WRITES: u8 = 2;
const PHASES: [StandbyPhase; 3] =
    [StandbyPhase::Following, StandbyPhase::Stopped, StandbyPhase::Ending];

impl Lifecycle {
    /// Its greatest size when encoded.
    pub(super) const SIZE_MAX: usize = 34;

    pub(super) fn encode(self, ttl_ms: Option<u64>, out: &mut Writer) {
        let (stage, number) = match self.stage {
            Stage::Live { backed_up_ms } => (0, backed_up_ms),
            Stage::Restoring { disks } => (RESTORING, disks),
            Stage::Dropped { at_ms } => (DROPPED, at_ms),
        };
        let protected = if self.is_protected { PROTECTED } else { 0 };
        let fields = self.former.map_or(0, |_| RESTORED)
            | ttl_ms.map_or(0, |_| EXPIRING)
            | self.seal.map_or(0, |_| SEAL)
            | self.standby.map_or(0, |_| STANDBY);
        let keys = if self.keeps_record_keys { RECORD_KEYS } else { 0 };
        out.u8(stage | protected | keys | fields).u64(number);
        for field in self.former.map(|former| former.0).into_iter().chain(ttl_ms) {
            out.u64(field);
        }
        if let Some(Seal { number, stage, follows_plain_writes }) = self.seal {
            let draining = if stage == SealStage::Draining { DRAINING } else { 0 };
            let plain = if follows_plain_writes { FOLLOWS_PLAIN_WRITES } else { 0 };
            out.u64(number.packed()).u8(draining | plain);
        }
        if let Some(Standby { until_ms, phase }) = self.standby {
            out.u64(until_ms).u8(phase as u8);
        }
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Result<(Self, Option<u64>), DecodeError> {
        let (flags, number) = (from.u8()?, from.u64()?);
        let stage = match flags & (RESTORING | DROPPED) {
            0 => Stage::Live { backed_up_ms: number },
            RESTORING => Stage::Restoring { disks: number },
            DROPPED => Stage::Dropped { at_ms: number },
            _ => return Err(DecodeError::Corrupt("stage")),
        };
        let former = if flags & RESTORED == 0 { None } else { Some(KeyspaceId(from.u64()?)) };
        let ttl_ms = if flags & EXPIRING == 0 { None } else { Some(from.u64()?) };
        if !ttl_ms.is_none_or(is_ttl) {
            return Err(DecodeError::Corrupt("time to live"));
        }
        let (is_protected, keeps_record_keys) = (flags & PROTECTED != 0, flags & RECORD_KEYS != 0);
        let seal = (flags & SEAL != 0).then(|| decode_seal(from)).transpose()?;
        let standby = (flags & STANDBY != 0).then(|| decode_standby(from)).transpose()?;
        Ok((Self { stage, is_protected, former, keeps_record_keys, seal, standby }, ttl_ms))
    }
}

fn decode_seal(from: &mut Reader<'_>) -> Result<Seal, DecodeError> {
    let (number, flags) = (HybridTime::from_packed(from.u64()?), from.u8()?);
    let is_known = flags & !(DRAINING | FOLLOWS_PLAIN_WRITES) == 0;
    let number = number.filter(|_| is_known).ok_or(DecodeError::Corrupt("seal"))?;
    let stage = if flags & DRAINING == 0 { SealStage::Quieting } else { SealStage::Draining };
    Ok(Seal { number, stage, follows_plain_writes: flags & FOLLOWS_PLAIN_WRITES != 0 })
}

fn decode_standby(from: &mut Reader<'_>) -> Result<Standby, DecodeError> {
    let until_ms = from.u64()?;
    let phase = PHASES.get(usize::from(from.u8()?)).ok_or(DecodeError::Corrupt("standby"))?;
    Ok(Standby { until_ms, phase: *phase })
}
