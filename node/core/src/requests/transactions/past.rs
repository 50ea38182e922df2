//! [`PastRead`]: a get or a page of a scan at a past time. It shows each transaction entirely or
//! not at all.
//!
//! A transaction takes effect at the *stamp* (timestamp) of its commit decision. But its events are
//! stamped later, at a different time in the *log* of each partition. So a read at the stamp `at`
//! takes three steps:
//!
//! 1. It *settles* the logs: it waits until they have passed `at`, and hold no older lock.
//! 2. For each key, it reads the first write after `at`. That write counts if its transaction was
//!    decided by `at`. No later write can count, because the key was locked until the first one.
//! 3. It gets the key at `at`, or at the stamp of that write if the write counts.
//!
//! A scan finds its keys by scanning the current state. Only the keys that have changed since `at`
//! need steps 2 and 3.

use std::collections::VecDeque;

use bytes::Bytes;
use starling_clock::{HybridTime, Stamp};
use starling_storage::{Annotation, Attributes, LogId, Phase, RequestId, TransactionWrite};
use starling_wire::codec::{Blob, Text};
use starling_wire::{Action, Cursor, Header, Level, PastScan, Request, Response, Row, ScanOrder};

use super::turn::{Call, Reply, Turn};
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

/// What the read is waiting for.
#[derive(Debug)]
enum Stage {
    /// Waiting for a batch of logs to settle.
    Settling,
    /// Waiting for a page of the scan of the current state.
    Scanning,
    /// Waiting for the first write after `at` of each of these keys.
    LookingAhead(Vec<Blob>),
    /// Waiting for the past values of these keys.
    Getting(Vec<Blob>),
}

#[derive(Debug)]
enum Subject {
    Key(Blob),
    Page(Box<Page>),
}

/// A page of a scan that is being assembled.
#[derive(Debug)]
struct Page {
    scan: PastScan,
    /// The rows of the current state that have not been processed yet. `cursor` is where the scan
    /// continues after them.
    present: VecDeque<Row>,
    cursor: Option<Cursor>,
    rows: Vec<Row>,
    ends_at: Instant,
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
    stage: Stage,
}

fn is_future(kernel: &Kernel, at: Stamp) -> bool {
    let known = HybridTime::new(kernel.time.known_ms(kernel.now), 0);
    known.max(kernel.time.clock.last()).plus_ms(AHEAD_MS_MAX) < at.time
}

