//! [`Room`]: the memory for values on their way to and from clients.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::StatusCode;
use bytes::BytesMut;
use futures_util::StreamExt;
use starling_client::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::problem::Problem;
use crate::listeners::shortage::Shortage;

/// Longest pause of a client that sends a body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long slow clients may take to free their room, in milliseconds.
const EVICTION_MS: usize = 500;
/// Smaller bodies are not counted: connections bound them.
pub(super) const SMALL: usize = 16 << 10;

#[derive(Clone, Debug)]
pub(super) struct Room {
    free: Arc<Semaphore>,
    pub(super) shortage: Shortage,
}

/// Bytes with the room that they take up.
pub(super) struct Held<T, R>(pub(super) T, pub(super) R);

impl<T: AsRef<[u8]>, R> AsRef<[u8]> for Held<T, R> {
    fn as_ref(&self) -> &[u8] {
        self.0.as_ref()
    }
}

impl Room {
    /// Room for this many bytes.
    pub(super) fn new(bytes: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(bytes)), shortage: Shortage::new() }
    }

    /// Takes room from slow clients, unless `size` bytes are free. It does not wait for other
    /// clients, because the caller has these bytes in memory already.
    pub(super) async fn make_way(&self, size: usize) {
        let is_short = || self.free.available_permits() < size;
        if is_short() && self.shortage.report() {
            for _ in 0..EVICTION_MS {
                tokio::time::sleep(Duration::from_millis(1)).await;
                if !is_short() {
                    return;
                }
            }
        }
    }

    /// Takes room for `size` bytes, if there is some now.
    pub(super) fn take(&self, size: usize) -> Result<OwnedSemaphorePermit, Problem> {
        let taken = u32::try_from(size)
            .ok()
            .and_then(|size| self.free.clone().try_acquire_many_owned(size).ok());
        taken.ok_or_else(|| {
            self.shortage.report();
            Problem::overloaded("the node has too many large values in memory")
        })
    }

    /// Counts a value until it is sent, if need be at the cost of slow clients.
    pub(super) async fn hold_value(&self, bytes: Bytes) -> Result<Bytes, Problem> {
        if SMALL < bytes.len() {
            self.make_way(bytes.len()).await;
        }
        self.hold(bytes)
    }

    /// Counts an answer until it is sent.
    pub(super) fn hold(&self, bytes: Bytes) -> Result<Bytes, Problem> {
        if bytes.len() <= SMALL {
            return Ok(bytes);
        }
        let permit = self.take(bytes.len())?;
        Ok(Bytes::from_owner(Held(bytes, permit)))
    }

    /// Reads a body of at most `limit` bytes.
    pub(super) async fn read(&self, body: Body, limit: usize) -> Result<Bytes, Problem> {
        let too_large = || {
            let detail = format!("the body has more than {limit} bytes");
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "PayloadTooLarge", detail)
        };
        // Before it is sent, if the client waits for that.
        if (limit as u64) < body.size_hint().lower() {
            return Err(too_large());
        }
        let mut chunks = body.into_data_stream();
        let mut bytes = BytesMut::new();
        let mut permit = self.take(0)?;
        let arrived = AtomicU64::new(0);
        let mut evicted = pin!(self.shortage.evicts(|| arrived.load(Ordering::Relaxed)));
        loop {
            let next = tokio::select! {
                biased;
                () = &mut evicted, if SMALL < bytes.len() => {
                    return Err(cut_off("the body arrives too slowly, and others need its memory"));
                }
                next = tokio::time::timeout(READ_TIMEOUT, chunks.next()) => next,
            };
            let next = next.map_err(|_| cut_off("the rest of the body did not arrive in time"))?;
            let Some(chunk) = next else { break };
            let chunk = chunk.map_err(|error| cut_off(&error.to_string()))?;
            let size = bytes.len() + chunk.len();
            if limit < size {
                return Err(too_large());
            }
            if SMALL < size {
                let lacking = size - permit.num_permits();
                self.make_way(lacking).await;
                permit.merge(self.take(lacking)?);
            }
            arrived.store(size as u64, Ordering::Relaxed);
            bytes.extend_from_slice(&chunk);
        }
        Ok(Bytes::from_owner(Held(bytes, permit)))
    }
}

fn cut_off(detail: &str) -> Problem {
    Problem::new(StatusCode::REQUEST_TIMEOUT, "Malformed", detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn room_is_taken_until_the_bytes_are_gone() {
        const ROOM_BYTES: usize = 1 << 20;
        let room = Room::new(ROOM_BYTES);
        let free = || room.free.available_permits();
        let large = Bytes::from(vec![7; ROOM_BYTES / 2 + 1]);
        let held = room.hold(large.clone()).unwrap();
        assert!(room.hold(large.clone()).is_err());
        let part = held.slice(..9);
        drop(held);
        assert!(room.hold(large.clone()).is_err(), "a part keeps all of it");
        drop(part);
        assert_eq!(free(), ROOM_BYTES);

        assert!(room.read(Body::from("12345"), 4).await.is_err());
        let read = room.read(Body::from("1234"), 4).await.unwrap();
        assert_eq!((&read[..], free()), (&b"1234"[..], ROOM_BYTES));
        let read = room.read(Body::from(vec![7_u8; SMALL + 1]), SMALL + 1).await.unwrap();
        assert_eq!(free(), ROOM_BYTES - SMALL - 1);
        drop(read);
        assert_eq!(free(), ROOM_BYTES);
    }
}
