//! [`UsersStatus`]: how well a node knows the users.

use std::time::Duration;

use starling_clock::NodeId;
use starling_wire::{Request, Response};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;

/// How well a node knows the users, whom it reads from their keyspace every few seconds. All is 0
/// if nothing on the node depends on them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UsersStatus {
    /// The partitions of their keyspace; 1 while the node does not know it.
    pub partitions: u32,
    /// Partitions that it has not read since it started. It cannot serve their users.
    pub unread: u32,
    /// Other partitions that it has not been able to read for a while. Their users keep the rights
    /// that they had.
    pub stale: u32,
    /// How long ago it has last read the stalest of those.
    pub age: Duration,
}

impl Client {
    /// How well `node` knows the users.
    ///
    /// # Errors
    /// [`ClientError::UnknownNode`] if it is not a member, [`ClientError::Refused`] if it runs
    /// release 0.2; otherwise as for a read.
    pub async fn users_status(&self, node: NodeId) -> Result<UsersStatus, ClientError> {
        let mut call = self.inner.call(&Request::Users, Target::Node(node));
        match call.run().await? {
            Response::Users(starling_wire::UsersStatus { partitions, unread, stale, age_ms }) => {
                Ok(UsersStatus { partitions, unread, stale, age: Duration::from_millis(age_ms) })
            }
            other => Err(call.unexpected_response(&other)),
        }
    }
}
