//! The messages of Kafka's protocol that the node serves, and their versions.
//!
//! Tagged fields are left out: all of them are optional.

use bytes::Bytes;

use super::protocol::{Malformed, Reader, Wire, Writer, is_in, messages};
use super::topic_ids::TopicId;

/// A kind of request and its versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Api {
    pub(super) key: i16,
    pub(super) versions: (i16, i16),
    /// The first version with compact lengths and tagged fields.
    pub(super) flexible_from: i16,
}

pub(super) const PRODUCE: i16 = 0;
pub(super) const FETCH: i16 = 1;
pub(super) const LIST_OFFSETS: i16 = 2;
pub(super) const METADATA: i16 = 3;
pub(super) const OFFSET_COMMIT: i16 = 8;
pub(super) const OFFSET_FETCH: i16 = 9;
pub(super) const FIND_COORDINATOR: i16 = 10;
pub(super) const JOIN_GROUP: i16 = 11;
pub(super) const HEARTBEAT: i16 = 12;
pub(super) const LEAVE_GROUP: i16 = 13;
pub(super) const SYNC_GROUP: i16 = 14;
pub(super) const DESCRIBE_GROUPS: i16 = 15;
pub(super) const LIST_GROUPS: i16 = 16;
pub(super) const SASL_HANDSHAKE: i16 = 17;
pub(super) const API_VERSIONS: i16 = 18;
pub(super) const CREATE_TOPICS: i16 = 19;
pub(super) const DELETE_TOPICS: i16 = 20;
pub(super) const INIT_PRODUCER_ID: i16 = 22;
pub(super) const DESCRIBE_CONFIGS: i16 = 32;
pub(super) const SASL_AUTHENTICATE: i16 = 36;
pub(super) const DELETE_GROUPS: i16 = 42;
pub(super) const DESCRIBE_CLUSTER: i16 = 60;

/// Everything that is served, each in the versions that Apache Kafka 4.4 serves.
pub(super) const APIS: [Api; 22] = [
    api(PRODUCE, (3, 13), 9),
    api(FETCH, (4, 18), 12),
    api(LIST_OFFSETS, (1, 11), 6),
    api(METADATA, (0, 13), 9),
    api(OFFSET_COMMIT, (2, 10), 8),
    api(OFFSET_FETCH, (1, 10), 6),
    api(FIND_COORDINATOR, (0, 6), 3),
    api(JOIN_GROUP, (0, 9), 6),
    api(HEARTBEAT, (0, 4), 4),
    api(LEAVE_GROUP, (0, 5), 4),
    api(SYNC_GROUP, (0, 5), 4),
    api(DESCRIBE_GROUPS, (0, 6), 5),
    api(LIST_GROUPS, (0, 5), 3),
    api(SASL_HANDSHAKE, (0, 1), i16::MAX),
    api(API_VERSIONS, (0, 5), 3),
    api(CREATE_TOPICS, (2, 7), 5),
    api(DELETE_TOPICS, (1, 6), 4),
    api(INIT_PRODUCER_ID, (0, 5), 2),
    api(DESCRIBE_CONFIGS, (1, 4), 4),
    api(SASL_AUTHENTICATE, (0, 2), 2),
    api(DELETE_GROUPS, (0, 3), 2),
    api(DESCRIBE_CLUSTER, (0, 2), 0),
];

const fn api(key: i16, versions: (i16, i16), flexible_from: i16) -> Api {
    Api { key, versions, flexible_from }
}

impl Api {
    pub(super) fn of(key: i16) -> Option<Self> {
        APIS.into_iter().find(|api| api.key == key)
    }

    /// The versions to advertise. librdkafka compresses batches only for brokers that have had
    /// Produce from its beginning.
    pub(super) fn advertised(self) -> (i16, i16) {
        let (first, last) = self.versions;
        (if self.key == PRODUCE { 0 } else { first }, last)
    }
}

