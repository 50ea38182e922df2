//! Consumers of the logs of a keyspace. They start at different times, each at another node, and
//! all read from the beginning; the first one keeps crashing.
//!
//! Invariants:
//!
//! - A consumer stores its cursor now and then, as text. After a crash it continues from there, and
//!   what it received since then is removed from the history: it will arrive again.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use starling_client::{
    Change, ChangesEvent, Client, ClientConfig, ClientError, LogCursor, Start, Version,
};
use starling_clock::Stamp;
use starling_event::Marks;
use starling_sim::history::{Command, Consumed, Consumer, Place, Reply, Seen};
use starling_storage::Action;
use tokio::task::JoinSet;

use super::load::Load;
use super::recorder::Recorder;
use super::workload::WorkloadKind;

/// Consumers per keyspace.
const CONSUMERS: u32 = 4;
/// Time between two crashes of the first consumer.
const LIFE: Duration = Duration::from_secs(7);
/// Events after which a consumer stores its cursor.
const STORED_AFTER: u32 = 50;
/// Pause before a consumer that found no node tries again.
const PAUSE: Duration = Duration::from_millis(100);
/// How long consumers may take to receive everything after healing.
const CATCH_UP: Duration = Duration::from_mins(1);
/// Timeout of requests after healing.
const FINAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts consumers of the `log` and `groups` workloads, the last one shortly before the load ends.
pub(super) fn start(load: &Load, duration: Duration) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for keyspace in keyspaces(load) {
        for number in 0..CONSUMERS {
            let mut config = load.config.clone();
            let nodes = config.addresses.len();
            config.addresses.rotate_left(number as usize % nodes);
            let index = {
                let mut history = load.recorder.history.borrow_mut();
                let name = format!("consumer {}", number + 1);
                let keyspace = keyspace.to_owned();
                history.consumers.push(Consumer { name, keyspace, ..Consumer::default() });
                history.consumers.len() - 1
            };
            let recorder = load.recorder.clone();
            let mut follower = Follower { recorder, config, index, stored: None };
            let crashes = if number == 0 { duration.as_secs() / LIFE.as_secs() } else { 0 };
            tasks.spawn_local(async move {
                tokio::time::sleep(duration * number / CONSUMERS).await;
                follower.run(crashes).await;
            });
        }
    }
    tasks
}

fn keyspaces(load: &Load) -> impl Iterator<Item = &str> {
    let is_followed = |kind| matches!(kind, WorkloadKind::Log | WorkloadKind::Groups);
    let workloads = load.workloads.iter().filter(move |(kind, _)| is_followed(*kind));
    workloads.map(|(_, keyspace)| keyspace.as_str())
}

/// Waits until the consumers have received everything, and scans their keyspaces.
pub(super) async fn finish(load: &Load) {
    let Some(mut session) = load.session().await else { return };
    for keyspace in keyspaces(load) {
        // All replicas hold all earlier events. Those are in the log when this one is.
        let (key, payload) = (Bytes::from_static(b"the end"), Bytes::from_static(b"the end"));
        let action = Action::Put;
        let command =
            Command::Write { key, action, payload, level: None, durability: None, condition: None };
        let last = session.ask(keyspace, command, None, FINAL_TIMEOUT).await;
        let last = load.recorder.history.borrow().operations[last].reply.clone();
        if let Reply::Written { stamp, .. } = last {
            catch_up(&load.recorder, keyspace, stamp).await;
        }
        let mut after = None;
        loop {
            let (prefix, limit) = (Bytes::new(), 1_000);
            let command = Command::Scan { prefix, after, limit, level: None };
            let index = session.ask(keyspace, command, None, FINAL_TIMEOUT).await;
            after = match &load.recorder.history.borrow().operations[index].reply {
                Reply::Rows { end: Some(Place { partition, key }), .. } => {
                    Some(Place { partition: *partition, key: key.clone() })
                }
                _ => break,
            };
        }
    }
}

