//! `starling queue`: its subcommands, and those of them that create, change and drop queues.

mod dead;
mod describe;
mod jobs;
mod open;
mod program;
mod watchdog;
mod work;

use clap::{Args, Subcommand};
use serde_json::json;
use starling_client::{Client, Queue, QueueSetting, QueueSettings};
use starling_node::queues::settings_json;
use starling_node::units;
use starling_node::when::When;

use crate::Failure;
use crate::client::KeyspaceArg;
use crate::output::{Out, printable};
use crate::selection::FilterArgs;

/// `starling queue`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a queue. A worker's first use does that too, with the default settings.
    ///
    /// Also succeeds if the queue exists with the settings that are named.
    Create(CreateArgs),
    /// Change settings of a queue.
    Alter {
        #[command(flatten)]
        queue: QueueArg,
        #[command(flatten)]
        settings: SettingArgs,
    },
    /// Show the settings of a queue, its backlog, and what holds it up.
    Describe(QueueArg),
    /// List queues.
    List {
        /// Only the queues of this keyspace.
        #[arg(short, long, value_name = "NAME")]
        keyspace: Option<String>,
    },
    /// Stop handing out jobs. Workers finish the jobs that they have, and wait.
    Pause(QueueArg),
    /// Hand out jobs again.
    Resume(QueueArg),
    /// Make jobs of all writes from a time on again, and drop their dead letters.
    ///
    /// Pause the queue first, let the workers finish their jobs, and resume it afterwards.
    /// It goes back at most to the oldest event in the log.
    Rewind {
        #[command(flatten)]
        queue: QueueArg,
        /// A stamp, a time (2026-12-17T15:19:47Z), or an age (5m).
        #[arg(long, value_name = "WHEN")]
        to: When,
    },
    /// Drop a queue with its dead letters. The events stay in the keyspace.
    Drop(QueueArg),
    /// Run a program for each job.
    ///
    /// The program gets the value on its standard input, and these environment variables:
    /// `STARLING_JOB_KEY` (missing if the key has a zero byte), `STARLING_JOB_KEY_BASE64`,
    /// `STARLING_JOB_ACTION` (put, delete, expire or erase), `STARLING_JOB_ATTEMPT` (from 1),
    /// `STARLING_JOB_HIDDEN` (true if the key already has a newer value, else false),
    /// `STARLING_JOB_AGAIN` (true for the second job of a write), `STARLING_JOB_SNAPSHOT` (true if the
    /// value was published again),
    /// `STARLING_JOB_WAS_DUE` (the due time of a value that has fallen due, else empty),
    /// `STARLING_JOB_ID` (the same in every attempt) and `STARLING_JOB_RECEIPT`. No shell is involved.
    ///
    /// Exit code 0 acknowledges the job. Anything else fails the attempt, with the end of the
    /// program's standard error. The lease is extended while the program runs.
    ///
    /// Ctrl-C or SIGTERM lets the running programs end. A second one kills them.
    Work(work::WorkArgs),
    /// Lease jobs, and print them with their receipts.
    ///
    /// Give each job a verdict with `ack`, `retry` or `give-up` before its lease runs out.
    Receive(jobs::ReceiveArgs),
    /// Mark jobs as done.
    Ack(jobs::Receipts),
    /// Fail the attempts at jobs, so that they come again later.
    Retry(jobs::RetryArgs),
    /// Let jobs come again after a delay, without using up an attempt.
    Postpone(jobs::PostponeArgs),
    /// Make jobs dead letters now.
    GiveUp(jobs::FailedArgs),
    /// Renew the leases of jobs. The exit code is 13 if a lease is lost.
    Extend(jobs::ExtendArgs),
    /// List the jobs that are running, waiting or due later, run them now, or give them up.
    #[command(subcommand)]
    Jobs(open::Command),
    /// List, retry and drop dead letters: the jobs that have failed for good.
    #[command(subcommand)]
    Dead(dead::Command),
}

/// Which queue.
#[derive(Debug, Args)]
pub(crate) struct QueueArg {
    #[command(flatten)]
    keyspace: KeyspaceArg,
    /// The name of the queue.
    #[arg(value_name = "QUEUE")]
    name: String,
}

impl QueueArg {
    fn of(&self, client: &Client) -> Queue {
        self.keyspace.of(client).queue(self.name.as_str())
    }

    fn with_filter(&self, client: &Client, filter: &FilterArgs) -> Queue {
        let queue = self.of(client);
        filter.filter().map_or_else(|| queue.clone(), |filter| queue.filtered(filter))
    }

