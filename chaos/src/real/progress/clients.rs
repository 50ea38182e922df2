//! [`Clients`]: the connections of one trial, and one attempt at each kind of request.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use rskafka::chrono::DateTime;
use rskafka::client::partition::{Compression, PartitionClient};
use rskafka::record::Record;
use starling_client::{
    ChangeStream, ChangesEvent, Client, ClientConfig, ClientError, KeyspaceDefinition,
    KeyspaceSetting, KeyspaceSettings, LogCursor, NodeId, QueueSetting, Start,
};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::http;
use super::kind::{Kind, PRODUCER_TIMEOUT};
use crate::real::kafka;

const KEYSPACE: &str = "rows";
/// The index of [`KEYSPACE`], and the field that it is on.
const INDEX: &str = "name";
const TOPIC: &str = "clicks";
const ACCOUNTS: &str = "accounts";
/// A queue of [`KEYSPACE`].
const QUEUE: &str = "shipping";
/// Enough that every node has duties for some partitions and groups.
const PARTITIONS: u32 = 8;
const GROUPS: u32 = 6;
/// Keys that take updates, keys that take appends, and operations in a batch.
const KEYS: u32 = 8;

/// Why an attempt has not succeeded.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// Another attempt may succeed.
    #[error("{0}")]
    Error(String),
    /// Another attempt would hide this wrong answer.
    #[error("the answer lacks a row whose write was acknowledged before the request")]
    MissingRow,
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self::Error(error.to_string())
    }
}

/// Where a node serves HTTP and Kafka's protocol.
#[derive(Clone, Debug)]
pub(super) struct Listeners {
    pub(super) node: NodeId,
    pub(super) http: SocketAddr,
    pub(super) kafka: String,
}

/// Creates the keyspaces that the clients use.
pub(super) async fn create_keyspaces(client: &Client) -> Result<(), ClientError> {
    let definition = |name: &str| {
        KeyspaceDefinition::new(KeyspaceSettings {
            name: name.into(),
            replication: 3,
            partitions: PARTITIONS,
            conditional_only: name == ACCOUNTS,
            ..KeyspaceSettings::default()
        })
    };
    client.define_keyspace(definition(KEYSPACE)).await?;
    client.define_keyspace(definition(ACCOUNTS)).await?;
    client.define_keyspace(definition(TOPIC).topic()).await?;
    // In an ordered queue, a hand-out that is lost would hold up its key until the lease runs out.
    client.keyspace(KEYSPACE).queue(QUEUE).create(&[QueueSetting::Unordered(true)]).await?;
    client.keyspace(KEYSPACE).index(INDEX).create(INDEX).await
}

/// See the module documentation.
pub(super) struct Clients {
    /// The library chooses among all nodes.
    client: Client,
    /// The nodes that HTTP goes to, and that tell the producer who leads a partition.
    sound: Vec<Listeners>,
    changes: Mutex<ChangeStream>,
    /// What the groups commit.
    cursor: LogCursor,
    /// By partition.
    producers: Mutex<BTreeMap<i32, PartitionClient>>,
}

impl Clients {
    pub(super) async fn connect(
        config: ClientConfig,
        sound: Vec<Listeners>,
    ) -> Result<Self, ClientError> {
        let client = Client::connect(config).await?;
        let changes = client.keyspace(KEYSPACE).changes().from(Start::Latest).await?;
        let cursor = changes.cursor();
        Ok(Self {
            client,
            sound,
            changes: Mutex::new(changes),
            cursor,
            producers: Mutex::default(),
        })
    }

    /// The node that gets a request, or 0 if a library chooses the node.
    pub(super) fn first_node(&self, kind: Kind, number: u32) -> NodeId {
        let is_http =
            matches!(kind, Kind::HttpPut | Kind::HttpUpdate | Kind::HttpBatch | Kind::HttpQuery);
        if is_http { self.listeners(number).node } else { NodeId(0) }
    }

    /// The node that gets the request with this number if it is made by HTTP.
    fn listeners(&self, number: u32) -> &Listeners {
        &self.sound[number as usize % self.sound.len()]
    }

