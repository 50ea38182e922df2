//! [`Tails`]: the places in the logs of what was just written, for producers.
//!
//! Invariants:
//!
//! - The logs of a keyspace are followed only while producers ask for places in them, and once for
//!   all of them.
//! - Only the latest events are remembered.
//! - If a write was repeated, its place is that of the event that consumers see.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_core::Keyspace;
use starling_event::Marks;
use starling_wire::codec::{Blob, WireStamp};
use starling_wire::{LogEvent, LogFrom, LogItem, LogRequest, RequestId};
use tokio::sync::Notify;

use super::code_of;
use super::messages::Code;
use super::producers::Stamped;
use crate::doors::local::Feed;
use crate::io::driver::{Driver, Item};

/// How long the logs are followed after the last question about them.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long producers repeat a write, in milliseconds.
const REPEATED_WITHIN_MS: u64 = 60_000;
/// Events of a keyspace that are remembered: many times what is on its way into the logs.
const EVENTS_MAX: usize = 32 << 10;

/// See the file's head.
pub(super) struct Tails {
    driver: Driver,
    /// By the keyspace's id.
    open: Rc<RefCell<BTreeMap<u64, Rc<Tail>>>>,
}

/// The ends of the logs of a keyspace.
#[derive(Default)]
pub(super) struct Tail {
    state: RefCell<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    parts: BTreeMap<u32, Part>,
    /// The offset of what each request has written; `None` if consumers do not see it.
    events: BTreeMap<RequestId, Option<u64>>,
    /// The requests, in the order in which they came.
    order: VecDeque<RequestId>,
    /// Why the logs are not followed any more.
    failed: Option<Code>,
    /// Counts questions.
    asked: u64,
}

#[derive(Default)]
struct Part {
    /// The end of the log was found: later events are seen.
    has_begun: bool,
    /// The watermark: later events have greater stamps, except for late ones.
    up_to: Stamp,
    /// Why the log is not followed.
    failed: Option<Code>,
}

impl State {
    fn failure(&self, partition: u32) -> Option<Code> {
        let part = self.parts.get(&partition);
        self.failed.or(part.map_or(Some(Code::NotLeaderOrFollower), |part| part.failed))
    }

    fn note(&mut self, event: &LogEvent) {
        let request = event.version.request;
        let offset = Some(event.offset).filter(|_| !event.marks.0.has(Marks::HIDDEN));
        let known = self.events.entry(request).or_insert_with(|| {
            self.order.push_back(request);
            None
        });
        // What consumers do not see repeats what they do.
        *known = offset.or(*known);
        if EVENTS_MAX < self.order.len()
            && let Some(oldest) = self.order.pop_front()
        {
            self.events.remove(&oldest);
        }
    }
}

impl Tails {
    pub(super) fn new(driver: Driver) -> Self {
        Self { driver, open: Rc::default() }
    }

    /// Follows the log of a partition. From when this returns, what is written can be found.
    ///
    /// # Errors
    /// The node does not serve the partition.
    pub(super) async fn follow(
        &self,
        keyspace: &Keyspace,
        partition: u32,
    ) -> Result<Rc<Tail>, Code> {
        let tail = self.open.borrow().get(&keyspace.id.0).cloned();
        let tail = tail.filter(|tail| tail.state.borrow().failure(partition).is_none());
        let tail = tail.unwrap_or_else(|| self.open(keyspace));
        tail.state.borrow_mut().asked += 1;
        let has_begun = |state: &State| state.parts.get(&partition)?.has_begun.then_some(());
        tail.wait(partition, has_begun).await?;
        Ok(tail)
    }

    /// Follows the logs of all partitions that this node has.
    fn open(&self, keyspace: &Keyspace) -> Rc<Tail> {
        let id = keyspace.id.0;
        let core = self.driver.core();
        let is_here = |it: &u32| core.homes(keyspace, *it).contains(&core.node());
        let partitions: Vec<u32> = (0..keyspace.settings.partitions).filter(is_here).collect();
        drop(core);
        let tail = Rc::<Tail>::default();
        tail.state.borrow_mut().parts =
            partitions.iter().map(|partition| (*partition, Part::default())).collect();
        self.open.borrow_mut().insert(id, Rc::clone(&tail));
        let request = LogRequest {
            keyspace: id,
            partitions: partitions.into_iter().map(|it| (it, LogFrom::Latest)).collect(),
            prefix: Blob::default(),
            action: None,
            hidden: true,
            watermarks: false,
            follow: true,
        };
        let feed = Feed::of_logs(self.driver.clone(), request);
        let (open, followed) = (Rc::clone(&self.open), Rc::clone(&tail));
        tokio::task::spawn_local(async move {
            let code = followed.run(feed).await;
            open.borrow_mut().retain(|_, it| !Rc::ptr_eq(it, &followed));
            followed.state.borrow_mut().failed = Some(code);
            followed.changed.notify_waiters();
        });
        tail
    }
}

