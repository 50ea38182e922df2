//! Clusters of real `starling` processes on 127.0.0.1, each in its own temporary directory.
//!
//! Invariants:
//!
//! - Only processes started here are signalled, through their `Child` handles. All have ended when
//!   the cluster is dropped.
//! - Waits poll for a condition instead of sleeping for a fixed time, and fail with an error that
//!   names the condition.

use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rand::TryRng;
use rand::rngs::SysRng;
use rustix::process::{Pid, Signal, kill_process};
use starling_client::{ClientConfig, Credentials, TlsFiles};
use starling_clock::NodeId;
use starling_node::config::Address;
use tempfile::TempDir;

use crate::child::Process;

/// Timeout of every wait. It is generous because the machine may be busy.
pub const HARNESS_TIMEOUT: Duration = Duration::from_mins(1);
/// Name of every cluster started here.
pub const CLUSTER: &str = "chaos";
/// Lines of a node's log that a failed test shows.
const TROUBLE_SHOWN_MAX: usize = 20;
/// Below 32768, where Linux starts to assign ephemeral ports.
const PORTS: Range<u32> = 10_000..32_000;
const PORT_TRIES_MAX: u32 = 10_000;
/// Interval of polls.
const POLL: Duration = Duration::from_millis(25);

/// The harness failed to do what a test asked for.
#[derive(Debug, thiserror::Error)]
pub enum HarnessError {
    /// The program was not found at this path.
    #[error("{0} not found: run `cargo build --bin starling`, or set STARLING_BIN")]
    NoBinary(PathBuf),
    /// A file or process operation failed.
    #[error("{what}: {source}")]
    Io {
        /// What was attempted.
        what: String,
        /// The cause.
        source: io::Error,
    },
    /// A command failed.
    #[error("`starling {command}` failed ({status}): {stderr}")]
    Command {
        /// Its arguments.
        command: String,
        /// Its exit status.
        status: String,
        /// Its standard error.
        stderr: String,
    },
    /// This did not happen in time.
    #[error("timed out after {HARNESS_TIMEOUT:?} waiting for {0}")]
    Timeout(String),
    /// The cluster failed a request that the harness depends on.
    #[error("{what}: {source}")]
    Client {
        /// What was requested.
        what: String,
        /// The client's error.
        source: starling_client::ClientError,
    },
    /// This machine does not support what was asked for.
    #[error("{0}")]
    Machine(String),
}

/// Addresses of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Address at which it listens.
    pub listen: SocketAddr,
    /// Address that the other nodes use to reach it.
    pub reached_at: SocketAddr,
}

/// One node.
#[derive(Debug)]
pub struct NodeProcess {
    /// Its id.
    pub id: NodeId,
    /// Address at which it listens.
    pub address: Address,
    dir: PathBuf,
    log: PathBuf,
    environment: Vec<(String, String)>,
    child: Option<Process>,
}

impl NodeProcess {
    /// Its directory, with its log and configuration.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Path of its log.
    pub fn log_path(&self) -> PathBuf {
        self.log.clone()
    }

    /// Its process id, if it runs.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_deref().map(Child::id)
    }

    /// Its data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Its log so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Peak memory of its process, in bytes; `None` if it does not run.
    pub fn peak_memory(&self) -> Option<u64> {
        self.child.as_ref()?.memory_bytes("VmHWM")
    }

    /// Whether it was started and not stopped since.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }
}

/// A cluster of real processes.
#[derive(Debug)]
pub struct ProcessCluster {
    binary: PathBuf,
    is_detached: bool,
    dir: TempDir,
    keeps_files: bool,
    nodes: Vec<NodeProcess>,
}

impl ProcessCluster {
    /// Prepares certificates and configuration for `count` nodes with the ids 1 to `count`, without
    /// starting them. `settings` is appended to each node's configuration (TOML sections other than
    /// `node`, `cluster` and `tls`).
    ///
    /// # Errors
    /// [`HarnessError`] if the program is not built or a file cannot be written.
    pub fn prepare(count: u16, settings: &str) -> Result<Self, HarnessError> {
        Self::prepare_at(&free_places(count)?, settings, None)
    }

    /// Like [`Self::prepare`], with one node at each of `places`. `program` replaces the `starling`
    /// beside this program.
    ///
    /// # Errors
    /// As for [`Self::prepare`].
    pub fn prepare_at(
        places: &[Place],
        settings: &str,
        program: Option<&Path>,
    ) -> Result<Self, HarnessError> {
        Self::prepare_in_zones(places, 1, settings, program)
    }

