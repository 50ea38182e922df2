//! [`Node`]: one simulated machine: a disk, a wall clock and, while it runs, the real core on the
//! real storage.
//!
//! Invariants:
//!
//! - A crash ends the core and the writer; the disk and the clock's error survive.
//! - A panic in the node's code ends only this node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use starling_clock::{ClockConfig, DiskId, NodeId};
use starling_core::cluster::may_serve;
use starling_core::error::StartError;
use starling_core::executor::{Reader, Writer};
use starling_core::format::{self, NodeFormats};
use starling_core::limits::Limits;
use starling_core::peer::Hello;
use starling_core::storage::StorageRequest;
use starling_core::types::{Input, Now, Ticket};
use starling_core::{Core, CoreConfig};
use starling_gossip::GossipConfig;
use starling_ring::{Epoch, Member};
use starling_storage::{
    Config, CrashMode, Disk, Error, Identity, Job, KeyspaceId, LogsConfig, SimDisk, Storage,
    TreeConfig,
};
use starling_wire::ChangesCursor;

use super::lanes::Waiting;
use super::moves::Noted;

/// All nodes run one release, and use its newest format unless a script says otherwise.
pub(super) const FORMATS: NodeFormats = NodeFormats::at(format::NEWEST);
/// Name of the simulated cluster.
const CLUSTER: &str = "simulated";

/// Settings that all nodes of a run share.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) epoch: Epoch,
    pub(super) limits: Limits,
    pub(super) gossip: GossipConfig,
    pub(super) storage: Config,
    /// Those of a node that has not been upgraded.
    pub(super) formats: NodeFormats,
}

/// Address of a node.
pub(super) fn address_of(node: NodeId) -> String {
    format!("node-{node}.test:7000")
}

/// Short timeouts, so that a run of some seconds reaches every timer.
pub(super) fn limits() -> Limits {
    Limits {
        hint_after_ms: 200,
        hint_batch_timeout_ms: 500,
        retry_ms: (50, 400),
        anti_entropy_interval_ms: 5_000,
        anti_entropy_timeout_ms: 1_000,
        anti_entropy_first_ms: 1_000,
        floor_interval_ms: Some(1_000),
        floor_age_ms: 2_000,
        scan_deletes_many: 1,
        ..Limits::default()
    }
}

/// Gossip that is as much faster as [`limits`] are shorter.
pub(super) fn gossip() -> GossipConfig {
    GossipConfig::scaled(200_000)
}

/// As [`limits`], with rounds about tombstones as rare as on real nodes.
pub(super) fn quiet_limits() -> Limits {
    let Limits { floor_interval_ms, floor_age_ms, .. } = Limits::default();
    Limits { floor_interval_ms, floor_age_ms, ..limits() }
}

/// How long a consumer of the change log takes per batch, in microseconds: some follow closely,
/// others fall far behind.
const CONSUMER_US: [u64; 5] = [500, 2_000, 10_000, 50_000, 400_000];

/// Small limits, so that a run of some seconds has flushes, merges and full segments.
pub(super) fn storage_config(random: &mut ChaCha8Rng) -> Config {
    let scale = random.random_range(0..4_u32);
    Config {
        payload_size_max: 1 << 20,
        memtable_bytes_max: (64 << 10) << scale,
        wal_segment_bytes_max: (96 << 10) << scale,
        change_segment_bytes_max: (32 << 10) << scale,
        change_bytes_max: if random.random_range(0..5) == 0 { 256 << 10 } else { 1 << 30 },
        hint_bytes_max: if random.random_range(0..10) == 0 { 20_000 } else { 1 << 30 },
        hint_segment_bytes_max: (8 << 10) << scale,
        log_buffer_bytes_max: (4 << 10) << random.random_range(0..6_u32),
        reserve_bytes: 8 << 10,
        tree: TreeConfig {
            block_bytes: 1 << 10,
            block_cache_bytes: (32 << 10) << (2 * scale),
            table_bytes_max: (256 << 10) << scale,
            work_bytes: 32 << 10,
            ..TreeConfig::default()
        },
        logs: LogsConfig {
            expire_interval_ms: 1_000,
            pending_bytes_max: LogsConfig::default().pending_bytes_max,
            ..if random.random() { LogsConfig::tiny() } else { LogsConfig::default() }
        },
        ..Config::default()
    }
}

/// How a node becomes a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// It is in the member list of its configuration.
    Listed,
    /// It has to ask another node.
    Joins,
    /// It has asked, and has this answer in its data directory.
    Joined(Bytes),
}

