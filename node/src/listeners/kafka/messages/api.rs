//! The kinds of requests that are served, and their versions.

/// A kind of request and its versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::listeners::kafka) struct Api {
    pub(in crate::listeners::kafka) key: i16,
    pub(in crate::listeners::kafka) versions: (i16, i16),
    /// The first version with compact lengths and tagged fields.
    pub(in crate::listeners::kafka) flexible_from: i16,
}

pub(in crate::listeners::kafka) const PRODUCE: i16 = 0;
pub(in crate::listeners::kafka) const FETCH: i16 = 1;
pub(in crate::listeners::kafka) const LIST_OFFSETS: i16 = 2;
pub(in crate::listeners::kafka) const METADATA: i16 = 3;
pub(in crate::listeners::kafka) const OFFSET_COMMIT: i16 = 8;
pub(in crate::listeners::kafka) const OFFSET_FETCH: i16 = 9;
pub(in crate::listeners::kafka) const FIND_COORDINATOR: i16 = 10;
pub(in crate::listeners::kafka) const JOIN_GROUP: i16 = 11;
pub(in crate::listeners::kafka) const HEARTBEAT: i16 = 12;
pub(in crate::listeners::kafka) const LEAVE_GROUP: i16 = 13;
pub(in crate::listeners::kafka) const SYNC_GROUP: i16 = 14;
pub(in crate::listeners::kafka) const DESCRIBE_GROUPS: i16 = 15;
pub(in crate::listeners::kafka) const LIST_GROUPS: i16 = 16;
pub(in crate::listeners::kafka) const SASL_HANDSHAKE: i16 = 17;
pub(in crate::listeners::kafka) const API_VERSIONS: i16 = 18;
pub(in crate::listeners::kafka) const CREATE_TOPICS: i16 = 19;
pub(in crate::listeners::kafka) const DELETE_TOPICS: i16 = 20;
pub(in crate::listeners::kafka) const DELETE_RECORDS: i16 = 21;
pub(in crate::listeners::kafka) const INIT_PRODUCER_ID: i16 = 22;
pub(in crate::listeners::kafka) const DESCRIBE_ACLS: i16 = 29;
pub(in crate::listeners::kafka) const CREATE_ACLS: i16 = 30;
pub(in crate::listeners::kafka) const DELETE_ACLS: i16 = 31;
pub(in crate::listeners::kafka) const DESCRIBE_CONFIGS: i16 = 32;
pub(in crate::listeners::kafka) const ALTER_CONFIGS: i16 = 33;
pub(in crate::listeners::kafka) const DESCRIBE_LOG_DIRS: i16 = 35;
pub(in crate::listeners::kafka) const SASL_AUTHENTICATE: i16 = 36;
pub(in crate::listeners::kafka) const CREATE_PARTITIONS: i16 = 37;
pub(in crate::listeners::kafka) const DELETE_GROUPS: i16 = 42;
pub(in crate::listeners::kafka) const INCREMENTAL_ALTER_CONFIGS: i16 = 44;
pub(in crate::listeners::kafka) const OFFSET_DELETE: i16 = 47;
pub(in crate::listeners::kafka) const DESCRIBE_CLIENT_QUOTAS: i16 = 48;
pub(in crate::listeners::kafka) const DESCRIBE_USERS: i16 = 50;
pub(in crate::listeners::kafka) const ALTER_USERS: i16 = 51;
pub(in crate::listeners::kafka) const DESCRIBE_CLUSTER: i16 = 60;
pub(in crate::listeners::kafka) const CONSUMER_GROUP_HEARTBEAT: i16 = 68;

/// Everything that is served, each in the versions that Apache Kafka 4.4 serves.
pub(in crate::listeners::kafka) const APIS: [Api; 35] = [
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
    api(DELETE_RECORDS, (0, 2), 2),
    api(INIT_PRODUCER_ID, (0, 5), 2),
    api(DESCRIBE_ACLS, (1, 3), 2),
    api(CREATE_ACLS, (1, 3), 2),
    api(DELETE_ACLS, (1, 3), 2),
    api(DESCRIBE_CONFIGS, (1, 4), 4),
    api(ALTER_CONFIGS, (0, 2), 2),
    api(DESCRIBE_LOG_DIRS, (1, 5), 2),
    api(SASL_AUTHENTICATE, (0, 2), 2),
    api(CREATE_PARTITIONS, (0, 3), 2),
    api(DELETE_GROUPS, (0, 3), 2),
    api(INCREMENTAL_ALTER_CONFIGS, (0, 1), 1),
    api(OFFSET_DELETE, (0, 0), i16::MAX),
    api(DESCRIBE_CLIENT_QUOTAS, (0, 1), 1),
    api(DESCRIBE_USERS, (0, 0), 0),
    api(ALTER_USERS, (0, 0), 0),
    api(DESCRIBE_CLUSTER, (0, 2), 0),
    api(CONSUMER_GROUP_HEARTBEAT, (0, 1), 0),
];

const fn api(key: i16, versions: (i16, i16), flexible_from: i16) -> Api {
    Api { key, versions, flexible_from }
}

impl Api {
    pub(in crate::listeners::kafka) fn of(key: i16) -> Option<Self> {
        APIS.into_iter().find(|api| api.key == key)
    }

    /// The versions to advertise. librdkafka compresses batches only for brokers that have had
    /// Produce from its beginning.
    pub(in crate::listeners::kafka) fn advertised(self) -> (i16, i16) {
        let (first, last) = self.versions;
        (if self.key == PRODUCE { 0 } else { first }, last)
    }
}
