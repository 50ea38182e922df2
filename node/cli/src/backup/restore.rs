//! `starling backup restore`: fills hidden keyspaces from a backup, and then shows them.
//!
//! Invariants:
//!
//! - Nothing is written before it is clear that no name is taken, and that the backup has the time.
//! - Nodes have the erasures before any event, so no erased value reaches a disk.
//! - Groups have their offsets, queues their state, and transactions their decisions, before clients see a keyspace.
//! - The keyspace `default` is replaced only if it was never written to.
//! - It succeeds only once no node lacks records of the restored logs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use starling_client::backup::Restore;
use starling_client::{Client, ClientError, ErrorCode, Start, WireError};
use starling_core::keyspaces::{DEFAULT_KEYSPACE, GROUPS, USERS};
use starling_node::io::time::{Clock, utc};
use starling_node::usage;
use starling_node::when::When;
use starling_wire::{BackupRequest, KeyspaceState, KeyspaceStep};
use xxhash_rust::xxh3::xxh3_64;

use super::TargetArg;
use super::choice::Choice;
use super::inheritance::Inheritance;
use super::point::{Contents, Point};
use super::progress::Progress;
use super::replay::Replay;
use super::series::Series;
use super::settings;
use super::system::{self, Restored};
use super::target::Target;
use super::transactions::Decided;
use crate::Failure;
use crate::client::interrupt;
use crate::erase;
use crate::keyspace::find;
use crate::output::{Out, count};

/// Partitions that are restored at a time.
const PARTITIONS: usize = 8;
/// Every node takes a request of the first size, and one as large as its limit on payloads.
const PAGE_BYTES: (u64, u64) = (120 << 10, 1 << 20);
/// How long the replicas may take to fetch what their logs lack, and how often they are asked.
const WHOLE_TIMEOUT: Duration = Duration::from_mins(5);
const WHOLE_POLL: Duration = Duration::from_millis(500);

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
    /// Restore from this series of backups, for example because another series is damaged.
    #[arg(long, value_name = "NUMBER")]
    series: Option<u64>,
    /// For each key that was erased after the restored time, add the erasure's delete to the log.
    /// Consumers that go on where they were need it to forget the key.
    #[arg(long)]
    repeat_erasures: bool,
}

/// A keyspace that is to be restored.
struct Plan<'a> {
    point: &'a Point<'a>,
    name: &'a str,
    source: u64,
    replication: Option<u8>,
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
    let plans = plan(client, out, args, points).await?;
    let (offsets, users) = system::read(out, points).await?;
    let mut decisions = Vec::with_capacity(plans.len());
    for plan in &plans {
        decisions.push(Decided::find(plan.point, &offsets).await?);
    }
    let mut restored = Vec::with_capacity(plans.len());
    for plan in &plans {
        restored.push(begin(client, plan, erasures).await?);
    }
    let size =
        plans.iter().flat_map(|plan| plan.point.partitions.values()).map(Contents::size).sum();
    let progress = Progress::new(out, Some(size));
    let filled = fill(client, &mut restored, &progress).await;
    progress.clear();
    filled?;
    for (keyspace, decided) in restored.iter().zip(&decisions) {
        delete_records(client, keyspace).await?;
        decided.store(client, keyspace).await?;
    }
    let mut groups = BTreeSet::new();
    let mut queues = 0;
    for (then_ms, values) in &offsets {
        let keyspaces: Vec<_> = restored.iter().filter(|it| it.point.at_ms == *then_ms).collect();
        groups.extend(system::restore_groups(client, out, values, &keyspaces).await?);
        queues += system::restore_queues(client, values, &keyspaces).await?;
    }
    let groups = groups.len() as u64;
    for (plan, Restored { restore, .. }) in plans.iter().zip(&restored) {
        if plan.replaces.is_some() {
            check_unused(client).await?;
        }
        restore.finish(plan.replaces).await?;
        if plan.point.keyspace.protected && args.name.is_none() {
            client.step_keyspace(plan.name, restore.id(), KeyspaceStep::Protect(true)).await?;
        }
    }
    for (plan, decided) in plans.iter().zip(&decisions) {
        decided.wait(client, plan.name).await?;
    }
    let users = system::restore_users(client, out, users).await?;
    // Also those that an earlier attempt has restored.
    let all: Vec<&str> =
        with_logs(points).map(|it| args.name.as_deref().unwrap_or(&it.keyspace.name)).collect();
    for (point, keyspace) in with_logs(points).zip(&all) {
        if args.repeat_erasures {
            erase::tell_consumers(client, keyspace).await?;
        }
        create_indexes(client, out, keyspace, &point.keyspace.indexes).await?;
    }
    await_whole_logs(client, &all).await?;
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

async fn create_indexes(
    client: &Client,
    out: Out,
    keyspace: &str,
    indexes: &[(String, String)],
) -> Result<(), Failure> {
    for (name, field) in indexes {
        let fate = match client.keyspace(keyspace).index(name).create(field).await {
            Ok(()) => "being built: see `starling index list`".to_owned(),
            Err(ClientError::Refused(error)) => format!("left out: {error}"),
            Err(error) => return Err(error.into()),
        };
        out.complain(&format!("index {name} of keyspace {keyspace} is {fate}"));
    }
    Ok(())
}

