//! Producers and consumers of real processes.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use rskafka::chrono::DateTime;
use rskafka::client::ClientBuilder;
use rskafka::client::partition::{Compression, OffsetAt, UnknownTopicHandling};
use rskafka::record::Record;
use rustix::process::Signal;
use starling_chaos::processes::{ProcessCluster, wait_for};
use starling_client::{ChangesEvent, Client, ClientError};

const DEADLINE: Duration = Duration::from_mins(1);

/// A cluster at this data format with the topic `orders`, and the address of a broker.
fn cluster(nodes: u16, format: &str) -> (ProcessCluster, String) {
    let mut cluster = ProcessCluster::prepare(nodes, "").unwrap();
    for index in 0..nodes.into() {
        let settings = [("KAFKA__LISTEN", "127.0.0.1:0"), ("CLUSTER__FORMAT_MAX", format)];
        let settings = settings.map(|(name, value)| (format!("STARLING_{name}"), value.to_owned()));
        cluster.add_environment(index, settings);
    }
    cluster.start_all().unwrap();
    let nodes = nodes.to_string();
    let ready = ["--wait-alive", &nodes, "--wait-complete", "--wait-format", format];
    let create = vec!["keyspace", "create", "orders", "--partitions", "4"];
    for arguments in [[&["status", "--timeout", "60s"], &ready[..]].concat(), create] {
        let output = cluster.command().args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let log = cluster.nodes()[0].log();
    let (_, rest) = log.split_once("Kafka's clients are served address=").unwrap();
    let broker = rest.split_whitespace().next().unwrap().to_owned();
    (cluster, broker)
}

fn kcat(broker: &str, arguments: &[&str], input: &str) -> String {
    let mut command = Command::new("timeout");
    command.args(["60", "kcat", "-b", broker, "-t", "orders"]).args(arguments);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "kcat {arguments:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The values in the topic, sorted.
fn numbers(broker: &str) -> Vec<u32> {
    let read = kcat(broker, &["-C", "-e", "-q"], "");
    let mut numbers: Vec<u32> = read.lines().map(|line| line.parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

#[test]
fn keys_that_are_spread_over_partitions_arrive_once_at_every_acks() {
    let (_cluster, broker) = cluster(3, "3");
    let settings = ["enable.idempotence=true", "acks=1", "acks=all"];
    for (setting, first) in settings.into_iter().zip([0, 1000, 2000]) {
        let line = |number| format!("k{}:{number}\n", number % 5);
        let spread = ["-X", "partitioner=random", "-X", "batch.num.messages=7"];
        let arguments = [&["-P", "-K", ":", "-X", setting], &spread[..]].concat();
        kcat(&broker, &arguments, &(first..first + 1000).map(line).collect::<String>());
    }
    assert_eq!(numbers(&broker), (0..3000).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_batch_is_stored_whole_and_with_its_offsets_or_not_at_all() {
    for format in ["2", "3"] {
        let (_cluster, broker) = cluster(1, format);
        let record = |key: Option<Vec<u8>>, value: Vec<u8>| Record {
            key,
            value: Some(value),
            headers: BTreeMap::new(),
            timestamp: DateTime::default(),
        };
        let numbered = |number: u32| record(None, number.to_string().into_bytes());
        let produced = async {
            let client = ClientBuilder::new(vec![broker.clone()]).build().await.unwrap();
            let client = client.partition_client("orders", 1, UnknownTopicHandling::Retry);
            let client = client.await.unwrap();
            let produce = |records| client.produce(records, Compression::NoCompression);
            let bad = vec![numbered(7), record(Some(vec![b'k'; 5000]), Vec::new()), numbered(8)];
            produce(bad).await.unwrap_err();
            assert_eq!(produce(vec![numbered(0)]).await.unwrap(), [0], "format {format}");
            assert_eq!(produce(vec![numbered(1)]).await.unwrap(), [1], "format {format}");
            assert_eq!(numbers(&broker), [0, 1]);
            // More than a conditional write may have.
            assert_eq!(produce(vec![record(None, vec![7; 3 << 20])]).await.unwrap(), [2]);
        };
        tokio::time::timeout(DEADLINE, produced).await.unwrap();
    }
}

#[tokio::test]
async fn a_search_by_time_finds_a_record_whose_producer_is_ahead_of_the_cluster() {
    let (_cluster, broker) = cluster(1, "3");
    let searched = async {
        let client = ClientBuilder::new(vec![broker]).build().await.unwrap();
        let client = client.partition_client("orders", 1, UnknownTopicHandling::Retry);
        let client = client.await.unwrap();
        let ahead = UNIX_EPOCH.elapsed().unwrap() + Duration::from_millis(400);
        let timestamp = DateTime::default() + ahead;
        let record =
            Record { key: None, value: Some(vec![1]), headers: BTreeMap::new(), timestamp };
        client.produce(vec![record], Compression::NoCompression).await.unwrap();
        assert_eq!(client.get_offset(OffsetAt::Timestamp(timestamp)).await.unwrap(), 0);
    };
    tokio::time::timeout(DEADLINE, searched).await.unwrap();
}

async fn connect(cluster: &ProcessCluster) -> Client {
    let config = cluster.client_config().unwrap();
    Client::connect(config).await.unwrap()
}

#[tokio::test]
async fn a_consumer_of_an_idle_log_asks_whether_its_node_lives() {
    let (cluster, _) = cluster(1, "3");
    let client = connect(&cluster).await;
    let changes = client.keyspace("orders").changes().patience(Duration::from_millis(500));
    let mut changes = changes.await.unwrap();
    cluster.signal(0, Signal::STOP).unwrap();
    let lost = tokio::time::timeout(DEADLINE, changes.next()).await.unwrap();
    // Not that the connection has timed out.
    let is_noticed = |problem: &str| problem.contains("does not answer");
    assert!(
        matches!(&lost, Err(ClientError::PartitionsLost { problem, .. }) if is_noticed(problem)),
        "{lost:?}"
    );
}

/// What a command prints, if it succeeds.
fn starling(cluster: &ProcessCluster, arguments: &[&str]) -> Option<String> {
    let output = cluster.command().args(arguments).output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

/// What a new member of the group gets, up to the event with the value `last`.
async fn consume(cluster: &ProcessCluster, last: &str) -> Vec<String> {
    let mut member =
        connect(cluster).await.keyspace("single").group("readers").join().await.unwrap();
    let mut seen = Vec::new();
    while seen.last().is_none_or(|value| value != last) {
        match tokio::time::timeout(DEADLINE, member.next()).await.unwrap().unwrap() {
            ChangesEvent::Change(it) => {
                seen.push(String::from_utf8_lossy(&it.version.payload).into());
            }
            ChangesEvent::Gap { .. } => seen.push("gap".to_owned()),
            _ => {}
        }
    }
    member.close().await.unwrap();
    seen
}

#[tokio::test]
async fn a_group_gets_a_gap_and_all_new_events_after_its_log_was_lost() {
    let (mut cluster, _) = cluster(3, "3");
    let create = ["keyspace", "create", "single", "--replication", "1", "--partitions", "1"];
    starling(&cluster, &create).unwrap();
    let put = |cluster: &ProcessCluster, values: &[&str]| {
        for value in values {
            let arguments = ["put", "-k", "single", value, value];
            wait_for("a write", || starling(cluster, &arguments)).unwrap();
        }
    };
    put(&cluster, &["old-1", "old-2"]);
    assert_eq!(consume(&cluster, "old-2").await, ["old-1", "old-2"]);
    let has_log = |node: &usize| {
        let changes =
            starling(&cluster, &["changes", "-k", "single", "--node", &(node + 1).to_string()]);
        changes.unwrap().contains("old-1")
    };
    let home = (0..3).find(has_log).unwrap();
    cluster.kill(home).unwrap();
    std::fs::remove_dir_all(cluster.nodes()[home].data_dir()).unwrap();
    cluster.start(home).unwrap();
    put(&cluster, &["new-1", "new-2", "new-3"]);
    // Until the new log is longer than the lost one, any offset would show the loss.
    let is_logged = || starling(&cluster, &["changes", "single"]).filter(|it| it.contains("new-3"));
    wait_for("the new log", is_logged).unwrap();
    assert_eq!(consume(&cluster, "new-3").await, ["gap", "new-1", "new-2", "new-3"]);
}
