//! `starling append`: several events of one key, all or none.

use clap::Args;
use starling_client::{Appended, Attributes, Bytes, Client, Stamp};
use starling_node::json;

use super::Failure;
use super::client::KeyspaceArg;
use super::data::{parse_header, read_standard_input};
use super::output::{Out, count};
use starling_node::units;
use starling_wire::Ttl;

/// `starling append`.
#[derive(Debug, Args)]
pub struct AppendArgs {
    #[command(flatten)]
    keyspace: KeyspaceArg,
    /// The key, 1 to 4096 bytes.
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// The value of each event, in order: up to 1,024 events and 1 MiB in total. Write `-` for one
    /// of them to read that value from standard input.
    #[arg(required = true, allow_negative_numbers = true, value_name = "VALUE")]
    values: Vec<String>,
    /// Add a header to each event, such as content-type=application/json; repeat the option for
    /// more.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse_header)]
    headers: Vec<(String, String)>,
    /// Expire the values after this time (such as 30m), or keep them `forever` [default: the
    /// keyspace's time to live].
    #[arg(long, value_name = "TIME", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    /// Append only if the key has no value.
    #[arg(long, group = "condition")]
    if_absent: bool,
    /// Append only if the newest event of the key has this stamp, as `append` and `history` print
    /// it.
    #[arg(long, group = "condition", value_name = "STAMP")]
    if_version: Option<Stamp>,
    /// Append only if the newest event of the key has this revision. Only ordered
    /// keyspaces count revisions.
    #[arg(long, group = "condition", value_name = "NUMBER")]
    if_revision: Option<u64>,
    /// Append only if another key with the same partition key is in this state: `absent`, a stamp,
    /// or a revision. The other key is checked but not written. Can be repeated.
    #[arg(long = "check", value_name = "KEY=STATE", value_parser = parse_check)]
    checks: Vec<(String, State)>,
    #[arg(skip)]
    payloads: Vec<Bytes>,
}

/// What a check expects.
#[derive(Clone, Copy, Debug)]
enum State {
    Absent,
    Version(Stamp),
    Revision(u64),
}

fn parse_check(text: &str) -> Result<(String, State), &'static str> {
    const EXPECTED: &str = "expected KEY=absent, KEY=STAMP or KEY=REVISION";
    let (key, state) = text.rsplit_once('=').ok_or(EXPECTED)?;
    let state = match state.parse() {
        Ok(revision) => State::Revision(revision),
        Err(_) if state == "absent" => State::Absent,
        Err(_) => State::Version(state.parse().map_err(|_| EXPECTED)?),
    };
    Ok((key.to_owned(), state))
}

impl AppendArgs {
    /// Reads the values from the command line and standard input.
    pub(super) fn read_values(&mut self, out: Out) -> Result<(), Failure> {
        if 1 < self.values.iter().filter(|value| *value == "-").count() {
            let problem = "only one value can be -, which is read from standard input";
            return Err(Failure::Usage(problem.to_owned()));
        }
        for value in std::mem::take(&mut self.values) {
            self.payloads.push(if value == "-" { read_standard_input(out)? } else { value.into() });
        }
        Ok(())
    }
}

/// Runs the command.
pub(super) async fn run(client: &Client, out: Out, args: AppendArgs) -> Result<(), Failure> {
    let mut append = args.keyspace.of(client).append(args.key);
    if args.if_absent || args.if_version.is_some() {
        append = append.expect(args.if_version);
    } else if let Some(revision) = args.if_revision {
        append = append.expect_revision(revision);
    }
    for (key, state) in args.checks {
        append = match state {
            State::Absent => append.check(key, None),
            State::Version(stamp) => append.check(key, stamp),
            State::Revision(revision) => append.check_revision(key, revision),
        };
    }
    let headers = args.headers.into_iter().map(|(name, value)| (name, Some(Bytes::from(value))));
    let mut attributes = Attributes { headers: headers.collect(), produced_ms: None };
    if let Some(ttl) = args.ttl {
        json::set_ttl(&mut attributes, ttl);
    }
    for value in args.payloads {
        append = append.event_with(value, attributes.clone());
    }
    let appended = append.await?;
    out.value(&json::appended(&appended).into(), || line(&appended))
}

fn line(appended: &Appended) -> String {
    let Appended { version, partition, offsets, revision, stamps, .. } = appended;
    let events = count(stamps.len() as u64, "event");
    let revision = revision.map_or(String::new(), |revision| format!(", revision {revision}"));
    let offset = offsets.as_ref().map_or(String::new(), |it| format!(" from offset {}", it.start));
    format!("ok, stamp {version}{revision}, {events} in partition {partition}{offset}\n")
}
