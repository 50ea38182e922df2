//! `starling changes`: the events of a keyspace, each once, in the order of its partitions' logs.
//! `node_changes.rs` shows what one node applied.

use clap::Args;
use serde_json::{Map, Value, json};
use starling_client::{
    Action, Change, ChangeStream, ChangesCursor, ChangesEvent, Checkpoint, Client, ClientError,
    EventInfo, Keyspace, PreviousValue, Row, Stamp, Start,
};

use super::client::interrupt;
use super::output::{Out, count, printable};
use super::{Failure, node_changes, resume};
use starling_node::io::time::utc;
use starling_node::json;
use starling_node::when::{ParseWhenError, When};

/// `starling changes`.
#[derive(Debug, Args)]
pub struct ChangesArgs {
    /// The keyspace [default: default]. With --node, show only this keyspace [default: all].
    #[arg(value_name = "KEYSPACE")]
    keyspace: Option<String>,
    /// The keyspace, as an option instead of an argument.
    #[arg(short = 'k', long = "keyspace", value_name = "NAME", conflicts_with = "keyspace")]
    named: Option<String>,
    /// Where to start: earliest, latest, snapshot (the current value of each key, then all later
    /// changes), a cursor, a stamp, a time (2026-12-17T15:19:47Z), or an age (5m). Cursors are
    /// printed with --json and after Ctrl-C, and are valid at every node.
    #[arg(long, value_name = "PLACE", default_value = "earliest", value_parser = parse_from)]
    from: From,
    // What the first release called `--from latest` and `--from STAMP`.
    #[arg(long, hide = true, conflicts_with_all = ["from", "from_stamp"])]
    new: bool,
    #[arg(long, hide = true, conflicts_with = "from")]
    from_stamp: Option<When>,
    /// Stop before the first event that was written later than this: a stamp, a time, or an age.
    /// Implies --ordered.
    #[arg(long, value_name = "WHEN")]
    until: Option<When>,
    /// Keep running and show new events.
    #[arg(short, long)]
    pub(super) follow: bool,
    /// Only keys with this prefix.
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    pub(super) prefix: String,
    /// Only these partitions, separated by commas.
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',')]
    partition: Vec<u32>,
    /// Show only puts or only deletes.
    #[arg(long, value_name = "ACTION")]
    only: Option<Action>,
    /// Include hidden events: those that arrived late, when the log already had a newer event of
    /// the same key.
    #[arg(long)]
    hidden: bool,
    /// Merge the events of all partitions in stamp order. Late events and the values of a snapshot
    /// are exempt. To keep the order from one run to the next, add --follow or --until.
    #[arg(long, conflicts_with_all = ["group", "node"])]
    ordered: bool,
    /// Also print watermarks: the stamp up to which all events have arrived. A watermark does not
    /// cover writes that were reported as late or were never acknowledged.
    #[arg(long)]
    watermarks: bool,
    /// Show with each event the value that its key had before. This takes a request for each event.
    #[arg(long, conflicts_with_all = ["ids", "node", "summary"])]
    previous: bool,
    /// Show at most this many events.
    #[arg(short = 'n', long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) limit: Option<u64>,
    /// Print only the keyspace, key and stamp of each event, separated by tabs.
    #[arg(long, conflicts_with_all = ["json", "summary", "watermarks"])]
    pub(super) ids: bool,
    /// Join this consumer group until interrupted, or until --limit events are shown. The members
    /// of a group share the partitions, and continue from the group's committed offsets. In a
    /// partition without one, the group starts at --from: earliest or latest.
    #[arg(
        short,
        long,
        value_name = "GROUP",
        conflicts_with_all = ["until", "prefix", "partition", "only", "hidden", "watermarks", "node"]
    )]
    group: Option<String>,
    /// Show this node's own change log instead: the events that it applied, in the order in which
    /// it applied them. An event appears in the change log of every node that stores it.
    #[arg(
        long,
        value_name = "ID",
        conflicts_with_all = ["until", "partition", "only", "hidden", "watermarks"]
    )]
    pub(super) node: Option<u64>,
    /// Print only how many events arrived in each way (writes, hints, read repair, and so on), at
    /// the node given by --node or at all nodes together.
    #[arg(
        long,
        conflicts_with_all = ["follow", "until", "partition", "only", "hidden", "watermarks", "ordered", "group"]
    )]
    pub(super) summary: bool,
}

