//! [`Step`]: what a transaction does to one key.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_wire::codec::{Blob, Text};
use starling_wire::{ErrorCode, StepCondition, StepOperation, TransactionStep};

use super::{check_key, refuse};
use crate::error::ClientError;

/// What a [`Transaction`](crate::Transaction) does to one key.
///
/// Make one from a put, a delete, an append, an update or a get that is not awaited, or with
/// [`Keyspace::check`](crate::Keyspace::check). The step keeps that request's condition, headers, due time
/// and time to live. Its level, timeout and request id are those of the transaction.
#[derive(Debug)]
#[must_use = "a step does nothing until its transaction is awaited"]
pub struct Step {
    pub(super) wire: Result<TransactionStep, ClientError>,
    pub(super) name: Option<String>,
}

impl Step {
    pub(super) fn new(
        keyspace: &Text,
        key: Blob,
        condition: StepCondition,
        operation: Result<StepOperation, ClientError>,
    ) -> Self {
        let keyspace = keyspace.clone();
        let operation = check_key(&key).and(operation);
        let wire =
            operation.map(|operation| TransactionStep { keyspace, key, condition, operation });
        Self { wire, name: None }
    }

    pub(crate) fn check(keyspace: &Text, key: Bytes) -> Self {
        Self::new(keyspace, key.into(), StepCondition::Any, Ok(StepOperation::Check))
    }

    fn with(self, condition: StepCondition) -> Self {
        let wire = self.wire.and_then(|step| match step.condition {
            StepCondition::Any => Ok(TransactionStep { condition, ..step }),
            _ => refuse(ErrorCode::OutOfBounds, "a step has at most one condition"),
        });
        Self { wire, ..self }
    }

    /// Gives the step a name, by which [`RefusedStep`](crate::RefusedStep) refers to it. The name is
    /// not sent to the nodes.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Refuses the transaction if the key has a value.
    pub fn if_absent(self) -> Self {
        self.with(StepCondition::Absent)
    }

    /// Refuses the transaction if the key has no value.
    pub fn if_exists(self) -> Self {
        self.with(StepCondition::Present)
    }

    /// Refuses the transaction unless the key's newest event has this stamp.
    pub fn if_version(self, stamp: Stamp) -> Self {
        self.with(StepCondition::Version(stamp.into()))
    }

    /// Refuses the transaction unless the key's newest event has this
    /// [revision](crate::EventInfo::revision).
    pub fn if_revision(self, revision: u64) -> Self {
        self.with(StepCondition::Revision(revision))
    }
}
