//! `starling export`: writes the keys of a keyspace to a file for `import`, or as CSV for other
//! programs.
//!
//! Invariants:
//!
//! - A file is what its name says, unless `--format` says otherwise.
//! - A terminal gets no control characters from the database.
//! - An interrupted export keeps what it has written, and `--resume` continues after the last
//!   complete line.

mod target;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use clap::Args;
use indicatif::ProgressBar;
use serde_json::json;
use starling_client::{Bytes, Client, Cursor, HistoryPages, Keyspace, Stamp, Version};

use self::target::{Target, Written};
use super::Failure;
use super::client::{KeyspaceArg, ReadArgs, interrupt};
use super::compression::Compression;
use super::export_format::{self, Entry, FORMAT, Head, Settings};
use super::keyspace;
use super::output::{Out, count, json_for_terminal};
use super::resume;
use super::table::Table;
use starling_client::EventInfo;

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
    /// export is complete. A name that ends in .gz or .zst is compressed.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// File format [default: by the file's extension, else jsonl]. CSV is for other programs: it
    /// has a column for each field of JSON values, and cannot be imported back exactly.
    #[arg(long, ignore_case = true)]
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
    /// CSV only: put no apostrophe before text that a spreadsheet would run as a formula.
    #[arg(long)]
    verbatim: bool,
    /// Continue an interrupted export to the same file.
    #[arg(long, requires = "output")]
    resume: bool,
}

/// What an export writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// One JSON object a line.
    #[value(aliases = ["json", "ndjson"])]
    Jsonl,
    /// Comma-separated values with a header.
    Csv,
    /// The same with tabs.
    Tsv,
}

/// Endings of names that promise what an export cannot write.
const FOREIGN_ENDINGS: [&str; 20] = [
    "7z", "arrow", "avro", "br", "bz2", "feather", "lz4", "ods", "orc", "parquet", "sql", "sqlite",
    "tar", "tgz", "xls", "xlsx", "xml", "xz", "yaml", "zip",
];

impl ExportArgs {
    /// The ending of the file's name in lower case, before that of its compression.
    fn ending(&self) -> Option<String> {
        let name = self.output.as_ref()?.to_string_lossy();
        Some(Compression::of_name(&name).1.rsplit_once('.')?.1.to_ascii_lowercase())
    }

    fn format(&self) -> Format {
        self.format.unwrap_or_else(|| match self.ending().as_deref() {
            Some("csv") => Format::Csv,
            Some("tsv" | "tab") => Format::Tsv,
            _ => Format::Jsonl,
        })
    }

    /// Refuses invalid arguments before it connects to a cluster.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.format() != Format::Jsonl && (self.history || self.resume) {
            let problem = "--history and --resume do not work with CSV: use --format jsonl";
            return Err(Failure::Usage(problem.to_owned()));
        }
        match self.ending() {
            Some(ending) if self.format.is_none() && FOREIGN_ENDINGS.contains(&ending.as_str()) => {
                Err(Failure::Usage(format!(
                    "an export cannot be a .{ending} file: end its name in .jsonl, .csv or .tsv, and add .gz or .zst to compress it"
                )))
            }
            _ => Ok(()),
        }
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
    let (rows, formulas) = match args.format() {
        Format::Csv | Format::Tsv => table(client, &args, path, &progress).await?,
        Format::Jsonl => (lines(client, out, &args, path, &progress).await?, 0),
    };
    progress.finish_and_clear();
    if 0 < formulas {
        out.complain(&format!(
            "{} got an apostrophe, so that a spreadsheet runs no formula; --verbatim turns that off",
            count(formulas, "cell")
        ));
    }
    let Some(path) = path else { return Ok(()) };
    let path = path.display().to_string();
    let advice = match args.format() {
        Format::Csv | Format::Tsv => {
            " for other programs; for a backup, export JSON lines (.jsonl)"
        }
        Format::Jsonl => "",
    };
    let mut json = json!({ "rows": rows, "file": path });
    if args.format() != Format::Jsonl {
        json["formulas"] = formulas.into();
    }
    out.value(&json, || format!("{} written to {path}{advice}\n", count(rows, "row")))
}

