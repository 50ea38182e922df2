//! Clusters of [`Disks`] and [`Bootstrap`] and nothing else: when disks become complete, and what members find out.

use std::collections::BTreeMap;

use starling_clock::{DiskId, HybridTime, NodeId};
use starling_storage::KeyspaceId;

use super::*;
use crate::base::quorum::{Homes, Quorum};
use crate::topology::disks::{
    ASK_ALL_MS, DiskState, DiskTable, DisksOutput, Installed, RETRY_MS, Stage, TELL_MS, table,
};

/// Machines that exchange messages and copy without delay.
struct Net {
    now: Instant,
    voters: Quorum,
    replication: u64,
    /// Those that new disks are filled with.
    partitions: BTreeSet<u32>,
    bootstraps: BTreeMap<NodeId, Bootstrap>,
    /// The floors that the last of them has raised.
    raised: Vec<TombstoneFloor>,
    machines: BTreeMap<NodeId, Disks>,
    /// The pairs of nodes that have copied.
    copied: Vec<(u64, u64)>,
    stopped: Vec<(u64, DiskId)>,
    set_back: Vec<u64>,
    /// The bounds given to new disks: no stamp at or below them.
    clocks: Vec<(u64, HybridTime)>,
}

/// The homes of a partition are nodes with consecutive ids around the ring, from that number on.
fn groups(members: u64, replication: u64, own: NodeId, partitions: &BTreeSet<u32>) -> Groups {
    let group = |first: &u32| {
        let group = (0..replication).map(|next| NodeId((u64::from(*first) + next) % members + 1));
        let mut group: Vec<_> = group.collect();
        group.sort();
        group
    };
    partitions.iter().map(group).filter(|group| group.contains(&own)).collect()
}

fn floor(partition: u32) -> TombstoneFloor {
    TombstoneFloor { partition, ..TombstoneFloor::default() }
}

impl Net {
    fn new(members: u64, replication: u64) -> Self {
        Self {
            now: Instant(0),
            voters: Quorum::majority(Homes::new((1..=members).map(NodeId))),
            partitions: (0..).zip(0..members).map(|(partition, _)| partition).collect(),
            bootstraps: BTreeMap::new(),
            raised: Vec::new(),
            replication,
            machines: BTreeMap::new(),
            copied: Vec::new(),
            stopped: Vec::new(),
            set_back: Vec::new(),
            clocks: Vec::new(),
        }
    }

    /// A cluster whose nodes have all met.
    fn settled(members: u64, replication: u64) -> Self {
        let mut net = Self::new(members, replication);
        for node in 1..=members {
            net.start(node, node, DiskTable::default());
        }
        assert!((1..=members).all(|node| net.machine(node).is_complete()));
        net.copied.clear();
        net.clocks.clear();
        net
    }

    fn machine(&self, node: u64) -> &Disks {
        &self.machines[&NodeId(node)]
    }

    fn with(&mut self, node: NodeId, call: impl FnOnce(&mut Disks, Instant, &Quorum)) {
        if let Some(machine) = self.machines.get_mut(&node) {
            call(machine, self.now, &self.voters);
        }
    }

    /// Starts a node with this disk and this table, and connects it to all running nodes.
    fn start(&mut self, node: u64, disk: u64, table: DiskTable) {
        self.start_at(node, (disk, 1), table);
    }

    fn start_at(&mut self, node: u64, (disk, changes): (u64, u64), table: DiskTable) {
        let own = NodeId(node);
        let machine = Disks::new(self.now, own, DiskId(disk), changes, table, &self.voters);
        self.bootstraps.insert(own, Bootstrap::new(own, self.partitions.clone()));
        self.machines.insert(own, machine);
        let others: Vec<_> = self.machines.keys().copied().filter(|&other| other != own).collect();
        for other in others {
            self.with(own, |machine, now, voters| machine.handle_connected(now, other, voters));
            self.with(other, |machine, now, voters| machine.handle_connected(now, own, voters));
        }
        self.run();
    }

    /// Stops a node; returns the table on its disk.
    fn stop(&mut self, node: u64) -> DiskTable {
        let machine = self.machines.remove(&NodeId(node)).unwrap();
        for other in self.machines.values_mut() {
            other.handle_disconnected(NodeId(node));
        }
        machine.table().clone()
    }

