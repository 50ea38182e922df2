//! [`Append`]: several events of a key, written all or none.

use std::future::IntoFuture;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_wire::codec::{Blob, WireAttributes};
use starling_wire::{
    APPEND_BYTES_MAX, APPEND_EVENTS_MAX, Action, Attributes, ErrorCode, Expectation, KeyEvents,
    NewEvent, Request, RequestId, Response, sibling,
};

use super::{Boxed, Handle, Options, check_key, refuse};
use crate::error::ClientError;

/// Events for one key, which are written all or none, and once. They follow each other in the log
/// of their partition, and no read shows only some of them (G19 in `GUARANTEES.md`). Await it to
/// send it.
///
/// An append has 1 to 1,024 events, and at most 1 MiB: payloads, headers, and the key once for each
/// event. Like a [conditional write](crate::Write::if_absent), it waits for its place in the log,
/// and is then on the disks of a majority of the home replicas.
#[derive(Clone, Debug)]
#[must_use = "nothing is written until it is awaited"]
pub struct Append {
    keyspace: Handle,
    key: Blob,
    expected: Expectation,
    events: Vec<(Action, Attributes, Bytes)>,
    name: Option<RequestId>,
    /// An earlier request used this id.
    repeated: bool,
    options: Options,
}

/// The result of a successful [`Append`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Appended {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The partition of the key.
    pub partition: u32,
    /// The offsets of the events in its log. `None` if the append had happened before, and
    /// retention has dropped it from the log since.
    pub offsets: Option<Range<u64>>,
    /// The stamp of each event.
    pub stamps: Vec<Stamp>,
    /// The stamp of the last one: what the next append [expects](Append::expect).
    pub version: Stamp,
    /// The revision of the last one, in a conditional-only keyspace.
    pub revision: Option<u64>,
    /// The id of the request.
    pub request: RequestId,
    /// How many times the client sent it.
    pub attempts: u32,
}

impl Append {
    pub(crate) fn new(keyspace: Handle, key: Bytes) -> Self {
        Self {
            keyspace,
            key: key.into(),
            expected: Expectation::Any,
            events: Vec::new(),
            name: None,
            repeated: false,
            options: Options::default(),
        }
    }

    /// Appends only if the newest event of the key has this stamp, or with `None`, if the key has no
    /// value. Else the error is [`ClientError::Conflict`]. Default: whatever the key holds.
    pub fn expect(mut self, version: impl Into<Option<Stamp>>) -> Self {
        let version = version.into().map(|stamp| Expectation::Version(stamp.into()));
        self.expected = version.unwrap_or(Expectation::Absent);
        self
    }

    /// As [`Self::expect`], by the [revision](crate::EventInfo::revision) of the newest event. Only
    /// in a conditional-only keyspace.
    pub fn expect_revision(mut self, revision: impl Into<Option<u64>>) -> Self {
        self.expected = revision.into().map_or(Expectation::Absent, Expectation::Revision);
        self
    }

    /// Adds an event. The last one is the value of the key.
    pub fn event(self, payload: impl Into<Bytes>) -> Self {
        self.event_with(payload, Attributes::default())
    }

    /// Adds an event with headers, or with a time of its own.
    pub fn event_with(mut self, payload: impl Into<Bytes>, attributes: Attributes) -> Self {
        self.events.push((Action::Put, attributes, payload.into()));
        self
    }

    /// Adds an event for each payload.
    pub fn events(self, payloads: impl IntoIterator<Item = impl Into<Bytes>>) -> Self {
        payloads.into_iter().fold(self, Self::event)
    }

    /// Adds an event that deletes the key. Its history is kept.
    pub fn delete(mut self) -> Self {
        self.events.push((Action::Delete, Attributes::default(), Bytes::new()));
        self
    }

    /// Repeats an append that failed with [`ClientError::Unknown`]. Key and events must be the same.
    /// If the first attempt did happen, this one gets its result, whatever it expects.
    pub fn repeating(mut self, request: RequestId) -> Self {
        (self.name, self.repeated) = (Some(request), true);
        self
    }

    /// Sets the request id, which the client otherwise chooses: for programs that may have to
    /// repeat an append after a restart. Never use an id for two different writes.
    pub fn named(mut self, request: RequestId) -> Self {
        (self.name, self.repeated) = (Some(request), false);
        self
    }

    /// How long to wait, retries included. Default: `request_timeout` of the client.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout = Some(timeout);
        self
    }

    /// Sends the request only to this node, whether it holds the key or not. For tests and tools.
    pub fn coordinator(mut self, node: NodeId) -> Self {
        self.options.coordinator = Some(node);
        self
    }

    /// Sends the append.
    ///
    /// # Errors
    /// [`ClientError`]. Its [`kind`](ClientError::kind) says whether the append may have happened.
    pub async fn send(self) -> Result<Appended, ClientError> {
        let request = self.request()?;
        let call = self.keyspace.call(&request, Some(&self.key), self.options);
        let mut call = call.changes_something().named(self.name, self.repeated);
        match call.run().await? {
            Response::Appended { partition, stamp, offset, revision } => {
                let stamps = (0..).take(self.events.len()).map(|ticks| sibling(stamp.0, ticks));
                let (stamps, count) = (stamps.collect::<Vec<_>>(), self.events.len() as u64);
                Ok(Appended {
                    keyspace: self.keyspace.name.0.clone(),
                    partition,
                    offsets: offset.map(|first| first..first.saturating_add(count)),
                    version: stamps[stamps.len() - 1],
                    stamps,
                    revision: revision.map(|first| first.saturating_add(count - 1)),
                    request: call.id(),
                    attempts: call.attempts(),
                })
            }
            Response::Conflict { newest } => {
                Err(ClientError::Conflict { newest: newest.map(|stamp| stamp.0) })
            }
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// The request, unless no node would take it.
    fn request(&self) -> Result<Request, ClientError> {
        check_key(&self.key)?;
        let count = self.events.len();
        if !(1..=APPEND_EVENTS_MAX).contains(&count) {
            let problem = format!("an append has 1 to {APPEND_EVENTS_MAX} events, not {count}");
            return refuse(ErrorCode::OutOfBounds, problem);
        }
        let mut events = Vec::with_capacity(count);
        for (action, attributes, payload) in &self.events {
            let attributes = attributes.encode().or_else(|problem| {
                let problem = format!("{problem}: shorten them, or put them into the payload");
                refuse(ErrorCode::Malformed, problem)
            })?;
            let (attributes, payload) = (WireAttributes(attributes), payload.clone().into());
            events.push(NewEvent { action: *action, attributes, payload });
        }
        let of_key =
            KeyEvents { key: self.key.clone(), expected: self.expected, events: events.into() };
        let size = of_key.size();
        if APPEND_BYTES_MAX < size {
            let problem = format!(
                "the append has {size} bytes, with its headers and a key for each event, and the limit is {APPEND_BYTES_MAX}: split it"
            );
            return refuse(ErrorCode::PayloadTooLarge, problem);
        }
        Ok(Request::Append { keyspace: self.keyspace.name.clone(), keys: vec![of_key].into() })
    }
}

impl IntoFuture for Append {
    type Output = Result<Appended, ClientError>;
    type IntoFuture = Boxed<Appended>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
