//! A keyspace's owner and schema as text and as JSON. The JSON is that of the HTTP API.

use serde_json::{Value, json};
use starling_client::{Contract, FieldInfo, Schema, SchemaVersion};
use starling_node::io::time::utc;

use crate::Failure;
use crate::columns::{self, Kind};
use crate::output::printable;

/// A contract, with one version of its schema.
pub(super) struct Shown<'a> {
    keyspace: &'a str,
    contract: &'a Contract,
    /// 0 if the keyspace has never had a schema.
    version: u32,
    pub(super) schema: Option<Schema>,
}

impl<'a> Shown<'a> {
    /// Without a `version`, it has the current one.
    pub(super) fn new(
        keyspace: &'a str,
        contract: &'a Contract,
        version: Option<u32>,
    ) -> Result<Self, Failure> {
        let Some(version) = version else {
            let (version, schema) = (contract.version(), contract.schema().cloned());
            return Ok(Self { keyspace, contract, version, schema });
        };
        let found = contract.find(version).ok_or_else(|| {
            Failure::Missing(format!(
                "version {version} of the schema of keyspace {keyspace} (`starling schema versions` lists them)"
            ))
        })?;
        let schema = found.text.as_deref().map(Schema::parse).transpose().map_err(|error| {
            Failure::Schema(format!("this release cannot read version {version}: {error}"))
        })?;
        Ok(Self { keyspace, contract, version, schema })
    }

    fn fields(&self) -> Vec<FieldInfo> {
        self.schema.as_ref().map_or_default(Schema::fields)
    }

    pub(super) fn json(&self) -> Value {
        let Contract { owner, versions, .. } = self.contract;
        json!({
            "keyspace": self.keyspace,
            "owner": (!owner.is_empty()).then_some(owner),
            "version": self.version,
            "schema": self.schema.as_ref().map(|schema| schema_json(schema.text())),
            "fields": self.fields().iter().map(field_json).collect::<Value>(),
            "versions": versions.iter().map(version_json).collect::<Value>(),
        })
    }

    /// The version and the owner, to go into a sentence.
    pub(super) fn summary(&self) -> String {
        let schema = match self.schema {
            Some(_) => format!("version {} of its schema", self.version),
            None => "no schema".to_owned(),
        };
        match self.contract.owner.as_bytes() {
            [] => schema,
            owner => format!("{schema}, and the owner {}", printable(owner)),
        }
    }

    pub(super) fn text(&self) -> String {
        const COLUMNS: [(&str, Kind); 4] = [
            ("field", Kind::Pinned),
            ("type", Kind::Pinned),
            ("required", Kind::Pinned),
            ("description", Kind::Text),
        ];
        let owner = match self.contract.owner.as_bytes() {
            [] => "none".to_owned(),
            owner => printable(owner),
        };
        let version = self.contract.find(self.version);
        let version = version.map_or_else(|| "no schema\n".to_owned(), version_line);
        let mut text = format!("owner: {owner}\n{version}");
        let rows: Vec<Vec<String>> = self.fields().iter().map(field_row).collect();
        if !rows.is_empty() {
            text += &format!("\n{}", columns::table(&COLUMNS, &rows));
        } else if self.schema.is_some() {
            text += "The schema names no fields: --raw prints it.\n";
        }
        text
    }
}

pub(super) fn schema_json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_default()
}

fn field_json(field: &FieldInfo) -> Value {
    json!({
        "name": field.name,
        "type": field.type_name,
        "required": field.is_required,
        "nullable": field.is_nullable,
        "description": field.description,
    })
}

fn field_row(field: &FieldInfo) -> Vec<String> {
    let or_null = if field.is_nullable && field.type_name != "any" { " or null" } else { "" };
    // A description often is a doc comment of several lines.
    let words: Vec<&str> = field.description.iter().flat_map(|it| it.split_whitespace()).collect();
    vec![
        printable(field.name.as_bytes()),
        printable(field.type_name.as_bytes()) + or_null,
        if field.is_required { "yes" } else { "no" }.to_owned(),
        printable(words.join(" ").as_bytes()),
    ]
}

pub(super) fn version_json(version: &SchemaVersion) -> Value {
    json!({
        "version": version.number,
        "created": utc(version.created_ms),
        "forced": version.was_forced,
        "removed": version.text.is_none(),
    })
}

pub(super) fn version_line(version: &SchemaVersion) -> String {
    let remark = match (&version.text, version.was_forced) {
        (None, _) => ", removed the schema",
        (Some(_), true) => ", set with --break",
        (Some(_), false) => "",
    };
    format!("version {} of {}{remark}\n", version.number, utc(version.created_ms))
}