    /// Makes one attempt at a request about the row with this number.
    pub(super) async fn attempt(&self, kind: Kind, number: u32) -> Result<(), Failure> {
        let keyspace = self.client.keyspace(KEYSPACE);
        let row = format!("row-{number}");
        let value = format!(r#"{{"{INDEX}":"{row}"}}"#);
        let counter = format!("counter-{}", number % KEYS);
        match kind {
            Kind::Put => _ = keyspace.put(row, value).await?,
            Kind::Get => _ = keyspace.get(row).await?.ok_or(Failure::MissingRow)?,
            Kind::Update => {
                keyspace.update(counter).add("count", 1).await.map_err(ClientError::from)?;
            }
            Kind::Append => {
                let key = format!("stream-{}", number % KEYS);
                keyspace.append(key).event("first").event("second").await?;
            }
            Kind::Query => {
                let rows = keyspace.index(INDEX).query().equal_to(row.as_str()).collect().await?;
                rows.first().ok_or(Failure::MissingRow)?;
            }
            Kind::Follow => self.follow(&row).await?,
            Kind::Commit => {
                let group = self.client.group(format!("group-{}", number % GROUPS));
                group.reset(KEYSPACE, &self.cursor).await?;
            }
            Kind::Join => {
                // With the name of an instance, a member takes its own place without waiting for
                // the session of an earlier attempt to end.
                let group = keyspace.group(format!("members-{}", number % GROUPS)).instance("only");
                Box::pin(group.join_once(String::new())).await?;
            }
            Kind::Erase => _ = keyspace.erase(row).await?,
            Kind::Alter => {
                let setting = KeyspaceSetting::HistoryVersionsMax(Some(number + 1));
                self.client.alter_keyspace("default", [setting]).await?;
            }
            Kind::Transaction => self.transfer(number).await?,
            Kind::Job => self.work().await?,
            Kind::HttpPut => _ = self.ask(number, "PUT", &format!("keys/{row}"), &value).await?,
            Kind::HttpUpdate => {
                self.ask(number, "PATCH", &format!("keys/{counter}?add=count=1"), "").await?;
            }
            Kind::HttpBatch => self.batch(number).await?,
            Kind::HttpQuery => self.query(number, &row).await?,
            Kind::Produce => self.produce(number).await?,
        }
        Ok(())
    }

    async fn transfer(&self, number: u32) -> Result<(), ClientError> {
        let accounts = self.client.keyspace(ACCOUNTS);
        let step =
            |account: u32| accounts.update(format!("account-{}", account % KEYS)).add("n", 1);
        self.client.transaction().steps([step(number), step(number + 1)]).await?;
        Ok(())
    }

    /// Takes one job, and acknowledges it. The other clients' writes make more jobs than it takes.
    async fn work(&self) -> Result<(), Failure> {
        let receive = self.client.keyspace(KEYSPACE).queue(QUEUE).receive().max(1);
        let jobs = receive.wait(Duration::from_millis(300)).await?;
        let job = jobs.first().ok_or_else(|| Failure::Error("the queue has no job".to_owned()))?;
        Ok(job.acknowledge().await?)
    }

    /// Reads changes up to that of the row.
    async fn follow(&self, row: &str) -> Result<(), Failure> {
        let mut changes = self.changes.lock().await;
        while let Some(event) = changes.next().await? {
            if matches!(event, ChangesEvent::Change(change) if change.key == row.as_bytes()) {
                return Ok(());
            }
        }
        Err(Failure::MissingRow)
    }

    /// Sends a request about the keyspace by HTTP. Returns the answer if it is a success.
    async fn ask(
        &self,
        number: u32,
        method: &str,
        path: &str,
        body: &str,
    ) -> Result<String, Failure> {
        let request = format!("{method} /v1/keyspaces/{KEYSPACE}/{path}");
        match http::ask(self.listeners(number).http, &request, body).await {
            Ok(answer) if answer.status == 200 => Ok(answer.body),
            Ok(answer) => Err(Failure::Error(format!("{}: {}", answer.status, answer.body))),
            Err(error) => Err(Failure::Error(error.to_string())),
        }
    }

    async fn batch(&self, number: u32) -> Result<(), Failure> {
        // A batch may name a key only once, so it reads the keys that the previous batch has written.
        let operation = |at: u32| {
            if at % 2 == number % 2 {
                format!(r#"{{"action":"put","key":"batch-{at}","payload":"{number}"}}"#)
            } else {
                format!(r#"{{"action":"get","key":"batch-{at}"}}"#)
            }
        };
        let operations: Vec<String> = (0..KEYS).map(operation).collect();
        let batch = format!(r#"{{"operations":[{}]}}"#, operations.join(","));
        let answer = self.ask(number, "POST", "batch", &batch).await?;
        let count = |status: u16| answer.matches(&format!(r#""status":{status}"#)).count();
        // The first batch finds nothing.
        let successes = count(200) + count(404);
        if successes == operations.len() { Ok(()) } else { Err(Failure::Error(answer)) }
    }

    async fn query(&self, number: u32, row: &str) -> Result<(), Failure> {
        let path = format!("indexes/{INDEX}/keys?value={row}");
        let page = self.ask(number, "GET", &path, "").await?;
        if page.contains(&format!(r#""key":"{row}""#)) {
            Ok(())
        } else if page.contains(r#""cursor":null"#) {
            Err(Failure::MissingRow)
        } else {
            Err(Failure::Error(format!("the first page has ended before the row: {page}")))
        }
    }

    async fn produce(&self, number: u32) -> Result<(), Failure> {
        let partition = (number % PARTITIONS).cast_signed();
        let mut producers = self.producers.lock().await;
        let known = producers.remove(&partition);
        let producing = Box::pin(async {
            let brokers: Vec<String> = self.sound.iter().map(|it| it.kafka.clone()).collect();
            let producer = match known {
                Some(producer) => producer,
                None => kafka::connect(&brokers, TOPIC, partition).await?,
            };
            let record = Record {
                key: None,
                value: Some(number.to_string().into_bytes()),
                headers: BTreeMap::new(),
                timestamp: DateTime::default(),
            };
            let produced = producer.produce(vec![record], Compression::NoCompression).await;
            produced.map(|_| producer)
        });
        let failure = match timeout(PRODUCER_TIMEOUT, producing).await {
            Ok(Ok(producer)) => {
                producers.insert(partition, producer);
                return Ok(());
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the broker has not answered".to_owned(),
        };
        // As Kafka's clients do after an error, it looks up the leader of each partition again.
        producers.clear();
        Err(Failure::Error(failure))
    }
}
