//! `starling republish`: writes the current values of a keyspace to its log again.

use clap::Args;
use serde_json::json;
use starling_client::{Client, Republished};

use super::Failure;
use super::client::KeyspaceArg;
use super::output::{Out, count};

#[derive(Debug, Args)]
pub(crate) struct RepublishArgs {
    #[command(flatten)]
    keyspace: KeyspaceArg,
    /// Publish only the keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
}

/// Runs the command.
pub(super) async fn run(client: &Client, out: Out, args: RepublishArgs) -> Result<(), Failure> {
    let republish = args.keyspace.of(client).republish().prefix(args.prefix);
    let Republished { keys, skipped, too_large, .. } = republish.await?;
    let json = json!({ "republished": keys, "changed": skipped, "too_large": too_large });
    out.value(&json, || {
        let changed = match skipped {
            0 => String::new(),
            skipped => format!("; {} had changed meanwhile", count(skipped, "key")),
        };
        format!("published {} again, each as a new version{changed}\n", count(keys, "key"))
    })?;
    if too_large == 0 {
        return Ok(());
    }
    Err(Failure::Incomplete(format!(
        "left out {} with over 1 MiB, which the application has to write again",
        count(too_large, "key")
    )))
}
