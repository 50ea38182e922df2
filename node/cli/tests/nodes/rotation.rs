//! Certificates and their authority are replaced while a cluster is in use.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use starling_client::transport::{Credentials, TlsFiles};
use starling_client::{Client, ClientConfig, ClientError, Level, NodeId, TlsError};
use starling_node::io::CloseCode;
use starling_wire::ALPN_CLIENT;
use tokio::sync::mpsc::{Receiver, channel};

use crate::harness::{DEADLINE, Node, Process, command, free_ports, in_time, signal};
use crate::support::{close_code, code, connect};

/// A node and the lines of its log.
struct Logged {
    node: Node,
    lines: Receiver<String>,
}

impl Logged {
    fn start(dir: &Path, id: usize, ports: &[u16]) -> Self {
        let listen = format!("127.0.0.1:{}", ports[id - 1]);
        let (tls, id) = (dir.join(format!("node-{id}")), id.to_string());
        let flags = ["--id", &id, "--listen", &listen, "--tls-dir", tls.to_str().unwrap()];
        let data_dir = dir.join(format!("data-{id}"));
        let mut command = command(&data_dir, &flags);
        for (at, port) in ports.iter().enumerate() {
            command.args(["--member", &format!("{}@127.0.0.1:{port}", at + 1)]);
        }
        command.stderr(Stdio::piped());
        let mut node = Node::start_by(&data_dir, command);
        let log = BufReader::new(node.child.stderr.take().unwrap());
        let (sender, lines) = channel(100_000);
        std::thread::spawn(move || {
            for line in log.lines().map_while(Result::ok) {
                // The test may be over.
                let _ = sender.try_send(line);
            }
        });
        Self { node, lines }
    }

    async fn says(&mut self, text: &str) {
        while !in_time(self.lines.recv()).await.expect("the node runs").contains(text) {}
    }

    /// Tells the node to reload its files, and waits until its log contains `text`.
    async fn reads_anew(&mut self, text: &str) {
        signal(&self.node.child, Signal::HUP);
        self.says(text).await;
    }
}

/// `starling changes --follow` with the certificates in the directory `follower`; its output goes
/// to the file `followed`.
struct Follower {
    child: Process,
    output: PathBuf,
}

impl Follower {
    fn start(dir: &Path, node: &Node) -> Self {
        let (output, tls) = (dir.join("followed"), dir.join("follower"));
        starling(dir, &["cert", "client", "--ca", "old", "--name", "eve", "--dir", "follower"]);
        let file = File::create(&output).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_starling"));
        command.arg("--connect").arg(node.address.to_string()).arg("--tls").arg(tls);
        command.args(["changes", "--follow", "--ids"]);
        let child = Process::spawn(command.stderr(file.try_clone().unwrap()).stdout(file)).unwrap();
        Self { child, output }
    }

    async fn shows(&mut self, text: &str) {
        let shown = async {
            while !fs::read_to_string(&self.output).unwrap().contains(text) {
                assert!(self.child.try_wait().unwrap().is_none(), "it follows on");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        in_time(shown).await;
    }
}

pub(crate) fn starling(dir: &Path, arguments: &[&str]) -> String {
    let program = env!("CARGO_BIN_EXE_starling");
    let done = Command::new(program).args(arguments).current_dir(dir).output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap()
}

fn copy(from: &Path, to: &Path, names: &[&str]) {
    for name in names {
        fs::copy(from.join(name), to.join(name)).unwrap();
    }
}

fn config(node: &Node, tls: &Path) -> ClientConfig {
    let credentials = Credentials::from_files(&TlsFiles::of_client(tls)).unwrap();
    let mut config = ClientConfig::new([node.address.to_string()], credentials);
    config.request_timeout = DEADLINE;
    config
}

/// Writes until `stop` is set; every write must succeed.
async fn write_on(client: Client, stop: Arc<AtomicBool>) -> u64 {
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) {
        let key = format!("key {}", count % 100);
        client.keyspace("default").put(key, "value").level(Level::Quorum).await.unwrap();
        count += 1;
    }
    count
}

#[tokio::test]
async fn an_authority_is_replaced_while_the_cluster_serves() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    starling(dir.path(), &["cert", "ca", "--dir", "old"]);
    starling(dir.path(), &["cert", "client", "--ca", "old", "--name", "ann", "--dir", "ann"]);
    for id in ["1", "2", "3"] {
        let node = format!("node-{id}");
        starling(dir.path(), &["cert", "node", "--ca", "old", "--id", id, "--dir", &node]);
    }
    let ports = free_ports::<3>();
    let mut nodes: Vec<_> = (1..=3).map(|id| Logged::start(dir.path(), id, &ports)).collect();
    for node in &mut nodes {
        node.says("certificates are in use authorities=1").await;
    }
    let client = Client::connect(config(&nodes[0].node, &at("ann"))).await.unwrap();
    client.keyspace("default").put("first", "value").level(Level::All).await.unwrap();
    let mut follower = Follower::start(dir.path(), &nodes[0].node);
    follower.shows("first").await;
    let stop = Arc::new(AtomicBool::new(false));
    let writing = tokio::spawn(write_on(client.clone(), stop.clone()));

