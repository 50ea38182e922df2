//! Checks the batches of producers. `starling_storage::batch` has their format.
//!
//! Invariants:
//!
//! - A batch is untrusted: what it decompresses to is bounded, and so is the number of its headers.

use bytes::Bytes;
use starling_storage::batch::{Batch, BatchError, Record};

use super::messages::Code;

/// A batch that may grow to this many bytes may have one header. Headers take up much more memory
/// than they have bytes.
const BYTES_PER_HEADER: usize = 16;

impl From<BatchError> for Code {
    fn from(error: BatchError) -> Self {
        match error {
            BatchError::Corrupt => Self::CorruptMessage,
            BatchError::Version => Self::UnsupportedForMessageFormat,
            BatchError::Invalid => Self::InvalidRecord,
            BatchError::TooLarge => Self::MessageTooLarge,
            BatchError::Compression => Self::UnsupportedCompressionType,
        }
    }
}

/// Opens the only batch in `bytes`, if all its records are valid and `look` takes them. Compressed
/// records may grow to `size_max` bytes.
///
/// # Errors
/// What to answer.
pub(super) fn check(
    bytes: &Bytes,
    size_max: usize,
    mut look: impl FnMut(&Record<'_>) -> Result<(), Code>,
) -> Result<Batch, Code> {
    let batch = Batch::open_sent(bytes, size_max)?;
    let mut headers_max = size_max / BYTES_PER_HEADER;
    for record in batch.records() {
        let record = record?;
        headers_max = headers_max.checked_sub(record.header_count).ok_or(Code::MessageTooLarge)?;
        look(&record)?;
    }
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use starling_storage::batch::{NewRecord, Writer};

    use super::*;

    #[test]
    fn headers_are_bounded_by_what_a_batch_may_grow_to() {
        let mut writer = Writer::new(0, 1);
        let headers = vec![("", None); 1000];
        let record =
            NewRecord { offset: 0, time_ms: 1, key: Some(b"key"), value: None, headers: &headers };
        writer.push(record);
        writer.push(NewRecord { offset: 1, ..record });
        let batch = writer.finish();
        let checked = check(&batch, 2000 * BYTES_PER_HEADER, |_| Ok(())).unwrap();
        assert!(checked.records().all(|record| record.unwrap().headers().count() == 1000));
        let refused = check(&batch, 1999 * BYTES_PER_HEADER, |_| Ok(()));
        assert_eq!(refused.err(), Some(Code::MessageTooLarge));
    }
}