/// Whether the keyspace may have events of transactions that carry the stamp of their commit
/// decision.
fn takes_transactions(kernel: &Kernel, keyspace: &Keyspace) -> bool {
    keyspace.settings.conditional_only && !keyspace.is_topic() && kernel.features().has_past_scans()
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
            && kernel.keyspace(keyspace).is_ok_and(|it| takes_transactions(kernel, &it))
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
                (keyspace, scan.at.0, scan.level, Subject::Page(Page::new(scan)))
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
            Subject::Page(page) => match (partitioning.shared(&page.scan.prefix), &page.scan.order)
            {
                (Some(partition_key), _) => only(partition_key),
                // This page continues a scan. An earlier page has settled the logs, and they stay
                // settled.
                (None, ScanOrder::ByPartition(Some(Cursor { after: Some(_), .. }))) => 0..0,
                (None, ScanOrder::ByPartition(Some(cursor))) => all_from(cursor.partition),
                (None, ScanOrder::ByPartition(None) | ScanOrder::ByKey { .. }) => all_from(0),
            },
        };
        let log = |it| LogId { keyspace: keyspace.id, partition: partitioning.ring_partition(it) };
        let unsettled = partitions.map(log).collect();
        let deadline = kernel.deadline(header);
        Ok(Self { keyspace: name, at, level, subject, unsettled, deadline, stage: Stage::Settling })
    }

    pub(super) fn advance(&mut self, replies: Vec<Reply>, turn: &mut Turn<'_>) {
        if let Err(answer) = self.take(replies, turn) {
            turn.awaited.clear();
            turn.answer = Some(*answer);
        }
    }

    /// Handles the replies to the previous calls, and makes the next ones. `Err` ends the read, and
    /// holds the response for the client.
    fn take(&mut self, replies: Vec<Reply>, turn: &mut Turn<'_>) -> Result<(), Answer> {
        match std::mem::replace(&mut self.stage, Stage::Settling) {
            Stage::Settling => {
                replies.into_iter().try_for_each(|reply| check_settled(reply, turn.kernel))?;
                self.settle(turn);
                Ok(())
            }
            Stage::Scanning => {
                let Subject::Page(page) = &mut self.subject else { unreachable!("it has scanned") };
                match Reply::only(replies).into_response() {
                    Response::Page { rows, cursor } => page.begin(rows.0, cursor, turn.kernel),
                    other => return Err(Box::new(Ok(other))),
                }
                self.continue_page(turn)
            }
            Stage::LookingAhead(keys) => {
                for (key, reply) in keys.iter().zip(replies) {
                    let at = Some(self.stamp_to_read(reply.into_response())?.into());
                    let keyspace = self.keyspace.clone();
                    let get = Request::Get { keyspace, key: key.clone(), at, level: self.level };
                    turn.awaited.push(Call::table(get));
                }
                self.stage = Stage::Getting(keys);
                Ok(())
            }
            Stage::Getting(keys) => {
                let Subject::Page(page) = &mut self.subject else {
                    return Err(Box::new(Ok(Reply::only(replies).into_response())));
                };
                page.take_values(&keys, replies)?;
                match page.end_early(&self.keyspace, keys, turn.kernel) {
                    Some(page) => Err(Box::new(Ok(page))),
                    None => self.continue_page(turn),
                }
            }
        }
    }

    /// Settles the next batch of logs. Once all are settled, starts reading.
    fn settle(&mut self, turn: &mut Turn<'_>) {
        let timeout_ms = self.deadline.since_ms(turn.kernel.now.mono);
        let bounds = Bounds { seen: self.at.time, until: HybridTime::MAX, timeout_ms };
        let key = match &self.subject {
            Subject::Key(key) => Some(Bytes::clone(key)),
            Subject::Page(_) => None,
        };
        for log in self.unsettled.split_off(self.unsettled.len().saturating_sub(LOGS_MAX)) {
            let phase = Phase::Settle(key.clone(), self.at);
            turn.awaited
                .push(Call::Write(TransactionWrite::new(log, RequestId::default(), phase), bounds));
        }
        match &self.subject {
            _ if !turn.awaited.is_empty() => {}
            Subject::Key(key) => self.look_ahead(vec![key.clone()], turn),
            Subject::Page(page) => {
                turn.awaited.push(Call::table(page.scan_of_present(self.keyspace.clone())));
                self.stage = Stage::Scanning;
            }
        }
    }

    /// Starts reading the page's next batch of changed keys. If none is left, ends the page.
    fn continue_page(&mut self, turn: &mut Turn<'_>) -> Result<(), Answer> {
        let Subject::Page(page) = &mut self.subject else { unreachable!("it has scanned") };
        let changed = page.present.iter().filter(|row| has_changed(row, self.at));
        let keys: Vec<Blob> = changed.take(KEYS_MAX).map(|row| row.key.clone()).collect();
        if keys.is_empty() {
            return Err(Box::new(Ok(page.end())));
        }
        self.look_ahead(keys, turn);
        Ok(())
    }

    fn look_ahead(&mut self, keys: Vec<Blob>, turn: &mut Turn<'_>) {
        turn.awaited.extend(keys.iter().map(|key| {
            Call::table(Request::History {
                keyspace: self.keyspace.clone(),
                key: key.clone(),
                from: successor(self.at).into(),
                to: Stamp::MAX.into(),
                descending: false,
                limit: 1,
                level: self.level,
            })
        }));
        self.stage = Stage::LookingAhead(keys);
    }

    /// The stamp at which to get a key: that of its first write after `at` if that write's
    /// transaction was decided by `at`, or else `at` itself.
    ///
    /// `history` holds that first write, with all its events if it is an append.
    fn stamp_to_read(&self, history: Response) -> Result<Stamp, Answer> {
        match history {
            Response::History { versions, .. } => {
                let counts = |version: &&starling_wire::Version| {
                    Attributes::effective_stamp(&version.attributes.0, version.stamp.0) <= self.at
                };
                Ok(versions.iter().take_while(counts).last().map_or(self.at, |it| it.stamp.0))
            }
            // Pass the failure on. In particular, if the history no longer has the next write, it
            // is impossible to tell whether that write counts.
            other => Err(Box::new(Ok(other))),
        }
    }
}

