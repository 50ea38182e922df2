//! [`Verdict`]: the result of a run, and how it is reported.

use std::fmt::Write as _;
use std::path::PathBuf;

use starling_sim::check::Violation;
use starling_sim::history::{History, Ledger, Reply};
use starling_sim::report::{self, FaultSpan, NodeSample};

/// The result of a run.
#[derive(Debug)]
pub struct Verdict {
    /// The violations found; empty if all guarantees held.
    pub violations: Vec<Violation>,
    /// All requests, answers and incidents.
    pub history: History,
    /// The faults, in order of time.
    pub faults: Vec<FaultSpan>,
    /// The state of the nodes over time.
    pub samples: Vec<NodeSample>,
    /// Directory with data and logs, if they are kept.
    pub files: Option<PathBuf>,
}

impl Verdict {
    /// Renders the HTML report.
    pub fn report(&self, settings: &str, replay: &str) -> String {
        report::render(&report::Run {
            history: &self.history,
            faults: &self.faults,
            nodes: &self.samples,
            violations: &self.violations,
            settings,
            replay,
        })
    }

    /// Summarizes the run in one line.
    pub fn summary(&self) -> String {
        let operations = &self.history.operations;
        let answered = operations.iter();
        let answered =
            answered.filter(|it| !matches!(it.reply, Reply::None | Reply::Error { .. })).count();
        let mut text = format!("{} operations, {answered} succeeded", operations.len());
        if !self.faults.is_empty() {
            let _ = write!(text, ", {} faults", self.faults.len());
        }
        if let Some(Ledger { transfers, statements, .. }) = &self.history.ledger {
            let acked =
                transfers.iter().filter(|it| it.attempts.iter().any(|it| it.ack().is_some()));
            let _ = write!(
                text,
                ", {} transfers and {} scans of them",
                acked.count(),
                statements.len()
            );
        }
        if let Some((epoch, _)) = self.history.rings.last_key_value() {
            let _ = write!(text, ", {} nodes and {epoch} epochs", self.history.nodes.len());
        }
        if let Some(healed_us) = self.history.healed_at_us {
            let healing_ms = (healed_us - self.history.healing_from_us) / 1000;
            let _ = write!(text, ", healed in {healing_ms} ms");
        }
        text
    }
}
