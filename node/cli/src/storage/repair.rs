//! `starling storage repair`: shows or carries out the repair of a data directory.

use std::path::Path;

use clap::Args;
use rand::TryRng;
use rand::rngs::SysRng;
use serde_json::{Value, json};
use starling_clock::{DiskId, NodeId};
use starling_node::json;
use starling_storage::Identity;
use starling_storage::offline::{self, KeyPlace, Loss, Repair, RepairOptions, Step};

use super::DirArg;
use super::directory::{Directory, Named};
use super::dump::stamps_json;
use crate::Failure;
use crate::output::{Out, count, printable, size};

#[derive(Debug, Args)]
pub(crate) struct RepairArgs {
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
    /// the other replicas have this node's data, it is safer to start with an empty data directory.
    #[arg(long)]
    drop_state: bool,
}

/// Runs the command.
pub(super) fn run(args: &RepairArgs, out: Out) -> Result<(), Failure> {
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
    let bar = out.spinner();
    let repair = offline::repair(directory.disk.clone(), &options, |file, bytes| {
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

fn draw() -> Result<u64, Failure> {
    let drawn = SysRng.try_next_u64();
    drawn.map_err(|error| Failure::System { what: "draw a number", source: error.into() })
}

/// The identity in the file that the node keeps beside its storage.
fn named_identity(data_dir: &Path, disk: DiskId) -> Option<Identity> {
    let Named { cluster, node, .. } = Named::read(data_dir)?;
    Some(Identity { cluster, node: NodeId(node), disk })
}

fn repair_json(repair: &Repair) -> Value {
    let steps = repair.steps.iter().map(|step| match step {
        Step::Quarantine { file } => json!({ "quarantine": file }),
        Step::SalvageTable { file, events } => {
            json!({ "salvage_table": { "file": file, "events": events } })
        }
        Step::SalvageLog { events } => json!({ "salvage_log": { "events": events } }),
        Step::Relink { file, from } => json!({ "relink": { "file": file, "from": from } }),
        Step::SalvageSegment { file, records } => {
            json!({ "salvage_segment": { "file": file, "records": records } })
        }
        Step::RestoreChanges { changes } => json!({ "restore_changes": { "changes": changes } }),
        Step::SkipChanges { first, last } => {
            json!({ "skip_changes": { "first": first, "last": last } })
        }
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
            Step::Relink { file, from } => {
                let (file, from) = (printable(file.as_bytes()), printable(from.as_bytes()));
                format!("restore {file} from {from}\n")
            }
            Step::SalvageSegment { file, records } => {
                let file = printable(file.as_bytes());
                format!("save {} of {file} in new segments\n", count(*records, "record"))
            }
            Step::RestoreChanges { changes } => {
                format!("restore {} from the write-ahead log\n", count(*changes, "change"))
            }
            Step::SkipChanges { first, last } => {
                format!("go on without changes {first} to {last}\n")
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
