//! Converts the simulator's plan and history for the report: faults, and states of nodes.
//!
//! A fault that destroys data may be delayed: it is shown when it happened, not when it was
//! planned.

use starling_clock::NodeId;
use starling_storage::CrashMode;
use starling_wire::RingPhase;

use super::{FaultSpan, NodeSample, NodeState};
use crate::BEGIN_US;
use crate::history::{History, IncidentKind};
use crate::plan::{FaultKind, Plan, Shape};

/// The faults of a simulated run.
pub fn faults(plan: &Plan, history: &History) -> Vec<FaultSpan> {
    let planned = plan.faults.iter().filter(|fault| is_shown(&fault.kind)).map(|fault| {
        let (kind, nodes, what) = describe(&fault.kind);
        let (from_us, to_us) = (BEGIN_US + fault.from_us, BEGIN_US + fault.to_us);
        FaultSpan { from_us, to_us, kind, nodes, what }
    });
    let destroyed = history.incidents.iter().filter_map(|incident| {
        let node = incident.node;
        let (kind, what) = match &incident.what {
            IncidentKind::Damaged { file, .. } => {
                ("damage", format!("{file} of node {node} is damaged"))
            }
            IncidentKind::Wiped => ("lost disk", format!("the disk of node {node} is replaced")),
            IncidentKind::GivenUp { .. } => ("lost node", format!("node {node} is given up")),
            _ => return None,
        };
        let (from_us, to_us) = (incident.at_us, incident.at_us);
        Some(FaultSpan { from_us, to_us, kind, nodes: vec![node], what })
    });
    planned.chain(destroyed).chain(phases(history)).collect()
}

/// Whether a fault happens at its planned time.
fn is_shown(kind: &FaultKind) -> bool {
    !kind.destroys() && !matches!(kind, FaultKind::Change(_) | FaultKind::Aimed(_))
}

/// The epochs in which the ring changed.
fn phases(history: &History) -> impl Iterator<Item = FaultSpan> {
    let ends = history.rings.values().skip(1).map(|next| next.from_us).chain([history.ended_us]);
    history.rings.iter().zip(ends).filter_map(|((epoch, ring), to_us)| {
        let kind = match ring.phase {
            RingPhase::Stable => return None,
            RingPhase::Copying => "copying",
            RingPhase::Joint => "joint epoch",
        };
        let list = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>();
        let (layout, target) = (list(&ring.layout).join(", "), list(&ring.target).join(", "));
        let what = format!("epoch {epoch} moves data from nodes {layout} to nodes {target}");
        Some(FaultSpan { from_us: ring.from_us, to_us, kind, nodes: Vec::new(), what })
    })
}

fn describe(kind: &FaultKind) -> (&'static str, Vec<NodeId>, String) {
    let ahead = |ms: i64| {
        let direction = if ms < 0 { "behind" } else { "ahead" };
        let seconds = ms.unsigned_abs() / 1_000;
        match seconds {
            0 => format!("{} ms {direction}", ms.unsigned_abs()),
            1..172_800 => format!("{seconds} s {direction}"),
            _ => format!("{} days {direction}", seconds / 86_400),
        }
    };
    let (name, node, what) = match kind {
        FaultKind::Rough { lost, repeated, delay_us } => {
            let (lost, repeated, delay_ms) = (lost / 10, repeated / 10, delay_us / 1_000);
            let what = format!(
                "the network loses {lost} % of messages, repeats {repeated} %, and delays them by up to {delay_ms} ms"
            );
            ("rough network", None, what)
        }
        FaultKind::Narrow { bytes_per_ms } => {
            ("narrow links", None, format!("links carry {bytes_per_ms} kB/s"))
        }
        FaultKind::Partition(shape) => return partition(shape),
        FaultKind::Crash { node, mode: CrashMode::KeepAll, .. } => {
            ("kill", Some(*node), format!("node {node} is killed"))
        }
        FaultKind::Crash { node, .. } => {
            ("power cut", Some(*node), format!("node {node} loses power"))
        }
        FaultKind::Pause(node) => ("pause", Some(*node), format!("node {node} is paused")),
        FaultKind::Slow { node, factor } => {
            ("slow node", Some(*node), format!("node {node} is {factor} times slower"))
        }
        FaultKind::SlowDisk { node, factor } => {
            ("slow disk", Some(*node), format!("the disk of node {node} is {factor} times slower"))
        }
        FaultKind::Full { node, .. } => {
            ("full disk", Some(*node), format!("the disk of node {node} fills up"))
        }
        FaultKind::Eio { node, .. } => {
            ("disk error", Some(*node), format!("a disk call of node {node} fails"))
        }
        FaultKind::Stop { node } => ("stop", Some(*node), format!("node {node} is stopped")),
        FaultKind::Members { node, .. } => {
            ("wrong members", Some(*node), format!("node {node} gets a wrong member list"))
        }
        FaultKind::Skew { node, skew_ms } => {
            ("clock", Some(*node), format!("the clock of node {node} is {}", ahead(*skew_ms)))
        }
        FaultKind::Drift { node, per_second_us } => {
            let direction = if *per_second_us < 0 { "loses" } else { "gains" };
            let drift_us = per_second_us.unsigned_abs();
            let what = format!("the clock of node {node} {direction} {drift_us} µs per second");
            ("clock", Some(*node), what)
        }
        FaultKind::SkewAll { skew_ms } => {
            ("clock", None, format!("all clocks are {}", ahead(*skew_ms)))
        }
        FaultKind::KillAll => ("kill", None, "all nodes are killed".to_owned()),
        FaultKind::Change(_) | FaultKind::Aimed(_) => unreachable!("their moments are shown"),
        FaultKind::HotKey { per_mille, .. } => {
            ("hot key", None, format!("{} % of requests are for one key", per_mille / 10))
        }
        FaultKind::FlipBits { node, .. } | FaultKind::LoseFile { node, .. } => {
            ("damage", Some(*node), format!("a file of node {node} is damaged"))
        }
        FaultKind::Replace { node } | FaultKind::Restore { node } => {
            ("lost disk", Some(*node), format!("the disk of node {node} is replaced"))
        }
    };
    (name, node.into_iter().collect(), what)
}

