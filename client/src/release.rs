//! [`Release`]: the release that a node runs, and the data format that it uses.

use starling_clock::NodeId;
use starling_wire::{ErrorCode, Request, Response};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;

/// The only data format of the release that speaks version 1 of the protocol.
const FORMAT_OF_PROTOCOL_1: u32 = 2;

/// The release that a node runs, and the data format that it uses.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Release {
    /// Version of Starling.
    pub version: String,
    /// The commit that the program was built from, if known.
    pub commit: Option<String>,
    /// The newest protocol version that the node speaks.
    pub protocol: u16,
    /// The cluster's data format, which the node uses.
    pub format: u32,
    /// The format of the node's data directory. It rises just before the cluster's format does.
    /// From then on, the node cannot be downgraded to a release that does not know this format.
    pub directory_format: u32,
    /// The highest format that the node's release and its `cluster.format_max` allow.
    pub format_max: u32,
    /// The newest format that the node's release knows.
    pub format_newest: u32,
    /// The members that keep the format below `format_max`, because they are down, run an older
    /// release, or are configured to stay at a lower format.
    pub waits_for: Vec<NodeId>,
}

impl Client {
    /// The data format that the cluster uses, as any of its nodes tells.
    pub(crate) async fn format(&self) -> Result<u32, ClientError> {
        let mut call = self.inner.call(&Request::Release, Target::Any);
        match call.run().await {
            Ok(Response::Release(info)) => Ok(info.format),
            Ok(other) => Err(call.unexpected_response(&other)),
            Err(ClientError::Refused(error)) if error.code == ErrorCode::Malformed => {
                Ok(FORMAT_OF_PROTOCOL_1)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the release that `node` runs.
    ///
    /// # Errors
    /// [`ClientError::UnknownNode`] if the node is not a member; another [`ClientError`] if the
    /// request is refused or times out.
    pub async fn release(&self, node: NodeId) -> Result<Release, ClientError> {
        let mut call = self.inner.call(&Request::Release, Target::Node(node));
        match call.run().await {
            Ok(Response::Release(info)) => Ok(Release {
                version: info.version.0,
                commit: Some(info.commit.0).filter(|commit| !commit.is_empty()),
                protocol: info.protocol,
                format: info.format,
                directory_format: info.directory_format,
                format_max: info.format_max,
                format_newest: info.format_newest,
                waits_for: info.waits_for.iter().map(|node| node.0).collect(),
            }),
            Ok(other) => Err(call.unexpected_response(&other)),
            Err(ClientError::Refused(error)) if error.code == ErrorCode::Malformed => Ok(Release {
                version: self.status(node).await?.version.0,
                commit: None,
                protocol: 1,
                format: FORMAT_OF_PROTOCOL_1,
                directory_format: FORMAT_OF_PROTOCOL_1,
                format_max: FORMAT_OF_PROTOCOL_1,
                format_newest: FORMAT_OF_PROTOCOL_1,
                waits_for: Vec::new(),
            }),
            Err(error) => Err(error),
        }
    }
}