/// What became of a request. The numbers are Kafka's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(i16)]
pub(super) enum Code {
    Unknown = -1,
    #[default]
    None = 0,
    OffsetOutOfRange = 1,
    CorruptMessage = 2,
    UnknownTopicOrPartition = 3,
    LeaderNotAvailable = 5,
    NotLeaderOrFollower = 6,
    RequestTimedOut = 7,
    MessageTooLarge = 10,
    CoordinatorNotAvailable = 15,
    NotCoordinator = 16,
    InvalidTopic = 17,
    NotEnoughReplicas = 19,
    InvalidRequiredAcks = 21,
    IllegalGeneration = 22,
    InconsistentGroupProtocol = 23,
    InvalidGroupId = 24,
    UnknownMemberId = 25,
    RebalanceInProgress = 27,
    TopicAuthorizationFailed = 29,
    GroupAuthorizationFailed = 30,
    UnsupportedSaslMechanism = 33,
    IllegalSaslState = 34,
    UnsupportedVersion = 35,
    TopicAlreadyExists = 36,
    InvalidPartitions = 37,
    InvalidReplicationFactor = 38,
    InvalidReplicaAssignment = 39,
    InvalidConfig = 40,
    InvalidRequest = 42,
    UnsupportedForMessageFormat = 43,
    PolicyViolation = 44,
    OutOfOrderSequenceNumber = 45,
    InvalidProducerEpoch = 47,
    TransactionalIdAuthorizationFailed = 53,
    StorageError = 56,
    SaslAuthenticationFailed = 58,
    NonEmptyGroup = 68,
    GroupIdNotFound = 69,
    UnsupportedCompressionType = 76,
    GroupMaxSizeReached = 81,
    FencedInstanceId = 82,
    InvalidRecord = 87,
    UnknownTopicId = 100,
    MismatchedEndpointType = 114,
    UnsupportedEndpointType = 115,
    RebootstrapRequired = 129,
}

impl Wire for Code {
    /// Requests contain no codes.
    fn read(_: &mut Reader, _: i16) -> Result<Self, Malformed> {
        Err(Malformed("a code is not part of any request"))
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        (*self as i16).write(writer, version);
    }
}

messages! {
    /// Precedes every request. The client's name never has a compact length: it is read apart.
    RequestHeader {
        api: i16,
        version: i16,
        correlation: i32,
    }

    ApiVersionsRequest {
        software: String [3..],
        software_version: String [3..],
        /// Where the client believes that it has connected to, if it knows.
        cluster: Option<String> [5..],
        broker: i32 [5..],
    }
    ApiVersionsResponse {
        error: Code,
        apis: Vec<ApiVersion>,
        throttle_ms: i32 [1..],
    }
    ApiVersion {
        key: i16,
        first: i16,
        last: i16,
    }

    SaslHandshakeRequest {
        mechanism: String,
    }
    SaslHandshakeResponse {
        error: Code,
        mechanisms: Vec<String>,
    }
    SaslAuthenticateRequest {
        bytes: Bytes,
    }
    SaslAuthenticateResponse {
        error: Code,
        message: Option<String>,
        bytes: Bytes,
        lifetime_ms: i64 [1..],
    }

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
        records: Option<Bytes>,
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

    DescribeConfigsRequest {
        resources: Vec<ConfigResource>,
        with_synonyms: bool,
        with_documentation: bool [3..],
    }
    ConfigResource {
        kind: i8,
        name: String,
        settings: Option<Vec<String>>,
    }
    DescribeConfigsResponse {
        throttle_ms: i32,
        resources: Vec<DescribedResource>,
    }
    DescribedResource {
        error: Code,
        message: Option<String>,
        kind: i8,
        name: String,
        settings: Vec<DescribedSetting>,
    }
    DescribedSetting {
        name: String,
        value: Option<String>,
        is_read_only: bool,
        source: i8,
        is_secret: bool,
        synonyms: Vec<i8>,
        kind: i8 [3..],
        documentation: Option<String> [3..],
    }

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
