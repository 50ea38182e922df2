//! [`Update`]: an atomic change to a JSON value.

use std::fmt::Display;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_wire::codec::Blob;
use starling_wire::{
    APPEND_BYTES_MAX, Attributes, DueTime, ErrorCode, KEY_SIZE_MAX, Level, Operator, Request,
    RequestId, Response, StepCondition, StepOperation, Ttl, UPDATE_STEPS_MAX, UpdateRequest,
    UpdateStep,
};

use super::{
    Get, Handle, IfDiffers, Options, Rejection, Step, UpdateError, check_key, encode_attributes,
    refuse, shared_options,
};
use crate::error::ClientError;
use crate::{due, ttl};

/// Changes to the JSON object of a key, which are applied atomically and exactly once (G23 in
/// `GUARANTEES.md`). Await the update to send it.
///
/// A key without a value counts as the empty object. The value keeps its headers and its expiry
/// time, and may have at most 1 MiB. Name a field as `stock`, as `stock.oslo`, or with a JSON
/// pointer such as `/stock/oslo`.
#[derive(Clone, Debug)]
#[must_use = "nothing is written until it is awaited"]
pub struct Update {
    keyspace: Handle,
    key: Blob,
    steps: Vec<UpdateStep>,
    ttl: Option<Ttl>,
    due: Option<DueTime>,
    version: Option<Stamp>,
    name: Option<RequestId>,
    /// An earlier request used this id.
    repeated: bool,
    if_differs: IfDiffers,
    options: Options,
}

/// The result of a successful [`Update`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Updated {
    /// The stamp of the event that the update wrote.
    pub stamp: Stamp,
    /// The new value. `None` only if an earlier attempt applied the update, and the key's history
    /// has dropped that version since.
    pub payload: Option<Bytes>,
    /// The id of the request.
    pub request: RequestId,
    /// How many times the client sent the request.
    pub attempts: u32,
    /// An earlier update had the same request id, but was a different one. This is its result, and
    /// nothing else was written: see [`IfDiffers`].
    pub differs: bool,
}

impl Update {
    pub(crate) fn new(keyspace: Handle, key: Bytes) -> Self {
        Self {
            keyspace,
            key: key.into(),
            steps: Vec::new(),
            ttl: None,
            due: None,
            version: None,
            name: None,
            repeated: false,
            if_differs: IfDiffers::default(),
            options: Options::default(),
        }
    }

    fn step(mut self, operator: Operator, field: &str, operand: impl Into<Bytes>) -> Self {
        self.steps.push(UpdateStep {
            operator,
            field: field.into(),
            operand: Blob(operand.into()),
        });
        self
    }

    /// Applies a JSON merge patch (RFC 7396): sets the fields that `patch` has, and removes the
    /// fields that it sets to `null`.
    pub fn merge(self, patch: impl Into<Bytes>) -> Self {
        self.step(Operator::Merge, "", patch)
    }

    /// Like [`Self::merge`], but only if the key has no value, and before all other changes. Needs
    /// data format 5, as do the methods for arrays and the conditions on fields.
    pub fn initial(self, patch: impl Into<Bytes>) -> Self {
        self.step(Operator::Initial, "", patch)
    }

    /// Adds `elements`, a JSON array, at the end of the array in a field. A missing field counts as
    /// the empty array.
    pub fn append(self, field: &str, elements: impl Into<Bytes>) -> Self {
        self.step(Operator::Append, field, elements)
    }

    /// Like [`Self::append`], but leaves out the elements that the array already has.
    pub fn include(self, field: &str, elements: impl Into<Bytes>) -> Self {
        self.step(Operator::Include, field, elements)
    }

    /// Removes all elements from the array in a field that equal one of `elements`, a JSON array.
    pub fn remove(self, field: &str, elements: impl Into<Bytes>) -> Self {
        self.step(Operator::Remove, field, elements)
    }

    /// Rejects the update unless the field equals this JSON value beforehand. A string needs its
    /// quotes, and a missing field counts as `null`.
    pub fn if_equal(self, field: &str, json: impl Into<Bytes>) -> Self {
        self.step(Operator::IfEqual, field, json)
    }

    /// The opposite of [`Self::if_equal`].
    pub fn if_not_equal(self, field: &str, json: impl Into<Bytes>) -> Self {
        self.step(Operator::IfNotEqual, field, json)
    }

    /// Adds a number to a field, which counts as 0 if it is missing. The sum is exact, with up to
    /// 38 digits. A longer one is rounded, but never to fewer than 18 decimals.
    pub fn add(self, field: &str, amount: impl Display) -> Self {
        self.step(Operator::Add, field, amount.to_string())
    }

    /// Rejects the update if the field would end up less than `least`.
    pub fn min(self, field: &str, least: impl Display) -> Self {
        self.step(Operator::Min, field, least.to_string())
    }

    /// Rejects the update if the field would end up greater than `most`.
    pub fn max(self, field: &str, most: impl Display) -> Self {
        self.step(Operator::Max, field, most.to_string())
    }

    /// Rejects the update if the key has no value.
    pub fn if_exists(self) -> Self {
        self.step(Operator::Exists, "", "")
    }

    /// Applies the update only if the newest version of the key has this stamp. Otherwise the
    /// update fails with [`ClientError::Conflict`].
    pub fn if_version(mut self, stamp: Stamp) -> Self {
        self.version = Some(stamp);
        self
    }

