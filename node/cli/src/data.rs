//! `put`, `get`, `del`, `history` and `scan`: commands for one key or many.

use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use starling_client::{Bytes, Client, Row, Stamp, Version, Written};
use starling_wire::{PAGE_ROWS_MAX, PAYLOAD_SIZE_LIMIT};

use super::Failure;
use super::client::{KeyspaceArg, ReadArgs, WriteArgs};
use super::output::{Out, count, printable};
use super::selection::ConditionArgs;
use starling_client::{Action, Attributes, EventInfo, PreviousValue};
use starling_node::io::time::utc;
use starling_node::json;
use starling_node::units;
use starling_node::when::When;
use starling_wire::{DueTime, Ttl};

/// `starling put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    #[command(flatten)]
    keyspace: KeyspaceArg,
    #[command(flatten)]
    write: WriteArgs,
    /// The key, 1 to 4096 bytes.
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// The value, up to 16 MiB unless the nodes are configured otherwise. Read from standard input
    /// if missing or `-`.
    #[arg(conflicts_with = "file", allow_negative_numbers = true)]
    value: Option<String>,
    /// Read the value from a file.
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Add a header, such as content-type=application/json; repeat the option for more.
    /// `get --json` shows the headers.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse_header)]
    headers: Vec<(String, String)>,
    /// Expire the value after this time (such as 30m), or keep it `forever` [default: the
    /// keyspace's time to live]. `get --json` shows the remaining time.
    #[arg(long, value_name = "TIME", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    /// Store the value now, but let queues hand it out only after this delay (1d) or at this time
    /// (2030-01-31T09:00:00Z). Writing the key again moves or cancels that.
    #[arg(long, value_name = "WHEN", value_parser = json::due::parse)]
    due: Option<DueTime>,
    /// Write only if the key has no value. Conditional writes are slower than plain ones.
    #[arg(long, conflicts_with = "if_version")]
    if_absent: bool,
    /// Write only if the newest event of the key has this stamp, as `get --json` and `history`
    /// print it.
    #[arg(long, value_name = "STAMP")]
    if_version: Option<Stamp>,
    #[arg(skip)]
    payload: Bytes,
}

impl PutArgs {
    /// Reads the value from the command line, a file or standard input.
    pub(super) fn read_value(&mut self, out: Out) -> Result<(), Failure> {
        self.payload = match (self.value.take(), &self.file) {
            (Some(value), _) if value != "-" => Bytes::from(value),
            (_, Some(path)) => {
                let file = std::fs::File::open(path).map_err(Failure::file(path))?;
                read_value(file, path)?
            }
            _ => read_standard_input(out)?,
        };
        Ok(())
    }
}

pub(super) fn parse_header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected a name and a value, such as content-type=application/json".to_owned()),
    }
}

/// `starling get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    #[command(flatten)]
    keyspace: KeyspaceArg,
    #[command(flatten)]
    read: ReadArgs,
    /// The key.
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// Read the value that the key had at this point: a stamp as printed by `history`, a time
    /// (2026-12-17T15:19:47Z), or an age (5m).
    #[arg(long, value_name = "WHEN")]
    at: Option<When>,
    /// Write exactly the bytes of the value. Otherwise control characters are escaped and a newline
    /// is added.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
}

/// `starling del`.
#[derive(Debug, Args)]
pub struct DelArgs {
    #[command(flatten)]
    keyspace: KeyspaceArg,
    #[command(flatten)]
    write: WriteArgs,
    /// The key.
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// Delete only if the newest event of the key has this stamp, as `get --json` and `history`
    /// print it.
    #[arg(long, value_name = "STAMP")]
    if_version: Option<Stamp>,
}

/// `starling history`.
#[derive(Debug, Args)]
pub struct HistoryArgs {
    #[command(flatten)]
    keyspace: KeyspaceArg,
    #[command(flatten)]
    read: ReadArgs,
    /// The key.
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// Only events from this point on: a stamp, a time (2026-12-17T15:19:47Z), or an age (5m).
    #[arg(long, value_name = "WHEN")]
    from: Option<When>,
    /// Only events after the one with this stamp.
    #[arg(long, value_name = "STAMP", conflicts_with = "from")]
    after: Option<Stamp>,
    /// Only events from this revision on. Only ordered keyspaces count revisions; --json
    /// shows the revision of each event.
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["from", "after"])]
    from_revision: Option<u64>,
    /// Only events up to and including this point: a stamp, a time, or an age.
    #[arg(long, value_name = "WHEN")]
    to: Option<When>,
    /// Show the newest event first.
    #[arg(short, long)]
    reverse: bool,
    /// Show at most this many events.
    #[arg(short = 'n', long, value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
}

