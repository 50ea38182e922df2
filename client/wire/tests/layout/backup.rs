//! Samples of the messages about backups and dropped keyspaces.

use starling_clock::Stamp;
use starling_event::Marks;
use starling_wire::{
    BackupRequest, BackupResponse, KeyspaceStage, KeyspaceState, KeyspaceStep, Request, Response,
    Row,
};

pub(crate) fn requests(row: &Row) -> Vec<Request> {
    let (stamp, partition) = (row.version.stamp, 3);
    let after = Some((row.key.clone(), stamp));
    let events = vec![(row.clone(), Marks::LATE.into())].into();
    let backups = [
        BackupRequest::Versions { partition, reached: 300, before: Stamp::MAX.into(), after },
        BackupRequest::Begin {
            source: 9,
            settings: vec![2].into(),
            replication: Some(3),
            until_ms: 1 << 40,
            ttl_ms: Some(300),
        },
        BackupRequest::Load { partition, rows: vec![row.clone()].into() },
        BackupRequest::Log { partition, first: 300, events, end: Some(stamp) },
        BackupRequest::End { replaces: Some(7) },
        BackupRequest::Describe,
    ];
    let steps = [
        KeyspaceStep::Undrop,
        KeyspaceStep::Purge,
        KeyspaceStep::Protect(true),
        KeyspaceStep::Grow(300),
        KeyspaceStep::Compact(Some(1 << 40)),
        KeyspaceStep::DeleteRecords { partition, before: 300 },
        KeyspaceStep::Ttl(Some(300)),
        KeyspaceStep::CompactWithin(Some(300)),
    ];
    let taken = Request::BackupTaken { keyspaces: vec![7].into(), until_ms: 1 << 40 };
    let mut requests = vec![Request::KeyspaceStates, taken];
    requests.extend(steps.map(|step| Request::KeyspaceStep { name: "orders".into(), id: 7, step }));
    requests.extend(backups.map(|request| Request::Backup {
        keyspace: "orders".into(),
        id: 7,
        request,
    }));
    requests
}

pub(crate) fn responses(row: &Row) -> Vec<Response> {
    use KeyspaceStage::{Dropped, Importing, Live, Restoring};
    let state = |stage| KeyspaceState {
        id: 7,
        name: "orders".into(),
        partitions: 16,
        settings: vec![2].into(),
        created_ms: 1 << 40,
        stage,
        is_protected: true,
        source: Some(9),
        former: None,
        ttl_ms: Some(300),
    };
    let keyspaces =
        [Live, Importing, Restoring, Dropped { at_ms: 1 << 40 }].map(state).to_vec().into();
    let (rows, after) = (vec![row.clone()].into(), Some((row.key.clone(), row.version.stamp)));
    vec![
        Response::KeyspaceStates { keyspaces, time_ms: 1 << 40 },
        Response::KeyspaceChanged { keyspace: Some(Box::new(state(Live))), nodes: 3 },
        Response::Backup(BackupResponse::Versions { rows, after, time_ms: 1 << 40 }),
        Response::Backup(BackupResponse::Loaded),
        Response::Backup(BackupResponse::Logged { next: 300, has_ended: true }),
        Response::Backup(BackupResponse::Described {
            keyspace: Box::new(state(Live)),
            changed_ms: 1 << 40,
        }),
    ]
}
