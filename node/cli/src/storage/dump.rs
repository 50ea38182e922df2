//! `starling storage dump`: prints the records of a data directory as JSON lines.

use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use starling_clock::{NodeId, Stamp};
use starling_core::keyspaces::{KEYSPACES, Keyspaces, split_stamp};
use starling_node::io::time::utc;
use starling_node::json;
use starling_storage::offline::{self, DumpFilter, DumpKind, DumpLogStep, DumpRecord, DumpTable};
use starling_storage::{
    Attributes, Change, Cut, Event, Identity, KeyspaceId, LogId, LogPosition, Marks, Previous,
};

use super::{DirArg, Directory};
use crate::Failure;
use crate::node_changes::provenance_name;
use crate::output::{Out, count};

/// What to dump.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum What {
    /// The node and cluster that the directory belongs to.
    Identity,
    /// Named values and consumed hints.
    State,
    /// The list of tables.
    Manifest,
    /// Events in tables.
    Tables,
    /// The write-ahead log.
    Wal,
    /// The change log.
    Changes,
    /// Hints.
    Hints,
    /// The indexes of the partition logs.
    Logs,
}

#[derive(Debug, Args)]
pub(crate) struct DumpArgs {
    /// What to print.
    #[arg(ignore_case = true)]
    what: What,
    #[command(flatten)]
    dir: DirArg,
    /// Only log records from this number on.
    #[arg(long, value_name = "NUMBER")]
    from: Option<u64>,
    /// Only log records up to this number.
    #[arg(long, value_name = "NUMBER")]
    to: Option<u64>,
    /// Only events of this keyspace, given by its name or by the id that dumps show.
    #[arg(short, long, value_name = "NAME")]
    keyspace: Option<String>,
    /// Only events whose keys have this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Only events of this partition.
    #[arg(long)]
    partition: Option<u32>,
    /// Only hints for this node.
    #[arg(long, value_name = "ID")]
    target: Option<u64>,
    /// Only this table.
    #[arg(long, value_name = "NUMBER")]
    table: Option<u64>,
}

/// Runs the command.
pub(super) fn run(args: DumpArgs, out: Out) -> Result<(), Failure> {
    let directory = &Directory::open(&args.dir.data_dir)?;
    let kind = match args.what {
        What::Identity => DumpKind::Identity,
        What::State => DumpKind::State,
        What::Manifest => DumpKind::Manifest,
        What::Tables => DumpKind::Tables,
        What::Wal => DumpKind::Wal,
        What::Changes => DumpKind::Changes,
        What::Hints => DumpKind::Hints,
        What::Logs => DumpKind::Logs,
    };
    let filter = DumpFilter {
        from: args.from,
        to: args.to,
        keyspace: args.keyspace.map(|name| keyspace_id(directory, name)).transpose()?,
        key_prefix: args.prefix.map(|prefix| prefix.into_bytes().into()),
        partition: args.partition,
        target: args.target.map(NodeId),
        table: args.table,
    };
    let mut damaged = 0;
    offline::dump(&*directory.disk, kind, &filter, |record| {
        damaged += u64::from(matches!(record, DumpRecord::Damaged { .. }));
        out.raw(format!("{}\n", record_json(&record)).as_bytes())
    })?;
    if damaged == 0 { Ok(()) } else { Err(Failure::Damaged(count(damaged, "place") + " damaged")) }
}

/// The id of a keyspace, by the names in the directory; for a dropped keyspace, the id itself.
fn keyspace_id(directory: &Directory, name: String) -> Result<KeyspaceId, Failure> {
    let mut known = None;
    for kind in [DumpKind::State, DumpKind::Wal] {
        offline::dump(&*directory.disk, kind, &DumpFilter::default(), |record| {
            if let DumpRecord::Meta { name, value, .. } = record
                && name == KEYSPACES
            {
                known = split_stamp(&value).and_then(|(_, value)| Keyspaces::decode(value));
            }
            Ok::<(), Failure>(())
        })?;
    }
    let known = known.as_ref().and_then(|known| known.get(&name)).map(|keyspace| keyspace.id);
    let by_id = || u64::from_str_radix(&name, 16).ok().map(KeyspaceId);
    known.or_else(by_id).ok_or(Failure::NoKeyspace(name))
}

