//! [`Cluster`]: the nodes and everything that can be broken about them. Each fault is recorded as
//! an incident.
//!
//! Invariants:
//!
//! - Nothing is destroyed without an incident: checkers excuse losses only by incidents.
//! - A replaced disk is recorded when its node starts, after everything that the old one still sent
//!   has been received.
//! - Everything mounted is unmounted when the cluster is dropped.

mod places;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use rustix::process::Signal;
use starling_client::ClientConfig;
use starling_client::transport::Resolver;
use starling_clock::NodeId;
use starling_ring::{Epoch, Member, Partitions};
use starling_sim::history::IncidentKind;
use starling_wire::Topology;

use super::disk::{Disk, copy_files, empty};
use super::firewall::Firewall;
use super::nemesis::Kind;
use super::operator::Operator;
use super::proxy::Proxy;
use super::recorder::Recorder;
use super::syncs;
use crate::processes::{HarnessError, ProcessCluster, io_error};

/// Paths of libfaketime on Debian and its derivatives.
const FAKETIME: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/faketime/libfaketime.so.1",
];
/// Time until a process has read a changed clock, in microseconds: the library looks once a second.
const CLOCK_READ_US: u64 = 1_200_000;

/// What is wrong with a node.
#[derive(Clone, Copy, Debug, Default)]
struct Condition {
    is_paused: bool,
    /// Some of its data was destroyed.
    is_damaged: bool,
    /// Its disk was replaced, and it has not started since.
    is_renewed: bool,
    /// Its disk was empty when it started.
    is_new: bool,
    is_full: bool,
    /// It found no room on a full, empty disk, and starts again once there is some.
    needs_room: bool,
    skew_ms: i64,
    /// It may not have joined yet.
    is_joining: bool,
    /// Set if there is no node in this place: from when on there may be one.
    vacant_until_us: Option<u64>,
}

impl Condition {
    /// Whether the node may have started without any data.
    fn is_empty(&self) -> bool {
        self.is_new || self.is_joining
    }
}

/// The nodes of a run.
#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) processes: ProcessCluster,
    pub(super) network: Proxy,
    pub(super) recorder: Rc<Recorder>,
    pub(super) operator: Rc<Operator>,
    /// If a fault needs one.
    pub(super) firewall: Option<Firewall>,
    conditions: Vec<Condition>,
    has_clocks: bool,
    /// The nodes' own file systems; empty if no fault needs them.
    disks: Vec<Disk>,
    /// How often clients were told to vanish in the middle of their requests.
    pub(super) vanished: u64,
    /// Number of clients that should connect at once.
    pub(super) crowd: u32,
}

impl Cluster {
    /// Wraps nodes that do not run yet, and prepares them for these kinds of faults. Further places
    /// of the network are vacant.
    pub(super) fn new(
        mut processes: ProcessCluster,
        network: Proxy,
        recorder: Rc<Recorder>,
        kinds: &[Kind],
    ) -> Result<Self, HarnessError> {
        processes.detach();
        let mut conditions = vec![Condition::default(); processes.nodes().len()];
        for &place in &network.places[conditions.len()..] {
            processes.add_place(place)?;
            conditions.push(Condition { vacant_until_us: Some(0), ..Condition::default() });
        }
        let has_clocks = kinds.contains(&Kind::Clock);
        let mut cluster = Self {
            processes,
            network,
            operator: Rc::new(Operator::new(recorder.clone())),
            recorder,
            firewall: None,
            conditions,
            has_clocks,
            disks: Vec::new(),
            vanished: 0,
            crowd: 0,
        };
        let mut libraries = Vec::new();
        if kinds.contains(&Kind::Stall) {
            libraries.push(syncs::compile(&cluster.processes)?);
            for index in 0..cluster.processes.nodes().len() {
                syncs::name_file(&mut cluster.processes, index);
            }
        }
        libraries.extend(faketime().filter(|_| has_clocks).map(|it| it.display().to_string()));
        if !libraries.is_empty() {
            cluster.add_environment(&[("LD_PRELOAD".to_owned(), libraries.join(":"))]);
        }
        for index in 0..cluster.len() {
            if has_clocks {
                cluster.fake_clock(index)?;
            }
            if kinds.contains(&Kind::Disk) {
                let disk = Disk::mount(cluster.data(index))?;
                cluster.disks.push(disk);
            }
        }
        Ok(cluster)
    }

