//! Asks for the [`Watermark`]s of idle logs, and keeps them from passing conditional writes.

use std::collections::BTreeSet;

use starling_clock::{NodeId, Stamp};
use starling_storage::{Ballot, LogAnswer, LogId, LogReport, LogRequest};

use super::attempt::Ask;
use super::watermark::Watermark;
use super::{Cuts, homes};
use crate::kernel::Kernel;
use crate::quorum::Quorum;
use crate::replica::predecessor;

impl Cuts {
    /// Asks up to when these logs, which do not grow, are complete. [`Self::poll_grown`] has the
    /// answers.
    pub(crate) fn ask_watermarks(&mut self, kernel: &mut Kernel, logs: &BTreeSet<LogId>) {
        // The replicas have had a round's time to answer.
        let held_back =
            self.watermarks.iter().filter_map(|(log, it)| Some((*log, it.held_back()?)));
        for (log, position) in held_back.collect::<Vec<_>>() {
            self.advance(log, &position, position.cuts + 1);
        }
        self.watermarks.retain(|log, _| logs.contains(log));
        for &log in logs {
            let Some(homes) = homes(kernel, log) else { continue };
            let new = || Watermark::new(Quorum::majority(homes));
            let watermark = self.watermarks.entry(log).or_insert_with(new);
            let (ballot, homes) = (watermark.ballot(), watermark.homes().collect::<Vec<_>>());
            if let Some((ahead, next)) =
                watermark.end_round(|node| kernel.membership.is_reachable(node))
            {
                self.follow(kernel, log, ahead, next);
            }
            for to in homes {
                if to == kernel.node() || kernel.membership.is_reachable(to) {
                    self.ask_report(to, log, ballot);
                }
            }
        }
    }

    fn ask_report(&mut self, to: NodeId, log: LogId, ballot: Ballot) {
        let request = LogRequest::Prepare { log, ballot, decided: (0, Ballot::default()) };
        self.ask(Ask { to, copies: Vec::new(), request });
    }

    /// A replica has joined a ballot, or not.
    pub(super) fn note_report(
        &mut self,
        own: NodeId,
        from: NodeId,
        (log, asked): (LogId, Ballot),
        answer: Option<&LogAnswer>,
    ) {
        let Some(watermark) = self.watermarks.get_mut(&log) else { return };
        match answer {
            Some(LogAnswer::Report(report)) => {
                let mut report = LogReport::clone(report);
                if from == own {
                    self.limit_report(&mut report);
                }
                let watermark = self.watermarks.get_mut(&log).expect("it was just found");
                watermark.handle_report(from, from == own, &report);
                self.grown.extend(watermark.position().map(|position| (log, position)));
            }
            Some(&LogAnswer::Newer(ballot)) if asked < ballot => {
                watermark.handle_newer(ballot);
                self.ask_report(from, log, ballot);
            }
            _ => {}
        }
    }

    /// Ends a report of this node before the conditional writes that wait here.
    pub(super) fn limit_report(&mut self, report: &mut LogReport) {
        if let Some((_, oldest)) = self.conditional.get(&report.log).and_then(|it| it.first()) {
            report.up_to = report.up_to.min(predecessor(oldest.first()));
            report.pending.retain(|stamp| *stamp <= report.up_to);
        }
        self.reported = self.reported.max(report.up_to);
    }

    /// Conditional writes must be stamped after this.
    pub(crate) fn reported(&self) -> Stamp {
        self.reported
    }
}