fn record_json(record: &DumpRecord) -> Value {
    match record {
        DumpRecord::Identity(identity) => {
            let Identity { cluster, node, disk } = identity;
            json!({ "node": node.0, "cluster": cluster, "disk": disk.to_string() })
        }
        DumpRecord::State { up_to, changes } => json!({ "up_to": up_to, "changes": changes }),
        DumpRecord::Meta { number, name, value } => {
            json!({ "number": number, "name": name, "value": json::bytes(value) })
        }
        DumpRecord::HintMark { target, done, next } => {
            json!({ "target": target.0, "done": done, "next": next })
        }
        DumpRecord::Manifest { flushed, next_table } => {
            json!({ "flushed": flushed, "next_table": next_table })
        }
        DumpRecord::Dropped { log, up_to, changes } => {
            json!({ "dropped": log_json(*log), "up_to": up_to, "changes": changes })
        }
        DumpRecord::Table(table) => table_json(table),
        DumpRecord::Hidden { table, log } => json!({ "table": table, "hidden": log_json(*log) }),
        DumpRecord::TableEvent { table, event } => with(json!({ "table": table }), event),
        DumpRecord::WalEvent { number, change } => change_json(json!({ "number": number }), change),
        DumpRecord::WalHint { number, target, hint, event } => {
            with(json!({ "number": number, "target": target.0, "hint": hint }), event)
        }
        DumpRecord::HintsDone { number, target, up_to } => {
            json!({ "number": number, "target": target.0, "hints_done": up_to })
        }
        DumpRecord::Log { log, position, promised, accepted, pending } => json!({
            "log": log_json(*log),
            "position": position_json(position),
            "promised": promised.to_string(),
            "accepted": accepted.as_ref().map(|(ballot, cut)| {
                json!({ "ballot": ballot.to_string(), "cut": cut_json(cut) })
            }),
            "pending": pending,
        }),
        DumpRecord::LogStep { number, log, step } => {
            let (name, value) = log_step_json(step);
            json!({ "number": number, "log": log.map(log_json), name: value })
        }
        DumpRecord::LogEvents { number, log, first, events } => {
            let event = |(change, marks): &(u64, Marks)| json!([change, marks.bits()]);
            let events: Vec<Value> = events.iter().map(event).collect();
            json!({ "number": number, "log": log_json(*log), "first": first, "events": events })
        }
        DumpRecord::LogPending { number, log, events } => {
            let event = |(stamp, change): &(Stamp, u64)| json!([stamp.to_string(), change]);
            let events: Vec<Value> = events.iter().map(event).collect();
            json!({ "number": number, "log": log_json(*log), "pending": events })
        }
        DumpRecord::Change(change) => change_json(json!({}), change),
        DumpRecord::Hint { target, number, event } => {
            with(json!({ "target": target.0, "hint": number }), event)
        }
        DumpRecord::Damaged { file, offset, what } => {
            json!({ "damaged": file, "offset": offset, "what": what })
        }
    }
}

/// Adds the fields of a change to those of its record.
fn change_json(mut head: Value, change: &Change) -> Value {
    head["change"] = json!(change.sequence);
    head["provenance"] = json!(provenance_name(change.provenance));
    head["previous"] = json!(change.previous.known().map(|stamp| stamp.to_string()));
    if let Previous::AtMost(bound) = change.previous {
        head["previous_at_most"] = json!(bound.to_string());
    }
    head["again"] = json!(change.again.map(|stamp| stamp.to_string()));
    with(head, &change.event)
}

fn log_json(log: LogId) -> Value {
    json!({ "keyspace": format!("{:016x}", log.keyspace.0), "partition": log.partition })
}

fn position_json(position: &LogPosition) -> Value {
    json!({
        "cuts": position.cuts,
        "ballot": position.ballot.to_string(),
        "next": position.next,
        "up_to": position.up_to.to_string(),
    })
}

fn cut_json(cut: &Cut) -> Value {
    let event = |(stamp, marks): &(Stamp, Marks)| json!([stamp.to_string(), marks.bits()]);
    let events: Vec<Value> = cut.events.iter().map(event).collect();
    json!({ "up_to": cut.up_to.to_string(), "events": events })
}

fn log_step_json(step: &DumpLogStep) -> (&'static str, Value) {
    match step {
        DumpLogStep::Disk(disk) => ("disk", json!(disk.to_string())),
        DumpLogStep::Promised(ballot) => ("promised", json!(ballot.to_string())),
        DumpLogStep::Accepted { ballot, number, cut } => {
            let ballot = ballot.to_string();
            ("accepted", json!({ "ballot": ballot, "number": number, "cut": cut_json(cut) }))
        }
        DumpLogStep::Decided(number) => ("decided", json!(number)),
        DumpLogStep::Followed { first, events, end } => {
            let event = |(stamp, change, marks): &(Stamp, u64, Marks)| {
                json!([stamp.to_string(), change, marks.bits()])
            };
            let events: Vec<Value> = events.iter().map(event).collect();
            let end = end.as_ref().map(position_json);
            ("followed", json!({ "first": first, "events": events, "end": end }))
        }
        DumpLogStep::Named { stamp, change } => {
            ("named", json!({ "stamp": stamp.to_string(), "change": change }))
        }
    }
}

fn table_json(table: &DumpTable) -> Value {
    let mut value = json!({ "table": table.number, "run": table.run, "bytes": table.bytes });
    if let Some(bounds) = table.bounds {
        value["partitions"] = json!([bounds.partitions.0, bounds.partitions.1]);
        value["stamps"] = stamps_json(bounds.stamps);
        value["events"] = json!(bounds.events);
    }
    value
}

pub(super) fn stamps_json((least, greatest): (Stamp, Stamp)) -> Value {
    json!([least.to_string(), greatest.to_string()])
}

/// Adds the fields of an event to those of its record.
fn with(mut head: Value, event: &Event) -> Value {
    head["partition"] = json!(event.partition);
    head["keyspace"] = json!(format!("{:016x}", event.keyspace.0));
    head["key"] = json::bytes(&event.key);
    head["stamp"] = json!(event.stamp.to_string());
    head["action"] = json!(event.action.name());
    head["request"] = json!(json::request(event.request));
    head["repeated"] = json!(event.repeated);
    match Attributes::decode(&event.attributes) {
        Ok(attributes) => {
            head["headers"] = json::headers(&attributes);
            head["produced"] = json!(attributes.produced_ms.map(utc));
        }
        Err(_) => head["attributes"] = json::bytes(&event.attributes),
    }
    head["payload"] = json::bytes(&event.payload);
    head
}
