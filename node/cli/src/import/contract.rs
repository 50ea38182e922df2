//! [`Exported`]: the schema and the owner in an export, which `import --keep-stamps` restores.
//!
//! They are set after the events are written, because a history may have values that are older than
//! the schema and do not fit it.

use starling_client::{ClientError, Keyspace, Schema};

use crate::Failure;
use crate::export_format::Head;
use crate::output::Out;
use crate::schema::warn_of_unconfirmed;

/// See the module documentation.
#[derive(Default)]
pub(super) struct Exported {
    schema: Option<Schema>,
    owner: Option<String>,
}

impl Exported {
    pub(super) fn of(head: Option<&Head>) -> Result<Self, Failure> {
        let Some(head) = head else { return Ok(Self::default()) };
        let schema = head.schema.as_deref().map(Schema::parse).transpose();
        let schema =
            schema.map_err(|error| Failure::Usage(format!("the schema of the export: {error}")))?;
        Ok(Self { schema, owner: head.owner.clone() })
    }

    /// Sets the schema and the owner of the export, each only if the keyspace has none.
    pub(super) async fn hand_to(self, out: Out, keyspace: &Keyspace) -> Result<(), ClientError> {
        if self.schema.is_none() && self.owner.is_none() {
            return Ok(());
        }
        match self.set(out, keyspace).await {
            // Trying again would not help, and the events are there.
            Err(ClientError::Refused(error)) => {
                out.complain(&format!("the export's schema and owner are not restored: {error}"));
                Ok(())
            }
            done => done,
        }
    }

    async fn set(self, out: Out, keyspace: &Keyspace) -> Result<(), ClientError> {
        let own = keyspace.contract().await?;
        let mut change = keyspace.alter_contract().unchecked();
        match self.schema {
            Some(schema) if own.version() == 0 => change = change.schema(schema),
            Some(schema) if own.schema().map(Schema::text) != Some(schema.text()) => {
                let name = keyspace.name();
                out.complain(&format!("keyspace {name} keeps its own schema, not the export's"));
            }
            _ => {}
        }
        if let Some(owner) = self.owner.filter(|_| own.owner.is_empty()) {
            change = change.owner(owner);
        }
        warn_of_unconfirmed(out, &change.await?);
        Ok(())
    }
}
