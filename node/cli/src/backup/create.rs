//! `starling backup create`: reads all partitions beyond one watermark, once or again and again.
//!
//! Invariants:
//!
//! - A backup is complete only once its last manifest is written. That names a time up to which it has
//!   every partition, and which is after every write that was acknowledged before it began.
//! - What was read before a failure or an interruption is recorded, and the next run goes on from there.
//! - Before a series has its first backup of a keyspace, the series that had the last one is continued
//!   up to the same time. A full backup may not restore any time before its end.

use std::time::Duration;

use clap::Args;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared};
use serde_json::json;
use starling_client::Client;
use starling_node::io::time::utc;
use starling_node::units;

use super::TargetArg;
use super::erasures::Erasures;
use super::progress::Progress;
use super::round::Round;
use super::series::Series;
use super::target::Target;
use super::writer::Writer;
use crate::Failure;
use crate::client::interrupt;
use crate::output::{Out, count};

/// While nothing changes, a backup is recorded after this many intervals or this time at the latest.
const IDLE_INTERVALS: u32 = 100;
const IDLE_MAX: Duration = Duration::from_mins(1);
/// How long it may take to record the progress after an interruption.
const GRACE: Duration = Duration::from_secs(30);
/// While it follows, the cluster is told of a backup this often, in milliseconds: all nodes agree on that.
const NOTE_MS: u64 = 60_000;

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    pub(super) target: TargetArg,
    /// Back up only this keyspace, queues and the offsets of groups; can be repeated [default: all
    /// keyspaces and the users].
    #[arg(short, long = "keyspace", value_name = "NAME")]
    keyspaces: Vec<String>,
    /// Keep running and back up new events as they arrive, until interrupted.
    #[arg(short, long)]
    follow: bool,
    /// With --follow: the pause between two backups. Backups are recorded less often while nothing
    /// changes.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = units::duration, requires = "follow")]
    interval: Duration,
    /// Start a new series with a full backup. A series is one full backup and the incremental
    /// backups that follow it.
    #[arg(long)]
    full: bool,
    /// Start a new series once the current one is this old. `prune` deletes only whole series.
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = units::milliseconds)]
    full_every: u64,
    /// Read at most this much data per second.
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = parse_rate)]
    rate: u64,
}

pub(super) fn parse_rate(text: &str) -> Result<u64, String> {
    match units::size(text) {
        Ok(0) => Err("expected a size of more than zero, such as 64MiB".to_owned()),
        size => size.map_err(|error| error.to_string()),
    }
}

/// One run of the command.
struct Job<'a> {
    client: &'a Client,
    out: Out,
    target: &'a Target,
    args: &'a CreateArgs,
    interrupted: Shared<LocalBoxFuture<'static, ()>>,
    /// The time of the last backup that the cluster was told of.
    noted_ms: Option<u64>,
    erasures: Erasures,
}

pub(super) async fn run(
    client: &Client,
    out: Out,
    target: &Target,
    args: &CreateArgs,
) -> Result<(), Failure> {
    let erasures = Erasures::read(target).await?;
    let interrupted = interrupt().boxed_local().shared();
    let overdue = interrupted.clone().then(|()| tokio::time::sleep(GRACE));
    let job = Job { client, out, target, args, interrupted, noted_ms: None, erasures };
    tokio::select! {
        done = Box::pin(job.run()) => done,
        () = overdue => Err(Writer::interruption()),
    }
}

impl<'a> Job<'a> {
    async fn run(mut self) -> Result<(), Failure> {
        let mut writer = self.open().await?;
        loop {
            let taken = Box::pin(self.take(&mut writer)).await;
            // It has worked before, so it may work again.
            let goes_on = self.args.follow && self.noted_ms.is_some();
            match taken {
                Ok(()) => {}
                Err(Failure::Interrupted(_)) if goes_on => return Ok(()),
                Err(
                    failure @ (Failure::Client(_) | Failure::Target(_) | Failure::Incomplete(_)),
                ) if goes_on => {
                    self.out.complain(&format!("trying again: {failure}"));
                }
                Err(failure) => return Err(failure),
            }
            let pause = tokio::time::timeout(self.args.interval, self.interrupted.clone());
            if !self.args.follow || pause.await.is_ok() {
                return Ok(());
            }
        }
    }

