//! The stream of a client that follows changes.
//!
//! Invariants:
//!
//! - The core sends the next item only once QUIC has accepted the last one: QUIC's flow control is
//!   the back-pressure.
//! - Large items that clients do not read take up a limited amount of memory. Without room for one,
//!   a stream waits for its turn and reads it again. A client that takes no part of one for
//!   [`STALL_TIMEOUT`] loses its stream, and continues with another one when it is ready.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_client::Bytes;
use starling_client::transport::{
    FrameError, FrameKind, FrameReader, SHARED_FRAME_SIZE_MAX, encode_frame, write_frame,
};
use starling_storage::KeyspaceId;
use starling_wire::{
    ChangesCursor, ChangesFrom, ChangesItem, ChangesRequest, ErrorCode, LogFrom, LogItem,
    LogRequest, WireError, codec,
};

use super::FRAME_TIMEOUT;
use crate::access::{Need, Principal, Right};
use crate::driver::{Driver, Item};
use crate::io::CloseCode;
use crate::listeners::local::Feed;

/// Items up to this size do not count towards the budget, in bytes: `limits.subscriptions_max`
/// bounds them.
const SMALL: usize = 1 << 20;
/// Bytes of a large item that are passed to QUIC at a time, and how long each may wait.
const PIECE: usize = 64 << 10;
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// What a client wants to follow.
enum Wanted {
    /// The node's own change log.
    Changes(ChangesRequest),
    /// The logs of partitions.
    Logs(LogRequest),
}

impl Wanted {
    /// The kind of the items that answer it.
    fn kind(&self) -> FrameKind {
        match self {
            Self::Changes(_) => FrameKind::ChangesItem,
            Self::Logs(_) => FrameKind::LogItem,
        }
    }

    fn feed(&self, driver: &Driver) -> Feed {
        match self {
            Self::Changes(request) => Feed::of_changes(driver.clone(), request.clone()),
            Self::Logs(request) => Feed::of_logs(driver.clone(), request.clone()),
        }
    }

    /// Begins anew with `unsent`. Logs of partitions were sent up to the offsets in `read`.
    fn resume(&mut self, unsent: &Item, read: &BTreeMap<u32, u64>) {
        match self {
            Self::Changes(request) => {
                if let Item::Changes(item) = unsent
                    && let ChangesItem::Batch { changes, next, .. } = &**item
                {
                    let sequence = changes.first().map_or(next.sequence, |first| first.sequence);
                    request.from = ChangesFrom::Cursor(ChangesCursor { sequence, ..*next });
                }
            }
            Self::Logs(request) => {
                for (partition, from) in &mut request.partitions.0 {
                    if let Some(next) = read.get(partition) {
                        *from = LogFrom::Offset(*next);
                    }
                }
            }
        }
    }
}

/// Why a stream is no subscription.
enum SubscribeError {
    Frame(FrameError),
    UnexpectedKind,
    /// With the kind of the items that the client expects.
    Malformed(FrameKind, codec::DecodeError),
}

/// Serves a subscription to its end.
pub(super) async fn serve(
    driver: Driver,
    who: Principal,
    connection: quinn::Connection,
    (mut send, receive): (quinn::SendStream, quinn::RecvStream),
) {
    let mut wanted = match tokio::time::timeout(FRAME_TIMEOUT, question(receive)).await {
        Ok(Ok(wanted)) => wanted,
        Ok(Err(SubscribeError::Malformed(kind, error))) => {
            let error = WireError::new(ErrorCode::Malformed, error.to_string());
            return refuse(&mut send, kind, error).await;
        }
        Ok(Err(SubscribeError::Frame(FrameError::Read(_)))) => return,
        Ok(Err(SubscribeError::Frame(error))) => {
            CloseCode::Protocol.close_with(&connection, &error.to_string());
            return;
        }
        Ok(Err(SubscribeError::UnexpectedKind)) | Err(_) => {
            CloseCode::Protocol.close(&connection);
            return;
        }
    };
    if let Err(error) = check(&driver, &who, &wanted) {
        return refuse(&mut send, wanted.kind(), error).await;
    }
    let mut rights = driver.access().watch();
    let mut feed = wanted.feed(&driver);
    let mut read = BTreeMap::new();
    let mut turn = None;
    let stopped = send.stopped();
    tokio::pin!(stopped);
    loop {
        let item = tokio::select! {
            biased;
            _ = &mut stopped => return,
            Ok(()) = rights.changed() => match check(&driver, &who, &wanted) {
                Ok(()) => continue,
                Err(error) => return refuse(&mut send, wanted.kind(), error).await,
            },
            item = feed.next() => item,
            // What it waited for is gone.
            () = tokio::time::sleep(STALL_TIMEOUT), if turn.is_some() => {
                turn = None;
                continue;
            }
        };
        let Some(item) = item else { return };
        let (is_last, frame) = (item.is_last(), encode(&item));
        let size = frame.len();
        if SMALL < size {
            let budget = &driver.config().item_budget;
            let Some(_share) = turn.take().or_else(|| budget.try_take(size)) else {
                wanted.resume(&item, &read);
                drop((frame, item, feed));
                turn = tokio::select! {
                    _ = &mut stopped => return,
                    turn = budget.take(size) => Some(turn),
                };
                feed = wanted.feed(&driver);
                continue;
            };
            read.extend(ends(&item));
            drop(item);
            if !write_slowly(&mut send, frame.into()).await {
                // Frees what QUIC has of it.
                let _ = send.reset(CloseCode::SlowReader.number());
                return;
            }
        } else {
            read.extend(ends(&item));
            if send.write_chunk(frame.into()).await.is_err() {
                return;
            }
        }
        if is_last {
            let _ = send.finish();
            return;
        }
    }
}

