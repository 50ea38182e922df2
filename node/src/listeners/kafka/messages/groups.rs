//! The messages for the members of consumer groups.

use bytes::Bytes;

use super::Code;
use crate::listeners::kafka::protocol::{Malformed, Reader, Wire, Writer, is_in, messages};

messages! {
    FindCoordinatorRequest {
        key: String [..4],
        /// 0: a group, 1: a transaction.
        kind: i8 [1..],
        keys: Vec<String> [4..],
    }
    FindCoordinatorResponse {
        throttle_ms: i32 [1..],
        error: Code [..4],
        message: Option<String> [1..4],
        broker: i32 [..4],
        host: String [..4],
        port: i32 [..4],
        coordinators: Vec<Coordinator> [4..],
    }
    Coordinator {
        key: String,
        broker: i32,
        host: String,
        port: i32,
        error: Code,
        message: Option<String>,
    }

    JoinGroupRequest {
        group: String,
        session_ms: i32,
        rebalance_ms: i32 [1..],
        member: String,
        instance: Option<String> [5..],
        kind: String,
        protocols: Vec<JoinProtocol>,
        reason: Option<String> [8..],
    }
    JoinProtocol {
        name: String,
        metadata: Bytes,
    }
    JoinGroupResponse {
        throttle_ms: i32 [2..],
        error: Code,
        generation: i32,
        kind: Option<String> [7..],
        protocol: String,
        leader: String,
        keeps_assignments: bool [9..],
        member: String,
        members: Vec<JoinedMember>,
    }
    JoinedMember {
        member: String,
        instance: Option<String> [5..],
        metadata: Bytes,
    }

    SyncGroupRequest {
        group: String,
        generation: i32,
        member: String,
        instance: Option<String> [3..],
        kind: Option<String> [5..],
        protocol: Option<String> [5..],
        assignments: Vec<SyncAssignment>,
    }
    SyncAssignment {
        member: String,
        assignment: Bytes,
    }
    SyncGroupResponse {
        throttle_ms: i32 [1..],
        error: Code,
        kind: Option<String> [5..],
        protocol: Option<String> [5..],
        assignment: Bytes,
    }

    HeartbeatRequest {
        group: String,
        generation: i32,
        member: String,
        instance: Option<String> [3..],
    }
    HeartbeatResponse {
        throttle_ms: i32 [1..],
        error: Code,
    }

    /// The answer to a member of the newer kind of groups, whose request is not read.
    ConsumerGroupHeartbeatResponse {
        throttle_ms: i32,
        error: Code,
        message: Option<String>,
        member: Option<String>,
        member_epoch: i32,
        interval_ms: i32,
        /// -1: none follows.
        assignment: i8,
    }

    LeaveGroupRequest {
        group: String,
        member: String [..3],
        members: Vec<LeavingMember> [3..],
    }
    LeavingMember {
        member: String,
        instance: Option<String>,
        reason: Option<String> [5..],
    }
    LeaveGroupResponse {
        throttle_ms: i32 [1..],
        error: Code,
        members: Vec<LeftMember> [3..],
    }
    LeftMember {
        member: String,
        instance: Option<String>,
        error: Code,
    }
}
