//! [`Files`]: the files in the output directory.
//!
//! Invariants:
//!
//! - Files grow in the folder [`UNFINISHED`], and get their names only when all are complete and on
//!   disk. A run that fails removes the folder; after one that was killed, the next run clears it.
//! - An existing export is never replaced.
//! - One file is open at a time, however many keyspaces there are.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use starling_node::access::USERS;
use starling_storage::offline::export::Scratch;
use starling_storage::{Disk, DiskLock, KeyspaceId, OsDisk};

use crate::Failure;

const UNFINISHED: &str = "unfinished-export";
const LOCK: &str = "lock";
/// Memory of each sort; at most three run at a time.
const SORT_BYTES: usize = 32 << 20;
const WRITE_BUFFER_BYTES: usize = 64 << 10;

/// See the module documentation.
pub(super) struct Files {
    dir: PathBuf,
    unfinished: OsDisk,
    /// The final path of each keyspace's file.
    paths: BTreeMap<KeyspaceId, PathBuf>,
    open: Option<(KeyspaceId, BufWriter<File>)>,
    _lock: DiskLock,
}

/// Refuses an output directory within a data directory.
pub(super) fn check_outside(output: &Path, data_dirs: &[PathBuf]) -> Result<(), Failure> {
    let absolute = std::path::absolute(output).map_err(failed(output))?;
    let Some(existing) = absolute.ancestors().find_map(|it| it.canonicalize().ok()) else {
        return Ok(());
    };
    let contains = |dir: &&PathBuf| dir.canonicalize().is_ok_and(|dir| existing.starts_with(dir));
    let Some(dir) = data_dirs.iter().find(contains) else { return Ok(()) };
    Err(Failure::Usage(format!(
        "{} is within the data directory {}: write the export somewhere else",
        output.display(),
        dir.display()
    )))
}

impl Files {
    pub(super) fn create(dir: &Path) -> Result<Self, Failure> {
        let unfinished = OsDisk::new(dir.join(UNFINISHED)).map_err(failed(dir))?;
        let lock = unfinished.lock(LOCK).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                Failure::Usage(format!("another export is writing to {}", dir.display()))
            }
            _ => failed(dir)(error),
        })?;
        let (paths, open) = (BTreeMap::new(), None);
        let files = Self { dir: dir.to_owned(), unfinished, paths, open, _lock: lock };
        files.clear().map_err(failed(files.unfinished.root()))?;
        Ok(files)
    }

    /// Where the merge may keep temporary files.
    pub(super) fn scratch(&self) -> Scratch {
        Scratch::new(Arc::new(self.unfinished.clone()), SORT_BYTES)
    }

    /// Creates the file of a keyspace, and returns the path that it will have.
    pub(super) fn add(&mut self, id: KeyspaceId, name: &str) -> Result<PathBuf, Failure> {
        let (path, partial) = (self.dir.join(format!("{name}.jsonl")), self.partial(id));
        check_free(&path)?;
        // The users' records have the keys of their passwords.
        let mode = if name == USERS { 0o600 } else { 0o666 };
        let created = OpenOptions::new().write(true).create_new(true).mode(mode).open(&partial);
        created.map_err(failed(&partial))?;
        self.paths.insert(id, path.clone());
        Ok(path)
    }

    pub(super) fn append(&mut self, id: KeyspaceId, bytes: &[u8]) -> Result<(), Failure> {
        if self.open.as_ref().is_none_or(|(open, _)| *open != id) {
            self.close()?;
            let partial = self.partial(id);
            let file = OpenOptions::new().append(true).open(&partial).map_err(failed(&partial))?;
            self.open = Some((id, BufWriter::with_capacity(WRITE_BUFFER_BYTES, file)));
        }
        let (_, writer) = self.open.as_mut().expect("it was just opened");
        writer.write_all(bytes).map_err(failed(&self.dir))
    }

    /// Syncs the files and gives them their names.
    pub(super) fn publish(mut self) -> Result<(), Failure> {
        self.close()?;
        let sync =
            |path: &Path| File::open(path).and_then(|it| it.sync_all()).map_err(failed(path));
        for (&id, path) in &self.paths {
            sync(&self.partial(id))?;
            check_free(path)?;
        }
        for (&id, path) in &self.paths {
            // Checked again, for file systems that take `a` and `A` for one name.
            check_free(path)?;
            fs::rename(self.partial(id), path).map_err(failed(path))?;
        }
        sync(&self.dir)
    }

    fn close(&mut self) -> Result<(), Failure> {
        self.open.take().map_or(Ok(()), |(_, mut writer)| writer.flush()).map_err(failed(&self.dir))
    }

    /// Named by the id, as the longest name leaves no room for a suffix.
    fn partial(&self, id: KeyspaceId) -> PathBuf {
        self.unfinished.root().join(format!("{:016x}.partial", id.0))
    }

    /// Removes what an earlier run has left, and keeps other users out of the temporary files.
    fn clear(&self) -> io::Result<()> {
        // Some file systems have no permissions.
        let _ = fs::set_permissions(self.unfinished.root(), fs::Permissions::from_mode(0o700));
        let names = self.unfinished.list("")?;
        names.iter().filter(|name| *name != LOCK).try_for_each(|name| self.unfinished.remove(name))
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        // What stays behind does no harm, and its name says what it is.
        let _ = fs::remove_dir_all(self.unfinished.root());
    }
}

fn check_free(path: &Path) -> Result<(), Failure> {
    if path.symlink_metadata().is_err() {
        return Ok(());
    }
    let path = path.display();
    Err(Failure::Usage(format!(
        "{path} exists already: remove it, or name another directory with -o"
    )))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |source| Failure::CannotLook { path: path.to_owned(), source }
}
