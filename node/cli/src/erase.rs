//! `starling erase`: erases keys, and tells how far their values have left the disks.

use std::time::Duration;

use clap::{ArgGroup, Args};
use serde_json::json;
use starling_client::{Client, ErasureStatus, NodeErasures, NodeId, PurgeStage};
use starling_node::io::time::Clock;
use starling_node::json;

use super::client::{KeyspaceArg, interrupt};
use super::output::{Out, count, printable};
use super::{Failure, confirm};

const POLL: Duration = Duration::from_millis(200);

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
        let keys = tokio::select! {
            erased = erase => erased?.keys,
            () = interrupt() => return Err(Failure::Interrupted("only a part may be erased: run the command again".to_owned())),
        };
        out.value(&json!({ "keys": keys }), || format!("erased {}\n", count(keys, "key")))?;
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