/// Waits until every consumer has received everything up to a stamp, or has taken too long.
async fn catch_up(recorder: &Recorder, keyspace: &str, last: Stamp) {
    let is_done = || {
        let history = recorder.history.borrow();
        let mut consumers = history.consumers.iter().filter(|it| it.keyspace == keyspace);
        consumers.all(|consumer| last <= consumer.watermark)
    };
    let waiting = async {
        while !is_done() {
            tokio::time::sleep(PAUSE).await;
        }
    };
    if tokio::time::timeout(CATCH_UP, waiting).await.is_err() {
        recorder.say(&format!("some consumers of {keyspace} have not received everything"));
    }
}

struct Follower {
    recorder: Rc<Recorder>,
    config: ClientConfig,
    /// Its place in the history.
    index: usize,
    /// The cursor that survives a crash.
    stored: Option<String>,
}

impl Follower {
    /// Follows until aborted, after this many crashes.
    async fn run(&mut self, crashes: u64) {
        let mut last = String::new();
        for crash in 0..u64::MAX {
            let life = if crash < crashes { LIFE } else { Duration::MAX };
            let ended = tokio::time::timeout(life, self.follow()).await;
            if let Ok(Err(error)) = ended {
                let error = error.to_string();
                if error != last {
                    let name = self.recorder.history.borrow().consumers[self.index].name.clone();
                    self.recorder.say(&format!("{name} starts again: {error}"));
                }
                last = error;
                tokio::time::sleep(PAUSE).await;
            }
            self.forget();
        }
    }

    async fn follow(&mut self) -> Result<(), ClientError> {
        let client = Client::connect(self.config.clone()).await?;
        let keyspace = self.recorder.history.borrow().consumers[self.index].keyspace.clone();
        let start = self.cursor().map_or(Start::Earliest, Start::Cursor);
        let changes = client.keyspace(&keyspace).changes().from(start);
        let mut changes = changes.with_hidden().watermarks().await?;
        let mut unstored = 0;
        let mut last_watermark = Stamp::ZERO;
        loop {
            match changes.next().await {
                Ok(Some(ChangesEvent::Change(change))) => {
                    self.take(change, last_watermark);
                    unstored += 1;
                    if unstored == STORED_AFTER {
                        unstored = 0;
                        self.stored = Some(changes.cursor().to_string());
                    }
                }
                Ok(Some(ChangesEvent::Watermark(watermark))) => {
                    last_watermark = watermark;
                    self.recorder.history.borrow_mut().consumers[self.index].watermark = watermark;
                }
                // The offsets show gaps, and nobody asked for a snapshot.
                Ok(Some(_)) | Err(ClientError::PartitionsLost { .. }) => {}
                Ok(None) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn cursor(&self) -> Option<LogCursor> {
        self.stored.as_ref().map(|text| text.parse().expect("as it was printed"))
    }

    fn take(&self, change: Change, watermark: Stamp) {
        let Change { partition, offset, key, version, late, hidden, again } = change;
        let Version { stamp, request, action, payload, .. } = version;
        let marks = [(late, Marks::LATE), (hidden, Marks::HIDDEN), (again, Marks::AGAIN)];
        let marks = marks.into_iter().filter(|(is_set, _)| *is_set);
        let marks = marks.fold(Marks::NONE, |marks, (_, mark)| marks.with(mark));
        let seen = Seen { stamp, request, action, payload };
        let consumer = &mut self.recorder.history.borrow_mut().consumers[self.index];
        let log = consumer.logs.entry(partition).or_default();
        log.push(Consumed { offset, key, seen, marks, watermark });
    }

    /// Removes what a crash makes the consumer forget.
    fn forget(&self) {
        let offsets = self.cursor().map_or_default(|cursor| cursor.offsets);
        let consumer = &mut self.recorder.history.borrow_mut().consumers[self.index];
        for (partition, log) in &mut consumer.logs {
            let next = offsets.get(partition).copied().unwrap_or(0);
            log.retain(|event| event.offset < next);
        }
        consumer.watermark = Stamp::ZERO;
    }
}
