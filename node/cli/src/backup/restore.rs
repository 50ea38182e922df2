//! `starling backup restore`: fills hidden keyspaces from a backup, and then shows them.
//!
//! Invariants:
//!
//! - Nothing is written before it is clear that no name is taken, and that the backup has the time.
//! - Nodes have the erasures before any event, so no erased value reaches a disk.
//! - It succeeds only once no node lacks records of the restored logs.

use clap::Args;
use serde_json::json;
use starling_client::Client;
use starling_client::backup::Restore;
use starling_core::keyspaces::{DEFAULT_KEYSPACE, GROUPS, USERS};
use starling_node::io::time::utc;
use starling_node::when::When;
use starling_wire::{BackupRequest, KeyspaceState};
use xxhash_rust::xxh3::xxh3_64;

use super::TargetArg;
use super::choice::Choice;
use super::finish::{self, Finished, Plan, Replaced, check_unused, exists};
use super::inheritance::Inheritance;
use super::point::{Contents, Point};
use super::progress::Progress;
use super::series::Series;
use super::shape::Shape;
use super::target::Target;
use super::transactions::Decided;
use super::{settings, system};
use crate::Failure;
use crate::client::interrupt;
use crate::erase;
use crate::keyspace::find;
use crate::output::{Out, count};

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(super) target: TargetArg,
    /// Restore the state as of this moment, including its whole millisecond: a time
    /// (2026-12-17T15:19:47Z), or an age (5m) [default: the newest backup of each keyspace].
    #[arg(long, value_name = "TIME")]
    at: Option<When>,
    /// Restore only this keyspace, with its queues and the offsets of its groups; can be repeated.
    /// Use `_users` to restore the users [default: everything].
    #[arg(short, long = "keyspace", value_name = "NAME")]
    keyspaces: Vec<String>,
    /// Restore the keyspace under this name. Needs exactly one -k.
    #[arg(long = "as", value_name = "NAME", requires = "keyspaces")]
    name: Option<String>,
    /// How many nodes store each key [default: as in the backup, or all nodes of a smaller
    /// cluster].
    #[arg(short, long, value_parser = clap::value_parser!(u8).range(1..=16))]
    replication: Option<u8>,
    /// Restore the keyspace with this many partitions, a multiple of those that it had. Every event
    /// keeps its offset. Needs -k.
    #[arg(short, long, requires = "keyspaces")]
    partitions: Option<u32>,
    /// Restore from this series of backups, for example because another series is damaged.
    #[arg(long, value_name = "NUMBER")]
    series: Option<u64>,
    /// For each key that was erased after the restored time, add the erasure's delete to the log.
    /// Consumers that go on where they were need it to forget the key.
    #[arg(long)]
    repeat_erasures: bool,
}

/// A keyspace that is to be restored.
struct Wanted<'a> {
    point: &'a Point<'a>,
    name: &'a str,
    source: u64,
    replication: Option<u8>,
    shape: Shape,
    /// The id of the keyspace `default`, if this takes its place.
    replaces: Option<u64>,
}

impl RestoreArgs {
    /// Finds the backups that the arguments mean. That needs no cluster.
    pub(super) async fn points<'a>(
        &self,
        out: Out,
        target: &'a Target,
    ) -> Result<Vec<Point<'a>>, Failure> {
        let usage = |text: &str| Err(Failure::Usage(text.to_owned()));
        let mut names = self.keyspaces.iter().chain(&self.name);
        if self.name.is_some() && (self.keyspaces.len() != 1 || names.clone().any(|it| it == USERS))
        {
            return usage("--as needs exactly one -k, and neither can be _users");
        } else if names.any(|name| name == GROUPS) {
            return usage("the offsets of groups come with their keyspaces: name those");
        }
        let mut all = Series::some(target).await?;
        all.retain(|series| self.series.is_none_or(|number| number == series.number));
        let at_ms = self.at.map(|at| at.last().time.physical_ms());
        let choice = Choice::find(&all, &self.keyspaces, at_ms).await.map_err(advise)?;
        if let Some(lack) = choice.lack {
            let list = format!("`starling backup list {}` shows what there is", target.name());
            return Err(Failure::Missing(format!("{lack}: {list}")));
        }
        for notice in &choice.notices {
            out.complain(notice);
        }
        let mut points = Vec::new();
        for series in all {
            points.extend(Point::read(out, series, &choice.picks).await.map_err(advise)?);
        }
        points.sort_by(|a, b| a.keyspace.name.cmp(&b.keyspace.name));
        Ok(points)
    }
}

/// The keyspaces that are restored with their logs.
fn with_logs<'a>(points: &'a [Point<'a>]) -> impl Iterator<Item = &'a Point<'a>> {
    points.iter().filter(|point| !point.keyspace.is_system())
}

