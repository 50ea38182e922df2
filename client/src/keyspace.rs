//! [`Keyspace`]: reads and writes of one keyspace, each a builder that is awaited.
//!
//! Invariants:
//!
//! - What can be refused without a node is refused here, with the code that a node would use.
//! - A page is one request: it is repeated as a whole, and no row is returned twice.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};

use crate::call::{Call, Target};
use crate::changes::Changes;
use crate::client::Client;
use crate::error::ClientError;
use crate::event::{Row, Version, Written};
use crate::group::Group;
use starling_wire::codec::{Blob, Text, WireAttributes};
use starling_wire::{
    Action, Attributes, Condition, Cursor, Durability, ErrorCode, KEY_SIZE_MAX, Level,
    PAGE_ROWS_MAX, Request, RequestId, Response, WireError,
};

/// Default rows or versions per page.
const PAGE_SIZE_DEFAULT: u32 = 1000;

type Boxed<T> = Pin<Box<dyn Future<Output = Result<T, ClientError>> + Send>>;

/// A keyspace of a cluster: reads and writes its keys. Clones are cheap.
///
/// Each method returns a builder, which sends the request when it is awaited:
///
/// ```no_run
/// # async fn example(client: starling_client::Client) -> Result<(), starling_client::ClientError> {
/// use starling_client::Level;
///
/// let orders = client.keyspace("orders");
/// orders.put("order/7", "paid").level(Level::All).await?;
///
/// let mut pages = orders.scan("order/").pages();
/// while let Some(rows) = pages.next().await? {
///     for row in rows {
///         println!("{:?} is {:?}", row.key, row.version.payload);
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Keyspace {
    client: Client,
    name: Text,
}

/// Options of every request.
#[derive(Clone, Copy, Debug, Default)]
struct Options {
    level: Option<Level>,
    timeout: Option<Duration>,
    coordinator: Option<NodeId>,
}

/// The setters that all builders share.
macro_rules! shared_options {
    () => {
        /// How many home replicas must answer. Default: the level of the keyspace.
        pub fn level(mut self, level: Level) -> Self {
            self.options.level = Some(level);
            self
        }

        /// How long to wait, retries included; for pages, for each page. Default: `request_timeout`
        /// of the client.
        pub fn timeout(mut self, timeout: Duration) -> Self {
            self.options.timeout = Some(timeout);
            self
        }

        /// Sends the request only to this node, whether it holds the key or not. For tests and
        /// tools.
        pub fn coordinator(mut self, node: NodeId) -> Self {
            self.options.coordinator = Some(node);
            self
        }
    };
}

impl Keyspace {
    pub(crate) fn new(client: Client, name: String) -> Self {
        Self { client, name: Text(name) }
    }

    /// The name of the keyspace.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Sets the value of `key`.
    pub fn put(&self, key: impl Into<Bytes>, payload: impl Into<Bytes>) -> Write {
        self.write(key.into(), Action::Put, payload.into())
    }

    /// Deletes `key`. Its history is kept.
    pub fn delete(&self, key: impl Into<Bytes>) -> Write {
        self.write(key.into(), Action::Delete, Bytes::new())
    }

    fn write(&self, key: Bytes, action: Action, payload: Bytes) -> Write {
        let request = Request::Write {
            keyspace: self.name.clone(),
            key: key.into(),
            action,
            attributes: WireAttributes::default(),
            payload: payload.into(),
            level: None,
            durability: None,
            condition: None,
        };
        let keyspace = self.clone();
        Write {
            keyspace,
            request,
            attributes: Attributes::default(),
            durability: None,
            condition: None,
            name: None,
            repeated: false,
            options: Options::default(),
        }
    }

    /// Reads the newest value of `key`.
    pub fn get(&self, key: impl Into<Bytes>) -> Get {
        let keyspace = self.clone();
        let options = Options::default();
        Get { keyspace, key: key.into().into(), at: None, with_deletes: false, options }
    }

    /// Reads all versions of `key` in stamp order, deletes included.
    pub fn history(&self, key: impl Into<Bytes>) -> History {
        History {
            keyspace: self.clone(),
            key: key.into().into(),
            from: Stamp::ZERO,
            to: Stamp::MAX,
            descending: false,
            page_size: PAGE_SIZE_DEFAULT,
            options: Options::default(),
        }
    }

