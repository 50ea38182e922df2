//! The settings that a keyspace had at a time between two of its backups.
//!
//! A backup knows only when they changed last. Before that, those of the backup before hold as far as
//! anybody knows.

use starling_core::keyspaces::{KeyspaceSpec, Starts};
use starling_node::io::time::utc;

use super::choice::Pick;
use super::manifest::{Base64, Keyspace};

/// The keyspace at the time of a pick, and what is in doubt about that. `last_used` is the last
/// partition that had events then.
pub(super) fn then(pick: &Pick, last_used: u32) -> (Keyspace, Option<String>) {
    let later = &pick.keyspace;
    if pick.changed_ms <= pick.at_ms || later.is_system() {
        return (later.clone(), None);
    }
    let (known_ms, keyspace) = match &pick.earlier {
        Some((_, earlier)) if earlier.has_settings_of(later) => return (later.clone(), None),
        Some((ms, earlier)) => {
            (*ms, grown(earlier, later, last_used).unwrap_or_else(|| earlier.clone()))
        }
        None => (pick.changed_ms, later.clone()),
    };
    let (name, known, at) = (&later.name, utc(known_ms), utc(pick.at_ms));
    let doubt = format!(
        "keyspace {name} gets its settings and log starts of {known}: no backup tells whether they were the same at {at}"
    );
    (Keyspace { indexes: later.indexes.clone(), ..keyspace }, Some(doubt))
}

/// The `earlier` topic with the partitions of the `later` one, if its own do not hold all events.
fn grown(earlier: &Keyspace, later: &Keyspace, last_used: u32) -> Option<Keyspace> {
    let topic =
        |it: &Keyspace| KeyspaceSpec::decode(&it.settings.0).filter(|it| it.0.kind.is_topic());
    let (mut spec, starts) = topic(earlier).filter(|(spec, _)| spec.partitions <= last_used)?;
    spec.partitions = topic(later)?.0.partitions;
    let settings = Base64(spec.encode(&starts).into());
    Some(Keyspace { settings, partitions: later.partitions, ..earlier.clone() })
}

/// Where the logs of a keyspace begin because records were deleted.
pub(super) fn starts(keyspace: &Keyspace) -> Starts {
    KeyspaceSpec::decode(&keyspace.settings.0).map_or_default(|(_, starts)| starts)
}

#[cfg(test)]
mod tests {
    use starling_core::keyspaces::Kind;

    use super::*;

    /// A topic that began with one partition.
    fn topic(partitions: u32, ttl_ms: Option<u64>) -> Keyspace {
        let kind =
            Kind::Topic { first_partitions: 1, has_key_index: true, compaction_lag_ms: None };
        let spec = KeyspaceSpec { kind, partitions, ..KeyspaceSpec::named("t") };
        let encoded = spec.complete(3).unwrap().encode(&Starts::new());
        Keyspace { partitions, settings: Base64(encoded.into()), ttl_ms, ..Keyspace::default() }
    }

    #[test]
    fn a_change_holds_from_its_time_on_and_no_partition_with_events_is_lost() {
        let pick = |at_ms| Pick {
            lacks_statuses: false,
            series: 1,
            manifest: 2,
            at_ms,
            keyspace: topic(4, Some(5)),
            is_written: true,
            changed_ms: 20,
            earlier: Some((10, topic(1, None))),
        };
        assert_eq!(then(&pick(20), 0), (topic(4, Some(5)), None));
        assert_eq!(then(&pick(19), 0).0, topic(1, None));
        assert_eq!(then(&pick(19), 1).0, topic(4, None));
    }
}
