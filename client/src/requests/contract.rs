//! [`AlterContract`]: reads and changes the schema and the owner of a keyspace.

use std::future::IntoFuture;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use starling_clock::NodeId;
use starling_schema::{Contract, Schema};
use starling_wire::{
    BREAKING_CHANGE, ContractRequest, ContractResponse, Cursor, ErrorCode, Request, Response,
    SchemaChange,
};

use super::Handle;
use super::value_check::{Misfit, ValueCheck};
use crate::call::{Call, Target};
use crate::error::ClientError;
use crate::time::Deadline;

/// How long to wait for each member when asking which of them have a change.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// How many of the values that do not fit an error names.
const MISFITS_MAX: usize = 10;

/// A change of a keyspace's schema or owner, made by [`Keyspace::alter_contract`](crate::Keyspace::alter_contract).
/// Await it to make the change.
#[derive(Clone, Debug)]
#[must_use = "nothing changes until it is awaited"]
pub struct AlterContract {
    keyspace: Handle,
    change: SchemaChange,
    /// The schema that `change` sets.
    schema: Option<Schema>,
    owner: Option<String>,
    is_forced: bool,
    checks_values: bool,
}

/// The result of an [`AlterContract`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ContractAltered {
    /// The contract afterwards.
    pub contract: Contract,
    /// Whether it differs from the one before.
    pub is_changed: bool,
    /// The members that have not confirmed the newest version. Each takes values by its old schema
    /// until it hears from another member.
    pub unconfirmed: Vec<NodeId>,
}

/// Why an [`AlterContract`] has failed. The `?` operator converts it into a [`ClientError`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ContractError {
    /// The change could break a reader or a writer, for this reason. Nothing was changed.
    #[error("{BREAKING_CHANGE}{0}")]
    Breaking(String),
    /// These stored values, and perhaps others, do not fit the new schema. Nothing was changed.
    #[error("stored values do not fit the new schema{}", .0.first().map_or_default(|it| format!(": {it}")))]
    Misfits(Vec<Misfit>),
    /// The request failed for a reason that can affect any request.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl From<ContractError> for ClientError {
    fn from(error: ContractError) -> Self {
        match error {
            ContractError::Client(error) => error,
            refusal => Self::refused(ErrorCode::OutOfBounds, refusal.to_string()),
        }
    }
}

/// A node's answer about a contract.
pub(crate) struct Known {
    pub(crate) contract: Contract,
    id: u64,
    has_key_index: bool,
    /// How many members are known to have stored it.
    nodes: u32,
}

impl AlterContract {
    pub(crate) fn new(keyspace: Handle) -> Self {
        let change = SchemaChange::Keep;
        Self { keyspace, change, schema: None, owner: None, is_forced: false, checks_values: true }
    }

    /// Sets the schema. That changes nothing if the keyspace has this schema, or has only added to it.
    pub fn schema(self, schema: Schema) -> Self {
        Self { change: SchemaChange::Set(schema.text().into()), schema: Some(schema), ..self }
    }

    /// Removes the schema. Readers may rely on it, so this needs [`Self::force`].
    pub fn without_schema(self) -> Self {
        Self { change: SchemaChange::Remove, schema: None, ..self }
    }

    /// Names who is responsible for the keyspace, in one line. An empty text names nobody.
    pub fn owner(self, owner: impl Into<String>) -> Self {
        Self { owner: Some(owner.into()), ..self }
    }

    /// Makes the change even if it could break readers or writers, and whatever the stored values are.
    pub fn force(self) -> Self {
        Self { is_forced: true, ..self }
    }

    /// Skips the scan of the stored values. The schema is still compared with its predecessor.
    pub fn unchecked(self) -> Self {
        Self { checks_values: false, ..self }
    }

    /// Scans from `cursor` for about as long as `limit`. Returns where to go on, or `None` once the
    /// change can be made [unchecked](Self::unchecked).
    ///
    /// # Errors
    /// The same as for the change itself.
    #[doc(hidden)] // for nodes
    pub async fn check_part(
        &self,
        cursor: Option<Cursor>,
        limit: Duration,
    ) -> Result<Option<Cursor>, ContractError> {
        let known = get(&self.keyspace).await?;
        self.check(&known, cursor, Some(Deadline::after(limit))).await
    }