/// `starling scan`.
#[derive(Debug, Args)]
pub struct ScanArgs {
    #[command(flatten)]
    keyspace: KeyspaceArg,
    #[command(flatten)]
    read: ReadArgs,
    /// Only keys with this prefix.
    #[arg(default_value = "", allow_negative_numbers = true)]
    prefix: String,
    /// Only this key and greater keys. Lists them in key order.
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    from: Option<String>,
    /// Only keys that are less than this one. Lists them in key order.
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    before: Option<String>,
    /// List the keys in descending order.
    #[arg(long)]
    descending: bool,
    /// List at most this many keys.
    #[arg(short = 'n', long, value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Print keys without values.
    #[arg(long)]
    keys: bool,
    /// Read the values that the keys had at this point: a stamp, a time (2026-12-17T15:19:47Z), an
    /// age (5m), or `now`. All rows then show the same moment.
    #[arg(long, value_name = "WHEN")]
    at: Option<When>,
    #[command(flatten)]
    conditions: ConditionArgs,
    /// Print only the number of keys.
    #[arg(long, conflicts_with_all = ["limit", "keys"])]
    count: bool,
}

/// Runs `put`.
pub(super) async fn put(client: &Client, out: Out, args: PutArgs) -> Result<(), Failure> {
    let headers = args.headers.into_iter().map(|(name, value)| (name, Some(value.into())));
    let mut attributes = Attributes { headers: headers.collect(), produced_ms: None };
    if let Some(due) = args.due {
        due.set(&mut attributes);
    }
    let mut write = args.keyspace.of(client).put(args.key, args.payload).attributes(attributes);
    write = match args.ttl.map(units::ttl_length) {
        Some(Some(ttl)) => write.ttl(ttl),
        Some(None) => write.forever(),
        None => write,
    };
    if args.if_absent {
        write = write.if_absent();
    }
    if let Some(stamp) = args.if_version {
        write = write.if_version(stamp);
    }
    report_write(out, args.write.apply(write).await?)
}

/// Runs `del`.
pub(super) async fn del(client: &Client, out: Out, args: DelArgs) -> Result<(), Failure> {
    let mut write = args.keyspace.of(client).delete(args.key);
    if let Some(stamp) = args.if_version {
        write = write.if_version(stamp);
    }
    report_write(out, args.write.apply(write).await?)
}

fn report_write(out: Out, written: Written) -> Result<(), Failure> {
    let json = json::written(&written).into();
    out.value(&json, || {
        let newer = if written.superseded { ", but the key already has a newer event" } else { "" };
        let replicas = count(written.acks.into(), "replica");
        format!("ok, stamp {}, on {replicas}{newer}\n", written.stamp)
    })
}

/// Runs `get`.
pub(super) async fn get(client: &Client, out: Out, args: GetArgs) -> Result<(), Failure> {
    let mut get = args.keyspace.of(client).get(args.key.clone()).with_deletes();
    if let Some(level) = args.read.level {
        get = get.level(level);
    }
    if let Some(when) = args.at {
        get = get.at(when.last());
    }
    let found = get.send_with_info().await?;
    let expires_ms = found.as_ref().and_then(|(_, info)| json::expires_ms(*info));
    let Some((version, info)) = found.filter(|(version, _)| version.action == Action::Put) else {
        return Err(match expires_ms {
            Some(ms) => Failure::Expired { key: args.key, at: utc(ms) },
            None if args.at.is_some() => Failure::NotFoundThen(args.key),
            None => Failure::NotFound(args.key),
        });
    };
    if args.raw {
        return out.raw(&version.payload);
    }
    let json = json::read_row(&(Row { key: args.key.into(), version: version.clone() }, info));
    out.value(&json.into(), || format!("{}\n", printable(&version.payload)))
}

/// Runs `history`.
pub(super) async fn history(client: &Client, out: Out, args: HistoryArgs) -> Result<(), Failure> {
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut history = args.keyspace.of(client).history(args.key.clone());
    history = history.page_size(page_size(left));
    history = history.from(args.from.map_or(Stamp::ZERO, When::first));
    if let Some(stamp) = args.after {
        history = history.after(stamp);
    }
    if let Some(revision) = args.from_revision {
        history = history.from_revision(revision);
    }
    history = history.to(args.to.map_or(Stamp::MAX, When::last));
    if let Some(level) = args.read.level {
        history = history.level(level);
    }
    if args.reverse {
        history = history.newest_first();
    }
    let mut pages = history.pages();
    let mut found = false;
    while let Some(versions) = pages.next_with_info().await? {
        for (version, info) in versions {
            if left == 0 {
                return Ok(());
            }
            left -= 1;
            found = true;
            let mut json = json::version(&version);
            json.shift_insert(0, "key".to_owned(), args.key.as_str().into());
            json.extend(json::info(info));
            out.value(&json.into(), || history_line(&version, info))?;
        }
    }
    match (args.from, args.to) {
        _ if found => Ok(()),
        // A reader that is up to date has made no mistake.
        _ if args.after.is_some() || args.from_revision.is_some() => Ok(()),
        (None, None) => Err(Failure::NotFound(args.key)),
        _ => Err(Failure::NoEvent(args.key)),
    }
}

