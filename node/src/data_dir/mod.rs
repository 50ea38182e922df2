//! [`DataDir`]: the data directory, and the files that a node keeps there beside its storage.
//!
//! ```text
//! identity.toml    formats (`format.rs`), node, cluster, partitions, first members (id, zone, weight)
//! joined           of a node that has joined a running cluster (`joined.rs`); written once
//! even             of a first member whose cluster began with an even placement (`even.rs`)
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
//! - A directory never changes its node, cluster or number of partitions. Until the cluster has agreed
//!   on a ring, nor do the members: the placement of keys depends on them. Their addresses are not kept.
//! - The identity is on disk before anything else is created in the directory, except for `joined`
//!   and `even`.
//!
//! Why the transport keys are kept: a node that was killed and restarts with them answers its
//! peers' old packets with a valid stateless reset, so that they reconnect at once instead of after
//! their idle timeout.

mod error;
mod even;
mod file;
pub mod format;
mod identity;
mod joined;
mod lock;
mod random;
pub mod witness;

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use starling_client::transport::KeptKeys;
use starling_clock::{DiskId, NodeId};
use starling_core::format::{Features, RING};
use starling_core::ring::Ring;

pub use error::DataDirError;
pub use even::is_even;
pub use identity::{Identity, KeptMember};
pub use joined::{JOINED, Joined};
pub use lock::lock_in_time;
pub use random::draw_seed;

use crate::config::ClusterConfig;
use crate::io::files;
use error::unusable;
use file::replace;
use format::{IDENTITY, IdentityFile, NEWEST, OLDEST};
use identity::{check_members, check_owner};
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

/// Where a data directory has its certificates, unless the settings name another place.
pub fn tls_dir(root: &Path) -> PathBuf {
    root.join(TLS)
}

/// A data directory locked by this process, which may not belong to any node yet.
#[derive(Debug)]
pub struct LockedDir {
    root: PathBuf,
    /// `None` if it is empty.
    identity: Option<IdentityFile>,
    lock: File,
}

impl LockedDir {
    /// Locks the directory, creating it if necessary.
    ///
    /// # Errors
    /// [`DataDirError`] with what to do.
    pub fn new(root: &Path) -> Result<Self, DataDirError> {
        files::create_dir(root).map_err(|source| unusable(root, source))?;
        let lock = take_lock(root)?;
        let path = root.join(IDENTITY);
        let identity = match fs::read_to_string(&path) {
            Ok(text) => Some(IdentityFile::parse(root, &text)?),
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(unusable(&path, error));
            }
            Err(_) if root.join(STORAGE).exists() => {
                let reason = "it is missing, and there is data".to_owned();
                return Err(DataDirError::Damaged { path, reason });
            }
            Err(_) => None,
        };
        Ok(Self { root: root.to_owned(), identity, lock })
    }

    /// Whether it belongs to no node.
    pub fn is_empty(&self) -> bool {
        self.identity.is_none()
    }

    /// Opens it for `node`; `None` accepts any owner. An empty one becomes that of a first member
    /// of the cluster, with a random id if none is given.
    ///
    /// # Errors
    /// [`DataDirError`] with what to do.
    pub fn open(
        self,
        node: Option<NodeId>,
        cluster: &ClusterConfig,
    ) -> Result<DataDir, DataDirError> {
        let Self { root, identity, lock } = self;
        let is_new = identity.is_none();
        let identity = if let Some(identity) = identity {
            identity
        } else {
            joined::remove(&root)?;
            let allowed = Features::of(cluster.format_max.unwrap_or(NEWEST));
            even::set(&root, allowed.has_even_placement())?;
            // The other members may run an older release.
            let node = node.map_or_else(draw_id, Ok)?;
            IdentityFile::create(&root, Identity::new(node, cluster), OLDEST)?
        };
        let joined = joined::read(&root)?;
        check_owner(&root, identity.identity(), node, cluster, joined.is_some())?;
        // Otherwise storage may have a ring, and the caller checks the members once it knows.
        let format = identity.formats(None).directory;
        let has_no_ring = !Features::of(format).has_ring_changes();
        let is_even = is_even(&root, format);
        if !is_even {
            even::set(&root, false)?;
        }
        let identity = Arc::new(identity);
        let opened = DataDir { root, identity, joined, is_new, is_even, _lock: lock };
        if has_no_ring {
            opened.check_members(cluster, None)?;
        }
        Ok(opened)
    }

    /// Makes an empty one that of a node that has joined a cluster.
    ///
    /// # Errors
    /// [`DataDirError`] if it cannot be written, or the cluster's format is too new.
    ///
    /// # Panics
    /// If it is not empty.
    pub fn join(self, joined: Joined) -> Result<DataDir, DataDirError> {
        assert!(self.is_empty(), "a directory never changes its owner");
        let (Self { root, lock, .. }, Joined { node, cluster, partitions, format, value }) =
            (self, joined);
        if NEWEST < format {
            return Err(DataDirError::NewerFormat { path: root, found: format });
        }
        even::set(&root, false)?;
        joined::write(&root, &value)?;
        let alone = ClusterConfig { name: cluster, partitions, ..ClusterConfig::default() };
        let identity = IdentityFile::create(&root, Identity::new(node, &alone), format.max(RING))?;
        let (identity, joined) = (Arc::new(identity), Some(value));
        Ok(DataDir { root, identity, joined, is_new: true, is_even: false, _lock: lock })
    }
}

