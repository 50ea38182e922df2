//! `starling storage`: checks and dumps the data directory of a stopped node, and repairs what can
//! be repaired.
//!
//! Invariants:
//!
//! - The directory's lock is held: the command is refused while the node runs, and the node while
//!   the command does.
//! - Only `repair --write` changes anything; the others also work on a read-only mount.
//! - Exit codes: 0 all is well, 1 something is damaged, 2 the directory could not be read.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand, ValueEnum};
use indicatif::ProgressBar;
use rand::TryRng;
use rand::rngs::SysRng;
use serde_json::{Value, json};
use starling_clock::{DiskId, NodeId, Stamp};
use starling_storage::offline::{
    self, DumpFilter, DumpKind, DumpLogStep, DumpRecord, DumpTable, Extent, KeyPlace, Loss, Repair,
    RepairOptions, Report, Step,
};
use starling_storage::{
    Action, Attributes, Cut, Disk, Error, Event, Identity, KeyspaceId, LogId, LogPosition, Marks,
    OsDisk, OsLock, Provenance,
};

use super::Failure;
use super::output::{Out, count, printable, size};
use starling_core::keyspaces::{KEYSPACES, Keyspaces, split_stamp};
use starling_node::identity::lock_in_time;
use starling_node::io::time::utc;
use starling_node::json;

const EXIT_CODES: &str =
    "Exit codes: 0 no damage, 1 damage found, 2 the data directory cannot be read.";

/// `starling storage`.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub struct StorageArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Check every file of a data directory.
    ///
    /// Reads every byte, and verifies all checksums and that the files agree with each other.
    /// Changes nothing.
    #[command(after_help = EXIT_CODES)]
    Verify {
        #[command(flatten)]
        dir: DirArg,
    },
    /// Print the records of a data directory as JSON lines.
    ///
    /// Damaged places are reported on lines of their own and skipped. Changes nothing.
    #[command(after_help = EXIT_CODES)]
    Dump(DumpArgs),
    /// Repair a damaged data directory so that the node can start again.
    ///
    /// Shows what it would do and what would be lost; --write does it. Nothing is deleted:
    /// unreadable files are renamed to end in `.damaged`. The node copies what was lost from the
    /// other replicas when it starts.
    #[command(after_help = EXIT_CODES)]
    Repair(RepairArgs),
}

#[derive(Debug, Args)]
struct DirArg {
    /// The node's data directory (`node.data_dir`).
    #[arg(long = "data-dir", visible_alias = "data", value_name = "DIR")]
    data_dir: PathBuf,
}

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
    /// The indexes of the partitions' logs.
    Logs,
}

