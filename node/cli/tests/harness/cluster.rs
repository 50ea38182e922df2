//! [`Cluster`]: nodes that join one by one, and commands that connect to them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use starling_client::{Client, ClientConfig, Credentials, TlsFiles};
use tempfile::TempDir;

use super::{DEADLINE, Node, command, exit_code, in_time};

/// A cluster that began as node 1 alone, with development certificates.
pub(crate) struct Cluster {
    pub(crate) nodes: BTreeMap<u64, Node>,
    /// For all nodes.
    flags: Vec<&'static str>,
    pub(crate) dir: TempDir,
}

impl Cluster {
    pub(crate) fn start(flags: &[&'static str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let own = ["--id", "1", "--cluster", "shop", "--set", "cluster.partitions=64"];
        let first = Node::start(&dir.path().join("1"), &[flags, &own[..]].concat());
        Self { nodes: [(1, first)].into(), flags: flags.to_vec(), dir }
    }

    pub(crate) fn data_dir(&self, id: u64) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    pub(crate) fn seed(&self) -> String {
        self.nodes.values().next().unwrap().address.to_string()
    }

    /// Runs a command at the first node, with the client's certificate of node 1.
    pub(crate) fn run(&self, arguments: &str) -> Output {
        self.command(arguments).output().unwrap()
    }

    pub(crate) fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new("timeout");
        command.args(["120", env!("CARGO_BIN_EXE_starling")]).args(arguments.split(' '));
        command.env("STARLING_CONNECT", self.seed()).env("STARLING_TLS", "1/tls");
        command.current_dir(self.dir.path()).stdin(Stdio::null());
        command
    }

    #[track_caller]
    pub(crate) fn succeeds(&self, arguments: &str) -> String {
        let mut command = self.command(arguments);
        // The default of 10 s is too short for a busy machine.
        if !arguments.contains("--timeout") {
            command.arg(format!("--timeout={}s", DEADLINE.as_secs()));
        }
        let output = command.output().unwrap();
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub(crate) fn certify(&self, id: u64) {
        self.succeeds(&format!("cert node --ca 1/tls --id {id} --dir {id}/tls"));
    }

    /// The command that starts a node.
    pub(crate) fn node(&self, id: u64, flags: &[&str]) -> Command {
        let mut node = command(&self.data_dir(id), &self.flags);
        node.args(["--id", &id.to_string()]).args(flags);
        if !flags.contains(&"--listen") {
            node.args(["--listen", "127.0.0.1:0"]);
        }
        node
    }

    pub(crate) fn start_node(&mut self, id: u64, flags: &[&str]) {
        self.nodes.insert(id, Node::start_by(&self.data_dir(id), self.node(id, flags)));
    }

    pub(crate) fn join(&mut self, id: u64) {
        self.certify(id);
        self.start_node(id, &["--join", &self.seed()]);
    }

    pub(crate) async fn client(&self) -> Client {
        self.client_with(&TlsFiles::of_client(&self.data_dir(1).join("tls"))).await
    }

    pub(crate) async fn client_with(&self, files: &TlsFiles) -> Client {
        in_time(Client::connect(self.client_config(files))).await.unwrap()
    }

    pub(crate) fn client_config(&self, files: &TlsFiles) -> ClientConfig {
        let mut config = ClientConfig::new([self.seed()], Credentials::from_files(files).unwrap());
        config.request_timeout = Duration::from_secs(30);
        config
    }

    /// Waits until a node ends by itself; returns its exit code.
    pub(crate) async fn exit_of(&mut self, id: u64) -> Option<i32> {
        let mut node = self.nodes.remove(&id).unwrap();
        exit_code(&mut node.child).await
    }
}

#[track_caller]
pub(crate) fn fails(output: &Output, code: i32, text: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && said.contains(text), "{output:?}");
}
