//! The schemas and owners of keyspaces, in the encoding that backups keep.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_wire::{ContractRequest, ContractResponse, ErrorCode, Request, Response};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;

impl Client {
    /// By the id of each keyspace that has a contract, the XXH3 hash of its encoding.
    #[doc(hidden)] // for the command line
    pub async fn contract_hashes(&self) -> Result<BTreeMap<u64, u64>, ClientError> {
        let request = Request::Contract { keyspace: "".into(), request: ContractRequest::Hashes };
        let mut call = self.inner.call(&request, Target::Any);
        match call.run().await {
            Ok(Response::Contract(ContractResponse::Hashes(all))) => {
                Ok(all.0.into_iter().collect())
            }
            Ok(other) => Err(call.unexpected_response(&other)),
            // While a node of an earlier release is a member, no keyspace has a contract.
            Err(ClientError::Refused(error)) if error.code == ErrorCode::Malformed => {
                Ok(BTreeMap::new())
            }
            Err(error) => Err(error),
        }
    }

    /// The encoded contract of a keyspace.
    #[doc(hidden)] // for the command line
    pub async fn encoded_contract(&self, keyspace: &str) -> Result<Bytes, ClientError> {
        let request =
            Request::Contract { keyspace: keyspace.into(), request: ContractRequest::Get };
        let mut call = self.inner.call(&request, Target::Any);
        match call.run().await? {
            Response::Contract(ContractResponse::Contract { contract, .. }) => Ok(contract.0),
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// Gives an encoded contract to the keyspace with this name and id, which is being restored.
    #[doc(hidden)] // for the command line
    pub async fn restore_contract(
        &self,
        (keyspace, id): (&str, u64),
        contract: Bytes,
    ) -> Result<(), ClientError> {
        let request = ContractRequest::Restore { id, contract: contract.into() };
        let request = Request::Contract { keyspace: keyspace.into(), request };
        self.inner.call(&request, Target::Any).changes_something().run().await.map(drop)
    }
}
