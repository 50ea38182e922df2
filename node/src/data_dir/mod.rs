//! [`DataDir`]: the data directory, and the files that a node keeps there beside its storage.
//!
//! ```text
//! identity.toml    formats (`format.rs`), node, cluster, partitions, members (id, zone, weight)
//! transport.key    stateless-reset key (64 bytes), connection-id key (8 bytes); 0600; written once
//! lock             held while a process uses the directory
//! address, pid     of the running node, for scripts
//! disk             id of the storage directory that the node had last
//! tls/             development certificates (`tls.rs`)
//! storage/         everything else (`starling-storage`)
//! ```
//!
//! Invariants:
//!
//! - A directory never changes its node, cluster, number of partitions or members: everything that
//!   the placement of keys depends on. The members' addresses are not kept.
//! - The identity is on disk before anything else is created in the directory.
//!
//! Why the transport keys are kept: a node that was killed and restarts with them answers its
//! peers' old packets with a valid stateless reset, so that they reconnect at once instead of after
//! their idle timeout.

mod error;
mod file;
pub mod format;
mod identity;
mod lock;
mod random;
pub(crate) mod witness;

use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use starling_clock::{DiskId, NodeId};

pub use error::DataDirError;
pub use identity::{Identity, KeptMember};
pub use lock::lock_in_time;
pub use random::draw_seed;

use crate::config::ClusterConfig;
use error::unusable;
use file::replace;
use format::{IDENTITY, IdentityFile};
use identity::check;
use lock::take_lock;
use random::{draw_id, random};

const TRANSPORT_KEY: &str = "transport.key";
const ADDRESS: &str = "address";
const PID: &str = "pid";
const DISK: &str = "disk";
const STORAGE: &str = "storage";
const TLS: &str = "tls";
const RESET_KEY_SIZE: usize = 64;
const CONNECTION_ID_KEY_SIZE: usize = 8;

/// Keys that let peers detect a restart at once.
#[derive(Clone)]
pub struct TransportKeys {
    /// For stateless resets.
    pub reset: [u8; RESET_KEY_SIZE],
    /// For connection ids.
    pub connection_id: u64,
}

/// A data directory locked by this process.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    identity: Arc<IdentityFile>,
    is_new: bool,
    /// Released when dropped, or when the process ends in any way.
    _lock: File,
}

impl DataDir {
    /// Opens and locks the directory, creating it if necessary. If `node` is `None`, accepts any
    /// owner; a new directory gets a random id.
    ///
    /// # Errors
    /// [`DataDirError`] with what to do.
    pub fn open(
        root: &Path,
        node: Option<NodeId>,
        cluster: &ClusterConfig,
    ) -> Result<Self, DataDirError> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(root)
            .map_err(|source| unusable(root, source))?;
        let lock = take_lock(root)?;
        let path = root.join(IDENTITY);
        let mut is_new = false;
        let identity = match fs::read_to_string(&path) {
            Ok(text) => IdentityFile::parse(root, &text)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if root.join(STORAGE).exists() {
                    let reason = "it is missing, and there is data".to_owned();
                    return Err(DataDirError::Damaged { path, reason });
                }
                let node = node.map_or_else(draw_id, Ok)?;
                is_new = true;
                IdentityFile::create(root, Identity::new(node, cluster))?
            }
            Err(error) => return Err(unusable(&path, error)),
        };
        check(root, identity.identity(), node, cluster)?;
        Ok(Self { root: root.to_owned(), identity: Arc::new(identity), is_new, _lock: lock })
    }

    /// The owner.
    pub fn identity(&self) -> &Identity {
        self.identity.identity()
    }

    /// The file that has the owner and the formats.
    pub fn identity_file(&self) -> &Arc<IdentityFile> {
        &self.identity
    }

    /// Whether it was just created.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// The directory for storage.
    pub fn storage(&self) -> PathBuf {
        self.root.join(STORAGE)
    }

    /// The directory for development certificates.
    pub fn tls(&self) -> PathBuf {
        self.root.join(TLS)
    }

    /// The keys for this node's connections; created by the first call.
    ///
    /// # Errors
    /// [`DataDirError`] if they cannot be read or written.
    pub fn transport_keys(&self) -> Result<TransportKeys, DataDirError> {
        let path = self.root.join(TRANSPORT_KEY);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let bytes = random::<{ RESET_KEY_SIZE + CONNECTION_ID_KEY_SIZE }>()?.to_vec();
                replace(&self.root, TRANSPORT_KEY, &bytes)?;
                bytes
            }
            Err(error) => return Err(unusable(&path, error)),
        };
        let keys = bytes.split_first_chunk::<RESET_KEY_SIZE>().and_then(|(reset, rest)| {
            let connection_id = u64::from_le_bytes(rest.try_into().ok()?);
            Some(TransportKeys { reset: *reset, connection_id })
        });
        keys.ok_or_else(|| DataDirError::Damaged {
            path,
            reason: format!("{} bytes long", bytes.len()),
        })
    }

    /// Writes the node's address and process id to files, for scripts.
    ///
    /// # Errors
    /// [`DataDirError`] if the files cannot be written. Those of an earlier process are gone then.
    pub fn write_running(&self, address: SocketAddr) -> Result<(), DataDirError> {
        // The old files are outdated, and on a full disk they take the space for the new ones.
        self.remove_running();
        replace(&self.root, PID, format!("{}\n", std::process::id()).as_bytes())?;
        replace(&self.root, ADDRESS, format!("{address}\n").as_bytes())
    }

    /// Records the current storage directory. Returns whether the node had another one before: that
    /// one was lost, replaced by a copy, or repaired with losses.
    ///
    /// # Errors
    /// [`DataDirError`] if the file cannot be read or written.
    pub fn note_disk(&self, disk: DiskId) -> Result<bool, DataDirError> {
        let path = self.root.join(DISK);
        let text = format!("{disk}\n");
        let had_other = match fs::read(&path) {
            Ok(known) if known == text.as_bytes() => return Ok(false),
            Ok(_) => true,
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(unusable(&path, error)),
        };
        replace(&self.root, DISK, text.as_bytes())?;
        Ok(had_other)
    }

    /// Removes the files of [`Self::write_running`], when the node has stopped.
    pub fn remove_running(&self) {
        for name in [ADDRESS, PID] {
            let path = self.root.join(name);
            if let Err(error) = fs::remove_file(&path) {
                tracing::debug!(path = %path.display(), %error, "could not remove");
            }
        }
    }
}

#[cfg(test)]
mod tests;
