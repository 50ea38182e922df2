//! The messages for reading logs, and looking up offsets.

use super::Code;
use crate::listeners::kafka::protocol::{Malformed, Pieces, Reader, Wire, Writer, is_in, messages};
use crate::listeners::kafka::topic_ids::TopicId;

messages! {
    FetchRequest {
        replica: i32 [..15],
        wait_ms_max: i32,
        bytes_min: i32,
        bytes_max: i32,
        isolation: i8,
        session: i32 [7..],
        session_epoch: i32 [7..],
        topics: Vec<FetchTopic>,
        forgotten: Vec<ForgottenTopic> [7..],
        rack: String [11..],
    }
    FetchTopic {
        name: String [..13],
        id: TopicId [13..],
        partitions: Vec<FetchPartition>,
    }
    FetchPartition {
        partition: i32,
        leader_epoch: i32 [9..],
        offset: i64,
        last_epoch: i32 [12..],
        log_start: i64 [5..],
        bytes_max: i32,
    }
    ForgottenTopic {
        name: String [..13],
        id: TopicId [13..],
        partitions: Vec<i32>,
    }
    FetchResponse {
        throttle_ms: i32,
        error: Code [7..],
        session: i32 [7..],
        topics: Vec<FetchedTopic>,
    }
    FetchedTopic {
        name: String [..13],
        id: TopicId [13..],
        partitions: Vec<FetchedPartition>,
    }
    FetchedPartition {
        partition: i32,
        error: Code,
        high_watermark: i64,
        last_stable_offset: i64,
        log_start: i64 [5..],
        aborted: Vec<i64>,
        preferred_replica: i32 [11..],
        records: Pieces,
    }

    ListOffsetsRequest {
        replica: i32,
        isolation: i8 [2..],
        topics: Vec<ListOffsetsTopic>,
        timeout_ms: i32 [10..],
    }
    ListOffsetsTopic {
        name: String,
        partitions: Vec<ListOffsetsPartition>,
    }
    ListOffsetsPartition {
        partition: i32,
        leader_epoch: i32 [4..],
        time_ms: i64,
    }
    ListOffsetsResponse {
        throttle_ms: i32 [2..],
        topics: Vec<ListedTopic>,
    }
    ListedTopic {
        name: String,
        partitions: Vec<ListedOffset>,
    }
    ListedOffset {
        partition: i32,
        error: Code,
        time_ms: i64,
        offset: i64,
        leader_epoch: i32 [4..],
    }
}
