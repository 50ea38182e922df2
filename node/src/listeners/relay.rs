//! [`Relay`]: sends the items of a subscription as frames of the client protocol, either over QUIC
//! or to the client library running in this process.
//!
//! Invariants:
//!
//! - The core sends the next item only once the [`Sink`] has accepted the previous one.
//! - Large items that clients have not read take a bounded amount of memory. If there is no room
//!   for an item, the stream drops it, waits for its turn, and reads the item again.
//! - A client that takes no part of a large item for [`STALL_TIMEOUT`] loses its stream, and
//!   continues on a new one when it is ready. So does a slow client when other streams are waiting
//!   for memory (`shortage.rs`).
//! - A stream first waits for its connection's own quota, so one connection can fill neither the
//!   shared memory nor the queue for it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use starling_client::transport::{BudgetShare, FrameKind, LargeFrameBudget, encode_frame};
use starling_wire::{
    Change, ChangesCursor, ChangesFrom, ChangesItem, ErrorCode, LogFrom, LogItem, WireError, codec,
};

use super::Context;
use super::shortage::Pool;
use crate::access::Principal;
use crate::handle::{Handle, Item, Wanted};
use crate::memory::MemoryPlan;

/// The most bytes of changes in one message.
const MESSAGE_BYTES_MAX: usize = codec::MESSAGE_SIZE_MAX - 1024;
/// An upper bound on the encoded size of a change, apart from its contents.
const CHANGE_BYTES: usize = 128;
/// Items up to this many bytes do not count towards the memory budget. Their total is bounded by
/// `limits.subscriptions_max`.
const SMALL: usize = 1 << 20;
/// A large item is sent in pieces of this many bytes.
pub(super) const PIECE: usize = 64 << 10;
/// How long the client may take to accept one piece.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// On a node that has just started, how long a subscription to its local changes waits for peers to
/// confirm the node's disk.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

/// Where the frames of a subscription go. Dropping it ends the stream after what was sent.
pub(super) trait Sink {
    /// Completes when the client has stopped reading.
    fn left(&self) -> BoxFuture<'static, ()>;

    /// Waits until the bytes are accepted; `false` if the client has left.
    fn send(&mut self, bytes: Bytes) -> impl Future<Output = bool> + Send;

    /// Aborts the stream in the middle of a frame.
    fn abort(self);
}

/// The two budgets in which a large item needs room.
struct Memory {
    /// The budget of this connection.
    quota: LargeFrameBudget,
    /// The budget that all connections share.
    all: Pool,
}

impl Memory {
    fn try_take(&self, size: usize) -> Option<[BudgetShare; 2]> {
        Some([self.quota.try_take(size)?, self.all.try_take(size)?])
    }

    async fn take(&self, size: usize) -> [BudgetShare; 2] {
        [self.quota.take(size).await, self.all.take(size).await]
    }
}

/// The quota of a new connection.
pub(super) fn quota(plan: &MemoryPlan) -> LargeFrameBudget {
    LargeFrameBudget::of_size(plan.pool_bytes / 2)
}

/// Passes one subscription on to a [`Sink`].
pub(super) struct Relay<S> {
    handle: Handle,
    memory: Memory,
    who: Principal,
    sink: S,
    is_first_protocol: bool,
}

impl<S: Sink> Relay<S> {
    pub(super) fn new(context: &Context, quota: LargeFrameBudget, who: Principal, sink: S) -> Self {
        let memory = Memory { quota, all: context.budgets.items.clone() };
        Self { handle: context.handle.clone(), memory, who, sink, is_first_protocol: false }
    }

    /// For a client that speaks version 1 of the protocol.
    pub(super) fn of_first_protocol(self) -> Self {
        Self { is_first_protocol: true, ..self }
    }

    /// Whether to break off the stream instead of sending this item. Clients of protocol version 1
    /// look up the placement of partitions again only when a stream breaks off, not when they get
    /// `NotHome`.
    fn breaks_off_at(&self, item: &Item) -> bool {
        let Item::Log(item) = item else { return false };
        let (LogItem::Error(error) | LogItem::Refused { error, .. }) = &**item else {
            return false;
        };
        self.is_first_protocol
            && error.code == ErrorCode::NotHome
            && self.handle.snapshot().has_changed
    }

    /// Decodes a `ChangesRequest` or a `LogRequest` from a frame, and serves that subscription
    /// until it ends.
    pub(super) async fn serve(mut self, kind: FrameKind, body: Vec<u8>) {
        let malformed =
            |error: codec::DecodeError| WireError::new(ErrorCode::Malformed, error.to_string());
        let wanted = if kind == FrameKind::ChangesRequest {
            let refused = |error| Item::Changes(ChangesItem::Error(malformed(error)).into());
            codec::decode(&body).map(Wanted::Changes).map_err(refused)
        } else {
            let refused = |error| Item::Log(LogItem::Error(malformed(error)).into());
            codec::decode(&body).map(Wanted::Logs).map_err(refused)
        };
        drop(body);
        match wanted {
            Ok(wanted) => self.follow(wanted).await,
            Err(refusal) => _ = self.sink.send(encode(&refusal).into()).await,
        }
    }

