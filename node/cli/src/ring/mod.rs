//! `starling ring`: which nodes hold which keys, and the commands that change that.

mod change;
mod placement;
mod text;
mod wait;

use clap::{Args, Subcommand};
use starling_client::{Client, NodeId, RingStatus};
use starling_node::{json, units};

pub(crate) use change::{Goal, Options, carry_out};
pub(crate) use text::summary;

use super::Failure;
use super::output::Out;
use placement::PlacementArgs;

/// `starling ring`.
#[derive(Debug, Args)]
#[command(disable_help_subcommand = true)]
pub struct RingArgs {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    placement: PlacementArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Give spare nodes their share of the data. A spare is a node that has joined with
    /// `starling node --join` and stores no data yet.
    Add {
        /// The ids of the spare nodes.
        #[arg(required = true, value_name = "ID", value_delimiter = ',', value_parser = parse_node)]
        nodes: Vec<NodeId>,
        /// Also raise the number of replicas to this many in every keyspace that has fewer.
        #[arg(short, long, value_parser = clap::value_parser!(u8).range(1..=16))]
        replication: Option<u8>,
        #[command(flatten)]
        options: Options,
    },
    /// Remove nodes from the cluster. They hand over their data, and then exit.
    Remove {
        /// The ids of the nodes to remove.
        #[arg(required = true, value_name = "ID", value_delimiter = ',', value_parser = parse_node)]
        nodes: Vec<NodeId>,
        #[command(flatten)]
        death: Death,
        #[command(flatten)]
        options: Options,
    },
    /// Replace a node with a spare node, which takes over exactly its partitions.
    Replace {
        /// The id of the node to remove.
        #[arg(value_parser = parse_node)]
        old: NodeId,
        /// The id of the spare node. It also takes over the old node's zone and weight.
        #[arg(value_parser = parse_node)]
        new: NodeId,
        #[command(flatten)]
        death: Death,
        #[command(flatten)]
        options: Options,
    },
    /// Change the zone or weight of a node.
    #[command(group = clap::ArgGroup::new("what").args(["zone", "weight"]).required(true).multiple(true))]
    Set {
        /// The id of the node.
        #[arg(value_name = "ID", value_parser = parse_node)]
        node: NodeId,
        /// The new zone. The replicas of a key are placed in different zones if there are enough
        /// zones.
        #[arg(long)]
        zone: Option<String>,
        /// The new weight, 1 to 1000: the node's share of the keys relative to the other nodes.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
        weight: Option<u32>,
        #[command(flatten)]
        options: Options,
    },
    /// Spread every keyspace evenly over the nodes. Only a cluster that began with release 0.4 or an
    /// earlier one needs this, and only once. `starling status` says when it would help.
    Rebalance(Options),
    /// Cancel the change in progress, and keep the data where it is. Nodes that were declared dead
    /// stay dead.
    Cancel(Options),
    /// Show the members of the ring, and the progress of the current change.
    Status {
        /// Wait until the change in progress is complete.
        #[arg(long)]
        wait: bool,
    },
    /// Limit how fast each node copies data.
    Throttle {
        /// Bytes per second for each node, such as 50MiB. 0 pauses copying, and `off` removes the
        /// limit.
        #[arg(value_parser = parse_rate)]
        rate: Rate,
    },
    /// Continue with the surviving nodes, after half or more of the nodes were permanently lost.
    ///
    /// Acknowledged writes may be lost. All other nodes are declared dead. You must wipe their data
    /// directories, because together they could still run the old cluster.
    Recover(change::RecoverArgs),
}

#[derive(Debug, Args)]
struct Death {
    /// Declare the node permanently dead: the cluster does not wait for it, and it can never
    /// rejoin.
    #[arg(long)]
    dead: bool,
    /// Declare the node dead even if that may lose acknowledged writes.
    #[arg(long, requires = "dead")]
    accept_loss: bool,
}

/// Bytes per second; `None` is no limit.
#[derive(Clone, Copy, Debug)]
struct Rate(Option<u64>);

fn parse_rate(text: &str) -> Result<Rate, String> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(Rate(None));
    }
    let bytes = units::size(text.strip_suffix("/s").unwrap_or(text));
    bytes.map(|bytes| Rate(Some(bytes))).map_err(|error| format!("{error}; or write `off`"))
}

fn parse_node(text: &str) -> Result<NodeId, String> {
    match text.trim().parse() {
        Ok(id @ 1..) => Ok(NodeId(id)),
        _ => Err("expected the id of a node, as `starling ring status` lists them".to_owned()),
    }
}

impl RingArgs {
    /// Refuses what is wrong whatever the cluster is like.
    pub(super) fn check(&self) -> Result<(), Failure> {
        match &self.command {
            None => self.placement.check(),
            Some(_) if self.placement.is_given() => Err(Failure::Usage(
                "options follow the command, as in `starling ring add 4 --replication 3`; a key that is called like a command follows `--`"
                    .to_owned(),
            )),
            Some(Command::Replace { old, new, .. }) if old == new => {
                Err(Failure::Usage("a node cannot replace itself: join one with a new id".to_owned()))
            }
            Some(_) => Ok(()),
        }
    }
}

/// Runs `ring`.
pub(super) async fn run(client: &Client, out: Out, args: RingArgs) -> Result<(), Failure> {
    let Some(command) = args.command else {
        return placement::show(client, out, args.placement).await;
    };
    let ring = client.ring();
    let risky = |change: starling_client::RingChange, death: &Death| {
        if death.accept_loss { change.accept_loss() } else { change }
    };
    let (change, goal, options) = match command {
        Command::Status { wait: false } => return print(out, &ring.status().await?),
        Command::Status { wait: true } => return print(out, &wait::settle(client, out, 0).await?),
        Command::Throttle { rate } => return throttle(client, out, rate).await,
        Command::Recover(args) => return change::recover(client, out, args).await,
        Command::Add { nodes, replication, options } => {
            let change = match replication {
                Some(replication) => ring.add_with_replication(nodes.clone(), replication),
                None => ring.add(nodes.clone()),
            };
            (change, Goal::Members { added: nodes, removed: Vec::new() }, options)
        }
        Command::Remove { nodes, death, options } => {
            let removed = nodes.clone();
            let change = if death.dead { ring.remove_dead(nodes) } else { ring.remove(nodes) };
            (risky(change, &death), Goal::Members { added: Vec::new(), removed }, options)
        }
        Command::Replace { old, new, death, options } => {
            let change =
                if death.dead { ring.replace_dead(old, new) } else { ring.replace(old, new) };
            (risky(change, &death), Goal::Members { added: vec![new], removed: vec![old] }, options)
        }
        Command::Set { node, zone, weight, options } => {
            (ring.set(node, zone.as_deref(), weight), Goal::Set { node, zone, weight }, options)
        }
        Command::Rebalance(options) => (ring.rebalance(), Goal::Even, options),
        Command::Cancel(options) => (ring.cancel(), Goal::Any, options),
    };
    carry_out(client, out, change, &goal, &options).await
}

async fn throttle(client: &Client, out: Out, Rate(rate): Rate) -> Result<(), Failure> {
    let status = client.ring().throttle(rate).await.map_err(change::failure)?;
    out.value(&json::ring::status(&status), || text::throttle(status.throttle) + "\n")
}

fn print(out: Out, status: &RingStatus) -> Result<(), Failure> {
    out.value(&json::ring::status(status), || text::status(status))
}
