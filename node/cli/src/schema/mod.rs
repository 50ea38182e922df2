//! `starling schema`: sets, shows, checks and infers the schema of a keyspace, and names its owner.

mod file;
mod show;

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value, json};
use starling_client::{
    Client, ClientError, Contract, ContractAltered, ContractError, Keyspace, Misfit, Schema,
};
use starling_node::json;

use super::Failure;
use super::output::{Out, count, json_for_terminal, printable};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Give a keyspace a JSON Schema or an owner, or change them.
    ///
    /// From then on, a write is refused unless its value is JSON that fits the schema. The stored
    /// values are checked first, and are never changed. A new version may add optional fields. Any
    /// change that could break a reader or a writer needs --break. Setting the schema that the
    /// keyspace already has, or has only added to since, changes nothing.
    Set(SetArgs),
    /// Show the owner of a keyspace, and the fields of its schema.
    Show {
        /// The name of the keyspace.
        keyspace: String,
        /// Show this version of the schema [default: the current one].
        #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
        version: Option<u32>,
        /// Print only the schema itself.
        #[arg(long)]
        raw: bool,
    },
    /// List the versions of a keyspace's schema, oldest first.
    Versions {
        /// The name of the keyspace.
        keyspace: String,
    },
    /// List the keys whose values do not fit a schema. The exit code is 13 if there are any.
    Check {
        /// The name of the keyspace.
        keyspace: String,
        #[command(flatten)]
        file: SchemaFile,
    },
    /// Propose a schema that fits the stored values, and print it. The keyspace is not changed.
    Infer {
        /// The name of the keyspace.
        keyspace: String,
        /// Read at most this many values.
        #[arg(short = 'n', long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
        limit: u64,
    },
    /// Let a keyspace accept any value again. It keeps its owner and its earlier versions.
    Remove {
        /// The name of the keyspace.
        keyspace: String,
        /// Confirm that readers can no longer rely on the schema.
        #[arg(long = "break")]
        is_forced: bool,
    },
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args(["path", "owner"]))]
#[command(override_usage = "starling schema set [OPTIONS] <KEYSPACE> [FILE]")]
pub(crate) struct SetArgs {
    /// The name of the keyspace.
    keyspace: String,
    #[command(flatten)]
    file: SchemaFile,
    /// Whom to ask about the keyspace, such as 'Billing <billing@example.com>'. An empty text
    /// removes the owner.
    #[arg(long, value_name = "TEXT")]
    owner: Option<String>,
    /// Set the schema even if that could break readers or writers, and do not check the stored
    /// values.
    #[arg(long = "break", requires = "path")]
    is_forced: bool,
    /// Do not check the stored values, which takes a scan of the keyspace.
    #[arg(long, requires = "path")]
    no_check: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SchemaFile {
    /// A file with a JSON Schema, or `-` for standard input [default: the keyspace's schema].
    #[arg(value_name = "FILE")]
    path: Option<PathBuf>,
    #[arg(skip)]
    schema: Option<Schema>,
}

impl Command {
    /// Reads the schema's file, and refuses invalid arguments, before connecting to a cluster.
    pub(super) fn prepare(&mut self) -> Result<(), Failure> {
        match self {
            Self::Set(SetArgs { file, .. }) | Self::Check { file, .. } => {
                file.schema = file.path.as_deref().map(file::read).transpose()?;
                Ok(())
            }
            Self::Remove { is_forced: false, .. } => Err(Failure::Usage(
                "without a schema, readers may get values of any form: confirm with --break"
                    .to_owned(),
            )),
            _ => Ok(()),
        }
    }
}

pub(super) async fn run(client: &Client, out: Out, command: Command) -> Result<(), Failure> {
    match command {
        Command::Set(args) => set(client, out, args).await,
        Command::Show { keyspace, version, raw } => {
            let contract = client.keyspace(keyspace.as_str()).contract().await?;
            let shown = show::Shown::new(&keyspace, &contract, version)?;
            if raw {
                let schema = shown.schema.as_ref().ok_or_else(|| lacks_schema(&keyspace))?;
                return print_schema(out, &show::schema_json(schema.text()), schema.text());
            }
            out.value(&shown.json(), || shown.text())
        }
        Command::Versions { keyspace } => {
            let contract = client.keyspace(keyspace).contract().await?;
            let mut versions = contract.versions.iter();
            versions
                .try_for_each(|it| out.value(&show::version_json(it), || show::version_line(it)))
        }
        Command::Check { keyspace, file } => {
            check(out, &client.keyspace(keyspace), file.schema).await
        }
        Command::Infer { keyspace, limit } => infer(out, &client.keyspace(keyspace), limit).await,
        Command::Remove { keyspace, .. } => {
            let removal = client.keyspace(keyspace.as_str()).alter_contract().without_schema();
            report(out, &keyspace, &removal.force().await.map_err(ClientError::from)?)
        }
    }
}

/// The contract of a keyspace, for commands that also work without it. `None` if the nodes refuse
/// to tell it: they may be of a release without schemas, or the user may lack the right.
pub(crate) async fn contract_if_told(keyspace: &Keyspace) -> Result<Option<Contract>, ClientError> {
    match keyspace.contract().await {
        Err(ClientError::Refused(_)) => Ok(None),
        contract => contract.map(Some),
    }
}

/// The current schema of a keyspace, if it has one and the nodes tell it.
pub(crate) async fn schema_if_told(keyspace: &Keyspace) -> Result<Option<Schema>, ClientError> {
    Ok(contract_if_told(keyspace).await?.and_then(|contract| contract.schema().cloned()))
}

fn lacks_schema(keyspace: &str) -> Failure {
    Failure::Missing(format!(
        "schema in keyspace {keyspace} (`starling schema infer` proposes one)"
    ))
}

async fn set(client: &Client, out: Out, args: SetArgs) -> Result<(), Failure> {
    let SetArgs { keyspace, file, owner, is_forced, no_check } = args;
    let mut change = client.keyspace(keyspace.as_str()).alter_contract();
    if let Some(schema) = file.schema {
        change = change.schema(schema);
    }
    if let Some(owner) = owner {
        change = change.owner(owner);
    }
    if is_forced {
        change = change.force();
    }
    if no_check {
        change = change.unchecked();
    }
    let spinner = out.spinner().with_message("setting the schema");
    spinner.tick();
    let altered = change.await;
    spinner.finish_and_clear();
    match altered {
        Ok(altered) => report(out, &keyspace, &altered),
        Err(ContractError::Breaking(reason)) => Err(Failure::Schema(format!(
            "this change could break readers or writers: {}. To make it anyway, add --break",
            printable(reason.as_bytes())
        ))),
        Err(ContractError::Misfits(misfits)) => {
            let lines: String =
                misfits.iter().map(|it| "  ".to_owned() + &misfit_line(it)).collect();
            Err(Failure::Schema(format!(
                "the schema was not set, because stored values do not fit it:\n{lines}`starling schema check {keyspace} FILE` lists them all. Correct them, or add --no-check to leave them as they are"
            )))
        }
        Err(error) => Err(ClientError::from(error).into()),
    }
}

/// Prints the result of a change.
fn report(out: Out, keyspace: &str, altered: &ContractAltered) -> Result<(), Failure> {
    let shown = show::Shown::new(keyspace, &altered.contract, None)?;
    let mut json = shown.json();
    json["changed"] = altered.is_changed.into();
    json["unconfirmed"] = altered.unconfirmed.iter().map(|node| node.0).collect();
    out.value(&json, || {
        let verb = if altered.is_changed { "now has" } else { "already has" };
        format!("keyspace {keyspace} {verb} {}\n", shown.summary())
    })?;
    warn_of_unconfirmed(out, altered);
    Ok(())
}

/// Names the members that may still judge values by an earlier schema.
pub(crate) fn warn_of_unconfirmed(out: Out, altered: &ContractAltered) {
    let nodes: Vec<String> = altered.unconfirmed.iter().map(ToString::to_string).collect();
    let who = match &nodes[..] {
        [] => return,
        [node] => format!("node {node} has"),
        _ => format!("nodes {} have", nodes.join(", ")),
    };
    out.complain(&format!(
        "{who} not confirmed the change. A node enforces it only once it has heard of it: see `starling status`"
    ));
}

async fn check(out: Out, keyspace: &Keyspace, schema: Option<Schema>) -> Result<(), Failure> {
    let schema = match schema {
        None => keyspace.contract().await?.schema().cloned(),
        given => given,
    };
    let schema = schema.ok_or_else(|| lacks_schema(keyspace.name()))?;
    let (mut pages, spinner) = (keyspace.check_values(schema), out.spinner());
    let (mut checked, mut misfits) = (0, 0);
    while let Some(page) = pages.next().await? {
        for misfit in &page.misfits {
            spinner.suspend(|| out.value(&misfit_json(misfit), || misfit_line(misfit)))?;
        }
        checked += page.checked;
        misfits += page.misfits.len() as u64;
        spinner.set_message(count(checked, "value"));
    }
    spinner.finish_and_clear();
    out.value(&json!({ "checked": checked, "misfits": misfits }), || match misfits {
        0 => format!("{} checked: all fit\n", count(checked, "value")),
        _ => String::new(),
    })?;
    if misfits == 0 {
        return Ok(());
    }
    let verb = if misfits == 1 { "does" } else { "do" };
    Err(Failure::Schema(format!("{misfits} of {} {verb} not fit", count(checked, "value"))))
}

fn misfit_json(Misfit { key, violation, .. }: &Misfit) -> Value {
    json!({
        "key": json::bytes(key),
        "field": violation.field,
        "rule": violation.rule,
        "problem": violation.problem,
    })
}

fn misfit_line(Misfit { key, violation, .. }: &Misfit) -> String {
    format!("{}: {}\n", printable(key), printable(violation.to_string().as_bytes()))
}

async fn infer(out: Out, keyspace: &Keyspace, limit: u64) -> Result<(), Failure> {
    let inferred = keyspace.infer_schema(limit).await?;
    let (text, values, not_json) = (&inferred.text, inferred.values, inferred.not_json);
    let json = json!({ "schema": show::schema_json(text), "values": values, "not_json": not_json });
    print_schema(out, &json, text)?;
    if values == 0 {
        out.complain("there are no values to infer a schema from");
    } else if limit <= values {
        out.complain(&format!("only {} were read: --limit reads more", count(values, "value")));
    }
    if not_json > 0 {
        out.complain(&format!("no schema fits what is not JSON: {}", count(not_json, "value")));
    }
    Ok(())
}

/// Prints `json` for programs, and otherwise the text of a schema, as `schema set` reads it.
fn print_schema(out: Out, json: &Value, text: &str) -> Result<(), Failure> {
    out.value(json, || {
        let text = format!("{}\n", text.trim_end());
        // In JSON, a carriage return can only be white space.
        if io::stdout().is_terminal() { json_for_terminal(&text.replace('\r', "")) } else { text }
    })
}
