//! [`KeyFields`]: the fields that make up the key of a row.
//!
//! Invariant: rows whose fields differ get different keys, because only the last field may have the
//! separator in it.

use bytes::Bytes;
use starling_wire::KEY_SIZE_MAX;

use super::error::excerpt;
use super::{KeyPath, RowError};

/// See the module documentation.
#[derive(Clone, Debug)]
pub struct KeyFields {
    /// At least one.
    pub(super) paths: Vec<KeyPath>,
    /// What stands between two fields.
    pub(crate) separator: u8,
}

impl From<KeyPath> for KeyFields {
    fn from(path: KeyPath) -> Self {
        Self::new(path, &[])
    }
}

impl KeyFields {
    /// These fields, joined by `#`.
    pub fn new(first: KeyPath, others: &[KeyPath]) -> Self {
        let mut paths = vec![first];
        paths.extend_from_slice(others);
        Self { paths, separator: b'#' }
    }

    /// The first field, which tells how the file is laid out.
    pub(super) fn first(&self) -> &KeyPath {
        &self.paths[0]
    }

    /// The key of row `number`, from a part for each path.
    pub(super) fn join(
        &self,
        parts: impl Iterator<Item = Result<Bytes, RowError>>,
        number: u64,
    ) -> Result<Bytes, RowError> {
        let mut key = Vec::new();
        for (index, part) in parts.enumerate() {
            let part = part?;
            key.extend_from_slice(&part);
            if index + 1 < self.paths.len() {
                if part.contains(&self.separator) {
                    let text = excerpt(&String::from_utf8_lossy(&part));
                    let separator = self.separator.into();
                    return Err(RowError::SeparatorInKey { number, text, separator });
                }
                key.push(self.separator);
            }
        }
        if KEY_SIZE_MAX < key.len() {
            return Err(RowError::LongKey { number, size: key.len() });
        }
        Ok(key.into())
    }
}
