//! What a producer is told with `INVALID_RECORD`.

use bytes::Bytes;
use starling_core::schema::Schema;
use starling_storage::batch::Batch;

/// The causes other than a schema.
const MALFORMED: &str = "a record is malformed, lacks a valid key, has a header starling.due that is \
    not like 30m or is in a topic, or has a header starling.ttl that is not like 30m or forever, or \
    that needs data format 3";
/// How large the records of a refused batch may be for their fault to be named.
const SIZE_MAX: usize = 16 << 20;

/// A batch that is kept until it is answered, with the schema of its keyspace.
#[derive(Debug)]
pub(super) struct BatchWithSchema {
    pub(super) schema: Schema,
    pub(super) batch: Bytes,
}

/// Says why a batch was refused. The path of a write carries only a code, so this checks the batch again.
pub(super) fn explain(kept: Option<BatchWithSchema>) -> String {
    let Some(BatchWithSchema { schema, batch }) = kept else { return MALFORMED.to_owned() };
    let Ok(batch) = Batch::open_sent(&batch, SIZE_MAX) else {
        return format!("a value does not fit the schema, or {MALFORMED}");
    };
    let misfit = batch.records().map_while(Result::ok).enumerate().find_map(|(place, record)| {
        let violation = schema.check(record.value?).err()?;
        Some(format!("record {place} of the batch: {violation}; nothing of the batch was written"))
    });
    misfit.unwrap_or_else(|| MALFORMED.to_owned())
}
