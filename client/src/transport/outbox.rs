//! [`Outbox`]: the queue of frames in front of a stream, which writes them in batches.
//!
//! Invariants:
//!
//! - Frames are collected in one buffer while the writer's task sleeps or writes, and sent with a
//!   single write when it runs. There is no timer: under load many frames share a packet, and a
//!   single one leaves without delay.
//! - A frame over [`SHARED_FRAME_SIZE_MAX`] is sent on a unidirectional stream of its own. Its
//!   bytes count until QUIC has taken them.
//! - Small and large frames have separate limits, so a response never waits behind a value. No more
//!   than the limit and one frame are queued: [`Outbox::try_push`] refuses more, [`Outbox::push`]
//!   waits.
//! - After the stream is lost, all pushes fail, including those that wait.
//!
//! It does not know whether the peer has received a frame. The writer's task ends when all clones
//! are dropped.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use quinn::{Connection, SendStream, VarInt, WriteError};
use starling_wire::frame::{FrameKind, SHARED_FRAME_SIZE_MAX, encode_frame};
use tokio::sync::Notify;

/// Default limit of queued bytes.
pub const OUTBOX_SIZE_DEFAULT: usize = 8 << 20;
/// Limit of queued bytes of large frames. This many keep the network busy; more would only take
/// memory.
const LARGE_WAITING_MAX: usize = 8 << 20;
/// Larger buffers are not reused.
const BUFFER_KEPT_MAX: usize = 1 << 20;

/// Why a frame was not accepted. None of it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PushError {
    /// The queue is full.
    #[error("the queue of frames is full")]
    Full,
    /// The stream is lost or closed.
    #[error("the stream is closed")]
    Closed,
}

/// Sends frames on a stream. Clones share the stream.
#[derive(Clone, Debug)]
pub struct Outbox {
    shared: Arc<Shared>,
    _closer: Arc<Closer>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Signals new frames, or that the outbox was closed.
    work: Notify,
    /// Signals that bytes were written, or that the stream was lost.
    room: Notify,
    small_max: usize,
    large_max: usize,
    /// Large frames that the peer has not received completely.
    uploads: AtomicUsize,
}

#[derive(Debug, Default)]
struct State {
    /// Queued small frames, back to back.
    small: Vec<u8>,
    large: Vec<Vec<u8>>,
    /// Bytes of small frames that QUIC has not accepted yet.
    small_waiting: usize,
    /// Bytes of large frames that QUIC has not accepted yet.
    large_waiting: usize,
    /// No more frames are accepted; queued ones are still written.
    closed: bool,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }

    /// Whether there is room for a frame of about `size` bytes.
    fn has_room(&self, state: &State, size: usize) -> bool {
        if size > SHARED_FRAME_SIZE_MAX {
            state.large_waiting < self.large_max
        } else {
            state.small_waiting < self.small_max
        }
    }

    /// Queues an encoded frame.
    fn add(&self, state: &mut State, frame: Vec<u8>) {
        if frame.len() > SHARED_FRAME_SIZE_MAX {
            state.large_waiting += frame.len();
            state.large.push(frame);
            self.uploads.fetch_add(1, Ordering::Relaxed);
        } else {
            state.small_waiting += frame.len();
            state.small.extend(frame);
        }
    }

    /// Notes that QUIC has accepted this many bytes of a large frame, or of small ones.
    fn written(&self, bytes: usize, is_large: bool) {
        let mut state = self.state();
        let (waiting, most) = if is_large {
            (&mut state.large_waiting, self.large_max)
        } else {
            (&mut state.small_waiting, self.small_max)
        };
        let was_full = *waiting >= most;
        *waiting -= bytes;
        let has_room = *waiting < most;
        drop(state);
        if was_full && has_room {
            self.room.notify_waiters();
        }
    }

    fn close(&self) {
        self.state().closed = true;
        self.work.notify_one();
        self.room.notify_waiters();
    }
}

/// Closes the outbox when its last clone is dropped.
#[derive(Debug)]
struct Closer(Arc<Shared>);

impl Drop for Closer {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Outbox {
    /// Creates an outbox for `stream` of `connection` and starts the writer's task. At most
    /// `size_max` bytes of small frames are queued, and no more than that of large ones.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn spawn(connection: Connection, stream: SendStream, size_max: usize) -> Self {
        let large_max = size_max.min(LARGE_WAITING_MAX);
        let shared = Arc::new(Shared { small_max: size_max, large_max, ..Shared::default() });
        tokio::spawn(write_all(shared.clone(), connection, stream));
        Self { _closer: Arc::new(Closer(shared.clone())), shared }
    }

