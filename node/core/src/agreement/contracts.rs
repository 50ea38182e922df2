//! Clients' requests about the schemas and owners of keyspaces.

use starling_schema::{Contract, Schema};
use starling_storage::KeyspaceId;
use starling_wire::{ContractRequest, ContractResponse, Response, SchemaChange};

use crate::base::error::Refusal;
use crate::keyspaces::{Change, ContractChange, Keyspace, NextSchema, StoredContract};
use crate::runtime::kernel::{Kernel, known_part};
use crate::topology::format::Features;

/// Answers a request that changes nothing; `None` for any other.
pub(super) fn inquire(
    kernel: &Kernel,
    name: &str,
    request: &ContractRequest,
) -> Result<Option<Response>, Refusal> {
    match request {
        ContractRequest::Get => Ok(Some(response(&*kernel.keyspace(name)?, 1))),
        ContractRequest::Hashes if !kernel.knows_all_keyspaces() => Err(Refusal::KeyspacesMissing),
        ContractRequest::Hashes => {
            let with_contract =
                kernel.keyspaces.iter().filter(|it| !it.contract.encoded().is_empty());
            let hashes = with_contract.map(|it| (it.id.0, it.contract.hash())).collect();
            Ok(Some(Response::Contract(ContractResponse::Hashes(hashes))))
        }
        ContractRequest::Alter { .. } | ContractRequest::Restore { .. } => Ok(None),
    }
}

/// Validates a request that changes a contract.
pub(super) fn change_of(
    kernel: &Kernel,
    name: &str,
    request: ContractRequest,
) -> Result<Change, Refusal> {
    kernel.require(Features::has_contracts)?;
    let (id, change) = match request {
        ContractRequest::Alter { id, schema, owner, is_forced } => {
            let owner = owner.map(|owner| owner.0);
            owner.as_deref().map_or(Ok(()), Contract::check_owner).map_err(Refusal::OutOfBounds)?;
            let schema = match schema {
                SchemaChange::Keep => NextSchema::Same,
                SchemaChange::Remove => NextSchema::Other(None),
                SchemaChange::Set(text) => {
                    NextSchema::Other(Some(Schema::parse(&text).map_err(Refusal::SchemaInvalid)?))
                }
            };
            (id, ContractChange::Alter { schema, owner, is_forced })
        }
        ContractRequest::Restore { id, contract } => {
            let unknown =
                "the backup has a schema that this release cannot read: upgrade the nodes";
            // The copy keeps the request's buffer from living as long as the keyspace.
            let contract = StoredContract::decode(contract.to_vec().into());
            (
                id,
                ContractChange::Restore(contract.ok_or(Refusal::KeyspaceSettingsInvalid(unknown))?),
            )
        }
        ContractRequest::Get | ContractRequest::Hashes => unreachable!("it changes nothing"),
    };
    Ok(Change::Contract { name: known_part(name), id: KeyspaceId(id), change })
}

/// The contract of a keyspace, which this many members have stored.
pub(super) fn response(keyspace: &Keyspace, nodes: u32) -> Response {
    Response::Contract(ContractResponse::Contract {
        id: keyspace.id.0,
        contract: keyspace.contract.encoded().clone().into(),
        has_key_index: keyspace.settings.kind.has_key_index(),
        nodes,
    })
}
