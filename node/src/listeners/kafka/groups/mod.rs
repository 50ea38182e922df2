//! Consumer groups, which the core coordinates, as Kafka's clients know them: how members find
//! theirs, join it, stay and leave. `commits` has their offsets, `admin` what tools ask.

pub(super) mod admin;
pub(super) mod commits;
mod hosts;

use starling_wire::codec::{Blob, Text};
use starling_wire::{
    GROUP_SIZE_MAX, GroupProtocol, GroupRefusal, GroupRequest, GroupResponse, Request, Response,
};

use super::messages::{
    Code, ConsumerGroupHeartbeatResponse, Coordinator, FindCoordinatorRequest,
    FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest,
    JoinGroupResponse, JoinedMember, LeaveGroupRequest, LeaveGroupResponse, LeavingMember,
    LeftMember, SyncGroupRequest, SyncGroupResponse,
};
use super::{Kafka, code_of, metadata};
use crate::audit::Origin;
pub(super) use hosts::Hosts;

/// How long reading all groups may take, in milliseconds.
const TIMEOUT_MS: u32 = 10_000;
/// What coordinators are asked for.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const NO_TRANSACTIONS: &str =
    "Starling has no transactions: remove transactional.id, and use at_least_once in Kafka Streams";
/// The first version in which a leader can be told that the assignments stand.
const KEEPS_ASSIGNMENTS: i16 = 9;
/// The first version in which a new member is given its id before it joins (KIP-394).
const GETS_ID_FIRST: i16 = 4;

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

