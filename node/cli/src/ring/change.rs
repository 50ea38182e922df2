//! Carries out a change of the ring: prints its plan, waits for it, and checks what came of it.

use clap::Args;
use starling_client::{
    Client, ClientError, NodeId, RingChange, RingRole, RingStatus, seated_epoch_of,
};
use starling_node::json;

use super::{parse_node, text, wait};
use crate::output::{Out, count};
use crate::{Failure, confirm, keyspace};

/// The options of every change.
#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct Options {
    /// Change nothing; show what each node would gain and lose.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Wait until the change is complete, however long that takes. Without this option, the command
    /// returns as soon as the change has begun.
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    /// Accept a placement that puts a majority of a partition's replicas into one zone.
    #[arg(long)]
    force: bool,
}

/// What holds after a change, unless it was cancelled.
#[derive(Debug)]
pub(crate) enum Goal {
    Any,
    Even,
    Members { added: Vec<NodeId>, removed: Vec<NodeId> },
    Set { node: NodeId, zone: Option<String>, weight: Option<u32> },
    Replication { keyspace: String, replication: u8 },
}

impl Goal {
    /// What does not hold in a ring that has settled, for people.
    async fn missed(
        &self,
        client: &Client,
        status: &RingStatus,
    ) -> Result<Option<String>, Failure> {
        let role = |node: &NodeId| status.member(*node).map(|member| member.role);
        Ok(match self {
            Self::Any => None,
            Self::Even => {
                let epoch = seated_epoch_of(&client.topology().await?, status);
                let is_hashed = epoch.is_some_and(|epoch| !epoch.placement().is_even());
                is_hashed.then(|| "the placement is not even".to_owned())
            }
            Self::Members { added, removed } => {
                let empty = added.iter().find(|node| role(node) != Some(RingRole::Storing));
                let stays = |node: &&NodeId| role(node).is_some_and(|it| it != RingRole::Dead);
                let empty = empty.map(|node| format!("node {node} stores nothing"));
                empty.or(removed.iter().find(stays).map(|node| format!("node {node} stays")))
            }
            Self::Set { node, zone, weight } => {
                let is_set = status.member(*node).is_some_and(|member| {
                    zone.as_ref().is_none_or(|zone| *zone == member.zone)
                        && weight.is_none_or(|weight| weight == member.weight)
                });
                (!is_set).then(|| format!("node {node} has another zone or weight"))
            }
            Self::Replication { keyspace, replication } => {
                let found = keyspace::find(client, keyspace).await?.settings().replication;
                let replicas = count(found.into(), "replica");
                (found != *replication).then(|| format!("keyspace {keyspace} has {replicas}"))
            }
        })
    }
}

/// Sends a change, and waits for it if the options say so.
pub(crate) async fn carry_out(
    client: &Client,
    out: Out,
    change: RingChange,
    goal: &Goal,
    options: &Options,
) -> Result<(), Failure> {
    let change = if options.dry_run { change.dry_run() } else { change };
    let change = if options.force { change.force() } else { change };
    let plan = change.await.map_err(failure)?;
    out.value(&json::ring::plan(&plan, options.dry_run), || {
        let ending = if options.dry_run {
            "dry run: nothing was changed\n"
        } else if options.wait || plan.nodes.is_empty() {
            ""
        } else {
            "the change has begun: `starling ring status --wait` follows it\n"
        };
        text::plan(&plan) + ending
    })?;
    if !options.wait {
        return Ok(());
    }
    let status = wait::settle(client, out, plan.epoch).await?;
    let missed = goal.missed(client, &status).await?;
    out.value(&json::ring::status(&status), || text::status(&status))?;
    match missed {
        None => Ok(()),
        Some(missed) => {
            Err(Failure::Incomplete(format!("the change was cancelled or edited: {missed}")))
        }
    }
}

/// The advice for writes of keys does not apply here.
pub(super) fn failure(error: ClientError) -> Failure {
    match error {
        ClientError::Unknown { .. } => Failure::Undecided(error),
        error => error.into(),
    }
}

/// `starling ring recover`.
#[derive(Debug, Args)]
pub(super) struct RecoverArgs {
    /// The surviving nodes, separated by commas. All of them must be running.
    #[arg(long, required = true, value_name = "IDS", value_delimiter = ',', value_parser = parse_node)]
    keep: Vec<NodeId>,
    /// Proceed even though acknowledged writes may be lost.
    #[arg(long, required_unless_present = "dry_run")]
    accept_loss: bool,
    /// Confirm by giving the name of the cluster here, instead of typing it at a prompt.
    #[arg(long, value_name = "CLUSTER")]
    confirm: Option<String>,
    /// Change nothing; show the partitions at risk, and what each node would gain.
    #[arg(long)]
    dry_run: bool,
    /// Wait until the recovery is complete, however long that takes.
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
}

/// Runs `ring recover`.
pub(super) async fn recover(client: &Client, out: Out, args: RecoverArgs) -> Result<(), Failure> {
    let RecoverArgs { keep, confirm: typed, dry_run, wait, .. } = args;
    let change = client.ring().recover(keep);
    if !dry_run {
        let plan = change.clone().dry_run().await?;
        let name = client.topology().await?.cluster.0;
        let effect = "declares all other nodes dead for good";
        let is_confirmed = match typed {
            Some(typed) => typed == name,
            None if confirm::is_possible() => {
                let at_risk = text::at_risk(&plan);
                confirm::by_name(&format!("{at_risk}This {effect}."), "cluster", &name).await
            }
            None => {
                let at_risk = text::at_risk(&plan);
                let what = format!("this {effect}: confirm with --confirm CLUSTER\n{at_risk}");
                return Err(Failure::Usage(what.trim_end().to_owned()));
            }
        };
        if !is_confirmed {
            let what = "that is not the name of the cluster: nothing was changed";
            return Err(Failure::Usage(what.to_owned()));
        }
    }
    let options = Options { dry_run, wait, force: false };
    carry_out(client, out, change.accept_loss(), &Goal::Any, &options).await
}
