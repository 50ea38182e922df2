//! Trials with the usual clients and consumers, and one kind of fault again and again.

use std::ops::Range;

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::NodeId;
use starling_storage::{Config, CrashMode, HistoryRetention};
use starling_wire::KeyspaceSettings;

use crate::history::History;
use crate::plan::{Fault, FaultKind, Plan, Profile, Shape, WrongList};
use crate::transactions::ListLoad;
use crate::{SETTLE_US, Settings, Tuning, run_with};

const DAY_MS: i64 = 24 * 3600 * 1000;

/// A short run whose faults are being planned.
struct Storm {
    settings: Settings,
    random: ChaCha8Rng,
    faults: Vec<Fault>,
    tuning: Tuning,
}

impl Storm {
    fn new(seed: u64, nodes: u64, seconds: u64) -> Self {
        let (duration_us, profile) = (seconds * 1_000_000, Profile::Calm);
        let settings = Settings { nodes, duration_us, profile, ..Settings::new(seed) };
        Self {
            settings,
            random: ChaCha8Rng::seed_from_u64(!seed),
            faults: Vec::new(),
            tuning: Tuning::default(),
        }
    }

    /// Adds a fault that lasts from the beginning of the load to its end.
    fn always(mut self, kind: FaultKind) -> Self {
        let to_us = SETTLE_US + self.settings.duration_us;
        self.faults.push(Fault { from_us: SETTLE_US, to_us, kind });
        self
    }

    /// Adds faults that begin `pause_ms` apart and last for `length_ms`, each for a random node.
    fn repeat(
        mut self,
        pause_ms: Range<u64>,
        length_ms: Range<u64>,
        draw: impl Fn(&mut ChaCha8Rng, NodeId) -> FaultKind,
    ) -> Self {
        let (mut from_us, end_us) = (SETTLE_US, SETTLE_US + self.settings.duration_us);
        loop {
            from_us += 1000 * self.random.random_range(pause_ms.clone());
            if end_us <= from_us {
                return self;
            }
            let to_us = end_us.min(from_us + 1000 * self.random.random_range(length_ms.clone()));
            let node = NodeId(self.random.random_range(1..=self.settings.nodes));
            self.faults.push(Fault { from_us, to_us, kind: draw(&mut self.random, node) });
        }
    }

    /// Messages are late and out of order all the time.
    fn with_delays(self, delay_us: u64) -> Self {
        self.always(FaultKind::Rough { lost: 30, repeated: 30, delay_us })
    }

    fn with_hot_key(self) -> Self {
        self.always(FaultKind::HotKey { key: 0, per_mille: 500 })
    }

    /// Adds one fault, at these milliseconds of the load.
    fn once(mut self, during_ms: Range<u64>, kind: FaultKind) -> Self {
        let [from_us, to_us] = [during_ms.start, during_ms.end].map(|ms| SETTLE_US + ms * 1000);
        self.faults.push(Fault { from_us, to_us, kind });
        self
    }

    fn with_storage(mut self, tune: fn(&mut Config)) -> Self {
        self.tuning.storage = Some(tune);
        self
    }

    /// Half of the requests go to a keyspace whose history merges soon cut short.
    fn with_history(mut self, replication: u8, kept: HistoryRetention) -> Self {
        self.tuning.keyspace = Some(KeyspaceSettings {
            name: "short".into(),
            replication,
            partitions: 4,
            history_versions_max: kept.versions_max,
            history_age_ms_max: kept.age_ms_max,
            ..KeyspaceSettings::default()
        });
        self.with_storage(|config| config.memtable_bytes_max = 16 << 10)
    }

    fn run(mut self) -> History {
        self.faults.sort_by_key(|fault| fault.from_us);
        let plan = Some(Plan { faults: self.faults });
        run_with(&Settings { plan, ..self.settings }, None, &self.tuning).history
    }
}

fn cut_off(random: &mut ChaCha8Rng, node: NodeId) -> FaultKind {
    let shapes = [Shape::Split(vec![node]), Shape::Deaf(node), Shape::Star(node)];
    FaultKind::Partition(shapes[random.random_range(0..shapes.len())].clone())
}

fn power_loss(random: &mut ChaCha8Rng, node: NodeId) -> FaultKind {
    let (calls, mode) = (random.random_range(0..16), CrashMode::LoseUnsynced);
    FaultKind::Crash { node, calls, mode, recovery: None }
}