    fn run(&mut self) {
        // Long enough for every pause.
        for _ in 0..2 * TELL_MS / RETRY_MS {
            while self.step() {}
            self.now = self.now.plus_ms(RETRY_MS);
            for node in self.machines.keys().copied().collect::<Vec<_>>() {
                self.with(node, Disks::handle_timeout);
            }
        }
        while self.step() {}
    }

    fn step(&mut self) -> bool {
        let next = self
            .machines
            .iter_mut()
            .find_map(|(&node, machine)| machine.poll_output().map(|output| (node, output)));
        let Some((node, output)) = next else { return false };
        match output {
            DisksOutput::Tell { to, answer } => self.tell(node, to, answer),
            DisksOutput::StartClock { above } => self.clocks.push((node.0, above)),
            DisksOutput::Fill => self.fill(node),
            DisksOutput::Stop { other } => self.stopped.push((node.0, other)),
            DisksOutput::SetBack => self.set_back.push(node.0),
            DisksOutput::Replaced { .. } | DisksOutput::Save => {}
        }
        true
    }

    /// Lets a new disk copy from as many sources as are ready.
    fn fill(&mut self, node: NodeId) {
        let (now, members) = (self.now, self.voters.homes().iter().count() as u64);
        let bootstrap = self.bootstraps.get_mut(&node).unwrap();
        loop {
            bootstrap
                .fill(now, &self.machines[&node], |it| groups(members, self.replication, node, it));
            match bootstrap.poll_output() {
                Some(BootstrapOutput::AskFloors { from }) => {
                    let knows = self.machines[&from].table().get(node);
                    assert_eq!(knows, self.machines[&node].installed(), "asked only once it knows");
                    bootstrap.handle_floors(now, from, Some(vec![floor(0), floor(1)]));
                }
                Some(BootstrapOutput::Copy { from, .. }) => {
                    self.copied.push((node.0, from.0));
                    bootstrap.handle_copied(now, from, self.machines[&from].is_confirmed());
                }
                Some(BootstrapOutput::Filled { floors }) => {
                    self.raised = floors;
                    return self.with(node, Disks::handle_filled);
                }
                Some(BootstrapOutput::Rejoin(_)) => panic!("it was not asked to"),
                None => return,
            }
        }
    }

    fn tell(&mut self, from: NodeId, to: NodeId, answer: bool) {
        let own = self.machines[&from].installed().map(|own| (from, own));
        let told: Vec<_> = own.into_iter().collect();
        self.with(to, |machine, now, voters| machine.handle_told(now, &told, voters));
        let Some(machine) = self.machines.get(&to) else { return };
        let all: Vec<_> = machine.table().to_wire().iter().filter_map(table::from_wire).collect();
        if answer {
            let (time, admitted) = (HybridTime::new(1000 + to.0, 0), machine.is_admitted());
            self.with(from, |machine, now, voters| {
                machine.handle_answer(now, to, admitted, time, &all, voters);
            });
        } else if machine.table().is_ahead_of(&told, false) {
            self.with(from, |machine, now, voters| machine.handle_told(now, &all, voters));
        }
    }

    fn state(&self, node: u64) -> DiskState {
        self.machine(node).state(&self.voters)
    }
}

#[test]
fn one_node_alone_is_complete_at_once() {
    let mut net = Net::new(1, 1);
    net.start(1, 7, DiskTable::default());
    assert!(net.machine(1).is_complete() && net.machine(1).is_admitted());
    let table = net.stop(1);
    net.start(1, 7, table.clone());
    assert_eq!(net.machine(1).installed().unwrap().generation, 1);
    net.start(1, 8, table);
    assert_eq!(net.machine(1).installed().unwrap().generation, 2);
    assert!(net.machine(1).is_complete());
}

