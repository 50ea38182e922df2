//! Failed starts, stops, kills, and restarts.

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::process::{Command, Output};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use quinn::ConnectionError;
use starling_client::transport::{Credentials, FrameKind, Resolver, TlsFiles};
use starling_client::{Client, ClientConfig};
use starling_clock::NodeId;
use starling_node::NodeError;
use starling_node::config::{Config, Members};
use starling_node::io::CloseCode;
use starling_node::io::time::Clock;
use starling_node::server::run;
use starling_wire::codec::Text;
use starling_wire::{DiskStage, Request, Response};
use tokio::sync::oneshot;

use crate::harness::founders::{Founders, write_to_all};
use crate::harness::{DEADLINE, Node, command, free_ports, output_in_time};
use crate::support::{Stream, close_code, code, frame, header, write};

fn fails(output: &Output, exit_code: i32, text: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(exit_code), "{said}");
    assert!(said.contains(text), "{said:?} should say {text:?}");
    assert!(output.stdout.is_empty());
}

#[test]
fn each_reason_not_to_start_has_its_text_and_exit_code() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&dir.path().join("a"), &["--id", "1"]);
    let address = node.address.to_string();
    let run = |name: &str, flags: &[&str]| output_in_time(&command(&dir.path().join(name), flags));

    fails(&run("b", &["--listen", &address]), 4, "in use by another process");
    fails(&run("b", &["--listen", "192.0.2.1:0"]), 4, "cannot listen on 192.0.2.1:0");
    // The node uses the same port for TCP.
    let http = ["--listen", "127.0.0.1:0", "--http", &address];
    fails(&run("b", &http), 4, "another address (--http)");
    fails(&run("a", &["--listen", "127.0.0.1:0"]), 3, "in use by another process");
    fails(&run("b", &["--set", "storage.memtable=1"]), 2, "unknown field");
    fails(&run("b", &["--set", "nonsense"]), 2, "--set nonsense");
    fails(&run("b", &["--member", "1@127.0.0.1:1"]), 2, "--id");
    fails(&run("b", &["--listen", "localhost"]), 2, "--listen");
    fails(&run("b", &["--config", "/nowhere.toml"]), 2, "/nowhere.toml");
    let file = dir.path().join("starling.toml");
    fs::write(&file, "[storage]\nmemtable = 1\n").unwrap();
    let file = file.to_str().unwrap();
    fails(&run("b", &["--config", file]), 2, "unknown field");
    fails(&run("b", &["--config", file]), 2, "memtable");
    fails(&run("b", &["--tls-dir", "/nowhere"]), 5, "/nowhere/ca.pem is missing");
    drop(node);

    fails(&run("a", &["--id", "2"]), 3, "belongs to node 1");
    fails(&run("a", &["--cluster", "other"]), 3, "belongs to cluster \"starling\"");
    fails(&run("a", &["--set", "cluster.partitions=64"]), 3, "1024 partitions");
    let members = ["--id", "1", "--member", "1@127.0.0.1:1", "--member", "2@127.0.0.1:2"];
    fails(&run("a", &members), 3, "a cluster of node 1 alone");
    let tls_dir = dir.path().join("a/tls");
    let other = ["--id", "9", "--tls-dir", tls_dir.to_str().unwrap()];
    fails(&run("c", &other), 5, "not a certificate for node 9");

    // Storage of another node, and storage of a newer release.
    let mut moved = Node::start(&dir.path().join("d"), &["--id", "4"]);
    assert_eq!(moved.terminate(), Some(0));
    drop(moved);
    let storage_identity = |name: &str| dir.path().join(name).join("storage/identity");
    let own = fs::read(storage_identity("a")).unwrap();
    fs::copy(storage_identity("d"), storage_identity("a")).unwrap();
    fails(&run("a", &["--listen", "127.0.0.1:0"]), 3, "belongs to node 4");
    fs::write(storage_identity("a"), own).unwrap();

    let identity = dir.path().join("a/identity.toml");
    let text = fs::read_to_string(&identity).unwrap();
    let (_, rest) = text.split_once('\n').unwrap();
    fs::write(&identity, format!("format = 1000\n{rest}")).unwrap();
    fails(&run("a", &[]), 3, "run the newer release");
    fs::write(&identity, "nonsense").unwrap();
    fails(&run("a", &[]), 3, "is damaged");
}