    /// Like [`Self::prepare_at`], with nodes that take turns among this many zones.
    pub(crate) fn prepare_in_zones(
        places: &[Place],
        zones: usize,
        settings: &str,
        program: Option<&Path>,
    ) -> Result<Self, HarnessError> {
        let binary = program.map_or_else(binary, |path| Ok(path.to_owned()))?;
        let dir =
            TempDir::with_prefix("starling-chaos").map_err(io_error("temporary directory"))?;
        let mut cluster =
            Self { binary, is_detached: false, dir, keeps_files: false, nodes: Vec::new() };
        let tls = cluster.tls_dir();
        cluster.starling(&["cert", "ca", "--dir", &text(&tls)])?;
        let client =
            ["cert", "client", "--ca", &text(&tls), "--name", "chaos", "--dir", &text(&tls)];
        cluster.starling(&client)?;
        for (id, place) in (1..).zip(places) {
            let node = cluster.prepare_node(id, *place, (places, zones), settings)?;
            cluster.nodes.push(node);
        }
        Ok(cluster)
    }

    fn prepare_node(
        &self,
        id: u64,
        place: Place,
        (places, zones): (&[Place], usize),
        settings: &str,
    ) -> Result<NodeProcess, HarnessError> {
        let node = self.new_node(id, place)?;
        let entry = |(id, place): (usize, &Place)| {
            let zone = if zones == 1 { String::new() } else { ((id - 1) % zones).to_string() };
            format!("  {{ id = {id}, address = \"{}\", zone = \"{zone}\" }},\n", place.reached_at)
        };
        let list: Vec<String> = (1..).zip(places).map(entry).collect();
        self.configure(&node, "", &format!("members = [\n{}]\n", list.concat()), settings)?;
        Ok(node)
    }

    fn new_node(&self, id: u64, place: Place) -> Result<NodeProcess, HarnessError> {
        let dir = self.dir.path().join(format!("node-{id}"));
        fs::create_dir_all(&dir).map_err(io_error("node directory"))?;
        let (id, address, log) = (NodeId(id), place.listen.into(), dir.join("log"));
        Ok(NodeProcess { id, address, dir, log, environment: Vec::new(), child: None })
    }

    /// Writes a node's certificate and its configuration, with these lines in the sections `node`
    /// and `cluster`.
    fn configure(
        &self,
        node: &NodeProcess,
        of_node: &str,
        of_cluster: &str,
        settings: &str,
    ) -> Result<(), HarnessError> {
        let (id, ca, tls) = (node.id, text(&self.tls_dir()), text(&node.dir.join("tls")));
        self.starling(&["cert", "node", "--ca", &ca, "--id", &id.to_string(), "--dir", &tls])?;
        let config = format!(
            "[node]\nid = {id}\ndata_dir = \"{data}\"\nlisten = \"{listen}\"\n{of_node}\n\
             [cluster]\nname = \"{CLUSTER}\"\n{of_cluster}\n[tls]\ndir = \"{tls}\"\n\n{settings}",
            data = text(&node.data_dir()),
            listen = node.address,
        );
        fs::write(node.dir.join("config.toml"), config).map_err(io_error("config.toml"))
    }

    /// Adds a place without a node: see [`Self::prepare_joiner`].
    pub(crate) fn add_place(&mut self, place: Place) -> Result<(), HarnessError> {
        let node = self.new_node(self.nodes.len() as u64 + 1, place)?;
        self.nodes.push(node);
        Ok(())
    }

    /// Prepares node `id`, which is no member yet, in the directory and with the environment of
    /// `index`. That must not run, and have no data. The log of an earlier node there stays.
    pub(crate) fn prepare_joiner(
        &mut self,
        index: usize,
        id: NodeId,
        place: Place,
        settings: &str,
    ) -> Result<(), HarnessError> {
        let node = &mut self.nodes[index];
        (node.id, node.log) = (id, node.dir.join(format!("log-{id}")));
        let tls = node.dir.join("tls");
        if tls.exists() {
            fs::remove_dir_all(tls).map_err(io_error("certificate of an earlier node"))?;
        }
        let advertise = format!("advertise = \"{}\"\n", place.reached_at);
        self.configure(&self.nodes[index], &advertise, "", settings)
    }

    /// Adds environment variables for later starts of node `index`.
    pub fn add_environment(
        &mut self,
        index: usize,
        environment: impl IntoIterator<Item = (String, String)>,
    ) {
        self.nodes[index].environment.extend(environment);
    }

    /// Keeps all files when the cluster is dropped.
    pub fn keep_files(&mut self) {
        self.dir.disable_cleanup(true);
        self.keeps_files = true;
    }

    /// Whether the files are kept.
    pub fn keeps_files(&self) -> bool {
        self.keeps_files
    }