    async fn check(
        &self,
        known: &Known,
        cursor: Option<Cursor>,
        deadline: Option<Deadline>,
    ) -> Result<Option<Cursor>, ContractError> {
        let is_needed = self.checks_values && !self.is_forced && known.has_key_index;
        let schema = self
            .schema
            .as_ref()
            .filter(|it| is_needed && !known.contract.has_had_since_last_break(Some(it)));
        let Some(schema) = schema else { return Ok(None) };
        // The cluster compares again. Doing it here saves a scan that would be in vain.
        known.contract.check_successor(Some(schema)).map_err(ContractError::Breaking)?;
        let mut check = ValueCheck::new(self.keyspace.clone(), schema.clone())
            .except_misfits_of(known.contract.schema().cloned());
        if let Some(cursor) = cursor {
            check = check.resume(cursor);
        }
        while let Some(mut page) = check.next().await? {
            if !page.misfits.is_empty() {
                page.misfits.truncate(MISFITS_MAX);
                return Err(ContractError::Misfits(page.misfits));
            }
            if deadline.as_ref().is_some_and(|it| it.remaining().is_zero()) {
                break;
            }
        }
        Ok(check.cursor().cloned())
    }

    async fn send(self) -> Result<ContractAltered, ContractError> {
        let before = get(&self.keyspace).await?;
        self.check(&before, None, None).await?;
        let Self { keyspace, change: schema, owner, is_forced, .. } = self;
        let owner = owner.map(|owner| owner.as_str().into());
        let request = ContractRequest::Alter { id: before.id, schema, owner, is_forced };
        let request = Request::Contract { keyspace: keyspace.name.clone(), request };
        let call = keyspace.client.call(&request, Target::Any).changes_something();
        let Known { contract, nodes, .. } = ask(call).await.map_err(|error| {
            let ClientError::Refused(refusal) = &error else { return error.into() };
            match refusal.message.strip_prefix(BREAKING_CHANGE) {
                Some(reason) => ContractError::Breaking(reason.to_owned()),
                None => error.into(),
            }
        })?;
        let is_changed = contract.version() != before.contract.version()
            || contract.owner != before.contract.owner;
        let unconfirmed = unconfirmed(&keyspace, contract.version(), nodes).await;
        Ok(ContractAltered { contract, is_changed, unconfirmed })
    }
}

impl IntoFuture for AlterContract {
    type Output = Result<ContractAltered, ContractError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

/// The contract of a keyspace, as any node knows it.
pub(crate) async fn get(keyspace: &Handle) -> Result<Known, ClientError> {
    let request =
        Request::Contract { keyspace: keyspace.name.clone(), request: ContractRequest::Get };
    ask(keyspace.client.call(&request, Target::Any)).await
}

async fn ask(mut call: Call<'_>) -> Result<Known, ClientError> {
    let response = call.run().await?;
    if let Response::Contract(ContractResponse::Contract { id, contract, has_key_index, nodes }) =
        &response
        && let Some(contract) = Contract::decode(contract)
    {
        return Ok(Known { contract, id: *id, has_key_index: *has_key_index, nodes: *nodes });
    }
    Err(call.unexpected_response(&response))
}

/// The members that lack this version. Asks nobody if the number of `confirmed` ones says that all have it.
async fn unconfirmed(keyspace: &Handle, version: u32, confirmed: u32) -> Vec<NodeId> {
    let members: Vec<NodeId> = keyspace.client.routing().members().collect();
    if members.len() <= confirmed as usize {
        return Vec::new();
    }
    let request =
        Request::Contract { keyspace: keyspace.name.clone(), request: ContractRequest::Get };
    let lacks = async |node: NodeId| {
        let call = keyspace.client.call(&request, Target::Node(node));
        let known = ask(call.timeout(Some(CONFIRMATION_TIMEOUT))).await;
        (!known.is_ok_and(|known| version <= known.contract.version())).then_some(node)
    };
    join_all(members.into_iter().map(lacks)).await.into_iter().flatten().collect()
}
