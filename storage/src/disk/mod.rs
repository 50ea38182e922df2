//! [`Disk`]: all file access of storage.
//!
//! Its contract, which the rest of the crate relies on and [`SimDisk`] enforces:
//!
//! - Bytes written to a file survive a crash only after [`DiskFile::sync`] of that file.
//! - A create, link, rename or remove survives a crash only after [`Disk::sync_dir`] of its directory.
//! - After a failed sync anything written since the last successful one may be lost: the writer
//!   must stop.
//! - A removed file stays readable through open handles.
//!
//! Paths are relative to the root of the data directory and use `/`.

mod file_shortage;
mod os;
mod read_times;
mod sim;
mod sync_times;
mod traffic;

use std::fmt::Debug;
use std::io;

pub use file_shortage::has_lacked_files;
pub use os::OsDisk;
pub use read_times::are_reads_slow;
pub use sim::{CrashMode, Fault, SimDisk};
pub use sync_times::SyncTimes;
pub use traffic::{Traffic, Work};

/// An open file of any [`Disk`].
pub type OpenFile = Box<dyn DiskFile>;
/// A held lock of any [`Disk`]. Dropping it releases the lock.
pub type DiskLock = Box<dyn Debug + Send + Sync>;

/// A directory tree.
///
/// The engine uses this trait only as `dyn Disk`. A type parameter would make every crate that
/// opens a storage compile the engine again, and nearly every call is a system call anyway.
pub trait Disk: Debug + Send + Sync + 'static {
    /// Creates a file and opens it for reading and writing.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if it exists; any other error of the system.
    fn create(&self, path: &str) -> io::Result<OpenFile>;
    /// Opens a file for reading and writing.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if it does not exist; any other error of the system.
    fn open(&self, path: &str) -> io::Result<OpenFile>;
    /// Opens a file read-only.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if it does not exist; any other error of the system.
    fn open_read(&self, path: &str) -> io::Result<OpenFile>;
    /// The names in a directory, sorted.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if it does not exist; any other error of the system.
    fn list(&self, dir: &str) -> io::Result<Vec<String>>;
    /// Removes a file.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if it does not exist; any other error of the system.
    fn remove(&self, path: &str) -> io::Result<()>;
    /// Renames a file, atomically replacing any file with the new name.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if it does not exist; any other error of the system.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Gives the file `from` another name, `to` (a hard link). Its space is freed with its last name.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if `to` exists; [`io::ErrorKind::Unsupported`] if files
    /// have only one name here; any other error of the system.
    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        let _ = (from, to);
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Creates a directory, unless it exists. Its parent must exist.
    ///
    /// # Errors
    /// Any error of the system.
    fn create_dir(&self, path: &str) -> io::Result<()>;
    /// Removes an empty directory, where such a one takes space.
    ///
    /// # Errors
    /// Any error of the system.
    fn remove_dir(&self, path: &str) -> io::Result<()> {
        let _ = path;
        Ok(())
    }

    /// Makes creates, renames and removes in `dir` survive a crash. `""` is the root.
    ///
    /// # Errors
    /// Any error of the system. The outcome is then unknown, and the caller must stop writing.
    fn sync_dir(&self, dir: &str) -> io::Result<()>;
    /// Whether a file or directory exists.
    ///
    /// # Errors
    /// Any error of the system.
    fn exists(&self, path: &str) -> io::Result<bool>;
    /// Free space, in bytes.
    ///
    /// # Errors
    /// Any error of the system.
    fn free(&self) -> io::Result<u64>;
    /// Takes the exclusive lock `path`, until the returned value is dropped.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if it is held; [`io::ErrorKind::NotFound`] if it does not
    /// exist and cannot be created; any other error of the system.
    fn lock(&self, path: &str) -> io::Result<DiskLock>;
}

/// An open file. Reads may run concurrently with writes.
#[expect(
    clippy::len_without_is_empty,
    reason = "a file's length is asked of the system and can fail"
)]
pub trait DiskFile: Debug + Send + Sync + 'static {
    /// Reads up to `buf.len()` bytes, possibly fewer; 0 means the end of the file.
    ///
    /// # Errors
    /// Any error of the system.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `buf`.
    ///
    /// # Errors
    /// [`io::ErrorKind::StorageFull`] if the disk is full; any other error of the system. Any part
    /// of `buf` may have been written.
    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()>;
    /// Makes everything written survive a crash, including the file's length (`fdatasync`).
    ///
    /// # Errors
    /// Any error of the system. The outcome is then unknown, and the caller must stop writing.
    fn sync(&self) -> io::Result<()>;
    /// The file's length, in bytes.
    ///
    /// # Errors
    /// Any error of the system.
    fn len(&self) -> io::Result<u64>;
    /// Distinguishes this file from copies of it: constant for the life of the file, whatever its
    /// name.
    ///
    /// # Errors
    /// Any error of the system.
    fn birth(&self) -> io::Result<u64>;
    /// Whether [`Self::birth`] of any release or build may have returned this for the file.
    ///
    /// # Errors
    /// Any error of the system.
    fn has_birth(&self, birth: u64) -> io::Result<bool> {
        Ok(self.birth()? == birth)
    }
    /// Sets the file's length to `len` bytes.
    ///
    /// # Errors
    /// Any error of the system.
    fn truncate(&self, len: u64) -> io::Result<()>;

    /// Asks the system not to read ahead in this file.
    fn advise_random_reads(&self) {}

    /// Reads `length` bytes into a new buffer, or fewer if the file ends before.
    ///
    /// # Errors
    /// Any error of the system.
    fn read_new_at(&self, length: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let read = self.read_full_at(&mut bytes, offset)?;
        bytes.truncate(read);
        Ok(bytes)
    }

    /// Reads until `buf` is full or the file ends; returns the number of bytes read.
    ///
    /// # Errors
    /// Any error of the system.
    fn read_full_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buf.len() {
            let read = self.read_at(&mut buf[done..], offset + done as u64)?;
            if read == 0 {
                break;
            }
            done += read;
        }
        Ok(done)
    }
}
