//! `starling backup list` and `verify`, which need no cluster and change nothing.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use serde_json::json;
use starling_node::io::time::utc;

use super::erasures::Erasures;
use super::manifest::{Block, Keyspace};
use super::point::{Partitions, apply};
use super::progress::Progress;
use super::series::Series;
use super::target::Target;
use crate::Failure;
use crate::output::{Out, count, printable, size};

/// Blocks that are read at a time.
const READS: usize = 8;

/// The times to which a keyspace can be restored, in milliseconds since the Unix epoch.
type Span = (u64, u64);

pub(super) async fn list(out: Out, target: &Target) -> Result<(), Failure> {
    let mut damage = Ok(());
    for series in Series::some(target).await? {
        let mut spans: BTreeMap<String, Vec<Span>> = BTreeMap::new();
        let (mut manifests, mut bytes, mut is_complete) = (series.manifests(), 0, false);
        while let Some(manifest) = manifests.next().await {
            let manifest = match manifest {
                // The other series may be the ones to restore from.
                Err(failure @ Failure::Damaged(_)) => {
                    (damage, is_complete) = (Err(failure), false);
                    break;
                }
                manifest => manifest?,
            };
            bytes += manifest
                .steps
                .iter()
                .flat_map(|it| &it.blocks)
                .map(|it| u64::from(it.length))
                .sum::<u64>();
            is_complete = manifest.until_ms.is_some();
            for Keyspace { name, since_ms, .. } in manifest.keyspaces {
                let (spans, until_ms) =
                    (spans.entry(name).or_default(), manifest.until_ms.unwrap_or_default());
                match spans.last_mut() {
                    Some((_, end_ms)) if since_ms <= *end_ms => *end_ms = until_ms,
                    _ => spans.push((since_ms, until_ms)),
                }
            }
        }
        show(out, series.number, (bytes, is_complete), &spans)?;
    }
    damage
}

fn show(
    out: Out,
    series: u64,
    (bytes, is_complete): (u64, bool),
    spans: &BTreeMap<String, Vec<Span>>,
) -> Result<(), Failure> {
    let spans = spans.iter().flat_map(|(name, spans)| spans.iter().map(move |span| (name, *span)));
    let keyspace =
        |(name, (from, until))| json!({ "name": name, "from": utc(from), "until": utc(until) });
    let keyspaces: Vec<_> = spans.clone().map(keyspace).collect();
    let json = json!({ "series": series, "bytes": bytes, "unfinished": !is_complete, "keyspaces": keyspaces });
    out.value(&json, || {
        let unfinished = if is_complete { "" } else { ", and a backup that is not complete" };
        let width = spans.clone().map(|(name, _)| name.len()).max().unwrap_or(0);
        let line = |(name, (from, until)): (&String, Span)| {
            let from = if from == 0 { "the beginning".to_owned() } else { utc(from) };
            format!("  {:width$}  from {from} to {}\n", printable(name.as_bytes()), utc(until))
        };
        format!(
            "series {series}: {}{unfinished}\n{}",
            size(bytes),
            spans.map(line).collect::<String>()
        )
    })
}

pub(super) async fn verify(out: Out, target: &Target) -> Result<(), Failure> {
    let (mut damaged, mut has_any) = (0, false);
    for series in Series::some(target).await? {
        let progress = Progress::new(out, None);
        let checked = check(series, &progress).await;
        progress.clear();
        let (problems, whole_ms) = checked?;
        (damaged, has_any) = (damaged + problems.len() as u64, has_any || whole_ms.is_some());
        let ((events, bytes), until) = (progress.done(), whole_ms.map(utc));
        let json = json!({
            "series": series.number, "events": events, "bytes": bytes, "whole_until": until, "problems": problems,
        });
        out.value(&json, || {
            let whole = until
                .map_or("no backup is whole".to_owned(), |until| format!("whole up to {until}"));
            let problems =
                problems.iter().map(|problem| format!("  {}\n", printable(problem.as_bytes())));
            format!(
                "series {}: {}; {whole}\n{}",
                series.number,
                progress.text(),
                problems.collect::<String>()
            )
        })?;
    }
    Erasures::read(target).await?.check()?;
    match (damaged, has_any) {
        (0, true) => Ok(()),
        (0, false) => Err(Failure::Missing(format!("complete backup in {}", target.name()))),
        _ => Err(Failure::Damaged(format!(
            "found {}: take a new backup with `starling backup create --full`",
            count(damaged, "problem")
        ))),
    }
}

/// What is wrong with a series, and the time of its last backup before anything that is.
async fn check(
    series: Series<'_>,
    progress: &Progress,
) -> Result<(BTreeSet<String>, Option<u64>), Failure> {
    let (mut problems, mut whole_ms, mut partitions) = (BTreeSet::new(), None, Partitions::new());
    let note = |problems: &mut BTreeSet<String>, failure| match failure {
        Failure::Damaged(what) => Ok(_ = problems.insert(what)),
        failure => Err(failure),
    };
    // Of several that are missing in a row, the first is named.
    let there = series.manifest_numbers().await?;
    let named: BTreeSet<u64> = there.iter().flat_map(|it| [*it, it + 1]).chain([1]).collect();
    let mut manifests = series.read(named.into_iter().filter(|it| (1..=series.last).contains(it)));
    while let Some(manifest) = manifests.next().await {
        let mut manifest = match manifest {
            Ok(manifest) => manifest,
            Err(failure) => {
                note(&mut problems, failure)?;
                continue;
            }
        };
        let blocks: Vec<Block> = manifest.steps.iter().flat_map(|it| &it.blocks).cloned().collect();
        let read =
            async |block: &Block| series.events(block).await.map(|_| (block.events, block.size));
        let mut blocks = stream::iter(&blocks).map(read).buffered(READS);
        while let Some(read) = blocks.next().await {
            match read {
                Ok((events, size)) => progress.add(events.into(), size.into()),
                Err(failure) => note(&mut problems, failure)?,
            }
        }
        if problems.is_empty() {
            match apply(series, &mut manifest, &mut partitions) {
                Ok(()) => whole_ms = whole_ms.max(manifest.until_ms),
                Err(failure) => note(&mut problems, failure)?,
            }
        }
    }
    Ok((problems, whole_ms))
}
