//! [`Nodes`]: the processes of `scripts/cluster`, their files and their metrics.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use starling_client::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::RingError;

/// See the module documentation.
pub(super) struct Nodes {
    script: PathBuf,
    dir: PathBuf,
}

impl Nodes {
    pub(super) fn new(script: PathBuf, dir: PathBuf) -> Self {
        Self { script, dir }
    }

    /// Runs the script until it ends.
    pub(super) async fn run(&self, arguments: &[&str]) -> Result<(), RingError> {
        let mut command = Command::new(&self.script);
        command.args(arguments).env("STARLING_CLUSTER_DIR", &self.dir).stdin(Stdio::null());
        let output = tokio::task::spawn_blocking(move || command.output()).await;
        let output = output.expect("waiting for a process does not panic");
        let output = output.map_err(RingError::io("scripts/cluster"))?;
        if output.status.success() {
            return Ok(());
        }
        let (arguments, said) = (arguments.join(" "), String::from_utf8_lossy(&output.stderr));
        Err(RingError::Wrong(format!("scripts/cluster {arguments}: {}", said.trim())))
    }

    /// Where a node serves the library and HTTP.
    pub(super) fn address(&self, node: NodeId) -> Result<String, RingError> {
        self.read(node, "address")
    }

    /// Where a node serves Kafka's clients.
    pub(super) fn broker(&self, node: NodeId) -> Result<String, RingError> {
        self.read(node, "kafka")
    }

    /// The size of the files of a node's tree.
    pub(super) fn table_bytes(&self, node: NodeId) -> Result<u64, RingError> {
        let dir = self.dir.join(format!("node-{node}/data/storage/tables"));
        let files = fs::read_dir(dir).map_err(RingError::io("the tables of a node"))?;
        // A file may go between the listing and the look at it.
        Ok(files.filter_map(|file| file.ok()?.metadata().ok()).map(|file| file.len()).sum())
    }

    fn read(&self, node: NodeId, name: &str) -> Result<String, RingError> {
        let path = self.dir.join(format!("node-{node}/{name}"));
        let text = fs::read_to_string(&path).map_err(RingError::io(&path.to_string_lossy()))?;
        Ok(text.trim().to_owned())
    }
}

/// The metrics of the node at `address`, after the head of the response.
pub(super) async fn metrics(address: &str) -> Result<String, RingError> {
    let asking = async {
        let (mut stream, mut text) = (TcpStream::connect(address).await?, String::new());
        let request = format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_string(&mut text).await.map(|_| text)
    };
    asking.await.map_err(RingError::io(&format!("the metrics of {address}")))
}

/// The value of the sample with this name and these labels.
pub(super) fn metric(metrics: &str, name: &str) -> Result<f64, RingError> {
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let value = value.and_then(|value| value.parse().ok());
    value.ok_or_else(|| RingError::Wrong(format!("a node has no metric {name}")))
}
