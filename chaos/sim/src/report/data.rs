//! The data behind the page's timeline, embedded as JSON.
//!
//! Invariant: its size is bounded, however long the run and the texts in it are.

use std::collections::BTreeMap;

use serde::Serialize;
use starling_clock::NodeId;

use super::evidence::{Link, link};
use super::series::Resolution;
use super::{FaultSpan, NodeSample, NodeState, Run, escape};

/// Faults on the timeline; if there are more, the longest are kept.
const FAULTS_MAX: usize = 3_000;
/// Nodes on the timeline.
const NODES_MAX: usize = 100;
/// State changes and measurements on the timeline, of all nodes together.
const NODE_POINTS_MAX: usize = 20_000;

/// Everything on the timeline. Times are in the recorder's microseconds.
#[derive(Debug, Serialize)]
pub(super) struct Data<'a> {
    from: u64,
    to: u64,
    /// When faults had stopped and healing began.
    healing: Option<u64>,
    healed: Option<u64>,
    resolutions: Vec<Resolution>,
    faults: Vec<Fault<'a>>,
    /// Number of faults left out.
    faults_left_out: usize,
    nodes: Vec<Node>,
    violations: Vec<Mark>,
}

#[derive(Debug, Serialize)]
struct Fault<'a> {
    from: u64,
    to: u64,
    kind: &'a str,
    nodes: Vec<u64>,
    what: String,
}

#[derive(Debug, Serialize)]
struct Node {
    id: u64,
    /// Time and name of each new state.
    states: Vec<(u64, &'static str)>,
    /// Time, memory in bytes, processor time in percent, open files, and lines logged per second;
    /// empty if nothing was measured.
    measured: Vec<(u64, u64, u32, u32, u64)>,
}

/// A violation's place on the timeline, and its explanation.
#[derive(Debug, Serialize)]
struct Mark {
    at: u64,
    name: &'static str,
    evidence: Vec<Link>,
}

impl NodeState {
    /// Its name in the page and its style sheet.
    fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::CatchingUp => "catching up",
            Self::Down => "down",
            Self::Paused => "paused",
            Self::Refusing => "refusing",
        }
    }
}

impl<'a> Data<'a> {
    pub(super) fn new(run: &Run<'a>, resolutions: Vec<Resolution>) -> Self {
        let (from, to) = extent(run);
        let history = run.history;
        let mark = |violation: &crate::check::Violation| Mark {
            at: violation.at_us.clamp(from, to),
            name: violation.guarantee.name(),
            evidence: violation.evidence.iter().filter_map(|line| link(history, line)).collect(),
        };
        Self {
            from,
            to,
            healing: (history.healing_from_us > 0).then_some(history.healing_from_us),
            healed: history.healed_at_us,
            resolutions,
            faults: faults(run.faults),
            faults_left_out: run.faults.len().saturating_sub(FAULTS_MAX),
            nodes: nodes(run),
            violations: run.violations.iter().map(mark).collect(),
        }
    }
}

/// First and last known moment of a run.
pub(super) fn extent(run: &Run<'_>) -> (u64, u64) {
    let operations = &run.history.operations;
    let begins = operations.iter().map(|it| it.from_us);
    let begins = begins.chain(run.faults.iter().map(|it| it.from_us));
    let from = begins.chain(run.nodes.iter().map(|it| it.at_us)).min().unwrap_or(0);
    let ends = operations.iter().map(|it| it.to_us.unwrap_or(it.from_us));
    let ends = ends.chain(run.faults.iter().map(|it| it.to_us));
    let ends = ends.chain(run.nodes.iter().map(|it| it.at_us));
    let to = ends.chain([run.history.ended_us]).max().unwrap_or(0);
    (from, to.max(from + 1))
}

fn faults(spans: &[FaultSpan]) -> Vec<Fault<'_>> {
    let mut spans: Vec<&FaultSpan> = spans.iter().collect();
    if FAULTS_MAX < spans.len() {
        spans.sort_by_key(|span| std::cmp::Reverse(span.to_us.saturating_sub(span.from_us)));
        spans.truncate(FAULTS_MAX);
    }
    spans.sort_by_key(|span| span.from_us);
    let fault = |span: &FaultSpan| Fault {
        from: span.from_us,
        to: span.to_us.max(span.from_us),
        kind: span.kind,
        nodes: span.nodes.iter().take(NODES_MAX).map(|node| node.0).collect(),
        what: escape::shorten(&span.what, 200),
    };
    spans.into_iter().map(fault).collect()
}

fn nodes(run: &Run<'_>) -> Vec<Node> {
    let mut of_node: BTreeMap<NodeId, Vec<&NodeSample>> = BTreeMap::new();
    for sample in run.nodes {
        of_node.entry(sample.node).or_default().push(sample);
    }
    let is_measured = run.nodes.iter().any(|it| it.memory_bytes != 0 || it.open_files != 0);
    let points_max = NODE_POINTS_MAX / of_node.len().clamp(1, NODES_MAX) / 2;
    let node = |(id, samples): (NodeId, Vec<&NodeSample>)| {
        let mut states: Vec<(u64, &'static str)> = Vec::new();
        for sample in &samples {
            let name = sample.state.name();
            if states.last().is_none_or(|(_, last)| *last != name) {
                states.push((sample.at_us, name));
            }
        }
        states.truncate(points_max);
        let measured =
            if is_measured { measured(&samples, points_max.min(600)) } else { Vec::new() };
        Node { id: id.0, states, measured }
    };
    of_node.into_iter().take(NODES_MAX).map(node).collect()
}

/// The greatest value of each group of samples, so that no peak is lost.
fn measured(samples: &[&NodeSample], points_max: usize) -> Vec<(u64, u64, u32, u32, u64)> {
    let stretch = samples.len().div_ceil(points_max).max(1);
    let mut before = samples.first().map(|first| **first);
    let point = |samples: &[&NodeSample]| {
        let last = **samples.last()?;
        let before = before.replace(last)?;
        let passed_us = last.at_us.saturating_sub(before.at_us);
        // A restarted process counts from 0.
        let lines = last.log_lines.checked_sub(before.log_lines).unwrap_or(last.log_lines);
        Some((
            last.at_us,
            samples.iter().map(|it| it.memory_bytes).max()?,
            samples.iter().map(|it| it.cpu_percent).max()?,
            samples.iter().map(|it| it.open_files).max()?,
            lines.saturating_mul(1_000_000).checked_div(passed_us).unwrap_or(0),
        ))
    };
    samples.chunks(stretch).filter_map(point).collect()
}