    /// Directory with the certificates of the authority and the client.
    pub fn tls_dir(&self) -> PathBuf {
        self.dir.path().join("tls")
    }

    /// Directory for the test's own files, removed with the cluster.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// All nodes, by id.
    pub fn nodes(&self) -> &[NodeProcess] {
        &self.nodes
    }

    /// Addresses of all nodes, for a client.
    pub fn addresses(&self) -> Vec<Address> {
        self.nodes.iter().map(|node| node.address.clone()).collect()
    }

    /// The configuration of a client of all nodes.
    ///
    /// # Errors
    /// [`HarnessError::Client`] if its certificate is unreadable.
    pub fn client_config(&self) -> Result<ClientConfig, HarnessError> {
        let files = TlsFiles::of_client(&self.tls_dir());
        let credentials =
            Credentials::from_files(&files).map_err(|error| HarnessError::Client {
                what: "the client's certificate".to_owned(),
                source: error.into(),
            })?;
        Ok(ClientConfig::new(self.addresses().iter().map(ToString::to_string), credentials))
    }

    /// Starts every node that does not run.
    ///
    /// # Errors
    /// [`HarnessError::Io`] if a process cannot be started.
    pub fn start_all(&mut self) -> Result<(), HarnessError> {
        (0..self.nodes.len()).try_for_each(|index| self.start(index))
    }

    /// Starts node `index`, counted from 0, unless it runs. Does not wait until it is ready.
    ///
    /// # Errors
    /// [`HarnessError::Io`] if the process cannot be started.
    pub fn start(&mut self, index: usize) -> Result<(), HarnessError> {
        let node = &mut self.nodes[index];
        if node.child.is_some() {
            return Ok(());
        }
        let log = File::options().create(true).append(true).open(node.log_path());
        let log = log.map_err(io_error("node log"))?;
        let errors = log.try_clone().map_err(io_error("node log"))?;
        let mut command = Command::new(&self.binary);
        if self.is_detached {
            command.process_group(0);
        }
        command
            .args(["node", "--config"])
            .arg(node.dir.join("config.toml"))
            .envs(node.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors);
        node.child = Some(Process::spawn(&mut command).map_err(io_error("start of a node"))?);
        Ok(())
    }

    /// Ctrl-C in a terminal does not reach nodes that start from now on: this program handles it.
    pub fn detach(&mut self) {
        self.is_detached = true;
    }

    /// Kills the process with SIGKILL, so that it writes nothing more.
    ///
    /// # Errors
    /// [`HarnessError::Io`] if the process cannot be killed.
    pub fn kill(&mut self, index: usize) -> Result<(), HarnessError> {
        if let Some(mut child) = self.nodes[index].child.take() {
            child.kill().map_err(io_error("kill -9"))?;
            child.wait().map_err(io_error("wait for a killed node"))?;
        }
        Ok(())
    }

    /// Sends a signal to a running node.
    ///
    /// # Errors
    /// [`HarnessError::Io`] if the system refuses.
    pub fn signal(&self, index: usize, signal: Signal) -> Result<(), HarnessError> {
        let pid = self.nodes[index].pid().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        let Some(pid) = pid else { return Ok(()) };
        kill_process(pid, signal).map_err(|error| io_error("signal to a node")(error.into()))
    }

    /// Returns the exit status if the process ended by itself since it was started.
    pub fn take_ended(&mut self, index: usize) -> Option<ExitStatus> {
        let node = &mut self.nodes[index];
        let status = node.child.as_mut()?.try_wait().ok()??;
        node.child = None;
        Some(status)
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// [`HarnessError::Timeout`] if it does not exit, [`HarnessError::Command`] if its exit code
    /// is not 0.
    pub fn stop(&mut self, index: usize) -> Result<(), HarnessError> {
        self.signal(index, Signal::TERM)?;
        let Some(mut child) = self.nodes[index].child.take() else { return Ok(()) };
        let status = wait_for("a node to stop on SIGTERM", || child.try_wait().ok().flatten())?;
        if status.success() {
            return Ok(());
        }
        let stderr = self.nodes[index].log();
        Err(HarnessError::Command {
            command: "node".to_owned(),
            status: status.to_string(),
            stderr,
        })
    }

    /// Runs `starling` until it exits and returns its standard output.
    ///
    /// # Errors
    /// [`HarnessError::Command`] if its exit code is not 0.
    pub fn starling(&self, arguments: &[&str]) -> Result<String, HarnessError> {
        let output = Command::new(&self.binary)
            .args(arguments)
            .stdin(Stdio::null())
            .output()
            .map_err(io_error("start of a command"))?;
        if !output.status.success() {
            return Err(HarnessError::Command {
                command: arguments.join(" "),
                status: output.status.to_string(),
                stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
            });
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// A `starling` command connected to this cluster, for a test that runs it in the background.
    pub fn command(&self) -> Command {
        let addresses: Vec<String> = self.addresses().iter().map(ToString::to_string).collect();
        self.command_at(&addresses)
    }

    /// Like [`Self::command`], connected to these nodes only.
    pub(crate) fn command_at(&self, addresses: &[String]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(["--connect", &addresses.join(",")]).arg("--tls").arg(self.tls_dir());
        command.stdin(Stdio::null());
        command
    }
}

impl ProcessCluster {
    /// Prints the nodes' warnings and errors for a failed test: the logs disappear with the
    /// cluster.
    #[expect(clippy::print_stderr, reason = "it belongs to the failure of a test")]
    fn show_trouble(&self) {
        let is_trouble = |line: &&str| line.contains("ERROR") || line.contains("panicked");
        for node in &self.nodes {
            for line in node.log().lines().filter(is_trouble).take(TROUBLE_SHOWN_MAX) {
                eprintln!("node {}: {line}", node.id);
            }
        }
    }
}

impl Drop for ProcessCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show_trouble();
        }
        // Kills them before their directory is removed.
        self.nodes.clear();
    }
}