/// Returns the number of rows, and of cells that got an apostrophe.
async fn table(
    client: &Client,
    args: &ExportArgs,
    path: Option<&Path>,
    progress: &ProgressBar,
) -> Result<(u64, u64), Failure> {
    let mut target = Target::create(path)?;
    let separator = if args.format() == Format::Tsv { b'\t' } else { b',' };
    let mut table = Table::new(args.with_keys)
        .separator(separator)
        .escaped(target.is_terminal())
        .verbatim(args.verbatim);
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
    Ok((table.rows(), table.formulas()))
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
    let (rows, is_terminal) = (written.rows, target.is_terminal());
    let mut export =
        Export { args, target: &mut target, is_terminal, head, has_ttl: false, rows, progress };
    let ended = tokio::select! {
        ended = export.run(client, written.last) => ended,
        () = interrupt() => Err(Failure::Interrupted("interrupted".to_owned())),
    };
    let rows = export.rows;
    let ended = ended.and_then(|()| target.write(&export_format::last_line(rows)));
    let Err(failure) = ended.and_then(|()| target.finish()) else { return Ok(rows) };
    progress.finish_and_clear();
    if 0 < rows && target.keep() {
        let command = resume::command_line("--resume", "");
        out.complain(&format!("{} so far. To continue, run\n{command}", count(rows, "row")));
    }
    Err(failure)
}

/// An export in progress.
struct Export<'a> {
    args: &'a ExportArgs,
    target: &'a mut Target,
    is_terminal: bool,
    /// Not written yet: the keyspace may not exist.
    head: Option<Head>,
    /// Whether the keyspace has a time to live.
    has_ttl: bool,
    rows: u64,
    progress: &'a ProgressBar,
}

impl Export<'_> {
    /// Writes all events after `last`.
    async fn run(&mut self, client: &Client, last: Option<Entry>) -> Result<(), Failure> {
        let keyspace = self.args.keyspace.of(client);
        let found = client.keyspace_definition(keyspace.name()).await?.map(|(_, found)| found);
        self.has_ttl = found.as_ref().is_some_and(|found| found.ttl().is_some());
        let mut scan = keyspace.scan(self.args.prefix.clone());
        if let Some(level) = self.args.read.level {
            scan = scan.level(level);
        }
        if self.args.history {
            scan = scan.with_deletes();
        }
        if let Some(last) = last {
            let found = keyspace::find(client, self.args.keyspace.name()).await?;
            let partition = found.partition_of(&last.key);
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
        while let Some(page) = pages.next_with_info().await? {
            if let Some(head) = self.head.take() {
                let settings = found.as_ref().map(Settings::from);
                self.target.write(&Head { settings, ..head }.to_line())?;
            }
            if self.args.history {
                let keys = page.into_iter().map(|(row, _)| row.key).collect();
                self.histories(&keyspace, keys).await?;
            } else {
                for (row, info) in page {
                    self.write(&row.key, (row.version, info))?;
                }
            }
            show(self.progress, self.rows);
        }
        Ok(())
    }

    fn write(
        &mut self,
        key: &[u8],
        (mut version, info): (Version, EventInfo),
    ) -> Result<(), Failure> {
        export_format::name_ttl(&mut version, starling_node::json::expires_ms(info), self.has_ttl);
        let mut line = Vec::new();
        export_format::encode(key, &version, &mut line);
        if self.is_terminal {
            line = json_for_terminal(&String::from_utf8_lossy(&line)).into_bytes();
        }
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
                    let first = pages.next_with_info().await;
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
        first: Option<Vec<(Version, EventInfo)>>,
    ) -> Result<(), Failure> {
        for version in first.unwrap_or_default() {
            self.write(&key, version)?;
        }
        while let Some(page) = pages.next_with_info().await? {
            for version in page {
                self.write(&key, version)?;
            }
        }
        Ok(())
    }
}
