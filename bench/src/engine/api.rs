//! [`Engine`]: the interface between the workloads and a storage engine, ours or a peer's.
//!
//! All engines share their main settings ([`Settings`]): 64 MiB of memtable and of cache, 10 bits
//! of Bloom filter per key, LZ4 in all tables, and the same durability. Everything else keeps its
//! default.

use std::path::Path;

use serde::{Deserialize, Serialize};

/// The error of an engine, in its own words.
#[derive(Debug, thiserror::Error)]
#[error("{engine}: {message}")]
pub(crate) struct EngineError {
    engine: &'static str,
    message: String,
}

impl EngineError {
    pub(super) fn new(engine: &'static str, message: impl std::fmt::Display) -> Self {
        Self { engine, message: message.to_string() }
    }
}

/// Settings shared by all engines. An engine ignores those it does not have.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    /// A memtable is flushed at this size, in bytes.
    pub(super) memtable_bytes: usize,
    /// Size of the block or page cache, in bytes.
    pub(super) cache_bytes: usize,
    /// Bloom filter bits per key.
    pub(super) bloom_bits_per_key: usize,
    /// Whether replaced versions are kept, if the engine can. No peer can.
    pub(super) history: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            memtable_bytes: 64 << 20,
            cache_bytes: 64 << 20,
            bloom_bits_per_key: 10,
            history: true,
        }
    }
}

/// One change of a batch.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change<'a> {
    /// Sets the value of a key.
    Put(&'a [u8], &'a [u8]),
    /// Removes a key.
    Delete(&'a [u8]),
}

/// What an acknowledged write survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Durability {
    /// A crash of the process: the write was passed to the system.
    Process,
    /// Power loss: the write is on disk.
    Disk,
}

/// The keys of a scan.
#[derive(Clone, Copy, Debug)]
pub(super) enum Range<'a> {
    /// All keys.
    All,
    /// This key and all after it.
    From(&'a [u8]),
    /// Keys with this prefix.
    Prefix(&'a [u8]),
}

/// Called by a scan for each row, with key and value.
pub(super) type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]);

/// An open engine. Dropping it closes it.
pub(super) trait Engine: Sync {
    /// Applies the changes atomically; can be called from any number of threads.
    fn write(&self, changes: &[Change<'_>], durability: Durability) -> Result<(), EngineError>;

    /// A reader for one thread. It sees all writes acknowledged before each read.
    fn reader(&self) -> Box<dyn Reader + '_>;

    /// Moves everything into tables and waits until no background work is left.
    fn settle(&self) -> Result<(), EngineError>;

    /// Size of the change log kept for consumers, in bytes; 0 for peers.
    fn change_log_bytes(&self) -> u64 {
        0
    }
}

/// Reads of one thread.
pub(super) trait Reader {
    /// The length of the key's value; `None` if it has none.
    fn get(&mut self, key: &[u8]) -> Result<Option<usize>, EngineError>;

    /// Calls `visit` for the rows of `range` in order, at most `limit`.
    fn scan(&mut self, range: Range<'_>, limit: usize, visit: Visit<'_>)
    -> Result<(), EngineError>;
}

/// An engine.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// Ours.
    Starling,
    /// RocksDB, through the crate `rocksdb`.
    #[cfg(feature = "rocksdb")]
    #[value(name = "rocksdb")]
    RocksDb,
    /// The crate `fjall`.
    #[cfg(feature = "fjall")]
    Fjall,
}

impl Kind {
    /// The name in the table.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Starling => "Starling",
            #[cfg(feature = "rocksdb")]
            Self::RocksDb => "RocksDB",
            #[cfg(feature = "fjall")]
            Self::Fjall => "fjall",
        }
    }

    /// Opens or creates the engine in `dir`.
    pub(super) fn open(
        self,
        dir: &Path,
        settings: Settings,
    ) -> Result<Box<dyn Engine>, EngineError> {
        match self {
            Self::Starling => super::starling::open(dir, settings),
            #[cfg(feature = "rocksdb")]
            Self::RocksDb => super::rocksdb::open(dir, settings),
            #[cfg(feature = "fjall")]
            Self::Fjall => super::fjall::open(dir, settings),
        }
    }
}
