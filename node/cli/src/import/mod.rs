//! `starling import`: writes the rows of files as events.
//!
//! Invariants:
//!
//! - Events of one key are written in file order: a key belongs to one lane, and a lane writes one
//!   row at a time. In a topic, so are those of a partition (`order.rs`).
//! - A row counts as written only once the cluster has accepted it at the requested level.
//! - Memory is bounded, however long rows are: the reader waits until earlier rows are written.
//! - After a failure no further row is started, unless the user asked to continue.
//! - An interrupted import prints where to continue. Rows that are written again then make no
//!   second event, because their requests have the same ids as before.

mod contract;
mod folder;
mod keep_stamps;
mod numbering;
mod options;
mod order;
mod receipts;
mod sorted;
mod source;
mod types;
mod writer;

use std::collections::BTreeSet;
use std::iter;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use serde_json::json;
use starling_client::{Bytes, Client, ClientError, ErrorKind, KeyspaceDefinition, Stamp};
use starling_wire::{DUE_HEADER, DueTime, TTL_MS_MAX};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use self::numbering::Numbering;
use self::options::Options;
use self::order::Order;
use self::receipts::Receipts;
use self::source::{Source, SourceRows};
use self::writer::{Taken, Writer};
use super::Failure;
use super::client::{WriteArgs, interrupt};
use super::output::{Out, count};
use super::resume::{self, Place};
use super::rows::{Row, RowError};
use starling_node::data_dir::draw_seed;
use starling_node::io::time::Clock;

/// Most rows that wait in one lane. An export with history has the versions of a key one after the
/// other, and the rows behind them go to other lanes meanwhile.
const LANE_ROWS_MAX: usize = 4096;
/// Most rows or outcomes in transit between the tasks.
const QUEUE_MAX: usize = 256;
/// Most KiB of rows that wait or are being written. A longer row is written alone.
const ROWS_KIB_MAX: u32 = 32 << 10;

/// `starling import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// Keyspace to write to [default: the one that the export came from, else `default`].
    #[arg(short, long, value_name = "NAME")]
    keyspace: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
    /// The files to import: exports, JSON or tables, optionally compressed with gzip or Zstandard.
    /// A folder stands for its files, and `-` for standard input.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    #[command(flatten)]
    options: Options,
    #[arg(skip)]
    source: Option<Source>,
    /// How many keys, or partitions of a topic, to write in parallel.
    #[arg(short, long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4096))]
    concurrency: u16,
    /// Write at most this many rows per second.
    #[arg(long, value_name = "ROWS", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: Option<u32>,
    /// Skip and count rows that are malformed, have no key or do not fit the keyspace's schema,
    /// instead of stopping. The import still fails if all rows are bad.
    #[arg(long)]
    skip_bad: bool,
    /// Continue after a row that could not be written, instead of stopping. Later rows with the
    /// same key are still written.
    #[arg(long)]
    keep_going: bool,
    /// Write one JSON line per imported row to this file: the row number, key, new stamp, and for
    /// exports the original stamp. An existing file is replaced, or appended to with --resume.
    #[arg(long, value_name = "FILE")]
    receipts: Option<PathBuf>,
    /// Continue an interrupted import from the position that it printed.
    #[arg(long, value_name = "PLACE")]
    resume: Option<Place>,
    /// Keep the stamps and request ids of an export, and create the keyspace with the exported
    /// settings, schema and owner. If the keyspace exists, it must never have been written to. Needs
    /// the `admin` right, all nodes up, and room for a copy of the file in TMPDIR. To continue after
    /// an interruption, run the command again.
    #[arg(
        long,
        conflicts_with_all = ["key", "level", "durability", "rate", "skip_bad", "keep_going", "receipts", "resume"]
    )]
    keep_stamps: bool,
}

