//! A producer's batch for a topic, which keeps it as it came.
//!
//! Invariants:
//!
//! - Every record is checked: each replica and each consumer will read it.
//! - Nothing is allocated for a record, unless the batch has to be rewritten.

use bytes::Bytes;
use starling_core::producers::Record;
use starling_storage::batch::{Batch, Head, NewRecord, Writer};

use super::decoded::{Decoded, Numbers};
use super::write::Target;
use crate::listeners::kafka::messages::Code;
use crate::listeners::kafka::{batch, headers};

/// Batches whose records may take more than this are checked on another thread, in bytes.
const SMALL_MAX: usize = 256 << 10;
/// A compressed batch of more than this is not expected to be small, in bytes.
const SMALL_COMPRESSED_MAX: usize = 32 << 10;

/// What a topic asks of a batch.
#[derive(Clone, Copy)]
struct Rules {
    payload_size_max: usize,
    needs_keys: bool,
}

/// Checks a batch, and waits for memory if it has to be rewritten.
pub(super) async fn decode(target: &Target<'_>, bytes: Bytes) -> Result<Decoded, Code> {
    let (head, mended) = check(target, &bytes).await?;
    let Some(mended) = mended else { return Ok(decoded(target, &head, bytes)) };
    let share = target.kafka.memory.batches_kib.take(mended.len().div_ceil(1 << 10)).await;
    Ok(Decoded { _share: Some(share), ..decoded(target, &head, mended) })
}

/// Checks a batch; `None` unless it can be written as it came.
pub(super) async fn decode_as_it_came(target: &Target<'_>, bytes: Bytes) -> Option<Decoded> {
    let (head, mended) = check(target, &bytes).await.ok()?;
    mended.is_none().then(|| decoded(target, &head, bytes))
}

fn decoded(target: &Target<'_>, head: &Head, bytes: Bytes) -> Decoded {
    let numbers = Numbers::of(target, head);
    Decoded { numbers, records: vec![Record::of_batch(numbers.client, head, bytes)], _share: None }
}

/// The head of a valid batch, and what takes its place if it cannot be stored as it came.
async fn check(target: &Target<'_>, bytes: &Bytes) -> Result<(Head, Option<Bytes>), Code> {
    let rules = Rules {
        payload_size_max: target.kafka.handle.limits().payload_size_max,
        needs_keys: target.keyspace.settings.kind.compaction_lag_ms().is_some(),
    };
    if rules.payload_size_max < bytes.len() {
        return Err(Code::MessageTooLarge);
    }
    let head = target.head_of(bytes)?;
    if bytes.len() <= if head.compression == 0 { SMALL_MAX } else { SMALL_COMPRESSED_MAX } {
        match rules.check(bytes, SMALL_MAX) {
            Err(Code::MessageTooLarge) => {}
            mended => return Ok((head, mended?)),
        }
    }
    let _turn = target.kafka.memory.decoders.take(1).await;
    let (bytes, size_max) = (bytes.clone(), rules.payload_size_max + (1 << 20));
    let checking = tokio::task::spawn_blocking(move || rules.check(&bytes, size_max));
    Ok((head, checking.await.map_err(|_| Code::NotLeaderOrFollower)??))
}

impl Rules {
    fn check(self, bytes: &Bytes, size_max: usize) -> Result<Option<Bytes>, Code> {
        let (mut count, mut is_in_order, mut has_copied_headers) = (0, true, false);
        let batch = batch::check(bytes, size_max, |record| {
            is_in_order &= record.place == count;
            has_copied_headers |= headers::has_copied(record);
            count += 1;
            // Topics and times to live come with the same data format.
            super::check_ttl(record, true)?;
            // A topic has no due values, and its queues would hand out such a record at once.
            let is_due = !headers::has_copied(record)
                && record.headers().any(|(name, _)| name == starling_event::DUE_HEADER);
            if is_due || (self.needs_keys && record.key.is_none()) {
                Err(Code::InvalidRecord)
            } else if self.payload_size_max < record.value.map_or(0, <[u8]>::len) {
                Err(Code::MessageTooLarge)
            } else {
                Ok(())
            }
        })?;
        if is_in_order
            && i64::from(batch.head.last_place) + 1 == count
            && !batch.has_several_frames()
            && !has_copied_headers
        {
            return Ok(None);
        }
        let mended =
            rewritten(&batch, self.payload_size_max).filter(|it| it.len() <= self.payload_size_max);
        mended.map(Some).ok_or(Code::MessageTooLarge)
    }
}

/// The records of a valid batch at the places 0, 1, .., without the headers that their producer has
/// only copied. The batch is compressed only if it would otherwise be larger than `size_max`.
fn rewritten(batch: &Batch, size_max: usize) -> Option<Bytes> {
    let mut writer = None;
    for (offset, record) in (0..).zip(batch.records().flatten()) {
        let (time_ms, key, value) = (record.time_ms, record.key, record.value);
        let headers = &headers::without_copied(&record);
        writer.get_or_insert_with(|| Writer::like(&batch.head, time_ms)).push(NewRecord {
            offset,
            time_ms,
            key,
            value,
            headers,
        });
    }
    writer.map(|writer| writer.finish_within(size_max))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: Rules = Rules { payload_size_max: 1000, needs_keys: false };

    fn batch(places: &[u64], key: Option<&[u8]>) -> Bytes {
        let mut writer = Writer::new(0, 5).numbered(7, 1, 40);
        for &offset in places {
            writer.push(NewRecord { offset, time_ms: 5, key, value: Some(b"v"), headers: &[] });
        }
        writer.finish()
    }

    #[test]
    fn only_a_misnumbered_batch_is_rewritten() {
        let right = batch(&[0, 1, 2], None);
        assert_eq!(RULES.check(&right, SMALL_MAX), Ok(None));
        for places in [[0, 0, 0], [0, 2, 2], [3, 4, 5]] {
            assert_eq!(RULES.check(&batch(&places, None), SMALL_MAX), Ok(Some(right.clone())));
        }
    }

    #[test]
    fn a_compacted_topic_needs_keys() {
        let rules = Rules { needs_keys: true, ..RULES };
        assert_eq!(rules.check(&batch(&[0], None), SMALL_MAX), Err(Code::InvalidRecord));
        assert_eq!(rules.check(&batch(&[0], Some(b"")), SMALL_MAX), Ok(None));
    }
}
