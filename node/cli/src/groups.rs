//! `starling groups`: consumer groups, how far they are, and who consumes. `changes --group` takes
//! part in one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use starling_client::{
    Changes, ChangesEvent, Client, ClientError, GroupInfo, GroupOffset, GroupState, LogCursor,
    LogRetention, Start,
};
use starling_node::envelopes;
use starling_node::io::time::wall_ms;
use starling_node::units::duration_text;

use super::Failure;
use super::changes::{From, parse_from};
use super::output::{Out, count, printable};

/// `starling groups`.
#[derive(Debug, Args)]
pub struct GroupsArgs {
    #[command(subcommand)]
    kind: Kind,
}

#[derive(Debug, Subcommand)]
enum Kind {
    /// List all consumer groups.
    List,
    /// Show how far a group is in each partition, how much is left, and which member processes it.
    Describe {
        /// Its name.
        group: String,
    },
    /// Let a group go on from another place. It must have no members.
    Reset {
        /// Its name.
        group: String,
        /// The keyspace, or `KEYSPACE.debezium`. All that the group has read by default.
        #[arg(short, long)]
        keyspace: Option<String>,
        /// Only these partitions, separated by commas.
        #[arg(long, value_name = "NUMBERS", value_delimiter = ',')]
        partition: Vec<u32>,
        /// Where: earliest, latest, a cursor, a stamp, a time (2026-12-17T15:19:47Z), or an age
        /// (5m).
        #[arg(long, value_name = "PLACE", value_parser = parse_from)]
        to: From,
    },
    /// Forget a group and how far it is. It must have no members.
    Delete {
        /// Its name.
        group: String,
    },
}

/// Runs the command.
pub(super) async fn run(client: &Client, out: Out, args: GroupsArgs) -> Result<(), Failure> {
    match args.kind {
        Kind::List => {
            for group in client.groups().await? {
                out.value(&json!({ "group": group }), || {
                    format!("{}\n", printable(group.as_bytes()))
                })?;
            }
            Ok(())
        }
        Kind::Describe { group } => describe(client, out, &group).await,
        Kind::Reset { group, keyspace, partition, to } => {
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
            for keyspace in keyspaces {
                let source = source_of(client, &keyspace).await?;
                let cursor = places(client, source, &partition, &to).await?;
                client.group(&group).reset(&keyspace, &cursor).await?;
                let offsets = &cursor.offsets;
                let done = json!({ "group": group, "keyspace": keyspace, "offsets": offsets });
                let partitions = count(offsets.len() as u64, "partition");
                out.value(&done, || format!("{partitions} of {keyspace} reset\n"))?;
            }
            Ok(())
        }
        Kind::Delete { group } => {
            client.group(&group).delete().await?;
            out.value(&json!({ "group": group, "deleted": true }), || {
                format!("group {} deleted\n", printable(group.as_bytes()))
            })
        }
    }
}

async fn describe(client: &Client, out: Out, group: &str) -> Result<(), Failure> {
    let GroupInfo { state, members, .. } = client.group(group).describe().await?;
    let offsets = client.group(group).offsets().await?;
    if members.is_empty() && offsets.is_empty() {
        return Err(Failure::Missing(format!("consumer group {group:?}")));
    }
    let mut by_place = BTreeMap::<(String, u32), &str>::new();
    for member in &members {
        for (keyspace, partitions) in GroupInfo::partitions(member).unwrap_or_default() {
            for partition in partitions {
                by_place.insert((keyspace.clone(), partition), member.member.as_str());
            }
        }
    }
    let known = offsets.iter().map(|it| ((it.keyspace.0.clone(), it.partition), it));
    let known: BTreeMap<(String, u32), &GroupOffset> = known.collect();
    let keyspaces: BTreeSet<&str> =
        known.keys().chain(by_place.keys()).map(|(keyspace, _)| keyspace.as_str()).collect();
    if !out.is_json() {
        let (members, state) = (count(members.len() as u64, "member"), state_name(state));
        out.raw(format!("{state}, {members}\n").as_bytes())?;
    }
    for keyspace in keyspaces {
        let source = source_of(client, keyspace).await?;
        let latest = match confirmed_end(client.keyspace(source).changes()).await {
            Ok(latest) => latest,
            // It was dropped since.
            Err(ClientError::Refused(_)) => continue,
            Err(error) => return Err(error.into()),
        };
        let kept_ms = kept_ms(client, source).await?;
        for (&partition, &end) in &latest.offsets {
            let place = (keyspace.to_owned(), partition);
            let offset = known.get(&place).filter(|it| it.id == latest.keyspace);
            let offset = offset.map(|it| it.offset);
            let member = by_place.get(&place).copied();
            // Partitions that nobody has begun count too, if there is anything in them.
            if 0 < end || offset.is_some() || member.is_some() {
                let next = match offset.unwrap_or_default() {
                    from if from < end => next_event(client, source, partition, from).await?,
                    _ => Next::default(),
                };
                show(out, Progress { keyspace, partition, offset, end, next, member, kept_ms })?;
            }
        }
    }
    Ok(())
}

/// The keyspace whose logs a topic shows.
async fn source_of<'a>(client: &Client, topic: &'a str) -> Result<&'a str, ClientError> {
    let Some(source) = envelopes::keyspace_of(topic) else { return Ok(topic) };
    let is_keyspace = client.keyspaces().await?.iter().any(|it| it.settings.name.as_str() == topic);
    Ok(if is_keyspace { topic } else { source })
}