    /// Makes the value expire after this time, counted from now: see
    /// [`Write::ttl`](crate::Write::ttl).
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(Ttl::Ms(ttl::milliseconds(ttl)));
        self
    }

    /// Limits [`Self::ttl`] or [`Self::forever`] to a key that has no value. An existing value keeps
    /// its expiry time.
    pub fn ttl_only_if_new(self) -> Self {
        self.step(Operator::InitialTtl, "", "")
    }

    /// Removes the value's expiry time.
    pub fn forever(mut self) -> Self {
        self.ttl = Some(Ttl::Forever);
        self
    }

    /// Makes the value due after this time: see [`Write::due_in`](crate::Write::due_in). Without this,
    /// a value that is due later keeps its due time.
    pub fn due_in(mut self, delay: Duration) -> Self {
        self.due = Some(due::after(delay));
        self
    }

    /// Like [`Self::due_in`], for a time by the cluster's clock.
    pub fn due_at(mut self, time: SystemTime) -> Self {
        self.due = Some(due::at(time));
        self
    }

    /// Repeats an update that failed with [`ClientError::Unknown`]. If the first attempt took
    /// effect, the repeat returns its result.
    pub fn repeating(mut self, request: RequestId) -> Self {
        self.name = Some(request);
        self.repeated = true;
        self
    }

    /// Sets what happens if an earlier update had the same request id, but was a different one.
    /// Default: [`IfDiffers::Warn`].
    pub fn if_differs(mut self, if_differs: IfDiffers) -> Self {
        self.if_differs = if_differs;
        self
    }

    /// Sets the request id: see [`Write::named`](crate::Write::named).
    pub fn named(mut self, request: RequestId) -> Self {
        self.name = Some(request);
        self.repeated = false;
        self
    }

    shared_options!(without_level);

    /// Sends the update.
    ///
    /// # Errors
    /// [`UpdateError::Rejected`] if the update cannot be applied to the current value;
    /// [`UpdateError::Client`] if the request fails.
    pub async fn send(self) -> Result<Updated, UpdateError> {
        let request = self.request()?;
        let call = self.keyspace.call(&request, Some(&self.key), self.options);
        let mut call = call.changes_something().named(self.name, self.repeated);
        match call.run().await? {
            Response::Updated { stamp, payload } => {
                let differs = call.variation().differs;
                self.if_differs.check(differs, &self.keyspace.name, call.id())?;
                let payload = match payload {
                    Some(payload) => Some(payload.0),
                    None => Box::pin(self.value_at(stamp.0, call.id())).await?,
                };
                Ok(Updated {
                    stamp: stamp.0,
                    payload,
                    request: call.id(),
                    attempts: call.attempts(),
                    differs,
                })
            }
            Response::Rejected(rejected) => Err(Rejection::new(rejected, &self.steps).into()),
            Response::Conflict { newest } => {
                Err(ClientError::Conflict { newest: newest.map(|stamp| stamp.0) }.into())
            }
            other => Err(call.unexpected_response(&other).into()),
        }
    }

    /// Reads the value that an earlier attempt of this update wrote.
    async fn value_at(
        &self,
        stamp: Stamp,
        request: RequestId,
    ) -> Result<Option<Bytes>, ClientError> {
        let timeout = self.options.timeout.unwrap_or(self.keyspace.client.config.request_timeout);
        let get = Get::new(self.keyspace.clone(), self.key.0.clone());
        match get.at(stamp).level(Level::Quorum).timeout(timeout).await {
            Ok(found) => Ok(found.filter(|it| it.stamp == stamp).map(|it| it.payload)),
            Err(ClientError::NotKept { .. }) => Ok(None),
            // The read's own error would claim that nothing happened, but the update was applied.
            Err(error) => Err(ClientError::Unknown {
                request,
                timeout,
                problem: error.to_string(),
                last: None,
            }),
        }
    }

    /// Builds the request, or fails if every node would refuse it.
    fn request(&self) -> Result<Request, ClientError> {
        check_key(&self.key)?;
        let update = self.to_wire()?;
        Ok(Request::Update { keyspace: self.keyspace.name.clone(), key: self.key.clone(), update })
    }

    fn to_wire(&self) -> Result<UpdateRequest, ClientError> {
        let headers = vec![("content-type".to_owned(), Some("application/json".into()))];
        let mut attributes = Attributes { headers, produced_ms: None };
        if let Some(ttl) = self.ttl {
            ttl::set(&mut attributes, ttl)?;
        }
        if let Some(due) = self.due {
            due::set(&mut attributes, due)?;
        }
        let update = UpdateRequest {
            steps: self.steps.clone().into(),
            attributes: encode_attributes(&attributes)?,
            version: self.version.map(Into::into),
        };
        if UPDATE_STEPS_MAX < self.steps.len()
            || self.steps.iter().any(|it| KEY_SIZE_MAX < it.field.len())
        {
            let problem = format!(
                "an update has at most {UPDATE_STEPS_MAX} steps, and a field {KEY_SIZE_MAX} bytes"
            );
            return refuse(ErrorCode::OutOfBounds, problem);
        }
        if APPEND_BYTES_MAX < update.size() {
            return refuse(ErrorCode::PayloadTooLarge, "an update has at most 1 MiB");
        }
        Ok(update)
    }
}

impl From<Update> for Step {
    fn from(mut update: Update) -> Self {
        let condition = update
            .version
            .take()
            .map_or(StepCondition::Any, |it| StepCondition::Version(it.into()));
        let operation = update.to_wire().map(StepOperation::Update);
        Self::new(&update.keyspace.name, update.key, condition, operation)
    }
}

impl IntoFuture for Update {
    type Output = Result<Updated, UpdateError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
