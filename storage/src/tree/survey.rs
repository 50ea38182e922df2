//! [`Survey`]: estimates how many bytes of each table are *dead* large values, which newer versions
//! have pushed out of their key's history.
//!
//! The picker cannot tell: it counts events, and a few small tombstones may hide most of a disk. So
//! each table with large values gets a sample of them, by bytes, and a survey looks those up.
//!
//! Invariant: a version is dead only if a merge of everything would drop it.

use std::collections::BTreeMap;
use std::sync::Arc;

use starling_clock::Stamp;

use super::compaction_filter::DropRules;
use super::cursor::{MergeCursor, Source};
use super::history::{Candidate, History};
use super::memtable::Memtable;
use super::stored::StoredRef;
use super::table::{Table, TableCursor, key_hash};
use super::version::Version;
use super::{Snapshot, internal_key, marks};
use crate::{Error, HistoryRetention, TreeConfig};

/// Values sampled in a table, and as many among those that it only names.
const SAMPLES: u64 = 32;
/// Newer versions read to evaluate one. The picker notices keys with more.
const VERSIONS_MAX: usize = 256;
/// What a search in a table costs besides the values that it meets, in bytes.
const SEARCH_BYTES: usize = 4 << 10;

/// Internal keys of large values, each with the bytes of its table that it stands for.
pub(super) type Sample = Arc<[(Vec<u8>, u64)]>;

/// Whether the value is worth a search in the other tables.
pub(super) fn is_large(stored: StoredRef<'_>, config: &TreeConfig) -> bool {
    stored.is_placed || 2 * config.block_bytes <= stored.body.len()
}

/// Whether large values may be enough of the table to pay for rewriting it.
pub(super) fn is_worth(table: &Table, config: &TreeConfig) -> bool {
    names_much(table)
        || config.block_bytes as u64 / 4 <= table.size() / table.bounds().events.max(1)
}

fn names_much(table: &Table) -> bool {
    table.size() / 2 <= table.values().bytes()
}

/// Evaluates versions by what all tables have of their keys.
pub(super) struct Evaluator {
    version: Arc<Version>,
    rules: DropRules,
    /// About how many bytes it has read.
    cost: usize,
}

impl Evaluator {
    pub(super) fn new(version: Arc<Version>, rules: DropRules) -> Self {
        Self { version, rules, cost: 0 }
    }

    /// Whether a version in the table `own` is dead, going by the tables and these `memtables`. If
    /// something is unreadable it is not: merges and reads report that.
    pub(super) fn is_dead(&mut self, own: u64, internal: &[u8], memtables: &[&Memtable]) -> bool {
        self.check(own, internal, memtables).unwrap_or(false)
    }

    fn check(&mut self, own: u64, internal: &[u8], memtables: &[&Memtable]) -> Result<bool, Error> {
        let Some(parts) = internal_key::decode(internal) else { return Ok(false) };
        let retention = self.rules.retentions.history(parts.keyspace).of_key(&parts.key);
        if retention == HistoryRetention::default() || marks::is_mark(parts.stamp) {
            return Ok(false);
        }
        let prefix = internal_key::prefix_of(internal);
        let (newest, hash) = (internal_key::seek_version(prefix, Stamp::MAX), key_hash(prefix));
        let mut sources: Vec<_> =
            memtables.iter().map(|it| Source::Memtable(it, it.none())).collect();
        let tables = self.version.tables().iter();
        for table in tables.take_while(|it| parts.stamp < it.bounds().stamp_greatest) {
            let has_no_other =
                table.number() == own && table.bounds().keys == table.bounds().events;
            if !has_no_other
                && table.may_show(parts.partition, prefix)
                && table.may_contain(&newest, hash)?
            {
                self.cost += SEARCH_BYTES;
                sources.push(Source::Table(Box::new(TableCursor::new(Arc::clone(table), true))));
            }
        }
        let (mut cursor, mut history) = (MergeCursor::new(sources), History::default());
        cursor.seek(&newest)?;
        for _ in 0..VERSIONS_MAX {
            let key = cursor.key().filter(|key| *key <= internal);
            let Some(stamp) = key.and_then(internal_key::stamp_of) else { break };
            cursor.arrive()?;
            let StoredRef { request, body, .. } = cursor.borrowed()?;
            self.cost += body.len();
            if stamp == parts.stamp {
                break;
            }
            let newer = Candidate { stamp, is_delete: false, request, retention };
            history.evaluate(newer, Stamp::ZERO, self.rules.now_ms, || true);
            if history.drops_next(retention, self.rules.now_ms) {
                return Ok(true);
            }
            cursor.advance()?;
        }
        Ok(false)
    }
}

