//! Consumer groups, which the core coordinates, as Kafka's clients know them.

use std::collections::{BTreeMap, BTreeSet};

use starling_wire::codec::{Blob, Text};
use starling_wire::{
    GroupOffset, GroupProtocol, GroupRefusal, GroupRequest, GroupResponse, GroupState, Request,
    Response,
};

use super::messages::{
    Code, CommittedPartition, CommittedTopic, DeleteGroupsRequest, DeleteGroupsResponse,
    DeletedGroup, DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedMember,
    FetchedOffset, FetchedOffsets, FindCoordinatorRequest, FindCoordinatorResponse,
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, JoinedMember,
    LeaveGroupRequest, LeaveGroupResponse, LeavingMember, LeftMember, ListGroupsResponse,
    ListedGroup, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
    OffsetFetchResponse, SyncGroupRequest, SyncGroupResponse,
};
use super::{Kafka, code_of, metadata};
use crate::doors::local::LocalClient;

/// How long reading all groups may take, in milliseconds.
const TIMEOUT_MS: u32 = 10_000;
/// What a coordinator of transactions is asked for as.
const TRANSACTION: i8 = 1;
/// The only kind of group that Kafka's consumers make.
const CONSUMER: &str = "consumer";

fn refused(refusal: GroupRefusal) -> Code {
    match refusal {
        GroupRefusal::Moved(_) => Code::NotCoordinator,
        GroupRefusal::UnknownMember => Code::UnknownMemberId,
        GroupRefusal::OldGeneration => Code::IllegalGeneration,
        GroupRefusal::Rebalancing => Code::RebalanceInProgress,
        GroupRefusal::OtherProtocol => Code::InconsistentGroupProtocol,
        GroupRefusal::Replaced => Code::FencedInstanceId,
        GroupRefusal::NotEmpty => Code::NonEmptyGroup,
        GroupRefusal::UnknownGroup => Code::GroupIdNotFound,
        GroupRefusal::Full => Code::GroupMaxSizeReached,
    }
}

async fn ask(
    client: &LocalClient,
    group: &str,
    request: GroupRequest,
) -> Result<GroupResponse, Code> {
    let request = Request::Group { group: group.into(), request };
    match client.ask(TIMEOUT_MS, request).await {
        Some(Response::Group(GroupResponse::Refused(refusal))) => Err(refused(refusal)),
        Some(Response::Group(response)) => Ok(response),
        Some(Response::Error(error)) => Err(match code_of(&error) {
            Code::InvalidRequest => Code::InvalidRequest,
            Code::TopicAuthorizationFailed => Code::GroupAuthorizationFailed,
            // Clients look for the coordinator again, and retry.
            _ => Code::CoordinatorNotAvailable,
        }),
        _ => Err(Code::NotCoordinator),
    }
}

/// The node that coordinates a group.
pub(super) fn find(kafka: &Kafka, request: &FindCoordinatorRequest) -> FindCoordinatorResponse {
    let core = kafka.driver.core();
    let broker = core.coordinator(&request.key).and_then(|node| metadata::broker(&core, node));
    let error = match &broker {
        _ if request.kind == TRANSACTION => Code::TransactionalIdAuthorizationFailed,
        None => Code::CoordinatorNotAvailable,
        Some(_) => Code::None,
    };
    let broker = broker.filter(|_| error == Code::None).unwrap_or_default();
    let (broker, host, port) = (broker.id, broker.host, broker.port);
    FindCoordinatorResponse { error, broker, host, port, ..FindCoordinatorResponse::default() }
}

/// Makes the client with this name a member.
pub(super) async fn join(
    client: &LocalClient,
    name: Option<String>,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let protocol = |it: super::messages::JoinProtocol| GroupProtocol {
        name: Text(it.name),
        metadata: Blob(it.metadata),
    };
    let kind = request.kind.clone();
    let join = GroupRequest::Join {
        member: Text(request.member),
        instance: request.instance.map(Text),
        client: Text(name.unwrap_or_default()),
        kind: Text(request.kind),
        protocols: request.protocols.into_iter().map(protocol).collect(),
        session_ms: u32::try_from(request.session_ms).unwrap_or_default(),
        rebalance_ms: u32::try_from(request.rebalance_ms).unwrap_or_default(),
    };
    match ask(client, &request.group, join).await {
        Ok(GroupResponse::Joined { member, generation, leader, protocol, members }) => {
            let joined = |it: starling_wire::GroupMember| JoinedMember {
                member: it.member.0,
                instance: it.instance.map(|instance| instance.0),
                metadata: it.metadata.0,
            };
            JoinGroupResponse {
                generation: generation.cast_signed(),
                kind: Some(kind),
                protocol: protocol.0,
                leader: leader.0,
                member: member.0,
                members: members.0.into_iter().map(joined).collect(),
                ..JoinGroupResponse::default()
            }
        }
        other => JoinGroupResponse {
            error: other.err().unwrap_or(Code::Unknown),
            generation: -1,
            ..JoinGroupResponse::default()
        },
    }
}