#[test]
fn settings_are_printed_as_they_are_in_effect() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("starling.toml");
    fs::write(&file, "[log]\nlevel = \"debug\"\n[cluster]\nname = \"file\"\n").unwrap();
    let output = command(dir.path(), &["--print-config", "--cluster", "flag"])
        .arg("--config")
        .arg(&file)
        .env("STARLING_LOG__FORMAT", "json")
        .output()
        .unwrap();
    assert!(output.status.success());
    let printed: toml::Table = String::from_utf8(output.stdout).unwrap().parse().unwrap();
    assert_eq!(printed["log"]["level"].as_str(), Some("debug"));
    assert_eq!(printed["log"]["format"].as_str(), Some("json"));
    assert_eq!(printed["cluster"]["name"].as_str(), Some("flag"));
    assert!(!dir.path().join("identity.toml").exists(), "printing starts nothing");
}

#[tokio::test]
async fn a_graceful_stop_answers_says_goodbye_and_keeps_everything() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), &[]);
    let connection = node.client().await;
    let mut stream = Stream::open(&connection).await;
    assert!(matches!(stream.ask(1, write("kept")).await, Response::Written { .. }));
    let pid = fs::read_to_string(dir.path().join("pid")).unwrap();
    assert_eq!(pid.trim(), node.child.id().to_string());
    let address = fs::read_to_string(dir.path().join("address")).unwrap();
    assert_eq!(address.trim(), node.address.to_string());

    assert_eq!(node.terminate(), Some(0));
    let closed = close_code(&connection).await;
    assert!(closed.is_none_or(|closed| closed == code(CloseCode::Stopping)), "{closed:?}");
    assert!(!dir.path().join("pid").exists());
    assert!(!dir.path().join("address").exists());

    let node = Node::start(dir.path(), &[]);
    let connection = node.client().await;
    let mut stream = Stream::open(&connection).await;
    let key = b"kept".to_vec().into();
    let get = Request::Get { keyspace: Text::from("default"), key, at: None, level: None };
    match stream.ask(2, get).await {
        Response::Value { version: Some(version) } => assert_eq!(version.payload[..], [7; 10]),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn after_kill_and_restart_old_connections_hear_of_it_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let address = node.address.to_string();
    let connection = node.client().await;
    let mut stream = Stream::open(&connection).await;
    assert!(matches!(stream.ask(1, write("kept")).await, Response::Written { .. }));
    // Dropping the node kills it, without a goodbye.
    drop(node);
    let node = Node::start(dir.path(), &["--listen", &address]);
    let request = frame(FrameKind::Request, 2, &(header(2), Request::Topology { tables: false }));
    stream.send(&request).await;
    // The idle timeout of this connection is 10 s.
    let closed = tokio::time::timeout(Duration::from_secs(4), connection.closed()).await;
    assert!(matches!(closed, Ok(ConnectionError::Reset)), "{closed:?}");
    assert!(node.is_well().await);
}

#[tokio::test]
async fn peers_find_each_other_again_after_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let ports = free_ports::<3>();
    let founders = Founders::prepare(dir.path(), &ports);
    let mut nodes = founders.start_all();
    let tls_dir = dir.path().join("tls-1");
    let credentials = Credentials::from_files(&TlsFiles::of_client(&tls_dir)).unwrap();
    let client = Client::connect(ClientConfig::new([nodes[0].address.to_string()], credentials));
    let client = client.await.unwrap();
    write_to_all(&client, DEADLINE).await;
    for at in [0, 2] {
        // The old one is killed before the new one starts.
        drop(nodes.remove(at));
        nodes.insert(at, founders.start(at, &[]));
        let clock = Clock::start();
        write_to_all(&client, Duration::from_secs(20)).await;
        let took_ms = clock.mono().0 / 1000;
        eprintln!("all nodes took a write {took_ms} ms after node {} was back", at + 1);
    }
    let address = nodes[0].address.to_string();
    assert_eq!(nodes[2].terminate(), Some(0));
    let mut status = Command::new(env!("CARGO_BIN_EXE_starling"));
    status.args(["--connect", &address, "status", "--tls"]).arg(&tls_dir);
    let status = status.output().unwrap();
    let said = String::from_utf8_lossy(&status.stderr);
    assert_eq!(status.status.code(), Some(15), "{said}");
    assert!(said.contains("node 3 does not answer"), "{said}");
    for node in &mut nodes[..2] {
        assert_eq!(node.terminate(), Some(0));
    }
}

#[tokio::test]
async fn a_new_node_whose_members_are_not_the_clusters_does_not_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let founders = Founders::prepare(dir.path(), &free_ports::<3>());
    let start = |name: &str, all: &[&str]| {
        // Flags and their values, without the third member.
        let two = all.chunks(2).filter(|pair| !pair[1].starts_with("3@")).flatten();
        let two: Vec<&str> = two.copied().collect();
        Node::start(&dir.path().join(name), &two)
    };
    let nodes = [start("1", &founders.flags(0)), start("2", &founders.flags(1))];
    let credentials = TlsFiles::of_client(&dir.path().join("tls-1"));
    let credentials = Credentials::from_files(&credentials).unwrap();
    let client = Client::connect(ClientConfig::new([nodes[0].address.to_string()], credentials));
    let client = client.await.unwrap();
    write_to_all(&client, DEADLINE).await;
    let output = command(&dir.path().join("3"), &founders.flags(2)).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{said}");
    assert!(said.contains("has different cluster members"), "{said}");
    write_to_all(&client, DEADLINE).await;
}