    /// How clients reach the nodes: directly, without the proxy.
    pub(super) fn client_config(&self) -> Result<ClientConfig, HarnessError> {
        let places = self.network.places.clone();
        let resolver = Resolver::new(move |address| {
            let told = address.parse().ok();
            let place = places.iter().find(|place| Some(place.reached_at) == told);
            let address = place.map(|place| place.listen).or(told);
            async move { Ok(address.into_iter().collect()) }
        });
        let mut config = self.processes.client_config()?;
        config.resolver = resolver;
        Ok(config)
    }

    /// Adds environment variables for later starts of all nodes.
    pub(super) fn add_environment(&mut self, environment: &[(String, String)]) {
        for index in 0..self.len() {
            self.processes.add_environment(index, environment.iter().cloned());
        }
    }

    /// The number of places.
    pub(super) fn len(&self) -> usize {
        self.conditions.len()
    }

    pub(super) fn id(&self, index: usize) -> NodeId {
        self.processes.nodes()[index].id
    }

    fn incident(&self, index: usize, what: IncidentKind) {
        self.recorder.incident(self.id(index), what);
    }

    fn data(&self, index: usize) -> PathBuf {
        self.processes.nodes()[index].data_dir()
    }

    pub(super) fn is_running(&self, index: usize) -> bool {
        self.processes.nodes()[index].is_running()
    }

    pub(super) fn is_paused(&self, index: usize) -> bool {
        self.conditions[index].is_paused
    }

    pub(super) fn is_damaged(&self, index: usize) -> bool {
        self.conditions[index].is_damaged
    }

    /// A node ended by itself. Returns whether it had to: its disk is damaged, or it has no room on
    /// an empty one.
    pub(super) fn must_end(&mut self, index: usize) -> bool {
        let condition = &mut self.conditions[index];
        condition.needs_room = condition.is_empty() && condition.is_full;
        condition.needs_room || condition.is_damaged
    }

    /// Starts a node unless it runs.
    pub(super) fn start(&mut self, index: usize) -> Result<(), HarnessError> {
        if self.is_running(index) || self.is_vacant(index) {
            return Ok(());
        }
        let condition = &mut self.conditions[index];
        condition.is_new = std::mem::take(&mut condition.is_renewed);
        condition.needs_room = false;
        if condition.is_new {
            self.incident(index, IncidentKind::Wiped);
        }
        self.processes.start(index)?;
        if let Some(pid) = self.processes.nodes()[index].pid() {
            self.network.set_pid(index, pid);
        }
        self.incident(index, IncidentKind::Started);
        Ok(())
    }

    /// Kills a node with SIGKILL, if it runs.
    pub(super) fn kill(&mut self, index: usize) -> Result<(), HarnessError> {
        if self.is_running(index) {
            self.processes.kill(index)?;
            self.conditions[index].is_paused = false;
            self.incident(index, IncidentKind::Crashed { power: false });
        }
        Ok(())
    }

    /// Pauses or resumes a process.
    pub(super) fn pause(&mut self, index: usize, is_paused: bool) -> Result<(), HarnessError> {
        if self.is_running(index) {
            self.processes.signal(index, if is_paused { Signal::STOP } else { Signal::CONT })?;
            self.conditions[index].is_paused = is_paused;
        }
        Ok(())
    }

    /// Stops the node and replaces its disk with an empty one or an older copy.
    pub(super) fn replace_disk(
        &mut self,
        index: usize,
        copy: Option<&Path>,
    ) -> Result<(), HarnessError> {
        if self.is_vacant(index) {
            return Ok(());
        }
        self.kill(index)?;
        let data = self.data(index);
        empty(&data)?;
        if let Some(copy) = copy {
            copy_files(copy, &data)?;
        }
        self.conditions[index].is_renewed = true;
        self.conditions[index].is_damaged = false;
        Ok(())
    }

