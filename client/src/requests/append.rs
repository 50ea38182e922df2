//! [`Append`]: several events, written all or none.

use std::borrow::Cow;
use std::future::IntoFuture;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_wire::codec::Blob;
use starling_wire::{
    APPEND_BYTES_MAX, APPEND_EVENTS_MAX, Action, Attributes, ErrorCode, Expectation, KeyEvents,
    NewEvent, REQUEST_ID_REUSED, Request, RequestId, Response, Ttl, sibling,
};

use super::{
    Boxed, Handle, KeyConflict, Options, check_key, encode_attributes, refuse, shared_options,
};
use crate::error::ClientError;
use crate::ttl;

/// Events for one key [or several](Self::key), which are written all or none, and once.
/// They follow each other in the log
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
    /// The keys before the last one.
    earlier: Vec<OfKey>,
    last: OfKey,
    checks: Vec<(Blob, Expectation)>,
    ttl: Option<Ttl>,
    name: Option<RequestId>,
    /// An earlier request used this id.
    repeated: bool,
    options: Options,
}

/// What an append does to one key.
#[derive(Clone, Debug)]
struct OfKey {
    key: Blob,
    expected: Expectation,
    events: Vec<(Action, Attributes, Bytes)>,
}

impl OfKey {
    fn new(key: Bytes) -> Self {
        Self { key: key.into(), expected: Expectation::Any, events: Vec::new() }
    }

