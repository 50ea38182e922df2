//! Skims a producer's request that is too large to hold, so that each of its batches can be refused.
//! Clients whose connection is closed instead repeat the request for ever, and say nothing.

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, Take};

use super::error::ConnectionError;
use super::messages::{Api, PRODUCE, RequestHeader};
use super::protocol::{Malformed, Reader, Wire, Writer};
use super::topic_ids::{PRODUCE_BY_ID, TopicId};
use crate::io::repeats::Repeats;

/// No field but the records takes more, in bytes.
const FIELD_SIZE_MAX: usize = 33 << 10;
/// Most bytes of a request without its records.
const KEPT_MAX: usize = 512 << 10;

static REFUSED: Repeats = Repeats::new();

struct Skimmer<S> {
    stream: Take<S>,
    /// What has arrived, and was not looked at.
    reader: Reader,
    kept: Writer,
}

impl<S: AsyncRead + Unpin> Skimmer<S> {
    async fn fill(&mut self) -> Result<(), ConnectionError> {
        if KEPT_MAX < self.kept.bytes.len() {
            return Err(Malformed("it has too many items").into());
        }
        if self.reader.bytes.len() < FIELD_SIZE_MAX && self.stream.limit() > 0 {
            let mut bytes = self.reader.bytes.to_vec();
            (&mut self.stream).take(FIELD_SIZE_MAX as u64).read_to_end(&mut bytes).await?;
            self.reader.bytes = bytes.into();
        }
        Ok(())
    }

    async fn keep<T>(
        &mut self,
        read: fn(&mut Reader) -> Result<T, Malformed>,
    ) -> Result<T, ConnectionError> {
        self.fill().await?;
        let before = self.reader.bytes.clone();
        let field = read(&mut self.reader)?;
        self.kept.bytes.extend_from_slice(&before[..before.len() - self.reader.bytes.len()]);
        Ok(field)
    }

    async fn keep_field<T: Wire>(&mut self) -> Result<T, ConnectionError> {
        self.keep(|reader| T::read(reader, 0)).await
    }

    async fn keep_count(&mut self) -> Result<usize, ConnectionError> {
        Ok(self.keep(|reader| reader.length(false)).await?.unwrap_or_default())
    }

    async fn skip(&mut self, size: usize) -> Result<(), ConnectionError> {
        let arrived = size.min(self.reader.bytes.len());
        self.reader.bytes.advance(arrived);
        let mut rest = (&mut self.stream).take((size - arrived) as u64);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await?;
        Ok(())
    }
}

/// The request of this size that comes next, with empty batches.
///
/// # Errors
/// It is not a producer's request.
pub(super) async fn skim(
    stream: &mut (impl AsyncRead + Unpin),
    size: i32,
) -> Result<Bytes, ConnectionError> {
    let mut stream = stream.take(u64::try_from(size).map_err(|_| ConnectionError::Size(size))?);
    // No more than this: a client of another protocol may be waiting already.
    let mut header = vec![0; 8];
    stream.read_exact(&mut header).await?;
    let RequestHeader { api, version, .. } =
        Wire::read(&mut Reader::new(header.clone().into()), 0)?;
    let api = Api::of(api)
        .filter(|it| it.key == PRODUCE && (it.versions.0..=it.versions.1).contains(&version));
    let flexible = api.ok_or(ConnectionError::Size(size))?.flexible_from <= version;
    let (reader, kept) =
        (Reader::new(Bytes::new()), Writer { bytes: header, flexible, ..Writer::default() });
    let mut from = Skimmer { stream, reader, kept };
    let client: Option<String> = from.keep_field().await?;
    from.reader.flexible = flexible;
    from.keep(Reader::tagged_fields).await?;
    // The transaction, the acks and the timeout.
    from.keep_field::<Option<String>>().await?;
    from.keep(|reader| reader.take(2 + 4)).await?;
    for _ in 0..from.keep_count().await? {
        if version < PRODUCE_BY_ID {
            from.keep_field::<String>().await?;
        } else {
            from.keep_field::<TopicId>().await?;
        }
        for _ in 0..from.keep_count().await? {
            from.keep_field::<i32>().await?;
            let records = from.reader.length(false)?.unwrap_or_default();
            from.skip(records).await?;
            Bytes::new().write(&mut from.kept, version);
            from.keep(Reader::tagged_fields).await?;
        }
        from.keep(Reader::tagged_fields).await?;
    }
    from.keep(Reader::tagged_fields).await?;
    from.skip(usize::MAX).await?;
    if let Some(times) = REFUSED.note(&()) {
        tracing::warn!(
            ?client,
            size,
            times,
            "refused a producer's request that is over kafka.request_size_max"
        );
    }
    Ok(from.kept.bytes.into())
}
