//! [`Write`]: a put or a delete.

use std::future::IntoFuture;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_wire::codec::Blob;
use starling_wire::{
    Action, Attributes, Condition, DueTime, Durability, ErrorCode, Level, Request, RequestId,
    Response, Ttl,
};

use super::{
    Append, Boxed, Handle, IfDiffers, Options, Step, check_key, encode_attributes, refuse,
    shared_options,
};
use crate::error::ClientError;
use crate::event::Written;
use crate::{due, ttl};

/// A put or a delete. Await it to send it.
#[derive(Clone, Debug)]
#[must_use = "nothing is written until it is awaited"]
pub struct Write {
    keyspace: Handle,
    key: Blob,
    action: Action,
    payload: Bytes,
    attributes: Attributes,
    ttl: Option<Ttl>,
    due: Option<DueTime>,
    durability: Option<Durability>,
    condition: Option<Condition>,
    name: Option<RequestId>,
    /// An earlier request used this id.
    repeated: bool,
    if_differs: IfDiffers,
    options: Options,
}

/// The result of a successful [`Write`], with all that is known about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// What awaiting the write returns.
    pub written: Written,
    /// An earlier write had the same request id, but was a different one. This is its result, and
    /// nothing else was written: see [`IfDiffers`].
    pub differs: bool,
}

impl Write {
    pub(crate) fn new(keyspace: Handle, key: Bytes, action: Action, payload: Bytes) -> Self {
        Self {
            keyspace,
            key: key.into(),
            action,
            payload,
            attributes: Attributes::default(),
            ttl: None,
            due: None,
            durability: None,
            condition: None,
            name: None,
            repeated: false,
            if_differs: IfDiffers::default(),
            options: Options::default(),
        }
    }

    shared_options!();

