//! Finds the storage in a data directory, tells its format, and locks it.
//!
//! Invariant: nothing is created or locked in a directory whose format the command does not know.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Deserialize;
use starling_node::data_dir::format::{self, NEWEST, OLDEST};
use starling_node::data_dir::{JOINED, KeptMember, is_even, lock_in_time};
use starling_storage::offline::{self, Layout};
use starling_storage::{Disk, DiskLock, Error, OsDisk};

use crate::Failure;

const STORAGE: &str = "storage";
const LOCK: &str = "lock";

/// What `identity.toml` says, in any format.
#[derive(Debug, Deserialize)]
pub(super) struct Named {
    pub(super) node: u64,
    pub(super) cluster: String,
    pub(super) partitions: Option<u32>,
    /// Format 1 has none.
    #[serde(default)]
    pub(super) members: Vec<KeptMember>,
    /// The node has joined a running cluster, so `members` has only itself.
    #[serde(skip)]
    pub(super) has_joined: bool,
    /// The ring of `members` has an even placement.
    #[serde(skip)]
    pub(super) is_even: bool,
}

impl Named {
    /// `None` if the file is missing or unreadable.
    pub(super) fn read(data_dir: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(data_dir.join("identity.toml")).ok()?;
        let is_even = format::read(data_dir).is_ok_and(|format| is_even(data_dir, format));
        Some(Self {
            has_joined: data_dir.join(JOINED).exists(),
            is_even,
            ..toml::from_str(&text).ok()?
        })
    }
}

/// The storage of a data directory that no newer release has written. Not locked yet.
pub(super) struct Found {
    pub(super) path: PathBuf,
    pub(super) disk: OsDisk,
    pub(super) layout: Layout,
}

impl Found {
    /// Finds the storage in a node's data directory, and tells its format.
    pub(super) fn at(data_dir: &Path) -> Result<Self, Failure> {
        let (path, name) = (data_dir.to_owned(), data_dir.display());
        let named = format::read(data_dir).ok();
        if let Some(found) = named.filter(|&found| NEWEST < found) {
            return Err(Failure::Usage(format!(
                "{name} has data format {found}, but this release knows only formats up to {NEWEST}: use the newer release that wrote it. Nothing was changed"
            )));
        }
        // Never created here: a mistyped path would look like an empty node.
        if !data_dir.join(STORAGE).is_dir() {
            return Err(no_storage(data_dir));
        }
        let disk = OsDisk::new(data_dir.join(STORAGE))
            .map_err(|source| Failure::CannotLook { path: path.clone(), source })?;
        // The files count even if `identity.toml` says otherwise: somebody may have edited it.
        let layout = match (named, offline::layout(&disk)) {
            (Some(..OLDEST), _) => Layout::Format1,
            (_, Some(layout)) => layout,
            (Some(_), None) => Layout::Current,
            (None, None) => {
                return Err(Failure::Usage(format!(
                    "cannot tell the data format of {name}: identity.toml, storage/identity and storage/state are all missing or unreadable. Check the permissions, or restore identity.toml. Nothing was changed"
                )));
            }
        };
        Ok(Self { path, disk, layout })
    }

    /// Takes the lock, if there is a file for it: without one, no node uses the directory.
    pub(super) fn lock_existing(&self) -> Result<Option<DiskLock>, Failure> {
        if matches!(self.disk.exists(LOCK), Ok(false)) { Ok(None) } else { self.lock() }
    }

    /// Takes the lock; `None` if its file does not exist and cannot be created.
    fn lock(&self) -> Result<Option<DiskLock>, Failure> {
        match lock_in_time(|| self.disk.lock(LOCK)) {
            Ok(lock) => Ok(Some(lock)),
            Err(source) => match source.kind() {
                io::ErrorKind::NotFound => Ok(None),
                io::ErrorKind::WouldBlock => Err(Failure::Unreadable(Error::Locked)),
                _ => Err(Failure::CannotLook { path: self.path.clone(), source }),
            },
        }
    }
}

fn no_storage(path: &Path) -> Failure {
    if path.join("wal").is_dir() && path.join("tables").is_dir() {
        return Failure::Usage(format!(
            "{} is not a node's data directory, but the `storage` directory in one: name the directory above it",
            path.display()
        ));
    }
    Failure::NoStorage(path.to_owned())
}

/// An open data directory in a format that this release writes, and its lock.
pub(super) struct Directory {
    pub(super) disk: Arc<OsDisk>,
    _lock: Option<DiskLock>,
}

impl Directory {
    /// Opens the storage in a node's data directory.
    pub(super) fn open(data_dir: &Path) -> Result<Self, Failure> {
        let found = Found::at(data_dir)?;
        if found.layout == Layout::Format1 {
            let name = data_dir.display();
            return Err(Failure::Usage(format!(
                "{name} has data format 1, which this release can only export. Nothing was checked or changed. \
                 To move its data to a new cluster, stop all nodes, run `starling storage export --data-dir {name} --data-dir .. -o DIR` \
                 with the directory of every node, then `starling import --keep-stamps` for each file in DIR"
            )));
        }
        let lock = found.lock()?;
        Ok(Self { disk: Arc::new(found.disk), _lock: lock })
    }
}
