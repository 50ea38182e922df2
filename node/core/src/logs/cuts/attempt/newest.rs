//! Before a cut with ordered writes is made, a majority tells the newest events of their keys.
//! Storage then checks the conditions.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{LogAnswer, LogRequest};

use super::{Attempt, End, Phase};

impl Attempt {
    /// Asks for what ordered writes depend on, if there are any, and makes a new cut.
    pub(super) fn ask_newest(&mut self) {
        let (before, (up_to, _)) = (self.before(), self.gather());
        self.inputs.writes.retain(|it| before < it.write.first() && it.write.last() <= up_to);
        let keys = self.condition_keys();
        if keys.is_empty() || mutation::is(Mutation::JudgeByOwn) {
            return self.make_new();
        }
        self.phase = Phase::AskingNewest { newest: BTreeMap::new() };
        self.inputs.beaten.clear();
        for to in self.nodes(|it| it.report.is_some()) {
            self.ask(to, LogRequest::Newest { log: self.log, keys: keys.clone() });
        }
    }

    /// The keys that ordered writes depend on.
    fn condition_keys(&self) -> Vec<Bytes> {
        let writes = self.inputs.writes.iter();
        writes
            .flat_map(|it| it.compared_keys(self.inputs.is_compared))
            .map(|(_, key)| key)
            .collect()
    }

    /// A replica has told its newest events of the keys.
    pub(super) fn handle_newest(
        &mut self,
        from: NodeId,
        keys: &[Bytes],
        answer: Option<LogAnswer>,
    ) {
        // Its report may have been dropped since it was asked.
        let counts = *keys == self.condition_keys() && self.is(from, |it| it.report.is_some());
        let Phase::AskingNewest { newest } = &mut self.phase else { return };
        let Some(LogAnswer::Newest(told)) = answer else { return self.finish(End::Failed) };
        if !counts || told.len() != keys.len() {
            return;
        }
        newest.insert(from, told);
        let has_told = |node| newest.contains_key(&node);
        if has_told(self.own) && self.quorum.is_met(has_told) {
            let newest = std::mem::take(newest);
            self.take_newest(&newest);
            self.make_new();
        }
    }

    /// Sees to it that storage evaluates each write by the newest event that any replica has told.
    fn take_newest(&mut self, told: &BTreeMap<NodeId, Vec<Option<Stamp>>>) {
        let (up_to, _) = self.gather();
        let mut places = 0..;
        for stamped in &mut self.inputs.writes {
            let compared = stamped.compared_keys(self.inputs.is_compared);
            let write = &mut stamped.write;
            for ((event, _), at) in compared.into_iter().zip(places.by_ref()) {
                let newest = told.iter().map(|(node, newest)| (newest[at], *node)).max();
                let Some((Some(newest), holder)) = newest else { continue };
                if Some(newest) <= told[&self.own][at] {
                    continue;
                }
                if newest <= up_to {
                    // The cut gets it, so this node has it before it evaluates.
                    let report = self.replicas.get_mut(&holder).and_then(|it| it.report.as_mut());
                    let report = report.expect("others do not count");
                    if let Err(place) = report.pending.binary_search(&newest) {
                        report.pending.insert(place, newest);
                    }
                } else {
                    write.mark_beaten(event);
                    let beaten = self.inputs.beaten.entry(write.first()).or_default();
                    *beaten = newest.max(*beaten);
                }
            }
        }
    }
}
