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
    NewEvent, REQUEST_ID_REUSED, Request, RequestId, Response, StepCondition, StepOperation, Ttl,
    sibling,
};

use super::{
    Boxed, Handle, IfDiffers, KeyConflict, Options, Step, check_key, encode_attributes, refuse,
    shared_options,
};
use crate::error::ClientError;
use crate::ttl;

/// Events for one key [or several](Self::key), which are written atomically and exactly once. The
/// events are consecutive in the log of their partition, and no read shows only some of them (G19
/// in `GUARANTEES.md`). Await the append to send it.
///
/// An append has 1 to 1,024 events and at most 1 MiB, counting payloads, headers, and the key once
/// for each event. Like a [conditional write](crate::Write::if_absent), it returns once it has its
/// place in the log and is on the disks of a majority of the home replicas.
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
    aliases: Vec<RequestId>,
    /// An earlier request used this id.
    repeated: bool,
    if_differs: IfDiffers,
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
            let attributes = encode_attributes(&attributes)?;
            let payload = payload.clone().into();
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
    /// The offsets of the events in the partition's log. `None` if an earlier attempt had already
    /// written the append, and retention has dropped it from the log since.
    pub offsets: Option<Range<u64>>,
    /// The stamp of each event, in the order in which the events were added. If an earlier attempt
    /// had its keys in another order, the log has them in that order.
    pub stamps: Vec<Stamp>,
    /// The stamp of the last event. Pass it to [`Append::expect`] in the next append.
    pub version: Stamp,
    /// For each [key](Append::key), the stamp of its last event.
    pub versions: Vec<Stamp>,
    /// The revision of the last event, in an ordered keyspace. `None` if the append has
    /// several keys.
    pub revision: Option<u64>,
    /// The id of the request.
    pub request: RequestId,
    /// How many times the client sent the request.
    pub attempts: u32,
    /// An earlier append had the same request id, but was a different one. This is its result, and
    /// nothing else was written: see [`IfDiffers`].
    pub differs: bool,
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
            aliases: Vec::new(),
            repeated: false,
            if_differs: IfDiffers::default(),
            options: Options::default(),
        }
    }

    /// Switches to another key: the expectation and the events that follow apply to that key. All
    /// keys of an append must be different, and must have the same [partition
    /// key](crate::KeyspaceDefinition::with_key_separator).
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

    /// Appends only if the newest event of the key has this stamp, or with `None`, only if the key
    /// has no value. Otherwise the append fails with [`ClientError::Conflict`]. By default the
    /// append is unconditional.
    pub fn expect(mut self, version: impl Into<Option<Stamp>>) -> Self {
        let version = version.into().map(|stamp| Expectation::Version(stamp.into()));
        self.last.expected = version.unwrap_or(Expectation::Absent);
        self
    }

    /// Like [`Self::expect`], but compares the [revision](crate::EventInfo::revision) of the newest
    /// event. Works only in an ordered keyspace. Once a value has expired, its revision no
    /// longer matches.
    pub fn expect_revision(mut self, revision: impl Into<Option<u64>>) -> Self {
        self.last.expected = revision.into().map_or(Expectation::Absent, Expectation::Revision);
        self
    }

    /// Like [`Self::expect`], but for another key with the same partition key, which the append
    /// does not write. Each check counts as an event towards the limits. Needs data format 4.
    pub fn check(mut self, key: impl Into<Bytes>, version: impl Into<Option<Stamp>>) -> Self {
        let expected =
            version.into().map_or(Expectation::Absent, |it| Expectation::Version(it.into()));
        self.checks.push((Blob(key.into()), expected));
        self
    }

    /// Like [`Self::check`], but compares the [revision](Self::expect_revision).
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

    /// Adds an event. The last event of a key becomes its value.
    pub fn event(self, payload: impl Into<Bytes>) -> Self {
        self.event_with(payload, Attributes::default())
    }

    /// Adds an event with attributes: headers, or the producer's time.
    pub fn event_with(mut self, payload: impl Into<Bytes>, attributes: Attributes) -> Self {
        self.last.events.push((Action::Put, attributes, payload.into()));
        self
    }

    /// Adds an event for each payload.
    pub fn events(self, payloads: impl IntoIterator<Item = impl Into<Bytes>>) -> Self {
        payloads.into_iter().fold(self, Self::event)
    }

    /// Adds an event that deletes the key. The key's history is kept.
    pub fn delete(self) -> Self {
        self.delete_with(Attributes::default())
    }

    /// Adds a delete with attributes: headers, or the producer's time.
    pub fn delete_with(mut self, attributes: Attributes) -> Self {
        self.last.events.push((Action::Delete, attributes, Bytes::new()));
        self
    }

    /// Makes all values of the append, for all keys, expire after this time: see
    /// [`Write::ttl`](crate::Write::ttl). To give the events different times, set the header
    /// `starling.ttl` on each one instead.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(Ttl::Ms(ttl::milliseconds(ttl)));
        self
    }

    /// Keeps all values of the append from expiring, even if the keyspace has a time to live.
    pub fn forever(mut self) -> Self {
        self.ttl = Some(Ttl::Forever);
        self
    }

    /// Repeats an append that failed with [`ClientError::Unknown`]. The keys and their events must
    /// be the same as before, but the keys may come in another order. If the first attempt took
    /// effect, the repeat returns its result without checking the expectations again. A repeat with
    /// other keys or another number of events is refused.
    pub fn repeating(mut self, request: RequestId) -> Self {
        self.name = Some(request);
        self.repeated = true;
        self
    }

    /// Names the ids that the append has if another of its keys comes first. Needs protocol 4.
    #[doc(hidden)] // for the HTTP listener, which derives an id from the first key
    pub fn aliases(mut self, aliases: Vec<RequestId>) -> Self {
        self.aliases = aliases;
        self
    }

    /// Sets what happens if an earlier append had the same request id, but was a different one.
    /// Default: [`IfDiffers::Warn`].
    pub fn if_differs(mut self, if_differs: IfDiffers) -> Self {
        self.if_differs = if_differs;
        self
    }

    /// Sets the request id, which the client otherwise chooses. Use this in a program that may have
    /// to repeat an append after a restart. Never use one id for two different writes.
    pub fn named(mut self, request: RequestId) -> Self {
        self.name = Some(request);
        self.repeated = false;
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
            // The id belongs to a different write, so no attempt of this append has taken effect.
            Some(last) if last.message.as_str() == REQUEST_ID_REUSED => {
                ClientError::Refused(last.clone())
            }
            _ => error,
        });
        match response? {
            Response::Appended { partition, stamp, offset, revision } => {
                let differs = call.variation().differs;
                self.if_differs.check(differs, &self.keyspace.name, call.id())?;
                let stamps = self.stamps(stamp.0, &call.variation().places);
                let count = self.count() as u64;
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
                    differs,
                })
            }
            Response::Conflict { newest } => {
                Err(ClientError::Conflict { newest: newest.map(|stamp| stamp.0) })
            }
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// Reads the keys of the append, and returns the first one that does not meet its expectation
    /// now. [`ClientError::Conflict`] does not say which of several keys conflicted, so keep a
    /// clone of the append and call this method on it afterwards.
    ///
    /// # Errors
    /// The [`ClientError`] of a read that failed.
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

    /// The stamp of each event, if the append begins at `first`. `places` says where each key
    /// begins, if an earlier attempt had another order.
    fn stamps(&self, first: Stamp, places: &[u16]) -> Vec<Stamp> {
        let mut places = places.iter().copied().map(i64::from);
        let mut next = 0;
        let mut stamps = Vec::with_capacity(self.count());
        for of_key in self.keys() {
            let from = places.next().unwrap_or(next);
            next = from + i64::try_from(of_key.events.len()).expect("at most 1,024");
            stamps.extend((from..next).map(|ticks| sibling(first, ticks)));
        }
        stamps
    }

    /// Builds the request, or fails if every node would refuse it.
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
        let keyspace = self.keyspace.name.clone();
        let keys = keys.into();
        Ok(if self.aliases.is_empty() {
            Request::Append { keyspace, keys }
        } else {
            Request::AppendWithAliases { keyspace, keys, aliases: self.aliases.clone().into() }
        })
    }
}

impl From<Append> for Step {
    fn from(append: Append) -> Self {
        let condition = match append.last.expected {
            Expectation::Any => StepCondition::Any,
            Expectation::Absent => StepCondition::Absent,
            Expectation::Version(stamp) => StepCondition::Version(stamp),
            Expectation::Revision(revision) => StepCondition::Revision(revision),
        };
        let operation = if append.earlier.is_empty() && append.checks.is_empty() {
            append.last.to_wire(append.ttl).map(|it| StepOperation::Write(it.events))
        } else {
            refuse(
                ErrorCode::OutOfBounds,
                "a step is about one key: make a step for each key of the append",
            )
        };
        Self::new(&append.keyspace.name, append.last.key, condition, operation)
    }
}

impl IntoFuture for Append {
    type Output = Result<Appended, ClientError>;
    type IntoFuture = Boxed<Appended>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