/// The data directory of a node, locked by this process.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    identity: Arc<IdentityFile>,
    joined: Option<Bytes>,
    is_new: bool,
    is_even: bool,
    /// Released when dropped, or when the process ends in any way.
    _lock: File,
}

impl DataDir {
    /// Locks and opens the directory: see [`LockedDir::open`].
    ///
    /// # Errors
    /// [`DataDirError`] with what to do.
    pub fn open(
        root: &Path,
        node: Option<NodeId>,
        cluster: &ClusterConfig,
    ) -> Result<Self, DataDirError> {
        LockedDir::new(root)?.open(node, cluster)
    }

    /// Checks the configured members and seeds against the agreed `ring` that storage has, if any.
    ///
    /// # Errors
    /// [`DataDirError::OtherMembers`] or [`DataDirError::Founded`].
    pub fn check_members(
        &self,
        cluster: &ClusterConfig,
        ring: Option<&Ring>,
    ) -> Result<(), DataDirError> {
        let has_grown = ring.is_some_and(|ring| 1 < ring.members().len());
        match ring {
            _ if self.joined.is_some() || has_grown => Ok(()),
            // A listed member may have been down when the ring was first changed.
            _ if !cluster.join.is_empty() && cluster.members.0.len() <= 1 => {
                let found = self.identity().describe_members();
                Err(DataDirError::Founded { path: self.root.clone(), found })
            }
            Some(_) => Ok(()),
            None => check_members(&self.root, self.identity(), cluster),
        }
    }

    /// The value that the node was given, if it has joined a running cluster.
    pub fn joined(&self) -> Option<&Bytes> {
        self.joined.as_ref()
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

    /// Whether the ring that the cluster began with has an even placement.
    pub fn is_even(&self) -> bool {
        self.is_even
    }

    /// Records that the cluster has a hashed placement, for the next start.
    ///
    /// # Errors
    /// [`DataDirError`] if the directory cannot be changed.
    pub fn adopt_hashed_placement(&self) -> Result<(), DataDirError> {
        even::set(&self.root, false)
    }

    /// The directory for storage.
    pub fn storage(&self) -> PathBuf {
        self.root.join(STORAGE)
    }

    /// The keys for this node's connections; created by the first call.
    ///
    /// # Errors
    /// [`DataDirError`] if they cannot be read or written.
    pub fn transport_keys(&self) -> Result<KeptKeys, DataDirError> {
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
            Some(KeptKeys { reset: *reset, connection_id })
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
