//! Trials of progress: clients make every kind of request while one node has a fault. Unlike in other
//! runs, the nodes have the gossip settings and the timeouts that are shipped.
//!
//! Consecutive seeds go through each fault at each distance between the nodes.

mod index;
mod probe;
mod requests;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::NodeId;
use starling_core::limits::Limits;
use starling_gossip::GossipConfig;

use crate::Script;
use crate::history::{History, Wait};
use crate::plan::{FaultKind, Shape};
pub(super) use index::purged_index_moves;
use probe::{Probe, Setting};
use requests::Kind;

/// The times of a round trip between two nodes, in milliseconds.
const ROUND_TRIPS_MS: [u64; 3] = [0, 10, 40];
/// A request may take this many round trips on top of the bound of the fault. A cut takes up to
/// eight, and two replicas that both have ordered writes take turns.
const ROUND_TRIPS_MAX: u64 = 50;
/// The longest that a request may take because a node comes back, in milliseconds. The node takes
/// its duties back at once, and first has to reconnect and catch up.
const RETURN_BOUND_MS: u64 = 3_000;
/// How long a fault lasts, in milliseconds: until gossip and the connections have noticed it too.
const FAULT_MS: u64 = 7_000;
/// Peers keep the connection to a killed process for this long, in milliseconds.
const IDLE_TIMEOUT_MS: u64 = 5_000;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Frozen,
    /// The node hears nobody.
    Deaf,
    /// Nobody hears the node.
    Mute,
    /// One other node does not hear the node.
    CutLink,
    StalledDisk,
    /// A commit takes from 50 ms to over a second.
    SlowDisk,
}

impl Fault {
    /// The longest that a request may take because of the fault, in milliseconds.
    fn bound_ms(self) -> u64 {
        match self {
            Self::Killed | Self::Frozen | Self::Deaf | Self::Mute => 1_000,
            Self::CutLink | Self::StalledDisk | Self::SlowDisk => 3_000,
        }
    }

    /// Whether clients go on using the faulty node. They leave a silent one by themselves.
    fn keeps_clients(self) -> bool {
        matches!(self, Self::CutLink | Self::StalledDisk | Self::SlowDisk)
    }
}

/// A node is killed, frozen, or cut off in one direction.
pub(super) fn silent_node(seed: u64) -> History {
    Rig::run(seed, &[Fault::Killed, Fault::Frozen, Fault::Deaf, Fault::Mute, Fault::CutLink])
}

/// The disk of a node stalls, or becomes slow.
pub(super) fn stalled_disk(seed: u64) -> History {
    Rig::run(seed, &[Fault::StalledDisk, Fault::SlowDisk])
}

struct Rig {
    script: Script,
    random: ChaCha8Rng,
    setting: Setting,
    probes: Vec<Probe>,
    waits: Vec<Wait>,
}

impl Rig {
    fn run(seed: u64, faults: &[Fault]) -> History {
        let turn = usize::try_from(seed % 3_000).expect("it is small");
        let round_trip_ms = ROUND_TRIPS_MS[turn % 3];
        let fault = faults[turn / 3 % faults.len()];
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let nodes = if random.random_ratio(1, 4) { 5 } else { 3 };
        let victim = random.random_range(1..=nodes);
        let mut script = Script::recorded_with(seed, nodes, |settings| {
            settings.gossip = GossipConfig::default();
            settings.limits = Limits::default();
        });
        requests::prepare(&mut script);
        script.set_round_trip_ms(round_trip_ms);

        let setting = Setting {
            nodes: script.nodes().filter(|&id| id != victim || fault.keeps_clients()).collect(),
            unreachable: None,
            bound_us: 1000 * (fault.bound_ms() + ROUND_TRIPS_MAX * round_trip_ms),
            note: format!("node {victim} of {nodes}: {fault:?}; round trip {round_trip_ms} ms"),
        };
        let at_node = |&node| Kind::ALL.map(|kind| Probe::new(kind, node));
        let probes = setting.nodes.iter().flat_map(at_node).collect();
        let mut rig = Self { script, random, setting, probes, waits: Vec::new() };
        let calm_ms = rig.random.random_range(1_000..2_000);
        rig.run_ms(calm_ms);
        rig.suffer(fault, victim);
        rig.setting.bound_us = 1000 * (RETURN_BOUND_MS + ROUND_TRIPS_MAX * round_trip_ms);
        rig.run_ms(RETURN_BOUND_MS + 1_000);
        rig.waits.extend(rig.probes.into_iter().filter_map(Probe::into_open_wait));
        history_of(&rig.script, rig.waits)
    }

    /// Brings a fault about, lets it last, and ends it.
    fn suffer(&mut self, fault: Fault, victim: u64) {
        let node = NodeId(victim);
        let others: Vec<u64> = self.script.nodes().filter(|&id| id != victim).collect();
        let unheard_by = |&other: &u64| FaultKind::Partition(Shape::OneWay(node, NodeId(other)));
        let kinds = match fault {
            Fault::Killed | Fault::Frozen => vec![FaultKind::Pause(node)],
            Fault::Deaf => vec![FaultKind::Partition(Shape::Deaf(node))],
            Fault::Mute => others.iter().map(unheard_by).collect(),
            Fault::CutLink => vec![unheard_by(&others[0])],
            Fault::SlowDisk => {
                vec![FaultKind::SlowDisk { node, factor: 300 << self.random.random_range(0..6) }]
            }
            Fault::StalledDisk => {
                self.script.stall_disk(victim);
                Vec::new()
            }
        };
        let ongoing: Vec<_> = kinds.into_iter().map(|kind| self.script.begin(kind)).collect();
        self.setting.unreachable = (!fault.keeps_clients()).then_some(victim);
        self.run_ms(IDLE_TIMEOUT_MS);
        if matches!(fault, Fault::Killed) {
            // So far a killed process has looked like a frozen one.
            self.script.crash(victim);
        }
        self.run_ms(FAULT_MS - IDLE_TIMEOUT_MS);
        for fault in ongoing {
            self.script.end(fault);
        }
        self.script.deliver_stalled();
        if matches!(fault, Fault::Killed) {
            self.script.start(victim);
        }
        self.setting.unreachable = None;
    }

    /// Lets the clients work.
    fn run_ms(&mut self, ms: u64) {
        const STEP_MS: u64 = 2;
        for _ in 0..ms / STEP_MS {
            for probe in &mut self.probes {
                self.waits.extend(probe.step(&mut self.script, &self.setting, &mut self.random));
            }
            self.script.run_ms(STEP_MS);
        }
    }
}

/// A history with only these waits and the nodes' incidents, since the requests were not recorded.
pub(super) fn history_of(script: &Script, waits: Vec<Wait>) -> History {
    let ended_us = script.now_us();
    let incidents = script.history().incidents.clone();
    History { incidents, waits, healed_at_us: Some(ended_us), ended_us, ..History::default() }
}
