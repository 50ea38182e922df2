//! [`KeyConflict`]: which key of an append did not meet its expectation. Nodes report only a stamp.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_wire::{Action, Expectation, Level};

use super::{Get, Handle};
use crate::error::ClientError;

/// A key that does not meet the expectation of an append: see
/// [`Append::conflict`](crate::Append::conflict).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyConflict {
    /// The key.
    pub key: Bytes,
    /// The stamp of the key's newest version, which may be a delete; `None` if there is none.
    pub newest: Option<Stamp>,
}

impl KeyConflict {
    /// Reads a key, and returns `None` if it meets the expectation.
    pub(super) async fn find(
        keyspace: Handle,
        key: Bytes,
        expected: Expectation,
    ) -> Result<Option<Self>, ClientError> {
        if expected == Expectation::Any {
            return Ok(None);
        }
        let get = Get::new(keyspace, key.clone()).with_deletes().level(Level::Quorum);
        let found = get.send_with_info().await?;
        let newest = found.as_ref().map(|(version, _)| version.stamp);
        let is_met = match expected {
            Expectation::Any => true,
            Expectation::Absent => found.is_none_or(|(it, _)| it.action == Action::Delete),
            Expectation::Version(stamp) => newest == Some(stamp.0),
            Expectation::Revision(revision) => {
                found.is_some_and(|(_, info)| info.revision == Some(revision) && !info.is_expiry)
            }
        };
        Ok((!is_met).then_some(Self { key, newest }))
    }
}