    /// Adds a header, which readers get with the value. Headers keep their order, and a name may be
    /// repeated. The content type is the header `content-type`.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.attributes.headers.push((name.into(), Some(value.into())));
        self
    }

    /// Sets the time at which the event happened, to the millisecond. Readers get it with the
    /// value. It does not affect the order of events, which is the order of their stamps. A time
    /// before 1970 counts as 1970.
    pub fn produced_at(mut self, time: SystemTime) -> Self {
        let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.attributes.produced_ms = Some(u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
        self
    }

    /// Sets all headers and the producer's time at once, for example to copy them from a
    /// [`Version`](crate::Version).
    pub fn attributes(mut self, attributes: Attributes) -> Self {
        self.attributes = attributes;
        self
    }

    /// Makes the value of a put expire after this time, from 1 ms to 36,500 days (G21 in
    /// `GUARANTEES.md`). Default: the [time to live](crate::KeyspaceDefinition::with_ttl) of the
    /// keyspace. Readers find the time to live in the header `starling.ttl`.
    ///
    /// A cluster whose data format is below 3 refuses the write.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(Ttl::Ms(ttl::milliseconds(ttl)));
        self
    }

    /// Keeps the value of a put from expiring, even if the keyspace has a time to live.
    pub fn forever(mut self) -> Self {
        self.ttl = Some(Ttl::Forever);
        self
    }

    /// Makes the value of a put due after this time, up to 36,500 days (G30 in `GUARANTEES.md`). The
    /// value is stored at once, but [queues](crate::Queue) hand it out only then, unless the key is
    /// written again before. Its time to live counts from then.
    ///
    /// The value may have at most 1 MiB. Due times need data format 6, and do not work in a topic.
    pub fn due_in(mut self, delay: Duration) -> Self {
        self.due = Some(due::after(delay));
        self
    }

    /// Like [`Self::due_in`], for a time by the cluster's clock. If it has passed, the value is due now.
    pub fn due_at(mut self, time: SystemTime) -> Self {
        self.due = Some(due::at(time));
        self
    }

    /// Adds the headers for the time to live and the due time.
    fn add_times(&mut self) -> Result<(), ClientError> {
        if self.action != Action::Put && self.ttl.is_some() {
            return refuse(ErrorCode::Malformed, "only a put has a time to live");
        }
        if self.action != Action::Put && self.due.is_some() {
            return refuse(ErrorCode::Malformed, "only a put can be due later");
        }
        self.ttl.map_or(Ok(()), |ttl| ttl::set(&mut self.attributes, ttl))?;
        self.due.map_or(Ok(()), |due| due::set(&mut self.attributes, due))
    }

    /// Sets when a replica acknowledges the write. Default: the durability of the keyspace.
    pub fn durability(mut self, durability: Durability) -> Self {
        self.durability = Some(durability);
        self
    }

    /// Repeats a write that failed with [`ClientError::Unknown`]. The key and payload must be the
    /// same as before. Even if the first attempt took effect, there is only one event (G2 in
    /// `GUARANTEES.md`).
    pub fn repeating(mut self, request: RequestId) -> Self {
        self.name = Some(request);
        self.repeated = true;
        self
    }

    /// Sets what happens if an earlier write had the same request id, but was a different one.
    /// Default: [`IfDiffers::Warn`].
    pub fn if_differs(mut self, if_differs: IfDiffers) -> Self {
        self.if_differs = if_differs;
        self
    }

    /// Sets the request id, which the client otherwise chooses. Use this in a program that may have
    /// to repeat a write after a restart. Never use one id for two different writes.
    pub fn named(mut self, request: RequestId) -> Self {
        self.name = Some(request);
        self.repeated = false;
        self
    }

    /// Writes only if the key has no value: it does not exist, is deleted, or has expired.
    /// Otherwise the write fails with [`ClientError::Conflict`].
    ///
    /// A conditional write waits for its place in the log of the partition, which takes some tens
    /// of milliseconds. It is then on the disks of a majority of the home replicas, regardless of
    /// its level and durability. Its key, attributes and payload may have at most 1 MiB together.
    /// Conditional writes are linearizable for keys that no other writes change (G15 in
    /// `GUARANTEES.md`).
    pub fn if_absent(mut self) -> Self {
        self.condition = Some(Condition::Absent);
        self
    }

    /// Writes only if the newest version of the key has this stamp, which you get from a
    /// [`Version`](crate::Version) or a [`Written`]. See [`Self::if_absent`] for how conditional
    /// writes behave.
    pub fn if_version(mut self, stamp: Stamp) -> Self {
        self.condition = Some(Condition::Version(stamp.into()));
        self
    }

    /// Sends the write.
    ///
    /// # Errors
    /// [`ClientError`]. Its [`kind`](ClientError::kind) says whether the write may have happened.
    pub async fn send(self) -> Result<Written, ClientError> {
        self.send_for_receipt().await.map(|receipt| receipt.written)
    }

    /// Like [`Self::send`], but also tells whether the write has [differed](IfDiffers) from an
    /// earlier one with its request id.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub async fn send_for_receipt(mut self) -> Result<Receipt, ClientError> {
        check_key(&self.key)?;
        self.add_times()?;
        let limit = self.keyspace.client.routing().topology().payload_size_max;
        if self.payload.len() as u64 > limit {
            let problem = format!(
                "the payload has {} bytes, the nodes take {limit}: split it, or raise limits.payload_size_max",
                self.payload.len()
            );
            return refuse(ErrorCode::PayloadTooLarge, problem);
        }
        let request = Request::Write {
            keyspace: self.keyspace.name.clone(),
            key: self.key.clone(),
            action: self.action,
            attributes: encode_attributes(&self.attributes)?,
            payload: self.payload.into(),
            level: self.options.level,
            durability: self.durability,
            condition: self.condition,
        };
        let call = self.keyspace.call(&request, Some(&self.key), self.options);
        let mut call = call.changes_something().named(self.name, self.repeated);
        match call.run().await? {
            Response::Written { stamp, superseded, acks, late } => {
                let request = call.id();
                let attempts = call.attempts();
                let differs = call.variation().differs;
                self.if_differs.check(differs, &self.keyspace.name, request)?;
                let written = Written { stamp: stamp.0, superseded, acks, late, request, attempts };
                Ok(Receipt { written, differs })
            }
            Response::Conflict { newest } => {
                Err(ClientError::Conflict { newest: newest.map(|stamp| stamp.0) })
            }
            other => Err(call.unexpected_response(&other)),
        }
    }
}

impl From<Write> for Step {
    fn from(mut write: Write) -> Self {
        let has_times = write.add_times();
        let append = Append::new(write.keyspace, write.key.0);
        let append = match write.condition {
            None => append,
            Some(Condition::Absent) => append.expect(None),
            Some(Condition::Version(stamp)) => append.expect(stamp.0),
        };
        let attributes = write.attributes;
        let step = Self::from(match write.action {
            Action::Put => append.event_with(write.payload, attributes),
            Action::Delete => append.delete_with(attributes),
        });
        Self { wire: has_times.and(step.wire), ..step }
    }
}

impl IntoFuture for Write {
    type Output = Result<Written, ClientError>;
    type IntoFuture = Boxed<Written>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
