//! Judges what a consumer is left with that keeps the last value of each key (G27).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::failure::{Outcome, ensure};
use super::super::model::Space;
use super::{Entry, Event, Logs, identify};

/// A consumer that has read `logs` ends with what a later scan shows, and lacks a key only if the log
/// may have dropped its value. Each partition is judged as if it were applied last, which covers
/// every order of the partitions.
///
/// `earlier` is what the Rust library had read before. Retention must have been applied since.
pub(in crate::life) fn sink(
    space: &Space,
    earlier: &Logs,
    logs: &Logs,
    scanned: &[Event],
) -> Outcome {
    let table: BTreeMap<&Bytes, usize> =
        scanned.iter().filter_map(|row| row.key.as_ref().zip(row.serial)).collect();
    let mut lacking = table.clone();
    for (partition, entries) in logs {
        let known = last_events(earlier.get(partition).unwrap_or(entries));
        for (key, Entry { offset, event, .. }) in last_events(entries) {
            lacking.remove(key);
            let write = if event.value.is_some() { identify(space, event)? } else { None };
            let (kept, shown) = (write.map(|it| it.serial), table.get(key).copied());
            // A value may have expired since the logs were read, unless they had its expiry before.
            let may_expire = space.kind.ttl_ms().is_some()
                && known.get(key).is_none_or(|it| it.offset <= *offset);
            ensure(kept == shown || (shown.is_none() && may_expire), || {
                format!(
                    "partition {partition}, offset {offset} leaves a consumer with write {kept:?} of key {key:?}, and a scan shows {shown:?}"
                )
            })?;
        }
    }
    lacking.into_iter().try_for_each(|(key, serial)| {
        let may_lack = space.records.get(serial).is_some_and(|it| it.may_go || it.may_give_way);
        ensure(may_lack, || {
            format!("a consumer gets nothing of key {key:?}, and a scan shows write {serial}")
        })
    })
}

/// No consumer gets a write of a key after a newer one. It may get the same write again.
pub(in crate::life) fn never_older(logs: &Logs) -> Outcome {
    for (partition, entries) in logs {
        let mut newest = BTreeMap::new();
        for Entry { offset, event, .. } in entries.iter().filter(|it| !it.is_hidden) {
            let Some((key, serial)) = event.key.as_ref().zip(event.serial) else { continue };
            let before = newest.insert(key, serial).unwrap_or(serial);
            ensure(before <= serial, || {
                format!(
                    "partition {partition}, offset {offset} has write {serial} of key {key:?} after write {before}"
                )
            })?;
        }
    }
    Ok(())
}

/// The last event of each key that a consumer gets.
fn last_events(entries: &[Entry]) -> BTreeMap<&Bytes, &Entry> {
    let applied = entries.iter().filter(|it| !it.is_hidden);
    applied.filter_map(|it| Some((it.event.key.as_ref()?, it))).collect()
}
