//! [`Erase`]: deletes keys, and removes their earlier values from histories, logs and indexes.

use std::collections::BTreeSet;
use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_wire::codec::{Blob, List};
use starling_wire::{
    ERASE_KEYS_MAX, ERASED_PUT_HEADER, EraseRequest, EraseResponse, ErrorCode, Freshness,
    IndexRequest, IndexResponse, Level, Request, RequestId, Response,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Boxed, Handle, Options, Scan, check_key, refuse, shared_options};
use crate::changes::{Changes, ChangesEvent, Start};
use crate::client::Client;
use crate::error::ClientError;
use crate::event::Version;
use crate::time::{self, Deadline};

/// The size of the keys at which a request is sent. Every node accepts a request of this size,
/// whatever its payload limit.
const REQUEST_BYTES: usize = 100 << 10;
/// The number of deletes at which a request is sent. Erasing a key of a topic may write one delete
/// in each partition.
const DELETES_MAX: usize = 8192;

#[derive(Clone, Debug)]
enum Subject {
    Keys(BTreeSet<Blob>),
    Prefix(Blob),
}

/// A request to erase keys (G25 in `GUARANTEES.md`). Await it to send it.
///
/// Erasing many keys takes several requests, and the timeout applies to each one. After
/// [`ClientError::Unknown`], only some of the keys may be erased: send the same erasure again.
#[derive(Clone, Debug)]
#[must_use = "nothing is erased until it is awaited"]
pub struct Erase {
    keyspace: Handle,
    subject: Subject,
    name: Option<RequestId>,
    options: Options,
}

/// The result of an [`Erase`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Erased {
    /// How many keys were deleted: all keys that were named, or all that were found with the
    /// prefix.
    pub keys: u64,
    /// How many of those keys had a value or a history. If that is fewer than expected, check the
    /// keyspace and the spelling.
    ///
    /// `None` if it is unknown: in a topic without a key index, for a prefix in a dropped keyspace,
    /// if an earlier attempt had already erased a key, or with nodes before release 0.5.
    pub existed: Option<u64>,
}

impl Erase {
    pub(crate) fn keys(keyspace: Handle, keys: impl Iterator<Item = Bytes>) -> Self {
        Self {
            keyspace,
            subject: Subject::Keys(keys.map(Blob).collect()),
            name: None,
            options: Options::default(),
        }
    }

    pub(crate) fn prefix(keyspace: Handle, prefix: Bytes) -> Self {
        Self {
            keyspace,
            subject: Subject::Prefix(prefix.into()),
            name: None,
            options: Options::default(),
        }
    }

    shared_options!(without_level);

    /// Names an erasure of keys that may have happened before. A retry then spares what was
    /// written after the first erasure.
    #[doc(hidden)] // for HTTP
    pub fn repeating(mut self, request: RequestId) -> Self {
        // A prefix finds other keys each time, so its requests are not retries.
        self.name = matches!(self.subject, Subject::Keys(_)).then_some(request);
        self
    }

    /// Sends the erasure. Returns how much it has erased, even if it fails.
    #[doc(hidden)] // for HTTP
    pub async fn send_counting(self) -> (Erased, Result<(), ClientError>) {
        let Self { keyspace, subject, name, options } = self;
        let timeout = options.timeout.unwrap_or(keyspace.client.config.request_timeout);
        let mut eraser = Eraser {
            keyspace,
            name,
            options,
            timeout,
            last_duration: Duration::ZERO,
            waiting: BTreeSet::new(),
            bytes: 0,
            erased: Erased { keys: 0, existed: Some(0) },
            last_change: None,
        };
        let result = match (Box::pin(eraser.run(subject)).await, eraser.last_change) {
            (Ok(()), _) => Ok(()),
            (Err(error), None) | (Err(error @ ClientError::Unknown { .. }), _) => Err(error),
            (Err(error), Some(request)) => {
                let last = error.wire().cloned();
                let cause = match error {
                    ClientError::NothingHappened { problem, .. } => problem,
                    other => other.to_string(),
                };
                Err(ClientError::Unknown {
                    request,
                    timeout,
                    problem: format!("only a part is erased, so erase again: {cause}"),
                    last,
                })
            }
        };
        (eraser.erased, result)
    }
}