#[derive(Debug, Args)]
struct DumpArgs {
    /// What to print.
    what: What,
    #[command(flatten)]
    dir: DirArg,
    /// Only log records from this number on.
    #[arg(long, value_name = "NUMBER")]
    from: Option<u64>,
    /// Only log records up to this number.
    #[arg(long, value_name = "NUMBER")]
    to: Option<u64>,
    /// Only events of this keyspace, by name or by id as dumps show it.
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

#[derive(Debug, Args)]
struct RepairArgs {
    #[command(flatten)]
    dir: DirArg,
    /// Carry out the repair.
    #[arg(long)]
    write: bool,
    /// Discard unreadable records of the write-ahead log. The node may have acknowledged them; the
    /// cluster loses nothing if a quorum of the other replicas is intact.
    #[arg(long)]
    cut_log: bool,
    /// Discard an unreadable state file, which holds what the node has promised to other nodes. If
    /// the other replicas have its data, an empty data directory is safer.
    #[arg(long)]
    drop_state: bool,
}

/// Runs the command.
pub(super) fn run(args: StorageArgs, out: Out) -> Result<(), Failure> {
    match args.command {
        Command::Verify { dir } => verify(&Directory::open(&dir.data_dir)?, out),
        Command::Dump(args) => dump(&Directory::open(&args.dir.data_dir)?, out, args),
        Command::Repair(args) => {
            let directory = Directory::open(&args.dir.data_dir)?;
            let disk = DiskId(draw()?);
            let options = RepairOptions {
                write: args.write,
                cut_log: args.cut_log,
                drop_state: args.drop_state,
                identity: named_identity(&args.dir.data_dir, disk),
                disk,
                log_salt: u32::try_from(draw()? >> 32).expect("half of it"),
            };
            repair(&directory, out, &options)
        }
    }
}

fn draw() -> Result<u64, Failure> {
    let drawn = SysRng.try_next_u64();
    drawn.map_err(|error| Failure::System { what: "draw a number", source: error.into() })
}

/// An open data directory, and its lock.
struct Directory {
    disk: Arc<OsDisk>,
    /// `None` if the lock file does not exist and cannot be created: no node uses the directory
    /// then.
    _lock: Option<OsLock>,
}

impl Directory {
    /// Opens the storage in a node's data directory.
    fn open(data_dir: &Path) -> Result<Self, Failure> {
        let look = |source| Failure::CannotLook { path: data_dir.to_owned(), source };
        let storage = data_dir.join("storage");
        // Never created here: a mistyped path would look like an empty node.
        if !storage.is_dir() {
            let path = data_dir.to_owned();
            return Err(Failure::NoStorage(path));
        }
        let disk = OsDisk::new(storage).map_err(look)?;
        let lock = match lock_in_time(|| disk.lock("lock")) {
            Ok(lock) => Some(lock),
            Err(error) => match error.kind() {
                std::io::ErrorKind::NotFound => None,
                std::io::ErrorKind::WouldBlock => return Err(Failure::Unreadable(Error::Locked)),
                _ => return Err(look(error)),
            },
        };
        Ok(Self { disk: Arc::new(disk), _lock: lock })
    }
}

/// The identity in the file that the node keeps beside its storage.
fn named_identity(data_dir: &Path, disk: DiskId) -> Option<Identity> {
    let table: toml::Table =
        std::fs::read_to_string(data_dir.join("identity.toml")).ok()?.parse().ok()?;
    let cluster = table.get("cluster")?.as_str()?.to_owned();
    let node = u64::try_from(table.get("node")?.as_integer()?).ok()?;
    Some(Identity { cluster, node: NodeId(node), disk })
}

fn spinner(out: Out) -> ProgressBar {
    if out.shows_progress() { ProgressBar::new_spinner() } else { ProgressBar::hidden() }
}

fn verify(directory: &Directory, out: Out) -> Result<(), Failure> {
    let bar = spinner(out);
    let report = offline::verify(&*directory.disk, |file, bytes| {
        bar.set_message(format!("{} read, {file}", size(bytes)));
        bar.tick();
    })?;
    bar.finish_and_clear();
    out.value(&report_json(&report), || report_text(&report))?;
    let found = report.damage.len() as u64 + report.damage_more;
    if found == 0 { Ok(()) } else { Err(Failure::Damaged(count(found, "place") + " damaged")) }
}

fn extent_json(extent: &Extent) -> Value {
    let Extent { segments, bytes, first, end } = extent;
    json!({ "segments": segments, "bytes": bytes, "first": first, "end": end })
}

fn report_json(report: &Report) -> Value {
    let hints = report.hints.iter().map(|(target, extent)| {
        let mut value = extent_json(extent);
        value["target"] = json!(target.0);
        value
    });
    let damage = report.damage.iter().map(|damage| {
        json!({
            "file": damage.file, "offset": damage.offset, "what": damage.what,
            "consequence": damage.consequence,
        })
    });
    let notes = report.notes.iter().map(|note| json!({ "file": note.file, "what": note.what }));
    json!({
        "clean": report.is_clean(),
        "node": report.identity.as_ref().map(|identity| identity.node.0),
        "cluster": report.identity.as_ref().map(|identity| &identity.cluster),
        "disk": report.identity.as_ref().map(|identity| identity.disk.to_string()),
        "files": report.files,
        "bytes": report.bytes,
        "wal": extent_json(&report.wal),
        "flushed": report.flushed,
        "changes": extent_json(&report.changes),
        "hints": hints.collect::<Vec<_>>(),
        "tables": report.tables,
        "table_events": report.table_events,
        "damage": damage.collect::<Vec<_>>(),
        "damage_more": report.damage_more,
        "notes": notes.collect::<Vec<_>>(),
    })
}

fn report_text(report: &Report) -> String {
    let mut text = match &report.identity {
        Some(Identity { cluster, node, disk }) => {
            format!("node {node} of cluster '{cluster}', disk {disk}\n")
        }
        None => "a node that cannot be told\n".to_owned(),
    };
    let range = |extent: &Extent| format!("{} to {}", extent.first, extent.end.saturating_sub(1));
    text += &format!("{} read in {}\n", size(report.bytes), count(report.files, "file"));
    text += &format!("tables: {}, {}\n", report.tables, count(report.table_events, "event"));
    text += &format!(
        "write-ahead log: records {}, in tables up to {}\n",
        range(&report.wal),
        report.flushed
    );
    text += &format!("change log: changes {}\n", range(&report.changes));
    for (target, extent) in &report.hints {
        text += &format!("hints for node {target}: {}\n", range(extent));
    }
    for note in &report.notes {
        text += &format!("note: {}: {}\n", printable(note.file.as_bytes()), note.what);
    }
    for damage in &report.damage {
        text += &format!("damaged: {}\n", printable(damage.to_string().as_bytes()));
    }
    if 0 < report.damage_more {
        text += &format!("and {} more\n", report.damage_more);
    }
    if report.is_clean() {
        text += "nothing is damaged\n";
    }
    text
}

fn dump(directory: &Directory, out: Out, args: DumpArgs) -> Result<(), Failure> {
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
        DumpRecord::Dropped { partition, up_to, changes } => {
            json!({ "dropped": partition, "up_to": up_to, "changes": changes })
        }
        DumpRecord::Table(table) => table_json(table),
        DumpRecord::Hidden { table, partition } => json!({ "table": table, "hidden": partition }),
        DumpRecord::TableEvent { table, event } => with(json!({ "table": table }), event),
        DumpRecord::WalEvent { number, change } => {
            let head = json!({
                "number": number,
                "change": change.sequence,
                "provenance": provenance_name(change.provenance),
                "previous": change.previous.map(|stamp| stamp.to_string()),
                "again": change.again.map(|stamp| stamp.to_string()),
            });
            with(head, &change.event)
        }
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
        DumpRecord::Change(change) => {
            let head = json!({
                "change": change.sequence,
                "provenance": provenance_name(change.provenance),
                "previous": change.previous.map(|stamp| stamp.to_string()),
                "again": change.again.map(|stamp| stamp.to_string()),
            });
            with(head, &change.event)
        }
        DumpRecord::Hint { target, number, event } => {
            with(json!({ "target": target.0, "hint": number }), event)
        }
        DumpRecord::Damaged { file, offset, what } => {
            json!({ "damaged": file, "offset": offset, "what": what })
        }
    }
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

fn stamps_json((least, greatest): (Stamp, Stamp)) -> Value {
    json!([least.to_string(), greatest.to_string()])
}

/// Adds the fields of an event to those of its record.
fn with(mut head: Value, event: &Event) -> Value {
    head["partition"] = json!(event.partition);
    head["keyspace"] = json!(format!("{:016x}", event.keyspace.0));
    head["key"] = json::bytes(&event.key);
    head["stamp"] = json!(event.stamp.to_string());
    head["action"] = json!(match event.action {
        Action::Put => "put",
        Action::Delete => "delete",
    });
    head["request"] = json!(format!("{:016x}-{}", event.request.client, event.request.sequence));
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

fn provenance_name(provenance: Provenance) -> &'static str {
    match provenance {
        Provenance::Write => "write",
        Provenance::Hint => "hint",
        Provenance::ReadRepair => "read-repair",
        Provenance::AntiEntropy => "anti-entropy",
        Provenance::Transfer => "transfer",
        Provenance::Expiry => "expiry",
        Provenance::Log => "log",
        Provenance::Forgotten => "forgotten",
    }
}

fn repair(directory: &Directory, out: Out, options: &RepairOptions) -> Result<(), Failure> {
    let bar = spinner(out);
    let repair = offline::repair(&directory.disk, options, |file, bytes| {
        bar.set_message(format!("{} read, {file}", size(bytes)));
        bar.tick();
    })?;
    bar.finish_and_clear();
    out.value(&repair_json(&repair), || repair_text(&repair))?;
    if !repair.refused.is_empty() {
        return Err(Failure::Damaged("nothing was changed".to_owned()));
    }
    match (repair.steps.is_empty(), repair.written) {
        (true, _) | (_, true) => Ok(()),
        (false, false) => {
            Err(Failure::Damaged("nothing was changed yet: run it again with --write".to_owned()))
        }
    }
}

fn repair_json(repair: &Repair) -> Value {
    let steps = repair.steps.iter().map(|step| match step {
        Step::Quarantine { file } => json!({ "quarantine": file }),
        Step::SalvageTable { file, events } => {
            json!({ "salvage_table": { "file": file, "events": events } })
        }
        Step::SalvageLog { events } => json!({ "salvage_log": { "events": events } }),
        Step::RebuildManifest { tables } => json!({ "rebuild_manifest": { "tables": tables } }),
        Step::RewriteState => json!("rewrite_state"),
        Step::RestartLog { dir, first } => json!({ "restart_log": { "dir": dir, "first": first } }),
        Step::WriteIdentity => json!("write_identity"),
    });
    let losses = repair.losses.iter().map(|loss| {
        json!({
            "what": loss.what,
            "file": loss.file,
            "partitions": loss.partitions.map(|(least, greatest)| [least, greatest]),
            "stamps": loss.stamps.map(stamps_json),
            "records": loss.records.map(|(first, last)| [first, last]),
            "events": loss.events,
            "deletes": loss.deletes,
            "between": loss.between.as_ref().map(|(after, before)| {
                [after.as_ref().map(place_json), before.as_ref().map(place_json)]
            }),
        })
    });
    json!({
        "written": repair.written,
        "steps": steps.collect::<Vec<_>>(),
        "losses": losses.collect::<Vec<_>>(),
        "refused": repair.refused,
    })
}

fn place_json(place: &KeyPlace) -> Value {
    json!({
        "partition": place.partition,
        "keyspace": format!("{:016x}", place.keyspace.0),
        "key": json::bytes(&place.key),
    })
}

fn repair_text(repair: &Repair) -> String {
    if repair.steps.is_empty() && repair.refused.is_empty() {
        return "nothing is damaged\n".to_owned();
    }
    let mut text = String::new();
    for step in &repair.steps {
        text += &match step {
            Step::Quarantine { file } => format!("give up {}\n", printable(file.as_bytes())),
            Step::SalvageTable { file, events } => {
                let file = printable(file.as_bytes());
                format!("save {} of {file} in new tables\n", count(*events, "event"))
            }
            Step::SalvageLog { events } => {
                format!("save {} of the write-ahead log in tables\n", count(*events, "event"))
            }
            Step::RebuildManifest { tables } => {
                format!("make a manifest of {}\n", count(*tables, "whole table"))
            }
            Step::RewriteState => "make a state file of what is known\n".to_owned(),
            Step::RestartLog { dir, first } => format!("begin {dir} anew at {first}\n"),
            Step::WriteIdentity => {
                "mark the directory as a new disk: the node keeps its id, and copies what it lacks from the others before it answers reads\n".to_owned()
            }
        };
    }
    for loss in &repair.losses {
        text += &loss_text(loss);
    }
    for why in &repair.refused {
        text += &format!("refused: {why}\n");
    }
    if !repair.losses.is_empty() && !repair.written {
        text += "if the other replicas are intact, start the node with an empty data directory instead: that gets back everything, also the stream of changes\n";
    }
    text
}

fn loss_text(loss: &Loss) -> String {
    let mut text = format!("lost: {}, {}", loss.what, printable(loss.file.as_bytes()));
    if let Some((first, last)) = loss.records {
        text += &format!(", records {first} to {last}");
    }
    if let Some(events) = loss.events {
        text += &format!(", up to {}", count(events, "event"));
    }
    match loss.deletes {
        None => {}
        Some(0) => text += ", none of them a delete",
        Some(deletes) => text += &format!(", {} among them", count(deletes, "delete")),
    }
    if let Some((least, greatest)) = loss.partitions {
        text += &format!(", partitions {least} to {greatest}");
    }
    if let Some((after, before)) = &loss.between {
        let end = |place: &Option<KeyPlace>, otherwise: &str| match place {
            None => otherwise.to_owned(),
            Some(place) => {
                format!("'{}' of partition {}", printable(&place.key), place.partition)
            }
        };
        text += &format!(
            ", between {} and {}",
            end(after, "the start of the table"),
            end(before, "its end")
        );
    }
    if let Some((least, greatest)) = loss.stamps {
        text += &format!(", stamps {least} to {greatest}");
    }
    text + "\n"
}
