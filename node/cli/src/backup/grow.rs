//! `starling keyspace grow`: gives a keyspace more partitions.
//!
//! The keyspace is backed up to a scratch target, from which a standby with more partitions follows it:
//! its *successor*. Once the successor is close behind, the keyspace is made read-only, and the successor
//! gets the rest and takes the name.
//!
//! Invariants:
//!
//! - Until the successor's time is fixed, the only change to the keyspace is that it becomes read-only,
//!   and a failure undoes that.
//! - Each step can be repeated, also after the command was killed.

mod preview;

use std::time::Duration;

use clap::Args;
use serde_json::json;
use starling_client::backup::Restore;
use starling_client::{Client, ClientError, Level};
use starling_core::groups::records::topic_key;
use starling_core::keyspaces::{GROUPS, IndexSpec};
use starling_core::queues::growth::key_prefixes;
use starling_node::io::time::Clock;
use starling_node::units;
use starling_wire::{KeyspaceState, KeyspaceStep, StandbyPhase, StandbyState};

use super::TargetArg;
use super::erasures::Erasures;
use super::finish::{self, Plan, Replaced};
use super::progress::Progress;
use super::promote::{self, enter};
use super::round::Round;
use super::series::Series;
use super::shape::Shape;
use super::standby::{Follower, Selection, former_of};
use super::system::Values;
use super::target::Target;
use super::transactions::Decided;
use super::writer::Writer;
use crate::Failure;
use crate::client::interrupt;
use crate::output::Out;
use preview::Preview;

/// The successor is close enough behind once a round of copying takes no longer than this.
const CLOSE: Duration = Duration::from_secs(1);
/// The most rounds while the keyspace serves. Under heavy load, a round may never be that short.
const ROUNDS_MAX: u32 = 8;
/// The most rounds of copying once writes have stopped. Nodes refuse the switch if the keyspace's
/// settings have changed since the last backup, and then another round is needed.
const LAST_ROUNDS_MAX: u32 = 3;
/// The number of the series in a scratch target. Users' backups begin at 1, and so are never taken
/// for scratch and deleted.
const SCRATCH_SERIES: u64 = 0;

#[derive(Debug, Args)]
pub(crate) struct GrowArgs {
    /// The name of the keyspace.
    name: String,
    /// The new number of partitions: twice the present one, or four times, and so on.
    #[arg(short, long)]
    partitions: u32,
    /// Where to keep a copy of the keyspace meanwhile: a directory, or `s3://bucket/prefix`. It must
    /// not be the target of your backups [default: starling-grow-NAME].
    #[arg(long, value_name = "TARGET")]
    via: Option<String>,
    /// Read at most this much data per second while the keyspace serves.
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = super::create::parse_rate)]
    rate: u64,
    /// Only show the space that is needed, and the consumers that have to be stopped.
    #[arg(long)]
    dry_run: bool,
}

/// One run of the command.
struct Growth<'a> {
    client: &'a Client,
    out: Out,
    args: &'a GrowArgs,
    /// The keyspace before its growth.
    keyspace: &'a KeyspaceState,
    target: &'a Target,
    writer: Writer<'a>,
    follower: Follower<'a>,
}

pub(crate) async fn run(
    client: &Client,
    out: Out,
    args: &GrowArgs,
    timeout: Duration,
) -> Result<(), Failure> {
    let name = args.name.as_str();
    let via = args.via.clone().unwrap_or_else(|| format!("starling-grow-{name}"));
    let (states, _) = client.keyspace_states().await?;
    let live = states.iter().find(|it| it.is_in_use() && it.name.as_str() == name);
    let keyspace = live.ok_or_else(|| Failure::NoKeyspace(name.to_owned()))?;
    let mut paused = None;
    if keyspace.partitions != args.partitions {
        let preview = Preview::gather(client, keyspace, args.partitions).await?;
        if args.dry_run {
            return preview.show(out, &via);
        }
        preview.check_room()?;
        let target = Target::create(&via, timeout)?;
        let grown = tokio::select! {
            grown = Box::pin(grow(client, out, args, keyspace, &target)) => grown,
            () = interrupt() => {
                Err(Failure::Interrupted("interrupted. Run the command again to continue".to_owned()))
            }
        };
        if grown.is_err() {
            let_writes_go_on(client, out, name).await;
        }
        paused = Some(grown?);
    }
    if !args.dry_run {
        clean_up(client, out, name, &via, timeout).await?;
    }
    let paused_ms = paused.map(starling_node::json::milliseconds);
    let json =
        json!({ "keyspace": name, "partitions": args.partitions, "writes_paused_ms": paused_ms });
    let pause =
        paused.map_or_default(|it| format!("; its writes waited for {}", units::duration_text(it)));
    out.value(&json, || format!("keyspace {name} has {} partitions{pause}\n", args.partitions))
}

