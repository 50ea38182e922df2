//! Routes each client request to its subsystem, after the checks that all requests share.
//!
//! Invariants:
//!
//! - Every request is answered exactly once: here, or by the operation that was started for it.

use std::sync::Arc;

use starling_wire::{Header, NodeLoad, Request, Response, UsersStatus};

use crate::Core;
use crate::admin::backups::standbys;
use crate::admin::status::{self, Subject};
use crate::base::error::Refusal;
use crate::base::types::Client;
use crate::clock::limit::Limit;
use crate::consumers::groups::Asked;
use crate::keyspaces::Keyspace;
use crate::requests::transactions::Transactions;
use crate::requests::writes::{WriteRequest, append, import, update};
use crate::runtime::kernel::Kernel;

impl Core {
    pub(crate) fn handle_request(&mut self, client: Client, header: Header, request: Request) {
        if let Err(refusal) = self.route_request(client, header, request) {
            self.kernel.refuse(client, refusal);
        }
    }

    /// Passes a request to its subsystem. `Err` is a refusal that the caller must still send.
    fn route_request(
        &mut self,
        client: Client,
        header: Header,
        request: Request,
    ) -> Result<(), Refusal> {
        let Self { kernel, writes, agreement, status, .. } = self;
        kernel.check_serving()?;
        check_member(kernel, &header, &request)?;
        match request {
            Request::Ring(request) => self.operator.handle(kernel, client, &header, request),
            // No epoch check here: a client with an outdated epoch needs this to find the new
            // routes.
            Request::Topology { tables } => {
                answer(kernel, client, Response::Topology(status::topology(kernel, tables)))
            }
            Request::Status => status.handle(kernel, client, Subject::Status),
            Request::Usage => status.handle(kernel, client, Subject::Usage),
            Request::KeyspaceFacts { keyspace } => status.handle_facts(kernel, client, &keyspace),
            Request::Health => {
                let mut health = status.health(kernel, &self.moves);
                health.transactions = self.transactions.counts(kernel, writes);
                answer(kernel, client, Response::Facts(health.to_facts()))
            }
            Request::KeyspaceList
            | Request::KeyspaceLayouts
            | Request::KeyspaceDefinitions
            | Request::KeyspaceStates
            | Request::KeyspaceCreate { .. }
            | Request::KeyspaceCreateWith { .. }
            | Request::KeyspaceCreateExpiring { .. }
            | Request::KeyspaceDefine { .. }
            | Request::KeyspaceAlter { .. }
            | Request::KeyspaceStep { .. }
            | Request::KeyspaceDrop { .. }
            | Request::Contract { .. }
            | Request::RequireLogins(_) => {
                agreement.handle_request(kernel, client, &header, request)
            }
            Request::Backup { .. } | Request::BackupTaken { .. } => {
                let subsystems = (agreement, &self.comparisons);
                self.backups.handle(kernel, subsystems, client, &header, request)
            }
            Request::Standby(request) => {
                standbys::handle(kernel, agreement, client, &header, request)
            }
            Request::Group { .. }
            | Request::Queue { .. }
            | Request::CountEvents { .. }
            | Request::Previous { .. } => self.route_to_consumers(client, header, request),
            Request::Release => {
                let release = status::release(kernel, &status.profile);
                answer(kernel, client, Response::Release(release))
            }
            // Answered outside the core, which has no user table.
            Request::Users => answer(kernel, client, Response::Users(UsersStatus::default())),
            Request::Process => Err(Refusal::Malformed("the core does not know its process")),
            // Answered outside the core, which does not measure the load.
            Request::Load => answer(kernel, client, Response::Load(NodeLoad::default())),
            Request::Erase { keyspace, request } => {
                self.erasing.erase(kernel, client, &header, &keyspace, request)
            }
            Request::Erasures(request) => self.erasing.inquire(kernel, client, &header, request),
            Request::Index { .. } => Err(Refusal::Malformed("indexes are served outside the core")),
            Request::Import { keyspace, id, request } => {
                let keyspace = keyspace_named(kernel, &keyspace, id)?;
                import::handle(writes, agreement, kernel, client, &header, &keyspace, request)
            }
            Request::Write { .. }
            | Request::Append { .. }
            | Request::AppendWithAliases { .. }
            | Request::Update { .. }
            | Request::Transaction { .. }
            | Request::LabeledTransaction { .. }
            | Request::ScanAt { .. }
            | Request::Get { .. }
            | Request::History { .. }
            | Request::Range { .. }
            | Request::Scan { .. } => self.route_to_keys(client, header, request),
        }
    }

    /// Routes the requests of those who read logs.
    fn route_to_consumers(
        &mut self,
        client: Client,
        header: Header,
        request: Request,
    ) -> Result<(), Refusal> {
        let Self { kernel, groups, .. } = self;
        match request {
            Request::Group { group, request } => {
                check_route(kernel, &header)?;
                let limit = Limit::admit(kernel, &header)?;
                groups.handle(kernel, &group, Asked { client, request, limit })
            }
            Request::Queue { keyspace, queue, request } => {
                check_route(kernel, &header)?;
                self.queues.handle(kernel, (client, header), (&keyspace, &queue), request)
            }
            Request::CountEvents { keyspace, id, ranges } => {
                let keyspace = keyspace_named(kernel, &keyspace, id)?;
                self.inquiries.count(kernel, client, &keyspace, &ranges)
            }
            Request::Previous { keyspace, request } => {
                let keyspace = keyspace_named(kernel, &keyspace, request.keyspace)?;
                self.inquiries.find_previous(kernel, client, &keyspace, request)
            }
            _ => unreachable!("the caller has matched it"),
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
            Request::Transaction { steps } => {
                self.transactions.handle(kernel, writes, (client, &header), &steps, header.request)
            }
            Request::LabeledTransaction { steps, label } => {
                self.transactions.handle(kernel, writes, (client, &header), &steps, label)
            }
            read if Transactions::is_past_read(kernel, client, &read) => {
                self.transactions.handle_past_read(kernel, client, &header, read)
            }
            read => reads.handle(kernel, client, &header, read),
        }
    }
}

/// Answers a request that needs no operation.
#[expect(clippy::unnecessary_wraps, reason = "the other routes of a request may refuse it")]
fn answer(kernel: &mut Kernel, client: Client, response: Response) -> Result<(), Refusal> {
    kernel.answer(client, response);
    Ok(())
}

/// Looks a keyspace up by name, because the user's rights were checked by name, and checks its id.
fn keyspace_named(kernel: &Kernel, name: &str, id: u64) -> Result<Arc<Keyspace>, Refusal> {
    let keyspace = kernel.keyspace(name)?;
    if keyspace.id.0 == id { Ok(keyspace) } else { Err(Refusal::KeyspaceDropped) }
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
            | Request::KeyspaceDefinitions
            | Request::Release
            | Request::Usage
            | Request::Health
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
