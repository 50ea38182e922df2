//! [`WorkerSettings`]: what a run with workers does.

use std::path::PathBuf;
use std::time::Duration;

use super::Workload;
use super::operations::RECORDED;
use crate::real::Settings;

/// Every node then has a replica of every key, and one can fail.
pub(super) const NODES: u8 = 3;

/// A copy of a client.
#[derive(Clone, Debug)]
pub enum Library {
    /// The client for Python.
    Python {
        /// The directory that has the package `starling`.
        sources: PathBuf,
        /// A Python that has httpx.
        interpreter: PathBuf,
    },
    /// The client for TypeScript, in Node.js.
    TypeScript {
        /// The directory that has `package.json` and `dist`.
        package: PathBuf,
    },
}

impl Library {
    pub(super) fn language(&self) -> &'static str {
        match self {
            Self::Python { .. } => "python",
            Self::TypeScript { .. } => "typescript",
        }
    }
}

/// Settings of a run with workers.
#[derive(Clone, Debug)]
pub struct WorkerSettings {
    /// Determines the faults that each session draws.
    pub seed: u64,
    /// Time under load and faults.
    pub duration: Duration,
    /// The clients, at most one of each language.
    pub libraries: Vec<Library>,
    /// What each client does, without duplicates.
    pub workloads: Vec<Workload>,
    /// The `starling` program to run; `None` for the one beside this program.
    pub program: Option<PathBuf>,
    /// Keep data and logs even if all guarantees held.
    pub keep: bool,
    /// Receives progress messages.
    pub narrate: fn(&str),
}

impl WorkerSettings {
    /// A cluster that has no load and no faults besides those of the workers.
    pub(super) fn of_cluster(&self) -> Settings {
        Settings {
            seed: self.seed,
            nodes: NODES.into(),
            duration: self.duration,
            workloads: RECORDED.to_vec(),
            kinds: Vec::new(),
            round_trip: Duration::ZERO,
            clients: 0,
            rate: 1,
            program: self.program.clone(),
            environment: Vec::new(),
            keep: self.keep,
            narrate: self.narrate,
        }
    }
}
