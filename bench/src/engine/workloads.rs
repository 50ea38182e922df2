//! The workloads: groups of stages. Each stage runs in its own process, on the directory left by
//! the previous stage of its group.
//!
//! Invariants:
//!
//! - The seed determines which keys are used, in which order and with which values: the same for
//!   every engine.
//! - A stage that reads runs on data settled and closed by the previous stage, and every engine is
//!   warmed up by the same reads.

mod stages;

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::api::{Engine, EngineError, Kind, Settings};
use super::data::PREFIX_ROWS;
use super::measure::{now, peak_memory_bytes, written_bytes};

/// Memtable size for the recovery stages: the whole log must be replayed.
const LOG_MEMTABLE_BYTES: usize = 512 << 20;

/// The sizes of the workloads.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Sizes {
    /// Keys of the large fills.
    keys: u64,
    /// Keys of the fill with large values.
    large: u64,
    /// Keys with large values, of far more data than the cache holds.
    beyond_cache: u64,
    /// Keys of the fills with several threads, of the deletes and of the overwrites.
    some: u64,
    /// Reads.
    reads: u64,
    /// Rows at the front of a queue that are popped.
    pops: u64,
    /// Bytes of log to replay.
    log_bytes: u64,
    /// Duration of a workload that syncs each write.
    sync_seconds: f64,
}

impl Sizes {
    /// `scale` times the default sizes.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "counts, far below 2^52, times a positive number"
    )]
    pub(super) fn scaled(scale: f64) -> Self {
        // Whole groups of prefixes, and at least a few.
        let count =
            |default: u64| ((default as f64 * scale) as u64 / PREFIX_ROWS).max(5) * PREFIX_ROWS;
        Self {
            keys: count(2_000_000),
            large: count(300_000),
            beyond_cache: count(5_000_000),
            some: count(1_000_000),
            reads: count(300_000),
            pops: count(10_000),
            log_bytes: count(200_000_000),
            sync_seconds: (3.0 * scale).min(10.0),
        }
    }
}

/// Workloads that share a directory.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Group {
    /// Fill in the order of keys.
    FillSequential,
    /// Fill in random order; then read, scan, read while writing.
    Random,
    /// Fill in random order, and overwrite, with 32 writes in each commit.
    Commits,
    /// Fill with values of 1 KiB.
    FillLarge,
    /// Read from 5 GB, at scale 1: from the disk, and from the memory of the system. Then overwrite.
    BeyondCache,
    /// Fill with two threads.
    TwoWriters,
    /// Fill with four threads.
    FourWriters,
    /// Write durably, one sync per write.
    Sync,
    /// Delete nine of ten keys, and scan the rest.
    Deletes,
    /// Pop the front of a queue repeatedly.
    Queue,
    /// Write each key four times.
    Overwrite,
    /// Reopen after a kill, with a log to replay.
    Reopen,
}

/// The unit of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Unit {
    /// More is better.
    PerSecond,
    /// Less is better.
    Seconds,
    /// Less is better; bytes.
    Bytes,
    /// Ratio of two sizes; less is better.
    Factor,
}

impl Unit {
    pub(super) fn more_is_better(self) -> bool {
        self == Self::PerSecond
    }
}

/// One measurement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Row {
    /// The name in the table of goals.
    pub(super) workload: String,
    pub(super) unit: Unit,
    pub(super) value: f64,
    /// Median and 99th percentile of the latency in microseconds, if operations were timed
    /// individually.
    pub(super) latency_us: Option<(f64, f64)>,
    /// Processor time per operation (or row, where rows are counted) in microseconds, if it was
    /// long enough to measure.
    pub(super) cpu_us: Option<f64>,
}

/// The report of a stage.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct StageReport {
    pub(super) rows: Vec<Row>,
    /// Bytes passed to write calls, and bytes of dirtied pages.
    pub(super) written_bytes: u64,
    pub(super) dirtied_bytes: u64,
    pub(super) peak_memory_bytes: u64,
}

/// The context of a stage.
pub(super) struct Stage<'a> {
    engine: &'a dyn Engine,
    dir: &'a Path,
    sizes: Sizes,
    rows: Vec<Row>,
}