/// Where to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum From {
    Earliest,
    Latest,
    Snapshot,
    Logs(Checkpoint),
    /// In the change log of a node.
    Node(ChangesCursor),
    When(When),
}

pub(super) fn parse_from(text: &str) -> Result<From, String> {
    match text.to_ascii_lowercase().as_str() {
        "earliest" => return Ok(From::Earliest),
        "latest" => return Ok(From::Latest),
        "snapshot" => return Ok(From::Snapshot),
        _ => {}
    }
    if let Ok(sequence) = text.parse() {
        return Ok(From::Node(ChangesCursor { log: ChangesCursor::CURRENT_LOG, sequence }));
    }
    let parsed = text.parse().map(From::Logs).or_else(|_| text.parse().map(From::Node));
    let parsed = parsed.or_else(|_| text.parse().map(From::When));
    parsed.map_err(|error| {
        if let ParseWhenError::Age(error) = error {
            return error.to_string();
        }
        "expected earliest, latest, snapshot, a cursor as it was printed, a stamp, a time \
        (2026-12-17T15:19:47Z), or an age (5m)"
            .to_owned()
    })
}

impl ChangesArgs {
    /// Where to start, whichever flag says so.
    pub(super) fn from(&self) -> From {
        match self.from_stamp {
            Some(when) => From::When(when),
            None if self.new => From::Latest,
            None => self.from.clone(),
        }
    }

    /// The name of the keyspace, if one is given.
    pub(super) fn keyspace(&self) -> Option<&str> {
        self.keyspace.as_deref().or(self.named.as_deref())
    }
}

/// Runs the command.
pub(super) async fn run(client: &Client, out: Out, args: ChangesArgs) -> Result<(), Failure> {
    if args.node.is_some() || args.summary {
        return node_changes::run(client, out, &args).await;
    }
    let mut printer = Printer::new(client, out, &args);
    if let Some(group) = &args.group {
        return consume(client, group, printer).await;
    }
    let changes = client.keyspace(printer.keyspace).changes().follow(args.follow);
    let mut changes = match &args.from() {
        From::Earliest => changes.from(Start::Earliest),
        From::Latest => changes.from(Start::Latest),
        From::Snapshot if args.until.is_some() => {
            let problem = "a snapshot has the current values, so it cannot be used with --until";
            return Err(Failure::Usage(problem.to_owned()));
        }
        From::When(when) if args.until.is_some_and(|until| until.last() < when.first()) => {
            return Err(Failure::Usage("--until is earlier than --from".to_owned()));
        }
        From::Snapshot => changes.from(Start::Snapshot),
        From::Logs(checkpoint) => changes.resume(checkpoint.clone()),
        From::When(when) => changes.from(when.first()),
        From::Node(cursor) => return Err(node_changes::needs_node(*cursor)),
    };
    changes = changes.prefix(args.prefix.clone());
    if !args.partition.is_empty() {
        changes = changes.partitions(args.partition.iter().copied());
    }
    if let Some(action) = args.only {
        changes = changes.only(action);
    }
    // Otherwise cursors would pass later events that are not shown.
    if args.ordered || args.until.is_some() {
        changes = changes.ordered();
    }
    if args.hidden {
        changes = changes.with_hidden();
    }
    if args.watermarks || args.until.is_some() {
        changes = changes.watermarks();
    }
    let mut stream = None;
    let run = async { printer.run(stream.insert(changes.await?)).await };
    tokio::select! {
        biased;
        () = interrupt() => {}
        done = run => return done,
    }
    let Some(stream) = stream else { return Err(Failure::Interrupted("interrupted".to_owned())) };
    let command = resume::command_line("--from", &stream.checkpoint().to_string());
    Err(Failure::Interrupted(format!("interrupted; to continue: {command}")))
}