    /// Room for a large item, if there is some now.
    fn try_room(&self, size: usize) -> Option<[BudgetShare; 2]> {
        let gauge = self.handle.memory();
        let shares = self.memory.try_take(size).filter(|_| gauge.has_room())?;
        gauge.count(size);
        Some(shares)
    }

    /// Waits for room for a large item.
    fn room(&self, size: usize) -> impl Future<Output = [BudgetShare; 2]> {
        // The sink is not borrowed, since it cannot be shared between threads.
        let (memory, gauge) = (&self.memory, self.handle.memory());
        async move {
            let shares = memory.take(size).await;
            gauge.admit(size).await;
            shares
        }
    }

    async fn follow(mut self, mut wanted: Wanted) {
        if matches!(wanted, Wanted::Changes(_)) {
            // Until its disk is confirmed, the node may not know of recent erasures. The wait is
            // limited, so that an isolated node still publishes its changes.
            _ = tokio::time::timeout(CONFIRMATION_TIMEOUT, self.handle.until(|it| it.is_confirmed))
                .await;
        }
        let mut subscription = self.handle.subscribe(&self.who, wanted.clone());
        let mut read = BTreeMap::new();
        let mut turn = None;
        let mut left = self.sink.left();
        loop {
            let item = tokio::select! {
                biased;
                () = &mut left => return,
                item = subscription.next() => item,
                // The item for which the memory was reserved has not come again, so release the
                // memory.
                () = tokio::time::sleep(STALL_TIMEOUT), if turn.is_some() => {
                    turn = None;
                    continue;
                }
            };
            let Some(item) = item.filter(|item| !self.breaks_off_at(item)) else { return };
            let frame = if self.is_first_protocol { encode_stripped(&item) } else { encode(&item) };
            let size = frame.len();
            if size <= SMALL {
                read.extend(ends(&item));
                drop(item);
                if !self.sink.send(frame.into()).await {
                    return;
                }
            } else if let Some(_share) = turn.take().or_else(|| self.try_room(size)) {
                read.extend(ends(&item));
                drop(item);
                if !send_slowly(&mut self.sink, frame.into(), &self.memory).await {
                    return self.sink.abort();
                }
            } else {
                resume(&mut wanted, &item, &read);
                drop((frame, item, subscription));
                turn = tokio::select! {
                    () = &mut left => return,
                    turn = self.room(size) => Some(turn),
                };
                subscription = self.handle.subscribe(&self.who, wanted.clone());
            }
        }
    }
}

/// Rewrites the request so that a new subscription starts with the item `unsent`. `read` has the
/// offset up to which each partition's log was sent.
fn resume(wanted: &mut Wanted, unsent: &Item, read: &BTreeMap<u32, u64>) {
    match wanted {
        Wanted::Changes(request) => {
            if let Item::Changes(item) = unsent
                && let ChangesItem::Batch { changes, next, .. } = &**item
            {
                let sequence = changes.first().map_or(next.sequence, |first| first.sequence);
                request.from = ChangesFrom::Cursor(ChangesCursor { sequence, ..*next });
            }
        }
        Wanted::Logs(request) | Wanted::Fetch(request) => {
            for (partition, from) in &mut request.partitions.0 {
                if let Some(next) = read.get(partition) {
                    *from = match from {
                        LogFrom::Stored { .. } => {
                            LogFrom::Stored { offset: *next, newest_ms: u64::MAX }
                        }
                        _ => LogFrom::Offset(*next),
                    };
                }
            }
        }
    }
}

fn encode(item: &Item) -> Vec<u8> {
    let mut frames = Vec::new();
    match item {
        Item::Changes(item) => divide(item, MESSAGE_BYTES_MAX, |part| {
            encode_frame(FrameKind::ChangesItem, 0, &mut frames, |body| codec::encode(part, body));
        }),
        Item::Log(item) => {
            encode_frame(FrameKind::LogItem, 0, &mut frames, |body| codec::encode(&**item, body));
        }
    }
    frames
}

/// Splits an item into parts of at most `size_max` bytes, or of one change, and visits each. This
/// is needed because the records of a producer's batch share one sequence number, and may be too
/// many for one message. The cursor passes that number only in the part with the last of those
/// records.
fn divide(item: &ChangesItem, size_max: usize, mut visit: impl FnMut(&ChangesItem)) {
    let &ChangesItem::Batch { ref changes, next, end } = item else { return visit(item) };
    let part = |changes: &[Change], next| ChangesItem::Batch {
        changes: changes.to_vec().into(),
        next,
        end,
    };
    let mut first = 0;
    let mut size = 0;
    for (at, Change { sequence, keyspace, key, version, .. }) in changes.iter().enumerate() {
        let more = CHANGE_BYTES
            + keyspace.len()
            + key.len()
            + version.attributes.len()
            + version.payload.len();
        if first < at && size_max < size + more {
            visit(&part(&changes[first..at], ChangesCursor { sequence: *sequence, ..next }));
            first = at;
            size = 0;
        }
        size += more;
    }
    if first == 0 {
        visit(item);
    } else {
        visit(&part(&changes[first..], next));
    }
}