/// A simulated machine.
#[expect(clippy::struct_excessive_bools, reason = "faults combine freely")]
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) entry: Entry,
    /// The zone that it joins with.
    pub(super) zone: String,
    /// The operator has given it up, in order to declare it dead.
    pub(super) is_given_up: bool,
    /// It reaches no other node, for that reason.
    pub(super) is_cut_off: bool,
    /// It has ended for good.
    pub(super) is_gone: bool,
    pub(super) disk: SimDisk,
    /// Its formats, once it has been upgraded.
    pub(super) formats: Option<NodeFormats>,
    pub(super) life: u64,
    pub(super) running: Option<Running>,
    /// What the next crash leaves of unsynced data.
    pub(super) crash_mode: CrashMode,
    /// Disk calls of the next recovery until the power fails again.
    pub(super) recovery_crash: Option<u64>,
    /// It does not start before this time.
    pub(super) down_until_us: u64,
    /// Its start is scheduled.
    pub(super) booting: bool,
    /// Data on its disk was destroyed.
    pub(super) damaged: bool,
    /// Members stored in its data directory; `None` if the directory is new.
    pub(super) members: Option<Vec<Member>>,
    /// An older copy of its disk, to be restored.
    pub(super) backup: Option<(SimDisk, Entry)>,
    /// Its disk was replaced by an empty one or a copy, and its data may not be back yet.
    pub(super) renewed: bool,
    /// Its disk has had errors or was full since it was put in.
    pub(super) disk_faulty: bool,
    pub(super) paused: bool,
    pub(super) slow: u64,
    pub(super) slow_disk: u64,
    /// Cursor of the consumer of its change log.
    pub(super) cursor: Option<ChangesCursor>,
}

/// A running process of a node.
pub(super) struct Running {
    pub(super) core: Core,
    /// The core's epoch before the inputs whose outputs are being carried out. Work begins anew in
    /// each epoch, so an answer among those outputs is of this one.
    pub(super) epoch: u64,
    pub(super) noted: Noted,
    /// The files that each keyspace had given up when that was last noted.
    pub(super) given_way: BTreeMap<KeyspaceId, u64>,
    pub(super) writer: Writer,
    pub(super) reader: Reader,
    /// Writes for the next commit.
    pub(super) writes: Vec<(Ticket, StorageRequest)>,
    /// A commit is running or scheduled.
    pub(super) committing: bool,
    /// The read lane is busy until then.
    pub(super) reads_until_us: u64,
    pub(super) reads_waiting: usize,
    pub(super) sync_scheduled: bool,
    /// What the writer does after the commit in progress.
    pub(super) waits: BTreeSet<Waiting>,
    pub(super) work_left: bool,
    /// A helper thread flushes and merges.
    pub(super) has_helper: bool,
    /// Jobs of the helper thread: pending and finished.
    pub(super) jobs: VecDeque<Job>,
    pub(super) jobs_ended: Vec<Job>,
    /// The helper thread has a step scheduled.
    pub(super) stepping: bool,
    /// How long it waits for further batchable inputs, as a node does whose thread is busy with other work.
    pub(super) gathers_us: u64,
    /// The batchable inputs that the core will get as one batch.
    pub(super) gathered: Vec<Input>,
    /// The core's thread is busy until then.
    pub(super) core_until_us: u64,
    pub(super) changes_end: u64,
    pub(super) timer_us: Option<u64>,
    pub(super) poisoned: bool,
    pub(super) subscribed: bool,
    /// How long the consumer of its change log takes per batch.
    pub(super) consumer_us: u64,
}

impl Running {
    fn new(core: Core, storage: Storage, seed: u64) -> Self {
        let changes_end = storage.change_range().1;
        let writer = Writer::new(storage);
        let reader = writer.reader();
        Self {
            epoch: core.cluster().epoch().number(),
            noted: Noted::default(),
            given_way: BTreeMap::new(),
            core,
            writer,
            reader,
            writes: Vec::new(),
            committing: false,
            reads_until_us: 0,
            reads_waiting: 0,
            sync_scheduled: false,
            waits: BTreeSet::new(),
            work_left: false,
            has_helper: seed & 1 == 1,
            jobs: VecDeque::new(),
            jobs_ended: Vec::new(),
            stepping: false,
            gathers_us: 0,
            gathered: Vec::new(),
            core_until_us: 0,
            changes_end,
            timer_us: None,
            poisoned: false,
            subscribed: false,
            consumer_us: CONSUMER_US
                [usize::try_from(seed >> 1 & 0xff).expect("a byte") % CONSUMER_US.len()],
        }
    }

