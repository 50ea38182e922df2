//! `starling import`: writes the rows of a file as events.
//!
//! Invariants:
//!
//! - Events of one key are written in file order: a key belongs to one lane, and a lane writes one
//!   row at a time.
//! - A row counts as written only once the cluster has accepted it at the requested level.
//! - Memory is bounded, however long rows are: the reader waits until earlier rows are written.
//! - After a failure no further row is started, unless the user asked to continue.
//! - An interrupted import prints where to continue. Rows that are written again then make no
//!   second event, because their requests have the same ids as before.

mod keep_stamps;
mod receipts;
mod sorted;
mod source;

use std::collections::BTreeSet;
use std::io::BufRead;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use starling_client::{Bytes, Client, ClientError, ErrorKind, Keyspace, Stamp, Written};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use xxhash_rust::xxh3::xxh3_64;

use self::receipts::Receipts;
use self::source::SourceArgs;
use super::Failure;
use super::client::{WriteArgs, interrupt};
use super::output::{Out, count};
use super::resume::{self, Place};
use super::rows::{Row, RowError, Rows};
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
    #[command(flatten)]
    source: SourceArgs,
    /// How many keys to write in parallel.
    #[arg(short, long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4096))]
    concurrency: u16,
    /// Write at most this many rows per second.
    #[arg(long, value_name = "ROWS", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: Option<u32>,
    /// Skip and count rows that are malformed or have no key, instead of stopping. The import still
    /// fails if all rows are bad.
    #[arg(long)]
    skip_bad: bool,
    /// Continue after a row that could not be written, instead of stopping. Later rows of the same
    /// key are written without it.
    #[arg(long)]
    keep_going: bool,
    /// Write one JSON line per written row to this file: row number, key, new stamp, and for
    /// exports the original stamp. An existing file is replaced, or added to with --resume.
    #[arg(long, value_name = "FILE")]
    receipts: Option<PathBuf>,
    /// Continue an interrupted import from the place that it printed.
    #[arg(long, value_name = "PLACE")]
    resume: Option<Place>,
    /// Keep the stamps and request ids of an export, and create the keyspace with its settings. An
    /// existing keyspace must never have been written to. Needs the right `admin`, all nodes, and
    /// room for a copy of the file in TMPDIR. To continue after an interruption, run it again.
    #[arg(
        long,
        conflicts_with_all = ["key", "level", "durability", "rate", "skip_bad", "keep_going", "receipts", "resume"]
    )]
    keep_stamps: bool,
}

impl ImportArgs {
    /// Opens the file, and refuses what cannot be imported, before connecting to a cluster.
    pub(super) fn open(&mut self) -> Result<(), Failure> {
        self.source.open(self.keep_stamps)?;
        let Some(receipts) = &self.receipts else { return Ok(()) };
        let place = |path: &Path| std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        if place(receipts).is_some_and(|receipts| Some(receipts) == place(&self.source.file)) {
            let problem = "--receipts names the file to import: choose another";
            return Err(Failure::Usage(problem.to_owned()));
        }
        Ok(())
    }