    /// Copies the disk of a stopped node; returns the path of the copy.
    pub(super) fn copy_disk(&self, index: usize) -> Result<PathBuf, HarnessError> {
        let copy = self.processes.nodes()[index].dir().join("copy");
        fs::create_dir_all(&copy).map_err(io_error("copy of a disk"))?;
        empty(&copy)?;
        if !self.is_vacant(index) {
            copy_files(&self.data(index), &copy)?;
        }
        Ok(copy)
    }

    /// Flips bits in one file of a stopped node. `draw` returns a random number below its argument.
    pub(super) fn damage(
        &mut self,
        index: usize,
        mut draw: impl FnMut(u64) -> u64,
    ) -> Result<(), HarnessError> {
        let storage = self.data(index).join("storage");
        let mut files = Vec::new();
        for dir in ["tables", "changes", "wal"] {
            let Ok(entries) = fs::read_dir(storage.join(dir)) else { continue };
            let paths = entries.filter_map(Result::ok).map(|entry| entry.path());
            let mut paths: Vec<PathBuf> = paths.collect();
            paths.sort();
            files.extend(paths);
        }
        let size = |path: &PathBuf| fs::metadata(path).map_or(0, |it| it.len());
        let last = files.iter().rfind(|path| path.starts_with(storage.join("wal"))).cloned();
        files.retain(|path| size(path) > 0);
        if files.is_empty() {
            return Ok(());
        }
        let chosen = draw(files.len() as u64);
        let path = files.swap_remove(usize::try_from(chosen).unwrap_or(0));
        let file = File::options().read(true).write(true).open(&path);
        let file = file.map_err(io_error("a file to damage"))?;
        for _ in 0..=draw(8) {
            let (at, mut byte) = (draw(size(&path)), [0]);
            let flipped = file.read_exact_at(&mut byte, at).and_then(|()| {
                let bit = 1 << draw(8);
                file.write_all_at(&[byte[0] ^ bit], at)
            });
            flipped.map_err(io_error("a file to damage"))?;
        }
        self.conditions[index].is_damaged = true;
        let name = path.strip_prefix(&storage).unwrap_or(&path).display().to_string();
        let end = last.is_some_and(|last| last == path);
        self.incident(index, IncidentKind::Damaged { file: name, end });
        Ok(())
    }

    /// Sets a node's wall clock this far ahead of the true time.
    pub(super) fn set_clock(&mut self, index: usize, skew_ms: i64) -> Result<(), HarnessError> {
        let before = std::mem::replace(&mut self.conditions[index].skew_ms, skew_ms);
        if !self.has_clocks || before == skew_ms {
            return Ok(());
        }
        if self.is_vacant(index) {
            return self.write_clock(index, skew_ms);
        }
        let (node, now_us) = (self.id(index), self.recorder.clock.now_us());
        // The process reads the new time somewhere between these two incidents.
        self.recorder.incident_at(now_us, node, IncidentKind::Clock { skew_ms: before });
        self.write_clock(index, skew_ms)?;
        let read_us = self.recorder.clock.now_us() + CLOCK_READ_US;
        self.recorder.incident_at(read_us, node, IncidentKind::Clock { skew_ms });
        Ok(())
    }

    fn clock_file(&self, index: usize) -> PathBuf {
        self.processes.nodes()[index].dir().join("clock")
    }

    fn write_clock(&self, index: usize, skew_ms: i64) -> Result<(), HarnessError> {
        let path = self.clock_file(index);
        let draft = path.with_extension("new");
        let sign = if skew_ms < 0 { '-' } else { '+' };
        let (seconds, rest) = (skew_ms.unsigned_abs() / 1000, skew_ms.unsigned_abs() % 1000);
        let written = fs::write(&draft, format!("{sign}{seconds}.{rest:03}\n"));
        written.and_then(|()| fs::rename(&draft, &path)).map_err(io_error("a node's clock"))
    }

