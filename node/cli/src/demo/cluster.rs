//! [`Cluster`]: the demo's nodes. They are threads, so that none can outlive the process.

use std::fs::Permissions;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::thread::{self, JoinHandle};
use std::{fs, io, iter};

use starling_client::transport::Resolver;
use starling_clock::NodeId;
use starling_node::config::Config;
use starling_node::io::time::wall_s;
use starling_node::tls::{self, Authority};
use starling_node::{NodeError, server};
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};

use super::cannot;
use crate::{Failure, node, release};

const NODES: usize = 3;
/// The id of the node that the user may add. Its certificate and settings are prepared.
pub(super) const NEXT_NODE: u64 = NODES as u64 + 1;
/// As much as the main thread has, on which a node usually runs.
const STACK_BYTES: usize = 8 << 20;

/// Where the nodes listen, and where their files are.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    dir: PathBuf,
    /// For QUIC and HTTP.
    pub(super) nodes: Vec<SocketAddr>,
    pub(super) kafka: Vec<SocketAddr>,
}

impl Layout {
    /// The directory of the authority, and of a client's certificate.
    pub(super) fn tls(&self) -> PathBuf {
        self.dir.join("tls")
    }

    /// The configuration file of a node.
    pub(super) fn settings(&self, id: u64) -> PathBuf {
        self.dir.join(format!("node-{id}.toml"))
    }

    /// Writes the certificate and the settings of a node. `rest` has those that differ between
    /// founders and a node that joins.
    fn prepare(&self, authority: &Authority, id: u64, rest: &str) -> Result<(), Failure> {
        let tls = self.dir.join(format!("tls-{id}"));
        let issued = authority.issue_node(NodeId(id), &["localhost", "127.0.0.1"], wall_s())?;
        tls::write_authority_cert(&tls, authority)?;
        tls::write_pair(&tls, tls::NODE_PAIR, &issued)?;
        let [tls, data] = [tls, self.dir.join(format!("data-{id}"))]
            .map(|path| toml::Value::from(path.to_string_lossy().as_ref()));
        let text = format!(
            "node.id = {id}\nnode.data_dir = {data}\ntls.dir = {tls}\nkafka.create_topics_on_use = true\n{rest}"
        );
        let path = self.settings(id);
        fs::write(&path, text).map_err(Failure::file(&path))
    }

    fn write_files(&self) -> Result<(), Failure> {
        let authority = Authority::create(&self.tls(), "demo", wall_s())?;
        tls::write_pair(&self.tls(), tls::CLIENT_PAIR, &authority.issue_client("demo", wall_s())?)?;
        let member = |(id, at)| format!("{{ id = {id}, address = '{at}', zone = 'zone-{id}' }}");
        let members = (1..).zip(&self.nodes).map(member).collect::<Vec<_>>().join(", ");
        for (id, (node, kafka)) in (1..).zip(self.nodes.iter().zip(&self.kafka)) {
            let rest = format!(
                "node.listen = '{node}'\nhttp.listen = '{node}'\nkafka.listen = '{kafka}'\n\
                 cluster.name = 'demo'\ncluster.members = [{members}]\n"
            );
            self.prepare(&authority, id, &rest)?;
        }
        let rest = format!(
            "node.listen = '127.0.0.1:0'\nnode.zone = 'zone-{NEXT_NODE}'\n\
             kafka.listen = '127.0.0.1:0'\ncluster.join = ['{}']\n",
            self.nodes[0]
        );
        self.prepare(&authority, NEXT_NODE, &rest)
    }
}

/// Running nodes. Dropping it stops them, and then deletes their files.
pub(super) struct Cluster {
    layout: Layout,
    stop: watch::Sender<bool>,
    threads: Vec<JoinHandle<()>>,
    errors: mpsc::Receiver<NodeError>,
    _dir: TempDir,
}

impl Cluster {
    /// Starts the nodes, and does not wait for them.
    pub(super) fn start() -> Result<Self, Failure> {
        node::raise_file_limit();
        let dir = tempfile::Builder::new()
            .prefix("starling-demo-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir();
        let dir = dir.map_err(cannot("create a directory in TMPDIR"))?;
        let mut nodes = free_addresses(2 * NODES).map_err(cannot("find free ports"))?;
        let kafka = nodes.split_off(NODES);
        let layout = Layout { dir: dir.path().to_owned(), nodes, kafka };
        layout.write_files()?;
        let (report, errors) = mpsc::channel(NODES);
        let stop = watch::Sender::new(false);
        let mut cluster = Self { layout, stop, threads: Vec::new(), errors, _dir: dir };
        for id in 1..NEXT_NODE {
            let (settings, report) = (cluster.layout.settings(id), report.clone());
            let mut stop = cluster.stop.subscribe();
            let mut run = move || -> Result<(), NodeError> {
                let config = Config::load(Some(&settings), iter::empty(), &[])?;
                let stopped = async { drop(stop.wait_for(|&stop| stop).await) };
                server::run(&config, release::COMMIT, Resolver::default(), drop, stopped)
            };
            let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
                if let Err(error) = run() {
                    // There is room for one error of each node.
                    let _ = report.try_send(error);
                }
            });
            cluster.threads.push(thread.map_err(cannot("start a node"))?);
        }
        Ok(cluster)
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Waits until a node fails. One that is removed from the ring does not count.
    pub(super) async fn failure(&mut self) -> Failure {
        let Some(error) = self.errors.recv().await else { return std::future::pending().await };
        cannot("run a node")(io::Error::other(error.to_string()))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        for thread in self.threads.drain(..) {
            // A panic has been printed already.
            let _ = thread.join();
        }
    }
}

/// Loopback addresses that are free in both TCP and UDP. Members must know each other's addresses
/// before they start, so they cannot use port 0.
fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    let (mut held, mut free) = (Vec::new(), Vec::new());
    while free.len() < count {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        held.push(listener);
        if UdpSocket::bind(address).is_ok() {
            free.push(address);
        }
    }
    Ok(free)
}