    /// Reads all keys with this prefix, ordered by partition, then key. An empty prefix reads the
    /// whole keyspace.
    pub fn scan(&self, prefix: impl Into<Bytes>) -> Scan {
        Scan {
            keyspace: self.clone(),
            prefix: prefix.into().into(),
            cursor: None,
            with_deletes: false,
            page_size: PAGE_SIZE_DEFAULT,
            options: Options::default(),
        }
    }

    /// Follows the events of the keyspace. Each arrives once, those of a partition in the order of
    /// its log, which is the same for every consumer.
    ///
    /// ```no_run
    /// # async fn example(client: starling_client::Client) -> Result<(), starling_client::ClientError> {
    /// use starling_client::{ChangesEvent, Start};
    ///
    /// let mut changes = client.keyspace("orders").changes().from(Start::Earliest).await?;
    /// while let Some(event) = changes.next().await? {
    ///     match event {
    ///         ChangesEvent::Change(change) => {
    ///             println!("{:?} is {:?}", change.key, change.version.payload);
    ///         }
    ///         ChangesEvent::Gap { .. } => println!("some events are past their retention"),
    ///         _ => {}
    ///     }
    ///     // Store this to resume later, at any node.
    ///     let checkpoint = changes.checkpoint();
    /// #   drop(checkpoint);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn changes(&self) -> Changes {
        Changes::new(self.client.clone(), self.name.0.clone())
    }

    /// A member of a consumer group, which shares the partitions of this keyspace among its members
    /// and remembers how far they are. Clients of Kafka may be members too.
    ///
    /// ```no_run
    /// # async fn example(client: starling_client::Client) -> Result<(), starling_client::ClientError> {
    /// use starling_client::ChangesEvent;
    ///
    /// let mut billing = client.keyspace("orders").group("billing").join().await?;
    /// loop {
    ///     if let ChangesEvent::Change(change) = billing.next().await? {
    ///         println!("{:?} is {:?}", change.key, change.version.payload);
    ///     }
    /// }
    /// # }
    /// ```
    pub fn group(&self, name: impl Into<String>) -> Group {
        Group::new(self.client.clone(), self.name.0.clone(), name.into())
    }

    /// Refuses keys that no node accepts.
    fn check_key(key: &Blob) -> Result<(), ClientError> {
        if key.is_empty() {
            return refuse(ErrorCode::KeyEmpty, "the key is empty: a key has 1 to 4096 bytes");
        }
        if key.len() > KEY_SIZE_MAX {
            let problem = format!(
                "the key has {} bytes, the limit is {KEY_SIZE_MAX}: use a shorter key, or its hash",
                key.len()
            );
            return refuse(ErrorCode::KeyTooLarge, problem);
        }
        Ok(())
    }

    fn call<'a>(
        &'a self,
        request: &'a Request,
        key: Option<&'a [u8]>,
        options: Options,
    ) -> Call<'a> {
        let target = match (options.coordinator, key) {
            (Some(node), _) => Target::Node(node),
            (None, Some(key)) => Target::Key(&self.name, key),
            (None, None) => Target::Any,
        };
        self.client.inner.call(request, target).timeout(options.timeout)
    }
}

fn refuse<T>(code: ErrorCode, problem: impl Into<String>) -> Result<T, ClientError> {
    Err(ClientError::Refused(WireError::new(code, problem)))
}

fn check_page_size(size: u32) -> Result<(), ClientError> {
    if (1..=PAGE_ROWS_MAX).contains(&size) {
        Ok(())
    } else {
        refuse(ErrorCode::OutOfBounds, format!("a page of {size} is not from 1 to {PAGE_ROWS_MAX}"))
    }
}

/// A put or a delete. Await it to send it.
#[derive(Clone, Debug)]
#[must_use = "nothing is written until it is awaited"]
pub struct Write {
    keyspace: Keyspace,
    request: Request,
    attributes: Attributes,
    durability: Option<Durability>,
    condition: Option<Condition>,
    name: Option<RequestId>,
    /// An earlier request used this id.
    repeated: bool,
    options: Options,
}

impl Write {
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

