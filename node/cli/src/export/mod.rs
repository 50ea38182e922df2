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

use std::path::{Path, PathBuf};

use clap::Args;
use futures_util::{StreamExt, stream};
use indicatif::ProgressBar;
use serde_json::json;
use starling_client::{
    Bytes, Client, Cursor, EventInfo, HistoryPages, Scan, Schema, Stamp, Version,
};
use starling_node::when::When;

use self::target::{Target, Written};
use super::Failure;
use super::client::{KeyspaceArg, ReadArgs, interrupt};
use super::compression::Compression;
use super::export_format::{self, Entry, FORMAT, Head, Settings};
use super::keyspace;
use super::output::{Out, count, json_for_terminal};
use super::table::{Style, Table};
use super::{resume, schema};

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
    /// export is complete. The file is compressed if its name ends in .gz or .zst.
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
    /// Export the values that the keys had at this point: a stamp, a time (2026-12-17T15:19:47Z),
    /// an age (5m), or `now`. All rows then show the same moment.
    #[arg(long, value_name = "WHEN", conflicts_with = "history")]
    at: Option<When>,
    /// CSV only: always write the columns key, stamp and value, instead of a column for each field.
    #[arg(long)]
    with_keys: bool,
    /// CSV only: do not put an apostrophe before text that a spreadsheet would run as a formula.
    #[arg(long)]
    verbatim: bool,
    /// Continue an interrupted export to the same file.
    #[arg(long, requires = "output")]
    resume: bool,
}

/// What an export writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// One JSON object per line.
    #[value(aliases = ["json", "ndjson"])]
    Jsonl,
    /// Comma-separated values with a header.
    Csv,
    /// Tab-separated values with a header.
    Tsv,
}

/// Endings of names that promise what an export cannot write.
const FOREIGN_ENDINGS: [&str; 20] = [
    "7z", "arrow", "avro", "br", "bz2", "feather", "lz4", "ods", "orc", "parquet", "sql", "sqlite",
    "tar", "tgz", "xls", "xlsx", "xml", "xz", "yaml", "zip",
];

impl ExportArgs {
    /// `None` for standard output.
    fn path(&self) -> Option<&Path> {
        self.output.as_deref().filter(|path| *path != Path::new("-"))
    }

    fn scan(&self, client: &Client, at: Option<Stamp>) -> Scan {
        let mut scan = self.keyspace.of(client).scan(self.prefix.clone());
        if let Some(at) = at {
            scan = scan.at(at);
        }
        if let Some(level) = self.read.level { scan.level(level) } else { scan }
    }

    fn versions(&self, client: &Client, key: &Bytes, from: Stamp) -> HistoryPages {
        let history = self.keyspace.of(client).history(key.clone()).from(from);
        match self.read.level {
            Some(level) => history.level(level).pages(),
            None => history.pages(),
        }
    }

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
    let path = args.path();
    let progress = if path.is_some() { out.spinner() } else { ProgressBar::hidden() };
    let (rows, formulas) = match args.format() {
        Format::Csv | Format::Tsv => table(client, &args, &progress).await?,
        Format::Jsonl => (lines(client, out, &args, &progress).await?, 0),
    };
    progress.finish_and_clear();
    if formulas > 0 {
        out.complain(&format!(
            "{} got an apostrophe, so that a spreadsheet runs no formula; --verbatim turns that off",
            count(formulas, "cell")
        ));
    }
    let Some(path) = path else { return Ok(()) };
    let path = path.display().to_string();
    let mut json = json!({ "rows": rows, "file": path });
    let mut advice = "";
    if args.format() != Format::Jsonl {
        json["formulas"] = formulas.into();
        advice = " for other programs; for a backup, export JSON lines (.jsonl)";
    }
    out.value(&json, || format!("{} written to {path}{advice}\n", count(rows, "row")))
}