    // The steps are those that the command prints.
    let steps = starling(dir.path(), &["cert", "ca", "--dir", "new", "--replaces", "old"]);
    assert!(steps.contains("1. Copy new/ca.pem") && steps.contains("3. Move new/ca-new.pem"));
    for (id, node) in (1..).zip(&mut nodes) {
        copy(&at("new"), &at(&format!("node-{id}")), &["ca.pem"]);
        node.reads_anew("certificates are in use authorities=2").await;
    }
    copy(&at("new"), &at("ann"), &["ca.pem"]);
    copy(&at("new"), &at("follower"), &["ca.pem"]);
    follower.shows("new certificates are in use").await;
    fs::write(at("followed"), "").unwrap();

    // A partly written file changes nothing.
    fs::write(at("node-1/node.key"), "-----BEGIN PRIVATE").unwrap();
    nodes[0].reads_anew("new certificates cannot be used").await;
    for (id, node) in ["1", "2", "3"].into_iter().zip(&mut nodes) {
        let (made, used) = (format!("made-{id}"), format!("node-{id}"));
        starling(dir.path(), &["cert", "node", "--ca", "new", "--id", id, "--dir", &made]);
        copy(&at(&made), &at(&used), &["ca.pem", "node.pem", "node.key"]);
        node.reads_anew("certificates are in use authorities=2").await;
    }
    starling(dir.path(), &["cert", "client", "--ca", "new", "--name", "ann", "--dir", "ann-2"]);
    copy(&at("ann-2"), &at("follower"), &["ca.pem", "client.pem", "client.key"]);
    follower.shows("new certificates are in use").await;
    client.use_credentials(&config(&nodes[0].node, &at("ann-2")).credentials).unwrap();

    // Two clients of the old authority: one is connected and idle, the other connects later.
    let old = config(&nodes[0].node, &at("ann"));
    let idle = connect(nodes[0].node.address, &old.credentials, ALPN_CLIENT).await.unwrap();
    fs::rename(at("new/ca-new.pem"), at("new/ca.pem")).unwrap();
    for (id, node) in (1..).zip(&mut nodes) {
        copy(&at("new"), &at(&format!("node-{id}")), &["ca.pem"]);
        node.reads_anew("certificates are in use authorities=1").await;
    }
    let closed = close_code(&idle).await;
    assert!(closed.is_none_or(|closed| closed == code(CloseCode::WrongIdentity)), "{closed:?}");
    let refused = Client::connect(old).await;
    assert!(matches!(refused, Err(ClientError::Tls(TlsError::NotAccepted { .. }))), "{refused:?}");

    // The other connections stay: the client's, and those between the nodes.
    client.keyspace("default").put("last", "value").level(Level::All).await.unwrap();
    follower.shows("last").await;
    stop.store(true, Ordering::Relaxed);
    assert!(in_time(writing).await.unwrap() > 0);
    for id in 1..=3 {
        let status = client.status(NodeId(id)).await.unwrap();
        assert_eq!(status.certificate.authorities, 1);
        assert!(status.wall_ms / 1000 < status.certificate.until_s);
    }
}
