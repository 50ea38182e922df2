//! [`Get`]: a read of one key.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_wire::codec::Blob;
use starling_wire::{Action, ErrorCode, Level, Request, Response, StepCondition, StepOperation};

use super::{Boxed, Handle, Options, check_key, shared_options};
use crate::error::ClientError;
use crate::event::{EventInfo, Version};

/// A read of one key. Await it to send it.
#[derive(Clone, Debug)]
#[must_use = "nothing is read until it is awaited"]
pub struct Get {
    keyspace: Handle,
    key: Blob,
    at: Option<Stamp>,
    with_deletes: bool,
    options: Options,
}

impl Get {
    pub(crate) fn new(keyspace: Handle, key: Bytes) -> Self {
        Self {
            keyspace,
            key: key.into(),
            at: None,
            with_deletes: false,
            options: Options::default(),
        }
    }

    shared_options!();

    /// Reads the version that was the newest at `stamp`.
    pub fn at(mut self, stamp: Stamp) -> Self {
        self.at = Some(stamp);
        self
    }

    /// Returns the delete event of a deleted key, instead of `None`.
    pub fn with_deletes(mut self) -> Self {
        self.with_deletes = true;
        self
    }

    /// Sends the read. Returns `None` if the key does not exist, is deleted, or has expired.
    ///
    /// # Errors
    /// [`ClientError::NotKept`] if the version at [`Self::at`] is past the keyspace's retention;
    /// any other [`ClientError`] if the read failed.
    pub async fn send(self) -> Result<Option<Version>, ClientError> {
        Ok(self.send_with_info().await?.map(|(version, _)| version))
    }

    /// Like [`Self::send`], but also returns the version's revision and expiry time.
    ///
    /// # Errors
    /// The same as for [`Self::send`].
    pub async fn send_with_info(self) -> Result<Option<(Version, EventInfo)>, ClientError> {
        check_key(&self.key)?;
        let key = self.key.0.clone();
        let request = Request::Get {
            keyspace: self.keyspace.name.clone(),
            key: self.key,
            at: self.at.map(Into::into),
            level: self.options.level,
        };
        let mut call = self.keyspace.call(&request, Some(&key), self.options);
        match call.run().await? {
            Response::Value { version } => Ok(version
                .filter(|version| self.with_deletes || version.action == Action::Put)
                .map(|version| {
                    let info = EventInfo::of_read(&version, self.keyspace.client.time_ms());
                    (version.into(), info)
                })),
            Response::NotKept { oldest } => Err(ClientError::NotKept { oldest: oldest.0 }),
            other => Err(call.unexpected_response(&other)),
        }
    }
}

impl From<Get> for super::Step {
    fn from(get: Get) -> Self {
        let operation = if get.at.is_some() || get.with_deletes {
            super::refuse(ErrorCode::OutOfBounds, "a transaction reads only current values")
        } else {
            Ok(StepOperation::Read)
        };
        Self::new(&get.keyspace.name, get.key, StepCondition::Any, operation)
    }
}

impl IntoFuture for Get {
    type Output = Result<Option<Version>, ClientError>;
    type IntoFuture = Boxed<Option<Version>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
