//! `starling storage export`: writes the keyspaces of a stopped cluster as exports, from the data
//! directories of its nodes. `node/EXPORT.md` describes what they contain.
//!
//! Invariants:
//!
//! - No byte of a data directory changes, and no existing export is replaced.
//! - The exit code is 0 only if every write that was acknowledged at its keyspace's write level is
//!   in the export.
//! - A transaction that has committed is exported whole, even if the nodes had not finished it. That
//!   takes its status, so a keyspace with locks is complete only if the statuses are.

mod catalog;
mod cluster;
mod coverage;
mod files;
mod format1;
mod transactions;
mod writer;

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use starling_storage::Error;
use starling_storage::offline::export::{self, Replica};

use crate::Failure;
use crate::output::{Out, count, printable};
use catalog::Catalog;
use cluster::Cluster;
use coverage::Coverage;
use files::Files;
use writer::Writer;

pub(super) const EXIT_CODES: &str = "Exit codes: 0 the export has every write that was acknowledged at its keyspace's write level, \
1 it was written but may lack some (too few or damaged directories), 2 nothing was exported.";

/// Most damaged places of one directory that are printed.
const DAMAGE_TOLD_MAX: usize = 20;

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The data directory of a stopped node. Repeat the option for every node of the cluster.
    #[arg(long = "data-dir", visible_alias = "data", value_name = "DIR", required = true)]
    data_dirs: Vec<PathBuf>,
    /// Directory for the exports and for temporary files; created if necessary.
    #[arg(short, long, value_name = "DIR")]
    output: PathBuf,
}

/// Runs the command.
pub(super) fn run(args: &ExportArgs, out: Out) -> Result<(), Failure> {
    files::check_outside(&args.output, &args.data_dirs)?;
    let (mut cluster, mut replicas) = Cluster::open(&args.data_dirs)?;
    let catalog = Catalog::read(&cluster, &replicas);
    cluster.place(catalog.replications());
    let files = Files::create(&args.output)?;
    let scratch = files.scratch();
    let size = replicas.iter().map(Replica::bytes).fold(0, u64::saturating_add);
    let bar = out.progress_bar(Some(size));
    let mut writer = Writer::begin(&cluster, &catalog, files, &bar)?;
    let merged = export::merge(&mut replicas, &scratch, &mut writer);
    bar.finish_and_clear();
    let of_merge = |failure| match failure {
        // Other errors of the data directories count as damage, so this is a temporary file.
        Failure::Unreadable(error) if !matches!(error, Error::NewerFormat { .. }) => {
            Failure::CannotLook { path: args.output.clone(), source: std::io::Error::other(error) }
        }
        failure => failure,
    };
    merged.map_err(of_merge)?;
    // The merge for transactions would list the same damage again.
    tell_damage(&cluster, &replicas, out);
    let unwritten = writer.decisions().unwritten(&writer, &mut replicas, &scratch);
    writer.append_unwritten(unwritten.map_err(of_merge)?)?;
    let mut undecided = writer.decisions().dependent_keyspaces();
    let (written, nodes) = writer.finish()?;

    let coverage = Coverage::new(&cluster, &replicas, &catalog, &nodes);
    for warning in coverage.warnings().into_iter().chain(catalog.warnings(&written)) {
        out.complain(&warning);
    }
    if catalog.statuses.as_ref().is_some_and(|it| coverage.is_whole(it)) {
        undecided.clear();
    } else if !undecided.is_empty() {
        out.complain("decisions of transactions may be missing, so some may be exported in part");
    }
    let mut doubtful = Vec::new();
    for file in &written {
        let keyspace = catalog.get(file.id);
        let complete = !file.lost_attributes
            && !file.lacks_records
            && keyspace.is_some_and(|it| coverage.is_whole(it))
            && !undecided.contains(&file.id);
        let (name, path) = (&file.name, file.path.display().to_string());
        let json =
            json!({ "keyspace": name, "rows": file.rows, "file": path, "complete": complete });
        let doubt = if complete { "" } else { "; some may be missing" };
        out.value(&json, || {
            format!("{name}: {} written to {path}{doubt}\n", count(file.rows, "row"))
        })?;
        doubtful.extend((!complete).then_some(name.as_str()));
    }
    if doubtful.is_empty() {
        return Ok(());
    }
    Err(Failure::Damaged(format!(
        "everything readable was exported, but acknowledged writes may be missing in: {}",
        doubtful.join(", ")
    )))
}

fn tell_damage(cluster: &Cluster, replicas: &[Replica], out: Out) {
    for (given, replica) in cluster.given.iter().zip(replicas) {
        let (gaps, dir) = (replica.gaps(), given.path.display());
        for damage in gaps.damage.iter().take(DAMAGE_TOLD_MAX) {
            let damage = printable(damage.to_string().as_bytes());
            out.complain(&format!("damaged: {dir}/storage/{damage}"));
        }
        let more = gaps.damage.len().saturating_sub(DAMAGE_TOLD_MAX) as u64 + gaps.damage_more;
        if more > 0 {
            out.complain(&format!("damaged: {} of {dir}", count(more, "more place")));
        }
    }
}
