//! [`PastRead`]: a get or a page of a scan at a past time. It shows each transaction entirely or
//! not at all.
//!
//! A transaction takes effect at the *stamp* (timestamp) of its commit decision. But its events are
//! stamped later, at a different time in the *log* of each partition. So a read at the stamp `at`
//! takes three steps:
//!
//! 1. It *settles* the logs: it waits until none of them can still get an event that is stamped at or
//!    before `at`, and none holds a lock from before `at`.
//! 2. For each key, it reads the first write after `at`. That write counts if its transaction was
//!    decided by `at`. No later write can count: its transaction could lock the key only after the
//!    first write, so it was decided after `at`.
//! 3. It gets the key at `at`, or at the stamp of that write if the write counts.
//!
//! A scan finds its keys by scanning the current state. Only the keys that have changed since `at`
//! need steps 2 and 3.

use bytes::Bytes;
use starling_clock::{HybridTime, Stamp};
use starling_storage::{Annotation, Attributes, LogId, Phase, RequestId, TransactionWrite};
use starling_wire::codec::{Blob, Text};
use starling_wire::{
    Action, Cursor, Header, Level, PastScan, Request, Response, Row, ScanOrder, Version,
};

use super::calls::{Answer, Context, TransactionCall, TransactionReply};
use crate::base::error::Refusal;
use crate::base::types::Instant;
use crate::keyspaces::{Keyspace, settings};
use crate::local::replica::successor;
use crate::requests::writes::ordered::Bounds;
use crate::runtime::kernel::{Kernel, check_key};
use crate::topology::format::Features;

/// How far a stamp that a client has seen may be ahead of this node's clock, in milliseconds.
const AHEAD_MS_MAX: u64 = 100;
/// The maximum number of logs that are settled concurrently.
const LOGS_MAX: usize = 64;
/// The maximum number of changed keys of a page that are read concurrently.
const KEYS_MAX: usize = 16;
/// A page ends early once it has taken this many milliseconds, or has reached `PAGE_BYTES`.
const PAGE_MS: u64 = 250;
const PAGE_BYTES: usize = 1 << 20;

#[derive(Debug)]
enum Subject {
    Key(Blob),
    Page(PastScan),
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct PastRead {
    keyspace: Text,
    at: Stamp,
    level: Option<Level>,
    subject: Subject,
    unsettled: Vec<LogId>,
    deadline: Instant,
}

fn is_future(kernel: &Kernel, at: Stamp) -> bool {
    let known = HybridTime::new(kernel.time.known_ms(kernel.now), 0);
    known.max(kernel.time.clock.last()).plus_ms(AHEAD_MS_MAX) < at.time
}

/// Whether the keyspace may contain events that transactions wrote, and that record the stamp of the
/// commit decision besides their own stamp.
fn takes_transactions(kernel: &Kernel, keyspace: &Keyspace) -> bool {
    keyspace.settings.is_ordered() && !keyspace.is_topic() && kernel.features().has_past_scans()
}

/// Whether a read must settle the logs first.
///
/// Settling needs a majority of the replicas. A read at a lower consistency level must work without
/// a majority, and may miss acknowledged writes anyway. A keyspace that is being imported cannot
/// settle, because it accepts no ordered writes.
fn must_settle(kernel: &Kernel, keyspace: &Keyspace, level: Option<Level>) -> bool {
    let replicas = keyspace.settings.replication;
    let needed = settings::needed(level.unwrap_or(keyspace.settings.read_level), replicas);
    takes_transactions(kernel, keyspace) && replicas / 2 < needed && !keyspace.is_importing()
}

impl PastRead {
    /// Whether a request is a get at a past time that transactions may affect, so that simply
    /// reading the key at its replicas is not enough.
    pub(super) fn is_needed(kernel: &Kernel, request: &Request) -> bool {
        let Request::Get { keyspace, at: Some(at), .. } = request else { return false };
        !is_future(kernel, at.0)
            && kernel.keyspace(keyspace).is_ok_and(|keyspace| takes_transactions(kernel, &keyspace))
    }