pub(super) fn calm(seed: u64) -> History {
    Storm::new(seed, 3, 6).run()
}

/// Keys are erased while consumers follow their logs.
pub(super) fn erasures(seed: u64) -> History {
    let mut storm = Storm::new(seed, 3, 4);
    storm.settings.profile = Profile::Erasures;
    storm.tuning.has_erasures = true;
    storm.run()
}

/// Workers acknowledge, fail and vanish, and nothing else goes wrong.
pub(super) fn jobs(seed: u64) -> History {
    let mut storm = Storm::new(seed, 3, 5);
    storm.settings.profile = Profile::Jobs;
    storm.tuning.has_queues = true;
    storm.run()
}

/// Rows are rewritten while queries read their pages, and an index is built meanwhile.
pub(super) fn indexes(seed: u64) -> History {
    let mut storm = Storm::new(seed, 3, 4);
    storm.settings.profile = Profile::Indexes;
    storm.run()
}

/// Nodes pause in turn. So other nodes take over their indexers, and then two run at once.
pub(super) fn moving_indexers(seed: u64) -> History {
    let mut storm = Storm::new(seed, 3, 6);
    storm.settings.profile = Profile::Indexes;
    storm.repeat(1_400..1_800, 700..1_100, |_, node| FaultKind::Pause(node)).run()
}

/// Delays messages, so that a pause often falls between two phases of a transaction.
const SLOW_PHASES: FaultKind = FaultKind::Rough { lost: 0, repeated: 0, delay_us: 10_000 };

fn with_transactions(seed: u64, nodes: u64, seconds: u64) -> Storm {
    let mut storm = Storm::new(seed, nodes, seconds);
    storm.settings.profile = Profile::Lists;
    storm.tuning.lists = Some(ListLoad::Transactions);
    storm
}

/// Transactions compete for a few lists while messages are late.
pub(super) fn transactions(seed: u64) -> History {
    with_transactions(seed, 3, 5)
        .always(FaultKind::Rough { lost: 0, repeated: 30, delay_us: 8_000 })
        .run()
}

/// Coordinators pause until their locks are overdue, and then go on.
pub(super) fn stalled_coordinators(seed: u64) -> History {
    stall_coordinators(with_transactions(seed, 5, 10))
}

/// The same in data format 5, where a late attempt can lock keys that its transaction has written.
pub(super) fn stalled_in_format_5(seed: u64) -> History {
    let mut storm = with_transactions(seed, 5, 10);
    storm.tuning.format = Some(5);
    stall_coordinators(storm)
}

fn stall_coordinators(storm: Storm) -> History {
    storm
        .always(SLOW_PHASES)
        .repeat(2_200..2_600, 1_300..1_800, |_, node| FaultKind::Pause(node))
        .run()
}

/// Coordinators pause for longer than a status stays. In odd seeds, all nodes crash for that long, so
/// that no node can finish a transaction meanwhile.
pub(super) fn forgotten_statuses(seed: u64) -> History {
    if !seed.is_multiple_of(2) {
        let mut storm = with_transactions(seed, 3, 16).always(SLOW_PHASES);
        storm.tuning.status_age_ms = Some(600);
        for (from_ms, node) in (1..5).flat_map(|round| (1..=3).map(move |id| (round * 3_500, id))) {
            let fault = power_loss(&mut storm.random, NodeId(node));
            storm = storm.once(from_ms - 2_000..from_ms - 500, fault);
        }
        return storm.run();
    }
    let mut storm = with_transactions(seed, 5, 12);
    storm.tuning.status_age_ms = Some(600);
    storm
        .always(SLOW_PHASES)
        .repeat(2_800..3_200, 2_000..2_500, |_, node| FaultKind::Pause(node))
        .run()
}

pub(super) fn one_node(seed: u64) -> History {
    Storm::new(seed, 1, 4).run()
}

pub(super) fn full_queues(seed: u64) -> History {
    Storm::new(seed, 3, 4).always(FaultKind::Narrow { bytes_per_ms: 1_000 }).run()
}

pub(super) fn partitions(seed: u64) -> History {
    Storm::new(seed, 3, 6).with_hot_key().repeat(300..1_500, 300..1_500, cut_off).run()
}