#[test]
fn nodes_of_a_new_cluster_have_to_meet_once() {
    let mut net = Net::new(3, 3);
    net.start(1, 1, DiskTable::default());
    net.start(2, 2, DiskTable::default());
    assert_eq!(net.state(1), DiskState::New(vec![NodeId(3)]));
    assert!(!net.machine(1).is_admitted() && !net.machine(2).is_admitted());
    net.start(3, 3, DiskTable::default());
    assert!((1..=3).all(|node| net.machine(node).is_complete()));
    let digests = [1, 2, 3].map(|node| net.machine(node).table().digest());
    assert_eq!(digests, [digests[0]; 3]);
    // From now on, a majority is enough for a restart.
    let tables = [1, 2, 3].map(|node| net.stop(node));
    net.start(1, 1, tables[0].clone());
    assert_eq!(net.state(1), DiskState::Asking(vec![NodeId(2), NodeId(3)]));
    assert!(net.machine(1).is_admitted(), "acks need no such care");
    net.start(3, 3, tables[2].clone());
    assert!(net.machine(1).is_complete() && net.machine(3).is_complete());
}

#[test]
fn a_new_disk_copies_from_a_majority_without_it() {
    let mut net = Net::settled(3, 3);
    let table = net.stop(1);
    net.stop(2);
    net.start(2, 20, DiskTable::default());
    assert_eq!(net.state(2), DiskState::New(vec![NodeId(1)]), "one other is not enough");
    assert!(net.machine(3).is_complete());
    net.start(1, 1, table);
    assert!(net.machine(2).is_complete());
    assert_eq!(net.copied, [(2, 1), (2, 3)]);
    assert_eq!(net.clocks, [(2, HybridTime::new(1003, 0))]);
    assert_eq!(net.machine(1).table().get(NodeId(2)).unwrap().generation, 2);
}

#[test]
fn a_new_disk_vouches_for_nobody() {
    let mut net = Net::settled(3, 3);
    let tables = [1, 2, 3].map(|node| net.stop(node));
    net.start(2, 20, DiskTable::default());
    net.start(3, 3, tables[2].clone());
    assert_eq!(
        net.state(3),
        DiskState::Asking(vec![NodeId(1)]),
        "node 2 has forgotten what it knew"
    );
    assert!(!net.machine(2).is_admitted());
    net.start(1, 1, tables[0].clone());
    assert!((1..=3).all(|node| net.machine(node).is_complete()));
}

#[test]
fn three_complete_homes_of_five_are_enough_and_two_are_not() {
    let mut net = Net::settled(5, 5);
    net.stop(1);
    net.stop(2);
    net.start(2, 20, DiskTable::default());
    assert!(net.machine(2).is_complete());
    assert_eq!(net.copied, [(2, 3), (2, 4), (2, 5)]);
    let mut net = Net::settled(5, 5);
    let away = net.stop(1);
    net.stop(2);
    net.stop(3);
    net.start(2, 20, DiskTable::default());
    assert!(!net.machine(2).is_admitted());
    net.start(1, 1, away);
    assert!(net.machine(2).is_complete());
}

#[test]
fn a_restart_while_it_copies_begins_where_it_is_known() {
    let mut net = Net::settled(3, 3);
    let away = net.stop(1);
    net.stop(2);
    net.start(2, 20, DiskTable::default());
    let table = net.stop(2);
    net.start(2, 20, table);
    net.start(1, 1, away);
    assert!(net.machine(2).is_complete());
    assert_eq!(net.machine(2).installed().unwrap().generation, 2);
}

#[test]
fn an_old_disk_that_comes_back_begins_as_a_new_one() {
    let mut net = Net::settled(3, 3);
    let old = net.stop(2);
    net.start(2, 20, DiskTable::default());
    net.stop(2);
    net.copied.clear();
    net.start(2, 2, old);
    assert!(net.machine(2).is_complete());
    assert_eq!(net.machine(2).installed().unwrap().generation, 3);
    assert_eq!(net.copied, [(2, 1), (2, 3)]);
    assert_eq!(net.stopped, []);
}

#[test]
fn a_process_whose_disk_is_replaced_stops() {
    let mut net = Net::settled(3, 3);
    let (disk, stage) = (DiskId(99), Stage::New);
    let other = Installed { generation: 2, disk, stage, changes: 1 };
    let told = [(NodeId(2), other)];
    net.with(NodeId(2), |machine, now, voters| machine.handle_told(now, &told, voters));
    net.run();
    assert_eq!(net.stopped, [(2, DiskId(99))]);
    assert!(!net.machine(2).is_admitted() && !net.machine(2).is_complete());
}

