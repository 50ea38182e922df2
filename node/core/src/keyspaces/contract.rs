//! [`StoredContract`]: a keyspace's owner and schemas, and the rules for changing them.
//!
//! A contract is a part of [`Keyspaces`], so a node that knows of a schema also has its text, and each
//! change is compared with the very version that it replaces.
//!
//! Invariants:
//!
//! - Unless it is forced, a new version makes no rule stricter or looser.
//! - Contracts take the room of keyspaces, so that gossip can always carry the whole value.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::{Action, Event};
use starling_schema::{Contract, Schema};
use starling_storage::batch::Batch;
use xxhash_rust::xxh3::xxh3_64;

use super::{Capacity, Keyspace, Keyspaces, is_internal};
use crate::base::error::Refusal;

/// An encoded [`Contract`]. Clones share the compiled schema.
#[derive(Clone, Debug, Default)]
pub struct StoredContract {
    /// Empty if the keyspace has never had a contract.
    encoded: Bytes,
    version: u32,
    /// Compiled at the first use, because most keyspaces of a large cluster are idle.
    schema: Arc<OnceLock<Option<Schema>>>,
}

impl StoredContract {
    /// `None` if the bytes are not a contract.
    pub fn decode(encoded: Bytes) -> Option<Self> {
        let version = Contract::decode(&encoded)?.version();
        Some(Self { encoded, version, schema: Arc::default() })
    }

    /// The bytes that nodes store, and send to clients.
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Tells contracts apart without their texts.
    pub fn hash(&self) -> u64 {
        xxh3_64(&self.encoded)
    }

    fn open(&self) -> Contract {
        Contract::decode(&self.encoded).expect("it was checked when it was decoded")
    }
}

impl PartialEq for StoredContract {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Eq for StoredContract {}

/// A change of the schema or the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContractChange {
    /// An admin's change.
    Alter {
        /// What becomes of the schema.
        schema: NextSchema,
        /// The new owner, if it changes.
        owner: Option<String>,
        /// Whether the change may break readers and writers.
        is_forced: bool,
    },
    /// The contract from the backup of a keyspace that is being restored.
    Restore(StoredContract),
}

/// What becomes of a keyspace's schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextSchema {
    /// It stays.
    Same,
    /// It is replaced by this one, or removed.
    Other(Option<Schema>),
}

impl Keyspace {
    /// The schema that new values must fit.
    pub fn schema(&self) -> Option<&Schema> {
        let contract = Some(&self.contract).filter(|it| it.version != 0)?;
        // A text that this release cannot read must not let all values in.
        let compile = |text: &str| Schema::parse(text).or_else(|_| Schema::parse("false")).ok();
        contract.schema.get_or_init(|| compile(contract.open().text()?)).as_ref()
    }

    /// The number of the schema's newest version; 0 if it has never had one.
    pub fn schema_version(&self) -> u32 {
        self.contract.version
    }

    /// Checks a client's event against the schema: the value of a put, or those of a producer's batch.
    /// The event must not be an update, whose payload is a patch.
    pub(crate) fn check_values(&self, event: &Event) -> Result<(), Refusal> {
        let Some(schema) = self.schema().filter(|_| event.action == Action::Put) else {
            return Ok(());
        };
        let check = |value: &[u8]| schema.check(value).map_err(|it| Refusal::Unfit(Box::new(it)));
        if !event.is_batch() {
            return check(&event.payload);
        }
        let malformed = |_| Refusal::Malformed("the records of a batch cannot be read");
        let batch = Batch::open_checked(&event.payload).map_err(malformed)?;
        batch
            .records()
            .try_for_each(|record| record.map_err(malformed)?.value.map_or(Ok(()), check))
    }
}

impl Keyspaces {
    pub(super) fn change_contract(
        &mut self,
        capacity: Capacity,
        known: &Keyspace,
        change: &ContractChange,
        stamp: Stamp,
    ) -> Result<(), Refusal> {
        if is_internal(&known.settings.name) {
            return Err(Refusal::OutOfBounds(
                "the cluster's own keyspaces have no schema and no owner",
            ));
        }
        let contract = match change {
            ContractChange::Restore(contract) if known.is_restoring() => contract.clone(),
            ContractChange::Alter { schema, owner, is_forced } if known.is_live() => {
                altered(&known.contract, schema, owner.as_deref(), *is_forced, stamp)?
            }
            _ => return Err(Refusal::KeyspaceDropped),
        };
        let mut next = self.clone();
        let has_grown = known.contract.encoded.len() < contract.encoded.len();
        next.update(Keyspace { contract, ..known.clone() }, stamp);
        if has_grown && !capacity.fits(next.made.len(), next.room_taken(), next.ring_size()) {
            return Err(Refusal::OutOfBounds(
                "the cluster has no room for more schemas: drop and purge keyspaces that are not needed",
            ));
        }
        *self = next;
        Ok(())
    }
}

fn altered(
    stored: &StoredContract,
    schema: &NextSchema,
    owner: Option<&str>,
    is_forced: bool,
    stamp: Stamp,
) -> Result<StoredContract, Refusal> {
    let mut contract = stored.open();
    let is_same_owner = owner.is_none_or(|owner| owner == contract.owner);
    match schema {
        NextSchema::Same => {}
        NextSchema::Other(schema) if is_forced => {
            contract.push(schema.clone(), stamp.time.physical_ms(), true);
        }
        NextSchema::Other(schema) if schema.as_ref().map(Schema::text) == contract.text() => {}
        // An older program is starting. The owner that it names is as outdated as its schema.
        NextSchema::Other(schema) if contract.has_had_since_last_break(schema.as_ref()) => {
            return Ok(stored.clone());
        }
        NextSchema::Other(schema) => {
            contract.check_successor(schema.as_ref()).map_err(Refusal::BreakingChange)?;
            contract.push(schema.clone(), stamp.time.physical_ms(), false);
        }
    }
    if is_same_owner && contract.version() == stored.version {
        return Ok(stored.clone());
    }
    if let Some(owner) = owner {
        owner.clone_into(&mut contract.owner);
    }
    let (encoded, version) = (contract.encode().into(), contract.version());
    Ok(StoredContract { encoded, version, schema: Arc::default() })
}
