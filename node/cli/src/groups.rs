//! `starling groups`: consumer groups, how far they are, and who consumes. `changes --group` takes
//! part in one.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Subcommand;
use serde_json::json;
use starling_client::Client;
use starling_node::envelopes::keyspace_of;
use starling_node::groups::{self, Description, Missed, Place, Progress};
use starling_node::units::duration_text;

use super::Failure;
use super::changes::{From, parse_from};
use super::output::{Out, count, printable};

/// `starling groups`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List all consumer groups.
    List,
    /// Show a group's offset and lag in each partition, and which member consumes the partition.
    Describe {
        /// The name of the group.
        group: String,
    },
    /// Reset a group's offsets. The group must have no members.
    Reset {
        /// The name of the group.
        group: String,
        /// The keyspace, `KEYSPACE.debezium` or `KEYSPACE.typed`. By default, every keyspace that the group has
        /// read.
        #[arg(short, long)]
        keyspace: Option<String>,
        /// Only these partitions, separated by commas.
        #[arg(long, value_name = "NUMBERS", value_delimiter = ',')]
        partition: Vec<u32>,
        /// The new position: earliest, latest, a cursor, a stamp, a time (2026-12-17T15:19:47Z), or
        /// an age (5m).
        #[arg(long, value_name = "PLACE", value_parser = parse_from)]
        to: From,
    },
    /// Delete a group and its offsets. The group must have no members.
    Delete {
        /// The name of the group.
        group: String,
    },
}

/// Runs the command.
pub(super) async fn run(client: &Client, out: Out, command: Command) -> Result<(), Failure> {
    match command {
        Command::List => {
            for group in client.groups().await? {
                out.value(&json!({ "group": group }), || {
                    format!("{}\n", printable(group.as_bytes()))
                })?;
            }
            Ok(())
        }
        Command::Describe { group } => describe(client, out, &group).await,
        Command::Reset { group, keyspace, partition, to } => {
            let keyspaces = if let Some(keyspace) = keyspace {
                BTreeSet::from([keyspace])
            } else {
                let known = client.group(&group).offsets().await?;
                known.into_iter().map(|offset| offset.keyspace.0).collect()
            };
            if keyspaces.is_empty() {
                let problem =
                    format!("the group {group:?} has read nothing yet: name the keyspace");
                return Err(Failure::Usage(problem));
            }
            let to = place_of(to)?;
            for keyspace in keyspaces {
                let source = groups::source_of(client, &keyspace).await?;
                let cursor = groups::offsets_at(client, source, &partition, &to).await?;
                client.group(&group).reset(&keyspace, &cursor).await?;
                let offsets = &cursor.offsets;
                let done = json!({ "group": group, "keyspace": keyspace, "offsets": offsets });
                let partitions = count(offsets.len() as u64, "partition");
                out.value(&done, || format!("{partitions} of {keyspace} reset\n"))?;
            }
            Ok(())
        }
        Command::Delete { group } => {
            client.group(&group).delete().await?;
            out.value(&json!({ "group": group, "deleted": true }), || {
                format!("group {} deleted\n", printable(group.as_bytes()))
            })
        }
    }
}

async fn describe(client: &Client, out: Out, group: &str) -> Result<(), Failure> {
    let Some(Description { info, progress, missed }) =
        groups::describe(client, group, &|_| true).await?
    else {
        return Err(Failure::Missing(format!("consumer group {group:?}")));
    };
    if !out.is_json() {
        let members = count(info.members.len() as u64, "member");
        let state = groups::state_name(info.state);
        out.raw(format!("{state}, {members}\n").as_bytes())?;
    }
    for partition in &progress {
        let mut json = json!(partition);
        let is_of = |it: &&Missed| {
            it.keyspace == partition.keyspace
                || keyspace_of(&partition.keyspace) == Some(&it.keyspace)
        };
        if let Some(missed) = missed.iter().find(is_of) {
            json["missed"] = json!(missed);
        }
        out.value(&json, || progress_text(partition))?;
    }
    if out.is_json() {
        return Ok(());
    }
    missed.iter().try_for_each(|it| out.raw(missed_text(it).as_bytes()))
}

fn missed_text(Missed { keyspace, keys, checked }: &Missed) -> String {
    format!(
        "The group started on a log that lacks keys: it never got {keys} of the {} checked in {keyspace}.\n\
         To send them, run `starling republish -k {keyspace}`. To keep them in the log, first run `starling keyspace alter {keyspace} --compact`.\n",
        count(*checked, "key")
    )
}

fn progress_text(progress: &Progress) -> String {
    let Progress { keyspace, partition, offset, end, lag, lost, behind_ms, expires_in_ms, member } =
        progress;
    let offset = offset.map_or("not committed".to_owned(), |offset| format!("at {offset}"));
    let time = |ms: u64| duration_text(Duration::from_secs(ms / 1000));
    let behind = behind_ms.map_or(String::new(), |ms| format!(" since {}", time(ms)))
        + &expires_in_ms.map_or(String::new(), |ms| format!(", expiring by age in {}", time(ms)));
    let member =
        member.as_ref().map_or(String::new(), |it| format!("  {}", printable(it.as_bytes())));
    let lost = match lost {
        0 => String::new(),
        lost => format!(", {} past their retention", count(*lost, "event")),
    };
    let lag = count(*lag, "event");
    format!("{keyspace}/{partition}  {offset} of {end}  {lag} left{behind}{lost}{member}\n")
}

fn place_of(from: From) -> Result<Place, Failure> {
    match from {
        From::Earliest => Ok(Place::Earliest),
        From::Latest => Ok(Place::Latest),
        From::Logs(checkpoint) => Ok(Place::Cursor(checkpoint.cursor().clone())),
        From::When(when) => Ok(Place::When(when)),
        From::Snapshot | From::Node(_) => {
            let problem = "a group goes on from earliest, latest, a cursor, or a time";
            Err(Failure::Usage(problem.to_owned()))
        }
    }
}
