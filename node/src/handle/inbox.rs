//! [`Inbox`]: the queue of [`Command`]s from all listeners to the driver, and the back-pressure in the
//! other direction.
//!
//! Invariants:
//!
//! - The driver takes everything that waits at once, so a wake-up is shared by all requests that came
//!   meanwhile. On the driver's own thread it costs no system call.
//! - Commands count against the room until the core has seen them: a listener never runs far ahead of
//!   what the driver has last said about storage.
//! - Once it is closed, commands are dropped, which tells those who wait for them.

use std::fmt;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, MutexGuard};

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_core::executor::{Predecessor, Successor};
use starling_core::producers::{Batch, Produced};
use starling_core::types::{ConnectionId, SubscriptionId};
use starling_event::{KeyspaceId, LogId};
use starling_wire::{ErrorCode, GroupOffset, Header, Request, Response, WireError};
use tokio::sync::{Notify, mpsc, oneshot};

use super::metrics::{Asked, Metrics};
use super::subscription::{Item, Wanted};

/// Listeners wait while this many bytes are queued.
pub(super) const QUEUED_BYTES_MAX: usize = 1 << 20;
/// About what a command takes up besides its payloads.
const COMMAND_BYTES: usize = 256;

/// Takes the answer to a request. It runs on the driver's thread, and must not wait.
pub(crate) type Reply = Box<dyn FnOnce(Response) + Send>;

/// A request, and where its answer goes.
pub(crate) struct Submission {
    pub(crate) header: Header,
    pub(crate) request: Request,
    pub(crate) reply: Reply,
}

impl Submission {
    /// One whose answer arrives at the receiver.
    pub(super) fn awaited(header: Header, request: Request) -> (Self, oneshot::Receiver<Response>) {
        let (sender, answer) = oneshot::channel();
        // The caller may have stopped waiting.
        let reply = Box::new(move |response| drop(sender.send(response)));
        (Self { header, request, reply }, answer)
    }
}

/// What the driver is asked to do. Rights have been checked.
pub(crate) enum Command {
    Request {
        connection: ConnectionId,
        submission: Submission,
    },
    /// Count a request that was refused before it reached the core.
    Refused(ErrorCode),
    /// Counts a request that was answered outside the core.
    Answered {
        asked: Asked,
        outcome: &'static str,
        took_us: u64,
    },
    Closed(ConnectionId),
    Produce {
        batch: Box<Batch>,
        answer: oneshot::Sender<Produced>,
    },
    Subscribe {
        id: SubscriptionId,
        wanted: Wanted,
        items: mpsc::Sender<Item>,
    },
    /// The last item of the subscription was used.
    Ready(SubscriptionId),
    Unsubscribe(SubscriptionId),
    Query(Query),
}

/// A query about what changes too often to be in a snapshot.
pub(crate) enum Query {
    Metrics(oneshot::Sender<Metrics>),
    GroupOffsets {
        answer: oneshot::Sender<Vec<(String, GroupOffset)>>,
    },
    Coordinators {
        groups: Vec<String>,
        answer: oneshot::Sender<Vec<Option<NodeId>>>,
    },
    LogOffsets {
        logs: Vec<LogId>,
        answer: oneshot::Sender<Vec<std::ops::Range<u64>>>,
    },
    ObsoleteBefore {
        keyspace: KeyspaceId,
        answer: oneshot::Sender<Stamp>,
    },
    Predecessors {
        log: LogId,
        events: Vec<Successor>,
        bytes_max: usize,
        answer: oneshot::Sender<Option<Vec<Predecessor>>>,
    },
    ClockLast(oneshot::Sender<HybridTime>),
}

impl Command {
    /// Answers a request with an error; returns the command that counts it.
    pub(super) fn refuse(reply: Reply, error: WireError) -> Self {
        let code = error.code;
        reply(Response::Error(error));
        Self::Refused(code)
    }

    fn size(&self) -> usize {
        let payloads = match self {
            Self::Request { submission, .. } => submission.request.payload_size(),
            Self::Produce { batch, .. } => batch.records.iter().map(|it| it.payload.len()).sum(),
            _ => 0,
        };
        COMMAND_BYTES + payloads
    }
}

/// Commands that wait for the driver.
#[derive(Default)]
pub(crate) struct Inbox {
    queue: Mutex<Queue>,
    arrived: Notify,
    /// Of the commands that the core has not seen, including those that the driver has taken.
    queued_bytes: AtomicUsize,
    storage_is_behind: AtomicBool,
    writes_are_behind: AtomicBool,
    more_room: Notify,
}

#[derive(Default)]
struct Queue {
    commands: Vec<Command>,
    bytes: usize,
    is_closed: bool,
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inbox").field("queued_bytes", &self.queued_bytes).finish_non_exhaustive()
    }
}

/// For listeners.
impl Inbox {
    pub(super) fn push(&self, commands: impl AsRef<[Command]> + IntoIterator<Item = Command>) {
        let bytes: usize = commands.as_ref().iter().map(Command::size).sum();
        let mut queue = self.queue();
        if queue.is_closed || bytes == 0 {
            return;
        }
        let was_empty = queue.commands.is_empty();
        queue.commands.extend(commands);
        queue.bytes += bytes;
        self.queued_bytes.fetch_add(bytes, SeqCst);
        drop(queue);
        if was_empty {
            self.arrived.notify_one();
        }
    }

    pub(super) fn has_room(&self) -> bool {
        !self.storage_is_behind.load(SeqCst) && self.queued_bytes.load(SeqCst) < QUEUED_BYTES_MAX
    }

    pub(super) fn has_room_for_writes(&self) -> bool {
        self.has_room() && !self.writes_are_behind.load(SeqCst)
    }

    pub(super) async fn until(&self, has_room: impl Fn(&Self) -> bool) {
        while !has_room(self) {
            let changed = self.more_room.notified();
            // Another thread may have made room before this one listened.
            if !has_room(self) {
                changed.await;
            }
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("nobody panics with this lock")
    }
}

/// For the driver.
impl Inbox {
    /// Waits for commands, and has `carry_out` take all of them from `commands`, which is empty.
    pub(crate) async fn take(
        &self,
        commands: &mut Vec<Command>,
        carry_out: impl FnOnce(&mut Vec<Command>),
    ) {
        self.arrived.notified().await;
        let bytes = {
            let mut queue = self.queue();
            std::mem::swap(&mut queue.commands, commands);
            std::mem::take(&mut queue.bytes)
        };
        carry_out(commands);
        if QUEUED_BYTES_MAX <= self.queued_bytes.fetch_sub(bytes, SeqCst) {
            self.more_room.notify_waiters();
        }
    }

    /// Says whether storage accepts more requests.
    pub(crate) fn set_storage_room(&self, has_room: bool) {
        self.set_room(&self.storage_is_behind, has_room);
    }

    /// Says whether the core accepts more large writes.
    pub(crate) fn set_write_room(&self, has_room: bool) {
        self.set_room(&self.writes_are_behind, has_room);
    }

    fn set_room(&self, is_behind: &AtomicBool, has_room: bool) {
        // Only the driver writes it, and mostly it stays.
        if is_behind.load(SeqCst) == has_room {
            is_behind.store(!has_room, SeqCst);
            self.more_room.notify_waiters();
        }
    }

    /// Drops what waits, and everything that comes later.
    pub(crate) fn close(&self) {
        let closed = Queue { is_closed: true, ..Queue::default() };
        let waiting = std::mem::replace(&mut *self.queue(), closed);
        drop(waiting);
    }
}