    /// Validates a get at a past time, or a [`Request::ScanAt`].
    pub(super) fn check(
        kernel: &Kernel,
        header: &Header,
        request: Request,
    ) -> Result<Self, Refusal> {
        let (name, at, level, subject) = match request {
            Request::Get { keyspace, key, at: Some(at), level } => {
                check_key(&key)?;
                (keyspace, at.0, level, Subject::Key(key))
            }
            Request::ScanAt { keyspace, scan } => {
                kernel.require(Features::has_past_scans)?;
                (keyspace, scan.at.0, scan.level, Subject::Page(scan))
            }
            _ => unreachable!("not a read of a past time"),
        };
        let keyspace = kernel.keyspace(&name)?;
        if keyspace.is_topic() {
            return Err(Refusal::OutOfBounds(
                "a topic cannot be scanned at a past time: read its log",
            ));
        }
        if is_future(kernel, at) {
            return Err(Refusal::OutOfBounds("the time of the scan has not come yet"));
        }
        let partitioning = kernel.cluster.partitioning(&keyspace);
        let all_from = |first| first..partitioning.count();
        let only = |key: &[u8]| partitioning.partition_of(key)..partitioning.partition_of(key) + 1;
        let partitions = match &subject {
            _ if !must_settle(kernel, &keyspace, level) => 0..0,
            Subject::Key(key) => only(key),
            Subject::Page(scan) => match (partitioning.shared(&scan.prefix), &scan.order) {
                (Some(partition_key), _) => only(partition_key),
                // This page continues a scan. An earlier page has settled the logs, and they stay
                // settled.
                (None, ScanOrder::ByPartition(Some(Cursor { after: Some(_), .. }))) => 0..0,
                (None, ScanOrder::ByPartition(Some(cursor))) => all_from(cursor.partition),
                (None, ScanOrder::ByPartition(None) | ScanOrder::ByKey { .. }) => all_from(0),
            },
        };
        let log = |number| LogId {
            keyspace: keyspace.id,
            partition: partitioning.ring_partition(number),
        };
        let unsettled = partitions.map(log).collect();
        let deadline = kernel.deadline(header);
        Ok(Self { keyspace: name, at, level, subject, unsettled, deadline })
    }

    pub(super) async fn run(self, cx: &mut Context) -> Answer {
        self.settle(cx).await?;
        // A failure of one of its reads is passed on. In particular, if the history no longer has the
        // next write of a key, it is impossible to tell whether that write counts.
        let read = match &self.subject {
            Subject::Key(key) => {
                let versions = self.get_all(cx, std::slice::from_ref(key)).await;
                versions.map(|mut versions| Response::Value { version: versions.pop().flatten() })
            }
            Subject::Page(scan) => self.read_page(cx, scan).await,
        };
        Ok(read.unwrap_or_else(|failure| *failure))
    }

    async fn settle(&self, cx: &mut Context) -> Result<(), Refusal> {
        let key = match &self.subject {
            Subject::Key(key) => Some(Bytes::clone(key)),
            Subject::Page(_) => None,
        };
        for logs in self.unsettled.rchunks(LOGS_MAX) {
            let timeout_ms = self.deadline.since_ms(cx.kernel(|kernel| kernel.now.mono));
            let bounds = Bounds { seen: self.at.time, until: HybridTime::MAX, timeout_ms };
            let mut calls = Vec::with_capacity(logs.len());
            for &log in logs {
                let phase = Phase::Settle(key.clone(), self.at);
                calls.push(TransactionCall::Write(
                    TransactionWrite::new(log, RequestId::default(), phase),
                    bounds,
                ));
            }
            for reply in cx.call_all(calls).await {
                cx.kernel(|kernel| check_settled(reply, kernel))?;
            }
        }
        Ok(())
    }

    /// The past versions of these keys.
    async fn get_all(
        &self,
        cx: &mut Context,
        keys: &[Blob],
    ) -> Result<Vec<Option<Version>>, Failure> {
        let calls =
            keys.iter().map(|key| TransactionCall::table(self.first_later_write(key))).collect();
        let histories = cx.call_all(calls).await;
        let mut gets = Vec::with_capacity(keys.len());
        for (key, history) in keys.iter().zip(histories) {
            let at = Some(self.stamp_to_read(history.into_response())?.into());
            let (keyspace, key) = (self.keyspace.clone(), key.clone());
            gets.push(TransactionCall::table(Request::Get {
                keyspace,
                key,
                at,
                level: self.level,
            }));
        }
        let values = cx.call_all(gets).await.into_iter().map(|reply| match reply.into_response() {
            Response::Value { version } => Ok(version),
            other => Err(Box::new(other)),
        });
        values.collect()
    }

