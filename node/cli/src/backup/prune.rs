//! `starling backup prune`: deletes old series. It needs no cluster.
//!
//! Invariants:
//!
//! - The newest complete backup stays, and every series after it.
//! - A restore of everything gives the same data afterwards.
//! - The last backup of a keyspace that is gone stays, unless the user says otherwise: a backup does
//!   not tell a drop from the loss of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use serde_json::json;
use starling_core::keyspaces::{DEFAULT_KEYSPACE, GROUPS};
use starling_event::Erasure;
use starling_node::io::time::wall_ms;
use starling_node::units;

use super::TargetArg;
use super::catalog::{self, Backup};
use super::choice::Choice;
use super::erasures::Erasures;
use super::manifest::Hex;
use super::series::Series;
use super::target::Target;
use crate::Failure;
use crate::output::Out;

#[derive(Debug, Args)]
pub(crate) struct PruneArgs {
    #[command(flatten)]
    pub(super) target: TargetArg,
    /// How far back restores must stay possible: 30d keeps every series that is needed to restore
    /// to a moment in the last 30 days.
    #[arg(long, value_name = "TIME", value_parser = units::milliseconds)]
    keep: u64,
    /// Also delete the last backups of dropped or lost keyspaces, once they are older than --keep.
    #[arg(long)]
    dropped: bool,
    /// Show what would be deleted, and delete nothing.
    #[arg(long)]
    dry_run: bool,
}

/// By series, the name of a keyspace whose last backup it has.
type LastBackups = BTreeMap<u64, String>;

pub(super) async fn run(out: Out, target: &Target, args: &PruneArgs) -> Result<(), Failure> {
    let all = Series::some(target).await?;
    let dry_run = args.dry_run;
    let mut deleted = Vec::new();
    for series in needless(out, &all, args).await.map_err(advise)? {
        if !dry_run {
            series.delete().await?;
        }
        deleted.push(series.number);
    }
    let kept: Vec<_> = all.into_iter().filter(|it| !deleted.contains(&it.number)).collect();
    let with_erased = with_erased_values(out, target, &kept).await?;
    let kept = kept.len();
    let json = json!({
        "deleted": deleted, "kept": kept, "with_erased_values": with_erased, "dry_run": dry_run,
    });
    out.value(&json, || {
        let verb = if dry_run { "would delete" } else { "deleted" };
        let line = |number| format!("{verb} series {number}\n");
        let lines: String = deleted.iter().map(line).collect();
        format!("{lines}{kept} series kept\n")
    })
}

/// The numbers of the series that began before an erasure in one of their keyspaces. It warns of each.
async fn with_erased_values(
    out: Out,
    target: &Target,
    kept: &[Series<'_>],
) -> Result<Vec<u64>, Failure> {
    let latest_ms = &Erasures::read(target).await?.latest_ms();
    let mut numbers = Vec::new();
    for series in kept.iter().filter(|_| !latest_ms.is_empty()) {
        let mut catalog = Vec::new();
        catalog::add(&mut catalog, *series).await?;
        let erased_in = catalog.iter().flat_map(|Backup { began_ms, inventory, .. }| {
            let names = inventory.with_data().map(|it| it.name.as_str());
            names.filter(move |name| latest_ms.get(&Erasure::hash_name(name)) >= Some(began_ms))
        });
        let names: Vec<&str> = erased_in.collect::<BTreeSet<_>>().into_iter().collect();
        if !names.is_empty() {
            out.complain(&format!(
                "series {} is kept, and may have values that were erased later, in keyspace {}",
                series.number,
                names.join(", ")
            ));
            numbers.push(series.number);
        }
    }
    Ok(numbers)
}

/// The series that may go. It says why other old ones stay.
async fn needless<'a>(
    out: Out,
    all: &[Series<'a>],
    args: &PruneArgs,
) -> Result<Vec<Series<'a>>, Failure> {
    let mut ends = Vec::new();
    let oldest_ms = wall_ms().saturating_sub(args.keep);
    for series in all {
        ends.push(series.end_ms().await?);
    }
    let newest = ends.iter().rposition(Option::is_some).unwrap_or(0);
    let old = all.iter().zip(ends).take(newest).filter(|(_, end)| *end < Some(oldest_ms));
    let mut old: Vec<Series<'a>> = old.map(|(series, _)| *series).collect();
    if old.is_empty() {
        return Ok(old);
    }
    let mut catalog = Vec::new();
    for series in all {
        catalog::add(&mut catalog, *series).await?;
    }
    let present = of_present_keyspaces(&catalog);
    let any = of_any_data(&catalog);
    old.retain(|&Series { number, .. }| {
        let (name, advice) = match (present.get(&number), any.get(&number)) {
            (Some(name), _) => (name, ""),
            (None, Some(name)) if !args.dropped => {
                (name, " before it was dropped or lost. --dropped deletes it")
            }
            _ => return true,
        };
        out.complain(&format!(
            "series {number} stays: it has the last backup of keyspace {name}{advice}"
        ));
        false
    });
    Ok(old)
}

/// Those that a restore of everything needs.
fn of_present_keyspaces(catalog: &[Backup]) -> LastBackups {
    let mut picks = Choice::of(catalog, &[], None).picks;
    // Every cluster has an empty `default`.
    picks.retain(|it| it.is_written || it.keyspace.name != DEFAULT_KEYSPACE);
    let (groups, others): (Vec<_>, Vec<_>) =
        picks.into_iter().partition(|it| it.keyspace.name == GROUPS);
    let times: BTreeSet<u64> = others.iter().map(|pick| pick.at_ms).collect();
    let groups = groups.into_iter().filter(|pick| times.contains(&pick.at_ms));
    groups.chain(others).map(|pick| (pick.series, pick.keyspace.name)).collect()
}

/// Those of all keyspaces with data, unless a keyspace that was restored from one has a later backup.
fn of_any_data(catalog: &[Backup]) -> LastBackups {
    let mut last = LastBackups::new();
    let mut later = BTreeSet::<(Hex, &str)>::new();
    for Backup { series, inventory, .. } in catalog.iter().rev() {
        for keyspace in inventory.with_data() {
            if later.insert((keyspace.id, keyspace.name.as_str())) {
                last.insert(*series, keyspace.name.clone());
            }
            // By name too: a copy beside its original does not stand for it.
            later.extend(keyspace.former.map(|id| (id, keyspace.name.as_str())));
        }
        let lost = inventory.keyspaces.iter().filter(|it| inventory.lost.contains(&it.id));
        last.extend(lost.map(|it| (*series, it.name.clone())));
    }
    last
}

fn advise(failure: Failure) -> Failure {
    let Failure::Damaged(what) = failure else { return failure };
    Failure::Damaged(format!(
        "{what}. Nothing was deleted: delete that series by hand once it is not needed"
    ))
}
