//! The messages for creating and deleting topics.

use super::Code;
use crate::listeners::kafka::protocol::{Malformed, Reader, Wire, Writer, is_in, messages};
use crate::listeners::kafka::topic_ids::TopicId;

messages! {
    CreateTopicsRequest {
        topics: Vec<CreateTopic>,
        timeout_ms: i32,
        only_checks: bool,
    }
    CreateTopic {
        name: String,
        partitions: i32,
        replicas: i16,
        assignments: Vec<ReplicaAssignment>,
        settings: Vec<TopicSetting>,
    }
    ReplicaAssignment {
        partition: i32,
        brokers: Vec<i32>,
    }
    TopicSetting {
        name: String,
        value: Option<String>,
    }
    CreateTopicsResponse {
        throttle_ms: i32,
        topics: Vec<CreatedTopic>,
    }
    CreatedTopic {
        name: String,
        id: TopicId [7..],
        error: Code,
        message: Option<String>,
        partitions: i32 [5..],
        replicas: i16 [5..],
        settings: Option<Vec<CreatedSetting>> [5..],
    }
    CreatedSetting {
        name: String,
        value: Option<String>,
        is_read_only: bool,
        source: i8,
        is_secret: bool,
    }

    DeleteTopicsRequest {
        topics: Vec<DeleteTopic> [6..],
        names: Vec<String> [..6],
        timeout_ms: i32,
    }
    DeleteTopic {
        name: Option<String>,
        id: TopicId,
    }
    DeleteTopicsResponse {
        throttle_ms: i32,
        topics: Vec<DeletedTopic>,
    }
    DeletedTopic {
        /// `None` only from version 6 on.
        name: Option<String>,
        id: TopicId [6..],
        error: Code,
        message: Option<String> [5..],
    }
}