/// What a survey has found in a table.
#[derive(Clone, Debug)]
pub(super) struct Finding {
    pub(super) sample: Sample,
    /// Bytes that are dead by the tables alone.
    pub(super) dead: u64,
    /// Further bytes that are dead once the memtables are flushed.
    pub(super) dying: u64,
}

/// A survey in progress.
pub(super) struct Survey {
    snapshot: Arc<Snapshot>,
    evaluator: Evaluator,
    /// The tables that are left, the last one next, with the samples of earlier surveys.
    left: Vec<(Arc<Table>, Option<Sample>)>,
    sampler: Option<Sampler>,
    /// By table.
    pub(super) findings: BTreeMap<u64, Finding>,
}

impl Survey {
    pub(super) fn new(
        snapshot: Arc<Snapshot>,
        rules: DropRules,
        left: Vec<(Arc<Table>, Option<Sample>)>,
    ) -> Self {
        let evaluator = Evaluator::new(Arc::clone(&snapshot.version), rules);
        Self { snapshot, evaluator, left, sampler: None, findings: BTreeMap::new() }
    }

    /// About how many bytes its searches have read.
    pub(super) fn cost(&self) -> u64 {
        self.evaluator.cost as u64
    }

    /// Goes on with one table; returns whether all are done.
    pub(super) fn step(&mut self, config: &TreeConfig) -> bool {
        let Some((table, sample)) = self.left.pop() else { return true };
        let Some(sample) = sample else {
            let sample = self.sample(&table, config).unwrap_or_else(|_| Some(Sample::default()));
            self.left.push((table, sample));
            return false;
        };
        let memtables: Vec<&Memtable> = self.snapshot.memtables().collect();
        let (mut dead, mut dying) = (0, 0);
        for (internal, bytes) in &*sample {
            if self.evaluator.is_dead(table.number(), internal, &memtables) {
                let is_settled = self.evaluator.is_dead(table.number(), internal, &[]);
                *(if is_settled { &mut dead } else { &mut dying }) += *bytes;
            }
        }
        self.findings.insert(table.number(), Finding { sample, dead, dying });
        self.left.is_empty()
    }

    /// Reads on in the table; returns its sample once that is complete.
    fn sample(&mut self, table: &Arc<Table>, config: &TreeConfig) -> Result<Option<Sample>, Error> {
        let mut sampler = self.sampler.take().map_or_else(|| Sampler::begin(table, config), Ok)?;
        if !names_much(table) || sampler.step(config.work_bytes)? {
            return Ok(Some(sampler.sample.into()));
        }
        self.sampler = Some(sampler);
        Ok(None)
    }
}

/// Draws the sample of a table. The index leads to the values in it, but only a walk finds places.
struct Sampler {
    cursor: TableCursor,
    sample: Vec<(Vec<u8>, u64)>,
    /// Bytes of named values between two that are drawn, and since the last one.
    distance: u64,
    passed: u64,
}

impl Sampler {
    fn begin(table: &Arc<Table>, config: &TreeConfig) -> Result<Self, Error> {
        let (mut sample, distance) = (Vec::new(), table.size() / SAMPLES);
        for at in 0..SAMPLES {
            let cursor = table.cursor_at(at * distance + distance / 2)?;
            let Some(internal) = cursor.key() else { continue };
            let stored = cursor.borrowed()?;
            if !stored.is_placed && is_large(stored, config) {
                sample.push((internal.to_vec(), distance));
            }
        }
        let cursor = TableCursor::seek(Arc::clone(table), &[], false)?;
        Ok(Self { cursor, sample, distance: table.values().bytes().div_ceil(SAMPLES), passed: 0 })
    }

    /// Reads about `bytes` more; returns whether the table has ended.
    fn step(&mut self, bytes: usize) -> Result<bool, Error> {
        let mut done = 0;
        while done <= bytes {
            let Some(internal) = self.cursor.key() else { return Ok(true) };
            let stored = self.cursor.borrowed()?;
            done += internal.len() + stored.body.len();
            if let Some(place) = stored.place() {
                self.passed += place.size() as u64;
                if self.distance <= self.passed {
                    let rest = self.passed % self.distance.max(1);
                    self.sample.push((internal.to_vec(), self.passed - rest));
                    self.passed = rest;
                }
            }
            self.cursor.advance()?;
        }
        Ok(false)
    }
}
