//! `starling backup promote`: ends standbys at the newest complete backup, and shows them to clients.
//!
//! It stops the followers, applies the last backups itself, and fixes their times in the cluster. The
//! rest is the end of a restore at those times.
//!
//! Invariants:
//!
//! - A repeated promotion ends at the times that the first one has fixed.
//! - Unless its last backup found a keyspace read-only, its logs leave out the offsets that the original
//!   may have given since.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use serde_json::json;
use starling_client::Client;
use starling_core::keyspaces::{DEFAULT_KEYSPACE, KeyspaceSpec, USERS};
use starling_node::io::time::utc;
use starling_wire::{KeyspaceState, StandbyPhase, StandbyState};

use super::choice::Choice;
use super::finish::{self, Plan, Replaced};
use super::follow::check_named;
use super::point::Point;
use super::progress::Progress;
use super::series::Series;
use super::shape::{Shape, is_sealed};
use super::standby::{self, Follower, Selection};
use super::system;
use super::target::Target;
use super::transactions::Decided;
use crate::Failure;
use crate::client::interrupt;
use crate::output::{Out, count};

#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    #[command(flatten)]
    pub(super) selection: Selection,
}

pub(super) async fn run(
    client: &Client,
    out: Out,
    target: &Target,
    args: &PromoteArgs,
) -> Result<(), Failure> {
    let done = tokio::select! {
        done = Box::pin(promote(client, out, target, &args.selection)) => done,
        () = interrupt() => {
            Err(Failure::Interrupted("interrupted. Run the command again to continue".to_owned()))
        }
    };
    if done.is_err() {
        resume(client, |name| args.selection.includes(name)).await;
    }
    done
}

/// Lets followers go on with the standbys that a failed command has stopped.
pub(super) async fn resume(client: &Client, is_selected: impl Fn(&str) -> bool) {
    let mut standbys = client.standbys().await.unwrap_or_default();
    standbys.retain(|it| it.phase == StandbyPhase::Stopped && is_selected(&it.keyspace.name));
    // An error is ignored: the original failure is reported, and a rerun also works on stopped standbys.
    let _ = enter(client, &standbys, StandbyPhase::Following).await;
}

pub(super) async fn enter(
    client: &Client,
    standbys: &[StandbyState],
    phase: StandbyPhase,
) -> Result<(), Failure> {
    if !standbys.is_empty() {
        client.set_standby_phase(standbys.iter().map(|it| it.keyspace.id).collect(), phase).await?;
    }
    Ok(())
}

async fn promote(
    client: &Client,
    out: Out,
    target: &Target,
    selection: &Selection,
) -> Result<(), Failure> {
    let mut follower = Follower::new(client, out, target, selection, None);
    let progress = Progress::new(out, None);
    let (standbys, promoted) = fix_times(client, out, &mut follower, selection, &progress).await?;
    let points = points(out, target, &standbys, selection.keyspaces.is_empty()).await?;
    let (states, _) = client.keyspace_states().await?;
    let (offsets, users) = system::read(out, &points).await?;
    let mut plans = Vec::new();
    for standby in &standbys {
        let point = point_of(&points, standby)?;
        let lost_after_ms = (!is_sealed(&point.keyspace)).then_some(point.at_ms);
        let shape = Shape { partitions: None, lost_after_ms };
        let source = standby.keyspace.source.unwrap_or_default();
        let restore = standby::begin(client, &point.keyspace, source, shape, None).await?;
        let name = point.keyspace.name.as_str();
        let replaces = replaced(&states, name, selection)?;
        let decided = Decided::find(point, &offsets).await?;
        plans.push(Plan::new(point, name, restore, shape, replaces, decided)?);
    }
    let finished = finish::reveal(client, out, &mut plans, &offsets, &progress).await?;
    let users = system::restore_users(client, out, users).await?;
    // Also those that an earlier attempt has shown.
    let names = standbys.iter().map(|it| it.keyspace.name.as_str());
    let names: Vec<&str> = names.chain(promoted.iter().map(String::as_str)).collect();
    for name in &promoted {
        out.complain(&format!("keyspace {name} was promoted earlier"));
    }
    complete(client, out, &follower, &names).await?;
    finish::await_whole_logs(client, &names).await?;
    report(out, &plans, (finished.groups, finished.queues, users))
}

/// Gives the promoted keyspaces of these names their protection and their indexes.
async fn complete(
    client: &Client,
    out: Out,
    follower: &Follower<'_>,
    names: &[&str],
) -> Result<(), Failure> {
    let (states, _) = client.keyspace_states().await?;
    for state in states.iter().filter(|it| it.is_in_use() && names.contains(&it.name.as_str())) {
        let origin = follower.feed().zip(standby::former_of(state));
        let Some(chain) = origin.and_then(|(feed, id)| feed.chains.get(&id)) else { continue };
        if chain.keyspace.protected && !state.is_protected {
            client.protect_keyspace(&state.name, true).await?;
        }
        finish::create_indexes(client, out, &state.name, &chain.keyspace.indexes).await?;
    }
    Ok(())
}