/// Where the logs end according to a majority: a single node may be catching up.
async fn confirmed_end(changes: Changes) -> Result<LogCursor, ClientError> {
    let changes = changes.follow(false);
    let latest = changes.clone().from(Start::Latest).await?.cursor();
    let mut rest = changes.from(latest).await?;
    while rest.next().await?.is_some() {}
    Ok(rest.cursor())
}

/// At what age the events of a keyspace expire; `None` if at none. Bounds of size may end them
/// sooner.
async fn kept_ms(client: &Client, keyspace: &str) -> Result<Option<u64>, Failure> {
    let mut all = client.keyspaces().await?.into_iter().map(|known| known.settings);
    let settings = all.find(|settings| settings.name.as_str() == keyspace);
    let own_ms = match settings.map(|it| (it.log_retention, it.log_bytes)) {
        Some((LogRetention::Node, None)) => 0,
        Some((LogRetention::AgeMs(ms), _)) => ms,
        _ => return Ok(None),
    };
    let node = client.topology().await?.node.0;
    Ok(Some(client.status(node).await?.storage.change_age_ms_max.max(own_ms)))
}

/// How far a group is in a partition.
#[derive(Clone, Copy, Debug)]
struct Progress<'a> {
    keyspace: &'a str,
    partition: u32,
    /// `None` if nothing is committed.
    offset: Option<u64>,
    end: u64,
    next: Next,
    /// Who reads the partition.
    member: Option<&'a str>,
    /// See [`kept_ms`].
    kept_ms: Option<u64>,
}

fn show(out: Out, progress: Progress<'_>) -> Result<(), Failure> {
    let Progress { keyspace, partition, offset, end, next, member, kept_ms } = progress;
    let Next { lost, behind_ms } = next;
    let lag = end.saturating_sub(offset.unwrap_or_default()).saturating_sub(lost);
    let expires_in_ms = kept_ms.zip(behind_ms).map(|(kept, behind)| kept.saturating_sub(behind));
    let value = json!({
        "keyspace": keyspace, "partition": partition, "offset": offset, "end": end, "lag": lag,
        "lost": lost, "behind_ms": behind_ms, "expires_in_ms": expires_in_ms, "member": member,
    });
    out.value(&value, || {
        let offset = offset.map_or("not committed".to_owned(), |offset| format!("at {offset}"));
        let time = |ms: u64| duration_text(Duration::from_secs(ms / 1000));
        let behind = behind_ms.map_or(String::new(), |ms| format!(" since {}", time(ms)))
            + &expires_in_ms
                .map_or(String::new(), |ms| format!(", expiring by age in {}", time(ms)));
        let member = member.map_or(String::new(), |it| format!("  {}", printable(it.as_bytes())));
        let lost = match lost {
            0 => String::new(),
            lost => format!(", {} past their retention", count(lost, "event")),
        };
        let lag = count(lag, "event");
        format!("{keyspace}/{partition}  {offset} of {end}  {lag} left{behind}{lost}{member}\n")
    })
}

/// What a group gets next in a partition.
#[derive(Clone, Copy, Debug, Default)]
struct Next {
    /// Events before it that retention has dropped.
    lost: u64,
    /// How long ago it was written; `None` if there is none.
    behind_ms: Option<u64>,
}

async fn next_event(
    client: &Client,
    keyspace: &str,
    partition: u32,
    offset: u64,
) -> Result<Next, Failure> {
    let changes = || client.keyspace(keyspace).changes().partitions([partition]).follow(false);
    let id = changes().from(Start::Latest).await?.cursor().keyspace;
    let offsets = BTreeMap::from([(partition, offset)]);
    let cursor = LogCursor { keyspace: id, offsets, snapshot: None };
    let mut changes = changes().from(Start::Cursor(cursor)).await?;
    let mut next = Next::default();
    while let Some(event) = changes.next().await? {
        match event {
            ChangesEvent::Gap { from, to, .. } => next.lost += to.saturating_sub(from),
            ChangesEvent::Change(change) => {
                let written_ms = change.version.stamp.time.physical_ms();
                next.behind_ms = Some(wall_ms().saturating_sub(written_ms));
                break;
            }
            _ => {}
        }
    }
    Ok(next)
}

fn state_name(state: GroupState) -> &'static str {
    match state {
        GroupState::Empty => "empty",
        GroupState::Joining => "joining",
        GroupState::Assigning => "assigning",
        GroupState::Stable => "stable",
    }
}

/// The offsets of a place in each partition.
async fn places(
    client: &Client,
    keyspace: &str,
    partitions: &[u32],
    place: &From,
) -> Result<LogCursor, Failure> {
    let changes = || {
        let changes = client.keyspace(keyspace).changes().follow(false);
        if partitions.is_empty() { changes } else { changes.partitions(partitions.to_vec()) }
    };
    let start = match place {
        From::Latest => return Ok(confirmed_end(changes()).await?),
        From::Earliest => Start::Latest,
        From::Logs(cursor) => Start::Cursor(cursor.cursor().clone()),
        From::When(when) => Start::Stamp(when.first()),
        From::Snapshot | From::Node(_) => {
            let problem = "a group goes on from earliest, latest, a cursor, or a time";
            return Err(Failure::Usage(problem.to_owned()));
        }
    };
    let mut cursor = changes().from(start).await?.cursor();
    if *place == From::Earliest {
        for (partition, offset) in cursor.offsets.iter_mut().filter(|(_, end)| 0 < **end) {
            let changes = client.keyspace(keyspace).changes().partitions([*partition]);
            let changes = changes.from(Start::Earliest);
            let mut changes = changes.follow(false).with_hidden().await?;
            if let Some(ChangesEvent::Change(change)) = changes.next().await? {
                *offset = change.offset;
            }
        }
    }
    Ok(cursor)
}
