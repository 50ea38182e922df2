//! Fuzz target: a producer's batch, from its bytes to the events of its records.
//!
//! Checksums inside compressed data are not repaired. They are compared after decompression, and
//! uncompressed batches reach the same reader of records.

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::{Annotation, Event, KeyspaceId, LogId, Role};

use super::{Batch, CHECKED_FROM, HEADER_SIZE, Writer, hole, index_entries, unpack};

/// Small enough for short inputs to exceed it.
const SIZE_MAX: usize = 128 << 10;

/// Gives a batch the right length and checksum.
pub fn seal_batch(data: &[u8]) -> Bytes {
    let mut bytes = data.to_vec();
    if HEADER_SIZE <= bytes.len() {
        let length = u32::try_from(bytes.len() - 12).expect("fuzzers give small inputs");
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        let checksum = crc32c::crc32c(&bytes[CHECKED_FROM..]);
        bytes[CHECKED_FROM - 4..CHECKED_FROM].copy_from_slice(&checksum.to_be_bytes());
    }
    bytes.into()
}

/// A batch in any compression. Returns whether it is valid once it is sealed.
pub fn record_batch(data: &[u8]) -> bool {
    let _ = Batch::open(&Bytes::copy_from_slice(data), SIZE_MAX);
    let Ok(batch) = Batch::open_sent(&seal_batch(data), SIZE_MAX) else { return false };
    assert!(batch.body.len() <= SIZE_MAX.max(data.len()));
    let Ok(records) = batch.records().collect::<Result<Vec<_>, _>>() else { return false };
    let mut writer = Writer::like(&batch.head, records[0].time_ms);
    for (place, record) in (0..).zip(&records) {
        writer.copy(place, record);
    }
    let stored = stored(writer.finish(), batch.head.count);
    let copy = Batch::open(&stored.payload, SIZE_MAX).expect("just written");
    for (copied, record) in copy.records().zip(&records) {
        let copied = copied.expect("just written");
        assert_eq!((copied.key, copied.value), (record.key, record.value));
        assert!(copied.headers().eq(record.headers()));
    }
    let events = unpack(&stored);
    assert_eq!(events.len(), records.len());
    for event in events.into_iter().map(|(_, event)| event).chain(index_entries(&stored)) {
        let mut bytes = Vec::new();
        event.encode(&mut bytes);
        assert_eq!(Event::decode(&bytes.into()).expect("replicas accept it").0, event);
    }
    true
}

/// The batch as a topic stores it, with a key index and with values that may expire.
fn stored(payload: Bytes, span: u32) -> Event {
    let role = Role::Batch { span, is_indexed: true };
    Event {
        stamp: Stamp::new(HybridTime::new(2000, 0), NodeId(1)),
        attributes: Annotation { role, deadline_ms: Some(2000), ..Annotation::default() }.alone(),
        payload,
        ..hole(LogId { keyspace: KeyspaceId(7), partition: 3 }, span)
    }
}
