//! Frames on QUIC's streams; [`starling_wire::frame`] has their layout.
//!
//! Invariants:
//!
//! - Memory grows with the bytes that arrive, never with the length they claim.
//! - On a shared stream, a frame has at most [`SHARED_FRAME_SIZE_MAX`] bytes. A longer one travels
//!   alone on a unidirectional stream. A budget limits the bytes of all those that are being
//!   received.
//!
//! It does not decode bodies, nor match responses to requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::{ReadError, ReadExactError, RecvStream, SendStream, WriteError};
use starling_wire::codec::{self, bincode::Encode};
use starling_wire::frame::{
    FRAME_SIZE_MAX, Frame, FrameDecoder, FrameKind, HEADER_SIZE, InvalidFrame,
    SHARED_FRAME_SIZE_MAX, encode_frame, parse_header,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Chunks that a reader takes from the stream at a time.
const READ_CHUNKS: usize = 16;
/// The buffer of a large frame grows by this many times what has arrived. Each step copies it.
const GROWTH: usize = 128;
/// Slowest accepted rate of a large frame, in bytes per second. Every frame has an extra minute.
const BYTES_PER_SECOND_MIN: usize = 64 << 10;
const BODY_TIMEOUT_MIN: Duration = Duration::from_mins(1);

/// The peer violated the framing, or the stream was lost. The stream cannot be used any more.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The peer violated the framing.
    #[error(transparent)]
    Invalid(#[from] InvalidFrame),
    /// The stream ended within a frame.
    #[error("the stream ended within a frame")]
    Truncated,
    /// Bytes follow the one frame of its stream.
    #[error("bytes follow a frame that should be alone")]
    Trailing,
    /// The stream or its connection was lost.
    #[error("cannot read: {0}")]
    Read(#[from] ReadError),
}

/// Reads the frames of a stream. Call [`FrameReader::read`], then [`FrameReader::next_frame`] until
/// it returns `None`, and repeat.
#[derive(Debug)]
pub struct FrameReader {
    source: Source,
    decoder: FrameDecoder,
}

#[derive(Debug)]
enum Source {
    Quic(RecvStream),
    Local(mpsc::Receiver<Bytes>),
}

impl FrameReader {
    /// Reads a shared stream, with frames of up to [`SHARED_FRAME_SIZE_MAX`].
    pub fn shared(stream: RecvStream) -> Self {
        Self { source: Source::Quic(stream), decoder: FrameDecoder::new(SHARED_FRAME_SIZE_MAX) }
    }

    /// Reads a stream for one exchange, with frames of up to `frame_size_max`, but at most
    /// [`FRAME_SIZE_MAX`].
    pub fn exchange(stream: RecvStream, frame_size_max: usize) -> Self {
        Self {
            source: Source::Quic(stream),
            decoder: FrameDecoder::new(frame_size_max.min(FRAME_SIZE_MAX)),
        }
    }

    /// Reads what a [`LocalNode`](super::LocalNode) sends for a subscription.
    pub fn local(chunks: mpsc::Receiver<Bytes>) -> Self {
        Self { source: Source::Local(chunks), decoder: FrameDecoder::new(FRAME_SIZE_MAX) }
    }

    /// Waits for bytes; `false` if the stream has ended after a complete frame. Cancel-safe.
    ///
    /// # Errors
    /// [`FrameError::Read`] if the stream is lost, [`FrameError::Truncated`] if it ended within a
    /// frame.
    pub async fn read(&mut self) -> Result<bool, FrameError> {
        let mut chunks = [const { Bytes::new() }; READ_CHUNKS];
        let count = match &mut self.source {
            Source::Quic(stream) => stream.read_chunks(&mut chunks).await?,
            Source::Local(source) => source.recv().await.map(|chunk| {
                chunks[0] = chunk;
                1
            }),
        };
        let Some(count) = count else {
            return if self.decoder.is_empty() { Ok(false) } else { Err(FrameError::Truncated) };
        };
        for chunk in &chunks[..count] {
            self.decoder.push(chunk);
        }
        Ok(true)
    }

    /// The size of the next frame in bytes, even if it is incomplete; `None` if not even its header
    /// has been read.
    ///
    /// # Errors
    /// As for [`FrameReader::next_frame`].
    pub fn next_size(&self) -> Result<Option<usize>, FrameError> {
        Ok(self.decoder.next_size()?)
    }

    /// The next frame that has been read; `None` if [`FrameReader::read`] has to be called first.
    ///
    /// # Errors
    /// [`FrameError::Invalid`] if the peer violates the framing.
    pub fn next_frame(&mut self) -> Result<Option<Frame<'_>>, FrameError> {
        Ok(self.decoder.next_frame()?)
    }
}

/// Limits the memory for large frames. All connections of a process share one budget.
#[derive(Clone, Debug)]
pub struct LargeFrameBudget {
    free: Arc<Semaphore>,
    bytes: usize,
}

/// A part of a [`LargeFrameBudget`]. Dropping it returns it.
#[derive(Debug)]
pub struct BudgetShare(OwnedSemaphorePermit);

impl BudgetShare {
    /// Returns what is over `size` bytes.
    pub fn shrink(&mut self, size: usize) {
        let surplus = self.0.num_permits().saturating_sub(units(size) as usize);
        drop(self.0.split(surplus));
    }
}

/// Bytes per permit: a semaphore acquires at most `u32::MAX` permits per call.
const BUDGET_UNIT: usize = 1 << 10;

impl LargeFrameBudget {
    /// A budget of `bytes`, but at least enough for one frame.
    pub fn new(bytes: usize) -> Self {
        Self::of_size(bytes.max(FRAME_SIZE_MAX))
    }

    /// A budget of `bytes`. A frame that is larger takes all of it.
    pub fn of_size(bytes: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(bytes.div_ceil(BUDGET_UNIT))), bytes }
    }

    /// Waits until there is room for `size` bytes, at most [`FRAME_SIZE_MAX`].
    ///
    /// # Panics
    /// Never: the semaphore is never closed.
    pub async fn take(&self, size: usize) -> BudgetShare {
        let share = self.free.clone().acquire_many_owned(units(size.min(self.bytes))).await;
        BudgetShare(share.expect("never closed"))
    }

    /// A share of `size` bytes, if there is room now.
    pub fn try_take(&self, size: usize) -> Option<BudgetShare> {
        self.free.clone().try_acquire_many_owned(units(size.min(self.bytes))).ok().map(BudgetShare)
    }
}

