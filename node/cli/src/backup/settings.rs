//! The settings that a keyspace had at a time between two of its backups.
//!
//! A backup knows only when they changed last. Before that, those of the backup before hold as far as
//! anybody knows. Only the versions of a schema have times of their own.

use starling_client::backup::Restore;
use starling_client::{Client, ClientError, Contract};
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
    let contract = contract_at(pick.at_ms, &keyspace, later).or(keyspace.contract);
    (Keyspace { indexes: later.indexes.clone(), contract, ..keyspace }, Some(doubt))
}

/// The `known` owner, with the versions of the schema up to `at_ms`. With an older schema, restored
/// values might not fit. `None` if the `later` backup has no contract, or no longer has those versions.
fn contract_at(at_ms: u64, known: &Keyspace, later: &Keyspace) -> Option<Base64> {
    let decode = |it: &Keyspace| Contract::decode(&it.contract.as_ref()?.0);
    let mut contract = decode(later)?;
    if contract.versions.first().is_some_and(|it| 1 < it.number && at_ms < it.created_ms) {
        return None;
    }
    contract.versions.retain(|it| it.created_ms <= at_ms);
    contract.owner = decode(known).map_or_default(|it| it.owner);
    Some(Base64(contract.encode().into()))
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

/// Gives the keyspace that is being restored under `name` the schemas and the owner of its backup.
pub(super) async fn restore_contract(
    client: &Client,
    keyspace: &Keyspace,
    name: &str,
    restore: &Restore,
) -> Result<(), ClientError> {
    let Some(contract) = &keyspace.contract else { return Ok(()) };
    client.restore_contract((name, restore.id()), contract.0.clone()).await
}

/// Where the logs of a keyspace begin because records were deleted.
pub(super) fn starts(keyspace: &Keyspace) -> Starts {
    KeyspaceSpec::decode(&keyspace.settings.0).map_or_default(|(_, starts)| starts)
}

#[cfg(test)]
mod tests {
    use starling_client::Schema;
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

    #[test]
    fn a_schema_is_that_of_the_time_even_between_backups() {
        let with_versions = |times: &[u64]| {
            let mut contract = Contract::default();
            for &ms in times {
                contract.push(Schema::parse(&format!(r#"{{"minimum":{ms}}}"#)).ok(), ms, true);
            }
            Keyspace { contract: Some(Base64(contract.encode().into())), ..topic(1, None) }
        };
        let pick = Pick {
            lacks_statuses: false,
            series: 1,
            manifest: 2,
            at_ms: 15,
            keyspace: with_versions(&[5, 15, 20]),
            is_written: true,
            changed_ms: 20,
            earlier: Some((10, with_versions(&[5]))),
        };
        assert_eq!(then(&pick, 0).0, with_versions(&[5, 15]));
    }
}