impl ImportArgs {
    /// Opens the files, and refuses what cannot be imported, before connecting to a cluster.
    pub(super) fn open(&mut self) -> Result<(), Failure> {
        let source = Source::open(&self.files, &self.options, self.keep_stamps)?;
        if let Some(receipts) = &self.receipts {
            Receipts::check(
                receipts,
                source.paths().chain(self.files.iter().map(PathBuf::as_path)),
            )?;
        }
        self.source = Some(source);
        Ok(())
    }
}

/// The rows in progress.
struct Journal {
    /// The place where this import began.
    place: Place,
    /// Rows that were read and may not be written yet.
    open: BTreeSet<u64>,
    /// The row after the last one that was read.
    next: u64,
}

impl Journal {
    /// Where another import continues.
    fn place(&self) -> Place {
        let first = self.open.first().copied().unwrap_or(self.next);
        Place { run: self.place.run, first, last: self.place.last.max(self.next) }
    }
}

type SharedJournal = Arc<Mutex<Journal>>;

fn locked(journal: &SharedJournal) -> MutexGuard<'_, Journal> {
    journal.lock().expect("nothing panics while it holds this lock")
}

/// A row, and its share of the memory for rows.
struct Queued {
    row: Row,
    _room: OwnedSemaphorePermit,
}

/// The result of a row.
struct Outcome {
    number: u64,
    key: Bytes,
    exported: Option<Stamp>,
    result: Result<Taken, ClientError>,
}

/// What the reader thread found, other than rows.
#[derive(Default)]
struct Bad {
    skipped: u64,
    first_skipped: Option<RowError>,
    stopped: Option<RowError>,
    /// What the user may want to do about columns of numbers.
    advice: Option<String>,
}

/// The results of all rows.
#[derive(Default)]
struct Tally {
    taken: u64,
    superseded: u64,
    repeated: u64,
    failed: u64,
    first_failure: Option<(u64, ClientError)>,
    /// Whether a failed row may have been written.
    unknown: bool,
}

impl Tally {
    fn add(&mut self, row: u64, result: Result<Taken, ClientError>) {
        match result {
            Ok(written) => {
                self.taken += 1;
                self.superseded += u64::from(written.superseded);
                self.repeated += u64::from(written.attempts > 1);
            }
            Err(error) => {
                self.failed += 1;
                self.unknown |= error.kind() == ErrorKind::Unknown;
                if self.first_failure.as_ref().is_none_or(|(first, _)| row < *first) {
                    self.first_failure = Some((row, error));
                }
            }
        }
    }
}

/// Runs the command.
pub(super) async fn run(client: &Client, out: Out, mut args: ImportArgs) -> Result<(), Failure> {
    let source = args.source.take().expect("it was opened first");
    let exported = source.export.as_ref().map(|head| head.keyspace.clone());
    let name = args.keyspace.clone().or(exported).unwrap_or_else(|| "default".to_owned());
    if args.keep_stamps {
        let source = fit_to_keyspace(client, out, &name, source).await?;
        return keep_stamps::run(client, out, name, source).await;
    }
    let target = crate::keyspace::find(client, &name).await?;
    let source = fit_to_keyspace(client, out, &name, source).await?;
    write_rows(client, out, args, source, &target).await
}

/// Gives the source the keyspace's schema, if there is one, and tells the user what to expect.
async fn fit_to_keyspace(
    client: &Client,
    out: Out,
    name: &str,
    source: Source,
) -> Result<Source, Failure> {
    let schema = crate::schema::schema_if_told(&client.keyspace(name)).await?;
    // Not on this thread, which keeps the connections alive.
    let typed = tokio::task::spawn_blocking(move || source.with_types(schema)).await;
    let source = typed.expect("reading does not panic, and nobody aborts it")?;
    for warning in &source.warnings {
        out.complain(warning);
    }
    Ok(source)
}

