//! [`Write`]: a put or a delete.

use std::future::IntoFuture;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_wire::codec::Blob;
use starling_wire::{
    Action, Attributes, Condition, Durability, ErrorCode, Level, Request, RequestId, Response, Ttl,
};

use super::{Boxed, Handle, Options, check_key, encode_attributes, refuse, shared_options};
use crate::error::ClientError;
use crate::event::Written;
use crate::ttl;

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
    durability: Option<Durability>,
    condition: Option<Condition>,
    name: Option<RequestId>,
    /// An earlier request used this id.
    repeated: bool,
    options: Options,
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
            durability: None,
            condition: None,
            name: None,
            repeated: false,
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

    /// When the event happened, to the millisecond, which readers get with the value. It does not
    /// affect the order of events: that is the order of their stamps. A time before 1970 counts as
    /// 1970.
    pub fn produced_at(mut self, time: SystemTime) -> Self {
        let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.attributes.produced_ms = Some(u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
        self
    }

    /// Sets all headers and the time at once, such as those of a [`Version`](crate::Version) that
    /// is copied.
    pub fn attributes(mut self, attributes: Attributes) -> Self {
        self.attributes = attributes;
        self
    }

    /// The value of a put expires after this time, from 1 ms to 36,500 days (G21 in `GUARANTEES.md`).
    /// Default: the [time to live](crate::KeyspaceDefinition::with_ttl) of the keyspace. Readers find it
    /// in the header `starling.ttl`.
    ///
    /// A cluster before data format 3 refuses the write.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(Ttl::Ms(ttl::milliseconds(ttl)));
        self
    }

    /// The value of a put does not expire, whatever the time to live of the keyspace is.
    pub fn forever(mut self) -> Self {
        self.ttl = Some(Ttl::Forever);
        self
    }

    /// When a replica acknowledges the write. Default: the durability of the keyspace.
    pub fn durability(mut self, durability: Durability) -> Self {
        self.durability = Some(durability);
        self
    }

    /// Repeats a write that failed with [`ClientError::Unknown`]. Key and payload must be the same.
    /// If the first attempt did happen, there is still only one event (G2 in `GUARANTEES.md`).
    pub fn repeating(mut self, request: RequestId) -> Self {
        (self.name, self.repeated) = (Some(request), true);
        self
    }

    /// Sets the request id, which the client otherwise chooses: for programs that may have to
    /// repeat a write after a restart. Never use an id for two different writes.
    pub fn named(mut self, request: RequestId) -> Self {
        (self.name, self.repeated) = (Some(request), false);
        self
    }

    /// Writes only if the key has no value: it does not exist, is deleted, or has expired. Else the error is
    /// [`ClientError::Conflict`].
    ///
    /// A conditional write waits for its place in the log of the partition, some tens of
    /// milliseconds. It is then on the disks of a majority of the home replicas, whatever level and
    /// durability are. Key, attributes and payload have at most 1 MiB. It is linearizable for keys
    /// that only conditional writes change (G15 in `GUARANTEES.md`).
    pub fn if_absent(mut self) -> Self {
        self.condition = Some(Condition::Absent);
        self
    }

    /// Writes only if the newest version of the key is the one with this stamp, as
    /// [`Version`](crate::Version) and [`Written`] have it. See [`Self::if_absent`].
    pub fn if_version(mut self, stamp: Stamp) -> Self {
        self.condition = Some(Condition::Version(stamp.into()));
        self
    }

    /// Sends the write.
    ///
    /// # Errors
    /// [`ClientError`]. Its [`kind`](ClientError::kind) says whether the write may have happened.
    pub async fn send(mut self) -> Result<Written, ClientError> {
        check_key(&self.key)?;
        match self.ttl {
            Some(ttl) if self.action == Action::Put => ttl::set(&mut self.attributes, ttl)?,
            Some(_) => return refuse(ErrorCode::Malformed, "only a put has a time to live"),
            None => {}
        }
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
                let (request, attempts) = (call.id(), call.attempts());
                Ok(Written { stamp: stamp.0, superseded, acks, late, request, attempts })
            }
            Response::Conflict { newest } => {
                Err(ClientError::Conflict { newest: newest.map(|stamp| stamp.0) })
            }
            other => Err(call.unexpected_response(&other)),
        }
    }
}

impl IntoFuture for Write {
    type Output = Result<Written, ClientError>;
    type IntoFuture = Boxed<Written>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
