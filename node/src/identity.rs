//! The data directory: its owner, its lock, and the keys that a node keeps across restarts.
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

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rand::TryRng;
use rand::rngs::SysRng;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use starling_clock::{DiskId, NodeId};
use starling_core::cluster::may_serve;
use starling_ring::Member;

use crate::config::{self, ClusterConfig};
use crate::format::{IdentityFile, NEWEST, OLDEST};

/// Maximum number of members listed in an error; the others are counted.
const MEMBERS_TOLD_MAX: usize = 16;
pub(crate) const IDENTITY: &str = "identity.toml";
const TRANSPORT_KEY: &str = "transport.key";
const LOCK: &str = "lock";
const ADDRESS: &str = "address";
const PID: &str = "pid";
const DISK: &str = "disk";
const STORAGE: &str = "storage";
const TLS: &str = "tls";
const RESET_KEY_SIZE: usize = 64;
const CONNECTION_ID_KEY_SIZE: usize = 8;
/// Bits of randomly drawn ids: short enough to type, and collisions within a cluster are very
/// unlikely.
const DRAWN_ID_BITS: u32 = 40;
/// Attempts to take the lock, and the pause between them: 5 s in total. The system holds the lock
/// of a killed process until it has freed the process's memory.
const LOCK_TRIES: u32 = 250;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// A data directory that cannot be used. Nothing was changed, except for [`Self::Unusable`].
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A system call failed.
    #[error("{path}: {source}", path = path.display())]
    Unusable {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The disk is full.
    #[error("no space left on the disk for {path}: free some space", path = path.display())]
    Full {
        /// The file or directory.
        path: PathBuf,
    },
    /// Another process is using it.
    #[error("data directory {path} is in use by another process: stop it, or give this node its own directory (--data-dir)", path = path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// It belongs to another node.
    #[error("data directory {path} belongs to node {found}, not node {expected}: give every node its own", path = path.display())]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The owner.
        found: NodeId,
        /// The node that tried to open it.
        expected: NodeId,
    },
    /// It belongs to another cluster.
    #[error("data directory {path} belongs to cluster {found:?}, not {expected:?}: correct cluster.name, or use another directory", path = path.display())]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The owner.
        found: String,
        /// The configured cluster.
        expected: String,
    },
    /// It was created with another number of partitions.
    #[error("data directory {path} has {found} partitions, but cluster.partitions is {expected}: the number cannot change", path = path.display())]
    OtherPartitions {
        /// The directory.
        path: PathBuf,
        /// The directory's number.
        found: u32,
        /// The configured number.
        expected: u32,
    },
    /// Its cluster has other members.
    #[error(
        "data directory {path} belongs to a cluster of {found}, but the configuration says {expected}. Only the addresses of members can change: \
         start the node with its original members. For other members, start a new cluster with empty data directories and copy the data \
         (`starling export`, then `starling import`)",
        path = path.display()
    )]
    OtherMembers {
        /// The directory.
        path: PathBuf,
        /// The members that its data was placed on.
        found: String,
        /// The configured members.
        expected: String,
    },
    /// An earlier release wrote it.
    #[error(
        "data directory {path} has format {found}, but this release opens {OLDEST} to {NEWEST}. To bring the data over, stop all nodes, run \
         `starling storage export --data-dir DIR.. -o EXPORT` with all their directories, and then `starling import --keep-stamps FILE` \
         for each file, into a cluster with empty directories (docs/upgrade.md)",
        path = path.display()
    )]
    OlderFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// A later release wrote it.
    #[error("data directory {path} has format {found}, but this release opens {OLDEST} to {NEWEST}: run the newer release", path = path.display())]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// The contents of a file are invalid.
    #[error("{path} is damaged ({reason}): restore it from a copy, or start the node with an empty directory", path = path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The operating system returned no random bytes.
    #[error("the system has no random numbers: {0}")]
    Random(String),
}

