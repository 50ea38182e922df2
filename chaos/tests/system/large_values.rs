//! Many large values at once on real processes: all are accepted and readable, memory stays
//! bounded, also if consumers do not read them, and no value is sent over the network repeatedly.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_chaos::processes::{NodeProcess, ProcessCluster};
use starling_client::transport::LargeFrameBudget;
use starling_client::{ChangesEvent, Client, ClientConfig, ErrorKind, Start};

/// Frequent flushes, as under a long load.
const SETTINGS: &str = "\
[storage]
memtable_bytes = 16777216
cache_bytes = 16777216
";
/// Peak memory of a node: four memtables, caches, and data in flight.
const MEMORY_MAX: u64 = 768 << 20;
/// Number of concurrent values and their size: together more than any queue may hold.
const LOADS: [(usize, usize); 2] = [(6, 16 << 20), (100, 1 << 20)];

/// Consumers that do not read what they have subscribed to.
const UNREAD: usize = 120;

/// Incompressible bytes.
fn value(seed: usize, size: usize) -> Vec<u8> {
    let mut bytes = vec![0; size];
    ChaCha8Rng::seed_from_u64(seed as u64).fill_bytes(&mut bytes);
    bytes
}

/// Bytes that the nodes sent to each other, which they log when a connection ends.
fn sent_between_nodes(cluster: &ProcessCluster) -> u64 {
    let logs = cluster.nodes().iter().map(NodeProcess::log);
    let sent = |log: String| -> u64 {
        let told = log.split("sent_bytes=").skip(1);
        let digits = told.map(|rest| rest.split(|it: char| !it.is_ascii_digit()).next().unwrap());
        digits.map(|digits| digits.parse::<u64>().unwrap()).sum()
    };
    logs.map(sent).sum()
}

/// Subscribes many times to the largest values without reading them. Another consumer must still
/// get everything.
async fn read_beside_unread(config: &ClientConfig, events: usize) {
    let mut unread = config.clone();
    unread.changes_budget = Some(LargeFrameBudget::new(64 << 20));
    let unread = Client::connect(unread).await.unwrap();
    let mut idle = Vec::new();
    for _ in 0..UNREAD {
        let changes = unread.keyspace("default").changes().from(Start::Earliest);
        let mut changes = changes.prefix(format!("{}/", LOADS[0].1)).await.unwrap();
        // Asks the nodes.
        let _ = tokio::time::timeout(Duration::from_millis(50), changes.next()).await;
        idle.push(changes);
    }
    let reader = Client::connect(config.clone()).await.unwrap();
    let changes = reader.keyspace("default").changes().from(Start::Earliest).follow(false);
    let mut changes = changes.patience(Duration::from_mins(1)).await.unwrap();
    let mut read = 0;
    while let Some(event) = changes.next().await.unwrap() {
        read += usize::from(matches!(event, ChangesEvent::Change(_)));
    }
    assert_eq!(read, events);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_at_once_are_taken_and_read() {
    let mut cluster = ProcessCluster::prepare(3, SETTINGS).unwrap();
    cluster.start_all().unwrap();
    let status = |wanted: &[&str]| {
        let output =
            cluster.command().args(["status", "--timeout", "60s"]).args(wanted).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    status(&["--wait-alive", "3"]);
    let mut config = cluster.client_config().unwrap();
    config.request_timeout = Duration::from_secs(30);
    let client = Client::connect(config.clone()).await.unwrap();
    let keyspace = client.keyspace("default");
    let mut bytes = 0;
    for (count, size) in LOADS {
        let key = |at: usize| format!("{size}/{at}");
        let puts: Vec<_> = (0..count)
            .map(|at| tokio::spawn(keyspace.put(key(at), value(at, size)).send()))
            .collect();
        for put in puts {
            put.await.unwrap().unwrap();
        }
        let gets: Vec<_> =
            (0..count).map(|at| tokio::spawn(keyspace.get(key(at)).send())).collect();
        for (at, get) in gets.into_iter().enumerate() {
            let version = get.await.unwrap().unwrap().expect("it was acked");
            assert!(version.payload == value(at, size), "{}", key(at));
        }
        bytes += (count * size) as u64;
    }
    let over = keyspace.put("over", vec![7; (16 << 20) + 1]).send().await.unwrap_err();
    assert_eq!(over.kind(), ErrorKind::ChangeRequest);
    assert!(over.to_string().contains("16777216"), "{over}");
    status(&["--wait-hints"]);
    read_beside_unread(&config, LOADS.iter().map(|(count, _)| count).sum()).await;
    for node in cluster.nodes() {
        let peak = node.peak_memory().unwrap();
        println!("node {} had {} MiB", node.id, peak >> 20);
        assert!(peak < MEMORY_MAX, "node {} had {} MiB", node.id, peak >> 20);
    }
    client.close().await;
    for index in 0..3 {
        cluster.stop(index).unwrap();
    }
    let sent = sent_between_nodes(&cluster);
    println!("{} MiB of values, {} MiB between nodes", bytes >> 20, sent >> 20);
    // Two other replicas get each value, and a read may fetch it from one.
    assert!(2 * bytes <= sent, "the logs tell what was sent");
    assert!(
        sent < 2 * 2 * bytes + bytes / 2,
        "no value crosses the wire to a replica more than twice"
    );
}