/// Writes the rows as new events.
async fn write_rows(
    client: &Client,
    out: Out,
    args: ImportArgs,
    source: Source,
    target: &KeyspaceDefinition,
) -> Result<(), Failure> {
    let numbering = source.numbering.clone();
    let order = Order::new(target, source.has_records);
    let receipts = args.receipts.as_deref().map(|it| Receipts::open(it, args.resume, &numbering));
    let receipts = receipts.transpose()?;
    let progress = out.progress_bar(source.size);
    let rows = source.rows(target.key_separator(), &progress);
    let clock = Clock::start();
    let begin = match args.resume {
        Some(place) => place,
        None => Place { run: draw_run()?, first: 0, last: 0 },
    };
    let journal = Journal { place: begin, open: BTreeSet::new(), next: begin.first };
    let journal = Arc::new(Mutex::new(journal));

    let (rows_in, rows_out) = channel(QUEUE_MAX);
    let (done_in, done_out) = channel(QUEUE_MAX);
    let (bad_in, bad_out) = oneshot::channel();
    let reader = Reader { journal: journal.clone(), skip_bad: args.skip_bad, to: rows_in };
    // Not a task of the runtime: standard input may block after everything else has ended.
    let runtime = Handle::current();
    std::thread::spawn(move || bad_in.send(reader.read_all(rows, &runtime)).is_ok());
    let writer = Writer::new(client, target, args.write.clone(), begin);
    let stop = Arc::new(AtomicBool::new(false));
    let lanes = spawn_lanes(&writer, &args, &stop, &done_in);
    drop(done_in);
    let feeder = tokio::spawn(feed(rows_out, lanes, order, args.rate));
    let feeding = feeder.abort_handle();
    let collected = collect(done_out, receipts, &progress, &journal, || {
        if !args.keep_going {
            feeding.abort();
        }
    });
    tokio::pin!(collected);
    let (tally, interrupted) = tokio::select! {
        tally = &mut collected => (tally?, false),
        () = interrupt() => {
            stop.store(true, Ordering::Relaxed);
            feeder.abort();
            tokio::select! {
                tally = &mut collected => (tally?, true),
                () = interrupt() => return Err(Failure::Interrupted("interrupted while rows were being written: some of them may be there".to_owned())),
            }
        }
    };
    let stopped = interrupted || (tally.failed > 0 && !args.keep_going);
    let bad = if stopped { Bad::default() } else { bad_out.await.unwrap_or_default() };
    progress.finish_and_clear();
    if let Some(advice) = bad.advice.as_ref().filter(|_| bad.stopped.is_none()) {
        out.complain(advice);
    }
    report(out, &tally, &bad, Duration::from_micros(clock.mono().0))?;
    let place = locked(&journal).place();
    conclude(out, &args, &numbering, place, tally, bad, interrupted)
}

/// Says how to continue an import that has not finished, and why it failed.
fn conclude(
    out: Out,
    args: &ImportArgs,
    numbering: &Numbering,
    mut place: Place,
    tally: Tally,
    bad: Bad,
    interrupted: bool,
) -> Result<(), Failure> {
    if args.keep_going && tally.failed > 0 {
        // A failed row would replace the later rows of its key, unless they are written again too.
        place.run = draw_run()?;
    }
    let is_piped = args.files.iter().any(|file| file.as_os_str() == "-");
    let input = if is_piped { " with the same input" } else { "" };
    let command = resume::command_line("--resume", &place.to_string());
    let go_on = format!("to continue at {}{input}, run\n{command}", numbering.name(place.first));
    if interrupted {
        return Err(Failure::Interrupted(format!("interrupted; {go_on}")));
    }
    let may_go_on = (tally.failed > 0 && !args.keep_going)
        || bad.stopped.as_ref().is_some_and(RowError::can_resume);
    if may_go_on && tally.taken > 0 {
        out.complain(&format!("the import stopped. Once the cause is fixed, {go_on}"));
    }
    if let Some((row, error)) = tally.first_failure {
        let failed = tally.failed;
        let rows = tally.taken + tally.failed;
        let kind = if tally.unknown { ErrorKind::Unknown } else { error.kind() };
        let first = format!("{}: {error}", numbering.name(row));
        return Err(Failure::Import { failed, rows, first, kind });
    }
    match (bad.stopped, bad.first_skipped) {
        (Some(error), _) => Err(error.into()),
        (None, Some(first)) if tally.taken == 0 && args.resume.is_none() => {
            Err(RowError::AllBad(Box::new(first)).into())
        }
        (None, _) => Ok(()),
    }
}

