//! Judges what only real processes can break: limits on memory, files, processor time and logs;
//! unexplained errors; requests that outlast their timeout. [`starling_sim::check`] does the rest.
//!
//! The limits are far above what a node needs, and far below what a leak, a busy loop or a flood of
//! log lines reaches in a minute.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_sim::check::{Facts, Guarantee, Violation};
use starling_sim::history::{History, IncidentKind};
use starling_sim::report::{FaultSpan, NodeSample, NodeState};

use super::recorder::{LATE, Recorder};
use super::time::micros;
use super::watch::{Findings, Trouble};

/// Resident memory of a node, in bytes.
const MEMORY_BYTES_MAX: u64 = 1 << 30;
/// Open file descriptors of a node.
const FILES_MAX: u32 = 1_000;
/// Lines that a node logs per second, over [`LINES_OVER`] samples.
const LINES_PER_SECOND_MAX: u64 = 50;
const LINES_OVER: usize = 10;
/// Processor time of an idle node, in percent of a core.
const REST_PERCENT_MAX: u32 = 30;
/// The harness records what it has done to a disk within this time, in microseconds.
const RECORDED_US: u64 = 5_000_000;
/// Error lines shown per node.
const ERRORS_SHOWN_MAX: usize = 5;

/// What the harness observed of the processes.
#[derive(Debug)]
pub(super) struct Seen<'a> {
    pub(super) samples: &'a [NodeSample],
    pub(super) logged: &'a BTreeMap<NodeId, Findings>,
    /// No client sent requests after this.
    pub(super) rest_us: u64,
}

/// Returns everything that exceeds its limit.
pub(super) fn judge(seen: &Seen<'_>, history: &History, recorder: &Recorder) -> Vec<Violation> {
    let mut violations: Vec<Violation> = late(history, recorder).into_iter().collect();
    for &node in &history.nodes {
        let of_node: Vec<&NodeSample> = seen.samples.iter().filter(|it| it.node == node).collect();
        violations.extend(too_much(&of_node));
        violations.extend(flood(&of_node));
        violations.extend(restless(&of_node, seen.rest_us));
        let trouble = seen.logged.get(&node).map_or(&[][..], |it| &it.trouble);
        violations.extend(unexplained(history, recorder, node, trouble));
    }
    violations
}

fn of(sample: &NodeSample, guarantee: Guarantee, what: String) -> Violation {
    Violation { guarantee, at_us: sample.at_us, what, evidence: vec![format!("{sample:?}")] }
}

fn too_much(samples: &[&NodeSample]) -> Vec<Violation> {
    let mut violations = Vec::new();
    if let Some(it) = samples.iter().find(|it| MEMORY_BYTES_MAX < it.memory_bytes) {
        let what = format!("node {} uses {} MiB of memory", it.node, it.memory_bytes >> 20);
        violations.push(of(it, Guarantee::Memory, what));
    }
    if let Some(it) = samples.iter().find(|it| FILES_MAX < it.open_files) {
        let what = format!("node {} has {} files open", it.node, it.open_files);
        violations.push(of(it, Guarantee::Memory, what));
    }
    violations
}

/// Finds a node that logs too many lines per second.
fn flood(samples: &[&NodeSample]) -> Option<Violation> {
    let flooded = samples.windows(LINES_OVER).find(|window| {
        let (first, last) = (window[0], window[LINES_OVER - 1]);
        let seconds = (last.at_us - first.at_us) / 1_000_000;
        LINES_PER_SECOND_MAX * seconds.max(1) < last.log_lines - first.log_lines
    })?;
    let what =
        format!("node {} logs more than {LINES_PER_SECOND_MAX} lines per second", flooded[0].node);
    Some(of(flooded[LINES_OVER - 1], Guarantee::Memory, what))
}

/// Finds a node that is busy while idle. The lowest sample counts, since other programs may slow
/// the machine.
fn restless(samples: &[&NodeSample], rest_us: u64) -> Option<Violation> {
    let resting = samples.iter().filter(|it| rest_us < it.at_us && it.state == NodeState::Ready);
    let least = resting.min_by_key(|it| it.cpu_percent)?;
    let what = format!("node {} uses {} % of a core while idle", least.node, least.cpu_percent);
    (REST_PERCENT_MAX < least.cpu_percent).then(|| of(least, Guarantee::Memory, what))
}

