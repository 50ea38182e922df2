//! Consumer groups: their members and lag, and resets.
//!
//! Logs are read with the node's rights (`local.rs`), so each keyspace is checked here.

use std::collections::BTreeMap;
use std::str::FromStr;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use starling_client::{Client, ClientError, GroupInfo, GroupOffset, GroupRefusal};

use super::Data;
use super::parameters::{Parameters, segment};
use super::problem::Problem;
use crate::access::{Need, Right};
use crate::envelopes::rights_from;
use crate::groups::{self, Description, Place, state_name};
use crate::listeners::http::lag;

/// Most groups in a list.
const LISTED_MAX: usize = 2000;
/// Groups that are asked for at a time.
const ASKED_MAX: usize = 16;

/// The group in the path.
pub(super) fn name_in(uri: &Uri) -> Result<String, Problem> {
    segment(uri, 2, "the group")
}

/// Those that the client may use, with their lag in the keyspaces that it may read.
pub(super) async fn list(State(data): State<Data>, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    let client = data.client().await?;
    let _turn = data.0.pages.acquire().await.expect("never closed");
    let mut names = client.groups().await?;
    // Another node may have answered, which does not know the user.
    names.retain(|name| data.check(Need::InGroup(Right::Read, name)).is_ok());
    names.sort();
    names.truncate(LISTED_MAX);
    let asked: Vec<_> = names.iter().map(|name| look_at(&client, name)).collect();
    let found: Vec<_> = stream::iter(asked).buffered(ASKED_MAX).collect().await;
    let (mut offsets, mut assigned) = (Vec::new(), Vec::new());
    for (name, found) in names.iter().zip(&found) {
        let Some((info, committed)) = found else { continue };
        offsets.extend(committed.iter().map(|offset| (name.clone(), offset.clone())));
        let topics =
            info.members.iter().filter_map(GroupInfo::partitions).flat_map(BTreeMap::into_keys);
        assigned.extend(topics.map(|topic| (name.clone(), topic)));
    }
    let mut lags = BTreeMap::<String, Vec<Value>>::new();
    for ((group, topic), lag) in lag::measure(&data, &offsets, &assigned).await {
        let exists = |name: &str| data.handle().snapshot().keyspaces.get(name).is_some();
        if data.may_read(rights_from(&topic, exists)) {
            lags.entry(group).or_default().push(json!({ "keyspace": topic, "lag": lag }));
        }
    }
    let groups = names.iter().zip(found).map(|(name, found)| {
        json!({
            "group": name,
            "state": found.as_ref().map(|(info, _)| state_name(info.state)),
            "members": found.as_ref().map(|(info, _)| info.members.len()),
            "keyspaces": lags.remove(name).unwrap_or_default(),
        })
    });
    data.json(json!({ "groups": groups.collect::<Value>() }))
}

/// `None` if its coordinator does not answer, which must not hide all other groups.
async fn look_at(client: &Client, name: &str) -> Option<(GroupInfo, Vec<GroupOffset>)> {
    let group = client.group(name);
    tokio::try_join!(group.describe(), group.offsets()).ok()
}

pub(super) async fn show(
    State(data): State<Data>,
    uri: Uri,
    query: Parameters,
) -> Result<Response, Problem> {
    let name = name_in(&uri)?;
    query.end()?;
    let client = data.client().await?;
    let _turn = data.0.pages.acquire().await.expect("never closed");
    let described = groups::describe(&client, &name, &|keyspace| data.may_read(keyspace)).await?;
    let Description { info, progress, missed } = described.ok_or_else(|| unknown(&name))?;
    let members = info.members.iter().map(|it| {
        let instance = it.instance.as_ref().map(|instance| instance.as_str());
        json!({ "member": it.member.as_str(), "client": it.client.as_str(), "instance": instance })
    });
    let mut shown = json!({
        "group": name,
        "state": state_name(info.state),
        "members": members.collect::<Value>(),
        "partitions": progress,
    });
    if !missed.is_empty() {
        shown["missed"] = json!(missed);
    }
    data.json(shown)
}

fn unknown(name: &str) -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "GroupUnknown", format!("no such consumer group: {name:?}"))
}

/// A [`Place`] as text.
struct To(Place);

impl FromStr for To {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let place = match text.to_ascii_lowercase().as_str() {
            "earliest" => Some(Place::Earliest),
            "latest" => Some(Place::Latest),
            _ => {
                text.parse().map(Place::Cursor).ok().or_else(|| text.parse().map(Place::When).ok())
            }
        };
        place.map(Self).ok_or("expected earliest, latest, a cursor, a stamp, a time or an age (5m)")
    }
}

pub(super) async fn reset(
    State(data): State<Data>,
    uri: Uri,
    mut query: Parameters,
) -> Result<Response, Problem> {
    let name = name_in(&uri)?;
    let topic: String = query.require("keyspace")?;
    let To(place) = query.require("to")?;
    let partitions = query.take_list("partition")?.unwrap_or_default();
    let is_dry_run = query.take_flag("dry_run")?.unwrap_or(false);
    query.end()?;
    let client = data.client().await?;
    let (group, source) = (client.group(&name), groups::source_of(&client, &topic).await?);
    data.check(Need::In(Right::Read, source))?;
    let _turn = data.0.pages.acquire().await.expect("never closed");
    let committed = group.offsets().await?;
    let cursor = groups::offsets_at(&client, source, &partitions, &place).await?;
    let ends = groups::offsets_at(&client, source, &partitions, &Place::Latest).await?.offsets;
    if !is_dry_run {
        group.reset(&topic, &cursor).await?;
    }
    let moves = cursor.offsets.iter().map(|(partition, to)| {
        let from = committed.iter().find(|it| {
            (it.keyspace.as_str(), it.id, it.partition)
                == (topic.as_str(), cursor.keyspace, *partition)
        });
        let (from, end) = (from.map(|it| it.offset), ends.get(partition).unwrap_or(to));
        json!({ "partition": partition, "from": from, "to": to, "end": end })
    });
    data.json(json!({
        "dry_run": is_dry_run,
        "cursor": cursor.to_string(),
        "partitions": moves.collect::<Value>(),
    }))
}

pub(super) async fn delete(
    State(data): State<Data>,
    uri: Uri,
    query: Parameters,
) -> Result<StatusCode, Problem> {
    let name = name_in(&uri)?;
    query.end()?;
    match data.client().await?.group(&name).delete().await {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(ClientError::Group { refusal: GroupRefusal::UnknownGroup, .. }) => Err(unknown(&name)),
        Err(error) => Err(error.into()),
    }
}