/// Encodes an item without annotations, which clients of protocol version 1 do not know. The item
/// is copied, because other streams may share it.
fn encode_stripped(item: &Item) -> Vec<u8> {
    encode(&match item {
        Item::Changes(item) => {
            let mut item = ChangesItem::clone(item);
            item.strip_annotations();
            Item::Changes(item.into())
        }
        Item::Log(item) => {
            let mut item = LogItem::clone(item);
            item.strip_annotations();
            Item::Log(item.into())
        }
    })
}

/// For each partition in an item, the offset that follows the item.
fn ends(item: &Item) -> Vec<(u32, u64)> {
    let Item::Log(item) = item else { return Vec::new() };
    let LogItem::Batches(batches) = &**item else { return Vec::new() };
    batches.iter().map(|batch| (batch.partition, batch.next)).collect()
}

/// Waits until the sink has accepted a large item; `false` if the client does not read it.
async fn send_slowly(sink: &mut impl Sink, mut frame: Bytes, memory: &Memory) -> bool {
    let sent = AtomicU64::new(0);
    let sending = async {
        while !frame.is_empty() {
            let piece = frame.split_to(PIECE.min(frame.len()));
            if tokio::time::timeout(STALL_TIMEOUT, sink.send(piece)).await != Ok(true) {
                return false;
            }
            sent.fetch_add(PIECE as u64, Ordering::Relaxed);
        }
        true
    };
    tokio::select! {
        biased;
        is_sent = sending => is_sent,
        () = memory.all.shortage.evicts(|| sent.load(Ordering::Relaxed)) => false,
    }
}

#[cfg(test)]
mod tests {
    use starling_wire::codec::{Blob, WireAttributes, WireStamp};
    use starling_wire::{Action, ChangesRequest, Provenance, RequestId, Version};

    use super::*;

    #[tokio::test]
    async fn one_connection_leaves_room_and_a_slow_one_gives_it_up() {
        const SIZE: usize = 60 << 20;
        let all = Pool::new(128 << 20);
        let plan = MemoryPlan::on_machine(&crate::config::Config::default(), None);
        let [one, two, three] = [(); 3].map(|()| Memory { quota: quota(&plan), all: all.clone() });
        let _first = one.take(SIZE).await;
        assert!(one.try_take(SIZE).is_none());
        let _second = two.try_take(SIZE).unwrap();

        let (mut sink, mut pieces) = tokio::sync::mpsc::channel::<Bytes>(1);
        tokio::spawn(async move {
            while pieces.recv().await.is_some() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
        tokio::select! {
            is_sent = send_slowly(&mut sink, vec![0; SMALL].into(), &one) => assert!(!is_sent),
            _ = three.take(SIZE) => panic!("there is no room"),
        }
    }

    fn change() -> Change {
        Change {
            sequence: 5,
            keyspace: "default".into(),
            key: Blob::default(),
            partition: 0,
            version: Version {
                stamp: WireStamp::default(),
                request: RequestId::default(),
                action: Action::Put,
                attributes: WireAttributes::default(),
                payload: Blob::default(),
            },
            provenance: Provenance::Write,
            previous: None,
            again: None,
        }
    }

    #[test]
    fn changes_that_fit_no_message_are_sent_in_parts_that_skip_nothing() {
        let mut large = change();
        large.version.payload = vec![0; 25 << 20].into();
        let next = ChangesCursor { log: 7, sequence: 6 };
        let item = ChangesItem::Batch { changes: vec![large; 3].into(), next, end: 6 };
        let mut parts = Vec::new();
        divide(&item, MESSAGE_BYTES_MAX, |part| {
            let ChangesItem::Batch { changes, next, .. } = part else { panic!() };
            parts.push((changes.len(), next.sequence));
        });
        assert_eq!(parts, [(2, 5), (1, 6)]);
        assert!(75 << 20 < encode(&Item::Changes(item.into())).len());
    }

    #[test]
    fn a_follower_of_the_local_log_resumes_with_the_item_that_found_no_room() {
        let at = |sequence| ChangesCursor { log: 7, sequence };
        let unsent = ChangesItem::Batch { changes: vec![change()].into(), next: at(9), end: 9 };
        let keyspace = None;
        let prefix = Blob::default();
        let from = ChangesFrom::Now;
        let request = ChangesRequest { keyspace, prefix, partitions: None, from, follow: true };
        let mut wanted = Wanted::Changes(request);
        resume(&mut wanted, &Item::Changes(unsent.into()), &BTreeMap::new());
        assert!(matches!(wanted, Wanted::Changes(it) if it.from == ChangesFrom::Cursor(at(5))));
    }
}
