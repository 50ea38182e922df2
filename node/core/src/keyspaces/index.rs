//! [`IndexSpec`]: a secondary index. Its entries are in a keyspace whose name is its definition, so nodes agree on
//! indexes as they do on keyspaces.
//!
//! Invariants:
//!
//! - The indexes of a keyspace have different names, follow its replication (`target.rs`), and go when it is purged.

use std::fmt::Write;
use std::sync::Arc;

use starling_storage::KeyspaceId;
use starling_storage::json::IndexedFields;
use starling_wire::{KEYSPACE_NAME_SIZE_MAX, split_fields};

use super::settings::require;
use super::{Keyspace, Keyspaces, is_system};
use crate::base::error::Refusal;

const PREFIX: &str = "_index.";
const NAME_SIZE_MAX: usize = 64;
/// Of one keyspace. Each follows all its logs.
const INDEXES_MAX: usize = 16;

/// The definition of an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexSpec {
    /// The keyspace whose values it indexes.
    pub source: KeyspaceId,
    /// Its name among the indexes of that.
    pub name: String,
    /// Its fields, as [`starling_wire::join_fields`] writes them.
    pub field: String,
}

impl IndexSpec {
    /// The index whose entries a keyspace of this name has, if any.
    pub fn of(keyspace: &str) -> Option<Self> {
        let (source, rest) = keyspace.strip_prefix(PREFIX)?.split_once('.')?;
        let (name, escaped) = rest.split_once('.')?;
        let mut pieces = escaped.split('-');
        let mut field = pieces.next()?.as_bytes().to_vec();
        for piece in pieces {
            let (byte, rest) = piece.split_at_checked(2)?;
            field.push(u8::from_str_radix(byte, 16).ok()?);
            field.extend(rest.bytes());
        }
        let source = KeyspaceId(u64::from_str_radix(source, 16).ok()?);
        let spec = Self { source, name: name.to_owned(), field: String::from_utf8(field).ok()? };
        (spec.keyspace() == keyspace && spec.check().is_ok()).then_some(spec)
    }

    /// The name of the keyspace of its entries. DO NOT CHANGE: it is stored.
    pub fn keyspace(&self) -> String {
        let mut keyspace = format!("{}{}.", prefix(self.source), self.name);
        for byte in self.field.bytes() {
            if byte.is_ascii_alphanumeric() || b"._".contains(&byte) {
                keyspace.push(byte.into());
            } else {
                write!(keyspace, "-{byte:02x}").expect("a string takes everything");
            }
        }
        keyspace
    }

    /// Checks its name and its fields.
    ///
    /// # Errors
    /// [`Refusal::OutOfBounds`].
    pub fn check(&self) -> Result<IndexedFields, Refusal> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let field = if !(1..=NAME_SIZE_MAX).contains(&self.name.len())
            || !self.name.bytes().all(is_allowed)
        {
            Err("the name of an index has 1 to 64 letters, digits, - and _")
        } else if KEYSPACE_NAME_SIZE_MAX < self.field.len()
            || KEYSPACE_NAME_SIZE_MAX < self.keyspace().len()
        {
            Err("the name and the fields of the index are too long together: shorten one")
        } else {
            IndexedFields::parse(&split_fields(&self.field))
        };
        field.map_err(Refusal::OutOfBounds)
    }
}

fn prefix(source: KeyspaceId) -> String {
    format!("{PREFIX}{:016x}.", source.0)
}

/// Whether the cluster writes this keyspace, and only admins may use it.
pub fn is_internal(name: &str) -> bool {
    is_system(name) || IndexSpec::of(name).is_some()
}

impl Keyspace {
    /// Whether it has the entries of an index.
    pub(crate) fn is_index(&self) -> bool {
        IndexSpec::of(&self.settings.name).is_some()
    }

    /// Checks that clients may read what it no longer has. The old entries of an index may show erased values.
    pub(crate) fn check_past(&self) -> Result<(), Refusal> {
        require(!self.is_index(), "an index shows only its current entries")
    }
}

impl Keyspaces {
    /// The indexes of a keyspace, each with the keyspace of its entries.
    pub fn indexes(&self, source: KeyspaceId) -> impl Iterator<Item = (IndexSpec, &Arc<Keyspace>)> {
        let prefix = prefix(source);
        let found = self
            .by_name
            .range(prefix.clone()..)
            .take_while(move |(name, _)| name.starts_with(&prefix));
        found.filter_map(|(name, keyspace)| Some((IndexSpec::of(name)?, keyspace)))
    }

    /// Checks that an index can be added.
    pub(super) fn check_index(&self, new: &IndexSpec) -> Result<(), Refusal> {
        let source = self.get_live(new.source).ok_or(Refusal::KeyspaceDropped)?;
        require(
            !source.is_topic(),
            "a topic may have a key in any partition, and so has no secondary indexes",
        )?;
        require(
            !is_internal(&source.settings.name),
            "the cluster's own keyspaces have no indexes",
        )?;
        require(
            self.target_replication(source) == source.settings.replication,
            "the replication of the keyspace is changing: create the index afterwards (starling ring status)",
        )?;
        require(
            self.indexes(new.source).count() < INDEXES_MAX,
            "a keyspace has at most 16 indexes",
        )?;
        require(
            self.indexes(new.source).all(|(known, _)| known.name != new.name),
            "there is an index of this name on another field",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_its_keyspace_is_its_definition() {
        let spec = IndexSpec {
            source: KeyspaceId(7),
            name: "by-city".into(),
            field: "ship-to.b\u{f8}".into(),
        };
        assert_eq!(spec.keyspace(), "_index.0000000000000007.by-city.ship-2dto.b-c3-b8");
        assert_eq!(IndexSpec::of(&spec.keyspace()), Some(spec));
        for name in
            ["_index", "_index.7.a.b", "_index.0000000000000007.a.", "_index.0000000000000007.a.-f"]
        {
            assert!(!is_internal(name), "{name}");
        }
    }
}