/// Gives a member its partitions.
pub(super) async fn sync(client: &LocalClient, request: SyncGroupRequest) -> SyncGroupResponse {
    let assignments = request.assignments.into_iter();
    let sync = GroupRequest::Sync {
        member: Text(request.member),
        generation: request.generation.cast_unsigned(),
        assignments: assignments.map(|it| (Text(it.member), Blob(it.assignment))).collect(),
    };
    let synced = ask(client, &request.group, sync).await;
    let error = synced.as_ref().err().copied().unwrap_or_default();
    let assignment = match synced {
        Ok(GroupResponse::Assigned(assignment)) => assignment.0,
        _ => bytes::Bytes::new(),
    };
    let (kind, protocol) = (request.kind, request.protocol);
    SyncGroupResponse { throttle_ms: 0, error, kind, protocol, assignment }
}

/// Keeps a member in its group.
pub(super) async fn heartbeat(
    client: &LocalClient,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let (member, generation) = (Text(request.member), request.generation.cast_unsigned());
    let heartbeat = GroupRequest::Heartbeat { member, generation };
    let error = ask(client, &request.group, heartbeat).await.err().unwrap_or_default();
    HeartbeatResponse { throttle_ms: 0, error }
}

/// Lets members leave.
pub(super) async fn leave(client: &LocalClient, request: LeaveGroupRequest) -> LeaveGroupResponse {
    let mut leaving = request.members;
    let is_single = !request.member.is_empty();
    if is_single {
        leaving.push(LeavingMember { member: request.member, ..LeavingMember::default() });
    }
    let mut members = Vec::new();
    for LeavingMember { member, instance, .. } in leaving {
        let leave = GroupRequest::Leave {
            member: Text(member.clone()),
            instance: instance.clone().map(Text),
        };
        let error = ask(client, &request.group, leave).await.err().unwrap_or_default();
        members.push(LeftMember { member, instance, error });
    }
    let error = members.first().map(|left| left.error).filter(|code| {
        is_single || [Code::NotCoordinator, Code::CoordinatorNotAvailable].contains(code)
    });
    LeaveGroupResponse { throttle_ms: 0, error: error.unwrap_or_default(), members }
}

/// Remembers how far a group is.
pub(super) async fn commit(
    kafka: &Kafka,
    client: &LocalClient,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let mut offsets = Vec::new();
    for topic in &request.topics {
        let Some(id) = kafka.id_of(&topic.name) else { continue };
        for it in &topic.partitions {
            offsets.push(GroupOffset {
                keyspace: topic.name.as_str().into(),
                id,
                partition: it.partition.cast_unsigned(),
                offset: u64::try_from(it.offset).unwrap_or_default(),
                note: it.note.as_deref().unwrap_or_default().into(),
            });
        }
    }
    // Who assigns partitions without the group has no generation.
    let member = u32::try_from(request.generation).ok();
    let member = member.map(|generation| (Text(request.member), generation));
    let commit = GroupRequest::Commit { member, offsets: offsets.into() };
    let error = ask(client, &request.group, commit).await.err().unwrap_or_default();
    let committed = |topic: super::messages::CommitTopic| {
        let is_known = kafka.id_of(&topic.name).is_some();
        let error = if is_known { error } else { Code::UnknownTopicOrPartition };
        let partitions = topic.partitions.into_iter();
        CommittedTopic {
            name: topic.name,
            partitions: partitions
                .map(|it| CommittedPartition { partition: it.partition, error })
                .collect(),
        }
    };
    OffsetCommitResponse {
        throttle_ms: 0,
        topics: request.topics.into_iter().map(committed).collect(),
    }
}

