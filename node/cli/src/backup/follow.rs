//! `starling backup follow`: keeps standbys up to date until they are promoted.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use starling_client::{Client, ClientError, ErrorCode};
use starling_node::io::time::utc;
use starling_node::units;
use starling_wire::{KeyspaceStep, StandbyPhase};

use super::progress::Progress;
use super::standby::{Followed, Follower, Selection};
use super::target::Target;
use crate::Failure;
use crate::client::interrupt;
use crate::output::{Out, count};

#[derive(Debug, Args)]
pub(crate) struct FollowArgs {
    #[command(flatten)]
    pub(super) selection: Selection,
    /// The pause between two looks at the target.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = units::duration)]
    interval: Duration,
    /// Apply the newest backup, and then exit.
    #[arg(long, conflicts_with = "interval")]
    once: bool,
    /// Restore the standbys again from the start. That frees the space of their tombstones, which
    /// a standby never drops.
    #[arg(long)]
    anew: bool,
}

pub(super) async fn run(
    client: &Client,
    out: Out,
    target: &Target,
    args: &FollowArgs,
) -> Result<(), Failure> {
    tokio::select! {
        done = follow(client, out, target, args) => done,
        () = interrupt() => {
            let text = "interrupted. Run the command again to continue";
            if args.once { Err(Failure::Interrupted(text.to_owned())) } else { Ok(()) }
        }
    }
}

async fn follow(
    client: &Client,
    out: Out,
    target: &Target,
    args: &FollowArgs,
) -> Result<(), Failure> {
    let mut follower = Follower::new(client, out, target, &args.selection, None);
    let (mut is_first, mut passed_over) = (true, BTreeSet::new());
    loop {
        let progress = Progress::new(out, None);
        let followed = follower.round(StandbyPhase::Following, &progress).await;
        progress.clear();
        match followed {
            Ok(followed) if !followed.promoted.is_empty() && !followed.has_standbys => {
                let names = Vec::from_iter(followed.promoted);
                let text = format!("promoted, and no longer followed: {}", names.join(", "));
                return out.notice(&json!({ "promoted": names }), &text);
            }
            Ok(followed) if followed.is_stopped && args.once => {
                let text = "a promotion has stopped the standbys: finish it with `starling backup promote`";
                return Err(Failure::Usage(text.to_owned()));
            }
            Ok(followed) if followed.is_stopped => {}
            // The first round has shown that the target is the right one.
            Ok(_) if is_first && args.anew => {
                check_named(&follower, &args.selection)?;
                for standby in follower.followed_standbys().await? {
                    let (name, id) = (standby.keyspace.name.as_str(), standby.keyspace.id);
                    client.step_keyspace(name, id, KeyspaceStep::Purge).await?;
                }
                is_first = false;
                continue;
            }
            Ok(followed) => {
                if is_first {
                    check_named(&follower, &args.selection)?;
                }
                if followed.passed_over != passed_over {
                    followed.complain_of_passed_over(out);
                }
                report(out, &followed, &progress)?;
                passed_over = followed.passed_over;
            }
            // It has worked before, so it may work again.
            Err(failure) if !is_first && !args.once && is_transient(&failure) => {
                out.complain(&format!("trying again: {failure}"));
            }
            Err(failure) => return Err(failure),
        }
        if args.once {
            return Ok(());
        }
        is_first = false;
        tokio::time::sleep(args.interval).await;
    }
}

fn is_transient(failure: &Failure) -> bool {
    match failure {
        Failure::Client(ClientError::Refused(error)) => error.code != ErrorCode::KeyspaceExists,
        // The series that is being read may have been pruned.
        Failure::Client(_) | Failure::Target(_) | Failure::Incomplete(_) | Failure::Damaged(_) => {
            true
        }
        _ => false,
    }
}

/// Checks that the target has each keyspace that the user has named.
pub(super) fn check_named(follower: &Follower<'_>, selection: &Selection) -> Result<(), Failure> {
    let chains = || follower.feed().into_iter().flat_map(|feed| feed.chains.values());
    match selection.keyspaces.iter().find(|name| chains().all(|it| it.keyspace.name != **name)) {
        Some(name) => {
            Err(Failure::Missing(format!("backup of keyspace {name} in the newest series")))
        }
        None => Ok(()),
    }
}

fn report(out: Out, followed: &Followed, progress: &Progress) -> Result<(), Failure> {
    let Some(until) = followed.advanced.iter().map(|(_, ms)| *ms).min().map(utc) else {
        return Ok(());
    };
    let (keyspaces, (events, bytes)) = (followed.advanced.len() as u64, progress.done());
    let json = json!({ "until": until, "keyspaces": keyspaces, "events": events, "bytes": bytes });
    out.value(&json, || {
        format!(
            "followed {} up to {until}: added {}\n",
            count(keyspaces, "keyspace"),
            progress.text()
        )
    })
}
