//! Converts the operations of a history to requests, and responses to its replies.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_core::keyspaces::DEFAULT_KEYSPACE;
use starling_wire::codec::{Blob, Text, WireAttributes, WireStamp};
use starling_wire::{
    Cursor, ErrorCode, ErrorKind, GroupOffset, GroupRefusal, GroupRequest, GroupResponse,
    KeyEvents, NewEvent, Request, Response, Version,
};

use crate::history::{Command, Place, Reply, Seen};

/// Converts an operation to its request.
pub(crate) fn wire(keyspace: &str, command: &Command) -> Request {
    let keyspace = Text(keyspace.to_owned());
    match command {
        Command::Write { key, action, payload, level, durability, condition } => Request::Write {
            keyspace,
            key: Blob(key.clone()),
            action: *action,
            attributes: WireAttributes::default(),
            payload: Blob(payload.clone()),
            level: *level,
            durability: *durability,
            condition: *condition,
        },
        Command::Append { key, expected, events } => {
            let event = |(action, payload): &(_, Bytes)| NewEvent {
                action: *action,
                attributes: WireAttributes::default(),
                payload: Blob(payload.clone()),
            };
            let (key, events) = (Blob(key.clone()), events.iter().map(event).collect());
            Request::Append {
                keyspace,
                keys: vec![KeyEvents { key, expected: *expected, events }].into(),
            }
        }
        Command::Get { key, at, level, .. } => {
            Request::Get { keyspace, key: Blob(key.clone()), at: at.map(WireStamp), level: *level }
        }
        Command::Versions { key, from, limit, level, .. } => Request::History {
            keyspace,
            key: Blob(key.clone()),
            from: (*from).into(),
            to: Stamp::MAX.into(),
            descending: false,
            limit: *limit,
            level: *level,
        },
        Command::Scan { prefix, after, limit, level } => Request::Scan {
            keyspace,
            prefix: Blob(prefix.clone()),
            cursor: after.as_ref().map(|place| Cursor {
                partition: place.partition,
                after: place.key.clone().map(Blob),
            }),
            limit: *limit,
            deletes: false,
            level: *level,
        },
        Command::Create { settings } => Request::KeyspaceCreate { settings: settings.clone() },
        Command::Drop => Request::KeyspaceDrop { name: keyspace, id: None },
        Command::Commit { group, offset } => {
            let (keyspace, note) = (DEFAULT_KEYSPACE.into(), Text::default());
            let offset = GroupOffset { keyspace, id: 0, partition: 0, offset: *offset, note };
            of_group(*group, GroupRequest::Commit { member: None, offsets: vec![offset].into() })
        }
        Command::Offset { group } => of_group(*group, GroupRequest::Offsets),
    }
}

fn of_group(group: u64, request: GroupRequest) -> Request {
    Request::Group { group: Text(format!("group-{group}")), request }
}

pub(crate) fn seen(version: Version) -> Seen {
    Seen {
        stamp: version.stamp.0,
        request: version.request,
        action: version.action,
        payload: version.payload.0,
    }
}

pub(crate) fn reply_of(response: Response) -> Reply {
    match response {
        Response::Written { stamp, superseded, acks, late } => {
            Reply::Written { stamp: stamp.0, superseded, acks, late }
        }
        Response::Appended { stamp, offset, revision, .. } => {
            Reply::Appended { stamp: stamp.0, offset, revision }
        }
        Response::Conflict { newest } => Reply::Conflict(newest.map(|stamp| stamp.0)),
        Response::Value { version } => Reply::Value(version.map(seen)),
        Response::History { versions, more } => {
            Reply::Versions { versions: versions.0.into_iter().map(seen).collect(), more }
        }
        Response::NotKept { .. } => Reply::NotKept,
        Response::Page { rows, cursor } => {
            let rows = rows.0.into_iter().map(|row| (row.key.0, seen(row.version)));
            let end = cursor
                .map(|it| Place { partition: it.partition, key: it.after.map(|after| after.0) });
            Reply::Rows { rows: rows.collect(), end }
        }
        Response::KeyspaceCreated { nodes } => Reply::Created { nodes },
        Response::KeyspaceDropped { nodes } => Reply::Dropped { nodes },
        Response::Error(error) => Reply::Error { code: error.code, kind: error.kind() },
        Response::Group(GroupResponse::Done) => Reply::Committed,
        Response::Group(GroupResponse::Offsets(offsets)) => {
            Reply::Offset(offsets.first().map(|it| it.offset))
        }
        Response::Group(GroupResponse::Refused(GroupRefusal::Moved(_))) => {
            // What was written may still be found by the next coordinator.
            Reply::Error { code: ErrorCode::NotHome, kind: ErrorKind::Unknown }
        }
        other => panic!("nobody asked for {other:?}"),
    }
}