/// Tells how far a group is.
pub(super) async fn offsets(
    kafka: &Kafka,
    client: &LocalClient,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let (known, error) = match ask(client, &request.group, GroupRequest::Offsets).await {
        Ok(GroupResponse::Offsets(offsets)) => (offsets.0, Code::None),
        other => (Vec::new(), other.err().unwrap_or(Code::Unknown)),
    };
    let mut by_topic = BTreeMap::<String, BTreeMap<i32, GroupOffset>>::new();
    for offset in known.into_iter().filter(|it| kafka.id_of(&it.keyspace.0) == Some(it.id)) {
        let partitions = by_topic.entry(offset.keyspace.0.clone()).or_default();
        partitions.insert(offset.partition.cast_signed(), offset);
    }
    let fetched = |partition: i32, offset: Option<GroupOffset>| FetchedOffset {
        partition,
        offset: offset.as_ref().map_or(-1, |it| it.offset.cast_signed()),
        leader_epoch: -1,
        note: Some(offset.map(|it| it.note.0).unwrap_or_default()),
        error,
    };
    let topics = match request.topics {
        Some(topics) => topics
            .into_iter()
            .map(|topic| {
                let mut known = by_topic.remove(&topic.name).unwrap_or_default();
                let partitions = topic.partitions.into_iter();
                FetchedOffsets {
                    name: topic.name,
                    partitions: partitions.map(|it| fetched(it, known.remove(&it))).collect(),
                }
            })
            .collect(),
        None => by_topic
            .into_iter()
            .map(|(name, offsets)| FetchedOffsets {
                name,
                partitions: offsets
                    .into_iter()
                    .map(|(it, offset)| fetched(it, Some(offset)))
                    .collect(),
            })
            .collect(),
    };
    OffsetFetchResponse { throttle_ms: 0, topics, error }
}

/// Shows the members of groups.
pub(super) async fn describe(
    client: &LocalClient,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let mut groups = Vec::new();
    for group in request.groups.into_iter().collect::<BTreeSet<_>>() {
        let described = ask(client, &group, GroupRequest::Describe).await;
        let mut shown = DescribedGroup { group, rights: i32::MIN, ..DescribedGroup::default() };
        match described {
            Ok(GroupResponse::Described { state, kind, protocol, members }) => {
                state_name(state).clone_into(&mut shown.state);
                (shown.kind, shown.protocol) = (kind.0, protocol.0);
                let member = |it: starling_wire::GroupMember| DescribedMember {
                    member: it.member.0,
                    instance: it.instance.map(|instance| instance.0),
                    client: it.client.0,
                    host: String::new(),
                    metadata: it.metadata.0,
                    assignment: it.assignment.0,
                };
                shown.members = members.0.into_iter().map(member).collect();
            }
            other => shown.error = other.err().unwrap_or(Code::Unknown),
        }
        groups.push(shown);
    }
    DescribeGroupsResponse { throttle_ms: 0, groups }
}

fn state_name(state: GroupState) -> &'static str {
    match state {
        GroupState::Empty => "Empty",
        GroupState::Joining => "PreparingRebalance",
        GroupState::Assigning => "CompletingRebalance",
        GroupState::Stable => "Stable",
    }
}

/// Shows the groups that this node coordinates. Clients ask every node.
pub(super) async fn list(kafka: &Kafka, client: &LocalClient) -> ListGroupsResponse {
    let groups = match ask(client, "", GroupRequest::List).await {
        Ok(GroupResponse::Groups(groups)) => groups.0,
        other => {
            let error = other.err().unwrap_or(Code::Unknown);
            return ListGroupsResponse { error, ..ListGroupsResponse::default() };
        }
    };
    let core = kafka.driver.core();
    let own = groups.into_iter().filter(|group| core.coordinator(group) == Some(core.node()));
    let listed = own.map(|group| ListedGroup {
        group: group.0,
        kind: CONSUMER.to_owned(),
        state: "Unknown".to_owned(),
    });
    ListGroupsResponse { groups: listed.collect(), ..ListGroupsResponse::default() }
}

/// Forgets groups that have no members.
pub(super) async fn delete(
    client: &LocalClient,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let mut groups = Vec::new();
    for group in request.groups {
        let error = ask(client, &group, GroupRequest::Delete).await.err().unwrap_or_default();
        groups.push(DeletedGroup { group, error });
    }
    DeleteGroupsResponse { throttle_ms: 0, groups }
}