/// Lets the logs begin where they did. Earlier backups have the records that were deleted after them.
async fn delete_records(client: &Client, restored: &Restored<'_>) -> Result<(), Failure> {
    let Restored { point, name, restore, ends } = restored;
    for (partition, start) in settings::starts(&point.keyspace) {
        let before = ends.get(&partition).map_or(0, |end| start.min(*end));
        if point.partitions.get(&partition).is_some_and(|it| it.first < before) {
            let step = KeyspaceStep::DeleteRecords { partition, before };
            client.step_keyspace(name, restore.id(), step).await?;
        }
    }
    Ok(())
}

async fn await_whole_logs(client: &Client, names: &[&str]) -> Result<(), Failure> {
    let clock = Clock::start();
    while let Some(lack) = first_lack(client, names).await {
        if WHOLE_TIMEOUT <= Duration::from_micros(clock.mono().0) {
            return Err(Failure::Unhealthy(format!(
                "the keyspaces are restored and in use, but {lack}. Keep the backup until all nodes are up and `starling status --wait-complete` succeeds"
            )));
        }
        tokio::time::sleep(WHOLE_POLL).await;
    }
    Ok(())
}

/// Why the logs of these keyspaces are not known to be whole at all nodes.
async fn first_lack(client: &Client, names: &[&str]) -> Option<String> {
    if names.is_empty() {
        return None;
    }
    let members = usage::members(client);
    let answers = usage::gather(client, &members).await;
    members.iter().find_map(|node| {
        let Some(answer) = answers.get(node) else {
            return Some(format!("node {node} does not say whether its logs are whole"));
        };
        let mut lacking = answer.keyspaces.iter().filter(|it| it.lacking_logs > 0);
        let name = lacking.find(|it| names.contains(&it.name.as_str()))?.name.as_str();
        Some(format!("node {node} still lacks records of keyspace {name}"))
    })
}

/// The keyspaces that are still to be restored.
async fn plan<'a>(
    client: &Client,
    out: Out,
    args: &'a RestoreArgs,
    points: &'a [Point<'a>],
) -> Result<Vec<Plan<'a>>, Failure> {
    let (known, _) = client.keyspace_states().await?;
    let mut plans = Vec::new();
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
        plans.push(Plan { point, name, source, replication: args.replication, replaces });
    }
    Ok(plans)
}

async fn begin<'a>(
    client: &Client,
    plan: &Plan<'a>,
    erasures: &Inheritance,
) -> Result<Restored<'a>, Failure> {
    let Plan { point, name, source, replication, replaces } = *plan;
    let keyspace = &point.keyspace;
    let until_ms = point.at_ms;
    let replication = match (replication, replaces) {
        // That of `default` follows the size of the cluster.
        (None, Some(_)) => Some(find(client, name).await?.settings().replication),
        _ => replication,
    };
    let settings = keyspace.settings.0.clone().into();
    let begin =
        BackupRequest::Begin { source, settings, replication, until_ms, ttl_ms: keyspace.ttl_ms };
    let restore = Restore::begin(client, name, keyspace.id.0, begin).await?;
    if let Some(contract) = &keyspace.contract {
        client.restore_contract((name, restore.id()), contract.0.clone()).await?;
    }
    erasures.apply(&restore, &keyspace.name, name).await?;
    Ok(Restored { point, name, restore, ends: BTreeMap::new() })
}

/// Restores all partitions, and notes where their logs end.
async fn fill(
    client: &Client,
    keyspaces: &mut [Restored<'_>],
    progress: &Progress,
) -> Result<(), Failure> {
    let page_bytes_max = client.last_topology().payload_size_max.clamp(PAGE_BYTES.0, PAGE_BYTES.1);
    let page_bytes_max = usize::try_from(page_bytes_max).unwrap_or_default();
    let all = keyspaces.iter().enumerate().flat_map(|(index, Restored { point, restore, .. })| {
        (0..point.keyspace.partitions).map(move |partition| async move {
            let replay = Replay { restore, point, partition, page_bytes_max, progress };
            replay.run().await.map(|end| (index, partition, end))
        })
    });
    let ends: Vec<_> = stream::iter(all).buffer_unordered(PARTITIONS).try_collect().await?;
    for (index, partition, end) in ends {
        keyspaces[index].ends.insert(partition, end);
    }
    Ok(())
}

/// Checks that the keyspace `default` was never written to.
async fn check_unused(client: &Client) -> Result<(), Failure> {
    let changes = client.keyspace(DEFAULT_KEYSPACE).changes();
    let mut changes = changes.from(Start::Earliest).follow(false).await?;
    let is_unused =
        changes.next().await?.is_none() && changes.cursor().offsets.values().all(|end| *end == 0);
    if is_unused { Ok(()) } else { Err(exists(DEFAULT_KEYSPACE)) }
}

fn exists(name: &str) -> Failure {
    let text = format!(
        "keyspace {name} is in use, and is never overwritten: restore it under another name (-k NAME --as NEW), name only other keyspaces with -k, or drop it first"
    );
    ClientError::Refused(WireError::new(ErrorCode::KeyspaceExists, text)).into()
}

fn advise(failure: Failure) -> Failure {
    let Failure::Damaged(what) = failure else { return failure };
    Failure::Damaged(format!(
        "{what}. `starling backup verify` shows up to which time each series is whole: restore that with --series and --at"
    ))
}
