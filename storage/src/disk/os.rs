//! [`OsDisk`]: files of the operating system, under one root directory.
//!
//! Invariants:
//!
//! - Nothing outside the root is touched: absolute paths and `..` are programmer errors.
//! - Directories stay open once synced, so that a later sync needs no new file descriptor: after a
//!   rename that cannot be synced, the state on disk would be unknown. Of those of the archives, which may be
//!   thousands, only the last one does.
//! - If no file descriptor is free, opening a file waits for one, up to [`FILES_WAIT_MAX`].
//! - Nobody waits while the system frees a large removed file. Its space returns a moment later.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, utimensat};
use rustix::io::{pread, retry_on_intr};

use super::sync_times::timed;
use super::traffic::{count_read, count_written};
use super::{Disk, DiskFile, DiskLock, OpenFile, read_times};
use crate::error::is_out_of_files;

static SYNCS: AtomicU64 = AtomicU64::new(0);

/// Longest wait for a file descriptor.
const FILES_WAIT_MAX: Duration = Duration::from_secs(1);
/// Time between two attempts.
const FILES_WAIT: Duration = Duration::from_millis(10);
/// A removed file of this many bytes is closed by a thread of its own. The last close frees its
/// blocks, which took 1 to 2 ms per MiB and held up all commits.
const LARGE_FILE_BYTES: u64 = 16 << 20;

/// The paths of the directories of archives begin with this.
const NUMEROUS: &str = "archive/";

/// A directory of the operating system.
#[derive(Clone, Debug)]
pub struct OsDisk {
    root: PathBuf,
    /// Directories that have been synced, by path.
    directories: Arc<Mutex<BTreeMap<String, Arc<File>>>>,
}

/// An open file of the operating system.
#[derive(Debug)]
struct OsFile(Option<File>);

impl OsFile {
    fn boxed(file: File) -> OpenFile {
        Box::new(Self(Some(file)))
    }

    fn file(&self) -> &File {
        self.0.as_ref().expect("it is open until it is dropped")
    }
}

impl Drop for OsFile {
    fn drop(&mut self) {
        let is_slow = |it: fs::Metadata| it.nlink() == 0 && LARGE_FILE_BYTES <= it.len();
        if let Some(file) = self.0.take_if(|file| file.metadata().is_ok_and(is_slow)) {
            // If no thread can be started, the file is closed here.
            let _ = std::thread::Builder::new().name("storage-free".into()).spawn(|| drop(file));
        }
    }
}

/// A held lock of the operating system (`flock`): released when the process ends, however it ends.
#[derive(Debug)]
struct OsLock {
    _file: File,
}

impl OsDisk {
    /// How many files and directories this process has synced, on all its disks.
    pub fn syncs() -> u64 {
        SYNCS.load(Ordering::Relaxed)
    }

    /// The directory `root`, which is created with its parents if necessary.
    ///
    /// # Errors
    /// Any error of the system.
    pub fn new(root: impl Into<PathBuf>) -> io::Result<Self> {
        let root = root.into();
        fs::create_dir_all(&root)?;
        Ok(Self { root, directories: Arc::default() })
    }

    /// The root directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    fn directory(&self, dir: &str) -> io::Result<Arc<File>> {
        let mut directories = self.directories.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(directory) = directories.get(dir) {
            return Ok(Arc::clone(directory));
        }
        if dir.starts_with(NUMEROUS) {
            directories.retain(|other, _| !other.starts_with(NUMEROUS));
        }
        let directory = Arc::new(with_retries(|| File::open(self.path(dir)))?);
        directories.insert(dir.to_owned(), Arc::clone(&directory));
        Ok(directory)
    }

    fn path(&self, path: &str) -> PathBuf {
        assert!(!path.starts_with('/'), "paths are relative to the root");
        assert!(path.split('/').all(|part| part != ".."), "paths stay under the root");
        self.root.join(path)
    }
}

/// A change of a file's names shows in its time of change. Its time of modification follows, or the
/// node would take the file for one that somebody has put back from a backup.
fn touch_if_linked(path: &Path) {
    if fs::symlink_metadata(path).is_ok_and(|file| 1 < file.nlink()) {
        let time = |tv_nsec| Timespec { tv_sec: 0, tv_nsec };
        let now = Timestamps { last_access: time(UTIME_OMIT), last_modification: time(UTIME_NOW) };
        // A failure costs a comparison with the other replicas at most.
        let _ = utimensat(CWD, path, &now, AtFlags::empty());
    }
}