impl IntoFuture for Erase {
    type Output = Result<Erased, ClientError>;
    type IntoFuture = Boxed<Erased>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let (erased, result) = self.send_counting().await;
            result.map(|()| erased)
        })
    }
}

/// The state of a running [`Erase`].
struct Eraser {
    keyspace: Handle,
    name: Option<RequestId>,
    options: Options,
    timeout: Duration,
    /// How long the last request with keys took.
    last_duration: Duration,
    /// The keys of the next request, and their size.
    waiting: BTreeSet<Blob>,
    bytes: usize,
    erased: Erased,
    last_change: Option<RequestId>,
}

/// A node's answer to one request of an erasure.
struct Answer {
    request: RequestId,
    /// Everything that was acknowledged before the request has a smaller stamp.
    before: Stamp,
    existed: Option<u32>,
}

/// Whether consumers that have read up to this version of a key know of its erasure. Those who have
/// read an erased put may have got its value.
fn is_told(version: &Version) -> bool {
    version.is_erased() && version.header(ERASED_PUT_HEADER).is_none()
}

impl Eraser {
    async fn run(&mut self, subject: Subject) -> Result<(), ClientError> {
        match subject {
            Subject::Keys(keys) => {
                keys.iter().try_for_each(check_key)?;
                for key in keys {
                    self.add(&key).await?;
                }
                self.flush().await?;
            }
            Subject::Prefix(prefix) if prefix.is_empty() => {
                return refuse(
                    ErrorCode::KeyEmpty,
                    "the prefix is empty: to remove all keys, drop and purge the keyspace",
                );
            }
            Subject::Prefix(prefix) => {
                check_key(&prefix)?;
                let Answer { before, .. } = self.send(EraseRequest::Keys(List::default())).await?;
                self.add_all_with(&prefix.0).await?;
                self.flush().await?;
                // Erase the prefix itself as well: logs can hold keys that no scan finds any more.
                self.last_change = Some(
                    self.send(EraseRequest::Prefix { prefix, before: before.into() })
                        .await?
                        .request,
                );
            }
        }
        self.clear_indexes().await
    }

    /// Adds every key with this prefix for which consumers have not yet seen an erasure.
    async fn add_all_with(&mut self, prefix: &Bytes) -> Result<(), ClientError> {
        let Handle { client, name } = self.keyspace.clone();
        let cluster = Client { inner: client.clone() };
        let definition = cluster.keyspace_definition(&name).await?;
        if definition.is_none()
            && cluster.dropped_keyspaces().await?.iter().any(|it| it.name == name.0)
        {
            // A dropped keyspace cannot be read.
            self.erased.existed = None;
            return Ok(());
        }
        let can_scan = definition.is_none_or(|(_, it)| it.has_key_index());
        // A stream from the greatest possible stamp only waits for the writes in flight.
        let start = if can_scan {
            Start::Stamp(Stamp::new(HybridTime::MAX, NodeId(0)))
        } else {
            Start::Earliest
        };
        let mut changes = Changes::new(client, name.0)
            .from(start)
            .prefix(prefix.clone())
            .patience(self.timeout)
            .follow(false)
            .await?;
        while let Some(event) = changes.next().await? {
            if let ChangesEvent::Change(change) = event
                && !is_told(&change.version)
            {
                self.add(&change.key).await?;
            }
        }
        let scan = Scan::new(self.keyspace.clone(), prefix.clone());
        let mut pages = scan.with_deletes().level(Level::Quorum).timeout(self.timeout).pages();
        while can_scan && let Some(rows) = pages.next().await? {
            for row in rows {
                if !is_told(&row.version) {
                    self.add(&row.key).await?;
                }
            }
        }
        Ok(())
    }

