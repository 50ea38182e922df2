//! [`Change`]: what the members can agree to do to the keyspaces.

use starling_storage::KeyspaceId;

use super::{
    Alteration, ContractChange, KeyspaceSpec, Keyspaces, LifecycleStep, RingChange, SealStep,
    StandbyChange,
};

/// A change to the keyspaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Create a keyspace. An existing one with the same settings is fine.
    Create(KeyspaceSpec),
    /// Alter a keyspace.
    Alter {
        /// Its name.
        name: String,
        /// Only the keyspace with this id, not a later one with the same name.
        id: Option<KeyspaceId>,
        /// What changes.
        alteration: Alteration,
    },
    /// Drop a keyspace.
    Drop {
        /// Its name.
        name: String,
        /// Only the keyspace with this id, not a later one with the same name; a missing one is
        /// fine.
        id: Option<KeyspaceId>,
        /// Whether it can be brought back.
        is_kept: bool,
    },
    /// Take a step in the lifecycle of a keyspace.
    Lifecycle {
        /// Its name.
        name: String,
        /// Its id.
        id: KeyspaceId,
        /// The step.
        step: LifecycleStep,
    },
    /// Begin or end an import that keeps stamps. Repeating either changes nothing.
    Import {
        /// The name of the keyspace.
        name: String,
        /// Its id.
        id: KeyspaceId,
        /// See [`Import::source`].
        source: u64,
        /// Whether the import ends.
        ends: bool,
    },
    /// Change the schema or the owner of a keyspace.
    Contract {
        /// Its name.
        name: String,
        /// Its id.
        id: KeyspaceId,
        /// What changes.
        change: ContractChange,
    },
    /// Take a seal to its next stage.
    Seal(SealStep),
    /// Change standbys.
    Standby(StandbyChange),
    /// Change the ring.
    Ring(RingChange),
    /// Set or lift the requirement of logins.
    RequireLogins(bool),
}

impl Change {
    /// Whether it may change the ring of these keyspaces.
    pub fn needs_ring(&self, keyspaces: &Keyspaces) -> bool {
        match self {
            Self::Alter { name, alteration, .. } => keyspaces.get(name).is_some_and(|keyspace| {
                let now = keyspaces.target_replication(keyspace);
                alteration.replication().is_some_and(|n| n != now)
            }),
            Self::Ring(_) => true,
            Self::Create(..)
            | Self::Drop { .. }
            | Self::Lifecycle { .. }
            | Self::Import { .. }
            | Self::Contract { .. }
            | Self::Seal(_)
            | Self::Standby(_)
            | Self::RequireLogins(_) => false,
        }
    }

    /// The name of the keyspace that it changes; empty if there is none.
    pub fn name(&self) -> &str {
        match self {
            Self::Create(spec) => &spec.name,
            Self::Alter { name, .. }
            | Self::Drop { name, .. }
            | Self::Lifecycle { name, .. }
            | Self::Contract { name, .. }
            | Self::Import { name, .. } => name,
            Self::Seal(_) | Self::Standby(_) | Self::Ring(_) | Self::RequireLogins(_) => "",
        }
    }
}