fn partition(shape: &Shape) -> (&'static str, Vec<NodeId>, String) {
    let (nodes, what) = match shape {
        Shape::Split(nodes) => {
            let names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
            let what = match &names[..] {
                [] => "nobody is cut off".to_owned(),
                [node] => format!("node {node} is cut off"),
                _ => format!("nodes {} are cut off from the others", names.join(", ")),
            };
            (nodes.clone(), what)
        }
        Shape::OneWay(from, to) => {
            (vec![*from, *to], format!("node {to} does not hear node {from}"))
        }
        Shape::Ring => (Vec::new(), "each node hears only its neighbours".to_owned()),
        Shape::Bridge(node) => (vec![*node], format!("only node {node} hears all others")),
        Shape::Star(node) => (vec![*node], format!("all nodes hear only node {node}")),
        Shape::Deaf(node) => (vec![*node], format!("node {node} hears nobody")),
    };
    ("partition", nodes, what)
}

/// The states of the nodes, as far as the history and the plan show them: a node that is catching
/// up counts as ready.
pub fn nodes(plan: &Plan, history: &History) -> Vec<NodeSample> {
    let mut samples = Vec::new();
    for &node in &history.nodes {
        let pauses: Vec<(u64, u64)> = plan
            .faults
            .iter()
            .filter(|fault| fault.kind == FaultKind::Pause(node))
            .map(|fault| (BEGIN_US + fault.from_us, BEGIN_US + fault.to_us))
            .collect();
        let mut states = vec![(0, NodeState::Down)];
        for incident in history.incidents_of(node) {
            let state = match incident.what {
                IncidentKind::Started => NodeState::Ready,
                IncidentKind::SyncFailed => NodeState::Refusing,
                IncidentKind::Crashed { .. }
                | IncidentKind::Stopped
                | IncidentKind::Wiped
                | IncidentKind::Left { .. }
                | IncidentKind::Unopenable { .. }
                | IncidentKind::Panicked { .. } => NodeState::Down,
                IncidentKind::Serves { .. }
                | IncidentKind::Clock { .. }
                | IncidentKind::GivenUp { .. }
                | IncidentKind::Damaged { .. } => continue,
            };
            states.push((incident.at_us, state));
        }
        let mut moments: Vec<u64> = states.iter().map(|(at_us, _)| *at_us).collect();
        moments.extend(pauses.iter().flat_map(|(from_us, to_us)| [*from_us, *to_us]));
        moments.sort_unstable();
        moments.dedup();
        for at_us in moments.into_iter().map(|at_us| at_us.max(BEGIN_US)) {
            let known = states.iter().rev().find(|(since_us, _)| *since_us <= at_us);
            let state = known.map_or(NodeState::Down, |(_, state)| *state);
            let is_paused =
                pauses.iter().any(|(from_us, to_us)| (*from_us..*to_us).contains(&at_us));
            let state =
                if is_paused && state != NodeState::Down { NodeState::Paused } else { state };
            samples.push(NodeSample {
                at_us,
                node,
                state,
                memory_bytes: 0,
                cpu_percent: 0,
                open_files: 0,
                log_lines: 0,
            });
        }
    }
    samples
}

#[cfg(test)]
mod tests {
    use NodeState::{Down, Paused, Ready};

    use super::*;
    use crate::history::Incident;
    use crate::plan::Fault;

    #[test]
    fn a_paused_node_goes_on_as_it_was_and_a_dead_one_is_not_paused() {
        let node = NodeId(1);
        let at = |ms: u64| BEGIN_US + ms * 1_000;
        let incident = |ms, what| Incident { at_us: at(ms), node, what };
        let history = History {
            nodes: vec![node],
            incidents: vec![
                incident(1, IncidentKind::Started),
                incident(30, IncidentKind::Crashed { power: false }),
                incident(50, IncidentKind::Started),
            ],
            ..History::default()
        };
        let pause = |from_us, to_us| Fault { from_us, to_us, kind: FaultKind::Pause(node) };
        let plan = Plan { faults: vec![pause(10_000, 20_000), pause(35_000, 60_000)] };
        let states: Vec<_> = nodes(&plan, &history)
            .iter()
            .map(|sample| ((sample.at_us - BEGIN_US) / 1_000, sample.state))
            .collect();
        let expected = [
            (0, Down),
            (1, Ready),
            (10, Paused),
            (20, Ready),
            (30, Down),
            (35, Down),
            (50, Paused),
            (60, Ready),
        ];
        assert_eq!(states, expected);
    }
}
