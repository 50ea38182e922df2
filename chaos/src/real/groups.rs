//! A consumer group in each keyspace of the `groups` workload. Its members keep crashing.
//!
//! Invariants:
//!
//! - An event counts as processed some time after the member has received it. If the member crashes
//!   in between, the event must come again, to whichever member.

use std::rc::Rc;
use std::time::Duration;

use starling_client::{ChangesEvent, Client, ClientConfig, ClientError};
use starling_sim::history::Group;
use tokio::task::JoinSet;

use super::load::Load;
use super::recorder::Recorder;
use super::workload::WorkloadKind;

/// The name of every group.
const GROUP: &str = "group";
const MEMBERS: u32 = 3;
/// How long the group waits for a member that has crashed.
const SESSION: Duration = Duration::from_secs(3);
/// Time between two crashes of the first member. Those of the others are longer.
const LIFE: Duration = Duration::from_secs(8);
/// One event in this many takes a moment to process.
const SLOW_EVERY: u64 = 16;
const SLOW: Duration = Duration::from_millis(5);
/// Pause before a member that found no node tries again.
const PAUSE: Duration = Duration::from_millis(100);
/// How long the group may take to process everything after healing.
const CATCH_UP: Duration = Duration::from_mins(1);

fn keyspaces(load: &Load) -> impl Iterator<Item = &str> {
    let workloads = load.workloads.iter().filter(|(kind, _)| *kind == WorkloadKind::Groups);
    workloads.map(|(_, keyspace)| keyspace.as_str())
}

/// Starts the members. They crash until the load ends.
pub(super) fn start(load: &Load, duration: Duration) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for keyspace in keyspaces(load) {
        let index = {
            let mut history = load.recorder.history.borrow_mut();
            history.groups.push(Group { keyspace: keyspace.to_owned(), ..Group::default() });
            history.groups.len() - 1
        };
        for number in 0..MEMBERS {
            let mut config = load.config.clone();
            let nodes = config.addresses.len();
            config.addresses.rotate_left(number as usize % nodes);
            let member = Member { recorder: load.recorder.clone(), config, index };
            let life = LIFE * (number + 1);
            tasks.spawn_local(member.run(life, duration));
        }
    }
    tasks
}

/// Waits until the groups have committed everything, and records what they have.
pub(super) async fn finish(load: &Load) {
    let Ok(client) = Client::connect(load.config.clone()).await else { return };
    for (index, keyspace) in keyspaces(load).enumerate() {
        let waiting = async {
            while !has_all(&client, &load.recorder, (index, keyspace)).await.unwrap_or(false) {
                tokio::time::sleep(PAUSE).await;
            }
        };
        if tokio::time::timeout(CATCH_UP, waiting).await.is_err() {
            load.recorder.say(&format!("the group of {keyspace} has not processed everything"));
        }
    }
}

/// Whether a group has committed all that its keyspace's consumers have received.
async fn has_all(
    client: &Client,
    recorder: &Recorder,
    (index, keyspace): (usize, &str),
) -> Result<bool, ClientError> {
    let offsets = client.group(GROUP).offsets().await?;
    let offsets = offsets.into_iter().filter(|it| it.keyspace.0 == keyspace);
    let committed = offsets.map(|it| (it.partition, it.offset)).collect();
    let history = &mut *recorder.history.borrow_mut();
    let group = &mut history.groups[index];
    group.committed = committed;
    let consumer = history.consumers.iter().find(|it| it.keyspace == keyspace);
    let mut ends = consumer.into_iter().flat_map(|consumer| &consumer.logs);
    Ok(ends.all(|(partition, log)| {
        let visible = log.iter().rev().find(|it| !it.marks.has(starling_event::Marks::HIDDEN));
        let committed = group.committed.get(partition).copied().unwrap_or_default();
        visible.is_none_or(|last| last.offset < committed)
    }))
}

struct Member {
    recorder: Rc<Recorder>,
    config: ClientConfig,
    /// Its group in the history.
    index: usize,
}

impl Member {
    /// Processes events until aborted. For as long as `duration`, it crashes after each `life`.
    async fn run(self, life: Duration, duration: Duration) {
        let crashes = duration.as_secs() / life.as_secs();
        let mut last = String::new();
        for crash in 0..u64::MAX {
            let life = if crash < crashes { life } else { Duration::MAX };
            if let Ok(Err(error)) = tokio::time::timeout(life, self.process()).await {
                let error = error.to_string();
                if error != last {
                    self.recorder.say(&format!("a member of a group starts again: {error}"));
                }
                last = error;
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    async fn process(&self) -> Result<(), ClientError> {
        let client = Client::connect(self.config.clone()).await?;
        let keyspace = self.recorder.history.borrow().groups[self.index].keyspace.clone();
        let mut events = client.keyspace(&keyspace).group(GROUP).session(SESSION).join().await?;
        loop {
            let change = match events.next().await {
                Ok(ChangesEvent::Change(change)) => change,
                Err(error @ (ClientError::Group { .. } | ClientError::Closed)) => {
                    return Err(error);
                }
                _ => continue,
            };
            if change.offset % SLOW_EVERY == 0 {
                tokio::time::sleep(SLOW).await;
            }
            let group = &mut self.recorder.history.borrow_mut().groups[self.index];
            group.processed.entry(change.partition).or_default().insert(change.offset);
        }
    }
}
