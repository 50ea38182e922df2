//! Encodes the named values that store, for each log, which offsets retention has removed and which
//! no replica has. See FORMAT.md, "Starts of logs".
//!
//! The values are written soon after they change. If a crash comes first, retention removes the
//! same events again. Events that have given way to a full disk are then fetched again.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_event::{DecodeError, LogId, Reader};

use super::holding::Holding;
use crate::partition_log::codec::put_log;
use crate::types::META_VALUE_SIZE_MAX;
use crate::varint;

const PREFIX: &str = "log-starts-";
/// The logs are spread over this many named values, so that only the values that changed need to be
/// written.
const VALUES: u64 = 64;
/// Maximum number of lost ranges stored per log. After a start, the other replicas are asked again
/// for any further ranges.
const LOST_MAX: usize = 16;
/// The maximum encoded size of one log's entry, in bytes.
const ENTRY_SIZE_MAX: usize = 32 + 20 * LOST_MAX;

/// Encodes the values, and returns those that differ from the stored ones in `metas`.
pub(super) fn changed(
    holdings: &BTreeMap<LogId, Holding>,
    metas: &BTreeMap<String, Bytes>,
) -> Vec<(String, Bytes)> {
    let mut values: BTreeMap<u64, Vec<u8>> = (0..VALUES).map(|it| (it, Vec::new())).collect();
    for (log, holding) in holdings.iter().filter(|(_, it)| it.expired > 0 || !it.lost.is_empty()) {
        let value = values.entry(log.keyspace.0 % VALUES).or_default();
        if value.len() + ENTRY_SIZE_MAX <= META_VALUE_SIZE_MAX / 4 {
            let lost = &holding.lost[..holding.lost.len().min(LOST_MAX)];
            put_log(*log, value);
            let ends = lost.iter().flat_map(|lost| [lost.start, lost.end]);
            for number in [holding.expired, lost.len() as u64].into_iter().chain(ends) {
                varint::put(number, value);
            }
        }
    }
    let named = values.into_iter().map(|(at, value)| (format!("{PREFIX}{at}"), Bytes::from(value)));
    named.filter(|(name, value)| *value != metas.get(name).cloned().unwrap_or_default()).collect()
}

/// Applies the stored values to the logs. The end of each log must already be known, because a
/// repair may have shortened the log.
pub(super) fn restore(holdings: &mut BTreeMap<LogId, Holding>, metas: &BTreeMap<String, Bytes>) {
    for (_, value) in metas.iter().filter(|(name, _)| name.starts_with(PREFIX)) {
        let from = &mut Reader(value);
        while restore_one(holdings, from).is_ok() {}
    }
}

fn restore_one(
    holdings: &mut BTreeMap<LogId, Holding>,
    from: &mut Reader<'_>,
) -> Result<(), DecodeError> {
    let mut unknown = Holding::default();
    let holding = holdings.get_mut(&from.log()?).unwrap_or(&mut unknown);
    holding.expire(from.varint()?.min(holding.next));
    for _ in 0..from.varint()? {
        holding.lose(from.varint()?..from.varint()?);
    }
    Ok(())
}