    /// `queue NAME of KEYSPACE`, safe on a terminal.
    fn title(&self) -> String {
        printable(format!("queue {} of {}", self.name, self.keyspace.name()).as_bytes())
    }
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    queue: QueueArg,
    /// Begin with the events that are written from now on, instead of the oldest one in the log.
    #[arg(long)]
    from_latest: bool,
    /// Let several jobs of one key run at the same time, in any order.
    #[arg(long)]
    unordered: bool,
    #[command(flatten)]
    settings: SettingArgs,
    #[command(flatten)]
    filter: FilterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SettingArgs {
    /// How long a worker has for a job, unless it extends the lease [default: 30s].
    #[arg(long, value_name = "TIME", value_parser = units::milliseconds)]
    lease: Option<u64>,
    /// After this many failed attempts, a job becomes a dead letter [default: 5].
    #[arg(long, value_name = "NUMBER")]
    attempts: Option<u32>,
    /// The pause after a job's first failure. It doubles with each further one [default: 1s].
    #[arg(long, value_name = "TIME", value_parser = units::milliseconds)]
    backoff: Option<u64>,
    /// The longest such pause [default: 5m].
    #[arg(long, value_name = "TIME", value_parser = units::milliseconds)]
    backoff_max: Option<u64>,
    /// Go on retrying a job that has used its attempts, until this long after its first failure, such
    /// as 1d [default: 0s].
    #[arg(long, value_name = "TIME", value_parser = units::milliseconds)]
    retry_for: Option<u64>,
    /// The most jobs of a partition that are leased, wait less than a minute for a retry, or wait for
    /// an earlier job of their key: 1 to 10000 [default: 2000].
    #[arg(long, value_name = "NUMBER")]
    unfinished_max: Option<u32>,
}

impl SettingArgs {
    /// The settings that were given.
    fn list(&self) -> Vec<QueueSetting> {
        let all = [
            self.lease.map(QueueSetting::LeaseMs),
            self.attempts.map(QueueSetting::Attempts),
            self.backoff.map(QueueSetting::BackoffMs),
            self.backoff_max.map(QueueSetting::BackoffMsMax),
            self.retry_for.map(QueueSetting::RetryForMs),
            self.unfinished_max.map(QueueSetting::UnfinishedMax),
        ];
        all.into_iter().flatten().collect()
    }
}

/// Runs the command.
pub(super) async fn run(client: &Client, out: Out, command: Command) -> Result<(), Failure> {
    match command {
        Command::Create(args) => create(client, out, &args).await,
        Command::Alter { queue, settings } => alter(client, out, &queue, &settings.list()).await,
        Command::Describe(queue) => describe::run(client, out, &queue).await,
        Command::List { keyspace } => list(client, out, keyspace).await,
        Command::Pause(queue) => alter(client, out, &queue, &[QueueSetting::Paused(true)]).await,
        Command::Resume(queue) => alter(client, out, &queue, &[QueueSetting::Paused(false)]).await,
        Command::Rewind { queue, to } => {
            queue.of(client).rewind(to.time()).await?;
            describe::run(client, out, &queue).await
        }
        Command::Drop(queue) => remove(client, out, &queue).await,
        Command::Work(args) => Box::pin(work::run(client, out, args)).await,
        Command::Receive(args) => jobs::receive(client, out, &args).await,
        Command::Ack(args) => jobs::acknowledge(client, out, &args).await,
        Command::Retry(args) => jobs::retry(client, out, &args).await,
        Command::Postpone(args) => jobs::postpone(client, out, &args).await,
        Command::GiveUp(args) => jobs::give_up(client, out, &args).await,
        Command::Extend(args) => jobs::extend(client, out, &args).await,
        Command::Jobs(command) => Box::pin(open::run(client, out, command)).await,
        Command::Dead(command) => dead::run(client, out, command).await,
    }
}

async fn create(client: &Client, out: Out, args: &CreateArgs) -> Result<(), Failure> {
    let mut wanted = args.settings.list();
    wanted.extend(args.from_latest.then_some(QueueSetting::FromLatest(true)));
    wanted.extend(args.unordered.then_some(QueueSetting::Unordered(true)));
    let settings = args.queue.with_filter(client, &args.filter).create(&wanted).await?;
    print_settings(out, &args.queue, &settings)
}

async fn alter(
    client: &Client,
    out: Out,
    queue: &QueueArg,
    changes: &[QueueSetting],
) -> Result<(), Failure> {
    if changes.is_empty() {
        return Err(Failure::Usage("name a setting to change, such as --lease 1m".to_owned()));
    }
    let settings = queue.of(client).alter(changes).await?;
    print_settings(out, queue, &settings)
}

fn print_settings(out: Out, queue: &QueueArg, settings: &QueueSettings) -> Result<(), Failure> {
    out.value(&settings_json(settings), || describe::settings_line(&queue.title(), settings))
}

async fn list(client: &Client, out: Out, keyspace: Option<String>) -> Result<(), Failure> {
    let queues: Vec<(String, String)> = if let Some(keyspace) = keyspace {
        let names = client.keyspace(keyspace.as_str()).queues().await?;
        names.into_iter().map(|name| (keyspace.clone(), name)).collect()
    } else {
        client.queues().await?
    };
    for (keyspace, queue) in queues {
        out.value(&json!({ "keyspace": keyspace, "queue": queue }), || {
            format!("{}  {}\n", printable(keyspace.as_bytes()), printable(queue.as_bytes()))
        })?;
    }
    Ok(())
}

async fn remove(client: &Client, out: Out, queue: &QueueArg) -> Result<(), Failure> {
    if !queue.of(client).remove().await? {
        return Err(Failure::Missing(queue.title()));
    }
    let json = json!({ "keyspace": queue.keyspace.name(), "queue": queue.name, "dropped": true });
    out.value(&json, || format!("dropped {}\n", queue.title()))
}
