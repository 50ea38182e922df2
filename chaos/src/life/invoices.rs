//! The keyspace [`Kind::Invoices`]. Its schema gains optional fields during the run, and writers use
//! them. It allows no other fields, so values do not fit a schema that is older than they are.
//! Writes that do not fit and breaking changes are tried too. They are not in the model, so any
//! trace of one fails the next check.

use bytes::Bytes;
use rand::RngExt;
use serde_json::{Value, json};
use starling_client::{ClientError, ContractError, Keyspace, Schema};

use super::Kind;
use super::cluster::Access;
use super::failure::{Outcome, Problem, ensure};
use super::judge::Logs;
use super::model::{Record, Space};
use super::wait::insist;
use crate::processes::HARNESS_TIMEOUT;

const OWNER: &str = "Billing <billing@example.com>";
const AMOUNT_MAX: usize = 999;

/// The optional fields of the schema, which are numbered from 0. Each has made one version.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Extras {
    declared: u32,
    /// Those that all members have confirmed. Another member may still refuse the later ones.
    usable: u32,
}

fn extra(number: u32) -> String {
    format!("x{number}")
}

fn schema_json(extras: u32) -> Value {
    let mut schema = json!({
        "type": "object",
        "properties": {
            "serial": { "type": "integer" },
            "text": { "type": "string" },
            "amount": { "type": "integer", "minimum": 0, "maximum": AMOUNT_MAX },
        },
        "required": ["serial", "text", "amount"],
        "additionalProperties": false,
    });
    for number in 0..extras {
        schema["properties"][extra(number)] = json!({ "type": "boolean" });
    }
    schema
}

fn parse(schema: &Value) -> Schema {
    Schema::parse(&schema.to_string()).expect("it is a valid schema")
}

/// Writes the value of this record by an update, which also removes the other optional fields.
pub(super) async fn update(keyspace: &Keyspace, record: &mut Record, extras: Extras) -> Outcome {
    let mut patch: Value =
        serde_json::from_slice(record.value.as_deref().unwrap_or_default()).expect("it was drawn");
    let members = patch.as_object_mut().expect("it is an object");
    for number in 0..extras.usable {
        members.entry(extra(number)).or_insert(Value::Null);
    }
    let update = keyspace.update(record.key.clone().unwrap_or_default()).merge(patch.to_string());
    let updated = update.timeout(HARNESS_TIMEOUT).await.map_err(ClientError::from)?;
    record.stamp = updated.stamp.to_bits();
    ensure(updated.payload == record.value, || {
        format!("update {} answers with {:?}", record.serial, updated.payload)
    })
}

/// Repeats a write until it has a clear outcome, which must be a refusal by this rule.
async fn expect_refusal(
    what: &str,
    rule: &str,
    write: impl AsyncFn() -> Result<(), ClientError>,
) -> Outcome {
    let violation = insist(&format!("the refusal of {what}"), async || match write().await {
        Ok(()) => Ok(None),
        Err(error) => error.violation().map(Some).ok_or_else(|| error.into()),
    })
    .await?;
    ensure(violation.as_ref().is_some_and(|it| it.rule == rule), || {
        format!("{what} must be refused by the rule {rule}, and has the violation {violation:?}")
    })
}

impl Space {
    /// A value that fits, with at most one optional field. The noise stays in its middle, where
    /// the search for erased values takes its sample.
    pub(super) fn next_invoice(&mut self, serial: usize, noise: &[u8]) -> Vec<u8> {
        let text: String = noise.iter().map(|byte| char::from(b'0' + byte % 43)).collect();
        let mut value = json!({ "serial": serial, "text": text, "amount": serial % AMOUNT_MAX });
        // One draw, however many fields there are: their number depends on timing.
        let age = self.random.random_range(1..=4);
        if let Some(number) = self.extras.usable.checked_sub(age) {
            value[extra(number)] = serial.is_multiple_of(3).into();
        }
        value.to_string().into()
    }

    /// Only when the keyspace is created: an undrop or a restore must bring the schema back.
    pub(super) async fn create_schema(&mut self, access: &Access) -> Outcome {
        if self.kind == Kind::Invoices { self.set_schema(access, 0).await } else { Ok(()) }
    }

