//! Client reads: checked, planned and driven to their answer.

pub mod answer;
mod expired;
pub mod gather;
pub mod key;
mod range;
pub(crate) mod reader;
pub(crate) mod route;
pub(crate) mod rows;
pub mod scan;
pub(crate) mod spread;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::Partitioning;
use starling_wire::{Blob, Cursor, Header, Level, PAGE_ROWS_MAX, Request, Response, WireError};

use self::answer::ReadValue;
use self::route::{Ranged, ReadParams};
use self::rows::Wanted;
use crate::base::error::Refusal;
use crate::base::types::{Client, ConnectionId, Instant};
use crate::keyspaces::{Keyspace, Kind, settings};
use crate::peer::KeyRange;
use crate::requests::reads::key::KeyQuery;
use crate::requests::reads::reader::{Reader, Reading};
use crate::requests::reads::route::{ClientRead, Page, Subject};
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::{Kernel, check_key, check_prefix};
use crate::runtime::operations::{Next, OperationIds, Operations};
use crate::topology::format::Features;

/// Gets on this connection fail with `PayloadTooLarge` rather than return a long value. So a listener
/// can have many of them in flight in little memory, and then read the long values a few at a time.
pub const SHORT_GETS: ConnectionId = ConnectionId(u64::MAX - 1);

/// How long a replica that was late is asked last, in milliseconds.
const LATE_MS: u64 = 1000;

/// The reads that this node coordinates for clients.
#[derive(Debug)]
pub(crate) struct Reads {
    pub(crate) operations: Operations<Reading<ClientRead>>,
    /// Replicas that did not answer a read in time. Until then, others are asked first.
    late: BTreeMap<NodeId, Instant>,
    /// Ring partitions in which scans pass many deletes.
    tombstone_heavy: BTreeSet<u32>,
}

impl Reads {
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
        let operations = Operations::new(ids);
        Self { operations, late: BTreeMap::new(), tombstone_heavy: BTreeSet::new() }
    }

    pub(crate) fn handle(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: &Header,
        request: Request,
    ) -> Result<(), Refusal> {
        let (keyspace, level, subject) = check(kernel, request)?;
        let deadline = kernel.deadline(header);
        keyspace.check_key_index()?;
        let mut receiver = ClientRead {
            client,
            params: ReadParams { keyspace: keyspace.id, level, deadline },
            subject,
        };
        let reader = receiver.plan(kernel, &keyspace, &self.late)?;
        receiver.client = kernel.admit(client)?;
        kernel.counters.reads += 1;
        self.operations.launch(Reading { reader, receiver });
        Ok(())
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel) {
        drive_ready!(self.operations, kernel, |context, work| self.drive_read(context, work));
    }

    fn drive_read(
        &mut self,
        context: &mut OperationContext<'_>,
        work: &mut Reading<ClientRead>,
    ) -> Next {
        let Some(mut result) = work.reader.drive(context) else {
            return Next::Wait(work.reader.poll_timeout());
        };
        let kernel = &mut *context.kernel;
        match &work.reader {
            Reader::Read(read) => {
                let until = kernel.now.mono.plus_ms(LATE_MS);
                self.late.extend(read.late().map(|node| (node, until)));
            }
            Reader::Range(range) => {
                self.tombstone_heavy.extend(range.tombstone_heavy(kernel.limits.scan_deletes_many));
            }
            Reader::Spread(spread) => self.tombstone_heavy.extend(&spread.tombstone_heavy),
            Reader::Scan(scan) => {
                self.tombstone_heavy.extend(scan.tombstone_heavy(kernel.limits.scan_deletes_many));
            }
        }
        if let Ok(value) = &mut result {
            expired::apply(kernel, &work.receiver.subject, value);
        }
        let response = match (result, &work.receiver.subject) {
            (Ok(ReadValue::Page { rows, cursor }), Subject::Range(range)) => {
                let cursor = cursor
                    .map(|(_, key)| (range.named, key))
                    .or(range.then.map(|next| (next, None)));
                Response::from(ReadValue::Page { rows, cursor })
            }
            (Ok(value), _) => Response::from(value),
            (Err(failure), _) => Response::Error(WireError::from(failure)),
        };
        work.receiver.client.is_admitted &= !mutation::is(Mutation::LeakReads);
        kernel.answer(work.receiver.client, response);
        Next::Done
    }

    /// A ring partition in which scans have passed many deletes: its floor should rise soon.
    pub(crate) fn poll_tombstone_heavy(&mut self) -> Option<u32> {
        self.tombstone_heavy.pop_first()
    }
}

