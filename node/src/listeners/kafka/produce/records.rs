//! A producer's batch as single records, for a keyspace that is not a topic.
//!
//! Invariants:
//!
//! - A record with a key belongs to the partition of that key, wherever it was sent. Without a key
//!   it gets one that belongs where it was sent, and consumers see none.
//! - The decoded batches of all producers take bounded memory.

use bytes::Bytes;
use starling_core::producers::Record;
use starling_event::{Action, Attributes, Partitioning, RequestId};
use starling_storage::batch::{Batch, KEYLESS_HEADER, Record as Sent, SEQUENCES};
use xxhash_rust::xxh3::xxh3_128;

use super::decoded::{Decoded, Numbers};
use super::write::Target;
use crate::listeners::kafka::batch;
use crate::listeners::kafka::headers::{is_reserved, without_copied};
use crate::listeners::kafka::memory::Share;
use crate::listeners::kafka::messages::Code;

/// Batches larger than this are decoded on another thread, in bytes.
const SMALL_BATCH_MAX: usize = 32 << 10;
/// Taken for a small batch until it is decoded, in KiB: what compresses well may grow a lot.
const SMALL_BATCH_KIB: usize = 2 << 10;
/// About what a record takes up besides its contents until it is written, and what a header does.
const RECORD_BYTES: usize = 512;
const HEADER_BYTES: usize = 50;

/// Decodes a batch, once there is memory for it.
pub(super) async fn decode(target: &Target<'_>, bytes: Bytes) -> Result<Decoded, Code> {
    let (place, memory) = (Place::of(target, &bytes)?, &target.kafka.memory);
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
        let (batch, kib) = open(&bytes, size_max)?;
        Ok::<_, Code>((kib, place.records(&batch)?))
    });
    let (kib, records) = decoding.await.map_err(|_| Code::NotLeaderOrFollower)??;
    let share = memory.batches_kib.take(kib).await;
    Ok(Decoded { numbers: place.numbers, records, _share: Some(share) })
}

/// Decodes a batch if it is small and valid, and there is memory for it now.
pub(super) fn decode_at_once(target: &Target<'_>, bytes: &Bytes) -> Option<Decoded> {
    let pool = &target.kafka.memory.batches_kib;
    let share = (bytes.len() < SMALL_BATCH_MAX).then(|| pool.try_take(SMALL_BATCH_KIB));
    decode_small(Place::of(target, bytes).ok()?, bytes, share??).ok()
}

fn decode_small(place: Place, bytes: &Bytes, mut share: Share) -> Result<Decoded, Code> {
    let (batch, kib) = open(bytes, 2 * SMALL_BATCH_MAX)?;
    let spare = SMALL_BATCH_KIB.checked_sub(kib).ok_or(Code::MessageTooLarge)?;
    share.release(spare);
    Ok(Decoded { numbers: place.numbers, records: place.records(&batch)?, _share: Some(share) })
}

/// A valid batch, and how many KiB it takes up as records.
fn open(bytes: &Bytes, size_max: usize) -> Result<(Batch, usize), Code> {
    let (mut size, sized) = (0, |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len));
    let batch = batch::check(bytes, size_max, |record| {
        let headers = record.headers().map(|(name, it)| HEADER_BYTES + name.len() + sized(it));
        size += RECORD_BYTES + sized(record.key) + sized(record.value) + headers.sum::<usize>();
        Ok(())
    })?;
    Ok((batch, size.div_ceil(1 << 10)))
}

/// Where a batch was sent.
#[derive(Clone, Copy)]
struct Place {
    partition: u32,
    partitioning: Partitioning,
    numbers: Numbers,
    can_expire: bool,
}

impl Place {
    fn of(target: &Target<'_>, bytes: &Bytes) -> Result<Self, Code> {
        let numbers = Numbers::of(target, &target.head_of(bytes)?);
        Ok(Self {
            partition: target.partition,
            partitioning: target.partitioning(),
            numbers,
            can_expire: super::can_expire(target.kafka),
        })
    }

    fn records(self, batch: &Batch) -> Result<Vec<Record>, Code> {
        let Numbers { client, first, .. } = self.numbers;
        let ids = (first..).map(|number| RequestId { client, sequence: number % SEQUENCES });
        batch.records().zip(ids).map(|(record, id)| self.record(batch, &record?, id)).collect()
    }

    fn record(self, batch: &Batch, record: &Sent<'_>, request: RequestId) -> Result<Record, Code> {
        super::check_ttl(record, self.can_expire)?;
        let share = |part| batch.share(part);
        let own = without_copied(record).into_iter().filter(|(name, _)| !is_reserved(name));
        let headers = own.chain(record.key.is_none().then_some((KEYLESS_HEADER, None)));
        let headers = headers.map(|(name, value)| (name.to_owned(), value.map(share))).collect();
        let attributes = Attributes { produced_ms: u64::try_from(record.time_ms).ok(), headers };
        Ok(Record {
            request,
            key: record.key.map_or_else(|| self.key_for(request), share),
            action: if record.value.is_some() { Action::Put } else { Action::Delete },
            attributes: attributes.encode().map_err(|_| Code::MessageTooLarge)?,
            payload: record.value.map_or_default(share),
        })
    }

    /// A key for a record without one: unique, the same whenever the record is sent again, and in
    /// this partition.
    fn key_for(self, request: RequestId) -> Bytes {
        let unique = [request.client.to_le_bytes(), request.sequence.to_le_bytes()].concat();
        self.partitioning.key_in(self.partition, &format!("{:032x}", xxh3_128(&unique))).into()
    }
}
