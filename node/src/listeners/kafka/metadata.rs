//! Where partitions are, as Kafka's clients see it.
//!
//! Invariants:
//!
//! - The leader of a partition is its healthiest home replica. Among equals, one whose
//!   disk was replaced comes last, as its log may begin later. Every home has the same log, so
//!   clients that disagree about the leader still agree about offsets.
//! - A node that is cut off from the majority never hides the other nodes. Clients forget the brokers
//!   that an answer leaves out, and could then ask no other node again.
//! - Spares are brokers without partitions, so clients know them before they get some. A node that
//!   has handed over its data is none, so clients turn away from it before it exits.

use std::collections::BTreeSet;

use starling_clock::NodeId;
use starling_core::keyspaces::is_internal;
use starling_core::keyspaces::settings::check_name;
use starling_core::{Health, Instant, Keyspace};
use starling_event::KeyspaceId;
use xxhash_rust::xxh3::xxh3_64;

use super::Kafka;
use super::messages::{
    APIS, Api, ApiVersion, ApiVersionsRequest, ApiVersionsResponse, Broker, Code,
    DescribeClusterRequest, DescribeClusterResponse, DescribedBroker, MetadataRequest,
    MetadataResponse, PartitionMetadata, TopicMetadata,
};
use super::topic_ids::TopicId;
use crate::access::Right;
use crate::envelopes;
use crate::handle::{Handle, Member, Snapshot};

/// What clients are told about their rights if they did not ask, or nobody knows.
const RIGHTS_UNKNOWN: i32 = i32::MIN;
/// The kinds of endpoints that a client may ask for.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// A node's id as a broker: the same number if that is small, as it is where people choose them.
pub(super) fn broker_of(node: NodeId) -> i32 {
    i32::try_from(node.0).unwrap_or_else(|_| {
        let hash = xxh3_64(&node.0.to_le_bytes()) >> 33;
        i32::try_from(hash).expect("it has 31 bits")
    })
}

/// A member as a broker; `None` if it does not serve Kafka's clients now.
pub(super) fn broker(member: &Member) -> Option<Broker> {
    last_seen(member).filter(|_| member.state.health.is_reachable)
}

/// As [`broker`], also of a member that cannot be reached.
fn last_seen(member: &Member) -> Option<Broker> {
    let (host, port) = member.kafka.as_ref().filter(|_| !member.has_left)?.rsplit_once(':')?;
    Some(Broker {
        id: broker_of(member.node),
        host: host.trim_matches(['[', ']']).to_owned(),
        port: port.parse().ok()?,
        rack: Some(member.zone.clone()).filter(|zone| !zone.is_empty()),
    })
}

/// Each node can change topics, so this is the node itself while it is a broker.
fn controller(snapshot: &Snapshot) -> i32 {
    let mut members = snapshot.member(snapshot.node).into_iter().chain(&snapshot.members);
    members.find_map(broker).map_or(broker_of(snapshot.node), |broker| broker.id)
}

fn can_lead(member: &Member) -> bool {
    member.state.health.is_available() && member.kafka.is_some()
}

/// The home that this node names as leader if it is cut off from a partition's majority; `None` if
/// the usual leader stays. The node cannot tell whether the others go on without it, or whether it
/// alone can still serve readers. So its answers alternate at random, and a client that asks again
/// after each failure ends up at a node that works.
fn leader_elsewhere(snapshot: &Snapshot, homes: &[NodeId], draw: u64) -> Option<NodeId> {
    let is_other_broker = |node: &NodeId| {
        *node != snapshot.node && snapshot.member(*node).and_then(last_seen).is_some()
    };
    let others: Vec<NodeId> = homes.iter().copied().filter(is_other_broker).collect();
    let place = usize::try_from(draw / 2 % others.len().max(1) as u64).ok()?;
    others.get(place).copied().filter(|_| draw.is_multiple_of(2))
}

/// A topic that shows this keyspace. All partitions of one answer share the random number `draw`, so
/// that a client finds working leaders for all of them at once.
fn topic(
    kafka: &Kafka,
    snapshot: &Snapshot,
    name: &str,
    keyspace: &Keyspace,
    draw: u64,
) -> TopicMetadata {
    let partition = |partition: u32| {
        let homes = snapshot.homes(keyspace, partition);
        let (mut serving, mut others): (Vec<_>, Vec<_>) =
            homes.iter().copied().partition(|&node| snapshot.member(node).is_some_and(can_lead));
        serving.sort_by_key(|&node| snapshot.member(node).is_some_and(|it| it.state.is_replaced));
        let mut serving = snapshot.ranked(serving);
        if snapshot.is_cut_off_from_partition(keyspace, partition)
            && let Some(leader) = leader_elsewhere(snapshot, homes, draw)
        {
            serving.retain(|node| *node != leader);
            others.retain(|node| *node != leader);
            serving.insert(0, leader);
        }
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
        name: Some(name.to_owned()),
        id: kafka.topic_id(name),
        is_internal: is_internal(&keyspace.settings.name),
        partitions: (0..keyspace.partitions()).map(partition).collect(),
        rights: RIGHTS_UNKNOWN,
    }
}