    /// Sets all headers and the time at once, such as those of a [`Version`] that is copied.
    pub fn attributes(mut self, attributes: Attributes) -> Self {
        self.attributes = attributes;
        self
    }

    /// When a replica acknowledges the write. Default: the durability of the keyspace.
    pub fn durability(mut self, durability: Durability) -> Self {
        self.durability = Some(durability);
        self
    }

    /// Repeats a write that failed with [`ClientError::Unknown`]. Key and payload must be the same.
    /// If the first attempt did happen, there is still only one event ([G2]).
    ///
    /// [G2]: https://github.com/starling-db/starling/blob/main/GUARANTEES.md#g2-error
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

    /// Writes only if the key has no value: it does not exist, or is deleted. Else the error is
    /// [`ClientError::Conflict`].
    ///
    /// A conditional write waits for its place in the log of the partition, some tens of
    /// milliseconds. It is then on the disks of a majority of the home replicas, whatever level and
    /// durability are. Key, attributes and payload have at most 1 MiB. It is linearizable for keys
    /// that only conditional writes change ([G15]).
    ///
    /// [G15]: https://github.com/starling-db/starling/blob/main/GUARANTEES.md#g15-conditional-write
    pub fn if_absent(mut self) -> Self {
        self.condition = Some(Condition::Absent);
        self
    }

    /// Writes only if the newest version of the key is the one with this stamp, as [`Version`] and
    /// [`Written`] have it. See [`Self::if_absent`].
    pub fn if_version(mut self, stamp: Stamp) -> Self {
        self.condition = Some(Condition::Version(stamp.into()));
        self
    }

    /// Sends the write.
    ///
    /// # Errors
    /// [`ClientError`]. Its [`kind`](ClientError::kind) says whether the write may have happened.
    pub async fn send(mut self) -> Result<Written, ClientError> {
        let Request::Write { key, attributes, payload, level, durability, condition, .. } =
            &mut self.request
        else {
            unreachable!("the constructor makes a write");
        };
        Keyspace::check_key(key)?;
        let limit = self.keyspace.client.inner.routing().topology().payload_size_max;
        if payload.len() as u64 > limit {
            let problem = format!(
                "the payload has {} bytes, the nodes take {limit}: split it, or raise limits.payload_size_max",
                payload.len()
            );
            return refuse(ErrorCode::PayloadTooLarge, problem);
        }
        *attributes = match self.attributes.encode() {
            Ok(encoded) => WireAttributes(encoded),
            Err(problem) => {
                let problem = format!("{problem}: shorten them, or put them into the payload");
                return refuse(ErrorCode::Malformed, problem);
            }
        };
        *level = self.options.level;
        *durability = self.durability;
        *condition = self.condition;
        let key = key.0.clone();
        let mut call = self
            .keyspace
            .call(&self.request, Some(&key), self.options)
            .changes_something()
            .named(self.name, self.repeated);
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

/// A read of one key. Await it to send it.
#[derive(Clone, Debug)]
#[must_use = "nothing is read until it is awaited"]
pub struct Get {
    keyspace: Keyspace,
    key: Blob,
    at: Option<Stamp>,
    with_deletes: bool,
    options: Options,
}

impl Get {
    shared_options!();

    /// Reads the version that was the newest at `stamp`.
    pub fn at(mut self, stamp: Stamp) -> Self {
        self.at = Some(stamp);
        self
    }

    /// Returns the delete of a deleted key, instead of `None`.
    pub fn with_deletes(mut self) -> Self {
        self.with_deletes = true;
        self
    }

    /// Sends the read. Returns `None` if the key does not exist or is deleted.
    ///
    /// # Errors
    /// [`ClientError::NotKept`] if the version at [`Self::at`] is past the keyspace's retention;
    /// any other [`ClientError`] if the read failed.
    pub async fn send(self) -> Result<Option<Version>, ClientError> {
        Keyspace::check_key(&self.key)?;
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
                .map(Version::from)
                .filter(|version| self.with_deletes || version.action == Action::Put)),
            Response::NotKept { oldest } => Err(ClientError::NotKept { oldest: oldest.0 }),
            other => Err(call.unexpected_response(&other)),
        }
    }
}

