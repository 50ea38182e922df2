//! Gets an attempt past a replica that stops answering, although it still counts as reachable.
//!
//! With three replicas, a majority often consists of this node and just one other, because the third
//! is a cut behind. If that one other stops, the attempt must turn to the third replica. Otherwise it
//! would wait until its deadline.

use starling_clock::NodeId;

use super::{Attempt, End, Phase};
use crate::clock::instant::Instant;

/// The time that a lagging replica gets to catch up before it is asked again, in milliseconds.
const CATCH_UP_MS: u64 = 20;

impl Attempt {
    /// A replica has reported fewer cuts than this node has. The request for the report has told it
    /// so, and it now catches up.
    pub(super) fn note_lagging(&mut self, now: Instant, node: NodeId) {
        self.progress(node).ask_again_at = Some(now.plus_ms(CATCH_UP_MS));
    }

    /// When the next lagging replica is to be asked again. That is only while reports are missing
    /// for a majority.
    pub(super) fn asks_again_at(&self) -> Option<Instant> {
        let lacks_reports = self.phase == Phase::Preparing && !self.has_quorum_of_reports();
        self.replicas.values().filter_map(|it| it.ask_again_at).min().filter(|_| lacks_reports)
    }

    /// Asks the lagging replicas for new reports, once they have had time to catch up.
    pub(super) fn ask_lagging_again(&mut self, now: Instant) {
        if self.asks_again_at().is_none() {
            return;
        }
        for node in self.nodes(|it| it.ask_again_at.is_some_and(|at| at <= now)) {
            self.progress(node).ask_again_at = None;
            self.ask_report(node);
        }
    }

    /// Handles a replica that has fallen silent. If the attempt builds on its report, the attempt
    /// fails, so that the next one can use the reports of the others.
    pub fn handle_fallen_silent(&mut self, node: NodeId) {
        match self.phase {
            Phase::Drafting | Phase::Beginning | Phase::Ended(_) => {}
            // A decided cut goes on for as long as the others can confirm it.
            Phase::Deciding => {
                if self.is(node, |it| it.is_asked) {
                    self.note_lost(node);
                }
            }
            Phase::Preparing
            | Phase::AskingNewest { .. }
            | Phase::Making { .. }
            | Phase::Voting => {
                if self.is(node, |it| it.report.is_some() || !it.witnessed.is_empty()) {
                    self.finish(End::Failed);
                }
            }
        }
    }
}
