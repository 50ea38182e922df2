//! Two processes with the same node id: one of them exits and prints the other's address, and the
//! cluster continues.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use starling_client::transport::{Credentials, TlsFiles};
use starling_client::{Client, ClientConfig};

use crate::harness::founders::{Founders, wait_until_complete, write_to_all};
use crate::harness::{DEADLINE, Node, Process, command, exit_code, free_ports, signal};

/// Three nodes, with log files beside their data.
struct Fixture {
    dir: tempfile::TempDir,
    ports: [u16; 3],
    founders: Founders,
    nodes: Vec<Node>,
    client: Client,
}

impl Fixture {
    async fn start() -> Self {
        let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports::<3>());
        let founders = Founders::prepare(dir.path(), &ports);
        let started = ["1", "2", "3"].iter().enumerate();
        let nodes: Vec<_> =
            started.map(|(at, name)| start(dir.path(), name, &founders.flags(at))).collect();
        let tls = TlsFiles::of_client(&dir.path().join("tls-1"));
        let credentials = Credentials::from_files(&tls).unwrap();
        let client = ClientConfig::new([nodes[0].address.to_string()], credentials);
        let client = Client::connect(client).await.unwrap();
        write_to_all(&client, DEADLINE).await;
        wait_until_complete(&client, 3).await;
        Self { dir, ports, founders, nodes, client }
    }

    /// Flags for a second process with the id of node 3, on another port.
    fn flags_of_double(&self) -> Vec<&str> {
        let mut flags = self.founders.flags(2);
        let listen = flags.iter().position(|&flag| flag == "--listen").unwrap();
        flags[listen + 1] = "127.0.0.1:0";
        flags
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(format!("{name}.log"))).unwrap()
    }
}

fn logged(dir: &Path, name: &str, flags: &[&str]) -> Command {
    let mut command = command(&dir.join(name), flags);
    command.stderr(File::create(dir.join(format!("{name}.log"))).unwrap());
    command
}

fn start(dir: &Path, name: &str, flags: &[&str]) -> Node {
    Node::start_by(&dir.join(name), logged(dir, name, flags))
}

#[tokio::test]
async fn a_second_process_under_a_node_id_ends_and_says_where_the_first_is() {
    let mut cluster = Fixture::start().await;
    let dir = cluster.dir.path().to_owned();
    // Like a restored snapshot: a copy of the directory from while the node was stopped.
    assert_eq!(cluster.nodes[2].terminate(), Some(0));
    let copied = Command::new("cp").arg("-a").args([dir.join("3"), dir.join("copy")]).status();
    assert!(copied.unwrap().success());
    cluster.nodes[2] = start(&dir, "3", &cluster.founders.flags(2));
    write_to_all(&cluster.client, DEADLINE).await;
    wait_until_complete(&cluster.client, 3).await;

    let connections = |cluster: &Fixture| cluster.log("1").matches("connected to node").count();
    let before = connections(&cluster);
    for name in ["copy", "fresh"] {
        let mut double =
            Process::spawn(&mut logged(&dir, name, &cluster.flags_of_double())).unwrap();
        assert_eq!(exit_code(&mut double).await, Some(3), "{}", cluster.log(name));
        let first = format!("under this node's id, at 127.0.0.1:{} (", cluster.ports[2]);
        assert!(cluster.log(name).contains(&first), "{}", cluster.log(name));
        write_to_all(&cluster.client, DEADLINE).await;
    }
    assert!(cluster.nodes[2].child.try_wait().unwrap().is_none(), "the first one runs on");
    let made = connections(&cluster) - before;
    assert!(made <= 2, "{made} connections: {}", cluster.log("1"));
}

#[tokio::test]
async fn a_process_that_was_replaced_while_it_stood_still_ends_when_it_goes_on() {
    let mut cluster = Fixture::start().await;
    signal(&cluster.nodes[2].child, Signal::STOP);
    let mut successor = start(cluster.dir.path(), "new", &cluster.flags_of_double());
    write_to_all(&cluster.client, DEADLINE).await;
    signal(&cluster.nodes[2].child, Signal::CONT);
    assert_eq!(exit_code(&mut cluster.nodes[2].child).await, Some(3), "{}", cluster.log("3"));
    write_to_all(&cluster.client, DEADLINE).await;
    assert!(successor.child.try_wait().unwrap().is_none(), "{}", cluster.log("new"));
}
