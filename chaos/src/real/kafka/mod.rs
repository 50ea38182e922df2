//! Clients of Kafka's protocol with a topic of their own: three produce, and one per partition
//! consumes.
//!
//! Invariants:
//!
//! - The log at the end is the truth: each acknowledged record is there, in the partition that it
//!   was sent to and at the offset that the producer was told, and consumers have received all of it, in order.
//! - The library repeats requests without a number, so its batches may be there more than once, each
//!   time whole.
//!   Those of the idempotent producer (`numbered.rs`) are there exactly once, and in order.
//! - The other checkers do not know these writes, because producers are not told their stamps. They
//!   still see to it that all replicas are equal.

mod defaults;
mod kcat;
mod numbered;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::rc::Rc;
use std::time::Duration;

use rskafka::chrono::DateTime;
use rskafka::client::ClientBuilder;
use rskafka::client::error::{Error, ProtocolError};
use rskafka::client::partition::{Compression, OffsetAt, PartitionClient, UnknownTopicHandling};
use rskafka::record::Record;
use starling_sim::check::{Guarantee, Violation};
use tokio::task::JoinSet;

use super::cluster::Cluster;
use super::recorder::Recorder;
use super::workload::WorkloadKind;
use crate::processes::{HarnessError, ProcessCluster, free_addresses};
use kcat::{Kcat, Report};

/// Partitions of the topic.
pub(super) const PARTITIONS: u32 = 4;
/// Records in a batch of the plain producer.
const BATCH: u32 = 3;
const PREFIX: &str = "record ";
/// Pause between two batches of a producer.
const PACE: Duration = Duration::from_millis(50);
/// The library tries forever; after this long, a client starts anew.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before that.
const PAUSE: Duration = Duration::from_millis(100);
/// Longest time for reading the whole log at the end.
const CATCH_UP: Duration = Duration::from_mins(1);
/// Limits of one answer to a consumer.
const ANSWER_BYTES: std::ops::Range<i32> = 1..1 << 20;
const ANSWER_MS: i32 = 500;

/// The payloads of a partition, by offset.
type Log = BTreeMap<i64, String>;

#[derive(Debug, Default)]
struct Seen {
    /// Partition, offset and payload of each acknowledged record.
    acked: Vec<(i32, i64, String)>,
    /// What consumers have received, by partition.
    consumed: BTreeMap<i32, Log>,
    /// What went wrong on the way.
    problems: Vec<String>,
    /// The log at the end, by partition.
    logs: BTreeMap<i32, Log>,
    /// How many records the idempotent producer has had acknowledged.
    numbered: Option<u64>,
    /// How the producer with default settings has ended.
    defaults: Option<Report>,
}

/// The clients, and what they have seen.
pub(super) struct Kafka {
    recorder: Rc<Recorder>,
    brokers: Vec<String>,
    seen: RefCell<Seen>,
    numbered: RefCell<Option<Kcat>>,
    defaults: RefCell<Option<Kcat>>,
}

impl Kafka {
    /// Lets the nodes serve Kafka's clients, if there is such a workload. They must not run yet.
    pub(super) fn prepare(
        workloads: &[WorkloadKind],
        cluster: &mut Cluster,
        recorder: &Rc<Recorder>,
    ) -> Result<Option<Rc<Self>>, HarnessError> {
        if !workloads.contains(&WorkloadKind::Kafka) {
            return Ok(None);
        }
        let brokers = (0..cluster.len()).map(|index| listen(&mut cluster.processes, index));
        let brokers = brokers.collect::<Result<_, _>>()?;
        let (recorder, seen) = (recorder.clone(), RefCell::default());
        let (numbered, defaults) = Default::default();
        Ok(Some(Rc::new(Self { recorder, brokers, seen, numbered, defaults })))
    }

