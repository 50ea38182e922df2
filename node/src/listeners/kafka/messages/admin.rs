//! The messages for what tools ask about consumer groups.

use bytes::Bytes;

use super::Code;
use crate::listeners::kafka::protocol::{Malformed, Reader, Wire, Writer, is_in, messages};

messages! {
    DescribeGroupsRequest {
        groups: Vec<String>,
        with_rights: bool [3..],
    }
    DescribeGroupsResponse {
        throttle_ms: i32 [1..],
        groups: Vec<DescribedGroup>,
    }
    DescribedGroup {
        error: Code,
        message: Option<String> [6..],
        group: String,
        state: String,
        kind: String,
        protocol: String,
        members: Vec<DescribedMember>,
        rights: i32 [3..],
    }
    DescribedMember {
        member: String,
        instance: Option<String> [4..],
        client: String,
        host: String,
        metadata: Bytes,
        assignment: Bytes,
    }

    ListGroupsRequest {
        /// Empty: all.
        states: Vec<String> [4..],
        /// Empty: all.
        types: Vec<String> [5..],
    }
    ListGroupsResponse {
        throttle_ms: i32 [1..],
        error: Code,
        groups: Vec<ListedGroup>,
    }
    ListedGroup {
        group: String,
        kind: String,
        state: String [4..],
        group_type: String [5..],
    }

    DeleteGroupsRequest {
        groups: Vec<String>,
    }
    DeleteGroupsResponse {
        throttle_ms: i32,
        groups: Vec<DeletedGroup>,
    }
    DeletedGroup {
        group: String,
        error: Code,
        message: Option<String> [3..],
    }
}
