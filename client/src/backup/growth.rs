//! Saves the offsets of consumer groups before the copy of an interrupted `keyspace grow` is purged.
//!
//! The last step of a growth moves the offsets of groups from a keyspace to its *successor*, a hidden
//! copy with more partitions. If the successor were simply purged, those groups would have no offsets left.

use starling_wire::{GroupOffset, KeyspaceStage, KeyspaceState, StandbyPhase};

use crate::client::Client;
use crate::error::ClientError;

/// Most offsets in one commit.
const COMMIT_OFFSETS_MAX: usize = 1024;

impl Client {
    /// Moves the offsets of all groups from `hidden` back to `live`, if `hidden` is its successor.
    pub(crate) async fn take_back_offsets(
        &self,
        hidden: &KeyspaceState,
        live: &KeyspaceState,
    ) -> Result<(), ClientError> {
        if !self.is_successor_in_last_step(hidden, live).await? {
            return Ok(());
        }
        for name in self.groups().await? {
            let group = self.group(name);
            // Events keep their offsets in the successor, so only the keyspace id has to change back.
            // The partitions that the growth has added do not exist in `live`.
            let moved = group.offsets().await?.into_iter();
            let moved = moved.filter(|it| it.id == hidden.id && it.partition < live.partitions);
            let offsets: Vec<_> = moved.map(|it| GroupOffset { id: live.id, ..it }).collect();
            for batch in offsets.chunks(COMMIT_OFFSETS_MAX) {
                group.commit(batch.to_vec()).await?;
            }
        }
        Ok(())
    }

    async fn is_successor_in_last_step(
        &self,
        hidden: &KeyspaceState,
        live: &KeyspaceState,
    ) -> Result<bool, ClientError> {
        // Only a copy with more partitions than its origin has no `former`.
        let is_grown_copy = hidden.stage == KeyspaceStage::Restoring && hidden.former.is_none();
        // If `live` is newer than the copy, it is not the copy's origin.
        if !is_grown_copy || hidden.created_ms < live.created_ms {
            return Ok(false);
        }
        let standbys = self.standbys().await?;
        Ok(standbys
            .iter()
            .any(|it| it.keyspace.id == hidden.id && it.phase == StandbyPhase::Ending))
    }
}
