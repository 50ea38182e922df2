//! A producer's batch as records for the core.
//!
//! Invariants:
//!
//! - A record with a key belongs to the partition of that key, wherever it was sent. Without a key
//!   it gets one that belongs where it was sent, and consumers see none.
//! - The records of a numbered batch have the same request ids whenever and wherever they are sent
//!   again, in every release.
//! - The decoded batches of all producers take bounded memory.

use bytes::Bytes;
use starling_core::producers::{Record, Source};
use starling_event::{Action, Attributes, Partitioning, RequestId};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::write::Target;
use crate::listeners::kafka::batch::{self, Batch};
use crate::listeners::kafka::fetch::{KEYLESS_HEADER, is_reserved};
use crate::listeners::kafka::memory::Share;
use crate::listeners::kafka::messages::Code;

/// Batches larger than this are decoded on another thread, in bytes.
const SMALL_BATCH_MAX: usize = 32 << 10;
/// Taken for a small batch until it is decoded, in KiB: what compresses well may grow a lot.
const SMALL_BATCH_KIB: usize = 2 << 10;
/// About what a record takes up besides its contents until it is written.
const RECORD_BYTES: usize = 512;
/// After the greatest number of a record comes 0.
const NUMBERS: u64 = 1 << 31;

/// A batch, with the memory for it.
pub(super) struct Decoded {
    /// Set if its records are numbered.
    pub(super) source: Option<Source>,
    /// At least one.
    pub(super) records: Vec<Record>,
    _share: Share,
}

impl Decoded {
    /// Whether it can be written in one go with the batch before it.
    pub(super) fn follows(&self, before: &Self) -> bool {
        let next = before.records.last().map(|last| last.request.sequence + 1);
        self.source == before.source
            && (self.source.is_none() || next == Some(self.records[0].request.sequence))
    }
}

/// Decodes a batch, once there is memory for it.
pub(super) async fn decode(target: &Target<'_>, bytes: Bytes) -> Result<Decoded, Code> {
    let (place, memory) = (Place::of(target), &target.kafka.memory);
    if bytes.len() < SMALL_BATCH_MAX {
        let share = memory.batches_kib.take(SMALL_BATCH_KIB).await;
        match decode_small(place, &bytes, share) {
            Err(Code::MessageTooLarge) => {}
            decoded => return decoded,
        }
    }
    let _turn = memory.decoders.take(1).await;
    let size_max = target.kafka.handle.limits().payload_size_max + (1 << 20);
    let decoding = tokio::task::spawn_blocking(move || {
        let batch = batch::decode(&bytes, size_max)?;
        Ok((kib(&batch), place.records(batch)?))
    });
    let (kib, (source, records)) = decoding.await.map_err(|_| Code::Unknown)??;
    let share = memory.batches_kib.take(kib).await;
    Ok(Decoded { source, records, _share: share })
}

/// Decodes a batch if it is small and valid, and there is memory for it now.
pub(super) fn decode_at_once(target: &Target<'_>, bytes: &Bytes) -> Option<Decoded> {
    let pool = &target.kafka.memory.batches_kib;
    let share = (bytes.len() < SMALL_BATCH_MAX).then(|| pool.try_take(SMALL_BATCH_KIB));
    decode_small(Place::of(target), bytes, share??).ok()
}

fn decode_small(place: Place, bytes: &Bytes, mut share: Share) -> Result<Decoded, Code> {
    let batch = batch::decode(bytes, 2 * SMALL_BATCH_MAX)?;
    let spare = SMALL_BATCH_KIB.checked_sub(kib(&batch)).ok_or(Code::MessageTooLarge)?;
    drop(share.split(spare));
    let (source, records) = place.records(batch)?;
    Ok(Decoded { source, records, _share: share })
}

fn kib(batch: &Batch) -> usize {
    let size = batch.records.iter().map(|record| RECORD_BYTES + record.size()).sum::<usize>();
    size.div_ceil(1 << 10)
}

/// Where a batch was sent.
#[derive(Clone, Copy)]
struct Place {
    keyspace: u64,
    partition: u32,
    partitioning: Partitioning,
    /// The client's id in requests, unless the batch is numbered.
    drawn: u64,
}

impl Place {
    fn of(target: &Target<'_>) -> Self {
        Self {
            keyspace: target.keyspace.id.0,
            partition: target.partition,
            partitioning: target.partitioning(),
            drawn: target.kafka.handle.draw(),
        }
    }

    fn records(self, batch: Batch) -> Result<(Option<Source>, Vec<Record>), Code> {
        let Batch { producer, epoch, sequence, records } = batch;
        let hash = |epoch: i16| {
            let place = u64::from(self.partition) << 16 | u64::from(epoch.cast_unsigned());
            let parts = [producer.to_le_bytes(), self.keyspace.to_le_bytes(), place.to_le_bytes()];
            xxh3_64(&parts.concat())
        };
        let (source, client, first) = match u64::try_from(sequence) {
            Ok(first) if 0 <= producer => (Some(Source { id: hash(0), epoch }), hash(epoch), first),
            _ => (None, self.drawn, 0),
        };
        // No client has the id 0.
        let ids = (first..).map(|it| RequestId { client: client.max(1), sequence: it % NUMBERS });
        let records = records.into_iter().zip(ids).map(|(record, id)| self.record(record, id));
        Ok((source, records.collect::<Result<_, _>>()?))
    }

    fn record(self, record: batch::Record, request: RequestId) -> Result<Record, Code> {
        let batch::Record { time_ms, key, value, mut headers } = record;
        headers.retain(|(name, _)| !is_reserved(name));
        let key = key.unwrap_or_else(|| {
            headers.push((KEYLESS_HEADER.to_owned(), None));
            self.key_for(request)
        });
        let attributes = Attributes { produced_ms: u64::try_from(time_ms).ok(), headers };
        let attributes = attributes.encode().map_err(|_| Code::MessageTooLarge)?;
        let action = if value.is_some() { Action::Put } else { Action::Delete };
        Ok(Record { request, key, action, attributes, payload: value.unwrap_or_default() })
    }

    /// A key for a record without one: unique, the same whenever the record is sent again, and in
    /// this partition.
    fn key_for(self, request: RequestId) -> Bytes {
        let unique = [request.client.to_le_bytes(), request.sequence.to_le_bytes()].concat();
        self.partitioning.key_in(self.partition, &format!("{:032x}", xxh3_128(&unique))).into()
    }
}