fn encode(item: &Item) -> Vec<u8> {
    let mut frame = Vec::new();
    match item {
        Item::Changes(item) => {
            encode_frame(FrameKind::ChangesItem, 0, &mut frame, |body| codec::encode(&**item, body))
        }
        Item::Log(item) => {
            encode_frame(FrameKind::LogItem, 0, &mut frame, |body| codec::encode(&**item, body))
        }
    };
    frame
}

/// How far an item goes in each log.
fn ends(item: &Item) -> Vec<(u32, u64)> {
    let Item::Log(item) = item else { return Vec::new() };
    let LogItem::Batches(batches) = &**item else { return Vec::new() };
    batches.iter().map(|batch| (batch.partition, batch.next)).collect()
}

/// Waits until QUIC has accepted a large item; `false` if the client does not read it.
async fn write_slowly(send: &mut quinn::SendStream, mut frame: Bytes) -> bool {
    while !frame.is_empty() {
        let piece = frame.split_to(PIECE.min(frame.len()));
        let written = tokio::time::timeout(STALL_TIMEOUT, send.write_chunk(piece)).await;
        if !matches!(written, Ok(Ok(()))) {
            return false;
        }
    }
    true
}

async fn refuse(send: &mut quinn::SendStream, kind: FrameKind, error: WireError) {
    // The stream's end says the rest.
    let _ = if kind == FrameKind::LogItem {
        write_frame(send, kind, 0, &LogItem::Error(error)).await
    } else {
        write_frame(send, kind, 0, &ChangesItem::Error(error)).await
    };
    let _ = send.finish();
}

/// Whether a client may follow this.
fn check(driver: &Driver, who: &Principal, wanted: &Wanted) -> Result<(), WireError> {
    let keyspace = match wanted {
        // That of all keyspaces has the users too.
        Wanted::Changes(ChangesRequest { keyspace: None, .. }) => {
            return driver.access().check_need(who, Need::Everywhere(Right::Admin));
        }
        Wanted::Changes(ChangesRequest { keyspace: Some(name), .. }) => name.0.clone(),
        Wanted::Logs(request) => {
            let core = driver.core();
            let found = core.keyspaces().get_id(KeyspaceId(request.keyspace));
            // There is nothing to follow in one that does not exist.
            found.map_or(String::new(), |keyspace| keyspace.settings.name.0.clone())
        }
    };
    driver.access().check_need(who, Need::In(Right::Read, &keyspace))
}

/// Reads what the client wants.
async fn question(receive: quinn::RecvStream) -> Result<Wanted, SubscribeError> {
    let mut reader = FrameReader::exchange(receive, SHARED_FRAME_SIZE_MAX);
    loop {
        if !reader.read().await.map_err(SubscribeError::Frame)? {
            return Err(SubscribeError::Frame(FrameError::Truncated));
        }
        let Some(frame) = reader.next_frame().map_err(SubscribeError::Frame)? else { continue };
        return match frame.kind {
            FrameKind::ChangesRequest => codec::decode(frame.body)
                .map(Wanted::Changes)
                .map_err(|error| SubscribeError::Malformed(FrameKind::ChangesItem, error)),
            FrameKind::LogRequest => codec::decode(frame.body)
                .map(Wanted::Logs)
                .map_err(|error| SubscribeError::Malformed(FrameKind::LogItem, error)),
            _ => Err(SubscribeError::UnexpectedKind),
        };
    }
}

#[cfg(test)]
mod tests {
    use starling_wire::codec::{Blob, WireAttributes, WireStamp};
    use starling_wire::{Action, Change, Provenance, RequestId, Version};

    use super::*;

    #[test]
    fn a_follower_of_the_local_log_resumes_with_the_item_that_found_no_room() {
        let change = Change {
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
        };
        let at = |sequence| ChangesCursor { log: 7, sequence };
        let unsent = ChangesItem::Batch { changes: vec![change].into(), next: at(9), end: 9 };
        let (keyspace, prefix, from) = (None, Blob::default(), ChangesFrom::Now);
        let request = ChangesRequest { keyspace, prefix, partitions: None, from, follow: true };
        let mut wanted = Wanted::Changes(request);
        wanted.resume(&Item::Changes(unsent.into()), &BTreeMap::new());
        assert!(matches!(wanted, Wanted::Changes(it) if it.from == ChangesFrom::Cursor(at(5))));
    }
}