/// The permanent properties of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// Its id.
    #[serde(serialize_with = "serialize_node", deserialize_with = "deserialize_node")]
    pub node: NodeId,
    /// Its cluster.
    pub cluster: String,
    /// Its number of partitions.
    pub partitions: u32,
    /// The cluster's members, by id.
    pub members: Vec<KeptMember>,
}

/// The properties of a member that the placement of keys depends on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeptMember {
    /// Its id.
    pub id: u64,
    /// Its zone.
    pub zone: String,
    /// Its weight.
    pub weight: u32,
}

impl From<&config::Member> for KeptMember {
    fn from(member: &config::Member) -> Self {
        Self { id: member.id, zone: member.zone.clone(), weight: member.weight }
    }
}

impl From<&KeptMember> for Member {
    fn from(kept: &KeptMember) -> Self {
        Self { node: NodeId(kept.id), zone: kept.zone.clone(), weight: kept.weight }
    }
}

impl Identity {
    /// The identity of `node` in the configured cluster; without members the node is alone.
    fn new(node: NodeId, cluster: &ClusterConfig) -> Self {
        let mut members: Vec<KeptMember> = cluster.members.0.iter().map(KeptMember::from).collect();
        members.sort();
        if members.is_empty() {
            members.push(KeptMember { id: node.0, zone: String::new(), weight: 1 });
        }
        Self { node, cluster: cluster.name.clone(), partitions: cluster.partitions, members }
    }

    /// Describes the members for people.
    fn describe_members(&self) -> String {
        if let [member] = &self.members[..] {
            return format!("node {} alone", member.id);
        }
        let describe = |member: &KeptMember| match (member.zone.as_str(), member.weight) {
            ("", 1) => member.id.to_string(),
            ("", weight) => format!("{} (weight {weight})", member.id),
            (zone, 1) => format!("{} (zone {zone})", member.id),
            (zone, weight) => format!("{} (zone {zone}, weight {weight})", member.id),
        };
        let told: Vec<String> = self.members.iter().take(MEMBERS_TOLD_MAX).map(describe).collect();
        let more = match self.members.len().saturating_sub(MEMBERS_TOLD_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        format!("nodes {}{more}", told.join(", "))
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes fields by reference")]
fn serialize_node<S: Serializer>(node: &NodeId, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(node.0)
}

fn deserialize_node<'de, D: Deserializer<'de>>(from: D) -> Result<NodeId, D::Error> {
    u64::deserialize(from).map(NodeId)
}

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

fn take_lock(root: &Path) -> Result<File, DataDirError> {
    let path = root.join(LOCK);
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path)
        .map_err(|source| unusable(&path, source))?;
    match lock_in_time(|| Ok(file.try_lock()?)) {
        Ok(()) => Ok(file),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(DataDirError::Locked { path: root.to_owned() })
        }
        Err(source) => Err(unusable(&path, source)),
    }
}

/// Takes a lock, waiting a few seconds for another process to end.
///
/// # Errors
/// Those of `lock`; [`io::ErrorKind::WouldBlock`] if another process keeps it.
pub fn lock_in_time<T>(lock: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    try_lock(LOCK_TRIES, lock)
}

#[expect(clippy::disallowed_methods, reason = "file locks have no wait with a timeout")]
fn try_lock<T>(tries: u32, mut lock: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for attempt in 1..tries {
        match lock() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            locked => return locked,
        }
        if attempt == 1 {
            tracing::info!("another process has the data directory: waiting for its end");
        }
        std::thread::sleep(LOCK_PAUSE);
    }
    lock()
}

