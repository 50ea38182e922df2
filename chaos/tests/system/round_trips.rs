//! Counts the round trips between nodes that requests take, on real processes.
//!
//! A relay holds every datagram between the nodes for a fixed time. So a request that is answered in
//! less than N + 1 round trips has taken at most N. A busy machine can only make a request slower, so
//! each is repeated until it has been quick enough once.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use rskafka::chrono::DateTime;
use rskafka::client::ClientBuilder;
use rskafka::client::partition::{Compression, UnknownTopicHandling};
use rskafka::record::Record;
use starling_chaos::processes::{HARNESS_TIMEOUT, Place, ProcessCluster, free_addresses};
use starling_client::{Client, KeyspaceDefinition, KeyspaceSettings, NodeId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

const ROUND_TRIP: Duration = Duration::from_millis(100);
const DATAGRAM_SIZE_MAX: usize = 65_536;
const HELD_MAX: usize = 10_000;
/// The cities of the rows, and how many rows each has.
const CITIES: [(&str, usize); 3] = [("Alta", 1), ("Bergen", 100), ("Oslo", 1200)];
const TOPIC_PARTITIONS: u32 = 8;

#[expect(clippy::disallowed_methods, reason = "the test measures the true time")]
fn now() -> Instant {
    Instant::now()
}

/// A datagram on its way.
struct Held {
    due: Instant,
    from: Arc<UdpSocket>,
    to: SocketAddr,
    bytes: Vec<u8>,
}

impl Held {
    fn new(from: &Arc<UdpSocket>, to: SocketAddr, bytes: &[u8]) -> Self {
        Self { due: now() + ROUND_TRIP / 2, from: Arc::clone(from), to, bytes: bytes.to_vec() }
    }
}

async fn bound() -> Arc<UdpSocket> {
    Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap())
}

/// Starts a relay to the node that listens at `listen`.
async fn relay(listen: SocketAddr) -> Place {
    let front = bound().await;
    let reached_at = front.local_addr().unwrap();
    let (held, mut queue) = mpsc::channel::<Held>(HELD_MAX);
    tokio::spawn(async move {
        while let Some(Held { due, from, to, bytes }) = queue.recv().await {
            sleep_until(due).await;
            // What a socket does not accept is lost, as on any network.
            let _ = from.send_to(&bytes, to).await;
        }
    });
    tokio::spawn(async move {
        let mut backs: BTreeMap<SocketAddr, Arc<UdpSocket>> = BTreeMap::new();
        let mut buffer = vec![0; DATAGRAM_SIZE_MAX];
        while let Ok((size, sender)) = front.recv_from(&mut buffer).await {
            let back = match backs.get(&sender) {
                Some(back) => Arc::clone(back),
                None => relay_back(Arc::clone(&front), sender, held.clone()).await,
            };
            let _ = held.try_send(Held::new(&back, listen, &buffer[..size]));
            backs.insert(sender, back);
        }
    });
    Place { listen, reached_at }
}

/// The socket that stands for `sender` at a node, and passes the node's answers back.
async fn relay_back(
    front: Arc<UdpSocket>,
    sender: SocketAddr,
    held: mpsc::Sender<Held>,
) -> Arc<UdpSocket> {
    let back = bound().await;
    let own = Arc::clone(&back);
    tokio::spawn(async move {
        let mut buffer = vec![0; DATAGRAM_SIZE_MAX];
        while let Ok((size, _)) = own.recv_from(&mut buffer).await {
            let _ = held.try_send(Held::new(&front, sender, &buffer[..size]));
        }
    });
    back
}

/// Three distant nodes. HTTP and Kafka's protocol reach them without delay.
struct Distant {
    cluster: ProcessCluster,
    http: Vec<SocketAddr>,
    kafka: Vec<SocketAddr>,
}

impl Distant {
    async fn start() -> Self {
        let mut places = Vec::new();
        for listen in free_addresses(3).unwrap() {
            places.push(relay(listen).await);
        }
        let mut cluster = ProcessCluster::prepare_at(&places, "", None).unwrap();
        let free = free_addresses(20).unwrap().into_iter();
        let mut free = free.filter(|address| TcpListener::bind(address).is_ok());
        let http: Vec<_> = free.by_ref().take(3).collect();
        let kafka: Vec<_> = free.take(3).collect();
        for (index, (http, kafka)) in http.iter().zip(&kafka).enumerate() {
            let settings = [("STARLING_HTTP__LISTEN", http), ("STARLING_KAFKA__LISTEN", kafka)];
            cluster.add_environment(
                index,
                settings.map(|(name, at)| (name.to_owned(), at.to_string())),
            );
        }
        cluster.start_all().unwrap();
        let status =
            cluster.command().args(["status", "--timeout", "60s", "--wait-alive", "3"]).output();
        let status = status.unwrap();
        assert!(status.status.success(), "{}", String::from_utf8_lossy(&status.stderr));
        Self { cluster, http, kafka }
    }

    /// Sends a request about a keyspace to a node. Returns the answer if it is a success.
    async fn ask(&self, node: NodeId, request: &str, headers: &str, body: &str) -> Option<String> {
        let address = self.http[usize::try_from(node.0 - 1).unwrap()];
        let (method, path) = request.split_once(' ').unwrap();
        let request = format!(
            "{method} /v1/keyspaces/{path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\
             Content-Length: {}\r\n{headers}\r\n{body}",
            body.len()
        );
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer.starts_with("HTTP/1.1 200").then_some(answer)
    }
}

