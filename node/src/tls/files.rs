//! Reads and writes the files of certificates and keys.
//!
//! Invariants:
//!
//! - Existing files are never modified, but for the revocation list. Files appear atomically.
//! - Keys are readable only by their owner (mode 0600), from the first byte on.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::error::{TlsError, unreadable};
use crate::io::files;

const LOCK: &str = ".lock";

/// A certificate and its key, in PEM.
#[derive(Clone)]
pub struct Issued {
    /// The certificate.
    pub cert_pem: String,
    /// The key. A secret.
    pub key_pem: String,
}

/// The names of the files of a certificate and its key.
#[derive(Clone, Copy, Debug)]
pub struct PairNames {
    pub(super) cert: &'static str,
    pub(super) key: &'static str,
}

/// Writes a certificate and its key to `dir` under these names, the key first: if the certificate
/// exists, so does the key.
///
/// # Errors
/// [`TlsError::Exists`] if either exists; nothing is written then.
pub fn write_pair(dir: &Path, names: PairNames, issued: &Issued) -> Result<(), TlsError> {
    let (cert, key) = (dir.join(names.cert), dir.join(names.key));
    for path in [&cert, &key] {
        if path.exists() {
            return Err(TlsError::Exists { path: path.clone() });
        }
    }
    make_dir(dir)?;
    write_new(&key, &issued.key_pem, 0o600)?;
    write_new(&cert, &issued.cert_pem, 0o644)
}

/// Held while files are created in `dir`; released when dropped.
pub(super) fn lock(dir: &Path) -> Result<File, TlsError> {
    make_dir(dir)?;
    let path = dir.join(LOCK);
    let error = |source| TlsError::Unwritable { path: path.clone(), source };
    let file = files::open_lock(&path).map_err(error)?;
    file.lock().map_err(error)?;
    Ok(file)
}

pub(super) fn make_dir(dir: &Path) -> Result<(), TlsError> {
    files::create_dir(dir).map_err(|source| TlsError::Unwritable { path: dir.to_owned(), source })
}

/// Writes a new file atomically, without replacing another.
pub(super) fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    write_with(path, text, mode, |from, to| fs::hard_link(from, to))
}

/// Writes a file under a temporary name, and has `place` give it its own.
pub(super) fn write_with(
    path: &Path,
    text: &str,
    mode: u32,
    place: impl Fn(&Path, &Path) -> io::Result<()>,
) -> Result<(), TlsError> {
    let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
    let write = || -> io::Result<()> {
        files::write_synced(&temporary, text.as_bytes(), mode)?;
        place(&temporary, path)?;
        path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
    };
    let written = write();
    // A leftover in either case, and harmless if it cannot be removed.
    let _ = fs::remove_file(&temporary);
    written.map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => TlsError::Exists { path: path.to_owned() },
        _ => TlsError::Unwritable { path: path.to_owned(), source },
    })
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => TlsError::Missing { path: path.to_owned() },
        _ => unreadable(path, &error),
    })
}

pub(super) fn read_text(path: &Path) -> Result<String, TlsError> {
    String::from_utf8(read(path)?).map_err(|error| unreadable(path, &error))
}
