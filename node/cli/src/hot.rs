//! `starling hot`: the keys and partitions with the most requests.

use clap::Args;
use starling_client::Client;
use starling_node::hot::{self, Hot, Order, Rates};

use super::output::{Out, printable};
use super::release::nodes as nodes_text;
use super::{Failure, keyspace};

/// `starling hot`.
#[derive(Debug, Args)]
pub struct HotArgs {
    /// Only this keyspace [default: all keyspaces that you may read].
    #[arg(short, long, value_name = "NAME")]
    keyspace: Option<String>,
    /// What to sort by: requests, reads or writes.
    #[arg(long, value_name = "WHAT", default_value = "requests")]
    by: Order,
    /// How many keys and partitions to show.
    #[arg(short = 'n', long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
}

/// Runs the command.
pub(super) async fn run(client: &Client, out: Out, args: HotArgs) -> Result<(), Failure> {
    if let Some(name) = &args.keyspace {
        keyspace::find(client, name).await?;
    }
    let is_wanted = |name: &str| args.keyspace.as_ref().is_none_or(|wanted| wanted == name);
    let hot = Hot::of(&hot::gather(client).await?, is_wanted, args.by, args.limit.into());
    out.value(&hot.json(), || text(&hot))
}

fn text(hot: &Hot) -> String {
    let head = |what| format!("  reads/s  writes/s refused/s  {what}\n");
    let line = |rates: &Rates, what: String| {
        let Rates { reads, writes, refused, nodes } = rates;
        format!("{reads:>9.1} {writes:>9.1} {refused:>9.1}  {what} (at {})\n", nodes_text(nodes))
    };
    let mut text = String::new();
    if hot.partitions.is_empty() {
        text += "no requests in the last few seconds\n";
    } else {
        text += &head("keyspace/partition  key");
        for ((keyspace, partition, key), rates) in &hot.keys {
            text += &line(rates, format!("{keyspace}/{partition}  {}", printable(key)));
        }
        text += "\n";
        text += &head("keyspace/partition");
        for ((keyspace, partition), rates) in &hot.partitions {
            text += &line(rates, format!("{keyspace}/{partition}"));
        }
    }
    if !hot.silent.is_empty() {
        text += &format!(
            "no answer from {}: the requests there are missing\n",
            nodes_text(&hot.silent)
        );
    }
    text
}
