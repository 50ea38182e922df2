//! Routes each client request to its owner, after the checks that all requests share.
//!
//! Invariants:
//!
//! - Every request is answered exactly once: here, or by the flight that was started for it.

use starling_wire::{Header, NodeLoad, Request, Response, UsersStatus};

use crate::Core;
use crate::admin::status;
use crate::base::error::Refusal;
use crate::base::types::Client;
use crate::clock::limit::Limit;
use crate::consumers::groups::Asked;
use crate::local::storage::StorageRequest;
use crate::requests::writes::{WriteRequest, append, import, update};
use crate::runtime::kernel::Kernel;

impl Core {
    pub(crate) fn handle_request(&mut self, client: Client, header: Header, request: Request) {
        if let Err(refusal) = self.route_request(client, header, request) {
            self.kernel.refuse(client, refusal);
        }
    }

    /// Passes a request to its owner. `Err` is a refusal that the caller must still send.
    fn route_request(
        &mut self,
        client: Client,
        header: Header,
        request: Request,
    ) -> Result<(), Refusal> {
        let Self { kernel, writes, agreement, groups, status, .. } = self;
        kernel.check_serving()?;
        check_member(kernel, &header, &request)?;
        match request {
            Request::Ring(request) => self.operator.handle(kernel, client, &header, request),
            // No epoch check here: a client with an outdated epoch needs this to find the new
            // routes.
            Request::Topology { tables } => {
                let topology = status::topology(kernel, tables);
                kernel.answer(client, Response::Topology(topology));
                Ok(())
            }
            Request::Status => status.handle(kernel, client, StorageRequest::Status),
            Request::Usage => status.handle(kernel, client, StorageRequest::Usage),
            Request::KeyspaceList
            | Request::KeyspaceLayouts
            | Request::KeyspaceStates
            | Request::KeyspaceCreate { .. }
            | Request::KeyspaceCreateWith { .. }
            | Request::KeyspaceCreateExpiring { .. }
            | Request::KeyspaceAlter { .. }
            | Request::KeyspaceStep { .. }
            | Request::KeyspaceDrop { .. } => {
                agreement.handle_request(kernel, client, &header, request)
            }
            Request::Backup { .. } | Request::BackupTaken { .. } => {
                let owners = (agreement, &self.comparisons);
                self.backups.handle(kernel, owners, client, &header, request)
            }
            Request::Group { group, request } => {
                check_route(kernel, &header)?;
                let limit = Limit::admit(kernel, &header)?;
                groups.handle(kernel, &group, Asked { client, request, limit })
            }
            Request::Release => {
                let release = status::release(kernel, &status.profile);
                kernel.answer(client, Response::Release(release));
                Ok(())
            }
            // Answered outside the core, which has no user table.
            Request::Users => {
                kernel.answer(client, Response::Users(UsersStatus::default()));
                Ok(())
            }
            Request::Process => Err(Refusal::Malformed("the core does not know its process")),
            // Answered outside the core, which does not measure the load.
            Request::Load => {
                kernel.answer(client, Response::Load(NodeLoad::default()));
                Ok(())
            }
            Request::Erase { keyspace, request } => {
                self.erasing.erase(kernel, client, &header, &keyspace, request)
            }
            Request::Erasures(request) => self.erasing.inquire(kernel, client, &header, request),
            Request::Index { .. } => Err(Refusal::Malformed("indexes are served outside the core")),
            Request::Import { keyspace, id, request } => {
                // Look the keyspace up by name, because the user's rights were checked by name.
                let keyspace = kernel.keyspace(&keyspace)?;
                if keyspace.id.0 != id {
                    return Err(Refusal::KeyspaceDropped);
                }
                import::handle(writes, agreement, kernel, client, &header, &keyspace, request)
            }
            Request::Write { .. }
            | Request::Append { .. }
            | Request::AppendWithAliases { .. }
            | Request::Update { .. }
            | Request::Get { .. }
            | Request::History { .. }
            | Request::Range { .. }
            | Request::Scan { .. } => self.route_to_keys(client, header, request),
        }
    }

    /// Routes the requests that name keys, and so depend on the ring.
    fn route_to_keys(
        &mut self,
        client: Client,
        header: Header,
        request: Request,
    ) -> Result<(), Refusal> {
        let Self { kernel, writes, reads, .. } = self;
        check_route(kernel, &header)?;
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
            Request::Append { keyspace, keys } => {
                append::handle(writes, kernel, client, &header, &keyspace, &keys, Vec::new())
            }
            Request::AppendWithAliases { keyspace, keys, aliases } => {
                append::handle(writes, kernel, client, &header, &keyspace, &keys, aliases.0)
            }
            Request::Update { keyspace, key, update } => {
                update::handle(writes, kernel, client, &header, (&keyspace, key.0), update)
            }
            read => reads.handle(kernel, client, &header, read),
        }
    }
}

/// Refuses the request if this node has left the ring. Requests for information are still served,
/// so that clients can find the other nodes.
fn check_member(kernel: &Kernel, header: &Header, request: &Request) -> Result<(), Refusal> {
    let tells = matches!(
        request,
        Request::Topology { .. }
            | Request::Status
            | Request::KeyspaceList
            | Request::KeyspaceLayouts
            | Request::Release
            | Request::Usage
    );
    if kernel.transition.is_removed() && !tells { check_route(kernel, header) } else { Ok(()) }
}

/// Checks that the client routes by the current placement, and that this node accepts requests for
/// keys.
fn check_route(kernel: &Kernel, header: &Header) -> Result<(), Refusal> {
    if header.epoch != 0 && !kernel.cluster.has_layout_of(header.epoch) {
        return Err(Refusal::WrongEpoch { theirs: header.epoch, ours: kernel.epoch() });
    }
    kernel.check_ring()
}
