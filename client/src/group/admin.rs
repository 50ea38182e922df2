//! [`ConsumerGroup`]: inspects and manages a group without joining it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use starling_clock::Backoff;
use starling_wire::{
    ErrorCode, GroupMember, GroupOffset, GroupRefusal, GroupRequest, GroupResponse, GroupState,
    Text,
};

use super::assign;
use super::coordinator::{ask, offsets};
use crate::changes::{Changes, LogCursor};
use crate::error::ClientError;
use crate::inner::Inner;
use crate::requests::Appended;
use crate::time::Deadline;

/// The pauses between the reads of a group's offsets, while waiting for the group.
const POLLING: Backoff = Backoff::new(2, 100);

/// A handle to inspect and manage a consumer group, from [`Client::group`](crate::Client::group).
/// It shows the group's offsets and members.
#[derive(Clone, Debug)]
pub struct ConsumerGroup {
    pub(super) client: Arc<Inner>,
    pub(super) group: Text,
}

/// The state and the members of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupInfo {
    /// The state of the group.
    pub state: GroupState,
    /// The name of the protocol by which partitions are assigned.
    pub protocol: String,
    /// The members of the group.
    pub members: Vec<GroupMember>,
}

impl GroupInfo {
    /// Decodes the partitions assigned to a member, by keyspace. Returns `None` if the assignment
    /// is not in the format of Kafka's consumer protocol.
    pub fn partitions(member: &GroupMember) -> Option<BTreeMap<String, Vec<u32>>> {
        assign::decode(&member.assignment)
    }
}

impl ConsumerGroup {
    pub(crate) fn new(client: Arc<Inner>, group: String) -> Self {
        Self { client, group: Text(group) }
    }

    /// Returns the group's committed offsets: the next offset to process in each partition.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn offsets(&self) -> Result<Vec<GroupOffset>, ClientError> {
        match ask(&self.client, &self.group, GroupRequest::Offsets, None).await? {
            GroupResponse::Offsets(offsets) => Ok(offsets.0),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Waits until the group has committed the events of an append, so that you can read whatever
    /// the group derives from them. Returns `false` if that does not happen within `timeout`.
    ///
    /// Members commit once a second, unless they call [`commit`](crate::GroupStream::commit)
    /// sooner.
    ///
    /// # Errors
    /// A [`ClientError`] if a request is refused or times out.
    pub async fn wait_for(
        &self,
        appended: &Appended,
        timeout: Duration,
    ) -> Result<bool, ClientError> {
        let waited = tokio::time::timeout_at(Deadline::after(timeout).at(), self.reach(appended));
        waited.await.map_or(Ok(false), |reached| reached.map(|()| true))
    }

    async fn reach(&self, appended: &Appended) -> Result<(), ClientError> {
        let Appended { keyspace, partition, .. } = appended;
        let end = if let Some(offsets) = &appended.offsets {
            offsets.end
        } else {
            // Retention has dropped the append, so the log now begins after it.
            let changes = Changes::new(self.client.clone(), keyspace.clone());
            let changes = changes.partitions([*partition]).from(appended.version).await?;
            changes.cursor().offsets.get(partition).copied().unwrap_or_default()
        };
        let mut pauses = POLLING.pauses();
        loop {
            let mut offsets = self.offsets().await?;
            // A topic of envelopes is named after its keyspace, plus a suffix.
            offsets.retain(|it| it.keyspace.starts_with(keyspace.as_str()));
            offsets.retain(|it| it.partition == *partition && end <= it.offset);
            if !offsets.is_empty()
                && let Some(id) = self.client.current_id(keyspace).await?
                // The group may have offsets in an earlier keyspace of this name.
                && offsets.iter().any(|it| it.id == id)
            {
                return Ok(());
            }
            tokio::time::sleep(pauses.next_pause()).await;
        }
    }

    /// Sets the group's offsets in `keyspace` to those of `cursor`. Partitions that the cursor does
    /// not name keep their offsets.
    ///
    /// # Errors
    /// [`ClientError::Group`] if the group has members: stop them first.
    pub async fn reset(&self, keyspace: &str, cursor: &LogCursor) -> Result<(), ClientError> {
        let offsets = offsets(keyspace, cursor.keyspace, &cursor.offsets);
        self.commit(offsets.collect()).await
    }

    /// Commits offsets with their notes, as [`Self::reset`] does.
    #[doc(hidden)] // for the command line
    pub async fn commit(&self, offsets: Vec<GroupOffset>) -> Result<(), ClientError> {
        let commit = GroupRequest::Commit { member: None, offsets: offsets.into() };
        let done = ask(&self.client, &self.group, commit, None).await.map(drop);
        // A non-member may commit only while the group is empty, so these refusals mean that it has
        // members.
        done.map_err(|error| match error {
            ClientError::Group {
                group,
                refusal: GroupRefusal::UnknownMember | GroupRefusal::OldGeneration,
            } => ClientError::Group { group, refusal: GroupRefusal::NotEmpty },
            error => error,
        })
    }

    /// Returns the state and the members of the group.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn describe(&self) -> Result<GroupInfo, ClientError> {
        match ask(&self.client, &self.group, GroupRequest::Describe, None).await? {
            GroupResponse::Described { state, protocol, members, .. } => {
                Ok(GroupInfo { state, protocol: protocol.0, members: members.0 })
            }
            _ => Err(ClientError::unexpected()),
        }
    }

    /// For each partition of the keyspace with this id, the time of its oldest event when the group
    /// started. Empty if the logs had lost nothing by then, or the nodes have no record of it.
    #[doc(hidden)] // for the command line
    pub async fn start(&self, keyspace: u64) -> Result<Vec<u64>, ClientError> {
        match ask(&self.client, &self.group, GroupRequest::Start { keyspace }, None).await {
            Ok(GroupResponse::Start(oldest_ms)) => Ok(oldest_ms.0),
            Ok(_) => Err(ClientError::unexpected()),
            // The nodes are of an earlier release.
            Err(ClientError::Refused(error)) if error.code == ErrorCode::Malformed => {
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        }
    }

    /// Deletes the group and its offsets.
    ///
    /// # Errors
    /// [`ClientError::Group`] if the group has members, or does not exist.
    pub async fn delete(&self) -> Result<(), ClientError> {
        ask(&self.client, &self.group, GroupRequest::Delete, None).await.map(drop)
    }
}

/// Lists all consumer groups of the cluster.
pub(crate) async fn list(client: &Inner) -> Result<Vec<String>, ClientError> {
    match ask(client, &Text::default(), GroupRequest::List, None).await? {
        GroupResponse::Groups(groups) => Ok(groups.0.into_iter().map(|group| group.0).collect()),
        _ => Err(ClientError::unexpected()),
    }
}