    /// Starts the clients, which run until they are aborted. The topic must exist: librdkafka gives
    /// up on one that a node has and another has not heard of yet.
    pub(super) fn start(self: &Rc<Self>) -> Result<JoinSet<()>, HarnessError> {
        let start = |prefix, settings| {
            Kcat::start(&self.brokers, WorkloadKind::Kafka.name(), prefix, settings)
        };
        self.numbered.replace(Some(start(numbered::PREFIX, numbered::SETTINGS)?));
        self.defaults.replace(Some(start(defaults::PREFIX, &[])?));
        let mut tasks = JoinSet::new();
        tasks.spawn_local(self.clone().produce());
        let kafka = self.clone();
        tasks.spawn_local(async move {
            loop {
                tokio::time::sleep(PACE).await;
                kafka.numbered.borrow_mut().iter_mut().for_each(Kcat::produce);
                kafka.defaults.borrow_mut().iter_mut().for_each(Kcat::produce);
            }
        });
        for partition in partitions() {
            tasks.spawn_local(self.clone().consume(partition));
        }
        Ok(tasks)
    }

    /// A client of a partition, once a node answers.
    async fn connect(&self, partition: i32) -> PartitionClient {
        loop {
            let connecting = connect(&self.brokers, WorkloadKind::Kafka.name(), partition);
            match tokio::time::timeout(TIMEOUT, connecting).await {
                Ok(Ok(client)) => return client,
                Ok(Err(_)) | Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    async fn produce(self: Rc<Self>) {
        let mut clients = BTreeMap::new();
        for number in 0..u32::MAX {
            tokio::time::sleep(PACE).await;
            let partition = partitions().nth((number % PARTITIONS) as usize).expect("in range");
            let client = match clients.remove(&partition) {
                Some(client) => client,
                None => self.connect(partition).await,
            };
            let numbers = number * BATCH..(number + 1) * BATCH;
            let record = |number: u32| Record {
                // The keys are those of the other producer, here in every partition.
                key: number.is_multiple_of(2).then(|| kcat::key_of(number.into()).into_bytes()),
                value: Some(plain_payload(number).into_bytes()),
                headers: BTreeMap::new(),
                timestamp: DateTime::default(),
            };
            let producing =
                client.produce(numbers.clone().map(record).collect(), Compression::NoCompression);
            if let Ok(Ok(offsets)) = tokio::time::timeout(TIMEOUT, producing).await {
                let acked = offsets
                    .into_iter()
                    .zip(numbers)
                    .map(|(offset, number)| (partition, offset, plain_payload(number)));
                self.seen.borrow_mut().acked.extend(acked);
                clients.insert(partition, client);
            }
        }
    }

    async fn consume(self: Rc<Self>, partition: i32) {
        let mut next = 0;
        loop {
            let client = self.connect(partition).await;
            loop {
                let fetching = client.fetch_records(next, ANSWER_BYTES, ANSWER_MS);
                match tokio::time::timeout(TIMEOUT, fetching).await {
                    Ok(Ok((records, _))) => {
                        let mut seen = self.seen.borrow_mut();
                        let consumed = seen.consumed.entry(partition).or_default();
                        for record in records {
                            consumed.insert(record.offset, payload(record.record));
                            next = record.offset + 1;
                        }
                    }
                    Ok(Err(Error::ServerError {
                        protocol_error: ProtocolError::OffsetOutOfRange,
                        ..
                    })) => {
                        let problem =
                            format!("offset {next} of partition {partition} was out of range");
                        self.seen.borrow_mut().problems.push(problem);
                        break;
                    }
                    Ok(Err(_)) | Err(_) => break,
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Reads the whole log, after everything has healed.
    pub(super) async fn finish(&self) {
        let complain = |problem| self.seen.borrow_mut().problems.push(problem);
        match end(&self.numbered).await {
            Ok(report) if report.status.success() => {
                self.seen.borrow_mut().numbered = Some(report.sent);
            }
            Ok(Report { status, said, .. }) => {
                // After a fatal error, all further lines only say that there was one.
                let cause = said.lines().find(|line| line.to_lowercase().contains("fatal"));
                let cause = cause.or(said.lines().last()).unwrap_or_default();
                complain(format!("the idempotent producer: {status}: {cause}"));
            }
            Err(why) => complain(format!("the idempotent producer: {why}")),
        }
        match end(&self.defaults).await {
            Ok(report) => self.seen.borrow_mut().defaults = Some(report),
            Err(why) => complain(format!("the producer with default settings: {why}")),
        }
        for partition in partitions() {
            let reading = async {
                let client = self.connect(partition).await;
                let end = client.get_offset(OffsetAt::Latest).await?;
                let mut log = Log::new();
                while let next = log.last_key_value().map_or(0, |(last, _)| last + 1)
                    && next < end
                {
                    let (records, _) = client.fetch_records(next, ANSWER_BYTES, ANSWER_MS).await?;
                    log.extend(records.into_iter().map(|it| (it.offset, payload(it.record))));
                }
                Ok::<_, Error>(log)
            };
            let problem = match tokio::time::timeout(CATCH_UP, reading).await {
                Ok(Ok(log)) => {
                    self.seen.borrow_mut().logs.insert(partition, log);
                    continue;
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("it took longer than {CATCH_UP:?}"),
            };
            let problem = format!("partition {partition} cannot be read at the end: {problem}");
            self.seen.borrow_mut().problems.push(problem);
        }
    }

    /// What broke the promises to Kafka's clients.
    pub(super) fn judge(&self) -> Vec<Violation> {
        let seen = self.seen.borrow();
        let (acked, numbered) = (seen.acked.len(), seen.numbered.unwrap_or(0));
        let defaults = seen.defaults.as_ref().map_or(0, |report| report.sent);
        self.recorder.say(&format!(
            "{acked} records of a plain Kafka producer were acked, and {numbered} of an idempotent one; one with default settings sent {defaults}"
        ));
        let at_us = self.recorder.clock.now_us();
        let violation = |what| Violation {
            guarantee: Guarantee::Producers,
            at_us,
            what: format!("a client of Kafka's protocol: {what}"),
            evidence: Vec::new(),
        };
        seen.faults().into_iter().map(violation).collect()
    }
}

/// Lets a producer deliver what it has.
async fn end(producer: &RefCell<Option<Kcat>>) -> Result<Report, String> {
    let mut producer = producer.take().ok_or("it was not started")?;
    let ending = async {
        loop {
            if let Some(ended) = producer.poll_end().transpose() {
                return ended.map_err(|error| error.to_string());
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::time::timeout(CATCH_UP, ending).await.map_err(|_| "it does not finish")?
}

impl Seen {
    /// One fault of each kind and partition is enough.
    fn faults(&self) -> Vec<String> {
        let mut faults = self.problems.clone();
        faults.extend(self.numbered.and_then(|count| numbered::fault(&self.logs, count)));
        faults
            .extend(self.defaults.as_ref().and_then(|report| defaults::fault(&self.logs, report)));
        for (partition, log) in &self.logs {
            faults.extend(misplaced(*partition, log));
            let offsets = self.acked.iter().filter(|(of, ..)| of == partition).map(|it| it.1);
            if !offsets.is_sorted() {
                faults.push(format!(
                    "partition {partition} has a batch before one that was acked earlier"
                ));
            }
            let is_lost = |(of, offset, payload): &&(i32, i64, String)| {
                of == partition && log.get(offset) != Some(payload)
            };
            if let Some((_, offset, payload)) = self.acked.iter().find(is_lost) {
                let found = log.get(offset);
                faults.push(format!(
                    "{payload:?} was acked at offset {offset} of partition {partition}, where the log has {found:?}"
                ));
            }
            let consumed = self.consumed.get(partition);
            let last = consumed.and_then(|consumed| consumed.last_key_value());
            let Some((consumed, (last, _))) = consumed.zip(last) else { continue };
            let own = log.range(..=last);
            if let Some((offset, payload)) =
                own.clone().find(|(at, it)| consumed.get(at) != Some(it))
            {
                let found = consumed.get(offset);
                faults.push(format!(
                    "offset {offset} of partition {partition} is {payload:?}, and a consumer received {found:?}"
                ));
            } else if own.count() < consumed.len() {
                faults
                    .push(format!("a consumer received what partition {partition} does not have"));
            }
        }
        faults
    }
}

/// Lets a node serve Kafka's clients from its next start on; returns the address.
pub(crate) fn listen(processes: &mut ProcessCluster, index: usize) -> Result<String, HarnessError> {
    loop {
        let address = free_addresses(1)?[0];
        if TcpListener::bind(address).is_ok() {
            let setting = ("STARLING_KAFKA__LISTEN".to_owned(), address.to_string());
            processes.add_environment(index, [setting]);
            return Ok(address.to_string());
        }
    }
}

/// A client of a partition. The library may try forever.
pub(crate) async fn connect(
    brokers: &[String],
    topic: &str,
    partition: i32,
) -> Result<PartitionClient, Error> {
    let client = ClientBuilder::new(brokers.to_vec()).build().await?;
    client.partition_client(topic, partition, UnknownTopicHandling::Retry).await
}

/// An offset that a log lacks, or a record of the plain producer that is outside its partition or its
/// batch.
fn misplaced(partition: i32, log: &Log) -> Option<String> {
    (0..).zip(log).find_map(|(expected, (&offset, payload))| {
        if offset != expected {
            return Some(format!("partition {partition} has no offset {expected}"));
        }
        let number: u32 = payload.strip_prefix(PREFIX)?.parse().ok()?;
        let (batch, first) = (number / BATCH, offset - i64::from(number % BATCH));
        let has = |place| {
            log.get(&(first + i64::from(place))) == Some(&plain_payload(batch * BATCH + place))
        };
        let what = if (batch % PARTITIONS).cast_signed() != partition {
            "was sent to another partition"
        } else if !(0..BATCH).all(has) {
            "lacks the rest of its batch"
        } else {
            return None;
        };
        Some(format!("{payload:?} at offset {offset} of partition {partition} {what}"))
    })
}

fn plain_payload(number: u32) -> String {
    format!("{PREFIX}{number}")
}

fn partitions() -> std::ops::Range<i32> {
    0..PARTITIONS.cast_signed()
}

fn payload(record: Record) -> String {
    String::from_utf8_lossy(&record.value.unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(payloads: &[&str]) -> Log {
        (0..).zip(payloads.iter().map(|payload| (*payload).to_owned())).collect()
    }

    #[test]
    fn a_batch_is_whole_and_in_its_partition() {
        let batch = ["record 3", "record 4", "record 5"];
        assert_eq!(misplaced(1, &log(&[&batch[..], &["other"], &batch].concat())), None);
        assert!(misplaced(0, &log(&batch)).is_some());
        assert!(misplaced(1, &log(&batch[..2])).is_some());
        assert!(misplaced(1, &log(&[batch[0], "other", batch[1], batch[2]])).is_some());
        assert!(misplaced(1, &[(1, "other".to_owned())].into()).is_some());
    }

    #[test]
    fn what_is_not_as_promised_is_found() {
        let faults = |acked: (i64, &str), consumed: &[&str]| {
            let seen = Seen {
                acked: vec![(0, acked.0, acked.1.to_owned())],
                consumed: [(0, log(consumed))].into(),
                logs: [(0, log(&["a", "b", "c"]))].into(),
                ..Seen::default()
            };
            seen.faults().len()
        };
        assert_eq!(faults((1, "b"), &["a", "b"]), 0);
        assert_eq!(faults((-1, "b"), &[]), 1, "the offset was not told");
        assert_eq!(faults((0, "b"), &["a", "b", "c"]), 1);
        assert_eq!(faults((-1, "d"), &["a"]), 1);
        assert_eq!(faults((1, "b"), &["a", "c"]), 1);
        assert_eq!(faults((1, "b"), &["a", "b", "c", "d"]), 1);
    }
}
