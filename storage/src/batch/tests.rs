use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::{
    Action, Annotation, Attributes, Event, KeyspaceId, LogId, RequestId, Role, sibling,
};

use super::*;

const LOG: LogId = LogId { keyspace: KeyspaceId(7 << 32), partition: 3 };

/// A key, a value, and the size of a header.
type Given<'a> = (Option<&'a [u8]>, Option<&'a [u8]>, usize);

fn batch(records: &[Given<'_>]) -> Event {
    let mut writer = Writer::new(0, 1000).numbered(9, 0, 5);
    for (offset, &(key, value, header)) in (0..).zip(records) {
        let header = vec![b'h'; header];
        writer.push(NewRecord {
            offset,
            time_ms: 1000,
            key,
            value,
            headers: &[("h", Some(&header))],
        });
    }
    let span = u32::try_from(records.len()).unwrap();
    Event {
        stamp: Stamp::new(HybridTime::new(2000, 100), NodeId(1)),
        request: RequestId { client: 1, sequence: 4 + u64::from(span) },
        attributes: Annotation::only(Role::Batch { span, is_indexed: true }),
        payload: writer.finish(),
        ..hole(LOG, span)
    }
}

#[test]
fn each_record_has_a_stamp_and_a_request_of_its_own() {
    let batch = batch(&[(Some(b"a"), Some(b"1"), 2), (None, Some(b"2"), 0), (Some(b"a"), None, 0)]);
    let records = unpack(&batch);
    let ids: Vec<_> = records
        .iter()
        .map(|(place, it)| (*place, it.stamp, it.request.sequence, it.action))
        .collect();
    let stamp = |ticks| sibling(batch.stamp, ticks);
    assert_eq!(
        ids,
        [
            (0, stamp(-2), 5, Action::Put),
            (1, stamp(-1), 6, Action::Put),
            (2, stamp(0), 7, Action::Delete)
        ]
    );
    let attributes = Attributes::decode(&records[0].1.attributes).unwrap();
    assert_eq!(
        (attributes.produced_ms, attributes.header("h")),
        (Some(1000), Some(&Bytes::from("hh")))
    );
    assert_eq!(records[1].1.key, "~0000000700030000000007d000630000000000000001");
    let keys: Vec<_> = index_entries(&batch).into_iter().map(|entry| entry.key).collect();
    assert_eq!(keys, [b"a", b"a", KEYLESS_MARKER]);
}

#[test]
fn what_fits_no_event_is_indexed_without_it() {
    let (long, own) = (vec![b'k'; 5000], RecordKeys::of_log(LOG).key(Stamp::ZERO));
    let keys = [&b""[..], &long, KEYLESS_MARKER, &own];
    let entries = index_entries(&batch(&keys.map(|key| (Some(key), Some(&b"v"[..]), 70_000))));
    let keys: std::collections::BTreeSet<_> = entries.iter().map(|entry| &entry.key).collect();
    assert!(keys.len() == 4 && keys.iter().all(|key| key.starts_with(b"~starling.key/")));
    for entry in &entries {
        let headers = Attributes::decode(&entry.attributes).unwrap().headers;
        let names: Vec<&str> = headers.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!((&entry.payload[..], names), (&b"v"[..], vec!["starling.headers.omitted"]));
    }
}

#[test]
fn a_bound_on_keys_is_one_on_stamps() {
    let (keys, stamp) =
        (RecordKeys::of_log(LOG), Stamp::new(HybridTime::new(2000, 100), NodeId(1)));
    assert_eq!(keys.first_from(&keys.key(stamp)), Some(stamp));
    assert_eq!(
        keys.first_from(&[&keys.key(stamp)[..], &[0]].concat()),
        Some(Stamp { node: NodeId(2), ..stamp })
    );
    assert_eq!((keys.first_from(b"a"), keys.first_from(b"~z")), (Some(Stamp::ZERO), None));
}

#[test]
fn any_change_to_what_the_checksum_covers_is_refused() {
    let whole = batch(&[(Some(b"a"), Some(b"1"), 2), (None, None, 0)]).payload;
    assert_eq!(Batch::open(&whole, 1000).unwrap().records().flatten().count(), 2);
    for at in CHECKED_FROM - 4..whole.len() {
        let mut changed = whole.to_vec();
        changed[at] ^= 1;
        assert_eq!(Batch::open(&changed.into(), 1000).err(), Some(BatchError::Corrupt), "{at}");
        assert!(Batch::open(&whole.slice(..at), 1000).is_err());
    }
}