/// Finds requests that outlasted their timeout, not counting time in which this program was
/// stalled.
fn late(history: &History, recorder: &Recorder) -> Option<Violation> {
    let late = recorder.late.borrow();
    let mut late = late.iter().filter_map(|&(index, timeout)| {
        let operation = &history.operations[index];
        let (from_us, to_us) = (operation.from_us, operation.to_us?);
        let waited_us = (to_us - from_us).saturating_sub(recorder.stalled_us(from_us, to_us));
        (micros(timeout + LATE) < waited_us).then_some((index, timeout, to_us, waited_us / 1000))
    });
    let (index, timeout, at_us, took_ms) = late.next()?;
    let others = late.count();
    Some(Violation {
        guarantee: Guarantee::Error,
        at_us,
        what: format!(
            "a request with a timeout of {timeout:?} took {took_ms} ms; {others} others were late too"
        ),
        evidence: vec![Facts::new(history).line(index)],
    })
}

fn fills(fault: &FaultSpan, node: NodeId) -> bool {
    fault.nodes.contains(&node) && fault.what.starts_with("full disk")
}

/// Whether the node has warned that it gave up records, each time on a disk that really was full.
pub(super) fn gave_way(node: NodeId, found: &Findings, faults: &[FaultSpan]) -> bool {
    let was_full = |at_us| {
        faults
            .iter()
            .any(|it| fills(it, node) && (it.from_us..it.to_us + RECORDED_US).contains(at_us))
    };
    !found.given_way_us.is_empty() && found.given_way_us.iter().all(was_full)
}

/// Finds logged errors that no fault of the node explains.
fn unexplained(
    history: &History,
    recorder: &Recorder,
    node: NodeId,
    trouble: &[Trouble],
) -> Option<Violation> {
    let hurt = history.incidents_of(node).find(|incident| {
        matches!(incident.what, IncidentKind::Damaged { .. } | IncidentKind::Wiped)
    });
    // A lost disk explains nothing that was logged before.
    let hurt_us = hurt.map_or(u64::MAX, |incident| incident.at_us.saturating_sub(RECORDED_US));
    let was_full = recorder.faults.borrow().iter().any(|fault| fills(fault, node));
    // Panics are recorded as incidents.
    let errors = trouble.iter().filter(|it| !it.is_panic);
    let lines: Vec<&Trouble> = errors.filter(|it| it.at_us < hurt_us && !was_full).collect();
    let first = lines.first()?;
    Some(Violation {
        guarantee: Guarantee::Error,
        at_us: first.at_us,
        what: format!("node {node} logged {} errors that no fault explains", lines.len()),
        evidence: lines.iter().take(ERRORS_SHOWN_MAX).map(|it| it.line.clone()).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(second: u64, change: impl Fn(&mut NodeSample)) -> NodeSample {
        let mut sample = NodeSample {
            at_us: second * 1_000_000,
            node: NodeId(1),
            state: NodeState::Ready,
            memory_bytes: 50 << 20,
            cpu_percent: 5,
            open_files: 60,
            log_lines: second,
        };
        change(&mut sample);
        sample
    }

    fn found(change: impl Fn(&mut NodeSample)) -> Vec<String> {
        let samples: Vec<NodeSample> = (0..30).map(|second| sample(second, &change)).collect();
        let samples: Vec<&NodeSample> = samples.iter().collect();
        let mut found = too_much(&samples);
        found.extend(flood(&samples));
        found.extend(restless(&samples, 20_000_000));
        found.into_iter().map(|it| it.what).collect()
    }

    #[test]
    fn giving_way_takes_a_warning_and_a_full_disk() {
        let (nodes, what) = (vec![NodeId(1)], "full disk on node 1".to_owned());
        let faults = [FaultSpan { from_us: 10, to_us: 20, kind: "disk", nodes, what }];
        let counts = |node, at_us: &[u64]| {
            let found = Findings { given_way_us: at_us.into(), ..Findings::default() };
            gave_way(NodeId(node), &found, &faults)
        };
        assert!(counts(1, &[15]));
        assert!(!counts(2, &[15]) && !counts(1, &[]) && !counts(1, &[9]));
        assert!(!counts(1, &[15, 20 + RECORDED_US]));
    }

    #[test]
    fn bounds_are_held() {
        assert_eq!(found(|_| ()), [""; 0]);
        assert_eq!(found(|it| it.memory_bytes = 2 << 30), ["node 1 uses 2048 MiB of memory"]);
        assert_eq!(found(|it| it.open_files = 1_001), ["node 1 has 1001 files open"]);
        assert_eq!(found(|it| it.log_lines *= 60), ["node 1 logs more than 50 lines per second"]);
        assert_eq!(found(|it| it.cpu_percent = 99), ["node 1 uses 99 % of a core while idle"]);
        let busy =
            |it: &mut NodeSample| it.cpu_percent = if it.at_us < 20_000_000 { 99 } else { 1 };
        assert_eq!(found(busy), [""; 0], "only idle nodes are judged");
    }
}
