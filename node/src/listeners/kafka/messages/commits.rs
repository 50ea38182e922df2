//! The messages for the offsets of consumer groups.

use super::Code;
use crate::listeners::kafka::protocol::{Malformed, Reader, Wire, Writer, is_in, messages};
use crate::listeners::kafka::topic_ids::TopicId;

messages! {
    OffsetCommitRequest {
        group: String,
        generation: i32,
        member: String,
        instance: Option<String> [7..],
        retention_ms: i64 [..5],
        topics: Vec<CommitTopic>,
    }
    CommitTopic {
        name: String [..10],
        id: TopicId [10..],
        partitions: Vec<CommitPartition>,
    }
    CommitPartition {
        partition: i32,
        offset: i64,
        leader_epoch: i32 [6..],
        note: Option<String>,
    }
    OffsetCommitResponse {
        throttle_ms: i32 [3..],
        topics: Vec<CommittedTopic>,
    }
    CommittedTopic {
        name: String [..10],
        id: TopicId [10..],
        partitions: Vec<CommittedPartition>,
    }
    CommittedPartition {
        partition: i32,
        error: Code,
    }

    OffsetDeleteRequest {
        group: String,
        topics: Vec<OffsetDeleteTopic>,
    }
    OffsetDeleteTopic {
        name: String,
        partitions: Vec<i32>,
    }
    OffsetDeleteResponse {
        error: Code,
        throttle_ms: i32,
        topics: Vec<CommittedTopic>,
    }

    OffsetFetchRequest {
        group: String [..8],
        /// `None`: all.
        topics: Option<Vec<OffsetFetchTopic>> [..8],
        groups: Vec<OffsetFetchGroup> [8..],
        only_stable: bool [7..],
    }
    OffsetFetchGroup {
        group: String,
        member: Option<String> [9..],
        member_epoch: i32 [9..],
        /// `None`: all.
        topics: Option<Vec<OffsetFetchTopic>>,
    }
    OffsetFetchTopic {
        name: String [..10],
        id: TopicId [10..],
        partitions: Vec<i32>,
    }
    OffsetFetchResponse {
        throttle_ms: i32 [3..],
        topics: Vec<FetchedOffsets> [..8],
        error: Code [2..8],
        groups: Vec<FetchedGroup> [8..],
    }
    FetchedGroup {
        group: String,
        topics: Vec<FetchedOffsets>,
        error: Code,
    }
    FetchedOffsets {
        name: String [..10],
        id: TopicId [10..],
        partitions: Vec<FetchedOffset>,
    }
    FetchedOffset {
        partition: i32,
        offset: i64,
        leader_epoch: i32 [5..],
        note: Option<String>,
        error: Code,
    }
}