pub(super) fn rough(seed: u64) -> History {
    let pause = |_: &mut ChaCha8Rng, node| FaultKind::Pause(node);
    let storm = Storm::new(seed, 3, 6).with_hot_key().with_delays(40_000);
    storm.repeat(300..900, 200..900, pause).run()
}

/// Appends meet plain writes of their keys, and are repeated at other nodes.
pub(super) fn appends(seed: u64) -> History {
    let mut storm = Storm::new(seed, 3, 5).with_hot_key().with_delays(2_000);
    storm.tuning.has_appends = true;
    storm.repeat(600..1_200, 200..700, |_, node| FaultKind::Pause(node)).run()
}

pub(super) fn power(seed: u64) -> History {
    Storm::new(seed, 3, 5).with_delays(4_000).repeat(50..400, 10..100, power_loss).run()
}

pub(super) fn io_errors(seed: u64) -> History {
    let error =
        |random: &mut ChaCha8Rng, node| FaultKind::Eio { node, calls: random.random_range(0..20) };
    Storm::new(seed, 3, 4)
        .repeat(200..800, 10..20, error)
        .repeat(500..1_500, 10..100, power_loss)
        .run()
}

pub(super) fn flipped_bits(seed: u64) -> History {
    let flip = |random: &mut ChaCha8Rng, _| FaultKind::FlipBits {
        node: NodeId(1),
        seed: random.next_u64(),
    };
    Storm::new(seed, 3, 4).repeat(20..100, 10..20, flip).run()
}

/// Two nodes reach only the third, and both propose cuts to it.
pub(super) fn two_proposers(seed: u64) -> History {
    let star = FaultKind::Partition(Shape::Star(NodeId(seed % 3 + 1)));
    Storm::new(seed, 3, 6).with_delays(60_000).always(star).run()
}

/// A node is away while nothing is written, and consumers want watermarks.
pub(super) fn idle_and_away(seed: u64) -> History {
    let away = FaultKind::Partition(Shape::Split(vec![NodeId(seed % 3 + 1)]));
    // Every fourth seed is a quiet run.
    let mut storm = Storm::new(seed.wrapping_mul(4), 3, 12).once(8_500..12_000, away);
    storm.settings.operations_per_second = 20;
    storm.run()
}

/// Syncs take so long that consumers could see much of what a power loss takes.
pub(super) fn slow_syncs(seed: u64) -> History {
    let slow =
        |storm: Storm, id| storm.always(FaultKind::SlowDisk { node: NodeId(id), factor: 16 });
    (1..=3).fold(Storm::new(seed, 3, 6), slow).repeat(200..600, 10..100, power_loss).run()
}

pub(super) fn few_versions(seed: u64) -> History {
    let kept = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    Storm::new(seed, 3, 4).with_hot_key().with_history(3, kept).run()
}

/// By the wall clocks, all history is old.
pub(super) fn old_versions(seed: u64) -> History {
    let kept = HistoryRetention { versions_max: None, age_ms_max: Some(600_000) };
    let ahead = FaultKind::Skew { node: NodeId(seed % 3 + 1), skew_ms: DAY_MS };
    Storm::new(seed, 3, 4).with_history(1, kept).always(ahead).run()
}

pub(super) fn wrong_members(seed: u64) -> History {
    let list = |_: &mut ChaCha8Rng, node| FaultKind::Members { node, list: WrongList::Alone };
    Storm::new(seed, 3, 2).repeat(900..1_100, 700..900, list).run()
}

pub(super) fn clocks(seed: u64) -> History {
    let skew = |random: &mut ChaCha8Rng, _| {
        let skew_ms = [400, -5_000, 5_000, -DAY_MS][random.random_range(0..4)];
        FaultKind::Skew { node: NodeId(1), skew_ms }
    };
    let storm = Storm::new(seed, 3, 6).with_hot_key().with_delays(2_000);
    storm.repeat(1_200..1_500, 1_000..1_200, skew).run()
}

/// Change logs keep so little that consumers fall behind them.
pub(super) fn short_logs(seed: u64) -> History {
    let tune = |config: &mut Config| {
        (config.change_bytes_max, config.change_segment_bytes_max) = (16 << 10, 4 << 10);
        config.memtable_bytes_max = 32 << 10;
    };
    Storm::new(seed, 3, 5).with_storage(tune).run()
}