fn check(
    root: &Path,
    identity: &Identity,
    node: Option<NodeId>,
    cluster: &ClusterConfig,
) -> Result<(), DataDirError> {
    let path = root.to_owned();
    if identity.cluster != cluster.name {
        let (found, expected) = (identity.cluster.clone(), cluster.name.clone());
        return Err(DataDirError::OtherCluster { path, found, expected });
    }
    if let Some(expected) = node
        && expected != identity.node
    {
        return Err(DataDirError::OtherNode { path, found: identity.node, expected });
    }
    if identity.partitions != cluster.partitions {
        let (found, expected) = (identity.partitions, cluster.partitions);
        return Err(DataDirError::OtherPartitions { path, found, expected });
    }
    let configured = Identity::new(identity.node, cluster);
    let members = |of: &Identity| of.members.iter().map(Member::from).collect::<Vec<_>>();
    if !may_serve(&members(identity), &members(&configured)) {
        let (found, expected) = (identity.describe_members(), configured.describe_members());
        return Err(DataDirError::OtherMembers { path, found, expected });
    }
    Ok(())
}

/// Replaces a file atomically and durably.
pub(crate) fn replace(root: &Path, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
    let (path, temporary) = (root.join(name), root.join(format!("{name}.tmp")));
    let write = || -> io::Result<()> {
        let mut file = OpenOptions::new()
            .create(true)
            .truncate(true)
            .write(true)
            .mode(0o600)
            .open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        File::open(root)?.sync_all()
    };
    write().map_err(|source| unusable(&path, source))
}

fn draw_id() -> Result<NodeId, DataDirError> {
    let drawn = u64::from_le_bytes(random()?) >> (u64::BITS - DRAWN_ID_BITS);
    Ok(NodeId(drawn.max(1)))
}

/// Draws a seed for the core's generator.
///
/// # Errors
/// [`DataDirError::Random`].
pub fn draw_seed() -> Result<u64, DataDirError> {
    random().map(u64::from_le_bytes)
}

fn random<const N: usize>() -> Result<[u8; N], DataDirError> {
    let mut bytes = [0; N];
    SysRng.try_fill_bytes(&mut bytes).map_err(|error| DataDirError::Random(error.to_string()))?;
    Ok(bytes)
}