    async fn add(&mut self, key: &[u8]) -> Result<(), ClientError> {
        // Copy the key, because it shares its buffer with values.
        if self.waiting.insert(key.to_vec().into()) {
            self.bytes += key.len();
        }
        let routing = self.keyspace.client.routing();
        let name = &self.keyspace.name;
        let logs = routing
            .logs(name)
            .filter(|_| routing.is_topic(name))
            .map_or(1, |(_, count)| count as usize);
        let is_full = ERASE_KEYS_MAX <= self.waiting.len()
            || DELETES_MAX <= logs * self.waiting.len()
            || REQUEST_BYTES <= self.bytes;
        if is_full { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<(), ClientError> {
        let keys = std::mem::take(&mut self.waiting);
        self.bytes = 0;
        if keys.is_empty() {
            return Ok(());
        }
        if self.is_callers_limit_near() {
            return refuse(
                ErrorCode::Overloaded,
                "the time that the client allowed for this attempt is used up",
            );
        }
        let count = keys.len() as u64;
        let began = time::now();
        let keys: List<Blob> = keys.into_iter().collect();
        let answer = match self.send(EraseRequest::CountedKeys(keys.clone())).await {
            // A node before release 0.5 cannot count.
            Err(ClientError::Refused(error)) if error.code == ErrorCode::Malformed => {
                self.send(EraseRequest::Keys(keys)).await?
            }
            answer => answer?,
        };
        self.last_change = Some(answer.request);
        self.last_duration = began.elapsed();
        self.erased.keys += count;
        self.erased.existed =
            self.erased.existed.zip(answer.existed).map(|(sum, more)| sum + u64::from(more));
        Ok(())
    }

    /// Whether the limit of the program that a node serves might cut the next request short. Nobody
    /// could then tell how many of its keys are erased.
    fn is_callers_limit_near(&self) -> bool {
        let client = &self.keyspace.client;
        let until = client.served().and_then(|served| HybridTime::from_packed(served.caller.until));
        let Some(until) = until.filter(|until| *until != HybridTime::ZERO) else { return false };
        let left = Duration::from_millis(until.physical_ms().saturating_sub(client.time_ms()));
        left < 2 * self.last_duration
    }

    async fn send(&self, request: EraseRequest) -> Result<Answer, ClientError> {
        let (name, has_own_bound) = match &request {
            EraseRequest::Keys(keys) | EraseRequest::CountedKeys(keys) => {
                (self.name.map(|name| id_of_part(name, keys)), false)
            }
            _ => (None, true),
        };
        let request = Request::Erase { keyspace: self.keyspace.name.clone(), request };
        let call = self
            .keyspace
            .call(&request, None, self.options)
            .changes_something()
            .named(name, name.is_some());
        let mut call = if has_own_bound { call.past_callers_limit() } else { call };
        let (before, existed) = match call.run().await? {
            Response::Erase(EraseResponse::Erased(before)) => (before, None),
            Response::Erase(EraseResponse::Counted { before, existed }) => (before, existed),
            other => return Err(call.unexpected_response(&other)),
        };
        Ok(Answer { request: call.id(), before: before.0, existed })
    }

    async fn clear_indexes(&self) -> Result<(), ClientError> {
        let deadline = Deadline::after(self.timeout);
        let mut wanted = Freshness::Now;
        while let IndexResponse::Behind { freshness, .. } =
            self.keyspace.ask_index(IndexRequest::Forget(wanted), self.options).await?
        {
            if deadline.remaining().is_zero() {
                return refuse(
                    ErrorCode::Unavailable,
                    "an index is behind its keyspace (starling index list)",
                );
            }
            wanted = freshness;
        }
        Ok(())
    }
}

/// The id of the request that erases these keys for the erasure `name`. Other keys get another id,
/// so they are erased even if a program uses a name twice.
fn id_of_part(name: RequestId, keys: &[Blob]) -> RequestId {
    let client = keys.iter().fold(name.client, |seed, key| xxh3_64_with_seed(key, seed));
    RequestId { client: client.max(1), ..name }
}
