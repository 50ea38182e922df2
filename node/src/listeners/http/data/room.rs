//! [`Room`]: the memory for values on their way to and from clients.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::StatusCode;
use bytes::BytesMut;
use futures_util::StreamExt;
use starling_client::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::problem::Problem;

/// Most bytes of all bodies.
pub(super) const ROOM_BYTES: usize = 128 << 20;
/// Longest pause of a client that sends a body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Smaller answers are not counted: connections bound them.
const SMALL: usize = 16 << 10;

#[derive(Clone, Debug)]
pub(super) struct Room(Arc<Semaphore>);

impl Default for Room {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(ROOM_BYTES)))
    }
}

/// Bytes with the room that they take up.
pub(super) struct Held<T, R>(pub(super) T, pub(super) R);

impl<T: AsRef<[u8]>, R> AsRef<[u8]> for Held<T, R> {
    fn as_ref(&self) -> &[u8] {
        self.0.as_ref()
    }
}

impl Room {
    /// Takes room for `size` bytes, if there is some now.
    pub(super) fn take(&self, size: usize) -> Result<OwnedSemaphorePermit, Problem> {
        let taken = u32::try_from(size)
            .ok()
            .and_then(|size| self.0.clone().try_acquire_many_owned(size).ok());
        taken.ok_or_else(|| Problem::overloaded("the node has too many large values in memory"))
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
        while let Some(chunk) = tokio::time::timeout(READ_TIMEOUT, chunks.next())
            .await
            .map_err(|_| cut_off("the rest of the body did not arrive in time"))?
        {
            let chunk = chunk.map_err(|error| cut_off(&error.to_string()))?;
            if limit < bytes.len() + chunk.len() {
                return Err(too_large());
            }
            permit.merge(self.take(chunk.len())?);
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
        let room = Room::default();
        let free = || room.0.available_permits();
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
        assert_eq!((&read[..], free()), (&b"1234"[..], ROOM_BYTES - 4));
        drop(read);
        assert_eq!(free(), ROOM_BYTES);
    }
}
