//! What tools ask about groups: describing, listing and deleting them.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use starling_wire::{GroupMember, GroupRequest, GroupResponse, GroupState};

use super::ask;
use crate::listeners::kafka::Kafka;
use crate::listeners::kafka::messages::{
    Code, DeleteGroupsRequest, DeleteGroupsResponse, DeletedGroup, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, DescribedMember, ListGroupsRequest, ListGroupsResponse,
    ListedGroup,
};

/// The state of a group that does not exist.
pub(super) const DEAD: &str = "Dead";
/// The first version in which that is an error as well.
const DEAD_IS_AN_ERROR: i16 = 6;
/// The type of groups whose members assign partitions themselves, as all of ours do.
const CLASSIC: &str = "classic";
/// Groups that are looked at at the same time. The node may have to read each one first.
const GROUPS_AT_ONCE: usize = 16;

/// Shows the members of groups.
pub(in crate::listeners::kafka) async fn describe(
    kafka: &Kafka,
    request: DescribeGroupsRequest,
    version: i16,
) -> DescribeGroupsResponse {
    let names = request.groups.into_iter().collect::<BTreeSet<_>>();
    let groups = stream::iter(names).map(|group| described(kafka, group));
    let mut groups: Vec<_> = groups.buffered(GROUPS_AT_ONCE).collect().await;
    for shown in groups.iter_mut().filter(|it| it.state == DEAD && DEAD_IS_AN_ERROR <= version) {
        shown.error = Code::GroupIdNotFound;
        shown.message = Some(format!("there is no group {}", shown.group));
    }
    DescribeGroupsResponse { throttle_ms: 0, groups }
}

pub(super) async fn described(kafka: &Kafka, group: String) -> DescribedGroup {
    let described = ask(kafka, &group, GroupRequest::Describe).await;
    let mut shown = DescribedGroup { group, rights: i32::MIN, ..DescribedGroup::default() };
    match described {
        Ok(GroupResponse::Described { state, kind, protocol, members }) => {
            state_name(state).clone_into(&mut shown.state);
            (shown.kind, shown.protocol) = (kind.0, protocol.0);
            shown.members = members.0.into_iter().map(|it| member(kafka, it)).collect();
        }
        Err(Code::InvalidGroupId) => DEAD.clone_into(&mut shown.state),
        other => shown.error = other.err().unwrap_or(Code::Unknown),
    }
    // A group that never had members exists by its offsets.
    if shown.state == state_name(GroupState::Empty) && shown.kind.is_empty() {
        match ask(kafka, &shown.group, GroupRequest::Offsets).await {
            Ok(GroupResponse::Offsets(offsets)) if offsets.is_empty() => {
                DEAD.clone_into(&mut shown.state);
            }
            other => shown.error = other.err().unwrap_or_default(),
        }
    }
    shown
}

fn member(kafka: &Kafka, member: GroupMember) -> DescribedMember {
    DescribedMember {
        host: kafka.hosts.text(&member.member),
        member: member.member.0,
        instance: member.instance.map(|instance| instance.0),
        client: member.client.0,
        metadata: member.metadata.0,
        assignment: member.assignment.0,
    }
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
pub(in crate::listeners::kafka) async fn list(
    kafka: &Kafka,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let failed = |error| ListGroupsResponse { error, ..ListGroupsResponse::default() };
    let passes = |filter: &[String], value: &str| {
        filter.is_empty() || filter.iter().any(|it| it.trim().eq_ignore_ascii_case(value))
    };
    let names = match ask(kafka, "", GroupRequest::List).await {
        Ok(GroupResponse::Groups(groups)) if passes(&request.types, CLASSIC) => groups.0,
        other => return failed(other.err().unwrap_or_default()),
    };
    let own = Some(kafka.handle.snapshot().node);
    let names: Vec<String> = names.into_iter().map(|group| group.0).collect();
    let Some(coordinators) = kafka.handle.coordinators(names.clone()).await else {
        return failed(Code::CoordinatorNotAvailable);
    };
    let names = names.into_iter().zip(coordinators).filter(|(_, node)| *node == own);
    let all = stream::iter(names).map(|(group, _)| described(kafka, group));
    let mut all = all.buffered(GROUPS_AT_ONCE);
    let mut groups = Vec::new();
    while let Some(DescribedGroup { error, group, state, kind, .. }) = all.next().await {
        if error != Code::None {
            // After this one, clients ask the same node again.
            return failed(Code::CoordinatorNotAvailable);
        }
        if state != DEAD && passes(&request.states, &state) {
            groups.push(ListedGroup { group, kind, state, group_type: CLASSIC.to_owned() });
        }
    }
    ListGroupsResponse { groups, ..ListGroupsResponse::default() }
}

/// Forgets groups that have no members.
pub(in crate::listeners::kafka) async fn delete(
    kafka: &Kafka,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let mut groups = Vec::new();
    for group in request.groups {
        let error = match ask(kafka, &group, GroupRequest::Delete).await {
            Err(Code::InvalidGroupId) => Code::GroupIdNotFound,
            other => other.err().unwrap_or_default(),
        };
        groups.push(DeletedGroup { group, error, message: None });
    }
    DeleteGroupsResponse { throttle_ms: 0, groups }
}
