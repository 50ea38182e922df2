//! `starling index` and `starling query`: secondary indexes.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use starling_client::{Client, ErrorCode, ErrorKind, Index, IndexInfo, Keyspace, QueryCursor};
use starling_node::json::fields::{self, Selection};

use super::client::{KeyspaceArg, interrupt};
use super::data::{page_size, print_count, print_row};
use super::output::{Out, count, printable};
use super::selection::ConditionArgs;
use super::{Failure, schema};

const POLL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create an index, and wait until it is built. The keyspace accepts writes meanwhile.
    Create {
        #[command(flatten)]
        keyspace: KeyspaceArg,
        /// The name of the index: up to 64 letters, digits, '-' and '_'.
        name: String,
        /// The field of the JSON values to index: a path such as city or address.city, or a JSON
        /// pointer. '$.tags[*]' and '$.items[*].sku' index the first 100 elements of an array. Repeat
        /// it for an index of up to four fields.
        #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are text of --help")]
        #[arg(long, required = true)]
        field: Vec<String>,
        /// Do not wait until the index is built.
        #[arg(long)]
        no_wait: bool,
    },
    /// Show the indexes of a keyspace, and how far each lags behind the writes.
    List(KeyspaceArg),
    /// Drop an index. The keys and values of the keyspace are not affected.
    Drop {
        #[command(flatten)]
        keyspace: KeyspaceArg,
        /// The name of the index.
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct QueryArgs {
    #[command(flatten)]
    keyspace: KeyspaceArg,
    /// The name of the index.
    index: String,
    /// Find the keys whose field equals this value. As in JSON, 42 is a number and true is a
    /// boolean; '"42"' and Oslo are strings. In an index of several fields, the values are those of the
    /// first fields, and the bounds are about the next one.
    #[arg(allow_negative_numbers = true)]
    value: Vec<String>,
    /// Only values that are greater than or equal to this one.
    #[arg(long, group = "lower", value_name = "VALUE", allow_negative_numbers = true)]
    from: Option<String>,
    /// Only values that are greater than this one.
    #[arg(long, group = "lower", value_name = "VALUE", allow_negative_numbers = true)]
    after: Option<String>,
    /// Only values that are less than or equal to this one.
    #[arg(long, group = "upper", value_name = "VALUE", allow_negative_numbers = true)]
    to: Option<String>,
    /// Only values that are less than this one.
    #[arg(long, group = "upper", value_name = "VALUE", allow_negative_numbers = true)]
    before: Option<String>,
    /// List the greatest value first.
    #[arg(long)]
    descending: bool,
    /// List at most this many keys, and print a cursor if there may be more.
    #[arg(short = 'n', long, value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Continue from the cursor that the same query printed.
    #[arg(long)]
    cursor: Option<QueryCursor>,
    /// Do not wait for the index to catch up with the latest writes. Rows may be missing, but every
    /// row that is shown matches the query.
    #[arg(long)]
    no_wait: bool,
    /// Print keys without values.
    #[arg(long)]
    keys: bool,
    #[command(flatten)]
    conditions: ConditionArgs,
    /// Print only the number of keys.
    #[arg(long, conflicts_with_all = ["limit", "keys"])]
    count: bool,
}

pub(super) async fn run(client: &Client, out: Out, command: Command) -> Result<(), Failure> {
    match command {
        Command::Create { keyspace, name, field, no_wait } => {
            let index = keyspace.of(client).index(name);
            index.create_on(&field.iter().map(String::as_str).collect::<Vec<_>>()).await?;
            warn_of_unknown_fields(out, &keyspace.of(client), &field).await;
            let info = if no_wait { index.info().await? } else { built(out, &index).await? };
            show(out, &keyspace.of(client), &info).await
        }
        Command::List(keyspace) => {
            let keyspace = keyspace.of(client);
            for info in keyspace.indexes().await? {
                show(out, &keyspace, &info).await?;
            }
            Ok(())
        }
        Command::Drop { keyspace, name } => {
            let index = keyspace.of(client).index(name.as_str());
            // A misspelt name is an error, but an index that cannot be read can be dropped.
            if let Err(error) = index.info().await
                && error.wire().is_some_and(|it| it.code == ErrorCode::KeyspaceUnknown)
            {
                return Err(error.into());
            }
            index.remove().await?;
            out.value(&json!({ "dropped": name }), || {
                format!("dropped index {}\n", printable(name.as_bytes()))
            })
        }
    }
}

/// Names the fields that the keyspace's schema lacks, which are probably misspelt.
async fn warn_of_unknown_fields(out: Out, keyspace: &Keyspace, fields: &[String]) {
    // The index exists by now, so the command must not fail for want of a warning.
    let Ok(Some(schema)) = schema::schema_if_told(keyspace).await else { return };
    for field in fields {
        let names = names_in(field);
        if schema.shape().lacks(&names.iter().map(String::as_str).collect::<Vec<_>>()) {
            out.complain(&format!(
                "the schema has no field '{}': `starling schema show {}` lists its fields",
                printable(field.as_bytes()),
                keyspace.name()
            ));
        }
    }
}

/// The names that lead to a valid field of an index: `items` and `sku` in `$.items[*].sku`.
fn names_in(field: &str) -> Vec<String> {
    let split = |path: &str| -> Vec<String> {
        let unescape = |name: &str| name.replace("~1", "/").replace("~0", "~");
        match path.strip_prefix('/') {
            Some(pointer) => pointer.split('/').map(unescape).collect(),
            None => path.split_terminator('.').map(str::to_owned).collect(),
        }
    };
    match field.strip_prefix("$.").and_then(|it| it.split_once("[*]")) {
        Some((array, within)) => [split(array), split(within.trim_start_matches('.'))].concat(),
        None => split(field),
    }
}

async fn show(out: Out, keyspace: &Keyspace, info: &IndexInfo) -> Result<(), Failure> {
    let omission = fields::omission(keyspace, info).await;
    out.value(&fields::index(info, omission.as_ref()), || format!("{}\n", line(info)))?;
    if let Some(omission) = omission {
        out.complain(&format!("index {}: {omission}", info.name));
    }
    Ok(())
}

/// Shows the progress of an index until it is ready.
async fn built(out: Out, index: &Index) -> Result<IndexInfo, Failure> {
    let spinner = out.spinner();
    let waiting = async {
        loop {
            match index.info().await {
                Ok(info) if info.is_ready() => return Ok(info),
                Ok(info) => spinner.set_message(line(&info)),
                Err(error) if error.kind() == ErrorKind::ChangeRequest => return Err(error.into()),
                Err(error) => {
                    return Err(Failure::Incomplete(format!(
                        "the index is being built, but its progress is unknown: {error}"
                    )));
                }
            }
            tokio::time::sleep(POLL).await;
        }
    };
    let built = tokio::select! {
        built = waiting => built,
        () = interrupt() => Err(Failure::Interrupted("the nodes go on building the index: see `starling index list`".to_owned())),
    };
    spinner.finish_and_clear();
    built
}

fn line(info: &IndexInfo) -> String {
    let IndexInfo { name, field, building, indexed, skipped, lag, .. } = info;
    let state = if info.is_ready() {
        "ready".to_owned()
    } else {
        format!("building {}", count((*building).into(), "partition"))
    };
    let field = printable(field.as_bytes());
    let indexed = count(*indexed, "key");
    let lag = count(*lag, "event");
    format!("{name} on {field}: {state}, {indexed}, {skipped} without the field, {lag} behind")
}

pub(super) async fn query(client: &Client, out: Out, args: QueryArgs) -> Result<(), Failure> {
    let QueryArgs { keyspace, index, value, from, after, to, before, cursor, .. } = args;
    let mut is_empty = cursor.is_none();
    let selection = Selection {
        values: value,
        from,
        after,
        to,
        before,
        cursor,
        is_descending: args.descending,
        waits: !args.no_wait,
    };
    let index = keyspace.of(client).index(index);
    let mut query = selection.of(&index).map_err(|problem| Failure::Usage(problem.to_owned()))?;
    query = query.matching(args.conditions.conditions());
    if args.count {
        return print_count(out, query.count().await?);
    }
    let mut left = args.limit.unwrap_or(u64::MAX);
    loop {
        // No page goes beyond the limit, so that the cursor is at the last row.
        let mut pages = query.clone().page_size(page_size(left)).pages();
        for read in pages.next_with_info().await?.unwrap_or_default() {
            print_row(out, &read, args.keys)?;
            left = left.saturating_sub(1);
            is_empty = false;
        }
        let Some(cursor) = pages.cursor() else { break };
        if left == 0 {
            return out.notice(
                &json!({ "cursor": cursor.to_string() }),
                &format!("for more, add --cursor {cursor}"),
            );
        }
        query = query.resume(cursor).wait(false);
    }
    if is_empty && let Some(mismatch) = query.type_mismatch().await {
        out.complain(&mismatch.to_string());
    } else if let Some(omission) = index.omission().await {
        out.complain(&omission.to_string());
    }
    Ok(())
}
