//! How far a consumer group is, and the offsets that it can be reset to. The same for
//! `starling groups` and over HTTP.

mod missed;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use starling_client::{
    ChangesEvent, Client, ClientError, GroupInfo, GroupState, LogCursor, LogRetention, Start,
};
use starling_wire::{LogRange, RangeCount};

use crate::io::time::wall_ms;
use crate::when::When;
use crate::{envelopes, usage};
pub use missed::Missed;

/// Partitions whose next event is read at a time.
const ASKED_MAX: usize = 16;
/// How long the replicas may take to count the events that are left.
const COUNT_TIMEOUT: Duration = Duration::from_secs(4);

/// A group that has members or offsets.
#[derive(Clone, Debug)]
pub struct Description {
    /// Its state and members.
    pub info: GroupInfo,
    /// By keyspace and partition.
    pub progress: Vec<Progress>,
    /// The keyspaces whose logs lacked keys when the group started.
    pub missed: Vec<Missed>,
}

/// How far a group is in a partition.
#[derive(Clone, Debug, Serialize)]
pub struct Progress {
    /// The keyspace, `KEYSPACE.debezium` or `KEYSPACE.typed`.
    pub keyspace: String,
    /// The partition.
    pub partition: u32,
    /// The next offset to process; `None` if nothing is committed.
    pub offset: Option<u64>,
    /// The end of the log.
    pub end: u64,
    /// Events that are left to process.
    pub lag: u64,
    /// Events before those that retention has dropped.
    pub lost: u64,
    /// How long ago the next event was written; `None` if there is none.
    pub behind_ms: Option<u64>,
    /// When it expires by age, if it does.
    pub expires_in_ms: Option<u64>,
    /// Who reads the partition.
    pub member: Option<String>,
}

/// Describes a group in the keyspaces that are wanted; `None` if there is no such group.
///
/// # Errors
/// As any read.
pub async fn describe(
    client: &Client,
    group: &str,
    is_wanted: &(dyn Fn(&str) -> bool + Sync),
) -> Result<Option<Description>, ClientError> {
    let info = client.group(group).describe().await?;
    let offsets = client.group(group).offsets().await?;
    if info.members.is_empty() && offsets.is_empty() {
        return Ok(None);
    }
    let mut readers = BTreeMap::new();
    for member in &info.members {
        for (keyspace, partitions) in GroupInfo::partitions(member).unwrap_or_default() {
            readers.extend(
                partitions.into_iter().map(|it| ((keyspace.clone(), it), &member.member.0)),
            );
        }
    }
    let known: BTreeMap<_, _> =
        offsets.iter().map(|it| ((it.keyspace.0.clone(), it.partition), it)).collect();
    let topics: BTreeSet<&String> =
        known.keys().chain(readers.keys()).map(|(topic, _)| topic).collect();
    let mut progress = Vec::new();
    let mut missed = Vec::new();
    for topic in topics {
        let source = source_of(client, topic).await?;
        if !is_wanted(source) {
            continue;
        }
        let latest = match client.keyspace(source).changes().confirmed_ends().await {
            Ok(latest) => latest,
            // It was dropped since.
            Err(ClientError::Refused(_)) => continue,
            Err(error) => return Err(error),
        };
        let kept_ms = kept_ms(client, source).await?;
        let own = known.iter().filter(|((name, _), it)| name == topic && it.id == latest.keyspace);
        let committed: BTreeMap<_, _> = own.map(|(_, it)| (it.partition, it.offset)).collect();
        let nexts = next_events(client, source, &latest, &committed).await?;
        let start = (!committed.is_empty()).then_some(group);
        missed.extend(find_missed(client, source, start, &nexts).await?);
        for ((&partition, &end), Next { lost, lag, written_ms }) in latest.offsets.iter().zip(nexts)
        {
            let behind_ms = written_ms.map(|ms| wall_ms().saturating_sub(ms));
            let (place, offset) = ((topic.clone(), partition), committed.get(&partition).copied());
            let member = readers.get(&place).map(|&member| member.clone());
            // Partitions that nobody has begun count too, if there is anything in them.
            if end == 0 && offset.is_none() && member.is_none() {
                continue;
            }
            progress.push(Progress {
                keyspace: place.0,
                partition,
                offset,
                end,
                lag,
                lost,
                behind_ms,
                expires_in_ms: kept_ms
                    .zip(behind_ms)
                    .map(|(kept, behind)| kept.saturating_sub(behind)),
                member,
            });
        }
    }
    Ok(Some(Description { info, progress, missed }))
}

/// The keys that a group has missed. `committed` names the group if it has committed in the
/// keyspace. Otherwise it starts with `nexts`, the oldest events that the logs have now.
async fn find_missed(
    client: &Client,
    keyspace: &str,
    committed: Option<&str>,
    nexts: &[Next],
) -> Result<Option<Missed>, ClientError> {
    let Some((id, definition)) = client.keyspace_definition(keyspace).await? else {
        return Ok(None);
    };
    let oldest_ms = match committed {
        Some(group) => client.group(group).start(id).await?,
        None if nexts.iter().all(|next| next.lost == 0) => Vec::new(),
        None => nexts.iter().map(|next| next.written_ms.unwrap_or_else(wall_ms)).collect(),
    };
    missed::search(client, &definition, &oldest_ms).await
}

