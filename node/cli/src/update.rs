//! `starling update`: changes fields of a JSON value.

use clap::{ArgGroup, Args};
use serde_json::json;
use starling_client::{Client, ClientError, RejectionReason, RequestId, Stamp, UpdateError};
use starling_node::json::JsonDue;
use starling_node::json::fields::{Amount, Operand, with_due, with_ttl};
use starling_node::{json, units};
use starling_wire::Ttl;

use super::Failure;
use super::client::KeyspaceArg;
use super::output::{Out, printable};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    keyspace: KeyspaceArg,
    /// The key.
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// Apply this JSON merge patch, such as '{"state":"paid"}': set the fields that it has, and
    /// remove the fields that it sets to null.
    #[arg(long, group = "change", value_name = "JSON")]
    merge: Option<String>,
    /// Remove all elements with this value from the array in a field, such as tags=red. The value is
    /// JSON, or else a string. Can be repeated.
    #[arg(long, group = "change", value_name = "FIELD=VALUE")]
    remove: Vec<Operand>,
    /// Add an element at the end of the array in a field. A missing field counts as []. Can be
    /// repeated.
    #[arg(long, group = "change", value_name = "FIELD=VALUE")]
    append: Vec<Operand>,
    /// Like --append, unless the array already has the element. Can be repeated.
    #[arg(long, group = "change", value_name = "FIELD=VALUE")]
    include: Vec<Operand>,
    /// Add a number to a field, such as stock=-1 or stock.oslo=2.5. A missing field counts as 0.
    /// Can be repeated.
    #[arg(long, group = "change", value_name = "FIELD=NUMBER")]
    add: Vec<Amount>,
    /// Reject the update if the field would end up less than this number. Can be repeated.
    #[arg(long, value_name = "FIELD=NUMBER")]
    min: Vec<Amount>,
    /// Reject the update if the field would end up greater than this number. Can be repeated.
    #[arg(long, value_name = "FIELD=NUMBER")]
    max: Vec<Amount>,
    /// Expire the value after this time (such as 30m), or keep it `forever` [default: the value
    /// keeps its expiry time].
    #[arg(long, group = "change", value_name = "TIME", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    /// Make the value due after this delay (1d) or at this time, as `put --due` does [default: the
    /// value keeps its due time].
    #[arg(long, group = "change", value_name = "WHEN")]
    due: Option<JsonDue>,
    /// If the key has no value, first apply this JSON merge patch.
    #[arg(long, group = "change", value_name = "JSON")]
    initial: Option<String>,
    /// Like --ttl, but only if the key has no value.
    #[arg(long, group = "change", conflicts_with = "ttl", value_name = "TIME", value_parser = units::ttl)]
    initial_ttl: Option<Ttl>,
    /// Reject the update unless the field has this value beforehand, such as state=placed. A missing
    /// field counts as null. Can be repeated.
    #[arg(long, value_name = "FIELD=VALUE")]
    if_equal: Vec<Operand>,
    /// Reject the update if the field has this value beforehand. Can be repeated.
    #[arg(long, value_name = "FIELD=VALUE")]
    if_not_equal: Vec<Operand>,
    /// Reject the update if the key has no value [default: start from {}].
    #[arg(long)]
    if_exists: bool,
    /// Reject the update unless the newest event of the key has this stamp.
    #[arg(long, value_name = "STAMP")]
    if_version: Option<Stamp>,
    /// Retry an update whose outcome was unknown, using the id that it printed. The update is
    /// applied only once.
    #[arg(long, value_name = "ID", value_parser = parse_id)]
    repeat: Option<RequestId>,
}

fn parse_id(text: &str) -> Result<RequestId, &'static str> {
    json::parse_request(text).ok_or("expected the id that an update has printed")
}

pub(super) async fn run(client: &Client, out: Out, args: UpdateArgs) -> Result<(), Failure> {
    let mut update = with_ttl(args.keyspace.of(client).update(args.key.clone()), args.ttl);
    update = with_due(update, args.due);
    if let Some(patch) = args.merge {
        update = update.merge(patch);
    }
    if let Some(patch) = args.initial {
        update = update.initial(patch);
    }
    if args.initial_ttl.is_some() {
        update = with_ttl(update, args.initial_ttl).ttl_only_if_new();
    }
    let array = |it: &Operand| format!("[{}]", it.json);
    update = args.remove.iter().fold(update, |update, it| update.remove(&it.field, array(it)));
    update = args.append.iter().fold(update, |update, it| update.append(&it.field, array(it)));
    update = args.include.iter().fold(update, |update, it| update.include(&it.field, array(it)));
    for Operand { field, json } in args.if_equal {
        update = update.if_equal(&field, json);
    }
    for Operand { field, json } in args.if_not_equal {
        update = update.if_not_equal(&field, json);
    }
    update = args.add.iter().fold(update, |update, it| update.add(&it.field, &it.number));
    update = args.min.iter().fold(update, |update, it| update.min(&it.field, &it.number));
    update = args.max.iter().fold(update, |update, it| update.max(&it.field, &it.number));
    if args.if_exists {
        update = update.if_exists();
    }
    if let Some(stamp) = args.if_version {
        update = update.if_version(stamp);
    }
    if let Some(request) = args.repeat {
        update = update.repeating(request);
    }
    let updated = match update.await {
        Err(UpdateError::Rejected(it)) if it.reason == RejectionReason::NoValue => {
            return Err(Failure::NotFound(args.key));
        }
        Err(UpdateError::Client(error @ ClientError::Unknown { request, .. })) => {
            out.complain(&format!("to repeat it safely, add --repeat {}", json::request(request)));
            return Err(error.into());
        }
        result => result.map_err(ClientError::from)?,
    };
    let stamp = updated.stamp.to_string();
    let payload = updated.payload.as_deref();
    let json = json!({ "stamp": stamp, "request": json::request(updated.request), "payload": payload.map(json::bytes) });
    out.value(&json, || match payload {
        Some(value) => format!("{}\n", printable(value)),
        None => format!("ok, stamp {stamp}; the history no longer has that value\n"),
    })
}
