//! The messages for brokers, topics and their partitions.

use super::Code;
use crate::listeners::kafka::protocol::{Malformed, Reader, Wire, Writer, is_in, messages};
use crate::listeners::kafka::topic_ids::TopicId;

messages! {
    MetadataRequest {
        /// `None`, and in version 0 an empty list: all.
        topics: Option<Vec<TopicName>>,
        creates_topics: bool [4..],
        with_cluster_rights: bool [8..11],
        with_topic_rights: bool [8..],
    }
    TopicName {
        id: TopicId [10..],
        name: Option<String>,
    }
    MetadataResponse {
        throttle_ms: i32 [3..],
        brokers: Vec<Broker>,
        cluster: Option<String> [2..],
        controller: i32 [1..],
        topics: Vec<TopicMetadata>,
        cluster_rights: i32 [8..11],
        error: Code [13..],
    }
    Broker {
        id: i32,
        host: String,
        port: i32,
        rack: Option<String> [1..],
    }
    TopicMetadata {
        error: Code,
        /// `None` only from version 12 on.
        name: Option<String>,
        id: TopicId [10..],
        is_internal: bool [1..],
        partitions: Vec<PartitionMetadata>,
        rights: i32 [8..],
    }
    PartitionMetadata {
        error: Code,
        partition: i32,
        leader: i32,
        leader_epoch: i32 [7..],
        replicas: Vec<i32>,
        in_sync: Vec<i32>,
        offline: Vec<i32> [5..],
    }

    DescribeClusterRequest {
        with_rights: bool,
        endpoint_type: i8 [1..],
        with_fenced: bool [2..],
    }
    DescribeClusterResponse {
        throttle_ms: i32,
        error: Code,
        message: Option<String>,
        endpoint_type: i8 [1..],
        cluster: String,
        controller: i32,
        brokers: Vec<DescribedBroker>,
        rights: i32,
    }
    DescribedBroker {
        id: i32,
        host: String,
        port: i32,
        rack: Option<String>,
        is_fenced: bool [2..],
    }
}