/// Takes part in a consumer group until it is interrupted.
async fn consume(client: &Client, group: &str, mut printer: Printer<'_>) -> Result<(), Failure> {
    let member = client.keyspace(printer.keyspace).group(group);
    let member = match printer.args.from() {
        From::Earliest => member,
        From::Latest => member.from_latest(),
        _ => {
            let problem = "a group starts at earliest or latest: to move it, use groups reset";
            return Err(Failure::Usage(problem.to_owned()));
        }
    };
    let mut member = member.join().await?;
    let run = async {
        while printer.left > 0 {
            let event = member.next().await?;
            printer.print(event, member.info(), None).await?;
        }
        Ok::<_, Failure>(())
    };
    let interrupted = tokio::select! {
        biased;
        () = interrupt() => true,
        done = run => {
            done?;
            false
        }
    };
    member.close().await?;
    if interrupted {
        return Err(Failure::Interrupted("interrupted; the group goes on from here".to_owned()));
    }
    Ok(())
}

struct Printer<'a> {
    out: Out,
    keyspace: &'a str,
    /// The keyspace, if previous values are shown.
    with_previous: Option<Keyspace>,
    until: Stamp,
    left: u64,
    args: &'a ChangesArgs,
    /// Partitions that were reported as lost.
    lost: Vec<u32>,
}

impl<'a> Printer<'a> {
    fn new(client: &Client, out: Out, args: &'a ChangesArgs) -> Self {
        let keyspace = args.keyspace().unwrap_or("default");
        let until = args.until.map_or(Stamp::MAX, When::last);
        let left = args.limit.unwrap_or(u64::MAX);
        let with_previous = args.previous.then(|| client.keyspace(keyspace));
        Self { out, keyspace, with_previous, until, left, args, lost: Vec::new() }
    }