impl Disk for OsDisk {
    fn create(&self, path: &str) -> io::Result<OpenFile> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true);
        Ok(OsFile::boxed(with_retries(|| options.open(self.path(path))).map_err(no_room)?))
    }

    fn open(&self, path: &str) -> io::Result<OpenFile> {
        let open = || OpenOptions::new().read(true).write(true).open(self.path(path));
        Ok(OsFile::boxed(with_retries(open)?))
    }

    fn open_read(&self, path: &str) -> io::Result<OpenFile> {
        Ok(OsFile::boxed(with_retries(|| File::open(self.path(path)))?))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in with_retries(|| fs::read_dir(self.path(dir)))? {
            // Names that are not UTF-8 are not ours.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.path(path);
        // While it is open, only its name goes.
        let _open = File::open(&path).map(OsFile::boxed);
        touch_if_linked(&path);
        fs::remove_file(path)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        touch_if_linked(&self.path(from));
        fs::rename(self.path(from), self.path(to))
    }

    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        fs::hard_link(self.path(from), self.path(to))?;
        touch_if_linked(&self.path(to));
        Ok(())
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        match fs::create_dir(self.path(path)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => result.map_err(no_room)?,
        }
        // Open it now, as its files will be synced.
        self.directory(path).map(drop)
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.directories.lock().unwrap_or_else(PoisonError::into_inner).remove(path);
        fs::remove_dir(self.path(path))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        SYNCS.fetch_add(1, Ordering::Relaxed);
        let directory = self.directory(dir)?;
        timed(|| directory.sync_all())
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        fs::exists(self.path(path))
    }

    fn free(&self) -> io::Result<u64> {
        let space = rustix::fs::statvfs(&self.root)?;
        Ok(space.f_bavail.saturating_mul(space.f_frsize))
    }

    fn lock(&self, path: &str) -> io::Result<DiskLock> {
        let path = self.path(path);
        let opened =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        let file = match opened.map_err(|error| (error.kind(), error)) {
            // A read-only directory is locked through a read-only file.
            Err((io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem, _)) => {
                File::open(&path)?
            }
            result => result.map_err(|(_, error)| error)?,
        };
        file.try_lock().map_err(io::Error::from)?;
        Ok(Box::new(OsLock { _file: file }))
    }
}

/// Opens something, waiting for a file descriptor if none is free.
#[expect(clippy::disallowed_methods, reason = "no event signals a free file descriptor")]
fn with_retries<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut left = FILES_WAIT_MAX;
    loop {
        match open() {
            Err(error) if is_out_of_files(&error) && !left.is_zero() => {
                super::file_shortage::note();
                std::thread::sleep(FILES_WAIT);
                left = left.saturating_sub(FILES_WAIT);
            }
            result => return result,
        }
    }
}

/// Reports an exhausted quota and a file size limit as a full disk.
fn no_room(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
            io::Error::new(io::ErrorKind::StorageFull, error)
        }
        _ => error,
    }
}

/// When a file was created, in nanoseconds since the Unix epoch. Some file systems do not record it.
/// With musl, the standard library does not ask for it.
#[cfg(target_os = "linux")]
fn created_ns(file: &File) -> Option<u64> {
    use rustix::fs::{StatxFlags, statx};
    let found = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
    let time = (found.stx_mask & StatxFlags::BTIME.bits() != 0).then_some(found.stx_btime)?;
    Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec).as_nanos().try_into().ok()
}

#[cfg(not(target_os = "linux"))]
fn created_ns(file: &File) -> Option<u64> {
    let created = file.metadata().ok()?.created().ok()?;
    created.duration_since(std::time::UNIX_EPOCH).ok()?.as_nanos().try_into().ok()
}