    /// The keyspace to write to.
    fn target(&self) -> String {
        let export = self.source.input.as_ref().and_then(|input| input.export.as_ref());
        let exported = export.map(|head| head.keyspace.clone());
        self.keyspace.clone().or(exported).unwrap_or_else(|| "default".to_owned())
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
    result: Result<Written, ClientError>,
}

/// What the reader thread found, other than rows.
#[derive(Default)]
struct Bad {
    skipped: u64,
    first_skipped: Option<RowError>,
    stopped: Option<RowError>,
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
    fn add(&mut self, row: u64, result: Result<Written, ClientError>) {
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
    if args.keep_stamps {
        return keep_stamps::run(client, out, args).await;
    }
    let keyspace = args.target();
    let keyspaces = client.keyspaces().await?;
    if !keyspaces.iter().any(|known| known.settings.name.as_str() == keyspace) {
        return Err(Failure::NoKeyspace(keyspace));
    }
    let receipts = args.receipts.as_deref().map(|path| Receipts::open(path, args.resume));
    let receipts = receipts.transpose()?;
    if let Some(warning) = args.source.warning() {
        out.complain(warning);
    }
    let progress = progress_bar(out, args.source.input.as_ref().and_then(|input| input.size));
    let rows = args.source.rows(&progress);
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
    let writer = Writer {
        keyspace: client.keyspace(keyspace),
        how: args.write.clone(),
        keep_going: args.keep_going,
        begin,
        stop: Arc::default(),
    };
    let lanes = spawn_lanes(&writer, args.concurrency, &done_in);
    drop(done_in);
    let feeder = tokio::spawn(feed(rows_out, lanes, args.rate));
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
            writer.stop.store(true, Ordering::Relaxed);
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
    report(out, &tally, &bad, Duration::from_micros(clock.mono().0))?;
    let place = locked(&journal).place();
    conclude(out, &args, place, tally, bad, interrupted)
}

/// Says how to continue an import that has not finished, and why it failed.
fn conclude(
    out: Out,
    args: &ImportArgs,
    mut place: Place,
    tally: Tally,
    bad: Bad,
    interrupted: bool,
) -> Result<(), Failure> {
    if args.keep_going && 0 < tally.failed {
        // A failed row would replace the later rows of its key, unless they are written again too.
        place.run = draw_run()?;
    }
    let input = if args.source.file == Path::new("-") { " with the same input" } else { "" };
    let command = resume::command_line("--resume", &place.to_string());
    let go_on = format!("to continue at row {}{input}, run\n{command}", place.first);
    if interrupted {
        return Err(Failure::Interrupted(format!("interrupted; {go_on}")));
    }
    let may_go_on = (0 < tally.failed && !args.keep_going)
        || bad.stopped.as_ref().is_some_and(RowError::can_resume);
    if may_go_on && 0 < tally.taken {
        out.complain(&format!("the import stopped. Once the cause is fixed, {go_on}"));
    }
    verdict(tally, bad, args.resume.is_some())
}

/// Draws a unique id for an import.
fn draw_run() -> Result<u64, Failure> {
    let failed =
        |error| Failure::System { what: "name the import", source: std::io::Error::other(error) };
    draw_seed().map_err(failed)
}

fn progress_bar(out: Out, size: Option<u64>) -> ProgressBar {
    if !out.shows_progress() {
        return ProgressBar::hidden();
    }
    let (bar, template) = match size {
        Some(size) => (
            ProgressBar::new(size),
            "{bar:40} {bytes}/{total_bytes}  {msg}  {elapsed} of about {duration}",
        ),
        None => (ProgressBar::new_spinner(), "{spinner} {bytes}  {msg}  {elapsed}"),
    };
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

/// The thread that reads the input.
struct Reader {
    journal: SharedJournal,
    skip_bad: bool,
    to: Sender<Queued>,
}

impl Reader {
    fn read_all<R: BufRead>(self, mut rows: Rows<R>, runtime: &Handle) -> Bad {
        let mut bad = Bad::default();
        let room = Arc::new(Semaphore::new(ROWS_KIB_MAX as usize));
        let begin = locked(&self.journal).place.first;
        while let Some(row) = rows.next() {
            let number = rows.number();
            if number < begin && row.as_ref().err().is_none_or(RowError::is_of_one_row) {
                continue;
            }
            match row {
                Ok(row) => {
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
        // The row before the place was read by the earlier run.
        if bad.stopped.is_none() && rows.number() + 1 < begin {
            bad.stopped = Some(RowError::BeforePlace { number: begin });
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

#[derive(Clone)]
struct Writer {
    keyspace: Keyspace,
    how: WriteArgs,
    keep_going: bool,
    /// Where the import began.
    begin: Place,
    /// Set when no lane may start another row.
    stop: Arc<AtomicBool>,
}

impl Writer {
    async fn write(&self, row: &Row) -> Result<Written, ClientError> {
        let mut write = match &row.payload {
            Some(payload) => self.keyspace.put(row.key.clone(), payload.clone()),
            None => self.keyspace.delete(row.key.clone()),
        };
        write = write.attributes(row.attributes.clone());
        let request = self.begin.request(row);
        write = if row.number <= self.begin.last {
            write.repeating(request)
        } else {
            write.named(request)
        };
        if let Some(level) = self.how.level {
            write = write.level(level);
        }
        if let Some(durability) = self.how.durability {
            write = write.durability(durability);
        }
        write.await
    }
}

/// Starts the lanes. Each writes its rows one by one, and ends when its queue is dropped or the
/// import stops.
fn spawn_lanes(writer: &Writer, count: u16, done: &Sender<Outcome>) -> Vec<Sender<Queued>> {
    let lane = |_| {
        let (rows_in, mut rows) = channel::<Queued>(LANE_ROWS_MAX);
        let (writer, done) = (writer.clone(), done.clone());
        tokio::spawn(async move {
            while let Some(queued) = rows.recv().await {
                if writer.stop.load(Ordering::Relaxed) {
                    break;
                }
                let result = writer.write(&queued.row).await;
                if result.is_err() && !writer.keep_going {
                    // At once: the next row of this lane may have the same key.
                    writer.stop.store(true, Ordering::Relaxed);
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
    (0..count).map(lane).collect()
}

/// Passes each row to the lane of its key.
async fn feed(mut rows: Receiver<Queued>, lanes: Vec<Sender<Queued>>, rate: Option<u32>) {
    let mut pace = rate.map(|rate| {
        let mut pace = tokio::time::interval(Duration::from_secs(1) / rate);
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Burst);
        pace
    });
    let count = lanes.len() as u64;
    while let Some(queued) = rows.recv().await {
        if let Some(pace) = &mut pace {
            pace.tick().await;
        }
        let lane = usize::try_from(xxh3_64(&queued.row.key) % count).unwrap_or(0);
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
    while let Some(Outcome { number, key, exported, result }) = done.recv().await {
        if let (Some(receipts), Ok(written)) = (&mut receipts, &result) {
            receipts.add(number, &key, exported, written)?;
        }
        match &result {
            Ok(_) => {
                locked(journal).open.remove(&number);
            }
            Err(_) => on_failure(),
        }
        tally.add(number, result);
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

fn verdict(tally: Tally, bad: Bad, is_resumed: bool) -> Result<(), Failure> {
    if let Some((row, error)) = tally.first_failure {
        let (failed, rows) = (tally.failed, tally.taken + tally.failed);
        let kind = if tally.unknown { ErrorKind::Unknown } else { error.kind() };
        return Err(Failure::Import { failed, rows, first: format!("row {row}: {error}"), kind });
    }
    match (bad.stopped, bad.first_skipped) {
        (Some(error), _) => Err(error.into()),
        (None, Some(first)) if tally.taken == 0 && !is_resumed => {
            Err(RowError::AllBad(Box::new(first)).into())
        }
        (None, _) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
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
        tokio::spawn(feed(rows_out, lanes, None));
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
