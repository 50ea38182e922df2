//! `starling backup create`: reads all partitions beyond one watermark, once or again and again.
//!
//! Invariants:
//!
//! - A backup is complete only once its last manifest is written. That names a time up to which it has
//!   every partition, and which is after every write that was acknowledged before it began.
//! - What was read before a failure or an interruption is recorded, and the next run goes on from there.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use rand::TryRng;
use rand::rngs::SysRng;
use serde_json::json;
use starling_client::{Client, ClientError, ErrorCode};
use starling_core::keyspaces::GROUPS;
use starling_node::io::time::utc;
use starling_node::units;
use starling_wire::{KeyspaceStage, KeyspaceState};
use tokio::sync::mpsc::{Sender, channel};

use super::TargetArg;
use super::journal::{Journal, Piece};
use super::manifest::{Base64, Hex, Keyspace, Manifest, Tip};
use super::partition::Partition;
use super::progress::Progress;
use super::series::Series;
use super::target::Target;
use crate::Failure;
use crate::client::interrupt;
use crate::output::{Out, count};

/// Partitions that are read at a time.
const PARTITIONS: usize = 8;
/// Blocks that wait while a pack is written.
const PIECES_MAX: usize = 2;
/// While it follows, the cluster is told of a backup this often, in milliseconds: all nodes agree on that.
const NOTE_MS: u64 = 60_000;

#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    pub(super) target: TargetArg,
    /// Only this keyspace, and the offsets of groups; can be repeated [default: all, and the users].
    #[arg(short, long = "keyspace", value_name = "NAME")]
    keyspaces: Vec<String>,
    /// Keep adding what the logs gain, until interrupted.
    #[arg(short, long)]
    follow: bool,
    /// With --follow: the pause between two backups.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = units::duration, requires = "follow")]
    interval: Duration,
    /// Begin a new series with a full backup.
    #[arg(long)]
    full: bool,
    /// Begin a new series once the last one is this old. `prune` deletes whole series.
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = units::milliseconds)]
    full_every: u64,
    /// Read at most this much a second.
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = parse_rate)]
    rate: u64,
}

fn parse_rate(text: &str) -> Result<u64, String> {
    match units::size(text) {
        Ok(0) => Err("expected a size of more than zero, such as 64MiB".to_owned()),
        size => size.map_err(|error| error.to_string()),
    }
}

/// A series that is being added to.
struct Backup<'a> {
    journal: Journal<'a>,
    /// By keyspace and partition.
    tips: BTreeMap<(u64, u32), Tip>,
    /// When its first complete backup ended.
    first_ms: Option<u64>,
}

/// One backup, while it is taken.
struct Round<'a> {
    client: &'a Client,
    out: Out,
    keyspaces: Vec<KeyspaceState>,
    /// The time up to which all partitions have to be read.
    until_ms: u64,
}

pub(super) async fn run(
    client: &Client,
    out: Out,
    target: &Target,
    args: &CreateArgs,
) -> Result<(), Failure> {
    let mut interrupted = pin!(interrupt());
    let (mut backup, mut noted_ms) = (None, None);
    loop {
        let is_first = noted_ms.is_none();
        let taken =
            take(client, out, (target, args), (&mut backup, is_first), &mut interrupted).await;
        match taken {
            Ok((ids, until_ms)) if noted_ms.is_none_or(|ms| ms + NOTE_MS <= until_ms) => {
                noted_ms = Some(until_ms);
                if let Err(error) = client.note_backup(ids, until_ms).await {
                    out.complain(&format!(
                        "the backup is complete, but the metrics do not show it: {error}"
                    ));
                }
            }
            Ok(_) => {}
            Err(Failure::Interrupted(_)) if !is_first => return Ok(()),
            // It has worked before, so it may work again.
            Err(failure @ (Failure::Client(_) | Failure::Target(_) | Failure::Incomplete(_)))
                if !is_first =>
            {
                out.complain(&format!("trying again: {failure}"));
                backup = None;
            }
            Err(failure) => return Err(failure),
        }
        if !args.follow {
            return Ok(());
        }
        if tokio::time::timeout(args.interval, &mut interrupted).await.is_ok() {
            return Ok(());
        }
    }
}

