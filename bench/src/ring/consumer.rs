//! [`Consumer`]: a consumer group of Kafka's protocol, with the default settings of `kcat`, that
//! knows only the first node and runs through all changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use starling_client::{ChangesEvent, Keyspace, Start};

use super::{KEYSPACE, POLL, RingError};
use crate::load::now;

/// How long it may receive nothing although there is more.
const CONSUMER_TIMEOUT: Duration = Duration::from_mins(1);

/// The number of the key at each partition and offset.
type Log = BTreeMap<(u64, u64), u64>;

/// See the module documentation. It is killed when this is dropped.
pub(super) struct Consumer {
    child: Child,
    output: BufReader<File>,
    /// What has been read of a line that is not complete yet.
    line: String,
    complaints: PathBuf,
    received: Log,
}

impl Consumer {
    /// Starts it, with its files in `dir`. A new group begins at the end of each partition, so this
    /// waits until it is there.
    pub(super) async fn start(
        broker: &str,
        dir: &Path,
        partitions: usize,
    ) -> Result<Self, RingError> {
        let (path, complaints) = (dir.join("consumed"), dir.join("consumed.log"));
        let failed = || RingError::io("a file for kcat");
        let mut command = Command::new("kcat");
        command.args(["-b", broker, "-E", "-u", "-f", "%p %o %k\\n", "-G", "bench", KEYSPACE]);
        command.stdin(Stdio::null()).stdout(File::create(&path).map_err(failed())?);
        command.stderr(File::create(&complaints).map_err(failed())?);
        let output = BufReader::new(File::open(path).map_err(failed())?);
        let child = command.spawn().map_err(RingError::io("the program kcat"))?;
        let mut consumer =
            Self { child, output, line: String::new(), complaints, received: Log::new() };
        let began = now();
        while consumer.said().matches("Reached end of topic").count() < partitions {
            consumer.pause(began.elapsed(), "has not joined its group").await?;
        }
        Ok(consumer)
    }

    /// Waits until it has received so many events.
    pub(super) async fn wait_for(&mut self, events: u64) -> Result<(), RingError> {
        let mut last = now();
        loop {
            let before = self.received.len();
            self.read()?;
            if events <= self.received.len() as u64 {
                return Ok(());
            }
            if before < self.received.len() {
                last = now();
            }
            let what = format!("has received {} of {events} events", self.received.len());
            self.pause(last.elapsed(), &what).await?;
        }
    }

    /// Checks that the logs now have every written key, and each event where the consumer got it.
    /// Returns the number of events.
    pub(super) async fn check(
        mut self,
        keyspace: &Keyspace,
        written: &BTreeSet<u64>,
    ) -> Result<usize, RingError> {
        let mut changes = keyspace.changes().from(Start::Earliest).follow(false).await?;
        let mut log = Log::new();
        while let Some(event) = changes.next().await? {
            let ChangesEvent::Change(change) = event else { continue };
            let key = String::from_utf8_lossy(&change.key).parse().unwrap_or(u64::MAX);
            log.insert((change.partition.into(), change.offset), key);
        }
        if let Some(key) = written.difference(&log.values().copied().collect()).next() {
            return Err(RingError::Wrong(format!("key {key} is in no log")));
        }
        self.wait_for(log.len() as u64).await?;
        match self.received.iter().find(|(place, key)| log.get(place) != Some(key)) {
            Some((place, key)) => Err(moved(*place, *key, log.get(place))),
            None => Ok(log.len()),
        }
    }

    /// Takes what it has printed. An event may come again, but only at the same offset.
    fn read(&mut self) -> Result<(), RingError> {
        loop {
            self.output.read_line(&mut self.line).map_err(RingError::io("the output of kcat"))?;
            if !self.line.ends_with('\n') {
                return Ok(());
            }
            let line = std::mem::take(&mut self.line);
            let numbers: Vec<u64> = line.split_whitespace().flat_map(str::parse).collect();
            let [partition, offset, key] = numbers[..] else {
                return Err(RingError::Wrong(format!("kcat printed {line:?}")));
            };
            let before = self.received.insert((partition, offset), key);
            if let Some(before) = before.filter(|before| *before != key) {
                return Err(moved((partition, offset), before, Some(&key)));
            }
        }
    }

    /// Waits a moment, unless it has ended or has had its time.
    async fn pause(&mut self, waited: Duration, what: &str) -> Result<(), RingError> {
        if CONSUMER_TIMEOUT < waited || self.child.try_wait().is_ok_and(|status| status.is_some()) {
            let said = self.said();
            let last = said.lines().rfind(|line| !line.contains("Reached end")).unwrap_or_default();
            return Err(RingError::Wrong(format!("kcat {what}: {last}")));
        }
        tokio::time::sleep(POLL).await;
        Ok(())
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.complaints).unwrap_or_default()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn moved((partition, offset): (u64, u64), before: u64, after: Option<&u64>) -> RingError {
    let after = after.map_or("nothing".to_owned(), |key| format!("key {key}"));
    RingError::Wrong(format!(
        "offset {offset} of partition {partition} had key {before}, and later {after}"
    ))
}
