//! `starling erase`: erases keys, and tells how far their values have left the disks.

use std::time::Duration;

use clap::{ArgGroup, Args};
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_client::{
    Client, ClientError, Erased, ErasureStatus, Level, NodeErasures, NodeId, PurgeStage, Row,
};
use starling_event::{ERASED_HEADER, ERASED_PUT_HEADER, Erasure};
use starling_node::io::time::Clock;
use starling_node::json;

use super::client::{KeyspaceArg, interrupt};
use super::output::{Out, count, printable};
use super::{Failure, confirm};

const POLL: Duration = Duration::from_millis(200);
const DELETES_AT_ONCE: usize = 64;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("what").required(true).multiple(true))]
pub(crate) struct EraseArgs {
    #[command(flatten)]
    keyspace: KeyspaceArg,
    /// The keys to erase.
    #[arg(group = "what", value_name = "KEY", allow_negative_numbers = true)]
    keys: Vec<String>,
    /// Erase all keys with this prefix, including deleted keys.
    #[arg(long, group = "what", conflicts_with = "keys", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Do not ask for confirmation before erasing a prefix.
    #[arg(short, long)]
    yes: bool,
    /// Erase nothing; show whether the erased values have been removed from the disks.
    #[arg(long, group = "what", conflicts_with_all = ["keys", "prefix"])]
    status: bool,
    /// Remove all erased values from the disks now, and wait until that is done. Each node discards
    /// its own change log (`changes --node`) to do so; the logs of keyspaces are kept. The exit
    /// code is 11 if a node does not answer.
    #[arg(long, group = "what")]
    now: bool,
}

pub(super) async fn run(
    client: &Client,
    out: Out,
    args: EraseArgs,
    timeout: Duration,
) -> Result<(), Failure> {
    let keyspace = args.keyspace.of(client);
    let erase = match args.prefix {
        Some(prefix) => {
            if !args.yes {
                confirm_prefix(keyspace.name(), &prefix).await?;
            }
            Some(keyspace.erase_prefix(prefix))
        }
        None => (!args.keys.is_empty()).then(|| keyspace.erase_keys(args.keys)),
    };
    if let Some(erase) = erase {
        let erased = tokio::select! {
            erased = erase => erased?,
            () = interrupt() => return Err(Failure::Interrupted("only a part may be erased: run the command again".to_owned())),
        };
        out.value(&json::erased(erased), || describe(erased, keyspace.name()))?;
    }
    if args.now {
        tokio::select! {
            purged = purge(client, out, timeout) => purged,
            () = interrupt() => Err(Failure::Interrupted("the nodes go on: see `starling erase --status`".to_owned())),
        }
    } else if args.status {
        show(out, &client.erasure_status().await?)
    } else {
        Ok(())
    }
}

/// Writes the erasure's delete for each key whose newest version is an erased put. That happens if a
/// keyspace is restored to a time before an erasure, or was dropped during one. Without the delete,
/// consumers that have read the put would keep its value.
pub(crate) async fn tell_consumers(client: &Client, name: &str) -> Result<(), ClientError> {
    if client.keyspace_definition(name).await?.is_none_or(|(_, it)| !it.has_key_index()) {
        return Ok(());
    }
    let keyspace = &client.keyspace(name);
    let mut pages = keyspace.scan("").with_deletes().level(Level::Quorum).pages();
    while let Some(mut rows) = pages.next().await? {
        rows.retain(|Row { version, .. }| {
            version.is_erased() && version.header(ERASED_PUT_HEADER).is_some()
        });
        let tell = async |Row { key, version }| {
            let is_generated = key.starts_with(b"~");
            let delete = keyspace.delete(key).header(ERASED_HEADER, "true");
            match delete.if_version(version.stamp).await {
                // A record without a key cannot be deleted, and consumers know no key of it.
                Err(ClientError::Refused(_)) if is_generated => Ok(()),
                // A newer write has replaced the put, for consumers too.
                Ok(_) | Err(ClientError::Conflict { .. }) => Ok(()),
                Err(error) => Err(error),
            }
        };
        stream::iter(rows).map(Ok).try_for_each_concurrent(DELETES_AT_ONCE, tell).await?;
    }
    Ok(())
}