    async fn read_page(&self, cx: &mut Context, scan: &PastScan) -> Result<Response, Failure> {
        let request = scan_of_present(self.keyspace.clone(), scan);
        let (present, mut cursor) =
            match cx.call(TransactionCall::table(request)).await.into_response() {
                Response::Page { rows, cursor } => (rows.0, cursor),
                other => return Err(Box::new(other)),
            };
        let ends_at = cx.kernel(|kernel| kernel.now.mono.plus_ms(PAGE_MS));
        let changed = present.iter().filter(|row| has_changed(row, self.at));
        let changed: Vec<Blob> = changed.map(|row| row.key.clone()).collect();
        let (mut present, mut rows) = (present.into_iter(), Vec::new());
        for keys in changed.chunks(KEYS_MAX) {
            for (key, version) in keys.iter().zip(self.get_all(cx, keys).await?) {
                // This also takes the key's own row, which its past version replaces.
                rows.extend(present.by_ref().take_while(|row| row.key != *key));
                rows.extend(version.map(|version| Row { key: key.clone(), version }));
            }
            let is_large = PAGE_BYTES <= rows.iter().map(Row::size).sum();
            if present.len() > 0
                && (is_large || ends_at <= cx.kernel(|kernel| kernel.now.mono))
                && let Some(early) =
                    cx.kernel(|kernel| self.cursor_after(keys.last()?, scan, kernel))
            {
                (present, cursor) = (Vec::new().into_iter(), Some(early));
                break;
            }
        }
        rows.extend(present);
        rows.retain(|row| scan.deletes || row.version.action == Action::Put);
        Ok(Response::Page { rows: rows.into(), cursor })
    }

    /// Where a scan goes on if its page ends with this key. `None` if the keyspace was dropped.
    fn cursor_after(&self, key: &Blob, scan: &PastScan, kernel: &Kernel) -> Option<Cursor> {
        let partition = match scan.order {
            ScanOrder::ByPartition(_) => kernel
                .cluster
                .partitioning(&*kernel.keyspace(&self.keyspace).ok()?)
                .partition_of(key),
            ScanOrder::ByKey { .. } => 0,
        };
        Some(Cursor { partition, after: Some(key.clone()) })
    }

    /// The request for a key's first write after `at`.
    fn first_later_write(&self, key: &Blob) -> Request {
        Request::History {
            keyspace: self.keyspace.clone(),
            key: key.clone(),
            from: successor(self.at).into(),
            to: Stamp::MAX.into(),
            descending: false,
            limit: 1,
            level: self.level,
        }
    }

    /// The stamp at which to get a key: that of its first write after `at` if that write's
    /// transaction was decided by `at`, or else `at` itself.
    ///
    /// `history` holds that first write, with all its events if it is an append.
    fn stamp_to_read(&self, history: Response) -> Result<Stamp, Failure> {
        let Response::History { versions, .. } = history else { return Err(Box::new(history)) };
        let counts = |version: &&Version| {
            Attributes::effective_stamp(&version.attributes.0, version.stamp.0) <= self.at
        };
        Ok(versions.iter().take_while(counts).last().map_or(self.at, |version| version.stamp.0))
    }
}

/// The response of a read that has failed.
type Failure = Box<Response>;

fn check_settled(reply: TransactionReply, kernel: &Kernel) -> Result<(), Refusal> {
    match reply.into_answer() {
        // A full disk keeps logs from settling, but must not stop reads (G14 in `GUARANTEES.md`).
        // So read without settling.
        Err(_) if kernel.storage_health.is_full() => Ok(()),
        Ok(_) | Err(Refusal::DiskFull) => Ok(()),
        Err(refusal @ (Refusal::Unavailable { .. } | Refusal::KeyspaceDropped)) => Err(refusal),
        Err(_) => Err(Refusal::PastUnsettled),
    }
}

/// Whether a key may have had another version at the time `at`. That is always assumed for an
/// expired key: its tombstone is stamped like the value, so the stamp does not tell when the key
/// expired.
fn has_changed(row: &Row, at: Stamp) -> bool {
    at < row.version.stamp.0 || Annotation::of(&row.version.attributes.0).role.is_expiry()
}

/// The request that scans the current state for the keys of a page. It includes deleted keys, because
/// they may have existed at the past time.
fn scan_of_present(keyspace: Text, scan: &PastScan) -> Request {
    let PastScan { prefix, order, limit, level, .. } = scan.clone();
    match order {
        ScanOrder::ByPartition(cursor) => {
            Request::Scan { keyspace, prefix, cursor, limit, deletes: true, level }
        }
        ScanOrder::ByKey { from, before, descending } => Request::Range {
            keyspace,
            prefix,
            from,
            before,
            descending,
            limit,
            deletes: true,
            level,
        },
    }
}
