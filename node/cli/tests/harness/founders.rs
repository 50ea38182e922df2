//! [`Founders`]: a cluster whose members are configured, and waits until it is ready.

use std::path::{Path, PathBuf};
use std::time::Duration;

use starling_client::{Client, Level, NodeId, NodeStatus};
use starling_node::io::time::Clock;
use starling_node::tls::{self, Authority};
use starling_wire::DiskStage;

use super::{Node, in_time};

/// When the certificates are issued, in seconds since the Unix epoch.
const ISSUED_S: u64 = 1_767_225_600;

/// The first members of a cluster, by index from 0. They share an authority, which is on none of them.
pub(crate) struct Founders {
    dir: PathBuf,
    flags: Vec<Vec<String>>,
}

impl Founders {
    /// Writes the certificates of each node and of a client to `dir/tls-ID`. Starts nothing.
    pub(crate) fn prepare(dir: &Path, ports: &[u16]) -> Self {
        let authority = Authority::create(&dir.join("ca"), "starling", ISSUED_S).unwrap();
        let flags = (1_u64..).zip(ports).map(|(id, port)| {
            let tls_dir = dir.join(format!("tls-{id}"));
            let issued = authority.issue_node(NodeId(id), &[], ISSUED_S).unwrap();
            tls::write_authority_cert(&tls_dir, &authority).unwrap();
            tls::write_pair(&tls_dir, tls::NODE_PAIR, &issued).unwrap();
            let client = authority.issue_client("test", ISSUED_S).unwrap();
            tls::write_pair(&tls_dir, tls::CLIENT_PAIR, &client).unwrap();
            let mut flags = vec!["--id".to_owned(), id.to_string()];
            flags.extend(["--listen".to_owned(), format!("127.0.0.1:{port}")]);
            flags.extend(["--tls-dir".to_owned(), tls_dir.display().to_string()]);
            for (id, port) in (1..).zip(ports) {
                flags.extend(["--member".to_owned(), format!("{id}@127.0.0.1:{port}")]);
            }
            flags
        });
        Self { dir: dir.to_owned(), flags: flags.collect() }
    }

    pub(crate) fn flags(&self, index: usize) -> Vec<&str> {
        self.flags[index].iter().map(String::as_str).collect()
    }

    /// Starts or restarts a node, with these further settings.
    pub(crate) fn start(&self, index: usize, settings: &[&str]) -> Node {
        let mut flags = self.flags(index);
        flags.extend(settings.iter().flat_map(|&setting| ["--set", setting]));
        Node::start(&self.dir.join(index.to_string()), &flags)
    }

    pub(crate) fn start_all(&self) -> Vec<Node> {
        (0..self.flags.len()).map(|index| self.start(index, &[])).collect()
    }
}

/// Writes at level ALL until that succeeds.
pub(crate) async fn write_to_all(client: &Client, deadline: Duration) {
    let keyspace = client.keyspace("default");
    let clock = Clock::start();
    let end = clock.now().mono.plus_ms(u64::try_from(deadline.as_millis()).unwrap());
    let mut last = None;
    while !clock.until(end).is_zero() {
        let write = keyspace.put("key", "value").level(Level::All);
        match write.timeout(Duration::from_secs(1)).send().await {
            Ok(_) => return,
            Err(error) => last = Some(error),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("not all nodes took a write in {deadline:?}: {last:?}");
}

/// Waits until all nodes of a cluster of `nodes` answer reads.
pub(crate) async fn wait_until_complete(client: &Client, nodes: u64) {
    let all = async {
        for node in 1..=nodes {
            let is_complete = |status: NodeStatus| status.disk.stage == DiskStage::Complete;
            while !client.status(NodeId(node)).await.is_ok_and(is_complete) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    };
    in_time(all).await;
}
