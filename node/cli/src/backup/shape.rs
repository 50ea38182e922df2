//! The settings with which a keyspace is restored, if it gets more partitions or is a standby.

use bytes::Bytes;
use starling_core::keyspaces::KeyspaceSpec;
use starling_wire::Ancestor;

use super::manifest::Keyspace;
use crate::Failure;

/// How a restored keyspace differs from the one in the backup.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shape {
    /// Its number of partitions, if that was chosen.
    pub(super) partitions: Option<u32>,
    /// Set if the original may have had events after this time, in milliseconds.
    pub(super) lost_after_ms: Option<u64>,
}

impl Shape {
    /// The encoded settings of the restored keyspace. They list no ancestors unless they have to,
    /// because those need data format 6.
    pub(super) fn settings(self, keyspace: &Keyspace) -> Result<Bytes, Failure> {
        // The nodes may be of a later release, and know what this command does not.
        let spec = KeyspaceSpec::decode(&keyspace.settings.0).map(|(spec, _)| spec);
        let is_same = self.lost_after_ms.is_none()
            && self
                .partitions
                .is_none_or(|it| spec.as_ref().is_some_and(|spec| spec.partitions == it));
        if is_same && spec.is_none_or(|spec| spec.ancestors.is_empty()) {
            return Ok(keyspace.settings.0.clone());
        }
        self.settings_with_ancestors(keyspace)
    }

    /// The same with the keyspace of the backup as the last ancestor.
    pub(super) fn settings_with_ancestors(self, keyspace: &Keyspace) -> Result<Bytes, Failure> {
        let (mut spec, starts) =
            KeyspaceSpec::decode(&keyspace.settings.0).ok_or_else(|| unknown(keyspace))?;
        let before = spec.partitions;
        spec.partitions = self.partitions.unwrap_or(before);
        check_growth(&keyspace.name, spec.kind.is_topic(), before, spec.partitions)?;
        let ancestor = |id, lost_after_ms| Ancestor { id, partitions: before, lost_after_ms };
        if let Some(former) = keyspace.former.filter(|_| spec.ancestors.is_empty()) {
            spec.ancestors.push(ancestor(former.0, None));
        }
        spec.ancestors.push(ancestor(keyspace.id.0, self.lost_after_ms));
        spec.ancestors.drain(..spec.ancestors.len().saturating_sub(KeyspaceSpec::ANCESTORS_MAX));
        Ok(spec.encode(&starts).into())
    }

    /// The settings of the restored keyspace, if it has more partitions than the original.
    pub(super) fn grown(self, keyspace: &Keyspace) -> Result<Option<KeyspaceSpec>, Failure> {
        let spec = KeyspaceSpec::decode(&self.settings(keyspace)?).map(|(spec, _)| spec);
        Ok(spec.filter(|spec| keyspace.partitions < spec.log_count()))
    }
}

/// Checks that a keyspace with `before` partitions can be restored with `after`.
pub(super) fn check_growth(
    name: &str,
    is_topic: bool,
    before: u32,
    after: u32,
) -> Result<(), Failure> {
    let problem = if before == after {
        return Ok(());
    } else if is_topic {
        "it is a topic, whose producers choose the partitions. Add partitions with Kafka's tools"
            .to_owned()
    } else if after < before || !after.is_power_of_two() {
        let [twice, fourfold] = [2, 4].map(|factor| u64::from(before) * factor);
        format!("it has {before}, and can grow to {twice}, {fourfold} and so on")
    } else {
        return Ok(());
    };
    Err(Failure::Usage(format!("keyspace {name} cannot have {after} partitions: {problem}")))
}

/// Whether the backup found the keyspace read-only, and so has all its events.
pub(super) fn is_sealed(keyspace: &Keyspace) -> bool {
    KeyspaceSpec::decode(&keyspace.settings.0).is_some_and(|(spec, _)| spec.is_read_only)
}

fn unknown(keyspace: &Keyspace) -> Failure {
    let name = &keyspace.name;
    Failure::Usage(format!(
        "keyspace {name} has settings that this release does not know: use a later one"
    ))
}
