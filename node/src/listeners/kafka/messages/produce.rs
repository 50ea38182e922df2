//! The messages for producers.

use bytes::Bytes;

use super::Code;
use crate::listeners::kafka::protocol::{Malformed, Reader, Wire, Writer, is_in, messages};
use crate::listeners::kafka::topic_ids::TopicId;

messages! {
    ProduceRequest {
        transaction: Option<String>,
        acks: i16,
        timeout_ms: i32,
        topics: Vec<ProduceTopic>,
    }
    ProduceTopic {
        name: String [..13],
        id: TopicId [13..],
        partitions: Vec<ProducePartition>,
    }
    ProducePartition {
        partition: i32,
        records: Option<Bytes>,
    }
    ProduceResponse {
        topics: Vec<ProducedTopic>,
        throttle_ms: i32,
    }
    ProducedTopic {
        name: String,
        partitions: Vec<ProducedPartition>,
    }
    /// Takes the place of `ProduceResponse` from version 13 on.
    ProduceByIdResponse {
        topics: Vec<ProducedById>,
        throttle_ms: i32,
    }
    ProducedById {
        id: TopicId,
        partitions: Vec<ProducedPartition>,
    }
    ProducedPartition {
        partition: i32,
        error: Code,
        offset: i64,
        appended_ms: i64,
        log_start: i64 [5..],
        record_errors: Vec<RecordError> [8..],
        message: Option<String> [8..],
    }
    RecordError {
        index: i32,
        message: Option<String>,
    }

    InitProducerIdRequest {
        transaction: Option<String>,
        transaction_timeout_ms: i32,
        producer: i64 [3..],
        epoch: i16 [3..],
    }
    InitProducerIdResponse {
        throttle_ms: i32,
        error: Code,
        producer: i64,
        epoch: i16,
    }
}