/// Repeats a request, which gets the number of its try, until it succeeds within `goal` round trips.
async fn takes_at_most(goal: u32, what: &str, request: impl AsyncFn(u32) -> bool) {
    let deadline = now() + HARNESS_TIMEOUT;
    let mut least = Duration::MAX;
    let mut tries = 0;
    while ROUND_TRIP * (goal + 1) <= least {
        assert!(
            now() < deadline,
            "{what} takes {least:?} at best, at {ROUND_TRIP:?} for a round trip"
        );
        let began = now();
        if request(tries).await {
            least = least.min(now() - began);
        }
        tries += 1;
    }
    assert!(ROUND_TRIP <= least, "{what} has not gone through the relay");
}

fn definition(name: &str, partitions: u32) -> KeyspaceDefinition {
    let name = name.into();
    KeyspaceDefinition::new(KeyspaceSettings {
        name,
        replication: 3,
        partitions,
        ..KeyspaceSettings::default()
    })
}

async fn count_reads(nodes: &Distant, client: &Client) {
    client.define_keyspace(definition("orders", 4)).await.unwrap();
    let orders = client.keyspace("orders");
    for (city, count) in CITIES {
        let put = |at| orders.put(format!("{city}-{at}"), format!(r#"{{"city":"{city}"}}"#)).send();
        try_join_all((0..count).map(put)).await.unwrap();
    }
    let index = orders.index("by-city");
    index.create("city").await.unwrap();
    assert_eq!(index.query().equal_to("Oslo").collect().await.unwrap().len(), 1200);
    assert_eq!(index.query().collect().await.unwrap().len(), 1301);

    let rows = async |request: &str, body: &str| {
        let answer = nodes.ask(NodeId(1), request, "", body).await;
        answer.map_or(0, |answer| answer.matches(r#""key":"#).count())
    };
    for (goal, (city, count)) in [3, 4].into_iter().zip(CITIES) {
        let query = format!("GET orders/indexes/by-city/keys?value={city}");
        takes_at_most(goal, &query, async |_| rows(&query, "").await == count).await;
    }
    let gets: Vec<_> =
        (0..100).map(|at| format!(r#"{{"action":"get","key":"Oslo-{at}"}}"#)).collect();
    let batch = format!(r#"{{"operations":[{}]}}"#, gets.join(","));
    takes_at_most(2, "a batch", async |_| rows("POST orders/batch", &batch).await == 100).await;
}

async fn count_writes(nodes: &Distant, client: &Client) {
    client.define_keyspace(definition("one", 1)).await.unwrap();
    let homes = client.homes("one").await.unwrap().remove(0);
    let absent = "If-None-Match: *\r\n";
    for (goal, what, node, headers) in [
        (1, "put", homes[0], ""),
        (2, "conditional-at-the-proposer", homes[0], absent),
        (3, "conditional-elsewhere", homes[1], absent),
    ] {
        let put = async |number: u32| {
            nodes
                .ask(node, &format!("PUT one/keys/{what}-{number}"), headers, "value")
                .await
                .is_some()
        };
        takes_at_most(goal, what, put).await;
    }
}

/// Also scans the topic, whose records without keys take a round trip for each partition.
async fn count_batches(nodes: &Distant, client: &Client) {
    client.define_keyspace(definition("topic", TOPIC_PARTITIONS).topic()).await.unwrap();
    let brokers = nodes.kafka.iter().map(ToString::to_string).collect();
    let kafka = ClientBuilder::new(brokers).build().await.unwrap();
    let kafka = &kafka;
    let produce = |partition: u32| async move {
        let handling = UnknownTopicHandling::Retry;
        let producer =
            kafka.partition_client("topic", partition.cast_signed(), handling).await.unwrap();
        let record = Record {
            key: None,
            value: Some(partition.to_string().into_bytes()),
            headers: BTreeMap::new(),
            timestamp: DateTime::default(),
        };
        let send = async |_: u32| {
            producer.produce(vec![record.clone()], Compression::NoCompression).await.is_ok()
        };
        takes_at_most(2, "a batch of a producer", send).await;
    };
    join_all((0..TOPIC_PARTITIONS).map(produce)).await;

    let scan = client.keyspace("topic").scan("");
    for scan in [scan.clone(), scan.descending()] {
        let mut pages = scan.pages();
        let mut count = 0;
        let mut values = Vec::new();
        while let Some(rows) = pages.next().await.unwrap() {
            count += 1;
            values.extend(rows.into_iter().map(|row| row.version.payload));
        }
        values.dedup();
        assert_eq!(values.len(), TOPIC_PARTITIONS as usize, "{values:?}");
        assert!(1 < count, "a page ends by time");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_take_few_round_trips_between_distant_nodes() {
    let nodes = Distant::start().await;
    let mut config = nodes.cluster.client_config().unwrap();
    config.request_timeout = HARNESS_TIMEOUT;
    let client = Client::connect(config).await.unwrap();
    Box::pin(count_reads(&nodes, &client)).await;
    Box::pin(count_writes(&nodes, &client)).await;
    Box::pin(count_batches(&nodes, &client)).await;
}