type StageFn = fn(&mut Stage<'_>) -> Result<(), EngineError>;

impl Group {
    /// All groups, in running order.
    pub(super) const ALL: [Self; 12] = [
        Self::FillSequential,
        Self::Random,
        Self::Commits,
        Self::FillLarge,
        Self::BeyondCache,
        Self::TwoWriters,
        Self::FourWriters,
        Self::Sync,
        Self::Deletes,
        Self::Queue,
        Self::Overwrite,
        Self::Reopen,
    ];

    fn stages(self) -> &'static [StageFn] {
        match self {
            Self::FillSequential => &[|stage| stage.fill_sequential()],
            Self::Random => &[
                |stage| stage.fill_random(),
                |stage| stage.read(),
                |stage| stage.scan(),
                |stage| stage.read_while_writing(),
            ],
            Self::Commits => {
                &[|stage| stage.fill_in_commits(), |stage| stage.overwrite_in_commits()]
            }
            Self::FillLarge => &[|stage| stage.fill_large()],
            Self::BeyondCache => &[
                |stage| stage.fill_beyond_cache(),
                |stage| stage.read_beyond_cache(),
                |stage| stage.overwrite_beyond_cache(),
            ],
            Self::TwoWriters => &[|stage| stage.fill_with_threads(2)],
            Self::FourWriters => &[|stage| stage.fill_with_threads(4)],
            Self::Sync => &[|stage| stage.sync_each()],
            Self::Deletes => &[|stage| stage.deletes()],
            Self::Queue => &[|stage| stage.queue()],
            Self::Overwrite => &[|stage| stage.overwrite()],
            Self::Reopen => &[|stage| stage.fill_log(), |stage| stage.reopened()],
        }
    }

    /// Number of stages.
    pub(super) fn stage_count(self) -> usize {
        self.stages().len()
    }

    /// Whether the process of this stage is killed at its end, instead of closing the engine.
    pub(super) fn is_killed(self, stage: usize) -> bool {
        self == Self::Reopen && stage == 0
    }

    fn settings(self) -> Settings {
        let settings = Settings::default();
        match self {
            Self::Reopen => Settings { memtable_bytes: LOG_MEMTABLE_BYTES, ..settings },
            Self::Commits | Self::Overwrite | Self::Deletes => {
                Settings { history: false, ..settings }
            }
            _ => settings,
        }
    }

    /// Opens the engine, runs one stage of the group, and calls `end` with the report before
    /// closing the engine.
    ///
    /// # Errors
    /// The engine's first error.
    pub(super) fn run<T>(
        self,
        stage: usize,
        kind: Kind,
        dir: &Path,
        sizes: Sizes,
        end: impl FnOnce(StageReport) -> T,
    ) -> Result<T, EngineError> {
        let started = now();
        let engine = kind.open(dir, self.settings())?;
        let opened = started.elapsed();
        let mut context = Stage { engine: &*engine, dir, sizes, rows: Vec::new() };
        if self == Self::Reopen && stage == 1 {
            context.push("reopen", Unit::Seconds, opened.as_secs_f64());
        }
        self.stages()[stage](&mut context)?;
        let (written_bytes, dirtied_bytes) = written_bytes();
        let peak_memory_bytes = peak_memory_bytes();
        let rows = context.rows;
        Ok(end(StageReport { rows, written_bytes, dirtied_bytes, peak_memory_bytes }))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::table::GOALS;
    use super::*;

    #[test]
    fn our_engine_runs_every_workload_and_every_goal_has_its_row() {
        let sizes = Sizes::scaled(0.0005);
        let mut seen = BTreeSet::new();
        for group in Group::ALL {
            let name = format!("starling-engine-{}-{group:?}", std::process::id());
            let dir = std::env::temp_dir().join(name);
            std::fs::create_dir_all(&dir).unwrap();
            for stage in 0..group.stage_count() {
                let report = group
                    .run(stage, Kind::Starling, &dir, sizes, |report| report)
                    .unwrap_or_else(|error| panic!("{group:?} {stage}: {error}"));
                for row in report.rows {
                    assert!(row.value.is_finite() && row.value > 0.0, "{row:?}");
                    assert!(seen.insert(row.workload));
                }
            }
            std::fs::remove_dir_all(dir).unwrap();
        }
        for goal in GOALS {
            assert!(seen.contains(goal.workload), "{}", goal.workload);
        }
    }

    #[test]
    fn scaled_sizes_are_whole_groups_of_prefixes() {
        let sizes = Sizes::scaled(0.001);
        assert_eq!((sizes.keys, sizes.keys % PREFIX_ROWS), (2000, 0));
        assert_eq!(Sizes::scaled(1.0).keys, 2_000_000);
    }
}