/// Copies the keyspace and switches to the copy. Returns for how long its writes had to wait.
async fn grow(
    client: &Client,
    out: Out,
    args: &GrowArgs,
    keyspace: &KeyspaceState,
    target: &Target,
) -> Result<Duration, Failure> {
    let selection = Selection {
        target: TargetArg { target: target.name().to_owned() },
        keyspaces: vec![args.name.clone()],
        replication: None,
        replace: true,
    };
    let follower = Follower::new(client, out, target, &selection, Some(args.partitions));
    let writer = open_scratch(client, target, keyspace, args.rate).await?;
    let mut growth = Growth { client, out, args, keyspace, target, writer, follower };
    let successor = growth.follower.standbys().await?.pop();
    let phase = successor.as_ref().map(|it| it.phase);
    if let Some(partitions) = successor.map(|it| it.keyspace.partitions)
        && phase != Some(StandbyPhase::Following)
        && partitions != args.partitions
    {
        return Err(Failure::Usage(format!(
            "a growth to {partitions} partitions is in its last step: finish that first"
        )));
    }
    if phase.is_none_or(|phase| phase == StandbyPhase::Following) {
        growth.copy_until_close().await?;
        // Its settings may have changed meanwhile.
        let (states, _) = client.keyspace_states().await?;
        let now = states.iter().find(|it| it.id == keyspace.id).unwrap_or(keyspace);
        Preview::gather(client, now, args.partitions).await?.check_consumers()?;
    }
    let clock = Clock::start();
    if phase != Some(StandbyPhase::Ending) {
        growth.stop_writes().await?;
    }
    growth.switch().await?;
    Ok(Duration::from_millis(clock.mono().0 / 1000))
}

impl Growth<'_> {
    async fn copy_until_close(&mut self) -> Result<(), Failure> {
        for _ in 0..ROUNDS_MAX {
            let clock = Clock::start();
            self.copy(StandbyPhase::Following).await?;
            if Duration::from_micros(clock.mono().0) <= CLOSE {
                break;
            }
        }
        Ok(())
    }

    /// Takes a backup of the keyspace, and applies it to the successor.
    async fn copy(&mut self, phase: StandbyPhase) -> Result<(), Failure> {
        let names = std::slice::from_ref(&self.args.name);
        let mut round = Round::begin(self.client, self.out, names, true).await?;
        // The positions of consumers are read from the cluster in the last step.
        round.keep_only(self.keyspace.id);
        self.writer.read(&mut round, std::future::pending()).await?;
        if let Some((_, failure)) = round.failed.pop() {
            return Err(failure);
        }
        if !self.writer.complete(&round, Duration::ZERO).await? {
            return Err(Failure::NoKeyspace(self.args.name.clone()));
        }
        let progress = Progress::new(self.out, None);
        let followed = self.follower.round(phase, &progress).await;
        progress.clear();
        followed.map(drop)
    }

    async fn successor(&self) -> Result<StandbyState, Failure> {
        let lost = || Failure::Incomplete("the copy was purged: run the command again".to_owned());
        self.follower.standbys().await?.pop().ok_or_else(lost)
    }

    /// Makes the keyspace read-only, copies the rest, and fixes the successor's time.
    async fn stop_writes(&mut self) -> Result<(), Failure> {
        let mut rounds = 1;
        loop {
            // In this phase, nodes tell writers to try again instead of refusing them for good.
            enter(self.client, &[self.successor().await?], StandbyPhase::Stopped).await?;
            self.client.set_keyspace_read_only(&self.args.name, true).await?;
            self.copy(StandbyPhase::Stopped).await?;
            match enter(self.client, &[self.successor().await?], StandbyPhase::Ending).await {
                Err(Failure::Client(ClientError::Refused(_))) if rounds < LAST_ROUNDS_MAX => {
                    rounds += 1;
                }
                entered => return entered,
            }
        }
    }

    /// Gives the successor the positions of the consumers, and then the name.
    async fn switch(&self) -> Result<(), Failure> {
        let Self { client, out, args, keyspace, target, .. } = *self;
        let successor = self.successor().await?;
        let points = promote::points(out, target, std::slice::from_ref(&successor), false).await?;
        let point = promote::point_of(&points, &successor)?;
        let offsets = [(point.at_ms, positions(client, keyspace.id).await?)];
        let restore = Restore::of(client, &successor.keyspace);
        // The keyspace takes no erasure now, and the successor must have all earlier ones.
        let erasures = Erasures::default().with_those_of(client).await?;
        erasures.apply(&restore, &args.name, &args.name).await?;
        let shape = Shape { partitions: Some(args.partitions), lost_after_ms: None };
        let replaces = Some(Replaced::ReadOnly(keyspace.id));
        let mut plans =
            [Plan::new(point, &args.name, restore, shape, replaces, Decided::default())?];
        finish::reveal(client, out, &mut plans, &offsets, &Progress::new(out, None)).await.map(drop)
    }
}