    async fn run(&mut self, changes: &mut ChangeStream) -> Result<(), Failure> {
        while self.left > 0 {
            match changes.next().await {
                Ok(None) => break,
                Ok(Some(event)) => {
                    if !self.print(event, changes.info(), Some(changes)).await? {
                        break;
                    }
                }
                Err(ClientError::PartitionsLost { partitions, problem }) if self.args.follow => {
                    if partitions != self.lost {
                        let lost = count(partitions.len() as u64, "partition");
                        let text =
                            format!("lost {lost}, which continue when a node has them: {problem}");
                        self.out.notice(&json!({ "lost": partitions }), &text)?;
                        self.lost = partitions;
                    }
                }
                Err(error @ ClientError::PartitionsLost { .. }) => {
                    return Err(Failure::Incomplete(format!("events may be missing: {error}")));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Returns `false` after the last event that was requested.
    async fn print(
        &mut self,
        event: ChangesEvent,
        info: EventInfo,
        changes: Option<&ChangeStream>,
    ) -> Result<bool, Failure> {
        match event {
            ChangesEvent::Change(change) if self.until < change.version.stamp => return Ok(false),
            ChangesEvent::Change(change) => {
                let previous = match &self.with_previous {
                    Some(keyspace) => Some(keyspace.previous_value(&change).await?),
                    None => None,
                };
                self.change(&change, info, previous.as_ref(), changes)?;
                self.left -= 1;
            }
            ChangesEvent::Snapshot(row) => {
                self.row(&row, changes)?;
                self.left -= 1;
            }
            ChangesEvent::SnapshotEnd => {
                let cursor = changes.map(|changes| changes.checkpoint().to_string());
                self.out.value(&json!({ "snapshot": false, "cursor": cursor }), String::new)?;
            }
            ChangesEvent::Gap { partition, from, to } => {
                let json = json!({ "gap": { "partition": partition, "from": from, "to": to } });
                let last = to.saturating_sub(1);
                let text = if from == to {
                    format!(
                        "gap: the log of partition {partition} was lost, and goes on from offset {to}"
                    )
                } else {
                    format!(
                        "gap: offsets {from} to {last} of partition {partition} are past their retention"
                    )
                };
                self.out.notice(&json, &text)?;
            }
            ChangesEvent::Watermark(stamp) => {
                if self.args.watermarks {
                    let time = || format!("complete up to {}\n", utc(stamp.time.physical_ms()));
                    self.out.value(&json!({ "watermark": stamp.to_string() }), time)?;
                }
                return Ok(stamp < self.until);
            }
        }
        Ok(true)
    }

    /// Prints JSON, with the place to continue after it.
    fn with_cursor(
        &self,
        mut json: Map<String, Value>,
        changes: Option<&ChangeStream>,
    ) -> Result<(), Failure> {
        json.extend(changes.map(|it| ("cursor".to_owned(), it.checkpoint().to_string().into())));
        self.out.value(&Value::Object(json), String::new)
    }

    /// A value of the snapshot.
    fn row(&self, row: &Row, changes: Option<&ChangeStream>) -> Result<(), Failure> {
        let key = printable(&row.key);
        let stamp = row.version.stamp;
        if self.args.ids {
            return self.out.raw(format!("{}\t{key}\t{stamp}\n", self.keyspace).as_bytes());
        }
        if self.out.is_json() {
            let mut json = Map::new();
            json.insert("snapshot".to_owned(), true.into());
            json.extend(json::row(row));
            return self.with_cursor(json, changes);
        }
        let time = utc(stamp.time.physical_ms());
        let payload = printable(&row.version.payload);
        self.out.raw(format!("snapshot  {time}  put {key}  {payload}\n").as_bytes())
    }

    fn change(
        &self,
        change: &Change,
        info: EventInfo,
        previous: Option<&PreviousValue>,
        changes: Option<&ChangeStream>,
    ) -> Result<(), Failure> {
        let key = printable(&change.key);
        let stamp = change.version.stamp;
        if self.args.ids {
            return self.out.raw(format!("{}\t{key}\t{stamp}\n", self.keyspace).as_bytes());
        }
        if self.out.is_json() {
            let mut json = json::change(change);
            json.extend(json::info(info));
            json.extend(previous.map(|value| ("previous".to_owned(), json::previous(value))));
            return self.with_cursor(json, changes);
        }
        let Change { partition, offset, version, .. } = change;
        let time = utc(stamp.time.physical_ms());
        let action = crate::data::action_name(version, info);
        let payload = printable(&version.payload);
        let marks = [(change.hidden, " hidden"), (change.late, " late"), (change.again, " again")];
        let marks: String = marks.iter().filter(|(is, _)| *is).map(|(_, name)| *name).collect();
        let due = crate::data::due_note(version);
        let mut line =
            format!("{partition}/{offset}  {time}{marks}  {action} {key}  {payload}{due}\n");
        line.extend(previous.map(crate::data::previous_line));
        self.out.raw(line.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_to_start_is_read_in_every_form() {
        let cursor = starling_client::LogCursor {
            keyspace: 7,
            offsets: [(0, 3), (5, 1)].into(),
            snapshot: None,
        };
        assert_eq!(parse_from(&cursor.to_string()), Ok(From::Logs(cursor.into())));
        let node = ChangesCursor { log: 0xf3, sequence: 42 };
        assert_eq!(parse_from("42@00000000000000f3"), Ok(From::Node(node)));
        assert_eq!(parse_from("latest"), Ok(From::Latest));
        for text in ["5m", "2026-12-17", "1517363399650.0@1"] {
            assert!(matches!(parse_from(text), Ok(From::When(_))), "{text}");
        }
        let bare = ChangesCursor { log: ChangesCursor::CURRENT_LOG, sequence: 3 };
        assert_eq!(parse_from("3"), Ok(From::Node(bare)));
        for text in ["", "-3", "newest"] {
            assert!(parse_from(text).unwrap_err().contains("earliest"), "{text}");
        }
    }
}