impl IntoFuture for Get {
    type Output = Result<Option<Version>, ClientError>;
    type IntoFuture = Boxed<Option<Version>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

/// A read of all versions of a key: page by page with [`History::pages`], or at once with
/// [`History::collect`].
#[derive(Clone, Debug)]
#[must_use = "nothing is read until pages are asked for"]
pub struct History {
    keyspace: Keyspace,
    key: Blob,
    from: Stamp,
    to: Stamp,
    descending: bool,
    page_size: u32,
    options: Options,
}

impl History {
    shared_options!();

    /// Only versions from `stamp` on. Fails with [`ClientError::NotKept`] if retention has dropped
    /// some of them. Default: the oldest version that is kept.
    pub fn from(mut self, stamp: Stamp) -> Self {
        self.from = stamp;
        self
    }

    /// Only versions up to `stamp`, inclusive.
    pub fn to(mut self, stamp: Stamp) -> Self {
        self.to = stamp;
        self
    }

    /// Returns the newest version first.
    pub fn newest_first(mut self) -> Self {
        self.descending = true;
        self
    }

    /// Versions per page, 1 to 10,000. Default: 1,000.
    pub fn page_size(mut self, versions: u32) -> Self {
        self.page_size = versions;
        self
    }

    /// Reads page by page.
    pub fn pages(self) -> HistoryPages {
        let from_oldest = self.from == Stamp::ZERO;
        HistoryPages { history: self, from_oldest, begun: false, done: false }
    }

    /// Reads all versions into memory.
    ///
    /// # Errors
    /// [`ClientError`] of the first page that fails.
    pub async fn collect(self) -> Result<Vec<Version>, ClientError> {
        let mut pages = self.pages();
        let mut all = Vec::new();
        while let Some(page) = pages.next().await? {
            all.extend(page);
        }
        Ok(all)
    }
}

/// The pages of a [`History`].
#[derive(Clone, Debug)]
pub struct HistoryPages {
    history: History,
    /// The read starts at the oldest version, so retention may move the start.
    from_oldest: bool,
    begun: bool,
    done: bool,
}

impl HistoryPages {
    /// Reads the next page; `None` after the last one.
    ///
    /// # Errors
    /// [`ClientError`]. Another call retries the same page.
    pub async fn next(&mut self) -> Result<Option<Vec<Version>>, ClientError> {
        loop {
            match self.page().await {
                // Retention dropped versions between two pages.
                Err(ClientError::NotKept { oldest }) if self.from_oldest && self.begun => {
                    if self.history.descending || oldest <= self.history.from {
                        self.done = true;
                        return Ok(None);
                    }
                    self.history.from = oldest;
                }
                page => {
                    self.begun |= page.is_ok();
                    return page;
                }
            }
        }
    }

    /// Where the next page begins: the [`from`](History::from) of a history that continues there,
    /// or the [`to`](History::to) if the newest version is first. `None` after the last page.
    pub fn cursor(&self) -> Option<Stamp> {
        let History { from, to, descending, .. } = self.history;
        let is_over = self.done || from > to;
        (!is_over).then_some(if descending { to } else { from })
    }

