//! Judges the values of a keyspace, and the history of a key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::super::failure::{Outcome, ensure};
use super::super::model::{Record, Space};
use super::super::retention::SKEW_MS;
use super::{Event, identify};

/// A scan during `read_ms` shows the last write of each key, unless that is a delete or has expired.
pub(in crate::life) fn values(space: &Space, rows: &[Event], read_ms: Range<u64>) -> Outcome {
    let mut found = BTreeMap::new();
    for row in rows {
        identify(space, row)?;
        found.extend(row.key.as_ref().zip(row.serial));
    }
    let ttl_ms = space.kind.ttl_ms();
    for (key, writes) in space.histories() {
        let last = writes[writes.len() - 1];
        let may_expire = ttl_ms.is_some_and(|it| last.sent_ms + it < read_ms.end + SKEW_MS);
        let has_expired = ttl_ms.is_some_and(|it| last.acked_ms + it + SKEW_MS < read_ms.start);
        let expected = (last.live_value().is_some() && !has_expired).then_some(last.serial);
        let found = found.get(key).copied();
        ensure(found == expected || found.is_none() && may_expire, || {
            format!("{}: a scan shows write {found:?} instead of {expected:?}", place(last))
        })?;
    }
    Ok(())
}

/// A history has all that is kept of these writes of a key, once and in order.
pub(in crate::life) fn history(space: &Space, writes: &[&Record], versions: &[Event]) -> Outcome {
    let mut found = Vec::new();
    for version in versions {
        found.extend(identify(space, version)?.map(|record| record.serial));
    }
    if space.definition.is_topic() {
        // A batch that the producer has repeated.
        found.dedup();
    }
    ensure(found.is_sorted_by(|a, b| a < b), || {
        format!("{}: the history has the writes {found:?}", place(writes[0]))
    })?;
    let present: BTreeSet<_> = found.iter().collect();
    space.kept_versions(writes).into_iter().try_for_each(|record| {
        ensure(present.contains(&record.serial), || {
            format!(
                "{}: the history lacks write {}, and has {found:?}",
                place(record),
                record.serial
            )
        })
    })
}

fn place(record: &Record) -> String {
    let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
    let offset = record.offset.map_or("unknown".to_owned(), |offset| offset.to_string());
    format!("partition {}, offset {offset}, key {key}", record.partition)
}
