//! `starling export`: writes the keys of a keyspace to a file for `import`, or as CSV for other
//! programs.
//!
//! Invariants:
//!
//! - An output file appears complete or not at all: it is written under another name and renamed at
//!   the end.
//! - A device or a pipe is written to and never replaced.
//! - An interrupted export keeps what it has written, and `--resume` continues after the last
//!   complete line.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use indicatif::ProgressBar;
use serde_json::json;
use starling_client::{Bytes, Client, Cursor, HistoryPages, Keyspace, Stamp, Version};

use super::Failure;
use super::backup::{self, Entry, FORMAT, Head, LINE_SIZE_MAX, Line, Settings};
use super::client::{KeyspaceArg, ReadArgs, interrupt};
use super::keyspace;
use super::output::{Out, count};
use super::resume;
use super::rows::Format;
use super::table::Table;

/// Most histories that are read at the same time. Each may hold a page in memory.
const HISTORIES_MAX: usize = 8;

/// `starling export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    keyspace: KeyspaceArg,
    #[command(flatten)]
    read: ReadArgs,
    /// File to write; standard output if missing or `-`. An existing file is replaced only once the
    /// export is complete.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// File format [default: by the file's extension, else jsonl]. CSV is for other programs: it
    /// has a column for each field of JSON values, and cannot be imported back exactly.
    #[arg(long)]
    format: Option<Format>,
    /// Only keys with this prefix.
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    prefix: String,
    /// Export all versions of each key, deletes included, instead of only the newest value.
    #[arg(long)]
    history: bool,
    /// CSV only: write the columns key, stamp and value, whatever the values are.
    #[arg(long)]
    with_keys: bool,
    /// Continue an interrupted export to the same file.
    #[arg(long, requires = "output")]
    resume: bool,
}

impl ExportArgs {
    fn format(&self) -> Format {
        let name = self.output.as_ref().map(|path| path.to_string_lossy());
        self.format.or_else(|| Format::of_name(&name?)).unwrap_or(Format::Jsonl)
    }

    /// Refuses invalid arguments before it connects to a cluster.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.format() == Format::Csv && (self.history || self.resume) {
            let problem = "--history and --resume do not work with CSV: use --format jsonl";
            return Err(Failure::Usage(problem.to_owned()));
        }
        Ok(())
    }
}

/// Runs the command.
pub(super) async fn run(client: &Client, out: Out, args: ExportArgs) -> Result<(), Failure> {
    let path = args.output.as_deref().filter(|path| *path != Path::new("-"));
    let progress = if out.shows_progress() && path.is_some() {
        ProgressBar::new_spinner()
    } else {
        ProgressBar::hidden()
    };
    let rows = match args.format() {
        Format::Csv => table(client, &args, path, &progress).await?,
        Format::Jsonl => lines(client, out, &args, path, &progress).await?,
    };
    progress.finish_and_clear();
    let Some(path) = path else { return Ok(()) };
    let path = path.display().to_string();
    let advice = match args.format() {
        Format::Csv => " for other programs; for a backup, export JSON lines (.jsonl)",
        Format::Jsonl => "",
    };
    out.value(&json!({ "rows": rows, "file": path }), || {
        format!("{} written to {path}{advice}\n", count(rows, "row"))
    })
}

async fn table(
    client: &Client,
    args: &ExportArgs,
    path: Option<&Path>,
    progress: &ProgressBar,
) -> Result<u64, Failure> {
    let mut target = Target::create(path)?;
    let mut table = Table::new(args.with_keys);
    let mut scan = args.keyspace.of(client).scan(args.prefix.clone());
    if let Some(level) = args.read.level {
        scan = scan.level(level);
    }
    let mut pages = scan.pages();
    while let Some(page) = pages.next().await? {
        for row in page {
            let record = table.record(&row)?;
            target.write(&record)?;
        }
        show(progress, table.rows());
    }
    target.finish()?;
    Ok(table.rows())
}

fn show(progress: &ProgressBar, rows: u64) {
    progress.set_message(format!("{rows} rows"));
    progress.tick();
}

