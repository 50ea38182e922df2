//! Guards the keyspaces that the cluster itself needs against commands that are meant for ordinary ones.
//!
//! Invariants:
//!
//! - `_groups` and `_users` are never dropped.
//! - No change makes them less durable. One that an earlier release has weakened can still be altered.

use starling_wire::{Durability, Level};

use super::{GROUPS, KeyspaceSpec, USERS, is_system};
use crate::base::error::Refusal;

/// Checks that the cluster can do without a keyspace.
pub(super) fn check_drop(name: &str) -> Result<(), Refusal> {
    match name {
        GROUPS => refuse(
            "`_groups` has all queues, offsets of groups and decisions of transactions, and cannot be dropped: drop single queues, or delete single groups",
        ),
        USERS => refuse("`_users` has all users, and cannot be dropped: remove single users"),
        _ => Ok(()),
    }
}

/// Checks that new settings are as safe as the defaults, or at least unchanged.
pub(super) fn check_change(before: &KeyspaceSpec, after: &KeyspaceSpec) -> Result<(), Refusal> {
    let is_safe = |before: Level, after: Level| {
        after == before || matches!(after, Level::Quorum | Level::All)
    };
    let is_kept = (after.durability == before.durability || after.durability == Durability::Sync)
        && is_safe(before.write_level, after.write_level)
        && is_safe(before.read_level, after.read_level);
    if is_kept || !is_system(&after.name) {
        return Ok(());
    }
    refuse(
        "the cluster's own keyspaces need the durability `sync`, and the level `quorum` or `all`",
    )
}

/// Checks a keyspace that is to be created, where `replication` is the default. `_users` may have any
/// settings, because the import of an export brings those that it had.
pub(super) fn check_new(spec: &KeyspaceSpec, replication: u8) -> Result<(), Refusal> {
    if spec.name.as_str() != GROUPS {
        return Ok(());
    }
    if spec.replication < replication || spec.is_ordered() {
        return refuse("the cluster creates `_groups` by itself, with the settings that it needs");
    }
    check_change(&KeyspaceSpec::named(GROUPS), spec)
}

fn refuse(why: &'static str) -> Result<(), Refusal> {
    Err(Refusal::KeyspaceSettingsInvalid(why))
}