/// What an event does, for people.
pub(super) fn action_name(version: &Version, info: EventInfo) -> &'static str {
    if info.is_expiry {
        "expire"
    } else if version.is_erased() {
        "erase"
    } else {
        version.action.name()
    }
}

fn history_line(version: &Version, info: EventInfo) -> String {
    // An expiry is stamped right after its value.
    let expired_ms = json::expires_ms(info).filter(|_| info.is_expiry);
    let time = utc(expired_ms.unwrap_or(version.stamp.time.physical_ms()));
    let stamp = version.stamp;
    let action = action_name(version, info);
    format!("{stamp}  {time}  {action}  {}{}\n", printable(&version.payload), due_note(version))
}

/// Tells a put that is due later from the one that is made when its value falls due.
pub(super) fn due_note(version: &Version) -> String {
    match (version.due_at(), version.was_due_at()) {
        (Some(time), _) => format!("  (due at {})", json::time(time)),
        (None, Some(_)) => "  (has fallen due)".to_owned(),
        (None, None) => String::new(),
    }
}

/// Runs `scan`.
pub(super) async fn scan(client: &Client, out: Out, args: ScanArgs) -> Result<(), Failure> {
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut scan = args.keyspace.of(client).scan(args.prefix).page_size(page_size(left));
    if let Some(level) = args.read.level {
        scan = scan.level(level);
    }
    if let Some(key) = args.from {
        scan = scan.from(key);
    }
    if let Some(key) = args.before {
        scan = scan.before(key);
    }
    if args.descending {
        scan = scan.descending();
    }
    if let Some(at) = args.at {
        scan = scan.at(at.last());
    }
    scan = scan.matching(args.conditions.conditions());
    if args.count {
        return print_count(out, scan.count().await?);
    }
    let mut pages = scan.pages();
    while let Some(rows) = pages.next_with_info().await? {
        for read in rows {
            print_row(out, &read, args.keys)?;
            left -= 1;
            if left == 0 {
                return Ok(());
            }
        }
    }
    Ok(())
}

pub(super) fn print_count(out: Out, count: u64) -> Result<(), Failure> {
    out.value(&serde_json::json!({ "count": count }), || format!("{count}\n"))
}

/// The line that shows what a key had before an event.
pub(super) fn previous_line(previous: &PreviousValue) -> String {
    match previous {
        PreviousValue::Nothing => "  before: no value\n".to_owned(),
        PreviousValue::Value(version) => format!("  before: {}\n", printable(&version.payload)),
        PreviousValue::NotKept => "  before: no longer kept\n".to_owned(),
    }
}

pub(super) fn print_row(out: Out, read: &(Row, EventInfo), only_key: bool) -> Result<(), Failure> {
    let (row, _) = read;
    if only_key {
        return out.value(&json::bytes(&row.key), || format!("{}\n", printable(&row.key)));
    }
    let line = || format!("{}\t{}\n", printable(&row.key), printable(&row.version.payload));
    out.value(&json::read_row(read).into(), line)
}

pub(super) fn page_size(left: u64) -> u32 {
    u32::try_from(left).unwrap_or(PAGE_ROWS_MAX).clamp(1, 1000.min(PAGE_ROWS_MAX))
}

/// Reads the value that `-` stands for.
pub(super) fn read_standard_input(out: Out) -> Result<Bytes, Failure> {
    let stdin = std::io::stdin();
    if stdin.is_terminal() {
        out.complain("type the value, then press Ctrl-D");
    }
    read_value(stdin.lock(), Path::new("standard input"))
}

/// Reads a complete value, unless it is longer than any payload may be.
fn read_value(input: impl Read, path: &Path) -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    let limit = PAYLOAD_SIZE_LIMIT as u64 + 1;
    input.take(limit).read_to_end(&mut value).map_err(Failure::file(path))?;
    if value.len() > PAYLOAD_SIZE_LIMIT {
        let path = path.display();
        let problem =
            format!("{path} is over {PAYLOAD_SIZE_LIMIT} bytes, the limit for a value: split it");
        return Err(Failure::Usage(problem));
    }
    Ok(value.into())
}