pub(crate) fn unusable(path: &Path, source: io::Error) -> DataDirError {
    let path = path.to_owned();
    match source.kind() {
        io::ErrorKind::StorageFull => DataDirError::Full { path },
        _ => DataDirError::Unusable { path, source },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: Option<NodeId> = Some(NodeId(3));

    /// A cluster called `name`; members as in `cluster.members`, without addresses.
    fn cluster(name: &str, partitions: u32, members: &[&str]) -> ClusterConfig {
        let member = |(port, text): (u32, &&str)| {
            let (id, rest) = text.split_at(text.find('@').unwrap_or(text.len()));
            format!("{id}@host:{port}{rest}").parse().unwrap()
        };
        let members = config::Members((1..).zip(members).map(member).collect());
        ClusterConfig { name: name.to_owned(), partitions, members, format_max: None }
    }

    #[test]
    fn a_drawn_id_stays() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(dir.path(), None, &cluster("a", 16, &[])).unwrap();
        let identity = first.identity().clone();
        let keys = first.transport_keys().unwrap();
        drop(first);
        let second = DataDir::open(dir.path(), None, &cluster("a", 16, &[])).unwrap();
        assert_eq!(*second.identity(), identity);
        assert_eq!(second.transport_keys().unwrap().reset, keys.reset);
        assert_eq!(second.transport_keys().unwrap().connection_id, keys.connection_id);
    }

    #[test]
    fn another_storage_directory_is_noticed_once() {
        let dir = tempfile::tempdir().unwrap();
        let open = || DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap();
        let noted = [7, 7, 8, 8].map(|disk| open().note_disk(DiskId(disk)).unwrap());
        assert_eq!(noted, [false, false, true, false]);
    }

    #[test]
    fn one_process_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let _held = DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap();
        let error = DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap_err();
        assert!(matches!(error, DataDirError::Locked { .. }));
    }

    #[test]
    fn a_process_that_is_about_to_end_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let held = DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap();
        std::thread::scope(|scope| {
            let (begins, begun) = std::sync::mpsc::sync_channel(1);
            let next = scope.spawn(move || {
                begins.send(()).unwrap();
                DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).map(|_| ())
            });
            begun.recv().unwrap();
            // Several pauses of the waiting process.
            let file = File::open(held.root.join(LOCK)).unwrap();
            assert!(try_lock(5, || Ok(file.try_lock()?)).is_err());
            drop(held);
            next.join().unwrap().unwrap();
        });
    }

    #[test]
    fn it_belongs_to_one_node_of_one_cluster() {
        let dir = tempfile::tempdir().unwrap();
        drop(DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap());
        let open = |node, name, partitions| {
            let cluster = cluster(name, partitions, &[]);
            DataDir::open(dir.path(), Some(NodeId(node)), &cluster).unwrap_err()
        };
        assert!(matches!(open(4, "a", 16), DataDirError::OtherNode { found: NodeId(3), .. }));
        assert!(matches!(open(3, "b", 16), DataDirError::OtherCluster { .. }));
        assert!(matches!(open(3, "a", 32), DataDirError::OtherPartitions { found: 16, .. }));
    }

    #[test]
    fn it_remembers_the_members_but_not_where_they_are() {
        let open = |dir: &Path, members: &[&str]| {
            DataDir::open(dir, NODE, &cluster("a", 16, members)).map(drop)
        };
        let made = |members: &[&str]| {
            let dir = tempfile::tempdir().unwrap();
            open(dir.path(), members).unwrap();
            dir
        };
        let three = made(&["1", "2@b", "3@c@5"]);
        // In another order the addresses differ too.
        open(three.path(), &["3@c@5", "1", "2@b"]).unwrap();
        for others in [
            &["1", "2@b", "3@c@5", "4"][..],
            &["1", "3@c@5"],
            &["1", "4@b", "3@c@5"],
            &["1", "2@c", "3@c@5"],
            &["1", "2@b", "3@c"],
            &[],
        ] {
            let error = open(three.path(), others).unwrap_err();
            assert!(matches!(error, DataDirError::OtherMembers { .. }), "{others:?}");
            let text = error.to_string();
            assert!(text.contains("nodes 1, 2 (zone b), 3 (zone c, weight 5),"), "{text}");
            assert!(text.contains("starling export"), "{text}");
        }
        let alone = made(&[]);
        open(alone.path(), &["3"]).unwrap();
        let text = open(alone.path(), &["1", "2", "3"]).unwrap_err().to_string();
        assert!(
            text.contains("a cluster of node 3 alone, but the configuration says nodes 1, 2, 3.")
        );
    }

    #[test]
    fn what_another_release_or_a_fault_wrote_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(IDENTITY);
        let open = || DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap_err();
        fs::write(&path, "format = 999\nsomething = \"else\"\n").unwrap();
        assert!(matches!(open(), DataDirError::NewerFormat { found: 999, .. }));
        fs::write(&path, "format = 1\nnode = 3\n").unwrap();
        assert!(matches!(open(), DataDirError::OlderFormat { found: 1, .. }));
        let advice = open().to_string();
        assert!(advice.contains("storage export") && advice.contains("import --keep-stamps"));
        for text in
            ["", "format = 2\n", "\u{1}", "format = -1\nnode = 3\n", "format = 2\nnode = \"3\""]
        {
            fs::write(&path, text).unwrap();
            assert!(matches!(open(), DataDirError::Damaged { .. }), "{text}");
        }
        fs::remove_file(&path).unwrap();
        fs::create_dir(dir.path().join(STORAGE)).unwrap();
        assert!(matches!(open(), DataDirError::Damaged { .. }));
    }

    #[test]
    fn short_transport_keys_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap();
        fs::write(dir.path().join(TRANSPORT_KEY), [7; 71]).unwrap();
        assert!(matches!(data_dir.transport_keys(), Err(DataDirError::Damaged { .. })));
    }

    #[test]
    fn what_is_no_directory_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = DataDir::open(file.path(), NODE, &cluster("a", 16, &[])).unwrap_err();
        assert!(error.to_string().contains(&file.path().display().to_string()));
    }
}