/// Topics and their partitions. Those that the client may neither read nor write are not listed.
pub(super) fn topics(
    kafka: &Kafka,
    request: MetadataRequest,
    version: i16,
    with_envelopes: &BTreeSet<KeyspaceId>,
) -> MetadataResponse {
    let snapshot = &*kafka.handle.snapshot();
    let may = |right, name: &str| kafka.check(right, name).is_ok();
    let is_shown = |name: &str| may(Right::Read, name) || may(Right::Write, name);
    let draw = xxh3_64(&kafka.handle.mono().since_ms(Instant::default()).to_le_bytes());
    let topics = match request.topics {
        Some(names) if version > 0 || !names.is_empty() => {
            let find = |name: String| {
                let table = kafka.table_of(&name).unwrap_or(&name);
                let exists = |it: &Keyspace| table == name || it.settings.kind.has_key_index();
                match snapshot.keyspaces.get(table) {
                    Some(it) if is_shown(table) && exists(it) => {
                        Ok(topic(kafka, snapshot, &name, it, draw))
                    }
                    Some(_) if is_shown(table) => Err(Code::UnknownTopicOrPartition),
                    None if is_shown(&name) => Err(match check_name(&name) {
                        Err(_) => Code::InvalidTopic,
                        Ok(()) if snapshot.knows_all_keyspaces => Code::UnknownTopicOrPartition,
                        Ok(()) => Code::LeaderNotAvailable,
                    }),
                    _ => Err(Code::TopicAuthorizationFailed),
                }
            };
            let show = |(name, id): (String, TopicId)| {
                kafka.topic_name(&name, id).and_then(find).unwrap_or_else(|error| TopicMetadata {
                    error: error.for_metadata(),
                    name: (!id.is_given() || version < 12).then_some(name),
                    id,
                    rights: RIGHTS_UNKNOWN,
                    ..TopicMetadata::default()
                })
            };
            // Many times larger than its name, so each topic is shown once.
            let names = names.into_iter().map(|topic| {
                (topic.name.filter(|_| !topic.id.is_given()).unwrap_or_default(), topic.id)
            });
            names.collect::<BTreeSet<_>>().into_iter().map(show).collect()
        }
        _ => {
            let mut topics = Vec::new();
            for keyspace in snapshot.keyspaces.iter().filter(|it| is_shown(&it.settings.name)) {
                let name = &keyspace.settings.name;
                topics.push(topic(kafka, snapshot, name, keyspace, draw));
                if with_envelopes.contains(&keyspace.id) {
                    let name = format!("{}{}", name.as_str(), envelopes::SUFFIX);
                    if kafka.table_of(&name).is_some() && kafka.readable(&name).is_ok() {
                        topics.push(topic(kafka, snapshot, &name, keyspace, draw));
                    }
                }
            }
            topics
        }
    };
    let listed = if snapshot.is_cut_off { last_seen } else { broker };
    MetadataResponse {
        throttle_ms: 0,
        brokers: snapshot.members.iter().filter_map(listed).collect(),
        cluster: Some(snapshot.cluster.clone()),
        controller: controller(snapshot),
        topics,
        cluster_rights: RIGHTS_UNKNOWN,
        error: Code::None,
    }
}

/// The nodes of the cluster. Those that cannot be reached count as fenced.
pub(super) fn cluster(
    kafka: &Kafka,
    request: &DescribeClusterRequest,
    version: i16,
) -> DescribeClusterResponse {
    let empty = DescribeClusterResponse {
        endpoint_type: BROKERS,
        controller: -1,
        rights: RIGHTS_UNKNOWN,
        ..DescribeClusterResponse::default()
    };
    if version > 0 && request.endpoint_type != BROKERS {
        let error = match request.endpoint_type {
            CONTROLLERS => Code::MismatchedEndpointType,
            _ => Code::UnsupportedEndpointType,
        };
        let message = Some("all nodes are brokers: there are no other endpoints".to_owned());
        return DescribeClusterResponse { error, message, ..empty };
    }
    let snapshot = kafka.handle.snapshot();
    let brokers = snapshot.members.iter().filter_map(|member| {
        let Broker { id, host, port, rack } = last_seen(member)?;
        Some(DescribedBroker { id, host, port, rack, is_fenced: !member.state.health.is_reachable })
    });
    DescribeClusterResponse {
        cluster: snapshot.cluster.clone(),
        controller: controller(&snapshot),
        brokers: brokers.filter(|broker| request.with_fenced || !broker.is_fenced).collect(),
        ..empty
    }
}

/// Whether a client has reached the node that it believes. If not, its addresses are stale.
pub(super) fn check_reached(handle: &Handle, request: &ApiVersionsRequest) -> Code {
    let snapshot = handle.snapshot();
    let own = (snapshot.cluster.as_str(), broker_of(snapshot.node));
    match (request.cluster.as_deref(), request.broker) {
        (None, -1) => Code::None,
        (None, _) | (_, -1) => Code::InvalidRequest,
        (Some(cluster), broker) if (cluster, broker) == own => Code::None,
        _ => Code::RebootstrapRequired,
    }
}

/// The requests that are served.
pub(super) fn api_versions(error: Code) -> ApiVersionsResponse {
    let version = |api: Api| {
        let (first, last) = api.advertised();
        ApiVersion { key: api.key, first, last }
    };
    ApiVersionsResponse { error, apis: APIS.into_iter().map(version).collect(), throttle_ms: 0 }
}
