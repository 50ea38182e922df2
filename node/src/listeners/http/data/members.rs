//! The steps of a consumer group's member, and the wait for a group. Members read their events with `changes.rs`.
//!
//! Invariants:
//!
//! - The node keeps nothing between two steps, so a member loses nothing with it.

use std::ops::RangeInclusive;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use serde_json::json;
use starling_client::{
    Assignment, Change, ChangesEvent, Checkpoint, ClientError, ConsumerGroup, GroupRefusal,
    Keyspace, LogCursor,
};
use starling_clock::Backoff;
use starling_core::Refusal;
use tokio::time::sleep;

use super::groups::name_in;
use super::parameters::Parameters;
use super::problem::Problem;
use super::{Data, keyspaces};
use crate::access::{Need, Right};

const MEMBER_TIMES_MS: RangeInclusive<u64> = 1000..=1_800_000;
/// Shorter than the silence after which proxies close a connection.
const WAIT_MS: RangeInclusive<u64> = 0..=30_000;
const WAIT_DEFAULT: Duration = Duration::from_secs(10);
/// The pauses between the reads of a group's offsets, while waiting for the group.
const POLLING: Backoff = Backoff::new(2, 100);

async fn group(data: &Data, uri: &Uri) -> Result<ConsumerGroup, Problem> {
    Ok(data.client().await?.group(name_in(uri)?))
}

/// Logs are read with the node's rights (`local.rs`), so the user's are checked here.
async fn keyspace(data: &Data, query: &mut Parameters) -> Result<Keyspace, Problem> {
    let name: String = query.require("keyspace")?;
    data.check(Need::In(Right::Read, &name))?;
    Ok(data.client().await?.keyspace(name))
}

fn member(query: &mut Parameters) -> Result<(String, u32), Problem> {
    Ok((query.require("member")?, query.require("generation")?))
}

/// With a code that says what the member has to do.
fn problem(error: ClientError) -> Problem {
    let ClientError::Group { refusal, .. } = &error else { return error.into() };
    let (status, code) = match refusal {
        GroupRefusal::Moved(_) => (StatusCode::SERVICE_UNAVAILABLE, "Unavailable"),
        GroupRefusal::Rebalancing => (StatusCode::CONFLICT, "Rebalancing"),
        GroupRefusal::UnknownMember | GroupRefusal::OldGeneration | GroupRefusal::UnknownGroup => {
            (StatusCode::CONFLICT, "NoMember")
        }
        GroupRefusal::Replaced
        | GroupRefusal::OtherProtocol
        | GroupRefusal::NotEmpty
        | GroupRefusal::Full => return error.into(),
    };
    Problem::new(status, code, error.to_string())
}

pub(super) async fn join(
    State(data): State<Data>,
    uri: Uri,
    mut query: Parameters,
) -> Result<Response, Problem> {
    let mut group = keyspace(&data, &mut query).await?.group(name_in(&uri)?);
    match query.take::<String>("from")?.as_deref() {
        None | Some("earliest") => {}
        Some("latest") => group = group.from_latest(),
        Some(_) => return Err(Problem::malformed("from: expected earliest or latest")),
    }
    if let Some(session) = query.take_ms("session_ms", MEMBER_TIMES_MS)? {
        group = group.session(session);
    }
    if let Some(rebalance) = query.take_ms("rebalance_ms", MEMBER_TIMES_MS)? {
        group = group.rebalance(rebalance);
    }
    if let Some(instance) = query.take::<String>("instance")?.filter(|it| !it.is_empty()) {
        group = group.instance(instance);
    }
    let member = query.take("member")?.unwrap_or_default();
    query.end()?;
    // A join may take a minute, and its client waits for as long as this node is alive.
    let Assignment { member, generation, partitions, from } = tokio::select! {
        joined = Box::pin(group.join_once(member)) => joined.map_err(problem)?,
        () = data.handle().until_cut_off() => {
            let detail = Refusal::CutOff.to_string();
            return Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, "Timeout", detail));
        }
    };
    data.json(json!({ "member": member, "generation": generation, "partitions": partitions, "cursor": from.to_string() }))
}

