//! [`Settings`]: what a run does, and the faults that follow from that.

use std::path::PathBuf;
use std::time::Duration;

use super::nemesis::{Kind, SPARE_PLACES};
use super::schedule::Schedule;
use super::time::micros;
use super::workload::WorkloadKind;

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Determines the schedule and the workload.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: u16,
    /// Time under load and faults.
    pub duration: Duration,
    /// What clients do.
    pub workloads: Vec<WorkloadKind>,
    /// Kinds of faults.
    pub kinds: Vec<Kind>,
    /// Time of a round trip between two nodes, to which faults may add.
    pub round_trip: Duration,
    /// Number of clients, each with one request at a time.
    pub clients: u32,
    /// Operations per second, of all clients together.
    pub rate: u32,
    /// The `starling` program to run; `None` for the one beside this program.
    pub program: Option<PathBuf>,
    /// Environment variables of all nodes.
    pub environment: Vec<(String, String)>,
    /// Keep data and logs even if all guarantees held.
    pub keep: bool,
    /// Receives progress messages.
    pub narrate: fn(&str),
}

impl Settings {
    /// Lists the planned faults, one per line.
    pub fn plan(&self) -> String {
        self.schedule().to_string()
    }

    /// The command that repeats the run.
    pub fn replay(&self) -> String {
        let duration = humantime::format_duration(self.duration).to_string().replace(' ', "");
        let workloads: Vec<&str> = self.workloads.iter().map(|kind| kind.name()).collect();
        let kinds: Vec<&str> = self.kinds.iter().map(|kind| kind.name()).collect();
        format!(
            "starling-chaos run --seed {} --nodes {} --round-trip-ms {} --duration {duration} --clients {} --rate {} --workload {} --nemesis {}",
            self.seed,
            self.nodes,
            self.round_trip.as_millis(),
            self.clients,
            self.rate,
            workloads.join(","),
            if kinds.is_empty() { "none".to_owned() } else { kinds.join(",") }
        )
    }

    pub(super) fn schedule(&self) -> Schedule {
        Schedule::draw(self.seed, &self.kinds, self.places().into(), micros(self.duration))
    }

    pub(super) fn changes_ring(&self) -> bool {
        self.kinds.contains(&Kind::Topology)
    }

    /// How many nodes there may be at a time.
    pub(super) fn places(&self) -> u16 {
        self.nodes + if self.changes_ring() { SPARE_PLACES } else { 0 }
    }
}
