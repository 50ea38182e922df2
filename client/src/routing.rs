//! [`Routing`]: the members of the cluster, and where to send a request.
//!
//! Invariants:
//!
//! - Nodes decide the placement and send it as tables. Only the partition of a key is computed
//!   here.
//! - A table that does not match its topology is ignored. Any node will do then, because every node
//!   coordinates every request.
//! - A routing is a value, replaced as a whole.
//!
//! It does not know the connections: callers pass in which nodes failed recently.

use std::collections::BTreeMap;
use std::sync::Arc;

use starling_client_core::Health;
use starling_clock::NodeId;
use starling_event::Partitioning;
use starling_wire::codec::List;
use starling_wire::{KeyspaceInfo, KeyspaceOption, Layout, Level, Request, RingTable, Topology};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::transport::LocalNode;
use crate::work::Needs;

/// Reads go to the same node this many times in a row. They share packets then, and each carries
/// the acknowledgement of the answer before.
const READS_PER_TURN: usize = 32;

/// A keyspace as nodes list it, with its time to live in milliseconds.
pub(crate) type Listed = (KeyspaceInfo, Layout, List<KeyspaceOption>);

/// The home replicas of each partition of the ring.
#[derive(Debug, PartialEq, Eq)]
struct Homes {
    nodes: Vec<NodeId>,
    /// Home replicas per partition.
    count: usize,
}

impl Homes {
    /// `None` if the table does not match the topology.
    fn new(topology: &Topology, table: &RingTable) -> Option<Self> {
        let count = topology.members.len().min(table.replication.into());
        let (places, rest) = table.homes.as_chunks::<2>();
        let node = |place: &[u8; 2]| {
            let member = topology.members.get(usize::from(u16::from_le_bytes(*place)))?;
            Some(member.node.0)
        };
        let nodes = places.iter().map(node).collect::<Option<Vec<NodeId>>>()?;
        let fits = count > 0
            && rest.is_empty()
            && topology.partitions.is_power_of_two()
            && nodes.len() == count * topology.partitions as usize;
        fits.then_some(Self { nodes, count })
    }

    fn of(&self, ring_partition: u32) -> &[NodeId] {
        &self.nodes[ring_partition as usize * self.count..][..self.count]
    }
}

/// The members of the cluster and the placement of keys, from one node's answer.
#[derive(Debug)]
pub(crate) struct Routing {
    topology: Topology,
    health: BTreeMap<NodeId, Health>,
    /// By number of replicas, and by keyspace; empty if the tables are unknown.
    by_replication: BTreeMap<u8, Arc<Homes>>,
    by_keyspace: BTreeMap<String, Placed>,
    /// The node that the client runs in.
    local: Option<Arc<dyn LocalNode>>,
}

/// The placement of a keyspace.
#[derive(Clone, Debug)]
struct Placed {
    id: u64,
    cut: Partitioning,
    /// Set for a topic, whose `cut` may have more partitions.
    topic_partitions: Option<u32>,
    homes: Arc<Homes>,
    read_level: Level,
    write_level: Level,
    /// Whether every write goes through the log, and so needs a majority at any level.
    is_ordered: bool,
}

