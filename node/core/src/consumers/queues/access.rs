//! How the handlers of requests reach a queue's stored state and its servers.
//!
//! The state is in an internal keyspace, the *state table*. A queue's *record* there holds its id and
//! its settings.

use std::sync::Arc;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::KeyspaceId;
use starling_wire::codec::Blob;
use starling_wire::{Condition, ErrorCode, Request, Response, Row, Version, WireError};

use super::operation::{Context, HandlerCall, HandlerReply};
use super::records::{self, QueueRecord};
use crate::base::error::Refusal;
use crate::consumers::state_table;
use crate::keyspaces::Keyspace;
use crate::peer::{QueueAnswer, QueueName, ServerRequest};

/// A page of the state table, and the key after which the next page begins.
pub(super) type Page = (Vec<Row>, Option<Blob>);

fn unexpected() -> WireError {
    Refusal::Malformed("the stored state gave an unexpected answer").into()
}

impl HandlerReply {
    fn into_response(self) -> Result<Response, WireError> {
        match self {
            Self::Table(Response::Error(error)) => Err(error),
            Self::Table(response) => Ok(response),
            Self::Servers(_) => Err(unexpected()),
        }
    }
}

fn value_of(response: Response) -> Result<Option<Version>, WireError> {
    if let Response::Value { version } = response { Ok(version) } else { Err(unexpected()) }
}

fn page_of(response: Response) -> Result<Page, WireError> {
    let Response::Page { rows, cursor } = response else { return Err(unexpected()) };
    Ok((rows.0, cursor.and_then(|cursor| cursor.after)))
}

impl Context {
    /// The keyspace of a queue, unless it has been dropped.
    pub(super) fn keyspace_of(&self, queue: &QueueName) -> Result<Arc<Keyspace>, Refusal> {
        self.kernel(|kernel| kernel.named_keyspace_with(KeyspaceId(queue.keyspace)))
    }

    /// Reads from the state table. If this node does not know that keyspace, it first sends
    /// `if_table_unknown`, which creates the keyspace or looks it up.
    ///
    /// `None` means that the keyspace does not exist.
    async fn read(
        &mut self,
        request: Request,
        if_table_unknown: fn() -> Request,
    ) -> Result<Option<Response>, WireError> {
        let is_unknown = |error: &WireError| error.code == ErrorCode::KeyspaceUnknown;
        loop {
            match self.call(HandlerCall::Table(request.clone())).await.into_response() {
                Err(error) if is_unknown(&error) => {}
                result => return result.map(Some),
            }
            match self.call(HandlerCall::Table(if_table_unknown())).await.into_response() {
                Err(error) if is_unknown(&error) => return Ok(None),
                Err(error) => return Err(error),
                Ok(_) => {}
            }
        }
    }

    /// Reads a queue's record, and the stamp of its version. See [`Self::read`] for `if_table_unknown`.
    pub(super) async fn read_record(
        &mut self,
        queue: &QueueName,
        if_table_unknown: fn() -> Request,
    ) -> Result<Option<(QueueRecord, Stamp)>, WireError> {
        let response =
            self.read(state_table::get(records::queue_key(queue)), if_table_unknown).await?;
        // Fail if the keyspace was dropped during the read.
        self.keyspace_of(queue)?;
        let Some(version) = response.map(value_of).transpose()?.flatten() else { return Ok(None) };
        let undecodable = Refusal::Malformed("the stored settings of the queue cannot be decoded");
        Ok(Some((QueueRecord::decode(&version.payload).ok_or(undecodable)?, version.stamp.0)))
    }

    /// Writes a queue's record, or deletes it if `record` is `None`. Returns `false` if the stored record
    /// has changed: `known` is its expected stamp, or `None` if no record is expected.
    pub(super) async fn write_record(
        &mut self,
        queue: &QueueName,
        record: Option<&QueueRecord>,
        known: Option<Stamp>,
    ) -> Result<bool, WireError> {
        let condition = known.map_or(Condition::Absent, |stamp| Condition::Version(stamp.into()));
        let value = record.map(QueueRecord::encode);
        let write =
            state_table::write(records::queue_key(queue), value, Bytes::new(), Some(condition));
        let response =
            self.call(HandlerCall::WriteWithinClientLimit(write)).await.into_response()?;
        Ok(!matches!(response, Response::Conflict { .. }))
    }

    /// Reads up to `limit` keys with a prefix, after the key `after`.
    pub(super) async fn read_page(
        &mut self,
        prefix: &str,
        after: Option<&[u8]>,
        limit: u32,
    ) -> Result<Page, WireError> {
        let response =
            self.read(state_table::range(prefix, after, limit), state_table::find).await?;
        response.map_or(Ok(Page::default()), page_of)
    }

    /// Reads these keys at once, and returns the values of those that exist.
    pub(super) async fn read_all(&mut self, keys: Vec<Bytes>) -> Result<Vec<Version>, WireError> {
        let gets = keys.into_iter().map(|key| HandlerCall::Table(state_table::get(key))).collect();
        let values = self.call_all(gets).await.into_iter();
        values.filter_map(|reply| reply.into_response().and_then(value_of).transpose()).collect()
    }

    /// Sends each request to the node that serves its partition, and returns the answers in order.
    /// `None` means that a server has found the queue missing.
    pub(super) async fn ask_servers(
        &mut self,
        requests: Vec<(u32, ServerRequest)>,
    ) -> Result<Option<Vec<QueueAnswer>>, WireError> {
        let HandlerReply::Servers(answers) = self.call(HandlerCall::Servers(requests)).await else {
            return Err(unexpected());
        };
        let check = |answer| match answer {
            QueueAnswer::Refused(error) => Err(error),
            QueueAnswer::Settled(_)
            | QueueAnswer::Listed(_)
            | QueueAnswer::Due { .. }
            | QueueAnswer::Progress(_)
            | QueueAnswer::ProgressWithGaps(..) => Ok(Some(answer)),
            // `Missing`. No server gives any other answer to these requests.
            _ => Ok(None),
        };
        answers.into_iter().map(check).collect()
    }

    /// As [`Self::ask_servers`], for requests that change jobs. Says for each job whether it was changed.
    pub(super) async fn change_jobs(
        &mut self,
        requests: Vec<(u32, ServerRequest)>,
    ) -> Result<Option<Vec<bool>>, WireError> {
        let outcomes = |answer| match answer {
            QueueAnswer::Settled(outcomes) => outcomes.0,
            _ => Vec::new(),
        };
        let answers = self.ask_servers(requests).await?;
        Ok(answers.map(|answers| answers.into_iter().flat_map(outcomes).collect()))
    }
}
