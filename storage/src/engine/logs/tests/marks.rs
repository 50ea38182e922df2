//! Marks that depend on what merges have dropped.

use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{DiskId, NodeId};

use super::{LOG, stamp};
use crate::{
    Action, Ballot, Config, Event, HistoryRetention, Identity, LogAnswer, LogRequest, Marks, Mode,
    Progress, Provenance, RequestId, SimDisk, Storage, Sync, Write,
};

fn copy(storage: &mut Storage, ms: u64, client: u64) {
    let event = Event {
        partition: LOG.partition,
        keyspace: LOG.keyspace,
        key: "k".into(),
        stamp: stamp(ms),
        request: RequestId { client, sequence: 1 },
        repeated: true,
        action: Action::Put,
        attributes: Bytes::new(),
        payload: Bytes::new(),
    };
    let write = Write::Apply { event, provenance: Provenance::Log, mode: Mode::Copy };
    storage.commit(vec![write], Sync::Now, 1).unwrap();
}

/// Consumers would end at the dropped write.
#[test]
fn a_write_with_a_new_stamp_is_not_hidden_if_a_merge_has_dropped_another_before_it() {
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    let mut storage =
        Storage::open(Arc::new(SimDisk::new(1)), Config::default(), identity).unwrap();
    let one = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([(LOG.keyspace, one)].into());
    copy(&mut storage, 20, 6);
    copy(&mut storage, 30, 5);
    storage.rotate().unwrap();
    storage.request_full_merge();
    while storage.work(50).unwrap() == Progress::Did {}
    copy(&mut storage, 10, 5);
    let (log, number, up_to, events) = (LOG, 1, stamp(40), [10, 20, 30].map(stamp).to_vec());
    let (ballot, writes) = (Ballot { round: 1, node: NodeId(1) }, Vec::new());
    let propose =
        LogRequest::Propose { log, ballot, number, up_to, events, writes, compared: true };
    let LogAnswer::Proposed { cut, .. } =
        storage.serve_logs(&[propose], 0, |_| {}).unwrap().remove(0)
    else {
        panic!("no cut is made")
    };
    assert_eq!(cut.events[2], (stamp(30), Marks::AGAIN));
}
