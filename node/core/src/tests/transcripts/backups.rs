//! Transcripts of restoring a keyspace with one partition, and of reading it for a backup.
//!
//! They have these further commands, which go to node `a`:
//!
//! - `> begin` and `> end` a restore.
//! - `> load COUNT` restores versions from before the log.
//! - `> page FIRST COUNT` restores events of the log, and `> last-page FIRST COUNT` ends it too.
//! - `> versions OFFSET` reads all versions, if the log has reached that offset.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::LogId;
use starling_wire::codec::{WireAttributes, WireMarks, WireStamp};
use starling_wire::{
    Action, BackupRequest, BackupResponse, Request, RequestId, Response, Row, Version,
};

use super::Network;
use crate::keyspaces::{KeyspaceSpec, Starts};
use crate::tests::rig::{START_MS, blob};

const NAME: &str = "orders";
/// The id that the keyspace has in the backup.
const FORMER_ID: u64 = 7;

fn stamp(offset: u64) -> WireStamp {
    WireStamp(Stamp::new(HybridTime::new(START_MS - 1000 + offset, 0), NodeId(9)))
}

/// The event that the backup has at this offset.
fn row(offset: u64) -> Row {
    let version = Version {
        stamp: stamp(offset),
        request: RequestId { client: 5, sequence: offset + 1 },
        action: Action::Put,
        attributes: WireAttributes::default(),
        payload: blob("value"),
    };
    Row { key: blob(&format!("key-{offset}")), version }
}

/// `None` if the command is not about backups.
fn request(command: &str) -> Option<BackupRequest> {
    let mut words = command.split(' ');
    let verb = words.next()?;
    let numbers: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
    Some(match (verb, numbers.as_slice()) {
        ("begin", _) => {
            let spec = KeyspaceSpec { replication: 3, partitions: 1, ..KeyspaceSpec::named(NAME) };
            let settings = spec.encode(&Starts::new()).into();
            BackupRequest::Begin {
                source: 1,
                settings,
                replication: None,
                until_ms: START_MS,
                ttl_ms: None,
            }
        }
        ("end", _) => BackupRequest::End { replaces: None },
        ("load", &[count]) => {
            BackupRequest::Load { partition: 0, rows: (0..count).map(row).collect() }
        }
        ("page" | "last-page", &[first, count]) => BackupRequest::Log {
            partition: 0,
            first,
            events: (first..first + count).map(|it| (row(it), WireMarks::default())).collect(),
            end: (verb == "last-page").then(|| stamp(first + count)),
        },
        ("versions", &[reached]) => {
            let before = WireStamp(Stamp::MAX);
            BackupRequest::Versions { partition: 0, reached, before, after: None }
        }
        _ => return None,
    })
}

pub(super) fn answer(response: Response) -> String {
    match response {
        Response::KeyspaceChanged { keyspace: Some(keyspace), nodes } => {
            format!("{:?} at {nodes} nodes", keyspace.stage)
        }
        Response::Backup(BackupResponse::Versions { rows, .. }) => {
            format!("{} versions", rows.len())
        }
        Response::Backup(response) => format!("{response:?}"),
        Response::Ring(_) => "decided".to_owned(),
        Response::Error(error) => format!("{:?}: {}", error.code, error.message.0),
        other => panic!("{other:?}"),
    }
}

fn send(network: &mut Network, request: BackupRequest) {
    let node = network.homes[0];
    let id = if let BackupRequest::Begin { .. } = request {
        FORMER_ID
    } else {
        let core = &network.nodes[&node].core;
        let keyspace = core.keyspaces().restoring(NAME).or(core.keyspaces().get(NAME)).unwrap();
        let partition = core.cluster().partitioning(keyspace).ring_partition(0);
        network.log = LogId { keyspace: keyspace.id, partition };
        keyspace.id.0
    };
    let request = Request::Backup { keyspace: NAME.into(), id, request };
    network.request(node, request);
}

#[test]
fn transcripts() {
    for name in ["restore", "restore-faults"] {
        super::check(name, Network::new(3), |network, command| match request(command) {
            Some(request) => send(network, request),
            None => network.step(command),
        });
    }
}