/// Names and their current addresses, for a resolver.
#[derive(Clone, Default)]
struct Names(Arc<Mutex<BTreeMap<String, SocketAddr>>>);

impl Names {
    fn set(&self, name: &str, address: SocketAddr) {
        self.0.lock().unwrap().insert(name.to_owned(), address);
    }

    fn resolver(&self) -> Resolver {
        let names = self.clone();
        Resolver::new(move |asked| {
            let known = names.0.lock().unwrap().get(&asked).copied().or(asked.parse().ok());
            async move { Ok(known.into_iter().collect()) }
        })
    }
}

/// A node on a thread of this process, because no flag can give a process another resolver.
struct Running {
    address: SocketAddr,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Result<(), NodeError>>,
}

impl Running {
    fn start(config: Config, resolver: Resolver) -> Self {
        let ((up, is_up), (stop, stopped)) = (mpsc::sync_channel(1), oneshot::channel());
        let stopped = async { _ = stopped.await };
        let ready = move |address| up.send(address).unwrap();
        let thread = std::thread::spawn(move || run(&config, "", resolver, ready, stopped));
        Self { address: is_up.recv().expect("the node is up"), stop, thread }
    }

    fn stop(self) {
        self.stop.send(()).unwrap();
        self.thread.join().unwrap().unwrap();
    }
}

#[tokio::test]
async fn a_member_that_moved_is_found_by_its_name() {
    let dir = tempfile::tempdir().unwrap();
    // Creates the certificates.
    Founders::prepare(dir.path(), &[1, 2]);
    let names = Names::default();
    let config = |id: u64| {
        let mut config = Config::default();
        config.node.id = Some(id);
        config.node.data_dir = dir.path().join(id.to_string());
        config.node.listen = "127.0.0.1:0".parse().unwrap();
        let members = ["1@one.test:7400", "2@two.test:7400"].map(|member| member.parse().unwrap());
        config.cluster.members = Members(members.to_vec());
        config.tls.dir = Some(dir.path().join(format!("tls-{id}")));
        config
    };
    let one = Running::start(config(1), names.resolver());
    names.set("one.test:7400", one.address);
    // The second node can resolve no names, so the first one has to find it.
    let two = Running::start(config(2), Names::default().resolver());
    names.set("two.test:7400", two.address);
    let credentials =
        Credentials::from_files(&TlsFiles::of_client(&dir.path().join("tls-1"))).unwrap();
    let mut client = ClientConfig::new(["one.test:7400"], credentials);
    client.resolver = names.resolver();
    let client = Client::connect(client).await.unwrap();
    write_to_all(&client, DEADLINE).await;

    let left = two.address;
    two.stop();
    let _taken = UdpSocket::bind(left).unwrap();
    let two = Running::start(config(2), Names::default().resolver());
    assert_ne!(two.address, left);
    names.set("two.test:7400", two.address);
    write_to_all(&client, DEADLINE).await;
    let status = client.status(NodeId(2)).await.unwrap();
    assert_eq!(status.node.0, NodeId(2), "clients find it as well");
    client.close().await;
    one.stop();
    two.stop();
}

#[tokio::test]
async fn a_node_listens_at_a_name_and_is_found_by_it() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &["--listen", "localhost:0"]);
    let address = format!("localhost:{}", node.address.port());
    let client = Client::connect(ClientConfig::new([address], node.credentials())).await.unwrap();
    write_to_all(&client, DEADLINE).await;
}

#[tokio::test]
async fn a_node_alone_answers_at_once_and_says_that_its_data_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("a");
    let mut was_lost = Vec::new();
    for lose in [false, true] {
        let mut node = Node::start(&data_dir, &[]);
        let connection = node.client().await;
        let mut stream = Stream::open(&connection).await;
        assert!(matches!(stream.ask(1, write("k")).await, Response::Written { .. }));
        let Response::Status(status) = stream.ask(2, Request::Status).await else { panic!() };
        assert_eq!(status.disk.stage, DiskStage::Complete);
        was_lost.push(status.disk.lost.iter().any(|name| name.0 == "default"));
        assert_eq!(node.terminate(), Some(0));
        if !lose {
            fs::remove_dir_all(data_dir.join("storage")).unwrap();
        }
    }
    assert_eq!(was_lost, [false, true]);
}
