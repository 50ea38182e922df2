//! [`UsersStatus`]: how up to date a node's list of users is. Also the cluster's requirement of
//! logins.

use std::time::Duration;

use starling_clock::NodeId;
use starling_wire::{Request, Response};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;

/// How up to date a node's list of users is. A node reads the users from their keyspace every few
/// seconds. All fields are 0 if nothing on the node depends on users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UsersStatus {
    /// The number of partitions of the users' keyspace; 1 while the node does not know that
    /// keyspace.
    pub partitions: u32,
    /// The number of partitions that the node has not read since it started. It cannot serve the
    /// users in them.
    pub unread: u32,
    /// The number of other partitions that the node has been unable to read for a while. The users
    /// in them keep their last known rights.
    pub stale: u32,
    /// The time since the node last read the stalest of those partitions.
    pub age: Duration,
}

impl Client {
    /// Sets or lifts the requirement that every node has `access.enabled`. While it is set, a node
    /// without that setting serves no clients. The cluster sets it by itself once all members have
    /// the setting. Needs the `admin` right in all keyspaces, and data format 5.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out. Repeating it is safe.
    pub async fn require_logins(&self, is_required: bool) -> Result<(), ClientError> {
        let request = Request::RequireLogins(is_required);
        let mut call = self.inner.call(&request, Target::Any).changes_something();
        match call.run().await? {
            Response::LoginsSet { .. } => Ok(()),
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// Returns how up to date the list of users is at `node`.
    ///
    /// # Errors
    /// [`ClientError::UnknownNode`] if the node is not a member, [`ClientError::Refused`] if it
    /// runs release 0.2; another [`ClientError`] if the request fails.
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