/// Draws a unique id for an import.
fn draw_run() -> Result<u64, Failure> {
    let failed =
        |error| Failure::System { what: "name the import", source: std::io::Error::other(error) };
    draw_seed().map_err(failed)
}

/// The thread that reads the input.
struct Reader {
    journal: SharedJournal,
    skip_bad: bool,
    to: Sender<Queued>,
}

impl Reader {
    fn read_all(self, mut rows: SourceRows, runtime: &Handle) -> Bad {
        let mut bad = Bad::default();
        let room = Arc::new(Semaphore::new(ROWS_KIB_MAX as usize));
        let begin = locked(&self.journal).place.first;
        let mut numbered = iter::from_fn(|| rows.next().map(|row| (rows.number(), row))).peekable();
        while let Some((number, row)) = numbered.next() {
            if number < begin && row.as_ref().err().is_none_or(RowError::is_of_one_row) {
                continue;
            }
            match row {
                Ok(mut row) => {
                    // An old version in a history must not fall due before the next one is written.
                    if row.attributes.header(DUE_HEADER).is_some()
                        && matches!(numbered.peek(), Some((_, Ok(next))) if next.key == row.key)
                    {
                        DueTime::After(TTL_MS_MAX).set(&mut row.attributes);
                    }
                    let payload = row.payload.as_ref().map_or(0, Bytes::len);
                    let size = row.key.len() + payload + row.attributes.encoded_len();
                    let kib = u32::try_from(size / 1024 + 1).unwrap_or(ROWS_KIB_MAX);
                    let needed = room.clone().acquire_many_owned(kib.min(ROWS_KIB_MAX));
                    // The semaphore is never closed.
                    let Ok(room) = runtime.block_on(needed) else { break };
                    self.passed(number, true);
                    if self.to.blocking_send(Queued { row, _room: room }).is_err() {
                        break;
                    }
                }
                Err(error) if self.skip_bad && error.is_of_one_row() => {
                    self.passed(number, false);
                    bad.skipped += 1;
                    bad.first_skipped.get_or_insert(error);
                }
                Err(error) => {
                    bad.stopped = Some(error);
                    break;
                }
            }
        }
        bad.advice = rows.advice();
        // The row before the place was read by the earlier run.
        if bad.stopped.is_none() && rows.number() + 1 < begin {
            bad.stopped =
                Some(rows.numbering().error(begin, |number| RowError::BeforePlace { number }));
        }
        bad
    }

    fn passed(&self, row: u64, will_be_written: bool) {
        let mut journal = locked(&self.journal);
        journal.next = row + 1;
        if will_be_written {
            journal.open.insert(row);
        }
    }
}

/// Starts the lanes. Each writes its rows one by one, and ends when its queue is dropped or
/// `stop` is set.
fn spawn_lanes(
    writer: &Writer,
    args: &ImportArgs,
    stop: &Arc<AtomicBool>,
    done: &Sender<Outcome>,
) -> Vec<Sender<Queued>> {
    let keep_going = args.keep_going;
    let lane = |_| {
        let (rows_in, mut rows) = channel::<Queued>(LANE_ROWS_MAX);
        let writer = writer.clone();
        let stop = stop.clone();
        let done = done.clone();
        tokio::spawn(async move {
            while let Some(queued) = rows.recv().await {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                let result = writer.write(&queued.row).await;
                if result.is_err() && !keep_going {
                    // At once: the next row of this lane may have the same key.
                    stop.store(true, Ordering::Relaxed);
                }
                let Row { number, key, exported, .. } = queued.row.clone();
                drop(queued);
                if done.send(Outcome { number, key, exported, result }).await.is_err() {
                    break;
                }
            }
        });
        rows_in
    };
    (0..args.concurrency).map(lane).collect()
}