/// Does [`tell_consumers`] for a keyspace that is back after a drop, if it has any erasures.
pub(crate) async fn tell_consumers_after_undrop(
    client: &Client,
    name: &str,
) -> Result<(), ClientError> {
    let erasures = client.erasures_unless(0).await?.unwrap_or_default();
    let hash = Erasure::hash_name(name);
    // An erasure that names a partition has always had its delete.
    if erasures.iter().any(|it| it.name == hash && it.partition.is_none()) {
        tell_consumers(client, name).await?;
    }
    Ok(())
}

/// Names the keyspace if keys were missing, because a forgotten `-k` is the likely cause.
fn describe(Erased { keys, existed, .. }: Erased, keyspace: &str) -> String {
    let keyspace = printable(keyspace.as_bytes());
    match existed {
        Some(0) => format!("found nothing to erase in keyspace {keyspace}\n"),
        Some(existed) if existed < keys => format!(
            "erased {existed} of {}: keyspace {keyspace} had nothing of the rest\n",
            count(keys, "key")
        ),
        None if keys == 0 => format!("erased the prefix in keyspace {keyspace}\n"),
        _ => format!("erased {}\n", count(keys, "key")),
    }
}

async fn confirm_prefix(keyspace: &str, prefix: &str) -> Result<(), Failure> {
    let [name, prefix] = [keyspace, prefix].map(|it| printable(it.as_bytes()));
    let what = format!("permanently erases all keys of keyspace {name} that begin with '{prefix}'");
    if !confirm::is_possible() {
        Err(Failure::Usage(format!("this {what}: confirm with --yes")))
    } else if confirm::by_name(&format!("This {what}."), "keyspace", keyspace).await {
        Ok(())
    } else {
        Err(Failure::Usage("the name does not match: nothing was erased".to_owned()))
    }
}

/// Waits until the erasures so far are purged, or a node has been away for `timeout`.
async fn purge(client: &Client, out: Out, timeout: Duration) -> Result<(), Failure> {
    let spinner = out.spinner();
    let mut all_answered = Clock::start();
    let mut status = client.hurry_erasures().await?;
    let mut goal = None;
    let result = loop {
        goal = goal.or(status.erasures);
        if goal.is_some_and(|goal| status.has_purged(goal)) {
            break Ok(());
        }
        match status.nodes.iter().find(|(_, told)| told.is_none()) {
            None => all_answered = Clock::start(),
            Some(_) if Duration::from_micros(all_answered.mono().0) < timeout => {}
            Some((node, _)) => {
                break Err(Failure::Incomplete(format!(
                    "node {node} does not answer: run `starling erase --now` once it is back, or removed"
                )));
            }
        }
        spinner.set_message(status.nodes.iter().map(line).collect::<Vec<_>>().join("; "));
        tokio::time::sleep(POLL).await;
        // A restart forgets the hurry.
        let is_idle =
            |it: &NodeErasures| matches!(it.stage, PurgeStage::Scheduled | PurgeStage::ChangeLog);
        let asks_again = status
            .nodes
            .values()
            .flatten()
            .any(|it| is_idle(it) && goal.is_none_or(|goal| it.purged < goal));
        status = if asks_again {
            client.hurry_erasures().await?
        } else {
            client.erasure_status().await?
        };
    };
    spinner.finish_and_clear();
    show(out, &status).and(result)
}

fn show(out: Out, status: &ErasureStatus) -> Result<(), Failure> {
    out.value(&json::erasures(status), || {
        if status.is_done() {
            return "no erased value is on any disk\n".to_owned();
        }
        let lines: Vec<_> = status.nodes.iter().map(line).collect();
        format!("erased values may still be on disk\n  {}\n", lines.join("\n  "))
    })
}

fn line((node, told): (&NodeId, &Option<NodeErasures>)) -> String {
    let Some(NodeErasures { erasures, purged, stage, .. }) = *told else {
        return format!("node {node}: no answer");
    };
    let doing = match stage {
        PurgeStage::Scheduled => ", begins within a day (or with --now)",
        PurgeStage::Rewriting => ", rewriting its files",
        PurgeStage::Indexes => ", waiting for all replicas of an index",
        PurgeStage::Hints => ", waiting until other nodes take its hints",
        PurgeStage::ChangeLog => ", waiting for its change log to drop them",
        PurgeStage::Repair => ", waiting for a repair",
        _ => "",
    };
    format!("node {node}: done with {purged} of {}{doing}", count(erasures, "erasure"))
}