/// Returns the number of rows, and of cells that got an apostrophe.
async fn table(
    client: &Client,
    args: &ExportArgs,
    progress: &ProgressBar,
) -> Result<(u64, u64), Failure> {
    let mut target = Target::create(args.path())?;
    let mut table = Table::new(Style {
        with_keys: args.with_keys,
        has_tabs: args.format() == Format::Tsv,
        is_escaped: target.is_terminal(),
        is_verbatim: args.verbatim,
    });
    let mut pages = args.scan(client, args.at.map(When::last)).pages();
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
    progress: &ProgressBar,
) -> Result<u64, Failure> {
    let head = Head {
        format: FORMAT,
        keyspace: args.keyspace.keyspace.clone(),
        history: args.history,
        prefix: args.prefix.clone(),
        at: args.at.map(|at| at.last().to_string()),
        ..Head::default()
    };
    let resumed = args.path().filter(|_| args.resume).map(|path| Target::reopen(path, &head));
    let (mut target, written, head) = match resumed.transpose()?.flatten() {
        Some((target, written)) => (target, written, None),
        None => (Target::create(args.path())?, Written::default(), Some(head)),
    };
    let rows = written.rows;
    // An age names a later time when the export is resumed.
    let at = written.at.or(args.at.map(When::last));
    let is_terminal = target.is_terminal();
    let mut export =
        Export { args, target: &mut target, is_terminal, head, has_ttl: false, rows, progress };
    let ended = tokio::select! {
        ended = export.run(client, at, written.last) => ended,
        () = interrupt() => Err(Failure::Interrupted("interrupted".to_owned())),
    };
    let rows = export.rows;
    let ended = ended.and_then(|()| target.write(&export_format::last_line(rows)));
    let Err(failure) = ended.and_then(|()| target.finish()) else { return Ok(rows) };
    progress.finish_and_clear();
    if rows > 0 && target.keep() {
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
    async fn run(
        &mut self,
        client: &Client,
        at: Option<Stamp>,
        last: Option<Entry>,
    ) -> Result<(), Failure> {
        let name = self.args.keyspace.name();
        let found = client.keyspace_definition(name).await?.map(|(_, found)| found);
        self.has_ttl = found.as_ref().is_some_and(|found| found.ttl().is_some());
        if let Some(head) = &mut self.head
            && let Some(contract) = schema::contract_if_told(&client.keyspace(name)).await?
        {
            head.schema = contract.schema().map(Schema::text).map(str::to_owned);
            head.owner = Some(contract.owner).filter(|owner| !owner.is_empty());
        }
        let mut scan = self.args.scan(client, at);
        if self.args.history {
            scan = scan.with_deletes();
        }
        if let Some(last) = last {
            let found = keyspace::find(client, name).await?;
            let partition = found.partition_of(&last.key);
            scan = scan.resume(Cursor { partition, after: Some(last.key.clone().into()) });
            if self.args.history {
                let after = |stamp: Stamp| {
                    Stamp::from_bits(stamp.to_bits().saturating_add(1)).unwrap_or(Stamp::MAX)
                };
                let after = last.stamp.map_or(Stamp::ZERO, after);
                self.versions(&last.key, self.args.versions(client, &last.key, after)).await?;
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
                self.histories(client, keys).await?;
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
        export_format::encode(key, &version, info.revision, &mut line);
        if self.is_terminal {
            line = json_for_terminal(&String::from_utf8_lossy(&line)).into_bytes();
        }
        self.target.write(&line)?;
        self.rows += 1;
        Ok(())
    }

    /// Exports all versions of these keys, in order; requests the first pages of several at once.
    async fn histories(&mut self, client: &Client, keys: Vec<Bytes>) -> Result<(), Failure> {
        let args = self.args;
        let begin = |key: Bytes| {
            let mut pages = args.versions(client, &key, Stamp::ZERO);
            tokio::spawn(async move { (key, pages.next_with_info().await, pages) })
        };
        let mut reading = stream::iter(keys).map(begin).buffered(HISTORIES_MAX);
        while let Some(read) = reading.next().await {
            let (key, first, rest) = read.expect("a read does not panic, and nobody aborts it");
            for version in first?.unwrap_or_default() {
                self.write(&key, version)?;
            }
            self.versions(&key, rest).await?;
        }
        Ok(())
    }

    async fn versions(&mut self, key: &[u8], mut pages: HistoryPages) -> Result<(), Failure> {
        while let Some(page) = pages.next_with_info().await? {
            for version in page {
                self.write(key, version)?;
            }
        }
        Ok(())
    }
}
