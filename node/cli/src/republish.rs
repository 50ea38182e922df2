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
    /// Confirm that a conditional-only keyspace is a table, in which one more event of each key does
    /// no harm.
    #[arg(long)]
    not_an_event_store: bool,
    /// Confirm that the keyspace's queues may get a new job for each key, under a new id.
    #[arg(long)]
    requeue: bool,
}

/// Runs the command.
pub(super) async fn run(client: &Client, out: Out, args: RepublishArgs) -> Result<(), Failure> {
    let mut republish = args.keyspace.of(client).republish().prefix(args.prefix);
    if args.not_an_event_store {
        republish = republish.not_an_event_store();
    }
    if args.requeue {
        republish = republish.requeue();
    }
    let Republished { keys, skipped, too_large, kafka_only, misfits, .. } = republish.await?;
    let json = json!({
        "republished": keys, "changed": skipped, "too_large": too_large, "kafka_only": kafka_only,
        "misfits": misfits,
    });
    out.value(&json, || {
        let changed = match skipped {
            0 => String::new(),
            skipped => format!("; {} had changed meanwhile", count(skipped, "key")),
        };
        format!("published {} again, each as a new version{changed}\n", count(keys, "key"))
    })?;
    let left_out: Vec<String> = [
        (too_large, "with over 1 MiB"),
        (kafka_only, "with a key or headers that only Kafka's clients can write"),
        (misfits, "with a value that does not fit the schema"),
    ]
    .into_iter()
    .filter(|(keys, _)| *keys > 0)
    .map(|(keys, reason)| format!("{} {reason}", count(keys, "key")))
    .collect();
    if left_out.is_empty() {
        return Ok(());
    }
    Err(Failure::Incomplete(format!(
        "left out {}, which the application has to write again",
        left_out.join(" and ")
    )))
}