fn units(size: usize) -> u32 {
    let size = size.min(FRAME_SIZE_MAX);
    u32::try_from(size.div_ceil(BUDGET_UNIT)).expect("FRAME_SIZE_MAX is less")
}

/// A frame from a stream of its own. Dropping it returns its share of the budget.
#[derive(Debug)]
pub struct LargeFrame {
    id: u64,
    kind: FrameKind,
    body: Bytes,
    _share: BudgetShare,
}

impl LargeFrame {
    /// Reads the only frame of a unidirectional stream, once the budget has room for it.
    ///
    /// # Errors
    /// [`FrameError`] if the peer violates the framing or the stream is lost.
    pub async fn read(
        stream: &mut RecvStream,
        budget: &LargeFrameBudget,
    ) -> Result<Self, FrameError> {
        LargeFrameHead::read(stream).await?.read_body(stream, budget, || ()).await
    }

    /// The body, to keep parts of it without a copy.
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// The frame.
    pub fn frame(&self) -> Frame<'_> {
        Frame { id: self.id, kind: self.kind, body: &self.body }
    }
}

/// The header of a large frame, read before memory is reserved for the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LargeFrameHead {
    /// Matches a response to its request.
    pub id: u64,
    /// The kind of the body.
    pub kind: FrameKind,
    /// Size of the whole frame, in bytes.
    pub size: usize,
}

impl LargeFrameHead {
    /// Reads the header of the only frame of a unidirectional stream.
    ///
    /// # Errors
    /// As for [`LargeFrame::read`].
    pub async fn read(stream: &mut RecvStream) -> Result<Self, FrameError> {
        let mut header = [0; HEADER_SIZE];
        read_exact(stream, &mut header).await?;
        let parsed = parse_header(&header, FRAME_SIZE_MAX)?;
        let (size, id, kind) = parsed.expect("the header is whole");
        Ok(Self { id, kind, size })
    }

    /// Timeout for the body. It allows for slow networks, but the body holds memory that others
    /// need.
    pub fn body_timeout(&self) -> Duration {
        BODY_TIMEOUT_MIN + Duration::from_secs((self.size / BYTES_PER_SECOND_MIN) as u64)
    }

    /// Reads the body, once the budget has room for it. Calls `arrived` for every piece.
    ///
    /// # Errors
    /// As for [`LargeFrame::read`].
    pub async fn read_body(
        self,
        stream: &mut RecvStream,
        budget: &LargeFrameBudget,
        arrived: impl Fn(),
    ) -> Result<LargeFrame, FrameError> {
        let Self { id, kind, size } = self;
        let share = budget.take(size).await;
        let body_size = size - HEADER_SIZE;
        let mut body = Vec::new();
        while body.len() < body_size {
            let wanted = body_size - body.len();
            let chunk = stream.read_chunk(wanted, true).await?.ok_or(FrameError::Truncated)?;
            if body.capacity() - body.len() < chunk.bytes.len() {
                body.reserve_exact(wanted.min(GROWTH * (body.len() + chunk.bytes.len())));
            }
            body.extend_from_slice(&chunk.bytes);
            arrived();
        }
        if stream.read_chunk(1, true).await?.is_some() {
            return Err(FrameError::Trailing);
        }
        Ok(LargeFrame { id, kind, body: body.into(), _share: share })
    }
}

async fn read_exact(stream: &mut RecvStream, bytes: &mut [u8]) -> Result<(), FrameError> {
    stream.read_exact(bytes).await.map_err(|error| match error {
        ReadExactError::FinishedEarly(_) => FrameError::Truncated,
        ReadExactError::ReadError(error) => FrameError::Read(error),
    })
}

/// Writes one frame to a stream for one exchange, and waits until QUIC has accepted it: its flow
/// control is the back-pressure.
///
/// # Errors
/// The error of QUIC if the stream or the connection is lost.
pub async fn write_frame<T: Encode>(
    stream: &mut SendStream,
    kind: FrameKind,
    id: u64,
    message: &T,
) -> Result<(), WriteError> {
    let mut bytes = Vec::new();
    encode_frame(kind, id, &mut bytes, |body| codec::encode(message, body));
    stream.write_chunk(bytes.into()).await
}