impl DiskFile for OsFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        loop {
            match read_times::timed(buf.len(), || self.file().read_at(buf, offset)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result.inspect(|read| count_read(*read)),
            }
        }
    }

    #[cfg(target_os = "linux")]
    fn advise_random_reads(&self) {
        // If the advice is refused, reads only cost more.
        let _ = rustix::fs::fadvise(self.file(), 0, None, rustix::fs::Advice::Random);
    }

    /// Does not fill the buffer with zeros first, which would take half as long as the read.
    fn read_new_at(&self, length: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let at = offset + bytes.len() as u64;
            if retry_on_intr(|| pread(self.file(), spare_capacity(&mut bytes), at))? == 0 {
                break;
            }
        }
        count_read(bytes.len());
        bytes.truncate(length);
        Ok(bytes)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        count_written(buf.len());
        self.file().write_all_at(buf, offset).map_err(no_room)
    }

    fn sync(&self) -> io::Result<()> {
        SYNCS.fetch_add(1, Ordering::Relaxed);
        timed(|| self.file().sync_data())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file().metadata()?.len())
    }

    fn birth(&self) -> io::Result<u64> {
        let inode = self.file().metadata()?.ino();
        Ok(created_ns(self.file()).filter(|ns| *ns != 0).unwrap_or(inode))
    }

    /// Static programs up to release 0.3 took the inode number on every file system.
    fn has_birth(&self, birth: u64) -> io::Result<bool> {
        Ok(created_ns(self.file()) == Some(birth) || self.file().metadata()?.ino() == birth)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file().set_len(len)
    }
}

/// The clock by which syncs are timed.
#[expect(clippy::disallowed_methods, reason = "the times are only reported")]
pub(super) fn uptime() -> Duration {
    static ORIGIN: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);
    ORIGIN.elapsed()
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn files_and_directories_behave() {
        let folder = tempfile::tempdir().unwrap();
        let disk = OsDisk::new(folder.path().join("a/b")).unwrap();
        disk.create_dir("d").unwrap();
        disk.create_dir("d").unwrap();
        let file = disk.create("d/x").unwrap();
        assert_eq!(disk.create("d/x").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(disk.open("d/y").unwrap_err().kind(), io::ErrorKind::NotFound);
        file.write_at(b"hello", 3).unwrap();
        file.sync().unwrap();
        assert_eq!(file.len().unwrap(), 8);
        let mut buf = [1; 10];
        assert_eq!(file.read_full_at(&mut buf, 0).unwrap(), 8);
        assert_eq!(&buf[..8], b"\0\0\0hello");
        file.truncate(4).unwrap();
        assert_eq!(file.len().unwrap(), 4);
        disk.rename("d/x", "d/z").unwrap();
        disk.sync_dir("d").unwrap();
        disk.sync_dir("").unwrap();
        assert_eq!(disk.list("d").unwrap(), ["z"]);
        disk.remove("d/z").unwrap();
        assert!(!disk.exists("d/z").unwrap());
        assert_eq!(file.read_full_at(&mut buf, 0).unwrap(), 4, "an open file outlives its name");
    }

    #[test]
    fn a_file_that_is_opened_for_reading_takes_no_write() {
        let folder = tempfile::tempdir().unwrap();
        let disk = OsDisk::new(folder.path()).unwrap();
        disk.create("x").unwrap().write_at(b"hello", 0).unwrap();
        let file = disk.open_read("x").unwrap();
        file.write_at(b"b", 0).unwrap_err();
        file.truncate(0).unwrap_err();
        let mut buf = [0; 5];
        assert_eq!((file.read_at(&mut buf, 0).unwrap(), &buf), (5, b"hello"));
        assert_eq!(disk.open_read("y").unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_change_of_the_names_of_a_linked_file_counts_as_a_modification() {
        let folder = tempfile::tempdir().unwrap();
        let (disk, path) = (OsDisk::new(folder.path()).unwrap(), folder.path().join("a"));
        disk.create("a").unwrap();
        let changes: [&dyn Fn() -> io::Result<()>; 3] =
            [&|| disk.link("a", "b"), &|| disk.rename("b", "c"), &|| disk.remove("c")];
        for change in changes {
            File::open(&path).unwrap().set_modified(UNIX_EPOCH).unwrap();
            change().unwrap();
            assert_ne!(fs::metadata(&path).unwrap().modified().unwrap(), UNIX_EPOCH);
        }
    }

    #[test]
    fn a_lock_is_exclusive_and_ends_with_its_holder() {
        let folder = tempfile::tempdir().unwrap();
        let disk = OsDisk::new(folder.path()).unwrap();
        let held = disk.lock("lock").unwrap();
        assert_eq!(disk.lock("lock").unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(held);
        disk.lock("lock").unwrap();
    }
}