    /// Queues a frame whose body `write_body` appends, if there is room. `size` is the approximate
    /// size of the body in bytes; it decides which limit applies.
    ///
    /// # Errors
    /// [`PushError`].
    ///
    /// # Panics
    /// If the body is over `MESSAGE_SIZE_MAX`.
    pub fn try_push(
        &self,
        kind: FrameKind,
        id: u64,
        size: usize,
        write_body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), PushError> {
        let mut state = self.shared.state();
        if state.closed {
            return Err(PushError::Closed);
        }
        if !self.shared.has_room(&state, size) {
            return Err(PushError::Full);
        }
        // A large frame gets its buffer at once, so that it is not copied again.
        if (SHARED_FRAME_SIZE_MAX + 1..=LARGE_WAITING_MAX).contains(&size) {
            let mut frame = Vec::with_capacity(size + size / 32);
            encode_frame(kind, id, &mut frame, write_body);
            self.shared.add(&mut state, frame);
        } else {
            let start = state.small.len();
            let size = encode_frame(kind, id, &mut state.small, write_body);
            if size > SHARED_FRAME_SIZE_MAX {
                let large = if start == 0 {
                    std::mem::take(&mut state.small)
                } else {
                    state.small.split_off(start)
                };
                self.shared.add(&mut state, large);
                if state.small.capacity() > BUFFER_KEPT_MAX {
                    state.small.shrink_to(BUFFER_KEPT_MAX);
                }
            } else {
                state.small_waiting += size;
            }
        }
        drop(state);
        self.shared.work.notify_one();
        Ok(())
    }

    /// Queues a frame as soon as there is room; see [`Self::try_push`].
    ///
    /// # Errors
    /// [`PushError::Closed`].
    ///
    /// # Panics
    /// If the body is over `MESSAGE_SIZE_MAX`.
    pub async fn push(
        &self,
        kind: FrameKind,
        id: u64,
        size: usize,
        write_body: impl Fn(&mut Vec<u8>),
    ) -> Result<(), PushError> {
        loop {
            match self.try_push(kind, id, size, &write_body) {
                Err(PushError::Full) => self.room(size).await?,
                done => return done,
            }
        }
    }

    /// Waits until there is room for a frame of about `size` bytes. Another caller may use it
    /// first.
    ///
    /// # Errors
    /// [`PushError::Closed`].
    pub async fn room(&self, size: usize) -> Result<(), PushError> {
        loop {
            let told = self.shared.room.notified();
            tokio::pin!(told);
            told.as_mut().enable();
            {
                let state = self.shared.state();
                if state.closed {
                    return Err(PushError::Closed);
                }
                if self.shared.has_room(&state, size) {
                    return Ok(());
                }
            }
            told.await;
        }
    }

    /// Number of queued bytes.
    pub fn waiting(&self) -> usize {
        let state = self.shared.state();
        state.small_waiting + state.large_waiting
    }

    /// Whether the peer has yet to receive part of a large frame.
    pub fn is_uploading(&self) -> bool {
        self.shared.uploads.load(Ordering::Relaxed) > 0
    }

    /// Accepts no more frames. Queued ones are still written, then the stream is finished.
    pub fn close(&self) {
        self.shared.close();
    }

    /// Whether it accepts no more frames.
    pub fn is_closed(&self) -> bool {
        self.shared.state().closed
    }
}

/// The writer's task.
async fn write_all(shared: Arc<Shared>, connection: Connection, mut stream: SendStream) {
    let mut small = Vec::new();
    let mut lost = std::pin::pin!(connection.closed());
    loop {
        let (large, closed) = {
            let mut state = shared.state();
            std::mem::swap(&mut small, &mut state.small);
            (std::mem::take(&mut state.large), state.closed)
        };
        let idle = small.is_empty() && large.is_empty();
        for frame in large {
            tokio::spawn(write_large(shared.clone(), connection.clone(), frame));
        }
        if !small.is_empty() {
            if let Err(error) = stream.write_all(&small).await {
                tracing::debug!(%error, "stream of frames is lost");
                shared.close();
                return;
            }
            shared.written(small.len(), false);
            small.clear();
            if small.capacity() > BUFFER_KEPT_MAX {
                small = Vec::new();
            }
        }
        if idle && closed {
            // This fails only if the stream is already finished or lost.
            let _ = stream.finish();
            return;
        }
        if idle {
            tokio::select! {
                biased;
                () = shared.work.notified() => {}
                _ = &mut lost => {
                    shared.close();
                    return;
                }
            }
        }
    }
}

/// The task of one large frame. The limit of queued bytes bounds the number of these tasks.
async fn write_large(shared: Arc<Shared>, connection: Connection, frame: Vec<u8>) {
    let size = frame.len();
    let sent = async {
        let mut stream = connection.open_uni().await?;
        // Small frames go first.
        stream.set_priority(-1)?;
        stream.write_chunk(frame.into()).await?;
        stream.finish()?;
        Ok::<_, WriteError>(stream)
    };
    let sent = sent.await;
    shared.written(size, true);
    match sent {
        // The upload is over, whatever ended it, even a lost connection.
        Ok(stream) => drop(stream.stopped().await),
        // The peer refuses the frame; its response says why.
        Err(WriteError::Stopped(_) | WriteError::ClosedStream) => {}
        Err(error) => {
            tracing::debug!(%error, "large frame is lost");
            // Otherwise the sender would wait forever for a response.
            connection.close(VarInt::from_u32(0), b"");
            shared.close();
        }
    }
    shared.uploads.fetch_sub(1, Ordering::Relaxed);
}