/// Opens the scratch target, which must have no backups but those of an earlier attempt.
async fn open_scratch<'a>(
    client: &Client,
    target: &'a Target,
    keyspace: &KeyspaceState,
    rate: u64,
) -> Result<Writer<'a>, Failure> {
    match Series::all(target).await?[..] {
        [] => Writer::new(Series { target, number: SCRATCH_SERIES, last: 0 }, rate),
        [series] if series.number == SCRATCH_SERIES => {
            let writer = Writer::open(series, &client.last_topology().cluster, rate).await?;
            if writer.first_ms.is_none() || writer.has(keyspace.id) {
                Ok(writer)
            } else {
                Err(not_empty(target))
            }
        }
        _ => Err(not_empty(target)),
    }
}

fn not_empty(target: &Target) -> Failure {
    Failure::Usage(format!("{} has other backups: name an empty place with --via", target.name()))
}

/// What the keyspace of the groups has about the consumers of a keyspace.
async fn positions(client: &Client, keyspace: u64) -> Result<Values, Failure> {
    let mut values = Values::new();
    if client.keyspace_definition(GROUPS).await?.is_none() {
        return Ok(values);
    }
    let prefixes = key_prefixes(keyspace).into_iter().map(Into::into);
    for prefix in prefixes.chain(["offset/".into(), topic_key(keyspace)]) {
        let mut pages = client.keyspace(GROUPS).scan(prefix).level(Level::Quorum).pages();
        while let Some(rows) = pages.next().await? {
            values.extend(rows.into_iter().map(|row| (row.key, row.version.payload)));
        }
    }
    Ok(values)
}

/// After a failure, makes the keyspace writable again if the growth has stopped its writes.
async fn let_writes_go_on(client: &Client, out: Out, name: &str) {
    let standbys = client.standbys().await;
    let is_copying = |all: &Vec<StandbyState>| {
        all.iter()
            .all(|it| it.keyspace.name.as_str() != name || it.phase == StandbyPhase::Following)
    };
    if standbys.as_ref().is_ok_and(is_copying) {
        return;
    }
    if standbys.is_ok() && client.set_keyspace_read_only(name, false).await.is_ok() {
        promote::resume(client, |it| it == name).await;
    } else {
        out.complain(&format!(
            "the writes of keyspace {name} may wait until the command is repeated"
        ));
    }
}

/// Gives a keyspace that has grown its indexes, and frees the space of its predecessor and of the
/// scratch target.
async fn clean_up(
    client: &Client,
    out: Out,
    name: &str,
    via: &str,
    timeout: Duration,
) -> Result<(), Failure> {
    let (states, _) = client.keyspace_states().await?;
    let live = states.iter().find(|it| it.is_in_use() && it.name.as_str() == name);
    // Nodes report no `former` for a grown keyspace, so an ancestor without `former` means a growth.
    let Some(former) = live.filter(|it| it.former.is_none()).and_then(former_of) else {
        return Ok(());
    };
    let indexes = states.iter().filter_map(|it| IndexSpec::of(&it.name));
    let indexes = indexes.filter(|it| it.source.0 == former).map(|it| (it.name, it.field));
    let indexes: Vec<_> = indexes.collect();
    finish::create_indexes(client, out, name, &indexes).await?;
    finish::await_whole_logs(client, &[name]).await?;
    if states.iter().any(|it| it.id == former) {
        client.step_keyspace(name, former, KeyspaceStep::Purge).await?;
    }
    // An earlier run may have removed the target.
    if let Ok(target) = Target::open(via, timeout) {
        for series in
            Series::all(&target).await?.into_iter().filter(|it| it.number == SCRATCH_SERIES)
        {
            series.delete().await?;
        }
        target.remove_if_empty();
    }
    Ok(())
}