#[test]
fn a_disk_that_was_set_back_is_found_out() {
    let mut net = Net::settled(3, 3);
    let before = net.machine(2).table().clone();
    net.with(NodeId(2), |machine, now, voters| machine.handle_grew(now, 50, voters));
    net.run();
    net.stop(2);
    net.start_at(2, (2, 40), before.clone());
    assert_eq!(net.set_back, [2]);
    assert!(!net.machine(2).is_complete() && !net.machine(2).is_admitted());
    net.stop(2);
    net.start_at(2, (20, 40), before);
    assert!(net.machine(2).is_complete());
    assert_eq!(net.set_back, [2], "under its new id it copies");
}

#[test]
fn one_that_was_away_does_not_vouch_alone_for_a_disk_that_was_set_back() {
    let net = Net::settled(3, 3);
    let (own, voters) = (NodeId(2), net.voters.clone());
    let table = net.machine(2).table().clone();
    let told: Vec<_> = table.to_wire().iter().filter_map(table::from_wire).collect();
    let mut disks = Disks::new(net.now, own, DiskId(2), 40, table, &voters);
    disks.handle_connected(net.now, NodeId(3), &voters);
    disks.handle_answer(net.now, NodeId(3), true, HybridTime::ZERO, &told, &voters);
    assert!(!disks.is_complete(), "node 1 may be about to answer");
    disks.handle_grew(net.now, 60, &voters);
    let told_changes = |disks: &Disks| disks.installed().unwrap().changes;
    assert_eq!(told_changes(&disks), 40, "what comes meanwhile does not hide what is missing");
    disks.handle_timeout(net.now.plus_ms(ASK_ALL_MS), &voters);
    assert!(disks.is_complete(), "it does not wait for ever");
    assert_eq!(told_changes(&disks), 60);
}

#[test]
fn a_disk_that_was_set_back_is_found_out_after_it_passed_for_complete() {
    let mut net = Net::settled(3, 3);
    let before = net.machine(2).table().clone();
    let away = net.stop(3);
    net.with(NodeId(2), |machine, now, voters| machine.handle_grew(now, 50, voters));
    net.run();
    net.stop(2);
    let knows = net.stop(1);
    net.start(3, 3, away);
    net.start_at(2, (2, 40), before);
    assert!(net.machine(2).is_complete(), "nobody there has heard of more");
    net.start(1, 1, knows);
    assert_eq!(net.set_back, [2]);
    assert!(!net.machine(2).is_complete());
}

#[test]
fn two_disks_are_replaced_one_after_the_other() {
    let mut net = Net::settled(3, 2);
    for (node, disk) in [(1, 10), (2, 20), (3, 30), (1, 11)] {
        net.stop(node);
        net.start(node, disk, DiskTable::default());
        assert!((1..=3).all(|node| net.machine(node).is_complete()), "disk {disk}");
    }
    assert_eq!(net.machine(3).table().get(NodeId(1)).unwrap().generation, 3);
}

#[test]
fn only_the_homes_of_the_wanted_partitions_are_sources() {
    let mut net = Net::settled(5, 3);
    // Its homes are nodes 2, 3 and 4.
    net.partitions = [1].into();
    net.stop(2);
    net.start(2, 20, DiskTable::default());
    assert_eq!(net.copied, [(2, 3), (2, 4)]);
    assert_eq!(net.raised, [floor(1); 2], "and only their floors are raised");
}

#[test]
fn each_log_is_looked_at_until_it_has_a_vote() {
    let net = Net::settled(1, 1);
    let log = |keyspace| LogId { keyspace: KeyspaceId(keyspace), partition: 0 };
    let mut machine = Bootstrap::new(NodeId(1), net.partitions.clone());
    let look = |machine: &mut Bootstrap, keyspaces: u64| {
        let now = machine.poll_timeout().unwrap_or_default();
        machine.rejoin(now, |_| (0..keyspaces).map(log).collect());
        std::iter::from_fn(|| machine.poll_output()).collect::<Vec<_>>()
    };
    assert_eq!(look(&mut machine, 2), [0, 1].map(log).map(BootstrapOutput::Rejoin));
    machine.handle_vote(log(0));
    assert_eq!(look(&mut machine, 2), [BootstrapOutput::Rejoin(log(1))]);
    machine.handle_vote(log(1));
    assert_eq!(look(&mut machine, 2), []);
    assert_eq!(look(&mut machine, 3), [BootstrapOutput::Rejoin(log(2))], "a new keyspace");
}
