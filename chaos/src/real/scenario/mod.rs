//! Regression scenarios on real nodes: `starling-chaos scenario NAME`.
//!
//! Each scenario repeats what a user or an operator did, and fails if the cluster reacts as it did
//! then. Scenarios are grouped into files by topic. Each has its own cluster, whose nodes reach one
//! another directly.
//!
//! To add one, add a variant of [`Scenario`] and an `async fn` that plays it.

mod certificates;
mod clocks;
mod data;
mod disks;
mod keyspaces;

use std::fmt;
use std::process::Output;
use std::rc::Rc;
use std::time::Duration;

use clap::ValueEnum;
use starling_client::{Client, ClientConfig, ClientError, Keyspace};
use starling_clock::NodeId;
use tokio::task::LocalSet;

use super::cluster::Cluster;
use super::nemesis::Kind;
use super::proxy::Proxy;
use super::recorder::Recorder;
use super::run::{NODE_SETTINGS, interrupted, wait_until_well};
use super::time::Clock;
use crate::processes::{HARNESS_TIMEOUT, HarnessError, ProcessCluster, free_addresses, io_error};

/// A regression scenario: a failure that must not happen again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// A node's clock ran an hour ahead for a while: keys written through it must stay writable and
    /// deletable.
    FastClock,
    /// All clocks were a day ahead for a while: writes must continue when they are right again.
    ClockJump,
    /// A node's disk was replaced: a consumer with a cursor of the old change log must be told.
    OldCursor,
    /// A disk was lost while another node was down: a quorum read must find acknowledged writes, or
    /// say that it cannot.
    LostDisk,
    /// A node's disk is full: it must not flood its log or burn a core, and writes must stay fast.
    FullDisk,
    /// The cluster's certificate authority is replaced: for a while two are trusted.
    NewAuthority,
    /// A keyspace is exported and imported: every value must be the same, byte for byte.
    ExportImport,
    /// A read as of a time whose version retention has dropped must not say that the key did not
    /// exist.
    PastRetention,
    /// Two clients create a keyspace with the same name but different settings: one must get an
    /// error.
    KeyspaceRace,
    /// Clients create keyspaces up to the limit: the error must name it, and dropping some must
    /// help.
    ManyKeyspaces,
    /// Several clients write one key at the same time: each confirmed write must be in its history
    /// once.
    OneEventAWrite,
    /// A node is repeatedly killed and restarted at once on a busy machine: hints for it must be
    /// delivered.
    StuckHints,
}

/// Why a scenario failed.
#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    /// The failure happened again.
    #[error("{0}")]
    Wrong(String),
    /// A request failed that must succeed.
    #[error("a request failed: {0}")]
    Client(#[from] ClientError),
    /// The scenario could not be played.
    #[error("not played: {0}")]
    Harness(#[from] HarnessError),
}

type Played = Result<String, ScenarioError>;

fn wrong<T>(what: impl Into<String>) -> Result<T, ScenarioError> {
    Err(ScenarioError::Wrong(what.into()))
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value();
        f.write_str(value.as_ref().map_or("", |value| value.get_name()))
    }
}

impl Scenario {
    fn nodes(self) -> u16 {
        match self {
            Self::ExportImport | Self::PastRetention | Self::ManyKeyspaces => 1,
            _ => 3,
        }
    }

    /// The kind of fault that this machine must support.
    fn needs(self) -> Option<Kind> {
        match self {
            Self::FastClock | Self::ClockJump => Some(Kind::Clock),
            Self::FullDisk => Some(Kind::Disk),
            _ => None,
        }
    }

    /// Why this machine cannot play it; `None` if it can.
    pub fn obstacle(self) -> Option<&'static str> {
        self.needs().and_then(Kind::obstacle)
    }

    /// Plays the scenario; returns one sentence about what was observed.
    ///
    /// # Errors
    /// [`ScenarioError::Wrong`] if the failure happens again.
    pub fn play(self, narrate: fn(&str)) -> Result<String, ScenarioError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(io_error("runtime"))?;
        LocalSet::new().block_on(&runtime, async {
            tokio::select! {
                played = self.play_on_stage(narrate) => played,
                () = interrupted() => {
                    Err(HarnessError::Machine("interrupted".to_owned()).into())
                }
            }
        })
    }

    async fn play_on_stage(self, narrate: fn(&str)) -> Played {
        let mut stage = Stage::new(self, narrate).await?;
        let stage = &mut stage;
        match self {
            Self::FastClock => clocks::one_is_fast(stage).await,
            Self::ClockJump => clocks::all_jump(stage).await,
            Self::OldCursor => disks::old_cursor(stage).await,
            Self::LostDisk => disks::lost_disk(stage).await,
            Self::FullDisk => disks::full_disk(stage).await,
            Self::NewAuthority => certificates::new_authority(stage).await,
            Self::ExportImport => data::export_import(stage).await,
            Self::PastRetention => data::past_retention(stage).await,
            Self::KeyspaceRace => keyspaces::race(stage).await,
            Self::ManyKeyspaces => keyspaces::many(stage).await,
            Self::OneEventAWrite => data::one_event_a_write(stage).await,
            Self::StuckHints => data::stuck_hints(stage).await,
        }
    }
}

/// The cluster of a scenario, and a client.
struct Stage {
    cluster: Cluster,
    config: ClientConfig,
    client: Client,
    nodes: Vec<NodeId>,
}

impl Stage {
    async fn new(scenario: Scenario, narrate: fn(&str)) -> Result<Self, ScenarioError> {
        let network = Proxy::absent(&free_addresses(scenario.nodes())?);
        let processes = ProcessCluster::prepare_at(&network.places, NODE_SETTINGS, None)?;
        let recorder = Rc::new(Recorder::new(Clock::start(), narrate));
        let kinds: Vec<Kind> = scenario.needs().into_iter().collect();
        let mut cluster = Cluster::new(processes, network, recorder, &kinds)?;
        (0..cluster.len()).try_for_each(|index| cluster.start(index))?;
        let mut config = cluster.client_config()?;
        config.request_timeout = HARNESS_TIMEOUT;
        let client = Client::connect(config.clone()).await?;
        let nodes: Vec<NodeId> = (0..cluster.len()).map(|index| cluster.id(index)).collect();
        wait_until_well(&client, &nodes).await?;
        Ok(Self { cluster, config, client, nodes })
    }

    fn keyspace(&self) -> Keyspace {
        self.client.keyspace("default")
    }

    /// Waits until all nodes are up and complete, and hold no hints.
    async fn wait_until_well(&self) -> Result<(), ScenarioError> {
        wait_until_well(&self.client, &self.nodes).await?;
        Ok(())
    }

    async fn restart(&mut self, index: usize) -> Result<(), ScenarioError> {
        self.cluster.kill(index)?;
        self.cluster.start(index)?;
        self.wait_until_well().await
    }

    /// Runs `starling` with a connection to the cluster until it exits.
    fn starling(&self, arguments: &[&str]) -> Result<Output, ScenarioError> {
        let output = self.cluster.processes.command().args(arguments).output();
        Ok(output.map_err(io_error("starling"))?)
    }

    /// Like [`Self::starling`], but fails unless the exit code is 0.
    fn succeeds(&self, arguments: &[&str]) -> Result<Vec<u8>, ScenarioError> {
        let output = self.starling(arguments)?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let said = String::from_utf8_lossy(&output.stderr);
        wrong(format!("starling {}: {}: {said}", arguments.join(" "), output.status))
    }
}

/// Sleeps where there is no event to wait for.
async fn pause(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}