async fn lines(
    client: &Client,
    out: Out,
    args: &ExportArgs,
    path: Option<&Path>,
    progress: &ProgressBar,
) -> Result<u64, Failure> {
    let head = Head {
        format: FORMAT,
        keyspace: args.keyspace.keyspace.clone(),
        history: args.history,
        prefix: args.prefix.clone(),
        settings: None,
    };
    let resumed = path.filter(|_| args.resume).map(|path| Target::reopen(path, &head));
    let (mut target, written, head) = match resumed.transpose()?.flatten() {
        Some((target, written)) => (target, written, None),
        None => (Target::create(path)?, Written::default(), Some(head)),
    };
    let mut export = Export { args, target: &mut target, head, rows: written.rows, progress };
    let ended = tokio::select! {
        ended = export.run(client, written.last) => ended,
        () = interrupt() => Err(Failure::Interrupted("interrupted".to_owned())),
    };
    let rows = export.rows;
    let Err(failure) = ended else {
        target.write(&backup::last_line(rows))?;
        target.finish()?;
        return Ok(rows);
    };
    progress.finish_and_clear();
    if 0 < rows && target.keep()? {
        let command = resume::command_line("--resume", "");
        out.complain(&format!("{} so far. To continue, run\n{command}", count(rows, "row")));
    }
    Err(failure)
}

/// An export in progress.
struct Export<'a> {
    args: &'a ExportArgs,
    target: &'a mut Target,
    /// Not written yet: the keyspace may not exist.
    head: Option<Head>,
    rows: u64,
    progress: &'a ProgressBar,
}

impl Export<'_> {
    /// Writes all events after `last`.
    async fn run(&mut self, client: &Client, last: Option<Entry>) -> Result<(), Failure> {
        let keyspace = self.args.keyspace.of(client);
        let mut scan = keyspace.scan(self.args.prefix.clone());
        if let Some(level) = self.args.read.level {
            scan = scan.level(level);
        }
        if self.args.history {
            scan = scan.with_deletes();
        }
        if let Some(last) = last {
            let settings = keyspace::find(client, self.args.keyspace.name()).await?;
            let partition = settings.partition_of(&last.key);
            scan = scan.resume(Cursor { partition, after: Some(last.key.clone().into()) });
            if self.args.history {
                let after = |stamp: Stamp| {
                    Stamp::from_bits(stamp.to_bits().saturating_add(1)).unwrap_or(Stamp::MAX)
                };
                let after = last.stamp.map_or(Stamp::ZERO, after);
                let rest = self.history(&keyspace, last.key.clone(), after);
                self.versions(last.key, rest, None).await?;
            }
        }
        let mut pages = scan.pages();
        while let Some(page) = pages.next().await? {
            if let Some(head) = self.head.take() {
                let all = client.keyspaces().await?;
                let found = all.iter().find(|it| it.settings.name.as_str() == head.keyspace);
                let settings = found.map(|keyspace| Settings::from(&keyspace.settings));
                self.target.write(&Head { settings, ..head }.to_line())?;
            }
            if self.args.history {
                let keys = page.into_iter().map(|row| row.key).collect();
                self.histories(&keyspace, keys).await?;
            } else {
                for row in page {
                    self.write(&row.key, &row.version)?;
                }
            }
            show(self.progress, self.rows);
        }
        Ok(())
    }

    fn write(&mut self, key: &[u8], version: &Version) -> Result<(), Failure> {
        let mut line = Vec::new();
        backup::encode(key, version, &mut line);
        self.target.write(&line)?;
        self.rows += 1;
        Ok(())
    }

    fn history(&self, keyspace: &Keyspace, key: Bytes, from: Stamp) -> HistoryPages {
        let history = keyspace.history(key).from(from);
        match self.args.read.level {
            Some(level) => history.level(level).pages(),
            None => history.pages(),
        }
    }

    /// Exports all versions of these keys, in order; requests the first pages of several at once.
    async fn histories(
        &mut self,
        keyspace: &Keyspace,
        mut keys: VecDeque<Bytes>,
    ) -> Result<(), Failure> {
        let mut reading = VecDeque::new();
        loop {
            while reading.len() < HISTORIES_MAX
                && let Some(key) = keys.pop_front()
            {
                let mut pages = self.history(keyspace, key.clone(), Stamp::ZERO);
                let first = tokio::spawn(async move {
                    let first = pages.next().await;
                    (pages, first)
                });
                reading.push_back((key, first));
            }
            let Some((key, first)) = reading.pop_front() else { return Ok(()) };
            let (pages, first) = first.await.expect("a read does not panic, and nobody aborts it");
            if let Some(first) = first? {
                self.versions(key, pages, Some(first)).await?;
            }
        }
    }

    async fn versions(
        &mut self,
        key: Bytes,
        mut pages: HistoryPages,
        first: Option<Vec<Version>>,
    ) -> Result<(), Failure> {
        for version in first.unwrap_or_default() {
            self.write(&key, &version)?;
        }
        while let Some(page) = pages.next().await? {
            for version in page {
                self.write(&key, &version)?;
            }
        }
        Ok(())
    }
}

