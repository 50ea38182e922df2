//! Gives up hints up to their last damage. Their targets get the events by comparison.

use starling_clock::NodeId;

use super::Plan;
use crate::offline::examine::LogFacts;
use crate::offline::logs::hints_dir;
use crate::state::{HintMark, State};

impl Plan {
    /// Without marks hints are delivered again, which is harmless.
    pub(super) fn guess_hints(&self, state: &mut State) {
        for (target, log) in &self.facts.hints {
            if let Some(extent) = log.extent {
                let mark = HintMark { done: extent.first - 1, next: extent.next };
                state.hints.insert(*target, mark);
            }
        }
        state.changes = self.facts.changes.next(1);
    }

    pub(super) fn plan_hints(&mut self, state: &mut State) {
        let in_wal = self.facts.wal_hints.clone();
        let wal_goes = self.wal_goes;
        let targets = self.facts.hints.keys().chain(state.hints.keys()).chain(in_wal.keys());
        let targets: Vec<NodeId> =
            targets.copied().collect::<std::collections::BTreeSet<_>>().into_iter().collect();
        for target in targets {
            let log = self.facts.hints.get(&target).cloned().unwrap_or_default();
            let mark = self.facts.hint_mark(state, target);
            let (bound, next) = log.extent.map_or((1, 1), |extent| (extent.bound, extent.next));
            let in_wal = in_wal.get(&target).map_or(0, |last| last.saturating_add(1));
            let newest_good = log.segments.last().is_none_or(|(_, good)| *good);
            let missing = mark.is_short(next);
            let dir = hints_dir(target);
            if newest_good && !missing && (!wal_goes || in_wal <= next) {
                self.give_up_segments(&log, &dir);
                continue;
            }
            for (path, _) in &log.segments {
                self.quarantine(path);
            }
            let anew = bound.max(mark.next).max(in_wal).max(mark.done.saturating_add(1));
            let lost = mark.done.saturating_add(1);
            if lost < anew {
                let what = format!("hints for node {target}: they come to it by comparison");
                self.lose(&what, &dir, |loss| loss.records = Some((lost, anew - 1)));
            }
            state.hints.insert(target, HintMark { done: anew - 1, next: anew });
        }
    }

    /// Gives up the segments up to the last damage; the rest of the log is intact.
    fn give_up_segments(&mut self, log: &LogFacts, dir: &str) {
        let bad: Vec<&String> =
            log.segments.iter().filter(|(_, good)| !good).map(|(path, _)| path).collect();
        let first = log.extent.map_or(0, |extent| extent.first);
        let kept = log.segments.iter().find(|(_, good)| *good);
        if let (false, Some((kept, _))) = (bad.is_empty(), kept) {
            let what = format!("hints before {kept}");
            let to = number_of(kept).saturating_sub(1);
            self.lose(&what, dir, |loss| loss.records = Some((first, to.max(first))));
        }
        for path in bad {
            self.quarantine(path);
        }
    }
}

/// The number in a segment's name.
fn number_of(path: &str) -> u64 {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.trim_end_matches(".log").parse().unwrap_or(0)
}