/// Polls `probe` until it returns a value.
///
/// # Errors
/// [`HarnessError::Timeout`] after [`HARNESS_TIMEOUT`].
pub fn wait_for<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> Result<T, HarnessError> {
    let rounds = HARNESS_TIMEOUT.as_millis() / POLL.as_millis();
    for _ in 0..rounds {
        if let Some(found) = probe() {
            return Ok(found);
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "another process cannot wake us: polled, with a bound"
        )]
        std::thread::sleep(POLL);
    }
    Err(HarnessError::Timeout(what.to_owned()))
}

/// `STARLING_BIN`, or the program that cargo built beside the running program or test.
fn binary() -> Result<PathBuf, HarnessError> {
    if let Some(path) = std::env::var_os("STARLING_BIN") {
        let path = PathBuf::from(path);
        return if path.is_file() { Ok(path) } else { Err(HarnessError::NoBinary(path)) };
    }
    // Cargo puts programs into target/<profile>, and tests into its build/<package>/<hash>/out.
    let own = std::env::current_exe().map_err(io_error("path of this program"))?;
    let built: Vec<PathBuf> =
        own.ancestors().skip(1).take(5).map(|dir| dir.join("starling")).collect();
    let found = built.iter().find(|path| path.is_file()).cloned();
    found.ok_or_else(|| HarnessError::NoBinary(built[0].clone()))
}

/// Free addresses. All are bound at the same time, so they differ. The ports are outside the
/// ephemeral range, so no client takes the port of a node that is down.
///
/// # Errors
/// [`HarnessError::Io`] if there are not enough.
pub fn free_addresses(count: u16) -> Result<Vec<SocketAddr>, HarnessError> {
    let mut sockets = Vec::new();
    for _ in 0..PORT_TRIES_MAX {
        if sockets.len() == usize::from(count) {
            break;
        }
        let drawn = SysRng.try_next_u32();
        let drawn = drawn.map_err(|error| io_error("a random number")(error.into()))?;
        let port = PORTS.start + drawn % (PORTS.end - PORTS.start);
        let port = u16::try_from(port).expect("ports fit");
        sockets.extend(bind_if_free(port));
    }
    if sockets.len() < usize::from(count) {
        return Err(io_error("free ports")(io::ErrorKind::AddrInUse.into()));
    }
    let addresses: io::Result<_> = sockets.iter().map(UdpSocket::local_addr).collect();
    addresses.map_err(io_error("free ports"))
}

/// Binds a port for UDP, if it is free for TCP too: nodes serve HTTP and Kafka's protocol at such ports.
fn bind_if_free(port: u16) -> Option<UdpSocket> {
    TcpListener::bind(("127.0.0.1", port)).ok()?;
    UdpSocket::bind(("127.0.0.1", port)).ok()
}

/// Free places for nodes that reach each other directly.
pub(crate) fn free_places(count: u16) -> Result<Vec<Place>, HarnessError> {
    let free = free_addresses(count)?.into_iter();
    Ok(free.map(|listen| Place { listen, reached_at: listen }).collect())
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

pub(crate) fn io_error(what: &str) -> impl FnOnce(io::Error) -> HarnessError {
    move |source| HarnessError::Io { what: what.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_with_a_tcp_listener_is_not_free() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(bind_if_free(listener.local_addr().unwrap().port()).is_none());
    }
}
