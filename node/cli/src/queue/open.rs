//! `starling queue jobs`: lists the jobs that are running, waiting or due later, runs them now, and
//! gives them up.

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use serde_json::json;
use starling_client::{Client, JobStage, OpenJob, Queue};
use starling_node::json::time;
use starling_node::queues::{due_job_json, open_job_json};
use starling_wire::QUEUE_BATCH_MAX;

use super::QueueArg;
use super::dead::parse_place;
use crate::Failure;
use crate::output::{Out, count, printable};

/// `starling queue jobs`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List jobs, with their keys, attempts, times and last errors.
    List {
        #[command(flatten)]
        queue: QueueArg,
        /// Only the jobs in this stage.
        #[arg(long)]
        stage: Option<Stage>,
        /// List at most this many jobs of each stage.
        #[arg(long, value_name = "NUMBER", default_value_t = 100)]
        limit: u64,
    },
    /// Run jobs immediately that are waiting or due later.
    ///
    /// The exit code is 10 if a named job is in neither of these stages.
    Run(Chosen),
    /// Make dead letters of jobs that are running or waiting, and delete values that are due later.
    ///
    /// The exit code is 10 if a named job is in none of these stages.
    GiveUp(Chosen),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Stage {
    /// A worker has the job.
    Running,
    /// The job has failed or was postponed, and will be handed out again.
    Waiting,
    /// The value is due later.
    Due,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("jobs").required(true).multiple(true))]
pub(crate) struct Chosen {
    #[command(flatten)]
    queue: QueueArg,
    /// Jobs that are running or waiting, as `jobs list` names them.
    #[arg(group = "jobs", value_name = "PARTITION/OFFSET", value_parser = parse_place)]
    places: Vec<(u32, u64)>,
    /// The key of a value that is due later. This affects all queues of the keyspace. Can be repeated.
    #[arg(long = "key", group = "jobs", value_name = "KEY", allow_hyphen_values = true)]
    keys: Vec<String>,
}

pub(super) async fn run(client: &Client, out: Out, command: Command) -> Result<(), Failure> {
    match command {
        Command::List { queue, stage, limit } => {
            let queue = queue.of(client);
            let is_wanted = |wanted| stage.is_none_or(|stage| stage == wanted);
            if is_wanted(Stage::Running) {
                list(&queue, out, (JobStage::Running, "running"), limit).await?;
            }
            if is_wanted(Stage::Waiting) {
                list(&queue, out, (JobStage::Waiting, "waiting"), limit).await?;
            }
            if is_wanted(Stage::Due) {
                list_due(&queue, out, limit).await?;
            }
            Ok(())
        }
        Command::Run(chosen) => {
            let queue = chosen.queue.of(client);
            let mut changed = queue.run_now(&chosen.places).await?;
            for key in &chosen.keys {
                changed += u32::from(queue.run_due_now(key.clone(), None).await?);
            }
            report(out, &chosen, changed, "released to run now")
        }
        Command::GiveUp(chosen) => {
            let queue = chosen.queue.of(client);
            let mut changed = queue.give_up(&chosen.places).await?;
            for key in &chosen.keys {
                changed += u32::from(queue.cancel_due(key.clone(), None).await?);
            }
            report(out, &chosen, changed, "given up")
        }
    }
}

fn report(out: Out, chosen: &Chosen, changed: u32, effect: &str) -> Result<(), Failure> {
    out.value(&json!({ "changed": changed }), || {
        format!("{} {effect}\n", count(changed.into(), "job"))
    })?;
    match (chosen.places.len() + chosen.keys.len()).saturating_sub(changed as usize) {
        0 => Ok(()),
        missed => Err(Failure::Missing(format!("matching job for {missed} of the arguments"))),
    }
}

fn page_size(left: u64) -> u32 {
    u32::try_from(left).unwrap_or(u32::MAX).min(QUEUE_BATCH_MAX)
}

async fn list(
    queue: &Queue,
    out: Out,
    (stage, name): (JobStage, &str),
    mut left: u64,
) -> Result<(), Failure> {
    let mut after = None;
    while left > 0 {
        let page = queue.jobs(stage, after, page_size(left)).await?;
        for job in &page.jobs {
            let mut shown = open_job_json(job);
            shown["stage"] = name.into();
            out.value(&shown, || job_line(job, name))?;
        }
        left = left.saturating_sub(page.jobs.len() as u64);
        let Some(next) = page.next else { return Ok(()) };
        after = Some(next);
    }
    out.complain(&format!("more jobs may be {name}: raise --limit"));
    Ok(())
}

fn job_line(job: &OpenJob, stage: &str) -> String {
    let OpenJob { partition, offset, attempt, error, .. } = job;
    let key = job.key.as_deref().map_or("(no longer in the log)".to_owned(), printable);
    let error =
        if error.is_empty() { String::new() } else { format!("  {}", printable(error.as_bytes())) };
    format!(
        "{partition}/{offset}  {stage} until {}  attempt {attempt}  {key}{error}\n",
        time(job.until)
    )
}

async fn list_due(queue: &Queue, out: Out, mut left: u64) -> Result<(), Failure> {
    let mut after = None;
    while left > 0 {
        let page = queue.due_jobs(after, page_size(left)).await?;
        for job in &page.jobs {
            let mut shown = due_job_json(job);
            shown["stage"] = "due".into();
            out.value(&shown, || {
                format!("due at {}  {}\n", time(job.due_at), printable(&job.key))
            })?;
        }
        left = left.saturating_sub(page.jobs.len() as u64);
        let Some(next) = page.next else { return Ok(()) };
        after = Some(next);
    }
    out.complain("more jobs may be due later: raise --limit");
    Ok(())
}