    async fn set_schema(&mut self, access: &Access, extras: u32) -> Outcome {
        let (keyspace, schema) = (access.client.keyspace(self.name()), parse(&schema_json(extras)));
        let altered = insist(&format!("a schema with {extras} optional fields"), async || {
            let change = keyspace.alter_contract().schema(schema.clone()).owner(OWNER);
            Ok(change.await.map_err(ClientError::from)?)
        })
        .await?;
        self.extras.declared = extras;
        if altered.unconfirmed.is_empty() {
            self.extras.usable = extras;
        }
        Ok(())
    }

    /// Tries what the schema forbids, and sometimes adds a field to it.
    pub(super) async fn challenge_schema(&mut self, access: &Access) -> Outcome {
        if self.kind != Kind::Invoices {
            return Ok(());
        }
        let keyspace = access.client.keyspace(self.name());
        let challenged = async {
            if self.random.random_ratio(2, 3) {
                self.set_schema(access, self.extras.declared + 1).await?;
            }
            self.try_breaking_change(&keyspace).await?;
            try_misfits(&keyspace, &self.draw_key()).await
        };
        challenged.await.map_err(|problem| problem.at(&self.title()))
    }

    async fn try_breaking_change(&mut self, keyspace: &Keyspace) -> Outcome {
        let mut schema = schema_json(self.extras.declared);
        match self.random.random_range(0..4) {
            0 => schema["properties"]["amount"]["maximum"] = json!(AMOUNT_MAX + 1),
            1 => schema["properties"]["serial"]["minimum"] = json!(0),
            2 => schema["properties"]["text"]["type"] = json!(["string", "null"]),
            _ => schema["required"] = json!(["serial", "text"]),
        }
        let outcome = insist("the refusal of a breaking change", async || {
            match keyspace.alter_contract().schema(parse(&schema)).await {
                Err(ContractError::Client(error)) => Err(error.into()),
                outcome => Ok(outcome.map(drop)),
            }
        })
        .await?;
        ensure(matches!(outcome, Err(ContractError::Breaking(_))), || {
            format!("the breaking change to {schema} has the outcome {outcome:?}")
        })
    }

    /// The keyspace has the schema of the model. All values in `logs` fit it, as do the stored ones.
    pub(super) async fn check_schema(&self, access: &Access, logs: &Logs) -> Outcome {
        if self.kind != Kind::Invoices {
            return Ok(());
        }
        let keyspace = access.client.keyspace(self.name());
        let (version, schema) =
            (self.extras.declared + 1, parse(&schema_json(self.extras.declared)));
        insist("its schema", async || {
            let contract = keyspace.contract().await?;
            let text = contract.schema().map(Schema::text);
            let found = (contract.version(), text, contract.owner.as_str());
            ensure(found == (version, Some(schema.text()), OWNER), || {
                format!("it has {found:?} (version, schema, owner) instead of version {version}")
            })
        })
        .await?;
        for (partition, entries) in logs {
            for entry in entries {
                let Some(value) = &entry.event.value else { continue };
                schema.check(value).map_err(|violation| {
                    let offset = entry.offset;
                    Problem::Broken(format!("partition {partition}, offset {offset}: {violation}"))
                })?;
            }
        }
        let misfits = insist("a check of its values", async || {
            let (mut pages, mut misfits) = (keyspace.check_values(schema.clone()), Vec::new());
            while let Some(page) = pages.next().await? {
                misfits.extend(page.misfits);
            }
            Ok(misfits)
        })
        .await?;
        ensure(misfits.is_empty(), || format!("stored values do not fit: {misfits:?}"))
    }
}

/// Writes values that no version of the schema allows, in each way.
async fn try_misfits(keyspace: &Keyspace, key: &Bytes) -> Outcome {
    const FITTING: &str = r#"{"serial":0,"text":"","amount":0}"#;
    const INCOMPLETE: &str = r#"{"serial":0,"text":""}"#;
    let put = async |value: &'static str| keyspace.put(key.clone(), value).await.map(drop);
    expect_refusal("a put of text", "json", async || put("paid").await).await?;
    expect_refusal("a put without an amount", "required", async || put(INCOMPLETE).await).await?;
    expect_refusal("an append whose second event has no amount", "required", async || {
        keyspace.append(key.clone()).events([FITTING, INCOMPLETE]).await.map(drop)
    })
    .await?;
    expect_refusal("an update to a negative amount", "minimum", async || {
        let update = keyspace.update(key.clone()).merge(FITTING).add("amount", -1);
        update.await.map(drop).map_err(ClientError::from)
    })
    .await
}
