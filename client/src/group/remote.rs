//! The steps of a member, one request each, for a node that takes them for a client of HTTP. That client keeps all
//! state, so it can take its next step at another node.

use std::time::Duration;

use starling_wire::{GroupRefusal, GroupRequest, Text};

use super::coordinator::{ask, noted_offsets};
use super::member::Member;
use super::{ConsumerGroup, Group};
use crate::changes::Checkpoint;
use crate::error::ClientError;

/// Shorter than a session, so that the client has time to try again.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);

/// What a member has to do in one generation of its group.
#[doc(hidden)] // for HTTP
#[derive(Clone, Debug)]
pub struct Assignment {
    pub member: String,
    pub generation: u32,
    pub partitions: Vec<u32>,
    /// Where the group is in those.
    pub from: Checkpoint,
}

impl Group {
    /// Joins the next generation. `member` is the id in the last one, or empty.
    #[doc(hidden)] // for HTTP
    pub async fn join_once(self, member: String) -> Result<Assignment, ClientError> {
        self.check_keyspace().await?;
        let mut member = Member::new(self.client.clone(), self.settings.clone(), Text(member));
        let (generation, share) = loop {
            match member.join().await {
                Err(ClientError::Group {
                    refusal: GroupRefusal::Rebalancing | GroupRefusal::OldGeneration,
                    ..
                }) => {}
                Err(ClientError::Group { refusal: GroupRefusal::UnknownMember, .. }) => {
                    member.id = Text::default();
                }
                joined => break joined?,
            }
        };
        let (from, _) = self.start(&share).await?;
        Ok(Assignment { member: member.id.0, generation, partitions: share.partitions, from })
    }
}

impl ConsumerGroup {
    /// Keeps a member in the group.
    #[doc(hidden)] // for HTTP
    pub async fn heartbeat(&self, (member, generation): (String, u32)) -> Result<(), ClientError> {
        let heartbeat = GroupRequest::Heartbeat { member: Text(member), generation };
        ask(&self.client, &self.group, heartbeat, Some(HEARTBEAT_TIMEOUT)).await.map(drop)
    }

    /// Commits what a member has processed.
    #[doc(hidden)] // for HTTP
    pub async fn commit_as(
        &self,
        (member, generation): (String, u32),
        keyspace: &str,
        processed: &Checkpoint,
    ) -> Result<(), ClientError> {
        let offsets = noted_offsets(keyspace, &processed.cursor().offsets, processed);
        let commit = GroupRequest::Commit { member: Some((Text(member), generation)), offsets };
        ask(&self.client, &self.group, commit, None).await.map(drop)
    }

    /// Removes a member, if it is one.
    #[doc(hidden)] // for HTTP
    pub async fn leave(&self, member: String) -> Result<(), ClientError> {
        let leave = GroupRequest::Leave { member: Text(member), instance: None };
        match ask(&self.client, &self.group, leave, None).await {
            Ok(_) | Err(ClientError::Group { refusal: GroupRefusal::UnknownMember, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