    fn to_wire(&self, ttl: Option<Ttl>) -> Result<KeyEvents, ClientError> {
        check_key(&self.key)?;
        if self.events.is_empty() {
            return refuse(ErrorCode::OutOfBounds, "each key of an append needs an event");
        }
        let mut events = Vec::with_capacity(self.events.len());
        for (action, attributes, payload) in &self.events {
            let mut attributes = Cow::Borrowed(attributes);
            if let Some(ttl) = ttl.filter(|_| *action == Action::Put) {
                ttl::set(attributes.to_mut(), ttl)?;
            }
            let (attributes, payload) = (encode_attributes(&attributes)?, payload.clone().into());
            events.push(NewEvent { action: *action, attributes, payload });
        }
        Ok(KeyEvents { key: self.key.clone(), expected: self.expected, events: events.into() })
    }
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
    /// The same for each [key](Append::key): the stamp of its last event.
    pub versions: Vec<Stamp>,
    /// The revision of the last event, in a conditional-only keyspace. `None` for several keys.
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
            earlier: Vec::new(),
            last: OfKey::new(key),
            checks: Vec::new(),
            ttl: None,
            name: None,
            repeated: false,
            options: Options::default(),
        }
    }

    /// Goes on with another key: the expectation and the events that follow are its own. All keys must
    /// differ, and have the same [partition key](crate::KeyspaceDefinition::with_key_separator).
    ///
    /// ```no_run
    /// # async fn example(orders: starling_client::Keyspace) -> Result<(), starling_client::ClientError> {
    /// orders.append("7#head").expect(None).event("placed").key("7#item/1").event("a book").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.earlier.push(std::mem::replace(&mut self.last, OfKey::new(key.into())));
        self
    }

    /// Appends only if the newest event of the key has this stamp, or with `None`, if the key has no
    /// value. Else the error is [`ClientError::Conflict`]. Default: whatever the key holds.
    pub fn expect(mut self, version: impl Into<Option<Stamp>>) -> Self {
        let version = version.into().map(|stamp| Expectation::Version(stamp.into()));
        self.last.expected = version.unwrap_or(Expectation::Absent);
        self
    }

    /// As [`Self::expect`], by the [revision](crate::EventInfo::revision) of the newest event. Only
    /// in a conditional-only keyspace. Once a value has expired, its revision no longer holds.
    pub fn expect_revision(mut self, revision: impl Into<Option<u64>>) -> Self {
        self.last.expected = revision.into().map_or(Expectation::Absent, Expectation::Revision);
        self
    }

    /// As [`Self::expect`], for another key of the same partition key, which the append does not write. Each check
    /// counts as an event towards the limits. Needs data format 4.
    pub fn check(mut self, key: impl Into<Bytes>, version: impl Into<Option<Stamp>>) -> Self {
        let expected =
            version.into().map_or(Expectation::Absent, |it| Expectation::Version(it.into()));
        self.checks.push((Blob(key.into()), expected));
        self
    }

    /// As [`Self::check`], by [revision](Self::expect_revision).
    pub fn check_revision(
        mut self,
        key: impl Into<Bytes>,
        revision: impl Into<Option<u64>>,
    ) -> Self {
        self.checks.push((
            Blob(key.into()),
            revision.into().map_or(Expectation::Absent, Expectation::Revision),
        ));
        self
    }

    /// Adds an event. The last one is the value of the key.
    pub fn event(self, payload: impl Into<Bytes>) -> Self {
        self.event_with(payload, Attributes::default())
    }

    /// Adds an event with headers, or with a time of its own.
    pub fn event_with(mut self, payload: impl Into<Bytes>, attributes: Attributes) -> Self {
        self.last.events.push((Action::Put, attributes, payload.into()));
        self
    }

    /// Adds an event for each payload.
    pub fn events(self, payloads: impl IntoIterator<Item = impl Into<Bytes>>) -> Self {
        payloads.into_iter().fold(self, Self::event)
    }

    /// Adds an event that deletes the key. Its history is kept.
    pub fn delete(self) -> Self {
        self.delete_with(Attributes::default())
    }

    /// Adds a delete with headers, or with a time of its own.
    pub fn delete_with(mut self, attributes: Attributes) -> Self {
        self.last.events.push((Action::Delete, attributes, Bytes::new()));
        self
    }

    /// The values of all its events, of all keys, expire after this time: see
    /// [`Write::ttl`](crate::Write::ttl). For times that differ, give each event the header
    /// `starling.ttl` instead.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(Ttl::Ms(ttl::milliseconds(ttl)));
        self
    }

    /// None of its values expires, whatever the time to live of the keyspace is.
    pub fn forever(mut self) -> Self {
        self.ttl = Some(Ttl::Forever);
        self
    }

    /// Repeats an append that failed with [`ClientError::Unknown`]. Key and events must be the same.
    /// If the first attempt did happen, this one gets its result, whatever it expects. With
    /// other keys or another number of events, it is refused.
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

    shared_options!(without_level);

    /// Sends the append.
    ///
    /// # Errors
    /// [`ClientError`]. Its [`kind`](ClientError::kind) says whether the append may have happened.
    pub async fn send(self) -> Result<Appended, ClientError> {
        let request = self.request()?;
        let call = self.keyspace.call(&request, Some(&self.last.key), self.options);
        let mut call = call.changes_something().named(self.name, self.repeated);
        let response = call.run().await.map_err(|error| match error.wire() {
            // Then no attempt of this append has happened, so nothing is unknown.
            Some(last) if last.message.as_str() == REQUEST_ID_REUSED => {
                ClientError::Refused(last.clone())
            }
            _ => error,
        });
        match response? {
            Response::Appended { partition, stamp, offset, revision } => {
                let stamps = (0..).take(self.count()).map(|ticks| sibling(stamp.0, ticks));
                let (stamps, count) = (stamps.collect::<Vec<_>>(), self.count() as u64);
                let versions = self.keys().scan(0, |end, of_key| {
                    *end += of_key.events.len();
                    Some(stamps[*end - 1])
                });
                let revision = revision.filter(|_| self.earlier.is_empty());
                Ok(Appended {
                    keyspace: self.keyspace.name.0.clone(),
                    partition,
                    offsets: offset.map(|first| first..first.saturating_add(count)),
                    version: stamps[stamps.len() - 1],
                    versions: versions.collect(),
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

    /// Reads its keys, and returns the first one that is not as expected now. Call it on a clone
    /// after a [`ClientError::Conflict`], which does not say which of several keys it means.
    ///
    /// # Errors
    /// [`ClientError`] of a read that failed.
    pub async fn conflict(self) -> Result<Option<KeyConflict>, ClientError> {
        let Self { keyspace, earlier, last, checks, .. } = self;
        let written = earlier.into_iter().chain([last]).map(|it| (it.key, it.expected));
        for (key, expected) in written.chain(checks) {
            if let Some(found) = KeyConflict::find(keyspace.clone(), key.0, expected).await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn keys(&self) -> impl Iterator<Item = &OfKey> {
        self.earlier.iter().chain([&self.last])
    }

    fn count(&self) -> usize {
        self.keys().map(|of_key| of_key.events.len()).sum()
    }

    /// The request, unless no node would take it.
    fn request(&self) -> Result<Request, ClientError> {
        let count = self.count() + self.checks.len();
        if !(1..=APPEND_EVENTS_MAX).contains(&count) {
            let problem = format!("an append has 1 to {APPEND_EVENTS_MAX} events, not {count}");
            return refuse(ErrorCode::OutOfBounds, problem);
        }
        let mut keys = self.keys().map(|it| it.to_wire(self.ttl)).collect::<Result<Vec<_>, _>>()?;
        for (key, expected) in self.checks.iter().cloned() {
            check_key(&key)?;
            keys.push(KeyEvents { key, expected, events: Vec::new().into() });
        }
        let size: usize = keys.iter().map(KeyEvents::size).sum();
        if APPEND_BYTES_MAX < size {
            let problem = format!(
                "the append has {size} bytes, with its headers and a key for each event, and the limit is {APPEND_BYTES_MAX}: split it"
            );
            return refuse(ErrorCode::PayloadTooLarge, problem);
        }
        Ok(Request::Append { keyspace: self.keyspace.name.clone(), keys: keys.into() })
    }
}

impl IntoFuture for Append {
    type Output = Result<Appended, ClientError>;
    type IntoFuture = Boxed<Appended>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
