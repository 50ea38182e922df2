//! [`Catalog`]: the keyspaces to export, by the newest that any directory knows.
//!
//! Invariant: events of an unknown keyspace are left out only if it must have been dropped. If its
//! name may have been lost instead, they are exported under its id.

use std::collections::{BTreeMap, BTreeSet};

use starling_client::{Contract, KeyspaceDefinition};
use starling_clock::Stamp;
use starling_core::groups::records::GROUPS;
use starling_core::keyspaces::{IndexSpec, KEYSPACES, KeyspaceSpec, Keyspaces, split_stamp};
use starling_storage::KeyspaceId;
use starling_storage::offline::Layout;
use starling_storage::offline::export::Replica;

use super::cluster::Cluster;
use super::format1;
use super::writer::Written;

/// See the module documentation.
#[derive(Default)]
pub(super) struct Catalog {
    keyspaces: BTreeMap<KeyspaceId, KeyspaceDefinition>,
    /// The texts of the current schemas.
    pub(super) schemas: BTreeMap<KeyspaceId, String>,
    pub(super) owners: BTreeMap<KeyspaceId, String>,
    /// The keyspace of consumer groups. Their offsets are places in logs that an import numbers
    /// anew, so they would make consumers skip events.
    groups: Option<KeyspaceId>,
    /// The definition of that keyspace, which also has the statuses of transactions.
    pub(super) statuses: Option<KeyspaceDefinition>,
    /// Those of secondary indexes, which name the ids and offsets of this cluster.
    indexes: BTreeMap<KeyspaceId, IndexSpec>,
    /// Of the keyspaces that an import has filled with old stamps.
    floor_starts: BTreeMap<KeyspaceId, Stamp>,
    /// Whether all other keyspaces were dropped.
    is_whole: bool,
}

impl Catalog {
    pub(super) fn read(cluster: &Cluster, replicas: &[Replica]) -> Self {
        let members = cluster.members.len().max(cluster.given.len());
        if cluster.layout == Layout::Format1 {
            // That format could not drop keyspaces.
            let all = format1::keyspaces(replicas, members).into_iter();
            let keyspaces = all.map(|(id, it)| (id, KeyspaceDefinition::new(it))).collect();
            return Self { keyspaces, ..Self::default() };
        }
        let (mut merged, mut is_whole) = (None::<Keyspaces>, false);
        for replica in replicas {
            let stored = replica.metas().get(KEYSPACES);
            let known = stored.and_then(|value| Keyspaces::decode(split_stamp(value)?.1));
            is_whole |= !replica.gaps().names && stored.is_some() == known.is_some();
            if let Some(known) = known {
                merged.get_or_insert_with(|| known.clone()).merge(&known);
            }
        }
        let merged = merged.unwrap_or_else(|| Keyspaces::new(members));
        let groups = merged.get(GROUPS).map(|keyspace| keyspace.id);
        let indexes: BTreeMap<_, _> = merged
            .iter()
            .filter_map(|it| Some((it.id, IndexSpec::of(&it.settings.name)?)))
            .collect();
        let others =
            merged.iter().filter(|it| Some(it.id) != groups && !indexes.contains_key(&it.id));
        let define = |it: &KeyspaceSpec| {
            let keyspace = KeyspaceDefinition::with_layout(it.to_settings(), it.to_layout());
            if it.is_ordered() { keyspace.ordered() } else { keyspace }
        };
        let keyspaces = others.map(|it| (it.id, define(&it.settings))).collect();
        let imported = merged.iter().filter_map(|it| Some((it.id, it.import?.floor_start())));
        let floor_starts = imported.collect();
        let statuses = merged.get(GROUPS).map(|it| define(&it.settings));
        let schemas = merged.iter().filter_map(|it| Some((it.id, it.schema()?.text().to_owned())));
        let owners = merged.iter().map(|it| {
            (it.id, Contract::decode(it.contract.encoded()).map_or_default(|it| it.owner))
        });
        let (schemas, owners) = (schemas.collect(), owners.filter(|it| !it.1.is_empty()).collect());
        Self { keyspaces, schemas, owners, groups, statuses, indexes, floor_starts, is_whole }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (KeyspaceId, &KeyspaceDefinition)> {
        self.keyspaces.iter().map(|(id, keyspace)| (*id, keyspace))
    }

    pub(super) fn get(&self, id: KeyspaceId) -> Option<&KeyspaceDefinition> {
        self.keyspaces.get(&id)
    }

    /// Whether this is the keyspace that has the statuses of transactions. It is read, but not exported.
    pub(super) fn has_statuses(&self, id: KeyspaceId) -> bool {
        self.groups == Some(id)
    }

    /// The least tombstone floor that holds for a keyspace.
    pub(super) fn floor_start(&self, id: KeyspaceId) -> Stamp {
        self.floor_starts.get(&id).copied().unwrap_or(Stamp::ZERO)
    }

    /// The numbers of replicas that the keyspaces have.
    pub(super) fn replications(&self) -> BTreeSet<u8> {
        self.keyspaces.values().map(|keyspace| keyspace.settings().replication).collect()
    }

    /// Whether the events of a keyspace are exported.
    pub(super) fn wants(&self, id: KeyspaceId) -> bool {
        self.keyspaces.contains_key(&id)
            || (!self.is_whole && Some(id) != self.groups && !self.indexes.contains_key(&id))
    }

    /// What the user has to know about keyspaces that are left out or have no name.
    pub(super) fn warnings(&self, written: &[Written]) -> Vec<String> {
        let groups = self.groups.map(|_| {
            "queues and the offsets of consumer groups are not exported: an import numbers the events anew"
                .to_owned()
        });
        let unnamed = written.iter().filter(|file| self.get(file.id).is_none()).map(|file| {
            format!(
                "{} is a keyspace whose name and settings are lost, or one that was dropped: look at it before you import it with -k",
                file.path.display()
            )
        });
        let logs = written.iter().filter(|file| file.lacks_records).map(|file| {
            format!(
                "topic {} has records outside a key index, which are not exported: `starling backup` keeps them",
                file.name
            )
        });
        let indexes = self.indexes.values().filter_map(|IndexSpec { source, name, field }| {
            let keyspace = self.get(*source)?.settings().name.as_str();
            Some(format!("index {name} of keyspace {keyspace} is not exported: create it again, on the field {field:?}"))
        });
        groups.into_iter().chain(indexes).chain(unnamed).chain(logs).collect()
    }
}
