//! [`ConsumerGroup`]: looks at a group and changes it, without being a member.

use std::collections::BTreeMap;
use std::sync::Arc;

use starling_wire::{
    GroupMember, GroupOffset, GroupRefusal, GroupRequest, GroupResponse, GroupState, Text,
};

use super::assign;
use super::coordinator::{ask, offsets};
use crate::changes::LogCursor;
use crate::error::ClientError;
use crate::inner::Inner;

/// A consumer group of a cluster, from [`Client::group`](crate::Client::group): what it has
/// processed, and who does it.
#[derive(Clone, Debug)]
pub struct ConsumerGroup {
    client: Arc<Inner>,
    group: Text,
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

    /// Lets the group continue at a cursor of a keyspace, in the partitions that the cursor names.
    ///
    /// # Errors
    /// [`ClientError::Group`] if the group has members: stop them first.
    pub async fn reset(&self, keyspace: &str, cursor: &LogCursor) -> Result<(), ClientError> {
        let offsets = offsets(keyspace, cursor.keyspace, &cursor.offsets);
        let commit = GroupRequest::Commit { member: None, offsets: offsets.collect() };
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
