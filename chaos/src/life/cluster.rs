//! [`Cluster`]: the processes of a life, as their operator handles them.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::ExitStatus;

use starling_client::{Client, ClientConfig, ClientError, Credentials, NodeId, TlsFiles};

use super::failure::{Outcome, Problem, ensure};
use super::wait::insist;
use super::{Settings, Step};
use crate::child::Process;
use crate::processes::{HARNESS_TIMEOUT, NodeProcess, ProcessCluster, free_places, io_error};
use crate::real::disk::Disk;
use crate::real::run::NODE_SETTINGS;
use crate::real::time::Clock;
use crate::real::{kafka, syncs};

const FOUNDERS: u16 = 3;
pub(super) const MEMTABLE_BYTES: usize = 512 << 10;
/// Small, so that reads reach the disk.
const CACHE_BYTES: usize = 256 << 10;

/// What a user has and knows of a cluster.
#[derive(Clone)]
pub(super) struct Access {
    pub(super) client: Client,
    /// Where the members serve Kafka's protocol.
    pub(super) brokers: Vec<String>,
    /// Where they serve the library and HTTP.
    pub(super) addresses: Vec<String>,
    pub(super) clock: Clock,
    pub(super) change_log_bytes: usize,
}

/// A node is named by its index in `processes`, which no other node ever gets.
pub(super) struct Cluster {
    pub(super) processes: ProcessCluster,
    /// The first one is the next to be hit.
    pub(super) members: VecDeque<usize>,
    /// The nodes' own file systems, if a step fills one and the machine can mount them.
    pub(super) disks: Option<Vec<Disk>>,
    /// The library that delays the nodes' syncs, if a step needs it.
    slow_syncs: Option<String>,
    brokers: Vec<String>,
    change_log_bytes: usize,
}

impl Cluster {
    /// Starts a new cluster, without waiting for it.
    pub(super) fn start(settings: &Settings) -> Outcome<Self> {
        let mut processes = ProcessCluster::prepare_at(
            &free_places(FOUNDERS)?,
            NODE_SETTINGS,
            settings.program.as_deref(),
        )?;
        processes.detach();
        let can_mount =
            || Disk::obstacle().is_none() && Disk::mount(processes.path().join("trial")).is_ok();
        let stalls = settings.steps.contains(&Step::Stall);
        let mut cluster = Self {
            slow_syncs: stalls.then(|| syncs::compile(&processes)).transpose()?,
            disks: (settings.steps.contains(&Step::Fill) && can_mount()).then(Vec::new),
            processes,
            members: VecDeque::new(),
            brokers: Vec::new(),
            change_log_bytes: settings.change_log_bytes(),
        };
        (0..FOUNDERS.into()).try_for_each(|index| cluster.launch(index))?;
        Ok(cluster)
    }

    /// Starts a spare, and waits until the ring has it.
    pub(super) async fn join(&mut self, client: &Client) -> Outcome<NodeId> {
        let (index, place) = (self.processes.nodes().len(), free_places(1)?[0]);
        self.processes.add_place(place)?;
        let id = self.node(index).id;
        self.processes.prepare_joiner(index, id, place, NODE_SETTINGS)?;
        self.name_seeds(index);
        self.launch(index)?;
        insist("a spare", async || {
            let ring = client.ring().status().await?;
            ensure(ring.is_settled && ring.member(id).is_some(), || {
                format!("node {id} has not joined")
            })
        })
        .await?;
        Ok(id)
    }

    /// Lets a node join the present members if it starts with an empty disk.
    pub(super) fn name_seeds(&mut self, index: usize) {
        let seeds = ("STARLING_CLUSTER__JOIN".to_owned(), self.addresses().join(","));
        self.processes.add_environment(index, [seeds]);
    }

    fn launch(&mut self, index: usize) -> Outcome {
        let limits = [
            ("CHANGES_BYTES_MAX", self.change_log_bytes),
            ("MEMTABLE_BYTES", MEMTABLE_BYTES),
            ("CACHE_BYTES", CACHE_BYTES),
        ];
        let limits = limits.map(|(name, it)| (format!("STARLING_STORAGE__{name}"), it.to_string()));
        self.processes.add_environment(index, limits);
        if let Some(library) = self.slow_syncs.clone() {
            self.processes.add_environment(index, [("LD_PRELOAD".to_owned(), library)]);
            syncs::name_file(&mut self.processes, index);
        }
        self.brokers.push(kafka::listen(&mut self.processes, index)?);
        if let Some(disks) = &mut self.disks {
            disks.push(Disk::mount(self.processes.nodes()[index].data_dir())?);
        }
        self.members.push_back(index);
        Ok(self.processes.start(index)?)
    }

