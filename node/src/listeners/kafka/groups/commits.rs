//! The offsets that groups commit.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::groups::CONSUMER;
use starling_core::groups::records::NO_OFFSET;
use starling_wire::codec::Text;
use starling_wire::{GroupOffset, GroupRequest, GroupResponse};

use super::{admin, ask};
use crate::listeners::kafka::Kafka;
use crate::listeners::kafka::messages::{
    Code, CommitPartition, CommitTopic, CommittedPartition, CommittedTopic, FetchedGroup,
    FetchedOffset, FetchedOffsets, OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetFetchRequest, OffsetFetchResponse, OffsetFetchTopic,
};

/// The first version that asks for the offsets of several groups.
const SEVERAL_GROUPS: i16 = 8;

/// Remembers how far a group is in partitions that exist. A negative offset takes a commit back.
pub(in crate::listeners::kafka) async fn commit(
    kafka: &Kafka,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let no_offset =
        if kafka.handle.snapshot().features().has_offset_deletion() { NO_OFFSET } else { 0 };
    let (mut offsets, mut topics) = (Vec::new(), Vec::new());
    for topic in request.topics {
        let name = kafka.topic_name(&topic.name, topic.id);
        let found = name.and_then(|name| Ok((kafka.readable(&name)?, name)));
        let mut partitions = Vec::new();
        for it in topic.partitions {
            let partition = it.partition.cast_unsigned();
            let error = match &found {
                Ok((keyspace, name)) if partition < keyspace.partitions() => {
                    offsets.push(GroupOffset {
                        keyspace: name.as_str().into(),
                        id: keyspace.id.0,
                        partition,
                        offset: u64::try_from(it.offset).unwrap_or(no_offset),
                        note: Text(it.note.unwrap_or_default()),
                    });
                    Code::None
                }
                Ok(_) => Code::UnknownTopicOrPartition,
                Err(code) => code.for_commits(),
            };
            partitions.push(CommittedPartition { partition: it.partition, error });
        }
        topics.push(CommittedTopic { name: topic.name, id: topic.id, partitions });
    }
    // A commit of nothing would make a group.
    if !offsets.is_empty() {
        // Who assigns partitions without the group has no generation.
        let member = u32::try_from(request.generation).ok();
        let member = member.map(|generation| (Text(request.member), generation));
        let commit = GroupRequest::Commit { member, offsets: offsets.into() };
        let error = ask(kafka, &request.group, commit).await.err().unwrap_or_default();
        let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        partitions.filter(|it| it.error == Code::None).for_each(|it| it.error = error);
    }
    OffsetCommitResponse { throttle_ms: 0, topics }
}

/// Takes back the commits of partitions in topics that no member of the group is subscribed to.
pub(in crate::listeners::kafka) async fn delete(
    kafka: &Kafka,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let failed = |error| OffsetDeleteResponse { error, ..OffsetDeleteResponse::default() };
    let group = admin::described(kafka, request.group).await;
    match group.error {
        Code::None if group.state == admin::DEAD => return failed(Code::GroupIdNotFound),
        Code::None if !kafka.handle.snapshot().features().has_offset_deletion() => {
            return failed(Code::UnsupportedVersion);
        }
        Code::None if !group.members.is_empty() && group.kind != CONSUMER => {
            return failed(Code::NonEmptyGroup);
        }
        Code::None => {}
        error => return failed(error),
    }
    let mut topics = Vec::new();
    // A commit for each topic, as the coordinator takes or refuses a commit as a whole.
    for topic in request.topics {
        let none = |partition| CommitPartition { partition, offset: -1, ..Default::default() };
        let partitions = topic.partitions.into_iter().map(none).collect();
        let request = OffsetCommitRequest {
            group: group.group.clone(),
            generation: -1,
            topics: vec![CommitTopic { name: topic.name, partitions, ..CommitTopic::default() }],
            ..OffsetCommitRequest::default()
        };
        topics.extend(commit(kafka, request).await.topics);
    }
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        match partition.error {
            Code::IllegalGeneration => partition.error = Code::GroupSubscribedToTopic,
            // Clients look for the coordinator again only if the whole request says so.
            Code::NotCoordinator
            | Code::CoordinatorNotAvailable
            | Code::CoordinatorLoadInProgress => return failed(partition.error),
            _ => {}
        }
    }
    OffsetDeleteResponse { topics, ..OffsetDeleteResponse::default() }
}