/// Searches the log of a partition for what a request has written some time ago. `last`: its latest
/// attempt. `None` if consumers do not see it.
pub(super) async fn search(driver: &Driver, partition: (u64, u32), last: Stamped) -> Option<u64> {
    let (stamp, request) = last;
    let from_ms = stamp.time.physical_ms().saturating_sub(REPEATED_WITHIN_MS);
    let from = Stamp::new(HybridTime::new(from_ms, 0), NodeId(0));
    let mut feed = Feed::of_logs(
        driver.clone(),
        LogRequest {
            keyspace: partition.0,
            partitions: vec![(partition.1, LogFrom::Stamp(WireStamp(from)))].into(),
            prefix: Blob::default(),
            action: None,
            hidden: false,
            watermarks: false,
            follow: false,
        },
    );
    while let Some(Item::Log(item)) = feed.next().await {
        let LogItem::Batches(batches) = &*item else { continue };
        let mut events = batches.iter().flat_map(|batch| batch.events.iter());
        if let Some(found) = events.find(|event| event.version.request == request) {
            return Some(found.offset);
        }
    }
    None
}

impl Tail {
    /// Collects events until the logs end or nobody asks any more.
    async fn run(&self, mut feed: Feed) -> Code {
        let (mut looks, mut asked) = (tokio::time::interval(IDLE_TIMEOUT), 0);
        loop {
            let item = tokio::select! {
                item = feed.next() => item,
                _ = looks.tick() => {
                    if std::mem::replace(&mut asked, self.state.borrow().asked) == asked {
                        return Code::NotLeaderOrFollower;
                    }
                    continue;
                }
            };
            let Some(Item::Log(item)) = item else { return Code::NotLeaderOrFollower };
            let mut state = self.state.borrow_mut();
            match &*item {
                LogItem::Batches(batches) => {
                    for batch in batches.iter() {
                        batch.events.iter().for_each(|event| state.note(event));
                        let part = state.parts.entry(batch.partition).or_default();
                        (part.has_begun, part.up_to) = (true, part.up_to.max(batch.up_to.0));
                    }
                }
                LogItem::Gap { .. } => {}
                LogItem::Refused { partition, error } => {
                    state.parts.entry(*partition).or_default().failed = Some(code_of(error));
                }
                LogItem::Error(error) => return code_of(error),
                LogItem::End => return Code::NotLeaderOrFollower,
            }
            drop(state);
            self.changed.notify_waiters();
        }
    }

    /// The offset of an event, once it has one. `None` if it is in the log, but its place is
    /// forgotten: it was written some time ago (`is_old`), or many others were.
    ///
    /// # Errors
    /// The log is not followed any more.
    pub(super) async fn offset(
        &self,
        partition: u32,
        (stamp, request): Stamped,
        is_old: bool,
    ) -> Result<Option<u64>, Code> {
        let found = |state: &State| {
            let is_passed = state.parts.get(&partition).is_some_and(|part| stamp <= part.up_to);
            let may_be_forgotten = is_old || EVENTS_MAX <= state.order.len();
            let is_forgotten = may_be_forgotten && is_passed;
            state.events.get(&request).copied().or(is_forgotten.then_some(None))
        };
        self.wait(partition, found).await
    }

    async fn wait<T>(&self, partition: u32, look: impl Fn(&State) -> Option<T>) -> Result<T, Code> {
        loop {
            let changed = self.changed.notified();
            {
                let state = self.state.borrow();
                if let Some(found) = look(&state) {
                    return Ok(found);
                }
                if let Some(code) = state.failure(partition) {
                    return Err(code);
                }
            }
            changed.await;
        }
    }
}
