//! [`ConsumerGroup`]: looks at a group and changes it, without being a member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use starling_wire::{
    GroupMember, GroupOffset, GroupRefusal, GroupRequest, GroupResponse, GroupState, Text,
};

use super::assign;
use super::coordinator::{ask, offsets};
use crate::changes::{Changes, LogCursor};
use crate::error::ClientError;
use crate::inner::Inner;
use crate::requests::Appended;
use crate::time::Deadline;

/// The first and the longest pause between two looks at a group's offsets.
const PAUSE_FIRST: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// A consumer group of a cluster, from [`Client::group`](crate::Client::group): what it has
/// processed, and who does it.
#[derive(Clone, Debug)]
pub struct ConsumerGroup {
    pub(super) client: Arc<Inner>,
    pub(super) group: Text,
}

/// What a consumer group is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupInfo {
    /// Its state.
    pub state: GroupState,
    /// The name of the protocol by which partitions are assigned.
    pub protocol: String,
    /// Its members.
    pub members: Vec<GroupMember>,
}

impl GroupInfo {
    /// The partitions of a member, by keyspace; `None` if it is not one of Kafka's consumer groups.
    pub fn partitions(member: &GroupMember) -> Option<BTreeMap<String, Vec<u32>>> {
        assign::decode(&member.assignment)
    }
}

impl ConsumerGroup {
    pub(crate) fn new(client: Arc<Inner>, group: String) -> Self {
        Self { client, group: Text(group) }
    }

    /// The next offset to process in each partition that the group has processed.
    ///
    /// # Errors
    /// As any read.
    pub async fn offsets(&self) -> Result<Vec<GroupOffset>, ClientError> {
        match ask(&self.client, &self.group, GroupRequest::Offsets, None).await? {
            GroupResponse::Offsets(offsets) => Ok(offsets.0),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Waits until the group has committed the events of an append, so that what it builds from
    /// them can be read. Returns `false` if it has not within `timeout`.
    ///
    /// Members commit once a second, unless they [do so](crate::GroupStream::commit) sooner.
    ///
    /// # Errors
    /// As any read.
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
            // The log begins after it.
            let changes = Changes::new(self.client.clone(), keyspace.clone());
            let changes = changes.partitions([*partition]).from(appended.version).await?;
            changes.cursor().offsets.get(partition).copied().unwrap_or_default()
        };
        if self.client.routing().logs(keyspace).is_none() {
            self.client.find_keyspace(keyspace).await?;
        }
        let mut pause = PAUSE_FIRST;
        loop {
            // The group may have offsets in an earlier keyspace of this name.
            let id = self.client.routing().logs(keyspace).map(|(id, _)| id);
            let is_past = |it: &GroupOffset| {
                Some(it.id) == id && it.partition == *partition && end <= it.offset
            };
            if self.offsets().await?.iter().any(is_past) {
                return Ok(());
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    /// Lets the group continue at a cursor of a keyspace, in the partitions that the cursor names.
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
        // Who is no member may commit for a group that has none.
        done.map_err(|error| match error {
            ClientError::Group {
                group,
                refusal: GroupRefusal::UnknownMember | GroupRefusal::OldGeneration,
            } => ClientError::Group { group, refusal: GroupRefusal::NotEmpty },
            error => error,
        })
    }

    /// Shows the members.
    ///
    /// # Errors
    /// As any read.
    pub async fn describe(&self) -> Result<GroupInfo, ClientError> {
        match ask(&self.client, &self.group, GroupRequest::Describe, None).await? {
            GroupResponse::Described { state, protocol, members, .. } => {
                Ok(GroupInfo { state, protocol: protocol.0, members: members.0 })
            }
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Forgets the group and its offsets.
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