async fn ask(kafka: &Kafka, group: &str, request: GroupRequest) -> Result<GroupResponse, Code> {
    if request != GroupRequest::List && !(1..=GROUP_SIZE_MAX).contains(&group.len()) {
        return Err(Code::InvalidGroupId);
    }
    let request = Request::Group { group: group.into(), request };
    match kafka.session.ask(TIMEOUT_MS, request).await {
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

/// The nodes that coordinate groups.
pub(super) async fn find(
    kafka: &Kafka,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let keys = std::iter::once(&request.key).chain(&request.keys).cloned().collect();
    let mut nodes = kafka.handle.coordinators(keys).await.unwrap_or_default().into_iter();
    let snapshot = kafka.handle.snapshot();
    let mut find = |key: String| {
        let broker =
            nodes.next().flatten().and_then(|node| metadata::broker(snapshot.member(node)?));
        let found = match request.kind {
            GROUP => broker.ok_or((Code::CoordinatorNotAvailable, None)),
            // After this code alone, librdkafka gives up and Java's client shows the message.
            TRANSACTION => Err((Code::ClusterAuthorizationFailed, Some(NO_TRANSACTIONS))),
            _ => Err((Code::InvalidRequest, Some("Starling has no share groups"))),
        };
        let none = Coordinator { key, broker: -1, port: -1, ..Coordinator::default() };
        match found {
            Ok(it) => Coordinator { broker: it.id, host: it.host, port: it.port, ..none },
            Err((error, text)) => Coordinator { error, message: text.map(str::to_owned), ..none },
        }
    };
    // Earlier versions have the one, later ones the others.
    let Coordinator { broker, host, port, error, message, .. } = find(request.key);
    let coordinators = request.keys.into_iter().map(find).collect();
    FindCoordinatorResponse { throttle_ms: 0, error, message, broker, host, port, coordinators }
}

/// Notes that this connection belongs to a member.
fn note_host(kafka: &Kafka, member: &str) {
    if let Some(host) = Origin::current().host() {
        kafka.hosts.note(member, host);
    }
}

fn not_joined(error: Code) -> JoinGroupResponse {
    JoinGroupResponse { error, generation: -1, ..JoinGroupResponse::default() }
}

/// Gives a new member the id with which it joins next.
async fn introduce(kafka: &Kafka, group: &str, client: Text, session_ms: u32) -> JoinGroupResponse {
    match ask(kafka, group, GroupRequest::Introduce { client, session_ms }).await {
        Ok(GroupResponse::Introduced(member)) => {
            note_host(kafka, &member);
            JoinGroupResponse { member: member.0, ..not_joined(Code::MemberIdRequired) }
        }
        other => not_joined(other.err().unwrap_or(Code::Unknown)),
    }
}

/// Makes the client with this name a member.
pub(super) async fn join(
    kafka: &Kafka,
    name: Option<String>,
    request: JoinGroupRequest,
    version: i16,
) -> JoinGroupResponse {
    let client = Text(name.unwrap_or_default());
    let session_ms = u32::try_from(request.session_ms).unwrap_or_default();
    if GETS_ID_FIRST <= version && request.member.is_empty() && request.instance.is_none() {
        return introduce(kafka, &request.group, client, session_ms).await;
    }
    let protocol = |it: super::messages::JoinProtocol| GroupProtocol {
        name: Text(it.name),
        metadata: Blob(it.metadata),
    };
    let kind = request.kind.clone();
    let rebalance_ms = if version == 0 { request.session_ms } else { request.rebalance_ms };
    let join = GroupRequest::Join {
        member: Text(request.member),
        instance: request.instance.map(Text),
        client,
        kind: Text(request.kind),
        protocols: request.protocols.into_iter().map(protocol).collect(),
        session_ms,
        rebalance_ms: u32::try_from(rebalance_ms).unwrap_or_default(),
    };
    match ask(kafka, &request.group, join).await {
        Ok(GroupResponse::Joined { member, generation, leader, protocol, members }) => {
            note_host(kafka, &member);
            let joined = |it: starling_wire::GroupMember| JoinedMember {
                member: it.member.0,
                instance: it.instance.map(|instance| instance.0),
                metadata: it.metadata.0,
            };
            // The successor of a static leader. A client that cannot be told to keep the
            // assignments is left to believe that its predecessor leads.
            let keeps_assignments =
                member != leader && !members.is_empty() && KEEPS_ASSIGNMENTS <= version;
            let leader = if keeps_assignments { member.clone() } else { leader };
            let members = if member == leader { members.0 } else { Vec::new() };
            JoinGroupResponse {
                generation: generation.cast_signed(),
                kind: Some(kind),
                protocol: protocol.0,
                leader: leader.0,
                keeps_assignments,
                member: member.0,
                members: members.into_iter().map(joined).collect(),
                ..JoinGroupResponse::default()
            }
        }
        other => not_joined(other.err().unwrap_or(Code::Unknown)),
    }
}

/// Gives a member its partitions.
pub(super) async fn sync(kafka: &Kafka, request: SyncGroupRequest) -> SyncGroupResponse {
    let assignments = request.assignments.into_iter();
    let sync = GroupRequest::Sync {
        member: Text(request.member),
        generation: request.generation.cast_unsigned(),
        assignments: assignments.map(|it| (Text(it.member), Blob(it.assignment))).collect(),
    };
    let synced = ask(kafka, &request.group, sync).await;
    let error = synced.as_ref().err().copied().unwrap_or_default();
    let assignment = match synced {
        Ok(GroupResponse::Assigned(assignment)) => assignment.0,
        _ => bytes::Bytes::new(),
    };
    let (kind, protocol) = (request.kind, request.protocol);
    SyncGroupResponse { throttle_ms: 0, error, kind, protocol, assignment }
}

/// Keeps a member in its group.
pub(super) async fn heartbeat(kafka: &Kafka, request: HeartbeatRequest) -> HeartbeatResponse {
    let (member, generation) = (Text(request.member.clone()), request.generation.cast_unsigned());
    let heartbeat = GroupRequest::Heartbeat { member, generation };
    let error = ask(kafka, &request.group, heartbeat).await.err().unwrap_or_default();
    if error == Code::None {
        note_host(kafka, &request.member);
    }
    HeartbeatResponse { throttle_ms: 0, error }
}

/// Refuses the newer protocol of groups, as a broker does that has it turned off. If the request were
/// not offered at all, librdkafka would wait for it in silence.
pub(super) fn refuse_newer_protocol() -> ConsumerGroupHeartbeatResponse {
    ConsumerGroupHeartbeatResponse {
        error: Code::UnsupportedVersion,
        message: Some("Starling has only classic groups: set group.protocol=classic".to_owned()),
        assignment: -1,
        ..ConsumerGroupHeartbeatResponse::default()
    }
}

/// Lets members leave.
pub(super) async fn leave(kafka: &Kafka, request: LeaveGroupRequest) -> LeaveGroupResponse {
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
        let error = ask(kafka, &request.group, leave).await.err().unwrap_or_default();
        members.push(LeftMember { member, instance, error });
    }
    let error = members.first().map(|left| left.error).filter(|code| {
        is_single || [Code::NotCoordinator, Code::CoordinatorNotAvailable].contains(code)
    });
    LeaveGroupResponse { throttle_ms: 0, error: error.unwrap_or_default(), members }
}