pub(super) async fn run(
    client: &Client,
    out: Out,
    args: &RestoreArgs,
    points: &[Point<'_>],
    erasures: &Inheritance,
) -> Result<(), Failure> {
    let at_ms = points.iter().map(|point| point.at_ms).max().unwrap_or_default();
    let how = if points.iter().all(|point| point.at_ms == at_ms) {
        format!("--at {}", utc(at_ms))
    } else {
        "the same command".to_owned()
    };
    tokio::select! {
        done = Box::pin(restore(client, out, args, points, erasures, at_ms)) => done.map_err(advise),
        () = interrupt() => Err(Failure::Interrupted(format!(
            "interrupted. Continue with {how}, or free the space with `starling keyspace purge NAME`"
        ))),
    }
}

async fn restore(
    client: &Client,
    out: Out,
    args: &RestoreArgs,
    points: &[Point<'_>],
    erasures: &Inheritance,
    at_ms: u64,
) -> Result<(), Failure> {
    let wanted = select(client, out, args, points).await?;
    let (offsets, users) = system::read(out, points).await?;
    let mut decisions = Vec::with_capacity(wanted.len());
    for keyspace in &wanted {
        decisions.push(Decided::find(keyspace.point, &offsets).await?);
    }
    let mut plans = Vec::with_capacity(wanted.len());
    for (keyspace, decided) in wanted.iter().zip(decisions) {
        let restore = begin(client, keyspace, erasures).await?;
        let Wanted { point, name, shape, replaces, .. } = *keyspace;
        let replaces = replaces.map(Replaced::UnusedDefault);
        plans.push(Plan::new(point, name, restore, shape, replaces, decided)?);
    }
    let size =
        plans.iter().flat_map(|plan| plan.point.partitions.values()).map(Contents::size).sum();
    let progress = Progress::new(out, Some(size));
    let Finished { groups, queues } =
        finish::reveal(client, out, &mut plans, &offsets, &progress).await?;
    let users = system::restore_users(client, out, users).await?;
    // Also those that an earlier attempt has restored.
    let all: Vec<&str> =
        with_logs(points).map(|it| args.name.as_deref().unwrap_or(&it.keyspace.name)).collect();
    for (point, keyspace) in with_logs(points).zip(&all) {
        if args.repeat_erasures {
            erase::tell_consumers(client, keyspace).await?;
        }
        finish::create_indexes(client, out, keyspace, &point.keyspace.indexes).await?;
    }
    finish::await_whole_logs(client, &all).await?;
    let (events, bytes) = progress.done();
    let at = utc(at_ms);
    let names: Vec<&str> = plans.iter().map(|plan| plan.name).collect();
    let json = json!({
        "at": at, "keyspaces": names, "groups": groups, "queues": queues, "users": users,
        "events": events, "bytes": bytes,
    });
    out.value(&json, || {
        let keyspaces = count(names.len() as u64, "keyspace");
        let written = progress.text();
        let groups = count(groups, "group");
        let users = count(users, "user");
        let queues =
            if queues == 0 { String::new() } else { format!(", {}", count(queues, "queue")) };
        format!("restored {keyspaces} ({written}), {groups}{queues} and {users} as of {at}\n")
    })
}

/// The keyspaces that are still to be restored.
async fn select<'a>(
    client: &Client,
    out: Out,
    args: &'a RestoreArgs,
    points: &'a [Point<'a>],
) -> Result<Vec<Wanted<'a>>, Failure> {
    let (known, _) = client.keyspace_states().await?;
    let shape = Shape { partitions: args.partitions, lost_after_ms: None };
    let mut wanted = Vec::new();
    for point in with_logs(points) {
        let keyspace = &point.keyspace;
        let name = args.name.as_deref().unwrap_or(&keyspace.name);
        let source = xxh3_64(
            &[keyspace.id.0, point.series.number, point.at_ms].map(u64::to_le_bytes).concat(),
        );
        let is_same = |it: &&KeyspaceState| it.is_in_use() && it.name.as_str() == name;
        let replaces = match known.iter().find(is_same) {
            None => None,
            // An interrupted restore may have shown some keyspaces already.
            Some(known) if known.source == Some(source) && args.keyspaces.len() != 1 => {
                out.complain(&format!("keyspace {name} was restored before, and stays as it is"));
                continue;
            }
            Some(_) if name != DEFAULT_KEYSPACE => return Err(exists(name)),
            Some(_) if point.partitions.is_empty() => continue,
            Some(known) => check_unused(client).await.map(|()| Some(known.id))?,
        };
        shape.settings(keyspace)?;
        wanted.push(Wanted { point, name, source, replication: args.replication, shape, replaces });
    }
    Ok(wanted)
}

async fn begin(
    client: &Client,
    wanted: &Wanted<'_>,
    erasures: &Inheritance,
) -> Result<Restore, Failure> {
    let Wanted { point, name, source, replication, shape, replaces } = *wanted;
    let keyspace = &point.keyspace;
    let until_ms = point.at_ms;
    let replication = match (replication, replaces) {
        // That of `default` follows the size of the cluster.
        (None, Some(_)) => Some(find(client, name).await?.settings().replication),
        _ => replication,
    };
    let settings = shape.settings(keyspace)?.into();
    let begin =
        BackupRequest::Begin { source, settings, replication, until_ms, ttl_ms: keyspace.ttl_ms };
    let restore = Restore::begin(client, name, keyspace.id.0, begin).await?;
    settings::restore_contract(client, keyspace, name, &restore).await?;
    erasures.apply(&restore, &keyspace.name, name).await?;
    Ok(restore)
}

fn advise(failure: Failure) -> Failure {
    let Failure::Damaged(what) = failure else { return failure };
    Failure::Damaged(format!(
        "{what}. `starling backup verify` shows up to which time each series is whole: restore that with --series and --at"
    ))
}
