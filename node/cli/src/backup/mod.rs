//! `starling backup`: takes backups of a running cluster, looks after them, and restores them.
//!
//! `node/BACKUP.md` describes the format. `manifest`, `block`, `series` and `erasures` read and write it in a `target`;
//! `create` takes backups with `writer`, `round`, `partition` and `journal`; `choice` finds them in the
//! `catalog`; `restore` brings them back with `point`, `settings`, `inheritance`, `replay` and `system`;
//! `standby` keeps hidden keyspaces up to date from a `feed`, for `follow`, `promote` and `grow`;
//! `upkeep` and `prune` need no cluster.

mod batches;
mod block;
mod catalog;
mod choice;
mod create;
mod erasures;
mod feed;
mod finish;
mod follow;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod grow;
mod inheritance;
mod journal;
mod lane;
mod manifest;
mod partition;
mod point;
mod progress;
mod promote;
mod prune;
mod replay;
mod restore;
mod round;
mod series;
mod settings;
mod shape;
mod standby;
mod system;
mod target;
mod transactions;
mod upkeep;
mod writer;

use clap::{Args, Subcommand};

use crate::Failure;
use crate::client::{ConnectArgs, connected};
use crate::output::Out;
use erasures::Erasures;
pub(crate) use grow::{GrowArgs, run as grow};
pub(crate) use standby::show as show_standby;
use target::Target;

/// `starling backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Back up a running cluster as of one point in time.
    ///
    /// If TARGET already holds a backup, only the events that were logged since then are added. To
    /// continue an interrupted backup, run the command again. If a keyspace is unavailable, the
    /// others are still backed up, and the exit code is 11.
    Create(create::CreateArgs),
    /// Show which keyspaces a backup target holds, and the times to which they can be restored.
    List(TargetArg),
    /// Read all backups of a target, and check every checksum. Needs no cluster.
    ///
    /// The exit code is 1 if anything is damaged or missing.
    Verify(TargetArg),
    /// Delete old series of backups. The last backup of each keyspace is kept.
    Prune(prune::PruneArgs),
    /// Restore keyspaces with their history and offsets, the offsets of consumer groups, and users.
    ///
    /// The cluster may have any size, but all its nodes must be up. Clients see a keyspace only
    /// once it is completely restored, and an existing keyspace is never overwritten. To continue
    /// an interrupted restore, run the command again.
    Restore(restore::RestoreArgs),
    /// Keep this cluster as a standby: restore each new backup into hidden keyspaces, until
    /// interrupted or promoted.
    ///
    /// The command keeps no state. It can be restarted at any time, and on any machine.
    Follow(follow::FollowArgs),
    /// Finish a standby at the newest complete backup, and show its keyspaces to clients.
    ///
    /// This needs the backup target and all nodes of this cluster, but not the cluster that was
    /// backed up. To continue an interrupted promotion, run the command again.
    Promote(promote::PromoteArgs),
}

#[derive(Debug, Args)]
pub(crate) struct TargetArg {
    /// Where the backups are stored: a directory, or `s3://bucket/prefix`. For S3, set
    /// `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_REGION`, and for other providers also
    /// `AWS_ENDPOINT_URL`.
    target: String,
}

/// Runs the command.
pub(crate) async fn run(connect: &ConnectArgs, command: Command) -> Result<(), Failure> {
    let out = Out::new(connect.json);
    let open = |arg: &TargetArg| Target::open(&arg.target, connect.timeout);
    match command {
        Command::Create(args) => {
            let target = Target::create(&args.target.target, connect.timeout)?;
            let client = connect.connect();
            connected(connect, client, async |client| {
                create::run(client, out, &target, &args).await
            })
            .await
        }
        Command::List(target) => upkeep::list(out, &open(&target)?).await,
        Command::Verify(target) => upkeep::verify(out, &open(&target)?).await,
        Command::Prune(args) => prune::run(out, &open(&args.target)?, &args).await,
        Command::Follow(args) => {
            let target = open(&args.selection.target)?;
            let follow = async |client: &_| follow::run(client, out, &target, &args).await;
            Box::pin(connected(connect, connect.connect(), follow)).await
        }
        Command::Promote(args) => {
            let target = open(&args.selection.target)?;
            let promote = async |client: &_| promote::run(client, out, &target, &args).await;
            Box::pin(connected(connect, connect.connect(), promote)).await
        }
        Command::Restore(args) => {
            let target = open(&args.target)?;
            let points = args.points(out, &target).await?;
            let erasures = Erasures::read(&target).await?;
            erasures.check()?;
            let restore = async |client: &_| {
                let erasures = erasures.with_those_of(client).await?;
                restore::run(client, out, &args, &points, &erasures).await
            };
            connected(connect, connect.connect(), restore).await
        }
    }
}