impl Routing {
    /// Creates the routing from a node's answer. Reuses the tables of `before` if they are of the
    /// same epoch.
    pub(crate) fn new(topology: Topology, keyspaces: &[Listed], before: Option<&Self>) -> Self {
        let members = topology.members.iter();
        let health = members.map(|member| (member.node.0, Health::of(member.liveness))).collect();
        let local = before.and_then(|before| before.local.clone());
        let before = before.filter(|it| it.topology.epoch_digest == topology.epoch_digest);
        let mut by_replication =
            before.map_or_else(BTreeMap::new, |before| before.by_replication.clone());
        for table in topology.tables.iter() {
            if let Some(homes) = Homes::new(&topology, table) {
                by_replication.insert(table.replication, Arc::new(homes));
            } else {
                tracing::warn!(
                    epoch = topology.epoch,
                    replication = table.replication,
                    "ignoring a placement table that does not match the ring"
                );
            }
        }
        let by_keyspace = keyspaces.iter().filter_map(|(keyspace, layout, options)| {
            let KeyspaceInfo { id, settings, ring_partition } = keyspace;
            let (first, count) = (*ring_partition, settings.partitions);
            let cut = Partitioning::from_parts(first, count, topology.partitions)?;
            let topic_partitions = layout.topic.map(|topic| topic.partitions);
            let cut = match topic_partitions {
                Some(_) => layout.partitioning(settings, topology.partitions),
                None => cut.with_separator(layout.separator),
            };
            let homes = by_replication.get(&settings.replication)?.clone();
            let placed = Placed {
                id: *id,
                cut,
                topic_partitions,
                homes,
                read_level: settings.read_level,
                write_level: settings.write_level,
                is_ordered: KeyspaceOption::find(options, KeyspaceOption::ORDERED).is_some(),
            };
            Some((settings.name.0.clone(), placed))
        });
        let by_keyspace = by_keyspace.collect();
        let topology = Topology { tables: List::default(), ..topology };
        Self { topology, health, by_replication, by_keyspace, local }
    }

    /// The routing of a client that runs in this node, as are all that follow from it.
    pub(crate) fn with_local(self, local: Option<Arc<dyn LocalNode>>) -> Self {
        Self { local, ..self }
    }

    /// Adds the keyspaces that are known from before: the node that told the others may have missed
    /// them.
    pub(crate) fn keep_keyspaces(&mut self, before: &Self) {
        if self.topology.epoch_digest != before.topology.epoch_digest {
            return;
        }
        for (name, placed) in &before.by_keyspace {
            self.by_keyspace.entry(name.clone()).or_insert_with(|| placed.clone());
        }
    }

    /// Whether it has tables for all these keyspaces, in the epoch with this digest.
    pub(crate) fn has_tables(&self, epoch_digest: u64, keyspaces: &[Listed]) -> bool {
        let has = |(keyspace, ..): &Listed| {
            self.by_replication.contains_key(&keyspace.settings.replication)
        };
        self.topology.epoch_digest == epoch_digest && keyspaces.iter().all(has)
    }

    /// The node of this process, if it is to be asked first.
    pub(crate) fn local(&self) -> Option<NodeId> {
        self.local.as_ref().filter(|local| local.is_preferred()).map(|local| local.id())
    }

    pub(crate) fn topology(&self) -> &Topology {
        &self.topology
    }

    /// The epoch of the tables; 0 if there are none.
    pub(crate) fn epoch(&self) -> u64 {
        if self.by_keyspace.is_empty() { 0 } else { self.topology.epoch }
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.health.keys().copied()
    }

    /// The home replicas of each partition of a keyspace; empty if the keyspace or the ring is
    /// unknown.
    pub(crate) fn all_homes(&self, keyspace: &str) -> Vec<Vec<NodeId>> {
        let count = self.logs(keyspace).map_or(0, |(_, count)| count);
        (0..count).map(|partition| self.homes_at(keyspace, partition).to_vec()).collect()
    }

    /// The home replicas of a partition; empty if it or the ring is unknown.
    pub(crate) fn homes_at(&self, keyspace: &str, partition: u32) -> &[NodeId] {
        let found = self.by_keyspace.get(keyspace).filter(|it| partition < it.cut.count());
        found.map_or(&[], |Placed { cut, homes, .. }| homes.of(cut.ring_partition(partition)))
    }

    /// The home replicas of a key; empty if the keyspace or the ring is unknown.
    fn homes(&self, keyspace: &str, key: &[u8]) -> &[NodeId] {
        let found = self.by_keyspace.get(keyspace);
        found.map_or(&[], |Placed { cut, homes, .. }| homes.of(cut.ring_partition_of(key)))
    }