/// Brings the standbys to the newest backup, and fixes their times. Returns them, and the names of the
/// keyspaces that an earlier attempt has promoted.
async fn fix_times(
    client: &Client,
    out: Out,
    follower: &mut Follower<'_>,
    selection: &Selection,
    progress: &Progress,
) -> Result<(Vec<StandbyState>, BTreeSet<String>), Failure> {
    let mut standbys = follower.standbys().await?;
    // A round may begin new standbys, which a follower could fill further until they are stopped too.
    let promoted = loop {
        enter(client, &standbys, StandbyPhase::Stopped).await?;
        let followed = follower.round(StandbyPhase::Stopped, progress).await;
        progress.clear();
        let followed = followed?;
        standbys = follower.standbys().await?;
        if standbys.iter().all(|it| it.phase != StandbyPhase::Following) {
            followed.complain_of_passed_over(out);
            break followed.promoted;
        }
    };
    check_named(follower, selection)?;
    let feed = follower.feed().expect("a round has read it");
    let is_left_out = |standby: &mut StandbyState| {
        let former = standby::former_of(&standby.keyspace).unwrap_or_default();
        !feed.chains.contains_key(&former)
            || (selection.keyspaces.is_empty() && feed.known_dropped_at_ms(former).is_some())
    };
    let left_out: Vec<_> = standbys.extract_if(.., is_left_out).collect();
    for StandbyState { keyspace: KeyspaceState { name, .. }, .. } in &left_out {
        out.complain(&format!(
            "the standby of keyspace {} is left out: the newest backup does not have it",
            name.0
        ));
    }
    enter(client, &left_out, StandbyPhase::Following).await?;
    let (states, _) = client.keyspace_states().await?;
    for standby in &standbys {
        if let Some(Replaced::UnusedDefault(_)) =
            replaced(&states, &standby.keyspace.name, selection)?
        {
            finish::check_unused(client).await?;
        }
    }
    enter(client, &standbys, StandbyPhase::Ending).await?;
    Ok((standbys, promoted))
}

/// The live keyspace whose place the standby of this name takes.
fn replaced(
    states: &[KeyspaceState],
    name: &str,
    selection: &Selection,
) -> Result<Option<Replaced>, Failure> {
    let Some(live) = states.iter().find(|it| it.is_in_use() && it.name.as_str() == name) else {
        return Ok(None);
    };
    let is_read_only = KeyspaceSpec::decode(&live.settings).is_some_and(|it| it.0.is_read_only);
    if selection.replace && is_read_only && !live.is_protected {
        Ok(Some(Replaced::ReadOnly(live.id)))
    } else if name == DEFAULT_KEYSPACE {
        Ok(Some(Replaced::UnusedDefault(live.id)))
    } else {
        Err(Failure::Usage(format!(
            "keyspace {name} is in use in this cluster: to let its standby take its place, run `starling keyspace alter {name} --read-only --unprotect`, and add --replace"
        )))
    }
}

/// The backups at the times of the standbys, with the groups of those times, and perhaps the users.
pub(super) async fn points<'a>(
    out: Out,
    target: &'a Target,
    standbys: &[StandbyState],
    with_users: bool,
) -> Result<Vec<Point<'a>>, Failure> {
    let all = Series::some(target).await?;
    let mut by_time = BTreeMap::<u64, Vec<String>>::new();
    for standby in standbys {
        by_time.entry(standby.until_ms).or_default().push(standby.keyspace.name.0.clone());
    }
    let mut picks = Vec::new();
    for (&at_ms, names) in &by_time {
        picks.extend(Choice::find(&all, names, Some(at_ms)).await?.picks);
    }
    if with_users {
        let newest = Choice::find(&all, &[], None).await?.picks.into_iter();
        picks.extend(newest.filter(|pick| pick.keyspace.name == USERS));
    }
    let mut points = Vec::new();
    for series in all {
        points.extend(Point::read(out, series, &picks).await?);
    }
    Ok(points)
}

pub(super) fn point_of<'a>(
    points: &'a [Point<'a>],
    standby: &StandbyState,
) -> Result<&'a Point<'a>, Failure> {
    let (former, name) = (standby::former_of(&standby.keyspace), standby.keyspace.name.as_str());
    points.iter().find(|point| Some(point.keyspace.id.0) == former).ok_or_else(|| {
        Failure::Missing(format!("backup of keyspace {name} at {}", utc(standby.until_ms)))
    })
}

fn report(
    out: Out,
    plans: &[Plan<'_>],
    (groups, queues, users): (u64, u64, u64),
) -> Result<(), Failure> {
    let describe = |plan: &Plan<'_>| {
        let (at, was_read_only) = (utc(plan.point.at_ms), is_sealed(&plan.point.keyspace));
        let fate = if was_read_only {
            "it was read-only, so no write is lost"
        } else {
            "it was writable, so later writes are lost"
        };
        let json = json!({ "name": plan.name, "at": at, "was_read_only": was_read_only });
        (json, format!("  {} as of {at}: {fate}\n", plan.name))
    };
    let (keyspaces, lines): (Vec<_>, String) = plans.iter().map(describe).unzip();
    let json =
        json!({ "keyspaces": keyspaces, "groups": groups, "queues": queues, "users": users });
    out.value(&json, || {
        let (groups, queues) = (count(groups, "group"), count(queues, "queue"));
        let (keyspaces, users) = (count(plans.len() as u64, "keyspace"), count(users, "user"));
        format!("promoted {keyspaces}, {groups}, {queues} and {users}\n{lines}")
    })
}
