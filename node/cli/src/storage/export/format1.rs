//! The keyspaces of data format 1. See `storage/FORMAT.md`, "Data format 1".

use std::collections::BTreeMap;

use starling_client::KeyspaceSettings;
use starling_clock::Stamp;
use starling_core::keyspaces::{DEFAULT_KEYSPACE, KeyspaceSpec, default_replication, split_stamp};
use starling_storage::KeyspaceId;
use starling_storage::offline::export::Replica;
use xxhash_rust::xxh3::xxh3_64;

/// Each keyspace is a named value: this, followed by its name.
const PREFIX: &str = "register/keyspace/";
/// Bytes of the settings between their version and the name.
const FIELDS_SIZE: usize = 19;
/// Keyspaces had no partitions of their own. They get the usual 16: this power of two.
const PARTITIONS_POWER: u8 = 4;

/// The keyspaces of a cluster with at least this many members.
pub(super) fn keyspaces(
    replicas: &[Replica],
    members: usize,
) -> BTreeMap<KeyspaceId, KeyspaceSettings> {
    let metas = replicas.iter().flat_map(Replica::metas);
    let values = metas.filter(|(name, _)| name.starts_with(PREFIX));
    let mut known: Vec<_> = values.filter_map(|(_, value)| decode(value)).collect();
    // Of several with one name the last one stays.
    known.sort_by_key(|(stamp, _)| *stamp);
    // `default` was not stored. No keyspace had more replicas than the cluster had members.
    let members = known.iter().map(|(_, it)| usize::from(it.replication)).fold(members, usize::max);
    let default = KeyspaceSettings {
        name: DEFAULT_KEYSPACE.into(),
        replication: default_replication(members),
        partitions: 1 << PARTITIONS_POWER,
        ..KeyspaceSettings::default()
    };
    let all = known.into_iter().map(|(_, settings)| settings).chain([default]);
    all.map(|settings| (KeyspaceId(xxh3_64(settings.name.as_bytes())), settings)).collect()
}

/// Version 2 of the settings only added the number of partitions, and flags that were zero.
fn decode(value: &[u8]) -> Option<(Stamp, KeyspaceSettings)> {
    let (stamp, value) = split_stamp(value)?;
    let (fields, name) = value.strip_prefix(&[1])?.split_at_checked(FIELDS_SIZE)?;
    let (spec, _) = KeyspaceSpec::decode(&[&[2], fields, &[PARTITIONS_POWER], name].concat())?;
    Some((stamp, spec.to_settings()))
}