pub(super) async fn heartbeat(
    State(data): State<Data>,
    uri: Uri,
    mut query: Parameters,
) -> Result<StatusCode, Problem> {
    let member = member(&mut query)?;
    query.end()?;
    group(&data, &uri).await?.heartbeat(member).await.map_err(problem)?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn commit(
    State(data): State<Data>,
    uri: Uri,
    mut query: Parameters,
) -> Result<StatusCode, Problem> {
    let (keyspace, member) = (keyspace(&data, &mut query).await?, member(&mut query)?);
    let processed: Checkpoint = query.require("cursor")?;
    query.end()?;
    check_cursor(&keyspace, logs(&data, &keyspace).await?, processed.cursor())?;
    group(&data, &uri)
        .await?
        .commit_as(member, keyspace.name(), &processed)
        .await
        .map_err(problem)?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn leave(
    State(data): State<Data>,
    uri: Uri,
    mut query: Parameters,
) -> Result<StatusCode, Problem> {
    let member = query.require("member")?;
    query.end()?;
    group(&data, &uri).await?.leave(member).await.map_err(problem)?;
    Ok(StatusCode::NO_CONTENT)
}

/// The id of a keyspace, and its number of partitions.
async fn logs(data: &Data, keyspace: &Keyspace) -> Result<(u64, u32), Problem> {
    if let Some(known) = data.handle().snapshot().keyspaces.get(keyspace.name()) {
        return Ok((known.id.0, known.partitions()));
    }
    let found = data.client().await?.keyspace_definition(keyspace.name()).await?;
    found.map(|(id, it)| (id, it.partitions())).ok_or_else(|| keyspaces::unknown(keyspace.name()))
}

fn check_cursor(
    keyspace: &Keyspace,
    (id, count): (u64, u32),
    cursor: &LogCursor,
) -> Result<(), Problem> {
    if cursor.keyspace != id {
        return Err(ClientError::OtherKeyspace { keyspace: keyspace.name().to_owned() }.into());
    }
    if cursor.offsets.keys().any(|it| count <= *it) {
        return Err(Problem::malformed(format!("the keyspace has partitions 0 to {}", count - 1)));
    }
    Ok(())
}

/// Waits until the group has committed an event, all before a cursor, or all that were written until now.
pub(super) async fn wait(
    State(data): State<Data>,
    uri: Uri,
    mut query: Parameters,
) -> Result<Response, Problem> {
    let (group, keyspace) = (group(&data, &uri).await?, keyspace(&data, &mut query).await?);
    let wanted = (
        query.take::<LogCursor>("cursor")?,
        query.take::<u32>("partition")?,
        query.take::<u64>("offset")?,
    );
    let timeout = query.take_ms("timeout_ms", WAIT_MS)?.unwrap_or(WAIT_DEFAULT);
    query.end()?;
    let until = data.handle().mono().plus_ms(crate::json::milliseconds(timeout));
    let logs = logs(&data, &keyspace).await?;
    let goal = match wanted {
        (Some(cursor), None, None) => cursor,
        (None, Some(partition), Some(offset)) => LogCursor {
            keyspace: logs.0,
            offsets: [(partition, offset.saturating_add(1))].into(),
            snapshot: None,
        },
        (None, None, None) => ends(&data, &keyspace).await?,
        _ => {
            return Err(Problem::malformed(
                "expected a cursor, or a partition and an offset, or neither",
            ));
        }
    };
    check_cursor(&keyspace, logs, &goal)?;
    let (mut pauses, mut before) = (POLLING.pauses(), None);
    loop {
        let pause = pauses.next_pause();
        let known =
            group.offsets().await.map_err(problem)?.into_iter().filter(|it| it.id == goal.keyspace);
        let committed = LogCursor {
            offsets: known.map(|it| (it.partition, it.offset)).collect(),
            snapshot: None,
            ..goal
        };
        let left = data.handle().time_until(until);
        let mut is_reached = behind(&committed, &goal).next().is_none();
        if !is_reached
            && (pause == POLLING.longest() || left.is_zero())
            && before.as_ref() != Some(&committed)
        {
            is_reached = is_rest_hidden(&data, &keyspace, &committed, &goal).await?;
            before = Some(committed);
        }
        if is_reached || left.is_zero() {
            return data.json(json!({ "reached": is_reached, "cursor": goal.to_string() }));
        }
        sleep(pause.min(left)).await;
    }
}

/// The partitions in which a cursor is before the goal.
fn behind(at: &LogCursor, goal: &LogCursor) -> impl Iterator<Item = u32> {
    goal.offsets
        .iter()
        .filter(|(partition, end)| at.offsets.get(partition).unwrap_or(&0) < end)
        .map(|(partition, _)| *partition)
}

/// Kafka's consumers commit only up to the last event that they have got, and they get no hidden ones.
async fn is_rest_hidden(
    data: &Data,
    keyspace: &Keyspace,
    committed: &LogCursor,
    goal: &LogCursor,
) -> Result<bool, ClientError> {
    let _turn = data.0.pages.acquire().await.expect("never closed");
    let mut changes = keyspace
        .changes()
        .partitions(behind(committed, goal))
        .from(committed.clone())
        .follow(false)
        .await?;
    loop {
        let event = changes.next().await?;
        if let Some(
            ChangesEvent::Change(Change { partition, offset, .. })
            | ChangesEvent::Gap { partition, from: offset, .. },
        ) = event
            && offset < goal.offsets[&partition]
        {
            return Ok(false);
        }
        let at = changes.cursor();
        let is_past =
            behind(committed, goal).all(|it| at.offsets.get(&it) >= goal.offsets.get(&it));
        if is_past || event.is_none() {
            return Ok(is_past);
        }
    }
}

async fn ends(data: &Data, keyspace: &Keyspace) -> Result<LogCursor, ClientError> {
    let _turn = data.0.pages.acquire().await.expect("never closed");
    keyspace.changes().confirmed_ends().await
}
