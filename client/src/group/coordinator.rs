//! Requests to the node that coordinates a group.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use starling_client_core::Health;
use starling_clock::NodeId;
use starling_wire::codec::List;
use starling_wire::{
    GroupOffset, GroupRefusal, GroupRequest, GroupResponse, Request, Response, Text,
};

use crate::call::{Call, Target};
use crate::changes::Checkpoint;
use crate::error::ClientError;
use crate::inner::Inner;
use crate::time;

/// Pause before a group is asked for again whose coordinator is not known.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How often a request looks whether its coordinator is dead.
const DEATH_PAUSE: Duration = Duration::from_millis(250);

/// What a group remembers of these offsets.
pub(super) fn offsets(
    keyspace: &str,
    id: u64,
    offsets: &BTreeMap<u32, u64>,
) -> impl Iterator<Item = GroupOffset> {
    let offsets = offsets.iter();
    offsets.map(move |(&partition, &offset)| GroupOffset {
        keyspace: keyspace.into(),
        id,
        partition,
        offset,
        note: "".into(),
    })
}

/// The same, each with the note of this checkpoint.
pub(super) fn noted_offsets(
    keyspace: &str,
    new: &BTreeMap<u32, u64>,
    checkpoint: &Checkpoint,
) -> List<GroupOffset> {
    let noted = |it: GroupOffset| GroupOffset { note: Text(checkpoint.note(it.partition)), ..it };
    offsets(keyspace, checkpoint.cursor().keyspace, new).map(noted).collect()
}

/// Ends once the cluster takes the node for dead. A call to one node would wait for it until its timeout, which is
/// over a minute for a member that joins.
async fn death_of(client: &Inner, target: Target<'_>) -> ClientError {
    let Target::Node(node) = target else { return std::future::pending().await };
    loop {
        tokio::time::sleep(DEATH_PAUSE).await;
        if client.routing().health(node, false) == Health::Bad && client.nodes.is_cooling(node) {
            return ClientError::Unreachable { node, problem: "it is taken for dead".to_owned() };
        }
    }
}

/// Whether the coordinator that a request was sent to answers nothing else either. A request that may
/// go to any node leaves a silent one by itself.
async fn is_silent(client: &Inner, target: Target<'_>) -> bool {
    let Target::Node(_) = target else { return false };
    let probe = Request::Topology { tables: false };
    let mut call = client.call(&probe, target).timeout(Some(client.config.silence_timeout / 2));
    call.run().await.is_err()
}