/// Validates a request, and returns what it reads.
fn check(kernel: &Kernel, request: Request) -> Result<(Arc<Keyspace>, Level, Subject), Refusal> {
    let (keyspace, level, subject) = match request {
        Request::Get { keyspace, key, at, level } => {
            check_key(&key)?;
            let query = newest_at(at.map(|at| at.0));
            (kernel.keyspace(&keyspace)?, level, Subject::Key(key.0, query))
        }
        Request::History { keyspace, key, from, to, descending, limit, level } => {
            check_key(&key)?;
            check_limit(limit)?;
            if from.0 > to.0 {
                return Err(Refusal::OutOfBounds("the range of stamps ends before it begins"));
            }
            let query = KeyQuery::Versions { from: from.0, to: to.0, descending, limit };
            (kernel.keyspace(&keyspace)?, level, Subject::Key(key.0, query))
        }
        Request::Scan { keyspace, prefix, cursor, limit, deletes, level } => {
            check_limit(limit)?;
            check_prefix(&prefix.0)?;
            let keyspace = kernel.keyspace(&keyspace)?;
            let Cursor { partition: first, after } =
                cursor.unwrap_or(Cursor { partition: 0, after: None });
            if first >= kernel.cluster.partitioning(&keyspace).count() {
                return Err(Refusal::OutOfBounds("the cursor is beyond the last partition"));
            }
            if let Some(after) = &after {
                check_key(after)?;
            }
            let page =
                Page { prefix: prefix.0, first, after: after.map(|it| it.0), limit, deletes };
            (keyspace, level, Subject::Page(Box::new(page)))
        }
        Request::Range { keyspace, prefix, from, before, descending, limit, deletes, level } => {
            check_limit(limit)?;
            let keys = KeyRange { prefix, from, before, descending };
            if !keys.is_in_bounds() {
                return Err(Refusal::OutOfBounds("a prefix or a bound is longer than any key"));
            }
            let keyspace = kernel.keyspace(&keyspace)?;
            kernel.require(Features::has_key_layouts)?;
            let only = only_partition(kernel.cluster.partitioning(&keyspace), &keys);
            let range =
                Ranged { wanted: Wanted { keys, limit, deletes }, only, named: 0, then: None };
            (keyspace, level, Subject::Range(Box::new(range)))
        }
        _ => unreachable!("not a read"),
    };
    let level = read_level(&keyspace, level)?;
    if subject.is_past() {
        keyspace.check_past()?;
    }
    let subject = match subject {
        Subject::Page(page) if keyspace.settings.kind != Kind::PLAIN => {
            Subject::Range(Box::new(scanned(kernel, &keyspace, *page)?))
        }
        subject => subject,
    };
    Ok((keyspace, level, subject))
}

impl Subject {
    /// Whether the answer may have earlier versions, or keys that were deleted.
    fn is_past(&self) -> bool {
        match self {
            Self::Key(_, query) => *query != newest_at(None),
            Self::Page(page) => page.deletes,
            Self::Range(range) => range.wanted.deletes,
        }
    }
}

/// The partition that has all keys of a range, if they share their partition key.
fn only_partition(partitioning: Partitioning, keys: &KeyRange) -> Option<u32> {
    partitioning.shared(&keys.prefix).map(|shared| partitioning.partition_of(shared))
}

/// A page of a scan as a range. With partition keys, it has one partition. A topic is scanned in
/// the order of its keys, whatever partition the cursor names.
fn scanned(kernel: &Kernel, keyspace: &Keyspace, page: Page) -> Result<Ranged, Refusal> {
    let Page { prefix, first, after, limit, deletes } = page;
    let mut wanted = Wanted { keys: KeyRange::after(prefix, after.as_deref()), limit, deletes };
    if keyspace.is_topic() {
        return Ok(Ranged { wanted, only: None, named: first, then: None });
    }
    let partitioning = kernel.cluster.partitioning(keyspace);
    if after.is_some_and(|key| partitioning.partition_of(&key) != first) {
        return Err(Refusal::OutOfBounds(
            "the key of the cursor is not in its partition: use a client that knows key separators",
        ));
    }
    let (only, then) = match only_partition(partitioning, &wanted.keys) {
        Some(only) => (only.max(first), None),
        None => (first, Some(first + 1).filter(|next| *next < partitioning.count())),
    };
    if first < only {
        wanted.keys.from = Blob::default();
    }
    Ok(Ranged { wanted, only: Some(only), named: only, then })
}

/// The level of a read, if the keyspace can meet it.
fn read_level(keyspace: &Keyspace, level: Option<Level>) -> Result<Level, Refusal> {
    let level = level.unwrap_or(keyspace.settings.read_level);
    if level == Level::Any {
        return Err(Refusal::LevelNotForReads);
    }
    let replicas = keyspace.settings.replication;
    let needed = settings::needed(level, replicas);
    if needed == 0 || replicas < needed {
        assert!(!mutation::is(Mutation::PanicOnLevel), "a level of {needed}");
        return Err(Refusal::LevelTooLarge { needed, replicas: replicas.into() });
    }
    Ok(level)
}

fn check_limit(limit: u32) -> Result<(), Refusal> {
    if (1..=PAGE_ROWS_MAX).contains(&limit) {
        Ok(())
    } else {
        Err(Refusal::OutOfBounds("limit is from 1 to 10000"))
    }
}

/// The query for a client's optional stamp.
pub(crate) fn newest_at(at: Option<Stamp>) -> KeyQuery {
    KeyQuery::Newest { at: at.unwrap_or(Stamp::MAX) }
}
