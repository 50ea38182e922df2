//! Judges what a consumer is left with that keeps the last value of each key.

use std::collections::BTreeMap;

use super::super::failure::{Outcome, ensure};
use super::super::model::Space;
use super::{Event, Logs};

/// In each partition, the last event of a key is what a later scan shows. Then the order in which a
/// consumer reads the partitions does not matter.
pub(in crate::life) fn sink(space: &Space, logs: &Logs, scanned: &[Event]) -> Outcome {
    let table: BTreeMap<_, _> = scanned.iter().map(|row| (&row.key, row.serial)).collect();
    // A value may have expired since the logs were read. The simulator checks that its expiry follows.
    let may_expire = space.kind.ttl_ms().is_some();
    for (partition, entries) in logs {
        let applied = entries.iter().filter(|it| !it.is_hidden && it.event.key.is_some());
        let last: BTreeMap<_, _> = applied.map(|it| (&it.event.key, it)).collect();
        for (key, entry) in last {
            let kept = entry.event.serial.filter(|_| entry.event.value.is_some());
            let shown = table.get(key).copied().flatten();
            ensure(kept == shown || (shown.is_none() && may_expire), || {
                format!(
                    "partition {partition}, offset {} leaves a consumer with write {kept:?} of key {key:?}, and a scan shows {shown:?}",
                    entry.offset
                )
            })?;
        }
    }
    Ok(())
}