    /// The id of a keyspace and how many partitions it has; `None` if it or the ring is unknown.
    pub(crate) fn logs(&self, keyspace: &str) -> Option<(u64, u32)> {
        let placed = self.by_keyspace.get(keyspace)?;
        Some((placed.id, placed.topic_partitions.unwrap_or(placed.cut.count())))
    }

    /// How a keyspace places keys; `None` if it or the ring is unknown.
    pub(crate) fn partitioning(&self, keyspace: &str) -> Option<Partitioning> {
        self.by_keyspace.get(keyspace).map(|placed| placed.cut)
    }

    /// Whether a keyspace is a topic, and so may have gained partitions.
    pub(crate) fn is_topic(&self, keyspace: &str) -> bool {
        self.by_keyspace.get(keyspace).is_some_and(|placed| placed.topic_partitions.is_some())
    }

    /// How many nodes a request needs, by its level or the default of its keyspace.
    pub(crate) fn needs(&self, request: &Request) -> Needs {
        let (keyspace, level) = match request {
            Request::Write { keyspace, level, condition: None, .. }
            | Request::Get { keyspace, level, .. }
            | Request::History { keyspace, level, .. }
            | Request::Scan { keyspace, level, .. }
            | Request::Range { keyspace, level, .. } => (keyspace, *level),
            Request::ScanAt { keyspace, scan } => (keyspace, scan.level),
            _ => return Needs::default(),
        };
        let Some(placed) = self.by_keyspace.get(keyspace.as_str()) else { return Needs::default() };
        let level = match request {
            Request::Write { .. } if placed.is_ordered => Level::Quorum,
            Request::Write { .. } => level.unwrap_or(placed.write_level),
            _ => level.unwrap_or(placed.read_level),
        };
        Needs::at_level(level, placed.homes.count)
    }

    /// How likely a node is to answer; `has_failed`: it failed recently.
    pub(crate) fn health(&self, node: NodeId, has_failed: bool) -> Health {
        let told = self.health.get(&node).copied().unwrap_or(Health::Doubtful);
        let is_degraded = || self.local.as_ref().is_some_and(|local| local.is_degraded(node));
        if has_failed || is_degraded() { Health::Bad } else { told }
    }

    /// The best node that is not in `tried`: by health, then the node that the client runs in,
    /// then home replicas of `key`, then in turn. `failed` tells which nodes failed recently.
    ///
    /// Writes use the home replicas in the ring's order. If one node coordinates all writes of a
    /// key, none overtakes another and needs a new stamp.
    pub(crate) fn pick(
        &self,
        key: Option<(&str, &[u8])>,
        is_write: bool,
        turn: usize,
        tried: &[NodeId],
        failed: impl Fn(NodeId) -> bool,
    ) -> Option<(NodeId, Health)> {
        let health = |node: NodeId| self.health(node, failed(node));
        let homes = key.map_or(&[][..], |(keyspace, key)| self.homes(keyspace, key));
        let mut best: Option<(NodeId, Health)> = None;
        let others = in_turn(self.health.len(), turn)
            .filter_map(|at| self.topology.members.get(at).map(|member| member.node.0));
        let home_turn = if is_write { 0 } else { favourite(homes, turn / READS_PER_TURN) };
        for node in self
            .local()
            .into_iter()
            .chain(in_turn(homes.len(), home_turn).map(|at| homes[at]))
            .chain(others)
        {
            if tried.contains(&node) {
                continue;
            }
            match health(node) {
                Health::Good => return Some((node, Health::Good)),
                found if best.is_none_or(|(_, least)| found < least) => best = Some((node, found)),
                _ => {}
            }
        }
        best
    }
}

