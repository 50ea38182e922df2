//! Client requests: their routing, and the checks that they share.
//!
//! Invariants:
//!
//! - Every request is answered exactly once: here, or by the flight that was started for it.

use std::sync::Arc;

use starling_storage::KeyspaceId;
use starling_wire::{Header, KeyspaceInfo, Request, Response};

use crate::error::Refusal;
use crate::kernel::{Phase, known_part};
use crate::keyspaces::{Change, Keyspace};
use crate::reads::key::Question;
use crate::reads::{ScanRequest, handle_read, handle_scan, newest_at};
use crate::types::Client;
use crate::writes::{WriteRequest, import};
use crate::{Core, status};

impl Core {
    pub(super) fn handle_request(&mut self, client: Client, header: Header, request: Request) {
        if let Err(refusal) = self.route_request(client, header, request) {
            self.kernel.refuse(client, refusal);
        }
    }

    /// `Err`: refused, and not answered yet.
    fn route_request(
        &mut self,
        client: Client,
        header: Header,
        request: Request,
    ) -> Result<(), Refusal> {
        let Self { kernel, writes, agreement, groups, profile, .. } = self;
        if kernel.phase != Phase::Serving {
            return Err(Refusal::Stopping);
        }
        match request {
            // A client with another epoch needs this to find the new routes.
            Request::Topology { tables } => {
                let topology = status::topology(kernel, tables);
                kernel.answer(client, Response::Topology(topology));
                return Ok(());
            }
            Request::Status => return status::handle_request(kernel, client),
            Request::KeyspaceList => {
                let info = |keyspace: &Arc<Keyspace>| KeyspaceInfo {
                    id: keyspace.id.0,
                    settings: keyspace.settings.clone(),
                    ring_partition: kernel.cluster.partitioning(keyspace).ring_partition(0),
                };
                let keyspaces = kernel.keyspaces.iter().map(info).collect();
                let is_complete = kernel.knows_all_keyspaces();
                kernel.answer(client, Response::Keyspaces { keyspaces, is_complete });
                return Ok(());
            }
            Request::KeyspaceCreate { settings } => {
                return agreement.handle_change(kernel, client, &header, Change::Create(settings));
            }
            Request::KeyspaceAlter { name, settings } => {
                let change = Change::Alter { name: known_part(&name), settings: settings.0 };
                return agreement.handle_change(kernel, client, &header, change);
            }
            Request::KeyspaceDrop { name, id } => {
                let change = Change::Drop { name: known_part(&name), id: id.map(KeyspaceId) };
                return agreement.handle_change(kernel, client, &header, change);
            }
            Request::Group { group, request } => {
                return groups.handle(kernel, client, &group, request);
            }
            Request::Release => {
                let release = status::release(kernel, profile);
                kernel.answer(client, Response::Release(release));
                return Ok(());
            }
            Request::Import { keyspace, id, request } => {
                // By name, because rights are.
                let keyspace = kernel.keyspace(&keyspace)?;
                if keyspace.id.0 != id {
                    return Err(Refusal::KeyspaceDropped);
                }
                let asker = (client, &header);
                return import::handle((writes, agreement), kernel, asker, &keyspace, request);
            }
            Request::Write { .. }
            | Request::Get { .. }
            | Request::History { .. }
            | Request::Scan { .. } => {}
        }
        let ours = kernel.cluster.epoch().number();
        if header.epoch != 0 && header.epoch != ours {
            return Err(Refusal::WrongEpoch { theirs: header.epoch, ours });
        }
        match request {
            Request::Write {
                keyspace,
                key,
                action,
                attributes,
                payload,
                level,
                durability,
                condition,
            } => {
                let write = WriteRequest {
                    keyspace: keyspace.0,
                    key: key.0,
                    action,
                    attributes: attributes.0,
                    payload: payload.0,
                    level,
                    durability,
                    condition,
                };
                writes.handle(kernel, client, header, &write)
            }
            Request::Get { keyspace, key, at, level } => {
                let question = newest_at(at.map(|at| at.0));
                handle_read(kernel, client, &header, &keyspace, key.0, level, question)
            }
            Request::History { keyspace, key, from, to, descending, limit, level } => {
                let question = Question::Versions { from: from.0, to: to.0, descending, limit };
                handle_read(kernel, client, &header, &keyspace, key.0, level, question)
            }
            Request::Scan { keyspace, prefix, cursor, limit, deletes, level } => {
                let (keyspace, prefix) = (keyspace.0, prefix.0);
                let scan = ScanRequest { keyspace, prefix, cursor, limit, deletes, level };
                handle_scan(kernel, client, &header, scan)
            }
            Request::Topology { .. }
            | Request::Status
            | Request::Release
            | Request::Import { .. }
            | Request::Group { .. }
            | Request::KeyspaceCreate { .. }
            | Request::KeyspaceAlter { .. }
            | Request::KeyspaceDrop { .. }
            | Request::KeyspaceList => unreachable!("answered above"),
        }
    }
}
