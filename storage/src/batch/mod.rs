//! Producers' batches, in version 2 of Kafka's format. A topic's log keeps them as they came.
//!
//! ```text
//! read     checks a batch, and lists its records
//! write    makes a batch of records
//! events   a batch as an event, and its records as events of their own
//! redact   takes erased values out of a batch
//! ```
//!
//! Source: Apache Kafka, "Message format"; snappy's framing is that of `snappy-java`.

mod events;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod read;
mod redact;
mod write;

#[cfg(test)]
mod tests;

pub(crate) use events::index_key;
pub use events::{
    KEY, KEYLESS_HEADER, KEYLESS_MARKER, RecordKeys, SEQUENCES, first_sequence, hole,
    index_entries, unpack, unpack_part,
};
pub use read::{Batch, BatchError, Head, Record};
pub(crate) use redact::redact;
pub use write::{NewRecord, Writer, at_offset, placeholder};

/// Bytes of a batch before its records.
pub const HEADER_SIZE: usize = 61;
/// The checksum covers what follows it.
const CHECKED_FROM: usize = 21;
/// The most that the records of a stored batch decompress to, in bytes.
pub const SIZE_LIMIT: usize = starling_event::PAYLOAD_SIZE_LIMIT + (1 << 20);
/// Kafka's number for this compression.
const LZ4: i16 = 3;
/// The same for this one.
pub const ZSTD: i16 = 4;