/// Takes one backup. Returns the ids of its keyspaces, and its time.
async fn take<'a>(
    client: &Client,
    out: Out,
    (target, args): (&'a Target, &CreateArgs),
    (open, is_first): (&mut Option<Backup<'a>>, bool),
    interrupted: impl Future<Output = ()>,
) -> Result<(Vec<u64>, u64), Failure> {
    let mut round = Round::begin(client, out, &args.keyspaces, is_first).await?;
    let cluster = client.last_topology().cluster.0;
    let backup = match open {
        Some(backup) => backup,
        None => {
            open.insert(Backup::open(target, &cluster, args.full && is_first, args.rate).await?)
        }
    };
    if backup.first_ms.is_some_and(|ms| ms.saturating_add(args.full_every) <= round.until_ms) {
        *backup = Backup::new(target, backup.journal.series.number + 1, args.rate)?;
    }
    let unfinished = Manifest { cluster, began_ms: round.until_ms, ..Manifest::default() };
    let progress = Progress::new(out, None);
    let read = backup.read(&mut round, &unfinished, &progress, interrupted).await;
    progress.clear();
    read?;
    let until_ms = round.until_ms;
    let keyspaces = round.keyspaces.iter().map(|keyspace| backup.describe(keyspace)).collect();
    backup.journal.record(Manifest { until_ms: Some(until_ms), keyspaces, ..unfinished }).await?;
    backup.first_ms.get_or_insert(until_ms);
    let ((events, bytes), series) = (progress.done(), backup.journal.series.number);
    let names: Vec<&str> = round.keyspaces.iter().map(|keyspace| keyspace.name.as_str()).collect();
    let json = json!({
        "until": utc(until_ms), "series": series, "keyspaces": names, "events": events, "bytes": bytes,
    });
    out.value(&json, || {
        let (keyspaces, added) = (count(names.len() as u64, "keyspace"), progress.text());
        format!("backed up {keyspaces} as of {}: added {added} to series {series}\n", utc(until_ms))
    })?;
    Ok((round.keyspaces.iter().map(|keyspace| keyspace.id).collect(), until_ms))
}

impl<'a> Backup<'a> {
    fn new(target: &'a Target, number: u64, rate: u64) -> Result<Self, Failure> {
        Self::of(Series { target, number, last: 0 }, rate)
    }

    fn of(series: Series<'a>, rate: u64) -> Result<Self, Failure> {
        let run = SysRng.try_next_u64().map_err(|error| Failure::System {
            what: "draw a random number",
            source: std::io::Error::other(error),
        })?;
        Ok(Self { journal: Journal::new(series, run, rate), tips: BTreeMap::new(), first_ms: None })
    }

    /// Continues the newest series, unless a `full` backup is wanted and that has one already.
    async fn open(
        target: &'a Target,
        cluster: &str,
        full: bool,
        rate: u64,
    ) -> Result<Self, Failure> {
        let Some(series) = Series::all(target).await?.pop() else {
            return Self::new(target, 1, rate);
        };
        let (mut backup, mut manifests) = (Self::of(series, rate)?, series.manifests());
        loop {
            let manifest = match manifests.try_next().await {
                Ok(Some(manifest)) => manifest,
                Ok(None) => return Ok(backup),
                Err(Failure::Damaged(_)) if full => break,
                Err(Failure::Damaged(what)) => {
                    return Err(Failure::Damaged(format!(
                        "{what}. Begin a new series with --full"
                    )));
                }
                Err(failure) => return Err(failure),
            };
            if manifest.cluster != cluster {
                return Err(Failure::Usage(format!(
                    "{} has the backups of cluster {:?}, and this is {cluster:?}: choose another target",
                    target.name(),
                    manifest.cluster
                )));
            }
            backup.first_ms = backup.first_ms.or(manifest.until_ms);
            if full && backup.first_ms.is_some() {
                break;
            }
            backup.tips.extend(
                manifest.steps.into_iter().map(|it| ((it.keyspace.0, it.partition), it.tip)),
            );
        }
        Self::new(target, series.number + 1, rate)
    }

    /// Reads all partitions into the journal. If that ends early, it records how far it has come.
    async fn read(
        &mut self,
        round: &mut Round<'_>,
        unfinished: &Manifest,
        progress: &Progress,
        interrupted: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        let (pieces, taken) = channel(PIECES_MAX);
        let read = async {
            let text = "interrupted: the backup is not complete. Run the command again to continue";
            Ok(tokio::select! {
                read = round.read(&mut self.tips, pieces) => read,
                () = interrupted => Err(Failure::Interrupted(text.to_owned())),
            })
        };
        let ((), read) = tokio::try_join!(self.journal.take(taken, unfinished, progress), read)?;
        if read.is_err() {
            self.journal.record(unfinished.clone()).await?;
        }
        read
    }

    fn describe(&self, state: &KeyspaceState) -> Keyspace {
        let tips = self.tips.range((state.id, 0)..=(state.id, u32::MAX));
        Keyspace {
            id: Hex(state.id),
            name: state.name.0.clone(),
            partitions: state.partitions,
            settings: Base64(state.settings.0.clone()),
            protected: state.is_protected,
            ttl_ms: state.ttl_ms,
            created_ms: state.created_ms,
            since_ms: tips.map(|(_, tip)| tip.since_ms).fold(state.created_ms, u64::max),
        }
    }
}

impl<'a> Round<'a> {
    /// Finds the keyspaces with these names, or all. In the first round they must exist.
    async fn begin(
        client: &'a Client,
        out: Out,
        names: &[String],
        is_first: bool,
    ) -> Result<Self, Failure> {
        let (mut keyspaces, until_ms) = client.keyspace_states().await?;
        let is_named = |name: &String| names.is_empty() || name == GROUPS || names.contains(name);
        keyspaces.retain(|keyspace| keyspace.is_in_use() && is_named(&keyspace.name));
        if let Some(name) = names.iter().find(|name| keyspaces.iter().all(|it| it.name.0 != **name))
        {
            if is_first {
                return Err(Failure::NoKeyspace(name.clone()));
            }
            out.complain(&format!("keyspace {name} is left out: it was dropped"));
        }
        // The watermarks of an import do not hold.
        for keyspace in keyspaces.extract_if(.., |it| it.stage == KeyspaceStage::Importing) {
            out.complain(&format!(
                "keyspace {} is left out until its import has ended",
                keyspace.name.0
            ));
        }
        Ok(Self { client, out, keyspaces, until_ms })
    }

    /// Reads until all partitions can be restored to the same time.
    async fn read(
        &mut self,
        tips: &mut BTreeMap<(u64, u32), Tip>,
        pieces: Sender<Piece>,
    ) -> Result<(), Failure> {
        loop {
            let partitions =
                self.keyspaces.iter().flat_map(|it| (0..it.partitions).map(move |at| (it, at)));
            let tip_of = |(keyspace, at): (&KeyspaceState, u32)| tips.get(&(keyspace.id, at));
            let since_ms = partitions.clone().filter_map(tip_of).map(|tip| tip.since_ms);
            let until_ms = since_ms.fold(self.until_ms, u64::max);
            let behind: Vec<_> = partitions
                .map(|partition| (partition, tip_of(partition).cloned().unwrap_or_default()))
                .filter(|(_, tip)| tip.watermark_ms <= until_ms || tip.older.is_some())
                .collect();
            self.until_ms = until_ms;
            if behind.is_empty() {
                return Ok(());
            }
            let take = |(partition, tip)| {
                let mut reader = Partition::new(self.client, partition, tip, &pieces);
                async move { (partition, reader.take(until_ms).await, reader.recorded()) }
            };
            let mut taken = stream::iter(behind).map(take).buffer_unordered(PARTITIONS);
            let (mut dropped, mut broken) = (BTreeSet::new(), BTreeMap::<&str, u64>::new());
            while let Some(((keyspace, at), taken, tip)) = taken.next().await {
                tips.insert((keyspace.id, at), tip);
                match taken {
                    Ok(is_broken) => {
                        *broken.entry(&keyspace.name).or_default() += u64::from(is_broken);
                    }
                    Err(Failure::Client(error)) if is_dropped(&error) => {
                        dropped.insert(keyspace.id);
                    }
                    Err(failure) => return Err(failure),
                }
            }
            drop(taken);
            for (name, partitions) in broken.into_iter().filter(|(_, partitions)| 0 < *partitions) {
                let text = format!(
                    "keyspace {name}: the log no longer continues the last backup in {}, now taken whole. Times in between may not be restorable: back up more often, or keep the log longer",
                    count(partitions, "partition")
                );
                self.out.notice(&json!({ "keyspace": name, "taken_whole": partitions }), &text)?;
            }
            for keyspace in self.keyspaces.extract_if(.., |it| dropped.contains(&it.id)) {
                self.out
                    .complain(&format!("keyspace {} is left out: it was dropped", keyspace.name.0));
            }
        }
    }
}

fn is_dropped(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(error) if error.code == ErrorCode::KeyspaceDropped)
}