/// The keyspace whose logs a topic shows.
///
/// # Errors
/// As any read.
pub async fn source_of<'a>(client: &Client, topic: &'a str) -> Result<&'a str, ClientError> {
    let Some(source) = envelopes::keyspace_of(topic) else { return Ok(topic) };
    let is_keyspace = client.keyspaces().await?.iter().any(|it| it.settings.name.as_str() == topic);
    Ok(if is_keyspace { topic } else { source })
}

/// At what age the events of a keyspace expire; `None` if at none. Bounds of size may end them
/// sooner.
async fn kept_ms(client: &Client, keyspace: &str) -> Result<Option<u64>, ClientError> {
    let mut all = client.keyspaces().await?.into_iter().map(|known| known.settings);
    let settings = all.find(|settings| settings.name.as_str() == keyspace);
    let own_ms = match settings.map(|it| (it.log_retention, it.log_bytes)) {
        Some((LogRetention::Node, None)) => 0,
        Some((LogRetention::AgeMs(ms), _)) => ms,
        _ => return Ok(None),
    };
    let node = client.topology().await?.node.0;
    let told = usage::gather(client, &[node]).await;
    let kept = told.get(&node).and_then(|it| usage::find(it, keyspace));
    if let Some(kept) = kept.filter(|it| !it.has_unenforced_bound) {
        return Ok(kept.age_ms_max);
    }
    Ok(Some(client.status(node).await?.storage.change_age_ms_max.max(own_ms)))
}

/// What a group gets next in a partition.
#[derive(Clone, Copy, Debug, Default)]
struct Next {
    lost: u64,
    lag: u64,
    written_ms: Option<u64>,
}

/// For each partition of `ends`, in its order.
async fn next_events(
    client: &Client,
    keyspace: &str,
    ends: &LogCursor,
    committed: &BTreeMap<u32, u64>,
) -> Result<Vec<Next>, ClientError> {
    let unread = |(&partition, &to): (&u32, &u64)| {
        let from = committed.get(&partition).copied().unwrap_or_default();
        LogRange { partition, from, to }
    };
    let ranges: Vec<LogRange> = ends.offsets.iter().map(unread).collect();
    let counts = client.count_events((keyspace, ends.keyspace), &ranges, COUNT_TIMEOUT).await;
    let mut asked = Vec::new();
    for (range, count) in ranges.into_iter().zip(counts) {
        asked.push(next_event(client, (keyspace, ends.keyspace), range.partition, count));
    }
    stream::iter(asked).buffered(ASKED_MAX).try_collect().await
}

/// What a group gets next in a partition, given the count of the offsets that it has not read.
async fn next_event(
    client: &Client,
    (keyspace, id): (&str, u64),
    partition: u32,
    count: RangeCount,
) -> Result<Next, ClientError> {
    let mut next = Next { lost: count.lost, ..Next::default() };
    if count.events == 0 {
        return Ok(next);
    }
    let offsets = [(partition, count.next)].into();
    let cursor = LogCursor { keyspace: id, offsets, snapshot: None };
    let changes = client.keyspace(keyspace).changes().partitions([partition]).follow(false);
    let mut changes = changes.from(Start::Cursor(cursor)).await?;
    let mut missing = 0;
    while let Some(event) = changes.next().await? {
        match event {
            ChangesEvent::Gap { from, to, .. } => missing += to.saturating_sub(from),
            ChangesEvent::Change(change) => {
                next.written_ms = Some(change.version.stamp.time.physical_ms());
                next.lag = count.events.saturating_sub(missing).max(1);
                break;
            }
            _ => {}
        }
    }
    next.lost += missing;
    Ok(next)
}

/// The name of a group's state.
pub fn state_name(state: GroupState) -> &'static str {
    match state {
        GroupState::Empty => "empty",
        GroupState::Joining => "joining",
        GroupState::Assigning => "assigning",
        GroupState::Stable => "stable",
    }
}

/// Where a group can go on from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// The oldest event that is kept.
    Earliest,
    /// The end of the logs.
    Latest,
    /// These offsets.
    Cursor(LogCursor),
    /// The first event since then.
    When(When),
}

/// The offsets of a place in these partitions, or in all if none is named.
///
/// # Errors
/// As any read.
pub async fn offsets_at(
    client: &Client,
    keyspace: &str,
    partitions: &[u32],
    place: &Place,
) -> Result<LogCursor, ClientError> {
    let changes = || {
        let changes = client.keyspace(keyspace).changes().follow(false);
        if partitions.is_empty() { changes } else { changes.partitions(partitions.to_vec()) }
    };
    let start = match place {
        Place::Latest => return changes().confirmed_ends().await,
        Place::Earliest => Start::Latest,
        Place::Cursor(cursor) => Start::Cursor(cursor.clone()),
        Place::When(when) => Start::Stamp(when.first()),
    };
    let mut cursor = changes().from(start).await?.cursor();
    if *place == Place::Earliest {
        for (partition, offset) in &mut cursor.offsets {
            if *offset == 0 {
                continue;
            }
            let changes = client.keyspace(keyspace).changes().partitions([*partition]);
            let mut changes = changes.from(Start::Earliest).follow(false).with_hidden().await?;
            if let Some(ChangesEvent::Change(change)) = changes.next().await? {
                *offset = change.offset;
            }
        }
    }
    Ok(cursor)
}
