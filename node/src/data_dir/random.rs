//! Ids, keys and seeds from the system's random numbers.

use rand::TryRng;
use rand::rngs::SysRng;
use starling_clock::NodeId;

use super::error::DataDirError;

/// Bits of randomly drawn ids: short enough to type, and collisions within a cluster are very
/// unlikely.
const DRAWN_ID_BITS: u32 = 40;

pub(super) fn draw_id() -> Result<NodeId, DataDirError> {
    let drawn = u64::from_le_bytes(random()?) >> (u64::BITS - DRAWN_ID_BITS);
    Ok(NodeId(drawn.max(1)))
}

/// Draws a seed for the core's generator.
///
/// # Errors
/// [`DataDirError::Random`].
pub fn draw_seed() -> Result<u64, DataDirError> {
    random().map(u64::from_le_bytes)
}

pub(super) fn random<const N: usize>() -> Result<[u8; N], DataDirError> {
    let mut bytes = [0; N];
    SysRng.try_fill_bytes(&mut bytes).map_err(|error| DataDirError::Random(error.to_string()))?;
    Ok(bytes)
}
