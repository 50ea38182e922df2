//! `starling queue work`: a worker whose handler is a program.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use starling_client::{Client, Job, Worked};
use starling_node::units;
use tokio::sync::{Notify, mpsc};

use super::QueueArg;
use super::program::{Failed, Program};
use crate::Failure;
use crate::client::interrupt;
use crate::output::{Out, count, printable};
use crate::selection::FilterArgs;

/// A signal that comes again within this time is the same interrupt. Programs such as `timeout` send
/// it both to the process and to its group.
const REPEAT_TIME: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(crate) struct WorkArgs {
    #[command(flatten)]
    queue: QueueArg,
    /// How many jobs run at the same time.
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    concurrency: u32,
    /// After this time, the program is killed with its child processes, and the attempt fails.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = units::duration)]
    job_timeout: Duration,
    /// End after this many attempts.
    #[arg(long, value_name = "NUMBER")]
    limit: Option<u64>,
    /// End once all jobs of the queue are done or dead.
    #[arg(long)]
    until_empty: bool,
    /// The program and its arguments.
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    program: Vec<OsString>,
    #[command(flatten)]
    filter: FilterArgs,
}

/// What the jobs of the worker share.
struct Handler {
    out: Out,
    program: OsString,
    arguments: Vec<OsString>,
    /// Is told why the program cannot be started, which stops the worker.
    unstartable: mpsc::Sender<io::Error>,
}

pub(super) async fn run(client: &Client, out: Out, args: WorkArgs) -> Result<(), Failure> {
    if args.job_timeout.is_zero() {
        return Err(Failure::Usage("--job-timeout must be more than zero".to_owned()));
    }
    let mut worker =
        args.queue.with_filter(client, &args.filter).worker().concurrency(args.concurrency);
    worker = worker.job_timeout(args.job_timeout).limit(args.limit.unwrap_or(u64::MAX));
    if args.until_empty {
        worker = worker.until_empty();
    }
    let mut words = args.program.into_iter();
    let program = words.next().unwrap_or_default();
    let path = PathBuf::from(&program);
    let (unstartable, mut start_errors) = mpsc::channel(1);
    let handler = Arc::new(Handler { out, program, arguments: words.collect(), unstartable });
    let interrupted = Notify::new();
    let mut start_error = None;
    let stop = async {
        tokio::select! {
            () = interrupted.notified() => {}
            error = start_errors.recv() => start_error = error,
        }
    };
    let worked = tokio::select! {
        biased;
        failure = second_interrupt(out, &interrupted) => return Err(failure),
        worked = worker.run_until(stop, move |job| Arc::clone(&handler).handle(job)) => worked?,
    };
    match start_error.or_else(|| start_errors.try_recv().ok()) {
        Some(source) => Err(Failure::File { path, source }),
        None => report(out, worked),
    }
}

/// Tells `first` of the first interrupt, and ends at the second one.
async fn second_interrupt(out: Out, first: &Notify) -> Failure {
    interrupt().await;
    first.notify_one();
    out.complain("waiting for the running jobs to end; interrupt again to kill them");
    tokio::time::sleep(REPEAT_TIME).await;
    interrupt().await;
    Failure::Interrupted("interrupted: the unfinished jobs come again after their lease".to_owned())
}

/// Standard output belongs to the programs, so the summary goes to standard error.
fn report(out: Out, worked: Worked) -> Result<(), Failure> {
    let Worked { succeeded, failed, unconfirmed, .. } = worked;
    out.complain(&format!("{} done, {} failed", count(succeeded, "job"), count(failed, "attempt")));
    if unconfirmed == 0 {
        return Ok(());
    }
    let verdicts = count(unconfirmed, "verdict");
    Err(Failure::Incomplete(format!("no node has confirmed {verdicts}: those jobs may come again")))
}

impl Handler {
    async fn handle(self: Arc<Self>, job: Job) -> Result<(), String> {
        let program = match Program::start(&self.program, &self.arguments, &job) {
            Ok(program) => program,
            Err(error) => {
                // The job is not at fault. Failing it would turn the whole backlog into dead letters.
                let problem = error.to_string();
                // One error is enough to stop the worker.
                let _ = self.unstartable.try_send(error);
                job.release().await.map_err(|error| error.to_string())?;
                return Err(problem);
            }
        };
        let mut notice =
            FailureNotice { out: self.out, job: &job, reason: Some(KILLED.to_owned()) };
        let ended = program.finish(&job.change().version.payload).await;
        notice.conclude(ended.as_ref().err());
        ended.map_err(|failed| failed.to_string())
    }
}

/// Why an attempt has failed if its handler does not get to its end.
const KILLED: &str = "it was killed, after --job-timeout, an interrupt or the loss of its lease";

/// Reports a failed attempt when it is dropped, so also if the worker cancels the handler.
struct FailureNotice<'a> {
    out: Out,
    job: &'a Job,
    /// `None` if the attempt has succeeded.
    reason: Option<String>,
}

impl FailureNotice<'_> {
    /// Notes that the program has ended by itself.
    fn conclude(&mut self, failed: Option<&Failed>) {
        self.reason = failed.map(|it| it.reason.clone());
    }
}

impl Drop for FailureNotice<'_> {
    fn drop(&mut self) {
        if let Some(reason) = &self.reason {
            let change = self.job.change();
            self.out.complain(&format!(
                "attempt {} at job {}/{} ({}) failed: {reason}",
                self.job.attempt(),
                change.partition,
                change.offset,
                printable(&change.key)
            ));
        }
    }
}
