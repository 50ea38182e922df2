//! `starling queue receive`, and the commands that give verdicts on the jobs that it prints.

use std::time::Duration;

use clap::Args;
use serde_json::json;
use starling_client::{Client, ClientError, ErrorCode, Job, JobReceipt, WireError};
use starling_node::queues::job_json;
use starling_node::{json, units};
use starling_wire::Verdict;

use super::QueueArg;
use crate::Failure;
use crate::data::{action_name, previous_line};
use crate::output::{Out, count, printable};

#[derive(Debug, Args)]
pub(crate) struct ReceiveArgs {
    #[command(flatten)]
    queue: QueueArg,
    /// Lease up to this many jobs.
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    max: u32,
    /// How long to wait if no job is ready. Nothing is printed if none comes.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = units::duration)]
    wait: Duration,
    /// Show with each job the value that its key had before.
    #[arg(long)]
    previous: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Receipts {
    #[command(flatten)]
    queue: QueueArg,
    /// The receipts that came with the jobs, up to 1000.
    #[arg(value_name = "RECEIPT", required = true)]
    receipts: Vec<JobReceipt>,
}

#[derive(Debug, Args)]
pub(crate) struct FailedArgs {
    #[command(flatten)]
    jobs: Receipts,
    /// Why the attempt has failed. A dead letter keeps this text.
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RetryArgs {
    #[command(flatten)]
    failed: FailedArgs,
    /// The time until the next attempt [default: the queue's backoff].
    #[arg(long, value_name = "TIME", value_parser = units::milliseconds)]
    delay: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct PostponeArgs {
    #[command(flatten)]
    jobs: Receipts,
    /// The time until the job comes again, at most 7d.
    #[arg(long, value_name = "TIME", value_parser = units::milliseconds)]
    delay: u64,
}

#[derive(Debug, Args)]
pub(crate) struct ExtendArgs {
    #[command(flatten)]
    jobs: Receipts,
    /// The lease from now on [default: that of the queue].
    #[arg(long, value_name = "TIME", value_parser = units::milliseconds)]
    lease: Option<u64>,
}

pub(super) async fn receive(client: &Client, out: Out, args: &ReceiveArgs) -> Result<(), Failure> {
    for job in args.queue.of(client).receive().max(args.max).wait(args.wait).await? {
        let (mut shown, mut text) = (job_json(&job), job_line(&job));
        if args.previous {
            let previous = job.previous_value().await?;
            shown["previous"] = json::previous(&previous);
            text += &previous_line(&previous);
        }
        out.value(&shown, || text)?;
    }
    Ok(())
}

fn job_line(job: &Job) -> String {
    let change = job.change();
    format!(
        "{}  attempt {}  {} {}  {}\n",
        job.receipt(),
        job.attempt(),
        action_name(&change.version, job.info()),
        printable(&change.key),
        printable(&change.version.payload)
    )
}

pub(super) async fn acknowledge(client: &Client, out: Out, jobs: &Receipts) -> Result<(), Failure> {
    settle(client, out, jobs, &Verdict::Done, "acknowledged").await
}

pub(super) async fn retry(client: &Client, out: Out, args: &RetryArgs) -> Result<(), Failure> {
    let error = args.failed.error.clone().unwrap_or_default().into();
    let verdict = Verdict::Retry { delay_ms: args.delay, error };
    settle(client, out, &args.failed.jobs, &verdict, "marked as failed").await
}

pub(super) async fn postpone(
    client: &Client,
    out: Out,
    args: &PostponeArgs,
) -> Result<(), Failure> {
    settle(client, out, &args.jobs, &Verdict::Postpone { delay_ms: args.delay }, "postponed").await
}

pub(super) async fn give_up(client: &Client, out: Out, args: &FailedArgs) -> Result<(), Failure> {
    let verdict = Verdict::GiveUp { error: args.error.clone().unwrap_or_default().into() };
    settle(client, out, &args.jobs, &verdict, "given up").await
}

pub(super) async fn extend(client: &Client, out: Out, args: &ExtendArgs) -> Result<(), Failure> {
    settle(client, out, &args.jobs, &Verdict::Extend { lease_ms: args.lease }, "extended").await
}

/// Gives the same verdict on all jobs. `effect` says what happens to them, for people.
async fn settle(
    client: &Client,
    out: Out,
    jobs: &Receipts,
    verdict: &Verdict,
    effect: &str,
) -> Result<(), Failure> {
    let verdicts = jobs.receipts.iter().map(|receipt| (*receipt, verdict.clone())).collect();
    let counted = jobs.queue.of(client).settle(verdicts).await?;
    let outcomes = jobs.receipts.iter().zip(&counted);
    let late: Vec<String> =
        outcomes.filter(|(_, counted)| !**counted).map(|(it, _)| it.to_string()).collect();
    out.value(&json!({ "counted": counted }), || {
        format!("{} {effect}\n", count((counted.len() - late.len()) as u64, "job"))
    })?;
    if late.is_empty() {
        return Ok(());
    }
    let problem = format!("the job is finished, or that attempt is over: {}", late.join(", "));
    Err(ClientError::Refused(WireError::new(ErrorCode::OutOfBounds, problem)).into())
}