    async fn page(&mut self) -> Result<Option<Vec<Version>>, ClientError> {
        let history = &self.history;
        check_page_size(history.page_size)?;
        Keyspace::check_key(&history.key)?;
        if self.done || history.from > history.to {
            return Ok(None);
        }
        let request = Request::History {
            keyspace: history.keyspace.name.clone(),
            key: history.key.clone(),
            from: history.from.into(),
            to: history.to.into(),
            descending: history.descending,
            limit: history.page_size,
            level: history.options.level,
        };
        let mut call = history.keyspace.call(&request, Some(&history.key), history.options);
        let (versions, more) = match call.run().await? {
            Response::History { versions, more } => (versions.0, more),
            Response::NotKept { oldest } => return Err(ClientError::NotKept { oldest: oldest.0 }),
            other => return Err(call.unexpected_response(&other)),
        };
        let Some(last) = versions.last().map(|version| version.stamp.0) else {
            self.done = true;
            return Ok(None);
        };
        // A node that returns the same page again would keep us here forever.
        let (from, to) = (history.from, history.to);
        if last < from || last > to {
            let outside =
                WireError::new(ErrorCode::Malformed, "a version outside the requested range");
            return Err(call.unexpected_response(&Response::Error(outside)));
        }
        let next = if history.descending { predecessor(last) } else { successor(last) };
        drop(call);
        match next {
            Some(next) if more && self.history.descending => self.history.to = next,
            Some(next) if more => self.history.from = next,
            _ => self.done = true,
        }
        Ok(Some(versions.into_iter().map(Into::into).collect()))
    }
}

/// The next stamp; `None` after the greatest one.
fn successor(stamp: Stamp) -> Option<Stamp> {
    let number = u128::from_be_bytes(stamp.to_bytes()).checked_add(1)?;
    Stamp::from_bytes(number.to_be_bytes())
}

/// The previous stamp; `None` before the smallest one.
fn predecessor(stamp: Stamp) -> Option<Stamp> {
    let number = u128::from_be_bytes(stamp.to_bytes()).checked_sub(1)?;
    Stamp::from_bytes(number.to_be_bytes())
}

/// A read of many keys: page by page with [`Scan::pages`], or at once with [`Scan::collect`].
#[derive(Clone, Debug)]
#[must_use = "nothing is read until pages are asked for"]
pub struct Scan {
    keyspace: Keyspace,
    prefix: Blob,
    cursor: Option<Cursor>,
    with_deletes: bool,
    page_size: u32,
    options: Options,
}

impl Scan {
    shared_options!();

    /// Rows per page, 1 to 10,000. Default: 1,000. A page also ends at about 1 MiB.
    pub fn page_size(mut self, rows: u32) -> Self {
        self.page_size = rows;
        self
    }

    /// Includes deleted keys, with the delete as their version.
    pub fn with_deletes(mut self) -> Self {
        self.with_deletes = true;
        self
    }

    /// Continues an earlier scan of the same prefix from its [`ScanPages::cursor`].
    pub fn resume(mut self, cursor: Cursor) -> Self {
        self.cursor = Some(cursor);
        self
    }

    /// Reads page by page.
    pub fn pages(self) -> ScanPages {
        ScanPages { scan: self, done: false }
    }

    /// Reads all rows into memory.
    ///
    /// # Errors
    /// [`ClientError`] of the first page that fails.
    pub async fn collect(self) -> Result<Vec<Row>, ClientError> {
        let mut pages = self.pages();
        let mut all = Vec::new();
        while let Some(page) = pages.next().await? {
            all.extend(page);
        }
        Ok(all)
    }
}

/// The pages of a [`Scan`].
#[derive(Clone, Debug)]
pub struct ScanPages {
    scan: Scan,
    done: bool,
}

impl ScanPages {
    /// Reads the next page, which may be empty; `None` after the last one.
    ///
    /// # Errors
    /// [`ClientError`]. Another call retries the same page.
    pub async fn next(&mut self) -> Result<Option<Vec<Row>>, ClientError> {
        if self.done {
            return Ok(None);
        }
        let scan = &self.scan;
        check_page_size(scan.page_size)?;
        let request = Request::Scan {
            keyspace: scan.keyspace.name.clone(),
            prefix: scan.prefix.clone(),
            cursor: scan.cursor.clone(),
            limit: scan.page_size,
            deletes: scan.with_deletes,
            level: scan.options.level,
        };
        let mut call = scan.keyspace.call(&request, None, scan.options);
        let (rows, cursor) = match call.run().await? {
            Response::Page { rows, cursor } => (rows.0, cursor),
            other => return Err(call.unexpected_response(&other)),
        };
        if cursor.is_some() && !is_after(cursor.as_ref(), scan.cursor.as_ref()) {
            let back =
                WireError::new(ErrorCode::Malformed, "the cursor of the scan does not advance");
            return Err(call.unexpected_response(&Response::Error(back)));
        }
        drop(call);
        self.done = cursor.is_none();
        self.scan.cursor = cursor;
        Ok(Some(rows.into_iter().map(Into::into).collect()))
    }

    /// Where the next page begins; `None` before the first page and after the last.
    pub fn cursor(&self) -> Option<&Cursor> {
        self.scan.cursor.as_ref()
    }
}

fn is_after(cursor: Option<&Cursor>, before: Option<&Cursor>) -> bool {
    let place = |cursor: Option<&Cursor>| cursor.map(|at| (at.partition, at.after.clone()));
    place(cursor) > place(before)
}