/// The index of the node whose turn it is. That node does not depend on the order of `nodes`, so it
/// is the same for many keys (rendezvous hashing).
fn favourite(nodes: &[NodeId], turn: usize) -> usize {
    let score = |&at: &usize| xxh3_64_with_seed(&nodes[at].0.to_le_bytes(), turn as u64);
    (0..nodes.len()).max_by_key(score).unwrap_or(0)
}

/// The numbers of `0..count`, starting at `turn`.
fn in_turn(count: usize, turn: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |step| (turn % count + step) % count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_wire::codec::{Blob, WireAttributes};
    use starling_wire::{Action, Condition, KeyspaceSettings, Liveness, MemberInfo};

    const PARTITIONS: u32 = 64;

    fn topology(livenesses: &[Liveness]) -> Topology {
        let members: Vec<_> = (1..)
            .zip(livenesses)
            .map(|(node, &liveness)| MemberInfo {
                node: NodeId(node).into(),
                address: format!("127.0.0.1:{node}").into(),
                zone: "".into(),
                weight: 1,
                liveness,
            })
            .collect();
        // The home replicas of each partition start at another member.
        let count = members.len();
        let table = |replication: usize| {
            let places = (0..PARTITIONS as usize).flat_map(|partition| {
                (0..replication.min(count)).map(move |at| (partition + at) % count)
            });
            let homes = places.flat_map(|place| u16::try_from(place).unwrap().to_le_bytes());
            RingTable {
                replication: u8::try_from(replication).unwrap(),
                homes: homes.collect::<Vec<u8>>().into(),
            }
        };
        let tables = [1, 2, 3].map(table).into_iter().collect();
        Topology {
            cluster: "test".into(),
            node: NodeId(1).into(),
            epoch: 1,
            epoch_digest: 1,
            partitions: PARTITIONS,
            members: members.into(),
            payload_size_max: 1000,
            time_ms: 0,
            tables,
        }
    }

    fn keyspace(replication: u8) -> Listed {
        let name = "k".into();
        let settings =
            KeyspaceSettings { name, replication, partitions: 16, ..KeyspaceSettings::default() };
        (KeyspaceInfo { id: 1, settings, ring_partition: 0 }, Layout::default(), List::default())
    }

    fn pick_all(routing: &Routing, key: &[u8], turn: usize) -> Vec<NodeId> {
        let mut tried = Vec::new();
        while let Some((node, _)) = routing.pick(Some(("k", key)), false, turn, &tried, |_| false) {
            tried.push(node);
        }
        tried
    }

    #[test]
    fn a_request_needs_one_node_by_its_level_or_the_default_of_its_keyspace() {
        let needs_one = |keyspace: &Listed, request: Request| {
            let nodes = topology(&[Liveness::Alive; 3]);
            Routing::new(nodes, std::slice::from_ref(keyspace), None).needs(&request)
                == Needs::OneNode
        };
        let get =
            |level| Request::Get { keyspace: "k".into(), key: Blob::default(), at: None, level };
        let put = |condition| Request::Write {
            keyspace: "k".into(),
            key: Blob::default(),
            action: Action::Put,
            attributes: WireAttributes::default(),
            payload: Blob::default(),
            level: Some(Level::One),
            durability: None,
            condition,
        };
        let mut listed = keyspace(3);
        assert!(needs_one(&keyspace(1), get(None)));
        assert!(needs_one(&listed, get(Some(Level::One))) && !needs_one(&listed, get(None)));
        assert!(needs_one(&listed, put(None)) && !needs_one(&listed, put(Some(Condition::Absent))));

        listed.0.settings.read_level = Level::One;
        listed.2 = vec![KeyspaceOption { tag: KeyspaceOption::ORDERED, value: 1 }].into();
        assert!(needs_one(&listed, get(None)) && !needs_one(&listed, get(Some(Level::Quorum))));
        assert!(!needs_one(&listed, put(None)));
    }

    #[test]
    fn home_replicas_come_first_and_take_turns() {
        let routing = Routing::new(topology(&[Liveness::Alive; 5]), &[keyspace(3)], None);
        let homes = routing.homes("k", b"key").to_vec();
        assert_eq!(homes.len(), 3);
        let mut firsts = Vec::new();
        for turn in (0..300).map(|turn| turn * READS_PER_TURN) {
            let order = pick_all(&routing, b"key", turn);
            assert_eq!(order.len(), 5, "every node is tried before none is left");
            assert!(order[..3].iter().all(|node| homes.contains(node)));
            firsts.push(order[0]);
        }
        for home in homes {
            assert!((70..130).contains(&firsts.iter().filter(|first| **first == home).count()));
        }
    }

    #[test]
    fn reads_in_a_row_go_to_one_node_if_it_has_their_keys() {
        let routing = Routing::new(topology(&[Liveness::Alive; 3]), &[keyspace(3)], None);
        let first = |turn: usize| pick_all(&routing, &turn.to_le_bytes(), turn)[0];
        assert!((1..READS_PER_TURN).all(|turn| first(turn) == first(0)));
    }

    #[test]
    fn one_home_coordinates_all_writes_of_a_key_while_it_answers() {
        let routing = Routing::new(topology(&[Liveness::Alive; 5]), &[keyspace(3)], None);
        let homes = routing.homes("k", b"key").to_vec();
        let pick = |turn, lost: &[NodeId]| {
            let failed = |node| lost.contains(&node);
            routing.pick(Some(("k", b"key")), true, turn, &[], failed).map(|(node, _)| node)
        };
        for turn in 0..10 {
            assert_eq!(pick(turn, &[]), Some(homes[0]));
            assert_eq!(pick(turn, &homes[..1]), Some(homes[1]));
        }
    }

    #[test]
    fn health_goes_before_home() {
        use Liveness::{Alive, Dead, Suspect};
        let routing = Routing::new(topology(&[Dead, Suspect, Alive]), &[keyspace(1)], None);
        for key in 0..50_u8 {
            let order = pick_all(&routing, &[key], key.into());
            assert_eq!(order, [NodeId(3), NodeId(2), NodeId(1)]);
        }
        let key = Some(("k", &b"key"[..]));
        let failed = routing.pick(key, false, 0, &[NodeId(2)], |node| node == NodeId(3));
        assert_eq!(failed.unwrap().1, Health::Bad);
    }

    #[test]
    fn tables_that_do_not_fit_are_not_used() {
        let base = topology(&[Liveness::Alive; 2]);
        let mut short = base.clone();
        short.tables.0.iter_mut().for_each(|table| table.homes.0.truncate(7));
        let mut partitions = base.clone();
        partitions.partitions = 3;
        let mut nobody = base.clone();
        nobody.members = Vec::new().into();
        let mut strangers = base.clone();
        strangers.members.0.pop();
        let mut none = base;
        none.tables = Vec::new().into();
        for topology in [short, partitions, nobody, strangers, none] {
            let routing = Routing::new(topology, &[keyspace(2)], None);
            assert_eq!(routing.epoch(), 0);
            assert_eq!(routing.homes("k", b"key"), []);
            pick_all(&routing, b"key", usize::MAX);
        }
    }

    #[test]
    fn tables_are_kept_while_the_epoch_stays() {
        let first = Routing::new(topology(&[Liveness::Alive; 3]), &[keyspace(2)], None);
        let mut later = topology(&[Liveness::Dead; 3]);
        later.tables = Vec::new().into();
        assert!(first.has_tables(1, &[keyspace(2)]) && !first.has_tables(1, &[keyspace(5)]));
        let second = Routing::new(later.clone(), &[keyspace(2)], Some(&first));
        assert_eq!(second.homes("k", b"key"), first.homes("k", b"key"));
        later.epoch_digest = 2;
        let third = Routing::new(later, &[keyspace(2)], Some(&second));
        assert_eq!(third.homes("k", b"key"), []);
    }
}