    /// Continues the newest series, unless a full backup is wanted and that has one already.
    async fn open(&self) -> Result<Writer<'a>, Failure> {
        let CreateArgs { full, rate, .. } = *self.args;
        let Some(series) = Series::all(self.target).await?.pop() else {
            return self.begin_series(1);
        };
        let cluster = self.client.last_topology().cluster.0;
        match Writer::open(series, &cluster, rate).await {
            Ok(writer) if !full || writer.first_ms.is_none() => Ok(writer),
            Err(Failure::Damaged(what)) if !full => {
                Err(Failure::Damaged(format!("{what}. Begin a new series with --full")))
            }
            Ok(_) | Err(Failure::Damaged(_)) => self.begin_series(series.number + 1),
            Err(failure) => Err(failure),
        }
    }

    fn begin_series(&self, number: u64) -> Result<Writer<'a>, Failure> {
        Writer::new(Series { target: self.target, number, last: 0 }, self.args.rate)
    }

    /// Takes one backup.
    async fn take(&mut self, writer: &mut Writer<'a>) -> Result<(), Failure> {
        let Self { client, out, args, .. } = *self;
        let mut round = Round::begin(client, out, &args.keyspaces, self.noted_ms.is_none()).await?;
        if writer.first_ms.is_some_and(|ms| ms.saturating_add(args.full_every) <= round.until_ms) {
            *writer = self.begin_series(writer.number() + 1)?;
        }
        let progress = writer.read(&mut round, self.interrupted.clone()).await?;
        match Box::pin(self.bridge(writer, &round)).await {
            Err(Failure::Damaged(what)) => {
                out.complain(&format!("times before this backup may not be restorable: {what}"));
            }
            bridged => bridged?,
        }
        self.erasures.store(client, self.target).await?;
        let idle_max = args.interval.saturating_mul(IDLE_INTERVALS).min(IDLE_MAX);
        if writer.complete(&round, idle_max).await? {
            report(out, &round, writer.number(), &progress)?;
            self.note(&round).await;
        }
        let failed = round
            .failed
            .iter()
            .map(|(name, why)| format!("keyspace {name} is not backed up: {why}"));
        let failed: Vec<String> = failed.collect();
        if failed.is_empty() { Ok(()) } else { Err(Failure::Incomplete(failed.join("; "))) }
    }

    /// Continues the keyspaces that are new to a series in the series that had them last.
    async fn bridge(&self, writer: &Writer<'_>, round: &Round<'_>) -> Result<(), Failure> {
        let mut new: Vec<_> = round
            .keyspaces
            .iter()
            .filter(|it| !writer.has(it.id) && writer.begins_after(it.created_ms))
            .collect();
        let mut earlier =
            if new.is_empty() { Vec::new() } else { Series::all(self.target).await? };
        earlier.retain(|series| series.number < writer.number());
        while !new.is_empty()
            && let Some(series) = earlier.pop()
        {
            let mut old = Writer::open(series, &round.unfinished.cluster, self.args.rate).await?;
            let ids: Vec<u64> = new.extract_if(.., |it| old.has(it.id)).map(|it| it.id).collect();
            new.retain(|it| old.begins_after(it.created_ms));
            let mut bridge = round.bridge(&ids);
            old.read(&mut bridge, self.interrupted.clone()).await?;
            old.complete(&bridge, Duration::ZERO).await?;
            for (name, why) in &bridge.failed {
                self.out.complain(&format!(
                    "keyspace {name}: times since its last backup may not be restorable: {why}"
                ));
            }
        }
        Ok(())
    }

    /// Tells the cluster of a backup, for its metrics.
    async fn note(&mut self, round: &Round<'_>) {
        if self.noted_ms.is_none_or(|ms| ms + NOTE_MS <= round.until_ms) {
            self.noted_ms = Some(round.until_ms);
            let ids = round.keyspaces.iter().map(|keyspace| keyspace.id).collect();
            if let Err(error) = self.client.note_backup(ids, round.until_ms).await {
                self.out.complain(&format!(
                    "the backup is complete, but the metrics do not show it: {error}"
                ));
            }
        }
    }
}

fn report(out: Out, round: &Round<'_>, series: u64, progress: &Progress) -> Result<(), Failure> {
    let (events, bytes) = progress.done();
    let until = utc(round.until_ms);
    let names: Vec<&str> = round.keyspaces.iter().map(|keyspace| keyspace.name.as_str()).collect();
    let json = json!({
        "until": until, "series": series, "keyspaces": names, "events": events, "bytes": bytes,
    });
    out.value(&json, || {
        let keyspaces = count(names.len() as u64, "keyspace");
        let added = progress.text();
        format!("backed up {keyspaces} as of {until}: added {added} to series {series}\n")
    })
}
