//! Fuzz target: the decoders of Kafka's requests. The feature `fuzzing` is only for `fuzz/`.
//!
//! Invariants:
//!
//! - Any bytes give a result, never a panic.
//! - A request that decodes is the same after it is encoded and decoded again.

use std::fmt::Debug;

use bytes::Bytes;

use super::answer::{Asked, Parsed, parse_with};
use super::messages::{self, Code};
use super::protocol::{Reader, Wire, Writer};

/// A request with its header, without the size before it. Returns whether it is valid.
pub fn kafka_request(data: &[u8]) -> bool {
    let asked = match parse_with(Bytes::copy_from_slice(data), &|_| Code::None) {
        Ok(Parsed::Request(asked)) => asked,
        Ok(Parsed::Answered(_)) => return true,
        Err(_) => return false,
    };
    match asked.api.key {
        messages::PRODUCE => body::<messages::ProduceRequest>(asked),
        messages::FETCH => body::<messages::FetchRequest>(asked),
        messages::LIST_OFFSETS => body::<messages::ListOffsetsRequest>(asked),
        messages::METADATA => body::<messages::MetadataRequest>(asked),
        messages::OFFSET_COMMIT => body::<messages::OffsetCommitRequest>(asked),
        messages::OFFSET_FETCH => body::<messages::OffsetFetchRequest>(asked),
        messages::FIND_COORDINATOR => body::<messages::FindCoordinatorRequest>(asked),
        messages::JOIN_GROUP => body::<messages::JoinGroupRequest>(asked),
        messages::HEARTBEAT => body::<messages::HeartbeatRequest>(asked),
        messages::LEAVE_GROUP => body::<messages::LeaveGroupRequest>(asked),
        messages::SYNC_GROUP => body::<messages::SyncGroupRequest>(asked),
        messages::DESCRIBE_GROUPS => body::<messages::DescribeGroupsRequest>(asked),
        messages::LIST_GROUPS => body::<messages::ListGroupsRequest>(asked),
        messages::SASL_HANDSHAKE => body::<messages::SaslHandshakeRequest>(asked),
        messages::CREATE_TOPICS => body::<messages::CreateTopicsRequest>(asked),
        messages::DELETE_TOPICS => body::<messages::DeleteTopicsRequest>(asked),
        messages::DELETE_RECORDS => body::<messages::DeleteRecordsRequest>(asked),
        messages::INIT_PRODUCER_ID => body::<messages::InitProducerIdRequest>(asked),
        messages::DESCRIBE_ACLS => body::<messages::AclFilter>(asked),
        messages::CREATE_ACLS | messages::DELETE_ACLS => body::<messages::ChangeAclsRequest>(asked),
        messages::DESCRIBE_CONFIGS => body::<messages::DescribeConfigsRequest>(asked),
        messages::ALTER_CONFIGS => body::<messages::AlterConfigsRequest>(asked),
        messages::DESCRIBE_LOG_DIRS => body::<messages::DescribeLogDirsRequest>(asked),
        messages::SASL_AUTHENTICATE => body::<messages::SaslAuthenticateRequest>(asked),
        messages::CREATE_PARTITIONS => body::<messages::CreatePartitionsRequest>(asked),
        messages::DELETE_GROUPS => body::<messages::DeleteGroupsRequest>(asked),
        messages::INCREMENTAL_ALTER_CONFIGS => {
            body::<messages::IncrementalAlterConfigsRequest>(asked)
        }
        messages::OFFSET_DELETE => body::<messages::OffsetDeleteRequest>(asked),
        messages::DESCRIBE_USERS => body::<messages::DescribeUsersRequest>(asked),
        messages::ALTER_USERS => body::<messages::AlterUsersRequest>(asked),
        messages::DESCRIBE_CLUSTER => body::<messages::DescribeClusterRequest>(asked),
        // The node answers these without reading them.
        messages::DESCRIBE_CLIENT_QUOTAS | messages::CONSUMER_GROUP_HEARTBEAT => true,
        key => panic!("request {key} is served but not fuzzed: add it here"),
    }
}

fn body<T: Wire + PartialEq + Debug>(Asked { version, mut reader, .. }: Asked) -> bool {
    let Ok(request) = T::read(&mut reader, version) else { return false };
    let mut writer = Writer { flexible: reader.flexible, ..Writer::default() };
    request.write(&mut writer, version);
    let mut again = Reader::new(writer.bytes.into());
    again.flexible = reader.flexible;
    assert_eq!(T::read(&mut again, version), Ok(request));
    assert!(again.bytes.is_empty());
    true
}