/// The response for the client. Functions return it as `Err` to end the read, even if the read has
/// succeeded.
type Answer = Box<Result<Response, Refusal>>;

fn check_settled(reply: Reply, kernel: &Kernel) -> Result<(), Answer> {
    match reply.into_answer() {
        // A full disk keeps logs from settling, but must not stop reads (G14 in `GUARANTEES.md`).
        // So read without settling.
        Err(_) if kernel.storage_health.is_full() => Ok(()),
        Ok(_) | Err(Refusal::DiskFull) => Ok(()),
        Err(refusal @ (Refusal::Unavailable { .. } | Refusal::KeyspaceDropped)) => {
            Err(Box::new(Err(refusal)))
        }
        Err(_) => Err(Box::new(Err(Refusal::PastUnsettled))),
    }
}

/// Whether a key may have had another version at the time `at`. That is always assumed for an
/// expired key: its tombstone is stamped like the value, so the stamp does not tell when the key
/// expired.
fn has_changed(row: &Row, at: Stamp) -> bool {
    at < row.version.stamp.0 || Annotation::of(&row.version.attributes.0).role.is_expiry()
}

impl Page {
    fn new(scan: PastScan) -> Box<Self> {
        Box::new(Self {
            scan,
            present: VecDeque::new(),
            cursor: None,
            rows: Vec::new(),
            ends_at: Instant::default(),
        })
    }

    /// The request that scans the current state for the page's keys. It includes deleted keys,
    /// because they may have existed at the past time.
    fn scan_of_present(&self, keyspace: Text) -> Request {
        let PastScan { prefix, order, limit, level, .. } = self.scan.clone();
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

    fn begin(&mut self, present: Vec<Row>, cursor: Option<Cursor>, kernel: &Kernel) {
        self.present = present.into();
        self.cursor = cursor;
        self.ends_at = kernel.now.mono.plus_ms(PAGE_MS);
    }

    /// Moves rows from `present` into the page, up to the last of these changed keys. The changed
    /// keys get their past values from `replies`.
    fn take_values(&mut self, keys: &[Blob], replies: Vec<Reply>) -> Result<(), Answer> {
        for (key, reply) in keys.iter().zip(replies) {
            let version = match reply.into_response() {
                Response::Value { version } => version,
                other => return Err(Box::new(Ok(other))),
            };
            while let Some(row) = self.present.pop_front().filter(|row| row.key != *key) {
                self.rows.push(row);
            }
            self.rows.extend(version.map(|version| Row { key: key.clone(), version }));
        }
        Ok(())
    }

    /// Ends the page after the last of these keys, if the page has taken too long or has grown too
    /// large.
    fn end_early(
        &mut self,
        keyspace: &str,
        mut keys: Vec<Blob>,
        kernel: &Kernel,
    ) -> Option<Response> {
        let is_large = PAGE_BYTES <= self.rows.iter().map(Row::size).sum();
        if self.present.is_empty() || !(is_large || self.ends_at <= kernel.now.mono) {
            return None;
        }
        let last = keys.pop()?;
        let partition = match self.scan.order {
            ScanOrder::ByPartition(_) => {
                kernel.cluster.partitioning(&*kernel.keyspace(keyspace).ok()?).partition_of(&last)
            }
            ScanOrder::ByKey { .. } => 0,
        };
        self.present.clear();
        self.cursor = Some(Cursor { partition, after: Some(last) });
        Some(self.end())
    }

    /// Ends the page, after adding the remaining rows. None of those has changed since the past
    /// time.
    fn end(&mut self) -> Response {
        let mut rows = std::mem::take(&mut self.rows);
        rows.extend(self.present.drain(..));
        rows.retain(|row| self.scan.deletes || row.version.action == Action::Put);
        Response::Page { rows: rows.into(), cursor: self.cursor.take() }
    }
}