/// Passes each row to its lane.
async fn feed(
    mut rows: Receiver<Queued>,
    lanes: Vec<Sender<Queued>>,
    order: Order,
    rate: Option<u32>,
) {
    let mut pace = rate.map(|rate| {
        let mut pace = tokio::time::interval(Duration::from_secs(1) / rate);
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Burst);
        pace
    });
    let count = lanes.len() as u64;
    while let Some(mut queued) = rows.recv().await {
        if let Some(pace) = &mut pace {
            pace.tick().await;
        }
        order.place(&mut queued.row);
        let lane = usize::try_from(order.group(&queued.row) % count).unwrap_or(0);
        if lanes[lane].send(queued).await.is_err() {
            return;
        }
    }
}

async fn collect(
    mut done: Receiver<Outcome>,
    mut receipts: Option<Receipts>,
    progress: &ProgressBar,
    journal: &SharedJournal,
    mut on_failure: impl FnMut(),
) -> Result<Tally, Failure> {
    let mut tally = Tally::default();
    while let Some(outcome) = done.recv().await {
        if let Some(receipts) = &mut receipts {
            receipts.add(&outcome)?;
        }
        if outcome.result.is_ok() {
            locked(journal).open.remove(&outcome.number);
        } else {
            on_failure();
        }
        tally.add(outcome.number, outcome.result);
        progress.set_message(format!("{} rows", tally.taken));
    }
    if let Some(receipts) = receipts {
        receipts.finish()?;
    }
    Ok(tally)
}

fn report(out: Out, tally: &Tally, bad: &Bad, elapsed: Duration) -> Result<(), Failure> {
    let json = json!({
        "taken": tally.taken,
        "superseded": tally.superseded,
        "repeated": tally.repeated,
        "failed": tally.failed,
        "skipped": bad.skipped,
        "first_skipped": bad.first_skipped.as_ref().map(RowError::to_string),
        "elapsed_ms": u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
    });
    out.value(&json, || {
        let seconds = elapsed.as_secs_f64();
        let mut text = format!("{} written in {seconds:.1} s", count(tally.taken, "row"));
        if tally.repeated > 0 {
            text += &format!(", {} of them after a retry", tally.repeated);
        }
        if let Some(first) = &bad.first_skipped {
            text += &format!(", {} skipped; the first: {first}", count(bad.skipped, "bad row"));
        }
        text + "\n"
    })
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    fn queued(number: u64, key: &str, room: &Arc<Semaphore>) -> Queued {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let row = Row { payload: None, ..Row::new(number, key, Bytes::new()) };
        Queued { row, _room: room.clone().try_acquire_owned().unwrap() }
    }

    #[tokio::test]
    async fn a_key_with_many_versions_does_not_hold_up_others() {
        let lane = |key: &str| xxh3_64(key.as_bytes()) % 2;
        let other =
            (0..100).map(|n| format!("k{n}")).find(|key| lane(key) != lane("long")).unwrap();
        let (lanes, mut rows): (Vec<_>, Vec<_>) = (0..2).map(|_| channel(LANE_ROWS_MAX)).unzip();
        let (rows_in, rows_out) = channel(QUEUE_MAX);
        tokio::spawn(feed(rows_out, lanes, Order::Key, None));
        let room = Arc::new(Semaphore::new(10_000));
        for number in 0..1000 {
            rows_in.send(queued(number, "long", &room)).await.unwrap();
        }
        rows_in.send(queued(1000, &other, &room)).await.unwrap();
        // Nobody takes rows from the first lane.
        let rows = &mut rows[usize::try_from(lane(&other)).unwrap()];
        let next = tokio::time::timeout(Duration::from_secs(30), rows.recv()).await;
        assert_eq!(next.unwrap().unwrap().row.number, 1000);
    }
}
