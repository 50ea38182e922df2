//! Where partitions are, as Kafka's clients see it.
//!
//! Invariants:
//!
//! - The leader of a partition is its first home replica that is reachable and complete; one whose
//!   disk was replaced comes last, as its log may begin later. Every home has the same log, so
//!   clients that disagree about the leader still agree about offsets.

use std::collections::BTreeSet;

use starling_clock::NodeId;
use starling_core::disks::Stage;
use starling_core::groups::records::GROUPS;
use starling_core::{Core, Keyspace};
use xxhash_rust::xxh3::xxh3_64;

use super::Kafka;
use super::messages::{
    Broker, Code, DescribeClusterResponse, MetadataRequest, MetadataResponse, PartitionMetadata,
    TopicMetadata,
};
use crate::access::{Need, Principal, Right, USERS};

/// What clients are told about their rights if they did not ask, or nobody knows.
const RIGHTS_UNKNOWN: i32 = i32::MIN;

/// A node's id as a broker: the same number if that is small, as it is where people choose them.
pub(super) fn broker_of(node: NodeId) -> i32 {
    i32::try_from(node.0).unwrap_or_else(|_| {
        let hash = xxh3_64(&node.0.to_le_bytes()) >> 33;
        i32::try_from(hash).expect("it has 31 bits")
    })
}

/// A node as a broker; `None` if it does not serve Kafka's clients now.
pub(super) fn broker(core: &Core, node: NodeId) -> Option<Broker> {
    let address = core.kafka_address(node).filter(|_| core.is_reachable(node));
    let (host, port) = address?.rsplit_once(':')?;
    let zone = &core.cluster().epoch().member(node)?.zone;
    Some(Broker {
        id: broker_of(node),
        host: host.trim_matches(['[', ']']).to_owned(),
        port: port.parse().ok()?,
        rack: Some(zone.clone()).filter(|zone| !zone.is_empty()),
    })
}

fn brokers(core: &Core) -> Vec<Broker> {
    let members = core.cluster().epoch().members().iter();
    members.filter_map(|member| broker(core, member.node)).collect()
}

fn serves(core: &Core, node: NodeId) -> bool {
    let is_complete = core.disks().table().stage(node) == Some(Stage::Complete);
    is_complete && core.is_reachable(node) && core.kafka_address(node).is_some()
}

fn topic(core: &Core, keyspace: &Keyspace) -> TopicMetadata {
    let partition = |partition: u32| {
        let homes = core.homes(keyspace, partition);
        let (mut serving, others): (Vec<_>, Vec<_>) =
            homes.iter().copied().partition(|&node| serves(core, node));
        let is_replaced = |node| core.disks().table().get(node).is_some_and(|it| 1 < it.generation);
        serving.sort_by_key(|&node| is_replaced(node));
        let ids = |nodes: &[NodeId]| nodes.iter().copied().map(broker_of).collect::<Vec<_>>();
        let in_sync = ids(&serving);
        PartitionMetadata {
            error: if in_sync.is_empty() { Code::LeaderNotAvailable } else { Code::None },
            partition: partition.cast_signed(),
            leader: in_sync.first().copied().unwrap_or(-1),
            leader_epoch: -1,
            replicas: ids(homes),
            in_sync,
            offline: ids(&others),
        }
    };
    TopicMetadata {
        error: Code::None,
        name: keyspace.settings.name.0.clone(),
        is_internal: [GROUPS, USERS].contains(&&*keyspace.settings.name.0),
        partitions: (0..keyspace.settings.partitions).map(partition).collect(),
        rights: RIGHTS_UNKNOWN,
    }
}

/// Topics and their partitions. Those that the client may neither read nor write are not listed.
pub(super) fn topics(
    kafka: &Kafka,
    who: &Principal,
    request: MetadataRequest,
    version: i16,
) -> MetadataResponse {
    let core = &*kafka.driver.core();
    let may =
        |right, name: &str| kafka.driver.access().check_need(who, Need::In(right, name)).is_ok();
    let is_shown = |name: &str| may(Right::Read, name) || may(Right::Write, name);
    let topics = match request.topics {
        Some(names) if 0 < version || !names.is_empty() => {
            let find = |name: String| {
                let shown = core.keyspaces().get(kafka.table_of(&name).unwrap_or(&name));
                let error = match shown {
                    Some(keyspace) if is_shown(&keyspace.settings.name) => {
                        return TopicMetadata { name, ..topic(core, keyspace) };
                    }
                    None if is_shown(&name) && !core.knows_all_keyspaces() => {
                        Code::LeaderNotAvailable
                    }
                    None if is_shown(&name) => Code::UnknownTopicOrPartition,
                    _ => Code::TopicAuthorizationFailed,
                };
                TopicMetadata { error, name, rights: RIGHTS_UNKNOWN, ..TopicMetadata::default() }
            };
            // Many times larger than its name, so each topic is shown once.
            let names: BTreeSet<String> = names.into_iter().map(|topic| topic.name).collect();
            names.into_iter().map(find).collect()
        }
        _ => {
            let shown = core.keyspaces().iter().filter(|it| is_shown(&it.settings.name));
            shown.map(|keyspace| topic(core, keyspace)).collect()
        }
    };
    MetadataResponse {
        throttle_ms: 0,
        brokers: brokers(core),
        cluster: Some(core.cluster().name().to_owned()),
        controller: broker_of(core.node()),
        topics,
        cluster_rights: RIGHTS_UNKNOWN,
    }
}

/// The nodes of the cluster.
pub(super) fn cluster(kafka: &Kafka) -> DescribeClusterResponse {
    let core = kafka.driver.core();
    DescribeClusterResponse {
        endpoint_type: 1,
        cluster: core.cluster().name().to_owned(),
        // Each node can change topics.
        controller: broker_of(core.node()),
        brokers: brokers(&core),
        rights: RIGHTS_UNKNOWN,
        ..DescribeClusterResponse::default()
    }
}
