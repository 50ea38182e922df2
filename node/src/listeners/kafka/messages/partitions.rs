//! The messages for adding partitions, and for deleting their records.

use super::Code;
use crate::listeners::kafka::protocol::{Malformed, Reader, Wire, Writer, messages};

messages! {
    CreatePartitionsRequest {
        topics: Vec<GrowTopic>,
        timeout_ms: i32,
        only_checks: bool,
    }
    GrowTopic {
        name: String,
        /// How many it is to have in all.
        partitions: i32,
        assignments: Vec<NewReplicas>,
    }
    NewReplicas {
        brokers: Vec<i32>,
    }
    CreatePartitionsResponse {
        throttle_ms: i32,
        topics: Vec<GrownTopic>,
    }
    GrownTopic {
        name: String,
        error: Code,
        message: Option<String>,
    }

    DeleteRecordsRequest {
        topics: Vec<TrimTopic>,
        timeout_ms: i32,
    }
    TrimTopic {
        name: String,
        partitions: Vec<TrimPartition>,
    }
    TrimPartition {
        partition: i32,
        /// -1: the end of the log.
        before: i64,
    }
    DeleteRecordsResponse {
        throttle_ms: i32,
        topics: Vec<TrimmedTopic>,
    }
    TrimmedTopic {
        name: String,
        partitions: Vec<TrimmedPartition>,
    }
    TrimmedPartition {
        partition: i32,
        log_start: i64,
        error: Code,
    }
}