    /// Its first message on a new connection.
    pub(super) fn hello(&self) -> Hello {
        let cluster = self.core.cluster();
        Hello {
            cluster: cluster.name().into(),
            epoch: cluster.epoch().number(),
            epoch_digest: cluster.digest(),
            run: 0,
            disk: self.writer.storage().disk_id().0,
            age_ms: 0,
        }
    }
}

/// Why a node did not start.
#[derive(Debug)]
pub(super) enum BootError {
    /// The power failed.
    Crashed,
    /// A retry may succeed.
    Again(String),
    /// Acknowledged data is missing.
    Lost(String),
    /// The member list differs from the one in the data directory.
    OtherMembers,
    /// It is no member any more.
    Removed {
        is_dead: bool,
    },
    Panicked(String),
}

impl Node {
    pub(super) fn new(id: NodeId, disk: SimDisk) -> Self {
        Self {
            id,
            entry: Entry::Listed,
            zone: String::new(),
            is_given_up: false,
            is_cut_off: false,
            is_gone: false,
            disk,
            formats: None,
            life: 0,
            running: None,
            crash_mode: CrashMode::LoseUnsynced,
            recovery_crash: None,
            down_until_us: 0,
            booting: false,
            damaged: false,
            members: None,
            backup: None,
            renewed: false,
            disk_faulty: false,
            paused: false,
            slow: 1,
            slow_disk: 1,
            cursor: None,
        }
    }

    /// Starts the node from its disk, with this member list.
    pub(super) fn boot(
        &mut self,
        settings: &Settings,
        epoch: &Epoch,
        seed: u64,
        now: Now,
    ) -> Result<(), BootError> {
        assert!(self.running.is_none());
        let kept = self.members.get_or_insert_with(|| epoch.members().to_vec());
        if !may_serve(kept, epoch.members()) {
            return Err(BootError::OtherMembers);
        }
        self.life += 1;
        if let Some(calls) = self.recovery_crash.take() {
            let at = self.disk.calls() + calls;
            self.disk.inject(at, starling_storage::Fault::Crash);
        }
        let opened = guard(|| self.open(settings, epoch, seed, now));
        match opened {
            Ok(Ok(running)) => {
                self.running = Some(running);
                Ok(())
            }
            _ if self.disk.is_crashed() => Err(BootError::Crashed),
            Ok(Err(error)) => Err(error),
            Err(message) => Err(BootError::Panicked(message)),
        }
    }

    fn open(
        &self,
        settings: &Settings,
        epoch: &Epoch,
        seed: u64,
        now: Now,
    ) -> Result<Running, BootError> {
        let identity = Identity { cluster: CLUSTER.to_owned(), node: self.id, disk: DiskId(seed) };
        let log_salt = u32::try_from(seed >> 32).expect("half of it");
        let config = Config { log_salt, ..settings.storage.clone() };
        let storage = Storage::open(Arc::new(self.disk.clone()), config, identity);
        let mut storage = storage.map_err(|error| match error {
            // A full disk stops writes, not reads, even after a restart.
            Error::Full { .. } if self.disk.exists("identity").unwrap_or(false) => {
                BootError::Lost(error.to_string())
            }
            Error::Full { .. } | Error::Io { .. } | Error::WriteFailed { .. } => {
                BootError::Again(error.to_string())
            }
            _ => BootError::Lost(error.to_string()),
        })?;
        if !seed.is_multiple_of(4) {
            storage.set_sharing(starling_storage::Sharing::tiny());
        }
        let config = CoreConfig {
            cluster: CLUSTER.to_owned(),
            node: self.id,
            disk: storage.disk_id(),
            changes_end: storage.change_range().1,
            erasures: storage.erasure_report(),
            has_lost_data: false,
            software: "0.0.0".to_owned(),
            commit: String::new(),
            formats: self.formats.unwrap_or(settings.formats),
            epoch: epoch.clone(),
            addresses: epoch.members().iter().map(|it| (it.node, address_of(it.node))).collect(),
            joined: match &self.entry {
                Entry::Joined(value) => Some(value.clone()),
                Entry::Listed | Entry::Joins => None,
            },
            kafka: String::new(),
            gossip: settings.gossip.clone(),
            clock: ClockConfig::default(),
            limits: settings.limits.clone(),
        };
        let core = Core::new(config, &storage.metas(""), seed, now);
        let mut core = core.map_err(|error| match error {
            StartError::Removed { is_dead } => BootError::Removed { is_dead },
            error => BootError::Lost(error.to_string()),
        })?;
        core.observe_recovered(storage.recovered_stamp());
        Ok(Running::new(core, storage, seed))
    }
}

/// Runs the node's code; returns the message of a panic.
pub(super) fn guard<T>(body: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(body)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
            .unwrap_or_else(|| "it panicked".to_owned())
    })
}