    fn fake_clock(&mut self, index: usize) -> Result<(), HarnessError> {
        faketime().ok_or_else(|| {
            HarnessError::Machine(
                "wrong clocks need libfaketime: apt-get install faketime, or leave out `clock`"
                    .to_owned(),
            )
        })?;
        self.write_clock(index, 0)?;
        let file = self.clock_file(index).display().to_string();
        let environment = [
            ("FAKETIME_TIMESTAMP_FILE", file),
            ("FAKETIME_CACHE_DURATION", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("NO_FAKE_STAT", "1".to_owned()),
        ];
        let environment = environment.into_iter().map(|(name, value)| (name.to_owned(), value));
        self.processes.add_environment(index, environment);
        Ok(())
    }

    /// Leaves a node's disk almost without free space, or frees it again.
    pub(super) fn fill_disk(&mut self, index: usize, is_full: bool) -> Result<(), HarnessError> {
        self.disks.get(index).map_or(Ok(()), |disk| disk.fill(is_full))?;
        self.conditions[index].is_full = is_full;
        if !is_full && self.conditions[index].needs_room {
            self.start(index)?;
        }
        Ok(())
    }

    /// Lets all writes to a node's disk hang for a while.
    pub(super) fn hang_disk(&mut self, index: usize, time: Duration) -> Result<(), HarnessError> {
        self.disks.get_mut(index).map_or(Ok(()), |disk| disk.hang(time))
    }

    /// Lets each sync of a node take this much longer, including those that already wait.
    pub(super) fn delay_syncs(&self, index: usize, delay: Duration) -> Result<(), HarnessError> {
        syncs::delay(&self.processes.nodes()[index], delay)
    }

    /// Replaces the rules by which the kernel drops datagrams.
    pub(super) fn set_firewall(&self, rules: &[(&str, String)]) -> Result<(), HarnessError> {
        self.firewall.as_ref().map_or(Ok(()), |firewall| firewall.set(rules))
    }

    /// Ends all faults: starts nodes that are down, and replaces damaged disks.
    pub(super) fn heal(&mut self) -> Result<(), HarnessError> {
        self.network.cut(|_, _| false);
        self.network.shape(|_, _| super::proxy::Quality::default());
        self.set_firewall(&[])?;
        for index in 0..self.len() {
            self.pause(index, false)?;
            self.set_clock(index, 0)?;
            self.fill_disk(index, false)?;
            self.delay_syncs(index, Duration::ZERO)?;
            if self.is_damaged(index) {
                self.replace_disk(index, None)?;
            }
            self.start(index)?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for index in 0..self.len() {
            // It may be dead already.
            let _ = self.processes.kill(index);
        }
        if self.processes.keeps_files() {
            for disk in &self.disks {
                // The files are gone then, and the verdict is not.
                let _ = disk.keep();
            }
        }
        // Before the directories in which they are mounted.
        self.disks.clear();
    }
}

/// Path of libfaketime, if this machine has it.
pub(super) fn faketime() -> Option<&'static Path> {
    FAKETIME.iter().map(Path::new).find(|path| path.is_file())
}

/// Runs a program of the machine; `what` it is for is part of the error.
pub(super) fn run_program(what: &str, command: &mut Command) -> Result<(), HarnessError> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(io_error(&program))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(HarnessError::Machine(format!("{what}: {program}: {said}")))
}

/// Whether this machine has a program of this name.
pub(super) fn has_program(name: &str) -> bool {
    let paths = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&paths).any(|dir| dir.join(name).is_file())
}

/// The ring of a topology; `None` if it is invalid or its digest is not that of the nodes.
/// Once the ring has changed, only the nodes know its placement.
pub(super) fn epoch_of(topology: &Topology) -> Option<Epoch> {
    if topology.epoch == 1 {
        return starling_client::epoch_of(topology);
    }
    let members = topology.members.iter().map(|member| Member {
        node: member.node.0,
        zone: member.zone.0.clone(),
        weight: member.weight,
    });
    let partitions = Partitions::new(topology.partitions).ok()?;
    Epoch::new(topology.epoch, partitions, members.collect()).ok()
}
