//! Requests about a keyspace's *contract*: its owner, and the versions of its schema.

use bincode::{BorrowDecode, Encode};

use crate::codec::{Blob, List, Text};

/// What to do with the contract of a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum ContractRequest {
    /// Answered with [`ContractResponse::Contract`], as far as the node knows it.
    Get,
    /// Answered with [`ContractResponse::Contract`], once the change is decided.
    Alter {
        /// The id of the keyspace.
        id: u64,
        /// What becomes of the schema.
        schema: SchemaChange,
        /// The new owner, if it changes.
        owner: Option<Text>,
        /// Whether the change may break readers and writers.
        is_forced: bool,
    },
    /// Gives a keyspace that is being restored the contract from its backup. Answered as `Alter` is.
    Restore {
        /// The id of the keyspace.
        id: u64,
        /// The encoded contract.
        contract: Blob,
    },
    /// Answered with [`ContractResponse::Hashes`]. The request names no keyspace.
    Hashes,
}

/// What becomes of a keyspace's schema.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum SchemaChange {
    /// It stays.
    Keep,
    /// It is replaced by this JSON Schema.
    Set(Text),
    /// The keyspace takes any values from now on.
    Remove,
}

/// The answer to a [`ContractRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum ContractResponse {
    /// The contract of one keyspace.
    Contract {
        /// The id of the keyspace.
        id: u64,
        /// The contract as nodes store it; empty if the keyspace has never had one.
        contract: Blob,
        /// Whether the values of the keyspace can be scanned.
        has_key_index: bool,
        /// How many members are known to have stored this contract.
        nodes: u32,
    },
    /// For each keyspace that has a contract, its id and the XXH3 hash of the encoded contract.
    Hashes(List<(u64, u64)>),
}

/// How the message of an error begins if a change could break readers or writers. The reason follows.
pub const BREAKING_CHANGE: &str = "the change of the schema could break readers or writers: ";
