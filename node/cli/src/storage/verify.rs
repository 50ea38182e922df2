//! `starling storage verify`: prints what a check of every file has found.

use serde_json::{Value, json};
use starling_storage::Identity;
use starling_storage::offline::{self, Extent, Report};

use super::Directory;
use crate::Failure;
use crate::output::{Out, count, printable, size};

/// Runs the command.
pub(super) fn run(directory: &Directory, out: Out) -> Result<(), Failure> {
    let bar = out.spinner();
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
    if report.damage_more > 0 {
        text += &format!("and {} more\n", report.damage_more);
    }
    if report.is_clean() {
        text += "nothing is damaged\n";
    }
    text
}