/// The destination of an export.
struct Target {
    /// The file being written; `None`: standard output.
    path: Option<PathBuf>,
    /// The final name, if the file has another one until the end.
    rename_to: Option<PathBuf>,
    writer: Box<dyn Write>,
}

/// What an interrupted export has written.
#[derive(Default)]
struct Written {
    rows: u64,
    last: Option<Entry>,
}

impl Drop for Target {
    fn drop(&mut self) {
        if let (Some(partial), Some(_)) = (&self.path, &self.rename_to) {
            // The export has failed, and that is reported.
            let _ = fs::remove_file(partial);
        }
    }
}

fn partial_name(path: &Path) -> PathBuf {
    let mut partial = path.as_os_str().to_owned();
    partial.push(".partial");
    PathBuf::from(partial)
}

impl Target {
    fn create(path: Option<&Path>) -> Result<Self, Failure> {
        let is_file = |path: &Path| fs::metadata(path).is_ok_and(|there| there.is_file());
        let rename_to = path.filter(|path| is_file(path) || !path.exists()).map(Path::to_owned);
        let path = path.map(|path| match &rename_to {
            Some(path) => partial_name(path),
            None => path.to_owned(),
        });
        let writer: Box<dyn Write> = match &path {
            None => Box::new(BufWriter::new(std::io::stdout())),
            Some(path) => match File::create(path) {
                Ok(file) => Box::new(BufWriter::new(file)),
                Err(source) => return Err(Failure::File { path: path.clone(), source }),
            },
        };
        Ok(Self { path, rename_to, writer })
    }

    /// Opens the file of an interrupted export, and removes an incomplete line at its end. `None`
    /// if it ends within its first line.
    fn reopen(path: &Path, head: &Head) -> Result<Option<(Self, Written)>, Failure> {
        let partial = partial_name(path);
        let name = partial.display().to_string();
        let failed = |source| Failure::File { path: partial.clone(), source };
        let file = OpenOptions::new().read(true).write(true).open(&partial).map_err(failed)?;
        let mut lines = BufReader::new(file);
        let mut read = || -> std::io::Result<Vec<u8>> {
            let mut line = Vec::new();
            lines.by_ref().take(LINE_SIZE_MAX as u64 + 1).read_until(b'\n', &mut line)?;
            Ok(line)
        };
        let first = read().map_err(failed)?;
        if first.len() <= LINE_SIZE_MAX && !first.ends_with(b"\n") {
            return Ok(None);
        }
        // The settings may have been altered since.
        let found = Head::of_line(&first).map(|found| Head { settings: None, ..found });
        if found.as_ref() != Some(head) {
            let problem = format!(
                "{name} belongs to a different export: run it without --resume to start over"
            );
            return Err(Failure::Usage(problem));
        }
        let (mut written, mut size) = (Written::default(), first.len() as u64);
        loop {
            let line = read().map_err(failed)?;
            match backup::decode(&line) {
                Ok(Line::Entry(entry)) if line.ends_with(b"\n") => {
                    written = Written { rows: written.rows + 1, last: Some(entry) };
                    size += line.len() as u64;
                }
                _ => break,
            }
        }
        let mut file = lines.into_inner();
        file.set_len(size).and_then(|()| file.seek(SeekFrom::End(0))).map_err(failed)?;
        let writer = Box::new(BufWriter::new(file));
        let target = Self { path: Some(partial), rename_to: Some(path.to_owned()), writer };
        Ok(Some((target, written)))
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.writer.write_all(bytes).map_err(|source| self.failure(source))
    }

    fn finish(mut self) -> Result<(), Failure> {
        self.writer.flush().map_err(|source| self.failure(source))?;
        let (Some(partial), Some(path)) = (&self.path, &self.rename_to) else { return Ok(()) };
        fs::rename(partial, path).map_err(|source| Failure::File { path: path.clone(), source })?;
        self.rename_to = None;
        Ok(())
    }

    /// Keeps what was written, for `--resume`; returns `false` if nothing can continue from there.
    fn keep(mut self) -> Result<bool, Failure> {
        self.writer.flush().map_err(|source| self.failure(source))?;
        Ok(self.rename_to.take().is_some())
    }

    fn failure(&self, source: std::io::Error) -> Failure {
        match &self.path {
            None => Failure::Output(source),
            Some(path) => Failure::File { path: path.clone(), source },
        }
    }
}