/// Returns a new coordinator, once another node names one other than the node that is being asked.
/// A coordinator that is cut off from its peers still looks alive to its clients, but answers nothing.
async fn successor_of(
    client: &Inner,
    group: &Text,
    (target, is_prompt): (Target<'_>, bool),
    current_node: &AtomicU64,
    pause: Duration,
) -> NodeId {
    let describe = Request::Group { group: group.clone(), request: GroupRequest::Describe };
    let mut turn = 0;
    loop {
        tokio::time::sleep(pause).await;
        // A join waits for the other members, so its delay alone is no reason to doubt the node.
        if !is_prompt && !is_silent(client, target).await {
            continue;
        }
        let asked = NodeId(current_node.load(Ordering::Relaxed));
        let others: Vec<NodeId> = client.routing().members().filter(|&it| it != asked).collect();
        let Some(&other) = others.iter().cycle().nth(turn) else { continue };
        turn += 1;
        let timeout = Some(client.config.silence_timeout);
        let mut call = client.call(&describe, Target::Node(other)).timeout(timeout);
        let named = match call.run().await {
            Ok(Response::Group(GroupResponse::Described { .. })) => Some(other),
            Ok(Response::Group(GroupResponse::Refused(GroupRefusal::Moved(to)))) => {
                to.map(|node| node.0)
            }
            _ => None,
        };
        if let Some(node) = named.filter(|node| node.0 != current_node.load(Ordering::Relaxed)) {
            return node;
        }
    }
}

/// Whether a sound coordinator answers the request promptly, and a retry gets the same answer.
fn is_prompt(request: &GroupRequest) -> bool {
    matches!(
        request,
        GroupRequest::Commit { .. }
            | GroupRequest::Heartbeat { .. }
            | GroupRequest::Offsets
            | GroupRequest::Describe
    )
}

/// Whether a delayed copy of the request could undo what the member does later. The generation
/// makes a delayed sync or heartbeat harmless.
fn needs_limit(request: &GroupRequest) -> bool {
    matches!(
        request,
        GroupRequest::Join { .. }
            | GroupRequest::Commit { .. }
            | GroupRequest::Leave { .. }
            | GroupRequest::Delete
    )
}

/// Asks the coordinator of a group. Finds it first, and again when it has moved.
pub(super) async fn ask(
    client: &Inner,
    group: &Text,
    request: GroupRequest,
    timeout: Option<Duration>,
) -> Result<GroupResponse, ClientError> {
    ask_with(client, group, request, timeout, |call| call).await
}

/// Like [`ask`], with a function that adjusts each call.
pub(super) async fn ask_with(
    client: &Inner,
    group: &Text,
    request: GroupRequest,
    timeout: Option<Duration>,
    adjust: impl Fn(Call<'_>) -> Call<'_>,
) -> Result<GroupResponse, ClientError> {
    let timeout = timeout.unwrap_or(client.config.request_timeout);
    let give_up_at = time::Deadline::after(timeout);
    let is_change = needs_limit(&request);
    let is_prompt = is_prompt(&request);
    let request = Request::Group { group: group.clone(), request };
    let mut successor_pause = client.config.silence_timeout / 2;
    let mut target = Target::Any;
    // The greatest limit of the attempts that got no answer.
    let mut open_limit = 0;
    loop {
        let sent_limit = AtomicU64::new(open_limit);
        let current_node = AtomicU64::new(if let Target::Node(node) = target { node.0 } else { 0 });
        let call = client.call(&request, target).reporting(&current_node);
        let mut call = adjust(call.timeout(Some(give_up_at.remaining())));
        if is_change {
            call = call.changes_something().named(None, open_limit != 0).following(&sent_limit);
        }
        if let Target::Node(_) = target {
            // A coordinator that is cut off refuses the request, but still answers the probes.
            call = call.until_sent_away();
        }
        let successor =
            successor_of(client, group, (target, is_prompt), &current_node, successor_pause);
        let answer = tokio::select! {
            answer = call.run() => answer,
            error = death_of(client, target) => Err(error),
            node = Box::pin(successor) => {
                open_limit = sent_limit.load(Ordering::Relaxed);
                target = Target::Node(node);
                // If two nodes each claim the group, one of them must get the time to answer.
                successor_pause *= 2;
                continue;
            }
        };
        if matches!(answer, Err(ClientError::Unknown { .. } | ClientError::Unreachable { .. })) {
            open_limit = sent_limit.load(Ordering::Relaxed);
        }
        let moved = match answer {
            Ok(Response::Group(GroupResponse::Refused(GroupRefusal::Moved(to)))) => to,
            Ok(Response::Group(GroupResponse::Refused(refusal))) => {
                return Err(ClientError::Group { group: group.0.clone(), refusal });
            }
            Ok(Response::Group(response)) => return Ok(response),
            Ok(response) => return Err(call.unexpected_response(&response)),
            // The coordinator has only just been added to the ring.
            Err(ClientError::UnknownNode(_)) if !give_up_at.remaining().is_zero() => {
                client.request_refresh();
                None
            }
            // It may be the coordinator that has failed.
            Err(_) if !matches!(target, Target::Any) && !give_up_at.remaining().is_zero() => None,
            Err(error) => return Err(error),
        };
        target = moved.map_or(Target::Any, |node| Target::Node(node.0));
        if moved.is_some() {
            continue;
        }
        if RETRY_PAUSE < give_up_at.remaining() {
            tokio::time::sleep(RETRY_PAUSE).await;
        } else if open_limit == 0 {
            return Err(ClientError::Group {
                group: group.0.clone(),
                refusal: GroupRefusal::Moved(None),
            });
        } else {
            let problem = "the coordinator of the group did not answer".to_owned();
            return Err(ClientError::Unknown { request: call.id(), timeout, problem, last: None });
        }
    }
}