    pub(super) fn node(&self, index: usize) -> &NodeProcess {
        &self.processes.nodes()[index]
    }

    /// The member whose turn it is.
    pub(super) fn victim(&mut self) -> usize {
        self.members.rotate_left(1);
        self.members[self.members.len() - 1]
    }

    /// The target of its backups.
    pub(super) fn backups(&self) -> String {
        self.processes.path().join("backups").display().to_string()
    }

    pub(super) fn storage(&self, index: usize) -> PathBuf {
        self.node(index).data_dir().join("storage")
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        let nodes = self.members.iter().map(|&index| self.node(index));
        nodes.filter(|node| node.is_running()).map(|node| node.address.to_string()).collect()
    }

    /// Waits until it is well, and connects.
    pub(super) async fn connect(&self, clock: Clock) -> Outcome<Access> {
        self.wait_until_well().await?;
        self.run(&["status", "--wait-format", "3"]).await?;
        let credentials = Credentials::from_files(&TlsFiles::of_client(&self.processes.tls_dir()));
        let mut config =
            ClientConfig::new(self.addresses(), credentials.map_err(ClientError::from)?);
        config.request_timeout = HARNESS_TIMEOUT / 4;
        let client =
            insist("a connection", async || Ok(Client::connect(config.clone()).await?)).await?;
        Ok(Access {
            client,
            brokers: self.brokers(),
            addresses: self.addresses(),
            clock,
            change_log_bytes: self.change_log_bytes,
        })
    }

    pub(super) fn brokers(&self) -> Vec<String> {
        self.members.iter().map(|&index| self.brokers[index].clone()).collect()
    }

    /// Waits as the manual tells an operator to before the next step, and no longer.
    pub(super) async fn wait_until_well(&self) -> Outcome {
        let count = self.members.len().to_string();
        self.run(&["status", "--wait-alive", &count, "--wait-complete"]).await
    }

    /// Fails if a member has panicked, or ended by itself.
    pub(super) fn check_processes(&mut self) -> Outcome {
        for &index in &self.members {
            let ended = self.processes.take_ended(index);
            let (id, log) = (self.node(index).id, self.node(index).log());
            let panic = log.lines().find(|line| line.contains("panicked"));
            ensure(ended.is_none() && panic.is_none(), || {
                format!(
                    "node {id} has failed: {}",
                    panic.or(log.lines().last()).unwrap_or_default()
                )
            })?;
        }
        Ok(())
    }

    /// Runs a command that must succeed.
    pub(super) async fn run(&self, arguments: &[&str]) -> Outcome {
        let (status, said) = self.attempt(arguments).await?;
        ensure(status.success(), || format!("`starling {}`: {status}: {said}", arguments.join(" ")))
    }

    /// Runs a command while this program's clients go on; returns its status and its output.
    pub(super) async fn attempt(&self, arguments: &[&str]) -> Outcome<(ExitStatus, String)> {
        let failed = || io_error("a command");
        let path = self.processes.path().join("last-command");
        let output = File::create(&path).map_err(failed())?;
        let mut command = self.processes.command_at(&self.addresses());
        command.args(["--timeout", &format!("{}s", HARNESS_TIMEOUT.as_secs())]).args(arguments);
        command.stderr(output.try_clone().map_err(failed())?).stdout(output);
        let mut running = Process::spawn(&mut command).map_err(failed())?;
        let ended = tokio::time::timeout(2 * HARNESS_TIMEOUT, running.exited()).await;
        let said = fs::read_to_string(path).unwrap_or_default();
        let hangs =
            |_| Problem::Broken(format!("`starling {}` does not end: {said}", arguments.join(" ")));
        Ok((ended.map_err(hangs)?.map_err(failed())?, said))
    }

    pub(super) fn kill_all(&mut self) -> Outcome {
        Ok((0..self.processes.nodes().len()).try_for_each(|index| self.processes.kill(index))?)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // They may be dead already.
        let _ = self.kill_all();
        // Before the directories in which they are mounted.
        for disk in self.disks.take().into_iter().flatten() {
            if self.processes.keeps_files() {
                // The data is gone then, and the logs are not.
                let _ = disk.keep();
            }
        }
    }
}