/// Tells how far groups are.
pub(in crate::listeners::kafka) async fn offsets(
    kafka: &Kafka,
    request: OffsetFetchRequest,
    version: i16,
) -> OffsetFetchResponse {
    if version < SEVERAL_GROUPS {
        let FetchedGroup { topics, error, .. } =
            of_group(kafka, request.group, request.topics).await;
        return OffsetFetchResponse { topics, error, ..OffsetFetchResponse::default() };
    }
    let (mut groups, mut named) = (Vec::new(), BTreeSet::new());
    for it in request.groups {
        // The offsets may be many times larger than the name.
        if named.insert(it.group.clone()) {
            groups.push(of_group(kafka, it.group, it.topics).await);
        }
    }
    OffsetFetchResponse { groups, ..OffsetFetchResponse::default() }
}

/// The offsets of a group in these topics; `None`: in all.
async fn of_group(
    kafka: &Kafka,
    group: String,
    topics: Option<Vec<OffsetFetchTopic>>,
) -> FetchedGroup {
    // A consumer would take it that nothing is committed in a topic that this node has yet to hear of.
    let is_unheard = |topic: &OffsetFetchTopic| {
        let name = kafka.topic_name(&topic.name, topic.id);
        let found = name.and_then(|name| kafka.keyspace(kafka.table_of(&name).unwrap_or(&name)));
        matches!(found, Err(Code::NotLeaderOrFollower))
    };
    let (known, error) = match ask(kafka, &group, GroupRequest::Offsets).await {
        Ok(_) if topics.iter().flatten().any(is_unheard) => {
            (Vec::new(), Code::CoordinatorLoadInProgress)
        }
        Ok(GroupResponse::Offsets(offsets)) => (offsets.0, Code::None),
        // No group has such a name, so it has no offsets.
        Err(Code::InvalidGroupId) => (Vec::new(), Code::None),
        other => (Vec::new(), other.err().unwrap_or(Code::Unknown)),
    };
    let mut by_topic = BTreeMap::<String, BTreeMap<i32, GroupOffset>>::new();
    for offset in known.into_iter().filter(|it| kafka.id_of(&it.keyspace.0) == Some(it.id)) {
        let partitions = by_topic.entry(offset.keyspace.0.clone()).or_default();
        partitions.insert(offset.partition.cast_signed(), offset);
    }
    let topics = topics.unwrap_or_else(|| {
        let all = by_topic.iter().map(|(name, offsets)| OffsetFetchTopic {
            name: name.clone(),
            id: kafka.topic_id(name),
            partitions: offsets.keys().copied().collect(),
        });
        all.collect()
    });
    let fetch = |OffsetFetchTopic { name, id, partitions }| {
        let (mut known, error) = match kafka.topic_name(&name, id) {
            Ok(name) => (by_topic.remove(&name).unwrap_or_default(), error),
            Err(code) => (BTreeMap::new(), code.for_commits()),
        };
        let partitions = partitions.into_iter().map(|partition| {
            let offset = known.remove(&partition);
            FetchedOffset {
                partition,
                offset: offset.as_ref().map_or(-1, |it| it.offset.cast_signed()),
                leader_epoch: -1,
                note: Some(offset.map_or_default(|it| it.note.0)),
                error,
            }
        });
        FetchedOffsets { name, id, partitions: partitions.collect() }
    };
    FetchedGroup { group, topics: topics.into_iter().map(fetch).collect(), error }
}
